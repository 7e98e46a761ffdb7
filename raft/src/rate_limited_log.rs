//! Rate-limits log messages that would repeat many times a second, such as those about an untrusted peer.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The minimum time between two messages.
const INTERVAL: Duration = Duration::from_secs(10);

/// Says when a message may be logged again.
#[derive(Default)]
pub struct RateLimitedLog {
    last: Mutex<Option<Instant>>,
}

impl RateLimitedLog {
    /// Whether the message may be logged now. After true it returns false for ten seconds.
    pub fn is_due(&self) -> bool {
        let mut last = self.last.lock();
        let is_due = last.is_none_or(|last| last.elapsed() >= INTERVAL);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}
