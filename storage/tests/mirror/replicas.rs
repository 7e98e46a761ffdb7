//! An in-memory replica that can crash in the middle of a seal, and regression tests for data that was once lost that way.

use std::sync::Arc;

use bytes::Bytes;
use model::matcher::Matcher;
use tern_storage::batch::{self, BatchBuilder, ConflictPolicy, SeriesRemoval};
use tern_storage::{Deletion, Engine, EngineOptions, MemoryDisk, PartOutcome, SeriesId, Shard, Syncs, UNKNOWN_SERIES, labels};

use crate::steps::{BASE_MS, KEY};
use crate::world::DAY_MS;

pub fn canonical(name: &str) -> Vec<u8> {
    let mut out = Vec::new();
    let metric = format!("m{}", name.len() % 3);
    labels::canonicalize(&mut vec![("__name__", metric.as_str()), ("job", name)], &mut out).unwrap();
    out
}

pub struct Replica {
    disk: MemoryDisk,
    engine: Option<Arc<Engine>>,
    pub marker: usize,
    pub log: Vec<Bytes>,
}

fn open(disk: &MemoryDisk) -> Arc<Engine> {
    let rollups = tern_storage::RollupRetention { five_minutes_ms: 40_000 * DAY_MS, hour_ms: 40_000 * DAY_MS };
    let options = EngineOptions { retention_ms: 36_500 * DAY_MS, rollups, exemplars_max: 5, ..EngineOptions::default() };
    let engine = Engine::open_in_memory(disk, options).unwrap();
    engine.set_hash_key(KEY).unwrap();
    engine.open_shard(0).unwrap();
    engine
}

impl Replica {
    pub fn new() -> Self {
        let disk = MemoryDisk::new();
        let engine = Some(open(&disk));
        Self { disk, engine, marker: 0, log: Vec::new() }
    }

    pub fn shard(&self) -> Arc<Shard> {
        self.engine.as_ref().unwrap().shard(0).unwrap()
    }

    pub fn engine(&self) -> &Engine {
        self.engine.as_ref().unwrap()
    }

    pub fn apply(&mut self, payload: &Bytes) -> PartOutcome {
        self.log.push(payload.clone());
        self.shard().apply(self.log.len() as u64, payload).unwrap().parts.remove(0)
    }

    fn replay(&self) {
        for (at, payload) in self.log.iter().enumerate().skip(self.marker) {
            self.shard().apply(at as u64 + 1, payload).unwrap();
        }
    }

    pub fn seal(&mut self) {
        if let Some(frozen) = self.shard().freeze() {
            frozen.persist().unwrap();
            self.shard().release(frozen);
        }
        self.marker = self.log.len();
    }

    /// The node dies when all tables of a seal are on disk, and of the records only what `survivors` says.
    pub fn die_in_seal(&mut self, survivors: impl FnMut(usize) -> usize) {
        if let Some(frozen) = self.shard().freeze() {
            self.disk.set_syncs(Syncs::Failing);
            assert!(frozen.persist().is_err());
        }
        self.restart(survivors);
    }

    pub fn restart(&mut self, survivors: impl FnMut(usize) -> usize) {
        self.disk.crash(survivors);
        self.engine = None;
        self.engine = Some(open(&self.disk));
        self.replay();
    }

    /// Puts a snapshot in the place of the content, and applies the log behind its marker.
    pub fn install(&mut self, frames: &[Bytes], marker: usize) {
        let mut import = self.engine.as_ref().unwrap().import(0).unwrap();
        frames.iter().for_each(|frame| import.push(frame).unwrap());
        import.finish().unwrap();
        self.marker = marker;
        self.replay();
    }

    pub fn id(&self, name: &str) -> SeriesId {
        let mut ids = Vec::new();
        self.shard().lookup(&[labels::hash(&KEY, &canonical(name))], &mut ids);
        ids[0]
    }

    pub fn samples(&self, name: &str) -> Vec<(i64, u64)> {
        let (mut timestamps, mut values) = (Vec::new(), Vec::new());
        let id = self.id(name);
        if id != UNKNOWN_SERIES {
            self.shard().reader().read(id, i64::MIN, i64::MAX, &mut timestamps, &mut values).unwrap();
        }
        timestamps.into_iter().zip(values.into_iter().map(f64::to_bits)).collect()
    }

    pub fn is_found(&self, name: &str, time: i64) -> bool {
        self.shard().select(&[Matcher::equal("job", name)], time, time).unwrap() == [self.id(name)]
    }
}

pub fn payload(mut builder: BatchBuilder) -> Bytes {
    batch::join(&[builder.encode().into()])
}

fn sample(name: &str, time: i64, value: f64) -> Bytes {
    let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
    builder.push_new(&canonical(name), time, value);
    payload(builder)
}

pub fn command(command: &batch::Command) -> Bytes {
    let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
    builder.set_command(command);
    payload(builder)
}

pub fn removal(removal: &SeriesRemoval) -> Bytes {
    let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
    builder.set_removal(removal);
    payload(builder)
}

pub fn deletion(matcher: Matcher, start_ms: i64, end_ms: i64) -> Bytes {
    let mut builder = BatchBuilder::new(ConflictPolicy::LastWriteWins);
    builder.push_deletion(&Deletion { matchers: vec![matcher], start_ms, end_ms });
    payload(builder)
}

/// A late sample in a day of its own; the node dies between the tables and the records of the seal that has it.
#[test]
fn a_late_sample_of_a_seal_that_was_cut_short_is_found() {
    let mut node = Replica::new();
    node.apply(&sample("x", BASE_MS, 1.0));
    node.seal();
    let late = BASE_MS - 3 * DAY_MS;
    assert_eq!(node.apply(&sample("x", late, 2.0)).accepted, 1);
    assert!(node.is_found("x", late));
    node.die_in_seal(|_| 0);
    node.seal();
    node.restart(|_| 0);
    // The newest day is deleted. The late sample is still there, and acknowledged.
    node.apply(&deletion(Matcher::equal("job", "x"), BASE_MS - DAY_MS, i64::MAX));
    let candidates = node.shard().series_without_samples(None, 10);
    node.apply(&removal(&SeriesRemoval::Announce { token: 1, series: candidates.clone() }));
    let series = node.shard().series_without_samples(Some(&candidates), 10);
    node.apply(&removal(&SeriesRemoval::Remove { token: 1, series }));
    assert_eq!(node.samples("x").len(), 1, "an acknowledged sample is gone");
}

/// A series is removed and comes back between two seals; of the second one's records only the definitions reach the disk.
#[test]
fn a_series_that_came_back_may_be_on_disk_twice() {
    let mut wrong = Vec::new();
    for number in 0..60 {
        let name = format!("x{number}");
        let (mut node, mut other) = (Replica::new(), Replica::new());
        let mut entries = vec![
            sample(&name, BASE_MS, 1.0),
            deletion(Matcher::equal("job", name.as_str()), i64::MIN, i64::MAX),
            removal(&SeriesRemoval::Announce { token: 1, series: vec![0] }),
            removal(&SeriesRemoval::Remove { token: 1, series: vec![0] }),
            sample(&name, BASE_MS + 1, 2.0),
        ];
        entries.extend((0..30).map(|n| sample(&format!("other{n}"), BASE_MS, 1.0)));
        for entry in &entries {
            assert_eq!(node.apply(entry), other.apply(entry));
        }
        assert_eq!((node.id(&name), other.id(&name)), (1, 1));
        // Where each change survives by itself: 32 definitions and one day.
        node.die_in_seal(|n| if n > 30 { 33 } else { n.min(1) });
        let next = sample(&name, BASE_MS + 2, 3.0);
        let (here, there) = (node.apply(&next), other.apply(&next));
        if here != there || node.samples(&name) != other.samples(&name) {
            wrong.push(format!("{name}: id {} instead of {}; {here:?}; {:?}", node.id(&name), other.id(&name), node.samples(&name)));
        }
    }
    assert!(wrong.is_empty(), "{} of 60, first: {}", wrong.len(), wrong[0]);
}

fn written(policy: ConflictPolicy, name: &str, time: i64, value: f64) -> Bytes {
    let mut builder = BatchBuilder::new(policy);
    builder.push_new(&canonical(name), time, value);
    payload(builder)
}

/// A deletion replayed over a newer image: what `OnlyNewest` had written behind it is hidden, and not taken again.
#[test]
fn a_marker_behind_a_deletion_survives_a_replay() {
    let mut node = Replica::new();
    node.apply(&written(ConflictPolicy::Reject, "x", BASE_MS, 1.0));
    node.apply(&deletion(Matcher::equal("job", "x"), i64::MIN, BASE_MS + 10));
    assert_eq!(node.apply(&written(ConflictPolicy::OnlyNewest, "x", BASE_MS + 5, 2.0)).accepted, 1);
    assert_eq!(node.apply(&written(ConflictPolicy::Reject, "x", BASE_MS + 20, 3.0)).accepted, 1);
    let before = node.samples("x");
    node.shard().freeze().unwrap().persist().unwrap();
    node.restart(|_| 0);
    assert_eq!(node.samples("x"), before);
}

/// A write to the number of a removed series was not stored. Its outcome after a crash must not say that it was.
#[test]
fn what_was_never_stored_is_not_acknowledged_after_a_replay() {
    let mut node = Replica::new();
    node.apply(&sample("x", BASE_MS, 1.0));
    node.apply(&deletion(Matcher::equal("job", "x"), i64::MIN, i64::MAX));
    node.apply(&removal(&SeriesRemoval::Announce { token: 1, series: vec![0] }));
    node.apply(&removal(&SeriesRemoval::Remove { token: 1, series: vec![0] }));
    let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
    builder.push(0, BASE_MS + 1, 2.0);
    let late = payload(builder);
    assert_eq!(node.apply(&late).unknown_series, 1);
    node.shard().freeze().unwrap().persist().unwrap();
    node.restart(|_| 0);
    let again = node.shard().apply(node.log.len() as u64, &late).unwrap().parts.remove(0);
    assert_eq!((again.unknown_series, again.duplicates), (1, 0));
}

#[test]
fn a_stale_marker_never_cuts_a_series_that_goes_on() {
    let mut node = Replica::new();
    node.apply(&sample("x", 10, 1.0));
    node.apply(&sample("x", 30, 1.0));
    assert_eq!([5, 20, 30, 31].map(|time| node.apply(&written(ConflictPolicy::OnlyNewest, "x", time, 2.0)).accepted), [0, 0, 0, 1]);
}

#[test]
fn a_digest_is_of_its_entry_and_shows_any_other_sample() {
    let digest = |name: &str, time: i64, value: f64, should_continue: bool| {
        let mut node = Replica::new();
        node.apply(&sample(name, time, value));
        node.apply(&command(&batch::Command::Digest { series: 0..9 }));
        if should_continue {
            node.apply(&deletion(Matcher::equal("job", name), i64::MIN, i64::MAX));
            node.apply(&sample(name, time + 5, value));
            node.seal();
        }
        node.shard().digest(2, BASE_MS, None).unwrap().unwrap()
    };
    let first = digest("x", BASE_MS, 1.0, false);
    assert_eq!(first, digest("x", BASE_MS, 1.0, true));
    for (name, time, value) in [("y", BASE_MS, 1.0), ("x", BASE_MS + 1, 1.0), ("x", BASE_MS, 2.0)] {
        assert!(first.difference(&digest(name, time, value, false)).is_some(), "{name} {time} {value}");
    }
}

#[test]
fn a_digest_does_not_copy_a_dense_head() {
    let mut node = Replica::new();
    for (name, first_ms) in ["x", "y"].into_iter().flat_map(|name| (0..50).map(move |part: i64| (name, BASE_MS + part * 50_000))) {
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        let series = builder.define(&canonical(name));
        (first_ms..first_ms + 50_000).for_each(|time_ms| builder.push_defined(series, time_ms, 1.0));
        node.apply(&payload(builder));
    }
    for (series, fits) in [(0..2, false), (1..2, true)] {
        node.apply(&command(&batch::Command::Digest { series }));
        assert_eq!(node.shard().digest(node.log.len() as u64, BASE_MS, None).unwrap().is_some(), fits);
    }
}

#[test]
fn series_with_long_labels_are_removed_a_few_at_a_time() {
    let mut node = Replica::new();
    for number in 0..1100 {
        node.apply(&sample(&format!("{number:016000}"), BASE_MS, 1.0));
    }
    node.seal();
    node.apply(&deletion(Matcher::equal("__name__", "m1"), i64::MIN, i64::MAX));
    let first = node.shard().series_without_samples(None, usize::MAX);
    assert!((1000..1100).contains(&first.len()), "{}", first.len());
    node.apply(&removal(&SeriesRemoval::Announce { token: 1, series: first.clone() }));
    node.apply(&removal(&SeriesRemoval::Remove { token: 1, series: first.clone() }));
    assert_eq!(node.shard().series_without_samples(None, usize::MAX).len(), 1100 - first.len());
}

#[test]
fn an_image_of_another_log_is_damaged() {
    let mut node = Replica::new();
    node.shard().record_term(1, 3);
    node.apply(&sample("x", BASE_MS, 1.0));
    node.seal();
    node.restart(|_| 0);
    for (term, is_damaged) in [(3, false), (4, true)] {
        node.shard().record_term(1, term);
        assert_eq!(node.engine().is_damaged(0), is_damaged);
    }
}
