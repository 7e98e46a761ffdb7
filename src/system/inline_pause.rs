//! Bounds the time that async workers lose to work that was expected to be quick and was not.
//!
//! Small writes, scrapes and queries run inline, because switching threads costs more than they do. But neither a request's size nor its
//! last run bounds its cost. So after a slow one, its client's work of that kind goes to blocking threads for a while (a *pause*). Under
//! load it may wait long there, so other clients are not affected, until a second client is slow as well: then all of them are paused,
//! because one sender can pose as many clients.

use std::hash::{BuildHasher, Hash, RandomState};
use std::time::{Duration, Instant};

use super::mutex::Mutex;

/// By default, inline work that takes longer than this starts a pause.
const INLINE_TIME_MAX: Duration = Duration::from_millis(20);
/// A pause lasts this many times as long as the work that started it.
const PAUSE_FACTOR: u32 = 100;

pub struct InlinePause {
    time_max: Duration,
    hasher: RandomState,
    ends: Mutex<Ends>,
}

/// When the pauses end.
#[derive(Default)]
struct Ends {
    /// The hash of the client that is paused alone.
    client: u64,
    of_client: Option<Instant>,
    of_all: Option<Instant>,
}

impl Default for InlinePause {
    fn default() -> InlinePause {
        InlinePause::after(INLINE_TIME_MAX)
    }
}

impl InlinePause {
    /// Pauses after work that takes longer than `time_max`.
    pub fn after(time_max: Duration) -> InlinePause {
        InlinePause { time_max, hasher: RandomState::new(), ends: Mutex::default() }
    }

    /// Whether nothing of `client` may run inline.
    pub fn is_on(&self, client: impl Hash, now: Instant) -> bool {
        let ends = self.ends.lock();
        Some(now) < ends.of_all || (Some(now) < ends.of_client && ends.client == self.hasher.hash_one(client))
    }

    /// Records work of `client` that ran inline from `begun` to `ended`.
    pub fn record(&self, client: impl Hash, begun: Instant, ended: Instant) {
        let took = ended - begun;
        if took <= self.time_max {
            return;
        }
        let (client, end) = (self.hasher.hash_one(client), Some(ended + took * PAUSE_FACTOR));
        let mut ends = self.ends.lock();
        if Some(ended) < ends.of_client && ends.client != client {
            ends.of_all = ends.of_all.max(end);
        } else {
            *ends = Ends { client, of_client: ends.of_client.max(end), ..*ends };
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
        pause.record("a", begun, at(1));
        assert!(!pause.is_on("a", at(1)));
        pause.record("a", begun, at(300));
        pause.record("a", at(300), at(330));
        assert!(pause.is_on("a", at(30_000)) && !pause.is_on("a", at(31_000)));
    }

    #[test]
    fn one_slow_client_is_paused_alone_and_a_second_one_pauses_all() {
        let (pause, begun) = (InlinePause::default(), Instant::now());
        let at = |ms| begun + Duration::from_millis(ms);
        let paused = |ms| ["a", "b", "c"].map(|client| pause.is_on(client, at(ms)));
        pause.record("a", begun, at(300));
        assert_eq!(paused(300), [true, false, false]);
        pause.record("b", at(300), at(330));
        assert_eq!([paused(3_000), paused(4_000), paused(31_000)], [[true; 3], [true, false, false], [false; 3]]);
        pause.record("c", at(31_000), at(31_030));
        assert_eq!(paused(31_030), [false, false, true]);
    }
}
