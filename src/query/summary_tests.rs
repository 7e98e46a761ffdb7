//! Random histories of one replica. A query that uses its caches and summaries must give the bits that one over a plain copy gives.

use std::sync::Arc;
use std::time::{Duration, Instant};

use model::histogram::{Counts, Histogram, Span};
use model::matcher::Matcher;
use model::needs::Needs;
use model::sample::{STALE_MARKER, SampleValue};
use promql::engine::{Engine, QueryOptions};
use promql::memory_source::MemorySource;
use promql::source::{SelectHints, SelectRequest, SeriesBuffer, Source};
use promql::value::Value;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use storage::batch::{self, BatchBuilder, Command, ConflictPolicy};
use storage::histogram::Encoded;
use storage::index::DAY_MS;
use storage::rollup::Resolution;
use storage::{Deletion, EngineOptions, HashKey, MemoryDisk, RollupRetention};

use crate::query::admission::Cancel;
use crate::query::pushdown::ShardSource;
use crate::query::shards::histograms;

/// A month of rollups ends after the third day.
const FIRST_DAY: i64 = 20_029;
const DAYS: i64 = 7;
const STEP_MS: i64 = 20 * 60_000;
const SERIES: i64 = 5;
const FUNCTIONS: [&str; 11] = [
    "rate",
    "increase",
    "delta",
    "resets",
    "min_over_time",
    "max_over_time",
    "count_over_time",
    "first_over_time",
    "last_over_time",
    "absent_over_time",
    "sum_over_time",
];

struct Replica {
    engine: Arc<storage::Engine>,
    source: ShardSource,
    entries: u64,
    random: StdRng,
    _cancel: Cancel,
}

impl Replica {
    fn new(seed: u64) -> Replica {
        let rollups = RollupRetention { five_minutes_ms: 100 * DAY_MS, hour_ms: 100 * DAY_MS };
        let engine = storage::Engine::open_in_memory(&MemoryDisk::new(), EngineOptions { rollups, ..EngineOptions::default() }).unwrap();
        engine.set_hash_key(HashKey([7; 16])).unwrap();
        let (replica, cancel) = (engine.open_shard(0).unwrap(), Cancel::default());
        let deadline = cancel.deadline(Instant::now() + Duration::from_secs(3600));
        let source = ShardSource { replica, oldest_ms: i64::MIN, conditions: Vec::new(), deadline, metrics: Arc::default() };
        Replica { engine, source, entries: 0, random: StdRng::seed_from_u64(seed), _cancel: cancel }
    }

    fn apply(&mut self, fill: impl FnOnce(&mut BatchBuilder, &mut StdRng)) {
        let mut builder = BatchBuilder::new(ConflictPolicy::LastWriteWins);
        fill(&mut builder, &mut self.random);
        self.entries += 1;
        self.source.replica.apply(self.entries, &batch::join(&[builder.encode().into()])).unwrap();
    }

    /// A counter without resets, one with resets, a gauge, odd values, and a series with some histograms.
    fn write(&mut self, times_ms: impl Iterator<Item = i64> + Clone) {
        self.apply(|builder, random| {
            for number in 0..SERIES {
                let mut labels = Vec::new();
                storage::labels::canonicalize(&mut vec![("__name__", "x_total"), ("n", &number.to_string())], &mut labels).unwrap();
                let series = builder.define(&labels);
                for time_ms in times_ms.clone() {
                    let minute = time_ms / 60_000;
                    let odd = [0.0, -0.0, 1.5, 2.5, f64::NAN, STALE_MARKER, f64::INFINITY, f64::NEG_INFINITY];
                    match number {
                        0 | 4 if number == 0 || !random.random_ratio(1, 200) => {
                            builder.push_defined(series, time_ms, minute as f64 / 100.0)
                        }
                        1 => builder.push_defined(series, time_ms, (minute % 1777) as f64 / 3.0),
                        2 => builder.push_defined(series, time_ms, f64::from(random.random_range(-999..999)) / 10.0),
                        3 => builder.push_defined(
                            series,
                            time_ms,
                            odd[random.random_range(0..odd.len()).min(random.random_range(0..odd.len()))],
                        ),
                        _ => {
                            let counts = Counts::Integer { count: 1, zero_count: 0, positive: vec![1], negative: vec![] };
                            let histogram =
                                Histogram { sum: 1.0, counts, positive_spans: vec![Span { offset: 0, length: 1 }], ..Histogram::stale() };
                            builder.push_defined_histogram(series, time_ms, &histogram.encoded());
                        }
                    }
                }
            }
        });
    }

    fn seal(&self) {
        if let Some(frozen) = self.source.replica.freeze() {
            frozen.persist().unwrap();
            self.source.replica.release(frozen);
        }
    }

    fn roll_up(&mut self, day: i64) {
        let command = Command::RollUp { now_ms: (FIRST_DAY + DAYS) * DAY_MS, days: vec![day], finest: Some(Resolution::FiveMinutes) };
        self.apply(|builder, _| builder.set_command(&command));
        self.engine.roll_up(0, &|| true).unwrap();
    }

    fn change_at_random(&mut self) {
        let time_ms = self.random.random_range(FIRST_DAY * DAY_MS..(FIRST_DAY + DAYS) * DAY_MS);
        match self.random.random_range(0..8) {
            // Late, or in the place of another sample.
            0 => self.write([time_ms].into_iter()),
            1 => self.write([time_ms / STEP_MS * STEP_MS].into_iter()),
            2 => self.apply(|builder, random| {
                let matchers = vec![Matcher::equal("n", random.random_range(0..SERIES).to_string())];
                builder.push_deletion(&Deletion { matchers, start_ms: time_ms, end_ms: time_ms + random.random_range(0..DAY_MS / 2) });
            }),
            3 => drop(self.source.replica.compact_day(time_ms / DAY_MS, &|| true).unwrap()),
            4 => self.roll_up(time_ms / DAY_MS),
            5 => drop(self.engine.clean_tombstones(&|| true).unwrap()),
            _ => self.seal(),
        }
    }

    /// What a reader without caches finds.
    fn copy(&self, (start_ms, end_ms): (i64, i64)) -> MemorySource {
        let (replica, mut copy) = (&self.source.replica, MemorySource::new());
        for id in replica.select(&[Matcher::equal("__name__", "x_total")], start_ms, end_ms).unwrap() {
            let (mut reader, mut buffer) = (replica.reader().with_rollups(Resolution::Hour), SeriesBuffer::default());
            reader.read(id, start_ms, end_ms, &mut buffer.timestamps, &mut buffer.values).unwrap();
            // A `MemorySource` cannot say that histograms were downsampled.
            if !reader.histograms().is_empty() && !reader.downsampled().is_empty() {
                continue;
            }
            histograms::to_engine(reader.histograms().drain(..), &mut buffer.histograms);
            let labels = replica.labels(id).unwrap();
            buffer.timestamps.iter().zip(&buffer.values).for_each(|(time_ms, value)| copy.push(&labels, *time_ms, *value));
            for (at, histogram) in buffer.histograms {
                copy.push_sample(&labels, buffer.timestamps[at as usize], 0, SampleValue::Histogram(histogram));
            }
            reader.buckets().iter().for_each(|bucket| copy.push_bucket(&labels, *bucket));
        }
        copy
    }

    fn compare(&self, start_ms: i64, end_ms: i64, seed: u64) {
        let copy = self.copy((start_ms + 1, end_ms));
        let names = Vec::from_iter(copy.labels().map(|labels| labels.get("n"))).join("|");
        for function in FUNCTIONS {
            let text = format!("{function}(x_total{{n=~\"{names}\"}}[{}ms])", end_ms - start_ms);
            let parser = promql::ParserOptions { experimental_functions: true, ..Default::default() };
            let (engine, query, options) = (Engine::default(), promql::parse(&text, parser).unwrap(), QueryOptions::default());
            // With two steps nothing is omitted.
            let floats_of = |source: &dyn Source, last_ms: i64| {
                let Value::Matrix(matrix) = engine.range(source, &query, end_ms, last_ms, 1, &options).unwrap().value else {
                    unreachable!()
                };
                let bits = |value: f64| if value.is_nan() { u64::MAX } else { value.to_bits() };
                let first = matrix.into_iter().filter_map(|series| Some((series.labels, *series.floats.first()?)));
                Vec::from_iter(first.filter(|(_, sample)| sample.0 == end_ms).map(|(labels, sample)| (labels, bits(sample.1))))
            };
            let expected = floats_of(&copy, end_ms + 1);
            assert_eq!(floats_of(&self.source, end_ms), expected, "seed {seed}: {text} at {end_ms}");
            assert_eq!(floats_of(&self.source, end_ms + 1), expected, "seed {seed}: {text} from {end_ms} on");
        }
    }
}

#[test]
fn summaries_and_caches_follow_every_change() {
    for seed in 0..12 {
        let mut replica = Replica::new(seed);
        let (first_ms, last_ms) = (FIRST_DAY * DAY_MS, (FIRST_DAY + DAYS) * DAY_MS);
        replica.write((first_ms..last_ms).step_by(STEP_MS as usize));
        replica.seal();
        (0..seed as i64 % 5).for_each(|day| replica.roll_up(FIRST_DAY + day));
        for _ in 0..16 {
            replica.change_at_random();
            // The same windows every time, so that an outdated summary would be found.
            replica.compare(first_ms - 1, last_ms, seed);
            replica.compare(first_ms + DAY_MS, last_ms - 5_000_000, seed);
            let start_ms = replica.random.random_range(first_ms..last_ms - DAY_MS);
            let end_ms = replica.random.random_range(start_ms + DAY_MS / 2..last_ms);
            replica.compare(start_ms, end_ms, seed);
        }
    }
}

#[test]
fn a_long_window_of_a_counter_is_read_as_a_few_samples_and_buckets() {
    let mut replica = Replica::new(0);
    let (start_ms, end_ms) = (FIRST_DAY * DAY_MS, (FIRST_DAY + DAYS) * DAY_MS - 1);
    replica.write((start_ms..end_ms).step_by(STEP_MS as usize));
    replica.seal();
    (0..4).for_each(|day| replica.roll_up(FIRST_DAY + day));
    let hints = SelectHints { range_ms: end_ms - start_ms, needs: Needs::Resets, is_one_window: true, ..SelectHints::default() };
    let request = SelectRequest { matchers: vec![Matcher::equal("n", "0")], start_ms, end_ms, hints };
    let mut buffer = SeriesBuffer::default();
    assert!(replica.source.select(&request).unwrap()[0].next(&mut buffer).unwrap());
    // The ends of the day tables, those of the last day, and the newest two hours.
    assert_eq!((buffer.buckets.len(), buffer.timestamps.len()), (1, 2 + 2 + 6));
    assert_eq!(buffer.buckets.get(0).count + buffer.omitted + 10, (DAYS * DAY_MS / STEP_MS) as u64);
}
