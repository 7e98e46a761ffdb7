//! Finding the other nodes when addresses change. This needs no majority, because no majority can form without it
//! (ARCHITECTURE.md, decision 23).
//!
//! - At a start, an address that was changed in the configuration replaces the remembered one.
//! - Every second a node sends `Hello` with its address to all members. Each answers with the addresses at which it reaches the others.
//! - When a member does not answer, those addresses and the configured one are tried. One is used only after the member has answered there with
//!   its id, its cluster and its data directory, so a wrong hint or setting does no harm.
//!
//! So each node only needs to reach, or be reached by, one node that is connected to the rest.
//!
//! `Hello` is also how a node detects that `tern recover` has created a new cluster without it (`crate::cluster::recovery`).

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use proto::raft as wire;
use proto::raft::hello_answer::Verdict;
use proto::raft::raft_peer_client::RaftPeerClient;
use storage::LogDb;
use tonic::Status;

use crate::cluster::context::NodeContext;
use crate::cluster::founding;
use crate::identity::{self, StartBlocker};
use crate::log::log_writer::LogWriter;
use crate::transport::peers::{Lane, PeerChannel, is_left_behind};
use crate::types::NodeId;

const GREETING_INTERVAL: Duration = Duration::from_secs(1);
const GREETING_TIMEOUT: Duration = Duration::from_secs(2);
/// A connection failure is logged after this many rounds.
const ROUNDS_BEFORE_WARNING: u64 = 10;
/// The warning is repeated at this interval, in rounds.
const ROUNDS_BETWEEN_WARNINGS: u64 = 300;

/// gRPC addresses by node id.
pub type Addresses = BTreeMap<NodeId, String>;

/// The addresses to begin with: the remembered ones, except where the configuration has changed since the last start.
pub fn at_start(db: &LogDb, configured: &Addresses) -> io::Result<Addresses> {
    Ok(merge(identity::load_addresses(db)?, &identity::load_configured_addresses(db)?, configured))
}

fn merge(mut remembered: Addresses, configured_before: &Addresses, configured: &Addresses) -> Addresses {
    for (node, address) in configured {
        if configured_before.get(node) != Some(address) || !remembered.contains_key(node) {
            remembered.insert(*node, address.clone());
        }
    }
    remembered
}

/// [`at_start`], saved for the next start.
pub async fn load_and_save(writer: &LogWriter, configured: &Addresses) -> io::Result<Addresses> {
    let addresses = at_start(writer.db(), configured)?;
    if identity::load_configured_addresses(writer.db())? != *configured {
        identity::save_addresses(writer, &addresses).await?;
        identity::save_configured_addresses(writer, configured).await?;
    }
    Ok(addresses)
}

/// Sends `Hello` to the members until the node closes.
pub struct Greeter {
    context: Arc<NodeContext>,
    configured: Addresses,
    directory_id: u64,
    saved: Arc<Addresses>,
    /// For each member, the consecutive rounds without a connection in both directions.
    faulty_rounds: BTreeMap<NodeId, u64>,
}

impl Greeter {
    pub fn new(context: Arc<NodeContext>, configured: Addresses, directory_id: u64) -> Self {
        Self { context, configured, directory_id, saved: Arc::default(), faulty_rounds: BTreeMap::new() }
    }

    pub async fn run(mut self) {
        let closing = self.context.closing.clone();
        let rounds = async {
            loop {
                self.round().await;
                tokio::time::sleep(GREETING_INTERVAL).await;
            }
        };
        closing.run_until_cancelled(rounds).await;
    }

    async fn round(&mut self) {
        let context = Arc::clone(&self.context);
        let (peers, state) = (&context.common.peers, context.state());
        let is_wanted = |node: &NodeId| *node != context.local() && !state.member(*node).is_some_and(|member| member.is_removed());
        let nodes: Vec<NodeId> = peers.addresses().keys().copied().filter(is_wanted).collect();
        let answers = futures::future::join_all(nodes.iter().map(|&node| self.find(node))).await;
        let mut reached = Addresses::new();
        for (node, answer) in nodes.into_iter().zip(answers) {
            self.warn_of_lasting_fault(node, &answer);
            let Ok(answer) = answer else { continue };
            reached.extend(peers.address(node).map(|address| (node, address)));
            answer.reached.into_iter().for_each(|hint| peers.suggest(hint.node_id, hint.grpc_address));
        }
        peers.hints.set_reached(reached);
        self.save().await;
    }

    /// Sends `Hello` to a node's current address, and if that fails to its other known ones. The error is that of the current address.
    async fn find(&self, node: NodeId) -> Result<wire::HelloAnswer, Status> {
        let peers = &self.context.common.peers;
        let present = peers.address(node).unwrap_or_default();
        let answer = self.greet(node, peers.channel(node, Lane::Control)).await;
        let mut others = peers.hints.take(node);
        if answer.is_ok() {
            return answer;
        }
        others.extend(self.configured.get(&node).cloned());
        others.remove(&present);
        let tries = others.iter().map(|address| self.greet(node, peers.channel_at(node, address)));
        let tried = futures::future::join_all(tries).await;
        let cluster = peers.cluster();
        for (address, found) in others.into_iter().zip(tried) {
            if let Ok(found) = found
                && !cluster.is_empty()
                && found.cluster_id == *cluster
            {
                tracing::info!(node, from = present, to = address, "a node has moved");
                peers.learn([(node, address)]);
                return Ok(found);
            }
        }
        answer
    }

    async fn greet(&self, node: NodeId, channel: Result<PeerChannel, Status>) -> Result<wire::HelloAnswer, Status> {
        let local = self.context.local();
        let grpc_address = self.context.common.peers.address(local).unwrap_or_default();
        let hello = wire::HelloRequest { node_id: local, directory_id: self.directory_id, grpc_address };
        let mut client = RaftPeerClient::new(channel?);
        let answer = tokio::time::timeout(GREETING_TIMEOUT, client.hello(hello)).await;
        let answer = answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")));
        let answer = answer.inspect_err(|status| self.stop_if_left_behind(status))?.into_inner();
        match founding::verdict(&self.context, None, node, answer.directory_id) {
            Verdict::OtherDirectory => Err(Status::failed_precondition("a node with another data directory answers under this id")),
            Verdict::SameDirectory | Verdict::Unknown => Ok(answer),
        }
    }

    /// Stops this node if `tern recover` has excluded it. Otherwise two returning nodes of three could form a majority.
    fn stop_if_left_behind(&self, status: &Status) {
        let folder = self.context.common.writer.db().directory().and_then(Path::parent);
        let Some(folder) = folder.filter(|_| is_left_behind(status) && self.context.left_behind.borrow().is_none()) else { return };
        if let Err(error) = StartBlocker::LeftBehind.write(folder, status.message()) {
            tracing::error!(%error, "failed to record that this node was left behind");
        }
        self.context.left_behind.send_replace(Some(StartBlocker::LeftBehind.explain(folder, status.message())));
    }

    fn warn_of_lasting_fault(&mut self, node: NodeId, answer: &Result<wire::HelloAnswer, Status>) {
        let (local, peers) = (self.context.local(), &self.context.common.peers);
        let is_mutual = answer.as_ref().is_ok_and(|answer| answer.reached.iter().any(|it| it.node_id == local));
        let rounds = self.faulty_rounds.entry(node).or_default();
        *rounds = if is_mutual { 0 } else { *rounds + 1 };
        if *rounds % ROUNDS_BETWEEN_WARNINGS != ROUNDS_BEFORE_WARNING {
            return;
        }
        let address = |node| peers.address(node).unwrap_or_default();
        match answer {
            Err(status) => tracing::warn!(
                reason = status.message(),
                "node {node} does not answer at {}; if it has moved, write its new address into `peers` (or `join`) here and restart this node",
                address(node)
            ),
            Ok(answer) if answer.is_caller_removed => {
                tracing::warn!("node {node} says that this node was removed from the cluster; stop it")
            }
            Ok(_) => tracing::warn!(
                "node {node} answers, but cannot reach this node at {}; set `advertise_grpc` here to an address that it can reach, or open the port",
                address(local)
            ),
        }
    }

    async fn save(&mut self) {
        let addresses = self.context.common.peers.addresses();
        if addresses != self.saved {
            match identity::save_addresses(&self.context.common.writer, &addresses).await {
                Ok(()) => self.saved = addresses,
                Err(error) => tracing::warn!(%error, "save addresses"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_changed_setting_replaces_a_remembered_address() {
        let book = |entries: &[(NodeId, &str)]| entries.iter().map(|(node, address)| (*node, (*address).to_owned())).collect::<Addresses>();
        let remembered = book(&[(1, "moved"), (2, "moved"), (4, "joined")]);
        let before = book(&[(1, "first"), (2, "first"), (3, "first")]);
        let now = book(&[(1, "first"), (2, "edited"), (3, "first")]);
        assert_eq!(merge(remembered, &before, &now), book(&[(1, "moved"), (2, "edited"), (3, "first"), (4, "joined")]));
    }
}
