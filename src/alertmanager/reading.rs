//! Parses requests on blocking threads. A few kilobytes of regular expressions can take seconds, and thousands of alerts hundreds of
//! milliseconds.

use alerting::manager::matcher::{AlertMatcher, PatternBudget, parse_matcher};
use tokio::sync::Semaphore;

use crate::system::blocking::spawn_blocking;

/// Concurrent heavy requests: those with regular expressions or many alerts. Other requests do not wait for them.
const HEAVY_READERS_MAX: usize = 4;
static HEAVY_READERS: Semaphore = Semaphore::const_new(HEAVY_READERS_MAX);

/// Runs `read` on a blocking thread.
pub async fn read_on_blocking_thread<T: Send + 'static>(is_heavy: bool, read: impl FnOnce() -> T + Send + 'static) -> Result<T, String> {
    let place = if is_heavy { Some(HEAVY_READERS.acquire().await.map_err(|error| error.to_string())?) } else { None };
    let job = spawn_blocking(move || {
        // Held until the work ends, even if the client has disconnected.
        let _place = place;
        read()
    });
    job.await.map_err(|error| error.to_string())
}

/// Parses the API's `filter` parameters, one matcher each.
pub async fn read_matchers(texts: Vec<String>) -> Result<Vec<AlertMatcher>, String> {
    if texts.is_empty() {
        return Ok(Vec::new());
    }
    let read = move || {
        let mut patterns = PatternBudget::default();
        texts.iter().map(|text| patterns.compile(text, || parse_matcher(text))).collect()
    };
    read_on_blocking_thread(true, read).await?
}
