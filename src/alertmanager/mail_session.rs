//! Opens an SMTP session (RFC 5321): TLS, implicit or after STARTTLS (RFC 3207), and the greeting.
//!
//! The mail library does neither as Alertmanager does: its TLS rejects certificates that a webhook with the same `tls_config` accepts, and
//! it fails on a server that supports only HELO.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use alerting::manager::receivers::mail::{Encryption, Mail};
use lettre::transport::smtp::client::AsyncTokioStream;
use scraping::prometheus_config::http_config::TlsConfig;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;

use crate::system::yielding::in_pieces;
use crate::web_client::TlsFiles;

/// The limit for one reply, with all its lines.
const REPLY_BYTES_MAX: usize = 16 << 10;

trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Socket for T {}

/// A connection on which the server has been greeted. The library greets it again; that greeting is answered from memory.
pub struct Session {
    stream: Box<dyn Socket>,
    server: SocketAddr,
    /// The server's SASL mechanisms, separated by spaces; empty if it offers none.
    pub mechanisms: String,
    /// Returned by the first reads.
    replies: io::Cursor<String>,
    /// Whether the library has written its EHLO, which is not sent.
    has_greeted: bool,
}

/// `stream` is new: nothing has been read from it. `config` is `None` for [`Encryption::None`].
pub async fn open(mut stream: TcpStream, mail: &Mail, config: Option<&TlsConfig>) -> Result<Session, String> {
    let unreachable = |error| format!("reach the mail server: {error}");
    let server = stream.peer_addr().map_err(unreachable)?;
    let mut stream: Box<dyn Socket> = match config.map(TlsFiles::new) {
        None => Box::new(stream),
        Some(files) => {
            let tls = files.current().await?.client;
            if mail.encryption == Encryption::Required {
                let started = start_tls(&mut stream, &mail.hello).await;
                started.map_err(|error| format!("encrypt with STARTTLS (require_tls: false disables it): {error}"))?;
            }
            Box::new(tls.connect(in_pieces(stream), files.server_name(mail.host.trim_matches(['[', ']'])), &[]).await?)
        }
    };
    // The server sends its 220 greeting on connect, but not again after STARTTLS.
    if mail.encryption != Encryption::Required {
        expect(&mut stream, "220").await.map_err(unreachable)?;
    }
    let extensions = greet(&mut stream, &mail.hello).await.map_err(|error| format!("greet the mail server: {error}"))?;
    // The first line is the server's name.
    let mechanisms =
        extensions.lines().skip(1).find_map(|line| line.get(4..)?.to_ascii_uppercase().strip_prefix("AUTH ").map(str::to_owned));
    let replies = io::Cursor::new(format!("220 ready\r\n{extensions}"));
    Ok(Session { stream, server, mechanisms: mechanisms.unwrap_or_default().trim().to_owned(), replies, has_greeted: false })
}

async fn start_tls(stream: &mut TcpStream, hello: &str) -> io::Result<()> {
    expect(stream, "220").await?;
    if !greet(stream, hello).await?.to_ascii_uppercase().contains("STARTTLS") {
        return Err(io::Error::other("the mail server does not offer it"));
    }
    command(stream, "STARTTLS", "220").await.map(drop)
}

/// Returns the reply to EHLO, which lists the server's extensions. A server that rejects EHLO gets HELO, and has none.
async fn greet(stream: &mut impl Socket, hello: &str) -> io::Result<String> {
    if hello.contains(['\r', '\n']) {
        return Err(io::Error::other("hello must be one line"));
    }
    match command(stream, &format!("EHLO {hello}"), "250").await {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            // If HELO fails too, the first reply usually says why.
            command(stream, &format!("HELO {hello}"), "250").await.map(|_| "250 ready\r\n".to_owned()).or(Err(error))
        }
        reply => reply,
    }
}

async fn command(stream: &mut impl Socket, line: &str, code: &str) -> io::Result<String> {
    stream.write_all(format!("{line}\r\n").as_bytes()).await?;
    stream.flush().await?;
    expect(stream, code).await
}

/// Reads a reply; one with another code is `InvalidData`. It reads byte by byte, so that no plaintext is left in a buffer.
async fn expect(stream: &mut impl Socket, code: &str) -> io::Result<String> {
    let (mut reply, mut line_begins) = (Vec::new(), 0);
    while reply.len() < REPLY_BYTES_MAX {
        reply.push(stream.read_u8().await?);
        if reply.ends_with(b"\n") {
            // `250-` says that more lines follow.
            if reply.get(line_begins + 3) != Some(&b'-') {
                let reply = String::from_utf8_lossy(&reply).into_owned();
                let unexpected = io::Error::new(io::ErrorKind::InvalidData, format!("the mail server answered {:.200}", reply.trim()));
                return if reply.starts_with(code) { Ok(reply) } else { Err(unexpected) };
            }
            line_begins = reply.len();
        }
    }
    Err(io::Error::other(format!("the mail server's reply has more than {REPLY_BYTES_MAX} bytes")))
}

impl std::fmt::Debug for Session {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "SMTP with {}", self.server)
    }
}

impl AsyncTokioStream for Session {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.server)
    }
}

impl AsyncRead for Session {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.replies.position() == self.replies.get_ref().len() as u64 {
            true => Pin::new(&mut self.stream).poll_read(context, buffer),
            false => Pin::new(&mut self.replies).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Session {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if !std::mem::replace(&mut self.has_greeted, true) {
            return Poll::Ready(Ok(bytes.len()));
        }
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
