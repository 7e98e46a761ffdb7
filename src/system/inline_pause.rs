//! Bounds the time that async workers lose to work that was expected to be quick and was not.
//!
//! Small writes, scrapes and queries run inline, because switching threads costs more than they do. But neither a request's size nor its
//! last run bounds its cost. So after a slow one, all work of its kind goes to blocking threads for a while (a *pause*).

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// By default, inline work that takes longer than this starts a pause.
const INLINE_TIME_MAX: Duration = Duration::from_millis(20);
/// A pause lasts this many times as long as the work that started it.
const PAUSE_FACTOR: u32 = 100;

pub struct InlinePause {
    time_max: Duration,
    until: Mutex<Option<Instant>>,
}

impl Default for InlinePause {
    fn default() -> InlinePause {
        InlinePause::after(INLINE_TIME_MAX)
    }
}

impl InlinePause {
    /// Pauses after work that takes longer than `time_max`.
    pub fn after(time_max: Duration) -> InlinePause {
        InlinePause { time_max, until: Mutex::new(None) }
    }

    /// Whether nothing may run inline.
    pub fn is_on(&self, now: Instant) -> bool {
        self.until.lock().is_some_and(|until| now < until)
    }

    /// Records work that ran inline from `begun` to `ended`.
    pub fn record(&self, begun: Instant, ended: Instant) {
        let took = ended - begun;
        if took > self.time_max {
            let mut until = self.until.lock();
            *until = (*until).max(Some(ended + took * PAUSE_FACTOR));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_work_begins_a_pause_that_quicker_work_does_not_shorten() {
        let (pause, begun) = (InlinePause::default(), Instant::now());
        let at = |ms| begun + Duration::from_millis(ms);
        pause.record(begun, at(1));
        assert!(!pause.is_on(at(1)));
        pause.record(begun, at(300));
        pause.record(at(300), at(330));
        assert!(pause.is_on(at(30_000)) && !pause.is_on(at(31_000)));
    }
}
