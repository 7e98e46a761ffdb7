//! Group commit: requests that arrive while a write is in flight share the next write.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

/// Queues requests of type `T` for one writer task, which answers each with an `R`. The task ends when this is dropped.
///
/// Every caller waits for its answer, so the queue is bounded by the number of callers.
pub struct Batcher<T, R>(mpsc::UnboundedSender<Queued<T, R>>);

struct Queued<T, R> {
    request: T,
    bytes: usize,
    reply: oneshot::Sender<R>,
}

impl<T: Send + 'static, R: Send + 'static> Batcher<T, R> {
    /// `write` gets batches of at most `bytes_max` bytes, or a single larger request, and returns one answer per request, in order.
    /// The next batch starts when the previous one ends, or after `wait_max`.
    pub fn new<F>(bytes_max: usize, wait_max: Duration, write: impl Fn(Vec<T>) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Vec<R>> + Send + 'static,
    {
        let (sender, mut receiver) = mpsc::unbounded_channel::<Queued<T, R>>();
        tokio::spawn(async move {
            let mut queue = VecDeque::new();
            loop {
                if queue.is_empty() {
                    let Some(first) = receiver.recv().await else { return };
                    queue.push_back(first);
                }
                queue.extend(std::iter::from_fn(|| receiver.try_recv().ok()));
                let batch = take_batch(&mut queue, bytes_max, |queued| queued.bytes);
                let (requests, replies): (Vec<_>, Vec<_>) = batch.into_iter().map(|queued| (queued.request, queued.reply)).unzip();
                let writing = write(requests);
                // In a task of its own, a panic fails only the requests of this batch.
                let answering = tokio::spawn(async move {
                    // A caller may have been cancelled.
                    replies.into_iter().zip(writing.await).for_each(|(reply, answer)| drop(reply.send(answer)));
                });
                drop(tokio::time::timeout(wait_max, answering).await);
            }
        });
        Batcher(sender)
    }

    /// Waits until the request is written. `None`: the write panicked, or the node is shutting down.
    pub async fn submit(&self, request: T, bytes: usize) -> Option<R> {
        let (reply, answer) = oneshot::channel();
        self.0.send(Queued { request, bytes, reply }).ok()?;
        answer.await.ok()
    }
}

/// Removes the first items whose sizes add up to at most `bytes_max`, and at least one.
pub(super) fn take_batch<T>(queue: &mut VecDeque<T>, bytes_max: usize, bytes: impl Fn(&T) -> usize) -> Vec<T> {
    let mut sum = 0;
    let fits = |item: &&T| {
        sum += bytes(item);
        sum <= bytes_max
    };
    let count = queue.iter().take_while(fits).count().max(1);
    queue.drain(..count.min(queue.len())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn waiting_requests_share_a_write_as_far_as_they_fit() {
        let batcher = Batcher::new(8, Duration::MAX, |batch: Vec<usize>| async move { vec![batch.clone(); batch.len()] });
        let answers = futures::future::join_all([9, 3, 4, 2].map(|bytes| batcher.submit(bytes, bytes))).await;
        assert_eq!(answers, [vec![9], vec![3, 4], vec![3, 4], vec![2]].map(Some));
        assert_eq!(batcher.submit(1, 1).await, Some(vec![1]), "an idle writer starts again");
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_write_delays_the_next_batch_only_for_a_while() {
        let batcher = Batcher::new(1, Duration::from_secs(1), |seconds: Vec<u64>| async move {
            tokio::time::sleep(Duration::from_secs(seconds[0])).await;
            vec![tokio::time::Instant::now()]
        });
        let start = tokio::time::Instant::now();
        let ends = futures::future::join_all([60, 0].map(|seconds| batcher.submit(seconds, 1))).await;
        assert_eq!(Vec::from_iter(ends.into_iter().flatten().map(|end| (end - start).as_secs())), [60, 1]);
    }

    #[tokio::test]
    async fn a_panic_fails_only_its_batch() {
        let batcher =
            Batcher::new(8, Duration::MAX, |batch: Vec<usize>| async move { vec![batch[0].checked_sub(1).expect("a panic on purpose")] });
        assert_eq!(batcher.submit(0, 1).await, None);
        assert_eq!(batcher.submit(3, 1).await, Some(2));
    }
}
