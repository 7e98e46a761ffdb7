//! Client-side TLS for scrapes, notifications, other outgoing requests and `tern admin`.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{AlertDescription, CertificateError, ClientConfig, Error, InconsistentKeys, InvalidMessage};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;

use crate::chain_limits::Limited;
use crate::material;
use crate::server_verifier::{NoVerifier, ServerVerifier};
use crate::stream::{Socket, TlsStream, forward_writes};

/// Servers send one to six session tickets. None is used, and no limit of the protocol above counts them.
const TICKETS_MAX: u32 = 64;

/// A Prometheus `tls_config`, with the contents of its files.
pub struct ClientSettings {
    /// Trusted CA certificates in PEM. `None`: the system's, or those in `SSL_CERT_FILE` and `SSL_CERT_DIR`.
    pub authorities: Option<Vec<u8>>,
    /// Certificate and key in PEM, for servers that ask for one.
    pub client_certificate: Option<(Vec<u8>, Vec<u8>)>,
    pub allows_tls12: bool,
    pub allows_tls13: bool,
    pub insecure_skip_verify: bool,
}

/// A client's trusted authorities and its own certificate. Cheap to clone.
#[derive(Clone)]
pub struct ClientTls {
    connector: TlsConnector,
}

impl ClientTls {
    /// May read the system's CA certificates from disk. Errors name the setting, never its value.
    pub fn new(settings: &ClientSettings) -> Result<ClientTls, String> {
        let versions = [settings.allows_tls12.then_some(&TLS12), settings.allows_tls13.then_some(&TLS13)];
        let versions: Vec<_> = versions.into_iter().flatten().collect();
        let builder = ClientConfig::builder_with_provider(material::provider()).with_protocol_versions(&versions);
        let builder = builder.map_err(|_| "min_version and max_version must allow TLS12 or TLS13; older versions are not supported")?;
        let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(Limited(verifier(settings)?)));
        let mut config = match &settings.client_certificate {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified_key(certificate, key)?)))
            }
        };
        // As in Go, every connection checks the certificate again.
        config.resumption = Resumption::disabled();
        Ok(ClientTls { connector: Arc::new(config).into() })
    }

    /// Performs the handshake and verifies the server's certificate for `host`, a name or IP address. `protocols` are offered by ALPN,
    /// preferred first.
    pub async fn connect<S>(&self, stream: S, host: &str, protocols: &[&str]) -> Result<ClientStream<S>, String>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let name =
            ServerName::try_from(host.to_owned()).map_err(|_| "TLS: no certificate can have this name; set tls_config.server_name")?;
        let connector = self.connector.with_alpn(protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect());
        let stream = connector.connect(name, Socket::new(stream)).await.map_err(|error| format!("TLS: {}", in_words(&error)))?;
        Ok(ClientStream { stream: TlsStream::new(stream) })
    }
}

fn verifier(settings: &ClientSettings) -> Result<Arc<dyn ServerCertVerifier>, String> {
    if settings.insecure_skip_verify {
        return Ok(Arc::new(NoVerifier));
    }
    let Some(pem) = &settings.authorities else { return Ok(Arc::new(ServerVerifier::new(rustls_native_certs::load_native_certs().certs))) };
    let verifier = ServerVerifier::new(CertificateDer::pem_slice_iter(pem).flatten().collect());
    if verifier.trusts_nothing() {
        return Err("the authority (ca or ca_file) holds no certificate in PEM (-----BEGIN CERTIFICATE-----)".to_owned());
    }
    Ok(Arc::new(verifier))
}

/// Also accepts version 1 certificates, as `openssl x509 -req` creates them; the server decides whether they are valid.
fn certified_key(certificate: &[u8], key: &[u8]) -> Result<CertifiedKey, String> {
    let chain = material::chain(certificate).map_err(|problem| format!("cert: {problem}"))?;
    let key = material::key(key).map_err(|problem| format!("key: {problem}"))?;
    let key = material::provider().key_provider.load_private_key(key);
    let certified = CertifiedKey::new(chain, key.map_err(|_| "key: use RSA with 2048 bits or more, P-256, P-384 or Ed25519")?);
    match certified.keys_match() {
        Err(Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => Err("cert and key do not belong together".to_owned()),
        _ => Ok(certified),
    }
}

fn in_words(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::InvalidCertificate(CertificateError::Other(problem))) => format!("the server's certificate is not trusted: {problem}"),
        Some(Error::InvalidCertificate(CertificateError::BadSignature)) => {
            "the server's signature does not fit the key of its certificate, or that is RSA below 2048 bits".to_owned()
        }
        Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => "the server does not speak TLS; try http".to_owned(),
        Some(Error::PeerIncompatible(_) | Error::AlertReceived(AlertDescription::HandshakeFailure | AlertDescription::ProtocolVersion)) => {
            format!(
                "{error}; the server may want a client certificate, have a key of P-521, or have no version or cipher in common with Tern"
            )
        }
        _ => error.to_string(),
    }
}

/// An encrypted connection to a server.
///
/// A close without `close_notify`, as Python servers do it, counts as the end of the stream. The protocol above must detect a truncated
/// message; HTTP does whenever it gives a length.
pub struct ClientStream<S> {
    stream: TlsStream<S>,
}

impl<S> ClientStream<S> {
    /// What the server has chosen by ALPN.
    pub fn protocol(&self) -> Option<&[u8]> {
        self.stream.stream.get_ref().1.alpn_protocol()
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for ClientStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if let tokio_rustls::TlsStream::Client(client) = &self.stream.stream
            && client.get_ref().1.tls13_tickets_received() > TICKETS_MAX
        {
            return Poll::Ready(Err(io::Error::other(format!("TLS: the server sends more than {TICKETS_MAX} session tickets"))));
        }
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        Poll::Ready(read.or_else(|error| if error.kind() == io::ErrorKind::UnexpectedEof { Ok(()) } else { Err(error) }))
    }
}

forward_writes!(ClientStream);

#[cfg(test)]
mod tests {
    use rustls::ServerConfig;
    use rustls::pki_types::PrivateKeyDer;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Reads from a server that sends its certificate so many times, so many tickets, and 2000 records of one byte. It changes its keys
    /// after each `rekey_after` of those.
    async fn read_from(certificates: usize, tickets: usize, rekey_after: usize) -> Result<usize, String> {
        let issued = rcgen::generate_simple_self_signed(["web".to_owned()]).unwrap();
        let key = PrivateKeyDer::try_from(issued.signing_key.serialize_der()).unwrap();
        let builder = ServerConfig::builder_with_provider(material::provider()).with_safe_default_protocol_versions().unwrap();
        let mut config = builder.with_no_client_auth().with_single_cert(vec![issued.cert.der().clone(); certificates], key).unwrap();
        config.send_tls13_tickets = tickets;
        let (ours, theirs) = tokio::io::duplex(1 << 20);
        tokio::spawn(async move {
            let mut server = tokio_rustls::TlsAcceptor::from(Arc::new(config)).accept(theirs).await?;
            for sent in 1..=2000 {
                server.write_all(b"x").await?;
                if sent % rekey_after == 0 {
                    server.get_mut().1.refresh_traffic_keys().unwrap();
                }
            }
            server.shutdown().await
        });
        let authorities = Some(issued.cert.pem().into_bytes());
        let settings =
            ClientSettings { authorities, client_certificate: None, allows_tls12: false, allows_tls13: true, insecure_skip_verify: false };
        let mut stream = ClientTls::new(&settings)?.connect(ours, "web", &[]).await?;
        stream.read_to_end(&mut Vec::new()).await.map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn certificates_tickets_and_records_without_data_are_limited() {
        assert_eq!(read_from(65, 64, 5).await, Ok(2000));
        assert!(read_from(1, 2, 2).await.unwrap_err().contains("records without data"));
        assert!(read_from(66, 2, 5).await.unwrap_err().contains("too many certificates"));
        assert!(read_from(1, 65, 5).await.unwrap_err().contains("session tickets"));
    }
}
