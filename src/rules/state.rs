//! The stored state of a rule group.

use std::collections::HashSet;
use std::io::{BufWriter, Error, Read, Write};

use alerting::rules::{GroupState, RuleState, Selection};
use raft::meta::kv::VALUE_BYTES_MAX;
use serde::{Deserialize, Serialize};

use super::memory::alert_bytes;

/// The limit of the uncompressed state. Alerts compress well, so one value of the store holds tens of thousands.
const BYTES_MAX: u64 = 64 << 20;

const NOT_STORED: &str = "alerts are sent, but are too large to be stored: they are not listed, and start again after a failover; let the \
                          expression give fewer series, or split the group";

/// A group's state and the definition that produced it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StoredState {
    /// The node that evaluated the group.
    pub node: u64,
    /// The group as YAML. After a change, the new rules inherit the alerts of matching old ones.
    pub definition: String,
    pub state: GroupState,
    /// The duration of the last evaluation, for the group and for each rule.
    pub seconds: f64,
    pub rule_seconds: Vec<f64>,
    /// Why `node` cannot evaluate the group at all. The rest is then as the last evaluation left it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Compresses up to [`BYTES_MAX`] bytes.
struct Bounded {
    encoder: zstd::Encoder<'static, Vec<u8>>,
    left: u64,
}

impl Write for Bounded {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let too_large = || Error::other(format!("it has more than {BYTES_MAX} bytes before compression"));
        self.left = self.left.checked_sub(bytes.len() as u64).ok_or_else(too_large)?;
        self.encoder.write_all(bytes)?;
        check_compressed(self.encoder.get_ref()).map(|()| bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.encoder.flush()
    }
}

fn check_compressed(value: &[u8]) -> std::io::Result<()> {
    if value.len() <= VALUE_BYTES_MAX { Ok(()) } else { Err(Error::other(format!("it has more than {VALUE_BYTES_MAX} bytes"))) }
}

impl StoredState {
    /// If it is too large for a value of the store, pending stale markers are left out, and then alerts, whose rules get an error. Fails if
    /// that does not help.
    pub fn encode(&self) -> std::io::Result<Vec<u8>> {
        self.encode_whole().or_else(|error| {
            let rules = self.state.rules.iter().enumerate();
            let mut alerts = Vec::from_iter(
                rules.flat_map(|(rule, state)| state.alerts.iter().enumerate().map(move |(index, alert)| (rule, index, alert))),
            );
            alerts.sort_by_key(|(.., alert)| alert.active_ms);
            let mut selection = Selection::new(alerts.iter().map(|(rule, _, alert)| (*rule, &alert.labels, alert_bytes(alert))));
            let encode = |selection: &Selection| {
                self.with_only(&selection.positions().map(|position| (alerts[position].0, alerts[position].1)).collect()).encode_whole()
            };
            let mut encoded = if self.state.ended_series.is_empty() { Err(error) } else { encode(&selection) };
            while encoded.is_err() && selection.shrink() {
                encoded = encode(&selection);
            }
            encoded
        })
    }

    /// A copy with only the alerts that have these indexes of rule and alert, and without pending stale markers.
    fn with_only(&self, kept: &HashSet<(usize, usize)>) -> StoredState {
        let copy = |(rule, state): (usize, &RuleState)| {
            let alerts = state.alerts.iter().enumerate().filter(|(index, _)| kept.contains(&(rule, *index)));
            let alerts = Vec::from_iter(alerts.map(|(_, alert)| alert.clone()));
            let missing = state.alerts.len() - alerts.len();
            let error = state.error.clone().or_else(|| (missing > 0).then(|| format!("{missing} {NOT_STORED}")));
            RuleState { alerts, error, series: None, ..*state }
        };
        let (rules, ended_series) = (self.state.rules.iter().enumerate().map(copy).collect(), Vec::new());
        let (definition, rule_seconds, error) = (self.definition.clone(), self.rule_seconds.clone(), self.error.clone());
        StoredState { state: GroupState { rules, ended_series, ..self.state }, definition, rule_seconds, error, ..*self }
    }

    fn encode_whole(&self) -> std::io::Result<Vec<u8>> {
        let mut out = BufWriter::new(Bounded { encoder: zstd::Encoder::new(Vec::new(), 1)?, left: BYTES_MAX });
        serde_json::to_writer(&mut out, self)?;
        let value = out.into_inner().map_err(|error| error.into_error())?.encoder.finish()?;
        check_compressed(&value).map(|()| value)
    }

    /// Marks all alerts as unsent, because the previous owner may have died between committing and sending. The alert manager deduplicates.
    pub fn decode(bytes: &[u8]) -> std::io::Result<StoredState> {
        let mut json = Vec::new();
        zstd::Decoder::new(bytes)?.take(BYTES_MAX).read_to_end(&mut json)?;
        let mut stored: StoredState = serde_json::from_slice(&json)?;
        stored.forget_sent();
        Ok(stored)
    }

    /// Makes the next evaluation send all alerts.
    pub fn forget_sent(&mut self) {
        self.state.rules.iter_mut().flat_map(|rule| &mut rule.alerts).for_each(|alert| alert.sent_ms = None);
    }
}

#[cfg(test)]
mod tests {
    use alerting::rules::{Alert, AlertState};
    use model::labels::Labels;

    use super::*;

    #[test]
    fn the_alerts_of_other_targets_are_stored_beside_those_that_are_too_large() {
        let alert = |instance: &str, text: String| {
            let stored =
                serde_json::json!({"labels": {"instance": instance, "text": text}, "value": "1", "state": "firing", "active_ms": 0});
            serde_json::from_value::<Alert>(stored).expect("an alert")
        };
        let noise = |number: u64| {
            (0..4000).map(|at| format!("{:x}", crate::coordination::ownership::hash(&(number << 32 | at).to_le_bytes()))).collect()
        };
        let mut alerts = Vec::from_iter((0..100).map(|number| alert("large", noise(number))));
        alerts.extend((0..1000).map(|number| alert(&number.to_string(), String::new())));
        let state = GroupState { rules: vec![RuleState { alerts, ..RuleState::default() }], ..GroupState::default() };
        let value = StoredState { state, ..StoredState::default() }.encode().expect("it fits");
        let rule = StoredState::decode(&value).expect("valid").state.rules.remove(0);
        assert!(value.len() <= VALUE_BYTES_MAX);
        assert_eq!(rule.alerts.iter().filter(|alert| alert.labels.get("instance") != "large").count(), 1000);
        assert_eq!(rule.error, Some(format!("{} {NOT_STORED}", 1100 - rule.alerts.len())));
    }

    #[test]
    fn alerts_are_stored_rather_than_stale_markers_that_do_not_fit() {
        let alert = serde_json::json!({"labels": {"alertname": "Full"}, "value": "1", "state": "firing", "active_ms": 0});
        let rules = vec![RuleState { alerts: vec![serde_json::from_value(alert).expect("an alert")], ..RuleState::default() }];
        let series = |number: u64| Labels::from_pairs([("id", &*crate::coordination::ownership::hash(&number.to_le_bytes()).to_string())]);
        let ended_series = (0..VALUE_BYTES_MAX as u64 / 4).map(series).collect();
        let stored = StoredState { state: GroupState { rules, ended_series, ..GroupState::default() }, ..StoredState::default() };
        let read = StoredState::decode(&stored.encode().expect("it fits")).expect("valid").state;
        assert_eq!((read.rules[0].alerts.len(), &read.rules[0].error, read.ended_series.len()), (1, &None, 0));
    }

    #[test]
    fn alerts_come_back_but_for_what_was_told() {
        let alert = Alert {
            labels: Labels::from_pairs([("alertname", "Full")]),
            annotations: Default::default(),
            value: f64::INFINITY,
            state: AlertState::Firing,
            active_ms: 1,
            fired_ms: Some(2),
            keep_firing_since_ms: None,
            resolved_ms: None,
            sent_ms: Some(2),
        };
        let rules = vec![RuleState { alerts: vec![alert.clone()], ..RuleState::default() }];
        let stored = StoredState { state: GroupState { rules, ..GroupState::default() }, ..StoredState::default() };
        let read = StoredState::decode(&stored.encode().expect("plain")).expect("its own form");
        assert_eq!(read.state.rules[0].alerts, [Alert { sent_ms: None, ..alert }]);
        assert!(StoredState::decode(b"{}").is_err());
    }

    #[test]
    fn what_could_not_be_read_again_is_not_written() {
        let stored = StoredState { definition: "x".repeat(BYTES_MAX as usize), ..StoredState::default() };
        assert!(stored.encode().is_err_and(|error| error.to_string().contains("before compression")));
    }
}
