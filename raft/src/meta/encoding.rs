//! The bytes of commands, answers and snapshots of the meta state: a format version byte, then JSON.
//!
//! JSON because these are few, small, and should be readable in a log dump; the maps are ordered, so equal
//! values have equal bytes. Unknown fields are ignored. A node that reads a newer format or an unknown command
//! stops applying rather than guess. How a format changes is described in [`storage::format_version`].

use super::command::{MetaAnswer, MetaCommand};
use super::state::MetaState;
use serde::Serialize;
use serde::de::DeserializeOwned;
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
    // Invariant: meta values have string or integer keys, and writing to memory does not fail.
    serde_json::to_writer(&mut bytes, value).expect("meta values can be encoded");
    bytes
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
