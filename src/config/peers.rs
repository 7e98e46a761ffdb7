//! The members of a cluster as text: `ID=GRPC_ADDRESS/HTTP_ADDRESS`.

use super::value;

/// A member of a cluster, as the settings `peers` and `join` name it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub id: u64,
    pub grpc: String,
    pub http: String,
}

impl Peer {
    /// Reads `ID=GRPC_ADDRESS/HTTP_ADDRESS`.
    pub fn parse(text: &str) -> Option<Peer> {
        let (id, addresses) = text.split_once('=')?;
        let (grpc, http) = addresses.split_once('/')?;
        let id = id.trim().parse().ok().filter(|&id| id > 0)?;
        Some(Peer { id, grpc: value::dial_address(grpc.trim()).ok()?, http: value::dial_address(http.trim()).ok()? })
    }

    /// What [`Peer::parse`] reads.
    pub fn text(&self) -> String {
        format!("{}={}/{}", self.id, self.grpc, self.http)
    }
}

/// A comma-separated list, in which no id or address is repeated.
pub fn parse_peers(text: &str) -> Result<Vec<Peer>, String> {
    let mut peers: Vec<Peer> = Vec::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let peer = Peer::parse(part).ok_or_else(|| format!("{part:?} is not ID=GRPC_ADDRESS/HTTP_ADDRESS"))?;
        if peers.iter().any(|other| other.id == peer.id || other.grpc == peer.grpc || other.http == peer.http) {
            return Err(format!("{part:?} repeats an id or an address"));
        }
        peers.push(peer);
    }
    Ok(peers)
}
