//! Conversions between protobuf messages and Raft's types. A message that lacks a required field is refused.

use std::collections::BTreeSet;

use bytes::Bytes;
use openraft::entry::RaftEntry;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, StreamAppendError, TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use prost::Message;
use proto::raft as wire;
use proto::raft::append_answer::Outcome as AppendOutcome;
use proto::raft::transfer_leader_answer::Outcome as TransferOutcome;

use storage::{DayDigest, Digest, DigestPart, PartOutcome};

use crate::batch_id::{self, BatchId};
use crate::types::{
    Entry, EntryPayload, GroupId, LeaderId, LogId, Marker, Membership, Payload, SnapshotMeta, StoredMembership, TypeConfig, Vote,
};

/// Why a message is refused.
pub type InvalidMessage = String;

pub fn log_id_to_proto(id: &LogId) -> wire::LogId {
    let leader = id.committed_leader_id();
    wire::LogId { term: leader.term, node_id: leader.node_id, index: id.index() }
}

pub fn log_id_from_proto(id: wire::LogId) -> LogId {
    LogId::new(LeaderId { term: id.term, node_id: id.node_id }, id.index)
}

pub fn vote_to_proto(vote: &Vote) -> wire::Vote {
    wire::Vote { term: vote.leader_id().term, node_id: vote.leader_id().node_id, committed: vote.is_committed() }
}

pub fn vote_from_proto(vote: Option<wire::Vote>) -> Result<Vote, InvalidMessage> {
    let vote = vote.ok_or("no vote in the message")?;
    Ok(match vote.committed {
        true => Vote::new_committed(vote.term, vote.node_id),
        false => Vote::new(vote.term, vote.node_id),
    })
}

pub fn membership_to_proto(membership: &Membership) -> wire::Membership {
    let voters = |set: &BTreeSet<u64>| wire::VoterSet { voters: set.iter().copied().collect() };
    wire::Membership {
        configs: membership.get_joint_config().iter().map(voters).collect(),
        nodes: membership.nodes().map(|(id, ())| *id).collect(),
    }
}

pub fn membership_from_proto(membership: wire::Membership) -> Result<Membership, InvalidMessage> {
    // A membership that was never set has no configuration at all.
    if membership.configs.is_empty() {
        return Ok(Membership::default());
    }
    let configs: Vec<BTreeSet<u64>> = membership.configs.into_iter().map(|set| set.voters.into_iter().collect()).collect();
    if configs.iter().any(BTreeSet::is_empty) {
        return Err("a membership without voters".into());
    }
    Ok(Membership::new_with_defaults(configs, membership.nodes))
}

pub fn stored_membership_to_proto(stored: &StoredMembership) -> wire::StoredMembership {
    wire::StoredMembership {
        log_id: stored.log_id().as_ref().map(log_id_to_proto),
        membership: Some(membership_to_proto(stored.membership())),
    }
}

pub fn stored_membership_from_proto(stored: Option<wire::StoredMembership>) -> Result<StoredMembership, InvalidMessage> {
    let Some(stored) = stored else { return Ok(StoredMembership::default()) };
    let membership = membership_from_proto(stored.membership.unwrap_or_default())?;
    Ok(StoredMembership::new(stored.log_id.map(log_id_from_proto), membership))
}

pub fn marker_to_proto(marker: &Marker) -> wire::Marker {
    wire::Marker {
        applied: marker.meta.last_log_id.as_ref().map(log_id_to_proto),
        membership: Some(stored_membership_to_proto(&marker.meta.last_membership)),
        applied_batches: marker.applied_batches.clone(),
        image: marker.image,
    }
}

pub fn marker_from_proto(marker: wire::Marker) -> Result<Marker, InvalidMessage> {
    let meta = SnapshotMeta {
        last_log_id: marker.applied.map(log_id_from_proto),
        last_membership: stored_membership_from_proto(marker.membership)?,
    };
    Ok(Marker { meta, applied_batches: marker.applied_batches, image: marker.image })
}

pub fn entry_to_proto(entry: Entry) -> wire::Entry {
    let leader = *entry.log_id.committed_leader_id();
    let index = entry.log_id.index();
    let (kind, batch_ids, payload) = match entry.payload {
        EntryPayload::Blank => (wire::EntryKind::Blank, Bytes::new(), Bytes::new()),
        EntryPayload::Normal(payload) => (wire::EntryKind::Normal, payload.batch_ids, payload.body),
        EntryPayload::Membership(membership) => {
            (wire::EntryKind::Membership, Bytes::new(), Bytes::from(membership_to_proto(&membership).encode_to_vec()))
        }
    };
    wire::Entry { term: leader.term, node_id: leader.node_id, index, kind: kind.into(), payload, batch_ids }
}

pub fn entry_from_proto(entry: wire::Entry) -> Result<Entry, InvalidMessage> {
    let log_id = LogId::new(LeaderId { term: entry.term, node_id: entry.node_id }, entry.index);
    let payload = match wire::EntryKind::try_from(entry.kind) {
        Ok(wire::EntryKind::Blank) => EntryPayload::Blank,
        Ok(wire::EntryKind::Normal) if batch_id::encoded_length(&entry.batch_ids) == Some(entry.batch_ids.len()) => {
            EntryPayload::Normal(Payload { batch_ids: entry.batch_ids, body: entry.payload })
        }
        Ok(wire::EntryKind::Normal) => return Err("the ids of an entry's batches are cut off".into()),
        Ok(wire::EntryKind::Membership) => {
            let message = wire::Membership::decode(entry.payload).map_err(|error| error.to_string())?;
            EntryPayload::Membership(membership_from_proto(message)?)
        }
        Err(error) => return Err(error.to_string()),
    };
    Ok(Entry::new(log_id, payload))
}

pub fn append_to_proto(group: GroupId, request: AppendEntriesRequest<TypeConfig>) -> wire::AppendRequest {
    wire::AppendRequest {
        group,
        vote: Some(vote_to_proto(&request.vote)),
        previous: request.prev_log_id.as_ref().map(log_id_to_proto),
        committed: request.leader_commit.as_ref().map(log_id_to_proto),
        entries: request.entries.into_iter().map(entry_to_proto).collect(),
    }
}

pub fn append_from_proto(request: wire::AppendRequest) -> Result<AppendEntriesRequest<TypeConfig>, InvalidMessage> {
    Ok(AppendEntriesRequest {
        vote: vote_from_proto(request.vote)?,
        prev_log_id: request.previous.map(log_id_from_proto),
        leader_commit: request.committed.map(log_id_from_proto),
        entries: request.entries.into_iter().map(entry_from_proto).collect::<Result<_, _>>()?,
    })
}

pub fn append_answer_to_proto(result: AppendResult<TypeConfig>) -> wire::AppendAnswer {
    let answer = |outcome: AppendOutcome, log_id: Option<LogId>, vote: Option<Vote>| wire::AppendAnswer {
        outcome: outcome.into(),
        log_id: log_id.as_ref().map(log_id_to_proto),
        vote: vote.as_ref().map(vote_to_proto),
    };
    // Without the conflict hint, the leader finds the matching entry by binary search.
    match result.map_err(StreamAppendError::from) {
        Ok(matched) => answer(AppendOutcome::Matched, matched, None),
        Err(StreamAppendError::Conflict(at)) => answer(AppendOutcome::Conflict, Some(at), None),
        Err(StreamAppendError::HigherVote(vote)) => answer(AppendOutcome::HigherVote, None, Some(vote)),
    }
}

pub fn append_answer_from_proto(answer: wire::AppendAnswer) -> Result<AppendResult<TypeConfig>, InvalidMessage> {
    let log_id = answer.log_id.map(log_id_from_proto);
    Ok(match AppendOutcome::try_from(answer.outcome) {
        Ok(AppendOutcome::Matched) => Ok(log_id),
        Ok(AppendOutcome::Conflict) => Err(StreamAppendError::Conflict(log_id.ok_or("a conflict that does not say where")?).into()),
        Ok(AppendOutcome::HigherVote) => Err(StreamAppendError::HigherVote(vote_from_proto(answer.vote)?).into()),
        Err(error) => return Err(error.to_string()),
    })
}

/// Vote or pre-vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VoteKind {
    Vote,
    PreVote,
}

pub fn vote_request_to_proto(group: GroupId, kind: VoteKind, request: &VoteRequest<TypeConfig>) -> wire::VoteRequest {
    wire::VoteRequest {
        group,
        vote: Some(vote_to_proto(&request.vote)),
        last: request.last_log_id.as_ref().map(log_id_to_proto),
        leadership_transfer: request.leadership_transfer_from.is_some(),
        transfer_from: request.leadership_transfer_from.as_ref().map(vote_to_proto),
        pre_vote: kind == VoteKind::PreVote,
    }
}

pub fn vote_request_from_proto(request: wire::VoteRequest) -> Result<VoteRequest<TypeConfig>, InvalidMessage> {
    let mut vote = VoteRequest::new(vote_from_proto(request.vote)?, request.last.map(log_id_from_proto));
    vote.leadership_transfer_from = request.transfer_from.map(|from| vote_from_proto(Some(from))).transpose()?;
    Ok(vote)
}

pub fn vote_answer_to_proto(answer: &VoteResponse<TypeConfig>) -> wire::VoteAnswer {
    wire::VoteAnswer {
        vote: Some(vote_to_proto(&answer.vote)),
        granted: answer.vote_granted,
        last: answer.last_log_id.as_ref().map(log_id_to_proto),
    }
}

pub fn vote_answer_from_proto(answer: wire::VoteAnswer) -> Result<VoteResponse<TypeConfig>, InvalidMessage> {
    Ok(VoteResponse::new(vote_from_proto(answer.vote)?, answer.last.map(log_id_from_proto), answer.granted))
}

pub fn transfer_to_proto(group: GroupId, request: &TransferLeaderRequest<TypeConfig>) -> wire::TransferLeaderRequest {
    wire::TransferLeaderRequest {
        group,
        from: Some(vote_to_proto(request.from_leader())),
        to: *request.to_node_id(),
        last: request.last_log_id().map(log_id_to_proto),
    }
}

pub fn transfer_from_proto(request: wire::TransferLeaderRequest) -> Result<TransferLeaderRequest<TypeConfig>, InvalidMessage> {
    let last = request.last.map(log_id_from_proto);
    Ok(TransferLeaderRequest::new(vote_from_proto(request.from)?, request.to, last))
}

pub fn transfer_answer_to_proto(answer: TransferLeaderResponse<TypeConfig>) -> wire::TransferLeaderAnswer {
    let mut message = wire::TransferLeaderAnswer::default();
    match answer {
        Ok(()) => message.set_outcome(TransferOutcome::Accepted),
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            message.set_outcome(TransferOutcome::VoteChanged);
            message.expected_vote = Some(vote_to_proto(&expected));
            message.actual_vote = Some(vote_to_proto(&actual));
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            message.set_outcome(TransferOutcome::LogNotFlushed);
            message.expected_log = expected.as_ref().map(log_id_to_proto);
            message.actual_log = actual.as_ref().map(log_id_to_proto);
        }
    }
    message
}

pub fn transfer_answer_from_proto(answer: wire::TransferLeaderAnswer) -> Result<TransferLeaderResponse<TypeConfig>, InvalidMessage> {
    Ok(match answer.outcome() {
        TransferOutcome::Accepted => Ok(()),
        TransferOutcome::VoteChanged => Err(TransferLeaderError::VoteChanged {
            expected: vote_from_proto(answer.expected_vote)?,
            actual: vote_from_proto(answer.actual_vote)?,
        }),
        TransferOutcome::LogNotFlushed => Err(TransferLeaderError::LogNotFlushed {
            expected: answer.expected_log.map(log_id_from_proto),
            actual: answer.actual_log.map(log_id_from_proto),
        }),
    })
}

pub fn batch_id_to_proto(batch_id: &BatchId) -> wire::BatchId {
    wire::BatchId { node_id: batch_id.node, start: batch_id.session, sequence: batch_id.sequence }
}

pub fn batch_id_from_proto(batch_id: wire::BatchId) -> BatchId {
    BatchId { node: batch_id.node_id, session: batch_id.start, sequence: batch_id.sequence }
}

pub fn outcome_to_proto(outcome: PartOutcome) -> wire::WriteOutcome {
    wire::WriteOutcome {
        accepted: outcome.accepted,
        duplicates: outcome.duplicates,
        conflicts: outcome.conflicts,
        unknown_series: outcome.unknown_series,
        new_series: outcome.new_series,
        downsampled: outcome.downsampled,
        first_problem: outcome.first_problem,
        exemplars: outcome.exemplars,
        exemplars_out_of_order: outcome.exemplars_out_of_order,
        first_out_of_order: outcome.first_out_of_order,
        replaced: outcome.replaced,
        first_replacing: outcome.first_replacing.map(Into::into),
        metadata_without_room: outcome.metadata_over_limit.map(Into::into),
    }
}

pub fn digest_to_proto(digest: Digest, took_ms: u64) -> wire::DigestAnswer {
    let day = |(day, DayDigest { series, count, hash })| wire::digest_answer::Day { day, series, count, hash };
    let part = |part: DigestPart| wire::digest_answer::Part {
        start_ms: part.start_ms,
        expired_ms: part.expired_ms,
        days: part.days.into_iter().map(day).collect(),
    };
    wire::DigestAnswer { parts: digest.parts.map(part).into(), pending_days: digest.pending_days.into_iter().collect(), took_ms }
}

/// `None` if the digest's parts differ from those that this version knows.
pub fn digest_from_proto(answer: wire::DigestAnswer) -> Option<Digest> {
    let day = |wire::digest_answer::Day { day, series, count, hash }| (day, DayDigest { series, count, hash });
    let part = |part: wire::digest_answer::Part| DigestPart {
        start_ms: part.start_ms,
        expired_ms: part.expired_ms,
        days: part.days.into_iter().map(day).collect(),
    };
    Some(Digest { parts: <[_; 3]>::try_from(answer.parts).ok()?.map(part), pending_days: answer.pending_days.into_iter().collect() })
}

pub fn outcome_from_proto(outcome: wire::WriteOutcome) -> PartOutcome {
    PartOutcome {
        accepted: outcome.accepted,
        duplicates: outcome.duplicates,
        conflicts: outcome.conflicts,
        unknown_series: outcome.unknown_series,
        new_series: outcome.new_series,
        downsampled: outcome.downsampled,
        first_problem: outcome.first_problem,
        exemplars: outcome.exemplars,
        exemplars_out_of_order: outcome.exemplars_out_of_order,
        first_out_of_order: outcome.first_out_of_order,
        replaced: outcome.replaced,
        first_replacing: outcome.first_replacing.map(Into::into),
        metadata_over_limit: outcome.metadata_without_room.map(Into::into),
    }
}
