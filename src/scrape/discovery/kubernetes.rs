//! `kubernetes_sd_configs`: builds the targets of each namespace whose objects have changed.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use scraping::discovery::kubernetes::{Cluster, Kind, kinds_needed};
use scraping::prometheus_config::kubernetes_sd::{AttachMetadata, KubernetesRole, KubernetesSd};
use tokio::task::JoinSet;

use super::informer::{Informer, Informers, PAUSE};
use super::kubernetes_access::Access;
use super::packed::pack_within;
use super::results::DiscoveryResults;
use super::turns::{in_slow_turn, in_turn};
use crate::system::cpu_time::CpuTimer;
use crate::web_client::WebClient;

/// Changes are batched for this long, because the pods of a deployment change one after the other.
const DEBOUNCE: Duration = Duration::from_millis(500);
/// A namespace that needs more CPU time is built in a task of its own, so that the others do not wait for it.
const QUICK_BUILD: Duration = Duration::from_millis(200);
/// After this time, groups for which the store had no room are built again.
const RETRY: Duration = Duration::from_secs(60);

/// Runs until it is aborted.
pub async fn follow(config: &KubernetesSd, informers: &Arc<Informers>, results: &Arc<DiscoveryResults>) {
    let access = loop {
        match tokio::task::block_in_place(|| Access::find(config)) {
            Ok(access) => break access,
            Err(error) => results.failures.failed(&error),
        }
        tokio::time::sleep(PAUSE).await;
    };
    let section = Arc::new(Section::new(config, &access, informers, Arc::clone(results)));
    let (mut built, mut seen, mut retried) = (Built::default(), 0, Instant::now());
    loop {
        tokio::time::sleep(DEBOUNCE).await;
        if retried.elapsed() > RETRY {
            retried = Instant::now();
            if results.store.lock().take_has_lost(results.id) {
                (built.done, seen) = (BTreeMap::new(), 0);
            }
        }
        let revision: u64 = section.informers.values().flat_map(BTreeMap::values).map(|informer| informer.objects.lock().revision).sum();
        let has_slow_ended = built.collect_slow();
        if std::mem::replace(&mut seen, revision) != revision || has_slow_ended {
            section.refresh(revision, &mut built).await;
        }
    }
}

/// By namespace.
#[derive(Default)]
struct Built {
    done: BTreeMap<Arc<str>, Build>,
    /// Those that have one of the `slow_builds`.
    running: BTreeSet<Arc<str>>,
    slow_builds: JoinSet<(Arc<str>, Option<Build>)>,
}

impl Built {
    /// Returns whether a slow build has ended. Passes on its panic, so that the section is restarted.
    fn collect_slow(&mut self) -> bool {
        let before = self.running.len();
        while let Some(ended) = self.slow_builds.try_join_next() {
            let (namespace, build) = ended.unwrap_or_else(|error| std::panic::resume_unwind(Box::new(error)));
            self.running.remove(&namespace);
            self.done.extend(build.map(|build| (namespace, build)));
        }
        self.running.len() < before
    }
}

/// What the groups of a namespace were built from.
struct Build {
    /// See [`Section::revisions`].
    revisions: Vec<u64>,
    /// Set if it refers to pods of another namespace, so that any change may affect it.
    section_revision: Option<u64>,
    was_slow: bool,
}

struct Section {
    attach: AttachMetadata,
    role: KubernetesRole,
    /// By kind and namespace. An empty namespace stands for all.
    informers: BTreeMap<Kind, BTreeMap<String, Arc<Informer>>>,
    results: Arc<DiscoveryResults>,
}

impl Section {
    fn new(config: &KubernetesSd, access: &Access, informers: &Arc<Informers>, results: Arc<DiscoveryResults>) -> Self {
        let (role, client) = (config.role.unwrap_or_default(), Arc::new(WebClient::new(&access.http)));
        let named = Vec::from_iter(config.namespaces.names.iter().chain(&access.own_namespace).map(String::as_str));
        let of_kind = |kind: Kind| {
            let namespaces = if named.is_empty() || named.contains(&"") || !kind.is_namespaced() { &[""] } else { &named[..] };
            let informer = |namespace| informers.get(access, &client, kind.path(namespace), selectors(config, kind));
            (kind, namespaces.iter().map(|&namespace| (namespace.to_owned(), informer(namespace))).collect())
        };
        Section {
            attach: config.attach_metadata.clone(),
            role,
            informers: kinds_needed(role, &config.attach_metadata).into_iter().map(of_kind).collect(),
            results,
        }
    }

    fn informer(&self, kind: Kind, namespace: &str) -> Option<&Arc<Informer>> {
        let of_kind = self.informers.get(&kind)?;
        of_kind.get("").or_else(|| of_kind.get(namespace))
    }

    /// For each kind, the revision of the namespace's objects, or of all if they are cluster-scoped.
    fn revisions(&self, namespace: &str) -> Vec<u64> {
        let revision = |kind: &Kind| {
            let objects = self.informer(*kind, namespace)?.objects.lock();
            Some(if kind.is_namespaced() { objects.revision_of(namespace) } else { objects.revision })
        };
        self.informers.keys().filter_map(revision).collect()
    }

    /// A namespace keeps its targets until all its lists have arrived. `revision` is the sum over all informers.
    async fn refresh(self: &Arc<Self>, revision: u64, built: &mut Built) {
        let waiting = self.informers.values().flatten().filter(|(_, informer)| !informer.objects.lock().has_synced);
        let waiting = BTreeSet::from_iter(waiting.map(|(namespace, _)| namespace.as_str()));
        if waiting.contains("") {
            return;
        }
        let namespaces = self.informers[&self.role.kind()].values().flat_map(|informer| informer.objects.lock().namespaces());
        let namespaces = BTreeSet::from_iter(namespaces.filter(|namespace| !waiting.contains(&**namespace)));
        self.results.remove_sources(|namespace| !namespaces.contains(namespace) && !waiting.contains(namespace));
        built.done.retain(|namespace, _| namespaces.contains(namespace));
        for namespace in &namespaces {
            let last = built.done.get(namespace);
            let is_current =
                |last: &Build| last.section_revision.is_none_or(|last| last == revision) && last.revisions == self.revisions(namespace);
            if last.is_some_and(is_current) || built.running.contains(namespace) {
                continue;
            }
            let namespace = Arc::clone(namespace);
            if last.is_none_or(|last| !last.was_slow)
                && let Some(build) = in_turn(&namespace, || self.build(&namespace, revision, QUICK_BUILD)).await
            {
                built.done.insert(namespace, build);
            } else {
                built.running.insert(Arc::clone(&namespace));
                let section = Arc::clone(self);
                built.slow_builds.spawn(async move {
                    let build = in_slow_turn(&namespace, || section.build(&namespace, revision, Duration::MAX)).await;
                    (namespace, build)
                });
            }
            // An aborted section ends here.
            tokio::task::yield_now().await;
        }
        let is_complete = waiting.is_empty() && built.running.is_empty();
        self.results.finish(is_complete);
    }

    /// Reads one object at a time, so it neither holds up the informers nor keeps replaced objects alive. Gives up after `cpu_time_max`.
    fn build(&self, namespace: &str, revision: u64, cpu_time_max: Duration) -> Option<Build> {
        let timer = CpuTimer::start();
        let (revisions, has_foreign_pods) = (self.revisions(namespace), Cell::new(false));
        let find = |kind: Kind, of: &str, name: &str| {
            has_foreign_pods.update(|has| has || (kind.is_namespaced() && of != namespace));
            self.informer(kind, of)?.objects.lock().get(of, name)
        };
        let first = |start: Bound<&str>| self.informer(self.role.kind(), namespace)?.objects.lock().first(namespace, start);
        let objects = std::iter::successors(first(Bound::Unbounded), |(name, _)| first(Bound::Excluded(name))).map(|(_, object)| object);
        let DiscoveryResults { budget, failures, .. } = &*self.results;
        let cluster = Cluster::new(&find, *budget);
        let groups = cluster.groups(self.role, &self.attach, objects.take_while(|_| timer.elapsed() < cpu_time_max));
        let groups = groups.filter_map(|group| group.map_err(|name| failures.skipped(&format!("{}/{name}", self.role.as_str()))).ok());
        let blocks = pack_within(groups, budget.for_one_namespace().bytes_max(), |name| failures.skipped(name));
        let took = Some(timer.elapsed()).filter(|took| *took < cpu_time_max)?;
        self.results.set(namespace, blocks);
        Some(Build { revisions, section_revision: has_foreign_pods.get().then_some(revision), was_slow: took > QUICK_BUILD })
    }
}

/// The label and field selectors to send to the server.
fn selectors(config: &KubernetesSd, kind: Kind) -> String {
    let of_kind = config.selectors.iter().filter(|selector| selector.role.map(KubernetesRole::kind) == Some(kind));
    let mut text = String::new();
    for selector in of_kind {
        for (name, value) in [("labelSelector", &selector.label), ("fieldSelector", &selector.field)] {
            if !value.is_empty() {
                text.push_str(&format!("&{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)));
            }
        }
    }
    text
}
