//! The evaluation schedule of groups: iterations at fixed times, offset by a hash, so that the schedule survives restarts and moves to
//! other nodes.

/// After an outage, at most this many iterations of recording rules are backfilled.
const BACKFILL_MAX: i64 = 100;

/// The timestamps of a group's iterations: `k * interval + phase`, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedule {
    interval_ms: i64,
    phase_ms: i64,
}

/// The iterations to evaluate now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Due {
    /// Earlier iterations, oldest first, for which only recording rules are evaluated.
    pub records: Vec<i64>,
    /// The iteration for which all rules are evaluated. None: wait for [`Schedule::next`].
    pub newest: Option<i64>,
    /// Skipped iterations (`iterations_missed`). Alerts measure `for` in time, not in iterations, so they are unaffected.
    pub missed: u64,
}

impl Schedule {
    /// The schedule of a group with this interval (at least 1 ms).
    pub fn of(file: &str, name: &str, interval_ms: i64) -> Schedule {
        let interval_ms = interval_ms.max(1);
        let phase_ms = i64::try_from(hash(file, name) % interval_ms.unsigned_abs()).unwrap_or(0);
        Schedule { interval_ms, phase_ms }
    }

    /// The newest iteration that is not after `now_ms`.
    pub fn at_or_before(&self, now_ms: i64) -> i64 {
        now_ms - (now_ms - self.phase_ms).rem_euclid(self.interval_ms)
    }

    /// The first iteration after `time_ms`.
    pub fn next(&self, time_ms: i64) -> i64 {
        self.at_or_before(time_ms) + self.interval_ms
    }

    /// The iterations due for an owner that was busy with iteration `done_ms` until now. Iterations that passed meanwhile are skipped and
    /// counted.
    pub fn due_after(&self, done_ms: i64, now_ms: i64) -> Due {
        let newest = self.at_or_before(now_ms);
        let missed = ((newest - done_ms) / self.interval_ms - 1).max(0);
        Due { records: Vec::new(), newest: (newest > done_ms).then_some(newest), missed: missed.unsigned_abs() }
    }

    /// The iterations due for a new owner, where `done_ms` is the last iteration that any owner completed. Recording rules are backfilled
    /// for up to the latest 100 iterations. Alerting rules are evaluated at the latest iteration only.
    pub fn due_after_absence(&self, done_ms: Option<i64>, now_ms: i64) -> Due {
        let newest = self.at_or_before(now_ms);
        let Some(done_ms) = done_ms else { return Due { newest: Some(newest), ..Due::default() } };
        let between = ((newest - done_ms) / self.interval_ms - 1).max(0);
        let made_up = between.min(BACKFILL_MAX);
        let records = (1..=made_up).rev().map(|back| newest - back * self.interval_ms).collect();
        Due { records, newest: (newest > done_ms).then_some(newest), missed: (between - made_up).unsigned_abs() }
    }
}

/// FNV-1a over both strings, mixed so that its remainders are uniform. It must never change: the phase of every group depends on it.
fn hash(file: &str, name: &str) -> u64 {
    let bytes = file.bytes().chain([0xff]).chain(name.bytes());
    let mut hash = bytes.fold(0xcbf2_9ce4_8422_2325u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3));
    hash ^= hash >> 32;
    hash = hash.wrapping_mul(0xd6e8_feb8_6659_fd93);
    hash ^ (hash >> 32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_spread_over_the_interval() {
        let mut quarters = [0; 4];
        for group in 0..400 {
            let iteration = Schedule::of("rules.yml", &format!("group {group}"), 60_000).at_or_before(1_700_000_040_000);
            assert!((0..60_000).contains(&(1_700_000_040_000 - iteration)));
            quarters[usize::try_from(iteration.rem_euclid(60_000) / 15_000).unwrap()] += 1;
        }
        assert!(quarters.iter().all(|count| (70..130).contains(count)), "{quarters:?}");
    }

    #[test]
    fn a_slow_evaluation_skips_and_an_absence_is_made_up_for() {
        let schedule = Schedule { interval_ms: 10, phase_ms: 3 };
        assert_eq!((schedule.at_or_before(23), schedule.at_or_before(22), schedule.next(23), schedule.at_or_before(-1)), (23, 13, 33, -7));
        assert_eq!(schedule.due_after(13, 22), Due::default());
        assert_eq!(schedule.due_after(13, 25), Due { newest: Some(23), ..Due::default() });
        assert_eq!(schedule.due_after(13, 47), Due { newest: Some(43), missed: 2, ..Due::default() });
        assert_eq!(schedule.due_after_absence(Some(13), 47), Due { records: vec![23, 33], newest: Some(43), missed: 0 });
        assert_eq!(schedule.due_after_absence(None, 47), Due { newest: Some(43), ..Due::default() });
        let long = schedule.due_after_absence(Some(3), 2_003);
        assert_eq!((long.records.len(), long.records[99], long.missed), (100, 1_993, 99));
    }
}
