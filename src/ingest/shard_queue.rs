//! The batches of a node that wait for one shard, and when they time out.
//!
//! They time out when the shard makes no progress, not when it is slow. A batch that was proposed is applied anyway, and a retry costs more
//! than the first attempt. With a fixed deadline, all writes of a backlog time out after most of their work, and the node stays busy with
//! retries for ever. Overload is refused earlier, where a write waits for a slot.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::fairness::{Client, FairSemaphore, Permit};

/// How many large batches are committed to a shard at once. More would only queue in its log, where a small write cannot overtake them.
const LARGE_BATCHES_MAX: usize = 2;

/// One per shard.
pub struct ShardQueue {
    turns: Arc<FairSemaphore<Client>>,
    /// `ingest.timeout`
    timeout: Duration,
    /// When a small and a large batch were last committed. While seals are behind, only small ones are.
    committed: Mutex<[Option<Instant>; 2]>,
}

impl ShardQueue {
    pub fn new(timeout: Duration) -> ShardQueue {
        ShardQueue { turns: FairSemaphore::new(LARGE_BATCHES_MAX, usize::MAX), timeout, committed: Mutex::default() }
    }

    /// The deadline of a batch: that of its request, or the timeout after the last commit of its kind if that is later.
    pub fn deadline(&self, is_large: bool, of_request: Instant) -> Instant {
        self.committed.lock()[usize::from(is_large)].map_or(of_request, |committed| of_request.max(committed + self.timeout))
    }

    /// Records a commit.
    pub fn committed(&self, is_large: bool) {
        self.committed.lock()[usize::from(is_large)] = Some(Instant::now());
    }

    /// Waits until a large batch may be committed. `None` after its [`Self::deadline`].
    pub async fn turn(&self, client: &Client, of_request: Instant) -> Option<Permit<Client>> {
        let mut acquiring = std::pin::pin!(self.turns.acquire(client.clone()));
        loop {
            let deadline = self.deadline(true, of_request);
            match tokio::time::timeout_at(deadline, &mut acquiring).await {
                Ok(turn) => return turn.ok(),
                Err(_) if self.deadline(true, of_request) > deadline => {}
                Err(_) => return None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// A request of three large batches that take `each`. Returns whether all were committed in time.
    async fn write(queue: &ShardQueue, each: Duration) -> bool {
        let deadline = Instant::now() + TIMEOUT;
        for _ in 0..3 {
            let Some(_turn) = queue.turn(&Client::Node, deadline).await else { return false };
            if tokio::time::timeout_at(queue.deadline(true, deadline), tokio::time::sleep(each)).await.is_err() {
                return false;
            }
            queue.committed(true);
        }
        true
    }

    #[tokio::test(start_paused = true)]
    async fn a_backlog_that_takes_longer_than_the_timeout_is_written() {
        let (queue, start) = (ShardQueue::new(TIMEOUT), Instant::now());
        assert_eq!(join_all((0..64).map(|_| write(&queue, Duration::from_secs(1)))).await, [true; 64]);
        assert!(start.elapsed() > 9 * TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn large_batches_time_out_together_although_small_ones_are_committed() {
        let (queue, start) = (ShardQueue::new(TIMEOUT), Instant::now());
        queue.committed(true);
        let small = async {
            tokio::time::sleep(TIMEOUT / 2).await;
            queue.committed(false);
        };
        let (written, ()) = tokio::join!(join_all((0..64).map(|_| write(&queue, 100 * TIMEOUT))), small);
        assert_eq!((written, start.elapsed().as_secs()), (vec![false; 64], TIMEOUT.as_secs()));
    }
}
