//! Memory, threads, parsers and writes are shared out by job first, and then by target: whoever can add one target can usually add thousands.
//!
//! In Kubernetes one job often serves many teams, so there the namespace takes the place of the job.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use scraping::prometheus_config::ScrapeConfig;
use scraping::scrape_target::Target;
use tokio::sync::Semaphore;

use super::parsers::{NodeParsers, Parsers};
use crate::fairness::{BudgetExceeded, FairBudget, FairSemaphore, Lease, OutgoingQuota, Share};
use crate::system::mutex::Mutex;

/// Concurrent writes of samples with their own timestamps. These can be slow to apply, and must leave the write slots to other scrapes.
pub const TIMESTAMPED_WRITES_MAX: usize = 8;
/// Concurrent large writes of other samples. A write takes many times the memory of a scrape that waits.
const LARGE_WRITES_MAX: usize = 8;
/// A connection with its buffers, and the scrape that waits for it.
const REQUEST_BYTES: usize = 64 << 10;

/// What the targets of one job or namespace have together on this node.
pub struct Quota {
    pub id: u64,
    /// Of `scraping.bytes_in_flight_max`.
    pub in_flight: Arc<Share>,
    /// Of the memory for what scrapes keep alive: their connections, and the labels that their samples refer to.
    pub overhead: Arc<Share>,
    /// Of the memory for scrape caches.
    pub caches: Arc<Share>,
    /// Of the memory for the targets themselves, and their loops.
    pub targets: Arc<Share>,
    pub outgoing: Arc<OutgoingQuota>,
    pub parsers: Parsers,
    /// Shared fairly among its targets.
    pub timestamped_writes: Arc<FairSemaphore<usize>>,
    pub large_writes: Semaphore,
    backlog: AtomicUsize,
}

/// Counts in [`Quota::backlog`] until it is dropped.
pub struct Unwritten(Arc<Quota>, usize);

impl Drop for Unwritten {
    fn drop(&mut self) {
        self.0.backlog.fetch_sub(self.1, Ordering::Relaxed);
    }
}

impl Quota {
    /// The weight of its scrapes that are not written yet.
    pub fn backlog(&self) -> usize {
        self.backlog.load(Ordering::Relaxed)
    }

    pub fn add_to_backlog(self: &Arc<Self>, weight: usize) -> Unwritten {
        self.backlog.fetch_add(weight, Ordering::Relaxed);
        Unwritten(Arc::clone(self), weight)
    }

    /// The memory for one request, apart from the body of its response. It may outlast its `target`'s place in a pool, and the target is
    /// copied into the scrape cache and the request.
    pub fn request(&self, target: &Target) -> Result<Lease, BudgetExceeded> {
        let mut lease = self.overhead.member().lease();
        lease.grow(REQUEST_BYTES + 3 * target.bytes()).map(|()| lease)
    }
}

#[derive(PartialEq, Eq, Hash)]
enum Holder {
    Job(String),
    Namespace(String),
}

/// The quotas of a node.
pub struct Quotas {
    in_flight: Arc<FairBudget>,
    overhead: Arc<FairBudget>,
    caches: Arc<FairBudget>,
    pub targets: Arc<FairBudget>,
    parsers: NodeParsers,
    by_holder: Mutex<HashMap<Holder, Arc<Quota>>>,
}

impl Quotas {
    pub fn new(in_flight: Arc<FairBudget>, overhead: Arc<FairBudget>, caches: Arc<FairBudget>, targets: Arc<FairBudget>) -> Quotas {
        Quotas { in_flight, overhead, caches, targets, parsers: NodeParsers::default(), by_holder: Mutex::default() }
    }

    pub fn of(&self, job: &ScrapeConfig, target: &Target) -> Arc<Quota> {
        // Other sources could invent a namespace for each target.
        let is_kubernetes = !job.service_discovery.kubernetes_sd_configs.is_empty();
        let holder = match target.namespace.as_deref().filter(|_| is_kubernetes) {
            Some(namespace) => Holder::Namespace(namespace.to_owned()),
            None => Holder::Job(job.job_name.clone()),
        };
        let new = || {
            Arc::new(Quota {
                id: rand::random(),
                in_flight: self.in_flight.share(),
                overhead: self.overhead.share(),
                caches: self.caches.share(),
                targets: self.targets.share(),
                outgoing: OutgoingQuota::for_scrapes(),
                parsers: self.parsers.share(),
                timestamped_writes: FairSemaphore::new(TIMESTAMPED_WRITES_MAX, usize::MAX),
                large_writes: Semaphore::new(LARGE_WRITES_MAX),
                backlog: AtomicUsize::new(0),
            })
        };
        Arc::clone(self.by_holder.lock().entry(holder).or_insert_with(new))
    }

    /// Forgets the quotas that no pool or loop has.
    pub fn remove_unused(&self) {
        self.by_holder.lock().retain(|_, quota| Arc::strong_count(quota) > 1);
    }
}
