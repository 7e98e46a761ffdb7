//! The time of day. No other file of the server reads the system clock. Durations are measured with `std::time::Instant`, which never
//! jumps.

use std::sync::OnceLock;
use std::time::{SystemTime, UNIX_EPOCH};

/// The cluster's time as this process knows it, in milliseconds since the Unix epoch.
pub trait ClusterClock: Send + Sync {
    /// The present time.
    fn now_ms(&self) -> i64;
    /// A lower bound of the present time: a clock that is ahead is not trusted until the cluster has confirmed it.
    fn earliest_now_ms(&self) -> i64;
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
