//! The scrape cache: for every sample line of the previous body, a hash of its series text and the caller's handle.
//!
//! Targets write their series in the same order every time, so each line is first compared with the one that came next in the previous
//! body, whose length shows where the series text must end. A hash table is built only when the order changes, and only for that body.
//!
//! The hash has 64 bits and a secret seed. A collision can only mix series of one target; for a million series its probability is
//! 3 in 10^8. Whoever chooses thousands of its lines and reads their samples may learn the seed.

use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::number;

/// One per target. Takes 16 bytes per sample with a four-byte handle.
#[derive(Clone, Debug, Default)]
pub struct SeriesMemory<H> {
    seed: u64,
    lines: Vec<Line<H>>,
    pub(super) metadata_hash: u64,
}

#[derive(Clone, Copy, Debug)]
struct Line<H> {
    hash: u64,
    /// Bytes of the series text.
    length: u32,
    handle: H,
}

impl<H: Copy> SeriesMemory<H> {
    /// An empty memory. The seed should be a secret of the process.
    pub fn new(seed: u64) -> Self {
        SeriesMemory { seed, lines: Vec::new(), metadata_hash: 0 }
    }

    /// Samples of the last body.
    pub fn len(&self) -> usize {
        self.lines.len()
    }

    /// Whether nothing was read yet.
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Forgets everything, for example after the rules that gave the handles have changed.
    pub fn clear(&mut self) {
        *self = Self::new(self.seed);
    }

    /// Bytes on the heap.
    pub fn heap_bytes(&self) -> usize {
        self.lines.capacity() * size_of::<Line<H>>()
    }
}

/// The context of a series text, which is part of its hash. For example, under `TYPE histogram` the label `le` is normalized as a number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u64)]
pub enum Context {
    #[default]
    Plain = 0,
    /// `le` is a number.
    Histogram = 1,
    /// `quantile` is a number.
    Summary = 2,
    /// The key was assembled from labels, not taken from the body.
    Composed = 3,
    /// The key is made of protobuf.
    Protobuf = 4,
}

/// The cache during one scrape: compares lines with the previous body and records the new one.
pub(super) struct CachePass<'m, H> {
    memory: &'m mut SeriesMemory<H>,
    /// The line of the last body that is expected now.
    next: usize,
    /// The new body consists of the first `unchanged` lines of the previous one, followed by `read`.
    unchanged: usize,
    read: Vec<Line<H>>,
    by_hash: Option<HashTable<u32>>,
    /// Bytes that [`CachePass::expected`] has hashed in vain.
    missed_bytes: usize,
}

/// Matching by position stops after hashing this many bytes without a match: each short line could cost the length of a long one.
const MISSED_BYTES_MAX: usize = 64 << 20;

/// Limit on the samples passed to the sink in one call, because it checks its memory and time budget only afterwards.
const RUN_MAX: usize = 128;

/// How many lines are tried before the hash table, to skip a few vanished series cheaply.
const LOOK_AHEAD: usize = 4;

impl<'m, H: Copy> CachePass<'m, H> {
    pub fn new(memory: &'m mut SeriesMemory<H>) -> Self {
        CachePass { memory, next: 0, unchanged: 0, read: Vec::new(), by_hash: None, missed_bytes: 0 }
    }

    /// The hash of a series text. `context` distinguishes equal texts that mean different series under another `TYPE`.
    #[inline]
    pub fn hash(&self, text: &[u8], context: u64) -> u64 {
        xxh3_64_with_seed(text, self.memory.seed ^ context)
    }

    /// If `rest` starts with the expected series, returns its handle and length. `is_whole` must tell whether a series text can end there.
    #[inline]
    pub fn expected(&mut self, rest: &[u8], context: u64, is_whole: impl Fn(usize) -> bool) -> Option<(H, usize)> {
        let line = *self.memory.lines.get(self.next)?;
        let text = rest.get(..line.length as usize)?;
        if self.missed_bytes > MISSED_BYTES_MAX {
            return None;
        }
        // The hash comes first: `is_whole` skips blanks, which may belong to a line far ahead.
        if self.hash(text, context) != line.hash || !is_whole(text.len()) {
            self.missed_bytes += text.len();
            return None;
        }
        self.record(self.next, 1);
        Some((line.handle, text.len()))
    }

    /// Reads lines into `samples` as long as each has the expected series and only a value; at most [`RUN_MAX`]. Returns their bytes.
    #[inline(never)]
    pub fn expected_run(&mut self, body: &[u8], context: u64, samples: &mut Vec<(H, f64)>) -> usize {
        samples.clear();
        let lines = self.memory.lines.get(self.next..).filter(|_| self.missed_bytes <= MISSED_BYTES_MAX).unwrap_or_default();
        let mut rest = body;
        for line in lines.iter().take(RUN_MAX) {
            let Some((text, after)) = rest.split_at_checked(line.length as usize) else { break };
            let Some((value, length)) = number::parse_lone_value(after) else { break };
            if self.hash(text, context) != line.hash {
                self.missed_bytes += text.len();
                break;
            }
            samples.push((line.handle, value));
            rest = &after[length..];
        }
        self.record(self.next, samples.len());
        body.len() - rest.len()
    }

    /// Looks for a series anywhere in the last body.
    pub fn find(&mut self, hash: u64, length: usize) -> Option<H> {
        let is_it = |line: &Line<H>| line.hash == hash && line.length as usize == length;
        let near = self.memory.lines.iter().skip(self.next).take(LOOK_AHEAD).position(is_it).map(|ahead| self.next + ahead);
        let place = near.or_else(|| self.find_far(hash, length))?;
        self.record(place, 1);
        Some(self.memory.lines[place].handle)
    }

    /// Adds consecutive lines of the last body to the new one.
    #[inline]
    fn record(&mut self, place: usize, count: usize) {
        self.next = place + count;
        if place == self.unchanged && self.read.is_empty() {
            self.unchanged += count;
        } else {
            self.read.extend_from_slice(&self.memory.lines[place..self.next]);
        }
    }

    #[cold]
    fn find_far(&mut self, hash: u64, length: usize) -> Option<usize> {
        let lines = &self.memory.lines;
        let table = self.by_hash.get_or_insert_with(|| {
            let mut table = HashTable::with_capacity(lines.len());
            for (place, line) in lines.iter().enumerate() {
                // A repeated line is entered once: many equal hashes take quadratic time.
                let hash_at = |&place: &u32| lines[place as usize].hash;
                table.entry(line.hash, |known| hash_at(known) == line.hash, hash_at).or_insert(place as u32);
            }
            table
        });
        let found = table.find(hash, |&place| {
            let line = &lines[place as usize];
            line.hash == hash && line.length as usize == length
        });
        found.map(|&place| place as usize)
    }

    /// Remembers a new series.
    pub fn add(&mut self, hash: u64, length: usize, handle: H) {
        self.read.push(Line { hash, length: length as u32, handle });
    }

    /// Completes the body, which becomes the previous one. Returns whether its metadata is unchanged.
    pub fn finish(self, metadata_hash: u64) -> bool {
        let lines = &mut self.memory.lines;
        lines.splice(self.unchanged.., self.read);
        lines.shrink_to(lines.len() + lines.len() / 4);
        std::mem::replace(&mut self.memory.metadata_hash, metadata_hash) == metadata_hash
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn memory_of(texts: &[&[u8]]) -> SeriesMemory<usize> {
        let mut memory = SeriesMemory::new(7);
        let mut cache_pass = CachePass::new(&mut memory);
        for (handle, text) in texts.iter().enumerate() {
            cache_pass.add(cache_pass.hash(text, 0), text.len(), handle);
        }
        cache_pass.finish(0);
        memory
    }

    #[test]
    fn a_repeated_line_is_in_the_table_once() {
        let mut memory = memory_of(&[vec![&b"a"[..]; 1000], vec![b"b"]].concat());
        let mut cache_pass = CachePass::new(&mut memory);
        assert_eq!(cache_pass.find(cache_pass.hash(b"b", 0), 1), Some(1000));
        assert_eq!(cache_pass.by_hash.map(|table| table.len()), Some(2));
    }

    #[test]
    fn a_long_line_that_has_gone_is_not_looked_for_at_every_short_one() {
        let (long, body) = (vec![b'a'; 1 << 20], vec![b'b'; 1 << 20]);
        let mut memory = memory_of(&[&long]);
        let mut cache_pass = CachePass::new(&mut memory);
        assert!((0..200).all(|_| cache_pass.expected(&body, 0, |_| true).is_none()));
        assert!(cache_pass.missed_bytes <= MISSED_BYTES_MAX + long.len());
        assert_eq!(cache_pass.find(cache_pass.hash(&long, 0), long.len()), Some(0));
    }
}
