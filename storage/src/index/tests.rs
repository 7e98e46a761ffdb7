//! The index against naive matching over all label sets.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use model::matcher::{MatchOp, Matcher, RegexDeadline};
use proptest::prelude::*;

use super::definitions::{Segment, SegmentBuilder};
use super::*;
use crate::labels::HashKey;

type LabelSet = BTreeMap<String, String>;

fn canonical(labels: &LabelSet) -> Vec<u8> {
    let mut pairs: Vec<(&str, &str)> = labels.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    let mut out = Vec::new();
    crate::labels::canonicalize(&mut pairs, &mut out).unwrap();
    out
}

/// An index whose series were added at once.
fn index_of<'s>(sets: impl IntoIterator<Item = &'s LabelSet>) -> Index {
    let mut index = Index::default();
    let mut adder = index.adder();
    for (series, labels) in (0..).zip(sets) {
        assert_eq!(adder.add(&canonical(labels)), series);
    }
    drop(adder);
    index
}

/// What listings take for these matchers.
fn matching(index: &Index, matchers: &[Matcher]) -> Option<SeriesSet> {
    (!matchers.is_empty()).then(|| index.matching(matchers))
}

/// One series as a range.
fn one_series(series: u32) -> std::ops::Range<u32> {
    series..series + 1
}

fn texts(list: &[Arc<str>]) -> Vec<String> {
    list.iter().map(|text| text.to_string()).collect()
}

fn label_set() -> impl Strategy<Value = LabelSet> {
    let name = prop::sample::select(vec!["__name__", "a", "b", "job"]).prop_map(String::from);
    let value = prop::sample::select(vec!["x", "xy", "y", "x\ny", "1", "longer value"]).prop_map(String::from);
    prop::collection::btree_map(name, value, 1..4)
}

fn matcher() -> impl Strategy<Value = Matcher> {
    let name = prop::sample::select(vec!["__name__", "a", "b", "job", "absent"]);
    let op = prop::sample::select(vec![MatchOp::Equal, MatchOp::NotEqual, MatchOp::Regex, MatchOp::NotRegex]);
    let value = prop::sample::select(vec![
        "", "x", "y", "xy", ".*", ".+", "x.*", "x|y", "x?", ".*y", "(x|1).*", "[xy]", "x.y", "(?i)X", "y{0,2}", "longer.+",
    ]);
    (name, op, value).prop_map(|(name, op, value)| Matcher::new(op, name, value).unwrap())
}

fn passes(labels: &LabelSet, matchers: &[Matcher]) -> bool {
    matchers.iter().all(|matcher| {
        let value = labels.get(&*matcher.name).map_or("", String::as_str);
        let whole = || regex::Regex::new(&format!("^(?s:{})$", matcher.value)).unwrap().is_match(value);
        match matcher.op {
            MatchOp::Equal => value == &*matcher.value,
            MatchOp::NotEqual => value != &*matcher.value,
            MatchOp::Regex => whole(),
            MatchOp::NotRegex => !whole(),
        }
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]
    #[test]
    fn selects_like_naive_matching(
        sets in prop::collection::vec((label_set(), 0..4i64), 1..120),
        matchers in prop::collection::vec(matcher(), 0..4),
        days in (0..4i64, 0..4i64),
    ) {
        let mut index = index_of(sets.iter().map(|(labels, _)| labels));
        for (series, (_, day)) in (0..).zip(&sets) {
            index.mark_active(*day, one_series(series));
        }
        let (start, end) = (days.0.min(days.1) * DAY_MS, days.0.max(days.1) * DAY_MS + 5);
        let there = |(labels, day): &&(LabelSet, i64)| {
            passes(labels, &matchers) && (day_of(start)..=day_of(end)).contains(day)
        };
        let expected: Vec<&LabelSet> = sets.iter().filter(there).map(|(labels, _)| labels).collect();
        // Ask twice: the second time the regex cache answers.
        for _ in 0..2 {
            let selected = Index::select(&index, index.matching(&matchers), start, end);
            let mut ids: Vec<u32> = selected.clone();
            ids.sort_unstable();
            let naive = sets.iter().enumerate().filter(|(_, set)| there(set)).map(|(id, _)| id as u32);
            prop_assert_eq!(ids, naive.collect::<Vec<_>>());
            prop_assert!(selected.is_sorted_by_key(|&id| (index.metric(id), id)));
        }
        prop_assert_eq!(matching_in_steps(&matchers, || &index).to_vec(), index.matching(&matchers).to_vec());
        for neutral in [0, 15, 16] {
            let many = Vec::from_iter(vec![Matcher::equal("absent", ""); neutral].iter().chain(matchers.iter().cycle().take(300)).cloned());
            prop_assert_eq!(matching_in_steps(&many, || &index).to_vec(), index.matching(&matchers).to_vec());
        }
        let mut names: Vec<String> = expected.iter().flat_map(|labels| labels.keys().cloned()).collect();
        names.sort_unstable();
        names.dedup();
        prop_assert_eq!(texts(&Index::label_names(|| &index, matching(&index, &matchers), start, end, usize::MAX)), names);
        let mut values: Vec<String> = expected.iter().filter_map(|labels| labels.get("a").cloned()).collect();
        values.sort_unstable();
        values.dedup();
        prop_assert_eq!(texts(&Index::label_values(|| &index, "a", matching(&index, &matchers), start, end, usize::MAX)), values.clone());
        let one = Index::label_values(|| &index, "a", matching(&index, &matchers), start, end, 1);
        prop_assert_eq!(texts(&one), values.iter().take(1).cloned().collect::<Vec<_>>());
        let counts = Index::label_value_counts(|| &index, "a", matching(&index, &matchers), start, end);
        let with = |value: &str| expected.iter().filter(|labels| labels.get("a").is_some_and(|found| found == value)).count() as u64;
        let naive: Vec<(Arc<str>, u64)> = values.iter().map(|value| (value.as_str().into(), with(value))).collect();
        prop_assert_eq!(counts, naive);
        prop_assert_eq!(index.count(matching(&index, &matchers), start, end), expected.len() as u64);
    }

    /// Beside an equality other matchers are evaluated in other ways, which depend on how many series it leaves.
    #[test]
    fn equalities_are_narrowed_down_like_naive_matching(matchers in prop::collection::vec(matcher(), 1..4), metric in 0i32..20) {
        let labels = |series: u32| -> LabelSet {
            let value = |step: u32| ["x", "xy", "y", "1"][(series / step % 4) as usize].to_owned();
            let (a, b) = (("a".to_owned(), value(20)), ("b".to_owned(), value(80)));
            let others = [a, b].into_iter().take((series / 320 % 3) as usize);
            others.chain([("m".to_owned(), (series % 20).to_string())]).collect()
        };
        let sets: Vec<LabelSet> = (0..1000).map(labels).collect();
        let index = index_of(&sets);
        let matchers = [vec![Matcher::equal("m", metric.to_string())], matchers].concat();
        for _ in 0..2 {
            let naive = (0..).zip(&sets).filter(|(_, set)| passes(set, &matchers)).map(|(id, _)| id);
            prop_assert_eq!(index.matching(&matchers).to_vec(), naive.collect::<Vec<u32>>());
        }
    }

    #[test]
    fn labels_and_metrics_survive_a_restore(sets in prop::collection::vec(label_set(), 1..40)) {
        let index = index_of(&sets);
        let mut restored = Index::default();
        for (series, labels) in sets.iter().enumerate() {
            let mut bytes = Vec::new();
            index.canonical(series as u32, &mut bytes);
            prop_assert_eq!(&bytes, &canonical(labels));
            restored.adder().restore(&bytes, index.metric(series as u32));
            let texts = restored.labels(series as u32).unwrap();
            let texts: LabelSet = texts.iter().map(|label| (label.name.to_string(), label.value.to_string())).collect();
            prop_assert_eq!(&texts, labels);
        }
        prop_assert_eq!(restored.metrics(), index.metrics());
    }

    #[test]
    fn a_copy_without_removed_series_selects_the_same(
        sets in prop::collection::vec(label_set(), 1..120),
        gone in prop::collection::btree_set(0..120_u32, 0..60),
        half in 0..120_u32,
    ) {
        let mut index = index_of(&sets);
        (0..index.len()).for_each(|series| index.mark_active(0, one_series(series)));
        let gone = SeriesSet::of(&gone.into_iter().filter(|series| *series < index.len()).collect::<Vec<_>>());
        index.remove(&gone);
        let labels: BTreeSet<(&String, &String)> = sets.iter().flatten().collect();
        let matchers = labels.into_iter().flat_map(|(name, value)| {
            [(MatchOp::Equal, value.as_str()), (MatchOp::NotEqual, value), (MatchOp::Regex, ".+")].map(|(op, value)| [Matcher::new(op, name.as_str(), value).unwrap()])
        });
        let matchers: Vec<_> = matchers.collect();
        let answers = |index: &Index| matchers.iter().map(|matcher| Index::select(index, index.matching(matcher), 0, 1)).collect::<Vec<_>>();
        let expected = answers(&index);
        let mut copy = Index::default();
        copy.copy_series(&index, half.min(index.len()), &gone);
        copy.copy_series(&index, index.len(), &gone);
        copy.finish_copy(&mut index, &gone);
        prop_assert_eq!(answers(&copy), expected);
        prop_assert_eq!(copy.metrics(), index.metrics());
    }

    /// Sets are drawn from few, so that series resemble the one before in all ways. Half of the removed ones have their labels still.
    #[test]
    fn a_loaded_index_is_the_one_that_was_stored(
        sets in prop::collection::vec(label_set(), 1..400),
        gone in prop::collection::btree_set(0..400_u32, 0..20),
        segment in 1..200_usize,
    ) {
        let (mut index, mut loader) = (index_of(&sets), IndexLoader::with_capacity(0));
        let key = HashKey([1; 16]);
        for (at, sets) in sets.chunks(segment).enumerate() {
            let mut builder = SegmentBuilder::default();
            for (series, labels) in ((at * segment) as u32..).zip(sets) {
                let is_written = !gone.contains(&series) || series % 2 == 0;
                builder.push(&key, index.metric(series), &if is_written { canonical(labels) } else { Vec::new() }).unwrap();
            }
            let mut found = Vec::new();
            let segment = builder.finish();
            let segment = Segment::parse(&segment).unwrap();
            loader.push(&segment, |series| gone.contains(&series), |hash, series| found.push((series, hash)));
            let first = loader.len() - sets.len() as u32;
            let kept = (first..).zip(sets).filter(|(series, _)| !gone.contains(series));
            let expected: Vec<_> = kept.map(|(series, labels)| (series, crate::labels::hash(&key, &canonical(labels)))).collect();
            prop_assert_eq!(found, expected);
        }
        index.remove(&SeriesSet::of(&gone.iter().copied().filter(|series| *series < index.len()).collect::<Vec<_>>()));
        let loaded = loader.finish();
        prop_assert_eq!(loaded.metrics(), index.metrics());
        prop_assert_eq!(loaded.live(), index.live());
        for (name, value) in sets.iter().flatten().collect::<BTreeSet<_>>() {
            for op in [MatchOp::Equal, MatchOp::NotEqual] {
                let matcher = [Matcher::new(op, name.as_str(), value.as_str()).unwrap()];
                prop_assert_eq!(loaded.matching(&matcher).to_vec(), index.matching(&matcher).to_vec());
            }
            let present = [Matcher::new(MatchOp::Regex, name.as_str(), ".+").unwrap()];
            prop_assert_eq!(loaded.matching(&present).to_vec(), index.matching(&present).to_vec());
        }
    }
}

/// Lists of all values took tens of megabytes for each request, which no budget counted.
#[test]
fn a_selection_in_steps_holds_only_a_few_values_at_a_time() {
    let index = pods();
    let values = Index::label_values(|| &index, "pod", None, i64::MIN, i64::MAX, usize::MAX);
    let references = || values.iter().map(Arc::strong_count).sum::<usize>();
    for (op, count) in [(MatchOp::NotRegex, 1), (MatchOp::NotRegex, 40), (MatchOp::NotEqual, 300)] {
        let matchers = Vec::from_iter((0..count).map(|number| Matcher::new(op, "pod", format!(".*x{number}")).unwrap()));
        let (before, most) = (references(), Cell::new(0));
        let lock = || {
            most.set(most.get().max(references() - before));
            &index
        };
        assert_eq!((matching_in_steps(&matchers, lock).len(), values.len()), (3000, 3000));
        assert!(most.get() < 300, "{} values with {count} matchers", most.get());
    }
}

#[test]
fn many_patterns_pass_checkpoints_within_one_value() {
    thread_local!(static CHECKPOINTS: Cell<usize> = const { Cell::new(0) });
    let index = index_of(&[LabelSet::from([("a".to_owned(), "1".to_owned())])]);
    let many = vec![Matcher::new(MatchOp::NotRegex, "a", ".*x").unwrap(); 1600];
    let deadline =
        RegexDeadline::new(Instant::now() + std::time::Duration::from_secs(3600), None, |_| CHECKPOINTS.set(CHECKPOINTS.get() + 1));
    assert_eq!(matching_in_steps(&Matcher::with_deadline(&many, &deadline), || &index).len(), 1);
    assert!(CHECKPOINTS.get() >= 100);
}

/// 3 000 series, each with its own value of `pod`.
fn pods() -> Index {
    let labels = |pod: u32| LabelSet::from([("__name__".to_owned(), "m".to_owned()), ("pod".to_owned(), format!("pod-{pod}"))]);
    index_of(&(0..3000).map(labels).collect::<Vec<_>>())
}

/// Only patterns that ran used to notice it, so 32 lists of values or cached patterns held the lock for seconds.
#[test]
fn a_matcher_of_any_kind_notices_its_deadline() {
    let index = pods();
    for (op, value) in [(MatchOp::NotEqual, "a"), (MatchOp::Regex, "pod-1|pod-2"), (MatchOp::Regex, ".+"), (MatchOp::NotRegex, "x.*")] {
        let deadline = RegexDeadline::new(Instant::now(), None, drop);
        let overdue = Matcher::with_deadline(&[Matcher::new(op, "pod", value).unwrap()], &deadline);
        index.matching(&[vec![Matcher::equal("__name__", "m")], overdue].concat());
        assert!(deadline.is_missed(), "pod{op}{value}");
    }
}

#[test]
fn the_lock_is_released_between_a_few_values_and_series_may_be_removed_meanwhile() {
    let (index, locks) = (RefCell::new(pods()), Cell::new(0));
    let lock = || {
        if locks.replace(locks.get() + 1) == 10 {
            index.borrow_mut().remove(&SeriesSet::of(&[0, 2999]));
        }
        index.borrow()
    };
    let selected = matching_in_steps(&[Matcher::new(MatchOp::NotRegex, "pod", ".*-5").unwrap()], lock);
    assert_eq!(selected.to_vec(), (1..2999).filter(|pod| *pod != 5).collect::<Vec<u32>>());
}

#[test]
fn values_that_come_later_are_found_by_a_remembered_pattern() {
    let mut index = Index::default();
    let one = |value: &str| LabelSet::from([("a".to_string(), value.to_string())]);
    let matcher = [Matcher::new(MatchOp::Regex, "a", ".*x").unwrap()];
    index.adder().add(&canonical(&one("1x")));
    index.mark_active(0, one_series(0));
    assert_eq!(Index::select(&index, index.matching(&matcher), i64::MIN, i64::MAX), [0]);
    index.adder().add(&canonical(&one("2x")));
    index.adder().add(&canonical(&one("2y")));
    assert_eq!(Index::select(&index, index.matching(&matcher), i64::MIN, i64::MAX), [0, 1]);
}

#[test]
fn expired_series_are_not_listed() {
    let mut index = Index::default();
    let one = |value: &str| LabelSet::from([("__name__".to_string(), "m".to_string()), (value.to_string(), value.to_string())]);
    for (series, (value, day)) in [("old", 1), ("young", 2), ("both", 1)].into_iter().enumerate() {
        index.adder().add(&canonical(&one(value)));
        index.mark_active(day, one_series(series as u32));
    }
    index.mark_active(2, one_series(2));
    assert!(index.forget_days_before(2) && !index.forget_days_before(2));
    let ever = (0, 100 * DAY_MS);
    assert_eq!(texts(&Index::label_names(|| &index, None, ever.0, ever.1, 3)), ["__name__", "both", "young"]);
    assert_eq!(texts(&Index::label_names(|| &index, None, ever.0, ever.1, 2)), ["__name__", "both"]);
    assert_eq!(Index::select(&index, index.matching(&[Matcher::equal("__name__", "m")]), ever.0, ever.1), [1, 2]);
    assert!(Index::label_values(|| &index, "old", None, ever.0, ever.1, usize::MAX).is_empty());
    assert_eq!((index.count(None, ever.0, ever.1), index.count(None, i64::MIN, i64::MAX)), (2, 2));
}

#[test]
fn values_are_the_same_by_way_of_few_series_and_of_all_values() {
    let mut index = Index::default();
    for series in 0..400u32 {
        let labels = [("__name__", format!("m{}", series % 4)), ("pod", format!("p{}", series % 200))];
        index.adder().add(&canonical(&labels.into_iter().map(|(name, value)| (name.to_string(), value)).collect()));
        index.mark_active(0, one_series(series));
    }
    // 100 series for 200 values: by way of the series. 400 series: by way of the values.
    let few = Index::label_values(|| &index, "pod", matching(&index, &[Matcher::equal("__name__", "m1")]), 0, 0, usize::MAX);
    let naive: std::collections::BTreeSet<String> =
        (0..400).filter(|series| series % 4 == 1).map(|series| format!("p{}", series % 200)).collect();
    assert_eq!(texts(&few), naive.into_iter().collect::<Vec<_>>());
    assert_eq!(
        Index::label_values(
            || &index,
            "pod",
            matching(&index, &[Matcher::new(MatchOp::Regex, "__name__", "m.*").unwrap()]),
            0,
            0,
            usize::MAX
        )
        .len(),
        200
    );
    assert_eq!(Index::label_values(|| &index, "pod", matching(&index, &[Matcher::equal("__name__", "m1")]), 0, 0, 3), few[..3]);
}

/// Prints how long listings take over a million series: 1000 metrics, 100 000 pods, 50 jobs.
/// `cargo test --release --workspace --lib a_million_series -- --ignored --nocapture`
#[test]
#[ignore = "a measurement"]
fn a_million_series_are_listed_in_no_time() {
    let mut index = Index::default();
    for series in 0..1_000_000u32 {
        let labels =
            [("__name__", format!("m{}", series % 1000)), ("job", format!("j{}", series % 50)), ("pod", format!("p{}", series / 10))];
        index.adder().add(&canonical(&labels.into_iter().map(|(name, value)| (name.to_string(), value)).collect()));
        index.mark_active(i64::from(series % 3), one_series(series));
    }
    let everything = (0, 3 * DAY_MS);
    let one_day = (0, DAY_MS - 1);
    let metric = [Matcher::equal("__name__", "m7")];
    let job = [Matcher::equal("job", "j7")];
    let pattern = [Matcher::new(MatchOp::Regex, "__name__", "m1.*").unwrap()];
    let no_matcher: [Matcher; 0] = [];
    let questions: [(&str, &[Matcher], (i64, i64)); 5] = [
        ("all", &no_matcher, everything),
        ("one day", &no_matcher, one_day),
        ("1000 series", &metric, everything),
        ("20 000 series", &job, everything),
        ("m1.*", &pattern, one_day),
    ];
    for (what, matchers, (start, end)) in questions {
        let begin = std::time::Instant::now();
        let names = Index::label_names(|| &index, matching(&index, matchers), start, end, usize::MAX).len();
        let took_names = begin.elapsed();
        let begin = std::time::Instant::now();
        let pods = Index::label_values(|| &index, "pod", matching(&index, matchers), start, end, usize::MAX).len();
        let took_pods = begin.elapsed();
        let begin = std::time::Instant::now();
        let first = Index::label_values(|| &index, "__name__", matching(&index, matchers), start, end, 10).len();
        println!("{what}: {names} names {took_names:?}, {pods} pods {took_pods:?}, {first} first metrics {:?}", begin.elapsed());
    }
}

#[test]
fn days_and_removed_series_are_counted() {
    let mut index = Index::default();
    (0..60_000).for_each(|_| index.restore_removed(0));
    let before = index.series_bytes();
    assert!(before >= 60_000 * 8);
    index.mark_active(0, 0..100);
    (100..60_000).step_by(2).for_each(|series| index.mark_active(0, one_series(series)));
    index.optimize_activity(&BTreeSet::from([0]));
    assert!((8000..9000).contains(&(index.series_bytes() - before)), "a bit for each series");
}

#[test]
fn another_tenants_values_make_no_pattern_miss_its_deadline() {
    let series = |tenant: &str, user: String| LabelSet::from([("tenant".to_owned(), tenant.to_owned()), ("user".to_owned(), user)]);
    let index = index_of(&[series("a", "own".repeat(5000)), series("b", "secret".repeat(2500))]);
    let misses = |tenants: &str, prefix: &str| {
        let matchers = [("tenant", tenants), ("user", &*format!(r"{prefix}.*\pL{{200}}"))]
            .map(|(name, value)| Matcher::new(MatchOp::Regex, name, value).unwrap());
        type Select<'a> = &'a dyn Fn(&[Matcher]) -> SeriesSet;
        let ways: [Select<'_>; 2] = [&|all| index.matching(all), &|all| matching_in_steps(all, || &index)];
        ways.map(|select| {
            let deadline = RegexDeadline::new(Instant::now() + std::time::Duration::from_secs(5), None, drop);
            Matcher::until(&[&matchers], deadline, |limited| select(&limited[0])).is_none()
        })
    };
    assert_eq!(misses("b|c", "sec"), [true; 2], "the pattern must be too slow for this value, or this tests nothing");
    assert_eq!([misses("a|c", "sec"), misses("a.*", "sec"), misses("a|c", "other")], [[false; 2]; 3]);
}

/// 9000 series, of which 4000 repeat the values of others. The first ten are removed. Also returns the index as it is after a rebuild.
fn before_and_after_rebuild() -> [Index; 2] {
    let labels =
        |number: u32| LabelSet::from([(format!("{number:04}"), "x".to_owned()), ("pod".to_owned(), format!("{:04}", number % 5000))]);
    let (series, gone) = (Vec::from_iter((0..9000).map(labels)), SeriesSet::below(10));
    let [mut before, mut old, mut after] = [index_of(&series), index_of(&series), Index::default()];
    for index in [&mut before, &mut old] {
        index.mark_active(0, 0..9000);
        index.remove(&gone);
    }
    after.copy_series(&old, old.len(), &gone);
    after.finish_copy(&mut old, &gone);
    [before, after]
}

#[test]
fn the_index_may_be_rebuilt_between_two_steps() {
    let indexes = before_and_after_rebuild();
    let pods = |numbers: std::ops::Range<u32>| Vec::from_iter(numbers.map(|number| format!("{number:04}")));
    for rebuilt_at in 1..10 {
        let lock = || {
            let (locks, indexes) = (Cell::new(0), &indexes);
            move || &indexes[usize::from(locks.replace(locks.get() + 1) >= rebuilt_at)]
        };
        let selected = matching_in_steps(&[Matcher::new(MatchOp::Regex, "pod", ".*5").unwrap()], lock());
        assert_eq!(selected.to_vec(), Vec::from_iter((15..9000).step_by(10)));
        let values = |matching, limit| texts(&Index::label_values(lock(), "pod", matching, i64::MIN, i64::MAX, limit));
        let few = || Some(SeriesSet::of(&Vec::from_iter((10..2400).chain(5010..7400))));
        assert_eq!((values(None, usize::MAX), values(None, 3000)), (pods(0..5000), pods(0..3000)));
        assert_eq!((values(few(), usize::MAX), values(few(), 5)), (pods(10..2400), pods(10..15)));
        assert_eq!(texts(&Index::label_names(lock(), None, i64::MIN, i64::MAX, 8990)), pods(10..9000));
        let table = LabelTable::take(lock(), &mut &Vec::from_iter(10..9000)[..]);
        assert!((0..table.ids.len()).map(|at| Some(table.labels_at(at))).eq((10..9000).map(|id| indexes[0].labels(id))));
        let counts = Index::label_value_counts(lock(), "pod", few(), i64::MIN, i64::MAX);
        assert_eq!(counts, Vec::from_iter(pods(10..2400).into_iter().map(|pod| (Arc::from(pod), 2))));
    }
}

#[test]
fn a_pattern_over_few_series_does_not_visit_the_values_of_all() {
    let labels =
        |at: u32| LabelSet::from([("team".into(), if at < 4 { "b" } else { "a" }.into()), ("pod".into(), format!("{at}-{}-x", at % 2))]);
    let index = index_of(&Vec::from_iter((0..10_000).map(labels)));
    for (op, expected) in [(MatchOp::Regex, [1, 3]), (MatchOp::NotRegex, [0, 2])] {
        let (matchers, locks) = ([Matcher::equal("team", "b"), Matcher::new(op, "pod", ".*-1-.*").unwrap()], Cell::new(0));
        let lock = || {
            locks.set(locks.get() + 1);
            &index
        };
        assert_eq!([index.matching(&matchers).to_vec(), matching_in_steps(&matchers, lock).to_vec()], [expected; 2]);
        assert!(locks.get() < 10, "{} steps", locks.get());
    }
}

/// The time of the steps told a tenant whether another has a value.
#[test]
fn many_matchers_take_no_steps_for_the_series_that_the_first_has_excluded() {
    let index =
        index_of(&[("a", "own"), ("b", "secret")].map(|(team, id)| [("team".into(), team.into()), ("id".into(), id.into())].into()));
    for filter in [Matcher::equal("team", "a"), Matcher::new(MatchOp::Regex, "team", "a|c").unwrap()] {
        let padding = (0..300).map(|number| Matcher::equal(format!("label{number}"), ""));
        let (matchers, locks) = (Vec::from_iter([filter, Matcher::equal("id", "secret")].into_iter().chain(padding)), Cell::new(0));
        assert!(matching_in_steps(&matchers, || (locks.update(|locks| locks + 1), &index).1).is_empty());
        assert!(locks.get() < 10, "{} steps", locks.get());
    }
}

#[test]
fn series_with_only_new_label_names_take_nearly_their_upper_bound() {
    for label_count in [1, 250] {
        let (mut index, mut bound) = (Index::default(), 0);
        for series in 0..100 {
            let (names, mut canonical) = (Vec::from_iter((0..label_count).map(|label| format!("l{series}_{label}"))), Vec::new());
            crate::labels::canonicalize(&mut names.iter().map(|name| (name.as_str(), "1")).collect(), &mut canonical).unwrap();
            index.adder().add(&canonical);
            bound += super::new_series_bytes_max(&canonical);
        }
        assert!((bound / 4 * 3..=bound).contains(&index.series_bytes()), "{} of {bound}", index.series_bytes());
    }
}
