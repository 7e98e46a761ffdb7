//! TLS for SMTP: implicit, or after STARTTLS (RFC 3207).
//!
//! The mail library's own TLS would reject certificates that a webhook with the same `tls_config` accepts.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use alerting::manager::receivers::mail::{Encryption, Mail};
use lettre::transport::smtp::client::AsyncTokioStream;
use scraping::prometheus_config::http_config::TlsConfig;
use tls::ClientStream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;

use crate::web_client::TlsFiles;

/// The limit for one reply, with all its lines.
const REPLY_BYTES_MAX: usize = 16 << 10;

/// An encrypted connection that begins with a server's greeting, as the library expects.
pub struct Encrypted {
    stream: ClientStream<TcpStream>,
    server: SocketAddr,
    /// Returned by the first reads, because a server does not greet again after STARTTLS.
    greeting: &'static [u8],
}

/// `stream` is new: nothing has been read from it.
pub async fn encrypt(mut stream: TcpStream, mail: &Mail, config: &TlsConfig) -> Result<Encrypted, String> {
    let files = TlsFiles::new(config);
    let tls = files.current().await?.client;
    let server = stream.peer_addr().map_err(|error| format!("reach the mail server: {error}"))?;
    let mut greeting = &b""[..];
    if mail.encryption == Encryption::Required {
        let started = start_tls(&mut stream, &mail.hello).await;
        started.map_err(|error| format!("encrypt with STARTTLS (require_tls: false does without): {error}"))?;
        greeting = b"220 ready\r\n";
    }
    let stream = tls.connect(stream, files.server_name(mail.host.trim_matches(['[', ']'])), &[]).await?;
    Ok(Encrypted { stream, server, greeting })
}

async fn start_tls(stream: &mut TcpStream, hello: &str) -> io::Result<()> {
    expect(stream, "220").await?;
    stream.write_all(format!("EHLO {hello}\r\n").as_bytes()).await?;
    if !expect(stream, "250").await?.to_ascii_uppercase().contains("STARTTLS") {
        return Err(io::Error::other("the mail server does not offer it"));
    }
    stream.write_all(b"STARTTLS\r\n").await?;
    expect(stream, "220").await.map(drop)
}

/// Reads a reply that must have this code. It reads byte by byte, so that no plaintext is left in a buffer.
async fn expect(stream: &mut TcpStream, code: &str) -> io::Result<String> {
    let (mut reply, mut line_begins) = (Vec::new(), 0);
    while reply.len() < REPLY_BYTES_MAX {
        reply.push(stream.read_u8().await?);
        if reply.ends_with(b"\n") {
            // `250-` says that more lines follow.
            if reply.get(line_begins + 3) != Some(&b'-') {
                break;
            }
            line_begins = reply.len();
        }
    }
    let reply = String::from_utf8_lossy(&reply).into_owned();
    if reply.starts_with(code) { Ok(reply) } else { Err(io::Error::other(format!("the mail server answered {:.200}", reply.trim()))) }
}

impl std::fmt::Debug for Encrypted {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "TLS with {}", self.server)
    }
}

impl AsyncTokioStream for Encrypted {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.server)
    }
}

impl AsyncRead for Encrypted {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.greeting.is_empty() {
            true => Pin::new(&mut self.stream).poll_read(context, buffer),
            false => Pin::new(&mut self.greeting).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Encrypted {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
