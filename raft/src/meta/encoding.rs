//! The bytes of commands, answers and snapshots of the meta state: a format version byte, then JSON.
//!
//! JSON because these are few, small, and should be readable in a log dump; the maps are ordered, so equal
//! values have equal bytes. Unknown fields are ignored. A node that reads a newer format or an unknown command
//! stops applying rather than guess. How a format changes is described in [`storage::format_version`].

use super::command::{MetaAnswer, MetaCommand};
use super::state::MetaState;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use thiserror::Error;

/// The newest format this build writes and reads.
pub const FORMAT: u8 = 1;

/// What JSON adds to the key and the value of an entry of the store, at most.
const ENTRY_BYTES: usize = 48;

/// Bytes that cannot be read.
#[derive(Debug, Error, Clone, PartialEq, Eq)]
pub enum EncodingError {
    /// Written by a newer build: a higher format, or valid JSON that this build cannot decode.
    /// Fatal for applying, because a replica must not skip what others apply: upgrade this node.
    #[error("meta entry of format {found} is not understood ({reason}): upgrade this node")]
    TooNew { found: u8, reason: String },
    /// No build can read this, so every replica may refuse it alike. Check what comes from outside before proposing it.
    #[error("meta entry cannot be read: {0}")]
    Damaged(String),
}

fn encode(value: &impl Serialize, capacity: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(capacity);
    bytes.push(FORMAT);
    append_json(&mut bytes, value);
    bytes
}

fn append_json(out: &mut Vec<u8>, value: &impl Serialize) {
    // Invariant: meta values have string or integer keys, and writing to memory does not fail.
    serde_json::to_writer(out, value).expect("meta values can be encoded");
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
    match bytes.split_first() {
        Some((&FORMAT, json)) => serde_json::from_slice(json).map_err(|error| not_understood(json, error.to_string())),
        Some((&found, _)) if found > FORMAT => Err(EncodingError::TooNew { found, reason: format!("this build reads {FORMAT}") }),
        Some((found, _)) => Err(EncodingError::Damaged(format!("unknown format {found}"))),
        None => Err(EncodingError::Damaged("empty".to_string())),
    }
}

fn not_understood(json: &[u8], reason: String) -> EncodingError {
    match serde_json::from_slice::<serde::de::IgnoredAny>(json) {
        Ok(_) => EncodingError::TooNew { found: FORMAT, reason },
        Err(_) => EncodingError::Damaged(reason),
    }
}

impl MetaCommand {
    pub fn encode(&self) -> Vec<u8> {
        encode(self, 0)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, EncodingError> {
        decode(bytes)
    }
}

impl MetaAnswer {
    pub fn encode(&self) -> Vec<u8> {
        encode(self, 0)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, EncodingError> {
        decode(bytes)
    }
}

impl MetaState {
    pub fn encode(&self) -> Vec<u8> {
        // Reserve the upper bound: growing would copy the buffer, and pages that are never written take no memory.
        encode(self, 2 * self.kv.bytes() + self.kv.len() * ENTRY_BYTES)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, EncodingError> {
        decode(bytes)
    }
}

/// Produces the bytes of [`MetaState::encode`] a piece at a time, because they may be twice as many as the store has.
pub struct StateEncoder {
    state: MetaState,
    /// The last key that was encoded.
    after: Option<String>,
}

impl StateEncoder {
    pub fn new(state: MetaState) -> StateEncoder {
        StateEncoder { state, after: None }
    }

    /// Appends entries until `out` has `bytes_min`. Returns the encoder of the rest, or `None` after the last byte.
    pub fn append(mut self, out: &mut Vec<u8>, bytes_min: usize) -> Option<StateEncoder> {
        if self.after.is_none() {
            let empty = MetaState { kv: Arc::default(), ..self.state.clone() }.encode();
            // Invariant: the store is the last field of the state.
            out.extend_from_slice(empty.strip_suffix(br#"},"bytes":0}}"#).expect("an empty store"));
        }
        let (kv, mut is_first) = (Arc::clone(&self.state.kv), self.after.is_none());
        for (key, entry) in kv.after(self.after.take().as_deref()) {
            out.extend((!std::mem::take(&mut is_first)).then_some(b','));
            append_json(out, key);
            out.push(b':');
            append_json(out, entry);
            if out.len() >= bytes_min {
                self.after = Some(key.clone());
                return Some(self);
            }
        }
        out.extend_from_slice(format!(r#"}},"bytes":{}}}}}"#, kv.bytes()).as_bytes());
        None
    }
}

/// Sixteen bytes as 32 hexadecimal digits.
pub(super) mod key_bytes {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub fn serialize<S: Serializer>(bytes: &[u8; 16], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&model::hex::encode(bytes))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<[u8; 16], D::Error> {
        let text = String::deserialize(deserializer)?;
        let bytes = model::hex::decode(&text).and_then(|bytes| bytes.try_into().ok());
        bytes.ok_or_else(|| D::Error::custom("a key must be 32 hexadecimal digits"))
    }
}

/// Any bytes: text as a string after `=`, anything else as hexadecimal digits after `#`. The size at most doubles.
pub(super) mod octets {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        // JSON escapes each of these control characters with six bytes.
        let has_controls = bytes.iter().fold(false, |has, byte| has | (*byte < b' ' && !matches!(byte, b'\t' | b'\n' | b'\r')));
        match std::str::from_utf8(bytes) {
            Ok(text) if !has_controls => serializer.collect_str(&format_args!("={text}")),
            _ => serializer.collect_str(&format_args!("#{}", model::hex::encode(bytes))),
        }
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        let mut text = String::deserialize(deserializer)?;
        if text.starts_with('=') {
            text.remove(0);
            return Ok(text.into_bytes());
        }
        let bytes = text.strip_prefix('#').and_then(model::hex::decode);
        bytes.ok_or_else(|| D::Error::custom("a value must begin with = or #"))
    }
}

#[cfg(test)]
mod tests {
    use super::super::kv::KvChange;
    use super::*;

    #[test]
    fn a_state_has_the_same_bytes_in_pieces_of_any_size() {
        let mut state = MetaState::default();
        for (key, value) in [("", &b""[..]), ("a", b"\"text\""), ("a/\"b", &[0, 255]), ("c", &[7; 100]), ("unused", b"")] {
            for bytes_min in [0, 50, usize::MAX] {
                let (mut encoder, mut pieces) = (Some(StateEncoder::new(state.clone())), Vec::new());
                while let Some(rest) = encoder {
                    pieces.push(Vec::new());
                    encoder = rest.append(pieces.last_mut().unwrap(), bytes_min);
                }
                assert_eq!(pieces.concat(), state.encode());
                assert!(bytes_min > 0 || pieces.len() == state.kv.len() + 1);
            }
            Arc::make_mut(&mut state.kv).carry_out(1, vec![KvChange::Put { key: key.into(), value: value.into() }]);
        }
    }

    /// Otherwise the image of a full store would be more than a follower accepts.
    #[test]
    fn no_byte_of_a_value_takes_more_than_two() {
        for byte in 0..=u8::MAX {
            let command =
                MetaCommand::Write { conditions: Vec::new(), changes: vec![KvChange::Put { key: "k".into(), value: vec![byte; 1000] }] };
            let encoded = command.encode();
            assert!(encoded.len() < 2100, "{} bytes for {byte}", encoded.len());
            assert_eq!(MetaCommand::decode(&encoded), Ok(command));
        }
    }
}
