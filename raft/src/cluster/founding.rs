//! Bootstraps a cluster from a static list of peers (the *founders*). It may be interrupted at any point.
//!
//! 1. Every founder persists its identity before it answers any request.
//! 2. A founder with a new data directory queries all others. If one has a different directory id on record for this node id, the node
//!    stops: its disk was wiped, and it may have lost a vote. If one has this directory id on record, or all report no cluster yet, it
//!    continues.
//! 3. The founder with the lowest id, and no other, persists the directory ids of all founders and starts the meta group with all of them
//!    as voters.
//! 4. The meta leader proposes the bootstrap command (only the first one counts) and stores the directory ids under [`DIRECTORIES_KEY`], so
//!    that from then on every node can answer the query of step 2.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{InitializeError, RaftError};
use proto::raft as wire;
use proto::raft::admin_client::AdminClient;
use proto::raft::hello_answer::Verdict;
use storage::format_version::FORMAT_VERSION;
use tls::NodeTls;

use crate::cluster::context::NodeContext;
use crate::error::NodeError;
use crate::groups::group::Group;
use crate::identity::{self, Directory};
use crate::meta::initial::shards_for;
use crate::meta::{MetaCommand, MetaState, NewMember};
use crate::transport::dial;
use crate::transport::network::peer_client;
use crate::transport::peers::Lane;
use crate::types::{META_GROUP, NodeId};

/// The key of the founders' directory ids: JSON, node id → directory id.
pub const DIRECTORIES_KEY: &str = "tern/directories";

const ASK_INTERVAL: Duration = Duration::from_millis(200);
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
const JOIN_INTERVAL: Duration = Duration::from_secs(1);
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);

/// A node that requests a node id from a cluster.
pub struct JoiningNode<'a> {
    pub grpc: &'a str,
    pub http: &'a str,
    pub directory_id: u64,
    /// The node that it replaces.
    pub replaces: Option<wire::Replaced>,
}

/// Asks the cluster for a node id, one node after the other, until one answers or refuses.
pub async fn join(
    joining: &JoiningNode<'_>,
    members: &BTreeMap<NodeId, String>,
    tls: Option<&Arc<NodeTls>>,
    connect_timeout: Duration,
) -> Result<wire::JoinAnswer, NodeError> {
    let request = wire::JoinRequest {
        grpc_address: joining.grpc.to_owned(),
        http_address: joining.http.to_owned(),
        directory_id: joining.directory_id,
        replaces: joining.replaces.clone(),
        format_version: FORMAT_VERSION,
    };
    loop {
        for (&member, address) in members {
            let link = dial::link(address, member, tls, connect_timeout).map_err(|e| NodeError::network("join", e))?;
            let mut admin = AdminClient::new(link);
            match tokio::time::timeout(JOIN_TIMEOUT, admin.join(request.clone())).await {
                Ok(Ok(answer)) => return Ok(answer.into_inner()),
                Ok(Err(status)) if status.code() == tonic::Code::FailedPrecondition => {
                    return Err(NodeError::Refused(status.message().to_owned()));
                }
                Ok(Err(status)) => tracing::warn!(address, %status, "failed to join the cluster; retrying"),
                Err(_) => tracing::warn!(address, "timed out joining the cluster; retrying"),
            }
        }
        tokio::time::sleep(JOIN_INTERVAL).await;
    }
}

/// This node's part in the bootstrap.
pub struct Founding {
    /// All founders, this node among them.
    pub founders: BTreeSet<NodeId>,
    pub directory_id: u64,
}

impl Founding {
    fn others(&self, context: &NodeContext) -> impl Iterator<Item = NodeId> {
        let local = context.local();
        self.founders.iter().copied().filter(move |&node| node != local)
    }

    /// Step 2. Returns at once if it passed before; the caller persists that it did.
    pub async fn check_directory(&self, context: &NodeContext, directory: Directory) -> Result<(), NodeError> {
        if directory == Directory::Admitted {
            return Ok(());
        }
        let mut asked = 0u32;
        loop {
            let answers = self.ask_all(context).await;
            let verdicts: Vec<Verdict> = answers.values().map(wire::HelloAnswer::verdict).collect();
            if verdicts.contains(&Verdict::OtherDirectory) {
                return Err(NodeError::Wiped { node: context.local() });
            }
            let nothing_yet = answers.len() == self.founders.len() - 1 && answers.values().all(|answer| !answer.initialized);
            if nothing_yet || verdicts.contains(&Verdict::SameDirectory) {
                return Ok(());
            }
            if asked.is_multiple_of(25) {
                tracing::info!(answered = ?answers.keys(), "waiting for the other founders");
            }
            asked += 1;
            self.pause(context).await?;
        }
    }

    /// Step 3. Returns when the meta group is started, by this node or another one.
    pub async fn start_meta_group(&self, context: &NodeContext, meta: &Group) -> Result<(), NodeError> {
        if !meta.log.is_pristine() || self.founders.first() != Some(&context.local()) {
            return Ok(());
        }
        let mut directories = BTreeMap::from([(context.local(), self.directory_id)]);
        while directories.len() < self.founders.len() {
            let answers = self.ask_all(context).await;
            if answers.values().any(|answer| answer.initialized) {
                return Ok(());
            }
            directories.extend(answers.into_iter().map(|(node, answer)| (node, answer.directory_id)));
            if directories.len() < self.founders.len() {
                self.pause(context).await?;
            }
        }
        let founders = directories.iter().map(|(&node_id, &directory_id)| wire::Founder { node_id, directory_id });
        let founders = wire::Founders { founders: founders.collect() };
        identity::save_founders(&context.common.writer, &founders).await.map_err(|e| NodeError::storage("save founders", e))?;
        initialize(meta, &self.founders).await
    }

    async fn pause(&self, context: &NodeContext) -> Result<(), NodeError> {
        match context.closing.run_until_cancelled(tokio::time::sleep(ASK_INTERVAL)).await {
            Some(()) => Ok(()),
            None => Err(NodeError::Refused("stopped while the cluster was being founded".into())),
        }
    }

    async fn ask_all(&self, context: &NodeContext) -> BTreeMap<NodeId, wire::HelloAnswer> {
        let asks = self.others(context).map(|node| async move {
            let mut client = peer_client(&context.common.peers, node, Lane::Control).ok()?;
            let hello = wire::HelloRequest { node_id: context.local(), directory_id: self.directory_id, grpc_address: String::new() };
            let answer = tokio::time::timeout(ASK_TIMEOUT, client.hello(hello)).await.ok()?.ok()?;
            Some((node, answer.into_inner()))
        });
        futures::future::join_all(asks).await.into_iter().flatten().collect()
    }
}

/// Starts a group with its first voters. Doing it twice, or on several nodes with the same voters, is harmless.
pub async fn initialize(group: &Group, voters: &BTreeSet<NodeId>) -> Result<(), NodeError> {
    let voters: BTreeMap<NodeId, ()> = voters.iter().map(|&node| (node, ())).collect();
    match group.raft.initialize(voters).await {
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
        Err(error) => Err(NodeError::Group { group: group.id, reason: error.to_string() }),
    }
}

/// Step 4, for the meta leader: the bootstrap command, if the cluster is not bootstrapped yet.
pub fn bootstrap_command(context: &NodeContext, founders: &BTreeSet<NodeId>) -> MetaCommand {
    let members =
        founders.iter().map(|&id| NewMember { id, grpc: context.common.peers.address(id).unwrap_or_default(), http: String::new() });
    MetaCommand::Bootstrap {
        cluster_id: format!("{:032x}", rand::random::<u128>()),
        hash_key: rand::random(),
        members: members.collect(),
        shards: shards_for(founders.len() as u32, context.common.settings.shards_per_node),
        replication_factor: context.common.settings.replicas,
    }
}

/// Whether the founders' directory ids are in the meta store. Until then a founder that loses its log cannot prove its identity.
pub fn are_directories_filed(state: &MetaState) -> bool {
    state.kv.get(DIRECTORIES_KEY).is_some()
}

/// Step 4, for the node that has the directory ids: the command that stores them, if they are not stored yet.
pub fn directories_command(state: &MetaState, founders: &wire::Founders) -> Option<MetaCommand> {
    if are_directories_filed(state) {
        return None;
    }
    let tokens: BTreeMap<NodeId, String> =
        founders.founders.iter().map(|founder| (founder.node_id, identity::token(founder.directory_id))).collect();
    Some(MetaCommand::put(DIRECTORIES_KEY, serde_json::to_vec(&tokens).ok()?))
}

/// Compares a directory id with the one on record for this node id.
pub fn verdict(context: &NodeContext, founders: Option<&wire::Founders>, node: NodeId, directory_id: u64) -> Verdict {
    let state = context.state();
    let filed = state
        .kv
        .get(DIRECTORIES_KEY)
        .and_then(|entry| serde_json::from_slice::<BTreeMap<NodeId, String>>(&entry.value).ok()?.get(&node).cloned());
    let written = founders.and_then(|founders| {
        let founder = founders.founders.iter().find(|founder| founder.node_id == node)?;
        Some(identity::token(founder.directory_id))
    });
    let joined = state.member(node).map(|member| member.token.clone()).filter(|token| !token.is_empty());
    match filed.or(written).or(joined) {
        None => Verdict::Unknown,
        Some(token) if token == identity::token(directory_id) => Verdict::SameDirectory,
        Some(_) => Verdict::OtherDirectory,
    }
}

/// Whether the meta group of this node holds a log.
pub fn is_initialized(context: &NodeContext) -> bool {
    context.groups.get(META_GROUP).is_some_and(|meta: Arc<Group>| !meta.log.is_pristine())
}
