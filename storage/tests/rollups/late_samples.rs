//! Samples that arrive after their day was rolled up, and deletions that arrive meanwhile.

use model::histogram::{Counts, Histogram, Span};
use tern_storage::batch::{BatchBuilder, ConflictPolicy, Deletion};
use tern_storage::histogram::Encoded;
use tern_storage::index::DAY_MS;
use tern_storage::rollup::Resolution;
use tern_storage::{EngineOptions, RollupRetention};

use crate::world::{FIRST_DAY, STEP_MS, World, count, expected, open_with, options, read, samples};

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
    assert_eq!(buckets.iter().map(|bucket| bucket.increase).sum::<f64>(), 59.0);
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
fn only_a_deletion_that_cuts_a_pending_day_waits_for_its_rollup() {
    let mut world = World::new();
    world.write([(1, FIRST_DAY * DAY_MS + 5, 1.0)].into_iter());
    world.seal();
    let waits = |world: &World, end_ms: i64| {
        let (mut builder, matchers) = (BatchBuilder::new(ConflictPolicy::LastWriteWins), vec![model::matcher::Matcher::equal("a", "b")]);
        builder.push_deletion(&Deletion { matchers, start_ms: 0, end_ms: FIRST_DAY * DAY_MS + end_ms });
        world.shard.waits_for_roll_up(&builder.encode())
    };
    assert!(!waits(&world, 7));
    world.order_roll_up((FIRST_DAY + 4) * DAY_MS);
    assert!(waits(&world, 7) && !waits(&world, DAY_MS + 7));
    world.engine.roll_up(0, &|| true).unwrap();
    assert!(!waits(&world, 7));
}

#[test]
fn late_and_sparse_samples_count_for_more_than_live_ones() {
    let (start_ms, count) = (FIRST_DAY * DAY_MS, 20_000);
    for (first_ms, step_ms, factor) in [(1, 15_000, 1), (1, DAY_MS / 12, 8), (-count, 1, 8), (count, -1, 8)] {
        let mut world = World::new();
        world.write([(0, start_ms, 0.0)].into_iter());
        let batch = || {
            let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
            (0..count).for_each(|at| builder.push(0, start_ms + first_ms + at * step_ms, 0.0));
            builder
        };
        let (before, estimate) = (world.shard.head_bytes(), world.shard.reader().head_growth_factor(&batch().encode()).unwrap());
        world.apply(batch());
        let bytes = (world.shard.head_bytes() - before) / count as u64;
        assert_eq!((estimate, bytes > 32), (factor, factor > 1), "{bytes} bytes a sample from {first_ms} in steps of {step_ms}");
    }
}

#[test]
fn a_series_without_histograms_does_not_read_its_neighbours_again_and_may_get_some_later() {
    const BUCKETS: u32 = 50_000;
    let wide = |seed: i64| {
        let positive = Vec::from_iter((0..BUCKETS).map(|at| (f64::from(at) / seed as f64).sin().abs()));
        let counts = Counts::Float { count: 1e9, zero_count: 0.0, positive, negative: Vec::new() };
        Histogram { sum: 1.0, counts, positive_spans: vec![Span { offset: 0, length: BUCKETS }], ..Histogram::stale() }
    };
    let roll_up_histograms = |world: &mut World, series, day: i64| {
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        for hour in 1..=10 {
            builder.push_histogram(series, day * DAY_MS + hour * 3_600_000, &wide(hour).encoded());
        }
        world.apply(builder);
        world.seal();
        assert_eq!(world.maintain(day + 3), 1);
    };
    let mut world = World::new();
    world.write_days(FIRST_DAY..FIRST_DAY + 1);
    roll_up_histograms(&mut world, 1, FIRST_DAY);
    let read_first = |world: &World, ends_after_a_megabyte: bool| {
        let mut reader = world.shard.reader().with_rollups(Resolution::Hour);
        reader.cancel_when(&(std::sync::Arc::new(move || ends_after_a_megabyte) as _));
        reader.read(0, 0, i64::MAX, &mut Vec::new(), &mut Vec::new()).ok().map(|()| reader.histograms().len())
    };
    assert_eq!([true, false, true].map(|ends| read_first(&world, ends)), [None, Some(0), Some(0)]);
    roll_up_histograms(&mut world, 0, FIRST_DAY + 1);
    assert_eq!(read_first(&world, false), Some(10));
}
