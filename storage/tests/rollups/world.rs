//! One shard on an in-memory disk, with a counter and a gauge.

use std::sync::Arc;

use model::matcher::Matcher;
use model::rollup::RollupBucket;
use tern_storage::batch::{BatchBuilder, ConflictPolicy, Deletion};
use tern_storage::index::DAY_MS;
use tern_storage::rollup::Resolution;
use tern_storage::{Engine, EngineOptions, HashKey, MemoryDisk, RollupRetention, Shard, batch, labels, rollup};

pub const STEP_MS: i64 = 60_000;
pub const FIRST_DAY: i64 = 20_000;
pub const MANY: u32 = 1000;

pub struct World {
    pub disk: MemoryDisk,
    pub engine: Arc<Engine>,
    pub shard: Arc<Shard>,
    pub entries: u64,
}

pub fn options() -> EngineOptions {
    let rollups = RollupRetention { five_minutes_ms: 10 * DAY_MS, hour_ms: 100 * DAY_MS };
    EngineOptions { retention_ms: 2 * DAY_MS, rollups, ..EngineOptions::default() }
}

pub fn open(disk: &MemoryDisk) -> (Arc<Engine>, Arc<Shard>) {
    open_with(disk, options())
}

pub fn open_with(disk: &MemoryDisk, options: EngineOptions) -> (Arc<Engine>, Arc<Shard>) {
    let engine = Engine::open_in_memory(disk, options).unwrap();
    engine.set_hash_key(HashKey([7; 16])).unwrap();
    let shard = engine.open_shard(0).unwrap();
    (engine, shard)
}

/// A counter that is reset now and then (series 0), and a gauge (series 1).
pub fn value(series: u32, time_ms: i64) -> f64 {
    let minute = time_ms / STEP_MS;
    if series == 0 { (minute % 1000) as f64 * 3.0 } else { ((minute * 7919) % 100) as f64 / 10.0 }
}

/// Times of a day's samples, and their values.
pub fn samples(series: u32, day: i64) -> (Vec<i64>, Vec<f64>) {
    let times: Vec<i64> = (0..DAY_MS / STEP_MS).map(|minute| day * DAY_MS + minute * STEP_MS + 7).collect();
    let values = times.iter().map(|&time| value(series, time)).collect();
    (times, values)
}

pub fn expected(series: u32, day: i64, resolution: Resolution) -> Vec<RollupBucket> {
    let (times, values) = samples(series, day);
    let mut buckets = Vec::new();
    rollup::fold(&times, &values, resolution.width_ms(), &mut buckets);
    buckets
}

/// Buckets of a series, and how many raw samples it has, in some days.
pub fn read(shard: &Shard, series: u32, days: std::ops::Range<i64>, resolution: Resolution) -> (Vec<RollupBucket>, usize) {
    let mut reader = shard.reader().with_rollups(resolution);
    let (mut times, mut values) = (Vec::new(), Vec::new());
    reader.read(series, days.start * DAY_MS, days.end * DAY_MS - 1, &mut times, &mut values).unwrap();
    (reader.buckets(), times.len())
}

impl World {
    pub fn new() -> Self {
        let disk = MemoryDisk::new();
        let (engine, shard) = open(&disk);
        Self { disk, engine, shard, entries: 0 }
    }

    pub fn apply(&mut self, mut builder: BatchBuilder) {
        self.entries += 1;
        self.shard.apply(self.entries, &batch::join(&[builder.encode().into()])).unwrap();
    }

    pub fn write(&mut self, samples: impl Iterator<Item = (u32, i64, f64)>) {
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        let defined = ["counter", "gauge"].map(|name| {
            let mut canonical = Vec::new();
            labels::canonicalize(&mut vec![("__name__", name)], &mut canonical).unwrap();
            builder.define(&canonical)
        });
        samples.for_each(|(series, time, value)| builder.push_defined(defined[series as usize], time, value));
        self.apply(builder);
    }

    pub fn write_days(&mut self, days: std::ops::Range<i64>) {
        for day in days {
            for series in [0, 1] {
                let (times, values) = samples(series, day);
                self.write(times.into_iter().zip(values).map(|(time, value)| (series, time, value)));
            }
        }
    }

    /// One sample every five minutes for each of many series, that compresses badly.
    pub fn write_many(&mut self, day: i64, step_ms: i64, shift_ms: i64) {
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

    pub fn seal(&self) {
        if let Some(frozen) = self.shard.freeze() {
            frozen.persist().unwrap();
            self.shard.release(frozen);
        }
    }

    pub fn delete(&mut self, start_ms: i64, end_ms: i64) {
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        builder.push_deletion(&Deletion { matchers: vec![Matcher::equal("__name__", "gauge")], start_ms, end_ms });
        self.apply(builder);
    }

    /// What happens every minute, as of the beginning of a day.
    pub fn maintain(&mut self, day: i64) -> usize {
        let now_ms = day * DAY_MS + 3_600_000;
        self.engine.expire(now_ms).unwrap();
        self.roll_up(now_ms, &|| true).unwrap()
    }

    pub fn roll_up(&mut self, now_ms: i64, should_continue: &dyn Fn() -> bool) -> tern_storage::Result<usize> {
        self.order_roll_up(now_ms);
        self.engine.roll_up(0, should_continue)
    }

    /// As the leader does.
    pub fn order_roll_up(&mut self, now_ms: i64) {
        self.order_roll_up_from(now_ms, Some(Resolution::FiveMinutes));
    }

    pub fn order_roll_up_from(&mut self, now_ms: i64, finest: Option<Resolution>) {
        let days = self.shard.raw_days_before((now_ms - options().retention_ms - 3_600_000).div_euclid(DAY_MS));
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        builder.set_command(&batch::Command::RollUp { now_ms, days, finest });
        self.apply(builder);
    }

    pub fn restart(&mut self) {
        (self.engine, self.shard) = open(&self.disk);
    }
}

pub fn count(buckets: &[RollupBucket]) -> u64 {
    buckets.iter().map(|bucket| bucket.count).sum()
}
