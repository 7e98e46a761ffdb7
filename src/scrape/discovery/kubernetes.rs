//! `kubernetes_sd_configs`: lists the objects of a cluster, then watches them.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use hyper::header::HeaderMap;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use raft::RateLimitedLog;
use scraping::discovery::kubernetes::{Change, Cluster, Kind, NamespaceMemory, kinds_needed};
use scraping::prometheus_config::kubernetes_sd::{KubernetesRole, KubernetesSd};
use tokio::sync::{Mutex as AsyncMutex, Notify, Semaphore};
use tokio::task::{JoinError, JoinSet};

use super::kubernetes_access::Access;
use super::large_answers::AnswerReader;
use super::namespace_groups::NamespaceGroups;
use super::results::{DiscoveryResults, Refresh};
use crate::system::blocking::spawn_blocking;
use crate::system::mutex::Mutex;
use crate::web_client::WebClient;
use crate::web_client::answer::next_piece;

/// The wait after a failure.
const PAUSE: Duration = Duration::from_secs(5);
/// Changes are batched for this long, because the pods of a deployment change one after the other.
const DEBOUNCE: Duration = Duration::from_millis(500);
/// The server-side timeout of a watch, in seconds, and the client-side timeout.
const WATCH_SECONDS: u64 = 240;
const WATCH_TIMEOUT: Duration = Duration::from_secs(300);
/// A watch that ends sooner has failed. Otherwise it would be repeated without a pause.
const WATCH_DURATION_MIN: Duration = Duration::from_secs(1);
const LIST_TIMEOUT: Duration = Duration::from_secs(120);
/// The limit for one watch event.
const LINE_BYTES_MAX: usize = 16 << 20;
/// How many skipped objects a warning names.
const NAMED_MAX: usize = 20;

/// How many sections build their targets at once. Until they are counted, each may take its whole budget.
static BUILDS: Semaphore = Semaphore::const_new(2);
/// By API server.
static NAMESPACE_MEMORY: LazyLock<Mutex<HashMap<String, NamespaceMemory>>> = LazyLock::new(Mutex::default);

/// What all watches of one section share.
struct Shared {
    server: String,
    client: WebClient,
    /// Held while the targets are built, which can take long. Watches must not wait for it on the threads that all sections share.
    cluster: AsyncMutex<Cluster>,
    /// A large cluster has some hundred megabytes of objects.
    list_bytes_max: usize,
    groups: Mutex<NamespaceGroups>,
    changed: Notify,
    /// Initial lists that have not arrived yet, with their namespaces.
    missing: Mutex<HashSet<(Kind, Option<String>)>>,
}

/// Runs until it is aborted.
pub async fn follow(config: KubernetesSd, results: &DiscoveryResults) {
    loop {
        let settings = config.clone();
        match spawn_blocking(move || Access::find(&settings)).await {
            Ok(Ok(access)) => results.failed(&follow_cluster(&config, access, results).await.to_string()),
            Ok(Err(error)) => results.failed(&error),
            Err(panic) => results.failed(&panic.to_string()),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns only if one of its tasks has panicked.
async fn follow_cluster(config: &KubernetesSd, access: Access, results: &DiscoveryResults) -> JoinError {
    let role = config.role.unwrap_or_default();
    let mut namespaces: Vec<Option<String>> = config.namespaces.names.iter().cloned().map(Some).collect();
    namespaces.extend(access.own_namespace.map(Some));
    if namespaces.is_empty() {
        namespaces.push(None);
    }
    let all_sections = NAMESPACE_MEMORY.lock().entry(access.server.clone()).or_default().clone();
    let shared = Arc::new(Shared {
        server: access.server,
        client: WebClient::new(&access.http),
        cluster: AsyncMutex::new(Cluster::beside_others(results.budget, all_sections)),
        list_bytes_max: results.budget.answer_bytes_max(),
        groups: Mutex::default(),
        changed: Notify::new(),
        missing: Mutex::default(),
    });
    let (failures, mut failed) = tokio::sync::mpsc::channel::<String>(16);
    // Ends all watches when this is aborted.
    let mut watches = JoinSet::new();
    for kind in kinds_needed(role, &config.attach_metadata) {
        let is_everywhere = matches!(kind, Kind::Node | Kind::Namespace);
        for namespace in if is_everywhere { vec![None] } else { namespaces.clone() } {
            let selectors = selectors(config, kind);
            shared.missing.lock().insert((kind, namespace.clone()));
            let watch = Watch { shared: Arc::clone(&shared), kind, namespace, selectors };
            watches.spawn(watch.run(failures.clone()));
        }
    }
    let complaints = RateLimitedLog::default();
    loop {
        tokio::select! {
            () = shared.changed.notified() => {}
            Some(Err(panic)) = watches.join_next() => return panic,
            error = failed.recv() => {
                results.failed(&error.unwrap_or_default());
                continue;
            }
        }
        tokio::time::sleep(DEBOUNCE).await;
        // A list of the whole cluster is needed by every namespace.
        let unanswered: Option<BTreeSet<String>> = shared.missing.lock().iter().map(|(_, namespace)| namespace.clone()).collect();
        let Some(unanswered) = unanswered else { continue };
        let (shared, attach, budget) = (Arc::clone(&shared), config.attach_metadata.clone(), results.budget);
        let turn = BUILDS.acquire().await;
        let building = spawn_blocking(move || {
            let _turn = turn;
            let (mut count, mut first) = (0_usize, Vec::new());
            let mut groups = shared.cluster.blocking_lock().groups(role, &attach, budget, |kind, key| {
                count += 1;
                if first.len() < NAMED_MAX {
                    first.push(format!("{kind:?} {key:.512}"));
                }
            });
            let excess = shared.groups.lock().replace(&shared.server, shared.list_bytes_max, &mut groups);
            first.extend(excess.iter().take(NAMED_MAX).map(|source| format!("{source:.512}")));
            (groups, count + excess.len(), first.join(", "))
        });
        let (groups, count, first) = match building.await {
            Ok(built) => built,
            Err(panic) => return panic,
        };
        if count > 0 && complaints.is_due() {
            tracing::warn!(
                count,
                first,
                "Kubernetes objects are too large or unreadable, and are skipped; shrink them or raise scraping.discovery_bytes_max"
            );
        }
        results.found(Refresh { groups, unanswered });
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

/// One kind of objects in one namespace, or in all.
struct Watch {
    shared: Arc<Shared>,
    kind: Kind,
    namespace: Option<String>,
    selectors: String,
}

impl Watch {
    async fn run(self, failures: tokio::sync::mpsc::Sender<String>) {
        loop {
            let error = match self.list().await {
                Ok(version) => {
                    self.shared.missing.lock().remove(&(self.kind, self.namespace.clone()));
                    self.shared.changed.notify_one();
                    self.watch(version).await.err()
                }
                Err(error) => Some(error),
            };
            if let Some(error) = error {
                let _ = failures.try_send(format!("{}: {error}", self.kind.path(self.namespace.as_deref())));
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    fn url(&self, more: &str) -> String {
        format!("{}{}?{more}{}", self.shared.server, self.kind.path(self.namespace.as_deref()), self.selectors)
    }

    /// Lists the objects and returns the resource version to watch from.
    async fn list(&self) -> Result<String, String> {
        let answer = tokio::time::timeout(LIST_TIMEOUT, self.read_list()).await;
        let (body, reader) = answer.map_err(|_| format!("no answer within {LIST_TIMEOUT:?}"))??;
        let (shared, kind, namespace) = (Arc::clone(&self.shared), self.kind, self.namespace.clone());
        let taking = spawn_blocking(move || {
            let _turn = reader;
            shared.cluster.blocking_lock().replace(kind, namespace.as_deref(), &body)
        });
        taking.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    /// The text of the list, and the reader that holds its turn.
    async fn read_list(&self) -> Result<(Vec<u8>, AnswerReader), String> {
        let response = self.shared.client.get_ok(&self.url("resourceVersion=0"), None, HeaderMap::new()).await?;
        let mut reader = AnswerReader::new(&self.shared.server);
        let body = reader.read(response, self.shared.list_bytes_max).await?;
        Ok((body, reader))
    }

    /// Watches until the resource version expires. Then the objects must be listed again.
    async fn watch(&self, mut version: String) -> Result<(), String> {
        loop {
            let options = format!("watch=1&allowWatchBookmarks=true&timeoutSeconds={WATCH_SECONDS}&resourceVersion={version}");
            let began = Instant::now();
            match tokio::time::timeout(WATCH_TIMEOUT, self.follow_changes(&self.url(&options), &mut version)).await {
                Ok(Ok(_)) if began.elapsed() < WATCH_DURATION_MIN => return Err("the watch ended at once".to_owned()),
                Ok(Ok(true)) => {}
                Ok(Ok(false)) => return Ok(()),
                Ok(Err(error)) => return Err(error),
                Err(_) => return Err("the watch did not end in time".to_owned()),
            }
        }
    }

    /// Returns whether the resource version is still valid when the server ends the watch.
    async fn follow_changes(&self, url: &str, version: &mut String) -> Result<bool, String> {
        let mut response = self.shared.client.get(url, None, HeaderMap::new()).await?;
        match response.status().as_u16() {
            200 => {}
            410 => return Ok(false),
            status => return Err(format!("the API server answered with status {status}")),
        }
        let mut buffer = Vec::new();
        while let Some(piece) = next_piece(&mut response).await? {
            buffer.extend_from_slice(&piece);
            let unfinished = piece.iter().rev().position(|byte| *byte == b'\n').unwrap_or(buffer.len());
            let lines: Vec<u8> = buffer.drain(..buffer.len() - unfinished).collect();
            let mut cluster = self.shared.cluster.lock().await;
            for line in lines.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty()) {
                let (change, newer) = cluster.change(self.kind, line).map_err(|error| error.to_string())?;
                if change == Change::Expired {
                    return Ok(false);
                }
                *version = newer;
                if change != Change::Bookmark {
                    self.shared.changed.notify_one();
                }
            }
            if buffer.len() > LINE_BYTES_MAX {
                return Err(format!("an object has more than {LINE_BYTES_MAX} bytes"));
            }
        }
        Ok(true)
    }
}
