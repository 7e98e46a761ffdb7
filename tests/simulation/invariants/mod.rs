//! The invariants, one per file. They inspect all running nodes from outside after every step of the nemesis.

mod election_safety;
mod log_matching;
mod committed_stays;
mod leader_completeness;
mod order_of_marks;
mod votes_grow;
mod replicas_agree;

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;
use proto::raft as wire;
use raft::{GroupId, Node, NodeId};
use storage::{LogDb, LogEntry};

use crate::network::MachineId;

/// One replica of one group, as it is now.
pub struct ReplicaView {
    pub machine: MachineId,
    /// Counts the processes of the whole run: a restarted machine has another one.
    pub process: u64,
    pub node: NodeId,
    pub group: GroupId,
    pub is_leader: bool,
    pub term: u64,
    /// The last entry that it knows to be committed.
    pub committed: wire::LogId,
    /// Whether `log` has all that Raft has appended; else it may hold entries that are replaced already.
    pub is_written: bool,
    pub log: Arc<LogDb>,
    pub host: Arc<Node>,
    /// Samples from here on are within the retention.
    pub kept_from_ms: i64,
}

/// One promise; it remembers what it saw.
pub trait Invariant {
    fn name(&self) -> &'static str;

    /// The first breach in these sights, in words.
    fn check(&mut self, replica_views: &[ReplicaView]) -> Result<(), String>;
}

/// All of them.
pub fn all() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::<election_safety::ElectionSafety>::default(),
        Box::<log_matching::LogMatching>::default(),
        Box::<committed_stays::CommittedStays>::default(),
        Box::<leader_completeness::LeaderCompleteness>::default(),
        Box::<order_of_marks::OrderOfMarks>::default(),
        Box::<votes_grow::VotesGrow>::default(),
        Box::<replicas_agree::ReplicasAgree>::default(),
    ]
}

/// Whose vote a leader leads with: openraft orders votes by term and then by node, so a term can see several leaders.
type LeaderId = (u64, NodeId);

/// What identifies an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Identity {
    leader: LeaderId,
    checksum: u32,
}

impl Identity {
    fn of(entry: &LogEntry) -> Self {
        // The header of a record: one byte, the term, the node, both little endian.
        let node = entry.payload.get(9..17).and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_le_bytes);
        Self { leader: (entry.term, node), checksum: crc32c::crc32c(&entry.payload) }
    }
}

/// What one replica's log holds of `from..to`, as far as it was handed to the disk.
fn entries(replica_view: &ReplicaView, from: u64, to: u64) -> BTreeMap<u64, Identity> {
    let entries = replica_view.log.read_entries(replica_view.group, from..to, usize::MAX).unwrap_or_default();
    entries.iter().map(|entry| (entry.index, Identity::of(entry))).collect()
}

/// The last committed entry, if the log holds it. A snapshot commits all that it covers before the log is purged, and entries that never
/// were committed may still stand there: then this is `None`, and the log says nothing about what is committed.
fn last_committed(replica_view: &ReplicaView) -> Option<(u64, Identity)> {
    let wire::LogId { term, node_id, index } = replica_view.committed;
    let (_, entry) = entries(replica_view, index, index + 1).pop_last()?;
    (entry.leader == (term, node_id)).then_some((index, entry))
}

fn fact<M: Message + Default>(replica_view: &ReplicaView, name: &str) -> Option<M> {
    M::decode(replica_view.log.get_meta(replica_view.group, name).ok()??).ok()
}

/// The vote on the disk, with what is not synced yet.
fn vote(replica_view: &ReplicaView) -> Option<(u64, NodeId)> {
    let vote: wire::Vote = fact(replica_view, "vote")?;
    Some((vote.term, vote.node_id))
}

/// Last entry of the durable image, as the marker on the disk says.
fn marked(replica_view: &ReplicaView) -> u64 {
    let marker = match replica_view.group {
        raft::META_GROUP => fact::<wire::SnapshotFrame>(replica_view, "image").and_then(|frame| frame.head?.marker),
        _ => fact(replica_view, "marker"),
    };
    marker.and_then(|marker: wire::Marker| marker.applied).map_or(0, |applied| applied.index)
}
