//! Checks the Raft logs, which are read from all nodes during a run and again at its end: an index of a group has the same entry on every
//! node at every time, and every entry that an acknowledgement named exists.
//!
//! Entries are kept from when they are first read, so the evidence for an acknowledgement survives purged logs and replaced nodes.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use anyhow::ensure;

use super::sample_set::Verdict;

/// An entry as a node's disk has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogLine {
    pub index: u64,
    pub term: u64,
    /// Of all its bytes.
    pub hash: u64,
}

/// Entries that acknowledgements named: (group, index) → term.
pub type Named = BTreeMap<(u64, u64), u64>;

/// Everything read from the logs so far.
#[derive(Debug, Default)]
pub struct Logs {
    /// By group and index, as the first node had it.
    known: BTreeMap<(u64, u64), LogLine>,
    /// How far the furthest node of a group has applied it.
    applied: BTreeMap<u64, u64>,
    /// How often an entry was found again, and was the same.
    pub same: u64,
}

/// What became of the entries that acknowledgements named.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadBack {
    pub named: u64,
    /// Found in a log, at least once.
    pub found: u64,
}

impl ReadBack {
    /// The verdict is unknown unless at least half of the named entries were found.
    pub fn verdict(&self) -> Verdict {
        if self.named > 0 && self.found * 2 >= self.named { Verdict::Valid } else { Verdict::Unknown }
    }
}

impl Logs {
    /// Adds a range of a group's log from one node. It must contain only entries that the node has `applied`; later ones may be replaced.
    pub fn add(&mut self, group: u64, node: u64, applied: u64, lines: &[LogLine]) -> anyhow::Result<()> {
        let furthest = self.applied.entry(group).or_default();
        *furthest = applied.max(*furthest);
        for pair in lines.windows(2) {
            let (before, after) = (pair[0].index, pair[1].index);
            ensure!(before + 1 == after, "group {group}: node {node} has entry {after} right after entry {before}");
        }
        for line in lines {
            match self.known.entry((group, line.index)) {
                Entry::Vacant(place) => drop(place.insert(*line)),
                Entry::Occupied(known) => {
                    ensure!(known.get() == line, "group {group}: node {node} has {line:?}, and {:?} was there before", known.get());
                    self.same += 1;
                }
            }
        }
        Ok(())
    }

    /// After all nodes were read: checks that every acknowledged entry is applied and matches the logs.
    pub fn judge(&self, named: &Named) -> anyhow::Result<ReadBack> {
        let mut read_back = ReadBack { named: named.len() as u64, found: 0 };
        for ((group, index), term) in named {
            let applied = self.applied.get(group).copied();
            ensure!(applied >= Some(*index), "entry {index} of group {group} was acknowledged in term {term}; applied is {applied:?}");
            let Some(line) = self.known.get(&(*group, *index)) else { continue };
            ensure!(line.term == *term, "entry {index} of group {group} was acknowledged in term {term}; the logs have {line:?}");
            read_back.found += 1;
        }
        Ok(read_back)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(index: u64, term: u64) -> LogLine {
        LogLine { index, term, hash: index * 1000 + term }
    }

    /// Looks at one node after the other.
    fn verdict(named: &[(u64, u64)], nodes: &[&[LogLine]]) -> anyhow::Result<(ReadBack, u64)> {
        let named: Named = named.iter().map(|(index, term)| ((1, *index), *term)).collect();
        let mut logs = Logs::default();
        for (node, lines) in nodes.iter().enumerate() {
            logs.add(1, node as u64, lines.last().map_or(10, |line| line.index), lines)?;
        }
        Ok((logs.judge(&named)?, logs.same))
    }

    #[test]
    fn what_was_read_before_it_was_purged_counts() {
        let (read_back, same) =
            verdict(&[(2, 1), (3, 2)], &[&[line(2, 1), line(3, 2)], &[line(3, 2), line(4, 2)], &[]]).expect("all is well");
        assert_eq!((read_back, same), (ReadBack { named: 2, found: 2 }, 1));
        assert_eq!(read_back.verdict(), Verdict::Valid);
    }

    #[test]
    fn who_looked_at_nothing_knows_nothing() {
        let (read_back, _) = verdict(&[(7, 1)], &[&[]]).expect("all is purged");
        assert_eq!((read_back.found, read_back.verdict()), (0, Verdict::Unknown));
        assert_eq!(verdict(&[], &[&[line(2, 1)]]).expect("no answer named anything").0.verdict(), Verdict::Unknown);
        assert_eq!(ReadBack { named: 3, found: 1 }.verdict(), Verdict::Unknown);
    }

    #[test]
    fn a_missing_a_replaced_and_a_differing_entry_are_noticed() {
        let gap = verdict(&[(3, 1)], &[&[line(2, 1), line(4, 1)]]).expect_err("entry 3 is missing");
        assert!(gap.to_string().contains("entry 4 right after entry 2"), "{gap}");
        let replaced = verdict(&[(3, 1)], &[&[line(3, 2)]]).expect_err("another term");
        assert!(replaced.to_string().contains("term: 2"), "{replaced}");
        let differing = verdict(&[], &[&[line(3, 2)], &[LogLine { hash: 9, ..line(3, 2) }]]).expect_err("other bytes");
        assert!(differing.to_string().contains("node 1"), "{differing}");
        let beyond = verdict(&[(5, 2)], &[&[line(3, 2), line(4, 2)]]).expect_err("lost at the end");
        assert!(beyond.to_string().contains("applied is Some(4)"), "{beyond}");
    }
}
