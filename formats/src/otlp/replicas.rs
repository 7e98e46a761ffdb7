//! Detects two processes that write one series, as replicas of a service without `service.instance.id` do.
//!
//! Their counters alternate in the series, so `rate` sees a reset at every other sample, although nothing is rejected. A cumulative point
//! carries the start time of its process, which only increases across restarts. If it decreases while time advances, an older process is
//! still writing alongside a newer one.
//!
//! Each node tracks only what it receives, so replicas that always reach different nodes are not detected.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

/// Limit on tracked series, 25 bytes each. At the limit all are forgotten; two requests suffice to detect replicas again.
const SERIES_MAX: usize = 100_000;

/// The time over which a cumulative point has counted, in nanoseconds since 1970.
#[derive(Clone, Copy, Debug, Default)]
pub struct Period {
    /// 0: unknown.
    pub start_ns: u64,
    pub end_ns: u64,
}

/// The period of the last point of each series, by the hash of its labels. One per node.
#[derive(Debug, Default)]
pub struct StartTimes(Mutex<HashMap<u64, Period>>);

impl StartTimes {
    /// Records a point, and returns whether another process wrote the previous one.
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
