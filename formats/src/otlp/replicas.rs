//! Detects two processes that write one series, as replicas of a service without `service.instance.id` do.
//!
//! Their counters alternate in the series, so `rate` sees a reset at every other sample, although nothing is rejected. A cumulative point
//! carries the start time of its process, which only increases across restarts. If it decreases while time advances, an older process is
//! still writing alongside a newer one. Where start times are missing or equal, the sign is that a resource returns after others.
//!
//! Each node tracks only what it receives, so replicas that always reach different nodes are not detected.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::{Arc, Mutex, PoisonError};

/// Limit on tracked series, 49 bytes each. At the limit all are forgotten; two requests suffice to detect replicas again.
const SERIES_MAX: usize = 100_000;

/// The time over which a cumulative point has counted, in nanoseconds since 1970.
#[derive(Clone, Copy, Debug, Default)]
pub struct Period {
    /// 0: unknown.
    pub start_ns: u64,
    pub end_ns: u64,
}

/// The recent writers of each series, by its hash. One per node.
#[derive(Debug, Default)]
pub struct StartTimes {
    all: Arc<Mutex<HashMap<u64, Writers>>>,
    /// See [`StartTimes::with_labels`].
    labels_hash: u64,
}

#[derive(Debug)]
struct Writers {
    /// The period and the hash of the resource of the last point.
    period: Period,
    resource: u64,
    /// An earlier resource; seeing it again shows a cycle. It is replaced at doubling intervals (Brent's cycle detection).
    earlier: u64,
    changes: u8,
}

impl StartTimes {
    /// The same table, for series that get these labels after they are decoded. Otherwise a warning would tell a tenant of another's series.
    pub fn with_labels(&self, labels: &[(String, String)]) -> StartTimes {
        // The table's hasher has a secret key, so a sender cannot choose a series that collides with another tenant's.
        let hasher = self.all.lock().unwrap_or_else(PoisonError::into_inner).hasher().clone();
        StartTimes { all: Arc::clone(&self.all), labels_hash: hasher.hash_one(labels) }
    }

    /// Records a point, and returns whether another process wrote the previous one.
    pub(super) fn shows_replicas(&self, series: u64, resource: u64, period: Period) -> bool {
        let mut all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() >= SERIES_MAX {
            all.clear();
        }
        let writers = all.entry(series ^ self.labels_hash).or_insert(Writers { period, resource, earlier: resource, changes: 0 });
        let (last, last_resource) = (std::mem::replace(&mut writers.period, period), std::mem::replace(&mut writers.resource, resource));
        let has_returned = resource != last_resource && resource == writers.earlier;
        if resource != last_resource {
            writers.changes = writers.changes.wrapping_add(1);
            if writers.changes.is_power_of_two() {
                writers.earlier = last_resource;
            }
        }
        let is_other_process = if [0, last.start_ns].contains(&period.start_ns) { has_returned } else { period.start_ns < last.start_ns };
        is_other_process && period.end_ns > last.end_ns
    }
}
