//! Tests of routing: what reaches the shards of a request, and what is rejected.

use std::sync::{Arc, LazyLock};

use model::matcher::Matcher;

use super::*;
use formats::columns::{KeptLabels, KeyForm};
use formats::remote_write::v1;
use storage::Exemplar;
use storage::batch::{BatchReader, Columns as BatchColumns};
use storage::labels::HashKey;

static HASHER: LazyLock<KeyHasher> = LazyLock::new(KeyHasher::random);
const BOUNDS: Bounds = Bounds { oldest_ms: 1_000, newest_ms: 2_000, too_old_reason: "out of bounds: too old" };
const TOPOLOGY: Topology = Topology { hash_key: HashKey([7; 16]), shards: 3 };

/// A request of `name` lines in the text form, one sample each.
fn request(lines: &[(&str, i64, f64)]) -> (SampleColumns, Bytes) {
    let mut columns = SampleColumns::new();
    let mut body = Vec::new();
    for (key, t, v) in lines {
        let start = body.len();
        body.extend_from_slice(key.as_bytes());
        columns.begin_series(KeyForm::Text, start, body.len()).expect("few");
        columns.push_sample(*t, *v);
    }
    (columns, Bytes::from(body))
}

fn route(lines: &[(&str, i64, f64)], cache: &SeriesCache, known: &[(SeriesHash, SeriesId)]) -> Routed {
    let (columns, body) = request(lines);
    let lookup = |_: ShardId, hashes: &[SeriesHash], ids: &mut Vec<SeriesId>| {
        ids.extend(hashes.iter().map(|hash| known.iter().find(|(of, _)| of == hash).map_or(UNKNOWN_SERIES, |(_, id)| *id)));
        Some(ReserveLevel::default())
    };
    let mut routed = Routed::new(columns, body, TOPOLOGY, BOUNDS, cache, &HASHER).expect("nothing is presumed");
    routed.resolve(cache, &WriteMemory::unlimited(), lookup).expect("no limit");
    assert!(routed.open_lookups.is_empty());
    routed.refuse_out_of_bounds();
    routed
}

fn hash_of(pairs: &[(&str, &str)]) -> SeriesHash {
    let mut out = Vec::new();
    labels::canonicalize(&mut pairs.to_vec(), &mut out).expect("valid labels");
    labels::hash(&TOPOLOGY.hash_key, &out)
}

fn decoded(batches: &[ShardBatch]) -> (usize, BatchColumns) {
    let mut all = BatchColumns::default();
    let mut definitions = 0;
    for batch in batches {
        let reader = BatchReader::parse(&batch.payload).expect("a good batch");
        definitions += reader.definitions().len();
        let mut columns = BatchColumns::default();
        reader.decode_into(&mut columns).expect("good columns");
        all.targets.extend(columns.targets);
        all.timestamps.extend(columns.timestamps);
        all.values.extend(columns.values);
    }
    (definitions, all)
}

#[test]
fn exemplars_go_with_their_series_and_metadata_to_the_shard_of_its_metric() {
    let exemplar = |timestamp_ms| Exemplar { timestamp_ms, value: 1.0, labels: vec![("trace_id".into(), "a".into())] };
    let mut columns = SampleColumns::new();
    let body = Bytes::from_static(b"newfar");
    columns.begin_series(KeyForm::Text, 0, 3).expect("few");
    columns.push_sample(1_500, 1.0);
    columns.push_exemplar(&exemplar(1_500));
    columns.push_exemplar(&exemplar(3_000));
    columns.begin_series(KeyForm::Text, 3, 6).expect("few");
    columns.push_sample(9_000, 1.0);
    columns.push_exemplar(&exemplar(1_600));
    for metric in ["new", "told", "up"] {
        columns.push_metadata(Metadata { metric: metric.into(), ..Metadata::default() });
    }
    let cache = SeriesCache::new(1024);
    let mut routed = Routed::new(columns, body, TOPOLOGY, BOUNDS, &cache, &HASHER).expect("nothing is presumed");
    routed.resolve(&cache, &WriteMemory::unlimited(), |_, _, _| None).expect("no limit");
    let batches = routed.encode(ConflictPolicy::Reject, &WriteMemory::unlimited(), |metadata| metadata.metric != "told").expect("no limit");
    let mut exemplars = Vec::new();
    let mut metadata = Vec::new();
    for batch in &batches {
        let reader = BatchReader::parse(&batch.payload).expect("a good batch");
        exemplars.extend(reader.exemplars().iter().map(|(target, exemplar)| (*target, exemplar.timestamp_ms)));
        metadata.extend(reader.metadata().iter().map(|entry| (entry.metric.clone(), Some(batch.shard))));
    }
    assert_eq!(exemplars.len(), 1, "one is out of bounds, and one series has no sample within them");
    assert_eq!(exemplars[0].1, 1_500);
    metadata.sort();
    let location = |metric: &str| (metric.to_string(), TOPOLOGY.shard_of_metric(metric));
    assert_eq!(metadata, [location("new"), location("up")]);
}

#[test]
fn a_sample_is_left_out_when_its_series_is_not_kept_for_so_long() {
    let rule = |env: &str, ms| BySelector {
        selector: format!("{{env=\"{env}\"}}"),
        matchers: vec![Matcher::equal("env", env)],
        value: Duration::from_millis(ms),
    };
    let cache = SeriesCache::new(1024);
    let lines =
        [("a{env=\"dev\"}", 1_400, 1.0), ("a{env=\"dev\"}", 1_500, 2.0), ("a{env=\"prod\"}", 1_400, 3.0), ("a{env=\"ci\"}", 1_650, 4.0)];
    // Now is 2 000. The second round knows all series by their ids.
    for _ in 0..2 {
        let known = [("dev", 7), ("prod", 8), ("ci", 9)].map(|(env, id)| (hash_of(&[("__name__", "a"), ("env", env)]), id));
        let mut routed = route(&lines, &cache, &known);
        routed.leave_out_expired(&[rule("dev", 500), rule("ci", 300)], 2_000);
        let mut values = decoded(&routed.encode(ConflictPolicy::Reject, &WriteMemory::unlimited(), |_| true).expect("no limit")).1.values;
        values.sort_by(f64::total_cmp);
        assert_eq!(values, [2.0, 3.0]);
        assert_eq!((routed.refusals.errors(), routed.refusals.summary(|_| true).map(|expired| expired.samples)), (None, Some(2)));
    }
}

#[test]
fn a_series_travels_with_labels_until_a_replica_knows_its_id() {
    let cache = SeriesCache::new(1024);
    let lines = [("up{job=\"a\"}", 1_500, 1.0), ("up{job=\"b\"}", 1_500, 0.0)];
    let (definitions, columns) =
        decoded(&route(&lines, &cache, &[]).encode(ConflictPolicy::Reject, &WriteMemory::unlimited(), |_| true).expect("no limit"));
    assert_eq!((definitions, columns.values.len()), (2, 2));

    let known = [(hash_of(&[("__name__", "up"), ("job", "a")]), 17)];
    let (definitions, columns) =
        decoded(&route(&lines, &cache, &known).encode(ConflictPolicy::Reject, &WriteMemory::unlimited(), |_| true).expect("no limit"));
    assert_eq!(definitions, 1);
    assert!(columns.targets.contains(&17));

    let mut again = route(&lines, &cache, &[]);
    assert_eq!(again.cache_misses(), 1, "the known one came from the cache");
    assert!(decoded(&again.encode(ConflictPolicy::Reject, &WriteMemory::unlimited(), |_| true).expect("no limit")).1.targets.contains(&17));

    again.remember_new(&cache, |_, hashes, ids| {
        ids.extend(hashes.iter().map(|_| 18));
        Some(ReserveLevel::default())
    });
    assert_eq!(route(&lines, &cache, &[]).cache_misses(), 0, "the other one has been written meanwhile");
}

#[test]
fn a_full_shards_part_is_encoded_again_and_no_sample_is_rejected_twice() {
    let on_shard = |name: &String| labels::shard_of(hash_of(&[("__name__", name)]), TOPOLOGY.shards) == 0;
    let (names, others): (Vec<_>, Vec<_>) = (0..30).map(|number| format!("m{number}")).partition(on_shard);
    let lines = [&names[0], &names[1], &others[0]].map(|name| [500, 1_100, 1_900].map(|time| (name.as_str(), time, 1.0)));
    let cache = SeriesCache::new(1024);
    let mut routed = route(lines.as_flattened(), &cache, &[(hash_of(&[("__name__", &names[0])]), 17)]);
    routed.is_backfill = true;
    routed.resolve_again(&cache, &[0], |_, hashes, ids| {
        ids.resize(hashes.len(), OVER_LIMIT);
        Some(ReserveLevel { used: 1.0, remaining_count: 0 })
    });
    routed.refuse_backfill(&[0], Bounds { oldest_ms: 1_500, ..BOUNDS });
    let batches = routed.encode_shard(0, WithLabels::New, ConflictPolicy::Reject, &WriteMemory::unlimited()).expect("no limit");
    let (definitions, columns) = decoded(&batches);
    assert_eq!((definitions, columns.targets, columns.timestamps), (0, vec![17], vec![1_900]));
    let refused = |wanted| routed.refusals.groups().filter(|(_, cause, _)| *cause == wanted).map(|(.., group)| group.samples).sum::<u64>();
    assert_eq!([RefusalCause::SeriesLimit, RefusalCause::TooOld].map(refused), [2, 4]);
}

#[test]
fn label_order_of_the_sender_does_not_make_two_series() {
    let cache = SeriesCache::new(1024);
    let known = [(hash_of(&[("__name__", "x"), ("a", "1"), ("b", "2")]), 5)];
    let lines = [("x{a=\"1\",b=\"2\"}", 1_100, 1.0), ("x{b=\"2\",a=\"1\"}", 1_200, 2.0)];
    let (definitions, columns) =
        decoded(&route(&lines, &cache, &known).encode(ConflictPolicy::Reject, &WriteMemory::unlimited(), |_| true).expect("no limit"));
    assert_eq!((definitions, columns.targets), (0, vec![5, 5]));
}

#[test]
fn samples_out_of_bounds_and_bad_labels_are_refused_with_their_place() {
    let cache = SeriesCache::new(1024);
    let lines = [("a", 999, 1.0), ("b{x=\"1\",x=\"2\"}", 1_500, 1.0), ("c", 1_500, 3.0), ("d", 2_001, 4.0)];
    let routed = route(&lines, &cache, &[]);
    let found: Vec<_> = routed.refusals.groups().map(|(_, cause, group)| (cause, group.samples)).collect();
    assert_eq!(found, [(RefusalCause::InvalidLabels, 1), (RefusalCause::TooOld, 1), (RefusalCause::TooFarInFuture, 1)]);
    let reasons = routed.refusals.errors().expect("three").reasons;
    assert!(reasons.starts_with(r#"line 1: duplicate label name "x": b{x="1", x="2"} 1 at 1970-01-01T00:00:01.5Z; "#), "{reasons}");
    let (definitions, columns) = decoded(&routed.encode(ConflictPolicy::Reject, &WriteMemory::unlimited(), |_| true).expect("no limit"));
    assert_eq!((definitions, columns.values), (1, vec![3.0]), "only the good one is written");
}

/// `formats` describes what the decoder presumes about a request, and when it must be decoded again.
#[test]
fn a_new_series_with_two_samples_keeps_both() {
    // "x" with the samples (1500, 1.0) and one of 2023, whose last looks like the only one of a series.
    let time = 1_700_000_000_000;
    let mut series = b"\x0a\x0d\x0a\x08__name__\x12\x01x\x12\x0c\x09".to_vec();
    series.extend([&1f64.to_le_bytes()[..], b"\x10\xdc\x0b\x12\x10\x09", &2f64.to_le_bytes(), b"\x10\x80\xd0\x95\xff\xbc\x31"].concat());
    let request = |count: usize| Bytes::from([&[0x0a, series.len() as u8], &series[..]].concat().repeat(count));
    let cache = SeriesCache::new(1024);
    let bounds = Bounds { oldest_ms: 0, newest_ms: time, ..BOUNDS };
    for _ in 0..2 {
        let mut columns = SampleColumns::new();
        v1::decode_presuming(&request(2), &mut columns).expect("a request");
        assert!(columns.presumes());
        let mut routed = Routed::new(columns, request(2), TOPOLOGY, bounds, &cache, &HASHER).expect("a request");
        routed
            .resolve(&cache, &WriteMemory::unlimited(), |_, hashes, ids| {
                ids.extend(hashes.iter().map(|_| 5));
                Some(ReserveLevel::default())
            })
            .expect("no limit");
        let columns = decoded(&routed.encode(ConflictPolicy::Reject, &WriteMemory::unlimited(), |_| true).expect("no limit")).1;
        assert_eq!((columns.timestamps, columns.values), (vec![1_500, time, 1_500, time], vec![1.0, 2.0, 1.0, 2.0]));
    }
    let mut columns = SampleColumns::new();
    let malformed = Bytes::from([&request(1)[..], &[0x0a, 20, 0x0a, 99], &series[series.len() - 18..]].concat());
    v1::decode_presuming(&malformed, &mut columns).expect("its end looks good");
    assert!(Routed::new(columns, malformed, TOPOLOGY, bounds, &cache, &HASHER).is_err());
}

#[test]
fn a_shards_part_can_be_sent_again_with_labels() {
    let cache = SeriesCache::new(1024);
    let hash = hash_of(&[("__name__", "up"), ("job", "a")]);
    let routed = route(&[("up{job=\"a\"}", 1_500, 1.0)], &cache, &[(hash, 9)]);
    let shard = labels::shard_of(hash, TOPOLOGY.shards);
    let (definitions, columns) =
        decoded(&routed.encode_shard(shard, WithLabels::All, ConflictPolicy::Reject, &WriteMemory::unlimited()).expect("no limit"));
    assert_eq!((definitions, columns.values), (1, vec![1.0]));
    assert!(
        routed.encode_shard(shard + 1, WithLabels::All, ConflictPolicy::Reject, &WriteMemory::unlimited()).expect("no limit").is_empty()
    );
}

#[test]
fn series_of_a_shard_without_a_replica_are_asked_for_elsewhere() {
    let cache = SeriesCache::new(1024);
    let (columns, body) = request(&[("up", 1_500, 1.0)]);
    let mut routed = Routed::new(columns, body, TOPOLOGY, BOUNDS, &cache, &HASHER).expect("nothing is presumed");
    routed.resolve(&cache, &WriteMemory::unlimited(), |_, _, _| None).expect("no limit");
    let foreign = std::mem::take(&mut routed.open_lookups);
    assert_eq!(foreign.len(), 1);
    routed.learn(&cache, &foreign[0], &[3], ReserveLevel::default());
    assert_eq!(decoded(&routed.encode(ConflictPolicy::Reject, &WriteMemory::unlimited(), |_| true).expect("no limit")).1.targets, [3]);
}

/// Measures the cost per sample of each pass when all series are known: `cargo test --release --workspace --lib routed::tests::speed -- --ignored
/// --nocapture`.
#[test]
#[ignore = "prints figures, checks nothing"]
fn speed() {
    const SERIES: usize = 1_000_000;
    const A_REQUEST: usize = 10_000;
    let cache = SeriesCache::new(4_000_000);
    let key = |number: usize| {
        format!(
            "node_cpu_seconds_total{{cpu=\"{}\",mode=\"user\",instance=\"host-{:06}:9100\",job=\"node\",dc=\"eu-1\",rack=\"r{}\",env=\"prod\"}}",
            number % 64,
            number / 64,
            number % 40
        )
    };
    let requests: Vec<(SampleColumns, Bytes)> = (0..SERIES / A_REQUEST)
        .map(|request| {
            let keys: Vec<String> = (0..A_REQUEST).map(|at| key(request * A_REQUEST + at)).collect();
            let lines: Vec<(&str, i64, f64)> = keys.iter().map(|key| (key.as_str(), 1_500, key.len() as f64)).collect();
            self::request(&lines)
        })
        .collect();
    let ids = std::cell::Cell::new(0);
    let lookup = |_: ShardId, hashes: &[SeriesHash], out: &mut Vec<SeriesId>| {
        out.extend(hashes.iter().map(|_| {
            ids.set(ids.get() + 1);
            ids.get()
        }));
        Some(ReserveLevel::default())
    };
    let mut requests = requests;
    for round in ["first", "second", "third"] {
        let (mut routing, mut encoding, mut bytes, mut misses) = (0u128, 0u128, 0, 0);
        for (columns, body) in &mut requests {
            let start = std::time::Instant::now();
            let mut routed =
                Routed::new(std::mem::take(columns), body.clone(), TOPOLOGY, BOUNDS, &cache, &HASHER).expect("nothing is presumed");
            routed.resolve(&cache, &WriteMemory::unlimited(), lookup).expect("no limit");
            routing += start.elapsed().as_nanos();
            let start = std::time::Instant::now();
            let batches = routed.encode(ConflictPolicy::Reject, &WriteMemory::unlimited(), |_| true).expect("no limit");
            encoding += start.elapsed().as_nanos();
            bytes += batches.iter().map(|batch| batch.payload.len()).sum::<usize>();
            misses += routed.cache_misses();
            *columns = routed.into_columns();
        }
        let each = |total: u128| total / SERIES as u128;
        println!(
            "{round}: route {} ns, encode {} ns, {:.2} bytes a sample, {misses} misses",
            each(routing),
            each(encoding),
            bytes as f64 / SERIES as f64
        );
    }
}

#[test]
fn references_of_scraped_series_outlive_a_compaction_but_not_a_cleared_cache() {
    let mut kept = KeptLabels::new([("job", "j")].into_iter());
    kept.add([("__name__", "a")].into_iter(), true);
    kept.add([("__name__", "a")].into_iter(), false);
    let (cache, with_job) = (SeriesCache::new(1024), hash_of(&[("__name__", "a"), ("job", "j")]));
    let ids = |kept: &Arc<KeptLabels>, first_id: SeriesId| {
        let mut columns = SampleColumns::new();
        (0..2).for_each(|series| columns.begin_kept_series(kept, series).expect("few"));
        let mut routed = Routed::new(columns, Bytes::new(), TOPOLOGY, BOUNDS, &cache, &HASHER).expect("nothing is presumed");
        routed
            .resolve(&cache, &WriteMemory::unlimited(), |_, hashes, ids| {
                ids.extend(hashes.iter().map(|hash| first_id + u32::from(*hash != with_job)));
                Some(ReserveLevel::default())
            })
            .expect("no limit");
        routed.locations.iter().map(|location| location.series).collect::<Vec<_>>()
    };
    let (mut swapped, kept) = (kept.without_series(), Arc::new(kept));
    assert_eq!([ids(&kept, 0), ids(&kept, 10)], [[0, 1], [0, 1]]);
    assert_eq!([1, 0].map(|series| swapped.add_from(&kept, series)), [0, 1]);
    let swapped = Arc::new(swapped);
    assert_eq!(ids(&swapped, 20), [1, 0]);
    cache.clear();
    assert_eq!([ids(&swapped, 30), ids(&swapped, 40)], [[31, 30], [31, 30]]);
}

#[test]
fn joined_scrapes_keep_their_own_references() {
    let cache = SeriesCache::new(1024);
    let (mut columns, mut expected) = (SampleColumns::new(), Vec::new());
    for shard in 0..2 {
        let mut kept = KeptLabels::default();
        let floats: Vec<_> = (0..300).map(|_| (kept.add([("__name__", "a")].into_iter(), false), 1, 1.0)).collect();
        let mut scrape = SampleColumns::new();
        assert_eq!(scrape.push_kept_floats(&Arc::new(kept), &floats, usize::MAX).expect("few"), 300);
        for series in 0..300 {
            let location = (series % 200 != 3).then_some(SeriesLocation { shard, series });
            location.inspect(|location| cache.view().set_reference(scrape.reference(series as usize).expect("kept"), *location));
            expected.push(location.unwrap_or(REFUSED));
        }
        columns.append(&scrape).expect("few");
    }
    let routed = Routed::new(columns, Bytes::new(), TOPOLOGY, BOUNDS, &cache, &HASHER).expect("nothing is presumed");
    assert_eq!((routed.locations, routed.resolved.series), (expected, vec![3, 203, 303, 503]));
}
