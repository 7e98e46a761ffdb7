//! What tables keep in memory: the chunks of recent seals, and decoded timestamps.

use model::heap;
use model::histogram::{CUSTOM_BUCKETS_SCHEMA, Counts, Histogram, Span};
use tern_storage::batch::{BatchBuilder, ConflictPolicy};
use tern_storage::histogram::Encoded;
use tern_storage::index::DAY_MS;
use tern_storage::rollup::Resolution;
use tern_storage::{Engine, EngineOptions, HashKey, Reader, StorageError, labels};

use crate::allocator::{peak_of, used};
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

/// Returns the peak of a read that exceeds its limit, and what the reader holds afterwards, in bytes.
fn refused_read(world: &World) -> (usize, isize) {
    let (mut reader, before) = (world.shard.reader().at_most(1 << 20), used());
    let mut read = || reader.read(0, 0, i64::MAX, &mut Vec::new(), &mut Vec::new());
    (peak_of(|| assert!(matches!(read(), Err(StorageError::SeriesTooLarge(_))))), used() - before)
}

#[test]
fn a_readers_limit_holds_for_floats_that_were_just_sealed() {
    let mut world = World::new();
    (0..30).for_each(|batch| world.write((0..100_000).map(|at| (0, FIRST_DAY * DAY_MS + batch * 100_000 + at, 0.0))));
    let (mut idle, before) = (world.shard.reader(), used());
    idle.read(0, 0, i64::MAX, &mut Vec::new(), &mut Vec::new()).unwrap();
    assert!(used() - before < 2 << 20, "an idle reader keeps {} bytes", used() - before);
    world.seal();
    let (peak, _) = refused_read(&world);
    assert!(peak < 8 << 20, "{peak} bytes");
}

/// Encoded, these take 150 MiB: each has other bounds than the one before.
#[test]
fn histograms_that_were_just_sealed_are_not_copied_at_once_and_not_kept_by_an_idle_reader() {
    let mut world = World::new();
    world.write([(0, FIRST_DAY * DAY_MS, 0.0)].into_iter());
    for at in 1..=2400 {
        let (custom_values, mut builder) =
            ((0..8192).map(|bound| (bound + at % 2) as f64).collect(), BatchBuilder::new(ConflictPolicy::Reject));
        let counts = Counts::Integer { count: 1, zero_count: 0, positive: vec![1], negative: Vec::new() };
        let (schema, positive_spans) = (CUSTOM_BUCKETS_SCHEMA, vec![Span { offset: 0, length: 1 }]);
        let histogram = Histogram { sum: 1.0, schema, counts, positive_spans, custom_values, ..Histogram::stale() };
        builder.push_histogram(0, FIRST_DAY * DAY_MS + at, &histogram.encoded());
        world.apply(builder);
    }
    let mut of_head = world.shard.reader().at_most(4 << 20);
    assert!(of_head.read(0, 0, i64::MAX, &mut Vec::new(), &mut Vec::new()).is_err());
    world.seal();
    let before = used();
    drop(of_head);
    assert!(before - used() < 8 << 20, "a reader kept {} bytes of the head", before - used());
    let (peak, held) = refused_read(&world);
    assert!(peak < 64 << 20 && held < 4 << 20, "{peak} and {held} bytes");
}

#[test]
fn freeing_what_no_cache_has_kept_does_not_raise_a_querys_limit() {
    heap::measure_with(used);
    let mut world = World::new();
    (world.engine, world.shard) = open_with(&world.disk, EngineOptions { recent_bytes_max: 0, block_cache_bytes: 256 << 10, ..options() });
    for bucket in 0..10 {
        world.write(irregular_times(bucket).map(|time_ms| (0, time_ms, (time_ms as f64).sin())));
    }
    world.seal();
    let before = heap::held_by_thread();
    world.shard.reader().cached().read(0, 0, i64::MAX, &mut Vec::new(), &mut Vec::new()).unwrap();
    let counted = heap::held_by_thread() - before;
    assert!(counted.abs() < 256 << 10, "{counted} bytes");
}

/// Neighbouring buckets differ by little, and each bucket changes by much.
#[test]
fn the_estimate_of_a_seal_covers_histograms_that_grow_on_disk() {
    let mut world = World::new();
    world.write([(0, FIRST_DAY * DAY_MS, 0.0)].into_iter());
    for at in 1..=500 {
        let positive = vec![(at as f64).sin().to_bits() & ((1 << 50) - 1); 2000];
        let counts = Counts::Integer { count: positive.iter().sum(), zero_count: 0, positive, negative: Vec::new() };
        let histogram = Histogram { sum: 1.0, counts, positive_spans: vec![Span { offset: 0, length: 2000 }], ..Histogram::stale() };
        let [first, repeated] = [(); 2].map(|()| {
            let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
            builder.push_histogram(0, FIRST_DAY * DAY_MS + at, &histogram.encoded());
            world.apply(builder);
            world.shard.seal_disk_bytes()
        });
        assert_eq!(first, repeated, "a duplicate takes no space");
    }
    let (memory, estimate, frozen) = (world.shard.head_bytes(), world.shard.seal_disk_bytes(), world.shard.freeze().unwrap());
    frozen.seal().unwrap();
    let written = world.shard.raw_bytes(FIRST_DAY);
    assert!((3 * memory..=estimate).contains(&written), "{memory} bytes became {written}, {estimate} were expected");
    assert_eq!(world.shard.seal_disk_bytes(), 0);
}

/// RocksDB's blocks are not the allocator's to count.
fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next()?.parse::<usize>().ok());
    kib.unwrap() << 10
}

/// Each of the day's tables has half a megabyte in one block, of a series of its own.
#[test]
fn the_memory_of_a_days_compaction_or_rollup_does_not_grow_with_its_tables() {
    const TABLES: i64 = 156;
    let (folder, mut world) = (tempfile::tempdir().unwrap(), World::new());
    world.engine = Engine::open(folder.path(), EngineOptions { spill_bytes: 1 << 20, recent_bytes_max: 0, ..options() }).unwrap();
    world.engine.set_hash_key(HashKey([7; 16])).unwrap();
    world.shard = world.engine.open_shard(0).unwrap();
    let counts = Counts::Integer { count: 1, zero_count: 0, positive: vec![1], negative: Vec::new() };
    let (schema, positive_spans) = (CUSTOM_BUCKETS_SCHEMA, vec![Span { offset: 0, length: 1 }]);
    let custom_values = (0..u16::MAX).map(f64::from).collect();
    let wide = Histogram { sum: 1.0, schema, counts, positive_spans, custom_values, ..Histogram::stale() };
    let days = [FIRST_DAY, FIRST_DAY + 1];
    for table in 0..TABLES {
        let (mut builder, mut canonical) = (BatchBuilder::new(ConflictPolicy::Reject), Vec::new());
        labels::canonicalize(&mut vec![("__name__", "wide"), ("n", &table.to_string())], &mut canonical).unwrap();
        let series = builder.define(&canonical);
        days.iter().for_each(|day| builder.push_defined_histogram(series, day * DAY_MS + 1 + table % 12 * DAY_MS / 12, &wide.encoded()));
        world.apply(builder);
        world.seal();
    }
    assert_eq!(world.shard.tables().len() as i64, 2 * TABLES);
    let (before, greatest) = (resident_bytes(), std::cell::Cell::new(0));
    let measure = || {
        greatest.set(greatest.get().max(resident_bytes().saturating_sub(before)));
        true
    };
    assert_eq!(world.shard.compact_day(days[1], &measure).unwrap(), TABLES as u64);
    assert!(greatest.get() < 64 << 20, "the compaction took {} MiB", greatest.get() >> 20);
    assert_eq!(world.roll_up((FIRST_DAY + 3) * DAY_MS + 3_600_000, &measure).unwrap(), 1);
    assert!(greatest.get() < 64 << 20, "the rollup took {} MiB", greatest.get() >> 20);
    for series in 0..TABLES as u32 {
        let mut reader = world.shard.reader().with_rollups(Resolution::FiveMinutes);
        reader.read(series, 0, i64::MAX, &mut Vec::new(), &mut Vec::new()).unwrap();
        assert!(reader.histograms().iter().map(|(_, histogram)| histogram).eq([&wide; 2]), "series {series}");
    }
}
