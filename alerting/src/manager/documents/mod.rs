//! The state as keyed documents for a replicated store: few keys, values below 1 MiB, and only what has changed.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::alert::Alert;
use super::group::{AlertGroupId, Group};
use super::silence::Silence;

/// What a document holds. Its text is the key in the store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// Alerts whose fingerprints begin with this byte.
    Alerts(u8),
    Silence(String),
    Group(AlertGroupId),
    /// When a leader was last at work.
    Clock,
}

impl Key {
    pub fn of_alert(fingerprint: u64) -> Key {
        Key::Alerts(fingerprint.to_be_bytes()[0])
    }

    pub fn text(&self) -> String {
        match self {
            Key::Alerts(bucket) => format!("alert/{bucket:02x}"),
            Key::Silence(id) => format!("silence/{id}"),
            Key::Group(id) => format!("group/{id}"),
            Key::Clock => "clock".to_owned(),
        }
    }
}

/// The fingerprints whose alerts share a document.
pub fn fingerprints_of(bucket: u8) -> RangeInclusive<u64> {
    let first = u64::from(bucket) << 56;
    first..=first | (u64::MAX >> 8)
}

/// A document that the store has to write, or to remove when there is no value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub key: String,
    pub value: Option<Vec<u8>>,
}

/// An alert with what the manager knows about it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AlertRecord {
    #[serde(flatten)]
    pub alert: Alert,
    /// When an update last let it fire or end.
    pub changed_ms: i64,
    /// Groups that have told its end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left: Vec<AlertGroupId>,
    /// The end that the store knows.
    #[serde(skip)]
    pub stored_ends_ms: i64,
}

/// Documents that were read.
#[derive(Default)]
pub struct Loaded {
    pub alerts: Vec<AlertRecord>,
    pub silences: BTreeMap<String, Silence>,
    pub groups: BTreeMap<AlertGroupId, Group>,
    pub clock_ms: Option<i64>,
}

/// A document that can't be read. Remove it from the store to go on without it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("read document {key}: {cause}")]
pub struct DocumentError {
    pub key: String,
    pub cause: String,
}

/// Reads documents by their keys.
pub fn load<'a>(documents: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> Result<Loaded, DocumentError> {
    let mut loaded = Loaded::default();
    for (key, value) in documents {
        load_one(&mut loaded, key, value).map_err(|cause| DocumentError { key: key.to_owned(), cause })?;
    }
    Ok(loaded)
}

fn load_one(loaded: &mut Loaded, key: &str, value: &[u8]) -> Result<(), String> {
    fn read<'a, T: Deserialize<'a>>(value: &'a [u8]) -> Result<T, String> {
        serde_json::from_slice(value).map_err(|error| error.to_string())
    }
    match key.split_once('/') {
        Some(("alert", _)) => loaded.alerts.extend(read::<Vec<AlertRecord>>(value)?),
        Some(("silence", id)) => drop(loaded.silences.insert(id.to_owned(), read(value)?)),
        Some(("group", id)) => drop(loaded.groups.insert(id.to_owned(), read(value)?)),
        None if key == "clock" => loaded.clock_ms = Some(read(value)?),
        _ => return Err("its key is unknown; a newer version may have written it".to_owned()),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alerts_are_spread_over_all_buckets() {
        assert_eq!(Key::of_alert(0).text(), "alert/00");
        assert_eq!(Key::of_alert(u64::MAX).text(), "alert/ff");
        assert_eq!(Key::of_alert(0x7f00_0000_0000_0001).text(), "alert/7f");
    }

    #[test]
    fn broken_documents_are_named() {
        let error = |key, value: &str| load([(key, value.as_bytes())]).err().unwrap().to_string();
        assert!(error("group/1", "{").starts_with("read document group/1: "));
        assert!(error("other", "{}").contains("unknown"));
    }
}
