//! Joins waiting batches into log entries and proposes them on the leader.
//!
//! Batches for one shard that wait at the same time become one entry, since an entry costs a round trip and a share of an fsync whatever
//! its size. While few entries are in flight a batch is proposed at once, so that disk and CPU work in parallel. Otherwise it waits for
//! more batches: until few are in flight again, for at most 10 ms, or up to 1 MiB. Commands of the meta group are never joined.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use openraft::errors::{ClientWriteError, Fatal};
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use parking_lot::Mutex;
use storage::batch;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::batch_id::{self, BatchId};
use crate::groups::group::Group;
use crate::runtime;
use crate::settings::{MERGE_FROM_ENTRIES, Settings};
use crate::types::{Applied, ApplyResult, EntryAt, Forgotten, GroupId, META_GROUP, NodeId, PartAnswer, Payload, TypeConfig};

/// Proposals that may queue for one group; the limit on bytes is reached long before.
const WAITING_MAX: usize = 16 * 1024;

/// A batch or a command with its id, which stays the same across retries.
#[derive(Debug, Clone)]
pub struct Proposal {
    pub batch_id: BatchId,
    pub payload: Bytes,
}

/// Why a proposal failed. After some of these it may still be applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rejected {
    /// This node is not the leader and appended nothing; retry on the named node, if any.
    NotLeader(Option<NodeId>),
    /// It may or may not have been appended or applied: retry.
    Unknown,
    /// This node does not have the group.
    NoGroup,
    /// Not applied, and it is no longer known whether an earlier copy was.
    Forgotten(Forgotten),
    /// The leader's disk is nearly full; nothing was appended. It will transfer its leadership soon.
    DiskFull,
    /// The payload cannot be read.
    Refused(String),
    /// The sender asked for a write without lookups, and this one may need some; nothing was appended.
    NeedsLookups,
    /// See [`crate::WriteError::Delayed`].
    Delayed { rate: u64 },
    /// See [`crate::WriteError::SeriesFull`].
    SeriesFull,
}

type ProposalAnswer = Result<Applied, Rejected>;

struct WaitingProposal {
    proposal: Proposal,
    answer: oneshot::Sender<ProposalAnswer>,
    _permit: Option<OwnedSemaphorePermit>,
}

/// The proposers of all groups of a node.
pub struct Proposers {
    settings: Arc<Settings>,
    queues: Mutex<HashMap<GroupId, mpsc::Sender<WaitingProposal>>>,
}

impl Proposers {
    pub fn new(settings: Arc<Settings>) -> Self {
        Self { settings, queues: Mutex::default() }
    }

    /// Starts the proposer of a group that was opened or reopened.
    pub fn attach(&self, group: Arc<Group>) {
        let (queue, waiting) = mpsc::channel(WAITING_MAX);
        let id = group.id;
        let proposer = Proposer {
            group,
            entries: Arc::new(Semaphore::new(self.settings.entries_in_flight_max)),
            in_flight: watch::Sender::new(0),
            settings: Arc::clone(&self.settings),
            waiting,
        };
        self.queues.lock().insert(id, queue);
        runtime::spawn(proposer.run());
    }

    /// Stops a group's proposer once its queue is empty.
    pub fn detach(&self, group: GroupId) {
        self.queues.lock().remove(&group);
    }

    /// Proposes on this node and waits for the answer. The caller bounds the time. `permit` is held until the proposal is
    /// applied or has failed, even if the caller stops waiting.
    pub async fn propose(&self, group: GroupId, proposal: Proposal, permit: Option<OwnedSemaphorePermit>) -> ProposalAnswer {
        let queue = self.queues.lock().get(&group).cloned().ok_or(Rejected::NoGroup)?;
        let (answer, answered) = oneshot::channel();
        queue.send(WaitingProposal { proposal, answer, _permit: permit }).await.map_err(|_| Rejected::NoGroup)?;
        answered.await.unwrap_or(Err(Rejected::Unknown))
    }
}

struct Proposer {
    group: Arc<Group>,
    /// Limits the entries in flight.
    entries: Arc<Semaphore>,
    in_flight: watch::Sender<usize>,
    settings: Arc<Settings>,
    waiting: mpsc::Receiver<WaitingProposal>,
}

impl Proposer {
    async fn run(mut self) {
        while let Some(first) = self.waiting.recv().await {
            let Ok(permit) = Arc::clone(&self.entries).acquire_owned().await else { return };
            let proposals = self.gather(first).await;
            let in_flight = self.in_flight.clone();
            in_flight.send_modify(|entries| *entries += 1);
            let entry = entry(self.group.id, &proposals);
            let (responder, completed) = ProgressResponder::<TypeConfig, _>::complete_only();
            let handed_in = self.group.raft.client_write_ff(entry, Some(responder)).await;
            runtime::spawn(async move {
                let result = match handed_in {
                    Ok(()) => completed.await.map_err(|_| Fatal::Stopped),
                    Err(fatal) => Err(fatal),
                };
                in_flight.send_modify(|entries| *entries -= 1);
                drop(permit);
                answer_all(proposals, result);
            });
        }
    }

    /// Collects the batches for one entry.
    async fn gather(&mut self, first: WaitingProposal) -> Vec<WaitingProposal> {
        let mut bytes = first.proposal.payload.len();
        let mut proposals = vec![first];
        if self.group.id == META_GROUP {
            return proposals;
        }
        let mut in_flight = self.in_flight.subscribe();
        let is_calm = |entries: &usize| *entries < MERGE_FROM_ENTRIES;
        let linger = (!is_calm(&in_flight.borrow_and_update())).then(|| Instant::now() + self.settings.merge_linger);
        while bytes < self.settings.merge_bytes_max {
            let next = match (self.waiting.try_recv(), linger) {
                (Ok(next), _) => Some(next),
                (Err(_), None) => None,
                (Err(_), Some(until)) => tokio::select! {
                    biased;
                    next = self.waiting.recv() => next,
                    _ = in_flight.wait_for(is_calm) => None,
                    () = tokio::time::sleep_until(until) => None,
                },
            };
            let Some(next) = next else { break };
            bytes += next.proposal.payload.len();
            proposals.push(next);
        }
        proposals
    }
}

/// The entry is a copy. It stays in the log's cache, which counts its length, but a forwarded proposal shares a large receive buffer.
fn entry(group: GroupId, waiting: &[WaitingProposal]) -> Payload {
    let body = match (group, waiting) {
        (META_GROUP, [only]) => Bytes::copy_from_slice(&only.proposal.payload),
        _ => batch::join(&waiting.iter().map(|waiting| waiting.proposal.payload.clone()).collect::<Vec<_>>()),
    };
    let ids: Vec<BatchId> = waiting.iter().map(|waiting| waiting.proposal.batch_id).collect();
    Payload { batch_ids: batch_id::encode(&ids), body }
}

fn answer_all(waiting: Vec<WaitingProposal>, result: Result<ClientWriteResult<TypeConfig>, Fatal<TypeConfig>>) {
    let rejected = match result {
        Ok(Ok(response)) => match response.data {
            ApplyResult::Parts(parts) => return answer_each(waiting, parts, EntryAt::from(&response.log_id)),
            ApplyResult::Nothing => Rejected::Unknown,
        },
        Ok(Err(ClientWriteError::ForwardToLeader(forward))) => Rejected::NotLeader(forward.leader_id),
        Ok(Err(_)) | Err(_) => Rejected::Unknown,
    };
    for waiting in waiting {
        let _ = waiting.answer.send(Err(rejected.clone()));
    }
}

fn answer_each(waiting: Vec<WaitingProposal>, answers: Vec<PartAnswer>, entry: EntryAt) {
    assert!(entry.index > 0, "invariant: batches are acknowledged without a committed entry");
    // The caller may have stopped waiting.
    for (waiting, answer) in waiting.into_iter().zip(answers) {
        let answer = answer.map(|proposed| Applied { proposed, entry });
        let _ = waiting.answer.send(answer.map_err(Rejected::Forgotten));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_keeps_no_buffer_that_its_proposal_arrived_in() {
        for group in [META_GROUP, META_GROUP + 1] {
            let buffer = Bytes::from(vec![7; 1 << 20]);
            let proposal = Proposal { batch_id: BatchId { node: 1, session: 1, sequence: 1 }, payload: buffer.slice(..10) };
            let entry = entry(group, &[WaitingProposal { proposal, answer: oneshot::channel().0, _permit: None }]);
            assert!(entry.body.ends_with(&[7; 10]) && buffer.is_unique(), "group {group}");
        }
    }
}
