//! The address of a connection's client.

use std::net::{IpAddr, SocketAddr};

use axum::http::HeaderMap;
use ipnet::IpNet;

/// The other end of a connection, put into every request's extensions.
#[derive(Clone, Copy, Debug)]
pub struct PeerAddress(pub SocketAddr);

impl PeerAddress {
    /// The address of the client: the last one in `X-Forwarded-For` that a trusted proxy has added, else that of the connection.
    pub fn client(self, headers: &HeaderMap, trusted_proxies: &[IpNet]) -> IpAddr {
        let lines = headers.get_all("x-forwarded-for").iter().rev();
        // Split before decoding: a proxy appends to whatever bytes its client has sent.
        let mut hops =
            lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b',')).map(|hop| std::str::from_utf8(hop).unwrap_or("").trim());
        let mut address = self.0.ip().to_canonical();
        while trusted_proxies.iter().any(|network| network.contains(&address)) {
            let parse = |hop: &str| hop.parse().or_else(|_| hop.parse().map(|with_port: SocketAddr| with_port.ip())).ok();
            let Some(before) = hops.next().and_then(parse) else { break };
            address = before.to_canonical();
        }
        address
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(peer: &str, lines: &[&'static str]) -> String {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append("x-forwarded-for", axum::http::HeaderValue::from_bytes(line.as_bytes()).expect("a value"));
        }
        PeerAddress(peer.parse().expect("an address")).client(&headers, &["127.0.1.0/24".parse().expect("a network")]).to_string()
    }

    #[test]
    fn only_what_trusted_proxies_have_added_is_believed() {
        assert_eq!(client("127.0.0.9:1", &["127.0.0.2"]), "127.0.0.9");
        assert_eq!(client("127.0.1.1:1", &[]), "127.0.1.1");
        assert_eq!(client("[::ffff:127.0.1.1]:1", &["127.0.0.5", "127.0.0.4, 127.0.0.3:80, 127.0.1.2"]), "127.0.0.3");
        assert_eq!(client("127.0.1.1:1", &["127.0.0.2, unknown"]), "127.0.1.1");
        assert_eq!(client("127.0.1.1:1", &["café, 127.0.0.2"]), "127.0.0.2");
    }
}
