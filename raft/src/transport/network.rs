//! Raft's calls to one peer for one group.
//!
//! Log entries go over one bidirectional stream that stays open: requests are sent as fast as flow control lets them,
//! answers come back in the same order. A stream whose oldest request has waited too long is given up, because a peer that
//! hangs without an error would otherwise pin the leader's log.
//!
//! Heartbeats have their own connection, so that they are never behind entries, and share one stream ([`CallStreams`]).
//!
//! [`CallStreams`]: crate::transport::call_streams::CallStreams

use std::future::Future;
use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption, RPCTypes, RaftNetworkFactory,
};
use openraft::raft::{AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse};
use proto::raft as wire;
use proto::raft::raft_peer_client::RaftPeerClient;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use crate::convert::{self, InvalidMessage, VoteKind};
use crate::rate_limited_log::RateLimitedLog;
use crate::settings::{STREAM_IDLE_TIMEOUT, Settings, VOTE_TIMEOUT};
use crate::state_machine::snapshot::{Snapshot, SnapshotData};
use crate::transport::peers::{Lane, MESSAGE_BYTES_MAX, PeerChannel, Peers};
use crate::transport::transfer::{self, SnapshotsUnderWay};
use crate::types::{GroupId, NodeId, TypeConfig, Vote};

/// Requests of a stream that wait for the connection.
const REQUESTS_AHEAD: usize = 4;

type CallError = RPCError<TypeConfig>;
type AppendResult = Result<openraft::raft::AppendResult<TypeConfig>, CallError>;

/// Makes clients for the peers of one group.
pub struct NetworkFactory {
    pub group: GroupId,
    pub peers: Arc<Peers>,
    pub settings: Arc<Settings>,
    pub snapshots: Arc<SnapshotsUnderWay>,
}

/// What a client is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Replication,
    Heartbeat,
    Snapshot,
}

/// Calls to one peer for one group.
pub struct Network {
    group: GroupId,
    target: NodeId,
    purpose: Purpose,
    peers: Arc<Peers>,
    settings: Arc<Settings>,
    snapshots: Arc<SnapshotsUnderWay>,
}

impl NetworkFactory {
    fn client(&self, target: NodeId, purpose: Purpose) -> Network {
        let (peers, settings, snapshots) = (Arc::clone(&self.peers), Arc::clone(&self.settings), Arc::clone(&self.snapshots));
        Network { group: self.group, target, purpose, peers, settings, snapshots }
    }
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = Network;

    async fn new_client(&mut self, target: NodeId, _node: &()) -> Network {
        self.client(target, Purpose::Replication)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, _node: &()) -> Network {
        self.client(target, Purpose::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: NodeId, _node: &()) -> Network {
        self.client(target, Purpose::Snapshot)
    }
}

/// A client of a peer's Raft service.
pub fn peer_client(peers: &Peers, node: NodeId, lane: Lane) -> Result<RaftPeerClient<PeerChannel>, Status> {
    Ok(RaftPeerClient::new(peers.channel(node, lane)?)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX))
}

impl Network {
    fn connect(&self, lane: Lane) -> Result<RaftPeerClient<PeerChannel>, CallError> {
        peer_client(&self.peers, self.target, lane).map_err(call_error)
    }

    /// Runs a call with a timeout.
    async fn within<T>(
        &self,
        limit: Duration,
        action: RPCTypes,
        call: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Result<T, CallError> {
        match tokio::time::timeout(limit, call).await {
            Ok(answer) => answer.map(tonic::Response::into_inner).map_err(call_error),
            Err(_) => Err(RPCError::Timeout(self.timeout(limit, action))),
        }
    }

    fn timeout(&self, timeout: Duration, action: RPCTypes) -> Timeout<TypeConfig> {
        Timeout { action, id: self.peers.local(), target: self.target, timeout }
    }

    async fn heartbeat(&self, request: AppendEntriesRequest<TypeConfig>) -> AppendResult {
        let request = convert::append_to_proto(self.group, request);
        let answer = self.within(self.settings.election_timeout_min, RPCTypes::AppendEntries, self.call_heartbeat(request)).await?;
        convert::append_answer_from_proto(answer).map_err(refusal)
    }

    async fn call_heartbeat(&self, request: wire::AppendRequest) -> Result<tonic::Response<wire::AppendAnswer>, Status> {
        let (peers, target) = (Arc::clone(&self.peers), self.target);
        let stream = self.peers.heartbeats.to(target, peers.address(target), |requests| async move {
            peer_client(&peers, target, Lane::Control)?.heartbeats(requests).await
        });
        match stream.call(|id| wire::HeartbeatRequest { id, append: Some(request) }).await? {
            wire::HeartbeatAnswer { append: Some(answer), .. } => Ok(tonic::Response::new(answer)),
            refused => Err(Status::new(refused.code.into(), refused.problem)),
        }
    }

    async fn ask_vote(
        &self,
        request: VoteRequest<TypeConfig>,
        kind: VoteKind,
        limit: Duration,
    ) -> Result<VoteResponse<TypeConfig>, CallError> {
        let mut client = self.connect(Lane::Control)?;
        let request = convert::vote_request_to_proto(self.group, kind, &request);
        let answer = self.within(limit, RPCTypes::Vote, client.request_vote(request)).await?;
        convert::vote_answer_from_proto(answer).map_err(refusal)
    }

    /// Opens the append stream with its first request.
    async fn open_stream<S>(&self, first: AppendEntriesRequest<TypeConfig>, input: S) -> Result<AppendStream<S>, CallError>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let mut client = self.connect(Lane::Replication)?;
        let (requests, outgoing) = mpsc::channel(REQUESTS_AHEAD);
        // The channel has capacity: nothing was sent yet, and the receiver is held here.
        let _ = requests.try_send(convert::append_to_proto(self.group, first));
        let answers = self.within(STREAM_IDLE_TIMEOUT, RPCTypes::AppendEntries, client.append(ReceiverStream::new(outgoing))).await?;
        Ok(AppendStream {
            group: self.group,
            input,
            requests: Some(requests),
            answers,
            unanswered: 1,
            waiting_since: Instant::now(),
            ended: false,
        })
    }
}

/// An open append stream: requests go out while answers are awaited.
struct AppendStream<S> {
    group: GroupId,
    input: S,
    /// None when the input has ended.
    requests: Option<mpsc::Sender<wire::AppendRequest>>,
    answers: tonic::Streaming<wire::AppendAnswer>,
    unanswered: usize,
    /// Since when the stream has been waiting for its next response.
    waiting_since: Instant,
    ended: bool,
}

impl<S> AppendStream<S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    /// The next answer; an error ends the stream.
    async fn next(&mut self) -> Option<AppendResult> {
        while !self.ended {
            let deadline = self.waiting_since + STREAM_IDLE_TIMEOUT;
            tokio::select! {
                answer = self.answers.message() => return self.take(answer),
                sent = send_next(self.group, &mut self.input, self.requests.as_ref()), if self.requests.is_some() => {
                    match sent {
                        Some(()) => self.count_request(),
                        None => self.requests = None,
                    }
                }
                () = tokio::time::sleep_until(deadline), if self.unanswered > 0 => {
                    self.ended = true;
                    let reason = "append stream without answers";
                    return Some(Err(RPCError::Unreachable(Unreachable::from_string(reason))));
                }
            }
        }
        None
    }

    fn count_request(&mut self) {
        if self.unanswered == 0 {
            self.waiting_since = Instant::now();
        }
        self.unanswered += 1;
    }

    fn take(&mut self, answer: Result<Option<wire::AppendAnswer>, Status>) -> Option<AppendResult> {
        self.unanswered = self.unanswered.saturating_sub(1);
        self.waiting_since = Instant::now();
        let answer = match answer {
            Ok(Some(answer)) => convert::append_answer_from_proto(answer).map_err(refusal),
            Ok(None) => {
                self.ended = true;
                return None;
            }
            Err(status) => Err(call_error(status)),
        };
        self.ended = !matches!(answer, Ok(Ok(_)));
        Some(answer)
    }
}

/// Sends the next request once the channel has capacity; `None` when the input or the stream has ended. Cancelling it loses no request.
async fn send_next(
    group: GroupId,
    input: &mut (impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin),
    requests: Option<&mpsc::Sender<wire::AppendRequest>>,
) -> Option<()> {
    let permit = requests?.reserve().await.ok()?;
    let request = input.next().await?;
    permit.send(convert::append_to_proto(group, request));
    Some(())
}

impl NetStreamAppend<TypeConfig> for Network {
    fn stream_append<'s, S>(&'s mut self, mut input: S, _: RPCOption) -> BoxFuture<'s, Result<BoxStream<'s, AppendResult>, CallError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let Some(first) = input.next().await else {
                return Ok(Box::pin(futures::stream::empty()) as BoxStream<'s, AppendResult>);
            };
            if self.purpose == Purpose::Heartbeat {
                let answer = self.heartbeat(first).await;
                return Ok(Box::pin(futures::stream::iter([answer])) as BoxStream<'s, AppendResult>);
            }
            let stream = self.open_stream(first, input).await?;
            let answers = futures::stream::unfold(stream, |mut stream| async move {
                let answer = stream.next().await?;
                Some((answer, stream))
            });
            Ok(Box::pin(answers) as BoxStream<'s, AppendResult>)
        })
    }
}

impl NetVote<TypeConfig> for Network {
    async fn vote(&mut self, request: VoteRequest<TypeConfig>, option: RPCOption) -> Result<VoteResponse<TypeConfig>, CallError> {
        self.ask_vote(request, VoteKind::Vote, option.hard_ttl().max(VOTE_TIMEOUT)).await
    }

    async fn pre_vote(&mut self, request: VoteRequest<TypeConfig>, option: RPCOption) -> Result<VoteResponse<TypeConfig>, CallError> {
        self.ask_vote(request, VoteKind::PreVote, option.hard_ttl()).await
    }
}

impl NetTransferLeader<TypeConfig> for Network {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, CallError> {
        let mut client = self.connect(Lane::Control)?;
        let request = convert::transfer_to_proto(self.group, &request);
        // The receiver waits for its own log to be flushed; the usual limit of a heartbeat is too short for that.
        let limit = option.hard_ttl().max(self.settings.election_timeout_max);
        let answer = self.within(limit, RPCTypes::TransferLeader, client.transfer_leader(request)).await?;
        convert::transfer_answer_from_proto(answer).map_err(refusal)
    }
}

impl NetSnapshot<TypeConfig> for Network {
    type SnapshotData = SnapshotData;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let mut client = peer_client(&self.peers, self.target, Lane::Bulk).map_err(streaming_error)?;
        let _until_it_is_installed = self.snapshots.begin(&snapshot);
        let outgoing = transfer::send(self.group, &vote, snapshot);
        let (frames, progress) = (outgoing.frames, outgoing.progress);
        let stalled = transfer::stalled(progress, self.settings.snapshot_idle_timeout);
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            limit = stalled => Err(StreamingError::Timeout(self.timeout(limit, RPCTypes::InstallSnapshot))),
            answer = client.snapshot(frames) => {
                let answer = answer.inspect_err(|status| warn_of_snapshot(self.group, self.target, status));
                let answer = answer.map_err(streaming_error)?.into_inner();
                let vote = convert::vote_from_proto(answer.vote).map_err(|reason| streaming_error(Status::internal(reason)))?;
                Ok(SnapshotResponse::new(vote))
            }
        }
    }
}

impl NetBackoff<TypeConfig> for Network {
    /// `None` selects the backoff in the group's configuration.
    fn backoff(&self) -> Option<Backoff> {
        None
    }
}

/// Back off from a peer that is down, lacks the group or has another id: an immediate retry would fail too.
fn call_error(status: Status) -> CallError {
    match status.code() {
        Code::Unavailable | Code::NotFound | Code::FailedPrecondition | Code::DeadlineExceeded | Code::ResourceExhausted => {
            RPCError::Unreachable(Unreachable::new(&io::Error::other(status.to_string())))
        }
        _ => RPCError::Network(NetworkError::new(&io::Error::other(status.to_string()))),
    }
}

/// Not for a peer that is down or has not opened the group yet.
fn warn_of_snapshot(group: GroupId, peer: NodeId, status: &Status) {
    static WARNINGS: LazyLock<RateLimitedLog> = LazyLock::new(RateLimitedLog::default);
    if !matches!(status.code(), Code::Unavailable | Code::NotFound) && WARNINGS.is_due() {
        tracing::warn!(group, peer, %status, "failed to send a snapshot; retrying");
    }
}

fn streaming_error(status: Status) -> StreamingError<TypeConfig> {
    StreamingError::Unreachable(Unreachable::new(&io::Error::other(status.to_string())))
}

fn refusal(reason: InvalidMessage) -> CallError {
    RPCError::Network(NetworkError::new(&io::Error::other(reason)))
}
