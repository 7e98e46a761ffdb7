//! The memory that it takes to roll up, seal, compact and deduplicate large series.

use std::sync::Arc;

use model::histogram::{Counts, Histogram, Span};
use tern_storage::batch::{BatchBuilder, ConflictPolicy};
use tern_storage::histogram::Encoded;
use tern_storage::index::DAY_MS;
use tern_storage::rollup::Resolution;
use tern_storage::{Engine, EngineOptions, HashKey, batch, labels, rollup};

use crate::allocator::peak_of;
use crate::world::{FIRST_DAY, STEP_MS, World, count, open_with, options, read};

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
    let should_continue = || {
        greatest.set(greatest.get().max(engine.stats().unwrap().recent_bytes));
        true
    };
    world.roll_up((FIRST_DAY + 4) * DAY_MS + 3_600_000, &should_continue).unwrap();
    assert!(greatest.get() < 2 * LIMIT as u64, "{} bytes, {LIMIT} are allowed", greatest.get());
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
    let mut late = BatchBuilder::new(ConflictPolicy::Reject);
    late.push(0, time_ms(31), 1.0);
    late.push_histogram(0, time_ms(32), &Histogram::stale().encoded());
    assert!(peak_of(|| world.apply(late)) < 4 << 20, "smaller samples are compared without the buckets");
    assert!(read(&world, 31, 34).unwrap() == expected(&[31, 32, 33, 34]));
}

/// Decoded, the chunks of these tables take 200 MiB, and all of them overlap.
#[test]
fn overlapping_chunks_of_histograms_are_not_decoded_together() {
    const TABLES: u64 = 50;
    const BUCKETS: usize = 1 << 13;
    let sample = |at: u64| {
        let mut positive = vec![0; BUCKETS];
        positive[0] = at;
        let counts = Counts::Integer { count: at, zero_count: 0, positive, negative: Vec::new() };
        let positive_spans = vec![Span { offset: 0, length: BUCKETS as u32 }];
        (FIRST_DAY * DAY_MS + at as i64, Histogram { sum: 1.0, counts, positive_spans, ..Histogram::stale() })
    };
    let mut world = World::new();
    for table in 0..TABLES {
        let (mut builder, mut canonical) = (BatchBuilder::new(ConflictPolicy::Reject), Vec::new());
        labels::canonicalize(&mut vec![("__name__", "wide")], &mut canonical).unwrap();
        let series = builder.define(&canonical);
        for (time_ms, histogram) in (0..64).map(|row| sample(1 + row * TABLES + table)) {
            builder.push_defined_histogram(series, time_ms, &histogram.encoded());
        }
        world.apply(builder);
        world.seal();
    }
    let peak = peak_of(|| assert_eq!(world.shard.compact(world.shard.compactable(i64::MAX)[0]).unwrap(), 64 * TABLES));
    assert!(peak < 128 << 20, "{peak} bytes");
    for first in (1..=64 * TABLES).step_by(200) {
        let (mut reader, mut times, expected) = (world.shard.reader(), Vec::new(), Vec::from_iter((first..first + 200).map(sample)));
        reader.read(0, expected[0].0, expected[199].0, &mut times, &mut Vec::new()).unwrap();
        assert!(reader.histograms().drain(..).map(|(at, histogram)| (times[at as usize], histogram)).eq(expected), "from {first}");
    }
}

/// Neighbours have different bounds, so each sample is a chunk of 64 KiB, 400 MiB in all. Each resets the counter, too.
#[test]
fn the_chunks_of_a_large_series_of_histograms_are_not_held_together() {
    const SAMPLES: u64 = 6400;
    const PEAK_MAX: usize = 256 << 20;
    let sample = |at: u64| {
        let custom_values = (0..8192).map(|bound| (bound + at % 2) as f64).collect();
        let count = 2 * SAMPLES - at;
        let counts = Counts::Integer { count, zero_count: 0, positive: vec![count], negative: Vec::new() };
        let (schema, positive_spans) = (model::histogram::CUSTOM_BUCKETS_SCHEMA, vec![Span { offset: 0, length: 1 }]);
        (
            FIRST_DAY * DAY_MS + 1 + at as i64 * 1000,
            Histogram { sum: 1.0, schema, counts, positive_spans, custom_values, ..Histogram::stale() },
        )
    };
    let write = |world: &mut World, samples: &mut dyn Iterator<Item = u64>| {
        let (mut builder, mut canonical) = (BatchBuilder::new(ConflictPolicy::Reject), Vec::new());
        labels::canonicalize(&mut vec![("__name__", "wide")], &mut canonical).unwrap();
        let series = builder.define(&canonical);
        samples.map(sample).for_each(|(time_ms, histogram)| builder.push_defined_histogram(series, time_ms, &histogram.encoded()));
        world.apply(builder);
    };
    let read = |world: &World, first: u64, last: u64| {
        let (mut reader, mut times) = (world.shard.reader().with_rollups(Resolution::FiveMinutes).at_most(64 << 20), Vec::new());
        reader.read(0, sample(first).0, sample(last).0, &mut times, &mut Vec::new())?;
        Ok::<_, tern_storage::StorageError>(Vec::from_iter(reader.histograms().drain(..).map(|(at, it)| (times[at as usize], it))))
    };
    // On a real disk, whose files the allocator does not count.
    let (folder, mut world) = (tempfile::tempdir().unwrap(), World::new());
    world.engine = Engine::open(folder.path(), EngineOptions { spill_bytes: 16 << 20, recent_bytes_max: 0, ..options() }).unwrap();
    world.engine.set_hash_key(HashKey([7; 16])).unwrap();
    world.shard = world.engine.open_shard(0).unwrap();
    for table in 0..32 {
        write(&mut world, &mut (0..SAMPLES).filter(|at| at / 2 % 32 == table));
        world.seal();
    }
    let peak = peak_of(|| assert_eq!(world.shard.compact(world.shard.compactable(i64::MAX)[0]).unwrap(), SAMPLES));
    assert!(peak < PEAK_MAX, "compaction took {peak} bytes");
    assert!(peak_of(|| write(&mut world, &mut [0, SAMPLES - 1].into_iter())) < PEAK_MAX, "a repeated write");
    assert!(peak_of(|| assert!(read(&world, 0, SAMPLES).is_err())) < PEAK_MAX, "a query");
    for first in [0, 3000, SAMPLES - 200] {
        assert!(read(&world, first, first + 199).unwrap().into_iter().eq((first..first + 200).map(sample)), "from {first}");
    }
    let peak = peak_of(|| assert_eq!(world.maintain(FIRST_DAY + 3), 1));
    assert!(peak < PEAK_MAX, "the rollup took {peak} bytes");
    // The first 32 MiB, then the last of each hour.
    let kept = (32_usize << 20).div_ceil(sample(0).1.memory_bytes()) as u64;
    assert!(read(&world, 0, SAMPLES).unwrap().into_iter().eq((0..kept).chain([3599, SAMPLES - 1]).map(sample)));
    // Late ones are added only in an hour that has none.
    write(&mut world, &mut [6000, 7200, 7201].into_iter());
    world.seal();
    assert_eq!(world.maintain(FIRST_DAY + 3), 1);
    assert!(read(&world, 0, 7201).unwrap().into_iter().eq((0..kept).chain([3599, SAMPLES - 1, 7201]).map(sample)));
}

/// Every sample is a chunk, and there are more than a seal collects at once.
#[test]
fn a_sparse_backfill_is_sealed_whole() {
    const SERIES: u32 = 50_000;
    let times: Vec<i64> = (0..24).map(|at| FIRST_DAY * DAY_MS + at * DAY_MS / 12).collect();
    let mut world = World::new();
    for thousand in 0..SERIES / 1000 {
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        for number in thousand * 1000..(thousand + 1) * 1000 {
            let mut canonical = Vec::new();
            labels::canonicalize(&mut vec![("__name__", "m"), ("n", &number.to_string())], &mut canonical).unwrap();
            let series = builder.define(&canonical);
            times.iter().for_each(|time_ms| builder.push_defined(series, *time_ms, number.into()));
        }
        world.apply(builder);
    }
    world.seal();
    assert_eq!(world.shard.stats().tables, 24);
    let (mut reader, mut found, mut values) = (world.shard.reader(), Vec::new(), Vec::new());
    for series in 0..SERIES {
        reader.read(series, times[0], times[23], &mut found, &mut values).unwrap();
        assert!(found == times && values == [f64::from(series); 24], "series {series}");
    }
}

#[test]
fn a_dense_series_is_found_by_time_in_memory_and_on_disk() {
    let start_ms = FIRST_DAY * DAY_MS;
    // Irregular, so that the timestamps are in shared blocks.
    let samples: Vec<(i64, f64)> = (0..300_000).map(|at| (start_ms + at * 10 + at % 3, at as f64)).collect();
    let mut world = World::new();
    world.write(samples.iter().map(|(time_ms, value)| (1, *time_ms, *value)));
    world.seal();
    for is_on_disk in [false, true] {
        if is_on_disk {
            world.restart();
        }
        for positions in [0..1, 131_071..131_073, 139_264..139_265, 200_000..260_000, 299_999..300_000, 0..300_000] {
            let (wanted, mut times, mut values) = (&samples[positions], Vec::new(), Vec::new());
            world.shard.reader().read(1, wanted[0].0, wanted[wanted.len() - 1].0, &mut times, &mut values).unwrap();
            assert!(times.into_iter().zip(values).eq(wanted.iter().copied()), "{:?}", wanted[0]);
        }
        let is_late = |time_ms: i64| {
            let mut batch = BatchBuilder::new(ConflictPolicy::Reject);
            batch.push(1, time_ms, 0.0);
            world.shard.reader().needs_lookups(&batch.encode())
        };
        assert_eq!([start_ms - DAY_MS, start_ms + 5, start_ms + 3_500_000].map(is_late), [false, true, false]);
        let repeated = [0, 8192, 16_383, 16_384, 16_385, 150_000, 299_999];
        world.write(repeated.into_iter().map(|at| (1, samples[at].0, samples[at].1)));
        assert_eq!(world.shard.stats().head_samples, 0, "all are duplicates");
    }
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
        let day = world.shard.digest(world.entries, start_ms + DAY_MS, None).unwrap().unwrap().parts[0].days[&FIRST_DAY];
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

/// Decoded, this series takes 48 MiB.
#[test]
fn samples_of_an_ha_pair_read_little_of_a_dense_series() {
    let (mut world, first_ms) = (World::new(), FIRST_DAY * DAY_MS);
    world.write((0..3 << 20).map(|at| (0, first_ms + at, 1.0)));
    for _ in ["in the head", "sealed"] {
        for (replica, time_ms) in [(1, first_ms), (2, first_ms + 1_000), (1, first_ms + 3_000_000)] {
            let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
            builder.set_ha_replica(replica, 15_000);
            builder.push(0, time_ms, 2.0);
            let peak = peak_of(|| world.apply(builder));
            assert!(peak < 12 << 20, "{peak} bytes at {time_ms}");
        }
        world.seal();
    }
}

/// Decoded, the histogram takes 512 KiB.
#[test]
fn ha_samples_and_stale_markers_decode_no_histogram_of_the_head() {
    let (mut world, first_ms) = (World::new(), FIRST_DAY * DAY_MS);
    world.write([(0, first_ms, 1.0)].into_iter());
    let counts = Counts::Integer { count: 0, zero_count: 0, positive: vec![0; 1 << 16], negative: Vec::new() };
    let wide = Histogram { sum: 0.0, counts, positive_spans: vec![Span { offset: 0, length: 1 << 16 }], ..Histogram::stale() };
    let mut stored = BatchBuilder::new(ConflictPolicy::Reject);
    stored.push_histogram(0, first_ms + 100_000, &wide.encoded());
    world.apply(stored);
    let mut of_replica = BatchBuilder::new(ConflictPolicy::Reject);
    of_replica.set_ha_replica(1, 15_000);
    for mut builder in [of_replica, BatchBuilder::new(ConflictPolicy::OnlyNewest)] {
        builder.push(0, first_ms + 99_000, 2.0);
        let peak = peak_of(|| world.apply(builder));
        assert!(peak < 400 << 10, "{peak} bytes");
    }
    let mut times = Vec::new();
    world.shard.reader().read(0, first_ms, i64::MAX, &mut times, &mut Vec::new()).unwrap();
    assert_eq!(times, [first_ms, first_ms + 100_000]);
}

/// The schema changes with every sample, so each is a chunk of its own, and the series has hundreds of records.
fn read_many_tiny_chunks(options: EngineOptions) {
    const SAMPLES: i64 = 100_000;
    let mut world = World::new();
    (world.engine, world.shard) = open_with(&world.disk, options);
    let time_ms = |at: i64| FIRST_DAY * DAY_MS + 2 * at;
    let histogram = |at: i64| Histogram { schema: at as i32 % 2, sum: at as f64, ..Histogram::stale() };
    let (mut builder, mut canonical) = (BatchBuilder::new(ConflictPolicy::Reject), Vec::new());
    labels::canonicalize(&mut vec![("__name__", "dense")], &mut canonical).unwrap();
    let series = builder.define(&canonical);
    (0..SAMPLES).for_each(|at| builder.push_defined_histogram(series, time_ms(at), &histogram(at).encoded()));
    world.apply(builder);
    world.seal();
    let read = |world: &World, (start_ms, end_ms): (i64, i64)| {
        let (mut reader, mut times) = (world.shard.reader().at_most(256 << 10), Vec::new());
        reader.read(0, start_ms, end_ms, &mut times, &mut Vec::new())?;
        let found = reader.histograms().drain(..).map(|(at, histogram)| (times[at as usize], histogram));
        Ok::<_, tern_storage::StorageError>(found.collect::<Vec<_>>())
    };
    let mut whole = None;
    assert!(peak_of(|| whole = read(&world, (time_ms(0), time_ms(SAMPLES))).err()) < 3 << 20);
    assert!(matches!(whole, Some(tern_storage::StorageError::SeriesTooLarge(_))));
    // Ranges that together cover every sample, with ends on and between samples.
    for first in (0..SAMPLES).step_by(331) {
        let expected = Vec::from_iter((first..SAMPLES.min(first + 331)).map(|at| (time_ms(at), histogram(at))));
        assert!(read(&world, (time_ms(first) - first % 2, time_ms(first + 330) + first % 3 % 2)).unwrap() == expected, "from {first}");
    }
    // A late sample finds the one that is stored at its time, and so is refused.
    let mut late = BatchBuilder::new(ConflictPolicy::Reject);
    (0..SAMPLES).step_by(997).for_each(|at| late.push(0, time_ms(at), 1.0));
    world.apply(late);
    for at in (0..SAMPLES).step_by(997) {
        assert!(read(&world, (time_ms(at), time_ms(at))).unwrap() == [(time_ms(at), histogram(at))], "at {at}");
    }
}

#[test]
fn a_series_of_many_tiny_chunks_is_read_in_part_and_within_the_limit() {
    read_many_tiny_chunks(EngineOptions { spill_bytes: 2 << 20, recent_bytes_max: 0, ..options() });
    // The table stays in memory.
    read_many_tiny_chunks(EngineOptions { spill_bytes: 16 << 20, recent_bytes_max: 1 << 30, ..options() });
}

#[test]
fn a_dry_run_stores_nothing_and_ends_before_the_step_that_took_too_long() {
    let times = || (0..100).map(|minute| FIRST_DAY * DAY_MS + minute * STEP_MS);
    let mut world = World::new();
    world.write(times().map(|time_ms| (1, time_ms, 1.0)));
    world.seal();
    for (policy, replica) in [(ConflictPolicy::Reject, 0), (ConflictPolicy::Reject, 7), (ConflictPolicy::OnlyNewest, 0)] {
        let mut builder = BatchBuilder::new(policy);
        builder.set_ha_replica(replica, 1000);
        times().for_each(|time_ms| builder.push(1, time_ms + 5000, 2.0));
        // A series that this replica does not have yet.
        builder.push(1 << 30, FIRST_DAY * DAY_MS, 2.0);
        let (batch, reader) = (builder.encode(), world.shard.reader());
        assert!(reader.needs_lookups(&batch));
        let with_time_for = |steps: usize| {
            let mut calls = 0..=steps;
            reader.dry_run(&batch, || calls.next().is_none()).unwrap()
        };
        assert_eq!([0, 1, 5, 7, 8].map(with_time_for), [Some(1), Some(1), Some(16), Some(64), None]);
    }
    assert_eq!(world.shard.stats().head_samples, 0);
}

#[test]
fn a_dry_run_covers_an_existing_series_that_is_sent_with_labels() {
    let times = || (0..100).map(|minute| FIRST_DAY * DAY_MS + minute * STEP_MS);
    let mut world = World::new();
    world.write(times().map(|time_ms| (1, time_ms, 1.0)));
    world.seal();
    let (mut builder, reader) = (BatchBuilder::new(ConflictPolicy::Reject), world.shard.reader());
    for (name, position) in [("unknown", None), ("gauge", Some(101))] {
        let mut canonical = Vec::new();
        labels::canonicalize(&mut vec![("__name__", name)], &mut canonical).unwrap();
        let series = builder.define(&canonical);
        times().for_each(|time_ms| builder.push_defined(series, time_ms + 5000, 2.0));
        assert_eq!(reader.dry_run(&builder.encode(), || true).unwrap(), position);
    }
    assert!(reader.needs_lookups(&builder.encode()));
}

#[test]
fn a_rebuild_of_the_index_copies_no_texts_and_counts_those_that_a_reader_keeps() {
    let mut world = World::new();
    let (mut builder, mut canonical) = (BatchBuilder::new(ConflictPolicy::Reject), Vec::new());
    for number in 0..1000 {
        canonical.clear();
        let mut pairs = vec![("__name__", ["kept", "deleted"][number % 2])];
        let long = format!("{number:08000}");
        pairs.push(("n", &long));
        labels::canonicalize(&mut pairs, &mut canonical).unwrap();
        builder.push_new(&canonical, FIRST_DAY * DAY_MS, 1.0);
    }
    world.apply(builder);
    let of_reader = Vec::from_iter(world.shard.label_tables(&Vec::from_iter(0..1000)));
    let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
    let matchers = vec![model::matcher::Matcher::equal("__name__", "deleted")];
    builder.push_deletion(&tern_storage::Deletion { matchers, start_ms: 0, end_ms: (FIRST_DAY + 1) * DAY_MS });
    world.apply(builder);
    let series = Vec::from_iter((1..1000).step_by(2));
    for removal in [batch::SeriesRemoval::Announce { token: 1, series: series.clone() }, batch::SeriesRemoval::Remove { token: 1, series }]
    {
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        builder.set_removal(&removal);
        world.apply(builder);
    }
    world.seal();
    let peak = peak_of(|| world.shard.shrink_index());
    assert!(peak < 1 << 20, "the rebuild took {peak} bytes");
    let with_reader = world.shard.series_bytes();
    drop(of_reader);
    world.shard.shrink_index();
    assert_eq!(with_reader - world.shard.series_bytes(), 500 * (8192 - 16) + "deleted".len());
}

/// The series' numbers alternate between two metrics, so the head's order is not that of the keys.
#[test]
fn chunks_of_floats_are_spilled_by_a_seal() {
    const SAMPLES: i64 = 5000;
    let value = |series: u32, at: i64| (at as f64 + f64::from(series) / 1000.0).sin();
    let (folder, mut world) = (tempfile::tempdir().unwrap(), World::new());
    world.engine = Engine::open(folder.path(), EngineOptions { spill_bytes: 1 << 20, ..options() }).unwrap();
    world.engine.set_hash_key(HashKey([7; 16])).unwrap();
    world.shard = world.engine.open_shard(0).unwrap();
    for number in 0..400 {
        let (mut builder, mut canonical) = (BatchBuilder::new(ConflictPolicy::Reject), Vec::new());
        labels::canonicalize(&mut vec![("__name__", ["a", "b"][number as usize % 2]), ("n", &number.to_string())], &mut canonical).unwrap();
        let series = builder.define(&canonical);
        (0..SAMPLES).for_each(|at| builder.push_defined(series, FIRST_DAY * DAY_MS + at * 2000, value(number, at)));
        world.apply(builder);
    }
    let peak = peak_of(|| world.seal());
    assert!(peak < 8 << 20, "the seal of 16 MB took {peak} bytes");
    let (mut reader, mut values) = (world.shard.reader(), Vec::new());
    for series in 0..400 {
        reader.read(series, 0, (FIRST_DAY + 1) * DAY_MS, &mut Vec::new(), &mut values).unwrap();
        assert!(values.drain(..).eq((0..SAMPLES).map(|at| value(series, at))), "series {series}");
    }
}

/// Each histogram has another schema than the one before, so it is a chunk of its own, with ten times its size in the head.
#[test]
fn chunks_of_histograms_are_spilled_by_a_seal_and_their_reader_can_be_canceled() {
    const BUCKETS: usize = 20_000;
    let sample = |at: i64| {
        let counts =
            Counts::Integer { count: (BUCKETS as u64) << 47, zero_count: 0, positive: vec![1 << 47; BUCKETS], negative: Vec::new() };
        let positive_spans = vec![Span { offset: 0, length: BUCKETS as u32 }];
        (FIRST_DAY * DAY_MS + at * 600_000, Histogram { schema: 7 + at as i32 % 2, sum: 1.0, counts, positive_spans, ..Histogram::stale() })
    };
    let (folder, mut world) = (tempfile::tempdir().unwrap(), World::new());
    world.engine = Engine::open(folder.path(), EngineOptions { spill_bytes: 8 << 20, recent_bytes_max: 0, ..options() }).unwrap();
    world.engine.set_hash_key(HashKey([7; 16])).unwrap();
    world.shard = world.engine.open_shard(0).unwrap();
    for number in 0..20 {
        let (mut builder, mut canonical) = (BatchBuilder::new(ConflictPolicy::Reject), Vec::new());
        labels::canonicalize(&mut vec![("__name__", ["a", "b"][number % 2]), ("n", &number.to_string())], &mut canonical).unwrap();
        let series = builder.define(&canonical);
        builder.push_defined(series, sample(0).0, 1.0);
        (1..30).map(sample).for_each(|(time_ms, histogram)| builder.push_defined_histogram(series, time_ms, &histogram.encoded()));
        world.apply(builder);
    }
    let peak = peak_of(|| world.seal());
    assert!(peak < 48 << 20, "the seal took {peak} bytes");
    let (mut reader, mut times) = (world.shard.reader(), Vec::new());
    for series in 0..20 {
        reader.read(series, 0, sample(30).0, &mut times, &mut Vec::new()).unwrap();
        assert!(times.len() == 30 && reader.histograms().drain(..).map(|(at, it)| (times[at as usize], it)).eq((1..30).map(sample)));
    }
    reader.cancel_when(&(Arc::new(|| true) as tern_storage::IsCanceled));
    let without_samples = reader.read(0, sample(0).0 + 1, sample(0).0 + 2, &mut times, &mut Vec::new());
    assert!(matches!(without_samples, Err(tern_storage::StorageError::Canceled)));
}

/// Series 1 gets 100 histograms of 512 KiB each.
fn write_wide_histograms(world: &mut World, first_ms: i64) {
    world.write([(1, first_ms, 1.0)].into_iter());
    let counts = Counts::Integer { count: 0, zero_count: 0, positive: vec![0; 1 << 16], negative: Vec::new() };
    let wide = Histogram { sum: 0.0, counts, positive_spans: vec![Span { offset: 0, length: 1 << 16 }], ..Histogram::stale() }.encoded();
    let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
    (1..=100).for_each(|at| builder.push_histogram(1, first_ms + at, &wide));
    world.apply(builder);
}

#[test]
fn the_newest_samples_of_a_series_that_is_too_large_can_be_read() {
    let (mut world, first_ms) = (World::new(), FIRST_DAY * DAY_MS);
    write_wide_histograms(&mut world, first_ms);
    for (place, last_ms) in [("in the head", first_ms + 90), ("sealed", first_ms + 80)] {
        world.delete(last_ms + 1, i64::MAX);
        let mut times = Vec::new();
        let mut read = |count| {
            let mut reader = world.shard.reader().at_most(4 << 20);
            reader.set_only_newest(count);
            reader.read(1, first_ms, i64::MAX, &mut times, &mut Vec::new())
        };
        assert!(read(None).is_err() && read(Some(2)).is_ok(), "{place}");
        assert!(times.ends_with(&[last_ms - 1, last_ms]), "{place}: {times:?}");
        world.seal();
    }
}

#[test]
fn a_digest_can_be_canceled_within_one_series() {
    let (mut world, first_ms) = (World::new(), FIRST_DAY * DAY_MS);
    write_wide_histograms(&mut world, first_ms);
    let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
    builder.set_command(&batch::Command::Digest { series: 1..2 });
    world.apply(builder);
    let digest = world.shard.digest(world.entries, first_ms + DAY_MS, Some(Arc::new(|| true)));
    assert!(matches!(digest, Err(tern_storage::StorageError::Canceled)), "{digest:?}");
    assert!(!world.engine.is_damaged(world.shard.id()));
}

/// The times and positions of all two million would alone take more than the limit.
#[test]
fn compaction_frees_deleted_histograms_table_by_table() {
    const SAMPLES: i64 = 20_000;
    const SEALS: i64 = 100;
    let (mut world, first_ms) = (World::new(), FIRST_DAY * DAY_MS);
    world.write([(1, first_ms, 1.0)].into_iter());
    for seal in 0..SEALS {
        let (mut builder, encoded) =
            (BatchBuilder::new(ConflictPolicy::LastWriteWins), Histogram { sum: seal as f64, ..Histogram::stale() }.encoded());
        (seal..SAMPLES).for_each(|at| builder.push_histogram(1, first_ms + at, &encoded));
        world.apply(builder);
        world.seal();
        world.delete(first_ms + seal + 1, i64::MAX);
    }
    world.seal();
    let [bucket] = world.shard.with_too_many_tables()[..] else { panic!("one bucket") };
    let peak = peak_of(|| assert_eq!(world.shard.compact(bucket).unwrap(), SEALS as u64));
    assert!(peak < 30 << 20, "{peak} bytes");
    let mut reader = world.shard.reader();
    reader.read(1, first_ms, i64::MAX, &mut Vec::new(), &mut Vec::new()).unwrap();
    assert!(reader.histograms().iter().map(|(_, histogram)| histogram.sum as i64).eq(0..SEALS));
}
