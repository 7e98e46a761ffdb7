//! Sequences of scrapes: what is written, and which series become stale.

use std::collections::BTreeSet;
use std::time::Duration;

use model::labels::LabelSet;
use proptest::prelude::*;

use crate::exposition::Format;
use crate::prometheus_config::setting::Context;
use crate::prometheus_config::{Global, ScrapeConfig};
use crate::target_group::TargetGroup;

use super::*;

/// A target, and a store that names series by their place in a list.
struct Bench {
    job: ScrapeConfig,
    target: Target,
    state: ScrapeState<u32>,
    stored: Vec<LabelSet>,
    batch: Batch<u32>,
    now_ms: i64,
    bytes_max: usize,
    /// If set, each body is first given up after so many checks of the time.
    checks_max: Option<u32>,
}

impl Bench {
    fn new(config: &str) -> Self {
        let config = yaml::parse(&format!("job_name: j\n{config}")).unwrap();
        let job = ScrapeConfig::read_effective(&config, &Global::default(), &Context::default()).unwrap();
        let groups = [TargetGroup { targets: vec![TargetGroup::target("h:1")], ..TargetGroup::default() }];
        let target = targets_of(&job, &groups).active.remove(0);
        Bench {
            job,
            target,
            state: ScrapeState::new(7),
            stored: Vec::new(),
            batch: Batch::default(),
            now_ms: 1_000_000,
            bytes_max: usize::MAX,
            checks_max: None,
        }
    }

    fn apply(&mut self, answer: Result<&str, Failure>) -> Report {
        self.now_ms += 15_000;
        let (job, target, time_ms) = (&self.job, &self.target, self.now_ms);
        let duration = Duration::from_millis(250);
        let scrape = Scrape { job, target, time_ms, duration };
        let mut left = self.bytes_max;
        let reserve = &mut |bytes| left.checked_sub(bytes).map(|rest| left = rest).ok_or_else(|| "no room".to_owned());
        let answer = answer.map(|body| ScrapeResponse { format: Format::Text, body: body.as_bytes(), reserve });
        let stored = &mut self.stored;
        let mut store = |labels: &LabelSet| {
            stored.push(labels.clone());
            stored.len() as u32 - 1
        };
        if let (Some(checks), Ok(ScrapeResponse { body, .. })) = (self.checks_max.map(std::cell::Cell::new), &answer) {
            let answer = Ok(ScrapeResponse { format: Format::Text, body, reserve: &mut |_| Ok(()) });
            let is_late = || checks.replace(checks.get().saturating_sub(1)) == 0;
            assert!(self.state.try_apply(&scrape, answer, &mut store, &mut self.batch, &is_late).is_none());
        }
        self.state.apply(&scrape, answer, &mut store, &mut self.batch)
    }

    fn name(&self, series: u32) -> String {
        let labels = &self.stored[series as usize];
        let own = labels.iter().filter(|(name, _)| !matches!(*name, "__name__" | "job" | "instance"));
        own.fold(labels.get("__name__").to_owned(), |name, (label, value)| format!("{name} {label}={value}"))
    }

    /// What was written, without the scraper's own series.
    fn samples(&self) -> Vec<(String, f64)> {
        let count = self.batch.floats.len() - 5;
        self.batch.floats[..count].iter().map(|(series, _, value)| (self.name(*series), *value)).collect()
    }

    fn own(&self, name: &str) -> f64 {
        self.batch.floats.iter().find(|(series, _, _)| self.name(*series) == name).unwrap().2
    }

    fn ended(&self) -> Vec<String> {
        self.batch.stale.iter().map(|(series, _)| self.name(*series)).collect()
    }
}

fn sample(name: &str, value: f64) -> (String, f64) {
    (name.to_owned(), value)
}

#[test]
fn a_series_that_vanishes_gets_a_stale_marker_once() {
    let mut bench = Bench::new("");
    let report = bench.apply(Ok("a 1\nb{x=\"y\"} 2\n"));
    assert_eq!((report.scraped, report.added, report.failure), (2, 2, None));
    assert_eq!(bench.samples(), [sample("a", 1.0), sample("b x=y", 2.0)]);
    assert_eq!((bench.own("up"), bench.own("scrape_series_added"), bench.own("scrape_duration_seconds")), (1.0, 2.0, 0.25));
    assert_eq!(bench.apply(Ok("a 3\n")).added, 0);
    assert_eq!((bench.ended(), bench.batch.stale_at_ms), (vec!["b x=y".to_owned()], bench.now_ms));
    bench.apply(Ok("a 3\n"));
    assert!(bench.ended().is_empty());
    assert_eq!(bench.apply(Ok("a 3\nb{x=\"y\"} 5\n")).added, 1);
    assert_eq!(bench.stored.len(), 2 + 5 + 1, "a series that ended is new when it returns");
}

#[test]
fn a_failed_scrape_ends_all_series_and_writes_up_0() {
    let mut bench = Bench::new("");
    bench.apply(Ok("a 1\nb 2\n"));
    for answer in [Err(Failure::Request("refused".to_owned())), Err(Failure::Status(500))] {
        bench.apply(Ok("a 1\nb 2\n"));
        let report = bench.apply(answer);
        assert!(report.failure.is_some());
        assert_eq!((bench.ended(), bench.samples(), bench.own("up")), (vec!["a".to_owned(), "b".to_owned()], vec![], 0.0));
    }
    assert!(bench.apply(Err(Failure::Status(500))).failure.is_some() && bench.ended().is_empty());
    let stored = bench.stored.len();
    assert_eq!(bench.apply(Ok("a 1\nb 2\n")).added, 0);
    assert_eq!((bench.stored.len(), bench.samples().len()), (stored, 2));
}

#[test]
fn a_malformed_line_fails_the_scrape_and_the_other_samples_are_stored() {
    let mut bench = Bench::new("");
    bench.apply(Ok("a 1\nb 2\nc{d=\"two\nlines\"} 3\n"));
    assert_eq!(bench.samples().len(), 3);
    for _ in 0..2 {
        let report = bench.apply(Ok("a 1\nb many\nc{d=\"open 3\ne{f=\"g\"} 4\n"));
        assert!(report.failure.is_some_and(|failure| failure.to_string().ends_with("the line is `b many`")));
        assert_eq!((report.malformed, bench.samples(), bench.own("up")), (2, vec![sample("a", 1.0), sample("e f=g", 4.0)], 0.0));
    }
    bench.apply(Ok("h 5\nb 6\n"));
    assert_eq!((bench.samples(), bench.own("up")), (vec![sample("h", 5.0), sample("b", 6.0)], 1.0));
}

#[test]
fn what_a_valid_page_loses_is_reported() {
    let mut bench = Bench::new("convert_classic_histograms_to_nhcb: true");
    let falling = "# TYPE h histogram\nh_bucket{le=\"1\"} 2\nh_bucket{le=\"+Inf\"} 1\n";
    for (body, named) in [(falling, "the histogram h "), ("a 1\n\0b 2\n", "the 4 bytes")] {
        let report = bench.apply(Ok(body));
        assert!(report.failure.is_none() && report.left_out.is_some_and(|(count, reason)| count == 1 && reason.contains(named)));
    }
    assert_eq!(bench.apply(Ok("a 1\n\0\0\n")).left_out, None);
}

#[test]
fn an_empty_answer_is_a_good_one() {
    let mut bench = Bench::new("");
    bench.apply(Ok("a 1\n"));
    assert_eq!((bench.apply(Ok("")).failure, bench.own("up"), bench.ended()), (None, 1.0, vec!["a".to_owned()]));
    assert_eq!(bench.apply(Ok("a 1\n")).added, 0, "its series were known all the time");
}

#[test]
fn of_equal_series_the_first_counts_and_up_is_the_scrapers() {
    let rules = "metric_relabel_configs: [{regex: x, action: labeldrop}, {source_labels: [__name__], regex: no, action: drop}]";
    let mut bench = Bench::new(rules);
    for _ in 0..2 {
        let report = bench.apply(Ok("a{x=\"1\"} 1\na{x=\"2\"} 2\nup 7\nno 1\n"));
        assert_eq!((report.scraped, report.after_relabeling, report.duplicates), (4, 3, 1));
        assert_eq!(bench.samples(), [sample("a", 1.0), sample("exported_up", 7.0)]);
    }
}

#[test]
fn limits_fail_the_scrape_and_the_numbers_stay_right() {
    let mut bench = Bench::new("sample_limit: 2");
    let report = bench.apply(Ok("a 1\nb 1\nc 1\n"));
    assert_eq!(report.failure, Some(Failure::SampleLimit { samples: 3, limit: 2 }));
    assert_eq!((report.scraped, report.added, bench.samples().len()), (3, 2, 0));
    bench.apply(Ok("a 1\nb 1\nd 1\n"));
    bench.apply(Ok("d 4\nb 2\n"));
    assert_eq!(bench.samples(), [sample("d", 4.0), sample("b", 2.0)]);
    assert_eq!(bench.state.series_count(), 2);
    let mut bench = Bench::new("label_limit: 3");
    let report = bench.apply(Ok("a{x=\"1\"} 1\n"));
    assert!(report.failure.unwrap().to_string().contains("label_limit is 3"));
    assert_eq!((report.scraped, report.after_relabeling), (1, 0));
}

#[test]
fn times_of_the_target_count_unless_they_are_impossible() {
    let mut bench = Bench::new("");
    let report = bench.apply(Ok("a 1 1000000\nb 1 999999999999\na 2 1000000\n"));
    assert_eq!((report.out_of_bounds, report.duplicates, bench.batch.floats[0].1), (1, 1, 1_000_000));
    assert_eq!(bench.apply(Ok("a 0 999999\na 1 1000000\n")).duplicates, 0, "a page may repeat the readings of the last one");
    assert_eq!(bench.samples().len(), 2);
    bench.apply(Ok(""));
    assert!(bench.ended().is_empty(), "a target that gives times says itself when a series ends");
    let mut bench = Bench::new("honor_timestamps: false");
    bench.apply(Ok("a 1 5\n"));
    assert_eq!(bench.batch.floats[0].1, bench.now_ms);
}

#[test]
fn new_rules_keep_the_series_that_stay_the_same() {
    let mut bench = Bench::new("");
    bench.apply(Ok("a 1\nb 1\n"));
    let config = yaml::parse("{job_name: j, metric_relabel_configs: [{source_labels: [__name__], regex: b, action: drop}]}").unwrap();
    bench.job = ScrapeConfig::read_effective(&config, &Global::default(), &Context::default()).unwrap();
    bench.state.rules_changed();
    assert_eq!((bench.apply(Ok("a 1\nb 1\n")).added, bench.ended()), (0, vec!["b".to_owned()]));
}

#[test]
fn a_target_that_is_gone_ends_everything() {
    let mut bench = Bench::new("");
    bench.apply(Ok("a 1\n"));
    bench.state.end(5, &mut bench.batch);
    assert_eq!((bench.ended().len(), bench.batch.stale_at_ms, bench.batch.floats.len()), (6, 5, 0));
}

#[test]
fn a_converted_histogram_ends_as_a_histogram() {
    let mut bench = Bench::new("convert_classic_histograms_to_nhcb: true");
    bench.apply(Ok("# TYPE h histogram\nh_bucket{le=\"1\"} 1\nh_sum 1\nh_count 2\n"));
    assert_eq!((bench.samples().len(), bench.batch.histograms.len()), (0, 1));
    bench.apply(Ok(""));
    let ended: Vec<_> = bench.batch.stale.iter().map(|(series, is_histogram)| (bench.name(*series), *is_histogram)).collect();
    assert_eq!(ended, [("h".to_owned(), true)]);
}

/// One scrape: the names of the series in their order, and whether a malformed line follows them.
fn any_scrape() -> impl Strategy<Value = (Vec<char>, bool)> {
    (prop::collection::vec(prop::char::range('a', 'f'), 0..7), prop::bool::weighted(0.2))
}

proptest! {
    /// For any sequence, samples go to the right series, and live series that vanish are marked stale.
    #[test]
    fn any_sequence_of_scrapes_is_followed(scrapes in prop::collection::vec(any_scrape(), 1..12)) {
        let mut bench = Bench::new("sample_limit: 5");
        let mut live = BTreeSet::new();
        for (names, has_bad_line) in scrapes {
            let mut body: String = names.iter().enumerate().map(|(place, name)| format!("{name} {place}\n")).collect();
            body.push_str(if has_bad_line { "x" } else { "" });
            let report = bench.apply(Ok(&body));
            let mut now = BTreeSet::new();
            let firsts = names.iter().enumerate().filter(|(_, name)| now.insert(name.to_string()));
            let expected: Vec<_> = firsts.map(|(place, name)| (name.to_string(), place as f64)).collect();
            let is_stored = names.len() <= 5;
            prop_assert_eq!(report.failure.is_none(), is_stored && !has_bad_line);
            if !is_stored {
                now.clear();
            }
            prop_assert_eq!(bench.samples(), if is_stored { expected } else { Vec::new() });
            let ended: BTreeSet<String> = bench.ended().into_iter().collect();
            prop_assert_eq!(ended, live.difference(&now).cloned().collect::<BTreeSet<_>>());
            live = now;
        }
    }
}

#[test]
fn an_answer_without_room_fails_and_leaves_no_memory_behind() {
    let mut bench = Bench { bytes_max: 1 << 20, ..Bench::new("") };
    assert_eq!(bench.apply(Ok("kept 1\n")).failure, None);
    let large: String = (0..100_000).map(|number| format!("m{number} 1 5\n")).collect();
    assert_eq!(bench.apply(Ok(&large)).failure, Some(Failure::Refused("no room".to_owned())));
    assert!(bench.samples().is_empty() && bench.batch.stale.len() == 1);
    assert!(bench.state.heap_bytes() < 1000, "{} bytes", bench.state.heap_bytes());
    assert_eq!(bench.apply(Ok("new 2\nkept 1\n")).failure, None);
    assert_eq!(bench.samples(), [("new".to_owned(), 2.0), ("kept".to_owned(), 1.0)]);
}

#[test]
fn relabelling_that_doubles_labels_fails_the_scrape() {
    let doubling = [
        "{source_labels: [a], target_label: a, replacement: $1$1}",
        "{source_labels: [a, a], target_label: a, action: uppercase}",
        "{action: labelmap, regex: '(a.*)', replacement: '${1}_NUMBER'}",
    ];
    for rule in doubling {
        let rules: Vec<String> = (0..24).map(|number| rule.replace("NUMBER", &number.to_string())).collect();
        let failure = Bench::new(&format!("metric_relabel_configs: [{}]", rules.join(","))).apply(Ok("m{a=\"b\"} 1\n")).failure;
        assert!(failure.is_some_and(|failure| failure.to_string().contains("relabelling makes more")), "{rule}");
    }
}

#[test]
fn a_target_keeps_no_more_than_its_share_of_metadata() {
    let mut bench = Bench::new("");
    let page: String = (0..2000).map(|number| format!("# HELP m{number} {}\n", "h".repeat(4000))).collect();
    let report = bench.apply(Ok(&format!("{page}a 1\n")));
    assert_eq!((report.failure, bench.samples()), (None, vec![("a".to_owned(), 1.0)]));
    assert!(report.left_out.is_some_and(|(_, reason)| reason.contains("shorten the help texts")));
    assert!((1000..1050).contains(&bench.state.metadata().len()), "{}", bench.state.metadata().len());
}

/// With the time of each scrape it would seem new every time.
#[test]
fn an_exemplar_without_a_timestamp_is_passed_on_as_it_is() {
    let mut bench = Bench::new("");
    bench.apply(Ok("a 1 # {trace_id=\"t\"} 1\n"));
    assert_eq!(bench.batch.exemplars[0].1.timestamp_ms, None);
}

#[test]
fn a_parse_that_was_given_up_leaves_no_trace() {
    let page = |from: usize| (from..from + 600).map(|at| format!("# HELP m {from}\nm{{at=\"{at}\"}} {from}\n")).collect::<String>();
    for checks in [0, 1, 40] {
        let (mut plain, mut interrupted) = (Bench::new(""), Bench { checks_max: Some(checks), ..Bench::new("") });
        for body in [page(0), page(50), format!("broken\n{}", page(0)), page(700)] {
            assert_eq!(interrupted.apply(Ok(&body)), plain.apply(Ok(&body)));
            assert_eq!((interrupted.samples(), &interrupted.batch.stale), (plain.samples(), &plain.batch.stale));
            assert_eq!(interrupted.state.metadata(), plain.state.metadata());
        }
    }
}

#[test]
fn a_target_that_no_request_or_series_could_hold_fails() {
    let job = Bench::new("").job;
    let failures = |labels: Vec<(String, String)>| {
        let labels = labels.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        targets_of(&job, &[TargetGroup { targets: vec![TargetGroup::target("h:1")], labels, ..TargetGroup::default() }]).failed_count
    };
    let many = |count| (0..count).map(|number| (format!("l{number}"), "v".to_owned())).collect();
    assert_eq!([failures(many(253)), failures(many(254))], [0, 1]);
    assert_eq!(failures(vec![("__metrics_path__".into(), "/a".repeat(40_000))]), 1);
}

proptest! {
    /// A blank at the end of a line keeps it from being read in a run.
    #[test]
    fn runs_of_cached_series_are_read_like_single_lines(scrapes in prop::collection::vec(prop::collection::vec((0..300usize, 0..10usize), 0..5), 2..6)) {
        let config = "sample_limit: 299\nmetric_relabel_configs: [{source_labels: [__name__], regex: m7|m128, action: drop}]";
        let (mut in_runs, mut singly) = (Bench::new(config), Bench::new(config));
        for (scrape, changes) in scrapes.into_iter().enumerate() {
            let mut lines: Vec<String> = (0..300).map(|at| format!("m{at} {}", (at * at * scrape) as f64 / 8.0)).collect();
            for (at, change) in changes {
                let ends = [" NaN", " -1e3", " 1 1000000", "0 1", "{a=\"b\"} 1", " 1x", " 1\nm3 2", " 1\n# TYPE m summary", " 0.12345678901234567"];
                lines[at] = ends.get(change).map_or_else(String::new, |end| format!("m{at}{end}"));
            }
            let body = lines.join("\n") + "\n";
            let read = |bench: &mut Bench, body: &str| {
                let mut report = bench.apply(Ok(body));
                (report.failure.take().is_some(), report, format!("{:?}", bench.batch))
            };
            prop_assert_eq!(read(&mut in_runs, &body), read(&mut singly, &body.replace('\n', " \n")));
        }
    }
}

#[test]
fn discovery_cannot_have_a_job_scraped_far_more_often_than_configured() {
    let counts = |job_interval: &str, interval: &str| {
        let job = Bench::new(&format!("scrape_interval: {job_interval}\nscrape_timeout: 1ms")).job;
        let labels = [("__scrape_interval__", interval)].into_iter().collect();
        let targets = (0..1000).map(|port| TargetGroup::target(format!("h:{port}"))).collect();
        let found = targets_of(&job, &[TargetGroup { targets, labels, ..TargetGroup::default() }]);
        assert!(found.first_failure.is_none_or(|(_, failure)| failure == TargetFailure::TooOften));
        (found.active.len(), found.failed_count)
    };
    assert_eq!([counts("1m", "1s"), counts("1m", "250ms"), counts("250ms", "250ms")], [(1000, 0), (250, 750), (1000, 0)]);
}

#[test]
fn one_namespace_cannot_take_all_short_intervals() {
    let job = Bench::new("scrape_interval: 1m\nscrape_timeout: 1ms").job;
    let groups = [("heavy", "4s", 4100), ("light", "2s", 1)].map(|(namespace, interval, count)| TargetGroup {
        labels: [("__meta_kubernetes_namespace", namespace), ("__scrape_interval__", interval)].into_iter().collect(),
        targets: (0..count).map(|port| TargetGroup::target(format!("{namespace}:{port}"))).collect(),
        ..TargetGroup::default()
    });
    let super::Targets { active, indexes, .. } = targets_of(&job, &groups);
    assert_eq!(indexes[3997..], [3997, 4100]);
    assert_eq!((active.len(), active.last().unwrap().labels.get("instance")), (3999, "light:0"));
}

#[test]
fn discovery_cannot_make_every_scrape_copy_long_labels() {
    let failure = |name: &str, bytes: usize, interval: &str| {
        let (job, value) = (Bench::new("scrape_timeout: 1ms").job, "x".repeat(bytes));
        let labels = [("__scrape_interval__", interval), (name, value.as_str())].into_iter().collect();
        let group = TargetGroup { targets: vec![TargetGroup::target("h:1")], labels, ..TargetGroup::default() };
        targets_of(&job, &[group]).first_failure.map(|(_, failure)| failure)
    };
    assert_eq!([failure("a", 100, "2ms"), failure("a", 16_000, "1s"), failure("__meta_a", 100_000, "1s")], [None, None, None]);
    assert_eq!(failure("a", 16_000, "2ms"), Some(TargetFailure::TooOften));
    assert!(failure("__scrape_timeout__", 100_000, "1m").is_some_and(|failure| failure.to_string().len() < 300));
    for name in ["a", "__unix_socket__", "__param_a"] {
        assert_eq!(failure(name, 100_000, "1m"), Some(TargetFailure::TooLarge), "{name}");
    }
}
