//! The scrape pools of all jobs, computed from the configuration and the discovered targets. Every node computes the same pools,
//! as long as all targets fit into memory.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::ControlFlow;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use model::labels::LabelSet;
use scraping::prometheus_config::Config;
use scraping::scrape_target::{Target, TargetsBuilder, discovered_labels};
use scraping::target_group::{TARGET_BYTES, TargetGroup};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::target_list::FoundGroups;
use crate::fairness::Lease;
use crate::scrape::discovery::packed::PackedGroups;
use crate::scrape::metrics::ScrapeMetrics;
use crate::scrape::scrape_loop::quota::{QUOTA_BYTES, Quota, Quotas};
use crate::scrape::scrape_loop::request::Job;
use crate::system::blocking::spawn_blocking;
use crate::system::mutex::Mutex;

/// The pause before a pool is computed again after a panic.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// Jobs take turns of this length on this many threads.
const TURN: Duration = Duration::from_millis(20);
const THREADS: usize = 2;

/// A job and its targets.
pub struct Pool {
    pub job: Arc<Job>,
    /// The discovered groups, by the index of their section.
    found: Vec<(u32, Arc<PackedGroups>)>,
    pub active: Vec<Arc<Target>>,
    /// See `Targets::indexes` and `Targets::dropped`.
    indexes: Vec<usize>,
    dropped: Vec<usize>,
    pub dropped_count: usize,
    /// Targets with invalid labels or addresses.
    pub failed_count: usize,
    /// `target_limit` is exceeded, so no target is scraped.
    pub exceeds_limit: bool,
    /// Targets that did not fit into memory.
    pub skipped_count: usize,
    /// What all pools held when this one was done. With less, skipped targets may fit.
    node_bytes: usize,
    /// The job's next pool takes it over, so that no other job can take it in between.
    memory: Mutex<PoolMemory>,
}

/// The memory of a pool's active targets, by the address of their quota.
#[derive(Default)]
struct PoolMemory(HashMap<usize, Held>);

struct Held {
    _quota: Arc<Quota>,
    lease: Lease,
    /// For the targets that were admitted since [`PoolMemory::finish`].
    bytes: usize,
}

impl PoolMemory {
    fn admit(&mut self, quota: Arc<Quota>, target: &Target) -> bool {
        let held = self.0.entry(Arc::as_ptr(&quota).addr());
        let held = held.or_insert_with(|| Held { lease: quota.targets.member().lease(), _quota: quota, bytes: 0 });
        // Twice, because the next pool is computed beside this one.
        let bytes = held.bytes.max(QUOTA_BYTES) + TARGET_BYTES + 2 * target.bytes();
        held.lease.resize(bytes.max(held.lease.bytes())).map(|()| held.bytes = bytes).is_ok()
    }

    /// Releases what only the previous pool needed.
    fn finish(&mut self) {
        self.0.retain(|_, held| held.bytes > 0 && held.lease.resize(std::mem::take(&mut held.bytes)).is_ok());
    }
}

/// All jobs by name.
pub type Pools = BTreeMap<String, Arc<Pool>>;

/// Returns the jobs of a configuration. Unchanged jobs are reused, with their connections.
pub fn jobs(config: &Config, before: &[Arc<Job>]) -> Vec<Arc<Job>> {
    let job = |config: &scraping::prometheus_config::ScrapeConfig| {
        let same = before.iter().find(|job| job.config == *config);
        same.map_or_else(|| Arc::new(Job::new(config.clone())), Arc::clone)
    };
    config.scrape_configs.iter().map(job).collect()
}

/// Computes each pool in a task of its own. Relabelling can take minutes, and must not delay other jobs or the takeover of targets.
pub struct PoolUpdates {
    /// The last result of each job.
    pub pools: Pools,
    tasks: JoinSet<(String, Option<Pool>)>,
    /// The jobs that have a task.
    running: BTreeSet<String>,
    threads: Arc<Semaphore>,
    quotas: Arc<Quotas>,
    metrics: Arc<ScrapeMetrics>,
}

impl PoolUpdates {
    pub fn new(quotas: Arc<Quotas>, metrics: Arc<ScrapeMetrics>) -> PoolUpdates {
        PoolUpdates {
            pools: Pools::new(),
            tasks: JoinSet::new(),
            running: BTreeSet::new(),
            threads: Arc::new(Semaphore::new(THREADS)),
            quotas,
            metrics,
        }
    }

    /// Recomputes the pools whose inputs have changed, and returns their number. Those that are not done within `wait` stay as they were
    /// until [`Self::next_done`].
    pub async fn update(&mut self, jobs: &[Arc<Job>], found: &FoundGroups, wait: Duration) -> usize {
        let started = self.start_outdated(jobs, found);
        let waiting = async {
            while !started.is_disjoint(&self.running) {
                self.next_done().await;
            }
        };
        let _ = tokio::time::timeout(wait, waiting).await;
        let names = BTreeSet::from_iter(jobs.iter().map(|job| &job.config.job_name));
        for (_, removed) in self.pools.iter().filter(|(name, _)| !names.contains(name)) {
            // Readers may keep the pool for a while.
            *removed.memory.lock() = PoolMemory::default();
        }
        self.pools.retain(|name, _| names.contains(name));
        // A task with older inputs may have ended meanwhile.
        started.len() + self.start_outdated(jobs, found).len()
    }

    /// Returns when a task has ended; then call [`Self::update`]. It is cancel safe.
    pub async fn next_done(&mut self) {
        let Some(Ok((name, pool))) = self.tasks.join_next().await else { return std::future::pending().await };
        self.running.remove(&name);
        self.pools.extend(pool.map(|pool| (name, Arc::new(pool))));
    }

    /// Returns the names of the jobs that got a task.
    fn start_outdated(&mut self, jobs: &[Arc<Job>], found: &FoundGroups) -> BTreeSet<String> {
        let mut started = BTreeSet::new();
        for job in jobs {
            let name = job.config.job_name.clone();
            let of_job = found.range((name.clone(), 0)..=(name.clone(), u32::MAX));
            let found: Vec<_> = of_job.map(|((_, section), groups)| (*section, Arc::clone(groups))).collect();
            let is_same = |pool: &Arc<Pool>| {
                let same_groups = |(one, other): (&(u32, Arc<_>), &(u32, Arc<_>))| one.0 == other.0 && Arc::ptr_eq(&one.1, &other.1);
                let may_grow = pool.skipped_count > 0 && self.quotas.targets.used() < pool.node_bytes;
                !may_grow
                    && Arc::ptr_eq(&pool.job, job)
                    && pool.found.len() == found.len()
                    && pool.found.iter().zip(&found).all(same_groups)
            };
            let before = self.pools.get(&name).cloned();
            if before.as_ref().is_some_and(is_same) || !self.running.insert(name.clone()) {
                continue;
            }
            started.insert(name.clone());
            let memory = before.as_ref().map(|pool| std::mem::take(&mut *pool.memory.lock())).unwrap_or_default();
            let (job, quotas, targets) = (Arc::clone(job), Arc::clone(&self.quotas), TargetsBuilder::default());
            let remaining = discovered(Arc::clone(&job), found.clone());
            let builder = PoolBuilder { job, found, remaining, before, quotas, memory, targets };
            let (threads, metrics) = (Arc::clone(&self.threads), Arc::clone(&self.metrics));
            self.tasks.spawn(async move {
                let (begin, pool) = (Instant::now(), builder.run(&threads).await);
                metrics.pools_computing.observe_since(begin);
                if pool.is_none() {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                (name, pool)
            });
        }
        started
    }
}

/// The labels of each target's group, and its own.
type Discovered = Box<dyn Iterator<Item = (Arc<LabelSet>, LabelSet)> + Send>;

/// Copies and decompresses nothing until it is read.
fn discovered(job: Arc<Job>, found: Vec<(u32, Arc<PackedGroups>)>) -> Discovered {
    let configured = (0..).map_while(move |at| job.config.service_discovery.static_configs.get(at).cloned());
    Box::new(configured.flat_map(TargetGroup::into_targets).chain(found.into_iter().flat_map(|(_, groups)| groups.targets())))
}

/// A pool that is being computed.
struct PoolBuilder {
    job: Arc<Job>,
    found: Vec<(u32, Arc<PackedGroups>)>,
    remaining: Discovered,
    before: Option<Arc<Pool>>,
    quotas: Arc<Quotas>,
    memory: PoolMemory,
    targets: TargetsBuilder,
}

impl PoolBuilder {
    /// `None` after a panic.
    async fn run(mut self, threads: &Semaphore) -> Option<Pool> {
        loop {
            let _turn = threads.acquire().await;
            match spawn_blocking(move || self.take_turn()).await.ok()? {
                ControlFlow::Continue(unfinished) => self = unfinished,
                ControlFlow::Break(pool) => return Some(pool),
            }
        }
    }

    fn take_turn(mut self) -> ControlFlow<Pool, PoolBuilder> {
        let (config, began) = (&self.job.config, Instant::now());
        while began.elapsed() < TURN {
            let Some((group, own)) = self.remaining.next() else { return ControlFlow::Break(self.finish()) };
            // Jobs with only static targets have no limit.
            let admit = |target: &Target| self.found.is_empty() || self.memory.admit(self.quotas.of(config, target), target);
            self.targets.add(config, &group, &own, admit);
        }
        ControlFlow::Continue(self)
    }

    fn finish(self) -> Pool {
        let PoolBuilder { job, found, before, quotas, mut memory, targets, .. } = self;
        let targets = targets.finish(&job.config);
        memory.finish();
        let (name, failed, skipped) = (&job.config.job_name, targets.failed_count, targets.skipped_count);
        if let Some((address, failure)) = &targets.first_failure {
            tracing::warn!(job = name, failed, address, %failure, "some targets are invalid and are not scraped; the first is shown");
        }
        if skipped > 0 {
            tracing::warn!(
                job = name,
                skipped,
                "too many targets, so some are not scraped; drop some or raise scraping.discovery_bytes_max"
            );
        }
        let exceeds_limit = targets.exceed_limit(&job.config);
        let known: BTreeMap<u64, &Arc<Target>> =
            before.as_ref().map(|pool| pool.active.iter().map(|target| (target.hash, target)).collect()).unwrap_or_default();
        let shared = |target: Target| match known.get(&target.hash) {
            Some(known) if ***known == target => Arc::clone(known),
            _ => Arc::new(target),
        };
        Pool {
            job,
            found,
            active: targets.active.into_iter().map(shared).collect(),
            indexes: targets.indexes,
            dropped: targets.dropped,
            dropped_count: targets.dropped_count,
            failed_count: failed,
            exceeds_limit,
            skipped_count: skipped,
            node_bytes: quotas.targets.used(),
            memory: Mutex::new(memory),
        }
    }
}

impl Pool {
    /// The active targets with their discovered labels.
    pub fn active_as_discovered(&self) -> impl Iterator<Item = (Weak<Target>, LabelSet)> + use<> {
        Vec::from_iter(self.active.iter().map(Arc::downgrade)).into_iter().zip(self.labels_at(self.indexes.clone()))
    }

    /// Discovered labels of the targets that relabeling dropped, up to `keep_dropped_targets`.
    pub fn dropped(&self) -> impl Iterator<Item = LabelSet> + use<> {
        self.labels_at(self.dropped.clone())
    }

    /// It keeps only the compressed groups alive.
    fn labels_at(&self, indexes: Vec<usize>) -> impl Iterator<Item = LabelSet> + use<> {
        let configured = Arc::new(PackedGroups::from_iter(self.job.config.service_discovery.static_configs.iter().cloned()));
        let sections = std::iter::once(configured).chain(self.found.clone().into_iter().map(|(_, groups)| groups));
        let (job, mut all) = (Arc::clone(&self.job), sections.flat_map(|groups| groups.encoded_targets()).enumerate());
        indexes.into_iter().map_while(move |wanted| {
            let (group, own) = all.find(|(index, _)| *index == wanted)?.1.decode();
            Some(discovered_labels(&job.config, &group, &own))
        })
    }

    /// Targets before relabelling.
    pub fn discovered_count(&self) -> usize {
        self.active.len() + self.dropped_count + self.failed_count + self.skipped_count
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use scraping::prometheus_config::Disk;

    use super::*;

    /// With memory for about 1000 targets.
    fn new_updates() -> PoolUpdates {
        let budget = || crate::fairness::FairBudget::new(8 << 20, "test");
        PoolUpdates::new(Arc::new(Quotas::new(budget(), budget(), budget(), budget())), Arc::default())
    }

    fn config(text: &str) -> Config {
        Config::parse(Path::new("p.yml"), text, &Disk).expect("valid")
    }

    async fn compute(jobs: &[Arc<Job>], found: &FoundGroups, before: &Pools) -> (Pools, usize) {
        let mut updates = PoolUpdates { pools: before.clone(), ..new_updates() };
        let computed = updates.update(jobs, found, Duration::from_secs(600)).await;
        (updates.pools, computed)
    }

    #[tokio::test]
    async fn a_slow_job_delays_no_other_and_ends_with_its_newest_targets() {
        let jobs = jobs(&config("scrape_configs: [{job_name: a}, {job_name: b}]"), &[]);
        let found = |count| {
            let group = TargetGroup { targets: vec![TargetGroup::target("h:1"); count], ..TargetGroup::default() };
            FoundGroups::from([(("a".to_owned(), 0), Arc::new(PackedGroups::from_iter([group])))])
        };
        let (mut updates, newer) = (new_updates(), found(1));
        updates.threads.forget_permits(THREADS - 1);
        updates.start_outdated(&jobs, &found(100_000));
        updates.next_done().await;
        updates.update(&jobs, &newer, Duration::from_secs(600)).await;
        assert_eq!(Vec::from_iter(updates.pools.keys()), ["b"]);
        updates.next_done().await;
        assert_eq!(updates.pools["a"].found[0].1.targets().count(), 100_000);
        updates.update(&jobs[..1], &newer, Duration::from_secs(600)).await;
        assert_eq!((updates.pools.len(), updates.pools["a"].found[0].1.targets().count()), (1, 1));
    }

    #[tokio::test]
    async fn only_what_has_changed_is_computed_anew() {
        let text = "scrape_configs: [{job_name: a, static_configs: [{targets: ['h:1']}]}, {job_name: b}]";
        let found = |address: &str| {
            Arc::new(PackedGroups::from_iter([TargetGroup { targets: vec![TargetGroup::target(address)], ..TargetGroup::default() }]))
        };
        let first = jobs(&config(text), &[]);
        let mut groups = FoundGroups::from([(("a".to_owned(), 0), found("h:2")), (("b".to_owned(), 1), found("h:3"))]);
        let (pools, computed) = compute(&first, &groups, &Pools::new()).await;
        assert_eq!((computed, pools["a"].active.len(), pools["b"].active[0].url.as_str()), (2, 2, "http://h:3/metrics"));
        groups.insert(("b".to_owned(), 0), found("h:4"));
        let (next, computed) = compute(&first, &groups, &pools).await;
        assert_eq!((computed, next["b"].active.len()), (1, 2));
        assert!(Arc::ptr_eq(&next["b"].active[1], &pools["b"].active[0]), "the same target");
        let second = jobs(&config(&text.replace("job_name: b", "job_name: b, target_limit: 1")), &first);
        assert!(Arc::ptr_eq(&first[0], &second[0]) && !Arc::ptr_eq(&first[1], &second[1]));
        let (last, computed) = compute(&second, &groups, &next).await;
        assert!(computed == 1 && last["b"].exceeds_limit && !last["a"].exceeds_limit);
    }

    #[tokio::test]
    async fn a_namespace_has_one_limit_in_all_jobs_and_dropped_targets_do_not_count() {
        let job = |name| {
            format!(
                "{{job_name: {name}, kubernetes_sd_configs: [{{role: pod}}], relabel_configs: [{{source_labels: [job], regex: c, action: drop}}]}}"
            )
        };
        let jobs = jobs(&config(&format!("scrape_configs: [{}]", ["a", "b", "c"].map(job).join(","))), &[]);
        let found = || {
            let groups = Arc::new(PackedGroups::from_iter([("heavy", 500), ("light", 20)].map(|(namespace, count)| TargetGroup {
                labels: [("__meta_kubernetes_namespace", namespace)].into_iter().collect(),
                targets: (0..count).map(|port| TargetGroup::target(format!("{namespace}:{port}"))).collect(),
                ..TargetGroup::default()
            })));
            FoundGroups::from(["a", "b", "c"].map(|job| ((job.to_owned(), 0), Arc::clone(&groups))))
        };
        let (mut updates, lists) = (new_updates(), [found(), found()]);
        for found in &lists {
            updates.update(&jobs, found, Duration::from_secs(600)).await;
            let count = |host| updates.pools.values().flat_map(|pool| &pool.active).filter(|target| target.url.contains(host)).count();
            // At most four fifths of the budget. How much exactly depends on which job comes to the light namespace first.
            assert!((640..820).contains(&count("heavy")) && count("light") == 40, "{} and {}", count("heavy"), count("light"));
            assert!(updates.pools.values().all(|pool| pool.discovered_count() == 520));
            assert_eq!(updates.pools["c"].dropped().nth(501).expect("dropped").get("__address__"), "light:1");
        }
        let short = Vec::from_iter(updates.pools.values().find(|pool| pool.skipped_count > 0).map(|pool| Arc::clone(&pool.job)));
        assert_eq!(updates.update(&short, &lists[1], Duration::from_secs(600)).await, 1, "the other job has left room");
        updates.next_done().await;
        assert_eq!(Vec::from_iter(updates.pools.values().map(|pool| pool.active.len())), [520]);
    }

    #[tokio::test]
    async fn many_namespaces_leave_memory_for_the_targets_of_another_job() {
        let jobs = jobs(&config("scrape_configs: [{job_name: a, kubernetes_sd_configs: [{role: pod}]}, {job_name: b}]"), &[]);
        let found = |job: &str, count| {
            let groups = PackedGroups::from_iter((0..count).map(|number| TargetGroup {
                labels: [("__meta_kubernetes_namespace", number.to_string().as_str())].into_iter().collect(),
                targets: vec![TargetGroup::target(format!("h:{number}"))],
                ..TargetGroup::default()
            }));
            ((job.to_owned(), 0), Arc::new(groups))
        };
        let (mut updates, many) = (new_updates(), found("a", 2000));
        updates.update(&jobs, &FoundGroups::from([many.clone()]), Duration::from_secs(600)).await;
        updates.update(&jobs, &FoundGroups::from([many, found("b", 100)]), Duration::from_secs(600)).await;
        assert_eq!((updates.pools["a"].skipped_count > 0, updates.pools["b"].skipped_count), (true, 0));
    }

    #[tokio::test]
    async fn discovered_labels_are_found_again() {
        let groups = "[{targets: [a, b1, c/]}, {targets: []}, {targets: [a, d, b2]}]";
        let rules = "[{source_labels: [__address__], regex: b.*, action: drop}]";
        let jobs = jobs(&config(&format!("scrape_configs: [{{job_name: a, static_configs: {groups}, relabel_configs: {rules}}}]")), &[]);
        let group = TargetGroup { targets: ["e", "b3"].map(TargetGroup::target).into(), ..TargetGroup::default() };
        let found = FoundGroups::from([(("a".to_owned(), 0), Arc::new(PackedGroups::from_iter([group])))]);
        let pool = &compute(&jobs, &found, &Pools::new()).await.0["a"];
        let active =
            pool.active_as_discovered().map(|(target, labels)| target.upgrade().expect("kept").url.clone() + labels.get("__address__"));
        assert_eq!(Vec::from_iter(active), ["http://a/metricsa", "http://d/metricsd", "http://e/metricse"]);
        assert_eq!(Vec::from_iter(pool.dropped().map(|labels| labels.get("__address__").to_owned())), ["b1", "b2", "b3"]);
    }

    #[tokio::test]
    async fn a_target_keeps_nothing_of_the_labels_that_relabelling_removes() {
        let jobs = jobs(&config("scrape_configs: [{job_name: a}]"), &[]);
        let found = |annotation: &str| {
            let labels = [("__meta_annotation", annotation)].into_iter().collect();
            let group = TargetGroup { labels, targets: vec![TargetGroup::target("h:1")], ..TargetGroup::default() };
            FoundGroups::from([(("a".to_owned(), 0), Arc::new(PackedGroups::from_iter([group])))])
        };
        let before = compute(&jobs, &found("old"), &Pools::new()).await.0;
        let after = compute(&jobs, &found("new"), &before).await.0;
        assert!(Arc::ptr_eq(&before["a"].active[0], &after["a"].active[0]));
        assert_eq!(after["a"].active_as_discovered().next().expect("a target").1.get("__meta_annotation"), "new");
    }
}
