//! How long a connection has waited in the kernel's listen backlog.

use std::os::fd::AsRawFd;
use std::time::Duration;

use tokio::net::TcpStream;

/// For a connection that was just accepted; zero if the kernel does not tell. Until data is sent, `tcpi_last_data_sent` of `TCP_INFO`
/// counts from the end of TCP's handshake, in steps of up to 10 ms.
pub fn time_in_backlog(stream: &TcpStream) -> Duration {
    let mut length = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: the struct has only integers, and the kernel writes at most `length` bytes of it.
    let info = unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        libc::getsockopt(stream.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut length);
        info
    };
    Duration::from_millis(info.tcpi_last_data_sent.into())
}
