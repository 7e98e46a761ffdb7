//! Asks a proxy for a connection to a server: by `CONNECT` (RFC 9110, 9.3.6), or by SOCKS 5 (RFC 1928, and RFC 1929 for passwords).
//!
//! The proxy looks up the server's name, for `socks5://` as for `socks5h://`, as in Go.

use std::io;
use std::net::IpAddr;

use hyper::header::PROXY_AUTHORIZATION;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::address::Origin;
use super::proxy::Proxy;

/// The limit for the headers of a proxy's response to `CONNECT`.
const HEAD_BYTES_MAX: usize = 16 << 10;

const SOCKS_VERSION: u8 = 5;
const WITHOUT_PASSWORD: u8 = 0;
const WITH_PASSWORD: u8 = 2;
const IPV4: u8 = 1;
const NAME: u8 = 3;
const IPV6: u8 = 4;

/// A connection of any kind.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// Afterwards `stream`, which is connected to the proxy, leads to `server`.
pub async fn open(stream: &mut impl Stream, proxy: &Proxy, server: &Origin) -> io::Result<()> {
    if !proxy.is_socks() {
        return http_connect(stream, proxy, server).await;
    }
    socks_log_in(stream, proxy.address.user.as_ref()).await?;
    socks_connect(stream, server).await
}

async fn http_connect(stream: &mut impl Stream, proxy: &Proxy, server: &Origin) -> io::Result<()> {
    let mut headers = proxy.connect_headers.clone();
    headers.extend(proxy.authorization.clone().map(|value| (PROXY_AUTHORIZATION, value)));
    let mut request = format!("CONNECT {0} HTTP/1.1\r\nHost: {0}\r\n", server.host_and_port()).into_bytes();
    for (name, value) in &headers {
        request.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
    }
    send(stream, &[&request, b"\r\n"]).await?;
    // Read byte by byte: data after the headers belongs to the tunnel.
    let mut head = Vec::new();
    while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
        if head.len() == HEAD_BYTES_MAX {
            return Err(io::Error::other("its answer to CONNECT does not end"));
        }
        head.push(stream.read_u8().await?);
    }
    match String::from_utf8_lossy(&head).split_whitespace().nth(1).and_then(|status| status.parse::<u16>().ok()) {
        Some(200..300) => Ok(()),
        Some(status) => Err(io::Error::other(format!("it answered CONNECT with status {status}"))),
        None => Err(io::Error::other("it does not speak HTTP")),
    }
}

async fn socks_log_in(stream: &mut impl Stream, user: Option<&(String, String)>) -> io::Result<()> {
    let methods: &[u8] = if user.is_some() { &[WITHOUT_PASSWORD, WITH_PASSWORD] } else { &[WITHOUT_PASSWORD] };
    send(stream, &[&[SOCKS_VERSION], &with_length(methods)?]).await?;
    match (receive(stream).await?, user) {
        ([SOCKS_VERSION, WITHOUT_PASSWORD], _) => Ok(()),
        ([SOCKS_VERSION, WITH_PASSWORD], Some((name, password))) => {
            send(stream, &[&[1], &with_length(name.as_bytes())?, &with_length(password.as_bytes())?]).await?;
            let [_, status] = receive(stream).await?;
            if status == 0 { Ok(()) } else { Err(io::Error::other("it refused the name and password")) }
        }
        ([SOCKS_VERSION, _], _) => Err(io::Error::other("it wants a login; write socks5://NAME:PASSWORD@HOST:PORT")),
        _ => Err(io::Error::other("it does not speak SOCKS 5")),
    }
}

async fn socks_connect(stream: &mut impl Stream, server: &Origin) -> io::Result<()> {
    let (kind, host) = match server.host.parse() {
        Ok(IpAddr::V4(address)) => (IPV4, address.octets().to_vec()),
        Ok(IpAddr::V6(address)) => (IPV6, address.octets().to_vec()),
        Err(_) => (NAME, with_length(server.host.as_bytes())?),
    };
    send(stream, &[&[SOCKS_VERSION, 1, 0, kind], &host, &server.port().to_be_bytes()]).await?;
    let [_, status, _, kind] = receive(stream).await?;
    match status {
        0 => {}
        2 => return Err(io::Error::other("its rules do not allow this server")),
        3 | 4 => return Err(io::Error::other("it cannot reach the server")),
        5 => return Err(io::Error::other("the server refused its connection")),
        _ => return Err(io::Error::other(format!("it failed with SOCKS status {status}"))),
    }
    // The proxy's own address and port.
    let host_bytes = match kind {
        IPV4 => 4,
        IPV6 => 16,
        _ => stream.read_u8().await?,
    };
    stream.read_exact(&mut vec![0; usize::from(host_bytes) + 2]).await.map(drop)
}

fn with_length(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let length = u8::try_from(bytes.len()).map_err(|_| io::Error::other("SOCKS takes names and passwords of up to 255 bytes"))?;
    Ok([&[length], bytes].concat())
}

async fn send(stream: &mut impl Stream, parts: &[&[u8]]) -> io::Result<()> {
    stream.write_all(&parts.concat()).await?;
    stream.flush().await
}

async fn receive<const BYTES: usize>(stream: &mut impl Stream) -> io::Result<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}
