//! Memory, threads, parsers and writes are shared out by job first, and then by target: whoever can add one target can usually add thousands.
//!
//! In Kubernetes one job often serves many teams, so there it is by cluster, then by namespace, and then by target. A cluster
//! has the share of one job, however many namespaces it has.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use scraping::prometheus_config::ScrapeConfig;
use scraping::prometheus_config::kubernetes_sd::KubernetesSd;
use scraping::scrape_target::Target;
use tokio::sync::Semaphore;

use super::parsers::{Parsers, SharedParsers};
use crate::fairness::{BudgetExceeded, FairBudget, FairSemaphore, Lease, OutgoingQuota, Permit, Share, with_reserved};
use crate::ingest::origin::SenderId;
use crate::system::mutex::Mutex;

/// Concurrent writes of samples with their own timestamps. These can be slow to apply, and must leave the write slots to other scrapes.
pub const TIMESTAMPED_WRITES_MAX: usize = 8;
/// Concurrent large writes of other samples. A write takes many times the memory of a scrape that waits.
const LARGE_WRITES_MAX: usize = 8;
/// The memory of a [`Quota`], with its semaphores in use.
pub const QUOTA_BYTES: usize = 4 << 10;
/// A connection with its buffers, and the scrape that waits for it.
const REQUEST_BYTES: usize = 64 << 10;

/// What the targets of one job, cluster or namespace have together on this node.
pub struct Quota {
    /// Random, but the same whenever this process has a quota for the same holder.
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
    /// Set for a namespace.
    cluster: Option<Arc<Cluster>>,
}

/// What the namespaces of a Kubernetes cluster have together.
struct Cluster {
    quota: Arc<Quota>,
    parsers: SharedParsers,
    /// For quick and for slow writes, by namespace. Each namespace that writes is a client of the node, so this limits their number.
    writes: [Arc<FairSemaphore<u64>>; 2],
}

/// Counts in the backlog of a quota and its cluster until it is dropped.
pub struct Unwritten(Arc<Quota>, usize);

impl Drop for Unwritten {
    fn drop(&mut self) {
        self.0.with_cluster().for_each(|quota| _ = quota.backlog.fetch_sub(self.1, Ordering::Relaxed));
    }
}

impl Quota {
    fn new(
        id: u64,
        shares: [Arc<Share>; 4],
        outgoing: Arc<OutgoingQuota>,
        parsers: &SharedParsers,
        cluster: Option<Arc<Cluster>>,
    ) -> Arc<Quota> {
        let [in_flight, overhead, caches, targets] = shares;
        Arc::new(Quota {
            id,
            in_flight,
            overhead,
            caches,
            targets,
            outgoing,
            parsers: parsers.share(),
            timestamped_writes: FairSemaphore::new(TIMESTAMPED_WRITES_MAX, usize::MAX),
            large_writes: Semaphore::new(LARGE_WRITES_MAX),
            backlog: AtomicUsize::new(0),
            cluster,
        })
    }

    pub fn sender_id(&self) -> SenderId {
        SenderId { own: self.id, cluster: self.cluster.as_ref().map(|cluster| cluster.quota.id) }
    }

    fn with_cluster(self: &Arc<Self>) -> impl Iterator<Item = &Arc<Quota>> {
        std::iter::once(self).chain(self.cluster.as_ref().map(|cluster| &cluster.quota))
    }

    /// This quota, or else its cluster's, if its scrapes that are not written yet have this `weight` or more.
    pub fn with_backlog(self: &Arc<Self>, weight: usize) -> Option<Arc<Quota>> {
        self.with_cluster().find(|quota| quota.backlog.load(Ordering::Relaxed) >= weight).cloned()
    }

    /// Waits until its cluster lets a namespace write. Other quotas need no permit.
    pub async fn write_in_cluster(&self, is_slow: bool) -> Option<Permit<u64>> {
        self.cluster.as_ref()?.writes[usize::from(is_slow)].acquire(self.id).await.ok()
    }

    pub fn add_to_backlog(self: &Arc<Self>, weight: usize) -> Unwritten {
        self.with_cluster().for_each(|quota| _ = quota.backlog.fetch_add(weight, Ordering::Relaxed));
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
    /// With the id of its cluster's quota.
    Namespace(u64, String),
}

/// The quotas of a node.
pub struct Quotas {
    in_flight: Arc<FairBudget>,
    overhead: Arc<FairBudget>,
    caches: Arc<FairBudget>,
    pub targets: Arc<FairBudget>,
    parsers: SharedParsers,
    ids: RandomState,
    by_holder: Mutex<HashMap<Holder, Arc<Quota>>>,
    clusters: Mutex<HashMap<BTreeSet<String>, Arc<Cluster>>>,
}

impl Quotas {
    pub fn new(in_flight: Arc<FairBudget>, overhead: Arc<FairBudget>, caches: Arc<FairBudget>, targets: Arc<FairBudget>) -> Quotas {
        let (ids, by_holder, clusters) = Default::default();
        Quotas { in_flight, overhead, caches, targets, parsers: SharedParsers::default(), ids, by_holder, clusters }
    }

    pub fn of(&self, job: &ScrapeConfig, target: &Target) -> Arc<Quota> {
        let Some((namespace, cluster)) = target.namespace.as_ref().and_then(|namespace| Some((namespace, self.cluster(job)?))) else {
            let new = |holder: &Holder| self.new_quota(self.ids.hash_one(holder), OutgoingQuota::for_scrapes());
            return Arc::clone(self.by_holder.lock().entry(Holder::Job(job.job_name.clone())).or_insert_with_key(new));
        };
        let Quota { id, in_flight, overhead, caches, targets, outgoing, .. } = &*cluster.quota;
        let shares = || [in_flight, overhead, caches, targets].map(|share| share.part());
        let new = |holder: &Holder| {
            Quota::new(self.ids.hash_one(holder), shares(), outgoing.part(), &cluster.parsers, Some(Arc::clone(&cluster)))
        };
        Arc::clone(self.by_holder.lock().entry(Holder::Namespace(*id, namespace.clone())).or_insert_with_key(new))
    }

    fn new_quota(&self, id: u64, outgoing: Arc<OutgoingQuota>) -> Arc<Quota> {
        Quota::new(id, [&self.in_flight, &self.overhead, &self.caches, &self.targets].map(FairBudget::share), outgoing, &self.parsers, None)
    }

    /// A target does not tell which section has found it, so the clusters of one job count as one. `None` if it has none.
    fn cluster(&self, job: &ScrapeConfig) -> Option<Arc<Cluster>> {
        let names = BTreeSet::from_iter(job.service_discovery.kubernetes_sd_configs.iter().map(KubernetesSd::cluster));
        let new = |names: &BTreeSet<String>| {
            let writes = [LARGE_WRITES_MAX, TIMESTAMPED_WRITES_MAX].map(|max| FairSemaphore::new(with_reserved(max), usize::MAX));
            Arc::new(Cluster {
                quota: self.new_quota(self.ids.hash_one(names), OutgoingQuota::for_cluster()),
                parsers: self.parsers.for_cluster(),
                writes,
            })
        };
        (!names.is_empty()).then(|| Arc::clone(self.clusters.lock().entry(names).or_insert_with_key(new)))
    }

    /// Forgets the quotas that no pool or loop has.
    pub fn remove_unused(&self) {
        self.by_holder.lock().retain(|_, quota| Arc::strong_count(quota) > 1);
        self.clusters.lock().retain(|_, cluster| Arc::strong_count(cluster) > 1);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use scraping::prometheus_config::{Config, Disk};

    use super::*;

    #[test]
    fn the_namespaces_of_a_cluster_write_as_few_clients() {
        let job = |name| format!("{{job_name: {name}, kubernetes_sd_configs: [{{role: pod, api_server: 'http://{name}'}}]}}");
        let config = Config::parse("p.yml".as_ref(), &format!("scrape_configs: [{}, {}]", job("a"), job("b")), &Disk).expect("valid");
        let budget = || FairBudget::new(1 << 20, "test");
        let quotas = Quotas::new(budget(), budget(), budget(), budget());
        let of = |job: usize, namespace: usize| {
            let mut targets = scraping::scrape_target::TargetsBuilder::default();
            let labels = [("__address__", "h:1"), ("__meta_kubernetes_namespace", &namespace.to_string())].into_iter().collect();
            targets.add(&config.scrape_configs[job], &Default::default(), &labels, |_| true);
            quotas.of(&config.scrape_configs[job], &targets.finish(&config.scrape_configs[job]).active[0])
        };
        let id = of(0, 7).id;
        quotas.remove_unused();
        assert!(of(0, 7).id == id && of(1, 7).id != id, "a namespace that was empty gets no new allowance of series");
        let _unwritten = Vec::from_iter((0..100).map(|namespace| of(0, namespace).add_to_backlog(if namespace == 0 { 50 } else { 1 })));
        let [heavy, light, other_light, elsewhere] = [of(0, 0), of(0, 1), of(0, 2), of(1, 0)].map(|it| it.with_backlog(50).map(|it| it.id));
        assert!(heavy == Some(of(0, 0).id) && light.is_some() && light != heavy && light == other_light && elsewhere.is_none());
        let writing = Vec::from_iter((0..100).filter_map(|namespace| of(0, namespace).write_in_cluster(true).now_or_never()));
        assert_eq!(writing.len(), 13);
        assert!(of(0, 99).write_in_cluster(false).now_or_never().is_some() && of(1, 99).write_in_cluster(true).now_or_never().is_some());
    }
}
