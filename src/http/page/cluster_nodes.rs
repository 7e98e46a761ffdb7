//! `/api/v1/status/cluster?nodes=all`: the status of every member, in addition to this node's. A browser reaches only one address, often a
//! load balancer's.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use futures::future::join_all;
use proto::raft as wire;
use proto::raft::raft_peer_client::RaftPeerClient;
use serde_json::{Value, json};

use crate::http::App;
use crate::http::admin::cluster::{group_json, status_json};
use crate::http::admin::{file_problems, node_facts};
use crate::http::params::Params;
use crate::http::prometheus::envelope::small;
use crate::query::replicas::read_here;

/// A node that takes longer is reported as not responding.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// `GET /api/v1/status/cluster`
pub async fn status(State(app): State<Arc<App>>, params: Params) -> Response {
    let own = app.node.status();
    let mut answer = status_json(&own, app.node.shard_map().shard_count());
    answer["readHere"] = read_here(&app.node).into();
    if params.get("nodes") == Some("all") {
        answer["replicationFactor"] = app.node.meta().replication_factor.into();
        let members = own.members.iter().filter(|member| member.state != "removed");
        answer["nodes"] = join_all(members.map(|member| view(&app, &own, member))).await.into();
    }
    small(&answer)
}

async fn view(app: &App, own: &wire::NodeStatus, member: &wire::MemberStatus) -> Value {
    let status = if member.node_id == own.node_id { Some(own.clone()) } else { ask(app, member.node_id).await };
    let facts = node_facts::of_node(app, member.node_id);
    let mut view = json!({
        "id": member.node_id,
        "http": member.http_address,
        "grpc": member.grpc_address,
        "state": member.state,
        "answers": status.is_some(),
        "fileProblems": file_problems::summary(&app.node.meta(), member.node_id),
        "certificates": facts.certificates,
        "diskUse": facts.disk_use,
    });
    if let Some(status) = status {
        view["ready"] = status.ready.into();
        view["diskFull"] = status.disk_full.into();
        view["damagedGroups"] = status.damaged_groups.clone().into();
        view["mismatches"] = status.mismatches.iter().map(|it| json!({"group": it.group, "description": it.description})).collect();
        view["diskFreeBytes"] = status.disk_free_bytes.into();
        view["diskBytes"] = status.disk_bytes.into();
        view["version"] = status.version.into();
        view["startedMs"] = status.started_ms.into();
        view["groups"] = status.groups.iter().map(group_json).collect();
    }
    view
}

async fn ask(app: &App, node: u64) -> Option<wire::NodeStatus> {
    let mut client = RaftPeerClient::new(app.node.channel(node).ok()?);
    let answer = tokio::time::timeout(ANSWER_TIMEOUT, client.peer_status(wire::StatusRequest::default())).await;
    Some(answer.ok()?.ok()?.into_inner())
}
