//! The history: every episode of an alert, with its notifications and their results.
//!
//! The leader records events: an alert starts, it ends, a notification is attempted. A write contains only new events, and old ones are
//! deleted by key ([`event`]). Queries rebuild the episodes ([`episodes`]).

mod event;
mod episodes;

use std::collections::{BTreeMap, HashMap, VecDeque};

use alerting::manager::Manager;
use alerting::manager::alert::Alert;
use alerting::manager::labels::pairs_bytes;
use alerting::manager::notification::Notification;
use alerting::manager::notification_log::Fingerprints;
use alerting::manager::routing::shown;
use raft::meta::kv::KvChange;

pub use self::episodes::{Episode, HistoryQuery, episodes};
pub use self::event::{Attempt, AttemptResult};

use self::event::{Destination, Event, NotifiedAlerts, documents, part_key, piece_key};

/// A piece is closed at this size.
const PIECE_BYTES: usize = 32 << 10;
/// The limit for all pieces. The oldest are deleted first.
pub(super) const BYTES_MAX: usize = 16 << 20;
/// The limit for the recorded alerts of one notification.
const ALERTS_MAX: usize = 20_000;
/// A longer group key or error is truncated: senders of alerts and receivers choose them.
const TEXT_BYTES_MAX: usize = 1 << 10;
/// Expired pieces that are deleted at a time. Alerts that still fire are recorded again, so this must be bounded.
const FORGOTTEN_AT_ONCE: usize = 10;
/// The approximate limit for the events of one scan. The next scan continues.
const OBSERVED_BYTES_MAX: usize = 2 << 20;
/// A notification with more alerts is recorded as a difference from the previous one.
const FEW_ALERTS: usize = 32;
/// Differences are unreadable once their base has expired, so the full list is written again after this time or this many bytes.
const FULL_LIST_MS: i64 = 86_400_000;
const FULL_LIST_BYTES: usize = BYTES_MAX / 8;

/// The leader's part of the history: the open piece and the firing alerts.
#[derive(Default)]
pub struct History {
    /// The start time and size of each closed piece.
    pieces: VecDeque<(i64, usize)>,
    open: Option<OpenPiece>,
    /// The newest piece that was deleted since the last scan.
    forgotten: Option<i64>,
    /// Firing alerts, each with the piece that has its labels.
    firing: BTreeMap<u64, i64>,
    /// The last notifications of large groups.
    last_attempts: HashMap<Destination, LastAttempt>,
    /// The size of all events that this leader has recorded.
    noted_bytes: usize,
    changes: Vec<KvChange>,
}

#[derive(Default)]
struct OpenPiece {
    begins_ms: i64,
    events: Vec<Event>,
    /// The size of its parts, written or not.
    bytes: usize,
    parts: usize,
    /// The events of the next part, as JSON.
    unwritten: Vec<Vec<u8>>,
}

struct LastAttempt {
    alerts: NotifiedAlerts,
    /// The time and [`History::noted_bytes`] when its alerts were last listed in full.
    listed: (i64, usize),
}

impl History {
    /// Restores the history from the store. Unreadable pieces are skipped.
    pub fn load<'a>(stored: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> History {
        let mut history = History::default();
        for document in documents(stored) {
            let (begins_ms, events) = (document.begins_ms, document.events());
            for event in &events {
                match event {
                    Event::Began { alert, .. } => drop(history.firing.insert(*alert, begins_ms)),
                    Event::Ended { alert, .. } => drop(history.firing.remove(alert)),
                    Event::Attempt(_) => {}
                }
            }
            if history.open.as_ref().is_some_and(|open| open.begins_ms != begins_ms) {
                history.close();
            }
            if document.is_obsolete {
                history.changes.push(KvChange::Delete { key: document.key.to_owned() });
            } else if document.is_part {
                let open = history.open.get_or_insert_with(|| OpenPiece { begins_ms, ..OpenPiece::default() });
                (open.bytes, open.parts) = (open.bytes + document.value.len(), open.parts + 1);
                open.events.extend(events);
            } else {
                history.pieces.push_back((begins_ms, document.value.len()));
            }
        }
        history
    }

    /// Records the alerts that have started or ended since the last call, and deletes events before `oldest_ms`.
    pub fn observe(&mut self, manager: &Manager, oldest_ms: i64, now_ms: i64) {
        let (mut begun, mut ended) = (Vec::new(), Vec::new());
        let mut known = self.firing.keys().copied().peekable();
        for (fingerprint, alert) in manager.alerts() {
            while let Some(gone) = known.next_if(|known| *known < fingerprint) {
                ended.push((gone, now_ms));
            }
            match (known.next_if_eq(&fingerprint).is_some(), alert.is_resolved(now_ms)) {
                (true, true) => ended.push((fingerprint, alert.ends_ms)),
                (false, false) => begun.push((fingerprint, alert)),
                _ => {}
            }
        }
        ended.extend(known.map(|gone| (gone, now_ms)));
        for (alert, at_ms) in ended {
            self.firing.remove(&alert);
            self.add(Event::Ended { at_ms, alert }, now_ms);
        }
        // Small alerts first, so that a flood of large ones does not delay them.
        begun.sort_by_cached_key(|(_, alert)| alert.labels.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>());
        let until = self.noted_bytes + OBSERVED_BYTES_MAX;
        for (fingerprint, alert) in begun {
            if self.noted_bytes < until {
                self.begin(fingerprint, alert, now_ms);
            }
        }
        self.forget(manager, oldest_ms, now_ms);
    }

    fn begin(&mut self, fingerprint: u64, alert: &Alert, now_ms: i64) {
        let piece = self.add(Event::Began { at_ms: alert.starts_ms, alert: fingerprint, labels: shown(&alert.labels) }, now_ms);
        self.firing.insert(fingerprint, piece);
    }

    /// Records the start of alerts that are about to be notified, if no scan has done so yet.
    pub fn record_notified(&mut self, manager: &Manager, notifications: &[Notification], now_ms: i64) {
        for notified in notifications.iter().flat_map(|notification| &notification.alerts) {
            if notified.firing
                && !self.firing.contains_key(&notified.fingerprint)
                && let Some(alert) = manager.alert(notified.fingerprint).filter(|alert| !alert.is_resolved(now_ms))
            {
                self.begin(notified.fingerprint, alert, now_ms);
            }
        }
    }

    /// Records a notification attempt.
    pub fn record_attempt(&mut self, mut attempt: Attempt) {
        for text in [&mut attempt.route, &mut attempt.error] {
            text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        }
        let mut alerts = attempt.take_alerts();
        for alerts in &mut alerts {
            if let Some(first) = alerts.iter().nth(ALERTS_MAX).copied() {
                alerts.split_off(&first);
            }
        }
        let count = |alerts: &NotifiedAlerts| alerts[0].len() + alerts[1].len();
        let before = self.last_attempts.remove(&attempt.destination());
        let difference = before.map(|before| ([&alerts[0] ^ &before.alerts[0], &alerts[1] ^ &before.alerts[1]], before.listed));
        let difference = difference.filter(|(difference, _)| count(difference) < count(&alerts));
        attempt.is_difference = difference.is_some();
        let ([firing, resolved], listed) = difference.unwrap_or_else(|| (alerts.clone(), (attempt.at_ms, self.noted_bytes)));
        (attempt.firing, attempt.resolved) = (Fingerprints(firing), Fingerprints(resolved));
        if count(&alerts) > FEW_ALERTS {
            self.last_attempts.insert(attempt.destination(), LastAttempt { alerts, listed });
        }
        let now_ms = attempt.at_ms;
        self.add(Event::Attempt(attempt), now_ms);
    }

    /// Adds an event and returns the start time of its piece.
    fn add(&mut self, event: Event, now_ms: i64) -> i64 {
        if self.open.as_ref().is_some_and(|open| open.bytes >= PIECE_BYTES) {
            self.close();
        }
        // Start times stay unique, even if the clock was set back.
        let begins_ms = self.pieces.back().map_or(now_ms, |(last_ms, _)| now_ms.max(last_ms + 1));
        let open = self.open.get_or_insert_with(|| OpenPiece { begins_ms, ..OpenPiece::default() });
        // Invariant: maps with text as keys can always be written as JSON.
        let json = serde_json::to_vec(&event).unwrap_or_default();
        (open.bytes, self.noted_bytes) = (open.bytes + json.len(), self.noted_bytes + json.len());
        open.unwritten.push(json);
        open.push(event);
        open.begins_ms
    }

    /// Writes the open piece as a whole, and then removes its parts.
    fn close(&mut self) {
        let Some(open) = self.open.take() else { return };
        let value = serde_json::to_vec(&open.events).unwrap_or_default();
        self.pieces.push_back((open.begins_ms, value.len()));
        self.changes.push(KvChange::Put { key: piece_key(open.begins_ms), value });
        self.changes.extend((0..open.parts).map(|number| KvChange::Delete { key: part_key(open.begins_ms, number) }));
        // Not left to the next scan: one flush can record all alerts, and a commit that the store refuses stops all notifications.
        while self.pieces.iter().map(|(_, bytes)| bytes).sum::<usize>() > BYTES_MAX {
            self.delete_oldest();
        }
    }

    /// For a store that is full: deletes the oldest pieces, at least `bytes` if there are as many. Returns false if there are none.
    pub fn shrink(&mut self, bytes: usize) -> bool {
        let mut freed = 0;
        while freed < bytes
            && let Some((_, piece_bytes)) = self.pieces.front().copied()
        {
            freed += piece_bytes;
            self.delete_oldest();
        }
        freed > 0
    }

    /// The oldest piece is deleted before newer ones are written. If it is not written yet, it never is.
    fn delete_oldest(&mut self) {
        let Some((piece, _)) = self.pieces.pop_front() else { return };
        let oldest = piece_key(piece);
        self.changes.retain(|change| !matches!(change, KvChange::Put { key, .. } if *key == oldest));
        self.changes.insert(0, KvChange::Delete { key: oldest });
        self.forgotten = Some(piece);
    }

    fn forget(&mut self, manager: &Manager, oldest_ms: i64, now_ms: i64) {
        let noted_bytes = self.noted_bytes;
        self.last_attempts.retain(|_, last| now_ms - last.listed.0 < FULL_LIST_MS && noted_bytes - last.listed.1 < FULL_LIST_BYTES);
        for _ in 0..FORGOTTEN_AT_ONCE {
            let next_ms = self.pieces.get(1).map(|(next_ms, _)| *next_ms).or(self.open.as_ref().map(|open| open.begins_ms));
            if next_ms.is_some_and(|next_ms| next_ms < oldest_ms) {
                self.delete_oldest();
            }
        }
        let Some(newest_forgotten) = self.forgotten.take() else { return };
        // Firing alerts are recorded again in a newer piece, unless they are so large that they would keep evicting themselves.
        let firing = || manager.alerts().filter(|(_, alert)| !alert.is_resolved(now_ms));
        if firing().map(|(_, alert)| pairs_bytes(alert.labels.iter()) + 64).sum::<usize>() <= BYTES_MAX / 2 {
            for (fingerprint, alert) in firing() {
                if self.firing.get(&fingerprint).is_some_and(|piece| *piece <= newest_forgotten) {
                    self.begin(fingerprint, alert, now_ms);
                }
            }
        }
    }

    /// The changes to commit since the last call.
    pub fn changes(&mut self) -> Vec<KvChange> {
        if let Some(open) = self.open.as_mut().filter(|open| !open.unwritten.is_empty()) {
            let value = [&b"["[..], &std::mem::take(&mut open.unwritten).join(&b','), b"]"].concat();
            self.changes.push(KvChange::Put { key: part_key(open.begins_ms, open.parts), value });
            open.parts += 1;
        }
        std::mem::take(&mut self.changes)
    }
}

impl OpenPiece {
    /// A retry with the same alerts replaces the failed attempt.
    fn push(&mut self, event: Event) {
        let Event::Attempt(attempt) = event else { return self.events.push(event) };
        let last = self.events.iter_mut().rev().find_map(|event| match event {
            Event::Attempt(known) if known.route == attempt.route && known.destination() == attempt.destination() => Some(known),
            _ => None,
        });
        let is_same = |known: &Attempt| match attempt.is_difference {
            true => attempt.firing.0.is_empty() && attempt.resolved.0.is_empty(),
            false => !known.is_difference && (&known.firing, &known.resolved) == (&attempt.firing, &attempt.resolved),
        };
        let Some(known) = last.filter(|known| known.is_retried_by(&attempt) && is_same(known)) else {
            return self.events.push(Event::Attempt(attempt));
        };
        let [firing, resolved] = known.take_alerts().map(Fingerprints);
        *known = Attempt { firing, resolved, is_difference: known.is_difference, ..attempt };
    }
}

#[cfg(test)]
mod tests {
    use alerting::manager::alert::PostedAlert;
    use alerting::manager::{Setup, default_templates};
    use model::labels::LabelSet;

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

    fn attempt(alert: u64, at_ms: i64, result: AttemptResult) -> Attempt {
        let (firing, resolved) = (Fingerprints([alert].into()), Fingerprints::default());
        let text = String::new;
        let (route, receiver, integration, reason) = (text(), "ops".to_string(), "webhook[0]".to_string(), text());
        Attempt {
            at_ms,
            firing,
            resolved,
            is_difference: false,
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

    #[test]
    fn a_long_error_of_a_receiver_takes_little_of_the_history() {
        let mut history = History::default();
        history.record_attempt(Attempt { error: "é".repeat(1 << 19), ..attempt(1, 0, AttemptResult::Refused) });
        assert!(commit(&mut history, &mut BTreeMap::new()) < 2 * TEXT_BYTES_MAX);
    }

    /// Applies the changes as a commit would, and returns the size of the values.
    fn commit(history: &mut History, store: &mut BTreeMap<String, Vec<u8>>) -> usize {
        let changes = history.changes();
        let bytes = changes.iter().map(|change| if let KvChange::Put { value, .. } = change { value.len() } else { 0 }).sum();
        for change in changes {
            match change {
                KvChange::Put { key, value } => drop(store.insert(key, value)),
                KvChange::Delete { key } => drop(store.remove(&key)),
            }
        }
        bytes
    }

    fn list(store: &BTreeMap<String, Vec<u8>>) -> Vec<Episode> {
        let query = HistoryQuery { start_ms: 0, end_ms: i64::MAX, matchers: Vec::new(), limit: 1000 };
        episodes(store.iter().map(|(key, value)| (key.as_str(), value.as_slice())), &query).expect("no matchers")
    }

    #[test]
    fn episodes_survive_a_change_of_the_leader() {
        let (mut manager, mut store, mut history) = (manager(), BTreeMap::new(), History::default());
        post(&mut manager, "A", 50_000, 1_000);
        history.observe(&manager, 0, 1_000);
        let alert = manager.alerts().next().expect("one").0;
        history.record_attempt(attempt(alert, 2_000, AttemptResult::Failed));
        history.record_attempt(attempt(alert, 3_000, AttemptResult::Delivered));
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
        assert_eq!(found[1].notifications[0].1.result, AttemptResult::Delivered, "the failure before it is the same notification");
    }

    #[test]
    fn one_more_alert_of_a_large_group_costs_what_it_weighs() {
        let (mut manager, mut store, mut history) = (manager(), BTreeMap::new(), History::default());
        (0..2000).for_each(|number| post(&mut manager, &format!("A{number}"), DAY_MS, 1_000));
        let mut written = Vec::new();
        for round in 0..200 {
            let now_ms = 2_000 + round;
            post(&mut manager, &format!("B{round}"), DAY_MS, now_ms);
            history.observe(&manager, 0, now_ms);
            for result in [AttemptResult::Failed, AttemptResult::Delivered] {
                let firing = manager.alerts().map(|(fingerprint, _)| fingerprint).collect();
                history.record_attempt(Attempt { firing, key: round.to_string(), ..attempt(0, now_ms, result) });
                written.push(commit(&mut history, &mut store));
            }
        }
        let bytes_per_alert = written[2..].iter().sum::<usize>() / 199;
        assert!(bytes_per_alert < 1500, "{bytes_per_alert}");
        let found = list(&store);
        let counts: Vec<usize> = found.iter().take(5).map(|episode| episode.notifications.len()).collect();
        assert_eq!(counts, [1, 2, 3, 4, 5]);
        assert!(found.iter().flat_map(|episode| &episode.notifications).all(|(_, attempt)| attempt.result == AttemptResult::Delivered));
    }

    #[test]
    fn alerts_that_outweigh_the_history_are_not_written_again_and_again() {
        let (mut manager, mut store, mut history) = (manager(), BTreeMap::new(), History::default());
        (0..400).for_each(|number| post(&mut manager, &format!("{number}{}", "x".repeat(50_000)), DAY_MS, 1_000));
        let mut look = |second: i64| {
            history.observe(&manager, 0, second * 1000);
            commit(&mut history, &mut store)
        };
        let written: Vec<usize> = (1..15).map(&mut look).collect();
        assert_eq!(written.last(), Some(&0), "{written:?}");
        assert!(store.values().map(Vec::len).sum::<usize>() < BYTES_MAX + 100_000);
    }

    #[test]
    fn the_store_never_has_more_than_the_limit_between_two_scans() {
        let (mut manager, mut store, mut history) = (manager(), BTreeMap::new(), History::default());
        (0..400).for_each(|number| post(&mut manager, &format!("{number}{}", "x".repeat(50_000)), DAY_MS, 1_000));
        for _ in 0..2 {
            // As a flush does for the alerts that no scan has recorded.
            manager.alerts().for_each(|(fingerprint, alert)| history.begin(fingerprint, alert, 2_000));
            for change in history.changes() {
                match change {
                    KvChange::Put { key, value } => drop(store.insert(key, value.len())),
                    KvChange::Delete { key } => drop(store.remove(&key)),
                }
                assert!(store.values().sum::<usize>() < BYTES_MAX + 200_000);
            }
        }
        assert!(store.values().sum::<usize>() > BYTES_MAX - 200_000);
    }

    #[test]
    fn old_pieces_go_and_what_fires_stays_known() {
        let (mut manager, mut store, mut history) = (manager(), BTreeMap::new(), History::default());
        post(&mut manager, "A", i64::MAX / 2, 1_000);
        for day in 0..10 {
            let now_ms = 1_000 + day * DAY_MS;
            history.observe(&manager, now_ms - 3 * DAY_MS, now_ms);
            for index in 0..400 {
                history.record_attempt(Attempt { key: format!("{day}-{index}"), ..attempt(7, now_ms, AttemptResult::Delivered) });
                commit(&mut history, &mut store);
            }
        }
        assert!(store.values().all(|piece| piece.len() < PIECE_BYTES + 1000));
        let oldest = documents(store.keys().map(|key| (key.as_str(), &[][..]))).next().expect("some").begins_ms;
        assert!(oldest >= 5 * DAY_MS, "{oldest}");
        let found = list(&store);
        assert_eq!((found.len(), found[0].began_ms), (1, 1_000));
    }
}
