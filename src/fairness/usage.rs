//! The bytes that one holder has, and how heavy that makes it beside other holders.
//!
//! A holder can be one of the *parts* of a larger one: a namespace of a Kubernetes cluster. Thousands of small parts must not pass for
//! light, and a light part must not be refused for a heavy one. So a part's [`Usage::weight`] is what all parts would hold if none had
//! more than it has (the water level of max-min fairness): the heaviest part weighs as much as the whole.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use crate::system::mutex::Mutex;

/// A histogram: the number of parts and their bytes, by the binary logarithm of their size.
type Parts = Mutex<BTreeMap<u32, (usize, usize)>>;

/// A counter of bytes.
#[derive(Debug, Default)]
pub struct Usage {
    bytes: AtomicUsize,
    /// If it is a part: all parts of its whole, with itself.
    siblings: Option<Arc<Parts>>,
    parts: OnceLock<Arc<Parts>>,
}

impl Usage {
    /// One more part of this holder. Its bytes count in the weight of the other parts, not in [`Self::bytes`] of this one.
    pub fn part(&self) -> Usage {
        Usage { siblings: Some(Arc::clone(self.parts.get_or_init(Arc::default))), ..Usage::default() }
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub fn add(&self, bytes: usize) {
        self.change(|own| own.fetch_add(bytes, Ordering::Relaxed));
    }

    /// `bytes` must have been added before.
    pub fn subtract(&self, bytes: usize) {
        self.change(|own| own.fetch_sub(bytes, Ordering::Relaxed));
    }

    /// `apply` returns the previous value.
    fn change(&self, apply: impl FnOnce(&AtomicUsize) -> usize) {
        let mut siblings = self.siblings.as_ref().map(|siblings| siblings.lock());
        let before = apply(&self.bytes);
        let Some(buckets) = &mut siblings else { return };
        if let Some(bucket) = before.checked_ilog2() {
            buckets.entry(bucket).and_modify(|(count, sum)| (*count, *sum) = (*count - 1, *sum - before));
        }
        if let Some(bucket) = self.bytes().checked_ilog2() {
            let (count, sum) = buckets.entry(bucket).or_default();
            (*count, *sum) = (*count + 1, *sum + self.bytes());
        }
    }

    /// In bytes, with `more` of them. Parts within a factor of two of this one may count for a little too much.
    pub fn weight(&self, more: usize) -> usize {
        let level = self.bytes().saturating_add(more);
        self.siblings_up_to(level).map_or(level, |bytes| bytes.saturating_add(more))
    }

    /// The bytes of all parts of its whole. `None` if it is not a part.
    pub fn bytes_of_whole(&self) -> Option<usize> {
        self.siblings_up_to(usize::MAX)
    }

    fn siblings_up_to(&self, level: usize) -> Option<usize> {
        Some(self.siblings.as_ref()?.lock().values().map(|(count, sum)| count.saturating_mul(level).min(*sum)).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_weighs_what_all_would_hold_if_none_had_more() {
        let whole = Usage::default();
        let parts = [1, 100, 100, 100, 10_000].map(|bytes| (whole.part(), bytes));
        parts.iter().for_each(|(part, bytes)| part.add(*bytes));
        assert_eq!(parts.each_ref().map(|(part, _)| part.weight(0)), [5, 401, 401, 401, 10_301]);
        assert_eq!((whole.part().weight(10), whole.weight(10)), (51, 10));
        parts.iter().for_each(|(part, bytes)| part.subtract(bytes - 1));
        assert_eq!((parts[4].0.bytes_of_whole(), whole.bytes_of_whole()), (Some(5), None));
    }
}
