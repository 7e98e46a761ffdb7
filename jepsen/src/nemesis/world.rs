//! What faults act upon: the cluster, its network, and which nodes are currently affected.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::Future;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Context;
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::Value;
use tokio::sync::{Mutex as AsyncMutex, MutexGuard, Semaphore};

use crate::client::Client;
use crate::cluster::Cluster;
use crate::network::lan::Lan;
use crate::wait;
use crate::workload::field::Field;

/// A node that does not return its status within this time counts as unresponsive.
const STATUS_LIMIT: Duration = Duration::from_secs(2);
/// Between two polls of all nodes during a long wait.
const STATUS_INTERVAL: Duration = Duration::from_millis(250);

/// The outcome of a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It took effect, as this observation shows.
    Seen(String),
    /// It was injected, but nothing shows that it took effect.
    Unproven(String),
    /// It was not possible at that moment, and not begun.
    Skipped(String),
}

/// The cluster violated a guarantee. As the error of a fault it makes the run invalid, where other errors only leave it unknown.
#[derive(Debug)]
pub struct Broken(pub String);

impl fmt::Display for Broken {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for Broken {}

/// Shared by all faults of a run.
pub struct World {
    pub cluster: Arc<AsyncMutex<Cluster>>,
    pub lan: Arc<Lan>,
    pub field: Arc<Field>,
    /// The program under test, and the one that came before it.
    pub binary: PathBuf,
    pub previous: Option<PathBuf>,
    /// Only one fault at a time may destroy data, until the cluster has as many copies again.
    pub copies: Semaphore,
    claims: Mutex<BTreeSet<u64>>,
    /// Processes (node and start) whose eventual reads may be served by another node.
    obscured: Mutex<BTreeSet<(u64, u64)>>,
    faults: AtomicU64,
    over: AtomicBool,
    /// How many faults have asked all others to end.
    quiet: AtomicU64,
}

/// No other fault is under way or begins while this is held.
pub struct Quiet<'a> {
    world: &'a World,
}

impl Drop for Quiet<'_> {
    fn drop(&mut self) {
        self.world.quiet.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Nodes that one fault has claimed exclusively.
pub struct Claim<'a> {
    world: &'a World,
    pub nodes: Vec<u64>,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut claims = self.world.claims.lock().unwrap_or_else(PoisonError::into_inner);
        claims.retain(|node| !self.nodes.contains(node));
    }
}

impl World {
    pub fn new(cluster: Cluster, lan: Arc<Lan>, field: Arc<Field>, binary: PathBuf, previous: Option<PathBuf>) -> World {
        World {
            cluster: Arc::new(AsyncMutex::new(cluster)),
            lan,
            field,
            binary,
            previous,
            copies: Semaphore::new(1),
            claims: Mutex::default(),
            obscured: Mutex::default(),
            faults: AtomicU64::new(0),
            over: AtomicBool::new(false),
            quiet: AtomicU64::new(0),
        }
    }

    pub async fn cluster(&self) -> MutexGuard<'_, Cluster> {
        self.cluster.lock().await
    }

    /// The cluster alone, when all faults are over.
    pub fn into_cluster(self) -> anyhow::Result<Cluster> {
        Ok(Arc::into_inner(self.cluster).context("somebody still holds the cluster")?.into_inner())
    }

    pub async fn nodes(&self) -> Vec<u64> {
        self.cluster().await.numbers()
    }

    /// A name for a fault's chains and files.
    pub fn fault_name(&self) -> String {
        format!("fault{}", self.faults.fetch_add(1, Ordering::Relaxed))
    }

    /// The time of faults is over: those under way end early.
    pub fn end_faults(&self) {
        self.over.store(true, Ordering::Relaxed);
    }

    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    /// Asks all other faults to end and none to begin.
    pub fn ask_for_quiet(&self) -> Quiet<'_> {
        self.quiet.fetch_add(1, Ordering::Relaxed);
        Quiet { world: self }
    }

    /// Whether faults must end and none may start: at the end of the run, or because one fault needs a healthy cluster.
    pub fn is_quiet(&self) -> bool {
        self.is_over() || self.quiet.load(Ordering::Relaxed) > 0
    }

    /// Waits for something that the cluster does by itself, such as creating a replica. If that takes longer than `limit` while other
    /// faults continue, it gets the same time again without them, and then fails.
    pub async fn until_done<T, Look, Seen>(&self, what: &str, limit: Duration, mut look: Look) -> anyhow::Result<T>
    where
        Look: FnMut() -> Seen,
        Seen: Future<Output = Result<T, String>>,
    {
        let mut look = || {
            let seen = look();
            async move {
                let seen = seen.await;
                if seen.is_err() {
                    wait::pace(STATUS_INTERVAL).await;
                }
                seen
            }
        };
        let was_quiet = self.is_quiet();
        match wait::until(what, limit, &mut look).await {
            Ok(value) => return Ok(value),
            Err(late) if was_quiet => return Err(Broken(late.to_string()).into()),
            Err(_) => {}
        }
        println!("{:7.1} s  no faults until this is done: {what}", self.field.now_ns() as f64 / 1e9);
        let _quiet = self.ask_for_quiet();
        Ok(wait::until(what, limit, look).await.map_err(|late| Broken(format!("{late}, the last half of it without other faults")))?)
    }

    /// Waits for the duration of a fault.
    pub async fn hold(&self, hold: Duration) {
        let until = Instant::now() + hold;
        while !self.is_quiet() && Instant::now() < until {
            wait::pace(Duration::from_millis(100).min(until.saturating_duration_since(Instant::now()))).await;
        }
    }

    /// Takes nodes for a fault, all or none.
    pub fn claim(&self, nodes: &[u64]) -> Option<Claim<'_>> {
        let mut claims = self.claims.lock().unwrap_or_else(PoisonError::into_inner);
        if nodes.is_empty() || nodes.iter().any(|node| claims.contains(node)) {
            return None;
        }
        claims.extend(nodes);
        Some(Claim { world: self, nodes: nodes.to_vec() })
    }

    pub fn is_claimed(&self, node: u64) -> bool {
        self.claims.lock().unwrap_or_else(PoisonError::into_inner).contains(&node)
    }

    /// Marks that, until its next start, a node's eventual reads may be served by varying other nodes.
    pub async fn obscure(&self, node: u64) {
        if let Some((_, start)) = self.cluster().await.running(node) {
            self.obscured.lock().unwrap_or_else(PoisonError::into_inner).insert((node, start));
        }
    }

    pub fn is_obscured(&self, node: u64, start: u64) -> bool {
        self.obscured.lock().unwrap_or_else(PoisonError::into_inner).contains(&(node, start))
    }

    /// Numbers and HTTP addresses of the nodes that run.
    pub async fn running_nodes(&self) -> Vec<(u64, String)> {
        let cluster = self.cluster().await;
        let running = cluster.numbers().into_iter().filter(|&number| cluster.running(number).is_some());
        running.filter_map(|number| Some((number, cluster.node(number).ok()?.http.address()))).collect()
    }

    /// `data` of the status of every node that answers.
    pub async fn statuses(&self) -> BTreeMap<u64, Value> {
        let asked = self.running_nodes().await;
        let tasks: Vec<_> = asked
            .into_iter()
            .map(|(number, address)| {
                let client = Client::with_timeout(&address, STATUS_LIMIT);
                tokio::spawn(async move { Some((number, client.get("/api/v1/status/cluster", &[]).await.ok()?.data().ok()?)) })
            })
            .collect();
        let mut statuses = BTreeMap::new();
        for task in tasks {
            if let Ok(Some((number, status))) = task.await {
                statuses.insert(number, status);
            }
        }
        // A node that lost its log continues under a new id by itself.
        let mut cluster = self.cluster().await;
        for (&number, status) in &statuses {
            if let Some(id) = status["nodeId"].as_u64().filter(|&id| id > 0) {
                let _ = cluster.set_id(number, id);
            }
        }
        statuses
    }

    /// For every group its leader's id, as the node with the newest term sees it.
    pub async fn leaders(&self) -> BTreeMap<u64, u64> {
        let mut newest: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
        for status in self.statuses().await.values() {
            for group in status["groups"].as_array().into_iter().flatten() {
                let leader = group["leader"].as_u64().filter(|&leader| leader > 0);
                let (Some(id), Some(term), Some(leader)) = (group["group"].as_u64(), group["term"].as_u64(), leader) else { continue };
                let known = newest.entry(id).or_insert((term, leader));
                if term > known.0 {
                    *known = (term, leader);
                }
            }
        }
        newest.into_iter().map(|(group, (_, leader))| (group, leader)).collect()
    }

    /// The node that leads most groups; any node when none is known to lead.
    pub async fn leading_node(&self, dice: &mut StdRng) -> anyhow::Result<u64> {
        let leaders = self.leaders().await;
        let cluster = self.cluster().await;
        let numbers = cluster.numbers();
        let led = |number: u64| {
            let id = cluster.node(number).ok().and_then(|node| node.id);
            leaders.values().filter(|&&leader| Some(leader) == id).count()
        };
        let most = numbers.iter().copied().max_by_key(|&number| led(number)).filter(|&number| led(number) > 0);
        most.or_else(|| pick(&numbers, dice)).context("no nodes")
    }

    /// The node that leads the meta group.
    pub async fn meta_leader(&self) -> Option<u64> {
        let leader = self.leaders().await.get(&0).copied();
        let cluster = self.cluster().await;
        cluster.numbers().into_iter().find(|&number| cluster.node(number).is_ok_and(|node| node.id.is_some() && node.id == leader))
    }

    /// A minority of the nodes, at random.
    pub async fn minority(&self, dice: &mut StdRng) -> Vec<u64> {
        let mut nodes = self.nodes().await;
        let count = (nodes.len() - 1) / 2;
        shuffle(&mut nodes, dice);
        nodes.truncate(dice.random_range(1..=count.max(1)));
        nodes
    }

    /// Updates the workloads' list of members.
    pub async fn refresh_targets(&self) {
        let targets = self.cluster().await.clients();
        self.field.set_targets(targets);
    }
}

pub fn pick(nodes: &[u64], dice: &mut StdRng) -> Option<u64> {
    (!nodes.is_empty()).then(|| nodes[dice.random_range(0..nodes.len())])
}

pub fn shuffle(nodes: &mut [u64], dice: &mut StdRng) {
    for at in (1..nodes.len()).rev() {
        nodes.swap(at, dice.random_range(0..=at));
    }
}
