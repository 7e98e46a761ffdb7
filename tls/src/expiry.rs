//! Certificate expiry times, and handshake errors that say which node's certificate has expired.

use std::io;

use rustls::pki_types::CertificateDer;
use rustls::{AlertDescription, CertificateError};

use crate::certificate::Fields;

/// Expiry times (`notAfter`) in Unix seconds. `None`: there is no such certificate, or it cannot be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The first to expire of a certificate and its intermediates.
    pub certificate: Option<i64>,
    /// The latest expiry among the CAs that issued the chain, or else among all in the file. A renewed CA's old certificate is ignored.
    pub authority: Option<i64>,
}

impl Expiry {
    /// `chain` begins with the leaf certificate.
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

/// If a handshake between nodes failed on an expired certificate, adds to the error which node's it is.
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
