//! Bounds the kernel's memory for the sockets of clients. It counts for a container, but is not part of the process's measured size.
//!
//! The kernel enlarges the receive buffer of a fast connection to megabytes, and a client can leave it full.

use std::io;
use std::os::fd::AsRawFd;

use socket2::SockRef;
use tokio::net::TcpStream;

use crate::system::memory_limiter;

/// The receive buffers of all served connections share `memory_limit` divided by this, and so do those of connections that wait.
const MEMORY_DIVISOR: usize = 16;
/// With less, TCP would stall on loopback, where a segment has 64 KiB.
const RECEIVED_BYTES_MIN: usize = 256 << 10;
const RECEIVED_BYTES_MAX: usize = 8 << 20;
/// Linux's default (`net.ipv4.tcp_rmem`). It does not grow while nothing is read.
const FIRST_RECEIVED_BYTES: usize = 128 << 10;
/// By default the kernel accepts megabytes and asks for more only after a third is sent, so a slow client would look like one that does
/// not read.
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// How many connections may wait for a slot.
pub fn waiting_max() -> usize {
    memory_limiter::limit() / MEMORY_DIVISOR / FIRST_RECEIVED_BYTES
}

/// Limits the buffers of one of `connections` that may be served at once.
pub fn limit(stream: &TcpStream, connections: usize) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    let bytes = (memory_limiter::limit() / MEMORY_DIVISOR / connections.max(1)).clamp(RECEIVED_BYTES_MIN, RECEIVED_BYTES_MAX);
    // Linux caps the value at `net.core.rmem_max` and doubles it; see socket(7).
    socket.set_recv_buffer_size(bytes / 2)?;
    // Otherwise the window would stay within the buffer that the connection began with.
    let window = bytes as libc::c_int;
    let (value, length) = (std::ptr::from_ref(&window).cast(), size_of_val(&window) as libc::socklen_t);
    // SAFETY: the socket is open, and `value` points to `length` bytes.
    match unsafe { libc::setsockopt(stream.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_WINDOW_CLAMP, value, length) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_fast_upload_does_not_enlarge_the_receive_buffer() -> io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (mut client, (mut served, _)) = tokio::try_join!(TcpStream::connect(listener.local_addr()?), listener.accept())?;
        limit(&served, usize::MAX)?;
        let (sent, mut received) = (vec![1; 64 << 20], vec![0; 64 << 20]);
        tokio::try_join!(client.write_all(&sent), served.read_exact(&mut received))?;
        assert_eq!(SockRef::from(&served).recv_buffer_size()?, RECEIVED_BYTES_MIN);
        Ok(())
    }
}
