//! Days are rolled up, deleted from, copied to new replicas, and expire.

use std::sync::Arc;

use tern_storage::batch::{BatchBuilder, ConflictPolicy};
use tern_storage::index::DAY_MS;
use tern_storage::rollup::Resolution;
use tern_storage::{Engine, EngineOptions, MemoryDisk, Shard, batch};

use crate::world::{FIRST_DAY, STEP_MS, World, expected, open, options, read};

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
    let mut export = world.shard.export().unwrap();
    world.maintain(FIRST_DAY + 4);
    while export.next_frame().expect("a deletion does not restart the copy of a shard").is_some() {}
    assert_eq!(hidden(&world.shard), (47, 576 - 12, 48), "still hidden");
    drop(export);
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
    assert_eq!(world.engine.roll_up_within(0, &|| hourly - 1, &|| true).unwrap(), 0);
    assert_eq!(read(&world.shard, 0, days.clone(), Resolution::FiveMinutes), (Vec::new(), 1440));
    world.restart();
    assert_eq!(world.engine.roll_up_within(0, &|| hourly, &|| true).unwrap(), 1);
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
fn a_day_dropped_without_aggregates_stays_away_though_its_files_were_left() {
    let mut world = World::new();
    world.write_days(FIRST_DAY..FIRST_DAY + 1);
    world.seal();
    world.order_roll_up_from((FIRST_DAY + 4) * DAY_MS, None);
    // A query under way keeps the files.
    let reader = world.shard.reader();
    assert_eq!(world.engine.roll_up_within(0, &|| 0, &|| true).unwrap(), 1);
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

#[test]
fn series_with_old_samples_count_as_new_until_the_next_day() {
    let (mut world, now_ms) = (World::new(), (FIRST_DAY + 1) * DAY_MS);
    world.engine.expire(now_ms).unwrap();
    world.write([(0, now_ms - 1, 1.0)].into_iter());
    let count_at = |now_ms| world.engine.expire(now_ms).map(|_| world.shard.count_with_new(&[], now_ms, now_ms)).unwrap();
    assert_eq!([count_at(now_ms + 1) > 0, count_at(now_ms + DAY_MS) > 0], [true, false]);
}
