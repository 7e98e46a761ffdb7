//! Shares the time of the threads that answer HTTP among addresses.
//!
//! A request that computes for a millisecond and then ends never waits for a slot. Thousands of them would queue in the runtime, which
//! knows nothing of clients. So every poll of a request is timed, and while a thread spends most of its time in them, requests wait in a
//! queue for each address before they are polled.

use std::cell::Cell;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use futures::FutureExt;

use crate::fairness::FairSemaphore;

/// This much of each poll is not counted: queueing would add too much to it.
const FREE_TIME: Duration = Duration::from_micros(50);
/// Counted time adds twice its length to a thread's debt, and the passing of time pays that off. From this debt on, requests queue.
const DEBT_OF_BUSY: Duration = Duration::from_millis(20);
const DEBT_MAX: Duration = Duration::from_millis(100);

thread_local! {
    /// When this thread's debt is paid off.
    static PAID_AT: Cell<Instant> = Cell::new(Instant::now());
}

/// One per listener.
pub struct WorkerTime {
    new: Arc<FairSemaphore<IpAddr>>,
    /// Requests that have begun may hold slots and locks, so they do not wait behind new ones.
    begun: Arc<FairSemaphore<IpAddr>>,
}

impl WorkerTime {
    /// For a runtime with this many worker threads.
    pub fn new(workers: usize) -> WorkerTime {
        WorkerTime { new: FairSemaphore::new(workers, usize::MAX), begun: FairSemaphore::new(4 * workers, usize::MAX) }
    }

    /// Runs `request`. Without an address it never waits.
    ///
    /// `reserve` is called if the request must wait before it begins, and dropped otherwise. Its result is held during the wait. If it
    /// fails, so does this.
    pub async fn run<F: Future, R, E>(
        &self,
        address: Option<IpAddr>,
        reserve: impl FnOnce() -> Result<R, E>,
        mut request: Pin<&mut F>,
    ) -> Result<F::Output, E> {
        if let Some(address) = address.filter(|_| is_busy()) {
            let _reserved = reserve()?;
            wait(&self.new, address).await;
        } else {
            drop(reserve);
        }
        loop {
            let start = Instant::now();
            let polled = futures::poll!(&mut request);
            let took = start.elapsed();
            PAID_AT.set((PAID_AT.get().max(start) + 2 * took.saturating_sub(FREE_TIME)).min(start + took + DEBT_MAX));
            if let Poll::Ready(output) = polled {
                return Ok(output);
            }
            futures::pending!();
            if let Some(address) = address.filter(|_| is_busy()) {
                wait(&self.begun, address).await;
            }
        }
    }
}

fn is_busy() -> bool {
    PAID_AT.get() > Instant::now() + DEBT_OF_BUSY
}

async fn wait(queue: &Arc<FairSemaphore<IpAddr>>, address: IpAddr) {
    let queue = Arc::clone(queue);
    let waiting = async move {
        let _permit = queue.acquire(address).await;
        // With the permit, so that the runtime runs out of tasks and polls its sockets.
        tokio::task::yield_now().await;
    };
    // In its own task: an HTTP/1 request is polled only when its connection lets it, and must not keep a permit meanwhile.
    let (task, done) = waiting.remote_handle();
    tokio::spawn(task);
    done.await;
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// How many of one address's 400 requests end before a later request of another address.
    async fn served_earlier(is_shared: bool, awaits_body: bool) -> usize {
        let shared = Arc::new((WorkerTime::new(1), AtomicUsize::new(0), tokio::sync::Semaphore::new(0)));
        let start = |host: u8| {
            let shared = Arc::clone(&shared);
            tokio::spawn(async move {
                let (time, ended, bodies) = &*shared;
                let request = pin!(async {
                    drop(bodies.acquire().await);
                    std::thread::sleep(Duration::from_millis(2));
                    ended.fetch_add(1, Ordering::Relaxed)
                });
                time.run(is_shared.then_some([10, 0, 0, host].into()), || Ok::<(), ()>(()), request).await.unwrap()
            })
        };
        let flood = Vec::from_iter((0..400).map(|_| start(1)));
        if awaits_body {
            tokio::time::sleep(2 * DEBT_MAX).await;
        }
        shared.2.close();
        let earlier = start(2).await.unwrap();
        futures::future::try_join_all(flood).await.unwrap();
        earlier
    }

    #[tokio::test]
    async fn a_request_overtakes_the_many_short_ones_of_another_address() {
        for awaits_body in [false, true] {
            assert_eq!(served_earlier(false, awaits_body).await, 400);
            assert!(served_earlier(true, awaits_body).await < 200);
        }
    }
}
