//! Both kinds of instance answer alike, and the one in memory forgets what a disk would.

use super::*;
use crate::rocks::memory_disk::Syncs;

fn on_disk() -> (tempfile::TempDir, Rocks) {
    let directory = tempfile::tempdir().unwrap();
    let rocks = Rocks::open_log(
        directory.path(),
        &LogTuning {
            wal_bytes_max: 1 << 20,
            memtable_bytes: 1 << 20,
            keeps_wal_on_open: false,
            delete_bytes_per_second: 0,
            open_files_max: 16,
        },
    )
    .unwrap();
    (directory, rocks)
}

fn content(rocks: &Rocks, family: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut scan = rocks.scan(family, b"", None, Caching::Bypass).unwrap();
    let mut found = Vec::new();
    while let Some((key, value)) = scan.item().unwrap() {
        found.push((key.to_vec(), value.to_vec()));
        scan.advance();
    }
    found
}

fn put(rocks: &Rocks, key: &str) {
    let mut batch = Batch::default();
    batch.put_default(key.as_bytes(), b"value");
    rocks.write(batch, Durability::Logged).unwrap();
}

fn keys(rocks: &Rocks) -> Vec<String> {
    content(rocks, FAMILY_DEFAULT).into_iter().map(|(key, _)| String::from_utf8(key).unwrap()).collect()
}

#[test]
fn memory_and_disk_answer_alike() {
    let (_directory, disk) = on_disk();
    let memory = Rocks::open_in_memory(&MemoryDisk::new()).unwrap();
    for rocks in [&disk, &memory] {
        let mut batch = Batch::default();
        let long = vec![7; 300];
        for number in 0..20u8 {
            batch.put_default(&[1, number], &long);
        }
        batch.delete_default(&[1, 3]);
        batch.delete_range_default(&[1, 10], &[1, 15]);
        batch.put_default(&[1, 12], b"again");
        rocks.write(batch, Durability::Logged).unwrap();
        rocks.create_family("raw_1").unwrap();
        let mut batch = Batch::default();
        batch.put("raw_1", b"b", b"from a batch");
        batch.put("raw_1", b"c", b"gone");
        batch.delete("raw_1", b"c");
        rocks.write(batch, Durability::Unlogged).unwrap();
    }
    assert_eq!(content(&disk, FAMILY_DEFAULT).len(), 15);
    assert_eq!(content(&disk, FAMILY_DEFAULT), content(&memory, FAMILY_DEFAULT));
    assert_eq!(content(&disk, "raw_1"), content(&memory, "raw_1"));
    for (from, to) in [([1, 5], [1, 13]), ([1, 10], [1, 12]), ([2, 0], [3, 0])] {
        assert_eq!(disk.last(FAMILY_DEFAULT, &from, &to).unwrap(), memory.last(FAMILY_DEFAULT, &from, &to).unwrap());
    }
    assert_eq!(disk.families("raw_").unwrap(), memory.families("raw_").unwrap());
    assert!(memory.get("missing", b"a").is_err() && disk.get("missing", b"a").is_err());
}

#[test]
fn what_was_not_synced_is_lost_but_for_a_beginning() {
    let disk = MemoryDisk::new();
    let rocks = Rocks::open_in_memory(&disk).unwrap();
    put(&rocks, "a");
    rocks.sync_wal().unwrap();
    ["b", "c", "d"].iter().for_each(|key| put(&rocks, key));
    assert_eq!(keys(&rocks), ["a", "b", "c", "d"]);
    disk.crash(|unsynced| unsynced.min(1));
    assert!(rocks.sync_wal().is_err(), "a handle outlived the power");
    assert_eq!(keys(&Rocks::open_in_memory(&disk).unwrap()), ["a", "b"]);
}

#[test]
fn a_disk_that_pretends_to_sync_forgets() {
    let disk = MemoryDisk::new();
    let rocks = Rocks::open_in_memory(&disk).unwrap();
    put(&rocks, "a");
    rocks.sync_wal().unwrap();
    disk.set_syncs(Syncs::Pretended);
    put(&rocks, "b");
    rocks.sync_wal().unwrap();
    disk.crash(|_| 0);
    let rocks = Rocks::open_in_memory(&disk).unwrap();
    assert_eq!(keys(&rocks), ["a"]);
    disk.set_syncs(Syncs::Failing);
    assert!(rocks.sync_wal().is_err());
}

#[test]
fn without_the_log_a_flush_makes_durable() {
    let disk = MemoryDisk::new();
    let rocks = Rocks::open_in_memory(&disk).unwrap();
    rocks.create_family("series").unwrap();
    for (key, flush) in [(b"a", true), (b"b", false)] {
        let mut batch = Batch::default();
        batch.put("series", key, b"value");
        rocks.write(batch, Durability::Unlogged).unwrap();
        if flush {
            rocks.flush("series").unwrap();
        }
    }
    let mut file = rocks.sorted_file(TemporaryFile::in_memory("1.sst".into())).unwrap();
    file.put(b"c", b"value").unwrap();
    let path = file.finish().unwrap();
    rocks.ingest("series", vec![path]).unwrap();
    disk.crash(|_| 0);
    let keys: Vec<_> = content(&Rocks::open_in_memory(&disk).unwrap(), "series").into_iter().map(|(key, _)| key).collect();
    assert_eq!(keys, [b"a", b"c"]);
}

#[test]
fn a_scan_reads_no_large_value_beyond_its_range() {
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
    let directory = tempfile::tempdir().unwrap();
    let rocks = Rocks::open_state(directory.path(), &StateTuning { block_cache_bytes: 1 << 20, open_files_max: 64 }).unwrap();
    rocks.create_family("rollups").unwrap();
    let large = Vec::from_iter((0..1u64 << 18).flat_map(|at| xxhash_rust::xxh3::xxh3_64(&at.to_le_bytes()).to_le_bytes()));
    // One large value follows the wanted one in its file, and one begins another file.
    for file in [&[(1, &large[..1000]), (2, &large[..])][..], &[(3, &large[..])]] {
        let mut batch = Batch::default();
        file.iter().for_each(|(key, value)| batch.put("rollups", &[*key], value));
        rocks.write(batch, Durability::Unlogged).unwrap();
        rocks.flush("rollups").unwrap();
    }
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut context = PerfContext::default();
    context.reset();
    let mut scan = rocks.scan("rollups", &[0], Some(&[2]), Caching::Bypass).unwrap();
    assert_eq!(scan.item().unwrap(), Some((&[1][..], &large[..1000])));
    scan.advance();
    assert_eq!(scan.item().unwrap(), None);
    let bytes = context.metric(PerfMetric::BlockReadByte);
    assert!((1000..10_000).contains(&bytes), "{bytes} bytes");
}

#[test]
fn a_slow_read_sees_each_key_once_across_its_scans() {
    let (_directory, rocks) = on_disk();
    let mut batch = Batch::default();
    (0..40u8).for_each(|key| batch.put_default(&[key], &vec![0; 1 << 20]));
    rocks.write(batch, Durability::Unlogged).unwrap();
    let mut seen = Vec::new();
    let each = |key: &[u8], _: &[u8]| {
        if seen.is_empty() {
            put(&rocks, "z");
        }
        seen.push(key[0]);
        Ok(true)
    };
    assert!(rocks.read_slowly(FAMILY_DEFAULT, (&[], None), Caching::Bypass, each).unwrap());
    assert_eq!(seen, Vec::from_iter((0..40).chain(*b"z")), "only a later scan sees the new key");
}
