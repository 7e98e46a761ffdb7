//! Keeps a scrape loop running after a panic. Nothing else would start it again until the list of targets changes.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt;

/// The pause after a panic, which bounds the cost of one that recurs at once.
const PAUSE: Duration = Duration::from_secs(1);

/// Runs the future from `start` to its end. After each panic it calls `recover` and starts anew.
pub async fn restart_after_panics<F: Future<Output = ()>>(start: impl Fn() -> F, recover: impl Fn()) {
    while AssertUnwindSafe(start()).catch_unwind().await.is_err() {
        recover();
        tokio::time::sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[tokio::test(start_paused = true)]
    async fn a_loop_is_started_until_it_ends_without_a_panic() {
        let recovered = Cell::new(0);
        restart_after_panics(|| async { assert_eq!(recovered.get(), 2, "on purpose") }, || recovered.set(recovered.get() + 1)).await;
        assert_eq!(recovered.get(), 2);
    }
}
