//! Forwards proposals to a leader on another node: one long-lived stream per peer carries those of all groups, and
//! answers come back in any order.

use std::sync::Arc;
use std::time::Duration;

use proto::raft as wire;

use crate::convert;
use crate::groups::proposer::{Proposal, Rejected};
use crate::transport::call_streams::{CallStreams, Numbered};
use crate::transport::network::peer_client;
use crate::transport::peers::{Lane, Peers};
use crate::types::{Applied, EntryAt, Forgotten, GroupId, NodeId, Proposed, WriteConditions};

/// The streams to all peers.
pub struct Forwarder {
    peers: Arc<Peers>,
    /// Bounded by the node's budget of bytes in flight.
    streams: CallStreams<wire::ProposeRequest, wire::ProposeAnswer>,
}

impl Numbered for wire::ProposeAnswer {
    fn id(&self) -> u64 {
        self.id
    }
}

impl Forwarder {
    pub fn new(peers: Arc<Peers>) -> Self {
        Self { peers, streams: CallStreams::default() }
    }

    /// Asks `node` to propose. A broken stream is [`Rejected::Unknown`]. The caller may stop waiting at any time.
    pub async fn propose(
        &self,
        node: NodeId,
        group: GroupId,
        proposal: Proposal,
        conditions: WriteConditions,
        remaining: Duration,
    ) -> Result<Applied, Rejected> {
        let peers = Arc::clone(&self.peers);
        let stream = self.streams.to(node, self.peers.address(node), |requests| async move {
            peer_client(&peers, node, Lane::Forwarding)?.propose(requests).await
        });
        let deadline_ms = u32::try_from(remaining.as_millis()).unwrap_or(u32::MAX);
        let batch_id = Some(convert::batch_id_to_proto(&proposal.batch_id));
        let (payload, WriteConditions { without_lookups, is_backfill, .. }) = (proposal.payload, conditions);
        let series_bytes_max = conditions.series_bytes_max.map(|bytes| bytes as u64);
        let request =
            |id| wire::ProposeRequest { id, group, deadline_ms, payload, batch_id, without_lookups, series_bytes_max, is_backfill };
        stream.call(request).await.map_err(|_| Rejected::Unknown).and_then(answer_from_proto)
    }
}

/// The answer of a leader as a message.
pub fn answer_to_proto(id: u64, answer: Result<Applied, Rejected>) -> wire::ProposeAnswer {
    let mut message = wire::ProposeAnswer { id, ..Default::default() };
    match answer {
        Ok(Applied { proposed, entry }) => {
            (message.entry_term, message.entry_index) = (entry.term, entry.index);
            match proposed {
                Proposed::Written(outcome) => message.write = Some(convert::outcome_to_proto(outcome)),
                Proposed::Meta(bytes) => message.meta = bytes,
            }
        }
        Err(Rejected::NotLeader(leader)) => {
            message.set_outcome(wire::ProposeOutcome::NotLeader);
            message.leader = leader;
        }
        Err(Rejected::Unknown) => message.set_outcome(wire::ProposeOutcome::Unknown),
        Err(Rejected::Forgotten(Forgotten { session })) => {
            message.set_outcome(wire::ProposeOutcome::Forgotten);
            message.forgotten_start = session;
        }
        Err(Rejected::DiskFull) => message.set_outcome(wire::ProposeOutcome::DiskFull),
        Err(Rejected::NeedsLookups) => message.set_outcome(wire::ProposeOutcome::NeedsLookups),
        Err(Rejected::Delayed { rate }) => {
            message.set_outcome(wire::ProposeOutcome::NeedsLookups);
            message.delayed_write_rate = rate;
        }
        Err(Rejected::SeriesFull) => message.set_outcome(wire::ProposeOutcome::SeriesFull),
        Err(Rejected::NoGroup) => message.set_outcome(wire::ProposeOutcome::NoGroup),
        Err(Rejected::Refused(reason)) => {
            message.set_outcome(wire::ProposeOutcome::Refused);
            message.problem = reason;
        }
    }
    message
}

fn answer_from_proto(answer: wire::ProposeAnswer) -> Result<Applied, Rejected> {
    match answer.outcome() {
        wire::ProposeOutcome::Applied => {
            let entry = EntryAt { term: answer.entry_term, index: answer.entry_index };
            let proposed = match answer.write {
                None => Proposed::Meta(answer.meta),
                Some(outcome) => Proposed::Written(convert::outcome_from_proto(outcome)),
            };
            Ok(Applied { proposed, entry })
        }
        wire::ProposeOutcome::NotLeader => Err(Rejected::NotLeader(answer.leader)),
        wire::ProposeOutcome::NoGroup => Err(Rejected::NoGroup),
        wire::ProposeOutcome::Refused => Err(Rejected::Refused(answer.problem)),
        wire::ProposeOutcome::Forgotten => Err(Rejected::Forgotten(Forgotten { session: answer.forgotten_start })),
        wire::ProposeOutcome::DiskFull => Err(Rejected::DiskFull),
        wire::ProposeOutcome::NeedsLookups if answer.delayed_write_rate > 0 => Err(Rejected::Delayed { rate: answer.delayed_write_rate }),
        wire::ProposeOutcome::NeedsLookups => Err(Rejected::NeedsLookups),
        wire::ProposeOutcome::SeriesFull => Err(Rejected::SeriesFull),
        wire::ProposeOutcome::Unknown => Err(Rejected::Unknown),
    }
}
