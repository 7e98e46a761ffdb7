//! The timestamps that a write may contain: none older than the retention, and none too far in the future.

use std::time::Duration;

use crate::clock;
use crate::config::IngestSettings;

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
            oldest_ms: clock::earliest_now_ms().saturating_sub(ms(retention)),
            newest_ms: clock::latest_now_ms().saturating_add(ms(settings.future_limit)),
        }
    }

    #[inline]
    pub fn contain(&self, timestamp_ms: i64) -> bool {
        (self.oldest_ms..=self.newest_ms).contains(&timestamp_ms)
    }
}
