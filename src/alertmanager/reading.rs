//! Reads what calls bring, away from the threads that answer others: a few kilobytes of patterns can take seconds, and a batch of thousands of
//! alerts some hundred milliseconds.

use alerting::manager::matcher::{AlertMatcher, PatternBudget, parse_matcher};
use tokio::sync::Semaphore;

use crate::system::blocking::spawn_blocking;

/// How many heavy calls, with patterns or very many alerts, are read at once. Others do not wait for them.
const HEAVY_READERS_MAX: usize = 4;
static HEAVY_READERS: Semaphore = Semaphore::const_new(HEAVY_READERS_MAX);

/// Reads a call on a thread that may block.
pub async fn read_on_blocking_thread<T: Send + 'static>(is_heavy: bool, read: impl FnOnce() -> T + Send + 'static) -> Result<T, String> {
    let place = if is_heavy { Some(HEAVY_READERS.acquire().await.map_err(|error| error.to_string())?) } else { None };
    let job = spawn_blocking(move || {
        // Until the work ends, not until its client has gone.
        let _place = place;
        read()
    });
    job.await.map_err(|error| error.to_string())
}

/// Reads matchers as a filter of the API gives them, one each.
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
