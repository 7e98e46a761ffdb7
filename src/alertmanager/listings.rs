//! Limits and deduplicates list requests. Lists of alerts and silences are large, and during an incident many clients request the same one.
//! Equal requests that are waiting share one response.
//!
//! A request never shares a response that was started before it arrived, so clients read their own writes.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use proto::alerting::ApiAnswer;
use tokio::sync::{OnceCell, Semaphore};

use crate::system::mutex::Mutex;

/// Lists that are built or fetched concurrently.
pub const LISTINGS_MAX: usize = 2;

type Listing = Result<ApiAnswer, String>;

pub struct Listings {
    slots: Semaphore,
    /// Requests that have not started, by path and query.
    waiting: Mutex<HashMap<String, Weak<OnceCell<Listing>>>>,
}

/// Whether the response to a GET of this path grows with the number of alerts or silences, or with the configuration.
pub fn is_listing(path: &str) -> bool {
    matches!(path, "/alerts" | "/alerts/groups" | "/silences" | "/status")
}

impl Listings {
    pub fn new() -> Listings {
        Listings { slots: Semaphore::new(LISTINGS_MAX), waiting: Mutex::default() }
    }

    /// Returns the result of `fetch`, or of another request with the same key.
    pub async fn get(&self, key: String, fetch: impl Future<Output = Listing>) -> Listing {
        let shared = self.join(&key);
        let in_turn = || async {
            let _slot = self.slots.acquire().await.map_err(|error| error.to_string())?;
            self.waiting.lock().remove(&key);
            fetch.await
        };
        shared.get_or_init(in_turn).await.clone()
    }

    fn join(&self, key: &str) -> Arc<OnceCell<Listing>> {
        let mut waiting = self.waiting.lock();
        waiting.retain(|_, shared| shared.strong_count() > 0);
        let shared = waiting.get(key).and_then(Weak::upgrade).unwrap_or_default();
        waiting.insert(key.to_owned(), Arc::downgrade(&shared));
        shared
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn calls_that_wait_share_one_answer_and_none_that_was_begun_before_them() {
        let listings = Listings::new();
        let call = |number: u32| {
            let fetch = async move {
                tokio::task::yield_now().await;
                Ok(ApiAnswer { status: number, ..ApiAnswer::default() })
            };
            listings.get(if number == 5 { "other" } else { "same" }.to_owned(), fetch)
        };
        let answers = futures::future::try_join_all((0..6).map(call)).await.expect("answers");
        assert_eq!(answers.iter().map(|answer| answer.status).collect::<Vec<_>>(), [0, 1, 2, 2, 2, 5]);
    }
}
