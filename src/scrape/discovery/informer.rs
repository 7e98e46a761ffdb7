//! Lists Kubernetes objects, then watches them, as client-go's shared informers do. Sections that need the same objects with the same
//! credentials share an informer, and all informers share one memory budget.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use hyper::header::HeaderMap;
use scraping::discovery::kubernetes::{Event, Item, ListReader, Object};
use scraping::discovery::limits::DiscoveryBudget;
use scraping::prometheus_config::HttpConfig;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::kubernetes_access::Access;
use super::results::Failures;
use super::turns::AnswerReader;
use crate::fairness::{FairBudget, Lease, Share};
use crate::scrape::metrics::ScrapeMetrics;
use crate::system::mutex::Mutex;
use crate::system::supervision::supervised;
use crate::web_client::WebClient;
use crate::web_client::answer::next_piece;

/// The wait after a failure.
pub const PAUSE: Duration = Duration::from_secs(5);
/// The server-side timeout of a watch, in seconds, and the client-side timeout of a watch or a list.
const WATCH_SECONDS: u64 = 240;
const TIMEOUT: Duration = Duration::from_secs(300);
/// A watch that ends sooner has failed. Otherwise it would be repeated without a pause.
const WATCH_DURATION_MIN: Duration = Duration::from_secs(1);
/// The limit for the text of one object. etcd stores 1.5 MiB, and escapes can make it six times as long.
const OBJECT_BYTES_MAX: usize = 16 << 20;
/// The memory of an object apart from its name and its text, and that of a namespace, here and in the sections.
const OBJECT_OVERHEAD: usize = 192;
const NAMESPACE_OVERHEAD: usize = 2 << 10;
/// A namespace may take this fraction of the memory. Nothing is taken back from one that was listed first.
const NAMESPACE_SHARE: usize = 3;

/// The informers of a node.
pub struct Informers {
    memory: Arc<FairBudget>,
    namespace_bytes_max: usize,
    /// By API server.
    clusters: Mutex<HashMap<String, Arc<Share>>>,
    /// By API server and namespace.
    shares: Mutex<HashMap<(String, String), Weak<Share>>>,
    /// With their URLs and credentials.
    running: Mutex<Vec<(String, HttpConfig, Weak<Informer>)>>,
    pub budget: DiscoveryBudget,
    metrics: Arc<ScrapeMetrics>,
}

impl Informers {
    /// All objects may take `bytes_max`. `budget` limits the parsing of one.
    pub fn new(bytes_max: usize, budget: DiscoveryBudget, metrics: Arc<ScrapeMetrics>) -> Arc<Informers> {
        let memory = FairBudget::lasting(bytes_max, "the memory for Kubernetes objects");
        Arc::new(Informers {
            memory,
            namespace_bytes_max: bytes_max / NAMESPACE_SHARE,
            clusters: Mutex::default(),
            shares: Mutex::default(),
            running: Mutex::default(),
            budget,
            metrics,
        })
    }

    /// Starts an informer unless an equal one runs. `selectors` are URL parameters, each with its `&`.
    pub fn get(self: &Arc<Self>, access: &Access, client: &Arc<WebClient>, path: String, selectors: String) -> Arc<Informer> {
        let (url, mut running) = (format!("{}{path}?{selectors}", access.server), self.running.lock());
        running.retain(|(_, _, informer)| informer.strong_count() > 0);
        if let Some(equal) = running.iter().find(|known| known.0 == url && known.1 == access.http).and_then(|known| known.2.upgrade()) {
            return equal;
        }
        let objects = Arc::<Mutex<Objects>>::default();
        let watch = Arc::new(Watch {
            all: Arc::clone(self),
            server: access.server.clone(),
            path,
            selectors,
            client: Arc::clone(client),
            objects: Arc::clone(&objects),
            failures: Failures::new("kubernetes", Arc::clone(&self.metrics)),
        });
        let task = tokio::spawn(supervised("Kubernetes informer", &watch, &CancellationToken::new(), |watch, _| Arc::clone(watch).run()));
        let informer = Arc::new(Informer { objects, _task: AbortOnDropHandle::new(task) });
        running.push((url, access.http.clone(), Arc::downgrade(&informer)));
        informer
    }

    fn lease(&self, server: &str, namespace: &str) -> Lease {
        let mut shares = self.shares.lock();
        if shares.len() == shares.capacity() {
            shares.retain(|_, share| share.strong_count() > 0);
            let live = shares.len();
            shares.reserve(live);
        }
        let known = shares.entry((server.to_owned(), namespace.to_owned())).or_default();
        let new = || self.clusters.lock().entry(server.to_owned()).or_insert_with(|| self.memory.share()).part();
        let share = known.upgrade().unwrap_or_else(new);
        *known = Arc::downgrade(&share);
        share.lease()
    }
}

/// One kind of objects in one namespace, or in all. It runs until it is dropped.
pub struct Informer {
    pub objects: Arc<Mutex<Objects>>,
    _task: AbortOnDropHandle<()>,
}

/// What an informer knows. Cluster-scoped objects have an empty namespace.
#[derive(Default)]
pub struct Objects {
    namespaces: BTreeMap<Arc<str>, Namespace>,
    /// Grows with each change.
    pub revision: u64,
    /// A whole list has arrived.
    pub has_synced: bool,
    /// The number of the latest list.
    list: u64,
    /// Since that list began, an object did not fit.
    lacks_memory: bool,
}

struct Namespace {
    /// By name, with the number of the list in or after which each was last seen.
    objects: BTreeMap<Arc<str>, (u64, Arc<Object>)>,
    /// That of its latest change.
    revision: u64,
    lease: Lease,
}

fn bytes_of(name: &str, object: &Object) -> usize {
    OBJECT_OVERHEAD + name.len() + object.bytes()
}

impl Objects {
    pub fn namespaces(&self) -> Vec<Arc<str>> {
        self.namespaces.keys().cloned().collect()
    }

    /// 0 for a namespace without objects.
    pub fn revision_of(&self, namespace: &str) -> u64 {
        self.namespaces.get(namespace).map_or(0, |namespace| namespace.revision)
    }

    pub fn get(&self, namespace: &str, name: &str) -> Option<Arc<Object>> {
        Some(Arc::clone(&self.namespaces.get(namespace)?.objects.get(name)?.1))
    }

    /// The first object from `start` on, with its name.
    pub fn first(&self, namespace: &str, start: Bound<&str>) -> Option<(Arc<str>, Arc<Object>)> {
        let (name, (_, object)) = self.namespaces.get(namespace)?.objects.range::<str, _>((start, Bound::Unbounded)).next()?;
        Some((Arc::clone(name), Arc::clone(object)))
    }

    /// Returns whether the object fits. If not, call [`Self::remove`].
    fn insert(&mut self, namespace: &str, name: &str, object: Object, all: &Informers, server: &str) -> bool {
        let new = || Namespace { objects: BTreeMap::new(), revision: 0, lease: all.lease(server, namespace) };
        let namespace = self.namespaces.entry(namespace.into()).or_insert_with(new);
        let old_bytes = match namespace.objects.get_mut(name) {
            Some((list, old)) if **old == object => {
                *list = self.list;
                return true;
            }
            old => old.map_or(0, |(_, old)| bytes_of(name, old)),
        };
        let (lease, bytes) = (&mut namespace.lease, bytes_of(name, &object));
        let is_too_much = bytes > old_bytes && lease.sender_bytes() + bytes - old_bytes > all.namespace_bytes_max;
        if is_too_much || lease.resize(lease.bytes().max(NAMESPACE_OVERHEAD) - old_bytes + bytes).is_err() {
            self.lacks_memory = true;
            return false;
        }
        self.revision += 1;
        namespace.revision = self.revision;
        namespace.objects.insert(name.into(), (self.list, Arc::new(object)));
        true
    }

    fn remove(&mut self, namespace: &str, name: &str) {
        let Some(known) = self.namespaces.get_mut(namespace) else { return };
        if let Some((_, old)) = known.objects.remove(name) {
            self.revision += 1;
            known.revision = self.revision;
            // Invariant: only growing can fail.
            known.lease.resize(known.lease.bytes() - bytes_of(name, &old)).expect("it shrinks");
        }
        if known.objects.is_empty() {
            self.namespaces.remove(namespace);
        }
    }

    /// Removes the objects that the list did not have.
    fn end_list(&mut self) {
        for namespace in self.namespaces() {
            let gone = self.namespaces[&namespace].objects.iter().filter(|(_, (list, _))| *list != self.list);
            for name in Vec::from_iter(gone.map(|(name, _)| Arc::clone(name))) {
                self.remove(&namespace, &name);
            }
        }
        (self.revision, self.has_synced) = (self.revision + 1, true);
    }
}

/// The task of an informer. It parses on the threads of the runtime, so their number bounds the memory for that.
struct Watch {
    all: Arc<Informers>,
    server: String,
    path: String,
    selectors: String,
    client: Arc<WebClient>,
    objects: Arc<Mutex<Objects>>,
    failures: Failures,
}

impl Watch {
    async fn run(self: Arc<Self>) {
        loop {
            if let Err(error) = self.list_and_watch().await {
                self.failures.failed(&format!("{}: {error}", self.path));
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    /// Returns when the objects must be listed again: the resource version has expired, or skipped objects may fit by now.
    async fn list_and_watch(&self) -> Result<(), String> {
        let mut version = tokio::time::timeout(TIMEOUT, self.list()).await.map_err(|_| "the list did not end in time")??;
        loop {
            let began = Instant::now();
            let is_valid = tokio::time::timeout(TIMEOUT, self.watch(&mut version)).await.map_err(|_| "the watch did not end in time")??;
            if began.elapsed() < WATCH_DURATION_MIN {
                return Err("the watch ended at once".to_owned());
            }
            if !is_valid || self.objects.lock().lacks_memory {
                return Ok(());
            }
        }
    }

    fn url(&self, options: &str) -> String {
        format!("{}{}?{options}{}", self.server, self.path, self.selectors)
    }

    /// Returns the resource version to watch from. After a failure no object is removed.
    async fn list(&self) -> Result<String, String> {
        let mut response = self.client.get_ok(&self.url("resourceVersion=0"), None, HeaderMap::new()).await?;
        {
            let mut objects = self.objects.lock();
            (objects.list, objects.lacks_memory) = (objects.list + 1, false);
        }
        let (mut list, mut reader) = (ListReader::default(), AnswerReader::new(&self.server));
        while let Some(piece) = next_piece(&mut response).await? {
            list.push(&piece, self.all.budget, |item| self.store(item));
            hold(&mut reader, list.bytes()).await?;
        }
        let version = list.finish().map_err(|error| error.to_string())?;
        self.objects.lock().end_list();
        Ok(version)
    }

    /// Returns whether the resource version is still valid when the server ends the watch.
    async fn watch(&self, version: &mut String) -> Result<bool, String> {
        let url = self.url(&format!("watch=1&allowWatchBookmarks=true&timeoutSeconds={WATCH_SECONDS}&resourceVersion={version}"));
        let mut response = self.client.get(&url, None, HeaderMap::new()).await?;
        match response.status().as_u16() {
            200 => {}
            410 => return Ok(false),
            status => return Err(format!("the API server answered with status {status}")),
        }
        let (mut unfinished, mut reader) = (Vec::new(), AnswerReader::new(&self.server));
        while let Some(piece) = next_piece(&mut response).await? {
            for part in piece.split_inclusive(|byte| *byte == b'\n') {
                unfinished.extend_from_slice(part);
                let line = part.ends_with(b"\n").then(|| std::mem::take(&mut unfinished));
                let Some(line) = line.filter(|line| !line.trim_ascii().is_empty()) else { continue };
                let (event, newer) = Event::read(&line, self.all.budget).map_err(|error| error.to_string())?;
                match event {
                    Event::Changed(item) => self.store(item),
                    Event::Deleted(item) => self.objects.lock().remove(&item.namespace, &item.name),
                    Event::Bookmark => {}
                    Event::Expired => return Ok(false),
                }
                *version = newer;
            }
            hold(&mut reader, unfinished.len()).await?;
        }
        Ok(true)
    }

    /// A skipped object loses its previous version too, whose address may now be another's.
    fn store(&self, Item { namespace, name, object }: Item) {
        let mut objects = self.objects.lock();
        if !object.is_some_and(|object| objects.insert(&namespace, &name, object, &self.all, &self.server)) {
            objects.remove(&namespace, &name);
            self.failures.skipped(&format!("{} {namespace}/{name}", self.path));
        }
    }
}

/// Call between two pieces of a response, with the `bytes` of the object that is not complete yet.
async fn hold(reader: &mut AnswerReader, bytes: usize) -> Result<(), String> {
    if bytes > OBJECT_BYTES_MAX {
        return Err(format!("an object has more than {OBJECT_BYTES_MAX} bytes"));
    }
    reader.hold(bytes).await;
    tokio::task::yield_now().await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_namespaces_of_one_cluster_leave_room_for_another() {
        let all = Informers::new(16 << 20, DiscoveryBudget::new(1 << 30), Arc::default());
        let take = |server, namespace: usize| Some(all.lease(server, &namespace.to_string())).take_if(|lease| lease.grow(4096).is_ok());
        let _held = Vec::from_iter((0..).map_while(|namespace| take("one", namespace)));
        assert_eq!(Vec::from_iter((0..200).filter_map(|namespace| take("other", namespace))).len(), 200);
    }

    #[test]
    fn a_namespace_has_one_limit_in_all_informers_and_leaves_room_for_others() {
        let all = Informers::new(2_250_000, DiscoveryBudget::new(1 << 30), Arc::default());
        let line = serde_json::json!({"type": "ADDED", "object": {"x": "x".repeat(10_000)}}).to_string();
        let list = |objects: &mut Objects, namespace: &str, count: usize| {
            objects.list += 1;
            for name in 0..count {
                let Ok((Event::Changed(item), _)) = Event::read(line.as_bytes(), all.budget) else { panic!("an object") };
                objects.insert(namespace, &name.to_string(), item.object.expect("small"), &all, "server");
            }
            objects.end_list();
            objects.namespaces.values().map(|namespace| namespace.objects.len()).sum::<usize>()
        };
        let [first, second, third]: &mut [Objects; 3] = &mut Default::default();
        assert_eq!([list(first, "heavy", 50), list(second, "heavy", 50), list(third, "other", 70)], [50, 23, 70]);
        assert_eq!([first.lacks_memory, second.lacks_memory], [false, true]);
        let revision = first.revision_of("heavy");
        assert_eq!((list(first, "heavy", 50), first.revision_of("heavy")), (50, revision), "nothing has changed");
        assert_eq!([list(first, "heavy", 1), list(second, "heavy", 50)], [1, 50]);
        assert_eq!(([first, second, third].map(|objects| list(objects, "", 0)), all.memory.used()), ([0; 3], 0));
    }
}
