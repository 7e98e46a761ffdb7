//! HA pairs: one sample of each scrape is stored, whatever the series' interval and however the samples are packed.

use tern_storage::batch::{BatchBuilder, ConflictPolicy, join, split_at};
use tern_storage::{Engine, EngineOptions, MemoryDisk};

use crate::replicas::{Replica, canonical, payload};
use crate::steps::{BASE_MS, KEY};

const CONFIGURED_MS: u32 = 15_000;

/// Writes (replica, milliseconds) of two series in batches of so many, with a restart after each. Answers what is stored.
fn stored(samples: &[(u32, i64)], batch: usize) -> Vec<i64> {
    let mut node = Replica::new();
    for samples in samples.chunks(batch) {
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        for &(replica, time) in samples {
            builder.set_ha_replica(replica, CONFIGURED_MS);
            builder.push_new(&canonical("paired"), BASE_MS + time, 1.0);
            builder.set_ha_replica(0, CONFIGURED_MS);
            builder.push_new(&canonical("alone"), BASE_MS + time, 1.0);
        }
        node.apply(&payload(builder));
        node.seal();
        node.restart(|_| 0);
    }
    let times: std::collections::BTreeSet<i64> = samples.iter().map(|sample| sample.1).collect();
    assert_eq!(node.samples("alone").len(), times.len(), "samples without a replica are all stored");
    node.samples("paired").into_iter().map(|(time, _)| time - BASE_MS).collect()
}

fn scrapes(replica: u32, interval: i64, offset: i64, numbers: std::ops::Range<i64>) -> Vec<(u32, i64)> {
    numbers.map(|number| (replica, number * interval + offset)).collect()
}

#[test]
fn each_scrape_is_stored_once_at_any_interval_offset_and_packing() {
    for interval in [5_000, 15_000, 60_000, 300_000] {
        for percent in [0, 5, 50, 85, 97] {
            let servers =
                [(1, 0), (2, percent), (3, 30)].map(|(replica, percent)| scrapes(replica, interval, interval * percent / 100, 0..10));
            for imported in [servers[..2].concat(), servers.concat()] {
                let mut live = imported.clone();
                live.sort_by_key(|sample| sample.1);
                for (samples, batch) in [(&live, 1), (&live, 3), (&live, 99), (&imported, 1), (&imported, 10), (&imported.repeat(2), 7)] {
                    assert_eq!(stored(samples, batch).len(), 10, "in batches of {batch}: {samples:?}");
                }
            }
        }
    }
}

#[test]
fn the_second_server_fills_an_outage_of_the_first() {
    let mut samples = [scrapes(1, 60_000, 0, 0..3), scrapes(1, 60_000, 0, 6..12), scrapes(2, 60_000, 10_000, 0..8)].concat();
    samples.sort_by_key(|sample| sample.1);
    let seconds: Vec<i64> = stored(&samples, 1).iter().map(|time| time / 1000).collect();
    assert_eq!(seconds, [0, 60, 120, 190, 250, 310, 370, 430, 540, 600, 660]);
}

#[test]
fn a_changed_interval_is_followed() {
    for (before, after) in [(60_000, 15_000), (15_000, 60_000)] {
        let server =
            |replica, offset| [scrapes(replica, before, offset, 0..5), scrapes(replica, after, 5 * before + offset, 0..10)].concat();
        let mut samples = [server(1, 0), server(2, 7_000)].concat();
        samples.sort_by_key(|sample| sample.1);
        assert_eq!(stored(&samples, 1).len(), 15, "{before} then {after}");
    }
}

#[test]
fn a_pair_may_send_the_newest_first() {
    let mut samples = [scrapes(1, 15_000, 0, 0..10), scrapes(2, 15_000, 7_000, 0..10)].concat();
    samples.sort_by_key(|sample| -sample.1);
    assert_eq!(stored(&samples, 1).len(), 10);
}

fn write(node: &mut Replica, name: &str, (replica, time): (u32, i64), value: f64) {
    let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
    builder.set_ha_replica(replica, CONFIGURED_MS);
    builder.push_new(&canonical(name), BASE_MS + time, value);
    node.apply(&payload(builder));
}

#[test]
fn a_series_that_ended_long_before_the_second_import_is_stored_once() {
    let mut node = Replica::new();
    for (name, samples) in
        [("ended", scrapes(1, 60_000, 0, 0..9)), ("other", scrapes(1, 3_600_000, 0, 0..9)), ("ended", scrapes(2, 60_000, 30_000, 0..9))]
    {
        samples.into_iter().for_each(|sample| write(&mut node, name, sample, 1.0));
    }
    assert_eq!(node.samples("ended").len(), 9);
}

#[test]
fn a_series_of_a_single_scrape_ends() {
    let (mut node, stale) = (Replica::new(), model::sample::STALE_MARKER_BITS);
    for (sample, bits) in [((1, 0), 1), ((2, 7_000), 1), ((1, 15_000), stale), ((2, 22_000), stale)] {
        write(&mut node, "x", sample, f64::from_bits(bits));
    }
    assert_eq!(node.samples("x"), [(BASE_MS, 1), (BASE_MS + 15_000, stale)]);
}

#[test]
fn the_senders_of_series_count_as_their_memory_until_they_are_forgotten() {
    let [alone, mut paired] = [0, 1].map(|replica| {
        let mut node = Replica::new();
        (0..100).for_each(|number| write(&mut node, &number.to_string(), (replica, 0), 1.0));
        node
    });
    let is_counted = |node: &Replica| node.shard().series_bytes() > alone.shard().series_bytes() + 100 * 100;
    assert!(is_counted(&paired));
    paired.seal();
    paired.restart(|_| 0);
    assert!(is_counted(&paired), "after a restart");
    [2, 4].into_iter().for_each(|hours| write(&mut paired, "0", (1, hours * 3_600_000), 1.0));
    assert!(!is_counted(&paired));
}

#[test]
fn a_pair_that_begins_to_write_known_series_takes_little_more_than_was_counted() {
    let engine = Engine::open_in_memory(&MemoryDisk::new(), EngineOptions { has_ha_pairs: true, ..EngineOptions::default() }).unwrap();
    engine.set_hash_key(KEY).unwrap();
    let shard = engine.open_shard(0).unwrap();
    let [before, after] = [0, 1].map(|replica| {
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        builder.set_ha_replica(replica, CONFIGURED_MS);
        // The tracker's table has just doubled.
        for number in 0..3600 {
            builder.push_new(&canonical(&number.to_string()), BASE_MS + 15_000 * i64::from(replica), 1.0);
        }
        shard.apply(u64::from(replica) + 1, &payload(builder)).unwrap();
        shard.series_bytes()
    });
    assert!(after < before + 3600 * 10, "from {before} to {after}");
}

/// A batch of (replica, milliseconds) for the first series of a shard.
fn of_first_series(samples: &[(u32, i64)]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
    for &(replica, time) in samples {
        builder.set_ha_replica(replica, CONFIGURED_MS);
        builder.push(0, BASE_MS + time, 1.0);
    }
    builder.encode()
}

#[test]
fn a_split_batch_stores_the_same_as_the_whole() {
    let whole = of_first_series(&[(1, 5_000), (1, 65_000), (1, 10_000), (1, 70_000)]);
    for position in 0..4 {
        let mut node = Replica::new();
        write(&mut node, "x", (1, -600_000), 1.0);
        for part in split_at(&whole, position).unwrap() {
            node.apply(&join(&[part.into()]));
        }
        assert_eq!(node.samples("x").len(), 5, "split at {position}");
    }
}

#[test]
fn a_pair_that_keeps_up_needs_no_lookups() {
    for offset in [-2_000, 0, 3_000, 12_000] {
        let mut node = Replica::new();
        write(&mut node, "x", (1, 0), 1.0);
        node.seal();
        for sample in (1..9).flat_map(|scrape| [(1, scrape * 15_000), (2, scrape * 15_000 + offset)]) {
            assert!(sample.1 < 40_000 || !node.shard().reader().needs_lookups(&of_first_series(&[sample])), "{sample:?}");
            write(&mut node, "x", sample, 1.0);
        }
        assert_eq!(node.samples("x").len(), 9);
        assert!(node.shard().reader().needs_lookups(&of_first_series(&[(2, 31_000)])), "an old scrape");
        node.seal();
        assert!(node.shard().reader().needs_lookups(&of_first_series(&[(3, 121_000)])), "a sealed scrape");
    }
}

#[test]
fn a_sample_beside_dense_ones_needs_lookups_even_if_the_newest_decides_it() {
    for (is_sealed, is_late) in [(false, false), (true, false), (false, true)] {
        let mut node = Replica::new();
        [0, 15_000, 30_000].into_iter().chain(is_late.then_some(45_000)).for_each(|time| write(&mut node, "x", (1, time), 1.0));
        node.apply(&join(&[of_first_series(&Vec::from_iter((40_000..45_000).map(|time| (0, time)))).into()]));
        if is_sealed {
            node.seal();
        }
        write(&mut node, "x", (0, 45_000), 1.0);
        assert!(node.shard().reader().needs_lookups(&of_first_series(&[(2, 46_000)])), "sealed: {is_sealed}, late: {is_late}");
    }
}
