//! Notifies the service manager when this node is ready and when it stops. The protocol is one datagram of lines to the socket that
//! `NOTIFY_SOCKET` names; without that variable nothing is sent. Source: sd_notify(3).

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::time::Duration;

use raft::Node;
use tokio_util::sync::CancellationToken;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A node without a quorum reports its start after this time anyway: the other nodes may be waiting to be started after it.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Sends `READY=1` when the node is ready for requests, so that a rolling restart never loses the quorum; or when the other nodes are
/// missing.
pub async fn announce(node: Arc<Node>, stop: CancellationToken) {
    stop.run_until_cancelled(announce_start(&node)).await;
}

async fn announce_start(node: &Node) {
    let mut alone = Duration::ZERO;
    while !node.is_ready() {
        if alone >= WAIT_MAX {
            return sd_notify("READY=1\nSTATUS=Serves eventual reads; hears nothing from a majority of the nodes");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        alone = if node.hears_majority() { Duration::ZERO } else { alone + POLL_INTERVAL };
    }
    sd_notify(&format!("READY=1\nSTATUS=Serves as node {}", node.id()));
}

/// Reports that the process is stopping on request.
pub fn announce_stop() {
    sd_notify("STOPPING=1\nSTATUS=Hands its leaderships over");
}

/// A missing service manager is only logged.
fn sd_notify(state: &str) {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else { return };
    if let Err(error) = send(name.as_encoded_bytes(), state) {
        tracing::warn!(%error, "tell the service manager (NOTIFY_SOCKET)");
    }
}

/// `name`: a path, or `@` and an abstract name.
fn send(name: &[u8], state: &str) -> std::io::Result<()> {
    let address = match name.strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(std::path::Path::new(std::str::from_utf8(name).map_err(std::io::Error::other)?))?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_datagram_reaches_sockets_with_either_kind_of_name() {
        let folder = tempfile::tempdir().expect("folder");
        let path = folder.path().join("notify");
        let name = format!("tern-notify-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).expect("a name");
        let sockets = [
            (path.display().to_string(), UnixDatagram::bind(&path).expect("bind")),
            (format!("@{name}"), UnixDatagram::bind_addr(&address).expect("bind")),
        ];
        for (name, socket) in sockets {
            send(name.as_bytes(), "READY=1").expect("sent");
            let mut received = [0; 64];
            let length = socket.recv(&mut received).expect("received");
            assert_eq!(&received[..length], b"READY=1");
        }
        assert!(send(folder.path().join("nobody").as_os_str().as_encoded_bytes(), "READY=1").is_err());
    }
}
