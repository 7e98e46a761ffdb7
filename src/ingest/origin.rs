//! Where a write comes from.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::fairness::Client;

/// The ways by which samples come in.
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

/// One request, target or rule. Refused samples are recorded under it.
#[derive(Debug)]
pub struct Origin {
    pub protocol: Protocol,
    /// Whose share of the node the write uses.
    pub client: Client,
    /// The user agent of a request; the whole name of a target or rule.
    name: String,
    /// What was refused last, and when.
    last_refusal: Mutex<Option<(Instant, String)>>,
}

impl Origin {
    pub fn new(protocol: Protocol, client: Client, name: String) -> Origin {
        Origin { protocol, client, name, last_refusal: Mutex::default() }
    }

    /// For people: `user agent at 10.0.0.7 (vmagent)`, or the target or rule.
    pub fn sender(&self) -> String {
        match &self.client {
            Client::Node => self.name.clone(),
            client if self.name.is_empty() => client.to_string(),
            client => format!("{client} ({})", self.name),
        }
    }

    pub fn note_refusal(&self, text: String) {
        *self.last_refusal.lock() = Some((Instant::now(), text));
    }

    pub fn forget_refusal(&self) {
        *self.last_refusal.lock() = None;
    }

    /// What was refused last, unless that is longer ago than `within`.
    pub fn last_refusal(&self, within: Duration) -> Option<String> {
        self.last_refusal.lock().as_ref().filter(|(at, _)| at.elapsed() <= within).map(|(_, text)| text.clone())
    }
}

/// Whom the series of a write belong to. Without an origin, refusals are reported to the caller but not recorded.
#[derive(Clone, Default)]
pub struct Origins {
    origins: Vec<Arc<Origin>>,
    /// The first series of each but the first.
    starts: Vec<usize>,
}

impl Origins {
    /// The series from this number on belong to `origin`. The first one also gets all refusals of the decoder, and conflicts.
    pub fn push(&mut self, origin: &Arc<Origin>, first_series: usize) {
        if self.origins.last().is_some_and(|last| Arc::ptr_eq(last, origin)) {
            return;
        }
        self.starts.extend((!self.origins.is_empty()).then_some(first_series));
        self.origins.push(Arc::clone(origin));
    }

    /// One for each part.
    pub fn all(&self) -> &[Arc<Origin>] {
        &self.origins
    }

    /// The first series of each part but the first.
    pub fn part_starts(&self) -> Vec<usize> {
        self.starts.clone()
    }

    /// Whose share of the node the write uses.
    pub fn client(&self) -> &Client {
        self.origins.first().map_or(&Client::Node, |origin| &origin.client)
    }
}

impl From<&Arc<Origin>> for Origins {
    fn from(origin: &Arc<Origin>) -> Origins {
        Origins { origins: vec![Arc::clone(origin)], starts: Vec::new() }
    }
}
