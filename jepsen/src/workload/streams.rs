//! Samples by the million: every client writes the same numbered samples to all its series, so that each batch touches all shards.
//!
//! Some batches are abandoned while their outcome is unknown, some are sent again although they were acknowledged, some come after their
//! successors. Readers ask for the newest range, for old ones, and for counts. [`crate::checker::streams`] checks the history.
//!
//! Where samples expire within a run, each client writes samples of one age: from a minute old to so old that
//! they expire in a minute and a half.

use std::borrow::Cow;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::ensure;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::field::{Chooser, Field};
use super::values;
use crate::client::{Answer, Client, RemoteWriteVersion, outcome_of};
use crate::history::{Action, Lifetime, Outcome, Sample, StreamSeries};
use crate::remote_write::{TimeSeries, encode_v1, encode_v2};

pub const METRIC: &str = "jepsen_stream";
/// Distance between samples of a series.
pub const STEP_MS: i64 = 10;
/// Series of each client: enough to touch every shard.
const SERIES: u32 = 16;
/// Numbers in a batch, at most: with all series about 500 samples.
const NUMBERS_MAX: u64 = 31;
/// Numbers that a reader asks for.
const RECENT: u64 = 300;
/// Numbers in one request of the final read: about 80 000 samples.
const FINAL_CHUNK: u64 = 5_000;
const READ_PAUSE: Duration = Duration::from_millis(250);
const FINAL_READ_LIMIT: Duration = Duration::from_secs(120);
/// Of a hundred batches: sent again after their acknowledgement, sent after their successor, given up while unknown.
const PERCENT_AGAIN: u32 = 4;
const PERCENT_LATE: u32 = 4;
const PERCENT_GIVEN_UP: u32 = 25;

/// Where samples expire: how long those of each client still have to live when they are written, in seconds.
const LEFT_SECONDS: [i64; 4] = [90, 480, 1800, 3540];
/// Series of each client there: so few that some shards are left alone.
const AGED_SERIES: u32 = 3;
/// Numbers per second there: a little slower than real time.
const AGED_SPEED: f64 = 90.0;
/// Of a hundred batches there: samples that are older than retention, which must be rejected.
const PERCENT_OVERDUE: u32 = 3;

/// The load.
pub struct Streams {
    pub field: Arc<Field>,
    /// Every stream that was begun.
    all: Mutex<Vec<Arc<Stream>>>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

/// What one client writes.
pub struct Stream {
    field: Arc<Field>,
    pub client: u32,
    pub series: u32,
    pub start_ms: i64,
    /// When samples expire, if they do within a run.
    lifetime: Option<Lifetime>,
    /// How old they are then when they are written.
    age_ms: AtomicI64,
    /// Numbers below this have been attempted.
    frontier: AtomicU64,
}

impl Streams {
    /// Starts `clients` writers and as many readers; all writers together aim at `rate` samples per second. Where samples expire, there is
    /// one writer for each age, and the rate has an upper limit.
    pub fn start(field: &Arc<Field>, clients: u32, rate: f64, seed: u64) -> Arc<Streams> {
        let streams = Arc::new(Streams { field: field.clone(), all: Mutex::default(), tasks: Mutex::default() });
        let (clients, rate) = match field.retention_ms() {
            Some(_) => (LEFT_SECONDS.len() as u32, (AGED_SPEED * f64::from(AGED_SERIES)).min(rate / LEFT_SECONDS.len() as f64)),
            None => (clients, rate / f64::from(clients)),
        };
        for client in 0..clients {
            let series = if field.retention_ms().is_some() { AGED_SERIES } else { SERIES };
            let stream = streams.begin(client, series, LEFT_SECONDS[client as usize % LEFT_SECONDS.len()]);
            let dice = |salt: u64| StdRng::seed_from_u64(seed ^ salt << 32 ^ u64::from(client));
            streams.add_task(tokio::spawn(write_until_stopped(stream.clone(), rate, dice(1))));
            streams.add_task(tokio::spawn(read_until_stopped(stream, dice(2))));
        }
        streams
    }

    /// Begins a stream. Where samples expire, its first one has `left_seconds` to live.
    pub fn begin(&self, client: u32, series: u32, left_seconds: i64) -> Arc<Stream> {
        let field = self.field.clone();
        let age_ms = field.retention_ms().map(|retention_ms| retention_ms - left_seconds * 1000);
        let start_ms = age_ms.map_or(field.start_ms(), |age_ms| (field.wall_ms() - age_ms) / 1000 * 1000);
        let lifetime = field.lifetime(start_ms, STEP_MS);
        if let Some(lifetime) = lifetime {
            field.record(u64::from(client), 0, field.now_ns(), Action::StreamLifetime { client, lifetime });
        }
        let stream = Arc::new(Stream {
            field,
            client,
            series,
            start_ms,
            lifetime,
            age_ms: AtomicI64::new(age_ms.unwrap_or(0)),
            frontier: AtomicU64::new(0),
        });
        lock(&self.all).push(stream.clone());
        stream
    }

    /// Every stream that was begun.
    pub fn all(&self) -> Vec<Arc<Stream>> {
        lock(&self.all).clone()
    }

    pub fn add_task(&self, task: JoinHandle<()>) {
        lock(&self.tasks).push(task);
    }

    /// Waits until all clients have noticed that the field was stopped.
    pub async fn ended(&self) {
        let tasks = std::mem::take(&mut *lock(&self.tasks));
        for task in tasks {
            let _ = task.await;
        }
    }

    /// Reads everything from every node.
    pub async fn read_everything(&self) -> anyhow::Result<()> {
        let all = self.all();
        for (node, target) in self.field.targets() {
            for stream in &all {
                let end = stream.frontier();
                for first in (0..end).step_by(FINAL_CHUNK as usize) {
                    let what = format!("node {node} to return all samples of client {}", stream.client);
                    let count = FINAL_CHUNK.min(end - first);
                    self.field.insist(&what, FINAL_READ_LIMIT, || stream.read(node, &target, first, count)).await?;
                }
            }
        }
        Ok(())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn timestamp_of(start_ms: i64, number: u64) -> i64 {
    start_ms + number as i64 * STEP_MS
}

/// The only value that is ever written for a series and number.
pub fn value_of(client: u32, index: u32, number: u64) -> f64 {
    values::value_of(index as usize, u64::from(client) << 40 ^ u64::from(index) << 56, number)
}

/// A batch: numbers `first..first + count` of all series.
#[derive(Clone, Copy)]
pub struct Batch {
    pub first: u64,
    pub count: u64,
}

async fn write_until_stopped(stream: Arc<Stream>, rate: f64, mut dice: StdRng) {
    let mut chooser = Chooser::default();
    let mut late = None;
    let mut due = Instant::now();
    while !stream.field.is_stopped() {
        if dice.random_range(0..100) < PERCENT_OVERDUE {
            stream.write_overdue(&mut chooser, &mut dice).await;
        }
        let batch = stream.next_batch(dice.random_range(1..=NUMBERS_MAX));
        if late.is_none() && dice.random_range(0..100) < PERCENT_LATE {
            late = Some(batch);
            continue;
        }
        let mut samples = 0;
        for batch in [Some(batch), late.take()].into_iter().flatten() {
            let shards = stream.write(batch, &mut chooser, &mut dice).await;
            stream.field.occupy(&shards);
            samples += batch.count * u64::from(stream.series);
        }
        due = due.max(Instant::now() - Duration::from_secs(1)) + Duration::from_secs_f64(samples as f64 / rate);
        stream.field.pause(due.saturating_duration_since(Instant::now())).await;
    }
}

impl Stream {
    fn frontier(&self) -> u64 {
        self.frontier.load(Ordering::Relaxed)
    }

    /// From now on samples have `left_seconds` to live when they are written.
    pub fn set_left(&self, left_seconds: i64) {
        let retention_ms = self.lifetime.map_or(0, |lifetime| lifetime.retention_ms);
        self.age_ms.store(retention_ms - left_seconds * 1000, Ordering::Relaxed);
    }

    /// The next numbers. Where samples expire, they keep up with the time.
    pub fn next_batch(&self, count: u64) -> Batch {
        let age_ms = self.age_ms.load(Ordering::Relaxed);
        let floor = self.lifetime.map_or(0, |lifetime| lifetime.number_at(self.field.now_ns(), age_ms));
        let first = self.frontier().max(floor);
        self.frontier.store(first + count, Ordering::Relaxed);
        Batch { first, count }
    }

    /// Whether a part of the batch is older than retention, or will be in a moment: the cluster may reject it.
    fn is_outdated(&self, batch: Batch) -> bool {
        self.lifetime.is_some_and(|lifetime| batch.first < lifetime.number_at(self.field.now_ns(), lifetime.retention_ms - 1000))
    }

    /// Tries to write what must be rejected.
    async fn write_overdue(&self, chooser: &mut Chooser, dice: &mut StdRng) {
        let gone_below = self.lifetime.map_or(0, |lifetime| lifetime.gone_below(self.field.now_ns())).min(self.frontier());
        if gone_below <= NUMBERS_MAX {
            return;
        }
        let Some((node, target)) = chooser.choose(&self.field, dice) else { return };
        let batch = Batch { first: dice.random_range(0..gone_below - NUMBERS_MAX), count: NUMBERS_MAX };
        self.try_write(node, &target, batch, dice.random_range(0..3)).await;
    }

    /// Sends until it is acknowledged, as real senders do (each attempt is an operation of its own), or given up. Returns the shards that
    /// took it.
    pub async fn write(&self, batch: Batch, chooser: &mut Chooser, dice: &mut StdRng) -> Vec<u64> {
        let mut copies = if dice.random_range(0..100) < PERCENT_AGAIN { 2 } else { 1 };
        let form = dice.random_range(0..3);
        let mut named = Vec::new();
        while copies > 0 && !self.field.is_stopped() && !self.is_outdated(batch) {
            let Some((node, target)) = chooser.choose(&self.field, dice) else { break };
            let (outcome, shards) = self.try_write(node, &target, batch, form).await;
            chooser.learn(node, outcome);
            match outcome {
                Outcome::Ok => {
                    copies -= 1;
                    named = shards;
                }
                Outcome::Info if dice.random_range(0..100) < PERCENT_GIVEN_UP => break,
                Outcome::Info | Outcome::Fail => self.field.pause(Duration::from_millis(100)).await,
            }
        }
        named
    }

    async fn try_write(&self, node: u64, target: &Client, batch: Batch, form: u32) -> (Outcome, Vec<u64>) {
        let (client, Batch { first, count }) = (self.client, batch);
        let invoke_ns = self.field.now_ns();
        let result = self.send(target, batch, form).await;
        let outcome = outcome_of(&result);
        self.field.record(u64::from(client), node, invoke_ns, Action::StreamWrite { outcome, client, first, count });
        let (Outcome::Ok, Ok(answer)) = (outcome, &result) else { return (outcome, Vec::new()) };
        self.field.count_acknowledged(count * u64::from(self.series));
        (outcome, self.field.name_entries(answer))
    }

    async fn send(&self, target: &Client, batch: Batch, form: u32) -> Result<Answer, reqwest::Error> {
        let (client, numbers) = (self.client, batch.first..batch.first + batch.count);
        let samples: Vec<Vec<Sample>> = (0..self.series)
            .map(|index| numbers.clone().map(|number| (timestamp_of(self.start_ms, number), value_of(client, index, number))).collect())
            .collect();
        if form == 2 {
            return target.post("/ingest/metrics", &[("content-type", "application/json")], native_body(client, &samples)).await;
        }
        let labels: Vec<Vec<(String, String)>> = (0..self.series).map(|index| labels_of(client, index)).collect();
        let series = labels.iter().zip(&samples).map(|(labels, samples)| TimeSeries { labels, samples });
        let (version, body) = match form {
            0 => (RemoteWriteVersion::V1, encode_v1(series)),
            _ => (RemoteWriteVersion::V2, encode_v2(series)),
        };
        target.remote_write(version, body).await
    }
}

/// The labels of a series, sorted by name.
pub fn labels_of(client: u32, index: u32) -> Vec<(String, String)> {
    let pairs = [("__name__", METRIC.to_owned()), ("client", client.to_string()), ("index", index.to_string())];
    pairs.map(|(name, value)| (name.to_owned(), value)).to_vec()
}

fn native_body(client: u32, samples: &[Vec<Sample>]) -> String {
    let mut elements = Vec::new();
    for (index, samples) in samples.iter().enumerate() {
        let labels = json!({"client": client.to_string(), "index": index.to_string()});
        elements.extend(
            samples.iter().map(|(timestamp, value)| json!({"name": METRIC, "labels": labels, "timestamp": timestamp, "value": value})),
        );
    }
    Value::Array(elements).to_string()
}

async fn read_until_stopped(stream: Arc<Stream>, mut dice: StdRng) {
    let mut chooser = Chooser::default();
    while !stream.field.is_stopped() {
        stream.field.throttle(READ_PAUSE).await;
        stream.read_somewhere(&mut chooser, &mut dice).await;
    }
}

impl Stream {
    /// Asks any node for the newest range, an older one, or a count.
    pub async fn read_somewhere(&self, chooser: &mut Chooser, dice: &mut StdRng) {
        let Some((node, target)) = chooser.choose(&self.field, dice) else { return };
        let frontier = self.frontier();
        if frontier == 0 {
            return;
        }
        let recent = frontier.saturating_sub(RECENT);
        let first = if dice.random_range(0..4) == 0 { dice.random_range(0..frontier) } else { recent };
        // A read that fails proves nothing; the final reads must succeed.
        let result = match dice.random_range(0..3) {
            0 => self.count(node, &target, first, frontier - first).await,
            _ => self.read(node, &target, first, RECENT.min(frontier - first)).await,
        };
        chooser.learn(node, if result.is_ok() { Outcome::Ok } else { Outcome::Info });
    }

    async fn read(&self, node: u64, target: &Client, first: u64, count: u64) -> anyhow::Result<()> {
        let (client, invoke_ns) = (self.client, self.field.now_ns());
        let time = (timestamp_of(self.start_ms, first + count - 1) as f64 / 1000.0).to_string();
        let answer = target.get("/api/v1/query", &[("query", &selection(client, count)), ("time", &time)]).await?;
        ensure!(answer.status == 200, "status {}: {:.300}", answer.status, answer.text());
        let envelope: Envelope = serde_json::from_slice(&answer.body)?;
        let mut series = Vec::with_capacity(envelope.data.result.len());
        for one in envelope.data.result {
            series.push(condense(self.start_ms, client, one.metric.index.parse()?, first..first + count, &one.values)?);
        }
        self.field.record(1000 + u64::from(client), node, invoke_ns, Action::StreamRead { client, first, count, series });
        Ok(())
    }

    async fn count(&self, node: u64, target: &Client, first: u64, count: u64) -> anyhow::Result<()> {
        let (client, invoke_ns) = (self.client, self.field.now_ns());
        let query = format!("sum(count_over_time({}))", selection(client, count));
        let time = timestamp_of(self.start_ms, first + count - 1) as f64 / 1000.0;
        let found = target.number(&query, time).await?.unwrap_or(0.0) as u64;
        self.field.record(1000 + u64::from(client), node, invoke_ns, Action::StreamCount { client, first, count, found });
        Ok(())
    }
}

#[derive(Deserialize)]
struct Envelope<'a> {
    #[serde(borrow)]
    data: Data<'a>,
}

#[derive(Deserialize)]
struct Data<'a> {
    #[serde(borrow)]
    result: Vec<AnsweredSeries<'a>>,
}

#[derive(Deserialize)]
struct AnsweredSeries<'a> {
    metric: Metric,
    #[serde(borrow)]
    values: Vec<(f64, Cow<'a, str>)>,
}

#[derive(Deserialize)]
struct Metric {
    index: String,
}

/// Range selectors leave their left end open, so the range is as long as the numbers are many.
fn selection(client: u32, count: u64) -> String {
    format!("{METRIC}{{client=\"{client}\"}}[{}ms]", count as i64 * STEP_MS)
}

/// Runs of what is as expected; the rest one by one.
fn condense(
    start_ms: i64,
    client: u32,
    index: u32,
    range: std::ops::Range<u64>,
    values: &[(f64, Cow<'_, str>)],
) -> anyhow::Result<StreamSeries> {
    let samples = values.iter().map(|(seconds, text)| Ok(((seconds * 1000.0).round() as i64, text.parse()?)));
    condense_samples(start_ms, client, index, range, &samples.collect::<anyhow::Result<Vec<Sample>>>()?)
}

/// The same for parsed samples, which must be sorted by time.
pub fn condense_samples(
    start_ms: i64,
    client: u32,
    index: u32,
    range: std::ops::Range<u64>,
    samples: &[Sample],
) -> anyhow::Result<StreamSeries> {
    let mut series = StreamSeries { index, ..StreamSeries::default() };
    let mut last = None;
    for &(timestamp_ms, value) in samples {
        let number = u64::try_from((timestamp_ms - start_ms) / STEP_MS).unwrap_or(u64::MAX);
        if !range.contains(&number) || timestamp_of(start_ms, number) != timestamp_ms {
            series.strangers.push(timestamp_ms);
            continue;
        }
        ensure!(last.is_none_or(|last| last <= number), "samples of series {index} are not sorted by time");
        if value.to_bits() != value_of(client, index, number).to_bits() {
            series.wrong.push((number, value.to_bits()));
        }
        if last == Some(number) {
            series.twice.push(number);
            continue;
        }
        last = Some(number);
        match series.present.last_mut() {
            Some((_, end)) if *end + 1 == number => *end = number,
            _ => series.present.push((number, number)),
        }
    }
    Ok(series)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_condenses_to_runs_and_oddities() {
        let at = |number: u64| timestamp_of(5000, number) as f64 / 1000.0;
        let right = |number: u64| Cow::Owned(value_of(3, 1, number).to_string());
        let values = [
            (at(4), right(4)),
            (at(5), right(5)),
            (at(7), Cow::Borrowed("1e9")),
            (at(7), right(7)),
            (at(9) + 0.001, right(9)),
            (at(20), right(20)),
        ];
        let series = condense(5000, 3, 1, 4..12, &values).unwrap();
        assert_eq!(series.present, [(4, 5), (7, 7)]);
        assert_eq!((series.wrong.len(), series.twice.len(), series.strangers.len()), (1, 1, 2), "{series:?}");
        let unsorted = [(at(5), right(5)), (at(4), right(4))];
        assert!(condense(5000, 3, 1, 4..12, &unsorted).is_err());
    }

    #[test]
    fn every_kind_of_value_survives_its_text() {
        for index in 0..4 {
            for number in [0, 1, 99, 123_456] {
                let value = value_of(7, index, number);
                assert_eq!(value.to_string().parse::<f64>().unwrap().to_bits(), value.to_bits());
            }
        }
    }
}
