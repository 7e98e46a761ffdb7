//! Every node's entry point to the alert manager. It runs the manager on the leader, and forwards calls to the leader elsewhere.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use alerting::manager::Sender as AlertSender;
use alerting::manager::alert::PostedAlert;
use alerting::manager::api::{self, Change, Parameters, Reply, Server};
use alerting::manager::config::is_address;
use arc_swap::ArcSwapOption;
use model::heap;
use proto::alerting as wire;
use proto::alerting::alerting_client::AlertingClient;
use raft::meta::kv::Kv;
use raft::{META_GROUP, Node, NodeId, PeerChannel, RateLimitedLog};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

use super::configuration::{Document, OwnFile, hash};
use super::history::{Episode, HistoryQuery, episodes};
use super::keys::{CONFIG, HISTORY};
use super::leadership::Leadership;
use super::listings::{LISTINGS_MAX, Listings, is_listing, room_bytes};
use super::metrics::{ClusterGauges, ManagerMetrics};
use super::reading::{Heavy, parse_request, read_on_blocking_thread};
use super::scheduler::Queue;
use super::sender::Sender;
use super::state::{ManagerContext, stored};
use crate::clock;
use crate::config::AlertmanagerSettings;
use crate::coordination::members::Members;
use crate::coordination::publish::{Publisher, Reload};
use crate::coordination::store;
use crate::fairness::{Client, FairSemaphore};
use crate::self_metrics::Page;
use crate::system::blocking::parse_one_at_a_time;
use crate::version;

/// The limit for requests and responses between nodes.
pub const MESSAGE_BYTES_MAX: usize = 256 << 20;
/// Requests up to this size are parsed without queueing, unless they have regular expressions.
const SMALL_BYTES: usize = 64 << 10;
/// Larger requests run one at a time, from parsing to commit: each holds a copy of its body, and is applied in many parts.
const LARGE_BYTES: usize = 512 << 10;
/// So many silences are between parsing and commit, from all nodes: the patterns of each may take 16 MiB.
const SILENCE_WRITES_MAX: usize = 8;
/// How long a call waits for a leader. A failover takes one to two seconds.
const LEADER_WAIT: Duration = Duration::from_secs(10);
/// The same on the minority side of a partition, where no leader will be elected.
const LEADER_WAIT_IN_MINORITY: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How often a call that has no response yet checks whether its node still leads.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a call waits for a node that still leads.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest that a call can take: the wait for a leader, and then for its response.
pub const CALL_TIME_MAX: Duration = LEADER_WAIT.saturating_add(ATTEMPT_TIMEOUT).saturating_add(LEADER_CHECK_INTERVAL);

/// A node's handle to the cluster's alert manager.
pub struct AlertManager {
    node: Arc<Node>,
    settings: AlertmanagerSettings,
    publisher: Publisher,
    context: ManagerContext,
    sender: Arc<Sender>,
    /// Set while this node runs the manager.
    leading: ArcSwapOption<Leadership>,
    listings: Listings,
    /// Limits the lists that the leader builds concurrently, for all nodes.
    listers: Arc<FairSemaphore<String>>,
    /// See [`LARGE_BYTES`].
    large_writes: Arc<FairSemaphore<String>>,
    /// See [`SILENCE_WRITES_MAX`].
    silence_writes: Arc<FairSemaphore<String>>,
    started_ms: i64,
    /// Rate-limits the warning that the manager cannot start.
    start_warnings: RateLimitedLog,
}

/// The node that runs the manager.
enum Leader {
    Here(Arc<Leadership>),
    There(Box<AlertingClient<PeerChannel>>),
}

impl AlertManager {
    /// `external_url` is the base of links in notifications.
    pub fn new(node: Arc<Node>, settings: AlertmanagerSettings, external_url: String) -> Arc<AlertManager> {
        let external_url = external_url.into();
        let history_ms = i64::try_from(settings.history.as_millis()).unwrap_or(i64::MAX);
        let context = ManagerContext { external_url, history_ms, metrics: Arc::new(ManagerMetrics::default()) };
        let sender = Arc::new(Sender::new(&settings));
        let (leading, started_ms, start_warnings) = (ArcSwapOption::empty(), clock::now_ms(), RateLimitedLog::default());
        let (listings, listers) = (Listings::new(), FairSemaphore::new(LISTINGS_MAX, usize::MAX));
        let publisher = Publisher::new(Arc::clone(&node), "alertmanager");
        Arc::new(AlertManager {
            node,
            settings,
            publisher,
            context,
            sender,
            leading,
            listings,
            listers,
            large_writes: FairSemaphore::new(1, usize::MAX),
            silence_writes: FairSemaphore::new(SILENCE_WRITES_MAX, usize::MAX),
            started_ms,
            start_warnings,
        })
    }

    /// Runs the manager whenever this node leads the meta group.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let publishing = stop.run_until_cancelled(self.publisher.load_at_start(self.file_reader()));
        let leading = async {
            while !self.node.is_ready() && !stop.is_cancelled() {
                tokio::time::sleep(RETRY_INTERVAL / 5).await;
            }
            while stop.run_until_cancelled(self.node.wait_until_leads_meta(true)).await.is_some() && !stop.is_cancelled() {
                if self.node.is_time_confirmed() {
                    self.lead(&stop).await;
                }
                stop.run_until_cancelled(tokio::time::sleep(RETRY_INTERVAL)).await;
            }
        };
        tokio::join!(publishing, leading);
    }

    async fn lead(&self, stop: &CancellationToken) {
        match Leadership::begin(Arc::clone(&self.node), self.context.clone()).await {
            Ok(leadership) => {
                tracing::info!("this node runs the alert manager");
                self.leading.store(Some(Arc::clone(&leadership)));
                leadership.run(Arc::clone(&self.sender), stop.clone()).await;
                self.leading.store(None);
            }
            Err(error) if self.start_warnings.is_due() => tracing::warn!(%error, "failed to start the alert manager"),
            Err(_) => {}
        }
    }

    /// Posts alerts and returns once they are committed. An alert's `__notify__` label is a receiver name, a webhook URL or an email
    /// address. Fails if some alerts are rejected or there is no leader; the caller should send them again.
    pub async fn post(&self, alerts: Vec<PostedAlert>) -> Result<(), String> {
        if alerts.is_empty() {
            return Ok(());
        }
        let alerts = Arc::new(alerts);
        let refusals = self.at_leader(|leader| {
            let alerts = Arc::clone(&alerts);
            async move {
                match leader {
                    Leader::Here(leadership) => post_here(&leadership, move || alerts.to_vec()).await,
                    Leader::There(mut client) => {
                        let request = move || wire::PostAlertsRequest { alerts: alerts.iter().cloned().map(to_wire).collect() };
                        let request = read_on_blocking_thread(None, request).await.map_err(Status::internal)?;
                        client.post_alerts(request).await.map(|reply| reply.into_inner())
                    }
                }
            }
        });
        let wire::PostAlertsReply { refusals } = refusals.await?;
        if refusals.is_empty() { Ok(()) } else { Err(refusals.join("; ")) }
    }

    /// Makes one call to the Alertmanager API. Fails if no node runs the manager. Concurrent equal list requests share one response.
    pub async fn call(&self, call: wire::ApiCall) -> Result<wire::ApiAnswer, String> {
        if call.method != "GET" || !is_listing(&call.path) {
            return self.call_leader(call).await;
        }
        let listing = self.listings.get(format!("{}?{}", call.path, call.query), call.sender.clone(), self.call_leader(call));
        // It may wait in the queue as long as for a leader.
        let answer = tokio::time::timeout(2 * LEADER_WAIT, listing).await;
        answer.unwrap_or_else(|_| Err("too many requests to list alerts or silences; try again later".to_string()))
    }

    async fn call_leader(&self, call: wire::ApiCall) -> Result<wire::ApiAnswer, String> {
        let answer = self.at_leader(|leader| {
            let call = wire::ApiCall { room_bytes: Some(room_bytes() as u64), ..call.clone() };
            async move {
                match leader {
                    Leader::Here(leadership) => self.call_here(&leadership, call).await,
                    Leader::There(mut client) => client.call_api(call).await.map(|answer| answer.into_inner()),
                }
            }
        });
        answer.await
    }

    /// Calls the node that runs the manager, and retries while there is none. All calls are idempotent.
    async fn at_leader<T, F: Future<Output = Result<T, Status>>>(&self, ask: impl Fn(Leader) -> F) -> Result<T, String> {
        let start = Instant::now();
        loop {
            let failure = match self.leader() {
                Some((id, leader)) => match while_leading(ask(leader), || self.meta_leader() == Some(id)).await {
                    Some(Ok(answer)) => return Ok(answer),
                    Some(Err(status)) if matches!(status.code(), Code::InvalidArgument | Code::OutOfRange | Code::ResourceExhausted) => {
                        return Err(status.message().to_string());
                    }
                    Some(Err(status)) => status.message().to_string(),
                    None => "the node that runs the alert manager does not answer".to_string(),
                },
                None => "no node runs the alert manager now; a majority of the nodes is needed".to_string(),
            };
            let wait_max = if self.node.hears_majority() { LEADER_WAIT } else { LEADER_WAIT_IN_MINORITY };
            if start.elapsed() >= wait_max {
                return Err(failure);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    fn leader(&self) -> Option<(NodeId, Leader)> {
        if let Some(leadership) = self.here() {
            return Some((self.node.id(), Leader::Here(leadership)));
        }
        let leader = self.meta_leader().filter(|leader| *leader != self.node.id())?;
        let client = AlertingClient::new(self.node.channel(leader).ok()?);
        let client = client.max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX);
        Some((leader, Leader::There(Box::new(client))))
    }

    fn meta_leader(&self) -> Option<NodeId> {
        self.node.status().groups.iter().find(|group| group.group == META_GROUP)?.leader
    }

    /// This node's leadership, if it runs the manager.
    fn here(&self) -> Option<Arc<Leadership>> {
        self.leading.load_full().filter(|leadership| !leadership.has_ended())
    }

    /// Handles alerts that another node forwards.
    pub async fn post_for_peer(&self, request: wire::PostAlertsRequest) -> Result<wire::PostAlertsReply, Status> {
        let leadership = self.here().ok_or_else(not_here)?;
        post_here(&leadership, move || request.alerts.into_iter().map(from_wire).collect()).await
    }

    pub async fn call_for_peer(&self, call: wire::ApiCall) -> Result<wire::ApiAnswer, Status> {
        let leadership = self.here().ok_or_else(not_here)?;
        self.call_here(&leadership, call).await
    }

    async fn call_here(&self, leadership: &Leadership, call: wire::ApiCall) -> Result<wire::ApiAnswer, Status> {
        let reply = if call.method == "GET" {
            self.read_here(leadership, call).await
        } else {
            let turns = (call.path == "/silences").then_some(&self.silence_writes);
            // Parsing a pattern takes hundreds of times its length.
            let is_large = call.body.len() > if turns.is_some() { SMALL_BYTES } else { LARGE_BYTES };
            write_here(leadership, is_large.then_some(&self.large_writes).or(turns), call).await
        };
        let Reply { status, body, allow } = reply?;
        Ok(wire::ApiAnswer { status: status.into(), body: body.map(Into::into), allow: allow.map(str::to_string) })
    }

    async fn read_here(&self, leadership: &Leadership, call: wire::ApiCall) -> Result<Reply, Status> {
        let wire::ApiCall { path, query, sender, room_bytes: of_caller, .. } = call;
        let parameters = match query.is_empty() {
            true => Parameters::parse(""),
            false => {
                let parsed = parse_request(Some(Heavy::Read(sender.clone())), move || Parameters::parse(&query));
                parsed.await.map_err(Status::resource_exhausted)?
            }
        };
        let slot = if is_listing(&path) { self.listers.acquire(sender).await.ok() } else { None };
        let ((snapshot, now_ms), server) = (leadership.snapshot().await.map_err(|_| not_here())?, self.describe());
        let read = move || {
            // Held until the work ends, even if the client has disconnected.
            let _slot = slot;
            let of_caller = of_caller.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(usize::MAX);
            api::read(&snapshot, &server, &path, &parameters.with_room(room_bytes().min(of_caller)), now_ms)
        };
        read_on_blocking_thread(None, read).await.map_err(Status::internal)
    }

    fn describe(&self) -> Server {
        let node = &self.node;
        let meta = node.meta();
        let members = meta.members.values().filter(|member| !member.is_removed());
        Server {
            started_ms: self.started_ms,
            name: node.id().to_string(),
            peers: members.map(|member| (member.id.to_string(), member.http.clone())).collect(),
            is_ready: node.hears_majority(),
            revision: version::TERN.to_string(),
        }
    }

    /// Validates a `__notify__` value. The error says what to change.
    pub async fn check_notify(&self, notify: &str) -> Result<(), String> {
        let meta = self.node.meta();
        let config = parse_one_at_a_time(move || stored(&meta.kv)).await?.config;
        if config.receiver(notify).is_some() {
            return Ok(());
        }
        if is_address(notify) {
            return config.check_direct(notify);
        }
        let known: Vec<&str> = config.receivers.iter().map(|receiver| receiver.name.as_str()).collect();
        Err(format!("no receiver is called {notify:?}; there are {}, or write the address of a webhook or a mailbox", known.join(", ")))
    }

    /// Reads the configuration file again and publishes it if it has changed. An invalid file changes nothing.
    pub async fn reload(&self) -> Result<(), String> {
        self.publisher.reload(self.file_reader()).await
    }

    pub fn last_reload(&self) -> Reload {
        self.publisher.last_reload()
    }

    fn file_reader(&self) -> impl FnOnce() -> Result<OwnFile, String> + Clone + Send + use<> {
        let path = self.settings.config_file.clone();
        move || path.map_or(Ok(OwnFile::default()), |path| OwnFile::read(&path))
    }

    async fn read_store(&self) -> Result<Arc<Kv>, String> {
        store::read(&self.node, store::deadline()).await.map_err(|error| error.to_string())
    }

    /// The active configuration, if there is one.
    pub async fn configuration(&self) -> Result<Option<Document>, String> {
        self.read_store().await?.get(CONFIG).map(|entry| Document::decode(&entry.value)).transpose()
    }

    /// Sets the configuration for all nodes; `None` removes it.
    pub async fn set_configuration(&self, document: Option<&Document>) -> Result<(), String> {
        let bytes = document.map(Document::encode).transpose()?;
        let written = store::write(&self.node, Vec::new(), vec![store::set(CONFIG.to_string(), bytes)], store::deadline()).await;
        written.map(drop).map_err(|error| error.to_string())
    }

    /// Returns alert episodes with their notifications, newest first. The outer error means that the cluster is unavailable or the node has no
    /// memory for it, the inner one that the matchers are too expensive.
    pub async fn history(&self, query: HistoryQuery, client: &Client) -> Result<Result<Vec<Episode>, String>, String> {
        let kv = self.read_store().await?;
        let read = move || {
            let documents = || kv.list(HISTORY).map(|(key, entry)| (key, entry.value.as_slice()));
            // After a refusal the result is not used.
            let has_room = heap::request_may_allocate(documents().map(|(_, value)| value.len()).sum());
            if has_room { episodes(documents(), &query) } else { Ok(Vec::new()) }
        };
        parse_request(Some(Heavy::Read(client.to_string())), read).await
    }

    pub fn write_metrics(&self, page: &mut Page) {
        let counts = self.here().map(|leadership| leadership.counts());
        let (meta, has_majority) = (self.node.meta(), self.node.hears_majority());
        let members = meta.members.values().filter(|member| !member.is_removed()).count();
        // Without a majority, the list of members may be outdated.
        let living = if has_majority { Members::of(&meta).evaluators.len().clamp(1, members.max(1)) } else { 1 };
        let config_hash = meta.kv.get(CONFIG).map_or(0, |entry| hash(&entry.value));
        self.context.metrics.write(page, &ClusterGauges { counts, members, living, config_hash, reload: self.last_reload(), has_majority });
    }
}

/// Waits for `call` while its node `leads`. A short timeout would abort a large batch of alerts midway, and again at each retry.
async fn while_leading<T>(call: impl Future<Output = T>, leads: impl Fn() -> bool) -> Option<T> {
    let (mut call, start) = (pin!(call), tokio::time::Instant::now());
    loop {
        match tokio::time::timeout(LEADER_CHECK_INTERVAL, call.as_mut()).await {
            Ok(answer) => return Some(answer),
            Err(_) if start.elapsed() < ATTEMPT_TIMEOUT && leads() => {}
            Err(_) => return None,
        }
    }
}

/// Holds a permit of `turns` from parsing to commit.
async fn write_here(leadership: &Leadership, turns: Option<&Arc<FairSemaphore<String>>>, call: wire::ApiCall) -> Result<Reply, Status> {
    let wire::ApiCall { method, path, content_type, body, random, sender, .. } = call;
    let random = random[..].try_into().map_err(|_| Status::invalid_argument("a call needs 16 random bytes"))?;
    // Silences contain regular expressions, and a large list of alerts takes long to parse.
    let (is_silence, bytes) = (path == "/silences", body.len());
    let heavy = (is_silence || body.len() > SMALL_BYTES).then(|| Heavy::Write(format!("{is_silence} {sender}")));
    let turn = if let Some(turns) = turns { turns.acquire(sender.clone()).await.ok() } else { None };
    let (sender, client) = (AlertSender::client(&sender), sender);
    let read = move || api::Write { method: &method, path: &path, content_type: content_type.as_deref(), body: &body, sender }.read();
    // The parser holds the permit until it ends, even if the call times out.
    let (read, _turn) = parse_request(heavy, move || (read(), turn)).await.map_err(Status::resource_exhausted)?;
    let mut change = match read {
        Ok(change) => change,
        Err(refusal) => return Ok(refusal),
    };
    let line = if matches!(change, Change::Alerts(_)) { Queue::Clients } else { Queue::Silences };
    let write =
        leadership.work_in_parts(line, &client, bytes, move |state, now_ms| api::write(&mut state.manager, &mut change, random, now_ms));
    write.await.map_err(|_| not_here())
}

/// Posts alerts from the cluster's rules. `alerts` is called on a blocking thread.
async fn post_here(
    leadership: &Leadership,
    alerts: impl FnOnce() -> Vec<PostedAlert> + Send + 'static,
) -> Result<wire::PostAlertsReply, Status> {
    let mut alerts = read_on_blocking_thread(None, alerts).await.map_err(Status::internal)?;
    let mut begun = None;
    let post = leadership.work_in_parts(Queue::Rules, "rules", 0, move |state, now_ms| {
        let (batch, refusals) = begun.get_or_insert_with(|| state.batch_of_rules(std::mem::take(&mut alerts), now_ms));
        state.manager.take_part(batch, now_ms);
        batch.is_done().then(|| [std::mem::take(refusals), batch.errors()].concat())
    });
    Ok(wire::PostAlertsReply { refusals: post.await.map_err(|_| not_here())? })
}

fn not_here() -> Status {
    Status::failed_precondition("this node does not run the alert manager")
}

fn to_wire(alert: PostedAlert) -> wire::Alert {
    wire::Alert {
        labels: alert.labels.into_iter().collect(),
        annotations: alert.annotations.into_iter().collect(),
        starts_ms: alert.starts_ms,
        ends_ms: alert.ends_ms,
        generator_url: alert.generator_url,
        evaluated_ms: alert.evaluated_ms,
    }
}

fn from_wire(alert: wire::Alert) -> PostedAlert {
    PostedAlert {
        labels: alert.labels.into_iter().collect(),
        annotations: alert.annotations.into_iter().collect(),
        starts_ms: alert.starts_ms,
        ends_ms: alert.ends_ms,
        generator_url: alert.generator_url,
        evaluated_ms: alert.evaluated_ms,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_call_is_aborted_only_when_the_leader_changes_or_hangs() {
        let slow = || tokio::time::sleep(4 * LEADER_CHECK_INTERVAL);
        assert!(while_leading(slow(), || true).await.is_some());
        assert!(while_leading(slow(), || false).await.is_none());
        assert!(while_leading(std::future::pending::<()>(), || true).await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_waits_the_longest_time_of_a_call_sees_its_end() {
        let call = async {
            tokio::time::sleep(LEADER_WAIT).await;
            while_leading(std::future::pending::<()>(), || true).await
        };
        assert!(tokio::time::timeout(CALL_TIME_MAX, call).await.is_ok());
    }
}
