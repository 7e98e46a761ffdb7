//! The head alone: order, lateness, conflicts, generations.

use std::cell::RefCell;
use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

fn columns(samples: &[(u32, i64, f64)]) -> Columns {
    Columns {
        targets: samples.iter().map(|sample| sample.0).collect(),
        timestamps: samples.iter().map(|sample| sample.1).collect(),
        values: samples.iter().map(|sample| sample.2).collect(),
        histograms: Vec::new(),
    }
}

fn nothing_sealed(_: &[(u32, i64)], _: &mut SealedValues) -> Result<()> {
    Ok(())
}

fn merged(timestamps: &[i64], values: &[f64]) -> BTreeMap<i64, u64> {
    timestamps.iter().copied().zip(values.iter().map(|value| value.to_bits())).collect()
}

#[derive(Clone, Debug)]
enum Step {
    Append { samples: Vec<(u32, i64, u8)>, policy: ConflictPolicy },
    Delete { series: Vec<u32>, start: i64, length: i64 },
    Freeze,
    Release,
}

fn time_of_deletion() -> impl Strategy<Value = i64> {
    prop_oneof![8 => 0..60i64, 1 => Just(i64::MIN)]
}

fn step() -> impl Strategy<Value = Step> {
    let time = prop_oneof![8 => 0..60i64, 1 => Just(i64::MAX - 1), 1 => Just(-(1i64 << 40))];
    let samples = prop::collection::vec((prop_oneof![0..4u32, 4094..4099u32], time, 0..3u8), 1..40);
    let policy = prop_oneof![Just(ConflictPolicy::LastWriteWins), Just(ConflictPolicy::Reject)];
    prop_oneof![
        6 => (samples, policy).prop_map(|(samples, policy)| Step::Append { samples, policy }),
        1 => (prop::collection::vec(prop_oneof![0..4u32, 4094..4099u32], 1..4), time_of_deletion(), 0..40i64)
            .prop_map(|(series, start, length)| Step::Delete { series, start, length }),
        2 => Just(Step::Freeze),
        1 => Just(Step::Release),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]
    #[test]
    fn behaves_like_a_map(steps in prop::collection::vec(step(), 1..30)) {
        const SERIES: u32 = 4098;
        let head = Head::default();
        head.reserve(SERIES);
        let mut model: BTreeMap<(u32, i64), u64> = BTreeMap::new();
        // With the seal that wrote it.
        let disk: RefCell<BTreeMap<(u32, i64), (u64, u64)>> = RefCell::default();
        let mut tombstones = Tombstones::default();
        let mut frozen: Vec<FrozenHead> = Vec::new();
        let mut seal = 0;
        for step in steps {
            match step {
                Step::Append { samples, policy } => {
                    let samples: Vec<_> = samples.iter().map(|&(s, t, v)| (s, t, f64::from(v))).collect();
                    let mut rounds = 0;
                    let mut look_up = |late: &[(u32, i64)], sealed: &mut SealedValues| {
                        rounds += 1;
                        for &(series, time) in late {
                            let found = disk.borrow().get(&(series, time)).filter(|it| !tombstones.hides(series, time, it.1)).map(|it| it.0);
                            sealed.extend(found.map(|bits| ((series, time), bits)));
                        }
                        Ok(())
                    };
                    let tally = head.append(&columns(&samples), SERIES, policy, &mut look_up, &tombstones, &mut Vec::new()).unwrap();
                    prop_assert!(rounds <= 1, "the disk was asked {rounds} times for one batch");
                    let mut conflicts = 0;
                    for (series, time, value) in samples {
                        match model.get(&(series, time)) {
                            _ if series >= SERIES => {}
                            Some(old) if *old != value.to_bits() && policy == ConflictPolicy::Reject => conflicts += 1,
                            _ => { model.insert((series, time), value.to_bits()); }
                        }
                    }
                    prop_assert_eq!(tally.conflicts, conflicts);
                }
                Step::Delete { series, start, length } => {
                    let end = if start == i64::MIN { i64::MAX } else { start + length };
                    let mut set = SeriesSet::default();
                    series.iter().for_each(|&id| set.insert(id));
                    tombstones.add(set.clone(), start, end, seal);
                    head.remove(&set, start, end);
                    model.retain(|(id, time), _| !set.contains(*id) || !(start..=end).contains(time));
                }
                Step::Freeze => {
                    seal += 1;
                    frozen.extend(head.freeze(seal));
                }
                Step::Release if !frozen.is_empty() => {
                    let oldest = frozen.remove(0);
                    for series in 0..SERIES {
                        let mut samples = HeadSamples::default();
                        oldest.read(series, &tombstones.of_series(series), &mut samples);
                        let samples = merged(&samples.timestamps, &samples.values).into_iter();
                        disk.borrow_mut().extend(samples.map(|(time, bits)| ((series, time), (bits, oldest.seal))));
                    }
                    head.release(oldest.seal);
                }
                Step::Release => {}
            }
        }
        for series in (0..4).chain(4094..SERIES) {
            let mut samples = HeadSamples::default();
            head.read(series, 10, 50, &mut samples);
            let HeadSamples { timestamps, values, parts, .. } = &mut samples;
            tombstones.of_series(series).cut_parts(parts, timestamps, values);
            let on_disk = disk.borrow();
            let range = (series, 10)..=(series, 50);
            let mut all: BTreeMap<i64, u64> = on_disk.range(range.clone()).filter(|((_, t), it)| !tombstones.hides(series, *t, it.1)).map(|((_, t), it)| (*t, it.0)).collect();
            all.extend(merged(timestamps, values));
            let expected: BTreeMap<i64, u64> = model.range(range).map(|((_, t), v)| (*t, *v)).collect();
            prop_assert_eq!(all, expected);
        }
    }
}

#[test]
fn a_sample_that_leaves_the_head_during_a_lookup_is_looked_up_too() {
    let head = Head::default();
    head.reserve(1);
    let append = |samples: &[(u32, i64, f64)], look_up: &mut LookUp<'_>| {
        head.append(&columns(samples), 1, ConflictPolicy::Reject, look_up, &Tombstones::default(), &mut Vec::new()).unwrap()
    };
    append(&[(0, 20, 1.0)], &mut nothing_sealed);
    head.freeze(1);
    let tally = append(&[(0, 10, 1.0), (7, 10, 1.0), (0, 20, 2.0)], &mut |late, sealed| {
        head.release(1);
        sealed.extend(late.contains(&(0, 20)).then_some(((0, 20), 1f64.to_bits())));
        Ok(())
    });
    assert_eq!((tally.accepted, tally.unknown_series, tally.conflicts), (1, 1, 1));
}

#[test]
fn a_series_becomes_active_once_a_day() {
    let head = Head::default();
    head.reserve(2);
    let day = crate::index::DAY_MS;
    let mut active_days = Vec::new();
    let samples = [(0, 5, 1.0), (0, 6, 1.0), (1, day + 1, 1.0), (0, day + 2, 1.0), (0, day + 3, 1.0), (1, 7, 1.0), (0, -1, 2.0)];
    head.append(&columns(&samples), 2, ConflictPolicy::LastWriteWins, &mut nothing_sealed, &Tombstones::default(), &mut active_days)
        .unwrap();
    assert_eq!(active_days, [(0, 0), (1, 1), (1, 0), (0, 1), (-1, 0)]);
    let mut first = SeriesSet::default();
    first.insert(0);
    head.remove(&first, i64::MIN, i64::MAX);
    active_days.clear();
    head.append(
        &columns(&[(0, 6, 1.0), (1, 8, 1.0)]),
        2,
        ConflictPolicy::Reject,
        &mut nothing_sealed,
        &Tombstones::default(),
        &mut active_days,
    )
    .unwrap();
    assert_eq!(active_days, [(0, 0), (0, 1)]);
    assert_eq!(head.open_samples(), 4);
}

#[test]
fn the_extent_is_that_of_everything_not_released() {
    let head = Head::default();
    assert_eq!(head.extent(), HeadExtent::default());
    head.reserve(3);
    let append = |samples: &[(u32, i64, f64)]| {
        head.append(&columns(samples), 3, ConflictPolicy::LastWriteWins, &mut nothing_sealed, &Tombstones::default(), &mut Vec::new())
            .unwrap();
    };
    append(&[(0, 50, 1.0), (0, 60, 1.0), (1, 55, 1.0), (0, 40, 1.0)]);
    assert_eq!(head.extent(), HeadExtent { pieces: 2, range_ms: Some((40, 60)) });
    head.freeze(1);
    append(&[(0, 70, 1.0)]);
    assert_eq!(head.extent(), HeadExtent { pieces: 3, range_ms: Some((40, 70)) });
    head.release(1);
    assert_eq!(head.extent(), HeadExtent { pieces: 1, range_ms: Some((70, 70)) });
}

#[test]
fn late_samples_meet_what_is_in_any_block() {
    for count in [1, 9, 10, 11, 20, 95] {
        let head = Head::default();
        head.reserve(1);
        let append = |time: i64, value: f64, policy| {
            head.append(&columns(&[(0, time, value)]), 1, policy, &mut nothing_sealed, &Tombstones::default(), &mut Vec::new()).unwrap()
        };
        for at in 0..count {
            append(at * 2, at as f64, ConflictPolicy::LastWriteWins);
        }
        for at in 0..count {
            assert_eq!(append(at * 2, at as f64, ConflictPolicy::Reject).duplicates, 1, "{at} of {count}");
            assert_eq!(append(at * 2, -1.0, ConflictPolicy::Reject).conflicts, 1, "{at} of {count}");
            assert_eq!(append(at * 2, at as f64 + 0.5, ConflictPolicy::LastWriteWins).accepted, 1, "{at} of {count}");
            assert_eq!(append(at * 2 - 1, 7.0, ConflictPolicy::Reject).accepted, 1, "between, {at} of {count}");
        }
        assert_eq!(head.open_samples(), 3 * count as u64, "replaced samples stay until they are sealed");
        let mut samples = HeadSamples::default();
        head.read(0, 0, i64::MAX, &mut samples);
        let even = merged(&samples.timestamps, &samples.values).into_iter().filter(|(time, _)| time % 2 == 0);
        assert!(even.eq((0..count).map(|at| (at * 2, (at as f64 + 0.5).to_bits()))), "{count}");
    }
}

#[test]
fn the_longest_series_of_the_open_generation_is_known() {
    let head = Head::default();
    head.reserve(5000);
    let of_series = |(series, count): (u32, i64)| (0..count).map(move |time| (series, time, 1.0));
    let samples: Vec<(u32, i64, f64)> = [(0, 3000), (1, 2000), (4999, 1000)].into_iter().flat_map(of_series).collect();
    let (tombstones, mut active_days) = (Tombstones::default(), Vec::new());
    head.append(&columns(&samples), 5000, ConflictPolicy::Reject, &mut nothing_sealed, &tombstones, &mut active_days)
        .expect("nothing is read");
    assert!((3000 - 255..=3000).contains(&head.open_longest()), "{}", head.open_longest());
    assert!(head.freeze(1).is_some());
    assert_eq!(head.open_longest(), 0);
}

#[test]
fn a_freeze_frees_the_memory_of_deleted_samples() {
    let head = Head::default();
    head.reserve(1);
    let before = head.memory_bytes();
    let (policy, tombstones) = (ConflictPolicy::Reject, Tombstones::default());
    head.append(&columns(&[(0, 1, 1.0)]), 1, policy, &mut nothing_sealed, &tombstones, &mut Vec::new()).unwrap();
    head.remove(&SeriesSet::of(&[0]), 0, 1);
    assert!(head.freeze(1).is_none());
    assert_eq!(head.memory_bytes(), before);
}

#[test]
fn a_read_copies_one_histogram_more_than_its_limit_and_no_others() {
    let head = Head::default();
    head.reserve(1);
    let encoded: Arc<[u8]> = Arc::from([0; 4]);
    let samples: Vec<_> = (0..100).map(|time| (0, time, histogram::sized_placeholder_of(&encoded))).collect();
    let columns = Columns { histograms: vec![encoded; 100], ..columns(&samples) };
    head.append(&columns, 1, ConflictPolicy::Reject, &mut nothing_sealed, &Tombstones::default(), &mut Vec::new()).unwrap();
    for (histograms_max, copied) in [(None, 100), (Some(100), 100), (Some(10), 11)] {
        let mut samples = HeadSamples { histograms_max, ..HeadSamples::default() };
        head.read(0, 0, 100, &mut samples);
        assert_eq!(samples.histograms.len(), copied);
    }
}

#[test]
fn histograms_lie_side_by_side_in_segments() {
    let head = Head::default();
    head.reserve(1);
    let histograms = Vec::from_iter((0..1000_u32).map(|number| Arc::<[u8]>::from(number.to_le_bytes().repeat(250))));
    let samples = Vec::from_iter((0..).zip(&histograms).map(|(time, encoded)| (0, time, histogram::sized_placeholder_of(encoded))));
    let columns = Columns { histograms, ..columns(&samples) };
    head.append(&columns, 1, ConflictPolicy::Reject, &mut nothing_sealed, &Tombstones::default(), &mut Vec::new()).unwrap();
    let mut read = HeadSamples::default();
    head.read(0, 0, 1000, &mut read);
    assert!(read.histograms.iter().map(|kept| &**kept).eq(columns.histograms.iter().map(|sent| &**sent)));
    let segments = read.histograms.chunk_by(|left, right| left.as_ptr_range().end == right.as_ptr()).count();
    assert!(segments < 25, "{segments}");
}

fn append_times(head: &Head, times: impl IntoIterator<Item = i64>, value: f64) {
    let samples = Vec::from_iter(times.into_iter().map(|time| (0, time, value)));
    head.append(&columns(&samples), 1, ConflictPolicy::LastWriteWins, &mut nothing_sealed, &Tombstones::default(), &mut Vec::new())
        .unwrap();
}

#[test]
fn a_long_series_is_read_in_short_ranges_however_it_was_written() {
    const COUNT: i64 = 100_000;
    let (in_order, backfill, backwards) = (0..=COUNT, [COUNT].into_iter().chain(0..COUNT), (0..=COUNT).rev());
    for times in [Vec::from_iter(in_order), backfill.collect(), backwards.collect()] {
        let head = Head::default();
        head.reserve(1);
        append_times(&head, times, 1.0);
        let (mut samples, mut read_to_ms) = (HeadSamples::default(), -1);
        while read_to_ms < COUNT {
            let before = samples.timestamps.len();
            (read_to_ms, _) = head.read_short_range(0, read_to_ms + 1, COUNT, &mut samples);
            assert!((1..20_000).contains(&(samples.timestamps.len() - before)));
            // The first range was read from the open generation, the others are read from a frozen one.
            head.freeze(1);
        }
        samples.timestamps.sort_unstable();
        assert!(samples.timestamps.into_iter().eq(0..=COUNT));
        let mut limited = HeadSamples::at_most(30_000);
        head.read(0, i64::MIN, i64::MAX, &mut limited);
        assert!((30_001..50_000).contains(&limited.timestamps.len()));
    }
}

#[test]
fn tombstones_hide_only_earlier_generations_of_a_long_series() {
    let (head, mut tombstones) = (Head::default(), Tombstones::default());
    head.reserve(1);
    append_times(&head, 0..90_000, 1.0);
    head.freeze(1);
    tombstones.add(SeriesSet::of(&[0]), 10_000, 70_000, 1);
    append_times(&head, (0..90_000).step_by(2), 2.0);
    head.freeze(2);
    append_times(&head, (0..30_000).rev().map(|number| 3 * number), 3.0);
    let mut samples = HeadSamples::default();
    head.read(0, 5, 80_000, &mut samples);
    tombstones.of_series(0).cut_parts(&samples.parts, &mut samples.timestamps, &mut samples.values);
    let value_at = |time: i64| match (time % 3, time % 2) {
        (0, _) => Some(3.0_f64),
        (_, 0) => Some(2.0),
        _ => (!(10_000..=70_000).contains(&time)).then_some(1.0),
    };
    let expected = (5..=80_000).filter_map(|time| Some((time, value_at(time)?.to_bits())));
    assert!(merged(&samples.timestamps, &samples.values).into_iter().eq(expected));
}
