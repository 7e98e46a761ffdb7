//! Recognises a retried write, so that it is not applied twice (ARCHITECTURE.md, decision 5).
//!
//! A node that gets no answer for a batch (the leader died, a stream broke) sends it again, and both copies may end up in the log. With
//! last-write-wins the second would undo what was written between the two, and a repeated deletion would delete what was written after the
//! first. So every batch has a [`BatchId`]: the sending node, its session id, and a sequence number. Entries carry the ids beside the
//! batches, and every replica remembers, in log order, its answers to the last [`ANSWERS_MAX`] batches of each node.
//!
//! These are the client sessions of the Raft dissertation (section 6.3). A node opens a new session, with a higher id, each time it starts.
//!
//! A batch that may have been applied but is no longer remembered is refused ([`Forgotten`]), never applied: one that is older than the
//! oldest remembered one, or from an earlier session of the node. So eviction can fail a write, but never applies it twice.
//!
//! This table is part of the replicated state and depends only on the log. It is persisted in the marker, because it must match exactly the
//! point from which the log is replayed.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use proto::raft as wire;
use storage::{PartOutcome, batch};

use crate::batch_id::{self, BatchId};
use crate::convert;
use crate::meta::apply::MEMBERS_MAX;
use crate::types::{Forgotten, NodeId, PartAnswer, Payload, Proposed};

/// Answers remembered for one node. A batch is retried within seconds, and a node has about a hundred in flight.
const ANSWERS_MAX: usize = 1024;
/// Answers are kept for this many nodes. Beyond that, the one that has been idle the longest keeps only its last sequence number.
const ROWS_WITH_ANSWERS_MAX: usize = 64;
/// Nodes remembered at all: as many as a cluster may ever have.
const ROWS_MAX: usize = MEMBERS_MAX;

/// The applied batches of all nodes, for one group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AppliedBatches {
    rows: BTreeMap<NodeId, Row>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Row {
    /// The node's highest session id so far.
    session: u64,
    /// The answers to sequence numbers up to this one, within that session, are no longer remembered.
    floor: u64,
    /// Index of the last entry with a batch of this node.
    used: u64,
    answers: BTreeMap<u64, Proposed>,
}

/// What is to be done with a batch.
#[derive(Debug)]
enum Verdict {
    /// It was not applied before.
    Apply,
    /// It was applied before, with this answer.
    Known(PartAnswer),
    /// It is a copy of the batch at this position in the same entry.
    SameAs(usize),
}

impl AppliedBatches {
    /// Applies one entry of a shard, which holds several batches. Batches that were applied before are passed to `apply` as empty
    /// ones, so each outcome keeps the position of its batch.
    pub fn apply_batches<E>(
        &mut self,
        index: u64,
        payload: &Payload,
        apply: impl FnOnce(&[u8]) -> Result<Vec<PartOutcome>, E>,
    ) -> Result<Vec<PartAnswer>, E> {
        let ids: Vec<BatchId> = batch_id::decode(&payload.batch_ids).collect();
        let verdicts = self.deduplicate(&ids);
        if verdicts.iter().all(|verdict| matches!(verdict, Verdict::Apply)) {
            let outcomes = apply(&payload.body)?;
            let answers = ids.into_iter().zip(outcomes).map(|(id, outcome)| self.remember(id, index, Proposed::Written(outcome)));
            return Ok(answers.collect());
        }
        // The proposer gives each batch one id. A body that cannot be split into batches is applied as empty.
        let parts: Vec<&[u8]> = batch::parts(&payload.body).map(Iterator::collect).unwrap_or_default();
        let fresh = parts.iter().zip(&verdicts).map(|(part, verdict)| if matches!(verdict, Verdict::Apply) { *part } else { &[] });
        let mut outcomes = apply(&batch::join(&fresh.map(Bytes::copy_from_slice).collect::<Vec<_>>()))?.into_iter();
        let mut answers: Vec<PartAnswer> = Vec::with_capacity(ids.len());
        for (id, verdict) in ids.into_iter().zip(verdicts) {
            let outcome = outcomes.next().unwrap_or_default();
            let answer = match verdict {
                Verdict::Apply => self.remember(id, index, Proposed::Written(outcome)),
                Verdict::Known(answer) => answer,
                Verdict::SameAs(place) => answers[place].clone(),
            };
            answers.push(answer);
        }
        Ok(answers)
    }

    /// Applies one entry of the meta group, a command.
    pub fn apply_command<E>(
        &mut self,
        index: u64,
        payload: &Payload,
        apply: impl FnOnce(&[u8]) -> Result<Bytes, E>,
    ) -> Result<PartAnswer, E> {
        // Invariant: entries without ids are refused where they are decoded, by `batch_id::encoded_length`.
        let id = batch_id::decode(&payload.batch_ids).next().expect("a command has an id");
        match self.known_answer(id) {
            Some(answer) => Ok(answer),
            None => {
                let answer = Proposed::Meta(apply(&payload.body)?);
                Ok(self.remember(id, index, answer))
            }
        }
    }

    fn deduplicate(&self, ids: &[BatchId]) -> Vec<Verdict> {
        let mut seen: BTreeMap<BatchId, usize> = BTreeMap::new();
        let mut verdicts = Vec::with_capacity(ids.len());
        for (place, id) in ids.iter().enumerate() {
            let first = *seen.entry(*id).or_insert(place);
            verdicts.push(match (first < place, self.known_answer(*id)) {
                (true, _) => Verdict::SameAs(first),
                (false, Some(answer)) => Verdict::Known(answer),
                (false, None) => Verdict::Apply,
            });
        }
        // For batches of an older and a newer session in one entry, their order decides, as it would in two entries.
        self.forget_older_sessions(ids, &mut verdicts);
        verdicts
    }

    fn forget_older_sessions(&self, ids: &[BatchId], verdicts: &mut [Verdict]) {
        let mut newest: BTreeMap<NodeId, u64> = BTreeMap::new();
        for (id, verdict) in ids.iter().zip(verdicts) {
            let session = newest.entry(id.node).or_insert(id.session);
            if id.session < *session && matches!(verdict, Verdict::Apply) {
                *verdict = Verdict::Known(Err(Forgotten { session: *session }));
            }
            *session = id.session.max(*session);
        }
    }

    /// The answer for a batch that must not be applied; `None` for a new one.
    fn known_answer(&self, id: BatchId) -> Option<PartAnswer> {
        let row = self.rows.get(&id.node)?;
        let forgotten = Err(Forgotten { session: row.session });
        match id.session.cmp(&row.session) {
            std::cmp::Ordering::Greater => None,
            std::cmp::Ordering::Less => Some(forgotten),
            std::cmp::Ordering::Equal => match row.answers.get(&id.sequence) {
                Some(answer) => Some(Ok(answer.clone())),
                None if id.sequence <= row.floor => Some(forgotten),
                None => None,
            },
        }
    }

    fn remember(&mut self, id: BatchId, index: u64, answer: Proposed) -> PartAnswer {
        let row = self.rows.entry(id.node).or_default();
        if id.session > row.session {
            *row = Row { session: id.session, ..Row::default() };
        }
        row.used = index;
        let had_no_answers = row.answers.is_empty();
        let earlier = row.answers.insert(id.sequence, answer.clone());
        assert!(earlier.is_none(), "invariant: {id:?} is applied a second time, by entry {index}");
        if row.answers.len() > ANSWERS_MAX
            && let Some((oldest, _)) = row.answers.pop_first()
        {
            // An earlier batch of the same entry may have raised the floor above this one.
            row.floor = row.floor.max(oldest);
        }
        if had_no_answers {
            self.limit_rows(id.node);
        }
        Ok(answer)
    }

    /// Makes room for a new node by evicting those that have been idle the longest.
    fn limit_rows(&mut self, new_node: NodeId) {
        let longest_idle = |rows: &BTreeMap<NodeId, Row>, wanted: &dyn Fn(&Row) -> bool| {
            let others = rows.iter().filter(|(node, row)| **node != new_node && wanted(row));
            others.min_by_key(|(node, row)| (row.used, **node)).map(|(node, _)| *node)
        };
        let with_answers = self.rows.values().filter(|row| !row.answers.is_empty()).count();
        if with_answers > ROWS_WITH_ANSWERS_MAX
            && let Some(node) = longest_idle(&self.rows, &|row| !row.answers.is_empty())
            && let Some(row) = self.rows.get_mut(&node)
        {
            row.floor = row.answers.last_key_value().map_or(row.floor, |(sequence, _)| row.floor.max(*sequence));
            row.answers.clear();
        }
        if self.rows.len() > ROWS_MAX
            && let Some(node) = longest_idle(&self.rows, &|_| true)
        {
            self.rows.remove(&node);
        }
    }

    /// Encodes the table for the marker.
    pub fn encode(&self) -> Bytes {
        let rows = self.rows.iter().map(|(&node_id, row)| wire::CallerRow {
            node_id,
            start: row.session,
            floor: row.floor,
            used: row.used,
            answers: row.answers.iter().map(|(&sequence, answer)| answer_to_proto(sequence, answer)).collect(),
        });
        Bytes::from(wire::AppliedBatches { rows: rows.collect() }.encode_to_vec())
    }

    /// Decodes the table. The record that contains it has the checksum.
    pub fn decode(bytes: Bytes) -> Result<Self, prost::DecodeError> {
        let memory = wire::AppliedBatches::decode(bytes)?;
        let rows = memory.rows.into_iter().map(|row| {
            let answers = row.answers.into_iter().map(|answer| (answer.sequence, answer_from_proto(answer))).collect();
            (row.node_id, Row { session: row.start, floor: row.floor, used: row.used, answers })
        });
        Ok(Self { rows: rows.collect() })
    }
}

fn answer_to_proto(sequence: u64, answer: &Proposed) -> wire::RememberedAnswer {
    match answer {
        Proposed::Written(outcome) => {
            wire::RememberedAnswer { sequence, write: Some(convert::outcome_to_proto(outcome.clone())), meta: Bytes::new() }
        }
        Proposed::Meta(meta) => wire::RememberedAnswer { sequence, write: None, meta: meta.clone() },
    }
}

fn answer_from_proto(answer: wire::RememberedAnswer) -> Proposed {
    match answer.write {
        Some(outcome) => Proposed::Written(convert::outcome_from_proto(outcome)),
        None => Proposed::Meta(answer.meta),
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use proptest::prelude::*;

    use super::*;

    /// A replica whose content is the order in which batches were applied; a batch is the text of its id.
    #[derive(Clone, Default)]
    struct Replica {
        memory: AppliedBatches,
        applied: Vec<String>,
        sealed: Sealed,
    }

    #[derive(Clone, Default)]
    struct Sealed {
        entries: usize,
        memory: Bytes,
        applied: Vec<String>,
    }

    fn entry(ids: &[BatchId]) -> Payload {
        let bodies: Vec<Bytes> = ids.iter().map(|id| Bytes::from(format!("{id:?}"))).collect();
        Payload { batch_ids: batch_id::encode(ids), body: batch::join(&bodies) }
    }

    impl Replica {
        fn apply(&mut self, index: usize, payload: &Payload) -> Vec<PartAnswer> {
            let applied = &mut self.applied;
            let apply = |body: &[u8]| {
                let parts = batch::parts(body).expect("a join").map(|part| {
                    applied.extend(String::from_utf8(part.to_vec()).ok().filter(|id| !id.is_empty()));
                    PartOutcome { accepted: applied.len() as u64, ..PartOutcome::default() }
                });
                Ok::<_, Infallible>(parts.collect())
            };
            self.memory.apply_batches(index as u64, payload, apply).expect("infallible")
        }

        fn seal(&mut self, entries: usize) {
            self.sealed = Sealed { entries, memory: self.memory.encode(), applied: self.applied.clone() };
        }

        /// Back to the durable image, then the log behind it.
        fn restart(&mut self, log: &[Payload]) {
            let Sealed { entries, memory, applied } = self.sealed.clone();
            (self.memory, self.applied) = (AppliedBatches::decode(memory).expect("sound"), applied);
            for (index, payload) in log.iter().enumerate().skip(entries) {
                self.apply(index, payload);
            }
        }
    }

    #[derive(Debug, Clone)]
    enum Step {
        /// An entry of batches, each new or the repetition of one sent so many before.
        Append(Vec<(u64, Option<usize>)>),
        Restart,
        Seal,
        /// The second replica takes the first one's image.
        Install,
        /// A sender starts again.
        NewSession(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        let batch = (1_u64..4, prop_oneof![2 => Just(None), 1 => (0_usize..12).prop_map(Some)]);
        prop_oneof![
            6 => prop::collection::vec(batch, 1..5).prop_map(Step::Append),
            1 => Just(Step::Restart),
            1 => Just(Step::Seal),
            1 => Just(Step::Install),
            1 => (1_u64..4).prop_map(Step::NewSession),
        ]
    }

    proptest! {
        #[test]
        fn whatever_is_repeated_ends_as_if_it_was_sent_once(steps in prop::collection::vec(step(), 1..60)) {
            let (mut first, mut second) = (Replica::default(), Replica::default());
            let (mut log, mut sent, mut once) = (Vec::new(), Vec::<BatchId>::new(), Vec::<String>::new());
            let mut sessions = BTreeMap::from([(1, (1, 0)), (2, (1, 0)), (3, (1, 0))]);
            for step in steps {
                match step {
                    Step::Append(batches) => {
                        let mut ids = Vec::new();
                        for (node, repeated) in batches {
                            let (session, sequence) = sessions.get_mut(&node).expect("a sender");
                            let old = repeated.and_then(|back| sent.len().checked_sub(back + 1)).map(|at| sent[at]);
                            let id = old.unwrap_or_else(|| {
                                *sequence += 1;
                                BatchId { node, session: *session, sequence: *sequence }
                            });
                            // Of an older session nothing new may be applied once a newer one was heard of.
                            let heard = sent.iter().any(|other| other.node == id.node && other.session > id.session);
                            if !sent.contains(&id) && !heard {
                                once.push(format!("{id:?}"));
                            }
                            sent.push(id);
                            ids.push(id);
                        }
                        let payload = entry(&ids);
                        let answers = first.apply(log.len(), &payload);
                        prop_assert_eq!(&answers, &second.apply(log.len(), &payload));
                        prop_assert_eq!(answers.len(), ids.len());
                        for (id, answer) in ids.iter().zip(answers) {
                            if let Ok(Proposed::Written(outcome)) = answer {
                                let place = outcome.accepted as usize - 1;
                                prop_assert_eq!(&first.applied[place], &format!("{id:?}"), "the answer of the first application");
                            }
                        }
                        log.push(payload);
                    }
                    Step::Restart => first.restart(&log),
                    Step::Seal => first.seal(log.len()),
                    Step::Install => {
                        second.sealed = first.sealed.clone();
                        second.restart(&log);
                    }
                    Step::NewSession(node) => {
                        let (session, sequence) = sessions.get_mut(&node).expect("a sender");
                        (*session, *sequence) = (*session + 1, 0);
                    }
                }
                prop_assert_eq!(&first.applied, &once);
                prop_assert_eq!(&first.memory, &second.memory);
            }
        }
    }

    fn batch_id(node: NodeId, sequence: u64) -> BatchId {
        BatchId { node, session: 1, sequence }
    }

    #[test]
    fn what_is_older_than_the_memory_is_refused_and_not_applied() {
        let mut replica = Replica::default();
        let sent = ANSWERS_MAX as u64 + 10;
        for sequence in 1..=sent {
            assert!(replica.apply(sequence as usize, &entry(&[batch_id(1, sequence)]))[0].is_ok());
        }
        assert_eq!(replica.apply(5000, &entry(&[batch_id(1, 10)])), [Err(Forgotten { session: 1 })]);
        assert!(replica.apply(5001, &entry(&[batch_id(1, 11)]))[0].is_ok(), "the oldest that is remembered");
        assert_eq!(replica.applied.len() as u64, sent);
        assert_eq!(replica.memory.rows[&1].answers.len(), ANSWERS_MAX);
    }

    #[test]
    fn a_delayed_batch_does_not_let_an_evicted_one_be_applied_again() {
        let mut replica = Replica::default();
        let last = ANSWERS_MAX as u64 + 1;
        for sequence in 2..=last {
            replica.apply(sequence as usize, &entry(&[batch_id(1, sequence)]));
        }
        assert!(replica.apply(5000, &entry(&[batch_id(1, last + 1), batch_id(1, 1)])).iter().all(Result::is_ok));
        assert_eq!(replica.apply(5001, &entry(&[batch_id(1, 2)])), [Err(Forgotten { session: 1 })]);
    }

    #[test]
    fn of_many_nodes_the_longest_idle_is_forgotten_but_never_applied_again() {
        let mut replica = Replica::default();
        let nodes = ROWS_WITH_ANSWERS_MAX as u64 + 1;
        for node in 1..=nodes {
            replica.apply(node as usize, &entry(&[batch_id(node, 1)]));
        }
        assert_eq!(replica.apply(1000, &entry(&[batch_id(1, 1)])), [Err(Forgotten { session: 1 })]);
        assert!(replica.apply(1001, &entry(&[batch_id(1, 2)]))[0].is_ok(), "the node itself may go on");
        assert_eq!(replica.applied.len() as u64, nodes + 1);
    }
}
