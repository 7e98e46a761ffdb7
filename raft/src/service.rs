//! The gRPC services of a node: Raft for its peers, commands for operators.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use proto::raft as wire;
use proto::raft::admin_server::Admin;
use proto::raft::hello_answer::Verdict;
use proto::raft::raft_peer_server::RaftPeer;
use storage::StorageError;
use storage::batch::{self, BatchReader};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::cluster::context::NodeContext;
use crate::cluster::founding;
use crate::cluster::{controller, heal, members, status};
use crate::error::WriteError;
use crate::groups::group::{Common, Group};
use crate::groups::proposer::{Proposal, Rejected};
use crate::maintenance::consistency_check;
use crate::meta::{Member, MetaAnswer, MetaCommand};
use crate::requests::{forward, proposals};
use crate::runtime;
use crate::space::Space;
use crate::state_machine::snapshot::Snapshot;
use crate::transport::peers::check_format_version;
use crate::transport::transfer::{self, Head};
use crate::types::{GroupId, META_GROUP, Proposed, TypeConfig, Vote, WriteConditions, shard_of};
use crate::{convert, identity};

/// Answers of one forwarding stream that wait to be sent.
const ANSWERS_MAX: usize = 4096;
/// Heartbeats of one peer that are handled concurrently, and the timeout of each.
const HEARTBEATS_AT_ONCE: usize = 1024;
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(1);
/// Read barrier requests that are handled concurrently, and the timeout of each.
const VIEWS_AT_ONCE: usize = 1024;
const VIEWS_TIMEOUT: Duration = Duration::from_secs(1);
/// An operator's command may wait for a leader this long.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Limit on the groups in one read barrier request. A node holds far fewer.
const GROUPS_ASKED_MAX: usize = 10_000;

/// After a snapshot that did not fit, further ones are refused for this long, unless disk space is freed.
const SNAPSHOT_BACKOFF: Duration = Duration::from_secs(300);
/// The largest append request that a follower accepts while its disk or its head is full: enough for deletions and membership changes.
const SMALL_APPEND_BYTES_MAX: usize = 16 << 10;

type Reply<T> = Result<Response<T>, Status>;
type ReplyStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The service for peers.
pub struct RaftService {
    pub context: Arc<NodeContext>,
    pub directory_id: u64,
}

/// The service for operators.
pub struct AdminService {
    pub context: Arc<NodeContext>,
}

fn group(context: &NodeContext, id: GroupId) -> Result<Arc<Group>, Status> {
    context.groups.get(id).ok_or_else(|| Status::not_found(format!("node {} does not hold group {id}", context.local())))
}

fn invalid(reason: convert::InvalidMessage) -> Status {
    Status::invalid_argument(reason)
}

/// Raft of the group has stopped.
fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

async fn hear_heartbeat(context: &NodeContext, request: wire::AppendRequest) -> Result<wire::AppendAnswer, Status> {
    let group = group(context, request.group)?;
    let request = check_append(&group, request)?;
    group.hear();
    let answer = group.raft.append_entries(request).await.map_err(stopped)?;
    Ok(convert::append_answer_to_proto(answer))
}

async fn views(context: &NodeContext, request: wire::ViewsRequest) -> Result<wire::ViewsAnswer, Status> {
    let wire::ViewsRequest { groups, id } = request;
    if groups.len() > GROUPS_ASKED_MAX {
        return Err(Status::invalid_argument(format!("{} groups asked for at once, at most {GROUPS_ASKED_MAX}", groups.len())));
    }
    Ok(wire::ViewsAnswer { groups: context.barriers.views(&groups).await, id })
}

#[tonic::async_trait]
impl RaftPeer for RaftService {
    async fn hello(&self, request: Request<wire::HelloRequest>) -> Reply<wire::HelloAnswer> {
        let hello = request.into_inner();
        let mut answer = wire::HelloAnswer {
            node_id: self.context.local(),
            directory_id: self.directory_id,
            initialized: founding::is_initialized(&self.context),
            cluster_id: self.context.common.peers.cluster().to_string(),
            ..Default::default()
        };
        let founders = identity::load_founders(self.context.common.writer.db()).map_err(stopped)?;
        answer.set_verdict(founding::verdict(&self.context, founders.as_ref(), hello.node_id, hello.directory_id));
        let peers = &self.context.common.peers;
        if answer.verdict() != Verdict::OtherDirectory {
            peers.suggest(hello.node_id, hello.grpc_address);
        }
        answer.is_caller_removed = self.context.state().member(hello.node_id).is_some_and(Member::is_removed);
        answer.reached =
            peers.hints.reached().into_iter().map(|(node_id, grpc_address)| wire::NodeAddress { node_id, grpc_address }).collect();
        Ok(Response::new(answer))
    }

    type AppendStream = ReplyStream<wire::AppendAnswer>;

    async fn append(&self, request: Request<Streaming<wire::AppendRequest>>) -> Reply<Self::AppendStream> {
        let context = Arc::clone(&self.context);
        let requests = request.into_inner();
        // Return the response stream at once: the caller sends only one request until it has it.
        let answers = async_stream::try_stream! {
            let mut requests = requests;
            let Some(first) = requests.next().await else { return };
            let first = first?;
            let group = group(&context, first.group)?;
            let raft = group.raft.clone();
            let (requests, refused) = checked(group, context, first, requests);
            let mut answers = Box::pin(raft.stream_append(requests));
            while let Some(answer) = answers.next().await {
                yield convert::append_answer_to_proto(answer.map_err(stopped)?);
            }
            if let Ok(status) = refused.await {
                Err(status)?;
            }
        };
        Ok(Response::new(Box::pin(answers)))
    }

    type HeartbeatsStream = ReplyStream<wire::HeartbeatAnswer>;

    async fn heartbeats(&self, request: Request<Streaming<wire::HeartbeatRequest>>) -> Reply<Self::HeartbeatsStream> {
        let context = Arc::clone(&self.context);
        let answers = request.into_inner().map(move |request| {
            let context = Arc::clone(&context);
            async move {
                let wire::HeartbeatRequest { id, append } = request?;
                let append = append.ok_or_else(|| invalid("a heartbeat without its group".to_owned()))?;
                // A group that hangs must not use up the slots of the others.
                let answer = tokio::time::timeout(HEARTBEAT_TIMEOUT, hear_heartbeat(&context, append)).await;
                Ok(match answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("the group does not answer"))) {
                    Ok(append) => wire::HeartbeatAnswer { id, append: Some(append), ..Default::default() },
                    Err(status) => {
                        wire::HeartbeatAnswer { id, append: None, code: status.code().into(), problem: status.message().to_owned() }
                    }
                })
            }
        });
        Ok(Response::new(Box::pin(answers.buffer_unordered(HEARTBEATS_AT_ONCE))))
    }

    async fn request_vote(&self, request: Request<wire::VoteRequest>) -> Reply<wire::VoteAnswer> {
        let request = request.into_inner();
        let group = group(&self.context, request.group)?;
        let raft = group.raft.clone();
        let (pre_vote, is_transfer) = (request.pre_vote, request.leadership_transfer);
        let mut request = convert::vote_request_from_proto(request).map_err(invalid)?;
        // 0.1.0 does not say which leader has asked for the election. Reads use no leases, so it is safe to assume the previous one.
        if is_transfer && request.leadership_transfer_from.is_none() {
            let term = request.vote.leader_id.term;
            request.leadership_transfer_from = group.log.vote_and_committed().0.filter(|local_vote| local_vote.leader_id.term + 1 == term);
        }
        // A candidate that does not know that this node left and rejoined must not get its vote just because the log is empty now.
        if group.log.forgotten() > request.last_log_id {
            return Err(Status::failed_precondition("this node had a newer log of the group before it left"));
        }
        let answer = match pre_vote {
            true => raft.pre_vote(request).await,
            false => raft.vote(request).await,
        };
        Ok(Response::new(convert::vote_answer_to_proto(&answer.map_err(stopped)?)))
    }

    async fn transfer_leader(&self, request: Request<wire::TransferLeaderRequest>) -> Reply<wire::TransferLeaderAnswer> {
        let request = request.into_inner();
        let raft = group(&self.context, request.group)?.raft.clone();
        let request = convert::transfer_from_proto(request).map_err(invalid)?;
        let answer = raft.handle_transfer_leader(request).await.map_err(stopped)?;
        Ok(Response::new(convert::transfer_answer_to_proto(answer)))
    }

    async fn snapshot(&self, request: Request<Streaming<wire::SnapshotFrame>>) -> Reply<wire::SnapshotAnswer> {
        let mut frames = request.into_inner();
        let first = frames.message().await?.and_then(|frame| frame.head);
        let head = first.ok_or_else(|| Status::invalid_argument("a snapshot without a head"))?;
        let head = Head::parse(head).map_err(invalid)?;
        let group = group(&self.context, head.group)?;
        group.check_leader(&head.vote, head.marker.meta.last_log_id).map_err(stopped)?;
        // Until it is installed, queries read the shard from other nodes.
        if head.marker.meta.last_log_id.map(|id| id.index()) > group.applied() {
            group.set_behind(true);
        }
        let (begun, space) = (Instant::now(), &self.context.common.space);
        let free = space.free_bytes();
        let is_too_soon = group.refused_snapshot.lock().is_some_and(|(at, needed)| free < needed && at.elapsed() < SNAPSHOT_BACKOFF);
        if space.get() != Space::Ample || is_too_soon {
            return Err(Status::resource_exhausted("the disk of this node has too little free space for a snapshot"));
        }
        let received = transfer::receive(&head, &self.context.common.engine, frames).await;
        if let Some(StorageError::NoSpace { missing_bytes }) = received.as_ref().err().and_then(|error| error.get_ref()?.downcast_ref()) {
            *group.refused_snapshot.lock() = Some((Instant::now(), free.saturating_add((free / 8).max(*missing_bytes))));
        }
        let data = received.inspect_err(|error| tracing::warn!(group = head.group, %error, "receive a snapshot")).map_err(stopped)?;
        let snapshot = Snapshot { meta: head.marker.meta, snapshot: data };
        let answer = group.raft.install_full_snapshot(head.vote, snapshot).await.map_err(stopped)?;
        group.set_behind(false);
        tracing::info!(group = head.group, took_ms = begun.elapsed().as_millis() as u64, "snapshot received");
        Ok(Response::new(wire::SnapshotAnswer { vote: Some(convert::vote_to_proto(&answer.vote)) }))
    }

    type ProposeStream = ReplyStream<wire::ProposeAnswer>;

    async fn propose(&self, request: Request<Streaming<wire::ProposeRequest>>) -> Reply<Self::ProposeStream> {
        let mut requests = request.into_inner();
        let (answers, outgoing) = mpsc::channel(ANSWERS_MAX);
        let context = Arc::clone(&self.context);
        runtime::spawn(async move {
            while let Ok(Some(request)) = requests.message().await {
                let (context, answers) = (Arc::clone(&context), answers.clone());
                runtime::spawn(async move {
                    let limit = Duration::from_millis(request.deadline_ms.into());
                    let Some(batch_id) = request.batch_id.map(convert::batch_id_from_proto) else {
                        let refused = Err(Rejected::Refused("a batch without an id".to_owned()));
                        let _ = answers.send(Ok(forward::answer_to_proto(request.id, refused))).await;
                        return;
                    };
                    let proposal = Proposal { batch_id, payload: request.payload };
                    let series_bytes_max = request.series_bytes_max.map(|bytes| bytes as usize);
                    let conditions =
                        WriteConditions { without_lookups: request.without_lookups, series_bytes_max, is_backfill: request.is_backfill };
                    let proposing = context.proposals.propose_here(request.group, proposal, conditions);
                    let result = tokio::time::timeout(limit, proposing).await.unwrap_or(Err(Rejected::Unknown));
                    let _ = answers.send(Ok(forward::answer_to_proto(request.id, result))).await;
                });
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(outgoing))))
    }

    async fn read_index(&self, request: Request<wire::ReadIndexRequest>) -> Reply<wire::ReadIndexAnswer> {
        let request = request.into_inner();
        let local = group(&self.context, request.group)?;
        let limit = Duration::from_millis(request.deadline_ms.into());
        let index = tokio::time::timeout(limit, self.context.barriers.read_index(request.group)).await.ok().flatten();
        let leader = local.view().leader;
        let entry = index.unwrap_or_default();
        let answer = wire::ReadIndexAnswer { confirmed: index.is_some(), index: entry.index, term: entry.term, leader };
        Ok(Response::new(answer))
    }

    async fn views(&self, request: Request<wire::ViewsRequest>) -> Reply<wire::ViewsAnswer> {
        views(&self.context, request.into_inner()).await.map(Response::new)
    }

    type ViewsStreamStream = ReplyStream<wire::ViewsAnswer>;

    async fn views_stream(&self, request: Request<Streaming<wire::ViewsRequest>>) -> Reply<Self::ViewsStreamStream> {
        let context = Arc::clone(&self.context);
        let answers = request.into_inner().map(move |request| {
            let context = Arc::clone(&context);
            async move {
                let request = request?;
                let id = request.id;
                // A group that hangs must not use up the slots of other readers, which have stopped waiting for it by then.
                let answer = tokio::time::timeout(VIEWS_TIMEOUT, views(&context, request)).await;
                answer.unwrap_or_else(|_| Ok(wire::ViewsAnswer { groups: Vec::new(), id }))
            }
        });
        Ok(Response::new(Box::pin(answers.buffer_unordered(VIEWS_AT_ONCE))))
    }

    async fn change_group(&self, request: Request<wire::ChangeGroupRequest>) -> Reply<wire::ChangeGroupAnswer> {
        Ok(Response::new(members::change(&self.context, request.into_inner()).await))
    }

    type FetchImageStream = ReplyStream<wire::SnapshotFrame>;

    async fn fetch_image(&self, request: Request<wire::FetchImageRequest>) -> Reply<Self::FetchImageStream> {
        let request = request.into_inner();
        let group = group(&self.context, request.group)?;
        let image = heal::image_of(&self.context, &group, request.at_least).await.map_err(Status::unavailable)?;
        let under_way = group.snapshots.begin(&image);
        let outgoing = transfer::send(request.group, &Vote::new(0, 0), image);
        let frames = outgoing.frames.map(move |frame| {
            let _until_it_is_sent = &under_way;
            Ok(frame)
        });
        Ok(Response::new(Box::pin(frames)))
    }

    async fn digest(&self, request: Request<wire::DigestRequest>) -> Reply<wire::DigestAnswer> {
        let answer = consistency_check::local_digest(&self.context, request.into_inner()).await;
        answer.map(Response::new).ok_or_else(|| Status::unavailable("this replica has no digest as of that entry"))
    }

    async fn report_mismatch(&self, request: Request<wire::Mismatch>) -> Reply<wire::MismatchAnswer> {
        consistency_check::accept_mismatch(&self.context, request.get_ref());
        Ok(Response::new(wire::MismatchAnswer {}))
    }

    async fn peer_status(&self, request: Request<wire::StatusRequest>) -> Reply<wire::NodeStatus> {
        if request.get_ref().is_probe {
            self.context.probes.record_contact();
        }
        if let Some(clock_ms) = request.into_inner().cluster_time_ms {
            self.context.time.record_leader_time(clock_ms);
        }
        Ok(Response::new(status::node_status(&self.context)))
    }
}

type AppendRequest = openraft::raft::AppendEntriesRequest<TypeConfig>;

/// Converts the requests of one group's stream for Raft. The stream ends at the first invalid request, and the reason is reported.
fn checked(
    group: Arc<Group>,
    context: Arc<NodeContext>,
    first: wire::AppendRequest,
    rest: Streaming<wire::AppendRequest>,
) -> (impl Stream<Item = AppendRequest> + Send + 'static, tokio::sync::oneshot::Receiver<Status>) {
    let (refuse, refused) = tokio::sync::oneshot::channel();
    let requests = async_stream::stream! {
        let mut requests = Box::pin(futures::stream::iter([Ok(first)]).chain(rest));
        while let Some(Ok(request)) = requests.next().await {
            group.hear();
            let request = match check_capacity(&context.common, &group, &request) {
                Ok(()) if request.group == group.id => check_append(&group, request),
                Ok(()) => Err(invalid("another group on the same stream".to_owned())),
                Err(status) => Err(status),
            };
            match request {
                Ok(request) => yield request,
                Err(status) => {
                    let _ = refuse.send(status);
                    return;
                }
            }
        }
    };
    (requests, refused)
}

fn check_append(group: &Group, request: wire::AppendRequest) -> Result<AppendRequest, Status> {
    let request = convert::append_from_proto(request).map_err(invalid)?;
    let named = request.entries.iter().map(|entry| entry.log_id).chain(request.prev_log_id).chain(request.leader_commit);
    group.check_leader(&request.vote, named).map_err(stopped)?;
    Ok(request)
}

/// A follower takes only small requests while its disk is nearly full or its log or seals are far behind; the leader continues with the other
/// replicas. Entries that it has already do not count: a new leader sends some of them to find where the logs agree.
fn check_capacity(common: &Common, group: &Group, request: &wire::AppendRequest) -> Result<(), Status> {
    if request.entries.is_empty() {
        return Ok(());
    }
    let last = group.log.last_index();
    let new = request.entries.iter().filter(|entry| Some(entry.index) > last);
    let bytes: usize = new.clone().map(|entry| entry.payload.len() + entry.batch_ids.len()).sum();
    let shard = || shard_of(group.id).and_then(|shard| common.engine.shard(shard));
    let mut batches = new.flat_map(|entry| batch::parts(&entry.payload).into_iter().flatten()).flat_map(BatchReader::parse);
    let is_exhausted = common.space.get() == Space::Exhausted && group.id != META_GROUP;
    let reason = if bytes <= SMALL_APPEND_BYTES_MAX && !(is_exhausted && batches.any(|batch| proposals::grows(&batch))) {
        None
    } else if common.space.get() >= Space::Critical {
        Some("the disk of this node is nearly full")
    } else if common.writer.is_behind(2) {
        Some("entries arrive faster than the disk of this node writes them")
    } else {
        shard().filter(|shard| common.settings.is_seal_behind(shard, 3)).map(|_| "samples arrive faster than this node seals them to disk")
    };
    let was_behind = group.set_behind(reason.is_some());
    let Some(reason) = reason else { return Ok(()) };
    if !was_behind {
        tracing::warn!(group = group.id, reason, "this replica stops following its leader until it has capacity again");
    }
    Err(Status::resource_exhausted(reason))
}

impl AdminService {
    /// Replacing a node without an operator requires the id of its data directory.
    fn check_replaced(&self, replaced: &wire::Replaced) -> Result<(), Status> {
        let state = self.context.state();
        if state.cluster_id != replaced.cluster_id {
            return Err(Status::failed_precondition(format!("this is cluster {}, not {}", state.cluster_id, replaced.cluster_id)));
        }
        let founders = identity::load_founders(self.context.common.writer.db()).map_err(stopped)?;
        match founding::verdict(&self.context, founders.as_ref(), replaced.node_id, replaced.directory_id) {
            Verdict::SameDirectory => Ok(()),
            Verdict::OtherDirectory => {
                Err(Status::failed_precondition(format!("the cluster knows another directory as node {}", replaced.node_id)))
            }
            Verdict::Unknown => Err(Status::unavailable(format!("the directory of node {} is not known here", replaced.node_id))),
        }
    }

    async fn command(&self, command: MetaCommand) -> Result<MetaAnswer, Status> {
        let deadline = Instant::now() + ADMIN_TIMEOUT;
        let proposed = self.context.proposals.propose(META_GROUP, command.encode().into(), deadline).await;
        let proposed = proposed.map_err(|error| match error {
            WriteError::Refused { reason } => Status::failed_precondition(reason),
            error => stopped(error),
        })?;
        let Proposed::Meta(bytes) = proposed.proposed else { return Err(Status::internal("a shard answered for the meta group")) };
        match MetaAnswer::decode(&bytes).map_err(|error| Status::internal(error.to_string()))? {
            MetaAnswer::Refused { reason } => Err(Status::failed_precondition(reason)),
            answer => Ok(answer),
        }
    }
}

#[tonic::async_trait]
impl Admin for AdminService {
    async fn join(&self, request: Request<wire::JoinRequest>) -> Reply<wire::JoinAnswer> {
        let request = request.into_inner();
        check_format_version(request.format_version)?;
        let token = identity::token(request.directory_id);
        let (grpc, http) = (request.grpc_address, request.http_address);
        if let Some(replaced) = &request.replaces {
            self.check_replaced(replaced)?;
        }
        let answer = self.command(MetaCommand::Admit { token, grpc, http }).await?;
        let MetaAnswer::Admitted { node } = answer else {
            return Err(Status::internal(format!("the meta group answered {answer:?}")));
        };
        if let Some(wire::Replaced { node_id: old, .. }) = request.replaces
            && !self.context.state().member(old).is_some_and(Member::is_removed)
        {
            self.command(MetaCommand::Drain { node: old, replacement: Some(node) }).await?;
            tracing::warn!(old, node, "a node lost its log; another id takes its place");
        }
        let state = self.context.state();
        let live = state.members.values().filter(|member| !member.is_removed());
        Ok(Response::new(wire::JoinAnswer {
            node_id: node,
            cluster_id: state.cluster_id.clone(),
            nodes: live.map(|member| wire::NodeAddress { node_id: member.id, grpc_address: member.grpc.clone() }).collect(),
        }))
    }

    async fn remove_node(&self, request: Request<wire::RemoveNodeRequest>) -> Reply<wire::RemoveNodeAnswer> {
        let node = request.into_inner().node_id;
        self.command(MetaCommand::Drain { node, replacement: None }).await?;
        Ok(Response::new(wire::RemoveNodeAnswer {}))
    }

    async fn replace_node(&self, request: Request<wire::ReplaceNodeRequest>) -> Reply<wire::ReplaceNodeAnswer> {
        let wire::ReplaceNodeRequest { old_node_id: node, new_node_id } = request.into_inner();
        let state = self.context.state();
        // As after `tern recover`: nothing is left to move, and the new node gets replicas by itself.
        let is_done = state.member(node).is_some_and(Member::is_removed) && state.member(new_node_id).is_some_and(|new| !new.is_removed());
        if !is_done {
            self.command(MetaCommand::Drain { node, replacement: Some(new_node_id) }).await?;
        }
        Ok(Response::new(wire::ReplaceNodeAnswer {}))
    }

    async fn transfer_group(&self, request: Request<wire::TransferGroupRequest>) -> Reply<wire::TransferGroupAnswer> {
        let wire::TransferGroupRequest { group: id, to } = request.into_inner();
        let leader = group(&self.context, id)?.view().leader;
        let leader = leader.ok_or_else(|| Status::unavailable(format!("group {id} has no leader")))?;
        let mut change = wire::ChangeGroupRequest { group: id, node_id: to, ..Default::default() };
        change.set_change(wire::change_group_request::Change::TransferLeader);
        let answer = controller::change_group(&self.context, leader, change).await?;
        match answer.done {
            true => Ok(Response::new(wire::TransferGroupAnswer {})),
            false => Err(Status::failed_precondition(answer.problem)),
        }
    }

    async fn status(&self, _request: Request<wire::StatusRequest>) -> Reply<wire::NodeStatus> {
        Ok(Response::new(status::node_status(&self.context)))
    }
}
