//! The history: every episode of an alert, and who was told about it with what result.
//!
//! The leader notes events: an alert begins, it ends, somebody is told. They are kept in pieces of the store that are named by the time at
//! which they begin, so a write costs one small document, and what is old goes by its name. Whoever asks puts episodes together again.

use std::collections::BTreeMap;
use std::sync::Arc;

use alerting::manager::Manager;
use alerting::manager::labels::LabelSet;
use alerting::manager::matcher::{AlertMatcher, all_match};
use alerting::manager::routing::shown;
use alerting::manager::told::Fingerprints;
use raft::meta::kv::KvChange;
use serde::{Deserialize, Serialize};

use super::store::HISTORY;

/// A piece is closed from this size on.
const PIECE_BYTES: usize = 32 << 10;
/// The oldest pieces go first.
const PIECES_MAX: usize = 512;
/// Alerts of one notification that are remembered.
const ALERTS_MAX: usize = 20_000;
/// Old pieces that go at once. Alerts that still fire are noted anew, so this must come to an end.
const FORGOTTEN_AT_ONCE: usize = 10;
/// The newest notifications of an episode that are shown.
const NOTIFICATIONS_MAX: usize = 1000;

/// Something that happened. Times are Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    Began { at_ms: i64, alert: u64, labels: LabelSet },
    Ended { at_ms: i64, alert: u64 },
    Told(Told),
}

/// An attempt to notify, or several in a row that failed alike.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Told {
    pub at_ms: i64,
    pub firing: Fingerprints,
    pub resolved: Fingerprints,
    /// The key of the group: the matchers that led there, and its labels.
    pub route: String,
    pub receiver: String,
    /// Such as `webhook[0]`.
    pub integration: String,
    pub reason: String,
    /// The idempotency key.
    pub key: String,
    pub attempts: u32,
    pub result: ToldResult,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
    /// When this integration hears of the group again.
    pub next_ms: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ToldResult {
    Delivered,
    /// It is tried again.
    Failed,
    /// It is not tried again before the next flush.
    Refused,
}

/// What the leader has of the history: the piece that is being written, and which alerts fire.
#[derive(Default)]
pub struct History {
    /// When each piece begins; the last one is open.
    pieces: Vec<i64>,
    events: Vec<Event>,
    bytes: usize,
    /// Alerts that fire, with the piece that knows their labels.
    firing: BTreeMap<u64, i64>,
    changed: bool,
    /// Pieces that became full since the last write, and those that are too old.
    closed: Vec<(i64, Vec<Event>)>,
    removed: Vec<i64>,
}

impl History {
    /// Goes on where another leader ended. A piece that can't be read is left alone.
    pub fn load<'a>(pieces: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> History {
        let mut history = History::default();
        for (key, value) in pieces {
            let Some(begins_ms) = begin_of(key) else { continue };
            history.events = read(key, value);
            history.bytes = value.len();
            history.pieces.push(begins_ms);
            for event in &history.events {
                match event {
                    Event::Began { alert, .. } => drop(history.firing.insert(*alert, begins_ms)),
                    Event::Ended { alert, .. } => drop(history.firing.remove(alert)),
                    Event::Told(_) => {}
                }
            }
        }
        history
    }

    /// Notes which alerts have begun and ended since the last call, and forgets what happened before `oldest_ms`.
    pub fn observe(&mut self, manager: &Manager, oldest_ms: i64, now_ms: i64) {
        let mut over = self.firing.clone();
        for (fingerprint, alert) in manager.alerts() {
            if alert.is_resolved(now_ms) {
                if over.remove(&fingerprint).is_some() {
                    self.end(fingerprint, alert.ends_ms);
                }
            } else if over.remove(&fingerprint).is_none() {
                self.begin(fingerprint, alert.starts_ms, &alert.labels, now_ms);
            }
        }
        for fingerprint in over.into_keys() {
            self.end(fingerprint, now_ms);
        }
        self.forget(manager, oldest_ms, now_ms);
    }

    fn begin(&mut self, alert: u64, at_ms: i64, labels: &LabelSet, now_ms: i64) {
        let piece = self.add(Event::Began { at_ms, alert, labels: shown(labels) }, now_ms);
        self.firing.insert(alert, piece);
    }

    fn end(&mut self, alert: u64, at_ms: i64) {
        self.firing.remove(&alert);
        self.add(Event::Ended { at_ms, alert }, at_ms);
    }

    pub fn told(&mut self, mut told: Told) {
        for alerts in [&mut told.firing, &mut told.resolved] {
            if let Some(first) = alerts.0.iter().nth(ALERTS_MAX).copied() {
                alerts.0.split_off(&first);
            }
        }
        let same = |event: &&mut Event| matches!(event, Event::Told(known) if known.key == told.key && known.result == ToldResult::Failed);
        if let Some(Event::Told(known)) = self.events.iter_mut().rev().find(same) {
            *known = told;
            self.changed = true;
            return;
        }
        let now_ms = told.at_ms;
        self.add(Event::Told(told), now_ms);
    }

    /// Adds an event and answers the piece that has it.
    fn add(&mut self, event: Event, now_ms: i64) -> i64 {
        let last = self.pieces.last().copied();
        let piece = match last.filter(|_| self.bytes < PIECE_BYTES) {
            Some(piece) => piece,
            None => {
                if let Some(full) = last.filter(|_| self.changed) {
                    self.closed.push((full, std::mem::take(&mut self.events)));
                }
                // Pieces have names of their own, also when the clock was set back.
                let begins_ms = last.map_or(now_ms, |last| now_ms.max(last + 1));
                self.pieces.push(begins_ms);
                (self.events, self.bytes) = (Vec::new(), 0);
                begins_ms
            }
        };
        self.bytes += serde_json::to_vec(&event).map_or(0, |bytes| bytes.len());
        self.events.push(event);
        self.changed = true;
        piece
    }

    fn forget(&mut self, manager: &Manager, oldest_ms: i64, now_ms: i64) {
        let is_old = |pieces: &[i64]| pieces.len() > PIECES_MAX || pieces.get(1).is_some_and(|next| *next < oldest_ms);
        for _ in 0..FORGOTTEN_AT_ONCE {
            if !is_old(&self.pieces) {
                return;
            }
            let piece = self.pieces.remove(0);
            self.removed.push(piece);
            // What still fires begins in a newer piece from now on.
            let firing: Vec<u64> = self.firing.iter().filter(|(_, begun)| **begun == piece).map(|(alert, _)| *alert).collect();
            for (fingerprint, alert) in manager.alerts().filter(|(fingerprint, _)| firing.binary_search(fingerprint).is_ok()) {
                self.begin(fingerprint, alert.starts_ms, &alert.labels, now_ms);
            }
        }
    }

    /// What the store has to write since the last call.
    pub fn changes(&mut self) -> Vec<KvChange> {
        let key = |begins_ms: i64| format!("{HISTORY}{begins_ms:016x}");
        // Invariant: maps with text as keys can always be written as JSON.
        let put = |piece, events: &Vec<Event>| KvChange::Put { key: key(piece), value: serde_json::to_vec(events).unwrap_or_default() };
        let mut changes: Vec<KvChange> = self.closed.drain(..).map(|(piece, events)| put(piece, &events)).collect();
        if let Some(piece) = self.pieces.last().filter(|_| std::mem::take(&mut self.changed)) {
            changes.push(put(*piece, &self.events));
        }
        changes.extend(self.removed.drain(..).map(|piece| KvChange::Delete { key: key(piece) }));
        changes
    }
}

fn begin_of(key: &str) -> Option<i64> {
    i64::from_str_radix(key.strip_prefix(HISTORY)?, 16).ok()
}

fn read(key: &str, value: &[u8]) -> Vec<Event> {
    serde_json::from_slice(value).unwrap_or_else(|error| {
        tracing::warn!(key, %error, "a piece of the history of alerts can't be read");
        Vec::new()
    })
}

/// One time that an alert fired.
#[derive(Clone, Debug, PartialEq)]
pub struct Episode {
    pub alert: u64,
    pub labels: LabelSet,
    pub began_ms: i64,
    pub ended_ms: Option<i64>,
    /// Whether each told that it fires, in order of time.
    pub notifications: Vec<(bool, Arc<Told>)>,
}

/// Which episodes are asked for.
#[derive(Clone, Debug)]
pub struct Question {
    /// Those that overlap this time, both ends included.
    pub start_ms: i64,
    pub end_ms: i64,
    pub matchers: Vec<AlertMatcher>,
    pub limit: usize,
}

/// Puts episodes together from pieces in their order; the newest episode comes first.
pub fn episodes<'a>(pieces: impl IntoIterator<Item = (&'a str, &'a [u8])>, question: &Question) -> Vec<Episode> {
    let mut found: Vec<Episode> = Vec::new();
    // The last episode of each alert that is asked for.
    let mut latest: BTreeMap<u64, usize> = BTreeMap::new();
    for event in pieces.into_iter().flat_map(|(key, value)| read(key, value)) {
        match event {
            Event::Began { at_ms, alert, labels } => {
                // One that fires for longer than the history goes back is noted again.
                let goes_on = latest.get(&alert).is_some_and(|index| found[*index].ended_ms.is_none());
                if !goes_on && all_match(&question.matchers, &labels) {
                    latest.insert(alert, found.len());
                    found.push(Episode { alert, labels, began_ms: at_ms, ended_ms: None, notifications: Vec::new() });
                }
            }
            Event::Ended { at_ms, alert } => {
                if let Some(index) = latest.get(&alert) {
                    // Whoever sends the end may say that it was before the beginning.
                    found[*index].ended_ms = Some(at_ms.max(found[*index].began_ms));
                }
            }
            Event::Told(told) => {
                let alerts = told.firing.0.iter().map(|alert| (*alert, true)).chain(told.resolved.0.iter().map(|alert| (*alert, false)));
                let brief = Arc::new(Told { firing: Fingerprints::default(), resolved: Fingerprints::default(), ..told.clone() });
                for (alert, firing) in alerts {
                    if let Some(index) = latest.get(&alert) {
                        let notifications = &mut found[*index].notifications;
                        if notifications.len() >= NOTIFICATIONS_MAX {
                            notifications.remove(0);
                        }
                        notifications.push((firing, Arc::clone(&brief)));
                    }
                }
            }
        }
    }
    found.retain(|episode| episode.began_ms <= question.end_ms && episode.ended_ms.is_none_or(|ended_ms| ended_ms >= question.start_ms));
    found.sort_by_key(|episode| std::cmp::Reverse(episode.began_ms));
    found.truncate(question.limit);
    found
}

#[cfg(test)]
mod tests {
    use alerting::manager::alert::PostedAlert;
    use alerting::manager::{Setup, default_templates};

    use super::super::configuration::Configuration;
    use super::*;

    const DAY_MS: i64 = 86_400_000;

    fn manager() -> Manager {
        let config = Configuration::without_file().expect("valid").config;
        let templates = default_templates([]).expect("valid").into();
        Manager::new(Setup { config: config.into(), templates, external_url: "".into() }, 0)
    }

    fn post(manager: &mut Manager, name: &str, ends_ms: i64, now_ms: i64) {
        let labels = LabelSet::from([("alertname".to_string(), name.to_string())]);
        let alert = PostedAlert { labels, starts_ms: Some(now_ms.min(ends_ms)), ends_ms: Some(ends_ms), ..PostedAlert::default() };
        assert_eq!(manager.take([alert], now_ms), Vec::<String>::new());
    }

    fn told(alert: u64, at_ms: i64, result: ToldResult) -> Told {
        let (firing, resolved) = (Fingerprints([alert].into()), Fingerprints::default());
        let text = String::new;
        let (route, receiver, integration, reason) = (text(), "ops".to_string(), "webhook[0]".to_string(), text());
        Told {
            at_ms,
            firing,
            resolved,
            route,
            receiver,
            integration,
            reason,
            key: "k".into(),
            attempts: 1,
            result,
            error: text(),
            next_ms: None,
        }
    }

    /// What the store has after a commit.
    fn commit(history: &mut History, store: &mut BTreeMap<String, Vec<u8>>) {
        for change in history.changes() {
            match change {
                KvChange::Put { key, value } => drop(store.insert(key, value)),
                KvChange::Delete { key } => drop(store.remove(&key)),
            }
        }
    }

    fn list(store: &BTreeMap<String, Vec<u8>>) -> Vec<Episode> {
        let question = Question { start_ms: 0, end_ms: i64::MAX, matchers: Vec::new(), limit: 1000 };
        episodes(store.iter().map(|(key, value)| (key.as_str(), value.as_slice())), &question)
    }

    #[test]
    fn episodes_survive_a_change_of_the_leader() {
        let (mut manager, mut store, mut history) = (manager(), BTreeMap::new(), History::default());
        post(&mut manager, "A", 50_000, 1_000);
        history.observe(&manager, 0, 1_000);
        let alert = manager.alerts().next().expect("one").0;
        history.told(told(alert, 2_000, ToldResult::Failed));
        history.told(told(alert, 3_000, ToldResult::Delivered));
        commit(&mut history, &mut store);

        let mut history = History::load(store.iter().map(|(key, value)| (key.as_str(), value.as_slice())));
        history.observe(&manager, 0, 60_000);
        commit(&mut history, &mut store);
        post(&mut manager, "A", 90_000, 70_000);
        history.observe(&manager, 0, 70_000);
        commit(&mut history, &mut store);

        let found = list(&store);
        let times: Vec<_> = found.iter().map(|episode| (episode.began_ms, episode.ended_ms, episode.notifications.len())).collect();
        assert_eq!(times, [(70_000, None, 0), (1_000, Some(50_000), 1)]);
        assert_eq!(found[1].notifications[0].1.result, ToldResult::Delivered, "the failure before it is the same notification");
    }

    #[test]
    fn old_pieces_go_and_what_fires_stays_known() {
        let (mut manager, mut store, mut history) = (manager(), BTreeMap::new(), History::default());
        post(&mut manager, "A", i64::MAX / 2, 1_000);
        for day in 0..10 {
            let now_ms = 1_000 + day * DAY_MS;
            history.observe(&manager, now_ms - 3 * DAY_MS, now_ms);
            for index in 0..400 {
                history.told(Told { key: format!("{day}-{index}"), ..told(7, now_ms, ToldResult::Delivered) });
                commit(&mut history, &mut store);
            }
        }
        assert!(store.values().all(|piece| piece.len() < PIECE_BYTES + 1000));
        let oldest = begin_of(store.keys().next().expect("some")).expect("a time");
        assert!(oldest >= 5 * DAY_MS, "{oldest}");
        let found = list(&store);
        assert_eq!((found.len(), found[0].began_ms), (1, 1_000));
    }
}
