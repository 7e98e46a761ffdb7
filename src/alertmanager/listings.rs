//! Lists of alerts and silences are large, and in an incident many pages ask for the same one. A node makes or fetches few at a time, and
//! equal calls that wait for their turn share one answer and its memory.
//!
//! A call never shares an answer that was begun before it arrived, so everybody sees their own writes.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use proto::alerting::ApiAnswer;
use tokio::sync::{OnceCell, Semaphore};

/// Lists that are made or fetched at once.
pub const LISTINGS_MAX: usize = 2;

type Answer = Result<ApiAnswer, String>;

pub struct Listings {
    places: Semaphore,
    /// Calls that have not begun, by path and query.
    waiting: Mutex<HashMap<String, Weak<OnceCell<Answer>>>>,
}

/// Whether the answer to a GET of this path grows with the number of alerts or silences.
pub fn is_listing(path: &str) -> bool {
    matches!(path, "/alerts" | "/alerts/groups" | "/silences")
}

impl Listings {
    pub fn new() -> Listings {
        Listings { places: Semaphore::new(LISTINGS_MAX), waiting: Mutex::default() }
    }

    /// The answer of `fetch`, or that of another call with the same key.
    pub async fn get(&self, key: String, fetch: impl Future<Output = Answer>) -> Answer {
        let shared = self.join(&key);
        let in_turn = || async {
            let _place = self.places.acquire().await.map_err(|error| error.to_string())?;
            self.waiting.lock().remove(&key);
            fetch.await
        };
        shared.get_or_init(in_turn).await.clone()
    }

    fn join(&self, key: &str) -> Arc<OnceCell<Answer>> {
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
