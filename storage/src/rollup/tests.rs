//! Checks that records decode to the buckets they were made from, and that buckets match their samples.

use model::sample::STALE_MARKER_BITS;
use proptest::prelude::*;

use super::*;

fn record(base_ms: i64, buckets: &[RollupBucket]) -> Vec<u8> {
    let mut out = vec![];
    encode(base_ms, buckets, &mut Encoder::new(), &mut out);
    out
}

/// Equal to the last bit, NaN included.
fn same(left: &[RollupBucket], right: &[RollupBucket]) -> bool {
    let bits = |bucket: &RollupBucket| {
        let values = plain_columns(bucket).map(f64::to_bits);
        (bucket.first_ms, bucket.last_ms, bucket.count, bucket.resets, bucket.increase.to_bits(), values)
    };
    left.iter().map(bits).eq(right.iter().map(bits))
}

fn values() -> impl Strategy<Value = Vec<f64>> {
    let walk = |range: std::ops::Range<i64>, divisor: f64| {
        prop::collection::vec(range, 1..600).prop_map(move |steps| {
            let mut level = 0;
            let next = |step| {
                level += step;
                level as f64 / divisor
            };
            steps.into_iter().map(next).collect::<Vec<f64>>()
        })
    };
    prop_oneof![
        walk(0..50, 1.0),
        walk(0..50, 100.0),
        walk(-50..51, 10.0),
        walk(-5..5, 3.0),
        prop::collection::vec(any::<u64>().prop_map(f64::from_bits), 1..200),
    ]
}

#[test]
fn a_bucket_with_a_nan_at_its_end_is_decoded_whole_whatever_is_needed() {
    let bucket = RollupBucket::of(&[1, 2, 3, 4], &[f64::NAN, 50.0, 40.0, 30.0]).unwrap();
    let mut found = RollupBuckets::default();
    Decoder::default().decode(&record(0, &[bucket]), 0, Needs::Ends, &mut found).unwrap();
    assert!(same(&Vec::from_iter(found.iter()), &[bucket]), "{found:?}");
}

proptest! {
    #[test]
    fn buckets_come_back(values in values(), start in 0i64..1 << 41, interval in 1i64..100_000, base_ms: i64) {
        let timestamps: Vec<i64> = (0..values.len() as i64).map(|index| start + index * interval).collect();
        let mut buckets = vec![];
        fold(&timestamps, &values, 300_000, &mut buckets);
        if !buckets.is_empty() {
            prop_assert!(same(&decode(&record(base_ms, &buckets), base_ms).unwrap(), &buckets));
        }
    }

    #[test]
    fn any_buckets_come_back(numbers in prop::collection::vec(any::<([i64; 2], u64, [u64; 6], u64)>(), 1..50)) {
        let bucket = |(times, count, values, resets): ([i64; 2], u64, [u64; 6], u64)| {
            let [sum, min, max, first, last, increase] = values.map(f64::from_bits);
            RollupBucket { first_ms: times[0], last_ms: times[1], count, sum, min, max, first, last, increase, resets }
        };
        let buckets: Vec<RollupBucket> = numbers.into_iter().map(bucket).collect();
        prop_assert!(same(&decode(&record(7, &buckets), 7).unwrap(), &buckets));
    }

    #[test]
    fn records_of_any_layouts_append_what_is_needed(days in prop::collection::vec(values(), 1..5)) {
        let days = Vec::from_iter((0..).zip(days).map(|(day, values): (i64, _)| {
            let (timestamps, mut buckets) = (Vec::from_iter((0..values.len() as i64).map(|index| day * 86_400_000 + index * 60_000)), vec![]);
            fold(&timestamps, &values, 300_000, &mut buckets);
            buckets
        }));
        for needs in [Needs::Ends, Needs::Resets, Needs::Extremes, Needs::Sums, Needs::All] {
            let needed = |bucket: RollupBucket| {
                let RollupBucket { first_ms, last_ms, count, first, last, .. } = bucket;
                let ends = RollupBucket { first_ms, last_ms, count, first, last, ..RollupBucket::default() };
                match needs {
                    Needs::Ends => ends,
                    Needs::Resets => RollupBucket { increase: bucket.increase, resets: bucket.resets, ..ends },
                    Needs::Extremes => RollupBucket { min: bucket.min, max: bucket.max, ..ends },
                    Needs::Sums => RollupBucket { sum: bucket.sum, ..ends },
                    Needs::All => bucket,
                }
            };
            let (mut decoder, mut found) = (Decoder::default(), RollupBuckets::default());
            for day in days.iter().filter(|day| !day.is_empty()) {
                decoder.decode(&record(0, day), 0, needs, &mut found).unwrap();
            }
            let expected = Vec::from_iter(days.concat().into_iter().map(needed));
            prop_assert!(same(&Vec::from_iter(found.iter().map(needed)), &expected), "{:?}", needs);
        }
    }

    #[test]
    fn hostile_bytes_end_well(values in values(), edits in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4), cut: prop::sample::Index) {
        let timestamps: Vec<i64> = (0..values.len() as i64).map(|index| index * 15_000).collect();
        let mut buckets = vec![];
        fold(&timestamps, &values, 60_000, &mut buckets);
        prop_assume!(!buckets.is_empty());
        let mut body = record(0, &buckets);
        body.truncate(body.len() - CHECKSUM_BYTES);
        for (place, byte) in edits {
            let place = place.index(body.len());
            body[place] = byte;
        }
        body.truncate(1 + cut.index(body.len()));
        let checksum = (crc32c::crc32c(&body) as u16).to_le_bytes();
        body.extend_from_slice(&checksum);
        if let Ok(buckets) = decode(&body, 0) {
            prop_assert!(buckets.len() <= BUCKETS_MAX);
        }
    }

    #[test]
    fn any_bytes_end_well(bytes: Vec<u8>) {
        prop_assert!(decode(&bytes, 0).is_err() || bytes.len() > 4);
    }
}

#[test]
fn buckets_are_left_open() {
    let mut buckets = vec![];
    fold(&[0, 1, 300_000, 300_001], &[1.0, 2.0, 3.0, 4.0], 300_000, &mut buckets);
    let spans: Vec<(i64, i64)> = buckets.iter().map(|bucket| (bucket.first_ms, bucket.last_ms)).collect();
    assert_eq!(spans, [(0, 0), (1, 300_000), (300_001, 300_001)]);
}

#[test]
fn stale_markers_are_no_samples() {
    let stale = f64::from_bits(STALE_MARKER_BITS);
    let mut buckets = vec![];
    fold(&[1, 2, 3, 300_001], &[stale, 5.0, stale, stale], 300_000, &mut buckets);
    assert_eq!(buckets.len(), 1);
    assert_eq!((buckets[0].first_ms, buckets[0].last_ms, buckets[0].count), (2, 2, 1));
}

#[test]
fn a_steady_counter_takes_next_to_nothing() {
    let timestamps: Vec<i64> = (0..5760).map(|index| 1 + index * 15_000).collect();
    let values: Vec<f64> = (0..5760).map(|index| f64::from(index * 30)).collect();
    let mut buckets = vec![];
    fold(&timestamps, &values, 300_000, &mut buckets);
    assert_eq!(buckets.len(), 288);
    let bytes = record(0, &buckets);
    assert!(bytes.len() < 60, "{} bytes", bytes.len());
}

#[test]
fn a_large_counter_of_hundredths_is_stored_as_decimals() {
    let timestamps: Vec<i64> = (0..1440).map(|index| 1 + index * 60_000).collect();
    let values: Vec<f64> = (0..1440).map(|index| f64::from(900_000_000 + index * 7) / 100.0).collect();
    let mut buckets = vec![];
    fold(&timestamps, &values, 300_000, &mut buckets);
    let bytes = record(0, &buckets);
    assert!(bytes.len() < 60 && same(&decode(&bytes, 0).unwrap(), &buckets), "{} bytes", bytes.len());
}

/// The format on disk is stable: if this fails, add a format version instead of changing the expected bytes.
#[test]
fn the_format_is_what_it_was() {
    let timestamps: Vec<i64> = (0..80).map(|index| index * 15_000).collect();
    let values: Vec<f64> = (0..80).map(|index| f64::from(index % 50) / 10.0).collect();
    let mut buckets = vec![];
    fold(&timestamps, &values, 300_000, &mut buckets);
    let hex: String = record(0, &buckets).iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(
        hex,
        "01050300b8ec3745987506028aa20054987526010802502601082100410628ba9b0049010100450a02600045080260004432010400030045310260004103800f00410260a588"
    );
}
