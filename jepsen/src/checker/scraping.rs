//! Checks scraping while nodes fail: no gap is longer than a failure explains, no sample is duplicated, and no target is falsely reported
//! as down or stale.
//!
//! A target is scraped once per interval, always at the same offset. A *slot* is the time from one scheduled scrape to the next.
//!
//! | class | meaning |
//! |---|---|
//! | missed | a slot without a sample without any failure, or a second one for the same failure |
//! | late | a dead node's target was not scraped by any node for longer than [`TAKE_OVER_MS`] and an interval |
//! | doubled | two samples of one slot, or of one response |
//! | false up | `up` contradicts the target's response: 0 although it responded successfully, or was reached by others meanwhile; 1 without a successful response |
//! | false marker | a stale marker in a series whose target responded successfully and was in the configuration |
//! | endless | a target left the configuration, and its series did not end |
//!
//! Nothing is guaranteed about missed samples during overlapping failures or a loss of quorum, so those slots are not checked. A wrong
//! sample is always an error, except while a node's clock was wrong.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;

use super::sample_set::{Class, Verdict};
use crate::history::{Action, Operation, ScrapedTarget, Scraping};

/// Within this time others know that a node is dead: an election (about 1.1 s) if it led, 2 s of silence, half a second between two probes,
/// and the timeout of the last one. Then each target waits for its next scrape, an interval at most.
pub const TAKE_OVER_MS: i64 = 5000;
/// A failure explains missed samples for this long after its end: the node restarts or reconnects, and gets its targets back.
const SETTLING_MS: i64 = 10_000;
/// The same after failures for which nothing is guaranteed.
const LONG_SETTLING_MS: i64 = 20_000;
/// The maximum timestamp error from a node with a wrong clock: beyond it the node uses the cluster's time.
const FALSE_CLOCK_MS: i64 = 130_000;
/// A node keeps to its own clock while that is this close to the cluster's time (ARCHITECTURE.md, decision 10).
const CLOCK_SKEW_MS: i64 = 500;
/// How much earlier than planned a scrape may begin, and how much earlier than its sample's time a request may seem to come.
const SLACK_MS: i64 = 50;

/// How much longer than its timeout a request may take to arrive.
const ON_ITS_WAY_MS: i64 = 250;

/// Failures that leave a connected majority, one node of which reaches all targets.
const SINGLE: [&str; 8] = [
    "kill-leader",
    "kill-meta-leader",
    "kill-minority",
    "pause-leader",
    "pause-minority",
    "partition-majority",
    "partition-isolated",
    "client-partition",
];
/// Faults that do not affect scraping.
const HARMLESS: [&str; 2] = ["seal", "receiver-partition"];

/// What was found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub targets: u64,
    /// Slots that needed a sample, apart from one per failure.
    pub slots: u64,
    /// Targets that others took over from a dead node, and the longest time that one was not scraped.
    pub taken_over: u64,
    pub longest_ms: i64,
    /// `up` 0 and stale markers that are correct.
    pub down: u64,
    pub markers: u64,
    pub missed: Class,
    pub late: Class,
    pub doubled: Class,
    pub false_up: Class,
    pub false_marker: Class,
    pub endless: Class,
}

impl Report {
    fn classes(&self) -> [(&'static str, &Class); 6] {
        [
            ("missed", &self.missed),
            ("late", &self.late),
            ("doubled", &self.doubled),
            ("false up", &self.false_up),
            ("false marker", &self.false_marker),
            ("endless", &self.endless),
        ]
    }

    pub fn verdict(&self) -> Verdict {
        if self.classes().iter().any(|(_, class)| class.count > 0) {
            Verdict::Invalid
        } else if self.targets > 0 && (self.slots == 0 || self.down == 0 || self.markers == 0) {
            Verdict::Unknown
        } else {
            Verdict::Valid
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { targets, slots, taken_over, longest_ms, down, markers, .. } = self;
        let seconds = *longest_ms as f64 / 1000.0;
        writeln!(
            formatter,
            "{:?}: {targets} targets, {slots} moments, {taken_over} taken over (the last after {seconds:.1} s), {down} times down, \
             {markers} stale markers",
            self.verdict()
        )?;
        for (name, class) in self.classes().into_iter().filter(|(_, class)| class.count > 0) {
            writeln!(formatter, "  {name}: {}, such as {}", class.count, class.examples.join("; "))?;
        }
        Ok(())
    }
}

struct Judge<'a> {
    run: &'a Scraping,
    /// When each node scraped any target.
    asked: BTreeMap<u64, Vec<i64>>,
    report: Report,
}

/// Judges the targets of a history, if there are any.
pub fn check(operations: &[Operation]) -> Report {
    let run = operations.iter().find_map(|operation| match &operation.action {
        Action::Scraping(run) => Some(run),
        _ => None,
    });
    let Some(run) = run.filter(|run| run.interval_ms > 0) else { return Report::default() };
    let targets = operations.iter().filter_map(|operation| match &operation.action {
        Action::ScrapedTarget(target) => Some(target),
        _ => None,
    });
    let targets: Vec<&ScrapedTarget> = targets.collect();
    let mut asked: BTreeMap<u64, Vec<i64>> = BTreeMap::new();
    for request in targets.iter().flat_map(|target| &target.requests) {
        asked.entry(request.node).or_default().push(request.at_ms);
    }
    asked.values_mut().for_each(|times| times.sort_unstable());
    let mut judge = Judge { run, asked, report: Report { targets: targets.len() as u64, ..Report::default() } };
    for target in &targets {
        judge.missed_and_doubled(target);
        judge.bad_news(target);
    }
    judge.taken_over(&targets);
    judge.report
}

impl Judge<'_> {
    /// The indexes of the failures that may explain a missed sample at `at_ms`; empty without failures. `None` if nothing is guaranteed
    /// then, because a failure is too severe or two overlap.
    fn failures(&self, at_ms: i64) -> Option<Vec<usize>> {
        let mut found: Vec<usize> = Vec::new();
        for (place, (name, begin_ms, end_ms)) in
            self.run.faults.iter().enumerate().filter(|(_, (name, ..))| !HARMLESS.contains(&name.as_str()))
        {
            let is_single = SINGLE.contains(&name.as_str());
            let settling_ms = if is_single { SETTLING_MS } else { LONG_SETTLING_MS };
            // What was under way when it began may be lost as well.
            if !(begin_ms - self.run.timeout_ms..=end_ms + settling_ms).contains(&at_ms) {
                continue;
            }
            let overlaps = |other: &usize| self.run.faults[*other].1 <= *end_ms && *begin_ms <= self.run.faults[*other].2;
            if !is_single || found.iter().any(overlaps) {
                return None;
            }
            found.push(place);
        }
        Some(found)
    }

    fn has_false_clock(&self, at_ms: i64) -> bool {
        let is_near = |begin_ms: i64, end_ms: i64| (begin_ms - FALSE_CLOCK_MS..=end_ms + FALSE_CLOCK_MS).contains(&at_ms);
        self.run.faults.iter().any(|(name, begin_ms, end_ms)| name.starts_with("clock-") && is_near(*begin_ms, *end_ms))
    }

    /// Whether it is unknown which nodes both reached the targets and were connected to the cluster.
    fn is_torn(&self, at_ms: i64) -> bool {
        let near = |name: &str| {
            let is_near = |begin_ms: i64, end_ms: i64| (begin_ms - self.run.timeout_ms..=end_ms + SETTLING_MS).contains(&at_ms);
            self.run.faults.iter().any(|(other, begin_ms, end_ms)| other == name && is_near(*begin_ms, *end_ms))
        };
        near("client-partition") && self.failures(at_ms).is_none()
    }

    /// The times at which the request for a sample with this timestamp can arrive.
    fn span(&self, time_ms: i64) -> RangeInclusive<i64> {
        time_ms - SLACK_MS..=time_ms + self.run.timeout_ms + ON_ITS_WAY_MS
    }

    fn has_answered(&self, target: &ScrapedTarget, time_ms: i64, good: bool) -> bool {
        let span = self.span(time_ms);
        target.requests.iter().any(|request| request.good == good && span.contains(&request.at_ms))
    }

    fn missed_and_doubled(&mut self, target: &ScrapedTarget) {
        let (run, number) = (self.run, target.target);
        let interval_ms = run.interval_ms;
        let phase_ms = phase(&target.up, interval_ms);
        let slot = |time_ms: i64| (time_ms - phase_ms + SLACK_MS).div_euclid(interval_ms);
        // Slots with the values of `up` in them.
        let mut slots: BTreeMap<i64, Vec<(i64, u64)>> = BTreeMap::new();
        for (time_ms, value) in &target.up {
            slots.entry(slot(*time_ms)).or_default().extend(value.map(|value| (*time_ms, value)));
        }
        let mut numbers: BTreeMap<u64, i64> = BTreeMap::new();
        let mut with_answer = BTreeSet::new();
        for &(time_ms, value) in &target.scrapes {
            let Some(value) = value else { continue };
            with_answer.insert(slot(time_ms));
            if let Some(other_ms) = numbers.insert(value, time_ms) {
                self.report.doubled.add(|| format!("target {number}: answer {value} at {other_ms} and at {time_ms}"));
            }
        }
        let mut used = BTreeSet::new();
        for place in slot(run.from_ms) + 1..slot(run.until_ms) - 1 {
            let planned_ms = phase_ms + place * interval_ms;
            let samples = slots.get(&place).map_or(&[][..], Vec::as_slice);
            if samples.len() > 1 && !self.has_false_clock(planned_ms) {
                self.report.doubled.add(|| format!("target {number}: `up` at {samples:?}"));
            }
            let Some(failures) = self.failures(planned_ms) else { continue };
            self.report.slots += 1;
            let is_there = samples.iter().any(|(_, value)| *value == 0) || (!samples.is_empty() && with_answer.contains(&place));
            if !is_there && !failures.iter().any(|failure| used.insert(*failure)) {
                let failures: Vec<_> = failures.iter().map(|failure| &run.faults[*failure]).collect();
                self.report.missed.add(|| format!("target {number} at {planned_ms}, explained before: {failures:?}"));
            }
        }
    }

    fn bad_news(&mut self, target: &ScrapedTarget) {
        let (run, number) = (self.run, target.target);
        let mut down = BTreeSet::new();
        for &(time_ms, value) in &target.up {
            let Some(value) = value else {
                match time_ms >= run.until_ms - SLACK_MS {
                    true => self.report.markers += 1,
                    false => self.report.false_marker.add(|| format!("target {number}: `up` at {time_ms}")),
                }
                continue;
            };
            if value == 0 {
                down.insert(time_ms);
            }
            let span = self.span(time_ms);
            if self.has_answered(target, time_ms, value == 1) {
                self.report.down += u64::from(value == 0);
                continue;
            }
            let reached_by = self.asked.iter().filter(|(_, times)| times.iter().any(|at_ms| span.contains(at_ms))).map(|(node, _)| *node);
            let reached_by: Vec<u64> = reached_by.collect();
            let nobody_knows = self.has_false_clock(time_ms) || (value == 0 && (reached_by.is_empty() || self.is_torn(time_ms)));
            if !nobody_knows {
                self.report.false_up.add(|| format!("target {number}: {value} at {time_ms}; nodes {reached_by:?} reached targets"));
            }
        }
        for &(time_ms, _) in target.scrapes.iter().filter(|(_, value)| value.is_none()) {
            // A partitioned node withholds its `up` 0 forever, and its stale markers until it reconnects; those are correct if the target
            // was broken.
            let was_broken = |time_ms| self.has_answered(target, time_ms, false);
            let is_right =
                down.contains(&time_ms) || was_broken(time_ms) || (self.has_false_clock(time_ms) && was_broken(time_ms - CLOCK_SKEW_MS));
            match is_right || time_ms >= run.until_ms - SLACK_MS {
                true => self.report.markers += 1,
                false => self.report.false_marker.add(|| format!("target {number}: its series at {time_ms}")),
            }
        }
        if target.up.last().is_none_or(|(_, value)| value.is_some()) {
            self.report.endless.add(|| format!("target {number}: {:?}", target.up.last()));
        }
    }

    /// Checks takeover for failures in which a process stopped while nothing else was wrong.
    fn taken_over(&mut self, targets: &[&ScrapedTarget]) {
        let limit_ms = TAKE_OVER_MS + self.run.interval_ms;
        for (name, begin_ms, end_ms) in &self.run.faults {
            let is_alone = |at_ms: i64| self.failures(at_ms).is_some();
            if !(name.starts_with("kill-") || name.starts_with("pause-")) || !is_alone(*begin_ms) || !is_alone(*end_ms) {
                continue;
            }
            for (node, died_ms) in self.silent(*begin_ms, *end_ms) {
                for target in targets {
                    let next = target.requests.partition_point(|request| request.at_ms <= died_ms);
                    if next == 0 || target.requests[next - 1].node != node || died_ms > self.run.until_ms - limit_ms {
                        continue;
                    }
                    let waited_ms = target.requests.get(next).map_or(i64::MAX, |request| request.at_ms - died_ms);
                    if waited_ms > limit_ms {
                        let number = target.target;
                        self.report.late.add(|| format!("target {number} of node {node}, dead at {died_ms}, waited {waited_ms} ms"));
                    } else {
                        self.report.longest_ms = self.report.longest_ms.max(waited_ms);
                    }
                    self.report.taken_over += 1;
                }
            }
        }
    }

    /// Nodes that stopped scraping during a failure for longer than an interval, with the time of their last request.
    fn silent(&self, begin_ms: i64, end_ms: i64) -> Vec<(u64, i64)> {
        let silence = |times: &Vec<i64>| {
            let last = times.partition_point(|at_ms| *at_ms <= end_ms);
            let before = times[..last].iter().copied().chain([end_ms]);
            let pairs = before.clone().zip(before.skip(1));
            let mut silent = pairs.filter(|(from_ms, to_ms)| to_ms - from_ms > self.run.interval_ms && *to_ms > begin_ms);
            silent.next().map(|(from_ms, _)| from_ms).filter(|from_ms| *from_ms > begin_ms - self.run.interval_ms)
        };
        self.asked.iter().filter_map(|(node, times)| Some((*node, silence(times)?))).collect()
    }
}

/// When within an interval a target is scraped: where most samples are.
fn phase(samples: &[(i64, Option<u64>)], interval_ms: i64) -> i64 {
    let mut counts: BTreeMap<i64, u64> = BTreeMap::new();
    samples.iter().for_each(|(time_ms, _)| *counts.entry(time_ms.rem_euclid(interval_ms)).or_default() += 1);
    counts.into_iter().max_by_key(|(_, count)| *count).map_or(0, |(phase_ms, _)| phase_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::ScrapeRequest;

    const INTERVAL_MS: i64 = 5000;
    const SLOTS: i64 = 40;
    const KILL: (&str, i64, i64) = ("kill-minority", 62_000, 75_000);

    /// Three nodes scrape six targets; the first one is broken between its 5th and 8th moment. All leave in the end.
    struct Planted {
        run: Scraping,
        targets: Vec<ScrapedTarget>,
    }

    impl Planted {
        fn new(faults: &[(&str, i64, i64)]) -> Planted {
            let faults = faults.iter().map(|(name, begin_ms, end_ms)| ((*name).to_owned(), *begin_ms, *end_ms)).collect();
            let run = Scraping { interval_ms: INTERVAL_MS, timeout_ms: 3000, from_ms: 0, until_ms: SLOTS * INTERVAL_MS, faults };
            let mut planted = Planted { run, targets: Vec::new() };
            for target in 0..6 {
                planted.targets.push(ScrapedTarget { target, ..ScrapedTarget::default() });
                (0..SLOTS).for_each(|slot| planted.scrape(target, Planted::moment(target, slot), u64::from(target % 3 + 1)));
                let end_ms = Planted::moment(target, SLOTS);
                planted.of(target).up.push((end_ms, None));
                planted.of(target).scrapes.push((end_ms, None));
            }
            planted
        }

        fn moment(target: u32, slot: i64) -> i64 {
            slot * INTERVAL_MS + 100 + 700 * i64::from(target)
        }

        fn of(&mut self, target: u32) -> &mut ScrapedTarget {
            &mut self.targets[target as usize]
        }

        fn scrape(&mut self, target: u32, time_ms: i64, node: u64) {
            let good = target > 0 || !(5..8).contains(&(time_ms / INTERVAL_MS));
            let target = self.of(target);
            target.requests.push(ScrapeRequest { at_ms: time_ms + 3, node, good });
            target.up.push((time_ms, Some(u64::from(good))));
            target.scrapes.push((time_ms, good.then_some(target.requests.len() as u64 - 1)));
        }

        /// The target was neither scraped nor is there a sample.
        fn miss(&mut self, target: u32, slots: std::ops::Range<i64>) {
            let is_missed = |time_ms: i64| slots.contains(&(time_ms / INTERVAL_MS));
            let target = self.of(target);
            target.up.retain(|(time_ms, _)| !is_missed(*time_ms));
            target.scrapes.retain(|(time_ms, _)| !is_missed(*time_ms));
        }

        fn judge(self) -> Report {
            let operation = |action| Operation { process: 0, node: 0, invoke_ns: 0, complete_ns: 0, action };
            let targets = self.targets.into_iter().map(Action::ScrapedTarget);
            check(&[Action::Scraping(self.run)].into_iter().chain(targets).map(operation).collect::<Vec<_>>())
        }
    }

    #[test]
    fn a_healthy_run_is_valid_and_one_without_bad_news_proves_nothing() {
        let report = Planted::new(&[]).judge();
        assert_eq!((report.verdict(), report.down, report.markers), (Verdict::Valid, 3, 3 + 12), "{report}");
        assert!(report.slots >= 6 * 37, "{report}");
        let mut planted = Planted::new(&[]);
        planted.targets.remove(0);
        assert_eq!(planted.judge().verdict(), Verdict::Unknown);
        assert_eq!(check(&[]).verdict(), Verdict::Valid, "there were no targets");
    }

    #[test]
    fn a_failure_explains_one_missed_sample_and_no_more() {
        let judge = |faults: &[(&str, i64, i64)], slots| {
            let mut planted = Planted::new(faults);
            planted.miss(4, slots);
            planted.judge().missed.count
        };
        assert_eq!(judge(&[], 13..14), 1);
        assert_eq!(judge(&[KILL], 13..14), 0);
        assert_eq!(judge(&[KILL], 12..14), 1);
        assert_eq!(judge(&[("kill-all", 62_000, 75_000)], 12..14), 0, "nothing is promised without a majority");
        assert_eq!(judge(&[KILL, ("loss", 64_000, 70_000)], 12..14), 0, "nor when failures overlap");
        assert_eq!(judge(&[("seal", 62_000, 75_000)], 13..14), 1);
    }

    #[test]
    fn a_sample_without_its_answer_is_missed() {
        let mut planted = Planted::new(&[]);
        planted.of(3).scrapes.remove(20);
        assert_eq!(planted.judge().missed.count, 1);
    }

    #[test]
    fn doubled_samples_are_found_in_both_forms() {
        let mut planted = Planted::new(&[]);
        let time_ms = Planted::moment(2, 9) + 2000;
        planted.of(2).up.insert(10, (time_ms, Some(1)));
        let report = planted.judge();
        assert_eq!((report.doubled.count, report.verdict()), (1, Verdict::Invalid), "{report}");
        let mut planted = Planted::new(&[]);
        planted.of(2).scrapes[10].1 = Some(9);
        assert_eq!(planted.judge().doubled.count, 1);
    }

    #[test]
    fn up_must_be_what_the_target_answered() {
        let judge = |target: u32, slot: usize, value: u64, faults: &[(&str, i64, i64)]| {
            let mut planted = Planted::new(faults);
            planted.of(target).up[slot].1 = Some(value);
            planted.judge().false_up.count
        };
        assert_eq!(judge(1, 20, 0, &[]), 1);
        assert_eq!(judge(0, 6, 1, &[]), 1);
        assert_eq!(judge(1, 20, 0, &[("client-partition", 98_000, 110_000)]), 1, "others reached it");
        assert_eq!(judge(1, 20, 0, &[("clock-jump", 98_000, 110_000)]), 0, "it may be of another time");
        assert_eq!(judge(1, 20, 0, &[("client-partition", 98_000, 110_000), KILL]), 1);
        assert_eq!(judge(1, 20, 0, &[("client-partition", 98_000, 110_000), ("partition-ring", 99_000, 105_000)]), 0);
    }

    /// Seed 3803: the node's clock was 478 ms ahead, and it withheld its `up` 0 while it was cut off.
    #[test]
    fn a_marker_may_be_dated_half_a_second_ahead_after_a_clock_fault() {
        let judge = |ahead_ms: i64, faults: &[(&str, i64, i64)]| {
            let mut planted = Planted::new(faults);
            planted.of(0).scrapes[5].0 += ahead_ms;
            planted.judge().false_marker.count
        };
        let jump = [("clock-jump", 10_000, 20_000)];
        assert_eq!([judge(478, &jump), judge(478, &[]), judge(700, &jump)], [0, 1, 1]);
    }

    #[test]
    fn a_target_that_nobody_reaches_is_down() {
        let mut planted = Planted::new(&[]);
        for target in &mut planted.targets {
            target.requests.retain(|request| !(100_500..110_000).contains(&request.at_ms));
            target.up.retain(|(time_ms, _)| !(106_000..110_000).contains(time_ms));
            target.up.iter_mut().filter(|(time_ms, _)| (100_500..106_000).contains(time_ms)).for_each(|sample| sample.1 = Some(0));
        }
        assert_eq!(planted.judge().false_up.count, 0);
    }

    #[test]
    fn markers_need_bad_news_or_the_end() {
        let mut planted = Planted::new(&[]);
        // Its `up` 0 was kept back.
        planted.of(0).up.remove(6);
        assert_eq!(planted.judge().false_marker.count, 0);
        let mut planted = Planted::new(&[]);
        let time_ms = Planted::moment(2, 9);
        planted.of(2).scrapes[9] = (time_ms, None);
        planted.of(3).up.insert(10, (Planted::moment(3, 9) + 2500, None));
        assert_eq!(planted.judge().false_marker.count, 2);
        let mut planted = Planted::new(&[]);
        planted.of(5).up.pop();
        assert_eq!(planted.judge().endless.count, 1);
    }

    #[test]
    fn targets_of_a_dead_node_must_be_asked_by_others_in_time() {
        // Node 2 has the targets 1 and 4, and others ask them from some slot on.
        let judge = |first_slot: i64| {
            let mut planted = Planted::new(&[KILL]);
            for target in [1, 4] {
                let dead = KILL.1..first_slot * INTERVAL_MS;
                let target = planted.of(target);
                target.requests.iter_mut().filter(|request| request.at_ms >= dead.end).for_each(|request| request.node = 3);
                target.requests.retain(|request| !dead.contains(&request.at_ms));
            }
            planted.judge()
        };
        let report = judge(13);
        assert_eq!((report.taken_over, report.late.count), (2, 0), "{report}");
        assert!((5000..=10_000).contains(&report.longest_ms), "{report}");
        assert_eq!(judge(15).late.count, 2);
    }
}
