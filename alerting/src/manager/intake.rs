//! Receives alerts: validates them, checks the sender's quota, and adds them to their groups.

use std::sync::Arc;

use super::alert::{Alert, PostedAlert};
use super::documents::{AlertRecord, Key};
use super::labels::fingerprint;
use super::room::Sender;
use super::state::Manager;

/// One part of a batch takes about this many steps of matching.
const PART_STEPS: u64 = 16_000_000;
/// What it costs to route, keep and store one byte of an alert, in steps.
const STEPS_PER_BYTE: u64 = 8;
/// The same to parse one byte of its text.
const STEPS_PER_TEXT_BYTE: u64 = 16;
/// How many errors of one batch are reported individually.
const ERRORS_MAX: usize = 100;

const NO_ROOM: &str = "too many alerts; the alert manager has no room for more of this sender with this name; send fewer or smaller ones";
const TOO_MUCH_WORK: &str =
    "the labels of the alert are too long to be matched against the regular expressions of all silences; move long texts to annotations";

/// A batch of alerts from one sender.
pub struct Batch {
    sender: Sender,
    alerts: Box<dyn ExactSizeIterator<Item = (PostedAlert, usize)> + Send>,
    errors: Vec<String>,
    refused: usize,
}

impl Batch {
    pub fn new(sender: Sender, alerts: Vec<PostedAlert>) -> Batch {
        Batch::of_texts(sender, alerts.into_iter().map(|alert| (alert, 0)))
    }

    /// For alerts that are parsed as they are taken, each with the length of its text.
    pub(super) fn of_texts(sender: Sender, alerts: impl ExactSizeIterator<Item = (PostedAlert, usize)> + Send + 'static) -> Batch {
        Batch { sender, alerts: Box::new(alerts), errors: Vec::new(), refused: 0 }
    }

    pub fn is_done(&self) -> bool {
        self.alerts.len() == 0
    }

    /// Why alerts were rejected, in their order: the first 100, and how many more there are.
    pub fn errors(&self) -> Vec<String> {
        let more = self.refused - self.errors.len();
        self.errors.iter().cloned().chain((more > 0).then(|| format!("and {more} more alerts were refused"))).collect()
    }
}

impl Manager {
    /// Receives all these alerts from the cluster's own rules in one call, and returns [`Batch::errors`].
    pub fn take(&mut self, alerts: impl IntoIterator<Item = PostedAlert>, now_ms: i64) -> Vec<String> {
        let mut batch = Batch::new(Sender::RULES, alerts.into_iter().collect());
        while !batch.is_done() {
            self.take_part(&mut batch, now_ms);
        }
        batch.errors()
    }

    /// Processes the next part of a batch, about ten milliseconds of work, so that flushes can run between parts. Valid alerts are accepted
    /// even if others are rejected.
    pub fn take_part(&mut self, batch: &mut Batch, now_ms: i64) {
        let until = self.steps + PART_STEPS;
        while self.steps < until
            && let Some((posted, text_bytes)) = batch.alerts.next()
        {
            self.steps += text_bytes as u64 * STEPS_PER_TEXT_BYTE;
            if let Err(error) = self.take_one(batch.sender, posted, now_ms) {
                self.increments.invalid += 1;
                batch.refused += 1;
                batch.errors.extend((batch.refused <= ERRORS_MAX).then_some(error));
            }
        }
    }

    fn take_one(&mut self, sender: Sender, posted: PostedAlert, now_ms: i64) -> Result<(), String> {
        let alert = Alert::receive(posted, self.config().global.resolve_timeout.0, now_ms)?;
        *(if alert.is_resolved(now_ms) { &mut self.increments.resolved } else { &mut self.increments.firing }) += 1;
        let (fingerprint, bytes) = (fingerprint(&alert.labels), alert.bytes());
        self.steps += bytes as u64 * STEPS_PER_BYTE;
        match self.current.alerts.get(&fingerprint).cloned() {
            Some(old) if alert.is_older_than(&old.alert, now_ms) => Ok(()),
            // Labels can be crafted to collide with another alert's fingerprint, and would inherit its routes and silences.
            Some(old) if old.alert.labels != alert.labels => Err("another alert has the same fingerprint; change a label".to_owned()),
            Some(old) => {
                let alert = Arc::new(old.alert.update(alert, now_ms));
                self.update(fingerprint, &old, AlertRecord { alert, sender, bytes, ..AlertRecord::clone(&old) }, now_ms)
            }
            None => self.insert(fingerprint, AlertRecord::new(alert, sender, now_ms), now_ms),
        }
    }

    fn update(&mut self, fingerprint: u64, old: &AlertRecord, mut record: AlertRecord, now_ms: i64) -> Result<(), String> {
        self.admit(fingerprint, &record, now_ms)?;
        let is_resolved = record.alert.is_resolved(now_ms);
        let is_news = old.alert.is_resolved(now_ms) != is_resolved;
        // An update that only extends the end is stored once half of the time to the stored end has passed.
        let is_stale = record.stored_ends_ms - now_ms <= (record.alert.ends_ms - now_ms) / 2;
        if is_news || !record.alert.only_extends(&old.alert) || (is_stale && !is_resolved) {
            self.changed.insert(Key::Alert(fingerprint));
        }
        if is_news {
            record.changed_ms = now_ms;
            if !is_resolved {
                record.left.clear();
            }
        }
        let ends_earlier = !is_resolved && record.alert.ends_ms < old.alert.ends_ms;
        self.put_alert(fingerprint, record);
        if is_news || ends_earlier {
            self.join_groups(fingerprint, now_ms);
        }
        Ok(())
    }

    fn insert(&mut self, fingerprint: u64, mut record: AlertRecord, now_ms: i64) -> Result<(), String> {
        let (positions, matched) = self.silences_matching(&record.alert.labels);
        matched.map_err(|_| TOO_MUCH_WORK)?;
        record.silences = Some(positions);
        record.route(&self.current.tree, &self.current.setup.config, &self.groups);
        self.admit(fingerprint, &record, now_ms)?;
        if self.current.alerts.is_empty() {
            self.changed.insert(Key::Clock);
        }
        self.put_alert(fingerprint, record);
        self.changed.insert(Key::Alert(fingerprint));
        self.join_groups(fingerprint, now_ms);
        Ok(())
    }

    fn admit(&mut self, fingerprint: u64, record: &AlertRecord, now_ms: i64) -> Result<(), String> {
        for victim in self.alert_room.admit(fingerprint, record.claim(), now_ms).map_err(|_| NO_ROOM)? {
            self.increments.alerts_dropped += 1;
            self.drop_alert(victim);
        }
        Ok(())
    }
}
