//! Metrics of scraping, under the names that Prometheus uses.

use std::collections::BTreeMap;
use std::time::Duration;

use scraping::duration;
use scraping::scrape_target::{Failure, Report};

use crate::self_metrics::{Counter, DurationHistogram, Page, label_pair};
use crate::system::mutex::Mutex;

/// How many scrape intervals get a histogram. Service discovery can give each target its own.
const INTERVALS_MAX: usize = 64;

/// Counters of one node.
#[derive(Default)]
pub struct ScrapeMetrics {
    /// Scrapes that were dropped for lack of memory, while being read or while waiting for a shard.
    pub scrapes_lost: Counter,
    /// Failed scrapes that were not written, because this node may have been the cause.
    pub failures_withheld: Counter,
    pub pools_computed: Counter,
    pub pools_computing: DurationHistogram,
    scrapes: Counter,
    scrapes_failed: Counter,
    over_sample_limit: Counter,
    over_body_limit: Counter,
    over_target_limit: Counter,
    duplicates: Counter,
    out_of_bounds: Counter,
    exemplars_refused: Counter,
    /// The actual time between scrapes, by configured interval.
    intervals: Mutex<BTreeMap<Duration, DurationHistogram>>,
    discoveries: Mutex<BTreeMap<&'static str, DiscoveryStats>>,
}

#[derive(Clone, Copy, Default)]
struct DiscoveryStats {
    updates: u64,
    failures: u64,
}

/// The current gauges of a job.
pub struct PoolStats {
    pub job: String,
    /// In the whole cluster.
    pub targets: usize,
    /// Before relabelling.
    pub discovered: usize,
    /// Those that this node scrapes.
    pub owned: usize,
    pub skipped: usize,
}

impl ScrapeMetrics {
    pub fn scraped(&self, report: &Report) {
        self.scrapes.add(1);
        self.duplicates.add(report.duplicates as u64);
        self.out_of_bounds.add(report.out_of_bounds as u64);
        self.exemplars_refused.add(report.exemplars_refused as u64);
        let Some(failure) = &report.failure else { return };
        self.scrapes_failed.add(1);
        match failure {
            Failure::SampleLimit { .. } => self.over_sample_limit.add(1),
            Failure::BodyTooLarge { .. } => self.over_body_limit.add(1),
            Failure::TargetLimit { .. } => self.over_target_limit.add(1),
            _ => {}
        }
    }

    pub fn began_after(&self, planned: Duration, actual: Duration) {
        let mut intervals = self.intervals.lock();
        if intervals.len() < INTERVALS_MAX || intervals.contains_key(&planned) {
            intervals.entry(planned).or_default().observe(actual);
        }
    }

    pub fn discovery_updated(&self, kind: &'static str) {
        self.discoveries.lock().entry(kind).or_default().updates += 1;
    }

    pub fn discovery_failed(&self, kind: &'static str) {
        self.discoveries.lock().entry(kind).or_default().failures += 1;
    }

    pub fn write(&self, page: &mut Page, pools: &[PoolStats], bytes_held: usize) {
        self.write_pools(page, pools);
        self.write_scrapes(page);
        page.gauge("tern_scrape_bytes_held", "Answers of targets, and samples of them that wait for a shard.", bytes_held as f64);
        let discoveries = self.discoveries.lock();
        let series = discoveries.iter().map(|(kind, stats)| (label_pair("name", kind), stats.updates as f64));
        page.family("prometheus_sd_updates_total", "counter", "Lists of targets that discovery brought and that were new.", series);
        let series = discoveries.iter().map(|(kind, stats)| (label_pair("mechanism", kind), stats.failures as f64));
        let help = "Attempts to find targets that failed; those known before stay.";
        page.family("prometheus_sd_refresh_failures_total", "counter", help, series);
    }

    fn write_pools(&self, page: &mut Page, pools: &[PoolStats]) {
        page.counter("prometheus_target_scrape_pools_total", "Jobs that were set up.", pools.len() as u64);
        type PoolGauge = (&'static str, &'static str, &'static str, fn(&PoolStats) -> usize);
        let stats: [PoolGauge; 4] = [
            ("prometheus_target_scrape_pool_targets", "scrape_job", "Targets of a job in the whole cluster.", |pool| pool.targets),
            ("prometheus_sd_discovered_targets", "config", "Targets of a job before relabelling.", |pool| pool.discovered),
            ("tern_scrape_own_targets", "scrape_job", "Targets that this node scrapes.", |pool| pool.owned),
            ("tern_scrape_skipped_targets", "scrape_job", "Targets for which this node has no memory.", |pool| pool.skipped),
        ];
        for (name, label, help, value_of) in stats {
            page.family(name, "gauge", help, pools.iter().map(|pool| (label_pair(label, &pool.job), value_of(pool) as f64)));
        }
        page.counter("prometheus_target_scrape_pool_sync_total", "Times that a job's targets were computed.", self.pools_computed.get());
        page.histogram("prometheus_target_sync_length_seconds", "Computing the targets of one job.", &self.pools_computing);
    }

    fn write_scrapes(&self, page: &mut Page) {
        let counters = [
            ("tern_scrapes_total", "Scrapes of this node.", &self.scrapes),
            ("tern_scrapes_failed_total", "Those that failed.", &self.scrapes_failed),
            ("tern_scrapes_lost_total", "Scrapes that were lost for want of memory (scraping.bytes_in_flight_max).", &self.scrapes_lost),
            (
                "tern_scrape_bad_news_withheld_total",
                "Failures that were not written, because this node itself was cut off from the cluster.",
                &self.failures_withheld,
            ),
            ("prometheus_target_scrapes_exceeded_sample_limit_total", "Scrapes beyond sample_limit.", &self.over_sample_limit),
            ("prometheus_target_scrapes_exceeded_body_size_limit_total", "Scrapes beyond body_size_limit.", &self.over_body_limit),
            (
                "prometheus_target_scrape_pool_exceeded_target_limit_total",
                "Scrapes left out, because their job has more targets than target_limit.",
                &self.over_target_limit,
            ),
            (
                "prometheus_target_scrapes_sample_duplicate_timestamp_total",
                "Samples left out, because their series had one at this time.",
                &self.duplicates,
            ),
            ("prometheus_target_scrapes_sample_out_of_bounds_total", "Samples left out for a time far ahead.", &self.out_of_bounds),
            ("prometheus_target_scrapes_sample_out_of_order_total", "Always 0: Tern stores such samples.", &Counter::default()),
            ("prometheus_target_scrapes_exemplar_out_of_order_total", "Exemplars left out.", &self.exemplars_refused),
        ];
        counters.into_iter().for_each(|(name, help, counter)| page.counter(name, help, counter.get()));
        let intervals = self.intervals.lock();
        let series = intervals.iter().map(|(planned, histogram)| (label_pair("interval", &duration::format(*planned)), histogram));
        page.family("prometheus_target_interval_length_seconds", "histogram", "Time between two scrapes of a target.", series);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_some_intervals_get_a_histogram() {
        let metrics = ScrapeMetrics::default();
        (1..1000).map(Duration::from_millis).for_each(|interval| metrics.began_after(interval, interval));
        assert_eq!(metrics.intervals.lock().len(), INTERVALS_MAX);
    }

    #[test]
    fn metrics_have_the_names_that_dashboards_know() {
        let metrics = ScrapeMetrics::default();
        let failure = Some(Failure::SampleLimit { samples: 3, limit: 2 });
        metrics.scraped(&Report { failure, duplicates: 4, ..Report::default() });
        metrics.began_after(Duration::from_secs(15), Duration::from_millis(15_003));
        metrics.discovery_failed("http");
        let mut page = Page::default();
        let pool = PoolStats { job: "a\"b".to_owned(), targets: 3, discovered: 4, owned: 1, skipped: 0 };
        metrics.write(&mut page, &[pool], 0);
        let text = page.into_text();
        for line in [
            "prometheus_target_scrape_pool_targets{scrape_job=\"a\\\"b\"} 3\n",
            "prometheus_target_scrapes_exceeded_sample_limit_total 1\n",
            "prometheus_target_scrapes_sample_duplicate_timestamp_total 4\n",
            "prometheus_target_interval_length_seconds_count{interval=\"15s\"} 1\n",
            "prometheus_sd_refresh_failures_total{mechanism=\"http\"} 1\n",
        ] {
            assert!(text.contains(line), "{line}{text}");
        }
    }
}
