//! A read-ahead buffer of sorted RocksDB entries, so that reading series in order rarely needs a seek.

use crate::fault::Result;
use crate::rocks::{Caching, Rocks};

/// Entries that the first stretch has behind those asked for. Most queries want few series, and each entry costs a step of RocksDB's iterator.
const AHEAD_MIN: usize = 4;
/// Each further stretch has so many times as many.
const AHEAD_GROWTH: usize = 4;
/// The largest stretch, in bytes.
const WINDOW_BYTES_MAX: usize = 512 << 10;

/// Adjacent entries of a family. Their places sort like their keys.
pub(super) trait Entries {
    type Place: Copy + Ord;

    fn family(&self) -> String;
    fn key(&self, place: Self::Place) -> Vec<u8>;
    /// The first key after them.
    fn end(&self) -> Vec<u8>;
    /// `None`: an entry of another kind.
    fn place(&self, key: &[u8]) -> Result<Option<Self::Place>>;
}

/// One buffered range.
pub(super) struct Window<P> {
    bytes: Vec<u8>,
    /// Entries in the order of their places, with their ends in `bytes`.
    entries: Vec<(P, usize)>,
    /// First place covered; `None` before the first fetch.
    from: Option<P>,
    /// Whether it reaches the last entry.
    is_last: bool,
    /// How many entries the last fetch was to read behind those asked for.
    ahead: usize,
}

impl<P> Default for Window<P> {
    fn default() -> Self {
        Self { bytes: Vec::new(), entries: Vec::new(), from: None, is_last: false, ahead: 0 }
    }
}

impl<P: Copy + Ord> Window<P> {
    /// Empties the window after an error.
    pub fn forget(&mut self) {
        self.bytes.clear();
        self.entries.clear();
        self.from = None;
        self.is_last = false;
    }

    /// Calls `each` with the entries whose places are in `first..=last`. An expired family has none.
    pub fn each(
        &mut self,
        rocks: &Rocks,
        entries: &impl Entries<Place = P>,
        (first, last): (P, P),
        mut each: impl FnMut(P, &[u8]) -> Result<()>,
    ) -> Result<()> {
        if !self.covers(first, last) {
            self.fetch(rocks, entries, first, last)?;
        }
        let position = self.entries.partition_point(|(place, _)| *place < first);
        let mut start = if position == 0 { 0 } else { self.entries[position - 1].1 };
        for (place, end) in &self.entries[position..] {
            if *place > last {
                break;
            }
            each(*place, &self.bytes[start..*end])?;
            start = *end;
        }
        Ok(())
    }

    fn covers(&self, first: P, last: P) -> bool {
        self.from.is_some_and(|from| from <= first) && (self.is_last || self.entries.last().is_some_and(|entry| entry.0 > last))
    }

    fn fetch(&mut self, rocks: &Rocks, entries: &impl Entries<Place = P>, first: P, last: P) -> Result<()> {
        self.ahead = self.ahead.saturating_mul(AHEAD_GROWTH).max(AHEAD_MIN);
        let mut ahead = 0;
        self.bytes.clear();
        self.entries.clear();
        self.from = Some(first);
        self.is_last = true;
        let family = entries.family();
        if !rocks.has_family(&family) {
            return Ok(());
        }
        let mut scan = rocks.scan(&family, &entries.key(first), Some(&entries.end()), Caching::Fill)?;
        while let Some((key, value)) = scan.item()? {
            if let Some(place) = entries.place(key)? {
                self.bytes.extend_from_slice(value);
                self.entries.push((place, self.bytes.len()));
                ahead += usize::from(place > last);
                if place > last && (ahead >= self.ahead || self.bytes.len() >= WINDOW_BYTES_MAX) {
                    self.is_last = false;
                    break;
                }
            }
            scan.advance();
        }
        Ok(())
    }
}
