//! The stored state of a rule group.

use std::io::{BufWriter, Error, Read, Write};

use alerting::rules::GroupState;
use serde::{Deserialize, Serialize};

/// The limit of the uncompressed state. Alerts compress well, so one value of the store holds tens of thousands.
const BYTES_MAX: u64 = 64 << 20;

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
        self.encoder.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.encoder.flush()
    }
}

impl StoredState {
    /// Fails if the state is too large to be decoded.
    pub fn encode(&self) -> std::io::Result<Vec<u8>> {
        let mut out = BufWriter::new(Bounded { encoder: zstd::Encoder::new(Vec::new(), 1)?, left: BYTES_MAX });
        serde_json::to_writer(&mut out, self)?;
        out.into_inner().map_err(|error| error.into_error())?.encoder.finish()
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
    use model::labels::Labels;

    use super::*;
    use alerting::rules::{Alert, AlertState, RuleState};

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
