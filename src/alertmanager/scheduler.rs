//! Shares the time of the state thread among kinds of callers, and within each kind among senders, by start-time fair queueing (Goyal et al.,
//! 1996). After a job that took a second, each of the others may use a second, however many jobs that is.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The kinds of callers. Of those that have used the same time, the first goes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Queue {
    Flushes,
    Commits,
    Outcomes,
    Rules,
    Clients,
    /// New silences are matched against all alerts, so they must not delay clients' alerts.
    Silences,
    Readers,
}

/// The jobs that wait. Those of one sender in one queue keep their order.
pub struct Scheduler<J>(Flows<Queue, Flows<String, VecDeque<J>>>);

impl<J> Default for Scheduler<J> {
    fn default() -> Self {
        Scheduler(Flows::default())
    }
}

impl<J> Scheduler<J> {
    pub fn push(&mut self, queue: Queue, sender: String, job: J) {
        self.0.arrive(queue).arrive(sender).push_back(job);
    }

    /// Passes the next job to `run`, which returns how long it took. Returns false if no job waits.
    pub fn run_next(&mut self, run: impl FnOnce(J) -> Duration) -> bool {
        self.0.serve(|senders| senders.serve(|jobs| jobs.pop_front().map(run))).is_some()
    }
}

struct Flows<K, V> {
    /// Where the first job of a new flow starts.
    virtual_time: Duration,
    flows: BTreeMap<K, Flow<V>>,
}

#[derive(Default)]
struct Flow<V> {
    /// The virtual time at which its next job may start.
    start: Duration,
    waiting: usize,
    jobs: V,
}

impl<K, V> Default for Flows<K, V> {
    fn default() -> Self {
        Flows { virtual_time: Duration::ZERO, flows: BTreeMap::new() }
    }
}

impl<K: Ord, V: Default> Flows<K, V> {
    /// The caller adds one job to the result.
    fn arrive(&mut self, key: K) -> &mut V {
        let flow = self.flows.entry(key).or_default();
        flow.start = flow.start.max(self.virtual_time);
        flow.waiting += 1;
        &mut flow.jobs
    }

    fn serve(&mut self, run: impl FnOnce(&mut V) -> Option<Duration>) -> Option<Duration> {
        let count = self.flows.len() as u32;
        let flow = self.flows.values_mut().filter(|flow| flow.waiting > 0).min_by_key(|flow| flow.start)?;
        let took = run(&mut flow.jobs)?;
        // It also advances with every job. Otherwise ever new senders would keep it from reaching the others, and never be forgotten.
        self.virtual_time = flow.start.max(self.virtual_time + took / (count + 1));
        flow.start += took;
        flow.waiting -= 1;
        self.flows.retain(|_, flow| flow.waiting > 0 || flow.start > self.virtual_time);
        Some(took)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A job is its duration in milliseconds.
    fn next(scheduler: &mut Scheduler<u64>) -> Option<u64> {
        let mut ran = None;
        scheduler.run_next(|job| Duration::from_millis(*ran.insert(job)));
        ran
    }

    #[test]
    fn many_short_jobs_run_between_two_long_ones() {
        for (queue, sender) in [(Queue::Outcomes, ""), (Queue::Clients, "light")] {
            let mut scheduler = Scheduler::default();
            (0..3).for_each(|_| scheduler.push(Queue::Clients, "heavy".to_owned(), 1000));
            assert_eq!(next(&mut scheduler), Some(1000));
            (0..5000).for_each(|_| scheduler.push(queue, sender.to_owned(), 1));
            let short = std::iter::from_fn(|| next(&mut scheduler)).take_while(|job| *job == 1).count();
            assert!((400..=1001).contains(&short), "{short}");
        }
    }

    #[test]
    fn a_flush_does_not_wait_for_each_sender() {
        let mut scheduler = Scheduler::default();
        (0..50).for_each(|sender| scheduler.push(Queue::Clients, sender.to_string(), 1000));
        next(&mut scheduler);
        scheduler.push(Queue::Flushes, String::new(), 1);
        assert_eq!(next(&mut scheduler), Some(1));
    }

    #[test]
    fn ever_new_senders_starve_nobody_and_are_forgotten() {
        let mut scheduler = Scheduler::default();
        (0..2).for_each(|_| scheduler.push(Queue::Clients, "old".to_owned(), 20));
        let run = |sender: u32| {
            scheduler.push(Queue::Clients, sender.to_string(), 10);
            next(&mut scheduler)
        };
        assert_eq!((0..10_000).map(run).filter(|job| *job == Some(20)).count(), 2);
        assert!(scheduler.0.flows[&Queue::Clients].jobs.flows.len() < 500);
    }
}
