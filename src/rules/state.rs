//! The state of a group as the replicated store keeps it.

use std::io::{BufWriter, Error, Read, Write};

use alerting::rules::GroupState;
use serde::{Deserialize, Serialize};

/// What a state may unpack to. Alerts are mostly the same labels again and again, so a value of the store holds tens of thousands.
const BYTES_MAX: u64 = 64 << 20;

/// A group's state, and what was in force when it was written.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StoredState {
    /// The node that evaluated the group.
    pub node: u64,
    /// The group as YAML: after a change, its rules take over the alerts of those before.
    pub definition: String,
    pub state: GroupState,
    /// How long the last evaluation took, of the group and of each rule.
    pub seconds: f64,
    pub rule_seconds: Vec<f64>,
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
    /// Errs when it is too large to be read again.
    pub fn encode(&self) -> std::io::Result<Vec<u8>> {
        let mut out = BufWriter::new(Bounded { encoder: zstd::Encoder::new(Vec::new(), 1)?, left: BYTES_MAX });
        serde_json::to_writer(&mut out, self)?;
        out.into_inner().map_err(|error| error.into_error())?.encoder.finish()
    }

    /// The next owner tells the alert manager of everything once more: the one before may have died between its last write and its
    /// last message. Telling twice is harmless.
    pub fn decode(bytes: &[u8]) -> std::io::Result<StoredState> {
        let mut json = Vec::new();
        zstd::Decoder::new(bytes)?.take(BYTES_MAX).read_to_end(&mut json)?;
        let mut stored: StoredState = serde_json::from_slice(&json)?;
        stored.forget_sent();
        Ok(stored)
    }

    /// Makes the next evaluation tell of all alerts, whenever they were told of last.
    pub fn forget_sent(&mut self) {
        self.state.rules.iter_mut().flat_map(|rule| &mut rule.alerts).for_each(|alert| alert.sent_ms = None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alerting::rules::{Alert, AlertState, RuleState};
    use promql::labels::Labels;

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
