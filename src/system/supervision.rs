//! Restarts a background task that has panicked.
//!
//! Otherwise the node would stay ready and keep its share of rules, targets or notifications without working on them. Ending the process
//! instead would let one stored input that causes a panic end every node in turn.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio_util::sync::CancellationToken;

/// Bounds the cost of a panic that recurs at once.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Runs the future that `start` returns, and a new one after each panic until `stop` is cancelled. `task` is its name in the log.
pub fn supervised<T, F: Future<Output = ()>>(
    task: &'static str,
    shared: &Arc<T>,
    stop: &CancellationToken,
    start: fn(&Arc<T>, CancellationToken) -> F,
) -> impl Future<Output = ()> + use<T, F> {
    let (shared, stop) = (Arc::clone(shared), stop.clone());
    async move {
        let log = || tracing::error!(task, "a background task panicked and is restarted; please report this");
        restart_after_panics(|| start(&shared, stop.clone()), log, &stop).await;
    }
}

/// Runs the future from `start` to its end. After each panic it calls `recover` and starts anew, unless `stop` is cancelled.
pub async fn restart_after_panics<F: Future<Output = ()>>(start: impl Fn() -> F, recover: impl Fn(), stop: &CancellationToken) {
    while AssertUnwindSafe(start()).catch_unwind().await.is_err() {
        recover();
        if stop.run_until_cancelled(tokio::time::sleep(RESTART_DELAY)).await.is_none() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    async fn runs_until(stop: &CancellationToken) -> u32 {
        let runs = Arc::new(AtomicU32::new(0));
        let task = supervised("test", &runs, stop, |runs, _| {
            let run = runs.fetch_add(1, Ordering::Relaxed);
            async move { assert!(run >= 2, "the first two runs panic") }
        });
        task.await;
        runs.load(Ordering::Relaxed)
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_is_restarted_until_it_returns_or_the_node_stops() {
        let stop = CancellationToken::new();
        assert_eq!(runs_until(&stop).await, 3);
        stop.cancel();
        assert_eq!(runs_until(&stop).await, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_loop_is_started_until_it_ends_without_a_panic() {
        let (recovered, stop) = (Cell::new(0), CancellationToken::new());
        restart_after_panics(|| async { assert_eq!(recovered.get(), 2, "on purpose") }, || recovered.set(recovered.get() + 1), &stop).await;
        assert_eq!(recovered.get(), 2);
    }
}
