//! This node's estimate of the time that the cluster agrees on.
//!
//! Twice a second the meta leader asks all members for their clocks and sends them the time of the majority. In between, for up to ten
//! minutes, that time advances by this node's monotonic clock. A wall clock that is wrong, jumps or drifts therefore shifts the node's
//! time by at most [`TOLERANCE_MS`] (ARCHITECTURE.md, decision 10). The tolerance is small because rules move between nodes: a new owner
//! whose time is a minute behind would evaluate them in the past and resolve alerts too early.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::meta::agreed_time::{AgreedTime, STEP_MS};
use crate::runtime;

/// A clock within this distance of the cluster's time is used as it is: messages have latency, and synchronised clocks differ too.
const TOLERANCE_MS: i64 = 500;
/// Older readings are ignored: the clock may have been set since.
const HEARD_AGE_MAX: Duration = Duration::from_millis(10 * STEP_MS as u64);
/// How many readings are kept. The highest is used, because a message can be delayed but is never early.
const RECEIVED_MAX: usize = 4;

/// A node that has received no time this long after its start uses its own clock.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The readings of the cluster's time that this node has received since it started.
pub struct ClusterTime {
    begun: Instant,
    heard: Mutex<Heard>,
}

#[derive(Default)]
struct Heard {
    /// The time last committed to the meta group. A node that was down may receive it up to one step late.
    written: Option<Reading>,
    /// The times received from the meta leader, oldest first.
    received: VecDeque<Reading>,
    /// Since when this node has been ready without interruption.
    ready_since: Option<Instant>,
}

/// A time, and the moment at which it was read.
#[derive(Clone, Copy)]
struct Reading {
    clock_ms: i64,
    at: Instant,
}

impl Reading {
    /// The reading advanced to now; `None` when it is too old.
    fn now_ms(self) -> Option<i64> {
        let age = self.at.elapsed();
        (age <= HEARD_AGE_MAX).then(|| self.clock_ms.saturating_add(age.as_millis() as i64))
    }
}

impl ClusterTime {
    /// Starts without any reading.
    pub fn begin() -> Self {
        Self { begun: Instant::now(), heard: Mutex::default() }
    }

    /// Whether this node may serve: it has received the cluster's time, or has waited for it long enough.
    pub fn is_settled(&self) -> bool {
        let heard = self.heard.lock();
        heard.written.is_some() || !heard.received.is_empty() || self.begun.elapsed() > WAIT_MAX
    }

    /// Whether [`ClusterTime::now_ms`] is exact; the committed time alone may be one step old.
    pub fn is_exact(&self) -> bool {
        !self.heard.lock().received.is_empty() || self.begun.elapsed() > WAIT_MAX
    }

    /// Whether writes may rely on [`ClusterTime::now_ms`]: the meta leader has sent the time recently, or this node has been ready for
    /// `WAIT_MAX` without receiving one (for example, a single voter whose learner is down).
    pub fn is_confirmed(&self) -> bool {
        self.leader_time_ms().is_some() || self.heard.lock().ready_since.is_some_and(|since| since.elapsed() > WAIT_MAX)
    }

    /// Records a change of this node's readiness.
    pub fn set_ready(&self, is_ready: bool) {
        self.heard.lock().ready_since = is_ready.then(Instant::now);
    }

    /// Milliseconds since 1970: this node's clock, or the majority's time if this clock is wrong.
    pub fn now_ms(&self) -> i64 {
        let own_ms = runtime::clock_ms();
        let Some((earliest_ms, latest_ms)) = self.bounds_ms() else { return own_ms };
        own_ms.clamp(earliest_ms.saturating_sub(TOLERANCE_MS), latest_ms.saturating_add(TOLERANCE_MS))
    }

    /// A lower bound of the present time, which decides which samples are too old to be read or written. In two cases it is the committed
    /// time, `written`. First, a node that has just started or has no quorum does not know the cluster's time, and its clock may be ahead.
    /// Second, all clocks may have jumped ahead together; then nothing is deleted for a day, so nothing may be hidden or rejected either.
    pub fn earliest_now_ms(&self, written: Option<AgreedTime>) -> i64 {
        let now_ms = self.now_ms();
        match written {
            Some(written) if self.bounds_ms().is_none() => written.expiry_ms().min(now_ms),
            // The leader announces a jump before it is committed.
            Some(written) => written.expiry_ms_at(now_ms),
            None => now_ms,
        }
    }

    /// How far this node's clock is ahead of the majority's, in milliseconds; `None` without a recent reading.
    pub fn clock_ahead_ms(&self) -> Option<i64> {
        let (earliest_ms, latest_ms) = self.bounds_ms()?;
        let own_ms = runtime::clock_ms();
        Some(own_ms - own_ms.clamp(earliest_ms, latest_ms))
    }

    /// The majority's present time according to the meta leader; `None` without a recent message from it.
    pub fn leader_time_ms(&self) -> Option<i64> {
        self.heard.lock().received.iter().filter_map(|reading| reading.now_ms()).max()
    }

    /// Lower and upper bound of the majority's present time.
    fn bounds_ms(&self) -> Option<(i64, i64)> {
        if let Some(leader_time_ms) = self.leader_time_ms() {
            return Some((leader_time_ms, leader_time_ms));
        }
        let written_ms = self.heard.lock().written?.now_ms()?;
        Some((written_ms, written_ms.saturating_add(STEP_MS)))
    }

    /// Records a time that the meta group has just committed.
    pub fn hear(&self, time: AgreedTime) {
        self.heard.lock().written = Some(Reading { clock_ms: time.now_ms, at: Instant::now() });
    }

    /// Records the majority's present time as sent by the meta leader, in milliseconds since 1970.
    pub fn record_leader_time(&self, clock_ms: i64) {
        let mut heard = self.heard.lock();
        heard.received.push_back(Reading { clock_ms, at: Instant::now() });
        if heard.received.len() > RECEIVED_MAX {
            heard.received.pop_front();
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
        time.record_leader_time(clock_ms);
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
            time.record_leader_time(right_ms);
            let off_ms = time.now_ms() - right_ms;
            assert!((-TOLERANCE_MS..=TOLERANCE_MS + 1000).contains(&off_ms), "{off_ms} ms off with a clock {ahead_ms} ms ahead");
            assert!((time.clock_ahead_ms().unwrap() - ahead_ms).abs() < 1000);
        }
        let time = ClusterTime::begin();
        time.record_leader_time(runtime::clock_ms() - 100);
        assert!(time.now_ms() >= runtime::clock_ms() - 1, "a clock that is nearly right is taken as it is");
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_message_turns_no_time_back() {
        let time = ClusterTime::begin();
        let clock_ms = 1_700_000_000_000;
        time.record_leader_time(clock_ms);
        tokio::time::advance(Duration::from_secs(15)).await;
        time.record_leader_time(clock_ms + 500);
        assert_eq!(time.leader_time_ms(), Some(clock_ms + 15_000), "the process stood still, and found an old message");
        for _ in 0..RECEIVED_MAX {
            time.record_leader_time(clock_ms);
        }
        assert_eq!(time.leader_time_ms(), Some(clock_ms), "the clocks were really set back");
        tokio::time::advance(HEARD_AGE_MAX + Duration::from_secs(1)).await;
        assert_eq!(time.leader_time_ms(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_confirms_the_time_only_in_a_cluster_that_works() {
        let time = ClusterTime::begin();
        tokio::time::advance(2 * WAIT_MAX).await;
        assert!(!time.is_confirmed(), "alone since the start");
        time.record_leader_time(1_700_000_000_000);
        assert!(time.is_confirmed());
        tokio::time::advance(2 * HEARD_AGE_MAX).await;
        time.set_ready(true);
        assert!(!time.is_confirmed(), "just back from a long partition");
        tokio::time::advance(2 * WAIT_MAX).await;
        assert!(time.is_confirmed());
        time.set_ready(false);
        assert!(!time.is_confirmed());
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
