//! Records which samples of past log entries were not stored, for remote write, which reads the log later (ARCHITECTURE.md, decision 19).
//!
//! The log holds what was proposed: also retries, conflicting values and the samples of the second server of an HA pair. `apply` decides
//! which samples are stored, and only those may be forwarded.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::encoding::varint::{self, Cursor};
use crate::error::Result;

const MINUTE_MS: i64 = 60_000;
/// The limit of `Journal::oldest`. In-order samples add one element a minute, so it covers three weeks.
const OLDEST_MAX: usize = 1 << 15;

/// The samples of one batch that `apply` did not store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Skipped {
    /// One bit a sample; empty when all were skipped.
    bits: Arc<[u8]>,
}

impl Skipped {
    pub(crate) fn all() -> Self {
        Self { bits: Arc::default() }
    }

    /// `None` when every sample was stored.
    pub(crate) fn of(is_stored: &[bool]) -> Option<Self> {
        let byte = |eight: &[bool]| eight.iter().rev().fold(0, |byte, is_stored| byte << 1 | u8::from(!is_stored));
        let some = || Self { bits: is_stored.chunks(8).map(byte).collect() };
        is_stored.contains(&false).then(|| if is_stored.contains(&true) { some() } else { Self::all() })
    }

    fn record_bytes(&self) -> usize {
        size_of::<(u64, usize, Self)>() + self.bits.len()
    }

    /// Whether nothing of the batch was stored. This is also the case for a malformed batch.
    pub fn is_all(&self) -> bool {
        self.bits.is_empty()
    }

    /// Whether the sample at this position of the decoded columns was skipped.
    pub fn contains(&self, position: usize) -> bool {
        self.bits.get(position / 8).is_none_or(|byte| byte >> (position % 8) & 1 == 1)
    }
}

/// The skipped samples and the oldest stored times of past entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Journal {
    /// `skipped` is complete for the entries after this one.
    purged: u64,
    /// (entry, position of the batch in it, samples), in log order.
    skipped: VecDeque<(u64, usize, Skipped)>,
    skipped_bytes: usize,
    /// (entry, minute), both increasing. No sample that was stored after the previous element's entry is older than this minute. `purge`
    /// does not affect it.
    oldest: VecDeque<(u64, i64)>,
}

impl Journal {
    /// Beyond `bytes_max`, the oldest records are purged before their log entries are. Every seal writes all of them.
    pub fn record_skipped(&mut self, index: u64, batch: usize, skipped: Skipped, bytes_max: usize) {
        self.skipped_bytes += skipped.record_bytes();
        self.skipped.push_back((index, batch, skipped));
        while self.skipped_bytes > bytes_max {
            self.purge(self.skipped[0].0);
        }
    }

    /// Records the time of the oldest sample that an entry stored.
    pub fn record_stored(&mut self, index: u64, first_ms: i64) {
        let minute = first_ms.div_euclid(MINUTE_MS);
        while self.oldest.pop_back_if(|(_, later)| *later >= minute).is_some() {}
        self.oldest.push_back((index, minute));
        if self.oldest.len() > OLDEST_MAX {
            self.oldest[1].1 = self.oldest[0].1;
            self.oldest.pop_front();
        }
    }

    /// Drops the records of skipped samples up to this entry.
    pub fn purge(&mut self, upto: u64) {
        self.purged = self.purged.max(upto);
        while let Some((.., skipped)) = self.skipped.pop_front_if(|(index, ..)| *index <= upto) {
            self.skipped_bytes -= skipped.record_bytes();
        }
    }

    pub fn purged(&self) -> u64 {
        self.purged
    }

    /// By the position of the batch in the entry; `None` when the entry was purged.
    pub fn skipped(&self, index: u64) -> Option<Vec<(usize, Skipped)>> {
        let from = self.skipped.partition_point(|(at, ..)| *at < index);
        let of_entry = self.skipped.range(from..).take_while(|(at, ..)| *at == index);
        (index > self.purged).then(|| of_entry.map(|(_, batch, skipped)| (*batch, skipped.clone())).collect())
    }

    /// A lower bound on the timestamps of the samples stored after this entry; `None` when none was stored.
    pub fn oldest_after(&self, index: u64) -> Option<i64> {
        let (_, minute) = self.oldest.get(self.oldest.partition_point(|(at, _)| *at <= index))?;
        Some(minute.saturating_mul(MINUTE_MS))
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        varint::put(out, self.purged);
        varint::put(out, self.skipped.len() as u64);
        for (index, batch, Skipped { bits }) in &self.skipped {
            [*index, *batch as u64, bits.len() as u64].into_iter().for_each(|number| varint::put(out, number));
            out.extend_from_slice(bits);
        }
        varint::put(out, self.oldest.len() as u64);
        for (index, minute) in &self.oldest {
            varint::put(out, *index);
            varint::put_signed(out, *minute);
        }
    }

    pub fn decode(cursor: &mut Cursor<'_>) -> Result<Self> {
        let mut journal = Self { purged: cursor.varint()?, ..Self::default() };
        for _ in 0..cursor.varint()? {
            let (index, batch, length) = (cursor.varint()?, cursor.count(usize::MAX)?, cursor.count(usize::MAX)?);
            journal.record_skipped(index, batch, Skipped { bits: cursor.take(length)?.into() }, usize::MAX);
        }
        for _ in 0..cursor.count(OLDEST_MAX)? {
            journal.oldest.push_back((cursor.varint()?, cursor.signed()?));
        }
        Ok(journal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_sample_counts_for_all_earlier_positions_also_after_a_purge() {
        let mut journal = Journal::default();
        for (index, minute) in [(1, 100), (2, 101), (3, 40), (4, 102)] {
            journal.record_stored(index, minute * MINUTE_MS + 7);
        }
        journal.purge(4);
        let minutes = [0, 2, 3, 4].map(|index| journal.oldest_after(index).map(|ms| ms / MINUTE_MS));
        assert_eq!(minutes, [Some(40), Some(40), Some(102), None]);
        (5..2 * OLDEST_MAX as u64).for_each(|index| journal.record_stored(index, (index as i64 + 100) * MINUTE_MS));
        assert_eq!((journal.oldest_after(2), journal.oldest.len()), (Some(40 * MINUTE_MS), OLDEST_MAX));
    }

    #[test]
    fn a_full_journal_purges_its_oldest_entries_as_a_whole() {
        let (mut journal, skipped) = (Journal::default(), Skipped { bits: vec![1; 100_000].into() });
        (0..40).for_each(|at| journal.record_skipped(1 + at as u64 / 2, at % 2, skipped.clone(), 1_000_000));
        assert_eq!([16, 17, 20].map(|index| journal.skipped(index).map(|batches| batches.len())), [None, Some(2), Some(2)]);
        journal.purge(20);
        assert_eq!(journal.skipped_bytes, 0);
    }
}
