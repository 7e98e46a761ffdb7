//! `kubernetes_sd_configs`: builds the targets of each namespace whose objects have changed.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use scraping::discovery::kubernetes::{Cluster, Kind, kinds_needed};
use scraping::prometheus_config::kubernetes_sd::{KubernetesRole, KubernetesSd};

use super::informer::{Informer, Informers, PAUSE};
use super::kubernetes_access::Access;
use super::packed::pack_within;
use super::results::DiscoveryResults;
use super::turns::in_turn;
use crate::web_client::WebClient;

/// Changes are batched for this long, because the pods of a deployment change one after the other.
const DEBOUNCE: Duration = Duration::from_millis(500);
/// After this time, groups for which the store had no room are built again.
const RETRY: Duration = Duration::from_secs(60);

/// Runs until it is aborted.
pub async fn follow(config: &KubernetesSd, informers: &Arc<Informers>, results: &DiscoveryResults) {
    let access = loop {
        match tokio::task::block_in_place(|| Access::find(config)) {
            Ok(access) => break access,
            Err(error) => results.failures.failed(&error),
        }
        tokio::time::sleep(PAUSE).await;
    };
    let section = Section::new(config, &access, informers, results);
    let (mut built, mut seen, mut retried) = (Built::new(), 0, Instant::now());
    loop {
        tokio::time::sleep(DEBOUNCE).await;
        if retried.elapsed() > RETRY {
            retried = Instant::now();
            if results.store.lock().take_has_lost(results.id) {
                (built, seen) = (Built::new(), 0);
            }
        }
        let revision: u64 = section.informers.values().flat_map(BTreeMap::values).map(|informer| informer.objects.lock().revision).sum();
        if std::mem::replace(&mut seen, revision) != revision {
            section.refresh(&mut built).await;
        }
    }
}

/// What the groups of each namespace were built from.
type Built = BTreeMap<Arc<str>, Inputs>;

struct Inputs {
    /// See [`Section::revisions`].
    revisions: Vec<u64>,
    /// It refers to pods of another namespace, so any change may affect it.
    has_foreign_pods: bool,
}

struct Section<'s> {
    config: &'s KubernetesSd,
    role: KubernetesRole,
    /// By kind and namespace. An empty namespace stands for all.
    informers: BTreeMap<Kind, BTreeMap<String, Arc<Informer>>>,
    results: &'s DiscoveryResults,
}

impl<'s> Section<'s> {
    fn new(config: &'s KubernetesSd, access: &Access, informers: &Arc<Informers>, results: &'s DiscoveryResults) -> Self {
        let (role, client) = (config.role.unwrap_or_default(), Arc::new(WebClient::new(&access.http)));
        let named = Vec::from_iter(config.namespaces.names.iter().chain(&access.own_namespace).map(String::as_str));
        let of_kind = |kind: Kind| {
            let namespaces = if named.is_empty() || named.contains(&"") || !kind.is_namespaced() { &[""] } else { &named[..] };
            let informer = |namespace| informers.get(access, &client, kind.path(namespace), selectors(config, kind));
            (kind, namespaces.iter().map(|&namespace| (namespace.to_owned(), informer(namespace))).collect())
        };
        Section { config, role, informers: kinds_needed(role, &config.attach_metadata).into_iter().map(of_kind).collect(), results }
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

    /// A namespace keeps its targets until all its lists have arrived.
    async fn refresh(&self, built: &mut Built) {
        let waiting = self.informers.values().flatten().filter(|(_, informer)| !informer.objects.lock().has_synced);
        let waiting = BTreeSet::from_iter(waiting.map(|(namespace, _)| namespace.as_str()));
        if waiting.contains("") {
            return;
        }
        let namespaces = self.informers[&self.role.kind()].values().flat_map(|informer| informer.objects.lock().namespaces());
        let namespaces = BTreeSet::from_iter(namespaces.filter(|namespace| !waiting.contains(&**namespace)));
        built.retain(|namespace, _| namespaces.contains(namespace));
        for namespace in namespaces {
            if built.get(&namespace).is_none_or(|inputs| inputs.has_foreign_pods || inputs.revisions != self.revisions(&namespace)) {
                let inputs = in_turn(&namespace, || self.build(&namespace)).await;
                built.insert(namespace, inputs);
                // An aborted section ends here.
                tokio::task::yield_now().await;
            }
        }
        self.results.finish(waiting.is_empty(), |namespace| !built.contains_key(namespace) && !waiting.contains(namespace));
    }

    /// Reads one object at a time, so it neither holds up the informers nor keeps replaced objects alive.
    fn build(&self, namespace: &str) -> Inputs {
        let (revisions, has_foreign_pods) = (self.revisions(namespace), Cell::new(false));
        let find = |kind: Kind, of: &str, name: &str| {
            has_foreign_pods.update(|has| has || (kind.is_namespaced() && of != namespace));
            self.informer(kind, of)?.objects.lock().get(of, name)
        };
        let first = |start: Bound<&str>| self.informer(self.role.kind(), namespace)?.objects.lock().first(namespace, start);
        let objects = std::iter::successors(first(Bound::Unbounded), |(name, _)| first(Bound::Excluded(name))).map(|(_, object)| object);
        let DiscoveryResults { budget, failures, .. } = self.results;
        let cluster = Cluster::new(&find, *budget);
        let groups = cluster.groups(self.role, &self.config.attach_metadata, objects);
        let groups = groups.filter_map(|group| group.map_err(|name| failures.skipped(&format!("{}/{name}", self.role.as_str()))).ok());
        self.results.set(namespace, pack_within(groups, budget.for_one_namespace().bytes_max(), |name| failures.skipped(name)));
        Inputs { revisions, has_foreign_pods: has_foreign_pods.get() }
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
