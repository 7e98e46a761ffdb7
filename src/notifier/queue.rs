//! A queue of alerts that is bounded in number and bytes. When it is full, the rule that fills most of it loses the oldest alerts of its
//! largest target.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, VecDeque};

use alerting::manager::alert::PostedAlert;
use alerting::manager::labels::pairs_bytes;
use alerting::rules::target_of;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Alerts that wait for one Alertmanager.
pub const QUEUE_MAX: usize = 10_000;
/// An alert counts as at least this many bytes, so one limit covers both number and size: 40 MiB.
const ALERT_BYTES_MIN: usize = 4 << 10;
const BYTES_MAX: usize = QUEUE_MAX * ALERT_BYTES_MIN;

/// A queued alert with its accounted size.
#[derive(Clone)]
pub struct Queued<T> {
    pub alert: T,
    /// A hash of its `alertname`.
    rule: u64,
    /// A hash of that and of its target.
    target: u64,
    bytes: usize,
}

impl<T> Queued<T> {
    pub fn new(posted: &PostedAlert, alert: T) -> Self {
        let bytes = pairs_bytes(posted.labels.iter().chain(posted.annotations.iter())) + posted.generator_url.len();
        let (rule, (job, instance)) = (xxh3_64(posted.labels.get("alertname").as_bytes()), target_of(|name| posted.labels.get(name)));
        let target = [job, instance].iter().fold(rule, |hash, text| xxh3_64_with_seed(text.as_bytes(), hash));
        Queued { alert, rule, target, bytes: bytes.max(ALERT_BYTES_MIN) }
    }
}

/// The oldest alert comes first.
pub struct Queue<T> {
    alerts: VecDeque<Queued<T>>,
    bytes: usize,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Queue { alerts: VecDeque::new(), bytes: 0 }
    }
}

impl<T> Queue<T> {
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Queued<T>> {
        self.alerts.iter()
    }

    /// Appends alerts. Returns how many were dropped.
    pub fn push(&mut self, alerts: impl IntoIterator<Item = Queued<T>>) -> usize {
        for queued in alerts {
            self.bytes += queued.bytes;
            self.alerts.push_back(queued);
        }
        self.trim()
    }

    /// Puts alerts back at the front. Returns how many were dropped.
    pub fn put_back(&mut self, alerts: Vec<Queued<T>>) -> usize {
        for queued in alerts.into_iter().rev() {
            self.bytes += queued.bytes;
            self.alerts.push_front(queued);
        }
        self.trim()
    }

    /// Removes alerts from the front while `is_wanted` returns true.
    pub fn take_while(&mut self, mut is_wanted: impl FnMut(&T) -> bool) -> Vec<Queued<T>> {
        let count = self.alerts.iter().take_while(|queued| is_wanted(&queued.alert)).count();
        let taken: Vec<_> = self.alerts.drain(..count).collect();
        self.bytes -= taken.iter().map(|queued| queued.bytes).sum::<usize>();
        taken
    }

    fn trim(&mut self) -> usize {
        if self.bytes <= BYTES_MAX {
            return 0;
        }
        let mut by_rule: HashMap<u64, (usize, VecDeque<usize>)> = HashMap::new();
        let (mut by_target, mut order) = (HashMap::<u64, usize>::new(), Vec::from_iter(self.alerts.iter().enumerate()));
        self.alerts.iter().for_each(|queued| *by_target.entry(queued.target).or_default() += queued.bytes);
        order.sort_by_cached_key(|(_, queued)| Reverse(by_target[&queued.target]));
        for (position, queued) in order {
            let (bytes, positions) = by_rule.entry(queued.rule).or_default();
            *bytes += queued.bytes;
            positions.push_back(position);
        }
        let (mut largest, mut kept) = (by_rule.into_values().collect::<BinaryHeap<_>>(), vec![true; self.alerts.len()]);
        while self.bytes > BYTES_MAX
            && let Some((bytes, mut positions)) = largest.pop()
            && let Some(oldest) = positions.pop_front()
        {
            kept[oldest] = false;
            self.bytes -= self.alerts[oldest].bytes;
            largest.push((bytes - self.alerts[oldest].bytes, positions));
        }
        let (before, mut kept) = (self.alerts.len(), kept.into_iter());
        self.alerts.retain(|_| kept.next().unwrap_or(true));
        before - self.alerts.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alerts(name: &str, text_bytes: usize, numbers: std::ops::Range<usize>) -> Vec<Queued<usize>> {
        let (labels, annotations) = ([("alertname".into(), name.into())].into(), [("text".into(), "x".repeat(text_bytes))].into());
        let queued = Queued::new(&PostedAlert { labels, annotations, ..PostedAlert::default() }, 0);
        numbers.map(|alert| Queued { alert, ..queued }).collect()
    }

    fn first(queue: &Queue<usize>) -> Vec<usize> {
        queue.iter().take(3).map(|queued| queued.alert).collect()
    }

    #[test]
    fn the_oldest_alerts_give_way_and_the_order_stays() {
        let mut queue = Queue::default();
        assert_eq!(queue.push(alerts("A", 0, 0..QUEUE_MAX + 5)), 5);
        let batch = queue.take_while(|number| *number < 8);
        assert_eq!(queue.push(alerts("A", 0, 0..1)), 0);
        assert_eq!(queue.put_back(batch), 1);
        assert_eq!((first(&queue), queue.iter().len()), (vec![6, 7, 8], QUEUE_MAX));
    }

    #[test]
    fn a_target_with_many_alerts_pushes_out_no_other_of_its_rule() {
        let (mut queue, labels) = (Queue::default(), [("alertname".into(), "A".into()), ("instance".into(), "other".into())].into());
        queue.push([Queued::new(&PostedAlert { labels, ..PostedAlert::default() }, 7)]);
        assert_eq!(queue.push(alerts("A", 0, 0..QUEUE_MAX)), 1);
        assert_eq!(first(&queue), [7, 1, 2]);
    }

    #[test]
    fn a_rule_with_large_alerts_fills_it_by_bytes_and_pushes_out_no_other() {
        let mut queue = Queue::default();
        queue.push(alerts("Small", 0, 0..2));
        assert_eq!(queue.push(alerts("Large", 1 << 20, 100..200)), 61);
        assert_eq!(first(&queue), [0, 1, 161]);
    }
}
