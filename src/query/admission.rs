//! Every read is let in before anything of it is parsed: it gets a place among the running ones, and a time in which it has to end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::fairness::{Client, FairSemaphore, Permit};
use crate::query::failure::QueryFailure;

/// Reads that may wait for a place, for each one that has a place.
const WAITING_FACTOR: usize = 500;

/// Bounds how many reads run at once, and how long each may. Places are shared among clients, see [`FairSemaphore`].
pub struct Admission {
    places: Arc<FairSemaphore<Client>>,
    timeout: Duration,
    /// What waits, for error messages: `queries (query.concurrency)`.
    name: &'static str,
}

/// A read that was let in. Its place is free again when the last copy is dropped, so whoever works for the read keeps one.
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

    /// Places for short attempts at reads that wait in an [`Admission`] of this `concurrency`. A client's newest read goes first.
    pub fn for_attempts(name: &'static str, concurrency: usize, timeout: Duration) -> Admission {
        Admission { places: FairSemaphore::newest_first(concurrency.div_ceil(4), concurrency * WAITING_FACTOR), timeout, name }
    }

    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Waits for a place, as long as the read may take in all. Errs at once when the client's share of the queue is full.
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

    /// When the read has to end.
    pub fn deadline(&self) -> Instant {
        self.began + self.timeout
    }

    /// The same when its sender asks for less time.
    pub fn deadline_within(&self, asked: Option<Duration>) -> Instant {
        self.began + asked.map_or(self.timeout, |asked| asked.min(self.timeout))
    }
}

/// Raises the flag when dropped before [`Cancel::done`]: the handler's future is dropped when its client goes.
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
