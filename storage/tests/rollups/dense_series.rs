//! A series with a sample in every millisecond is merged and rolled up in pieces.

use model::histogram::{Counts, Histogram};
use tern_storage::batch::{BatchBuilder, ConflictPolicy};
use tern_storage::histogram::Encoded;
use tern_storage::index::DAY_MS;
use tern_storage::rollup::Resolution;
use tern_storage::{EngineOptions, labels};

use crate::allocator::peak_of;
use crate::world::{FIRST_DAY, World, open_with, options};

const SAMPLES: i64 = 900_000;
/// The samples straddle the end of the day's first hour.
const START_MS: i64 = FIRST_DAY * DAY_MS + 3_200_000;
const TABLES: i64 = 3;

/// Each is a chunk of its own, and the counter is reset now and then.
fn histogram(at: i64) -> Histogram {
    let count = at as u64 % 65_537;
    let counts = Counts::Integer { count, zero_count: count, positive: Vec::new(), negative: Vec::new() };
    Histogram { schema: at as i32 % 2, sum: at as f64, counts, ..Histogram::stale() }
}

/// One series of floats and histograms in tables that overlap, with a deleted range.
fn dense_world(spill_bytes: usize) -> World {
    let mut world = World::new();
    (world.engine, world.shard) = open_with(&world.disk, EngineOptions { spill_bytes, recent_bytes_max: 0, ..options() });
    for table in 0..TABLES {
        let (mut builder, mut canonical) = (BatchBuilder::new(ConflictPolicy::Reject), Vec::new());
        labels::canonicalize(&mut vec![("__name__", "gauge")], &mut canonical).unwrap();
        let series = builder.define(&canonical);
        for at in (0..SAMPLES).filter(|at| at / 100_000 % TABLES == table) {
            match at % 5 {
                0 => builder.push_defined(series, START_MS + at, (at as f64).sin()),
                _ => builder.push_defined_histogram(series, START_MS + at, &histogram(at).encoded()),
            }
        }
        world.apply(builder);
        world.seal();
    }
    world.delete(START_MS + 150_000, START_MS + 249_999);
    world.seal();
    world
}

/// Everything that a reader finds, as text.
fn content(world: &World, resolution: Resolution) -> String {
    let (mut reader, mut times, mut values) = (world.shard.reader().with_rollups(resolution), Vec::new(), Vec::new());
    reader.read(0, FIRST_DAY * DAY_MS, (FIRST_DAY + 1) * DAY_MS, &mut times, &mut values).unwrap();
    let histograms = Vec::from_iter(reader.histograms().drain(..).map(|(at, histogram)| (at, histogram.schema, histogram.sum)));
    format!("{times:?} {values:?} {histograms:?} {:?}", reader.buckets())
}

#[test]
fn a_compaction_holds_only_a_piece_of_a_dense_series() {
    let world = dense_world(4 << 20);
    let before = content(&world, Resolution::Hour);
    let peak = peak_of(|| assert_eq!(world.shard.compact(world.shard.compactable(i64::MAX)[0]).unwrap(), SAMPLES as u64 - 100_000));
    assert!(peak < 60 << 20, "{peak} bytes");
    assert_eq!(world.shard.stats().tables, 1);
    assert!(content(&world, Resolution::Hour) == before);
}

#[test]
fn a_rollup_holds_only_a_piece_of_a_dense_series_and_gives_the_same() {
    let (mut whole, mut in_pieces) = (dense_world(256 << 20), dense_world(4 << 20));
    assert_eq!(whole.maintain(FIRST_DAY + 4), 1);
    let peak = peak_of(|| assert_eq!(in_pieces.maintain(FIRST_DAY + 4), 1));
    assert!(peak < 24 << 20, "{peak} bytes");
    for resolution in Resolution::ALL {
        assert_eq!(content(&in_pieces, resolution), content(&whole, resolution));
    }
}
