//! The head: samples of one shard that are not on disk yet.
//!
//! Stripes of 4096 series, each under its own lock. One writer appends whole batches and holds a stripe's
//! lock for as long as the batch stays in it (batches are sorted by series, so that is long); readers
//! take the lock of one stripe for one series at a time, and for some thousand of its samples.
//!
//! `freeze` moves a sample from the open generation of its stripe to a frozen one. `release` drops it from there, and is called only after
//! the sample is readable on disk. A reader therefore reads the head first and then the sealed tables. It refreshes its list of tables if
//! that lacks the last released seal, which `read` returns.

mod block;
mod arena;
mod out_of_order;
mod generation;
mod stripe;

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use hashbrown::HashMap;

use crate::batch::{Columns, ConflictPolicy};
use crate::fault::Result;
use crate::histogram;
use crate::labels::SeriesId;
use crate::series_set::SeriesSet;
use crate::tombstones::{DeletedIntervals, Tombstones};
use crate::waiting::RwLock;
pub(crate) use block::BLOCK_BYTES;
pub(crate) use generation::HeadSamples;
use stripe::{AppendContext, AppendOutcome, FrozenStripe, STRIPE_SERIES, Stripe};

/// The outcome of the samples of one batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    /// Samples that are there now and were not before, or that replaced another value.
    pub accepted: u64,
    /// Samples that were there already, with the same value.
    pub duplicates: u64,
    /// Samples refused because another value was there.
    pub conflicts: u64,
    /// Samples whose series does not exist.
    pub unknown_series: u64,
    /// The first sample refused because of a conflict: (series, time, bits of the value).
    pub first_conflict: Option<(SeriesId, i64, u64)>,
    /// Accepted samples that replaced another value, and the first of them.
    pub replaced: u64,
    pub first_replacing: Option<(SeriesId, i64, u64)>,
    /// The first series that does not exist.
    pub first_unknown: Option<SeriesId>,
    /// Positions of the samples that were not accepted.
    pub skipped: Vec<usize>,
}

impl Tally {
    fn add_unknown(&mut self, series: SeriesId) {
        self.unknown_series += 1;
        self.first_unknown.get_or_insert(series);
    }
}

/// The bits of the sealed values that were found, by (series, time).
pub(crate) type SealedValues = HashMap<(SeriesId, i64), u64>;

/// What is known about the disk while a batch is appended.
#[derive(Default)]
struct LookedUp {
    values: SealedValues,
    /// By position in the batch: whether a sealed value at that sample's time would be in `values`. Empty before the first lookup.
    is_known: Vec<bool>,
}

/// Looks up the sealed values at these (series, time) and adds those that exist.
pub(crate) type LookUp<'a> = dyn FnMut(&[(SeriesId, i64)], &mut SealedValues) -> Result<()> + 'a;

/// The in-memory samples of one shard.
#[derive(Default)]
pub(crate) struct Head {
    stripes: RwLock<Vec<RwLock<Stripe>>>,
    open_samples: AtomicU64,
    open_bytes: AtomicU64,
    open_longest: AtomicU64,
    /// The bytes that the open generation may take on disk beyond its size in memory.
    pub growth_on_disk: AtomicU64,
}

/// The samples that were frozen and not released yet.
pub(crate) struct FrozenHead {
    /// Number of the seal that will hold it.
    pub seal: u64,
    /// By stripe, the oldest generation first. Usually there is one; more after a seal was abandoned.
    stripes: Vec<Vec<Arc<FrozenStripe>>>,
    samples: u64,
}

/// What a head holds, open and frozen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeadExtent {
    /// The number of series with in-order samples, summed over the generations.
    pub pieces: u64,
    /// The earliest and the latest sample; `None` when there is none.
    pub range_ms: Option<(i64, i64)>,
}

impl HeadExtent {
    fn add(&mut self, first_ms: i64, last_ms: i64) {
        let (first, last) = self.range_ms.unwrap_or((first_ms, last_ms));
        self.range_ms = Some((first.min(first_ms), last.max(last_ms)));
    }
}

impl Head {
    /// Visits every series.
    pub fn extent(&self) -> HeadExtent {
        let mut extent = HeadExtent::default();
        self.stripes.read().iter().for_each(|stripe| stripe.read().add_extent(&mut extent));
        extent
    }

    /// The newest time ever applied. Looks at every series.
    pub fn newest_ms(&self) -> Option<i64> {
        self.stripes.read().iter().filter_map(|stripe| stripe.read().newest_ms()).max()
    }

    /// Makes room for series `0..count`. The one writer calls it before it appends to new series.
    pub fn reserve(&self, count: u32) {
        let mut stripes = self.stripes.write();
        let needed = count.div_ceil(STRIPE_SERIES) as usize;
        while stripes.len() < needed {
            stripes.push(RwLock::default());
        }
        let from = stripes.len().saturating_sub(2).min(needed);
        for (number, stripe) in stripes.iter_mut().enumerate().skip(from) {
            let series = count - (number as u32 * STRIPE_SERIES).min(count);
            stripe.get_mut().reserve(series.min(STRIPE_SERIES));
        }
        for stripe in stripes.iter_mut().take(from) {
            stripe.get_mut().reserve(STRIPE_SERIES);
        }
    }

    /// Sets the newest time of a series when a shard is loaded.
    pub fn restore_time_max(&mut self, series: SeriesId, time_max: i64) {
        self.stripes.get_mut()[(series / STRIPE_SERIES) as usize].get_mut().restore_time_max(series % STRIPE_SERIES, time_max);
    }

    /// Removes series; later samples for them count as unknown series. No append may run concurrently.
    pub fn remove_series(&self, series: &SeriesSet) {
        let stripes = self.stripes.read();
        for part in series.to_vec().chunk_by(|left, right| left / STRIPE_SERIES == right / STRIPE_SERIES) {
            let Some(stripe) = stripes.get((part[0] / STRIPE_SERIES) as usize) else { return };
            let mut stripe = stripe.write();
            let removed = part.iter().map(|id| stripe.remove_series(id % STRIPE_SERIES)).sum();
            stripe.free_if_removed();
            self.open_samples.fetch_sub(removed, Ordering::Relaxed);
        }
    }

    /// No sample of a series is newer than this, in memory or on disk.
    pub fn time_max(&self, series: SeriesId) -> i64 {
        let stripes = self.stripes.read();
        let stripe = stripes.get((series / STRIPE_SERIES) as usize);
        stripe.map_or(i64::MIN, |stripe| stripe.read().time_max(series % STRIPE_SERIES))
    }

    /// See [`Stripe::has_open_value`]. With `sparse_since_ms`, [`Stripe::is_sparse_since`] must hold too.
    pub fn has_open_value(&self, series: SeriesId, timestamp_ms: i64, sparse_since_ms: Option<i64>) -> bool {
        let (stripes, place) = (self.stripes.read(), series % STRIPE_SERIES);
        let Some(stripe) = stripes.get((series / STRIPE_SERIES) as usize).map(RwLock::read) else { return false };
        sparse_since_ms.is_none_or(|start_ms| stripe.is_sparse_since(place, start_ms)) && stripe.has_open_value(place, timestamp_ms)
    }

    /// Makes the next sample of a series mark it as active, whatever its day.
    pub fn mark_again(&mut self, series: SeriesId) {
        self.stripes.get_mut()[(series / STRIPE_SERIES) as usize].get_mut().mark_again(series % STRIPE_SERIES);
    }

    /// Applies all samples in order. `look_up` returns the values on disk at some (series, time), without deleted ones; it is called for
    /// all late samples of the batch at once, with no lock held. `active_days` receives the days in which series became active. Fails only
    /// when `look_up` does.
    pub fn append(
        &self,
        columns: &Columns,
        series_count: u32,
        policy: ConflictPolicy,
        look_up: &mut LookUp<'_>,
        tombstones: &Tombstones,
        active_days: &mut Vec<(i64, SeriesId)>,
    ) -> Result<Tally> {
        let mut sealed = LookedUp::default();
        let mut tally = Tally::default();
        let mut next = 0;
        loop {
            self.append_known(columns, &mut next, series_count, policy, &sealed, tombstones, active_days, &mut tally);
            if next == columns.len() {
                return Ok(tally);
            }
            let late = self.late_samples(columns, next, series_count, tombstones, &mut sealed.is_known);
            look_up(&late, &mut sealed.values)?;
        }
    }

    /// Applies samples from `next` on, up to the first that needs a lookup on disk.
    #[allow(clippy::too_many_arguments)] // The state of `append`; a struct for it would live for this one call.
    fn append_known(
        &self,
        columns: &Columns,
        next: &mut usize,
        series_count: u32,
        policy: ConflictPolicy,
        sealed: &LookedUp,
        tombstones: &Tombstones,
        active_days: &mut Vec<(i64, SeriesId)>,
        tally: &mut Tally,
    ) {
        let stripes = self.stripes.read();
        let mut bucket: Range<i64> = 0..0;
        let mut stripe_active_days = Vec::new();
        let taken = if columns.histograms.is_empty() { 0 } else { placeholders(&columns.values[..*next]) };
        let mut histograms = columns.histograms[taken..].iter();
        let mut should_continue = true;
        while should_continue && *next < columns.len() {
            let number = columns.targets[*next] / STRIPE_SERIES;
            let stripe = (columns.targets[*next] < series_count).then(|| stripes[number as usize].write());
            let Some(mut stripe) = stripe.filter(|stripe| !stripe.is_removed()) else {
                tally.add_unknown(columns.targets[*next]);
                tally.skipped.push(*next);
                if histogram::is_placeholder(columns.values[*next].to_bits()) {
                    histograms.next();
                }
                *next += 1;
                continue;
            };
            let first = number * STRIPE_SERIES;
            let here = series_count.min(first.saturating_add(STRIPE_SERIES));
            let before = (stripe.open_samples(), stripe.open_bytes());
            let ask = |position: usize, place: u32, time: i64| {
                sealed.is_known.get(position)?.then(|| sealed.values.get(&(first + place, time)).copied())
            };
            let hidden = |place: u32, time: i64, seal: u64| tombstones.hides(first + place, time, seal);
            let mut context = AppendContext { position: *next, sealed: &ask, hidden: &hidden, active_days: &mut stripe_active_days };
            should_continue =
                append_run(&mut stripe, columns, next, first..here, policy, &mut bucket, &mut histograms, &mut context, tally);
            active_days.extend(stripe_active_days.drain(..).map(|(day, place)| (day, first + place)));
            self.open_samples.fetch_add(stripe.open_samples() - before.0, Ordering::Relaxed);
            self.open_longest.fetch_max(stripe.open_longest(), Ordering::Relaxed);
            // The addition wraps if the size has shrunk.
            self.open_bytes.fetch_add((stripe.open_bytes() as u64).wrapping_sub(before.1 as u64), Ordering::Relaxed);
        }
    }

    /// The samples from `from` on that need a lookup on disk; `is_known` is set for them. One call serves the rest of the batch, unless a
    /// frozen generation is released meanwhile.
    fn late_samples(
        &self,
        columns: &Columns,
        from: usize,
        series_count: u32,
        tombstones: &Tombstones,
        is_known: &mut Vec<bool>,
    ) -> Vec<(SeriesId, i64)> {
        let stripes = self.stripes.read();
        let mut late = Vec::new();
        is_known.resize(from, false);
        let mut samples = columns.targets[from..].iter().copied().zip(columns.timestamps[from..].iter().copied()).peekable();
        while let Some(&(series, _)) = samples.peek() {
            if series >= series_count {
                samples.next();
                is_known.push(false);
                continue;
            }
            let number = series / STRIPE_SERIES;
            let first = number * STRIPE_SERIES;
            let stripe = stripes[number as usize].read();
            let hidden = |place: u32, time: i64, seal: u64| tombstones.hides(first + place, time, seal);
            while let Some((series, time)) = samples.next_if(|&(series, _)| series < series_count && series / STRIPE_SERIES == number) {
                let needs_lookup = stripe.needs_lookup(series - first, time, &hidden);
                is_known.push(needs_lookup);
                late.extend(needs_lookup.then_some((series, time)));
            }
        }
        late
    }

    /// Whether `is_wanted` is true for the time of a sample that is not newer than its series. It is also given the sizes of the series'
    /// histograms in the head, in bytes. It decodes nothing; any thread may ask.
    pub fn has_late(&self, columns: &Columns, mut is_wanted: impl FnMut(i64, &mut dyn Iterator<Item = usize>) -> bool) -> bool {
        let (stripes, mut timestamps) = (self.stripes.read(), columns.timestamps.iter());
        columns.targets.chunk_by(|left, right| left / STRIPE_SERIES == right / STRIPE_SERIES).any(|run| {
            let stripe = stripes.get((run[0] / STRIPE_SERIES) as usize).map(RwLock::read);
            run.iter().map(|series| series % STRIPE_SERIES).zip(timestamps.by_ref()).any(|(place, &time)| {
                stripe.as_ref().is_some_and(|stripe| time <= stripe.time_max(place) && is_wanted(time, &mut stripe.histogram_sizes(place)))
            })
        })
    }

    /// Removes the samples of some series in `start_ms..=end_ms` from the open generation. The caller must first hide those in frozen
    /// generations and on disk, so that no reader sees a value that they had replaced.
    pub fn remove(&self, series: &SeriesSet, start_ms: i64, end_ms: i64) {
        let stripes = self.stripes.read();
        for part in series.to_vec().chunk_by(|left, right| left / STRIPE_SERIES == right / STRIPE_SERIES) {
            let Some(stripe) = stripes.get((part[0] / STRIPE_SERIES) as usize) else {
                return;
            };
            let mut stripe = stripe.write();
            let removed = part.iter().map(|id| stripe.remove(id % STRIPE_SERIES, start_ms, end_ms)).sum();
            self.open_samples.fetch_sub(removed, Ordering::Relaxed);
        }
    }

    /// Call after the activity of all days before `start_ms` was dropped. Visits every series. No append may run concurrently.
    pub fn forget_before(&self, start_ms: i64) {
        self.stripes.read().iter().for_each(|stripe| stripe.write().forget_before(start_ms));
    }

    /// The oldest seal whose samples are in the head.
    pub fn oldest_frozen(&self) -> Option<u64> {
        self.stripes.read().iter().filter_map(|stripe| stripe.read().oldest_frozen()).min()
    }

    /// Ends the open generation of all stripes. `None` when nothing is in the head, open or frozen. The
    /// caller makes sure that no append runs.
    pub fn freeze(&self, seal: u64) -> Option<FrozenHead> {
        let stripes: Vec<_> = self.stripes.read().iter().map(|stripe| stripe.write().freeze(seal)).collect();
        self.open_samples.store(0, Ordering::Relaxed);
        self.open_bytes.store(0, Ordering::Relaxed);
        self.growth_on_disk.store(0, Ordering::Relaxed);
        self.open_longest.store(0, Ordering::Relaxed);
        let samples = stripes.iter().flatten().map(|stripe: &Arc<FrozenStripe>| stripe.samples()).sum();
        (samples > 0).then_some(FrozenHead { seal, stripes, samples })
    }

    /// Frees the generations of this seal and of earlier ones.
    pub fn release(&self, seal: u64) {
        self.stripes.read().iter().for_each(|stripe| stripe.write().release(seal));
    }

    /// Appends a series' samples of `start_ms..=end_ms`; of two with the same time the later one wins. Returns the last released seal,
    /// which the caller must read from disk.
    ///
    /// A long series is read in consecutive time ranges, and the writer may run between them. So a concurrent change may be seen in part.
    pub fn read(&self, series: SeriesId, mut start_ms: i64, end_ms: i64, samples: &mut HeadSamples) -> u64 {
        loop {
            let (read_to_ms, released) = self.read_short_range(series, start_ms, end_ms, samples);
            if read_to_ms == end_ms || samples.exceeds_limits() {
                return released;
            }
            start_ms = read_to_ms + 1;
        }
    }

    /// [`Self::read`] for as long as the lock may be held. Returns the time up to which it has read, and the last released seal.
    fn read_short_range(&self, series: SeriesId, start_ms: i64, end_ms: i64, samples: &mut HeadSamples) -> (i64, u64) {
        let stripes = self.stripes.read();
        let Some(stripe) = stripes.get((series / STRIPE_SERIES) as usize) else {
            return (end_ms, 0);
        };
        let (stripe, place) = (stripe.read(), series % STRIPE_SERIES);
        let read_to_ms = stripe.short_range_end(place, start_ms, end_ms);
        stripe.read(place, start_ms, read_to_ms, samples);
        if read_to_ms < end_ms {
            samples.parts.push((u64::MAX, samples.timestamps.len()));
        }
        (read_to_ms, stripe.released())
    }

    /// Samples in the open generation.
    pub fn open_samples(&self) -> u64 {
        self.open_samples.load(Ordering::Relaxed)
    }

    /// The in-order samples of the open generation's longest series, roughly.
    pub fn open_longest(&self) -> u64 {
        self.open_longest.load(Ordering::Relaxed)
    }

    /// The sum of [`Stripe::open_bytes`].
    pub fn open_bytes(&self) -> u64 {
        self.open_bytes.load(Ordering::Relaxed)
    }

    /// Total bytes of memory.
    pub fn memory_bytes(&self) -> usize {
        self.stripes.read().iter().map(|stripe| stripe.read().memory_bytes()).sum()
    }
}

/// How many of the values are histograms.
fn placeholders(values: &[f64]) -> usize {
    values.iter().filter(|value| histogram::is_placeholder(value.to_bits())).count()
}

/// Applies the samples from `next` on that belong to the stripe of `series`, and advances `next`. Returns false if it stopped at a sample
/// that needs a lookup on disk.
#[allow(clippy::too_many_arguments)] // The loop's state; a struct for it would live for this one call.
fn append_run(
    stripe: &mut Stripe,
    columns: &Columns,
    next: &mut usize,
    series: Range<SeriesId>,
    policy: ConflictPolicy,
    bucket: &mut Range<i64>,
    histograms: &mut std::slice::Iter<'_, Arc<[u8]>>,
    context: &mut AppendContext<'_>,
    tally: &mut Tally,
) -> bool {
    stripe.prefetch(&columns.targets[*next..], series.start);
    loop {
        let appended = model::vectorized!(stripe.append_in_order(columns, *next, &series, bucket.clone()));
        tally.accepted += appended as u64;
        *next += appended;
        let Some(&target) = columns.targets.get(*next).filter(|target| series.contains(target)) else { return true };
        let (timestamp_ms, bits) = (columns.timestamps[*next], columns.values[*next].to_bits());
        context.position = *next;
        let outcome = stripe.append(target - series.start, timestamp_ms, bits, policy, bucket, context);
        if outcome == AppendOutcome::NeedsLookup {
            return false;
        }
        if !matches!(outcome, AppendOutcome::Accepted | AppendOutcome::Replaced) {
            tally.skipped.push(*next);
        }
        *next += 1;
        let encoded = if histogram::is_placeholder(bits) { histograms.next() } else { None };
        match outcome {
            AppendOutcome::Accepted | AppendOutcome::Replaced => {
                tally.accepted += 1;
                if outcome == AppendOutcome::Replaced {
                    tally.replaced += 1;
                    tally.first_replacing.get_or_insert((target, timestamp_ms, bits));
                }
                if let Some(encoded) = encoded {
                    stripe.keep_histogram(target - series.start, timestamp_ms, encoded);
                }
            }
            AppendOutcome::Duplicate => tally.duplicates += 1,
            AppendOutcome::Conflict => {
                tally.conflicts += 1;
                tally.first_conflict.get_or_insert((target, timestamp_ms, bits));
            }
            AppendOutcome::Removed => tally.add_unknown(target),
            AppendOutcome::NeedsLookup => {}
        }
    }
}

impl FrozenHead {
    /// A seal without samples, which is needed to persist new series.
    pub fn empty(seal: u64) -> Self {
        Self { seal, stripes: Vec::new(), samples: 0 }
    }

    /// Drops the generations that seals up to this one have written.
    pub fn after(&self, sealed: u64) -> Self {
        let later = |stripe: &Vec<Arc<FrozenStripe>>| stripe.iter().filter(|frozen| frozen.seal() > sealed).cloned().collect();
        Self { stripes: self.stripes.iter().map(later).collect(), ..*self }
    }

    /// Samples held.
    pub fn samples(&self) -> u64 {
        self.samples
    }

    /// Series below `count` that may have samples here, in rising order.
    pub fn series(&self, count: u32) -> impl Iterator<Item = SeriesId> {
        let stripes = (0..).zip(&self.stripes).filter(|(_, stripes)| !stripes.is_empty());
        stripes.flat_map(move |(number, _)| (number * STRIPE_SERIES).min(count)..((number + 1) * STRIPE_SERIES).min(count))
    }

    /// Appends the samples of a series that are not hidden, the oldest generation first; of equal times the last is the newest.
    pub fn read(&self, series: SeriesId, deleted: &DeletedIntervals, samples: &mut HeadSamples) {
        for stripe in self.stripes.get((series / STRIPE_SERIES) as usize).into_iter().flatten() {
            let from = samples.timestamps.len();
            stripe.read(series % STRIPE_SERIES, i64::MIN, i64::MAX, samples);
            deleted.cut(stripe.seal(), from..samples.timestamps.len(), &mut samples.timestamps, &mut samples.values);
        }
    }

    /// The newest time ever applied to each series in a stripe that froze: (series, time).
    pub fn times_max(&self) -> impl Iterator<Item = (SeriesId, i64)> {
        let stripes = self.stripes.iter().enumerate().filter_map(|(number, stripes)| Some((number, stripes.last()?)));
        stripes.flat_map(|(number, stripe)| {
            let first = number as u32 * STRIPE_SERIES;
            (0..stripe.series_count()).map(move |place| (first + place, stripe.time_max(place)))
        })
    }
}
