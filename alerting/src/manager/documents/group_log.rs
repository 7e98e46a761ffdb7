//! How a large group is stored: one whole document, followed by numbered updates that hold only the alerts whose state has changed.
//!
//! An update is the group without its labels, and with each set of fingerprints replaced by its symmetric difference to the previous
//! version. It is one document, so it is stored completely or not at all. When the updates are as large as the whole document, or larger
//! than what the group's alerts are charged for them, the whole document is rewritten.

use std::collections::BTreeMap;

use model::labels::LabelSet;

use super::{Change, MEMBER_BYTES};
use crate::manager::group::Group;
use crate::manager::notification_log::{Fingerprints, NotificationLogEntry};

/// A group up to this size is always written whole.
const SMALL_BYTES: usize = 2 << 10;
/// The bytes of updates for each alert of a group. They are part of [`MEMBER_BYTES`], so that the store has room for them.
const MEMBER_UPDATE_BYTES: usize = MEMBER_BYTES / 3;
/// The position of `pending.firing` in [`NotificationLogEntry::sets_mut`].
const PENDING_FIRING: usize = 4;

/// The stored state of one large group.
pub struct GroupLog {
    /// The numbers of the whole document and of the last update.
    first: u64,
    last: u64,
    /// The size of the whole document, and of all updates that follow it.
    whole_bytes: usize,
    update_bytes: usize,
    /// The stored sets by integration. A pending notification's sets are kept after it ends, because the next one is usually similar.
    sets: BTreeMap<String, [Fingerprints; 6]>,
}

impl GroupLog {
    /// The log that begins with a whole document of this size; `None` for a small group.
    pub fn begin(group: &mut Group, bytes: usize) -> Option<GroupLog> {
        if bytes <= SMALL_BYTES || group.sequence == 0 {
            return None;
        }
        let sets_of = |entry: &mut NotificationLogEntry| {
            let mut sets: [Fingerprints; 6] = Default::default();
            sets[PENDING_FIRING] = entry.firing.clone();
            sets.iter_mut().zip(entry.sets_mut()).for_each(|(stored, set)| stored.clone_from(set));
            sets
        };
        let sets = group.log.iter_mut().map(|(name, entry)| (name.clone(), sets_of(entry))).collect();
        Some(GroupLog { first: group.sequence, last: group.sequence, whole_bytes: bytes, update_bytes: 0, sets })
    }

    /// Applies a stored update to its group. Returns false, and changes nothing, if it is not the next one.
    pub fn replay(&mut self, group: &mut Group, mut update: Group, bytes: usize) -> bool {
        if update.sequence != self.last + 1 || update.sequence_first != self.first {
            return false;
        }
        for (name, entry) in &mut update.log {
            for (stored, set) in self.sets.entry(name.clone()).or_default().iter_mut().zip(entry.sets_mut()) {
                set.0 = &set.0 ^ &stored.0;
                stored.clone_from(set);
            }
        }
        (self.last, self.update_bytes) = (update.sequence, self.update_bytes + bytes);
        *group = Group { labels: std::mem::take(&mut group.labels), ..update };
        true
    }

    /// The next update; `None` when it is time for a whole document, which makes this log obsolete.
    fn update(&mut self, id: &str, group: &Group) -> Option<Change> {
        let mut update = Group { labels: LabelSet::new(), sequence: self.last + 1, sequence_first: self.first, ..group.stored_part() };
        for (name, entry) in &mut update.log {
            for (stored, set) in self.sets.entry(name.clone()).or_default().iter_mut().zip(entry.sets_mut()) {
                let difference = Fingerprints(&set.0 ^ &stored.0);
                *stored = std::mem::replace(set, difference);
            }
        }
        let value = serde_json::to_vec(&update).ok()?;
        self.update_bytes += value.len();
        if self.update_bytes > self.whole_bytes.min(MEMBER_UPDATE_BYTES * (group.members.len() + group.former.len())) {
            return None;
        }
        self.last += 1;
        Some(Change { key: update_key(id, self.last), value: Some(value) })
    }
}

/// The documents for a group that has changed, or has ended if it is `None`.
pub fn write_group(logs: &mut BTreeMap<String, GroupLog>, id: &str, group: Option<&Group>, changes: &mut Vec<Change>) {
    if let Some(update) = logs.get_mut(id).zip(group).and_then(|(log, group)| log.update(id, group)) {
        changes.push(update);
        return;
    }
    let old = logs.remove(id);
    let sequence = old.as_ref().map_or(0, |old| old.last) + 1;
    let value = group.and_then(|group| {
        let mut whole = Group { sequence, sequence_first: 0, ..group.stored_part() };
        // Invariant: maps with text as keys can always be written as JSON.
        let value = serde_json::to_vec(&whole).ok()?;
        logs.extend(GroupLog::begin(&mut whole, value.len()).map(|log| (id.to_owned(), log)));
        Some(value)
    });
    changes.push(Change { key: format!("group/{id}"), value });
    // Deleted after the whole document is written. Updates that a crash leaves behind do not continue that document, and the next leader
    // removes them.
    let obsolete = old.into_iter().flat_map(|old| old.first + 1..=old.last);
    changes.extend(obsolete.map(|sequence| Change { key: update_key(id, sequence), value: None }));
}

fn update_key(id: &str, sequence: u64) -> String {
    format!("{}{id}/{sequence:016x}", super::GROUP_UPDATES)
}
