//! The client that a request is accounted to.

use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::net::IpAddr;
use std::sync::Arc;

/// The low bits of a queue's id name its client.
const ID_BITS: u32 = 48;

/// The unit of fairness. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Client {
    /// The node's own work: scrapes and rules.
    Node,
    /// The scrapes of one job or Kubernetes namespace, while it has much to write. The number is random.
    Job(u64),
    /// A sender of HTTP requests. `address` comes from a trusted proxy's `X-Forwarded-For`, else from the connection. `account` is `user
    /// NAME` or `token NAME`, and `None` without `auth.file`.
    Remote { address: IpAddr, account: Option<Arc<str>> },
}

impl Client {
    pub fn is_remote(&self) -> bool {
        matches!(self, Client::Remote { .. })
    }

    /// Equal on every node, so that another node can queue work by client too.
    pub fn id(&self) -> u64 {
        Client::id_in(hash(self))
    }

    /// Like [`Self::id`], but different for each `queue`.
    pub fn queue_id(&self, queue: impl Hash) -> u64 {
        self.id() | hash(queue) << ID_BITS
    }

    /// The [`Self::id`] of the client that has this [`Self::queue_id`].
    pub fn id_in(queue_id: u64) -> u64 {
        queue_id % (1 << ID_BITS)
    }
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}

impl fmt::Display for Client {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Client::Node | Client::Job(_) => out.write_str("this node"),
            Client::Remote { address, account: None } => write!(out, "{address}"),
            Client::Remote { address, account: Some(account) } => write!(out, "{account} at {address}"),
        }
    }
}

#[cfg(test)]
impl Client {
    /// The client at `127.0.0.NUMBER`.
    pub fn numbered(number: u8) -> Client {
        Client::Remote { address: [127, 0, 0, number].into(), account: None }
    }
}
