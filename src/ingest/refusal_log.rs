//! Records all samples that this node received but did not store, for every protocol.
//!
//! It has an entry per sender and cause, and totals per protocol and cause. Log lines, metrics, `/api/v1/status/refused_samples`, the
//! `lastError` of targets and `tern admin status` are derived from it. It is kept in memory; totals are exact, the number of entries is
//! limited.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use proto::ingest as wire;
use proto::ingest::ingest_client::IngestClient;
use proto::ingest::ingest_server::{Ingest, IngestServer};
use raft::{Node, NodeId};
use tonic::{Request, Response, Status};

use crate::clock;
use crate::fairness::Client;
use crate::ingest::origin::{Origin, Protocol};
use crate::ingest::refusals::{RefusalCause, RefusalSummary, Refusals};
use crate::self_metrics::{Page, SelfMetrics};
use crate::system::mutex::Mutex;

/// Beyond this, the client with the most entries loses its oldest one.
const ENTRIES_MAX: usize = 1000;
/// An entry expires this long after its last rejection.
const KEPT_MS: i64 = 24 * 3_600_000;
/// Limit on the length of senders and examples, in characters.
const TEXT_CHARS_MAX: usize = 600;
/// An entry is logged when it is created, and again at this interval while rejections continue.
const LOG_AGAIN_MS: i64 = 10 * 60_000;
/// Limit on log lines per minute, across all entries.
const LOG_LINES_MAX: u32 = 30;
/// A node that takes longer is reported as not responding.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Each cause with its name in metrics and responses, and how to fix it.
const CAUSES: [(RefusalCause, &str, &str); 16] = [
    (RefusalCause::Malformed, "malformed", "Correct what the example quotes."),
    (RefusalCause::InvalidLabels, "invalid_labels", "Rename or drop the label at the sender."),
    (RefusalCause::InvalidValue, "invalid_value", "Correct the value at the sender, or stop sending this metric."),
    (RefusalCause::Unsupported, "unsupported", "Change the setting that the example names."),
    (RefusalCause::Conflict, "duplicate_timestamp", "Give the two sources of this series a label that tells them apart."),
    (RefusalCause::TooOld, "too_old", "Check the clock of the sender and the unit of its timestamps, or raise storage.retention."),
    (RefusalCause::TooFarInFuture, "too_far_in_future", "Check the clock of the sender and the unit of its timestamps."),
    (RefusalCause::SeriesLimit, "series_limit", "Drop the label that has too many values (see `tern top`), or raise the limit."),
    (RefusalCause::TooLarge, "too_large", "Send or expose less at a time, or raise the limit that the example names."),
    (RefusalCause::Denied, "denied", "Correct the address, tenant or account that the example names. A sender needs the role write."),
    (RefusalCause::Replaced, "replaced", "Unless this corrects a value, tell the points apart by a label, or add them up before sending."),
    (RefusalCause::Expired, "expired", "Keep these series longer (storage.retention_by_selector), or stop sending their past."),
    (RefusalCause::Downsampled, "already_downsampled", "To replace the aggregates, delete the time range first."),
    (RefusalCause::InvalidExemplar, "invalid_exemplar", "Correct the exemplars at the sender; their samples are stored."),
    (RefusalCause::Aborted, "aborted", "Stop a node only while its shards have a majority. Report an internal error with the node's log."),
    (RefusalCause::Warning, "warning", "No sample is refused; the example says what to change."),
];

/// The record of rejected samples; one per node.
pub struct RefusalLog {
    metrics: Arc<SelfMetrics>,
    state: Mutex<State>,
}

/// By protocol, sender and cause.
type EntriesOfClient = HashMap<(Protocol, String, RefusalCause), Entry>;

#[derive(Default)]
struct State {
    /// Denied requests share the key `None`, so that unauthenticated clients with many addresses cannot evict the entries of others.
    entries: HashMap<Option<Client>, EntriesOfClient>,
    /// The numbers of samples and of requests.
    totals: BTreeMap<(Protocol, RefusalCause), (u64, u64)>,
    /// The current minute since the Unix epoch, and the number of lines logged in it.
    logged: (i64, u32),
}

#[derive(Default)]
struct Entry {
    samples: u64,
    requests: u64,
    first_ms: i64,
    last_ms: i64,
    logged_ms: Option<i64>,
    example: String,
}

impl RefusalLog {
    pub fn new(metrics: Arc<SelfMetrics>) -> Arc<RefusalLog> {
        Arc::new(RefusalLog { metrics, state: Mutex::default() })
    }

    pub fn metrics(&self) -> &Arc<SelfMetrics> {
        &self.metrics
    }

    /// Records the rejections of a write; `origins` has one element per part.
    pub fn record(&self, origins: &[Arc<Origin>], refusals: &Refusals) {
        for (part, cause, group) in refusals.groups() {
            if let (Some(origin), Some(example)) = (origins.get(part), group.reasons.first()) {
                self.record_samples(origin, cause, group.samples, example);
            }
        }
    }

    /// Records rejected samples. `example` describes one of them, with its series and value if known.
    pub fn record_samples(&self, origin: &Origin, cause: RefusalCause, samples: u64, example: &str) {
        let ingest = &self.metrics.ingest;
        match cause {
            RefusalCause::Conflict => ingest.samples_conflicting.add(samples),
            RefusalCause::TooOld | RefusalCause::TooFarInFuture | RefusalCause::Expired => ingest.samples_out_of_bounds.add(samples),
            RefusalCause::SeriesLimit | RefusalCause::TooLarge => ingest.samples_over_limit.add(samples),
            RefusalCause::Downsampled => ingest.samples_downsampled.add(samples),
            RefusalCause::Aborted => ingest.samples_aborted.add(samples),
            // Replaced samples were counted as accepted.
            RefusalCause::InvalidExemplar | RefusalCause::Replaced => {}
            _ => ingest.samples_invalid.add(samples),
        }
        let counted = if cause == RefusalCause::InvalidExemplar { 0 } else { samples };
        origin.record_refusal(RefusalSummary { samples: counted, reasons: shortened(example) }.to_string());
        self.enter(origin, cause, (samples, 0), example, clock::now_ms());
    }

    /// Records a request or scrape that was rejected as a whole, and whose samples could not be counted.
    pub fn record_request(&self, origin: &Origin, cause: RefusalCause, reason: &str) {
        origin.record_refusal(shortened(reason));
        self.enter(origin, cause, (0, 1), reason, clock::now_ms());
    }

    fn enter(&self, origin: &Origin, cause: RefusalCause, (samples, requests): (u64, u64), example: &str, now_ms: i64) {
        let (sender, example) = (shortened(&origin.sender()), shortened(example));
        let mut state = self.state.lock();
        let State { entries, totals, logged } = &mut *state;
        let total = totals.entry((origin.protocol, cause)).or_default();
        *total = (total.0 + samples, total.1 + requests);
        let client = (cause != RefusalCause::Denied).then(|| origin.client.clone());
        let entry = entries.entry(client).or_default().entry((origin.protocol, sender.clone(), cause)).or_default();
        let is_new = now_ms - entry.last_ms > KEPT_MS;
        if is_new {
            *entry = Entry { first_ms: now_ms, ..Entry::default() };
        }
        (entry.samples, entry.requests, entry.last_ms) = (entry.samples + samples, entry.requests + requests, now_ms);
        entry.example.clone_from(&example);
        if logged.0 != now_ms / 60_000 {
            *logged = (now_ms / 60_000, 0);
        }
        let is_due = entry.logged_ms.is_none_or(|at| now_ms - at >= LOG_AGAIN_MS) && logged.1 < LOG_LINES_MAX;
        if is_due {
            (entry.logged_ms, logged.1) = (Some(now_ms), logged.1 + 1);
        }
        let (samples, requests) = (entry.samples, entry.requests);
        if is_new {
            state.evict_if_full();
        }
        drop(state);
        if is_due {
            let message = match cause {
                RefusalCause::Warning => "samples are stored with a warning",
                RefusalCause::InvalidExemplar => "exemplars are not stored",
                _ => "samples are not stored",
            };
            let (protocol, (cause, advice)) = (origin.protocol.name(), name_and_advice(cause));
            tracing::warn!(protocol, sender, cause, samples, requests, example, advice, "{message}");
        }
    }

    /// The entries of this node.
    fn entries(&self, now_ms: i64) -> Vec<wire::Refusal> {
        let state = self.state.lock();
        let recent = state.entries.values().flatten().filter(|(_, entry)| now_ms - entry.last_ms <= KEPT_MS);
        let entries = recent.map(|((protocol, sender, cause), entry)| wire::Refusal {
            protocol: protocol.name().to_owned(),
            sender: sender.clone(),
            cause: name_and_advice(*cause).0.to_owned(),
            samples: entry.samples,
            requests: entry.requests,
            first_ms: entry.first_ms,
            last_ms: entry.last_ms,
            example: entry.example.clone(),
            advice: name_and_advice(*cause).1.to_owned(),
        });
        entries.collect()
    }

    /// The entries of all nodes, merged by protocol, sender and cause, and the nodes that did not respond.
    pub async fn of_cluster(&self, node: &Node) -> (Vec<wire::Refusal>, Vec<NodeId>) {
        let members = node.status().members;
        let others = members.iter().filter(|member| member.state != "removed" && member.node_id != node.id());
        let answers = futures::future::join_all(others.map(|member| async { (member.node_id, ask(node, member.node_id).await) })).await;
        let silent = answers.iter().filter(|(_, answer)| answer.is_none()).map(|(id, _)| *id).collect();
        (joined(answers.into_iter().filter_map(|(_, answer)| answer).flatten().chain(self.entries(clock::now_ms()))), silent)
    }

    /// `tern_ingest_refused_samples_total` and `tern_ingest_refused_requests_total`.
    pub fn write_metrics(&self, page: &mut Page) {
        let totals = self.state.lock().totals.clone();
        let series = totals.iter().filter(|(_, (samples, _))| *samples > 0).map(|((protocol, cause), (samples, _))| {
            (format!("protocol=\"{}\",cause=\"{}\"", protocol.name(), name_and_advice(*cause).0), *samples as f64)
        });
        let help = "Samples that were not stored, by the way they came and the cause.";
        page.family("tern_ingest_refused_samples_total", "counter", help, series);
        let series = Protocol::ALL.map(|protocol| {
            let requests: u64 = totals.iter().filter(|((counted, _), _)| *counted == protocol).map(|(_, (_, requests))| requests).sum();
            (format!("protocol=\"{}\"", protocol.name()), requests as f64)
        });
        let help = "Requests and scrapes of which nothing was stored, because they were denied, malformed, too large or aborted.";
        page.family("tern_ingest_refused_requests_total", "counter", help, series);
    }

    /// The gRPC service through which other nodes read the entries.
    pub fn server(self: &Arc<Self>) -> IngestServer<RefusalLog> {
        IngestServer::from_arc(Arc::clone(self))
    }
}

impl State {
    fn evict_if_full(&mut self) {
        if self.entries.values().map(HashMap::len).sum::<usize>() <= ENTRIES_MAX {
            return;
        }
        let oldest_ms = |of_client: &HashMap<_, Entry>| of_client.values().map(|entry| entry.last_ms).min();
        if let Some(of_client) =
            self.entries.values_mut().max_by_key(|of_client| (of_client.len(), std::cmp::Reverse(oldest_ms(of_client))))
            && let Some(oldest) = of_client.iter().min_by_key(|(_, entry)| entry.last_ms).map(|(key, _)| key.clone())
        {
            of_client.remove(&oldest);
            // Otherwise each client would keep its peak capacity.
            of_client.shrink_to(2 * of_client.len());
        }
        self.entries.retain(|_, of_client| !of_client.is_empty());
    }
}

#[tonic::async_trait]
impl Ingest for RefusalLog {
    async fn refusals(&self, _: Request<wire::RefusalsRequest>) -> Result<Response<wire::RefusalsReply>, Status> {
        Ok(Response::new(wire::RefusalsReply { refusals: self.entries(clock::now_ms()) }))
    }
}

async fn ask(node: &Node, other: NodeId) -> Option<Vec<wire::Refusal>> {
    // Each entry has a sender and an example, at up to four bytes per character.
    let mut client = IngestClient::new(node.channel(other).ok()?).max_decoding_message_size(ENTRIES_MAX * (8 * TEXT_CHARS_MAX + 256));
    Some(tokio::time::timeout(ANSWER_TIMEOUT, client.refusals(wire::RefusalsRequest {})).await.ok()?.ok()?.into_inner().refusals)
}

/// Merges entries by protocol, sender and cause, and sorts the largest losses first.
fn joined(entries: impl Iterator<Item = wire::Refusal>) -> Vec<wire::Refusal> {
    let mut all: BTreeMap<(String, String, String), wire::Refusal> = BTreeMap::new();
    for mut entry in entries {
        let key = (entry.protocol.clone(), entry.sender.clone(), entry.cause.clone());
        if let Some(mut earlier) = all.remove(&key) {
            if earlier.last_ms > entry.last_ms {
                std::mem::swap(&mut earlier, &mut entry);
            }
            entry.samples += earlier.samples;
            entry.requests += earlier.requests;
            entry.first_ms = entry.first_ms.min(earlier.first_ms);
        }
        all.insert(key, entry);
    }
    let mut all: Vec<_> = all.into_values().collect();
    all.sort_by_key(|entry| std::cmp::Reverse(entry.samples + entry.requests));
    all
}

fn name_and_advice(cause: RefusalCause) -> (&'static str, &'static str) {
    let (_, name, advice) = CAUSES[cause as usize];
    (name, advice)
}

/// Truncates to one line of limited length, for display in terminals.
fn shortened(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).map(|letter| if letter.is_control() { ' ' } else { letter }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: i64 = 1_700_000_000_000;

    fn origin(client: u8, agent: impl ToString) -> Origin {
        Origin::new(Protocol::Otlp, Client::numbered(client), agent.to_string())
    }

    #[test]
    fn causes_stand_at_their_numbers() {
        assert!(CAUSES.iter().enumerate().all(|(at, (cause, ..))| *cause as usize == at));
        assert_eq!(CAUSES.len(), RefusalCause::Warning as usize + 1);
    }

    #[test]
    fn a_client_with_many_names_pushes_out_only_its_own_entries() {
        let log = RefusalLog::new(Arc::default());
        log.enter(&origin(1, "honest"), RefusalCause::TooOld, (5, 0), "old", NOW_MS);
        (1..=3000).for_each(|name| log.enter(&origin(2, name), RefusalCause::Malformed, (1, 0), "bad", NOW_MS + name));
        let entries = joined(log.entries(NOW_MS).into_iter());
        assert_eq!((entries.len(), entries[0].sender.as_str(), entries[0].samples), (ENTRIES_MAX, "127.0.0.1 (honest)", 5));
        assert_eq!(log.state.lock().totals[&(Protocol::Otlp, RefusalCause::Malformed)], (3000, 0), "totals stay exact");
    }

    #[test]
    fn denied_requests_from_many_addresses_push_out_only_each_other() {
        let log = RefusalLog::new(Arc::default());
        (0..20).for_each(|name| log.enter(&origin(1, name), RefusalCause::TooOld, (5, 0), "old", NOW_MS));
        (0..3000).for_each(|at| log.enter(&origin(at as u8, at), RefusalCause::Denied, (0, 1), "401", NOW_MS + at));
        assert_eq!(log.entries(NOW_MS).iter().filter(|entry| entry.cause == "too_old").count(), 20);
    }

    #[test]
    fn entries_of_nodes_are_added_up_and_forgotten_after_a_day() {
        let logs = [0, 1].map(|_| RefusalLog::new(Arc::default()));
        logs[0].enter(&origin(1, "a"), RefusalCause::TooOld, (5, 0), "later", NOW_MS + 9);
        logs[1].enter(&origin(1, "a"), RefusalCause::TooOld, (2, 1), "earlier", NOW_MS);
        let entries = joined(logs.iter().flat_map(|log| log.entries(NOW_MS)));
        let [entry] = entries.as_slice() else { panic!("{entries:?}") };
        assert_eq!((entry.samples, entry.requests, entry.first_ms, entry.last_ms, &*entry.example), (7, 1, NOW_MS, NOW_MS + 9, "later"));
        assert_eq!(logs[1].entries(NOW_MS + KEPT_MS + 1), []);
        logs[1].enter(&origin(1, "a"), RefusalCause::TooOld, (3, 0), "anew", NOW_MS + KEPT_MS + 1);
        assert_eq!(logs[1].entries(NOW_MS + KEPT_MS + 1)[0].samples, 3);
    }
}
