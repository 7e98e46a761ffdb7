//! The timestamps that a write may contain: none older than the retention, and none too far in the future.

use std::time::Duration;

use crate::clock;
use crate::config::IngestSettings;
use crate::system::memory_limiter;

/// Each day with samples has a column family, which takes up to 90 KB that nothing can free. Writes reach back one day for this much of
/// `memory_limit`, so that they cannot fill it with those.
const MEMORY_FOR_A_DAY: usize = 512 << 10;

/// The index has a set of series for each day, which grows when known series get samples in further days. So a node whose series have
/// used up their memory takes no backfill beyond the default retention.
const AGE_MAX_WHILE_FULL: Duration = Duration::from_hours(15 * 24);

const BEYOND_RETENTION: &str = "out of bounds: the timestamp is older than retention (storage.retention)";
const BEYOND_MEMORY: &str =
    "out of bounds: the timestamp is older than 2048 days for each GiB of memory_limit; raise that for such a backfill";
const BEYOND_SERIES_MEMORY: &str =
    "out of bounds: the timestamp is older than 15 days, and ingest.series_bytes_max is reached; raise that for such a backfill";

fn ms(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

/// The inclusive range of timestamps that a request may contain.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub oldest_ms: i64,
    pub newest_ms: i64,
    /// Why a sample before `oldest_ms` is rejected.
    pub too_old_reason: &'static str,
}

impl Bounds {
    /// The timestamps that are accepted now. `retention` is `storage.retention`.
    pub fn now(retention: Duration, settings: &IngestSettings) -> Bounds {
        let newest_ms = clock::latest_now_ms().saturating_add(ms(settings.future_limit));
        let days_max =
            Duration::from_hours(24).saturating_mul(u32::try_from(memory_limiter::limit() / MEMORY_FOR_A_DAY).unwrap_or(u32::MAX));
        let unbounded = Bounds { oldest_ms: i64::MIN, newest_ms, too_old_reason: BEYOND_RETENTION };
        match retention <= days_max {
            true => unbounded.within(retention, BEYOND_RETENTION),
            false => unbounded.within(days_max, BEYOND_MEMORY),
        }
    }

    /// The same for a node that has reached `ingest.series_bytes_max`.
    pub fn while_full(retention: Duration, settings: &IngestSettings) -> Bounds {
        let bounds = Bounds::now(retention, settings);
        if retention <= AGE_MAX_WHILE_FULL { bounds } else { bounds.within(AGE_MAX_WHILE_FULL, BEYOND_SERIES_MEMORY) }
    }

    fn within(self, age_max: Duration, too_old_reason: &'static str) -> Bounds {
        Bounds { oldest_ms: clock::earliest_now_ms().saturating_sub(ms(age_max)), too_old_reason, ..self }
    }

    #[inline]
    pub fn contain(&self, timestamp_ms: i64) -> bool {
        (self.oldest_ms..=self.newest_ms).contains(&timestamp_ms)
    }
}
