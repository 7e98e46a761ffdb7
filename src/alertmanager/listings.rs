//! Limits and deduplicates list requests. Lists of alerts and silences are large, and during an incident many clients request the same one.
//! Equal requests that are waiting share one response.
//!
//! A request never shares a response that was started before it arrived, so clients read their own writes.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use model::heap;
use proto::alerting::ApiAnswer;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

use crate::fairness::FairSemaphore;
use crate::system::mutex::Mutex;

/// Lists that are built or fetched concurrently. One more is reserved for a client that has no other.
pub const LISTINGS_MAX: usize = 2;

type Listing = Result<ApiAnswer, String>;

/// The response to equal requests.
#[derive(Default)]
struct SharedListing {
    answer: OnceCell<Listing>,
    /// Cancelled when any of them has got a slot.
    queued: CancellationToken,
}

pub struct Listings {
    /// Shared out by client.
    slots: Arc<FairSemaphore<String>>,
    /// Requests that have not started, by path and query.
    waiting: Mutex<HashMap<String, Weak<SharedListing>>>,
}

/// Whether the response to a GET of this path grows with the number of alerts or silences, or with the configuration.
pub fn is_listing(path: &str) -> bool {
    matches!(path, "/alerts" | "/alerts/groups" | "/silences" | "/status")
}

/// The longest list that this node has memory for now. All lists together are one holder, and each may be copied once on its way.
pub fn room_bytes() -> usize {
    heap::holder_bytes_max() / (2 * (LISTINGS_MAX + 1))
}

impl Listings {
    pub fn new() -> Listings {
        Listings { slots: FairSemaphore::new(LISTINGS_MAX, usize::MAX), waiting: Mutex::default() }
    }

    /// Returns the result of `fetch`, or of another request with the same key.
    pub async fn get(&self, key: String, client: String, fetch: impl Future<Output = Listing>) -> Listing {
        let shared = self.join(&key);
        // Each request queues for its own client, so that none waits for the backlog of the client that asked first.
        let slot = shared.queued.run_until_cancelled(self.slots.acquire(client.clone())).await.filter(|_| !shared.queued.is_cancelled());
        if slot.is_some() {
            self.waiting.lock().remove(&key);
        }
        let in_turn = || async {
            shared.queued.cancel();
            let _slot = match slot {
                Some(slot) => slot,
                // The request that had the slot was cancelled.
                None => self.slots.acquire(client).await,
            };
            fetch.await
        };
        shared.answer.get_or_init(in_turn).await.clone()
    }

    fn join(&self, key: &str) -> Arc<SharedListing> {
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
            listings.get(if number == 5 { "other" } else { "same" }.to_owned(), String::new(), fetch)
        };
        let answers = futures::future::try_join_all((0..6).map(call)).await.expect("answers");
        assert_eq!(answers.iter().map(|answer| answer.status).collect::<Vec<_>>(), [0, 1, 2, 2, 2, 5]);
    }

    #[tokio::test]
    async fn a_client_does_not_wait_for_the_backlog_of_another() {
        for key in ["own", "9"] {
            let listings = Listings::new();
            let endless = |number: u32| listings.get(number.to_string(), "a".to_owned(), std::future::pending());
            let mut backlog = std::pin::pin!(futures::future::join_all((0..10).map(endless)));
            assert!(futures::poll!(&mut backlog).is_pending());
            let other = std::pin::pin!(listings.get(key.to_owned(), "b".to_owned(), async { Ok(ApiAnswer::default()) }));
            assert!(futures::poll!(other).is_ready(), "{key}");
        }
    }
}
