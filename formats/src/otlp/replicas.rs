//! Notices two processes that write one series, as replicas of a service without `service.instance.id` do.
//!
//! Their counters alternate in the series, so `rate` sees a reset at every other sample, though nothing is refused. A cumulative point
//! says when its process began to count. After a restart that start time only grows. When it goes back while time goes on, an older
//! process still writes beside a younger one.
//!
//! Each node remembers only what it was sent: replicas that always reach different nodes are not noticed.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

/// Series that are remembered, 25 bytes each. Then all are forgotten; two requests suffice to notice replicas again.
const SERIES_MAX: usize = 100_000;

/// The time over which a cumulative point has counted, in nanoseconds since 1970.
#[derive(Clone, Copy, Debug, Default)]
pub struct Period {
    /// 0: unknown.
    pub start_ns: u64,
    pub end_ns: u64,
}

/// The period of the last point of each series, by the hash of its labels. One a node.
#[derive(Debug, Default)]
pub struct StartTimes(Mutex<HashMap<u64, Period>>);

impl StartTimes {
    /// Remembers a point, and answers whether another process wrote the one before it.
    pub(super) fn shows_replicas(&self, series: u64, period: Period) -> bool {
        if period.start_ns == 0 {
            return false;
        }
        let mut periods = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if periods.len() >= SERIES_MAX {
            periods.clear();
        }
        periods.insert(series, period).is_some_and(|last| period.start_ns < last.start_ns && period.end_ns > last.end_ns)
    }
}
