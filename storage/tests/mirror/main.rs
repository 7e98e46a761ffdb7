//! The engine beside a plain map: whatever is applied, sealed, compacted, crashed, replayed or sent as a
//! snapshot, and in whatever order, both hold the same bits.
//!
//! A crash is a copy of the files as they are while the engine runs, opened again: what `kill -9` leaves.

mod replicas;
mod histories;
mod ha_pairs;
mod steps;
mod world;

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use model::matcher::{MatchOp, Matcher};
use proptest::prelude::*;
use tern_storage::batch::{self, BatchBuilder, ConflictPolicy};
use tern_storage::{Engine, EngineOptions, HashKey, StorageError, labels};

use crate::steps::*;
use crate::world::*;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn the_engine_holds_what_its_mirror_holds(steps in prop::collection::vec(step(), 1..60)) {
        let mut world = World::new();
        for step in &steps {
            world.take(step);
        }
        world.check_all();
        world.check_beside(&world.shard());
        world.check_replica();
    }
}

#[test]
fn a_damaged_snapshot_is_refused_and_changes_nothing() {
    let mut world = World::new();
    world.apply(&[(1, BASE_MS, 4), (2, BASE_MS + 7, 5)], ConflictPolicy::LastWriteWins);
    world.take(&Step::Freeze);
    world.take(&Step::Persist);
    world.take(&Step::Release);
    let mut sender = world.shard().export().unwrap();
    let frames: Vec<Bytes> = std::iter::from_fn(|| sender.next_frame().unwrap()).collect();
    drop(sender);
    assert!(frames.len() >= 3);
    for broken in 0..frames.len() {
        let mut receiver = world.engine().import(SHARD).unwrap();
        let mut result = Ok(());
        for (number, frame) in frames.iter().enumerate() {
            let mut frame = frame.to_vec();
            if number == broken {
                let middle = frame.len() / 2;
                frame[middle] ^= 1;
            }
            result = result.and_then(|()| receiver.push(&frame));
        }
        assert!(matches!(result, Err(StorageError::Corrupt { .. })), "frame {broken}: {result:?}");
    }
    // A frame that is missing, or comes twice, is noticed at the end at the latest.
    for omitted in 0..frames.len() {
        let mut receiver = world.engine().import(SHARD).unwrap();
        let kept = frames.iter().enumerate().filter(|(number, _)| *number != omitted);
        let result = kept.map(|(_, frame)| receiver.push(frame)).collect::<Result<Vec<_>, _>>();
        assert!(result.is_err() || receiver.finish().is_err(), "frame {omitted}");
    }
    world.check_all();
    world.reopen();
    world.check_all();
}

#[test]
fn unknown_series_and_foreign_bytes_are_answers() {
    let world = World::new();
    let mut builder = BatchBuilder::new(ConflictPolicy::LastWriteWins);
    builder.push(17, BASE_MS, 1.0);
    let good = builder.encode();
    let payload = batch::join(&[good.into(), Bytes::from_static(b"not a batch at all")]);
    let applied = world.shard().apply(1, &payload).unwrap();
    assert_eq!((applied.parts[0].unknown_series, applied.parts[0].accepted), (1, 0));
    assert!(applied.parts[1].first_problem.is_some());
    assert_eq!(world.shard().apply(2, b"\xff\xff").unwrap().parts.len(), 1);
    assert_eq!(world.shard().series_count(), 0);
}

#[test]
fn expired_days_are_gone_and_stay_gone() {
    let mut world = World::new();
    let old = BASE_MS - 20 * 24 * HOUR_MS;
    world.apply(&[(1, old, 4), (1, BASE_MS, 5), (2, old, 4)], ConflictPolicy::LastWriteWins);
    world.take(&Step::Freeze);
    world.take(&Step::Persist);
    world.take(&Step::Release);
    assert_eq!(world.engine().expire(BASE_MS).unwrap(), 1, "one table");
    for samples in world.model.values_mut() {
        samples.retain(|time, _| *time > old);
    }
    for series in [1, 2] {
        world.check(series, i64::MIN, i64::MAX);
    }
    let named = [Matcher::new(MatchOp::NotEqual, "job", "").unwrap()];
    assert_eq!(world.shard().select(&named, old, old).unwrap(), []);
    world.reopen();
    world.check(1, i64::MIN, i64::MAX);
}

/// A bug found on a running cluster: an idle shard older than the retention, a restart, a write, a restart. Seals were counted by their
/// files, so the count began at 1 again and the image was taken for damaged.
#[test]
fn a_shard_whose_files_are_all_gone_keeps_its_stamp() {
    for way in [Step::Expire { days: 400 }, Step::Delete { metric: None, range: (i64::MIN, i64::MAX) }] {
        let mut world = World::new();
        for round in 0..3 {
            world.apply(&[(1, BASE_MS + round, 4)], ConflictPolicy::Reject);
            seal(&mut world);
        }
        world.take(&way);
        world.take(&Step::Clean);
        seal(&mut world);
        assert_eq!(world.shard().stats().tables, 0);
        world.reopen();
        world.apply(&[(1, BASE_MS, 4)], ConflictPolicy::Reject);
        seal(&mut world);
        world.reopen();
        world.check_all();
        world.check_replica();
    }
}

/// A clock that was briefly ahead loses what expired then, but no later samples.
#[test]
fn what_is_sealed_after_a_clock_was_ahead_is_kept() {
    let mut world = World::new();
    world.take(&Step::Expire { days: 400 });
    world.apply(&[(1, BASE_MS, 4), (2, BASE_MS + HOUR_MS, 5)], ConflictPolicy::LastWriteWins);
    seal(&mut world);
    world.reopen();
    world.check_all();
}

#[test]
fn a_dropped_shard_starts_empty_and_its_readers_go_on() {
    let mut world = World::new();
    world.apply(&[(1, BASE_MS, 4)], ConflictPolicy::LastWriteWins);
    for step in [Step::Freeze, Step::Persist, Step::Release] {
        world.take(&step);
    }
    // A reader of the old content's files can finish.
    world.reopen();
    let (mut reader, mut export) = (world.shard().reader(), world.shard().export().unwrap());
    world.engine().drop_shard(SHARD).unwrap();
    let shard = world.engine().open_shard(SHARD).unwrap();
    assert_eq!((shard.series_count(), shard.content_hash(i64::MIN).unwrap()), (0, 0));
    world.engine().drop_shard(SHARD).unwrap();
    assert!(world.engine().shard(SHARD).is_none());
    let (mut timestamps, mut values) = (Vec::new(), Vec::new());
    reader.read(0, i64::MIN, i64::MAX, &mut timestamps, &mut values).unwrap();
    assert_eq!((timestamps, values), (vec![BASE_MS], vec![4.0]));
    let mut frames = 0;
    while export.next_frame().unwrap().is_some() {
        frames += 1;
    }
    // Series, chunks, four records and the end.
    assert_eq!(frames, 7);
    drop((reader, export, shard));
    world.engine().expire(BASE_MS).unwrap();
    assert_eq!(world.engine().stats().unwrap().raw_bytes, 0);
    assert!(world.engine().set_hash_key(HashKey([8; 16])).is_err());
}

#[test]
fn a_flipped_bit_on_disk_is_never_served() {
    let mut world = World::new();
    for round in 0..20 {
        let samples: Vec<_> = (0..8u8).map(|series| (series, BASE_MS + round * 15_000, 3 + (series + round as u8) % 3)).collect();
        world.apply(&samples, ConflictPolicy::LastWriteWins);
    }
    for step in [Step::Freeze, Step::Persist, Step::Release] {
        world.take(&step);
    }
    world.engine = None;
    let files = std::fs::read_dir(world.directory.join("rocks")).unwrap().map(|entry| entry.unwrap().path());
    let files: Vec<PathBuf> = files.filter(|path| path.extension().is_some_and(|extension| extension == "sst")).collect();
    assert!(files.len() >= 2);
    let mut refused = 0;
    for file in &files {
        let bytes = std::fs::read(file).unwrap();
        for place in (5..bytes.len()).step_by(bytes.len() / 8) {
            let mut damaged = bytes.clone();
            damaged[place] ^= 0x10;
            std::fs::write(file, damaged).unwrap();
            refused += u32::from(is_refused(&world));
        }
        std::fs::write(file, bytes).unwrap();
    }
    assert!(refused > 0, "damage to {} files went unnoticed", files.len());
    assert!(!is_refused(&world));
}

/// When a table has a damaged block, `skipping_damage` returns every series that has nothing in that block, and never a wrong sample.
#[test]
fn what_is_whole_can_be_read_beside_damage() {
    let mut world = World::new();
    // With the default options the seal spills nothing, so its table is the largest file.
    world.engine = None;
    world.engine.insert(Engine::open(&world.directory, EngineOptions::default()).unwrap()).open_shard(SHARD).unwrap();
    // Values that do not pack, so that the table has several blocks.
    let round = |round: i64| (0..8u8).map(move |series| (series, BASE_MS + round * 15_000, (round * 7 + i64::from(series) * 3) as u8 % 6));
    world.apply(&(0..400).flat_map(round).collect::<Vec<_>>(), ConflictPolicy::LastWriteWins);
    seal(&mut world);
    world.engine = None;
    let tables = std::fs::read_dir(world.directory.join("rocks")).unwrap().map(|entry| entry.unwrap().path());
    let tables = tables.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
    let largest = tables.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    let mut bytes = std::fs::read(&largest).unwrap();
    bytes[20] ^= 0x10;
    std::fs::write(&largest, bytes).unwrap();
    let engine = Engine::open(&world.directory, EngineOptions::default()).unwrap();
    let shard = engine.open_shard(SHARD).unwrap().skipping_damage();
    let mut reader = shard.reader();
    for (series, samples) in &world.model {
        let mut ids = Vec::new();
        shard.lookup(&[labels::hash(&KEY, &canonical(*series))], &mut ids);
        let (mut timestamps, mut values) = (Vec::new(), Vec::new());
        reader.read(ids[0], i64::MIN, i64::MAX, &mut timestamps, &mut values).unwrap();
        let found: BTreeMap<i64, u64> = found(&mut reader, timestamps, values).into_iter().collect();
        assert!(found.iter().all(|(time, bits)| samples.get(time) == Some(bits)), "series {series}");
    }
    assert!(!engine.damaged_shards().is_empty(), "nobody has noticed");
}

/// Opens the engine and reads everything: an error, or exactly what was applied.
fn is_refused(world: &World) -> bool {
    let read = || -> Result<(), StorageError> {
        let engine = Engine::open(&world.directory, EngineOptions::default())?;
        let shard = engine.open_shard(SHARD)?;
        let mut reader = shard.reader();
        for (series, samples) in &world.model {
            let mut ids = Vec::new();
            shard.lookup(&[labels::hash(&KEY, &canonical(*series))], &mut ids);
            let (mut timestamps, mut values) = (Vec::new(), Vec::new());
            reader.read(ids[0], i64::MIN, i64::MAX, &mut timestamps, &mut values)?;
            let found: BTreeMap<i64, u64> = timestamps.into_iter().zip(values.into_iter().map(f64::to_bits)).collect();
            assert_eq!(&found, samples, "series {series}");
        }
        Ok(())
    };
    read().is_err()
}

fn seal(world: &mut World) {
    for step in [Step::Freeze, Step::Persist, Step::Release] {
        world.take(&step);
    }
}

/// An image that is newer than its marker holds what came after a deletion; its replay must neither hide that for good nor take
/// it for a duplicate.
#[test]
fn a_deletion_replayed_over_a_newer_image_loses_nothing() {
    for policy in [ConflictPolicy::Reject, ConflictPolicy::LastWriteWins] {
        let mut world = World::new();
        world.apply(&[(1, BASE_MS, 4), (4, BASE_MS, 4)], policy);
        seal(&mut world);
        world.delete(Some(1), (BASE_MS, BASE_MS + 10));
        world.apply(&[(1, BASE_MS, 4), (1, BASE_MS + 5, 5)], policy);
        world.take(&Step::Freeze);
        world.take(&Step::Persist);
        world.take(&Step::Crash);
        world.check_all();
        seal(&mut world);
        world.reopen();
        world.check_all();
        world.check_replica();
    }
}

#[test]
fn deleted_samples_leave_the_disk_and_their_tombstones_with_them() {
    let mut world = World::new();
    for round in 0..3 {
        world.apply(&[(1, BASE_MS + round, 4), (2, BASE_MS + round, 5)], ConflictPolicy::Reject);
        seal(&mut world);
    }
    world.delete(Some(1), (i64::MIN, i64::MAX));
    assert_eq!(world.shard().stats().tombstones, 1);
    // It is durable although no sample came with it.
    seal(&mut world);
    world.reopen();
    assert_eq!((world.log.len(), world.marker, world.shard().stats().tombstones), (4, 4, 1));
    world.check_all();
    assert_eq!(world.engine().clean_tombstones(&|| true).unwrap(), 3);
    assert_eq!(world.shard().stats().tombstones, 0);
    world.check_all();
    world.delete(Some(2), (i64::MIN, i64::MAX));
    assert_eq!(world.engine().clean_tombstones(&|| true).unwrap(), 0);
    let stats = world.shard().stats();
    assert_eq!((stats.tombstones, stats.tables), (0, 0));
    world.reopen();
    world.check_all();
    world.check_replica();
}

#[test]
fn a_deletion_of_what_is_in_memory_leaves_no_tombstone() {
    let mut world = World::new();
    world.apply(&[(1, BASE_MS, 4), (2, BASE_MS, 5)], ConflictPolicy::Reject);
    world.delete(None, (i64::MIN, i64::MAX));
    assert_eq!((world.shard().stats().tombstones, world.shard().head_samples()), (0, 0));
    world.check_all();
    world.apply(&[(1, BASE_MS, 5)], ConflictPolicy::Reject);
    world.check_all();
    world.check_replica();
}

/// A deletion that begins in the middle of a day in which the series had nothing: its next sample there makes it active.
#[test]
fn a_series_written_after_its_newest_sample_was_deleted_is_active_again() {
    let old = BASE_MS - 40 * DAY_MS;
    for restart in [false, true] {
        let mut world = World::new();
        world.apply(&[(4, BASE_MS, 4)], ConflictPolicy::LastWriteWins);
        seal(&mut world);
        world.delete(None, (old, i64::MAX));
        if restart {
            seal(&mut world);
            world.reopen();
        }
        world.apply(&[(4, old, 4)], ConflictPolicy::LastWriteWins);
        world.check_all();
        world.apply(&[(4, BASE_MS + 1, 4)], ConflictPolicy::Reject);
        world.check_all();
        world.check_replica();
    }
}

/// A write between the two steps of a removal, or one that was in flight before the first, keeps its series.
#[test]
fn only_series_without_samples_are_removed() {
    let mut world = World::new();
    world.apply(&[(1, BASE_MS, 4), (2, BASE_MS, 4), (3, BASE_MS, 4), (4, BASE_MS, 4)], ConflictPolicy::Reject);
    seal(&mut world);
    assert_eq!(world.shard().series_without_samples(None, 10), []);
    let old = (1..4).map(|series| world.id(series)).collect::<Vec<_>>();
    world.delete(None, (i64::MIN, i64::MAX));
    let found = world.shard().series_without_samples(None, 10);
    assert_eq!((found.len(), world.shard().series_without_samples(None, 2)), (4, found[..2].to_vec()));
    // On its way while the announcement was made.
    world.apply(&[(3, BASE_MS + 1, 4)], ConflictPolicy::Reject);
    world.announce(found);
    world.apply(&[(2, BASE_MS + 1, 4)], ConflictPolicy::Reject);
    assert_eq!(world.remove(), 2, "1 and 4");
    assert_eq!((world.remove(), world.shard().series_count()), (0, 2), "without an announcement");
    world.check_all();
    world.check_replica();
    // A sender that still uses the number is told to resend the labels, which become a new series.
    let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
    builder.push(old[0], BASE_MS + 2, 1.0);
    let answer = world.log_and_apply(builder);
    assert_eq!((answer.parts[0].unknown_series, answer.parts[0].accepted), (1, 0));
    world.apply(&[(1, BASE_MS + 2, 4)], ConflictPolicy::Reject);
    assert!(world.id(1) > old[2]);
    world.check_all();
    world.check_replica();
}

/// The log from the marker on defines series that the image has removed already: they must not get new numbers.
#[test]
fn removals_are_replayed_over_a_newer_image() {
    for is_exported in [false, true] {
        let mut world = World::new();
        world.apply(&[(1, BASE_MS, 4)], ConflictPolicy::Reject);
        world.apply(&[(2, BASE_MS, 4)], ConflictPolicy::Reject);
        world.delete(Some(1), (i64::MIN, i64::MAX));
        world.take(&Step::Announce);
        assert_eq!(world.remove(), 1);
        world.apply(&[(3, BASE_MS, 4)], ConflictPolicy::Reject);
        world.take(&Step::Freeze);
        world.take(&Step::Persist);
        // No marker: everything comes again.
        match is_exported {
            true => world.install_snapshot(),
            false => world.take(&Step::Crash),
        }
        world.check_all();
        world.apply(&[(1, BASE_MS, 4)], ConflictPolicy::Reject);
        assert_eq!((world.id(2), world.id(3), world.id(1)), (1, 2, 3));
        seal(&mut world);
        world.shard().shrink_index();
        world.check_all();
        world.reopen();
        world.check_all();
        world.check_replica();
    }
}

/// An export still gets the labels of definitions that lose them on disk meanwhile.
#[test]
fn an_export_that_a_removal_overtakes_is_whole() {
    let mut world = World::new();
    world.apply(&[(1, BASE_MS, 4), (2, BASE_MS, 4)], ConflictPolicy::Reject);
    seal(&mut world);
    let mut sender = world.shard().export().unwrap();
    let marker = world.marker;
    world.delete(Some(1), (i64::MIN, i64::MAX));
    world.take(&Step::Announce);
    assert_eq!(world.remove(), 1);
    seal(&mut world);
    world.shard().shrink_index();
    let mut receiver = world.engine().import(SHARD).unwrap();
    while let Some(frame) = sender.next_frame().unwrap() {
        receiver.push(&frame).unwrap();
    }
    receiver.finish().unwrap();
    world.marker = marker;
    world.replay();
    world.check_all();
    world.check_replica();
}
