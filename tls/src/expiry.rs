//! When certificates expire, and errors of handshakes that say whose has.

use std::io;

use rustls::pki_types::CertificateDer;
use rustls::{AlertDescription, CertificateError};

use crate::certificate::Fields;

/// The last second in which certificates are valid, since 1970. `None`: there is none, or its times are not in the form of RFC 5280.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The first to expire of a certificate and its intermediates.
    pub certificate: Option<i64>,
    /// Of the authority that issued it, or else the last to expire of all in the file: an old authority beside its successor does not count.
    pub authority: Option<i64>,
}

impl Expiry {
    /// `chain` begins with the end's certificate.
    pub(crate) fn of(chain: &[CertificateDer<'_>], authorities: &[CertificateDer<'_>]) -> Expiry {
        let read = |all: &[CertificateDer<'_>]| all.iter().filter_map(|der| Fields::read(der).ok()).collect::<Vec<_>>();
        let (chain, authorities) = (read(chain), read(authorities));
        let issuers = authorities.iter().filter(|authority| chain.iter().any(|issued| issued.issuer == authority.subject));
        Expiry {
            certificate: chain.iter().map(|fields| fields.not_after).min(),
            authority: issuers.map(|fields| fields.not_after).max().or(authorities.iter().map(|fields| fields.not_after).max()),
        }
    }
}

/// The error of a handshake between nodes; if a certificate has expired, with whose it is.
pub fn explain(error: io::Error) -> io::Error {
    let whose = match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. })) => "the other node",
        Some(rustls::Error::AlertReceived(AlertDescription::CertificateExpired)) => "this node",
        _ => return error,
    };
    io::Error::new(
        error.kind(),
        format!("the certificate of {whose} has expired; renew it (tern init --renew), or correct the clock: {error}"),
    )
}
