//! TLS for the HTTP server, optionally requiring client certificates.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::ServerConfig;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::expiry::Expiry;
use crate::material;
use crate::stream::{Socket, TlsStream};
use crate::watched::{FileError, Watched};

/// The ALPN protocols, preferred first.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// The HTTP server's TLS configuration.
pub struct WebTls {
    server: Watched<(Arc<ServerConfig>, Expiry)>,
}

impl WebTls {
    /// `client_authority` is the CA for client certificates; with `None` they are not required.
    pub fn open(certificate: PathBuf, key: PathBuf, client_authority: Option<PathBuf>) -> Result<Self, FileError> {
        let paths = [certificate, key].into_iter().chain(client_authority).collect();
        Ok(Self { server: Watched::open(paths, server)? })
    }

    /// See [`Watched::refresh`].
    pub fn refresh(&self) -> Result<bool, FileError> {
        self.server.refresh()
    }

    /// When the certificate and the client CA in use expire.
    pub fn expiry(&self) -> Expiry {
        self.server.current().1
    }

    pub async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream> {
        let acceptor = TlsAcceptor::from(Arc::clone(&self.server.current().0));
        Ok(TlsStream::new(acceptor.accept(Socket::new(stream)).await?))
    }
}

/// Builds the configuration from the certificate, the key and the optional client CA.
fn server(contents: &[Vec<u8>]) -> Result<(Arc<ServerConfig>, Expiry), String> {
    let [certificate, key, rest @ ..] = contents else { return Err("a certificate and a key are needed".to_owned()) };
    let builder = ServerConfig::builder_with_provider(material::provider()).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?;
    let builder = match rest.first() {
        Some(authority) => builder.with_client_cert_verifier(material::client_verifier(material::roots(authority)?)?),
        None => builder.with_no_client_auth(),
    };
    let chain = material::chain(certificate)?;
    let expiry = Expiry::of(&chain, &rest.first().map(|pem| material::chain(pem)).transpose()?.unwrap_or_default());
    let server = builder.with_single_cert(chain, material::key(key)?);
    let mut server = server.map_err(|error| format!("certificate and key do not work: {error}"))?;
    server.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
    if !rest.is_empty() {
        material::disable_resumption(&mut server);
    }
    Ok((Arc::new(server), expiry))
}

#[cfg(test)]
mod tests {
    use rustls::{ClientConfig, HandshakeKind};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio_rustls::TlsConnector;

    use super::*;

    #[tokio::test]
    async fn sessions_are_resumed_only_without_client_certificates() {
        let made = rcgen::generate_simple_self_signed(["tern.test".to_owned()]).unwrap();
        let files = [made.cert.pem(), made.signing_key.serialize_pem(), made.cert.pem()].map(String::into_bytes);
        for (count, second) in [(2, HandshakeKind::Resumed), (3, HandshakeKind::Full)] {
            for version in rustls::ALL_VERSIONS {
                let acceptor = TlsAcceptor::from(server(&files[..count]).unwrap().0);
                let client = ClientConfig::builder_with_provider(material::provider()).with_protocol_versions(&[version]).unwrap();
                let client = client.with_root_certificates(material::roots(&files[0]).unwrap());
                let client = client.with_client_auth_cert(material::chain(&files[0]).unwrap(), material::key(&files[1]).unwrap());
                let connector = TlsConnector::from(Arc::new(client.unwrap()));
                for expected in [HandshakeKind::Full, second] {
                    let (near, far) = tokio::io::duplex(1 << 16);
                    let connecting = connector.connect("tern.test".try_into().unwrap(), near);
                    let (mut client, mut server) = tokio::try_join!(connecting, acceptor.accept(far)).unwrap();
                    // Tickets arrive with the first data.
                    server.write_u8(0).await.unwrap();
                    client.read_u8().await.unwrap();
                    assert_eq!(server.get_ref().1.handshake_kind(), Some(expected), "{version:?}");
                }
            }
        }
    }
}
