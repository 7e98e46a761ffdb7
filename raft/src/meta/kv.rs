//! A small versioned key-value store inside the meta state: rules, alert state, silences, configuration.
//!
//! Writes are transactions, as in etcd: all conditions hold, or nothing changes. A key's version is the revision of the meta state at which
//! it was last written. It only grows, even when the key is deleted and created again, so a writer with an old version always fails.
//!
//! Keys are paths, such as `rules/group-7`, so that listing a prefix returns all keys of one kind.

use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};
use std::ops::Bound;
use std::sync::Arc;

pub const KEY_BYTES_MAX: usize = 512;
pub const VALUE_BYTES_MAX: usize = 1 << 20;
pub const TOTAL_BYTES_MAX: usize = 256 << 20;
pub const OPERATIONS_MAX: usize = 4096;

/// A value and the revision that wrote it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvEntry {
    pub version: u64,
    #[serde(with = "super::encoding::octets")]
    pub value: Vec<u8>,
}

/// What must be true of a key for a write to happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expect {
    Absent,
    Version(u64),
}

/// A condition on one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvCondition {
    pub key: String,
    pub expect: Expect,
}

/// One change of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvChange {
    Put {
        key: String,
        #[serde(with = "super::encoding::octets")]
        value: Vec<u8>,
    },
    Delete {
        key: String,
    },
}

/// Why a transaction changed nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KvRefusal {
    /// A condition does not hold. Read again and retry.
    Conflict { key: String, version: Option<u64> },
    /// A limit would be exceeded.
    TooLarge(String),
}

/// The store. Readers get a copy after every write; copies share the tree, so a write costs the same however many keys there are.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredKv")]
pub struct Kv {
    entries: RedBlackTreeMapSync<String, Arc<KvEntry>>,
    /// Bytes of all keys and values.
    bytes: usize,
    /// By [`section`].
    #[serde(skip)]
    usage: RedBlackTreeMapSync<String, KvUsage>,
}

/// How many keys there are, and the bytes of these keys and their values.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KvUsage {
    pub keys: usize,
    pub bytes: usize,
}

#[derive(Deserialize)]
struct StoredKv {
    entries: RedBlackTreeMapSync<String, Arc<KvEntry>>,
    bytes: usize,
}

impl From<StoredKv> for Kv {
    fn from(StoredKv { entries, bytes }: StoredKv) -> Kv {
        let mut kv = Kv { entries: entries.clone(), bytes, ..Kv::default() };
        entries.iter().for_each(|(key, entry)| kv.count(key, key.len() + entry.value.len(), usize::saturating_add));
        kv
    }
}

/// A key up to and including its second slash.
fn section(key: &str) -> &str {
    key.match_indices('/').nth(1).and_then(|(at, _)| key.get(..=at)).unwrap_or(key)
}

/// Omits the shape of the tree, which can differ between equal stores.
impl std::fmt::Debug for Kv {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_map().entries(self.entries.iter()).finish()
    }
}

impl Kv {
    pub fn get(&self, key: &str) -> Option<&Arc<KvEntry>> {
        self.entries.get(key)
    }

    /// All keys that start with `prefix`, in order.
    pub fn list<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a Arc<KvEntry>)> {
        self.entries
            .range::<str, _>((Bound::Included(prefix), Bound::Unbounded))
            .take_while(move |(key, _)| key.starts_with(prefix))
            .map(|(key, entry)| (key.as_str(), entry))
    }

    /// The keys after `key`, or all, in order.
    pub(super) fn after<'a>(&'a self, key: Option<&'a str>) -> impl Iterator<Item = (&'a String, &'a Arc<KvEntry>)> {
        self.entries.range::<str, _>((key.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
    }

    /// The usage of the keys that [`Self::list`] returns, without visiting them. `prefix` must end at its second slash at the latest.
    pub fn usage(&self, prefix: &str) -> KvUsage {
        let sections = self.usage.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        let sections = sections.take_while(|(section, _)| section.starts_with(prefix));
        sections.fold(KvUsage::default(), |sum, (_, usage)| KvUsage { keys: sum.keys + usage.keys, bytes: sum.bytes + usage.bytes })
    }

    pub fn len(&self) -> usize {
        self.entries.size()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a transaction may happen now.
    pub(super) fn check(&self, conditions: &[KvCondition], changes: &[KvChange]) -> Result<(), KvRefusal> {
        check_limits(conditions, changes)?;
        self.check_conditions(conditions)?;
        self.check_growth(changes)
    }

    /// Applies the changes of a checked transaction, under a version newer than every other in the store.
    pub(super) fn carry_out(&mut self, version: u64, changes: Vec<KvChange>) {
        for change in changes {
            match change {
                KvChange::Put { key, value } => self.put(version, key, value),
                KvChange::Delete { key } => self.delete(&key),
            }
        }
    }

    fn check_conditions(&self, conditions: &[KvCondition]) -> Result<(), KvRefusal> {
        for condition in conditions {
            let version = self.entries.get(&condition.key).map(|entry| entry.version);
            let holds = match condition.expect {
                Expect::Absent => version.is_none(),
                Expect::Version(expected) => version == Some(expected),
            };
            if !holds {
                return Err(KvRefusal::Conflict { key: condition.key.clone(), version });
            }
        }
        Ok(())
    }

    /// A full store still accepts a value that is no larger than the one it replaces, so that existing keys can be updated. A key that is
    /// put twice counts twice, so the store never exceeds its limit.
    fn check_growth(&self, changes: &[KvChange]) -> Result<(), KvRefusal> {
        let growth: usize = changes
            .iter()
            .map(|change| match change {
                KvChange::Put { key, value } => {
                    let before = self.entries.get(key).map_or(0, |entry| key.len() + entry.value.len());
                    (key.len() + value.len()).saturating_sub(before)
                }
                KvChange::Delete { .. } => 0,
            })
            .sum();
        if growth > 0 && self.bytes + growth > TOTAL_BYTES_MAX {
            return Err(KvRefusal::TooLarge(format!("the store would exceed {TOTAL_BYTES_MAX} bytes")));
        }
        Ok(())
    }

    fn put(&mut self, version: u64, key: String, value: Vec<u8>) {
        self.delete(&key);
        self.bytes += key.len() + value.len();
        self.count(&key, key.len() + value.len(), usize::saturating_add);
        self.entries.insert_mut(key, Arc::new(KvEntry { version, value }));
    }

    fn delete(&mut self, key: &str) {
        if let Some(old) = self.entries.get(key) {
            self.bytes -= key.len() + old.value.len();
            self.count(key, key.len() + old.value.len(), usize::saturating_sub);
            self.entries.remove_mut(key);
        }
    }

    fn count(&mut self, key: &str, bytes: usize, change: fn(usize, usize) -> usize) {
        let section = section(key);
        let old = self.usage.get(section).copied().unwrap_or_default();
        match change(old.keys, 1) {
            0 => _ = self.usage.remove_mut(section),
            keys => self.usage.insert_mut(section.to_owned(), KvUsage { keys, bytes: change(old.bytes, bytes) }),
        }
    }
}

fn check_limits(conditions: &[KvCondition], changes: &[KvChange]) -> Result<(), KvRefusal> {
    if conditions.len() + changes.len() > OPERATIONS_MAX {
        return Err(KvRefusal::TooLarge(format!("more than {OPERATIONS_MAX} operations")));
    }
    for change in changes {
        let (key, value_bytes) = match change {
            KvChange::Put { key, value } => (key, value.len()),
            KvChange::Delete { key } => (key, 0),
        };
        if key.is_empty() || key.len() > KEY_BYTES_MAX {
            return Err(KvRefusal::TooLarge(format!("a key must have 1 to {KEY_BYTES_MAX} bytes")));
        }
        if value_bytes > VALUE_BYTES_MAX {
            return Err(KvRefusal::TooLarge(format!("value of {key:?} is longer than {VALUE_BYTES_MAX} bytes")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usage_of_a_prefix_follows_all_changes_and_is_restored() {
        let (mut kv, keys) = (Kv::default(), ["a", "a/b", "a/bc", "a/b/", "a/b/c", "a/b/c/d", "b/b/c"]);
        for (step, key) in keys.into_iter().cycle().take(50).enumerate() {
            if step % 3 == 0 {
                kv.delete(key)
            } else {
                kv.put(1, key.to_owned(), vec![0; step])
            }
            for prefix in ["", "a/", "a/b", "a/b/", "c"] {
                let bytes = kv.list(prefix).map(|(key, entry)| key.len() + entry.value.len()).sum();
                assert_eq!(kv.usage(prefix), KvUsage { keys: kv.list(prefix).count(), bytes }, "{prefix}");
            }
            assert_eq!(serde_json::from_slice::<Kv>(&serde_json::to_vec(&kv).unwrap()).unwrap(), kv);
        }
    }
}
