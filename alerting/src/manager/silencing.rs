//! Creates and expires silences, and tracks which silences match each alert.
//!
//! A new silence is matched against all alerts, in parts, and a new alert against the index of silences; either is rejected if that takes
//! too many steps. Matches are not stored. A new leader computes them again, and if that takes long it continues between flushes.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use model::labels::LabelSet;

use super::documents::{FREE_SILENCES_BYTES, Key};
use super::matcher::{TooMuchWork, Work, all_match_within};
use super::silence::{RETENTION_MS, SILENCES_BYTES_MAX, Silence, SilenceError, SilenceSet, SilenceState, uuid};
use super::state::Manager;

/// The step limit for one new alert. Even with the quota for silences full, it suffices for label values of 900 bytes.
const ALERT_STEPS_MAX: usize = 10_000_000;
/// The step limit for matching one new silence against all alerts.
const SILENCE_STEPS_MAX: usize = 100_000_000;
/// One part of that, usually tens of milliseconds. It ends only between alerts, and one with long labels can take a second.
const SILENCE_PART_STEPS: u64 = 1_000_000;
/// The steps that a new leader spends matching alerts before its first flush, and between later flushes.
const LOAD_STEPS: usize = 100_000_000;
const TICK_STEPS: usize = 20_000_000;
/// How long a flush waits for its alerts to be matched, in milliseconds. After that, unmatched alerts count as muted.
const MATCHING_WAIT_MS: i64 = 5_000;

/// A silence that a client has sent, and how far it has been matched. A pass goes over the alerts that arrived since the previous one began.
pub struct PostedSilence {
    silence: Silence,
    work: Work,
    /// The `AlertRecord::arrival` of this pass's alerts, and the fingerprint at which it continues.
    pass: Range<u64>,
    next: Option<u64>,
    /// The fingerprint and arrival of each alert that matches. After an eviction, another alert can get the same fingerprint.
    matching: Vec<(u64, u64)>,
}

impl From<Silence> for PostedSilence {
    fn from(silence: Silence) -> PostedSilence {
        PostedSilence { silence, work: Work::new(SILENCE_STEPS_MAX), pass: 0..0, next: None, matching: Vec::new() }
    }
}

impl Manager {
    /// Creates a silence, or updates the one with the given id. Returns the id under which it is stored, or `None` if it must be
    /// called again because alerts remain to be matched.
    ///
    /// `random` provides the id of a new silence. An update that would change the past expires the old silence and creates a new one. Fails
    /// if the silence is invalid, if matching it would take too long, or if its sender has used up its share of the quota.
    pub fn silence(&mut self, posted: &mut PostedSilence, random: [u8; 16], now_ms: i64) -> Result<Option<String>, SilenceError> {
        let mut silence = posted.silence.clone();
        silence.check(now_ms)?;
        silence.updated_ms = now_ms;
        let old = self.current.silences.get(&silence.id);
        if !silence.id.is_empty() && old.is_none() {
            return Err(SilenceError::Unknown);
        }
        let mut replaced = None;
        if old.is_none_or(|old| !old.can_become(&silence, now_ms)) {
            replaced = Some(std::mem::replace(&mut silence.id, uuid(random)));
            silence.starts_ms = silence.starts_ms.max(now_ms);
        }
        let id = silence.id.clone();
        let is_matched = replaced.is_none() && self.current.silences.is_indexed(&id);
        if !is_matched && !self.match_part(posted).map_err(|TooMuchWork| SilenceError::TooMuchWork)? {
            return Ok(None);
        }
        self.check_alert_quota(&posted.matching)?;
        self.admit_silence(&silence, now_ms)?;
        if let Some(replaced) = replaced {
            // There is none if the silence is new.
            let _ = self.expire_silence(&replaced, now_ms);
        }
        self.changed.insert(Key::Silence(id.clone()));
        let silences = Arc::make_mut(&mut self.current.silences);
        silences.put(silence);
        if let Some(position) = silences.index(&id) {
            posted.matching.sort_unstable();
            self.record_matches(position, &posted.matching);
        }
        Ok(Some(id))
    }

    /// Returns whether all present alerts have been matched.
    fn match_part(&self, posted: &mut PostedSilence) -> Result<bool, TooMuchWork> {
        let PostedSilence { silence, work, pass, next, matching } = posted;
        let until = work.steps_taken() + SILENCE_PART_STEPS;
        while next.is_some() || pass.end <= self.arrivals {
            if next.is_none() {
                *pass = pass.end..self.arrivals + 1;
            }
            let remaining = self.current.alerts.range(next.take().unwrap_or(0)..);
            for (fingerprint, record) in remaining.filter(|(_, record)| pass.contains(&record.arrival)) {
                if work.steps_taken() >= until {
                    *next = Some(*fingerprint);
                    return Ok(false);
                }
                if all_match_within(&silence.matchers, &record.alert.labels, work)? {
                    matching.push((*fingerprint, record.arrival));
                }
            }
        }
        Ok(true)
    }

    /// An alert is charged for its set of silences. New silences may exceed the quota by a quarter, so that a storm can be silenced.
    fn check_alert_quota(&self, matching: &[(u64, u64)]) -> Result<(), SilenceError> {
        let sets = matching.iter().filter_map(|(fingerprint, _)| self.current.alerts.get(fingerprint)?.silences.as_ref());
        let bytes = sets.filter(|set| set.bytes() >= FREE_SILENCES_BYTES).count() * SilenceSet::WORD_BYTES;
        if bytes > (self.limits.alerts / 4 * 5).saturating_sub(self.alert_quota.used()) {
            Err(SilenceError::TooManyMatches)
        } else {
            Ok(())
        }
    }

    fn record_matches(&mut self, position: usize, matching: &[(u64, u64)]) {
        for (fingerprint, record) in &mut self.current.alerts {
            let matches = matching.binary_search(&(*fingerprint, record.arrival)).is_ok();
            if record.silences.as_ref().is_some_and(|positions| positions.contains(position) != matches) {
                Arc::make_mut(record).silences.iter_mut().for_each(|positions| positions.toggle(position));
                self.alert_quota.set(*fingerprint, record.claim());
            }
        }
    }

    /// Makes room for a silence by evicting expired silences, oldest first.
    fn admit_silence(&mut self, silence: &Silence, now_ms: i64) -> Result<(), SilenceError> {
        let claim = silence.claim(now_ms);
        let has_memory = |manager: &Manager| {
            manager.limit_while_scarce.is_none() || manager.silence_quota.keeps_sender_within(&silence.id, claim, SILENCES_BYTES_MAX / 4)
        };
        if !self.evict_expired_until(has_memory, |other| other.sender == silence.sender, now_ms) {
            return Err(SilenceError::NoMemory);
        }
        if !self.evict_expired_until(|manager| manager.silence_quota.fits_fair_share(&silence.id, claim), |_| true, now_ms) {
            return Err(SilenceError::QuotaExceeded);
        }
        self.silence_quota.set(silence.id.clone(), claim);
        Ok(())
    }

    /// Returns whether the silence `fits` in the end.
    fn evict_expired_until(&mut self, fits: impl Fn(&Manager) -> bool, may_evict: impl Fn(&Silence) -> bool, now_ms: i64) -> bool {
        if !fits(self) {
            let expired = self.current.silences.all().filter(|other| other.ends_ms <= now_ms && may_evict(other));
            let mut expired: Vec<_> = expired.map(|other| Reverse((other.ends_ms, other.id.clone()))).collect();
            expired.sort_unstable();
            while let Some(Reverse((_, id))) = expired.pop().filter(|_| !fits(self)) {
                self.remove_silence(id);
            }
        }
        fits(self)
    }

    fn remove_silence(&mut self, id: String) {
        Arc::make_mut(&mut self.current.silences).remove(&id);
        self.silence_quota.remove(&id);
        self.changed.insert(Key::Silence(id));
    }

    /// Expires a silence now. An expired silence is left unchanged.
    pub fn expire_silence(&mut self, id: &str, now_ms: i64) -> Result<(), SilenceError> {
        let mut silence = self.current.silences.get(id).ok_or(SilenceError::Unknown)?.clone();
        if silence.expire(now_ms) {
            self.silence_quota.set(id.to_owned(), silence.claim(now_ms));
            let silences = Arc::make_mut(&mut self.current.silences);
            silences.put(silence);
            silences.unindex(id);
            self.changed.insert(Key::Silence(id.to_owned()));
        }
        Ok(())
    }

    /// Removes silences that expired long before `certain_ms`. Silences cannot be recovered, so that time must certainly have passed, even
    /// if a clock is ahead.
    pub fn forget_silences(&mut self, certain_ms: i64) {
        let over = self.current.silences.all().filter(|silence| silence.ends_ms + RETENTION_MS <= certain_ms);
        for id in over.map(|silence| silence.id.clone()).collect::<Vec<_>>() {
            self.remove_silence(id);
        }
    }

    /// Removes expired silences from the index, and from the alerts that are charged for them. If the clock was set back, reindexes
    /// those that are active again.
    pub(super) fn follow_silences(&mut self, now_ms: i64) {
        let silences = &self.current.silences;
        if silences.all().any(|silence| silence.ends_ms > now_ms && !silences.is_indexed(&silence.id)) {
            self.index_silences(now_ms, now_ms);
        }
        let expired = self.current.silences.indexed().filter(|silence| silence.state(now_ms) == SilenceState::Expired);
        for (id, claim) in expired.map(|silence| (silence.id.clone(), silence.claim(now_ms))).collect::<Vec<_>>() {
            Arc::make_mut(&mut self.current.silences).unindex(&id);
            self.silence_quota.set(id, claim);
        }
        let taken = self.current.silences.positions();
        for (fingerprint, record) in &mut self.current.alerts {
            let charged = record.silences.as_ref().filter(|set| set.bytes() > FREE_SILENCES_BYTES);
            if let Some(narrowed) = charged.and_then(|set| set.narrowed_to(&taken)) {
                Arc::make_mut(record).silences = Some(narrowed);
                self.alert_quota.set(*fingerprint, record.claim());
            }
        }
    }

    /// Indexes the unexpired silences and, within a cost limit, those that expired after `since_ms`. Then starts matching all alerts again.
    pub(super) fn index_silences(&mut self, since_ms: i64, now_ms: i64) {
        let (mut wanted, mut expired_bytes) = (Vec::new(), 0);
        for silence in self.current.silences.all() {
            self.silence_quota.set(silence.id.clone(), silence.claim(now_ms));
            if (since_ms + 1..=now_ms).contains(&silence.ends_ms) {
                expired_bytes += silence.bytes(since_ms);
            }
            if silence.ends_ms > now_ms || (silence.ends_ms > since_ms && expired_bytes <= SILENCES_BYTES_MAX / 8) {
                wanted.push(silence.id.clone());
            }
        }
        let silences = Arc::make_mut(&mut self.current.silences);
        for id in wanted {
            silences.index(&id);
        }
        // Small alerts of senders with few alerts are matched first.
        let mut by_sender: HashMap<_, usize> = HashMap::new();
        for record in self.current.alerts.values_mut() {
            Arc::make_mut(record).silences = None;
            *by_sender.entry(record.sender).or_default() += record.bytes;
        }
        self.unmatched = self.current.alerts.keys().copied().collect();
        let alerts = &self.current.alerts;
        self.unmatched.sort_by_cached_key(|key| Reverse(alerts.get(key).map(|record| (by_sender.get(&record.sender), record.bytes))));
        self.matching_deadline_ms = now_ms + MATCHING_WAIT_MS;
        self.match_alerts(LOAD_STEPS);
    }

    /// Matches some of the alerts that are still unmatched.
    pub(super) fn continue_matching(&mut self) {
        self.match_alerts(TICK_STEPS);
    }

    fn match_alerts(&mut self, steps: usize) {
        let until = self.steps + steps as u64;
        while self.steps < until
            && let Some(fingerprint) = self.unmatched.pop()
        {
            let Some(alert) = self.current.alerts.get(&fingerprint).map(|record| Arc::clone(&record.alert)) else { continue };
            // The alert was already accepted and cannot be rejected now. Silences beyond the step limit do not mute it.
            let (positions, matched) = self.silences_matching(&alert.labels);
            self.increments.silences_skipped += u64::from(matched.is_err());
            if let Some(record) = self.current.record_mut(fingerprint) {
                record.silences = Some(positions);
                self.alert_quota.set(fingerprint, record.claim());
            }
        }
    }

    /// The silences that match an alert, and whether its labels are short enough for all of them.
    pub(super) fn silences_matching(&mut self, labels: &LabelSet) -> (SilenceSet, Result<(), TooMuchWork>) {
        let (mut positions, mut work) = (SilenceSet::default(), Work::new(ALERT_STEPS_MAX));
        let result = self.current.silences.find(labels, &mut positions, &mut work);
        self.steps += work.steps_taken();
        // An overrun is the fault of the silences. The alert is kept, and those that were not tried do not mute it.
        if result.is_err() && work.has_overrun() {
            self.increments.silences_skipped += 1;
            return (positions, Ok(()));
        }
        (positions, result)
    }
}
