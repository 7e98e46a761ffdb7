//! `/api/v1/admin/cluster/*`: the API behind `tern admin`. Any node forwards a change to the leader of the meta group, which applies it.
//!
//! `web.admin` controls who may call the admin paths: by default only localhost.

use std::sync::Arc;

use axum::extract::Extension;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use proto::raft as wire;
use proto::raft::admin_server::Admin;
use serde_json::{Value, json};
use storage::keys::BUCKET_MS;
use tokio::sync::Semaphore;
use tonic::Request;

use crate::clock;
use crate::config::AdminAccess;
use crate::http::App;
use crate::http::admin::file_problems;
use crate::http::failure::{Failure, Kind};
use crate::http::params::Params;
use crate::http::prometheus::envelope::small;
use crate::http::transport::answer;
use crate::http::transport::client::PeerAddress;
use crate::peers::code_of;
use crate::system::blocking::{run_in_slot, spawn_blocking};

/// `shards` counts the whole cluster's shards; `groups` lists the groups with a replica on this node.
pub fn status_json(status: &wire::NodeStatus, shards: u32) -> Value {
    json!({
        "nodeId": status.node_id,
        "clusterId": status.cluster_id,
        "ready": status.ready,
        "members": members_json(status),
        "shards": shards,
        "groups": status.groups.iter().map(group_json).collect::<Vec<_>>(),
    })
}

fn members_json(status: &wire::NodeStatus) -> Value {
    let member = |member: &wire::MemberStatus| json!({"id": member.node_id, "grpc": member.grpc_address, "http": member.http_address, "state": member.state});
    status.members.iter().map(member).collect()
}

pub fn group_json(group: &wire::GroupStatus) -> Value {
    json!({
        "group": group.group,
        "shard": group.group.checked_sub(1),
        "leader": group.leader,
        "role": group.role,
        "term": group.term,
        "lastIndex": group.last_index,
        "committedIndex": group.committed_index,
        "appliedIndex": group.applied_index,
        "durableIndex": group.durable_index,
        "purgedIndex": group.purged_index,
        "voters": group.voters,
        "learners": group.learners,
    })
}

/// `GET /api/v1/admin/cluster/members`. A member with errors in its files has them in `fileProblems`.
pub async fn members(State(app): State<Arc<App>>, Extension(peer): Extension<PeerAddress>) -> Result<Response, Failure> {
    allow(&app, peer)?;
    let status = app.node.status();
    let mut members = members_json(&status);
    for (at, member) in status.members.iter().enumerate() {
        let problems = file_problems::of_node(&app.node.meta(), member.node_id);
        if !problems.is_empty() {
            members[at]["fileProblems"] = problems.into();
        }
    }
    Ok(small(&members))
}

/// `POST /api/v1/admin/cluster/remove?node=`
pub async fn remove(State(app): State<Arc<App>>, Extension(peer): Extension<PeerAddress>, params: Params) -> Result<Response, Failure> {
    allow(&app, peer)?;
    let node_id = number(&params, "node")?;
    app.node.admin().remove_node(Request::new(wire::RemoveNodeRequest { node_id })).await.map_err(|status| refused(&status))?;
    Ok(small(&json!({"removed": node_id})))
}

/// `POST /api/v1/admin/cluster/replace?old=&new=`
pub async fn replace(State(app): State<Arc<App>>, Extension(peer): Extension<PeerAddress>, params: Params) -> Result<Response, Failure> {
    allow(&app, peer)?;
    let (old_node_id, new_node_id) = (number(&params, "old")?, number(&params, "new")?);
    let request = wire::ReplaceNodeRequest { old_node_id, new_node_id };
    app.node.admin().replace_node(Request::new(request)).await.map_err(|status| refused(&status))?;
    Ok(small(&json!({"replaced": old_node_id, "by": new_node_id})))
}

/// `POST /api/v1/admin/cluster/transfer-leader?group=&to=`; without `to` any other voter.
pub async fn transfer_leader(
    State(app): State<Arc<App>>,
    Extension(peer): Extension<PeerAddress>,
    params: Params,
) -> Result<Response, Failure> {
    allow(&app, peer)?;
    let group = number(&params, "group")?;
    let to = match params.get("to") {
        Some(_) => number(&params, "to")?,
        None => other_voter(&app.node.status(), group)?,
    };
    app.node.admin().transfer_group(Request::new(wire::TransferGroupRequest { group, to })).await.map_err(|status| refused(&status))?;
    Ok(small(&json!({"group": group, "leader": to})))
}

/// `GET /debug/hash?shard=`: a hash of a replica's data within the retention. Replicas with the same data have the same hash.
pub async fn content_hash(
    State(app): State<Arc<App>>,
    Extension(peer): Extension<PeerAddress>,
    params: Params,
) -> Result<Response, Failure> {
    allow(&app, peer)?;
    let shard = u32::try_from(number(&params, "shard")?).map_err(|error| Failure::parameter("shard", error))?;
    let replica = app.node.replica(shard);
    let replica = replica.ok_or_else(|| Failure::new(Kind::NotFound, format!("this node holds no replica of shard {shard}")))?;
    // Older data is excluded: each replica expires it at its own time, one two-hour range at a time.
    let oldest_ms = clock::earliest_now_ms().saturating_sub(app.settings.storage.retention.as_millis() as i64);
    let start_ms = oldest_ms - oldest_ms.rem_euclid(BUCKET_MS) + BUCKET_MS;
    // One at a time, because it decodes whole series, which nothing counts.
    static SLOT: Semaphore = Semaphore::const_new(1);
    let hash = run_in_slot(&SLOT, move || replica.content_hash(start_ms)).await.map_err(Failure::internal)?.map_err(Failure::internal)?;
    Ok(answer::json(json!({"shard": shard, "hash": format!("{hash:x}")})))
}

/// `GET /debug/log?group=&from=&to=`: index, term and CRC-32C of this node's log entries in `from..to`, cut off at a limit. Replicas must
/// agree on every committed entry.
pub async fn log(State(app): State<Arc<App>>, Extension(peer): Extension<PeerAddress>, params: Params) -> Result<Response, Failure> {
    allow(&app, peer)?;
    let (group, range) = (number(&params, "group")?, number(&params, "from")?..number(&params, "to")?);
    let node = Arc::clone(&app.node);
    let lines = spawn_blocking(move || node.log_listing(group, range)).await.map_err(Failure::internal)?;
    let lines = lines.ok_or_else(|| Failure::new(Kind::NotFound, format!("this node holds no replica of group {group}")))?;
    let lines = lines.map_err(Failure::internal)?;
    let entries: Vec<Value> = lines.iter().map(|line| json!([line.index, line.term, line.hash])).collect();
    Ok(answer::json(json!({"group": group, "entries": entries})))
}

/// `POST /debug/flush`: seals all samples in memory now instead of waiting for the sealer.
pub async fn flush(State(app): State<Arc<App>>, Extension(peer): Extension<PeerAddress>) -> Result<StatusCode, Failure> {
    allow(&app, peer)?;
    app.node.seal_all().await.map_err(Failure::internal)?;
    Ok(StatusCode::NO_CONTENT)
}

fn other_voter(status: &wire::NodeStatus, group: u64) -> Result<u64, Failure> {
    let found = status.groups.iter().find(|candidate| candidate.group == group);
    let found = found.ok_or_else(|| Failure::parameter("group", format!("this node has no group {group}")))?;
    let other = found.voters.iter().copied().find(|&voter| Some(voter) != found.leader);
    other.ok_or_else(|| Failure::bad_data(format!("group {group} has no other voter")))
}

pub fn allow(app: &App, peer: PeerAddress) -> Result<(), Failure> {
    let allowed = match app.settings.web.admin {
        AdminAccess::Any => true,
        AdminAccess::Loopback => peer.0.ip().to_canonical().is_loopback(),
        AdminAccess::Nobody => false,
    };
    let text = "admin APIs disabled for this address; call from an address that web.admin allows, or change that setting";
    if allowed { Ok(()) } else { Err(Failure::new(Kind::Forbidden, text)) }
}

fn number(params: &Params, name: &str) -> Result<u64, Failure> {
    let text = params.get(name).ok_or_else(|| Failure::parameter(name, "is missing"))?;
    text.parse().map_err(|_| Failure::parameter(name, format!("{text:?} is not a whole number")))
}

fn refused(status: &tonic::Status) -> Failure {
    let kind = match code_of(status) {
        tonic::Code::Unavailable | tonic::Code::DeadlineExceeded => Kind::Unavailable,
        tonic::Code::NotFound => Kind::NotFound,
        tonic::Code::InvalidArgument | tonic::Code::FailedPrecondition => Kind::BadData,
        _ => Kind::Internal,
    };
    Failure::new(kind, status.message())
}
