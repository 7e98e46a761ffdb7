//! The lifecycle of rolled-up days, on an in-memory disk.

#[path = "../../promql/tests/peak_memory/allocator.rs"]
mod allocator;

use std::sync::Arc;

use tern_storage::batch::{self, BatchBuilder, ConflictPolicy, Deletion};
use tern_storage::histogram::{Counts, Histogram, Span};
use tern_storage::index::DAY_MS;
use tern_storage::rollup::{self, Resolution, RollupBucket};
use tern_storage::{Engine, EngineOptions, HashKey, MemoryDisk, RollupRetention, SeriesMatcher, Shard, labels};

use crate::allocator::peak_of;

const STEP_MS: i64 = 60_000;
const FIRST_DAY: i64 = 20_000;

struct World {
    disk: MemoryDisk,
    engine: Arc<Engine>,
    shard: Arc<Shard>,
    entries: u64,
}

fn options() -> EngineOptions {
    let rollups = RollupRetention { five_minutes_ms: 10 * DAY_MS, hour_ms: 100 * DAY_MS };
    EngineOptions { retention_ms: 2 * DAY_MS, rollups, ..EngineOptions::default() }
}

fn open(disk: &MemoryDisk) -> (Arc<Engine>, Arc<Shard>) {
    let engine = Engine::open_in_memory(disk, options()).unwrap();
    engine.set_hash_key(HashKey([7; 16])).unwrap();
    let shard = engine.open_shard(0).unwrap();
    (engine, shard)
}

/// A counter that is reset now and then (series 0), and a gauge (series 1).
fn value(series: u32, time_ms: i64) -> f64 {
    let minute = time_ms / STEP_MS;
    if series == 0 { (minute % 1000) as f64 * 3.0 } else { ((minute * 7919) % 100) as f64 / 10.0 }
}

/// Times of a day's samples, and their values.
fn samples(series: u32, day: i64) -> (Vec<i64>, Vec<f64>) {
    let times: Vec<i64> = (0..DAY_MS / STEP_MS).map(|minute| day * DAY_MS + minute * STEP_MS + 7).collect();
    let values = times.iter().map(|&time| value(series, time)).collect();
    (times, values)
}

fn expected(series: u32, day: i64, resolution: Resolution) -> Vec<RollupBucket> {
    let (times, values) = samples(series, day);
    let mut buckets = Vec::new();
    rollup::fold(&times, &values, resolution.width_ms(), &mut buckets);
    buckets
}

/// Buckets of a series, and how many raw samples it has, in some days.
fn read(shard: &Shard, series: u32, days: std::ops::Range<i64>, resolution: Resolution) -> (Vec<RollupBucket>, usize) {
    let mut reader = shard.reader().with_rollups(resolution);
    let (mut times, mut values) = (Vec::new(), Vec::new());
    reader.read(series, days.start * DAY_MS, days.end * DAY_MS - 1, &mut times, &mut values).unwrap();
    (reader.buckets().to_vec(), times.len())
}

impl World {
    fn new() -> Self {
        let disk = MemoryDisk::new();
        let (engine, shard) = open(&disk);
        Self { disk, engine, shard, entries: 0 }
    }

    fn apply(&mut self, mut builder: BatchBuilder) {
        self.entries += 1;
        self.shard.apply(self.entries, &batch::join(&[builder.encode().into()])).unwrap();
    }

    fn write(&mut self, samples: impl Iterator<Item = (u32, i64, f64)>) {
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        let defined = ["counter", "gauge"].map(|name| {
            let mut canonical = Vec::new();
            labels::canonicalize(&mut vec![("__name__", name)], &mut canonical).unwrap();
            builder.define(&canonical)
        });
        samples.for_each(|(series, time, value)| builder.push_defined(defined[series as usize], time, value));
        self.apply(builder);
    }

    fn write_days(&mut self, days: std::ops::Range<i64>) {
        for day in days {
            for series in [0, 1] {
                let (times, values) = samples(series, day);
                self.write(times.into_iter().zip(values).map(|(time, value)| (series, time, value)));
            }
        }
    }

    fn seal(&self) {
        if let Some(frozen) = self.shard.freeze() {
            frozen.persist().unwrap();
            self.shard.release(frozen);
        }
    }

    fn delete(&mut self, start_ms: i64, end_ms: i64) {
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        builder.push_deletion(&Deletion { matchers: vec![SeriesMatcher::equal("__name__", "gauge")], start_ms, end_ms });
        self.apply(builder);
    }

    /// What happens every minute, as of the beginning of a day.
    fn maintain(&mut self, day: i64) -> usize {
        let now_ms = day * DAY_MS + 3_600_000;
        self.engine.expire(now_ms).unwrap();
        self.roll_up(now_ms, &|| true).unwrap()
    }

    fn roll_up(&mut self, now_ms: i64, goes_on: &dyn Fn() -> bool) -> tern_storage::Result<usize> {
        self.order_roll_up(now_ms);
        self.engine.roll_up(0, goes_on)
    }

    /// As the leader does.
    fn order_roll_up(&mut self, now_ms: i64) {
        self.order_roll_up_from(now_ms, Some(Resolution::FiveMinutes));
    }

    fn order_roll_up_from(&mut self, now_ms: i64, finest: Option<Resolution>) {
        let days = self.shard.raw_days_before((now_ms - options().retention_ms - 3_600_000).div_euclid(DAY_MS));
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        builder.set_command(&batch::Command::RollUp { now_ms, days, finest });
        self.apply(builder);
    }

    fn restart(&mut self) {
        (self.engine, self.shard) = open(&self.disk);
    }
}

#[test]
fn a_day_older_than_the_retention_becomes_buckets_and_lives_on_through_restarts() {
    let mut world = World::new();
    world.write_days(FIRST_DAY..FIRST_DAY + 4);
    world.seal();
    assert_eq!(world.maintain(FIRST_DAY + 2), 0, "nothing is older than two days as a whole");
    assert_eq!(world.maintain(FIRST_DAY + 4), 2);
    assert_eq!(world.maintain(FIRST_DAY + 4), 0, "what is done is done");
    for _ in 0..3 {
        for series in [0, 1] {
            for resolution in Resolution::ALL {
                for day in [FIRST_DAY, FIRST_DAY + 1] {
                    assert_eq!(read(&world.shard, series, day..day + 1, resolution), (expected(series, day, resolution), 0));
                }
                let (buckets, raw) = read(&world.shard, series, FIRST_DAY..FIRST_DAY + 4, resolution);
                assert_eq!((buckets.len() as i64, raw as i64), (2 * DAY_MS / resolution.width_ms(), 2 * DAY_MS / STEP_MS));
            }
        }
        world.restart();
        world.seal();
        world.maintain(FIRST_DAY + 4);
    }
}

#[test]
fn each_resolution_goes_in_its_time_and_the_coarser_one_takes_its_place() {
    let mut world = World::new();
    world.write_days(FIRST_DAY..FIRST_DAY + 1);
    world.seal();
    assert_eq!(world.maintain(FIRST_DAY + 5), 1);
    assert_eq!(read(&world.shard, 0, FIRST_DAY..FIRST_DAY + 1, Resolution::FiveMinutes).0.len(), 288);
    for day in [FIRST_DAY + 11, FIRST_DAY + 50, FIRST_DAY + 100] {
        world.maintain(day);
        let hours = expected(0, FIRST_DAY, Resolution::Hour);
        assert_eq!(read(&world.shard, 0, FIRST_DAY..FIRST_DAY + 1, Resolution::FiveMinutes).0, hours, "day {day}");
        assert_eq!(world.shard.select(&[], FIRST_DAY * DAY_MS, FIRST_DAY * DAY_MS + 1).unwrap().len(), 2);
    }
    world.maintain(FIRST_DAY + 101);
    world.restart();
    assert_eq!(read(&world.shard, 0, FIRST_DAY..FIRST_DAY + 1, Resolution::Hour), (Vec::new(), 0));
    assert!(world.shard.select(&[], FIRST_DAY * DAY_MS, FIRST_DAY * DAY_MS + 1).unwrap().is_empty());
}

#[test]
fn rollups_of_a_shard_without_new_samples_leave_the_disk() {
    let mut world = World::new();
    world.write_days(FIRST_DAY..FIRST_DAY + 1);
    world.seal();
    assert_eq!(world.maintain(FIRST_DAY + 5), 1);
    let mut on_disk_at = |day: i64| {
        world.maintain(day);
        let mut bytes = 0;
        let mut count = |more| {
            bytes += more;
            true
        };
        assert!(world.engine.scrub(&mut count).unwrap());
        bytes
    };
    // The only day is forgotten before its month is over, and nothing changes after it.
    let forgotten = on_disk_at(FIRST_DAY + 101);
    let month_over = on_disk_at(FIRST_DAY + 140);
    assert!(month_over < forgotten, "{month_over} bytes of {forgotten} are left");
}

#[test]
fn samples_that_come_after_their_day_was_rolled_up_count_where_it_has_nothing() {
    let mut world = World::new();
    let start = FIRST_DAY * DAY_MS;
    let (times, values) = samples(1, FIRST_DAY);
    world.write(times.into_iter().zip(values).take(600).map(|(time, value)| (1, time, value)));
    world.seal();
    world.maintain(FIRST_DAY + 4);
    // One in an hour that is closed, one in an hour without samples.
    world.write([(1, start + 30_000, 1000.5), (1, start + 20 * 3_600_000 + 1, 7.5)].into_iter());
    let late = |world: &World| {
        let (buckets, raw) = read(&world.shard, 1, FIRST_DAY..FIRST_DAY + 1, Resolution::Hour);
        (buckets.len(), count(&buckets), raw)
    };
    assert_eq!(late(&world), (10, 600, 1), "readable at once");
    assert_eq!(world.maintain(FIRST_DAY + 4), 0, "what is in memory stays there");
    world.seal();
    assert_eq!(world.maintain(FIRST_DAY + 4), 1);
    for _ in 0..2 {
        assert_eq!(late(&world), (11, 601, 0));
        world.restart();
    }
}

#[test]
fn a_deletion_takes_the_buckets_that_it_touches() {
    let mut world = World::new();
    world.write_days(FIRST_DAY..FIRST_DAY + 2);
    world.seal();
    world.maintain(FIRST_DAY + 4);
    let start = FIRST_DAY * DAY_MS;
    world.delete(start + 3_600_000 + 10, start + 7_200_000);
    let hidden = |shard: &Shard| {
        let (hours, _) = read(shard, 1, FIRST_DAY..FIRST_DAY + 2, Resolution::Hour);
        let (minutes, _) = read(shard, 1, FIRST_DAY..FIRST_DAY + 2, Resolution::FiveMinutes);
        (hours.len(), minutes.len(), read(shard, 0, FIRST_DAY..FIRST_DAY + 2, Resolution::Hour).0.len())
    };
    assert_eq!(hidden(&world.shard), (47, 576 - 12, 48), "hidden at once");
    assert_eq!(world.shard.stats().tombstones, 1);
    world.seal();
    world.maintain(FIRST_DAY + 4);
    assert_eq!(hidden(&world.shard), (47, 576 - 12, 48), "gone");
    assert_eq!(world.shard.stats().tombstones, 0);
    world.seal();
    world.restart();
    assert_eq!(hidden(&world.shard), (47, 576 - 12, 48));
}

#[test]
fn a_new_replica_gets_the_rollups_too() {
    let mut world = World::new();
    world.write_days(FIRST_DAY..FIRST_DAY + 3);
    world.seal();
    let mut early = world.shard.export().unwrap();
    let mut frames = vec![early.next_frame().unwrap().unwrap()];
    world.maintain(FIRST_DAY + 4);
    // One export began before the days were rolled up, the other after.
    while let Some(frame) = early.next_frame().unwrap() {
        frames.push(frame);
    }
    let mut late = world.shard.export().unwrap();
    let late: Vec<_> = std::iter::from_fn(|| late.next_frame().unwrap()).collect();
    for frames in [frames, late] {
        let disk = MemoryDisk::new();
        let (engine, _) = open(&disk);
        let mut import = engine.import(0).unwrap();
        frames.iter().for_each(|frame| import.push(frame).unwrap());
        import.finish().unwrap();
        let (engine, shard) = open(&disk);
        // The log after the image: for the late one it is a replay.
        let mut copy = World { disk, engine, shard: Arc::clone(&shard), entries: world.entries - 1 };
        copy.maintain(FIRST_DAY + 4);
        for resolution in Resolution::ALL {
            for series in [0, 1] {
                let days = FIRST_DAY..FIRST_DAY + 3;
                assert_eq!(read(&shard, series, days.clone(), resolution), read(&world.shard, series, days, resolution));
            }
        }
    }
}

/// The rollups of such a day are incomplete. The new replica gets its raw samples, and rolls them up after deletions were applied.
#[test]
fn a_new_replica_gets_nothing_of_a_day_that_is_being_rolled_up() {
    const SERIES: u32 = 20_000;
    let mut world = World::new();
    let (rolled, rolling) = (FIRST_DAY, FIRST_DAY + 1);
    let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
    for number in 0..SERIES {
        let (number, mut canonical) = (number.to_string(), Vec::new());
        labels::canonicalize(&mut vec![("__name__", "gauge"), ("number", &number)], &mut canonical).unwrap();
        let series = builder.define(&canonical);
        [rolled, rolling].into_iter().for_each(|day| builder.push_defined(series, day * DAY_MS, 1.0));
    }
    world.apply(builder);
    world.seal();
    assert_eq!(world.maintain(rolled + 3), 1);
    let mut export = world.shard.export().unwrap();
    let mut frames = vec![export.next_frame().unwrap().unwrap()];
    // Frames with raw samples are all there when the first one with rollups comes, which has not room for all of them.
    let kinds = |frames: &[bytes::Bytes]| frames.chunk_by(|left, right| left[0] == right[0]).count();
    while kinds(&frames) < 3 {
        frames.push(export.next_frame().unwrap().unwrap());
    }
    assert_eq!(world.maintain(rolling + 3), 1);
    frames.extend(std::iter::from_fn(|| export.next_frame().unwrap()));

    let mut copy = World::new();
    let mut import = copy.engine.import(0).unwrap();
    frames.iter().for_each(|frame| import.push(frame).unwrap());
    import.finish().unwrap();
    copy.restart();
    copy.entries = world.entries;
    copy.delete(rolling * DAY_MS, (rolling + 1) * DAY_MS - 1);
    copy.maintain(rolling + 3);
    let mut reader = copy.shard.reader().with_rollups(Resolution::Hour);
    let mut series_with = |day: i64| {
        let (mut times, mut values) = (Vec::new(), Vec::new());
        let has_any = |series: &u32| {
            reader.read(*series, day * DAY_MS, (day + 1) * DAY_MS - 1, &mut times, &mut values).unwrap();
            !times.is_empty() || !reader.buckets().is_empty()
        };
        (0..SERIES).filter(has_any).count() as u32
    };
    assert_eq!((series_with(rolling), series_with(rolled)), (0, SERIES), "what was deleted stays away");
}

fn open_with(disk: &MemoryDisk, options: EngineOptions) -> (Arc<Engine>, Arc<Shard>) {
    let engine = Engine::open_in_memory(disk, options).unwrap();
    engine.set_hash_key(HashKey([7; 16])).unwrap();
    let shard = engine.open_shard(0).unwrap();
    (engine, shard)
}

fn count(buckets: &[RollupBucket]) -> u64 {
    buckets.iter().map(|bucket| bucket.aggregates.count).sum()
}

/// What a reader that lives through a rollup finds of a day: samples, raw or in buckets.
#[test]
fn a_query_under_way_keeps_the_day_that_is_rolled_up() {
    let mut world = World::new();
    world.write_days(FIRST_DAY..FIRST_DAY + 2);
    world.seal();
    world.maintain(FIRST_DAY + 3);
    let mut reader = world.shard.reader().with_rollups(Resolution::FiveMinutes);
    let (mut times, mut values) = (Vec::new(), Vec::new());
    let (start, end) = (FIRST_DAY * DAY_MS, (FIRST_DAY + 2) * DAY_MS - 1);
    reader.read(0, start, end, &mut times, &mut values).unwrap();
    assert_eq!((times.len(), count(reader.buckets())), (1440, 1440), "the first series");
    assert_eq!(world.maintain(FIRST_DAY + 4), 1);
    // An ordinary seal.
    world.write([(1, (FIRST_DAY + 4) * DAY_MS, 1.0)].into_iter());
    world.seal();
    reader.read(1, start, end, &mut times, &mut values).unwrap();
    assert_eq!(times.len() as u64 + count(reader.buckets()), 2880, "the second series of the same query");
}

#[test]
fn a_query_under_way_counts_late_samples_once() {
    let mut world = World::new();
    world.write_days(FIRST_DAY..FIRST_DAY + 1);
    world.seal();
    world.maintain(FIRST_DAY + 4);
    world.write([(1, FIRST_DAY * DAY_MS + 30_000, 1.0)].into_iter());
    world.seal();
    let mut reader = world.shard.reader().with_rollups(Resolution::FiveMinutes);
    world.maintain(FIRST_DAY + 4);
    let (mut times, mut values) = (Vec::new(), Vec::new());
    reader.read(1, FIRST_DAY * DAY_MS, (FIRST_DAY + 1) * DAY_MS - 1, &mut times, &mut values).unwrap();
    assert_eq!(times.len() as u64 + count(reader.buckets()), 1440, "its hour is closed");
}

#[test]
fn a_query_under_way_still_reads_fine_rollups_that_expire() {
    let mut world = World::new();
    // The last day of a month of 32.
    let day = FIRST_DAY + 31;
    world.write_days(day..day + 1);
    world.seal();
    world.maintain(day + 10);
    let mut reader = world.shard.reader().with_rollups(Resolution::FiveMinutes);
    world.maintain(day + 11);
    let (mut times, mut values) = (Vec::new(), Vec::new());
    reader.read(0, day * DAY_MS, (day + 1) * DAY_MS - 1, &mut times, &mut values).unwrap();
    assert_eq!(count(reader.buckets()), 1440);
}

/// A crash between a seal's files and its marker, on a node that comes back when the day is older than the retention.
#[test]
fn replay_over_a_rolled_day_counts_once() {
    let mut world = World::new();
    world.write_days(FIRST_DAY..FIRST_DAY + 1);
    world.shard.freeze().unwrap().persist().unwrap();
    world.restart();
    // No marker was written: the log is replayed.
    world.write_days(FIRST_DAY..FIRST_DAY + 1);
    world.maintain(FIRST_DAY + 4);
    world.seal();
    world.maintain(FIRST_DAY + 4);
    let (buckets, raw) = read(&world.shard, 0, FIRST_DAY..FIRST_DAY + 1, Resolution::Hour);
    assert_eq!((count(&buckets), raw), (1440, 0));
}

/// Raw retention is raised, and the samples are imported again from a backup; then it is lowered.
#[test]
fn samples_imported_again_count_once() {
    let mut world = World::new();
    world.write_days(FIRST_DAY..FIRST_DAY + 1);
    world.seal();
    world.maintain(FIRST_DAY + 4);
    (world.engine, world.shard) = open_with(&world.disk, EngineOptions { retention_ms: 30 * DAY_MS, ..options() });
    world.write_days(FIRST_DAY..FIRST_DAY + 1);
    world.seal();
    world.restart();
    world.maintain(FIRST_DAY + 5);
    let (buckets, raw) = read(&world.shard, 0, FIRST_DAY..FIRST_DAY + 1, Resolution::Hour);
    assert_eq!((count(&buckets), raw), (1440, 0));
}

#[test]
fn a_late_sample_makes_no_counter_grow() {
    let mut world = World::new();
    let start = FIRST_DAY * DAY_MS;
    // 1000, 1001, ... one a minute, without the one at minute 30.
    let sample = |minute: i64| (0, start + minute * STEP_MS + 7, 1000.0 + minute as f64);
    world.write((0..60).filter(|minute| *minute != 30).map(sample));
    world.seal();
    world.maintain(FIRST_DAY + 4);
    world.write([sample(30)].into_iter());
    world.seal();
    world.maintain(FIRST_DAY + 4);
    let (buckets, _) = read(&world.shard, 0, FIRST_DAY..FIRST_DAY + 1, Resolution::Hour);
    assert_eq!(buckets.iter().map(|bucket| bucket.aggregates.increase).sum::<f64>(), 59.0);
}

/// Rollups over five minutes are switched on later than those over an hour; one late sample comes to a day that has only hours.
#[test]
fn one_late_sample_hides_nothing_of_all_others() {
    let mut world = World::new();
    let hours = EngineOptions { rollups: RollupRetention { five_minutes_ms: 0, hour_ms: 100 * DAY_MS }, ..options() };
    (world.engine, world.shard) = open_with(&world.disk, hours);
    world.write_days(FIRST_DAY..FIRST_DAY + 1);
    world.seal();
    world.maintain(FIRST_DAY + 4);
    assert_eq!(count(&read(&world.shard, 0, FIRST_DAY..FIRST_DAY + 1, Resolution::FiveMinutes).0), 1440);
    world.restart();
    world.write([(1, FIRST_DAY * DAY_MS + 30_000, 1.0)].into_iter());
    world.seal();
    world.maintain(FIRST_DAY + 4);
    assert_eq!(count(&read(&world.shard, 0, FIRST_DAY..FIRST_DAY + 1, Resolution::FiveMinutes).0), 1440);
}

const MANY: u32 = 1000;

impl World {
    /// One sample every five minutes for each of many series, that compresses badly.
    fn write_many(&mut self, day: i64, step_ms: i64, shift_ms: i64) {
        for series in 0..MANY {
            let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
            let mut canonical = Vec::new();
            labels::canonicalize(&mut vec![("__name__", "many"), ("n", &series.to_string())], &mut canonical).unwrap();
            let defined = builder.define(&canonical);
            for at in 0..DAY_MS / step_ms {
                let time = day * DAY_MS + at * step_ms + shift_ms + i64::from(series);
                builder.push_defined(defined, time, ((time as f64) * 0.7312).sin() / 3.0);
            }
            self.apply(builder);
        }
    }
}

/// The node is stopped while late samples are merged into a day.
#[test]
fn a_stop_while_a_day_is_merged_counts_nothing_twice() {
    let mut world = World::new();
    world.write_many(FIRST_DAY, 300_000, 7);
    world.seal();
    world.maintain(FIRST_DAY + 4);
    assert_eq!(count(&read(&world.shard, 0, FIRST_DAY..FIRST_DAY + 1, Resolution::FiveMinutes).0), 288);
    world.write_many(FIRST_DAY, DAY_MS / 2, 1_007);
    world.seal();
    let seen = std::cell::Cell::new(0);
    let goes_on = || {
        seen.set(seen.get() + 1);
        seen.get() < MANY
    };
    world.roll_up((FIRST_DAY + 4) * DAY_MS + 3_600_000, &goes_on).unwrap_err();
    world.restart();
    world.maintain(FIRST_DAY + 4);
    assert_eq!(count(&read(&world.shard, 0, FIRST_DAY..FIRST_DAY + 1, Resolution::FiveMinutes).0), 288);
}

/// The node is stopped while a day is rolled up, and then everything is deleted.
#[test]
fn what_was_deleted_while_a_rollup_was_cut_short_stays_away() {
    let mut world = World::new();
    world.write_many(FIRST_DAY, 300_000, 7);
    world.seal();
    let seen = std::cell::Cell::new(0);
    let goes_on = || {
        seen.set(seen.get() + 1);
        seen.get() < MANY
    };
    world.roll_up((FIRST_DAY + 4) * DAY_MS + 3_600_000, &goes_on).unwrap_err();
    world.restart();
    let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
    let matchers = vec![SeriesMatcher::equal("__name__", "many"), SeriesMatcher::equal("n", "0")];
    builder.push_deletion(&Deletion { matchers, start_ms: i64::MIN, end_ms: i64::MAX });
    world.apply(builder);
    assert_eq!(read(&world.shard, 0, FIRST_DAY..FIRST_DAY + 1, Resolution::FiveMinutes), (Vec::new(), 0));
    world.maintain(FIRST_DAY + 4);
    assert_eq!(count(&read(&world.shard, 0, FIRST_DAY..FIRST_DAY + 1, Resolution::FiveMinutes).0), 0);
}

/// A seal puts files into old days while their neighbours are rolled up and empty families are dropped.
#[test]
fn a_seal_beside_a_rollup_keeps_its_files() {
    const DAYS: i64 = 30;
    let mut world = World::new();
    let days = FIRST_DAY..FIRST_DAY + DAYS;
    let now_ms = (FIRST_DAY + DAYS + 3) * DAY_MS;
    for round in 0..12i64 {
        let shard = Arc::clone(&world.shard);
        world.write(days.clone().map(|day| (0, day * DAY_MS + round * 3_600_000 + 1, 1.0)));
        world.seal();
        world.write(days.clone().map(|day| (0, day * DAY_MS + (round + 12) * 3_600_000 + 1, 1.0)));
        world.order_roll_up(now_ms);
        let frozen = shard.freeze().unwrap();
        let engine = Arc::clone(&world.engine);
        let rolling = std::thread::spawn(move || engine.roll_up(0, &|| true));
        frozen.persist().unwrap();
        rolling.join().unwrap().unwrap();
        shard.release(frozen);
        world.roll_up(now_ms, &|| true).unwrap();
        let (buckets, raw) = read(&world.shard, 0, days.clone(), Resolution::Hour);
        assert_eq!(count(&buckets) as i64 + raw as i64, DAYS * 2 * (round + 1), "round {round}");
    }
}

/// Many small targets: two series each, with times of their own.
#[test]
fn a_rollup_keeps_to_the_memory_of_tables() {
    const LIMIT: usize = 1 << 20;
    let mut world = World::new();
    for target in 0..500i64 {
        for name in ["a", "b"] {
            let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
            let mut canonical = Vec::new();
            labels::canonicalize(&mut vec![("__name__", name), ("n", &target.to_string())], &mut canonical).unwrap();
            let defined = builder.define(&canonical);
            for minute in 0..1440 {
                builder.push_defined(
                    defined,
                    FIRST_DAY * DAY_MS + minute * STEP_MS + target * 13 + (minute * target * 7) % 5,
                    minute as f64,
                );
            }
            world.apply(builder);
        }
    }
    world.seal();
    (world.engine, world.shard) = open_with(&world.disk, EngineOptions { recent_bytes_max: LIMIT as _, ..options() });
    let greatest = std::cell::Cell::new(0);
    let engine = Arc::clone(&world.engine);
    let goes_on = || {
        greatest.set(greatest.get().max(engine.stats().unwrap().recent_bytes));
        true
    };
    world.roll_up((FIRST_DAY + 4) * DAY_MS + 3_600_000, &goes_on).unwrap();
    assert!(greatest.get() < 2 * LIMIT as u64, "{} bytes, {LIMIT} are allowed", greatest.get());
}

/// The result at one timestamp must not depend on the range that a query reads around it.
#[test]
fn a_late_sample_is_left_out_also_when_its_bucket_lies_beside_the_range() {
    let mut world = World::new();
    let start = FIRST_DAY * DAY_MS;
    world.write([(1, start + 60_000, 1.0), (1, start + 3_600_000, 2.0)].into_iter());
    world.seal();
    world.maintain(FIRST_DAY + 4);
    world.write([(1, start + 200_000, 5.0)].into_iter());
    let mut reader = world.shard.reader().with_rollups(Resolution::FiveMinutes);
    let (mut times, mut values) = (Vec::new(), Vec::new());
    for (from_ms, to_ms, buckets) in [(start, start + DAY_MS - 1, 2), (start + 150_000, start + 250_000, 0), (i64::MIN, i64::MAX, 2)] {
        reader.read(1, from_ms, to_ms, &mut times, &mut values).unwrap();
        assert_eq!((times.as_slice(), reader.buckets().len()), (&[][..], buckets), "{from_ms}..={to_ms}");
    }
}

#[test]
fn a_day_waits_for_room_and_gets_only_the_ordered_aggregates_after_a_restart() {
    let mut world = World::new();
    world.write_days(FIRST_DAY..FIRST_DAY + 1);
    world.seal();
    let (now_ms, days) = ((FIRST_DAY + 4) * DAY_MS, FIRST_DAY..FIRST_DAY + 1);
    let bytes = world.shard.day_bytes(FIRST_DAY, now_ms, &|| true).unwrap();
    let hourly = bytes.rollups_from(Some(Resolution::Hour));
    assert!(0 < hourly && hourly < bytes.rollups[0], "{bytes:?}");
    world.order_roll_up_from(now_ms, Some(Resolution::Hour));
    assert_eq!(world.engine.roll_up_within(0, &|| Some(hourly - 1), &|| true).unwrap(), 0);
    assert_eq!(read(&world.shard, 0, days.clone(), Resolution::FiveMinutes), (Vec::new(), 1440));
    world.restart();
    assert_eq!(world.engine.roll_up_within(0, &|| Some(hourly), &|| true).unwrap(), 1);
    assert_eq!(read(&world.shard, 0, days, Resolution::FiveMinutes), (expected(0, FIRST_DAY, Resolution::Hour), 0));
}

#[test]
fn a_second_order_for_a_day_has_the_same_result_on_fast_and_slow_replicas() {
    for is_fast in [true, false] {
        let mut world = World::new();
        world.write_days(FIRST_DAY..FIRST_DAY + 1);
        world.seal();
        let now_ms = (FIRST_DAY + 4) * DAY_MS;
        world.order_roll_up(now_ms);
        if is_fast {
            world.engine.roll_up(0, &|| true).unwrap();
        }
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        builder.set_command(&batch::Command::RollUp { now_ms, days: vec![FIRST_DAY], finest: None });
        world.apply(builder);
        world.engine.roll_up(0, &|| true).unwrap();
        let found = read(&world.shard, 0, FIRST_DAY..FIRST_DAY + 1, Resolution::FiveMinutes);
        assert_eq!(found, (expected(0, FIRST_DAY, Resolution::FiveMinutes), 0), "fast: {is_fast}");
    }
}

#[test]
fn late_samples_on_a_full_disk_do_not_cost_a_day_its_finer_aggregates() {
    let mut world = World::new();
    world.write_days(FIRST_DAY..FIRST_DAY + 1);
    world.seal();
    assert_eq!(world.maintain(FIRST_DAY + 4), 1);
    world.write([(1, FIRST_DAY * DAY_MS + 30_000, 1.0)].into_iter());
    world.seal();
    world.order_roll_up_from((FIRST_DAY + 4) * DAY_MS, Some(Resolution::Hour));
    assert_eq!(world.engine.roll_up(0, &|| true).unwrap(), 1);
    let found = read(&world.shard, 0, FIRST_DAY..FIRST_DAY + 1, Resolution::FiveMinutes);
    assert_eq!(found, (expected(0, FIRST_DAY, Resolution::FiveMinutes), 0));
}

#[test]
fn a_day_dropped_without_aggregates_stays_away_though_its_files_were_left() {
    let mut world = World::new();
    world.write_days(FIRST_DAY..FIRST_DAY + 1);
    world.seal();
    world.order_roll_up_from((FIRST_DAY + 4) * DAY_MS, None);
    // A query under way keeps the files.
    let reader = world.shard.reader();
    assert_eq!(world.engine.roll_up_within(0, &|| Some(0), &|| true).unwrap(), 1);
    world.restart();
    drop(reader);
    assert_eq!(read(&world.shard, 0, FIRST_DAY..FIRST_DAY + 1, Resolution::FiveMinutes), (Vec::new(), 0));
}

#[test]
fn the_time_of_a_shortened_retention_is_remembered_until_it_is_raised() {
    let disk = MemoryDisk::new();
    let run = |days: i64, now_ms: i64| {
        let engine = Engine::open_in_memory(&disk, EngineOptions { retention_ms: days * DAY_MS, ..options() }).unwrap();
        assert_eq!(engine.retention_shortened_ms(), None);
        engine.expire(now_ms).unwrap();
        engine.retention_shortened_ms().unwrap()
    };
    assert_eq!([run(9, 1), run(9, 2), run(3, 3), run(3, 4), run(5, 5)], [i64::MIN, i64::MIN, 3, 3, i64::MIN]);
}

/// Decoded, the 600 histograms of this day take 300 MiB; on disk, a hundredth of that.
#[test]
fn the_histograms_of_a_series_are_never_decoded_all_at_once() {
    const BUCKETS: usize = 1 << 16;
    const PEAK_MAX: usize = 100 << 20;
    let time_ms = |at: u64| FIRST_DAY * DAY_MS + at as i64 * 1000;
    let histogram = |at: u64| {
        let mut positive = vec![0; BUCKETS];
        positive[0] = at;
        let counts = Counts::Integer { count: at, zero_count: 0, positive, negative: Vec::new() };
        Histogram { sum: 1.0, counts, positive_spans: vec![Span { offset: 0, length: BUCKETS as u32 }], ..Histogram::stale() }
    };
    let write = |world: &mut World, samples: &mut dyn Iterator<Item = u64>| {
        let (mut builder, mut canonical) = (BatchBuilder::new(ConflictPolicy::Reject), Vec::new());
        labels::canonicalize(&mut vec![("__name__", "wide")], &mut canonical).unwrap();
        let series = builder.define(&canonical);
        samples.for_each(|at| builder.push_defined_histogram(series, time_ms(at), &histogram(at).encoded()));
        world.apply(builder);
    };
    let read = |world: &World, first: u64, last: u64| {
        let (mut reader, mut times) = (world.shard.reader().with_rollups(Resolution::FiveMinutes).at_most(32 << 20), Vec::new());
        reader.read(0, time_ms(first), time_ms(last), &mut times, &mut Vec::new())?;
        Ok::<_, tern_storage::StorageError>(
            reader.histograms().drain(..).map(|(at, histogram)| (times[at as usize], histogram)).collect::<Vec<_>>(),
        )
    };
    let expected = |samples: &[u64]| samples.iter().map(|at| (time_ms(*at), histogram(*at))).collect::<Vec<_>>();
    let mut world = World::new();
    // Two tables at a time have alternating samples.
    for table in 0..6 {
        write(&mut world, &mut (0..100).map(|at| 1 + table / 2 * 200 + at * 2 + table % 2));
        world.seal();
    }
    assert!(peak_of(|| write(&mut world, &mut [1, 600].into_iter())) < PEAK_MAX, "a repeated write");
    assert!(read(&world, 1, 600).is_err_and(|error| matches!(error, tern_storage::StorageError::SeriesTooLarge(_))));
    assert!(peak_of(|| world.shard.compact(world.shard.compactable(time_ms(4 * 3600))[0]).unwrap()) < PEAK_MAX, "compaction");
    assert_eq!(world.shard.stats().tables, 1);
    assert!(read(&world, 199, 202).unwrap() == expected(&[199, 200, 201, 202]));
    assert!(peak_of(|| assert_eq!(world.maintain(FIRST_DAY + 3), 1)) < PEAK_MAX, "the rollup");
    assert!(read(&world, 1, 600).unwrap() == expected(&[300, 600]));

    let mut world = World::new();
    (0..6).for_each(|batch| write(&mut world, &mut (1..=100).map(|at| batch * 100 + at)));
    assert!(peak_of(|| world.seal()) < PEAK_MAX, "a seal");
    assert!(read(&world, 31, 34).unwrap() == expected(&[31, 32, 33, 34]));
}

/// Decoded, the samples of this day take 69 MB.
#[test]
fn the_floats_of_a_dense_series_are_never_decoded_all_at_once() {
    // Four times a piece: columns double as they grow, and are copied to be sorted.
    const PEAK_MAX: usize = 64 << 20;
    let (start_ms, hour_ms) = (FIRST_DAY * DAY_MS, 3_600_000);
    let mut samples: Vec<(i64, f64)> = (0..DAY_MS / 20).map(|at| (start_ms + at * 20, (at % 7001) as f64 / 10.0)).collect();
    let mut world = World::new();
    samples.chunks(500_000).for_each(|part| world.write(part.iter().map(|(time_ms, value)| (1, *time_ms, *value))));
    let is_refused = |read| matches!(read, Err(tern_storage::StorageError::SeriesTooLarge(_)));
    let read_head = || world.shard.reader().at_most(1 << 20).read(1, start_ms, i64::MAX, &mut Vec::new(), &mut Vec::new());
    assert!(peak_of(|| assert!(is_refused(read_head()))) < 4 << 20, "a read of the head");
    world.seal();

    // A second table, a deletion, a histogram that is reset between two hours, and series before and behind the dense one.
    let deleted = start_ms + 5 * hour_ms - 100..=start_ms + 5 * hour_ms + 100;
    world.delete(*deleted.start(), *deleted.end());
    samples.retain(|(time_ms, _)| !deleted.contains(time_ms));
    samples.insert(1, (start_ms + 7, 0.5));
    world.write([(0, start_ms + 7, 1.0), (1, start_ms + 7, 0.5)].into_iter());
    let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
    let [gauge, last] = ["gauge", "last"].map(|name| {
        let mut canonical = Vec::new();
        labels::canonicalize(&mut vec![("__name__", name)], &mut canonical).unwrap();
        builder.define(&canonical)
    });
    builder.push_defined(last, start_ms + 7, 2.0);
    for (after_ms, count) in [(-3, 8), (-1, 9), (1, 1), (3, 2), (5, 3)] {
        let counts = Counts::Integer { count, zero_count: count, positive: Vec::new(), negative: Vec::new() };
        builder.push_defined_histogram(
            gauge,
            start_ms + hour_ms + after_ms,
            &Histogram { sum: 1.0, counts, ..Histogram::stale() }.encoded(),
        );
    }
    world.apply(builder);
    world.seal();

    let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
    builder.set_command(&batch::Command::Digest { series: 1..2 });
    world.apply(builder);
    let digest = || {
        let day = world.shard.digest(world.entries, start_ms + DAY_MS).unwrap().unwrap().parts[0].days[&FIRST_DAY];
        assert_eq!((day.series, day.count), (1, samples.len() as u64 + 5));
    };
    let peak = peak_of(digest);
    assert!(peak < PEAK_MAX, "the digest took {peak} bytes");
    assert!(peak_of(|| assert_eq!(world.maintain(FIRST_DAY + 3), 1)) < PEAK_MAX, "the rollup");

    let (times, values): (Vec<i64>, Vec<f64>) = samples.into_iter().unzip();
    for resolution in Resolution::ALL {
        let mut buckets = Vec::new();
        rollup::fold(&times, &values, resolution.width_ms(), &mut buckets);
        assert!(read(&world.shard, 1, FIRST_DAY..FIRST_DAY + 1, resolution) == (buckets, 3), "{resolution:?}");
        assert_eq!([0, 2].map(|series| count(&read(&world.shard, series, FIRST_DAY..FIRST_DAY + 1, resolution).0)), [1, 1]);
    }
}
