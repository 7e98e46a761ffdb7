//! Parses requests on blocking threads. A few kilobytes of regular expressions can take seconds, and thousands of alerts hundreds of
//! milliseconds.

use std::sync::{Arc, LazyLock};

use alerting::manager::matcher::{PatternBudget, parse_matcher};
use model::matcher::Matcher;

use crate::fairness::FairSemaphore;
use crate::system::blocking::spawn_blocking;

/// Concurrent heavy requests: those with regular expressions or many alerts. Other requests do not wait for them.
const HEAVY_READERS_MAX: usize = 4;
static HEAVY_READERS: LazyLock<Arc<FairSemaphore<String>>> = LazyLock::new(|| FairSemaphore::new(HEAVY_READERS_MAX, usize::MAX));
/// The queue of all heavy requests that only read.
pub const READERS: &str = "";

/// Runs `read` on a blocking thread. A heavy request names its `queue`, and the queues take turns.
pub async fn read_on_blocking_thread<T: Send + 'static>(
    queue: Option<&str>,
    read: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    let slot = if let Some(queue) = queue { HEAVY_READERS.acquire(queue.to_owned()).await.ok() } else { None };
    let job = spawn_blocking(move || {
        // Held until the work ends, even if the client has disconnected.
        let _slot = slot;
        read()
    });
    job.await.map_err(|error| error.to_string())
}

/// Parses the API's `filter` parameters, one matcher each.
pub async fn read_matchers(texts: Vec<String>) -> Result<Vec<Matcher>, String> {
    if texts.is_empty() {
        return Ok(Vec::new());
    }
    let read = move || {
        let mut patterns = PatternBudget::default();
        texts.iter().map(|text| patterns.compile(text, || parse_matcher(text))).collect()
    };
    read_on_blocking_thread(Some(READERS), read).await?
}
