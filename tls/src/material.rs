//! Parses certificates and keys from PEM files. Errors never include a file's contents.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig};

use crate::chain_limits::Limited;

#[expect(deprecated, reason = "ring has no post-quantum key exchange; the other provider, aws-lc, is banned in deny.toml")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// A certificate chain, leaf first.
pub fn chain(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let chain = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    let chain = chain.map_err(|error| format!("not a certificate in PEM: {error}"))?;
    if chain.is_empty() { Err("holds no certificate in PEM (-----BEGIN CERTIFICATE-----)".to_owned()) } else { Ok(chain) }
}

pub fn key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    PrivateKeyDer::from_pem_slice(pem).map_err(|_| "holds no private key in PEM (-----BEGIN PRIVATE KEY-----)".to_owned())
}

/// Certificate authorities that are trusted.
pub fn roots(pem: &[u8]) -> Result<Arc<RootCertStore>, String> {
    let mut roots = RootCertStore::empty();
    for certificate in chain(pem)? {
        roots.add(certificate).map_err(|error| format!("not usable as a certificate authority: {error}"))?;
    }
    Ok(Arc::new(roots))
}

/// Requires clients to present a certificate from one of the authorities.
pub fn client_verifier(roots: Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, String> {
    Ok(Arc::new(Limited(WebPkiClientVerifier::builder_with_provider(roots, provider()).build().map_err(|error| error.to_string())?)))
}

/// The same for the nodes that this one dials.
pub fn node_verifier(roots: Arc<RootCertStore>) -> Result<Arc<dyn ServerCertVerifier>, String> {
    Ok(Arc::new(Limited(WebPkiServerVerifier::builder_with_provider(roots, provider()).build().map_err(|error| error.to_string())?)))
}

/// Makes every handshake a full one, so that every connection has its certificates verified.
pub fn disable_resumption(server: &mut ServerConfig) {
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
}

/// The DNS names for which a certificate is valid.
pub fn names(certificate: &CertificateDer<'_>) -> Result<Vec<String>, String> {
    let parsed = webpki::EndEntityCert::try_from(certificate).map_err(|error| format!("not a usable certificate: {error}"))?;
    Ok(parsed.valid_dns_names().map(str::to_owned).collect())
}
