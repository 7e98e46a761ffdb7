//! Checks alerts: each notification is sent once and in time, not too early, and not despite a silence.
//!
//! An episode begins when its series goes over the threshold, and ends when it goes back. What counts is when
//! the sample was acknowledged: from then on the cluster must know, and from the first attempt on it may.
//!
//! The limit for "in time": the condition is seen by the next evaluation, and its alert fires at the first one after `for`. Then its group
//! is flushed. So a notification is due `for` + 2 intervals + 1 flush after the acknowledgement, and is late `SLACK_NS` after that. Only
//! fault-free time counts: a fault excludes its duration and one failover (`FAILOVER_NS`) after it. The death of a minority counts as an
//! instant, however long the nodes stay down.
//!
//! A notification may be repeated, with the same key, only if its response may have been lost: once for each new leader of the meta group
//! (or the same one after it lost its quorum), and while the receiver is partitioned.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use super::sample_set::{Class, Verdict};
use crate::history::{Action, Harm, Operation, Outcome};

/// Two commits, a query and a request, on a machine that is busy.
const SLACK_NS: u64 = 3 * SECOND_NS;
/// The failover time after a node dies: 1.5 s until it is declared dead, 0.5 s until that is noticed, an election meanwhile, and its
/// successors loading the state.
const FAILOVER_NS: u64 = 4 * SECOND_NS;
/// The maximum delay until a new term is observed.
const TERM_SEEN_NS: u64 = 2 * SECOND_NS;
/// With wrong clocks two nodes differ by up to this much: each may be half a second off the time of the majority.
const CLOCKS_NS: u64 = SECOND_NS;
/// For this long a rule sees a sample.
const LOOKBACK_NS: u64 = 300 * SECOND_NS;
/// Timestamps are whole milliseconds.
const ROUNDING_NS: u64 = 2_000_000;
const SECOND_NS: u64 = 1_000_000_000;

/// What was found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Episodes whose beginning was acknowledged.
    pub episodes: u64,
    /// Notifications received, and those among them that were repeats with the same key.
    pub told: u64,
    pub repeated: u64,
    /// Episodes that a silence held back first.
    pub silenced: u64,
    /// From the moment when an alert had been acknowledged for as long as `for`, or when its silence ended, to
    /// the first notification, faults included; in order.
    pub delays_ms: Vec<u64>,
    pub missed: Class,
    pub unresolved: Class,
    pub early: Class,
    pub late: Class,
    pub despite_silence: Class,
    pub resolved_early: Class,
    /// Repeats with another key, although nothing had changed.
    pub told_anew: Class,
    /// Repeats with the same key, although the response cannot have been lost.
    pub needlessly_repeated: Class,
}

impl Report {
    pub fn verdict(&self) -> Verdict {
        let clean = self.classes().iter().all(|(_, class)| class.count == 0);
        if clean { Verdict::Valid } else { Verdict::Invalid }
    }

    fn classes(&self) -> [(&'static str, &Class); 8] {
        [
            ("missed", &self.missed),
            ("never resolved", &self.unresolved),
            ("before their time", &self.early),
            ("late", &self.late),
            ("in spite of a silence", &self.despite_silence),
            ("resolved too early", &self.resolved_early),
            ("told anew", &self.told_anew),
            ("needlessly repeated", &self.needlessly_repeated),
        ]
    }
}

impl fmt::Display for Report {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { episodes, silenced, told, repeated, .. } = self;
        let delay = |share: f64| self.delays_ms.get((self.delays_ms.len() as f64 * share) as usize).copied().unwrap_or(0);
        write!(formatter, "{:?}: {episodes} episodes, {silenced} of them silenced first; ", self.verdict())?;
        write!(formatter, "{told} notifications, {repeated} of them repetitions; firing ")?;
        let longest = self.delays_ms.last().copied().unwrap_or(0);
        writeln!(formatter, "{} ms after they were due (p50; p99 {}, longest {longest})", delay(0.5), delay(0.99))?;
        for (name, class) in self.classes().into_iter().filter(|(_, class)| class.count > 0) {
            writeln!(formatter, "  {name}: {}, such as {}", class.count, class.examples.join("; "))?;
        }
        Ok(())
    }
}

#[derive(Clone, Copy, Default)]
struct Rule {
    for_ns: u64,
    /// How much later than `for` an alert may be notified when nothing is wrong.
    allowance_ns: u64,
}

/// One sample of an episode.
#[derive(Clone, Copy, Default)]
struct Written {
    begun_ns: Option<u64>,
    acknowledged_ns: Option<u64>,
}

struct Told<'a> {
    at_ns: u64,
    node: u64,
    is_firing: bool,
    key: &'a str,
}

#[derive(Default)]
struct Episode<'a> {
    rule: Rule,
    over: Written,
    back: Written,
    silent_until_ns: u64,
    told: Vec<Told<'a>>,
}

/// The faults and leader changes of the run.
#[derive(Default)]
struct Circumstances {
    /// Faults with a failover after each.
    faults: Vec<(Harm, Range<u64>)>,
    /// When a term of the meta group was seen first.
    terms: Vec<(u64, u64)>,
    end_ns: u64,
}

impl Circumstances {
    fn of(operations: &[Operation]) -> Circumstances {
        let mut circumstances = Circumstances::default();
        for operation in operations {
            let Operation { invoke_ns, complete_ns, .. } = *operation;
            circumstances.end_ns = circumstances.end_ns.max(complete_ns);
            match operation.action {
                Action::Fault { harm } => circumstances.faults.push((harm, invoke_ns..complete_ns + FAILOVER_NS)),
                Action::MetaTerm { term } => circumstances.terms.push((invoke_ns, term)),
                _ => {}
            }
        }
        circumstances.faults.sort_by_key(|(_, time)| time.start);
        circumstances.terms.sort_unstable();
        circumstances
    }

    fn has(&self, harm: Harm, time: &Range<u64>) -> bool {
        self.faults.iter().any(|(other, fault)| *other == harm && fault.start < time.end && time.start < fault.end)
    }

    /// How much of a time range was free of faults.
    fn calm_ns(&self, time: Range<u64>) -> u64 {
        let (mut calm_ns, mut seen_ns) = (0, time.start);
        for (_, fault) in &self.faults {
            calm_ns += fault.start.min(time.end).saturating_sub(seen_ns);
            seen_ns = seen_ns.max(fault.end);
        }
        calm_ns + time.end.saturating_sub(seen_ns)
    }

    /// How often a leader may have started to notify: once per new term, and whenever a fault cost the leader its quorum for a while.
    fn new_leaders(&self, time: &Range<u64>) -> u64 {
        let until = |end_ns: u64| self.terms.iter().take_while(|(at_ns, _)| *at_ns <= end_ns).last().map_or(0, |(_, term)| *term);
        let lasting = |(harm, fault): &&(Harm, Range<u64>)| {
            *harm == Harm::Work && fault.end - fault.start > FAILOVER_NS && fault.start < time.end && time.start < fault.end
        };
        until(time.end + TERM_SEEN_NS) - until(time.start) + self.faults.iter().filter(lasting).count() as u64
    }
}

/// Judges the alerts of a history.
pub fn check(operations: &[Operation]) -> Report {
    let circumstances = Circumstances::of(operations);
    let mut report = Report::default();
    for (number, episode) in episodes(operations) {
        judge(number, &episode, &circumstances, &mut report);
    }
    report.delays_ms.sort_unstable();
    report
}

fn episodes(operations: &[Operation]) -> BTreeMap<u64, Episode<'_>> {
    let mut rules: BTreeMap<u64, Rule> = BTreeMap::new();
    let mut episodes: BTreeMap<u64, Episode<'_>> = BTreeMap::new();
    let nanoseconds = |millis: u64| millis * 1_000_000;
    for operation in operations {
        match &operation.action {
            Action::AlertRule { for_ms, interval_ms, group_interval_ms } => {
                let allowance_ns = nanoseconds(2 * interval_ms + group_interval_ms) + SLACK_NS;
                rules.insert(operation.process, Rule { for_ns: nanoseconds(*for_ms), allowance_ns });
            }
            Action::AlertSample { outcome, episode, is_over } => {
                let episode = episodes.entry(*episode).or_default();
                episode.rule = rules.get(&operation.process).copied().unwrap_or_default();
                let written = if *is_over { &mut episode.over } else { &mut episode.back };
                written.begun_ns = Some(written.begun_ns.map_or(operation.invoke_ns, |begun_ns| begun_ns.min(operation.invoke_ns)));
                if *outcome == Outcome::Ok {
                    written.acknowledged_ns.get_or_insert(operation.complete_ns);
                }
            }
            Action::AlertSilence { episode, until_ns } => episodes.entry(*episode).or_default().silent_until_ns = *until_ns,
            Action::AlertTold { episode, is_firing, key } => {
                let told = Told { at_ns: operation.invoke_ns, node: operation.node, is_firing: *is_firing, key };
                episodes.entry(*episode).or_default().told.push(told);
            }
            _ => {}
        }
    }
    episodes.values_mut().for_each(|episode| episode.told.sort_by_key(|told| told.at_ns));
    episodes
}

fn judge(number: u64, episode: &Episode<'_>, circumstances: &Circumstances, report: &mut Report) {
    report.told += episode.told.len() as u64;
    report.episodes += u64::from(episode.over.acknowledged_ns.is_some());
    report.silenced += u64::from(episode.silent_until_ns > 0);
    let name = |at_ns: u64| format!("episode {number} at {}", seconds(at_ns));
    for is_firing in [true, false] {
        let told: Vec<&Told<'_>> = episode.told.iter().filter(|told| told.is_firing == is_firing).collect();
        judge_repetitions(&name, &told, circumstances, report);
    }
    let firing = episode.told.iter().find(|told| told.is_firing);
    let resolved = episode.told.iter().find(|told| !told.is_firing);
    // Nothing of it was ever sent.
    let Some(begun_ns) = episode.over.begun_ns else { return };
    let ripe_ns = begun_ns + episode.rule.for_ns;
    let is_brief = episode.back.acknowledged_ns.is_some_and(|back_ns| back_ns < ripe_ns);
    if let Some(told) = firing {
        let off_ns = if circumstances.has(Harm::Clocks, &(begun_ns..told.at_ns)) { CLOCKS_NS } else { 0 };
        let at_ns = told.at_ns + off_ns.max(ROUNDING_NS);
        let was_over = episode.back.acknowledged_ns.is_some_and(|back_ns| back_ns + off_ns < ripe_ns);
        if was_over || at_ns < ripe_ns {
            report.early.add(|| format!("{} from node {}, over since {}", name(told.at_ns), told.node, seconds(begun_ns)));
        } else if at_ns < episode.silent_until_ns {
            report.despite_silence.add(|| format!("{}, silent until {}", name(told.at_ns), seconds(episode.silent_until_ns)));
        }
    }
    if let Some(acknowledged_ns) = episode.over.acknowledged_ns.filter(|_| !is_brief) {
        let due_ns = episode.silent_until_ns.max(acknowledged_ns + episode.rule.for_ns);
        // An episode that has ended needs no notification. It has one sample, so it ends with the lookback delta at the latest.
        let end_ns = episode.back.begun_ns.unwrap_or(circumstances.end_ns).min(begun_ns + LOOKBACK_NS);
        let last_ns = firing.map_or(end_ns, |told| told.at_ns);
        let is_late = circumstances.calm_ns(due_ns..last_ns) > episode.rule.allowance_ns;
        match firing {
            Some(told) => {
                report.delays_ms.push(told.at_ns.saturating_sub(due_ns) / 1_000_000);
                if is_late {
                    report.late.add(|| format!("{}, due at {}", name(told.at_ns), seconds(due_ns)));
                }
            }
            None if is_late => report.missed.add(|| format!("episode {number}, due at {}", seconds(due_ns))),
            None => {}
        }
    }
    let over_until_ns = episode.back.begun_ns.unwrap_or(u64::MAX);
    match (resolved, episode.back.acknowledged_ns) {
        (Some(resolved), _) if resolved.at_ns < over_until_ns => report.resolved_early.add(|| name(resolved.at_ns)),
        (None, Some(back_ns)) if firing.is_some() && circumstances.calm_ns(back_ns..circumstances.end_ns) > episode.rule.allowance_ns => {
            report.unresolved.add(|| format!("episode {number}, over until {}", seconds(back_ns)));
        }
        _ => {}
    }
}

/// `told` holds the notifications of one start or one end of an episode.
fn judge_repetitions(name: &dyn Fn(u64) -> String, told: &[&Told<'_>], circumstances: &Circumstances, report: &mut Report) {
    let Some(first) = told.first() else { return };
    let others = || told.iter().filter(|told| told.key != first.key);
    if let Some(other) = others().next() {
        report.told_anew.add(|| format!("{}, first at {}", name(other.at_ns), seconds(first.at_ns)));
    }
    let again: Vec<&&Told<'_>> = told[1..].iter().filter(|told| told.key == first.key).collect();
    let Some(last) = again.last() else { return };
    report.repeated += again.len() as u64;
    let time = first.at_ns..last.at_ns;
    if again.len() as u64 > circumstances.new_leaders(&time) && !circumstances.has(Harm::Notifications, &time) {
        let times = again.len();
        report.needlessly_repeated.add(|| {
            format!("{} from node {}, {times} times since {} from node {}", name(last.at_ns), last.node, seconds(first.at_ns), first.node)
        });
    }
}

fn seconds(at_ns: u64) -> String {
    format!("{:.3} s", at_ns as f64 / SECOND_NS as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of the rule below: `for` 4 s, and notified at most 2 * 2 + 2 + 3 s later.
    const DUE: u64 = 4;
    const ALLOWED: u64 = 9;

    fn operation(at: f64, action: Action) -> Operation {
        let at_ns = (at * SECOND_NS as f64) as u64;
        Operation { process: 1, node: 1, invoke_ns: at_ns, complete_ns: at_ns, action }
    }

    fn sample(at: f64, outcome: Outcome, is_over: bool) -> Operation {
        operation(at, Action::AlertSample { outcome, episode: 7, is_over })
    }

    fn told(at: f64, is_firing: bool, key: &str) -> Operation {
        operation(at, Action::AlertTold { episode: 7, is_firing, key: key.to_owned() })
    }

    fn fault(from: f64, to: f64, harm: Harm) -> Operation {
        Operation { complete_ns: (to * SECOND_NS as f64) as u64, ..operation(from, Action::Fault { harm }) }
    }

    /// An episode that begins at 10 s and ends at 30 s, and what else is given, in a record of 100 s.
    fn judged(others: &[Operation]) -> Report {
        let rule = Action::AlertRule { for_ms: DUE * 1000, interval_ms: 2000, group_interval_ms: 2000 };
        let mut operations = vec![operation(0.0, rule), operation(0.0, Action::MetaTerm { term: 1 })];
        operations.extend([sample(10.0, Outcome::Ok, true), sample(30.0, Outcome::Ok, false), operation(100.0, Action::ClockBehind)]);
        operations.extend(others.iter().cloned());
        check(&operations)
    }

    #[track_caller]
    fn assert_only(report: &Report, name: &str) {
        let found: Vec<&str> = report.classes().iter().filter(|(_, class)| class.count > 0).map(|(name, _)| *name).collect();
        assert_eq!(found, [name], "{report}");
    }

    #[test]
    fn an_episode_that_is_told_once_and_resolved_is_fine() {
        let report = judged(&[told(16.0, true, "a"), told(33.0, false, "b")]);
        assert_eq!((report.verdict(), report.episodes, report.told, report.repeated), (Verdict::Valid, 1, 2, 0), "{report}");
        assert_eq!(report.delays_ms, [2000]);
    }

    #[test]
    fn silence_about_an_episode_is_found() {
        assert_only(&judged(&[]), "missed");
        assert_only(&judged(&[told(16.0, true, "a")]), "never resolved");
    }

    #[test]
    fn who_is_told_too_early_or_too_late_is_found() {
        assert_only(&judged(&[told(13.9, true, "a"), told(33.0, false, "b")]), "before their time");
        let late = (10 + DUE + ALLOWED) as f64 + 0.1;
        assert_only(&judged(&[told(late, true, "a"), told(33.0, false, "b")]), "late");
        assert_only(&judged(&[told(16.0, true, "a"), told(29.0, false, "b")]), "resolved too early");
    }

    #[test]
    fn a_dead_node_costs_one_failover_and_a_partition_its_time() {
        let late = (10 + DUE + ALLOWED) as f64;
        for (fault, excused) in [(fault(15.0, 15.0, Harm::Work), 4.0), (fault(15.0, 17.0, Harm::Notifications), 6.0)] {
            let at = |seconds: f64| judged(&[fault.clone(), told(late + seconds, true, "a"), told(33.0, false, "b")]);
            assert_eq!(at(excused - 0.1).verdict(), Verdict::Valid);
            assert_only(&at(excused + 0.1), "late");
        }
        assert_only(&judged(&[fault(5.0, 15.0, Harm::Work)]), "missed");
    }

    #[test]
    fn what_is_over_before_its_time_is_told_to_nobody() {
        let brief = |back: f64| {
            let rule = Action::AlertRule { for_ms: 4000, interval_ms: 2000, group_interval_ms: 2000 };
            let written = [operation(0.0, rule), sample(10.0, Outcome::Info, true), sample(12.0, Outcome::Ok, true)];
            let back = [sample(13.0, Outcome::Info, false), sample(back, Outcome::Ok, false)];
            check(&[&written[..], &back, &[told(15.0, true, "a"), told(20.0, false, "b")]].concat())
        };
        assert_only(&brief(13.5), "before their time");
        assert_eq!(brief(14.5).verdict(), Verdict::Valid, "nobody knew that it was over");
    }

    #[test]
    fn a_silence_holds_and_ends() {
        let silence = operation(9.0, Action::AlertSilence { episode: 7, until_ns: 20 * SECOND_NS });
        assert_only(&judged(&[silence.clone(), told(16.0, true, "a"), told(33.0, false, "b")]), "in spite of a silence");
        assert_eq!(judged(&[silence.clone(), told(21.0, true, "a"), told(33.0, false, "b")]).verdict(), Verdict::Valid);
        assert_only(&judged(&[silence]), "missed");
    }

    #[test]
    fn a_repetition_needs_a_new_leader_or_a_lost_answer() {
        let again = |others: &[Operation]| {
            let told = [told(16.0, true, "a"), told(17.0, true, "a"), told(33.0, false, "b")];
            judged(&[&told[..], others].concat())
        };
        assert_only(&again(&[]), "needlessly repeated");
        assert_eq!(again(&[operation(17.5, Action::MetaTerm { term: 2 })]).verdict(), Verdict::Valid);
        assert_eq!(again(&[fault(15.0, 16.5, Harm::Notifications)]).verdict(), Verdict::Valid);
        assert_eq!(again(&[fault(15.0, 16.5, Harm::Work)]).verdict(), Verdict::Valid);
        assert_only(&again(&[fault(15.0, 15.0, Harm::Work)]), "needlessly repeated");
        assert_only(&again(&[operation(17.5, Action::MetaTerm { term: 2 }), told(18.0, true, "a")]), "needlessly repeated");
        assert_only(&judged(&[told(16.0, true, "a"), told(17.0, true, "c"), told(33.0, false, "b")]), "told anew");
    }

    #[test]
    fn a_sample_that_no_rule_could_see_before_its_lookback_ended_needs_no_alert() {
        let judge = |fault_end: f64| {
            let rule = Action::AlertRule { for_ms: DUE * 1000, interval_ms: 2000, group_interval_ms: 2000 };
            let (over, back) = (sample(10.0, Outcome::Ok, true), sample(900.0, Outcome::Ok, false));
            check(&[operation(0.0, rule), over, fault(11.0, fault_end, Harm::Work), back]).missed.count
        };
        assert_eq!([judge(250.0), judge(600.0)], [1, 0]);
    }

    #[test]
    fn false_clocks_excuse_a_second_and_not_what_is_missed() {
        let clocks = fault(12.0, 13.0, Harm::Clocks);
        assert_eq!(judged(&[clocks.clone(), told(13.1, true, "a"), told(33.0, false, "b")]).verdict(), Verdict::Valid);
        assert_only(&judged(&[clocks.clone(), told(12.9, true, "a"), told(33.0, false, "b")]), "before their time");
        assert_only(&judged(&[clocks]), "missed");
    }
}
