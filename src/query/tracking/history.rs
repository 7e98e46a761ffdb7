//! Recent queries, to find the most expensive ones: `/api/v1/status/top_queries`.
//!
//! The list has a fixed length. Equal query texts are stored once and long ones are truncated, so memory is bounded too: 20 000 different
//! texts of 1 KiB take 20 MiB.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::system::mutex::Mutex;

/// Longer query texts are truncated.
const TEXT_BYTES_MAX: usize = 1024;

/// One query that has ended.
#[derive(Clone, Debug)]
struct FinishedQuery {
    text: Arc<str>,
    range_seconds: u64,
    took: Duration,
    ended: Instant,
}

/// The totals of all runs of one query text over one range length.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryTotals {
    pub text: Arc<str>,
    /// From the first to the last time evaluated.
    pub range_seconds: u64,
    pub count: u32,
    pub total: Duration,
}

impl QueryTotals {
    pub fn average(&self) -> Duration {
        self.total / self.count.max(1)
    }
}

/// The most recently finished queries, up to a fixed number.
pub struct QueryHistory {
    capacity: usize,
    records: Mutex<FinishedQueries>,
}

#[derive(Default)]
struct FinishedQueries {
    list: VecDeque<FinishedQuery>,
    /// Each with the number of its records.
    texts: HashMap<Arc<str>, usize>,
}

impl QueryHistory {
    pub fn new(capacity: usize) -> QueryHistory {
        QueryHistory { capacity, records: Mutex::default() }
    }

    pub fn capacity(&self) -> usize {
        self.capacity
    }

    pub fn add(&self, text: &str, range_seconds: u64, took: Duration) {
        if self.capacity == 0 {
            return;
        }
        let mut records = self.records.lock();
        if records.list.len() >= self.capacity {
            records.drop_oldest();
        }
        let text = records.share(beginning(text));
        records.list.push_back(FinishedQuery { text, range_seconds, took, ended: Instant::now() });
    }

    /// Totals of the queries that finished within `age`, one per text and range length, in no order.
    pub fn since(&self, age: Duration) -> Vec<QueryTotals> {
        let mut sums: HashMap<(Arc<str>, u64), (u32, Duration)> = HashMap::new();
        // A copy, because hashing the texts takes long, and every query needs the lock when it ends.
        let records = self.records.lock().list.clone();
        for record in records.into_iter().rev().take_while(|record| record.ended.elapsed() <= age) {
            let sum = sums.entry((record.text, record.range_seconds)).or_default();
            sum.0 += 1;
            sum.1 += record.took;
        }
        sums.into_iter().map(|((text, range_seconds), (count, total))| QueryTotals { text, range_seconds, count, total }).collect()
    }
}

impl FinishedQueries {
    fn share(&mut self, text: &str) -> Arc<str> {
        let text = self.texts.get_key_value(text).map_or_else(|| text.into(), |(known, _)| Arc::clone(known));
        *self.texts.entry(Arc::clone(&text)).or_default() += 1;
        text
    }

    fn drop_oldest(&mut self) {
        let Some(oldest) = self.list.pop_front() else { return };
        match self.texts.get_mut(&oldest.text) {
            Some(records @ 2..) => *records -= 1,
            _ => drop(self.texts.remove(&oldest.text)),
        }
    }
}

fn beginning(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_of_the_same_query_add_up() {
        let history = QueryHistory::new(10);
        for (text, range, milliseconds) in [("a", 60, 10), ("b", 60, 5), ("a", 60, 30), ("a", 0, 1)] {
            history.add(text, range, Duration::from_millis(milliseconds));
        }
        let mut heavy = history.since(Duration::from_secs(600));
        heavy.sort_by_key(|heavy| std::cmp::Reverse(heavy.total));
        assert_eq!((&*heavy[0].text, heavy[0].range_seconds, heavy[0].count), ("a", 60, 2));
        assert_eq!((heavy[0].total, heavy[0].average()), (Duration::from_millis(40), Duration::from_millis(20)));
        assert_eq!(heavy.len(), 3);
    }

    #[test]
    fn the_oldest_go_first_with_their_texts() {
        let history = QueryHistory::new(2);
        for text in ["a", "b", "b", "b"] {
            history.add(text, 0, Duration::ZERO);
        }
        assert_eq!(history.since(Duration::from_secs(600)).len(), 1);
        assert_eq!(history.records.lock().texts.len(), 1);
        let none = QueryHistory::new(0);
        none.add("a", 0, Duration::ZERO);
        assert!(none.since(Duration::from_secs(600)).is_empty());
    }

    #[test]
    fn long_texts_are_cut_between_characters() {
        let text = "é".repeat(TEXT_BYTES_MAX);
        assert_eq!(beginning(&text).len(), TEXT_BYTES_MAX);
        assert_eq!(beginning(&format!("a{text}")).len(), TEXT_BYTES_MAX - 1);
    }
}
