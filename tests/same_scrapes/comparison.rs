//! Compares what both scrapers wrote, turn by turn.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use tern_jepsen::client::Client;
use tern_jepsen::remote_read::{self, Match, Query, SAMPLES, Series};

use super::kinds::INTERVAL_MS;
use super::server::{Requests, Scraper, Target};

const STALE_MARKER_BITS: u64 = 0x7ff0_0000_0000_0002;

/// A sample without its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    /// By its bits: every NaN counts.
    Value(u64),
    StaleMarker,
}

/// Of one series: by turn, or by time where the target gives it.
pub type Samples = BTreeMap<i64, Written>;
/// By name and labels.
pub type AllSeries = BTreeMap<Vec<(String, String)>, Samples>;

/// What a scraper has written of one target, and when it asked.
pub struct Record {
    pub series: AllSeries,
    pub requests: Requests,
}

/// One place where the two are not the same.
pub struct Difference<'a> {
    pub target: &'a str,
    pub labels: &'a [(String, String)],
    pub turn: i64,
    pub prometheus: Option<Written>,
    pub tern: Option<Written>,
    pub records: [&'a Record; 2],
}

impl Difference<'_> {
    pub fn name(&self) -> &str {
        name(self.labels)
    }

    /// Whether one of the scraper's own series has this value in a turn, as Tern wrote it.
    pub fn says(&self, turn: i64, own: &str, value: f64) -> bool {
        let mut of_name = self.records[1].series.iter().filter(|(labels, _)| name(labels) == own);
        of_name.any(|(_, samples)| samples.get(&turn) == Some(&Written::Value(value.to_bits())))
    }
}

pub fn name(labels: &[(String, String)]) -> &str {
    labels.iter().find(|(name, _)| name == "__name__").map_or("", |(_, value)| value)
}

/// Every sample of a server, stale markers too.
pub async fn read_all(client: &Client, start_ms: i64, end_ms: i64) -> anyhow::Result<Vec<Series>> {
    let query = Query { start_ms, end_ms, matchers: vec![(Match::NotEqual, "target", "")] };
    let headers = [("content-type", remote_read::CONTENT_TYPE), ("content-encoding", "snappy")];
    let answer = client.post("/api/v1/read", &headers, remote_read::encode_request(&[query], &[SAMPLES])).await?;
    ensure!(answer.status == 200, "remote read: {} {}", answer.status, answer.text());
    Ok(remote_read::decode_samples(&answer.body)?.remove(0))
}

/// The part of one target.
pub fn record(target: &Target, scraper: Scraper, all: &[Series]) -> anyhow::Result<Record> {
    let own = || all.iter().filter(|series| series.labels.iter().any(|(name, value)| name == "target" && *value == target.name));
    let up_samples = own().filter(|series| name(&series.labels) == "up").flat_map(|series| &series.samples);
    let requests = target.requests(scraper).unwrap_or_else(|| Requests::none(up_samples.map(|(time_ms, _)| *time_ms)));
    let mut series = AllSeries::new();
    for one in own() {
        ensure!(one.histograms.is_empty(), "{:?} is a native histogram", one.labels);
        let samples: &mut Samples = series.entry(one.labels.clone()).or_default();
        for (time_ms, value) in &one.samples {
            let written = match value.to_bits() {
                STALE_MARKER_BITS => Written::StaleMarker,
                // Nobody needs the same time for the same.
                _ if name(&one.labels) == "scrape_duration_seconds" => Written::Value(0),
                bits => Written::Value(bits),
            };
            let place = if has_own_times(&one.labels) { time_ms / INTERVAL_MS } else { requests.turn_of(*time_ms) };
            let before = samples.insert(place, written);
            ensure!(before.is_none(), "{scraper:?} has two samples of {:?} in turn {place}", one.labels);
        }
    }
    Ok(Record { series, requests })
}

/// Series that [`super::kinds`] exposes with times.
fn has_own_times(labels: &[(String, String)]) -> bool {
    name(labels).starts_with("timed") && labels.iter().any(|(name, value)| name == "job" && value == "timed")
}

/// Calls `differ` for every difference within some turns; answers how many samples are the same.
pub fn compare(target: &str, records: [&Record; 2], turns: std::ops::Range<i64>, mut differ: impl FnMut(&Difference)) -> usize {
    let [prometheus, tern] = records;
    let mut equal = 0;
    let (nothing, all): (Samples, BTreeSet<_>) = (Samples::new(), prometheus.series.keys().chain(tern.series.keys()).collect());
    for labels in all {
        let [old, new] = records.map(|record| record.series.get(labels).unwrap_or(&nothing));
        let places: BTreeSet<i64> = old.range(turns.clone()).chain(new.range(turns.clone())).map(|(place, _)| *place).collect();
        for turn in places {
            let (prometheus, tern) = (old.get(&turn).copied(), new.get(&turn).copied());
            if prometheus == tern {
                equal += 1;
            } else {
                differ(&Difference { target, labels, turn, prometheus, tern, records });
            }
        }
    }
    equal
}
