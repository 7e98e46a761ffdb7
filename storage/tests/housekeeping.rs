//! What one engine does over time: what it keeps in memory, when it merges, and what it leaves behind.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use model::matcher::Matcher;
use tern_storage::batch::{self, BatchBuilder, ConflictPolicy};
use tern_storage::keys::BUCKET_MS;
use tern_storage::{
    Deletion, DiskSpace, Engine, EngineOptions, HashKey, MemoryDisk, RollupRetention, Shard, SnapshotImport, StorageError, Syncs, labels,
};

const BASE_MS: i64 = 1_767_308_400_000;
const HOUR_MS: i64 = 3_600_000;
const SERIES: u32 = 20;
const DAY_MS: i64 = 24 * HOUR_MS;
const DAY: i64 = BASE_MS / DAY_MS;
const BUCKET: i64 = BASE_MS / BUCKET_MS;

fn options() -> EngineOptions {
    EngineOptions { retention_ms: 36_500 * 24 * HOUR_MS, ..EngineOptions::default() }
}

fn open(disk: &MemoryDisk, options: EngineOptions) -> (Arc<Engine>, Arc<Shard>) {
    let engine = Engine::open_in_memory(disk, options).unwrap();
    engine.set_hash_key(HashKey([7; 16])).unwrap();
    let shard = engine.open_shard(0).unwrap();
    (engine, shard)
}

/// One sample of each series at each time; answers how many were accepted and how many were there already.
fn write(shard: &Shard, times: impl Iterator<Item = i64> + Clone) -> (u64, u64) {
    let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
    for number in 0..SERIES {
        let mut canonical = Vec::new();
        labels::canonicalize(&mut vec![("__name__", "m"), ("n", &number.to_string())], &mut canonical).unwrap();
        times.clone().for_each(|time| {
            builder.push_new(&canonical, time, time as f64);
        });
    }
    apply(shard, &mut builder)
}

fn apply(shard: &Shard, builder: &mut BatchBuilder) -> (u64, u64) {
    static ENTRIES: AtomicU64 = AtomicU64::new(1);
    let parts = shard.apply(ENTRIES.fetch_add(1, Ordering::Relaxed), &batch::join(&[builder.encode().into()])).unwrap().parts;
    (parts[0].accepted, parts[0].duplicates)
}

fn seal(shard: &Shard) {
    let frozen = shard.freeze().unwrap();
    frozen.persist().unwrap();
    shard.release(frozen);
}

#[test]
fn a_bucket_is_merged_when_enough_of_it_is_new() {
    let (_engine, shard) = open(&MemoryDisk::new(), options());
    let start = BUCKET * BUCKET_MS;
    let irregular = |count: i64, from: i64| (0..count).map(move |at| start + from + at * 10_000 + at * at % 977);
    let later = BASE_MS + 1000 * HOUR_MS;
    write(&shard, irregular(500, 0));
    seal(&shard);
    assert!(shard.compactable(later).is_empty(), "one table");
    for round in 0..3 {
        write(&shard, irregular(5, 5_500_000 + round));
        seal(&shard);
        assert!(shard.compactable(later).is_empty(), "a few late samples, {} tables", shard.tables().len());
    }
    write(&shard, irregular(400, 5_000));
    seal(&shard);
    assert_eq!(shard.compactable(later).len(), 1);
    shard.compact(BUCKET).unwrap();
    assert_eq!(shard.tables().len(), 1);
    for round in 0..20 {
        write(&shard, std::iter::once(start + 6_500_000 + round));
        seal(&shard);
    }
    assert_eq!(shard.compactable(later).len(), 1, "many tables");
}

#[test]
fn frequent_seals_never_leave_many_tables_in_a_bucket() {
    // The present bucket, one in the future, and a past one; each is merged more often than there are levels.
    for now_ms in [BUCKET * BUCKET_MS, BASE_MS - DAY_MS, BASE_MS + DAY_MS] {
        let disk = MemoryDisk::new();
        let (engine, shard) = open(&disk, options());
        let times: Vec<i64> = (0..130 * 13).map(|at| BUCKET * BUCKET_MS + at * 1_000).collect();
        for time in &times {
            write(&shard, std::iter::once(*time));
            seal(&shard);
            shard.compactable(now_ms).into_iter().for_each(|bucket| assert!(shard.compact(bucket).unwrap() > 0));
            assert!(shard.tables().len() <= 12, "{} tables at {time}", shard.tables().len());
        }
        drop((shard, engine));
        assert_eq!(times_in(&open(&disk, options()).1, i64::MIN, i64::MAX), times);
    }
}

/// The times of the first series in a range.
fn times_in(shard: &Shard, start_ms: i64, end_ms: i64) -> Vec<i64> {
    let (mut timestamps, mut values) = (Vec::new(), Vec::new());
    shard.reader().read(0, start_ms, end_ms, &mut timestamps, &mut values).unwrap();
    timestamps
}

/// A sample every ten minutes of [`DAY`], sealed.
fn write_day(shard: &Shard) -> Vec<i64> {
    let times: Vec<i64> = (0..144).map(|at| DAY * DAY_MS + at * 600_000).collect();
    write(shard, times.iter().copied());
    seal(shard);
    times
}

#[test]
fn a_past_day_becomes_one_table() {
    let (_engine, shard) = open(&MemoryDisk::new(), EngineOptions::default());
    let (times, end_ms) = (write_day(&shard), (DAY + 1) * DAY_MS);
    let later = end_ms + 7 * HOUR_MS;
    assert!(shard.compactable_days(end_ms + 5 * HOUR_MS, u64::MAX).is_empty(), "dashboards of the last hours still read it");
    assert!(shard.compactable_days(end_ms + 14 * DAY_MS + HOUR_MS, u64::MAX).is_empty(), "it expires soon");
    assert!(shard.compactable_days(later, 100).is_empty(), "there is no room for a copy");
    assert_eq!(shard.compactable_days(later, u64::MAX), [DAY]);
    assert_eq!((shard.compact_day(DAY, &|| false).unwrap(), shard.tables().len()), (0, 12), "stopped");
    assert_eq!(shard.compact_day(DAY, &|| true).unwrap(), 144 * u64::from(SERIES));
    assert_eq!(shard.tables().iter().map(|table| (table.start_ms, table.end_ms)).collect::<Vec<_>>(), [(DAY * DAY_MS, end_ms)]);
    assert_eq!(times_in(&shard, times[100], times[103]), times[100..=103]);
    assert_eq!(write(&shard, [times[100], times[100] + 1].into_iter()), (u64::from(SERIES), u64::from(SERIES)));
    seal(&shard);
    assert_eq!(times_in(&shard, times[100], times[101]), [times[100], times[100] + 1, times[101]]);
    write(&shard, times.iter().map(|time| time + 2));
    seal(&shard);
    assert_eq!(shard.compactable_days(later, u64::MAX), [DAY], "half of it is new");
}

#[test]
fn a_backfilled_day_is_sealed_as_one_table_that_counts_only_when_committed() {
    let disk = MemoryDisk::new();
    let times: Vec<i64> = (-1..=48).map(|hour| DAY * DAY_MS + hour * HOUR_MS).collect();
    let (_engine, shard) = open(&disk, options());
    write(&shard, times.iter().copied());
    disk.set_syncs(Syncs::Failing);
    assert!(shard.freeze().unwrap().persist().is_err());
    disk.crash(|_| 0);

    let (_engine, shard) = open(&disk, options());
    assert_eq!(shard.tables(), []);
    assert_eq!(write(&shard, times.iter().copied()), (50 * u64::from(SERIES), 0));
    seal(&shard);
    write(&shard, std::iter::once(times[5] + 1));
    seal(&shard);

    let (_engine, shard) = open(&disk, options());
    assert_eq!(Vec::from_iter(shard.tables().iter().map(|table| (table.end_ms - table.start_ms) / HOUR_MS)), [2, 24, 2, 24, 2]);
    assert_eq!(times_in(&shard, i64::MIN, i64::MAX), [&times[..6], &[times[5] + 1], &times[6..]].concat());
}

#[test]
fn the_column_families_of_many_days_are_created_at_once_and_expire() {
    let (folder, times) = (tempfile::tempdir().unwrap(), Vec::from_iter((DAY..DAY + 40).map(|day| day * DAY_MS)));
    let open = || {
        let engine = Engine::open(folder.path(), EngineOptions { retention_ms: 50 * DAY_MS, ..EngineOptions::default() }).unwrap();
        engine.set_hash_key(HashKey([7; 16])).unwrap();
        (engine.open_shard(0).unwrap(), engine)
    };
    let numbers = |prefix: &str, suffix: &str| {
        let names = std::fs::read_dir(folder.path().join("rocks")).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
        Vec::from_iter(names.filter_map(|name| name.strip_prefix(prefix)?.strip_suffix(suffix)?.parse::<u64>().ok()))
    };
    let (shard, engine) = open();
    write(&shard, times.iter().copied());
    seal(&shard);
    // RocksDB numbers all its files in one sequence, and writes the options of all families after each call that creates any.
    let (last_options, tables) = (numbers("OPTIONS-", "").into_iter().max().unwrap(), numbers("", ".sst"));
    assert!(tables.iter().filter(|table| **table > last_options).count() >= times.len(), "{last_options} {tables:?}");
    engine.expire((DAY + 60) * DAY_MS).unwrap();
    let kept = numbers("", ".sst");
    assert_eq!(tables.iter().filter(|table| !kept.contains(table)).count(), 10);
    drop((shard, engine));
    assert_eq!(times_in(&open().0, i64::MIN, i64::MAX), times[10..]);
}

#[test]
fn a_few_late_samples_do_not_rewrite_a_day() {
    let (_engine, shard) = open(&MemoryDisk::new(), options());
    write(&shard, (0..2000).map(|at| DAY * DAY_MS + at * 40_000 + at * at % 977));
    seal(&shard);
    shard.compact_day(DAY, &|| true).unwrap();
    write(&shard, std::iter::once(DAY * DAY_MS + 1));
    seal(&shard);
    let later = (DAY + 2) * DAY_MS;
    assert!(shard.compactable_days(later, u64::MAX).is_empty() && shard.compactable(later).is_empty());
}

#[test]
fn tables_that_a_day_table_replaces_are_removed_after_a_crash() {
    let disk = MemoryDisk::new();
    let (_engine, shard) = open(&disk, options());
    let mut times = write_day(&shard);
    // Readers keep the files of the twelve buckets, and of the first day table.
    let mut readers = Vec::new();
    for late in [1, 2] {
        readers.push(shard.reader());
        shard.compact_day(DAY, &|| true).unwrap();
        times.extend([times[0] + late, times[100] + late]);
        write(&shard, times[times.len() - 2..].iter().copied());
        seal(&shard);
    }
    let (_engine, reopened) = open(&disk, options());
    assert_eq!(reopened.tables().len(), 3, "the second day table and two buckets with late samples");
    times.sort_unstable();
    assert_eq!(times_in(&reopened, i64::MIN, i64::MAX), times);
}

#[test]
fn a_day_with_a_very_dense_series_keeps_its_buckets() {
    let (_engine, shard) = open(&MemoryDisk::new(), options());
    write_day(&shard);
    shard.compact_day(DAY, &|| true).unwrap();
    let (mut builder, samples) = (BatchBuilder::new(ConflictPolicy::Reject), 4 << 20);
    (0..samples).for_each(|at| builder.push(1, DAY * DAY_MS + 1 + at * 20, 1.0));
    assert_eq!(apply(&shard, &mut builder), (samples as u64, 0));
    seal(&shard);
    assert_eq!((shard.compact_day(DAY, &|| true).unwrap(), shard.tables().len()), (0, 13));
}

#[test]
fn a_day_table_expires_with_its_last_bucket() {
    let (engine, shard) = open(&MemoryDisk::new(), EngineOptions::default());
    let times = write_day(&shard);
    shard.compact_day(DAY, &|| true).unwrap();
    let expiry_ms = (DAY + 1) * DAY_MS + EngineOptions::default().retention_ms;
    assert_eq!(engine.expire(expiry_ms - 1).unwrap(), 0);
    assert_eq!(times_in(&shard, times[143], i64::MAX), [times[143]]);
    assert_eq!(engine.expire(expiry_ms).unwrap(), 1);
}

#[test]
fn late_samples_are_judged_by_what_is_sealed() {
    let (_engine, shard) = open(&MemoryDisk::new(), options());
    let times = || (0..100).map(|at| BASE_MS + at * 15_000);
    assert_eq!(write(&shard, times()), (100 * u64::from(SERIES), 0));
    assert!(!shard.take_looked_up());
    seal(&shard);
    let late = (0..100).map(|at| BASE_MS + at * 7_500);
    assert_eq!(write(&shard, late), (50 * u64::from(SERIES), 50 * u64::from(SERIES)));
    assert!(shard.take_looked_up());
}

#[test]
fn decoded_timestamps_count_against_the_budget() {
    let disk = MemoryDisk::new();
    let (_engine, shard) = open(&disk, options());
    write(&shard, (0..300).map(|at| BASE_MS + at * 9_000 + at * at % 977));
    seal(&shard);
    for (recent_bytes_max, is_kept) in [(64 << 20, true), (0, false)] {
        let (engine, shard) = open(&disk, EngineOptions { recent_bytes_max, ..options() });
        let (mut timestamps, mut values) = (Vec::new(), Vec::new());
        let mut reader = shard.reader();
        for series in 0..SERIES {
            reader.read(series, BASE_MS, BASE_MS + HOUR_MS, &mut timestamps, &mut values).unwrap();
            assert_eq!(timestamps.len(), 300);
        }
        assert_eq!(engine.stats().unwrap().recent_bytes > 0, is_kept, "a budget of {recent_bytes_max}");
    }
}

/// Receives a shard's content without installing it.
fn receive(engine: &Arc<Engine>, sender: &Shard) -> SnapshotImport {
    let mut frames = sender.export().unwrap();
    let mut import = engine.import(0).unwrap();
    while let Some(frame) = frames.next_frame().unwrap() {
        import.push(&frame).unwrap();
    }
    import
}

#[test]
fn a_broken_transfer_leaves_no_files() {
    let (_sending, sender) = open(&MemoryDisk::new(), options());
    // Several days, so that files of the first are ingested while others arrive.
    write(&sender, (0..60).map(|at| BASE_MS + at * HOUR_MS));
    seal(&sender);
    let folder = tempfile::tempdir().unwrap();
    let engine = Engine::open(folder.path(), EngineOptions { spill_bytes: 1, ..options() }).unwrap();
    engine.set_hash_key(HashKey([7; 16])).unwrap();
    let files = || std::fs::read_dir(folder.path().join("ingest")).unwrap().count();
    let import = receive(&engine, &sender);
    assert!(files() > 0, "nothing was on its way: this tests nothing");
    drop(import);
    assert_eq!(files(), 0);
    assert_eq!(engine.stats().unwrap().raw_bytes, 0);
}

#[test]
fn what_a_crash_left_of_a_transfer_is_removed_at_the_next_start() {
    let (_sending, sender) = open(&MemoryDisk::new(), options());
    write(&sender, (0..60).map(|at| BASE_MS + at * HOUR_MS));
    seal(&sender);
    let disk = MemoryDisk::new();
    let engine = Engine::open_in_memory(&disk, EngineOptions { spill_bytes: 1, ..options() }).unwrap();
    engine.set_hash_key(HashKey([7; 16])).unwrap();
    std::mem::forget(receive(&engine, &sender));
    assert!(engine.stats().unwrap().raw_bytes > 0, "nothing was taken in yet: this tests nothing");
    disk.crash(|unsynced| unsynced);
    // The shard is never opened: it may have moved to another node meanwhile.
    let engine = Engine::open_in_memory(&disk, options()).unwrap();
    assert_eq!(engine.stats().unwrap().raw_bytes, 0);
}

/// The patterns take longer than they may under the lock of the index, so some or all values are tried without it.
#[test]
fn slow_patterns_select_what_they_match() {
    use model::matcher::{MatchOp, Matcher};
    let (_engine, shard) = open(&MemoryDisk::new(), options());
    let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
    let long =
        |number: u64| (0..1500u64).map(|at| if ((at + number).pow(3) % 1009).is_multiple_of(2) { 'a' } else { 'b' }).collect::<String>();
    let mut values: Vec<String> = (0..100).map(|number| format!("p{}", long(number))).collect();
    values.push(String::new());
    for value in &values {
        let mut canonical = Vec::new();
        labels::canonicalize(&mut vec![("__name__", "m"), ("v", value)], &mut canonical).unwrap();
        builder.push_new(&canonical, BASE_MS, 1.0);
    }
    shard.apply(1, &batch::join(&[builder.encode().into()])).unwrap();
    for (op, pattern) in
        [(MatchOp::Regex, ".*a.{40}"), (MatchOp::NotRegex, ".*a.{40}"), (MatchOp::Regex, "p.*a.{40}"), (MatchOp::Regex, "|.*b.{40}")]
    {
        let matcher = Matcher::new(op, "v", pattern).unwrap();
        let expected = values.iter().filter(|value| matcher.matches(value)).count();
        assert!((10..90).contains(&expected), "{pattern}: {expected}");
        for _ in 0..3 {
            assert_eq!(shard.select(std::slice::from_ref(&matcher), i64::MIN, i64::MAX).unwrap().len(), expected, "{op:?} {pattern}");
        }
    }
}

/// A file system of 64 MiB, until it is dropped.
struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    /// `None` without the right to mount.
    fn mount() -> Option<Self> {
        let folder = tempfile::tempdir().unwrap();
        let status = Command::new("mount").args(["-t", "tmpfs", "-o", "size=64m", "tmpfs"]).arg(folder.path()).status();
        status.is_ok_and(|status| status.success()).then(|| Self(folder))
    }

    fn open(&self, options: EngineOptions) -> (Arc<Engine>, Arc<Shard>) {
        let engine = Engine::open(self.0.path(), options).unwrap();
        engine.set_hash_key(HashKey([7; 16])).unwrap();
        let shard = engine.open_shard(0).unwrap();
        (engine, shard)
    }

    /// Leaves at most this much free space.
    fn leave(&self, bytes: u64) {
        let filler = self.0.path().join("filler");
        std::fs::write(&filler, []).unwrap();
        std::fs::write(&filler, vec![0; self.free().saturating_sub(bytes) as usize]).unwrap();
    }

    fn free(&self) -> u64 {
        DiskSpace::of(self.0.path()).unwrap().free
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.0.path()).status();
    }
}

#[test]
fn a_compaction_never_fills_the_disk_and_a_large_deletion_still_frees_it() {
    let Some(disk) = SmallDisk::mount() else { return eprintln!("not run: mounting a disk needs root") };
    let ((engine, shard), start_ms) = (disk.open(EngineOptions { spill_bytes: 1 << 20, ..options() }), BUCKET * BUCKET_MS);
    write(&shard, std::iter::once(start_ms));
    // About 14 MB that do not compress.
    for series in 0..SERIES {
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        (1..100_000).for_each(|at| builder.push(series, start_ms + at, (at as f64 + f64::from(series) / 100.0).sin()));
        apply(&shard, &mut builder);
        seal(&shard);
    }
    disk.leave(8 << 20);
    let delete_until = |end_ms| {
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        builder.push_deletion(&Deletion { matchers: vec![Matcher::equal("__name__", "m")], start_ms, end_ms });
        apply(&shard, &mut builder);
        engine.clean_tombstones(&|| true)
    };
    for result in [shard.compact(BUCKET), delete_until(start_ms)] {
        assert!(matches!(result, Err(StorageError::NoSpace { .. })), "{result:?}");
    }
    assert!(disk.free() > 7 << 20, "the unfinished files are removed");
    // A running scrub must not keep the replaced tables.
    let (mut scrubbed, mut kept) = (0, None);
    let mut pace = |bytes: u64| {
        scrubbed += bytes;
        if scrubbed > 2 << 20 {
            kept.get_or_insert_with(|| delete_until(start_ms + 98_999).unwrap());
        }
        true
    };
    engine.scrub(&mut pace).unwrap();
    assert_eq!(kept, Some(u64::from(SERIES) * 1000));
    assert!(disk.free() > 16 << 20);
}

#[test]
fn a_snapshot_is_refused_before_it_takes_half_of_the_minimum_of_free_space() {
    let (_sending, sender) = open(&MemoryDisk::new(), options());
    write(&sender, (0..60).map(|at| BASE_MS + at * HOUR_MS));
    seal(&sender);
    let folder = tempfile::tempdir().unwrap();
    let free_bytes_min = 2 * DiskSpace::of(folder.path()).unwrap().total;
    let engine = Engine::open(folder.path(), EngineOptions { free_bytes_min, ..options() }).unwrap();
    engine.set_hash_key(HashKey([7; 16])).unwrap();
    let (mut frames, mut import) = (sender.export().unwrap(), engine.import(0).unwrap());
    let received = std::iter::from_fn(|| frames.next_frame().unwrap()).try_for_each(|frame| import.push(&frame));
    assert!(matches!(received, Err(StorageError::NoSpace { .. })), "{received:?}");
}

/// Writes series of `m` with so many samples in one day, and a label of so many words. Neither compresses well.
fn write_noise(shard: &Shard, series: std::ops::Range<u32>, samples: i64, words: i64) {
    for number in series {
        let noise = |at: i64| (at as f64 + f64::from(number) / 10_007.0).sin();
        let value: String = (0..words).map(|at| format!("{:x}", noise(at).to_bits())).collect();
        let (mut builder, mut canonical) = (BatchBuilder::new(ConflictPolicy::Reject), Vec::new());
        labels::canonicalize(&mut vec![("__name__", "m"), ("n", &value)], &mut canonical).unwrap();
        let series = builder.define(&canonical);
        (0..samples).for_each(|at| builder.push_defined(series, DAY * DAY_MS + 1 + at * (DAY_MS / samples), noise(at)));
        apply(shard, &mut builder);
    }
}

fn deletion_until(end_ms: i64) -> BatchBuilder {
    let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
    builder.push_deletion(&Deletion { matchers: vec![Matcher::equal("__name__", "m")], start_ms: i64::MIN, end_ms });
    builder
}

#[test]
fn a_seal_that_does_not_fit_is_postponed_and_loses_nothing() {
    // About 12 MB of samples, or of labels.
    for (series, samples, words) in [(20, 80_000, 1), (8000, 1, 100)] {
        let Some(disk) = SmallDisk::mount() else { return eprintln!("not run: mounting a disk needs root") };
        let (engine, shard) = disk.open(options());
        write_noise(&shard, 0..1, samples, words);
        let earlier = shard.freeze().unwrap();
        write_noise(&shard, 1..series, samples, words);
        disk.leave(10 << 20);
        let before = shard.content_hash(0).unwrap();
        for result in [shard.seal(), earlier.seal(), shard.check_seal_space()] {
            assert!(matches!(result, Err(StorageError::NoSpace { .. })), "{result:?}");
        }
        assert!(shard.is_seal_postponed() && disk.free() > 9 << 20, "its tables are removed");
        assert_eq!(shard.content_hash(0).unwrap(), before);

        write_noise(&shard, series..series + 1, samples, words);
        let before = shard.content_hash(0).unwrap();
        disk.leave(u64::MAX);
        shard.seal().unwrap();
        assert!(!shard.is_seal_postponed());
        drop((engine, shard));
        assert_eq!(disk.open(options()).1.content_hash(0).unwrap(), before);
    }
}

#[test]
fn a_seal_whose_help_texts_do_not_fit_is_postponed() {
    let Some(disk) = SmallDisk::mount() else { return eprintln!("not run: mounting a disk needs root") };
    let (_engine, shard) = disk.open(options());
    write_noise(&shard, 0..1, 10, 1);
    let mut texts = BatchBuilder::new(ConflictPolicy::Reject);
    for metric in 0..12_000_u64 {
        let help = (0..60).map(|word| format!("{:x}", (metric * 60 + word).wrapping_mul(0x9e37_79b9_7f4a_7c15))).collect();
        texts.push_metadata(&tern_storage::Metadata { metric: format!("m{metric}"), help, ..Default::default() });
    }
    apply(&shard, &mut texts);
    disk.leave(4 << 20);
    assert!(shard.seal().unwrap_err().is_no_space());
    disk.leave(u64::MAX);
    shard.seal().unwrap();
}

#[test]
fn a_deletion_makes_a_postponed_seal_fit() {
    let Some(disk) = SmallDisk::mount() else { return eprintln!("not run: mounting a disk needs root") };
    let (engine, shard) = disk.open(options());
    write_noise(&shard, 0..20, 80_000, 1);
    disk.leave(8 << 20);
    assert!(shard.seal().unwrap_err().is_no_space());
    apply(&shard, &mut deletion_until(DAY * DAY_MS + 23 * HOUR_MS));
    let before = shard.content_hash(0).unwrap();
    shard.seal().unwrap();
    drop((engine, shard));
    assert_eq!(disk.open(options()).1.content_hash(0).unwrap(), before);
}

#[test]
fn a_rollup_that_does_not_fit_waits_and_so_does_an_entry_that_changes_its_day() {
    let Some(disk) = SmallDisk::mount() else { return eprintln!("not run: mounting a disk needs root") };
    let rollups = RollupRetention { five_minutes_ms: 90 * DAY_MS, hour_ms: 90 * DAY_MS };
    let (engine, shard) = disk.open(EngineOptions { retention_ms: DAY_MS, rollups, ..options() });
    write_noise(&shard, 0..800, 576, 1);
    let mut order = BatchBuilder::new(ConflictPolicy::Reject);
    let finest = Some(tern_storage::rollup::Resolution::FiveMinutes);
    order.set_command(&batch::Command::RollUp { now_ms: (DAY + 4) * DAY_MS, days: vec![DAY], finest });
    apply(&shard, &mut order);
    seal(&shard);
    disk.leave(4 << 20);
    let (before, index) = (shard.content_hash(0).unwrap(), shard.last_entry() + 1);
    // As if the space had been taken after the rollup began.
    assert_eq!(engine.roll_up_within(0, &|| u64::MAX, &|| true).unwrap(), 0);
    assert_eq!(engine.roll_up(0, &|| true).unwrap(), 0);
    let deletion = batch::join(&[deletion_until(DAY * DAY_MS + HOUR_MS).encode().into()]);
    assert!(matches!(shard.apply(index, &deletion), Err(StorageError::NoSpace { .. })));
    assert!(shard.is_roll_up_postponed() && disk.free() > 3 << 20);
    assert_eq!(shard.content_hash(0).unwrap(), before);

    disk.leave(u64::MAX);
    shard.apply(index, &deletion).unwrap();
    assert_eq!((shard.raw_bytes(DAY), shard.tombstone_usage().0), (0, 1));
    engine.roll_up(0, &|| true).unwrap();
    assert!(!shard.is_roll_up_postponed());
}
