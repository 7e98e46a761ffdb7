//! Parses requests on blocking threads. A few kilobytes of regular expressions can take seconds, and thousands of alerts hundreds of
//! milliseconds.

use std::sync::{Arc, LazyLock};

use alerting::manager::matcher::{PatternBudget, parse_matcher};
use model::heap::{self, ReadMemory};
use model::matcher::Matcher;
use tokio_util::sync::CancellationToken;

use crate::fairness::{Client, FairSemaphore};
use crate::system::blocking::spawn_blocking;

/// Concurrent heavy requests: those with regular expressions or many alerts. Other requests do not wait for them, and writes do not wait
/// for reads.
static HEAVY_READS: LazyLock<Arc<FairSemaphore<String>>> = LazyLock::new(|| FairSemaphore::new(2, usize::MAX));
static HEAVY_WRITES: LazyLock<Arc<FairSemaphore<String>>> = LazyLock::new(|| FairSemaphore::new(4, usize::MAX));

/// A heavy request, with the name of its client. Clients take turns.
pub enum Heavy {
    Read(String),
    Write(String),
}

/// Runs `read` on a blocking thread. Fails if it panics.
pub async fn read_on_blocking_thread<T: Send + 'static>(
    heavy: Option<Heavy>,
    read: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    let slot = match heavy {
        Some(Heavy::Read(client)) => HEAVY_READS.acquire(client).await.ok(),
        Some(Heavy::Write(client)) => HEAVY_WRITES.acquire(client).await.ok(),
        None => None,
    };
    let job = spawn_blocking(move || {
        // Held until the work ends, even if the client has disconnected.
        let _slot = slot;
        read()
    });
    job.await.map_err(|error| error.to_string())
}

/// Runs `parse`, which may compile a client's patterns. They reserve their memory like those of a query, and are not compiled once the
/// future is dropped. Fails if the node has no memory for them.
pub async fn parse_request<T: Send + 'static>(heavy: Option<Heavy>, parse: impl FnOnce() -> T + Send + 'static) -> Result<T, String> {
    let gone = CancellationToken::new();
    let _gone_when_dropped = gone.clone().drop_guard();
    let serve = move || heap::serve_request(Arc::default(), move || gone.is_cancelled(), parse);
    read_on_blocking_thread(heavy, serve).await?.ok_or_else(|| ReadMemory::REFUSAL.to_owned())
}

/// Parses the API's `filter` parameters, one matcher each. The outer error is that of [`parse_request`], the inner one the client's.
pub async fn read_matchers(texts: Vec<String>, client: &Client) -> Result<Result<Vec<Matcher>, String>, String> {
    if texts.is_empty() {
        return Ok(Ok(Vec::new()));
    }
    let read = move || {
        let mut patterns = PatternBudget::default();
        texts.iter().map(|text| patterns.compile(text, || parse_matcher(text))).collect()
    };
    parse_request(Some(Heavy::Read(client.to_string())), read).await
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn the_backlog_of_one_reader_holds_up_no_other_reader() {
        let mut backlog = Vec::new();
        for _ in 0..12 {
            let (release, released) = std::sync::mpsc::channel::<()>();
            let mut read = Box::pin(read_on_blocking_thread(Some(Heavy::Read("busy".to_owned())), move || released.recv()));
            assert!(futures::poll!(&mut read).is_pending());
            backlog.push((release, read));
        }
        let other = read_matchers(vec!["a=b".to_owned()], &Client::Node);
        assert_eq!(tokio::time::timeout(Duration::from_secs(60), other).await.unwrap().unwrap().unwrap().len(), 1);
    }
}
