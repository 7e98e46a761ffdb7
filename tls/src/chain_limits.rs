//! Bounds the work of verifying a peer's certificates. The peer is not authenticated yet, and no timeout can interrupt that work.

use std::collections::BTreeSet;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use webpki::EndEntityCert;

/// The certificates that a peer may send beside its own. Some servers send a whole bundle.
const CERTIFICATES_MAX: usize = 64;
/// The steps from a certificate to an issuer that they may offer. A usual chain has one to three, a cross-signed one up to a dozen.
const STEPS_MAX: usize = 32;

/// A verifier that is shown only chains within the limits. Every verifier of this crate is wrapped in it.
#[derive(Debug)]
pub struct Limited<V: ?Sized>(pub Arc<V>);

/// Those of `others` that lead from `own` towards a root, once each and in their order. The last are left out if they are too many.
fn issuers<'a>(own: &CertificateDer<'_>, others: &'a [CertificateDer<'a>]) -> Result<Vec<CertificateDer<'a>>, Error> {
    if others.len() > CERTIFICATES_MAX {
        return Err(Error::General("the peer sends too many certificates; let it send only its own and their issuers".to_owned()));
    }
    // The verifier decides about a certificate that cannot be read.
    let Ok(own) = EndEntityCert::try_from(own) else { return Ok(Vec::new()) };
    let distinct = others.iter().enumerate().filter(|(index, der)| !others[..*index].contains(der));
    let parsed: Vec<_> = distinct.filter_map(|(index, der)| Some((index, EndEntityCert::try_from(der).ok()?))).collect();
    let reached = (1..=parsed.len()).map_while(|count| reached(own.issuer(), &parsed[..count])).last().unwrap_or_default();
    Ok(reached.into_iter().map(|index| CertificateDer::from(&others[index][..])).collect())
}

/// The indexes of the certificates on any path from `issuer`, by their names. `None` beyond [`STEPS_MAX`].
fn reached(issuer: &[u8], certificates: &[(usize, EndEntityCert<'_>)]) -> Option<BTreeSet<usize>> {
    let (mut paths, mut steps) = (vec![(Vec::new(), issuer)], Vec::new());
    while let Some((path, wanted)) = paths.pop() {
        for (index, next) in certificates.iter().filter(|(index, next)| next.subject() == wanted && !path.contains(index)) {
            steps.push(*index);
            paths.push(([&path[..], &[*index]].concat(), next.issuer()));
        }
        if steps.len() > STEPS_MAX {
            return None;
        }
    }
    Some(steps.into_iter().collect())
}

type Signed = Result<HandshakeSignatureValid, Error>;

/// The methods that both kinds of verifier have.
macro_rules! forward_signatures {
    () => {
        fn verify_tls12_signature(&self, message: &[u8], peer: &CertificateDer<'_>, signature: &DigitallySignedStruct) -> Signed {
            self.0.verify_tls12_signature(message, peer, signature)
        }

        fn verify_tls13_signature(&self, message: &[u8], peer: &CertificateDer<'_>, signature: &DigitallySignedStruct) -> Signed {
            self.0.verify_tls13_signature(message, peer, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.0.supported_verify_schemes()
        }
    };
}

impl<V: ServerCertVerifier + ?Sized> ServerCertVerifier for Limited<V> {
    fn verify_server_cert(
        &self,
        server: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.0.verify_server_cert(server, &issuers(server, others)?, name, ocsp, now)
    }

    forward_signatures!();
}

/// A certificate is mandatory, which is the trait's default.
impl ClientCertVerifier for Limited<dyn ClientCertVerifier> {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        client: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.0.verify_client_cert(client, &issuers(client, others)?, now)
    }

    forward_signatures!();
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, Issuer, KeyPair};

    use super::*;

    fn certificate(subject: usize, issuer: usize) -> CertificateDer<'static> {
        let named = |number: usize| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, number.to_string());
            params
        };
        let issuer = Issuer::new(named(issuer), KeyPair::generate().unwrap());
        named(subject).signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap().der().clone()
    }

    #[test]
    fn a_cross_signed_chain_is_kept_without_repeated_and_unrelated_certificates() {
        let (own, chain) = (certificate(0, 1), [(2, 3), (1, 2), (2, 2), (3, 3)].map(|(subject, issuer)| certificate(subject, issuer)));
        let sent = [&[own.clone(), certificate(8, 9)], &chain[..], &chain].concat();
        assert_eq!(issuers(&own, &sent).unwrap(), chain);
    }

    #[test]
    fn a_long_chain_is_cut_and_a_very_long_one_is_refused() {
        let chain = Vec::from_iter((1..=CERTIFICATES_MAX + 1).map(|subject| certificate(subject, subject + 1)));
        assert_eq!(issuers(&certificate(0, 1), &chain[..CERTIFICATES_MAX]).unwrap(), chain[..STEPS_MAX]);
        assert!(issuers(&certificate(0, 1), &chain).is_err());
    }
}
