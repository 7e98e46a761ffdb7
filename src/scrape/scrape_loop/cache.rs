//! The scrape cache of one target.

use std::collections::HashSet;
use std::sync::Arc;

use scraping::scrape_target::{ScrapeState, Target};

use super::keys::SeriesKeys;
use super::request::Job;

/// A scrape costs time in proportion to the cache too, for example for stale markers. Up to this size that is negligible.
const SMALL_CACHE_BYTES: usize = 256 << 10;

/// What is kept from one scrape to the next.
pub struct ScrapeCache {
    pub state: ScrapeState<u32>,
    pub keys: SeriesKeys,
    /// The job whose relabeling rules `state` has cached.
    pub job: Arc<Job>,
    pub metadata_sent: u64,
    pub scrapes_since: u32,
    /// See [`super::staging::keep_new_exemplars`].
    pub exemplars: HashSet<u64>,
    /// Whether the last scrape had samples, and was parsed quickly enough for an async worker.
    pub was_quick: bool,
}

impl ScrapeCache {
    pub fn new(job: &Arc<Job>, target: &Target) -> ScrapeCache {
        let (state, keys) = (ScrapeState::new(rand::random()), SeriesKeys::new(&target.labels));
        ScrapeCache { state, keys, job: Arc::clone(job), metadata_sent: 0, scrapes_since: 0, exemplars: HashSet::new(), was_quick: false }
    }

    /// A series that must be relabelled costs many times more than a cached one.
    pub fn expects_quick_parse(&self, job: &Arc<Job>, has_response: bool) -> bool {
        self.state.heap_bytes() <= SMALL_CACHE_BYTES && (!has_response || self.was_quick && Arc::ptr_eq(&self.job, job))
    }
}
