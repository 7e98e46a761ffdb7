//! The timestamps that a write may contain: none older than the retention, and none too far in the future.

use std::time::Duration;

use crate::clock;
use crate::config::IngestSettings;
use crate::system::memory_limiter;

/// Each day with samples has a column family, which takes up to 90 KB that nothing can free. Writes reach back one day for this much of
/// `memory_limit`, so that they cannot fill it with those.
const MEMORY_FOR_A_DAY: usize = 512 << 10;

fn age_max_ms() -> i64 {
    ((memory_limiter::limit() / MEMORY_FOR_A_DAY) as i64).saturating_mul(86_400_000)
}

/// The inclusive range of timestamps that a request may contain.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub oldest_ms: i64,
    pub newest_ms: i64,
}

impl Bounds {
    /// The timestamps that are accepted now. `retention` is `storage.retention`.
    pub fn now(retention: Duration, settings: &IngestSettings) -> Bounds {
        let ms = |duration: Duration| i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
        Bounds {
            oldest_ms: clock::earliest_now_ms().saturating_sub(ms(retention).min(age_max_ms())),
            newest_ms: clock::latest_now_ms().saturating_add(ms(settings.future_limit)),
        }
    }

    /// Why a sample before `oldest_ms` is rejected.
    pub fn too_old_reason(&self) -> &'static str {
        match self.newest_ms.saturating_sub(self.oldest_ms) > age_max_ms() {
            true => "out of bounds: the timestamp is older than 2048 days for each GiB of memory_limit; raise that for such a backfill",
            false => "out of bounds: the timestamp is older than retention (storage.retention)",
        }
    }

    #[inline]
    pub fn contain(&self, timestamp_ms: i64) -> bool {
        (self.oldest_ms..=self.newest_ms).contains(&timestamp_ms)
    }
}
