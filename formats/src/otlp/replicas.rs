//! Detects two processes that write one series, as replicas of a service without `service.instance.id` do.
//!
//! Their counters alternate in the series, so `rate` sees a reset at every other sample, although nothing is rejected. A cumulative point
//! carries the start time of its process, which only increases across restarts. If it decreases while time advances, an older process is
//! still writing alongside a newer one. Gauges have no start time; for them it is the sign that a resource returns after another one.
//!
//! Each node tracks only what it receives, so replicas that always reach different nodes are not detected.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

/// Limit on tracked series, 41 bytes each. At the limit all are forgotten; two requests suffice to detect replicas again.
const SERIES_MAX: usize = 100_000;

/// The time over which a cumulative point has counted, in nanoseconds since 1970.
#[derive(Clone, Copy, Debug, Default)]
pub struct Period {
    /// 0: unknown.
    pub start_ns: u64,
    pub end_ns: u64,
}

/// By the hash of a series: the period of its last point, and the hashes of its last two resources, the newer first. One per node.
#[derive(Debug, Default)]
pub struct StartTimes(Mutex<HashMap<u64, (Period, [u64; 2])>>);

impl StartTimes {
    /// Records a point, and returns whether another process wrote the previous one.
    pub(super) fn shows_replicas(&self, series: u64, resource: u64, period: Period) -> bool {
        let mut periods = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if periods.len() >= SERIES_MAX {
            periods.clear();
        }
        let (last, resources) = periods.entry(series).or_insert((period, [resource; 2]));
        let (last, [newer, older]) = (std::mem::replace(last, period), *resources);
        if resource != newer {
            *resources = [resource, newer];
        }
        let is_older_process = if period.start_ns == 0 { resource != newer && resource == older } else { period.start_ns < last.start_ns };
        is_older_process && period.end_ns > last.end_ns
    }
}
