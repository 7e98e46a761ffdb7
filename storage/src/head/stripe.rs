//! One stripe of the head: 4096 neighbouring series under one lock.
//!
//! A stripe has an open generation, which `append` fills, and the frozen generations that are being
//! persisted. Per series it stores the newest time ever applied: a sample after it is new without any
//! search, which is the path nearly every sample takes. Any other sample is first looked up in memory
//! and on disk, so the outcome is the same on all replicas, regardless of when each sealed.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use model::sample::STALE_MARKER_BITS;

use super::HeadExtent;
use super::arena::Chain;
use super::generation::{Generation, HeadSamples};
use crate::batch::{Columns, ConflictPolicy};
use crate::chunk::BUCKET_MS;
use crate::histogram;
use crate::index::day_of;

/// Series in a stripe.
pub(crate) const STRIPE_SERIES: u32 = 4096;

/// How many samples ahead memory is prefetched: appending them takes about as long as a cache miss.
const PREFETCHED: usize = 16;

/// What a chunk takes while it is sealed, roughly. A sparse backfill has one for each sample, which takes only a byte in the head.
const SEALED_CHUNK_BYTES: usize = 64;

/// The outcome of appending one sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AppendOutcome {
    /// The sample was added.
    Accepted,
    /// The sample replaced another value.
    Replaced,
    /// The same value was there already.
    Duplicate,
    /// Another value was there already and stays.
    Conflict,
    /// The series was removed.
    Removed,
    /// Nothing was done: the sample needs a lookup on disk first.
    NeedsLookup,
}

/// The state of one series.
#[derive(Clone, Copy)]
struct Entry {
    /// The newest time ever applied; `i64::MIN` before the first sample.
    time_max: i64,
    /// Its samples in the open generation that came in order.
    chain: Chain,
}

/// The newest time of a removed series. No sample is newer, so the fast path needs no separate check for removal.
const REMOVED: i64 = i64::MAX;

const UNUSED: Entry = Entry { time_max: i64::MIN, chain: Chain::EMPTY };

/// A generation that no longer changes.
pub(crate) struct FrozenStripe {
    seal: u64,
    entries: Vec<Entry>,
    generation: Generation,
}

/// The head's samples of up to 4096 series.
#[derive(Default)]
pub(crate) struct Stripe {
    entries: Vec<Entry>,
    /// By series, the newest time that may be frozen or on disk; at most its `time_max`. Later series have nothing there. Without it a
    /// batch could make its own samples late, and cause lookups that no dry run foresees.
    sealed_max: Vec<i64>,
    open: Generation,
    frozen: Vec<Arc<FrozenStripe>>,
    /// Series that the index might not list as active on the day of their newest time, because a deletion removed that sample or the day.
    maybe_inactive: BTreeSet<u32>,
    /// Seals up to this one were released: their samples are only on disk.
    released: u64,
    /// Every series was removed, and there are no entries any more.
    is_removed: bool,
}

impl Stripe {
    /// Makes room for the series `0..count` of the stripe.
    pub fn reserve(&mut self, count: u32) {
        if self.entries.len() < count as usize && !self.is_removed {
            self.entries.resize(count as usize, UNUSED);
        }
    }

    /// Sets the newest time of a series when a shard is loaded.
    pub fn restore_time_max(&mut self, place: u32, time_max: i64) {
        let known = &mut self.entries[place as usize].time_max;
        *known = time_max.max(*known);
        self.sealed_max.resize(self.entries.len(), i64::MIN);
        self.sealed_max[place as usize] = self.time_max(place);
    }

    /// The newest time ever applied to a series that is not removed.
    pub fn newest_ms(&self) -> Option<i64> {
        self.entries.iter().map(|entry| entry.time_max).filter(|time| ![UNUSED.time_max, REMOVED].contains(time)).max()
    }

    /// No sample of a series is newer than this.
    pub fn time_max(&self, place: u32) -> i64 {
        self.entries.get(place as usize).map_or(i64::MIN, |entry| entry.time_max)
    }

    /// True only if the open generation has a sample of a series at this time, and it is not a stale marker.
    pub fn has_open_value(&self, place: u32, timestamp_ms: i64) -> bool {
        match self.entries.get(place as usize).and_then(|entry| self.open.find(place, &entry.chain, timestamp_ms)) {
            Some(bits) if histogram::is_placeholder(bits) => {
                let encoded = self.open.histograms.get(&(place, timestamp_ms));
                encoded.is_some_and(|encoded| histogram::sum_of(encoded).is_ok_and(|sum| sum.to_bits() != STALE_MARKER_BITS))
            }
            bits => bits.is_some_and(|bits| bits != STALE_MARKER_BITS),
        }
    }

    /// True only if a series has few samples from this time on, anywhere. Sealed ones are older than the open generation's first.
    pub fn is_sparse_since(&self, place: u32, start_ms: i64) -> bool {
        const SAMPLES_MAX: u32 = 512;
        let chain = self.entries.get(place as usize).map(|entry| &entry.chain).filter(|chain| (1..=SAMPLES_MAX).contains(&chain.count));
        chain.is_some_and(|chain| self.open.arena.first_time(chain) <= start_ms)
            && self.open.out_of_order.range(place, start_ms, i64::MAX).next().is_none()
    }

    /// Makes the next sample of a series mark it as active, whatever its day.
    pub fn mark_again(&mut self, place: u32) {
        self.maybe_inactive.insert(place);
    }

    /// Prefetches the blocks for the next samples. `first` is the first series of the stripe; those of other stripes are ignored.
    #[inline]
    pub fn prefetch(&self, targets: &[u32], first: u32) {
        let entries = targets.iter().take(PREFETCHED).filter_map(|target| self.entries.get(target.wrapping_sub(first) as usize));
        entries.for_each(|entry| self.open.arena.prefetch(&entry.chain));
    }

    /// The fast path: appends samples starting at `from`, as long as they are in-order floats of a series in `series` that already has a
    /// sample in `bucket`. Returns their number.
    #[inline(always)]
    pub fn append_in_order(&mut self, columns: &Columns, from: usize, series: &Range<u32>, bucket: Range<i64>) -> usize {
        let (entries, arena) = (&mut self.entries[..series.len()], &mut self.open.arena);
        let (targets, first) = (&columns.targets[from..], series.start);
        let has_maybe_inactive = !self.maybe_inactive.is_empty();
        let mut count = 0;
        for ((target, &timestamp_ms), value) in targets.iter().zip(&columns.timestamps[from..]).zip(&columns.values[from..]) {
            let coming = |ahead: usize| entries.get(targets.get(count + ahead)?.wrapping_sub(first) as usize);
            coming(3 * PREFETCHED).inspect(|entry| model::simd::prefetch(*entry));
            coming(PREFETCHED).inspect(|entry| arena.prefetch(&entry.chain));
            let Some(entry) = entries.get_mut(target.wrapping_sub(first) as usize) else { break };
            let is_in_order = (bucket.start..timestamp_ms).contains(&entry.time_max) && timestamp_ms < bucket.end;
            if !is_in_order || has_maybe_inactive || histogram::is_placeholder(value.to_bits()) {
                break;
            }
            entry.time_max = timestamp_ms;
            arena.push(&mut entry.chain, timestamp_ms, value.to_bits());
            count += 1;
        }
        self.open.samples += count as u64;
        count
    }

    /// Applies one sample. `bucket` caches the times of the last bucket seen. A day in which the series was not yet known to be active
    /// is added to the context's `active_days`.
    #[inline]
    pub fn append(
        &mut self,
        place: u32,
        timestamp_ms: i64,
        bits: u64,
        policy: ConflictPolicy,
        bucket: &mut Range<i64>,
        context: &mut AppendContext<'_>,
    ) -> AppendOutcome {
        let entry = &mut self.entries[place as usize];
        if timestamp_ms <= entry.time_max {
            if entry.time_max == REMOVED {
                return AppendOutcome::Removed;
            }
            return self.append_late(place, timestamp_ms, bits, policy, context);
        }
        if !bucket.contains(&timestamp_ms) {
            let start = timestamp_ms.div_euclid(BUCKET_MS).saturating_mul(BUCKET_MS);
            *bucket = start..timestamp_ms.saturating_add(BUCKET_MS - timestamp_ms.rem_euclid(BUCKET_MS));
        }
        let is_maybe_inactive = !self.maybe_inactive.is_empty() && self.maybe_inactive.remove(&place);
        if day_of(entry.time_max) < day_of(timestamp_ms) || is_maybe_inactive {
            context.active_days.push((day_of(timestamp_ms), place));
        }
        if entry.time_max < bucket.start && entry.chain.count > 0 {
            self.open.backfill_chunks += usize::from(self.open.arena.first_time(&entry.chain) < bucket.start.saturating_sub(BUCKET_MS));
        }
        entry.time_max = timestamp_ms;
        self.open.samples += 1;
        self.open.arena.push(&mut entry.chain, timestamp_ms, bits);
        AppendOutcome::Accepted
    }

    /// Keeps the encoded form of a histogram whose sample was accepted just now.
    #[cold]
    pub fn keep_histogram(&mut self, place: u32, timestamp_ms: i64, encoded: &[u8]) {
        self.open.keep_histogram((place, timestamp_ms), encoded);
    }

    /// Applies a sample that is not the newest of its series.
    #[cold]
    fn append_late(
        &mut self,
        place: u32,
        timestamp_ms: i64,
        bits: u64,
        policy: ConflictPolicy,
        context: &mut AppendContext<'_>,
    ) -> AppendOutcome {
        let chain = &self.entries[place as usize].chain;
        // Out-of-order samples first: a replaced value is kept there too, because encoding its block again would take too long.
        let mut in_head = self.open.out_of_order.get(place, timestamp_ms);
        if in_head.is_none() {
            let arena = &self.open.arena;
            in_head = if arena.ends_with(chain, timestamp_ms, bits) { Some(bits) } else { arena.find(chain, timestamp_ms) };
            if in_head == Some(bits) {
                return AppendOutcome::Duplicate;
            }
        }
        let older = match in_head.or_else(|| self.find_frozen(place, timestamp_ms, context.hidden)) {
            Some(older) => Some(older),
            None if timestamp_ms > self.sealed_max(place) => None,
            None => match (context.sealed)(context.position, place, timestamp_ms) {
                Some(sealed) => sealed,
                None => return AppendOutcome::NeedsLookup,
            },
        };
        let outcome = older.map_or(AppendOutcome::Accepted, |older| resolve_conflict(older, bits, policy));
        if matches!(outcome, AppendOutcome::Accepted | AppendOutcome::Replaced) {
            self.open.samples += u64::from(self.open.out_of_order.insert(place, timestamp_ms, bits));
        }
        if outcome != AppendOutcome::Conflict && context.active_days.last() != Some(&(day_of(timestamp_ms), place)) {
            // A duplicate counts too: during replay, the index from disk may already reflect a later deletion of this series and day.
            context.active_days.push((day_of(timestamp_ms), place));
        }
        outcome
    }

    /// The value at this time in the newest frozen generation that has one.
    fn find_frozen(&self, place: u32, timestamp_ms: i64, hidden: &dyn Fn(u32, i64, u64) -> bool) -> Option<u64> {
        let frozen = self.frozen.iter().rev().filter(|frozen| !hidden(place, timestamp_ms, frozen.seal));
        frozen.filter_map(|frozen| frozen.find(place, timestamp_ms)).next()
    }

    fn sealed_max(&self, place: u32) -> i64 {
        self.sealed_max.get(place as usize).copied().unwrap_or(i64::MIN)
    }

    /// Whether only the disk can tell if a series has a sample at this time.
    pub fn needs_lookup(&self, place: u32, timestamp_ms: i64, hidden: &dyn Fn(u32, i64, u64) -> bool) -> bool {
        let Some(entry) = self.entries.get(place as usize).filter(|entry| entry.time_max != REMOVED) else { return false };
        timestamp_ms <= self.sealed_max(place)
            && self.open.find(place, &entry.chain, timestamp_ms).is_none()
            && self.find_frozen(place, timestamp_ms, hidden).is_none()
    }

    /// The encoded bytes of each histogram that a series has here.
    pub fn histogram_sizes(&self, place: u32) -> impl Iterator<Item = usize> {
        let generations = self.frozen.iter().map(|frozen| &frozen.generation).chain([&self.open]);
        generations.flat_map(move |generation| generation.histograms.range((place, i64::MIN)..=(place, i64::MAX))).map(|(_, it)| it.len())
    }

    /// Whether all series of the stripe were removed: nothing can be appended.
    pub fn is_removed(&self) -> bool {
        self.is_removed
    }

    /// Removes a series with its samples in the open generation; returns how many there were.
    pub fn remove_series(&mut self, place: u32) -> u64 {
        let samples = self.remove(place, i64::MIN, i64::MAX);
        self.maybe_inactive.remove(&place);
        if let Some(entry) = self.entries.get_mut(place as usize) {
            entry.time_max = REMOVED;
        }
        samples
    }

    /// Frees the memory once every series that the stripe can hold was removed.
    pub fn free_if_removed(&mut self) {
        let is_empty = self.open.samples == 0 && self.frozen.is_empty() && self.entries.len() == STRIPE_SERIES as usize;
        if is_empty && self.entries.iter().all(|entry| entry.time_max == REMOVED) {
            *self = Self { released: self.released, is_removed: true, ..Self::default() };
        }
    }

    /// Removes a series' samples of `start_ms..=end_ms` from the open generation; returns how many there were. The caller has hidden those
    /// in frozen generations and on disk.
    pub fn remove(&mut self, place: u32, start_ms: i64, end_ms: i64) -> u64 {
        let is_meant = |entry: &&mut Entry| start_ms <= end_ms && entry.time_max != REMOVED;
        let Some(entry) = self.entries.get_mut(place as usize).filter(is_meant) else {
            return 0;
        };
        if (start_ms..=end_ms).contains(&entry.time_max) {
            // Nothing is left from the range's start on, so a sample there is new.
            entry.time_max = start_ms.saturating_sub(1);
            self.sealed_max.get_mut(place as usize).into_iter().for_each(|sealed_max| *sealed_max = entry.time_max.min(*sealed_max));
            self.maybe_inactive.insert(place);
        }
        let removed = u64::from(self.open.arena.remove(&mut entry.chain, start_ms, end_ms))
            + self.open.out_of_order.remove(place, start_ms, end_ms) as u64;
        self.open.samples -= removed;
        removed
    }

    /// Call after the index has dropped its lists of active series for the days before `start_ms`. A series without a later sample is
    /// listed again by its next one, even of the same day: if the clock was ahead, today's list may have been dropped.
    pub fn forget_before(&mut self, start_ms: i64) {
        let has_frozen = !self.frozen.is_empty();
        for (place, entry) in (0..).zip(&mut self.entries) {
            if entry.time_max >= start_ms || entry.time_max == i64::MIN {
                continue;
            }
            let is_in_head =
                has_frozen || entry.chain.count > 0 || self.open.out_of_order.range(place, i64::MIN, i64::MAX).next().is_some();
            if is_in_head {
                self.maybe_inactive.insert(place);
            } else {
                entry.time_max = i64::MIN;
                self.sealed_max.get_mut(place as usize).into_iter().for_each(|sealed_max| *sealed_max = i64::MIN);
            }
        }
    }

    /// The seal number of the oldest frozen generation.
    pub fn oldest_frozen(&self) -> Option<u64> {
        self.frozen.iter().map(|frozen| frozen.seal).min()
    }

    /// Ends the open generation. Returns every frozen generation that has not been released, oldest first.
    pub fn freeze(&mut self, seal: u64) -> Vec<Arc<FrozenStripe>> {
        // Also without samples: it may hold the memory of deleted ones, which the head stops counting now.
        let generation = std::mem::take(&mut self.open);
        if generation.samples > 0 {
            let entries = self.entries.clone();
            self.sealed_max = entries.iter().map(|entry| entry.time_max).collect();
            self.entries.iter_mut().for_each(|entry| entry.chain = Chain::EMPTY);
            self.frozen.push(Arc::new(FrozenStripe { seal, entries, generation }));
        }
        self.frozen.clone()
    }

    /// Frees the frozen generations up to a seal that is on disk.
    pub fn release(&mut self, seal: u64) {
        self.frozen.retain(|frozen| frozen.seal > seal);
        self.released = self.released.max(seal);
    }

    /// The last seal that readers must look for on disk.
    pub fn released(&self) -> u64 {
        self.released
    }

    /// Shortens `start_ms..=end_ms` to some thousand samples of a series, and returns its new end.
    pub fn short_range_end(&self, place: u32, start_ms: i64, end_ms: i64) -> i64 {
        let generations = self.frozen.iter().map(|frozen| (&frozen.generation, &frozen.entries)).chain([(&self.open, &self.entries)]);
        let ends = generations
            .filter_map(|(generation, entries)| generation.short_range_end(place, &entries.get(place as usize)?.chain, start_ms, end_ms));
        ends.fold(end_ms, i64::min)
    }

    /// Appends a series' samples of the range, oldest generation first.
    pub fn read(&self, place: u32, start_ms: i64, end_ms: i64, samples: &mut HeadSamples) {
        for frozen in &self.frozen {
            frozen.read(place, start_ms, end_ms, samples);
            samples.parts.push((frozen.seal, samples.timestamps.len()));
        }
        if let Some(entry) = self.entries.get(place as usize) {
            self.open.read(place, &entry.chain, start_ms, end_ms, samples);
        }
    }

    /// Samples in the open generation.
    pub fn open_samples(&self) -> u64 {
        self.open.samples
    }

    /// The in-order samples of the open generation's longest series, roughly.
    pub fn open_longest(&self) -> u64 {
        self.open.arena.longest.into()
    }

    /// Bytes of memory of the open generation, with what a backfill's chunks will take when it is sealed.
    pub fn open_bytes(&self) -> usize {
        self.open.memory_bytes() + self.open.backfill_chunks * SEALED_CHUNK_BYTES
    }

    /// Widens `extent` by what is here.
    pub fn add_extent(&self, extent: &mut HeadExtent) {
        self.frozen.iter().for_each(|frozen| frozen.generation.add_extent(frozen.entries.iter().map(|entry| &entry.chain), extent));
        self.open.add_extent(self.entries.iter().map(|entry| &entry.chain), extent);
    }

    /// Total bytes of memory.
    pub fn memory_bytes(&self) -> usize {
        let frozen = self.frozen.iter().map(|frozen| frozen.memory_bytes()).sum::<usize>();
        self.entries.capacity() * size_of::<Entry>() + self.sealed_max.capacity() * size_of::<i64>() + self.open.memory_bytes() + frozen
    }
}

impl FrozenStripe {
    /// Series the stripe had when it froze.
    pub fn series_count(&self) -> u32 {
        self.entries.len() as u32
    }

    /// Samples held.
    pub fn samples(&self) -> u64 {
        self.generation.samples
    }

    /// The number of the seal that froze this generation. A later seal may be the one that writes it to disk.
    pub fn seal(&self) -> u64 {
        self.seal
    }

    /// The newest time applied to a series before the freeze; `i64::MIN` if it was removed.
    pub fn time_max(&self, place: u32) -> i64 {
        Some(self.entries[place as usize].time_max).filter(|time| *time != REMOVED).unwrap_or(i64::MIN)
    }

    /// Appends a series' samples of the range; out-of-order samples come after the others.
    pub fn read(&self, place: u32, start_ms: i64, end_ms: i64, samples: &mut HeadSamples) {
        // Seals read series after series.
        if let Some(next) = self.entries.get(place as usize + 1) {
            self.generation.arena.prefetch(&next.chain);
        }
        if let Some(entry) = self.entries.get(place as usize) {
            self.generation.read(place, &entry.chain, start_ms, end_ms, samples);
        }
    }

    fn find(&self, place: u32, timestamp_ms: i64) -> Option<u64> {
        let entry = self.entries.get(place as usize)?;
        self.generation.find(place, &entry.chain, timestamp_ms)
    }

    fn memory_bytes(&self) -> usize {
        self.entries.capacity() * size_of::<Entry>() + self.generation.memory_bytes()
    }
}

/// The callbacks and outputs of `append`.
pub(crate) struct AppendContext<'a> {
    /// The position of the sample in its batch.
    pub position: usize,
    /// The value on disk for (position, series in the stripe, time). `None`: not looked up yet. `Some(None)`: the disk has none.
    pub sealed: &'a dyn Fn(usize, u32, i64) -> Option<Option<u64>>,
    /// Whether a sample is deleted, given its series in the stripe, its time, and the seal number of its generation.
    pub hidden: &'a dyn Fn(u32, i64, u64) -> bool,
    /// (day, series in the stripe) pairs to add to that day's index of active series.
    pub active_days: &'a mut Vec<(i64, u32)>,
}

fn resolve_conflict(older: u64, newer: u64, policy: ConflictPolicy) -> AppendOutcome {
    match policy {
        _ if older == newer => AppendOutcome::Duplicate,
        ConflictPolicy::LastWriteWins => AppendOutcome::Replaced,
        ConflictPolicy::Reject | ConflictPolicy::OnlyNewest => AppendOutcome::Conflict,
    }
}
