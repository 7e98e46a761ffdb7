//! What tables keep in memory: the chunks of recent seals, and decoded timestamps.

use tern_storage::batch::{BatchBuilder, ConflictPolicy};
use tern_storage::index::DAY_MS;
use tern_storage::{EngineOptions, Reader};

use crate::allocator::peak_of;
use crate::world::{FIRST_DAY, World, open_with, options};

/// Two milliseconds apart, with a gap in each chunk. Decoded they take 800 kB, encoded almost nothing.
fn irregular_times(bucket: i64) -> impl Iterator<Item = i64> {
    (0..100_000).map(move |at| FIRST_DAY * DAY_MS + bucket * DAY_MS / 12 + 2 * at + at / 5000)
}

fn with_a_megabyte_for_tables() -> World {
    let mut world = World::new();
    (world.engine, world.shard) = open_with(&world.disk, EngineOptions { recent_bytes_max: 1 << 20, ..options() });
    world
}

#[test]
fn idle_readers_keep_no_chunks_in_memory_and_go_on_from_disk() {
    let (mut world, mut readers) = (with_a_megabyte_for_tables(), Vec::new());
    let read = |reader: &mut Reader, bucket: i64| {
        let (wanted, mut found) = (Vec::from_iter(irregular_times(bucket).take(10)), Vec::new());
        reader.read(0, wanted[0], wanted[9], &mut found, &mut Vec::new()).unwrap();
        assert_eq!(found, wanted);
    };
    let peak = peak_of(|| {
        for bucket in 0..80 {
            world.write(irregular_times(bucket).map(|time_ms| (0, time_ms, 0.0)));
            world.seal();
            readers.push(world.shard.reader());
            read(&mut readers[bucket as usize], bucket);
        }
    });
    assert!(peak < 40 << 20, "{peak} bytes");
    readers.iter_mut().zip(0..).for_each(|(reader, bucket)| read(reader, bucket));
}

#[test]
fn the_limit_holds_within_one_series() {
    let mut world = with_a_megabyte_for_tables();
    for bucket in 0..20 {
        world.write(irregular_times(bucket).map(|time_ms| (0, time_ms, 0.0)));
    }
    world.seal();
    let (mut reader, mut times, mut values) = (world.shard.reader(), Vec::with_capacity(3 << 20), Vec::with_capacity(3 << 20));
    let peak = peak_of(|| reader.read(0, 0, i64::MAX, &mut times, &mut values).unwrap());
    assert!(peak < 8 << 20, "{peak} bytes");
    assert!(times.into_iter().eq((0..20).flat_map(irregular_times)));
}

/// Decoded, these timestamps take 37 MiB, and no two chunks have the same.
#[test]
fn the_tables_of_a_backfill_share_one_limit_on_decoded_timestamps() {
    let mut world = World::new();
    (world.engine, world.shard) = open_with(&world.disk, EngineOptions { spill_bytes: 4 << 20, ..options() });
    let times = |series: i64| {
        (0..24).flat_map(move |bucket| (0..2000).map(move |at| FIRST_DAY * DAY_MS + bucket * DAY_MS / 12 + at + i64::from(at > series)))
    };
    for series in 0..100 {
        let (mut builder, mut canonical) = (BatchBuilder::new(ConflictPolicy::Reject), Vec::new());
        tern_storage::labels::canonicalize(&mut vec![("__name__", "x"), ("n", &series.to_string())], &mut canonical).unwrap();
        let defined = builder.define(&canonical);
        times(series).for_each(|time_ms| builder.push_defined(defined, time_ms, 0.0));
        world.apply(builder);
    }
    let peak = peak_of(|| world.seal());
    assert!(peak < 16 << 20, "{peak} bytes");
    for series in [0, 99] {
        let mut found = Vec::new();
        world.shard.reader().read(series, 0, i64::MAX, &mut found, &mut Vec::new()).unwrap();
        assert!(found.into_iter().eq(times(series.into())));
    }
}
