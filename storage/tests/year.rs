//! A year in a minute: one shard takes samples day after day, a tenth of its series is replaced every day, and nothing grows once the longest retention is
//! reached: neither the disk, nor memory, nor what a start has to read.
//!
//! It prints how long starts and queries take. `TERN_YEAR_SERIES` makes it larger.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use model::matcher::Matcher;
use tern_storage::batch::{self, BatchBuilder, ConflictPolicy, SeriesRemoval};
use tern_storage::rollup::Resolution;
use tern_storage::{Engine, EngineOptions, HashKey, RollupRetention, Shard, labels};

const MINUTE_MS: i64 = 60_000;
const PART_MS: i64 = 6 * 60 * MINUTE_MS;
const DAY_MS: i64 = 4 * PART_MS;
const SCRAPE_MS: i64 = 5 * MINUTE_MS;
/// Scrapes lie this much behind whole minutes, which belong to the bucket before them.
const OFFSET_MS: i64 = 7;
/// The head frees removed series only by whole stripes. This shard is smaller than that, so it keeps 48 bytes for each, and twice that
/// right after a table has grown.
const NUMBER_BYTES: u64 = 96;
const FIRST_DAY: i64 = 20_000;
const DAYS: i64 = 365;
/// A tenth of the series ends each day, and others take their place.
const LIFE_DAYS: i64 = 10;
/// Sizes are compared at these days: well behind the longest retention, and a month's rollups apart, since these go by the month.
const COMPARED: [i64; 2] = [237, 365];

fn options() -> EngineOptions {
    let rollups = RollupRetention { five_minutes_ms: 60 * DAY_MS, hour_ms: 180 * DAY_MS };
    EngineOptions { retention_ms: 15 * DAY_MS, rollups, ..EngineOptions::default() }
}

struct World {
    engine: Arc<Engine>,
    shard: Arc<Shard>,
    entry: u64,
    series: i64,
}

/// The sizes that must not grow.
#[derive(Debug)]
struct Size {
    disk_bytes: u64,
    memory_bytes: u64,
    series: u64,
}

impl World {
    fn open(directory: &Path, entry: u64, series: i64) -> World {
        let engine = Engine::open(directory, options()).unwrap();
        engine.set_hash_key(HashKey([7; 16])).unwrap();
        let shard = engine.open_shard(0).unwrap();
        World { engine, shard, entry, series }
    }

    fn apply(&mut self, batch: Bytes) -> u64 {
        self.entry += 1;
        let outcome = self.shard.apply(self.entry, &batch::join(&[batch])).unwrap();
        assert_eq!(outcome.parts[0].first_problem, None);
        outcome.parts[0].accepted
    }

    /// Six hours of all series that live then. Each is a counter that grows by its number modulo 7, and one, each time.
    fn write(&mut self, from_ms: i64) {
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        let mut canonical = Vec::new();
        for slot in 0..self.series {
            // The series of a slot live for some days each, and begin on different days.
            let generation = (from_ms.div_euclid(DAY_MS) + slot % LIFE_DAYS).div_euclid(LIFE_DAYS);
            canonical.clear();
            let (slot_text, pod) = (slot.to_string(), format!("pod-{slot}-{generation}"));
            labels::canonicalize(&mut vec![("__name__", "requests_total"), ("pod", &pod), ("slot", &slot_text)], &mut canonical).unwrap();
            let series = builder.define(&canonical);
            for time in (from_ms + OFFSET_MS..from_ms + PART_MS).step_by(SCRAPE_MS as usize) {
                builder.push_defined(series, time, (time / SCRAPE_MS * (slot % 7 + 1)) as f64);
            }
        }
        assert_eq!(self.apply(builder.encode().into()), (self.series * PART_MS / SCRAPE_MS) as u64);
    }

    fn seal(&self) {
        let Some(frozen) = self.shard.freeze() else { return };
        frozen.persist().unwrap();
        self.shard.release(frozen);
    }

    /// What a node does once a day.
    fn keep_house(&mut self, now_ms: i64) {
        for bucket in self.shard.compactable(now_ms) {
            self.shard.compact(bucket).unwrap();
        }
        self.engine.expire(now_ms).unwrap();
        let days = self.shard.raw_days_before((now_ms - self.engine.roll_up_after_ms().unwrap() - 3_600_000).div_euclid(DAY_MS));
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        builder.set_command(&batch::Command::RollUp { now_ms, days, finest: Some(tern_storage::rollup::Resolution::FiveMinutes) });
        self.apply(builder.encode().into());
        self.engine.roll_up(0, &|| true).unwrap();
        let candidates = self.shard.series_without_samples(None, 1 << 20);
        if !candidates.is_empty() {
            let token = self.entry;
            self.remove(&SeriesRemoval::Announce { token, series: candidates.clone() });
            let series = self.shard.series_without_samples(Some(&candidates), 1 << 20);
            self.remove(&SeriesRemoval::Remove { token, series });
            self.shard.shrink_index();
        }
    }

    fn remove(&mut self, removal: &SeriesRemoval) {
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        builder.set_removal(removal);
        self.apply(builder.encode().into());
    }

    fn size(&self) -> Size {
        let stats = self.engine.stats().unwrap();
        let disk_bytes = stats.raw_bytes + stats.rollup_bytes + stats.series_bytes;
        Size { disk_bytes, memory_bytes: stats.shards[0].1.memory_bytes, series: self.shard.series_count() }
    }

    /// What all series have grown by over some days, from raw samples and rollups alike.
    fn increase(&self, from_ms: i64, to_ms: i64) -> f64 {
        let matcher = [Matcher::equal("__name__", "requests_total")];
        let (mut times, mut values) = (Vec::new(), Vec::new());
        let mut reader = self.shard.reader().with_rollups(Resolution::Hour);
        let mut total = 0.0;
        for series in self.shard.select(&matcher, from_ms, to_ms).unwrap() {
            reader.read(series, from_ms, to_ms, &mut times, &mut values).unwrap();
            let buckets = reader.buckets();
            let (first, last) = (buckets.first(), buckets.last());
            let first = first.map(|bucket| bucket.first).or(values.first().copied());
            let last = values.last().copied().or(last.map(|bucket| bucket.last));
            total += last.zip(first).map_or(0.0, |(last, first)| last - first);
        }
        total
    }
}

#[test]
fn nothing_grows_once_the_retention_is_reached() {
    let series = std::env::var("TERN_YEAR_SERIES").ok().and_then(|text| text.parse().ok()).unwrap_or(100);
    let directory = tempfile::tempdir().unwrap();
    let mut world = World::open(directory.path(), 0, series);
    let mut sizes = Vec::new();
    for day in 1..=DAYS {
        let start_ms = (FIRST_DAY + day) * DAY_MS;
        for part in 0..4 {
            world.write(start_ms + part * PART_MS);
            world.seal();
        }
        world.keep_house(start_ms + DAY_MS);
        if day % 32 == 0 || COMPARED.contains(&day) {
            world.seal();
            let size = world.size();
            let entry = world.entry;
            drop(world);
            let start = Instant::now();
            world = World::open(directory.path(), entry, series);
            let opened = start.elapsed();
            let now_ms = start_ms + DAY_MS;
            let start = Instant::now();
            let recent = world.increase(now_ms - DAY_MS, now_ms - 1);
            println!("day {day}: {size:?}, opened in {opened:?}, a day read in {:?}", start.elapsed());
            let steps = (DAY_MS / SCRAPE_MS - 1) as f64;
            assert_eq!(recent, steps * (0..series).map(|slot| (slot % 7 + 1) as f64).sum::<f64>());
            if COMPARED.contains(&day) {
                sizes.push(size);
            }
        }
    }
    let (before, after) = (&sizes[0], &sizes[1]);
    assert!(after.disk_bytes < before.disk_bytes + before.disk_bytes / 10, "the disk grows: {sizes:?}");
    let ever = (series * (1 + DAYS / LIFE_DAYS)) as u64;
    let memory_max = before.memory_bytes + before.memory_bytes / 10 + ever * NUMBER_BYTES;
    assert!(after.memory_bytes < memory_max, "memory grows: {sizes:?}");
    assert!(after.series < before.series + before.series / 20, "series stay: {sizes:?}");
    // Days that are rolled up: a series lives for ten days, and the hour between two of them is what the raw samples would lack too.
    let first_ms = (FIRST_DAY + DAYS - 100) * DAY_MS;
    let rolled = world.increase(first_ms, first_ms + DAY_MS - 1);
    let exact = (DAY_MS / SCRAPE_MS - 1) as f64 * (0..series).map(|slot| (slot % 7 + 1) as f64).sum::<f64>();
    assert_eq!(rolled, exact, "a day that was rolled up");
}
