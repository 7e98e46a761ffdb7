//! One target: where, how and when it is scraped.

use std::time::Duration;

use md5::{Digest, Md5};
use model::labels::LabelSet;

use crate::exposition::HistogramOptions;

/// A target that is scraped.
#[derive(Clone, Debug, PartialEq)]
pub struct Target {
    /// The labels added to its series; no name begins with `__`.
    pub labels: LabelSet,
    /// Its Kubernetes namespace before relabelling. The other discovered labels can be large, and are not kept: see `Targets::indexes`.
    pub namespace: Option<String>,
    pub url: String,
    /// A path to connect to instead of the URL's address.
    pub unix_socket: Option<String>,
    pub interval: Duration,
    pub timeout: Duration,
    pub histograms: HistogramOptions,
    /// Identifies it within its job: of equal ones only one is scraped. The same on every node.
    pub hash: u64,
}

/// How late a scrape may begin and still get the scheduled timestamp: regular intervals compress better.
const TOLERANCE_MIN_MS: i64 = 10;
/// Upper limit on the tick to which the start of a scrape is rounded up; see [`Target::start_ms`].
const TICK_MAX_MS: i64 = 50;

impl Target {
    /// FNV-1a over the hash of all labels that are left after relabelling, and the URL, as Prometheus does.
    pub(super) fn hash_of(labels: &LabelSet, url: &str) -> u64 {
        let text = format!("{:016}{url}", labels.stable_hash());
        text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
    }

    /// Replaces a hash that another target has. Collisions of [`Self::hash_of`] can be constructed, but it must not change: nodes of
    /// different versions must agree on each target's owner.
    pub(super) fn rehash(&mut self) {
        let mut digest = Md5::new_with_prefix(self.hash.to_le_bytes());
        for text in self.labels.iter().flat_map(<[&str; 2]>::from).chain([self.url.as_str()]) {
            digest.update(text);
            digest.update([0xff]);
        }
        self.hash = u128::from_le_bytes(digest.finalize().into()) as u64;
    }

    /// The approximate memory of its labels and addresses.
    pub fn bytes(&self) -> usize {
        self.labels.bytes() + self.url.len() + self.namespace.iter().chain(&self.unix_socket).map(String::len).sum::<usize>()
    }

    /// Whether both ask the same address and write the same series.
    pub fn is_same(&self, other: &Target) -> bool {
        self.url == other.url && self.labels == other.labels
    }

    fn interval_ms(&self) -> i64 {
        i64::try_from(self.interval.as_millis()).unwrap_or(i64::MAX).max(1)
    }

    /// Its offset within each interval, in milliseconds.
    pub fn phase_ms(&self) -> i64 {
        (self.hash % self.interval_ms().unsigned_abs()) as i64
    }

    /// The first scheduled scrape after a time, both in milliseconds since 1970.
    pub fn next_scrape_ms(&self, after_ms: i64) -> i64 {
        let interval = self.interval_ms();
        let since = after_ms.saturating_sub(self.phase_ms()).rem_euclid(interval);
        after_ms.saturating_add(interval - since)
    }

    /// When a scheduled scrape should begin: at the next tick, which is well within the tolerance of [`Self::sample_time_ms`] and the
    /// timeout. With thousands of targets several scrapes then share one wake-up of the threads.
    pub fn start_ms(&self, planned_ms: i64) -> i64 {
        let timeout_ms = i64::try_from(self.timeout.as_millis()).unwrap_or(i64::MAX);
        let tick_ms = (self.interval_ms() / 250).min(timeout_ms / 100).clamp(1, TICK_MAX_MS);
        planned_ms.saturating_add(planned_ms.wrapping_neg().rem_euclid(tick_ms))
    }

    /// The timestamp of the samples: the scheduled time if the scrape began at most 1 % of the interval (or 10 ms) after it, otherwise the
    /// time at which it began.
    pub fn sample_time_ms(&self, planned_ms: i64, began_ms: i64) -> i64 {
        let tolerance = (self.interval_ms() / 100).max(TOLERANCE_MIN_MS);
        if (0..=tolerance).contains(&(began_ms.saturating_sub(planned_ms))) { planned_ms } else { began_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn target(hash: u64, interval: Duration) -> Target {
        let (labels, histograms) = (LabelSet::new(), HistogramOptions::default());
        let (url, unix_socket) = ("http://h/".to_owned(), None);
        Target { namespace: None, labels, url, unix_socket, interval, timeout: interval, histograms, hash }
    }

    #[test]
    fn the_phase_depends_on_the_target_alone() {
        let labels: LabelSet = [("__address__", "h:1"), ("job", "j")].into_iter().collect();
        // The number must never change: nodes of two versions share targets.
        assert_eq!(Target::hash_of(&labels, "http://h:1/metrics"), Target::hash_of(&labels.clone(), "http://h:1/metrics"));
        assert_ne!(Target::hash_of(&labels, "http://h:1/metrics"), Target::hash_of(&labels, "http://h:1/other"));
    }

    #[test]
    fn late_beginnings_have_their_own_time() {
        let target = target(1, Duration::from_secs(15));
        assert_eq!(target.sample_time_ms(1000, 1150), 1000);
        assert_eq!(target.sample_time_ms(1000, 1151), 1151);
        assert_eq!(target.sample_time_ms(1000, 990), 990);
    }

    #[test]
    fn scrapes_begin_together_at_ticks() {
        let target = target(1, Duration::from_secs(15));
        assert_eq!([1000, 1001, 1049, 1050, 1051].map(|planned_ms| target.start_ms(planned_ms)), [1000, 1050, 1050, 1050, 1100]);
    }

    proptest! {
        #[test]
        fn waiting_for_a_tick_keeps_the_timestamp(interval_ms in 1..1_000_000u64, planned_ms in 0..1i64 << 42) {
            let target = target(1, Duration::from_millis(interval_ms));
            prop_assert_eq!(target.sample_time_ms(planned_ms, target.start_ms(planned_ms) + 5), planned_ms);
        }

        #[test]
        fn moments_are_an_interval_apart(hash: u64, seconds in 1..100u64, now in 0..1i64 << 42) {
            let target = target(hash, Duration::from_secs(seconds));
            let next = target.next_scrape_ms(now);
            prop_assert!(next > now && next <= now + 1000 * seconds as i64);
            prop_assert_eq!(next % (1000 * seconds as i64), target.phase_ms());
            prop_assert_eq!(target.next_scrape_ms(next), next + 1000 * seconds as i64);
        }
    }
}
