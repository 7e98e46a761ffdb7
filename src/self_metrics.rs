//! This node's own metrics, exposed at `/metrics` in Prometheus' text format.
//!
//! Counters on hot paths are plain atomics reached without a lookup; only HTTP's (route, code) pairs sit behind a lock.
//! Values that other parts already keep (Raft positions, storage sizes) are read when the page is asked for and
//! written by [`Page`] directly.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::RwLock;

/// A number that only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A count of operations in progress; decremented when the guard is dropped.
#[derive(Debug, Default)]
pub struct Gauge(AtomicI64);

impl Gauge {
    pub fn enter(&self) -> GaugeGuard<'_> {
        self.0.fetch_add(1, Ordering::Relaxed);
        GaugeGuard(self)
    }

    pub fn get(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }
}

pub struct GaugeGuard<'a>(&'a Gauge);

impl Drop for GaugeGuard<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Upper bounds in seconds, from a cached lookup to the longest allowed query.
const DURATION_BOUNDS: [f64; 16] = [0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0, 120.0];

/// A classic histogram of durations.
#[derive(Debug, Default)]
pub struct DurationHistogram {
    /// Not cumulative; the last one is above every bound.
    buckets: [AtomicU64; DURATION_BOUNDS.len() + 1],
    sum_microseconds: AtomicU64,
}

impl DurationHistogram {
    pub fn observe(&self, duration: Duration) {
        let seconds = duration.as_secs_f64();
        let bucket = DURATION_BOUNDS.partition_point(|&bound| bound < seconds);
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_microseconds.fetch_add(duration.as_micros() as u64, Ordering::Relaxed);
    }

    pub fn observe_since(&self, start: Instant) {
        self.observe(start.elapsed());
    }
}

/// A counter and a histogram for each pair of label values.
#[derive(Debug, Default)]
pub struct HttpFamily {
    series: RwLock<BTreeMap<(String, u16), Arc<DurationHistogram>>>,
}

impl HttpFamily {
    /// `route` must come from the router's table, never from a request's text, so that the number of series is bounded.
    pub fn observe(&self, route: &str, code: u16, duration: Duration) {
        // A lookup in a BTreeMap of tuples needs an owned key; one small allocation per request is acceptable.
        let key = (route.to_string(), code);
        if let Some(histogram) = self.series.read().get(&key) {
            return histogram.observe(duration);
        }
        self.series.write().entry(key).or_default().observe(duration);
    }
}

/// Everything counted, by the part that counts it.
#[derive(Debug, Default)]
pub struct SelfMetrics {
    pub http: HttpFamily,
    pub http_in_flight: Gauge,
    pub ingest: IngestMetrics,
    pub query: QueryMetrics,
}

#[derive(Debug, Default)]
pub struct IngestMetrics {
    pub in_flight: Gauge,
    pub requests: Counter,
    pub samples_accepted: Counter,
    pub samples_duplicate: Counter,
    pub samples_conflicting: Counter,
    pub samples_out_of_bounds: Counter,
    pub samples_over_limit: Counter,
    pub samples_invalid: Counter,
    pub samples_aborted: Counter,
    pub samples_downsampled: Counter,
    pub series_created: Counter,
    pub requests_unavailable: Counter,
    pub series_cache_hits: Counter,
    pub series_cache_misses: Counter,
    pub unknown_series_retries: Counter,
    pub batch_bytes: Counter,
    /// Decompress and decode.
    pub parse: DurationHistogram,
    /// Series ids, batches.
    pub route: DurationHistogram,
    /// Until every shard has answered.
    pub commit: DurationHistogram,
}

#[derive(Debug, Default)]
pub struct QueryMetrics {
    pub in_flight: Gauge,
    pub queries: Counter,
    pub failed: Counter,
    pub canceled: Counter,
    pub cache_hits: Counter,
    pub slow: Counter,
    pub samples_read: Counter,
    pub waiting: DurationHistogram,
    pub barrier: DurationHistogram,
    pub select: DurationHistogram,
    pub evaluate: DurationHistogram,
}

/// A page of metrics, as text of the exposition format or as a list of families.
#[derive(Default)]
pub struct Page {
    families: Vec<Family>,
}

/// Samples of one name (of a histogram: the names that belong to it).
pub struct Family {
    pub name: String,
    /// `counter`, `gauge` or `histogram`.
    pub kind: &'static str,
    pub help: &'static str,
    pub series: Vec<Metric>,
}

/// The value for one label set: a number, or a histogram.
pub struct Metric {
    /// The label pairs without braces; values are escaped.
    pub labels: Arc<str>,
    pub value: MetricValue,
}

pub enum MetricValue {
    Number(f64),
    Histogram {
        /// Upper bound (the last is infinite) and cumulative count.
        buckets: Vec<(f64, u64)>,
        sum: f64,
    },
}

impl From<f64> for MetricValue {
    fn from(value: f64) -> MetricValue {
        MetricValue::Number(value)
    }
}

impl From<&DurationHistogram> for MetricValue {
    fn from(histogram: &DurationHistogram) -> MetricValue {
        let mut cumulative = 0;
        let bounds = DURATION_BOUNDS.into_iter().chain([f64::INFINITY]);
        let buckets = bounds.zip(&histogram.buckets).map(|(bound, bucket)| {
            cumulative += bucket.load(Ordering::Relaxed);
            (bound, cumulative)
        });
        MetricValue::Histogram { buckets: buckets.collect(), sum: histogram.sum_microseconds.load(Ordering::Relaxed) as f64 / 1e6 }
    }
}

impl Page {
    /// Adds a family. Each series is its label pairs without braces, already escaped ([`label_pair`]), and its value.
    pub fn family<L: Into<Arc<str>>, V: Into<MetricValue>>(
        &mut self,
        name: &str,
        kind: &'static str,
        help: &'static str,
        series: impl IntoIterator<Item = (L, V)>,
    ) {
        let series = series.into_iter().map(|(labels, value)| Metric { labels: labels.into(), value: value.into() }).collect();
        self.families.push(Family { name: name.to_string(), kind, help, series });
    }

    pub fn counter(&mut self, name: &str, help: &'static str, value: u64) {
        self.family(name, "counter", help, [("", value as f64)]);
    }

    pub fn gauge(&mut self, name: &str, help: &'static str, value: f64) {
        self.family(name, "gauge", help, [("", value)]);
    }

    pub fn histogram(&mut self, name: &str, help: &'static str, histogram: &DurationHistogram) {
        self.family(name, "histogram", help, [("", histogram)]);
    }

    pub fn into_families(self) -> Vec<Family> {
        self.families
    }

    /// Writes the text format, which repeats the labels in every line of a histogram.
    pub fn write_text(&self, out: &mut dyn Write) -> io::Result<()> {
        self.families.iter().try_for_each(|Family { name, kind, help, series }| {
            writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}")?;
            series.iter().try_for_each(|metric| metric.write_text(name, out))
        })
    }

    #[cfg(test)]
    pub fn into_text(self) -> String {
        let mut text = Vec::new();
        assert!(self.write_text(&mut text).is_ok());
        String::from_utf8_lossy(&text).into_owned()
    }
}

impl Metric {
    fn write_text(&self, name: &str, out: &mut dyn Write) -> io::Result<()> {
        let labels = &self.labels;
        match &self.value {
            MetricValue::Number(value) => write_line(out, name, labels, *value),
            MetricValue::Histogram { buckets, sum } => {
                let comma = if labels.is_empty() { "" } else { "," };
                for (bound, cumulative) in buckets {
                    let bound = formats::number::value_text(*bound);
                    write_line(out, &format!("{name}_bucket"), &format!("{labels}{comma}le=\"{bound}\""), *cumulative as f64)?;
                }
                write_line(out, &format!("{name}_sum"), labels, *sum)?;
                let count = buckets.last().map_or(0, |(_, cumulative)| *cumulative);
                write_line(out, &format!("{name}_count"), labels, count as f64)
            }
        }
    }
}

/// `name="value"`, escaped as the text format requires.
pub fn label_pair(name: &str, value: &str) -> String {
    format!("{name}=\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}

fn write_line(out: &mut dyn Write, name: &str, labels: &str, value: f64) -> io::Result<()> {
    let value = formats::number::value_text(value);
    if labels.is_empty() { writeln!(out, "{name} {value}") } else { writeln!(out, "{name}{{{labels}}} {value}") }
}

impl SelfMetrics {
    pub fn write(&self, page: &mut Page) {
        self.write_http(page);
        self.ingest.write(page);
        self.query.write(page);
    }

    fn write_http(&self, page: &mut Page) {
        page.gauge("tern_http_requests_in_flight", "HTTP requests being answered.", self.http_in_flight.get() as f64);
        let all = self.http.series.read();
        let series = all.iter().map(|((route, code), histogram)| (format!("route=\"{route}\",code=\"{code}\""), &**histogram));
        page.family("tern_http_request_duration_seconds", "histogram", "HTTP requests by route and status code.", series);
    }
}

impl IngestMetrics {
    fn write(&self, page: &mut Page) {
        page.gauge("tern_ingest_requests_in_flight", "Write requests under way.", self.in_flight.get() as f64);
        page.counter("tern_ingest_requests_total", "Write requests received.", self.requests.get());
        let outcomes = [
            ("accepted", &self.samples_accepted),
            ("duplicate", &self.samples_duplicate),
            ("conflicting", &self.samples_conflicting),
            ("out_of_bounds", &self.samples_out_of_bounds),
            ("over_limit", &self.samples_over_limit),
            ("invalid", &self.samples_invalid),
            ("aborted", &self.samples_aborted),
        ];
        let series = outcomes.map(|(outcome, counter)| (label_pair("outcome", outcome), counter.get() as f64));
        page.family("tern_ingest_samples_total", "counter", "Samples by what became of them.", series);
        let help = "Samples that came to an hour of which their series had an aggregate already, which stays as it is.";
        page.counter("tern_ingest_samples_already_downsampled_total", help, self.samples_downsampled.get());
        page.counter("tern_ingest_series_created_total", "Series first seen in writes through this node.", self.series_created.get());
        page.counter("tern_ingest_unavailable_total", "Write requests answered 503.", self.requests_unavailable.get());
        page.counter("tern_ingest_series_cache_hits_total", "Series found by their raw labels.", self.series_cache_hits.get());
        page.counter(
            "tern_ingest_series_cache_misses_total",
            "Series whose labels had to be sorted and hashed.",
            self.series_cache_misses.get(),
        );
        page.counter("tern_ingest_unknown_series_retries_total", "Batches sent again with labels.", self.unknown_series_retries.get());
        page.counter("tern_ingest_batch_bytes_total", "Bytes of encoded batches.", self.batch_bytes.get());
        page.histogram("tern_ingest_parse_seconds", "Decompressing and decoding one write.", &self.parse);
        page.histogram("tern_ingest_route_seconds", "Finding series ids and encoding batches of one write.", &self.route);
        page.histogram("tern_ingest_commit_seconds", "Waiting for the shards' answers to one write.", &self.commit);
    }
}

impl QueryMetrics {
    fn write(&self, page: &mut Page) {
        page.gauge("tern_query_in_flight", "Queries under way.", self.in_flight.get() as f64);
        page.counter("tern_query_total", "Queries received.", self.queries.get());
        page.counter("tern_query_failed_total", "Queries that ended with an error.", self.failed.get());
        page.counter(
            "tern_query_remembered_total",
            "Range queries of which some steps came from the results cache.",
            self.cache_hits.get(),
        );
        page.counter("tern_query_canceled_total", "Queries whose client went away.", self.canceled.get());
        page.counter("tern_query_slow_total", "Queries slower than query.slow_log.", self.slow.get());
        page.counter("tern_query_samples_read_total", "Samples read from shards for queries.", self.samples_read.get());
        page.histogram("tern_query_waiting_seconds", "Waiting for a place among query.concurrency.", &self.waiting);
        page.histogram("tern_query_barrier_seconds", "Read barrier of strong queries.", &self.barrier);
        page.histogram("tern_query_select_seconds", "Selecting series of one selector.", &self.select);
        page.histogram("tern_query_evaluate_seconds", "Evaluation, reading samples included.", &self.evaluate);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histogram_buckets_are_cumulative_on_the_page() {
        let histogram = DurationHistogram::default();
        histogram.observe(Duration::from_micros(400));
        histogram.observe(Duration::from_millis(3));
        histogram.observe(Duration::from_secs(500));
        let mut page = Page::default();
        page.histogram("x_seconds", "Help.", &histogram);
        let text = page.into_text();
        assert!(text.contains("x_seconds_bucket{le=\"0.0005\"} 1\n"), "{text}");
        assert!(text.contains("x_seconds_bucket{le=\"0.005\"} 2\n"), "{text}");
        assert!(text.contains("x_seconds_bucket{le=\"+Inf\"} 3\n"), "{text}");
        assert!(text.contains("x_seconds_count 3\n"), "{text}");
    }

    #[test]
    fn a_label_stays_on_its_line() {
        assert_eq!(label_pair("a", "b\\\"\n"), r#"a="b\\\"\n""#);
    }

    #[test]
    fn http_series_carry_route_and_code() {
        let metrics = SelfMetrics::default();
        metrics.http.observe("/api/v1/query", 200, Duration::from_millis(1));
        let mut page = Page::default();
        metrics.write(&mut page);
        assert!(page.into_text().contains("_count{route=\"/api/v1/query\",code=\"200\"} 1\n"));
    }

    #[test]
    fn a_gauge_counts_what_is_under_way() {
        let gauge = Gauge::default();
        let guard = gauge.enter();
        assert_eq!(gauge.get(), 1);
        drop(guard);
        assert_eq!(gauge.get(), 0);
    }
}
