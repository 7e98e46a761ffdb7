//! The time that the cluster agrees on, as this node knows it.
//!
//! The leader of the meta group asks all members for their clocks twice a second, and tells them what the majority's show. In between, and
//! while nobody leads, that time goes on by this node's monotonic clock. So a wall clock that is wrong, jumps or runs at another speed moves
//! nothing by more than [`TOLERANCE_MS`].

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::meta::agreed_time::{AgreedTime, STEP_MS};
use crate::runtime;

/// A clock that differs from the cluster's time by less than this is taken as it is: messages take their time, and good clocks differ too.
const TOLERANCE_MS: i64 = 500;
/// What was heard longer ago says nothing about a clock that may have been set since.
const HEARD_AGE_MAX: Duration = Duration::from_millis(10 * STEP_MS as u64);
/// A message may be late, as when this process stood still, and never early. So of the last few the latest time counts.
const TOLD_MAX: usize = 4;

/// A node that has heard no time for so long since its start goes by its own clock.
const PATIENCE: Duration = Duration::from_secs(5);

/// What this node has heard of the cluster's time since it started.
pub struct ClusterTime {
    begun: Instant,
    heard: Mutex<Heard>,
}

#[derive(Default)]
struct Heard {
    /// What the cluster has written down last. A node that was away hears that up to a step late.
    written: Option<Reading>,
    /// What the leader of the meta group has told, oldest first.
    told: VecDeque<Reading>,
}

/// What clocks showed at a moment.
#[derive(Clone, Copy)]
struct Reading {
    clock_ms: i64,
    at: Instant,
}

impl Reading {
    /// What they show now; `None` when they were read too long ago.
    fn now_ms(self) -> Option<i64> {
        let age = self.at.elapsed();
        (age <= HEARD_AGE_MAX).then(|| self.clock_ms.saturating_add(age.as_millis() as i64))
    }
}

impl ClusterTime {
    /// Nothing is known yet.
    pub fn begin() -> Self {
        Self { begun: Instant::now(), heard: Mutex::default() }
    }

    /// Whether this node may serve: it knows the cluster's time, or has waited for it long enough.
    pub fn is_settled(&self) -> bool {
        let heard = self.heard.lock();
        heard.written.is_some() || !heard.told.is_empty() || self.begun.elapsed() > PATIENCE
    }

    /// Whether [`ClusterTime::now_ms`] is exact: the written time may be a step old.
    pub fn is_exact(&self) -> bool {
        !self.heard.lock().told.is_empty() || self.begun.elapsed() > PATIENCE
    }

    /// Milliseconds since 1970: this node's clock, unless a majority of the nodes says that it is wrong. Then theirs.
    pub fn now_ms(&self) -> i64 {
        let own_ms = runtime::clock_ms();
        let Some((earliest_ms, latest_ms)) = self.bounds_ms() else { return own_ms };
        own_ms.clamp(earliest_ms.saturating_sub(TOLERANCE_MS), latest_ms.saturating_add(TOLERANCE_MS))
    }

    /// The earliest that it may be now: what decides which samples are too old to be read and taken. In two cases that is what the cluster has
    /// `written` down. After its start, and without a majority, a node has not heard the time, and its clock may be ahead. And all clocks may
    /// have jumped ahead together; then nothing is deleted for a day, and nothing may be hidden or refused either.
    pub fn earliest_now_ms(&self, written: Option<AgreedTime>) -> i64 {
        let now_ms = self.now_ms();
        match written {
            Some(written) if self.bounds_ms().is_none() => written.expiry_ms().min(now_ms),
            // A jump is told before it is written down.
            Some(written) => written.expiry_ms_at(now_ms),
            None => now_ms,
        }
    }

    /// How far this node's clock is ahead of the majority's, in milliseconds; `None` when nothing was heard of theirs for long.
    pub fn clock_ahead_ms(&self) -> Option<i64> {
        let (earliest_ms, latest_ms) = self.bounds_ms()?;
        let own_ms = runtime::clock_ms();
        Some(own_ms - own_ms.clamp(earliest_ms, latest_ms))
    }

    /// What the majority's clocks show now, as the leader of the meta group has told it; `None` when it has told nothing for long.
    pub fn told_ms(&self) -> Option<i64> {
        self.heard.lock().told.iter().filter_map(|reading| reading.now_ms()).max()
    }

    /// Between which times the majority's clocks are now.
    fn bounds_ms(&self) -> Option<(i64, i64)> {
        if let Some(told_ms) = self.told_ms() {
            return Some((told_ms, told_ms));
        }
        let written_ms = self.heard.lock().written?.now_ms()?;
        Some((written_ms, written_ms.saturating_add(STEP_MS)))
    }

    /// To be called with a time that the cluster has just written down.
    pub fn hear(&self, time: AgreedTime) {
        self.heard.lock().written = Some(Reading { clock_ms: time.now_ms, at: Instant::now() });
    }

    /// To be called with what the majority's clocks show at this moment, in milliseconds since 1970.
    pub fn be_told(&self, clock_ms: i64) {
        let mut heard = self.heard.lock();
        heard.told.push_back(Reading { clock_ms, at: Instant::now() });
        if heard.told.len() > TOLD_MAX {
            heard.told.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: i64 = 24 * 3_600_000;

    fn written(now_ms: i64, trusted_ms: i64, jumped_to_ms: Option<i64>) -> AgreedTime {
        let fields = serde_json::json!({"now_ms": now_ms, "term": 1, "trusted_ms": trusted_ms, "jumped_to_ms": jumped_to_ms});
        serde_json::from_value(fields).unwrap()
    }

    #[tokio::test]
    async fn a_clock_that_nobody_confirms_makes_no_sample_too_old() {
        let time = ClusterTime::begin();
        let clock_ms = runtime::clock_ms();
        let before = written(clock_ms - 30 * DAY_MS, clock_ms - 30 * DAY_MS, None);
        assert_eq!(time.earliest_now_ms(Some(before)), before.now_ms, "nothing was heard since the start");
        assert!(time.earliest_now_ms(None) >= clock_ms, "nothing was ever written");

        let right = written(clock_ms - 40 * DAY_MS, clock_ms - 40 * DAY_MS, None);
        time.be_told(clock_ms);
        assert_eq!(time.earliest_now_ms(Some(right)), right.expiry_ms(), "a jump that nobody has written down yet");

        let time = ClusterTime::begin();
        let jumped = written(clock_ms, clock_ms - 30 * DAY_MS, Some(clock_ms));
        time.hear(jumped);
        assert_eq!(time.earliest_now_ms(Some(jumped)), jumped.expiry_ms(), "all clocks have jumped");

        let confirmed = written(clock_ms, clock_ms, None);
        time.hear(confirmed);
        assert!(time.earliest_now_ms(Some(confirmed)) >= clock_ms);
    }

    #[tokio::test]
    async fn a_clock_that_is_a_minute_off_moves_nothing() {
        for ahead_ms in [90_000, 5_000, -5_000, -90_000] {
            let time = ClusterTime::begin();
            let right_ms = runtime::clock_ms() - ahead_ms;
            time.be_told(right_ms);
            let off_ms = time.now_ms() - right_ms;
            assert!((-TOLERANCE_MS..=TOLERANCE_MS + 1000).contains(&off_ms), "{off_ms} ms off with a clock {ahead_ms} ms ahead");
            assert!((time.clock_ahead_ms().unwrap() - ahead_ms).abs() < 1000);
        }
        let time = ClusterTime::begin();
        time.be_told(runtime::clock_ms() - 100);
        assert!(time.now_ms() >= runtime::clock_ms() - 1, "a clock that is nearly right is taken as it is");
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_message_turns_no_time_back() {
        let time = ClusterTime::begin();
        let clock_ms = 1_700_000_000_000;
        time.be_told(clock_ms);
        tokio::time::advance(Duration::from_secs(15)).await;
        time.be_told(clock_ms + 500);
        assert_eq!(time.told_ms(), Some(clock_ms + 15_000), "the process stood still, and found an old message");
        for _ in 0..TOLD_MAX {
            time.be_told(clock_ms);
        }
        assert_eq!(time.told_ms(), Some(clock_ms), "the clocks were really set back");
        tokio::time::advance(HEARD_AGE_MAX + Duration::from_secs(1)).await;
        assert_eq!(time.told_ms(), None);
    }

    #[tokio::test]
    async fn who_comes_late_knows_the_written_time_by_a_step() {
        let time = ClusterTime::begin();
        let clock_ms = runtime::clock_ms();
        time.hear(written(clock_ms - STEP_MS / 2, clock_ms, None));
        assert!((0..1000).contains(&(time.now_ms() - clock_ms)), "the clock may be right");
        time.hear(written(clock_ms - 10 * STEP_MS, clock_ms, None));
        let off_ms = clock_ms - time.now_ms();
        assert!((8 * STEP_MS..9 * STEP_MS + 1000).contains(&off_ms), "{off_ms}");
    }
}
