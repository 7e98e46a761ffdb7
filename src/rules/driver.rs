//! The rule manager of a node: runs a task for each group that it owns, publishes its rule files, and lists groups for the API.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use alerting::rules::GroupDefaults;
use raft::{MetaState, Node};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::catalog::{Catalog, RuleGroup};
use super::deleted::clean_up;
use super::evaluation::{Evaluator, SharedBarrier};
use super::files::{self, RuleSources};
use super::keys::{RULES, RuleGroupId, STATES};
use super::loading::LastEvalTime;
use super::memory::RulesMemory;
use super::metrics::RuleMetrics;
use super::owner;
use super::samples::SampleWriter;
use super::slots::Slots;
use super::views::{GroupView, Views};
use super::{ConfiguredLabels, SendAlerts};
use crate::alertmanager::AlertManager;
use crate::config::Settings;
use crate::coordination::members::Members;
use crate::coordination::ownership::Epoch;
use crate::coordination::publish::{Publisher, Reload};
use crate::coordination::store::BatchWriter;
use crate::fairness::VirtualTimeQueue;
use crate::ingest::writer::Writer;
use crate::query::admission::Admission;
use crate::query::runner::Runner;
use crate::self_metrics::Page;
use crate::system::blocking::spawn_blocking;

/// The minimum time between two checks for changed groups. The store changes with every state that is written.
const SYNC_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum time between two checks, which also restart tasks that have ended.
const SYNC_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The limit for concurrent API writes of groups. The size checks of small ones do not count each other, so together they can exceed the limits.
const EDITS_MAX: usize = 4;
/// Concurrent writes of samples, and commits of states, per concurrent query. They mostly wait for disks and other nodes.
const WRITES_PER_QUERY: usize = 16;

/// The rule manager. Each node has one.
pub struct RuleDriver {
    evaluator: Arc<Evaluator>,
    publisher: Publisher,
    alertmanager: Arc<AlertManager>,
    /// See [`EDITS_MAX`].
    pub(super) edits: Semaphore,
    /// An async lock, so that waiting requests hold no thread.
    views: Arc<Mutex<Views>>,
}

/// The dependencies of a [`RuleDriver`].
pub struct RuleParts {
    pub alertmanager: Arc<AlertManager>,
    pub node: Arc<Node>,
    pub queries: Arc<Runner>,
    pub writer: Arc<Writer>,
    pub configured_labels: ConfiguredLabels,
    pub send_alerts: SendAlerts,
}

/// The task of a group that this node owns, and the version of its rules. A deleted group has no version.
struct Task {
    version: Option<u64>,
    handle: AbortOnDropHandle<()>,
    last_eval: LastEvalTime,
}

/// A cheap summary that changes when groups or their owners change.
#[derive(PartialEq, Eq)]
struct Revision {
    epoch: Epoch,
    groups: usize,
    newest_group: u64,
    states: usize,
}

impl Revision {
    fn of(meta: &MetaState) -> Revision {
        let versions = meta.kv.list(RULES).map(|(_, entry)| entry.version);
        let (groups, newest_group) = versions.fold((0, 0), |(count, newest), version| (count + 1, version.max(newest)));
        Revision { epoch: Members::epoch(meta), groups, newest_group, states: meta.kv.list(STATES).count() }
    }
}

impl RuleDriver {
    pub fn new(parts: RuleParts, settings: &Settings) -> Arc<RuleDriver> {
        let RuleParts { alertmanager, node, queries, writer, configured_labels, send_alerts } = parts;
        let rules = &settings.rules;
        let defaults = GroupDefaults {
            interval_ms: rules.evaluation_interval.as_millis() as i64,
            query_offset_ms: rules.query_offset.as_millis() as i64,
            parser: queries.parser(),
        };
        let query_slots = Slots::for_queries(rules.concurrency);
        let evaluator = Evaluator {
            catalog: Arc::new(Catalog::new(defaults, rules.memory_bytes)),
            queries,
            samples: SampleWriter::new(writer),
            write_slots: VirtualTimeQueue::new(rules.concurrency * WRITES_PER_QUERY),
            barrier: SharedBarrier::default(),
            states: BatchWriter::new(Arc::clone(&node)),
            node,
            commits: Semaphore::new(rules.concurrency * WRITES_PER_QUERY),
            admission: Admission::new("queries of rules (rules.concurrency)", query_slots.count(), settings.query.timeout),
            query_slots,
            template_slots: Slots::for_templates(),
            compilations: Semaphore::new(rules.concurrency + 1),
            memory: RulesMemory::new(rules.memory_bytes),
            configured_labels,
            own_labels: settings.bulk_read.external_labels.pairs().collect(),
            external_url: settings.external_url(),
            metrics: RuleMetrics::default(),
            send_alerts,
        };
        Arc::new(RuleDriver {
            publisher: Publisher::new(Arc::clone(&evaluator.node), "rules"),
            evaluator: Arc::new(evaluator),
            alertmanager,
            edits: Semaphore::new(EDITS_MAX),
            views: Arc::new(Mutex::new(Views::new(rules.memory_bytes))),
        })
    }

    /// The parsed groups.
    pub fn catalog(&self) -> &Arc<Catalog> {
        &self.evaluator.catalog
    }

    pub(super) fn node(&self) -> &Node {
        &self.evaluator.node
    }

    pub(super) fn alertmanager(&self) -> &AlertManager {
        &self.alertmanager
    }

    /// Runs until `stop` is cancelled.
    pub async fn run(self: Arc<Self>, sources: RuleSources, stop: CancellationToken) {
        let options = self.evaluator.catalog.options();
        let publishing = stop.run_until_cancelled(self.publisher.load_at_start(move || files::read(&sources, &options)));
        let syncing = stop.run_until_cancelled(self.sync_groups());
        tokio::join!(publishing, syncing);
    }

    /// Reads the rule files again and publishes their valid parts. The error has one line for each invalid part.
    pub async fn reload(&self, sources: &RuleSources) -> Result<(), String> {
        let (sources, options) = (sources.clone(), self.evaluator.catalog.options());
        self.publisher.reload(move || files::read(&sources, &options)).await
    }

    pub fn last_reload(&self) -> Reload {
        self.publisher.last_reload()
    }

    pub fn write_metrics(&self, page: &mut Page) {
        self.evaluator.metrics.write(page);
    }

    async fn sync_groups(&self) {
        // After a restart, this node's groups may have moved, and its clock may be wrong.
        while self.evaluator.node.meta_barrier(Instant::now() + SYNC_INTERVAL_MAX).await.is_err() {
            tokio::time::sleep(SYNC_INTERVAL / 4).await;
        }
        crate::clock::confirmed().await;
        let mut tasks: HashMap<String, Task> = HashMap::new();
        let mut changes = self.evaluator.node.watch_meta();
        let mut last = None;
        loop {
            let meta = Arc::clone(&changes.borrow_and_update());
            let now = Some(Revision::of(&meta));
            if now != last || tasks.values().any(|task| task.handle.is_finished()) {
                let groups = self.evaluator.catalog.load(Arc::clone(&meta)).await;
                self.assign(&meta, &groups, &mut tasks);
                last = now;
            }
            if let Ok(mut views) = self.views.try_lock() {
                views.forget_unused();
            }
            tokio::time::sleep(SYNC_INTERVAL).await;
            if let Ok(Err(_)) = tokio::time::timeout(SYNC_INTERVAL_MAX, changes.changed()).await {
                return;
            }
        }
    }

    /// Stops the tasks of groups that have moved or changed, and starts the missing ones.
    fn assign(&self, meta: &MetaState, groups: &[Arc<RuleGroup>], tasks: &mut HashMap<String, Task>) {
        let (members, this_node) = (Members::of(meta), Some(self.evaluator.node.id()));
        let is_own = |path: &str| members.evaluator(path) == this_node;
        let all: HashMap<String, &Arc<RuleGroup>> = groups.iter().map(|group| (group.id.path(), group)).collect();
        let states = meta.kv.list(STATES).filter_map(|(key, _)| key.strip_prefix(STATES));
        // Checked in the store, because `groups` is empty after a panic.
        let deleted = states.filter(|path| is_own(path) && meta.kv.get(&format!("{RULES}{path}")).is_none());
        let deleted: BTreeSet<&str> = deleted.collect();
        let owned: BTreeMap<&str, &Arc<RuleGroup>> =
            all.iter().filter(|(path, _)| is_own(path)).map(|(path, group)| (path.as_str(), *group)).collect();
        let mut last_evals: HashMap<String, LastEvalTime> = HashMap::new();
        tasks.retain(|path, task| {
            let version = owned.get(path.as_str()).map(|group| group.version);
            let is_wanted = version.is_some() || deleted.contains(path.as_str());
            let stays = is_wanted && version == task.version && !task.handle.is_finished();
            if !stays {
                last_evals.insert(path.clone(), Arc::clone(&task.last_eval));
            }
            stays
        });
        self.evaluator.metrics.keep_only(owned.values().map(|group| &***group));
        for (path, group) in owned {
            if tasks.contains_key(path) {
                continue;
            }
            let (metrics, last_eval) = (self.evaluator.metrics.group(group), last_evals.remove(path).unwrap_or_default());
            let work = owner::run_group(Arc::clone(&self.evaluator), Arc::clone(group), metrics, Arc::clone(&last_eval));
            let handle = AbortOnDropHandle::new(tokio::spawn(work));
            tasks.insert(path.to_owned(), Task { version: Some(group.version), handle, last_eval });
        }
        for path in deleted {
            let Some(id) = RuleGroupId::of_path(path).filter(|_| !tasks.contains_key(path)) else { continue };
            let last_eval = last_evals.remove(path).unwrap_or_default();
            let work = clean_up(Arc::clone(&self.evaluator), id, Arc::clone(&last_eval));
            let handle = AbortOnDropHandle::new(tokio::spawn(work));
            tasks.insert(path.to_owned(), Task { version: None, handle, last_eval });
        }
    }

    /// A linearizable read of the selected groups and their states, sorted by file and name.
    pub async fn view(&self, timeout: Duration, is_wanted: fn(&RuleGroup) -> bool) -> Result<Vec<GroupView>, String> {
        let node = &self.evaluator.node;
        node.meta_barrier(Instant::now() + timeout).await.map_err(|error| error.to_string())?;
        let mut views = Arc::clone(&self.views).lock_owned().await;
        let (catalog, meta) = (Arc::clone(&self.evaluator.catalog), node.meta());
        spawn_blocking(move || views.of(&catalog, &meta, is_wanted)).await.map_err(|error| error.to_string())
    }
}
