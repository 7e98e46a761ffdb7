//! The scrape pools of all jobs, computed from the configuration and the discovered targets. Every node computes the same pools.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::labels::LabelSet;
use scraping::prometheus_config::Config;
use scraping::scrape_target::{Target, targets_of};
use scraping::target_group::TargetGroup;

use super::target_list::FoundGroups;
use crate::scrape::scrape_loop::request::Job;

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

/// Recomputes the pools whose inputs have changed, and returns their number too. Slow for thousands of targets.
pub fn compute(jobs: &[Arc<Job>], found: &FoundGroups, before: &Pools) -> (Pools, usize) {
    let mut computed = 0;
    let pools = jobs.iter().map(|job| {
        let name = &job.config.job_name;
        let of_job = found.range((name.clone(), 0)..=(name.clone(), u32::MAX));
        let found: Vec<_> = of_job.map(|((_, section), groups)| (*section, Arc::clone(groups))).collect();
        let is_same = |pool: &&Arc<Pool>| {
            let same_groups = |(one, other): (&(u32, Arc<_>), &(u32, Arc<_>))| one.0 == other.0 && Arc::ptr_eq(&one.1, &other.1);
            Arc::ptr_eq(&pool.job, job) && pool.found.len() == found.len() && pool.found.iter().zip(&found).all(same_groups)
        };
        let pool = before.get(name).filter(is_same).cloned().unwrap_or_else(|| {
            computed += 1;
            Arc::new(Pool::new(job, found, before.get(name).map(Arc::as_ref)))
        });
        (name.clone(), pool)
    });
    let pools = pools.collect();
    (pools, computed)
}

impl Pool {
    fn new(job: &Arc<Job>, found: Vec<(u32, Arc<Vec<TargetGroup>>)>, before: Option<&Pool>) -> Pool {
        let discovered = found.iter().flat_map(|(_, groups)| groups.iter());
        let targets = targets_of(&job.config, job.config.service_discovery.static_configs.iter().chain(discovered));
        if let Some((labels, failure)) = targets.failed.first() {
            let (job, failed, address) = (&job.config.job_name, targets.failed.len(), labels.get("__address__"));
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

    #[test]
    fn only_what_has_changed_is_computed_anew() {
        let text = "scrape_configs: [{job_name: a, static_configs: [{targets: ['h:1']}]}, {job_name: b}]";
        let found = |address: &str| Arc::new(vec![TargetGroup { targets: vec![TargetGroup::target(address)], ..TargetGroup::default() }]);
        let first = jobs(&config(text), &[]);
        let mut groups = FoundGroups::from([(("a".to_owned(), 0), found("h:2")), (("b".to_owned(), 1), found("h:3"))]);
        let (pools, computed) = compute(&first, &groups, &Pools::new());
        assert_eq!((computed, pools["a"].active.len(), pools["b"].active[0].url.as_str()), (2, 2, "http://h:3/metrics"));
        groups.insert(("b".to_owned(), 0), found("h:4"));
        let (next, computed) = compute(&first, &groups, &pools);
        assert_eq!((computed, next["b"].active.len()), (1, 2));
        assert!(Arc::ptr_eq(&next["b"].active[1], &pools["b"].active[0]), "the same target");
        let second = jobs(&config(&text.replace("job_name: b", "job_name: b, target_limit: 1")), &first);
        assert!(Arc::ptr_eq(&first[0], &second[0]) && !Arc::ptr_eq(&first[1], &second[1]));
        let (last, computed) = compute(&second, &groups, &next);
        assert!(computed == 1 && last["b"].exceeds_limit && !last["a"].exceeds_limit);
    }
}
