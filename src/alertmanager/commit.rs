//! The changes of one commit, and how much of the store they need.
//!
//! The store gives no credit for the deletions of a transaction, but always accepts deletions alone. So in a full store they go first.

use std::collections::{BTreeSet, HashSet};

use alerting::manager::documents::GROUP_UPDATES;
use raft::meta::kv::{Kv, KvChange};

use super::keys::{ROOT, STATE};

pub struct Commit {
    /// The keys to delete first, in transactions of their own.
    deletions: BTreeSet<String>,
    pub changes: Vec<KvChange>,
}

impl Commit {
    pub fn new(changes: Vec<KvChange>) -> Commit {
        Commit { deletions: BTreeSet::new(), changes }
    }

    /// An upper bound of the size of the store while the changes are written, counted as the store does.
    pub fn store_bytes(&self, kv: &Kv) -> usize {
        let stored = |key: &str| kv.get(key).map_or(0, |entry| key.len() + entry.value.len());
        let growth = |change: &KvChange| match change {
            KvChange::Put { key, value } if self.deletions.contains(key) => key.len() + value.len(),
            KvChange::Put { key, value } => (key.len() + value.len()).saturating_sub(stored(key)),
            KvChange::Delete { .. } => 0,
        };
        let freed: usize = self.deletions.iter().map(|key| stored(key)).sum();
        kv.bytes().saturating_sub(freed) + self.changes.iter().map(growth).sum::<usize>()
    }

    /// Moves the deletions to the front, and leaves out the puts that they undo. The updates of a group are still deleted after the
    /// document that replaces them, or a new leader might repeat notifications.
    pub fn delete_first(&mut self) {
        let (mut deleted, mut kept) = (HashSet::new(), Vec::new());
        for change in std::mem::take(&mut self.changes).into_iter().rev() {
            match change {
                KvChange::Delete { key } => drop(deleted.insert(key)),
                KvChange::Put { key, .. } if deleted.contains(&key) => {}
                put @ KvChange::Put { .. } => kept.push(put),
            }
        }
        kept.reverse();
        let put: HashSet<&String> =
            kept.iter().filter_map(|change| if let KvChange::Put { key, .. } = change { Some(key) } else { None }).collect();
        let is_replaced = |key: &String| !put.contains(key) && group_of_update(key).is_some_and(|group| put.contains(&group));
        let (last, first): (BTreeSet<String>, BTreeSet<String>) = deleted.into_iter().partition(is_replaced);
        self.deletions.extend(first);
        kept.extend(last.into_iter().map(|key| KvChange::Delete { key }));
        self.changes = kept;
    }

    /// The lists to write, in order. They must not share a transaction.
    pub fn into_writes(self) -> [Vec<KvChange>; 2] {
        [self.deletions.into_iter().map(|key| KvChange::Delete { key }).collect(), self.changes]
    }
}

/// The key of the group that an update belongs to; `None` for other keys.
fn group_of_update(key: &str) -> Option<String> {
    let (id, _) = key.strip_prefix(ROOT)?.strip_prefix(GROUP_UPDATES)?.split_once('/')?;
    Some(format!("{STATE}group/{id}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletions_go_first_except_for_the_updates_of_a_rewritten_group() {
        let put = |key: &str| KvChange::Put { key: key.to_owned(), value: vec![0] };
        let delete = |key: &str| KvChange::Delete { key: key.to_owned() };
        let (group, update) = (format!("{STATE}group/1"), format!("{ROOT}{GROUP_UPDATES}1/2"));
        let mut commit = Commit::new(vec![delete("a"), put("a"), put("b"), put(&group), delete(&update), delete("b")]);
        commit.delete_first();
        commit.delete_first();
        assert_eq!(commit.into_writes(), [vec![delete("a"), delete("b")], vec![put("a"), put(&group), delete(&update)]]);
    }
}
