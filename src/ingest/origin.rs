//! Where a write comes from.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::fairness::Client;
use crate::system::mutex::Mutex;

/// The ways in which samples are ingested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    Scrape,
    Rule,
    RemoteWrite,
    Otlp,
    Influx,
    Push,
    Text,
    Native,
    JsonLines,
    Csv,
}

impl Protocol {
    pub const ALL: [Protocol; 10] = {
        use Protocol::*;
        [Scrape, Rule, RemoteWrite, Otlp, Influx, Push, Text, Native, JsonLines, Csv]
    };

    /// The value of the label `protocol`.
    pub fn name(self) -> &'static str {
        match self {
            Protocol::Scrape => "scrape",
            Protocol::Rule => "rule",
            Protocol::RemoteWrite => "remote_write",
            Protocol::Otlp => "otlp",
            Protocol::Influx => "influx",
            Protocol::Push => "push",
            Protocol::Text => "text",
            Protocol::Native => "native",
            Protocol::JsonLines => "json_lines",
            Protocol::Csv => "csv",
        }
    }
}

/// Stands for whoever chooses the series of a write: a remote client, a job or namespace, or a kind of the node's own work.
#[derive(Clone, Copy, Debug)]
pub struct SenderId {
    pub own: u64,
    /// That of its Kubernetes cluster, if it is a namespace.
    pub cluster: Option<u64>,
}

impl From<u64> for SenderId {
    fn from(own: u64) -> SenderId {
        SenderId { own, cluster: None }
    }
}

/// One request, target or rule. Rejected samples are recorded under it.
#[derive(Debug)]
pub struct Origin {
    pub protocol: Protocol,
    /// The client whose share of the node's resources the write uses.
    pub client: Client,
    sender_id: SenderId,
    /// The user agent of a request; the full name of a target or rule.
    name: String,
    /// The time and message of the last rejection.
    last_refusal: Mutex<Option<(Instant, String)>>,
}

impl Origin {
    pub fn new(protocol: Protocol, client: Client, name: String) -> Origin {
        let sender_id = if client == Client::Node { protocol as u64 } else { client.id() }.into();
        Origin { protocol, client, sender_id, name, last_refusal: Mutex::default() }
    }

    /// A target of the job or namespace with this id.
    pub fn of_target(sender_id: SenderId, name: String) -> Origin {
        Origin { sender_id, ..Origin::new(Protocol::Scrape, Client::Node, name) }
    }

    /// A readable name: `user agent at 10.0.0.7 (vmagent)`, or the target or rule.
    pub fn sender(&self) -> String {
        match &self.client {
            Client::Node => self.name.clone(),
            client if self.name.is_empty() => client.to_string(),
            client => format!("{client} ({})", self.name),
        }
    }

    pub fn record_refusal(&self, text: String) {
        *self.last_refusal.lock() = Some((Instant::now(), text));
    }

    pub fn forget_refusal(&self) {
        *self.last_refusal.lock() = None;
    }

    /// The message of the last rejection, unless it is older than `within`.
    pub fn last_refusal(&self, within: Duration) -> Option<String> {
        self.last_refusal.lock().as_ref().filter(|(at, _)| at.elapsed() <= within).map(|(_, text)| text.clone())
    }
}

/// The origins of the series in a write. Without an origin, rejections are reported to the caller but not recorded.
#[derive(Clone, Default)]
pub struct Origins {
    origins: Vec<Arc<Origin>>,
    /// The index of the first series of each origin after the first.
    starts: Vec<usize>,
    /// If it is not that of the first origin.
    client: Option<Client>,
    /// Of the series without an origin.
    sender_id: Option<SenderId>,
}

impl Origins {
    /// For a write that uses this client's share, whatever origins are added.
    pub fn of(client: Client) -> Origins {
        Origins { client: Some(client), ..Origins::default() }
    }

    /// For samples of rules whose rejections are not recorded.
    pub fn of_rules() -> Origins {
        Origins { sender_id: Some((Protocol::Rule as u64).into()), ..Origins::default() }
    }

    /// Assigns the series from `first_series` on to `origin`. Decoder rejections and conflicts are attributed to the first origin.
    pub fn push(&mut self, origin: &Arc<Origin>, first_series: usize) {
        if self.origins.last().is_some_and(|last| Arc::ptr_eq(last, origin)) {
            return;
        }
        self.starts.extend((!self.origins.is_empty()).then_some(first_series));
        self.origins.push(Arc::clone(origin));
    }

    /// One origin per part of the write.
    pub fn all(&self) -> &[Arc<Origin>] {
        &self.origins
    }

    /// The index of the first series of each part after the first.
    pub fn part_starts(&self) -> Vec<usize> {
        self.starts.clone()
    }

    /// Stands for the sender of the series with this index. `None` for stale markers and for what is written again.
    pub fn sender_id(&self, series: usize) -> Option<SenderId> {
        let part = self.starts.partition_point(|start| *start <= series);
        self.origins.get(part).map(|origin| origin.sender_id).or(self.sender_id)
    }

    /// The client whose share of the node's resources the write uses.
    pub fn client(&self) -> &Client {
        self.client.as_ref().or(self.origins.first().map(|origin| &origin.client)).unwrap_or(&Client::Node)
    }
}

impl From<&Arc<Origin>> for Origins {
    fn from(origin: &Arc<Origin>) -> Origins {
        Origins { origins: vec![Arc::clone(origin)], ..Origins::default() }
    }
}
