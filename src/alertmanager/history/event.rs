//! The events of the history, and the documents that store them.
//!
//! Events are stored in pieces, each named by its start time. While a piece is open, each write adds a part, `PIECE/NUMBER`, with only the
//! new events. A full piece is written once as a whole, and its parts are deleted.

use std::collections::BTreeSet;

use alerting::manager::notification_log::Fingerprints;
use model::labels::LabelSet;
use serde::{Deserialize, Serialize};

use crate::alertmanager::keys::HISTORY;

/// One event. Times are Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    Began {
        at_ms: i64,
        alert: u64,
        labels: LabelSet,
    },
    Ended {
        at_ms: i64,
        alert: u64,
    },
    #[serde(rename = "told")]
    Attempt(Attempt),
}

/// A notification attempt, or several consecutive attempts that failed in the same way.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Attempt {
    pub at_ms: i64,
    pub firing: Fingerprints,
    pub resolved: Fingerprints,
    /// Both sets are symmetric differences from those of the previous event with the same [`Attempt::destination`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_difference: bool,
    /// The group key: the matchers of the route, and the group's labels.
    pub route: String,
    pub receiver: String,
    /// Such as `webhook[0]`.
    pub integration: String,
    pub reason: String,
    /// The idempotency key.
    pub key: String,
    pub attempts: u32,
    pub result: AttemptResult,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
    /// When this integration is next notified of the group.
    pub next_ms: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AttemptResult {
    Delivered,
    /// It will be retried.
    Failed,
    /// It is not retried before the next flush.
    Refused,
}

/// The alerts of a notification: those that fire, and those that are resolved.
pub type NotifiedAlerts = [BTreeSet<u64>; 2];
/// Group key, receiver and integration.
pub type Destination = [String; 3];

impl Attempt {
    pub fn destination(&self) -> Destination {
        [self.route.clone(), self.receiver.clone(), self.integration.clone()]
    }

    /// Whether `later` is a retry of this attempt, and replaces it.
    pub fn is_retried_by(&self, later: &Attempt) -> bool {
        self.key == later.key && self.result == AttemptResult::Failed
    }

    pub fn take_alerts(&mut self) -> NotifiedAlerts {
        [std::mem::take(&mut self.firing.0), std::mem::take(&mut self.resolved.0)]
    }
}

/// A piece or a part of one in the store.
pub struct Document<'a> {
    pub key: &'a str,
    pub value: &'a [u8],
    pub begins_ms: i64,
    pub is_part: bool,
    /// A part of a piece that is already written as a whole, left behind by a crash.
    pub is_obsolete: bool,
}

impl Document<'_> {
    /// Empty if the document is obsolete or cannot be decoded.
    pub fn events(&self) -> Vec<Event> {
        if self.is_obsolete {
            return Vec::new();
        }
        serde_json::from_slice(self.value).unwrap_or_else(|error| {
            tracing::warn!(key = self.key, %error, "a piece of the history of alerts can't be read");
            Vec::new()
        })
    }
}

/// Parses the keys of documents, which must be in key order.
pub fn documents<'a>(stored: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> impl Iterator<Item = Document<'a>> {
    let mut whole = None;
    stored.into_iter().filter_map(move |(key, value)| {
        let name = key.strip_prefix(HISTORY)?;
        let (begins_ms, is_part) = (i64::from_str_radix(name.split('/').next()?, 16).ok()?, name.contains('/'));
        if !is_part {
            whole = Some(begins_ms);
        }
        Some(Document { key, value, begins_ms, is_part, is_obsolete: is_part && whole == Some(begins_ms) })
    })
}

pub fn piece_key(begins_ms: i64) -> String {
    format!("{HISTORY}{begins_ms:016x}")
}

pub fn part_key(begins_ms: i64, number: usize) -> String {
    format!("{}/{number:04x}", piece_key(begins_ms))
}
