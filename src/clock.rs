//! The time of day. No other file of the server reads the system clock. Durations are measured with `std::time::Instant`, which never
//! jumps.

use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A clock that was off by no more than this counts as right. After a restart of all nodes, the cluster's first time may itself come
/// from a clock that is a little behind, and samples with slightly wrong timestamps are better than none.
const ERROR_MS_MAX: u64 = 90_000;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// This process's estimate of the cluster's time, in milliseconds since the Unix epoch.
pub trait ClusterClock: Send + Sync {
    /// The present time.
    fn now_ms(&self) -> i64;
    /// A lower bound of the present time: a clock that is ahead is not trusted until the cluster has confirmed it.
    fn earliest_now_ms(&self) -> i64;
    /// False while the time is only the clock of a node that is cut off.
    fn is_confirmed(&self) -> bool;
}

static FOLLOWED: OnceLock<Box<dyn ClusterClock>> = OnceLock::new();

/// Milliseconds since the Unix epoch, the unit of every sample timestamp. From the system clock until [`follow`] is called.
pub fn now_ms() -> i64 {
    FOLLOWED.get().map_or_else(system_ms, |clock| clock.now_ms())
}

/// The time that decides which samples are too old to be read or written.
pub fn earliest_now_ms() -> i64 {
    FOLLOWED.get().map_or_else(system_ms, |clock| clock.earliest_now_ms())
}

/// The time that decides which samples are in the future: the later of [`now_ms`] and the system clock. With one of three nodes down and
/// another one's clock behind, there is no majority to say which of the two is right.
pub fn latest_now_ms() -> i64 {
    now_ms().max(system_ms())
}

/// A clock reading that the cluster has not confirmed. Until then it is not used to store or reject samples (ARCHITECTURE.md, decision 10).
pub struct Unconfirmed {
    time_ms: i64,
    at: Instant,
}

/// How far this node's clock was from the cluster's time.
#[derive(Debug, thiserror::Error)]
#[error("the clock of this node was off by {:+} s while it was cut off from the cluster; synchronise it", .ahead_ms / 1000)]
pub struct WrongClock {
    /// Negative if it was behind.
    pub ahead_ms: i64,
}

impl Unconfirmed {
    /// `None` if the present time is confirmed.
    pub fn now() -> Option<Unconfirmed> {
        (!is_confirmed()).then(|| Unconfirmed { time_ms: now_ms(), at: Instant::now() })
    }

    /// Waits for the cluster's time without a deadline, and fails if it contradicts the reading.
    pub async fn confirm(self) -> Result<(), WrongClock> {
        confirmed().await;
        let ahead_ms = self.time_ms.saturating_add(self.at.elapsed().as_millis() as i64).saturating_sub(now_ms());
        if ahead_ms.unsigned_abs() <= ERROR_MS_MAX { Ok(()) } else { Err(WrongClock { ahead_ms }) }
    }
}

/// Waits, without a deadline, until [`now_ms`] is the cluster's time.
pub async fn confirmed() {
    // Every buffered scrape waits here, so only the first in line polls.
    static LINE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let _first = LINE.lock().await;
    while !is_confirmed() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn is_confirmed() -> bool {
    FOLLOWED.get().is_none_or(|clock| clock.is_confirmed())
}

/// Uses this clock from now on. Only the first call has an effect.
pub fn follow(clock: impl ClusterClock + 'static) {
    let _ = FOLLOWED.set(Box::new(clock));
}

fn system_ms() -> i64 {
    match SystemTime::now().duration_since(UNIX_EPOCH) {
        Ok(after) => i64::try_from(after.as_millis()).unwrap_or(i64::MAX),
        Err(before) => -i64::try_from(before.duration().as_millis()).unwrap_or(i64::MAX),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_clock_is_after_the_year_2020() {
        assert!(super::now_ms() > 1_577_836_800_000);
    }
}
