//! The head's memory for samples: a chain of small blocks for each series of a stripe.
//!
//! Appending touches the series' entry and one block; nothing is moved when a series grows, and a whole generation is freed at once.

use std::collections::HashMap;

use super::block::{Block, NONE};

/// Blocks in a segment: 32 KiB, allocated at once and never moved.
const SEGMENT_BLOCKS: usize = 256;
/// A chain with this many samples gets a directory, so that a late sample does not walk all its blocks.
const DIRECTORY_FROM: u32 = 512;

/// The samples of one series in one arena. Blocks are linked backwards, because most queries want the newest samples.
#[derive(Clone, Copy, Debug)]
pub(super) struct Chain {
    last: u32,
    /// Samples held.
    pub count: u32,
}

impl Chain {
    /// A chain without samples.
    pub const EMPTY: Self = Self { last: NONE, count: 0 };
}

/// Blocks of many chains.
#[derive(Default)]
pub(super) struct Arena {
    segments: Vec<Box<[Block; SEGMENT_BLOCKS]>>,
    used: usize,
    /// Blocks below `used` that belong to no chain.
    free: Vec<u32>,
    /// By the last block of a long chain: its earlier blocks in the order of time, except the first few.
    directories: HashMap<u32, Vec<u32>>,
    /// The most samples that a chain had when it got another block.
    pub longest: u32,
}

impl Arena {
    /// Appends a sample to a chain; it must be later than all others.
    #[inline(always)]
    pub fn push(&mut self, chain: &mut Chain, timestamp_ms: i64, bits: u64) {
        if chain.count == 0 {
            chain.last = self.allocate(0);
        }
        if !self.block_mut(chain.last).push(timestamp_ms, bits) {
            self.extend(chain, timestamp_ms, bits);
        }
        chain.count += 1;
    }

    /// Adds a block with this sample to a chain.
    #[cold]
    fn extend(&mut self, chain: &mut Chain, timestamp_ms: i64, bits: u64) {
        let full = chain.last;
        self.longest = self.longest.max(chain.count);
        chain.last = self.push_to_new_block(full, timestamp_ms, bits);
        if chain.count >= DIRECTORY_FROM {
            let mut directory = self.directories.remove(&full).unwrap_or_default();
            directory.push(full);
            self.directories.insert(chain.last, directory);
        }
    }

    /// A block from which to walk back to this time: all blocks after it begin later.
    fn seek(&self, chain: &Chain, timestamp_ms: i64) -> u32 {
        if chain.count <= DIRECTORY_FROM || self.block(chain.last).first_ms <= timestamp_ms {
            return chain.last;
        }
        let directory = self.directories.get(&chain.last).map_or(&[][..], Vec::as_slice);
        let at = directory.partition_point(|number| self.block(*number).last_ms() < timestamp_ms);
        directory.get(at).copied().unwrap_or(chain.last)
    }

    #[cold]
    fn push_to_new_block(&mut self, number: u32, timestamp_ms: i64, bits: u64) -> u32 {
        let fresh = self.allocate(self.block(number).exponent);
        let block = self.block_mut(fresh);
        block.previous = number;
        // Invariant: an empty block has room for any sample.
        assert!(block.push(timestamp_ms, bits), "a sample does not fit into an empty block");
        fresh
    }

    /// Prefetches the block that the next sample goes to.
    #[inline]
    pub fn prefetch(&self, chain: &Chain) {
        if let Some(segment) = self.segments.get(chain.last as usize / SEGMENT_BLOCKS) {
            segment[chain.last as usize % SEGMENT_BLOCKS].prefetch();
        }
    }

    /// A quick check for a retried sample, without decoding the block as `find` does. False does not mean that it differs.
    pub fn ends_with(&self, chain: &Chain, timestamp_ms: i64, bits: u64) -> bool {
        chain.count > 0 && self.block(chain.last).ends_with(timestamp_ms, bits)
    }

    /// The time of the last sample. The chain is not empty.
    pub fn last_time(&self, chain: &Chain) -> i64 {
        self.block(chain.last).last_ms()
    }

    /// The time of the first sample. The chain is not empty.
    pub fn first_time(&self, chain: &Chain) -> i64 {
        let mut block = self.block(self.seek(chain, i64::MIN));
        while block.previous != NONE {
            block = self.block(block.previous);
        }
        block.first_ms
    }

    /// The last time of about the `n`th block after the one that reaches `start_ms`; `None` if the chain ends before.
    pub fn nth_block_end(&self, chain: &Chain, start_ms: i64, n: usize) -> Option<i64> {
        let directory = self.directories.get(&chain.last)?;
        let at = directory.partition_point(|number| self.block(*number).last_ms() < start_ms);
        directory.get(at + n).map(|number| self.block(*number).last_ms())
    }

    /// The bits of the value at exactly this time.
    pub fn find(&self, chain: &Chain, timestamp_ms: i64) -> Option<u64> {
        let mut number = self.seek(chain, timestamp_ms);
        while number != NONE && self.block(number).first_ms > timestamp_ms {
            number = self.block(number).previous;
        }
        if number == NONE || self.block(number).last_ms() < timestamp_ms {
            return None;
        }
        self.block(number).find(timestamp_ms)
    }

    /// Removes the samples of `start_ms..=end_ms` from a chain; returns how many there were.
    pub fn remove(&mut self, chain: &mut Chain, start_ms: i64, end_ms: i64) -> u32 {
        if chain.count == 0 || self.first_time(chain) > end_ms || self.last_time(chain) < start_ms {
            return 0;
        }
        let mut numbers = Vec::new();
        self.walk(chain, i64::MIN, i64::MAX, &mut numbers);
        let old = std::mem::replace(chain, Chain::EMPTY);
        self.directories.remove(&old.last);
        for number in numbers.into_iter().rev() {
            let block = *self.block(number);
            self.free.push(number);
            for (time, bits) in block.samples().filter(|(time, _)| !(start_ms..=end_ms).contains(time)) {
                self.push(chain, time, bits);
            }
        }
        old.count - chain.count
    }

    /// The blocks that have samples of `start_ms..=end_ms`, the newest first.
    fn walk(&self, chain: &Chain, start_ms: i64, end_ms: i64, numbers: &mut Vec<u32>) {
        numbers.clear();
        let mut number = self.seek(chain, end_ms);
        while number != NONE {
            let block = self.block(number);
            if block.last_ms() < start_ms {
                return;
            }
            if block.first_ms <= end_ms {
                // Prefetch, so that the block is loaded together with the previous one.
                block.prefetch();
                numbers.push(number);
            }
            number = if block.first_ms <= start_ms { NONE } else { block.previous };
        }
    }

    /// Appends the chain's samples of `start_ms..=end_ms` to the columns, or stops when these hold more than `samples_max`. `numbers` is a
    /// reusable buffer.
    pub fn read(
        &self,
        chain: &Chain,
        (start_ms, end_ms): (i64, i64),
        samples_max: usize,
        numbers: &mut Vec<u32>,
        timestamps: &mut Vec<i64>,
        values: &mut Vec<f64>,
    ) {
        self.walk(chain, start_ms, end_ms, numbers);
        let from = timestamps.len();
        for number in numbers.iter().rev() {
            let block = self.block(*number);
            let place = timestamps.len();
            // Most of the first block may lie before the range.
            if place.saturating_sub(usize::from(u8::MAX)) > samples_max {
                break;
            }
            timestamps.resize(place + usize::from(block.count), 0);
            values.resize(place + usize::from(block.count), 0.0);
            block.decode(&mut timestamps[place..], &mut values[place..]);
        }
        // The first and the last block may reach beyond the range.
        let end = from + timestamps[from..].iter().rposition(|time| *time <= end_ms).map_or(0, |last| last + 1);
        timestamps.truncate(end);
        values.truncate(end);
        let skipped = timestamps[from..].iter().position(|time| *time >= start_ms).unwrap_or(end - from);
        if skipped > 0 {
            timestamps.drain(from..from + skipped);
            values.drain(from..from + skipped);
        }
    }

    /// Bytes of memory. Directories add up to a sixteenth.
    pub fn memory_bytes(&self) -> usize {
        self.segments.len() * SEGMENT_BLOCKS * size_of::<Block>()
    }

    /// A block without samples.
    #[cold]
    fn allocate(&mut self, exponent: u8) -> u32 {
        let number = self.free.pop().unwrap_or_else(|| {
            if self.used == self.segments.len() * SEGMENT_BLOCKS {
                self.segments.push(Box::new([Block::new(0); SEGMENT_BLOCKS]));
            }
            self.used += 1;
            (self.used - 1) as u32
        });
        *self.block_mut(number) = Block::new(exponent);
        number
    }

    #[inline]
    fn block(&self, number: u32) -> &Block {
        &self.segments[number as usize / SEGMENT_BLOCKS][number as usize % SEGMENT_BLOCKS]
    }

    #[inline]
    fn block_mut(&mut self, number: u32) -> &mut Block {
        &mut self.segments[number as usize / SEGMENT_BLOCKS][number as usize % SEGMENT_BLOCKS]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::encoding::decimal;

    fn value() -> impl Strategy<Value = f64> {
        prop_oneof![
            6 => (-200..200i32).prop_map(f64::from),
            2 => (any::<i32>(), 0..5u8).prop_map(|(mantissa, exponent)| f64::from(mantissa) / decimal::power(exponent)),
            1 => any::<i64>().prop_map(|integer| integer as f64),
            1 => any::<u64>().prop_map(f64::from_bits),
            4 => Just(7.0),
        ]
    }

    fn distance() -> impl Strategy<Value = i64> {
        prop_oneof![12 => Just(15_000i64), 3 => 14_990..15_010i64, 1 => 1..100_000i64, 1 => 1..1i64 << 40]
    }

    fn read(arena: &Arena, chain: &Chain, start_ms: i64, end_ms: i64) -> Vec<(i64, u64)> {
        let (mut timestamps, mut values) = (Vec::new(), Vec::new());
        arena.read(chain, (start_ms, end_ms), usize::MAX, &mut Vec::new(), &mut timestamps, &mut values);
        timestamps.into_iter().zip(values.into_iter().map(f64::to_bits)).collect()
    }

    proptest! {
        #[test]
        fn every_sample_comes_back(
            samples in prop::collection::vec((distance(), value(), 1..300usize), 1..60),
            start_ms in prop_oneof![Just(i64::MIN), Just(i64::MIN + 1), -(1i64 << 45)..1 << 45],
            searched in prop::collection::vec(any::<prop::sample::Index>(), 0..20),
            removed in (any::<prop::sample::Index>(), 0..50usize),
        ) {
            let (mut arena, mut chain, mut time) = (Arena::default(), Chain::EMPTY, start_ms);
            let mut expected = BTreeMap::new();
            for (distance, value, times) in samples {
                // Many equal ones now and then.
                for _ in 0..if times > 270 { times } else { 1 } {
                    time += distance;
                    arena.push(&mut chain, time, value.to_bits());
                    prop_assert!(arena.ends_with(&chain, time, value.to_bits()) || decimal::smallest(value).is_none());
                    prop_assert!(!arena.ends_with(&chain, time, value.to_bits() ^ 1) && !arena.ends_with(&chain, time - 1, value.to_bits()));
                    expected.insert(time, value.to_bits());
                }
            }
            let all = |expected: &BTreeMap<i64, u64>| expected.iter().map(|(time, bits)| (*time, *bits)).collect::<Vec<_>>();
            prop_assert_eq!(read(&arena, &chain, i64::MIN, i64::MAX), all(&expected));
            let times: Vec<i64> = expected.keys().copied().collect();
            for time in searched.iter().map(|at| at.get(&times)) {
                prop_assert_eq!(arena.find(&chain, *time), Some(expected[time]));
            }
            prop_assert!(arena.find(&chain, times[0] - 1).is_none());
            let from = removed.0.index(times.len());
            let to = (from + removed.1).min(times.len() - 1);
            let between = read(&arena, &chain, times[from], times[to]);
            prop_assert!(between.iter().copied().eq(expected.range(times[from]..=times[to]).map(|(time, bits)| (*time, *bits))));
            prop_assert_eq!(arena.remove(&mut chain, times[from], times[to]) as usize, between.len());
            expected.retain(|time, _| !(times[from]..=times[to]).contains(time));
            prop_assert_eq!(chain.count as usize, expected.len());
            arena.push(&mut chain, i64::MAX, 1);
            expected.insert(i64::MAX, 1);
            prop_assert_eq!(read(&arena, &chain, i64::MIN, i64::MAX), all(&expected));
            prop_assert_eq!((arena.first_time(&chain), arena.last_time(&chain)), (*expected.keys().next().unwrap(), i64::MAX));
        }
    }

    #[test]
    fn what_changes_little_takes_little_room() {
        let mut arena = Arena::default();
        // 4 096 series of 240 scrapes: half stand still, half count in small steps.
        let mut chains = vec![Chain::EMPTY; 4096];
        for scrape in 0..240 {
            for (series, chain) in chains.iter_mut().enumerate() {
                let value = if series % 2 == 0 { 7.25 } else { (1_000_000 + scrape * 1200 + series as i64) as f64 / 100.0 };
                arena.push(chain, 1_700_000_000_000 + scrape * 15_000, value.to_bits());
            }
        }
        assert!(arena.memory_bytes() < 2 * 240 * 4096, "{} bytes a sample", arena.memory_bytes() as f64 / (240.0 * 4096.0));
    }

    #[test]
    fn a_sample_of_a_long_chain_is_found_in_few_steps() {
        let (mut arena, mut chain) = (Arena::default(), Chain::EMPTY);
        (0..100_000).for_each(|number| arena.push(&mut chain, number * 10, (number as f64).to_bits()));
        arena.remove(&mut chain, 0, 0);
        let bits = |time: i64| ((time / 10) as f64).to_bits();
        for time in (10..1_000_000).step_by(70) {
            let blocks = std::iter::successors(Some(arena.seek(&chain, time)), |number| Some(arena.block(*number).previous));
            assert!(blocks.take_while(|number| arena.block(*number).first_ms > time).count() < 200, "{time}");
            assert_eq!(read(&arena, &chain, time - 9, time + 9), [(time, bits(time))]);
            assert!(arena.find(&chain, time + 1).is_none());
        }
        assert_eq!((arena.first_time(&chain), arena.directories.len()), (10, 1));
    }
}
