//! The scrape pools of all jobs, computed from the configuration and the discovered targets. Every node computes the same pools.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use model::labels::LabelSet;
use scraping::prometheus_config::Config;
use scraping::scrape_target::{Target, targets_of};
use scraping::target_group::TargetGroup;
use tokio::task::JoinSet;

use super::target_list::FoundGroups;
use crate::fairness::FairSemaphore;
use crate::scrape::discovery::{Provider, providers};
use crate::scrape::metrics::ScrapeMetrics;
use crate::scrape::scrape_loop::request::Job;
use crate::system::blocking::spawn_blocking;

/// The pause before a pool is computed again after a panic.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// A job and its targets.
pub struct Pool {
    pub job: Arc<Job>,
    /// The discovered groups, by the index of their section.
    found: Vec<(u32, Arc<Vec<TargetGroup>>)>,
    pub active: Vec<Arc<Target>>,
    /// Discovered labels of the targets that relabeling dropped, at most `keep_dropped_targets`.
    pub dropped: Vec<LabelSet>,
    pub dropped_count: usize,
    /// Targets with invalid labels or addresses.
    pub failed_count: usize,
    /// `target_limit` is exceeded, so no target is scraped.
    pub exceeds_limit: bool,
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
    /// Shared fairly among the kinds of discovery: many jobs may have the same slow source.
    threads: Arc<FairSemaphore<Option<&'static str>>>,
    metrics: Arc<ScrapeMetrics>,
}

impl PoolUpdates {
    pub fn new(metrics: Arc<ScrapeMetrics>) -> PoolUpdates {
        PoolUpdates {
            pools: Pools::new(),
            tasks: JoinSet::new(),
            running: BTreeSet::new(),
            threads: FairSemaphore::new(1, usize::MAX),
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
                Arc::ptr_eq(&pool.job, job) && pool.found.len() == found.len() && pool.found.iter().zip(&found).all(same_groups)
            };
            let before = self.pools.get(&name).cloned();
            if before.as_ref().is_some_and(is_same) || !self.running.insert(name.clone()) {
                continue;
            }
            started.insert(name.clone());
            let kind = providers(&job.config.service_discovery).first().map(Provider::kind);
            let (job, threads, metrics) = (Arc::clone(job), Arc::clone(&self.threads), Arc::clone(&self.metrics));
            self.tasks.spawn(async move {
                let (permit, begin) = (threads.acquire(kind).await, Instant::now());
                let pool = spawn_blocking(move || Pool::new(&job, found, before.as_deref())).await.ok();
                metrics.pools_computing.observe_since(begin);
                drop(permit);
                if pool.is_none() {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                (name, pool)
            });
        }
        started
    }
}

impl Pool {
    fn new(job: &Arc<Job>, found: Vec<(u32, Arc<Vec<TargetGroup>>)>, before: Option<&Pool>) -> Pool {
        let discovered = found.iter().flat_map(|(_, groups)| groups.iter());
        let targets = targets_of(&job.config, job.config.service_discovery.static_configs.iter().chain(discovered));
        if let Some((labels, failure)) = targets.failed.first() {
            let (job, failed, address) = (&job.config.job_name, targets.failed.len(), format!("{:.200}", labels.get("__address__")));
            tracing::warn!(job, failed, address, %failure, "some targets are invalid and are not scraped; the first is shown");
        }
        let exceeds_limit = targets.exceed_limit(&job.config);
        let known: BTreeMap<u64, &Arc<Target>> =
            before.map(|pool| pool.active.iter().map(|target| (target.hash, target)).collect()).unwrap_or_default();
        let shared = |target: Target| match known.get(&target.hash) {
            Some(known) if ***known == target => Arc::clone(known),
            _ => Arc::new(target),
        };
        Pool {
            job: Arc::clone(job),
            found,
            active: targets.active.into_iter().map(shared).collect(),
            dropped: targets.dropped,
            dropped_count: targets.dropped_count,
            failed_count: targets.failed.len(),
            exceeds_limit,
        }
    }

    /// Targets before relabelling.
    pub fn discovered_count(&self) -> usize {
        self.active.len() + self.dropped_count + self.failed_count
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use scraping::prometheus_config::Disk;

    use super::*;

    fn config(text: &str) -> Config {
        Config::parse(Path::new("p.yml"), text, &Disk).expect("valid")
    }

    async fn compute(jobs: &[Arc<Job>], found: &FoundGroups, before: &Pools) -> (Pools, usize) {
        let mut updates = PoolUpdates { pools: before.clone(), ..PoolUpdates::new(Arc::default()) };
        let computed = updates.update(jobs, found, Duration::from_secs(600)).await;
        (updates.pools, computed)
    }

    #[tokio::test]
    async fn a_slow_job_delays_no_other_and_ends_with_its_newest_targets() {
        let jobs = jobs(&config("scrape_configs: [{job_name: a, http_sd_configs: [{url: 'http://h'}]}, {job_name: b}]"), &[]);
        let mut updates = PoolUpdates::new(Arc::default());
        let slow = updates.threads.acquire(Some("http")).await;
        updates.update(&jobs, &FoundGroups::new(), Duration::ZERO).await;
        if updates.pools.is_empty() {
            updates.next_done().await;
        }
        let group = TargetGroup { targets: vec![TargetGroup::target("h:1")], ..TargetGroup::default() };
        let newer = FoundGroups::from([(("a".to_owned(), 0), Arc::new(vec![group]))]);
        updates.update(&jobs, &newer, Duration::from_secs(600)).await;
        assert_eq!(Vec::from_iter(updates.pools.keys()), ["b"]);
        drop(slow);
        updates.next_done().await;
        updates.update(&jobs[..1], &newer, Duration::from_secs(600)).await;
        assert_eq!((updates.pools.len(), updates.pools["a"].active.len()), (1, 1));
    }

    #[tokio::test]
    async fn only_what_has_changed_is_computed_anew() {
        let text = "scrape_configs: [{job_name: a, static_configs: [{targets: ['h:1']}]}, {job_name: b}]";
        let found = |address: &str| Arc::new(vec![TargetGroup { targets: vec![TargetGroup::target(address)], ..TargetGroup::default() }]);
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
}
