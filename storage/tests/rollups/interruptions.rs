//! Queries, seals, snapshots and crashes while a day is rolled up.

use std::sync::Arc;

use model::matcher::Matcher;
use tern_storage::batch::{BatchBuilder, ConflictPolicy, Deletion};
use tern_storage::index::DAY_MS;
use tern_storage::labels;
use tern_storage::rollup::Resolution;

use crate::world::{FIRST_DAY, MANY, World, count, read};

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
    assert_eq!((times.len(), count(&reader.buckets())), (1440, 1440), "the first series");
    assert_eq!(world.maintain(FIRST_DAY + 4), 1);
    // An ordinary seal.
    world.write([(1, (FIRST_DAY + 4) * DAY_MS, 1.0)].into_iter());
    world.seal();
    reader.read(1, start, end, &mut times, &mut values).unwrap();
    assert_eq!(times.len() as u64 + count(&reader.buckets()), 2880, "the second series of the same query");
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
    assert_eq!(times.len() as u64 + count(&reader.buckets()), 1440, "its hour is closed");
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
    assert_eq!(count(&reader.buckets()), 1440);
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
    let should_continue = || {
        seen.set(seen.get() + 1);
        seen.get() < MANY
    };
    world.roll_up((FIRST_DAY + 4) * DAY_MS + 3_600_000, &should_continue).unwrap_err();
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
    let should_continue = || {
        seen.set(seen.get() + 1);
        seen.get() < MANY
    };
    world.roll_up((FIRST_DAY + 4) * DAY_MS + 3_600_000, &should_continue).unwrap_err();
    world.restart();
    let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
    let matchers = vec![Matcher::equal("__name__", "many"), Matcher::equal("n", "0")];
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
