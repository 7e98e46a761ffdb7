//! Stops regular expressions that run for too long: they come from clients, and one can take minutes over the values of a label.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// A match that may be slow begins only if this much time is left. The deadlines under a lock and on an HTTP thread are shorter, so no slow
/// match runs there.
pub(super) const SLOW_MATCH_TIME: Duration = Duration::from_millis(50);
/// A match does not begin if it may end this much after the deadline. The margin is there because its time is a worst case.
const OVERRUN_MAX: Duration = Duration::from_secs(1);

/// A deadline for running regular expressions. After it matchers accept nothing, so their selection must be discarded.
#[derive(Debug)]
pub struct RegexDeadline {
    at: Instant,
    /// Makes the deadline pass at once.
    is_canceled: Option<Arc<AtomicBool>>,
    /// Called between the matches that run without a lock.
    pub(super) checkpoint: fn(Instant),
    is_missed: AtomicBool,
}

impl RegexDeadline {
    pub fn new(at: Instant, is_canceled: Option<Arc<AtomicBool>>, checkpoint: fn(Instant)) -> Arc<RegexDeadline> {
        Arc::new(RegexDeadline { at, is_canceled, checkpoint, is_missed: AtomicBool::new(false) })
    }

    /// Whether a value was skipped because of the deadline.
    pub fn is_missed(&self) -> bool {
        self.is_missed.load(Ordering::Relaxed)
    }

    /// Fails if a slow match must stop. None runs under a lock, so it may sleep.
    pub(super) fn check(&self) -> Result<(), ()> {
        (self.checkpoint)(Instant::now());
        if self.is_too_late_for(Duration::ZERO) { Err(()) } else { Ok(()) }
    }

    /// Whether it is too late to begin a match that may take this long.
    pub(super) fn is_too_late_for(&self, time: Duration) -> bool {
        let is_canceled = self.is_canceled.as_ref().is_some_and(|flag| flag.load(Ordering::Relaxed));
        let needed = time.min(SLOW_MATCH_TIME).max(time.saturating_sub(OVERRUN_MAX));
        if !self.is_missed() && (is_canceled || Instant::now() + needed >= self.at) {
            self.is_missed.store(true, Ordering::Relaxed);
        }
        self.is_missed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_match_that_may_end_long_after_the_deadline_does_not_begin() {
        let hour = Duration::from_secs(3600);
        let is_refused = |time| RegexDeadline::new(Instant::now() + hour, None, |_| ()).is_too_late_for(time);
        assert_eq!([hour / 2, 2 * hour].map(is_refused), [false, true]);
    }
}
