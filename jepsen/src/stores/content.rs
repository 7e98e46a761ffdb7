//! Reads all raw samples of a store: from Prometheus by remote read, from VictoriaMetrics by its export API, which keeps duplicates.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::ensure;
use serde::Deserialize;

use super::server::Server;
use crate::client::Client;
use crate::history::{Sample, Store, StoreContent, StoredStream};
use crate::remote_read::{self, Match, Query};
use crate::workload::streams::{Stream, condense_samples, labels_of, value_of};

/// The year 2100: later than any sample.
const END_MS: i64 = 4_102_444_800_000;
/// VictoriaMetrics keeps about 12 decimal digits, and one exponent for all values of a block, so small values next to large ones become 0.
const ROUNDING_MAX: f64 = 1e-11;

/// Samples by label set.
type SeriesSet = BTreeMap<Vec<(String, String)>, Vec<Sample>>;

/// Reads one stream after the other, and then all series that belong to none.
pub async fn read(server: &Server, streams: &[Arc<Stream>]) -> anyhow::Result<StoreContent> {
    let mut content = StoreContent { store: server.store, restarts: server.restarts, streams: Vec::new(), unknown_series: Vec::new() };
    if server.store == Store::VictoriaMetrics {
        // Recent samples are not searchable before a flush.
        server.client().get("/internal/force_flush", &[]).await?;
    }
    let mut unknown = SeriesSet::new();
    for stream in streams {
        let mut found = select(server, Match::Equal, &stream.client.to_string()).await?;
        content.streams.push(take_stream(server.store, stream, &mut found)?);
        unknown.extend(found);
    }
    let clients: Vec<String> = streams.iter().map(|stream| stream.client.to_string()).collect();
    unknown.extend(select(server, Match::NotRegex, &clients.join("|")).await?);
    content.unknown_series = unknown.keys().map(|labels| format!("{labels:?}")).collect();
    Ok(content)
}

/// Removes the series of a stream from `found`.
fn take_stream(store: Store, stream: &Stream, found: &mut SeriesSet) -> anyhow::Result<StoredStream> {
    let client = stream.client;
    let mut stored = StoredStream { client, series_written: stream.series, series: Vec::new() };
    for index in 0..stream.series {
        let Some(mut samples) = found.remove(&labels_of(client, index)) else { continue };
        samples.sort_by_key(|sample| sample.0);
        let mut series = condense_samples(stream.start_ms, client, index, 0..u64::MAX, &samples)?;
        if store == Store::VictoriaMetrics {
            series.wrong.retain(|&(number, bits)| !is_rounded(f64::from_bits(bits), value_of(client, index, number)));
        }
        stored.series.push(series);
    }
    Ok(stored)
}

fn is_rounded(stored: f64, written: f64) -> bool {
    (stored - written).abs() <= ROUNDING_MAX * written.abs().max(1.0)
}

/// All series whose label `client` matches.
async fn select(server: &Server, kind: Match, value: &str) -> anyhow::Result<SeriesSet> {
    let matchers = vec![(Match::Regex, "__name__", ".+"), (kind, "client", value)];
    let query = Query { start_ms: 0, end_ms: END_MS, matchers };
    match server.store {
        Store::Prometheus => read_remote(&server.client(), query).await,
        Store::VictoriaMetrics => export(&server.client(), &query).await,
    }
}

async fn read_remote(client: &Client, query: Query<'_>) -> anyhow::Result<SeriesSet> {
    let headers = [("content-type", remote_read::CONTENT_TYPE), ("content-encoding", "snappy")];
    let answer = client.post("/api/v1/read", &headers, remote_read::encode_request(&[query], &[remote_read::SAMPLES])).await?;
    ensure!(answer.status == 200, "remote read: {}: {:.300}", answer.status, answer.text());
    Ok(remote_read::decode_samples(&answer.body)?.into_iter().flatten().map(|series| (series.labels, series.samples)).collect())
}

/// A series may take several lines.
#[derive(Deserialize)]
struct ExportLine {
    metric: BTreeMap<String, String>,
    timestamps: Vec<i64>,
    /// `None`: a stale marker.
    values: Vec<Option<f64>>,
}

async fn export(client: &Client, query: &Query<'_>) -> anyhow::Result<SeriesSet> {
    let matchers: Vec<String> = query.matchers.iter().map(|&(kind, name, value)| format!("{name}{}{value:?}", operator(kind))).collect();
    let (selector, end) = (format!("{{{}}}", matchers.join(",")), (query.end_ms / 1000).to_string());
    let answer = client.get("/api/v1/export", &[("match[]", &selector), ("end", &end)]).await?;
    ensure!(answer.status == 200, "export: {}: {:.300}", answer.status, answer.text());
    let mut found = SeriesSet::new();
    for line in serde_json::Deserializer::from_slice(&answer.body).into_iter() {
        let ExportLine { metric, timestamps, values } = line?;
        let values = values.into_iter().map(|value| value.unwrap_or(f64::NAN));
        found.entry(metric.into_iter().collect()).or_default().extend(timestamps.into_iter().zip(values));
    }
    Ok(found)
}

fn operator(kind: Match) -> &'static str {
    match kind {
        Match::Equal => "=",
        Match::NotEqual => "!=",
        Match::Regex => "=~",
        Match::NotRegex => "!~",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rounding_is_tolerated() {
        assert!(is_rounded(0.0, 1e-40) && is_rounded(1.234_567_890_123, 1.234_567_890_123_456));
        assert!(!is_rounded(9999.98, 9999.99) && !is_rounded(0.0, 1e-9) && !is_rounded(f64::NAN, 1.0));
    }
}
