//! The samples that a stripe received between two freezes, and how those of one series are copied out.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};

use super::HeadExtent;
use super::arena::{Arena, Chain};
use super::out_of_order::OutOfOrder;
use crate::histogram;

/// What a reader copies from a generation before it releases the stripe's lock: blocks of up to 255 in-order samples, and out-of-order
/// samples.
const READ_BLOCKS: usize = 64;
const READ_SAMPLES: usize = 4096;

/// What a histogram takes beside its encoded form, roughly.
const HISTOGRAM_ENTRY_BYTES: usize = 96;
/// Segments of histograms double between these sizes. From 16 KiB on, jemalloc gives an allocation pages of its own.
const SEGMENT_BYTES_MIN: usize = 256;
const SEGMENT_BYTES_MAX: usize = 64 << 10;

/// Samples of one series, in any order; of equal times the last is the newest.
#[derive(Default)]
pub(crate) struct HeadSamples {
    pub timestamps: Vec<i64>,
    /// For a histogram, the value encodes its position in `histograms`.
    pub values: Vec<f64>,
    /// Encoded forms.
    pub histograms: Vec<Bytes>,
    /// The seal of each run of samples and where it ends, so that the caller can apply tombstones. The open generation has the seal
    /// `u64::MAX`, and its last run is not listed.
    pub parts: Vec<(u64, usize)>,
    /// A read may stop once there are more samples than this; they are incomplete then.
    pub samples_max: Option<usize>,
    /// The same for histograms, which take much longer to copy under the stripe's lock.
    pub histograms_max: Option<usize>,
    /// A buffer for the block numbers of one chain.
    pub(super) blocks: Vec<u32>,
}

impl HeadSamples {
    /// See [`Self::samples_max`].
    pub fn at_most(samples: usize) -> Self {
        Self { samples_max: Some(samples), ..Self::default() }
    }

    pub(super) fn exceeds_limits(&self) -> bool {
        self.samples_max.is_some_and(|max| self.timestamps.len() > max)
            || self.histograms_max.is_some_and(|max| self.histograms.len() > max)
    }

    /// Removes all samples and keeps the memory.
    pub fn clear(&mut self) {
        self.timestamps.clear();
        self.values.clear();
        self.histograms.clear();
        self.parts.clear();
    }
}

/// Samples of one stripe, applied between two freezes.
#[derive(Default)]
pub(super) struct Generation {
    pub arena: Arena,
    pub out_of_order: OutOfOrder,
    pub samples: u64,
    /// The chunks that a seal makes of in-order samples, beyond the two for each series that live samples can need.
    pub backfill_chunks: usize,
    /// Encoded histograms by series and time. One is valid only while the sample's value is the NaN with its hash (decision 12).
    pub histograms: BTreeMap<(u32, i64), Bytes>,
    /// What is left of the segment that histograms are copied to, and that segment's size.
    segment: (BytesMut, usize),
    histogram_bytes: usize,
}

impl Generation {
    /// Copies a histogram into a segment. As small allocations, histograms would share the allocator's pages with labels, and each label
    /// would keep its pages after the seal.
    pub fn keep_histogram(&mut self, key: (u32, i64), encoded: &[u8]) {
        let (free, size) = &mut self.segment;
        let kept = if encoded.len() > SEGMENT_BYTES_MAX / 4 {
            self.histogram_bytes += encoded.len();
            Bytes::copy_from_slice(encoded)
        } else {
            if free.capacity() < encoded.len() {
                *size = (2 * *size).clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX).max(encoded.len());
                *free = BytesMut::with_capacity(*size);
                self.histogram_bytes += *size;
            }
            free.extend_from_slice(encoded);
            free.split().freeze()
        };
        // One that is replaced still counts, because its segment stays.
        self.histogram_bytes += HISTOGRAM_ENTRY_BYTES;
        self.histograms.insert(key, kept);
    }

    pub fn find(&self, place: u32, chain: &Chain, timestamp_ms: i64) -> Option<u64> {
        self.out_of_order.get(place, timestamp_ms).or_else(|| self.arena.find(chain, timestamp_ms))
    }

    /// Where a read from `start_ms` on should release the lock; `None` if the series has few samples from there on.
    pub fn short_range_end(&self, place: u32, chain: &Chain, start_ms: i64, end_ms: i64) -> Option<i64> {
        let in_order = (chain.count as usize > READ_SAMPLES).then(|| self.arena.nth_block_end(chain, start_ms, READ_BLOCKS)).flatten();
        in_order.into_iter().chain(self.out_of_order.nth_time(place, start_ms, end_ms, READ_SAMPLES)).min()
    }

    pub fn read(&self, place: u32, chain: &Chain, start_ms: i64, end_ms: i64, samples: &mut HeadSamples) {
        let (from, samples_max) = (samples.values.len(), samples.samples_max.unwrap_or(usize::MAX));
        self.arena.read(chain, (start_ms, end_ms), samples_max, &mut samples.blocks, &mut samples.timestamps, &mut samples.values);
        if !self.out_of_order.is_empty() && start_ms <= end_ms {
            for (time, bits) in self.out_of_order.range(place, start_ms, end_ms).take(samples_max.saturating_add(1)) {
                samples.timestamps.push(time);
                samples.values.push(f64::from_bits(bits));
            }
        }
        if !self.histograms.is_empty() {
            self.attach_histograms(place, from, samples);
        }
    }

    /// Replaces each NaN that stands for a histogram by a position in the list of histograms, and adds the histogram there.
    fn attach_histograms(&self, place: u32, from: usize, samples: &mut HeadSamples) {
        // The times mostly rise, so the next one is usually the next entry.
        let mut following = std::collections::btree_map::Range::default();
        let histograms_max = samples.histograms_max.unwrap_or(usize::MAX);
        for (time, value) in samples.timestamps[from..].iter().zip(&mut samples.values[from..]) {
            if histogram::is_placeholder(value.to_bits()) && samples.histograms.len() <= histograms_max {
                let is_wanted = |(key, _): &(&(u32, i64), _)| **key == (place, *time);
                let found = following.next().filter(is_wanted).or_else(|| {
                    following = self.histograms.range((place, *time)..);
                    following.next().filter(is_wanted)
                });
                // Invariant: a placeholder is accepted only with its histogram, in the same generation.
                let (_, encoded) = found.expect("a placeholder with its histogram");
                *value = histogram::mark_of_place(samples.histograms.len());
                samples.histograms.push(encoded.clone());
            }
        }
    }

    pub fn add_extent<'a>(&self, chains: impl Iterator<Item = &'a Chain>, extent: &mut HeadExtent) {
        for chain in chains.filter(|chain| chain.count > 0) {
            extent.pieces += 1;
            extent.add(self.arena.first_time(chain), self.arena.last_time(chain));
        }
        self.out_of_order.first_and_last_times().for_each(|time| extent.add(time, time));
    }

    pub fn memory_bytes(&self) -> usize {
        self.arena.memory_bytes() + self.out_of_order.memory_bytes() + self.histogram_bytes
    }
}
