//! A dry run foresees the lookups of `apply`, also on replicas that have sealed at other moments.

use model::histogram::{Counts, Histogram, Span};
use tern_storage::batch::{BatchBuilder, ConflictPolicy};
use tern_storage::histogram::Encoded;
use tern_storage::index::DAY_MS;

use crate::world::{FIRST_DAY, World, open_with, options};

const START_MS: i64 = FIRST_DAY * DAY_MS;

fn floats(policy: ConflictPolicy, series: u32, times: impl IntoIterator<Item = i64>) -> BatchBuilder {
    let mut builder = BatchBuilder::new(policy);
    times.into_iter().for_each(|time_ms| builder.push(series, START_MS + time_ms, 2.0));
    builder
}

#[test]
fn a_sample_that_is_newer_than_the_sealed_ones_of_its_series_is_not_looked_up() {
    let mut world = World::new();
    world.write([(0, START_MS + 10, 1.0), (1, START_MS + 1000, 1.0)].into_iter());
    world.seal();
    for restarts in [false, true] {
        if restarts {
            world.restart();
        }
        let (late, sealed) = (floats(ConflictPolicy::Reject, 0, [500, 11]), floats(ConflictPolicy::Reject, 0, [10]));
        world.shard.take_looked_up();
        world.apply(late);
        assert!(!world.shard.take_looked_up());
        world.apply(sealed);
        assert!(world.shard.take_looked_up() && world.shard.stats().head_samples == 2, "the conflict is found");
    }
}

#[test]
fn a_late_sample_is_looked_up_even_if_the_head_has_its_time() {
    let mut world = World::new();
    (world.engine, world.shard) = open_with(&world.disk, tern_storage::EngineOptions { recent_bytes_max: 0, ..options() });
    world.write((0..2).map(|time_ms| (0, START_MS + time_ms, 1.0)));
    world.seal();
    world.apply(floats(ConflictPolicy::LastWriteWins, 0, 0..2));
    world.disk.spoil("raw_", 1, true);
    let read = world.shard.reader().dry_run(&floats(ConflictPolicy::Reject, 0, 0..2).encode(), || false);
    assert!(read.is_err_and(|error| error.is_damage()), "the table is read");
}

#[test]
fn late_samples_beside_many_unsealed_histograms_may_be_slow_elsewhere() {
    let mut world = World::new();
    world.write([(0, START_MS, 1.0), (1, START_MS + 1000, 1.0)].into_iter());
    let counts = Counts::Integer { count: 20_000, zero_count: 0, positive: vec![1; 20_000], negative: Vec::new() };
    let wide = Histogram { sum: 1.0, counts, positive_spans: vec![Span { offset: 0, length: 20_000 }], ..Histogram::stale() };
    let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
    (1..=100).for_each(|time_ms| builder.push_histogram(0, START_MS + time_ms, &wide.encoded()));
    world.apply(builder);
    let reader = world.shard.reader();
    for (series, time_ms, expected) in [(0, 50, true), (0, 101, false), (1, 50, false)] {
        let batch = floats(ConflictPolicy::Reject, series, [time_ms]).encode();
        assert_eq!([reader.needs_lookups(&batch), reader.may_be_slow_elsewhere(&batch)], [expected; 2], "{series} at {time_ms}");
    }
}
