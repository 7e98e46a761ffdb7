//! Chooses where a request is parsed: small ones inline, large ones on a blocking thread, so that they do not delay others.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Requests up to this size, uncompressed, are parsed inline: switching threads would cost more.
const INLINE_BYTES: usize = 64 * 1024;

/// A small request that takes longer than this is no honest one, or the machine is overloaded.
const INLINE_TIME_MAX: Duration = Duration::from_millis(20);
/// After such a request none is parsed inline for this many times as long as it took.
const PAUSE_FACTOR: u32 = 100;

/// Where a request is parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Stage {
    /// On the current thread.
    Here,
    /// On a blocking thread, at most one per core at a time.
    Aside,
}

impl Stage {
    /// Chooses by the uncompressed size: a few hundred bytes can expand to megabytes.
    pub fn of(claimed_bytes: Option<usize>) -> Stage {
        match claimed_bytes {
            Some(bytes) if bytes <= INLINE_BYTES => Stage::Here,
            _ => Stage::Aside,
        }
    }
}

/// Limits the share of their time that async workers spend on small requests that are slow to parse: the size of a body bounds its work
/// only loosely, because what it says once may be repeated for every point.
#[derive(Default)]
pub struct InlineParsing {
    paused_until: Mutex<Option<Instant>>,
}

impl InlineParsing {
    pub fn is_paused(&self, now: Instant) -> bool {
        self.paused_until.lock().is_some_and(|until| now < until)
    }

    /// Records that a small request was parsed from `begun` to `ended`, inline or not.
    pub fn record(&self, begun: Instant, ended: Instant) {
        let took = ended - begun;
        if took > INLINE_TIME_MAX {
            let mut until = self.paused_until.lock();
            *until = (*until).max(Some(ended + took * PAUSE_FACTOR));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_small_request_pauses_inline_parsing_for_a_while() {
        let (inline, begun) = (InlineParsing::default(), Instant::now());
        let at = |ms| begun + Duration::from_millis(ms);
        inline.record(begun, at(1));
        assert!(!inline.is_paused(at(1)));
        inline.record(begun, at(300));
        inline.record(at(300), at(330));
        assert!(inline.is_paused(at(30_000)) && !inline.is_paused(at(31_000)));
    }

    #[test]
    fn what_is_large_once_uncompressed_is_parsed_aside() {
        assert_eq!(Stage::of(Some(INLINE_BYTES)), Stage::Here);
        assert_eq!(Stage::of(Some(INLINE_BYTES + 1)), Stage::Aside);
        assert_eq!(Stage::of(None), Stage::Aside, "unknown before it is uncompressed");
    }
}
