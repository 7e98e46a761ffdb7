//! The time that the cluster agrees on. Samples expire by it and never by one node's clock (ARCHITECTURE.md, decision 10).
//!
//! The meta leader asks all members for their clocks and commits the time that a majority has reached. A jump of more than [`JUMP_MS`] is
//! trusted only after the clocks have run for that long again ([`AgreedTime::expiry_ms`]): a cluster whose clocks are all set a month ahead
//! by mistake keeps its data for a day, which leaves time to notice.
//!
//! A cluster that runs only for some hours now and then would never trust its clocks that way. So a jump is trusted after only
//! `USUAL_PAUSE_MS` if the previous run began with a similar jump and the clocks were not set back. This covers stopped and suspended
//! machines.

use super::command::MetaCommand;
use super::kv::Expect;
use super::state::MetaState;
use serde::{Deserialize, Serialize};

/// Its key in the key-value store.
const KEY: &str = "tern/time";
/// A step of more than this is a jump, and a jump is trusted after this time.
pub const JUMP_MS: i64 = 24 * 3_600_000;
/// A jump that is at most twice as long as the previous one is trusted after this time.
const USUAL_PAUSE_MS: i64 = 1_800_000;
/// The time is committed again when it has advanced by this much.
pub const STEP_MS: i64 = 60_000;

/// All in milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgreedTime {
    /// What a majority's clocks had reached when they were last asked. It may go back.
    pub now_ms: i64,
    /// The term of the leader that committed it. A time from an earlier term may be days old, if the whole cluster was stopped.
    pub term: u64,
    /// The last time that was reached without a jump, or that is trusted by now.
    trusted_ms: i64,
    /// The first time after a jump that is not trusted yet.
    jumped_to_ms: Option<i64>,
    /// The last jump ahead; cleared when the clocks have run for a day or were set back.
    pause: Option<Pause>,
}

/// A period in which the cluster seems to have been switched off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Pause {
    length_ms: i64,
    end_ms: i64,
    /// Whether the previous pause was at least half as long, so that this one is trusted after [`USUAL_PAUSE_MS`].
    is_usual: bool,
}

impl AgreedTime {
    /// The committed time, if there is one.
    pub fn of(state: &MetaState) -> Option<Self> {
        serde_json::from_slice(&state.kv.get(KEY)?.value).ok()
    }

    /// The very first time is trusted.
    fn first(now_ms: i64, term: u64) -> Self {
        Self { now_ms, term, trusted_ms: now_ms, jumped_to_ms: None, pause: None }
    }

    fn after(self, now_ms: i64, term: u64) -> Self {
        let is_near = |other: i64| now_ms.abs_diff(other) <= JUMP_MS as u64;
        let pause = match is_near(self.now_ms) {
            true => self.pause.filter(|pause| now_ms - pause.end_ms < JUMP_MS),
            false => self.pause_until(now_ms).filter(|_| !is_near(self.trusted_ms)),
        };
        if is_near(self.trusted_ms) || pause.is_some_and(|pause| pause.is_usual && now_ms - pause.end_ms >= USUAL_PAUSE_MS) {
            return Self { pause, ..Self::first(now_ms, term) };
        }
        let jumped_to_ms = self.jumped_to_ms.filter(|since| is_near(self.now_ms) && now_ms >= *since).unwrap_or(now_ms);
        match now_ms - jumped_to_ms >= JUMP_MS {
            true => Self::first(now_ms, term),
            false => Self { now_ms, term, jumped_to_ms: Some(jumped_to_ms), pause, ..self },
        }
    }

    fn pause_until(self, end_ms: i64) -> Option<Pause> {
        let length_ms = end_ms.saturating_sub(self.now_ms);
        let is_usual = self.pause.is_some_and(|last| self.now_ms - last.end_ms >= USUAL_PAUSE_MS && length_ms / 2 <= last.length_ms);
        (length_ms > 0).then_some(Pause { length_ms, end_ms, is_usual })
    }

    /// The earliest of these clocks that is not behind the committed time: the best guess when no node has the cluster's current time.
    pub fn earliest_since(self, clocks_ms: &[i64]) -> Option<i64> {
        clocks_ms.iter().copied().filter(|clock_ms| *clock_ms >= self.now_ms).min()
    }

    /// What [`Self::expiry_ms`] will be once `now_ms` is committed.
    pub fn expiry_ms_at(self, now_ms: i64) -> i64 {
        self.after(now_ms, self.term).expiry_ms()
    }

    /// The time as of which samples may be dropped for their age.
    pub fn expiry_ms(&self) -> i64 {
        self.now_ms.min(self.trusted_ms)
    }
}

/// The latest time that a majority of the members' clocks has reached; `None` when fewer than a majority answered. A member that did not
/// answer counts as `before_ms`, the cluster's time so far; otherwise one wrong clock among two answers would decide.
pub fn majority_time(mut clocks_ms: Vec<i64>, members: usize, before_ms: Option<i64>) -> Option<i64> {
    if clocks_ms.len() <= members / 2 {
        return None;
    }
    let silent = members.saturating_sub(clocks_ms.len());
    clocks_ms.extend(std::iter::repeat_n(before_ms, silent).flatten());
    clocks_ms.sort_unstable_by_key(|clock| std::cmp::Reverse(*clock));
    clocks_ms.get(members / 2).copied()
}

/// The command with which the leader of `term` commits the present time: at the start of its term, and then every [`STEP_MS`].
pub fn next_command(state: &MetaState, now_ms: i64, term: u64) -> Option<MetaCommand> {
    let known = AgreedTime::of(state);
    let is_due = known.is_none_or(|known| known.term != term || now_ms.abs_diff(known.now_ms) >= STEP_MS as u64);
    let next = known.map_or(AgreedTime::first(now_ms, term), |known| known.after(now_ms, term));
    let expect = state.kv.get(KEY).map_or(Expect::Absent, |entry| Expect::Version(entry.version));
    let value = serde_json::to_vec(&next).ok()?;
    is_due.then(|| MetaCommand::put_if(KEY, expect, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: i64 = 1_800_000_000_000;
    const HOUR: i64 = 3_600_000;

    /// Every minute from `from` on, for so long.
    fn run(mut time: AgreedTime, from: i64, for_ms: i64) -> AgreedTime {
        for now in (from..=from + for_ms).step_by(STEP_MS as usize) {
            time = time.after(now, 1);
        }
        time
    }

    #[test]
    fn time_goes_on_and_back_by_small_steps() {
        let time = run(AgreedTime::first(START, 1), START, 40 * 24 * HOUR);
        assert_eq!(time.expiry_ms(), START + 40 * 24 * HOUR);
        assert_eq!(time.after(START + 39 * 24 * HOUR, 1).expiry_ms(), START + 39 * 24 * HOUR);
    }

    #[test]
    fn a_jump_ahead_expires_nothing_for_a_day() {
        let ahead = START + 30 * 24 * HOUR;
        let time = run(AgreedTime::first(START, 1), ahead, 23 * HOUR);
        assert_eq!((time.expiry_ms(), time.now_ms), (START, ahead + 23 * HOUR));
        assert!(time.jumped_to_ms.is_some());
        let right_again = time.after(START + 23 * HOUR, 1);
        assert_eq!(right_again, AgreedTime::first(START + 23 * HOUR, 1), "as if nothing had been");
        assert_eq!(run(time, ahead + 23 * HOUR, HOUR).expiry_ms(), ahead + 24 * HOUR, "a day long is long enough");
    }

    #[test]
    fn a_cluster_that_runs_now_and_then_believes_its_usual_pauses_only() {
        let mut time = AgreedTime::first(START, 0);
        // The day of each session of two hours, and the day as of which samples expire at its end.
        for (term, (day, expiry)) in (1..).zip([(7, 0), (14, 14), (17, 17), (27, 17), (30, 30), (400, 30), (37, 30), (44, 30), (51, 51)]) {
            for hour in 0..=2 {
                time = time.after(START + (day * 24 + hour) * HOUR, term);
            }
            assert_eq!((time.expiry_ms() - START) / (24 * HOUR), expiry, "day {day}");
        }
    }

    #[test]
    fn a_suspended_machine_keeps_its_term_and_expires_samples_too() {
        let week = 7 * 24 * HOUR;
        let time = run(AgreedTime::first(START, 1), START + week, 2 * HOUR);
        assert_eq!(time.expiry_ms(), START);
        assert_eq!(time.expiry_ms_at(START + 2 * week), START, "not before half an hour has passed");
        assert_eq!(run(time, START + 2 * week, HOUR).expiry_ms(), START + 2 * week + HOUR);
    }

    #[test]
    fn jump_upon_jump_is_not_believed() {
        let mut time = AgreedTime::first(START, 1);
        for jump in 2..100 {
            time = time.after(START + jump * 25 * HOUR, 1);
        }
        assert_eq!(time.expiry_ms(), START);
    }

    #[test]
    fn a_clock_that_was_back_at_the_start_keeps_everything() {
        let time = AgreedTime::first(START, 1).after(0, 1);
        assert_eq!(time.expiry_ms(), 0);
        assert_eq!(time.after(START + HOUR, 1).expiry_ms(), START + HOUR);
    }

    #[test]
    fn no_minority_of_clocks_moves_the_time_ahead() {
        for (clocks, members, expected) in [
            (vec![5, 1000, 6], 3, Some(6)),
            (vec![1000, 5], 3, Some(5)),
            (vec![5], 3, None),
            (vec![5], 1, Some(5)),
            (vec![1000, 1001, 5, 6, 7], 5, Some(7)),
            (vec![1000, 1001, 5], 5, Some(5)),
            (vec![5, 1000], 2, Some(5)),
            (vec![], 0, None),
        ] {
            assert_eq!(majority_time(clocks.clone(), members, None), expected, "{clocks:?} of {members}");
        }
    }

    #[test]
    fn of_two_restarted_nodes_a_clock_behind_the_committed_time_does_not_decide() {
        let committed = AgreedTime::first(START, 1);
        for (clocks, expected) in [
            (vec![START + 5, START - HOUR], START + 5),
            (vec![START + 5, START + HOUR], START + 5),
            (vec![START - 5, START - HOUR], START - HOUR),
        ] {
            assert_eq!(majority_time(clocks.clone(), 3, committed.earliest_since(&clocks)), Some(expected), "{clocks:?}");
        }
    }

    #[test]
    fn a_wrong_clock_does_not_decide_while_a_node_is_away() {
        for (clocks, members, expected) in [
            (vec![10, 1000], 3, Some(10)),
            (vec![10, -1000], 3, Some(9)),
            (vec![1000, 1001], 3, Some(1000)),
            (vec![-1000, -1001], 3, Some(-1000)),
            (vec![10, 11, -1000], 5, Some(9)),
            (vec![10], 3, None),
        ] {
            assert_eq!(majority_time(clocks.clone(), members, Some(9)), expected, "{clocks:?} of {members}");
        }
    }
}
