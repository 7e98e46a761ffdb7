//! The batches of a node that wait for one shard, and when they time out.
//!
//! They time out when the shard makes no progress, not when it is slow. A batch that was proposed is applied anyway, and a retry costs more
//! than the first attempt. With a fixed deadline, all writes of a backlog time out after most of their work, and the node stays busy with
//! retries for ever. Overload is refused earlier, where a write waits for a slot.
//!
//! The timeout starts when a batch arrives here: time that its request spent earlier says nothing about the shard.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::fairness::{Client, FairSemaphore, Permit};
use crate::system::mutex::Mutex;

/// How many large batches are committed to a shard at once. More would only queue in its log, where a small write cannot overtake them.
const LARGE_BATCHES_MAX: usize = 2;
/// While a client's small batches in a shard's log have this weight, its further ones queue like large ones.
/// See `ShardBatch::weight`.
const CLIENT_WEIGHT_MAX: u64 = 32 << 10;
/// How often a delayed batch checks whether the seals have caught up.
const DELAY_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Among so many delayed clients, a batch up to this size divided by their number is committed first, and delays the client's next one.
const ON_CREDIT_BYTES: u64 = 1 << 20;
/// The longest delay for one batch. It outlasts the seal that caused it.
const DELAY_MAX: Duration = Duration::from_secs(60);

/// One per shard.
pub struct ShardQueue {
    turns: Arc<FairSemaphore<Client>>,
    /// One more turn, for [`Client::Node`]: rules and scrapes would otherwise wait for a round of all clients with each slow batch.
    own_turn: Arc<FairSemaphore<Client>>,
    /// `ingest.timeout`
    timeout: Duration,
    /// When a queued batch was last committed. Others do not count: while seals are behind, only small ones are committed.
    committed: Mutex<Option<Instant>>,
    /// The number and weight of each client's batches that did not queue.
    unqueued: Mutex<HashMap<Client, (usize, u64)>>,
    /// See [`Self::delay`]: when each client may send its next large or small batch.
    delayed_until: Mutex<HashMap<(Client, bool), Instant>>,
}

/// The right to commit one batch.
pub struct Turn<'a> {
    pub deadline: Instant,
    /// Only a batch that queued has one.
    permit: Option<Permit<Client>>,
    _unqueued: Option<Unqueued<'a>>,
}

/// Counts in [`ShardQueue::unqueued`] until it is dropped.
struct Unqueued<'a> {
    queue: &'a ShardQueue,
    client: Client,
    weight: u64,
}

impl Drop for Unqueued<'_> {
    fn drop(&mut self) {
        let mut unqueued = self.queue.unqueued.lock();
        match unqueued.get_mut(&self.client) {
            Some((count @ 2.., weight)) => (*count, *weight) = (*count - 1, *weight - self.weight),
            _ => drop(unqueued.remove(&self.client)),
        }
    }
}

impl ShardQueue {
    pub fn new(timeout: Duration) -> ShardQueue {
        let (committed, unqueued, delayed_until) = Default::default();
        let [turns, own_turn] = [LARGE_BATCHES_MAX, 1].map(|permits| FairSemaphore::new(permits, usize::MAX));
        ShardQueue { turns, own_turn, timeout, committed, unqueued, delayed_until }
    }

    /// `None` if the client has too much weight under way. The node's own writes have other bounds.
    fn skip_queue(&self, client: &Client, weight: u64) -> Option<Unqueued<'_>> {
        let mut unqueued = self.unqueued.lock();
        let (count, under_way) = unqueued.entry(client.clone()).or_default();
        if *under_way >= CLIENT_WEIGHT_MAX && *client != Client::Node {
            return None;
        }
        (*count, *under_way) = (*count + 1, *under_way + weight);
        Some(Unqueued { queue: self, client: client.clone(), weight })
    }

    /// Limits all batches to `rate` bytes per second while there is one. The delayed clients share it equally, each with its large batches
    /// apart from its small ones. `None` after the timeout.
    ///
    /// `own_until` is set to the end of a delay that the batch waits for itself. A later call for the batch continues with it.
    pub async fn delay(
        &self,
        client: &Client,
        is_large: bool,
        bytes: u64,
        rate: impl Fn() -> Option<u64>,
        own_until: &mut Option<Instant>,
    ) -> Option<()> {
        let mut arrived = None;
        while let Some(rate) = rate() {
            let now = Instant::now();
            let until = match *own_until {
                Some(until) if until <= now => break,
                Some(until) => until,
                None => {
                    let (key, mut delayed) = ((client.clone(), is_large), self.delayed_until.lock());
                    if let Some(until) = delayed.get(&key).filter(|until| **until > now) {
                        *until
                    } else {
                        delayed.retain(|_, until| *until > now);
                        let shared_bytes = bytes * (delayed.len() as u64 + 1);
                        let until = now + Duration::from_secs_f64(shared_bytes as f64 / rate as f64).min(DELAY_MAX);
                        delayed.insert(key, until);
                        if delayed.len() == 1 || shared_bytes <= ON_CREDIT_BYTES {
                            break;
                        }
                        *own_until.insert(until)
                    }
                }
            };
            if now >= self.deadline(*arrived.get_or_insert(now)) {
                return None;
            }
            tokio::time::sleep_until(until.min(now + DELAY_CHECK_INTERVAL)).await;
        }
        Some(())
    }

    /// Waits until a batch may be committed; a small one usually does not wait. `None` if the shard makes no progress.
    pub async fn turn(&self, client: &Client, weight: u64, is_large: bool) -> Option<Turn<'_>> {
        let arrived = Instant::now();
        if !is_large && let Some(unqueued) = self.skip_queue(client, weight) {
            return Some(Turn { deadline: arrived + self.timeout, permit: None, _unqueued: Some(unqueued) });
        }
        let mut acquiring = std::pin::pin!(async {
            tokio::select! {
                biased;
                permit = self.own_turn.acquire(Client::Node), if *client == Client::Node => permit,
                permit = self.turns.acquire(client.clone()) => permit,
            }
        });
        loop {
            let deadline = self.deadline(arrived);
            match tokio::time::timeout_at(deadline, &mut acquiring).await {
                Ok(permit) => return Some(Turn { deadline: self.deadline(arrived), permit: Some(permit.ok()?), _unqueued: None }),
                Err(_) if self.deadline(arrived) > deadline => {}
                Err(_) => return None,
            }
        }
    }

    /// Ends the turn of a batch that was committed.
    pub fn committed(&self, turn: Turn<'_>) {
        if turn.permit.is_some() {
            *self.committed.lock() = Some(Instant::now());
        }
    }

    fn deadline(&self, arrived: Instant) -> Instant {
        self.committed.lock().map_or(arrived, |committed| committed.max(arrived)) + self.timeout
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::join_all;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);
    const LARGE: bool = true;
    const SMALL: bool = false;

    /// A request whose batches take `each`. Returns whether all were committed in time.
    async fn write(queue: &ShardQueue, batches: &[bool], each: Duration) -> bool {
        for is_large in batches {
            let Some(turn) = queue.turn(&Client::Node, 1, *is_large).await else { return false };
            if tokio::time::timeout_at(turn.deadline, tokio::time::sleep(each)).await.is_err() {
                return false;
            }
            queue.committed(turn);
        }
        true
    }

    #[tokio::test(start_paused = true)]
    async fn a_backlog_that_takes_longer_than_the_timeout_is_written_up_to_its_small_last_batches() {
        let (queue, start) = (ShardQueue::new(TIMEOUT), Instant::now());
        assert_eq!(join_all((0..64).map(|_| write(&queue, &[LARGE, LARGE, LARGE, SMALL], Duration::from_secs(1)))).await, [true; 64]);
        assert!(start.elapsed() > 6 * TIMEOUT);
    }

    #[tokio::test]
    async fn many_small_batches_of_one_client_queue_and_those_of_others_do_not() {
        let queue = ShardQueue::new(TIMEOUT);
        let [heavy, other] = [1, 2].map(|host| Client::Remote { address: [10, 0, 0, host].into(), account: None });
        let at_once = |client| (0..64).filter_map(|_| queue.turn(client, 4096, SMALL).now_or_never()).collect::<Vec<_>>();
        let under_way = at_once(&heavy);
        assert_eq!(under_way.len(), 8 + LARGE_BATCHES_MAX);
        assert!(at_once(&other).len() >= 8);
        drop(under_way);
        assert!(queue.unqueued.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn the_node_itself_does_not_wait_for_a_round_of_all_clients() {
        let (queue, start) = (ShardQueue::new(TIMEOUT), Instant::now());
        let flood = (1..=100).map(Client::numbered).map(async |client| {
            let turn = queue.turn(&client, 1, LARGE).await.expect("in time");
            tokio::time::sleep(Duration::from_secs(1)).await;
            queue.committed(turn);
        });
        let own = async { (write(&queue, &[LARGE; 3], Duration::from_secs(1)).await, start.elapsed().as_secs()) };
        assert_eq!(tokio::join!(biased; join_all(flood), own).1, (true, 3));
    }

    #[tokio::test(start_paused = true)]
    async fn a_shard_that_was_idle_has_the_whole_timeout() {
        let queue = ShardQueue::new(TIMEOUT);
        for size in [LARGE, LARGE, SMALL] {
            tokio::time::sleep(3 * TIMEOUT).await;
            assert!(write(&queue, &[size], TIMEOUT - Duration::from_secs(1)).await);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn large_batches_time_out_together_although_small_ones_are_committed() {
        let (queue, start) = (ShardQueue::new(TIMEOUT), Instant::now());
        let large = join_all((0..64).map(|_| write(&queue, &[LARGE], 100 * TIMEOUT)));
        let (large, small) = tokio::join!(large, write(&queue, &[SMALL], TIMEOUT / 2));
        assert_eq!((large, small, start.elapsed().as_secs()), (vec![false; 64], true, TIMEOUT.as_secs()));
    }

    #[tokio::test(start_paused = true)]
    async fn while_seals_are_behind_a_client_waits_only_for_its_own_bytes() {
        let (queue, start) = (ShardQueue::new(TIMEOUT), Instant::now());
        let rate = || (start.elapsed() < Duration::from_secs(15)).then_some(1000);
        let second_of = async |client, bytes: u64| {
            queue.delay(&Client::numbered(client), bytes > 1000, bytes, rate, &mut None).await.map(|()| start.elapsed().as_secs())
        };
        assert_eq!(tokio::join!(second_of(1, 2000), second_of(1, 60_000), second_of(2, 2000)), (Some(0), Some(2), Some(0)));
        assert_eq!([second_of(1, 1).await, second_of(1, 2000).await, second_of(1, 2000).await], [Some(2), None, Some(15)]);
    }

    #[tokio::test(start_paused = true)]
    async fn many_delayed_clients_share_one_rate_and_a_light_one_does_not_wait() {
        const RATE: u64 = 128 << 10;
        let (queue, start) = (ShardQueue::new(TIMEOUT), Instant::now());
        let flood = async |client| {
            let mut bytes = 0;
            while start.elapsed() < 6 * TIMEOUT {
                bytes += queue.delay(&Client::numbered(client), SMALL, 60_000, || Some(RATE), &mut None).await.map_or(0, |()| 60_000);
            }
            bytes
        };
        let light = async {
            tokio::time::sleep(TIMEOUT).await;
            queue.delay(&Client::numbered(0), SMALL, 200, || Some(RATE), &mut None).now_or_never()
        };
        let (bytes, light) = tokio::join!(join_all((1..=200).map(flood)), light);
        assert!(bytes.iter().sum::<u64>() < 2 * 60 * RATE && light == Some(Some(())), "{bytes:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_delay_that_is_interrupted_each_second_is_waited_for_once() {
        let (queue, start, mut own_until) = (ShardQueue::new(TIMEOUT), Instant::now(), None);
        queue.delay(&Client::numbered(1), LARGE, 60 << 20, || Some(1 << 20), &mut None).await;
        loop {
            let asked = Instant::now();
            let rate = || (asked.elapsed().as_secs() == 0).then_some(1 << 20);
            queue.delay(&Client::numbered(2), LARGE, 7 << 18, rate, &mut own_until).await;
            if rate().is_some() {
                break;
            }
        }
        assert_eq!(start.elapsed().as_secs(), 3);
    }
}
