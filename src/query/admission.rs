//! Admission control for reads: before a read is parsed, it gets a slot and a deadline.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::fairness::{Client, FairSemaphore, Permit};
use crate::query::failure::QueryFailure;

/// Queue length per slot.
const WAITING_FACTOR: usize = 500;

/// Limits the number of concurrent reads and their duration. Slots are shared fairly among clients; see [`FairSemaphore`].
pub struct Admission {
    places: Arc<FairSemaphore<Client>>,
    timeout: Duration,
    /// The queue's name for error messages: `queries (query.concurrency)`.
    name: &'static str,
}

/// An admitted read. Its slot is released when the last clone is dropped, so every task that works for the read keeps one.
#[derive(Clone)]
pub struct Admitted {
    place: Arc<Permit<Client>>,
    began: Instant,
    pub waited: Duration,
    timeout: Duration,
}

impl Admission {
    pub fn new(name: &'static str, concurrency: usize, timeout: Duration) -> Admission {
        Admission { places: FairSemaphore::new(concurrency, concurrency * WAITING_FACTOR), timeout, name }
    }

    /// Slots for short attempts at reads that are queued in an [`Admission`] of this `concurrency`. A client's newest read goes first.
    pub fn for_attempts(name: &'static str, concurrency: usize, timeout: Duration) -> Admission {
        Admission { places: FairSemaphore::newest_first(concurrency.div_ceil(4), concurrency * WAITING_FACTOR), timeout, name }
    }

    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Waits for a slot, up to the read's timeout. Fails at once if the client's share of the queue is full.
    pub async fn enter(&self, client: &Client) -> Result<Admitted, QueryFailure> {
        let began = Instant::now();
        match tokio::time::timeout(self.timeout, self.places.acquire(client.clone())).await {
            Ok(Ok(place)) => Ok(Admitted { place: Arc::new(place), began, waited: began.elapsed(), timeout: self.timeout }),
            Ok(Err(_)) => Err(QueryFailure::Unavailable(format!("too many {} are waiting; try again", self.name))),
            Err(_) => Err(QueryFailure::Timeout("query timed out in query queue".to_string())),
        }
    }
}

impl Admitted {
    /// See [`Permit::queue_id`].
    pub fn queue_id(&self) -> u64 {
        self.place.queue_id()
    }

    /// The deadline of the read.
    pub fn deadline(&self) -> Instant {
        self.began + self.timeout
    }

    /// The deadline, shortened to the client's timeout if that is lower.
    pub fn deadline_within(&self, asked: Option<Duration>) -> Instant {
        self.began + asked.map_or(self.timeout, |asked| asked.min(self.timeout))
    }
}

/// Sets the cancel flag if dropped before [`Cancel::done`]. A handler's future is dropped when its client disconnects.
pub struct Cancel {
    flag: Arc<AtomicBool>,
    is_done: bool,
}

impl Cancel {
    pub fn new() -> Cancel {
        Cancel { flag: Arc::new(AtomicBool::new(false)), is_done: false }
    }

    pub fn flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.flag)
    }

    pub fn done(mut self) {
        self.is_done = true;
    }
}

impl Drop for Cancel {
    fn drop(&mut self) {
        if !self.is_done {
            self.flag.store(true, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn aplace_is_free_when_all_who_work_for_the_read_are_done() {
        let admission = Admission::new("queries", 1, Duration::from_millis(50));
        let first = admission.enter(&Client::Node).await.expect("free");
        let worker = first.clone();
        drop(first);
        let second = admission.enter(&Client::Node).await.err();
        assert_eq!(second, Some(QueryFailure::Timeout("query timed out in query queue".to_string())));
        drop(worker);
        let third = admission.enter(&Client::Node).await.expect("free again");
        assert!(third.deadline_within(Some(Duration::ZERO)) < third.deadline());
        assert_eq!(third.deadline_within(Some(Duration::MAX)), third.deadline());
    }

    #[test]
    fn dropping_a_query_half_way_cancels_it() {
        let cancel = Cancel::new();
        let flag = cancel.flag();
        drop(cancel);
        assert!(flag.load(Ordering::Relaxed));
        let cancel = Cancel::new();
        let flag = cancel.flag();
        cancel.done();
        assert!(!flag.load(Ordering::Relaxed));
    }
}
