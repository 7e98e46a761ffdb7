//! Does the lookups of a batch without applying it, so that a batch that would hold up its shard can be split before it is proposed.
//!
//! It runs beside `apply`, on a replica that may be behind. So it is an estimate, and decides nothing about what is stored.
//! Replicas seal at different moments, so a sample that is in the head here may need a lookup elsewhere.

use hashbrown::HashMap;

use crate::batch::{self, BatchReader, Columns, ConflictPolicy, HaReplicas};
use crate::fault::{Result, StorageError};
use crate::head::SealedValues;
use crate::histogram;
use crate::labels::{self, SeriesId};
use crate::series_map::UNKNOWN_SERIES;
use crate::shard::lookups::filters::Filter;
use crate::shard::reader::Reader;
use crate::state_db::keys::bucket_of;

/// Steps double from one sample up to this many. Each step seeks in the tables again.
const STEP_SAMPLES_MAX: usize = 256;
/// Larger batches take too long for [`Reader::kept_without_reads`].
const SMALL_BATCH_SAMPLES: usize = 2048;
const SMALL_BATCH_BYTES: usize = 32 << 10;
/// Reading so many bytes of sealed histograms takes about two milliseconds.
const QUICK_HISTOGRAM_BYTES: usize = 1 << 20;
/// What a histogram counts for at least, so that few are visited.
const HISTOGRAM_BYTES_MIN: usize = 256;

/// For `Head::has_late`: true once the series of the late samples have [`QUICK_HISTOGRAM_BYTES`] in the head together.
fn exceeds_quick_bytes() -> impl FnMut(i64, &mut dyn Iterator<Item = usize>) -> bool {
    let mut bytes = 0;
    move |_, mut sizes| {
        Iterator::any(&mut sizes, |size| {
            bytes += size.max(HISTOGRAM_BYTES_MIN);
            bytes > QUICK_HISTOGRAM_BYTES
        })
    }
}

impl Reader {
    /// Whether applying this encoded batch now may need lookups. It reads no table. False for a malformed batch.
    pub fn needs_lookups(&self, batch: &[u8]) -> bool {
        let Ok(peeked) = batch::peek(batch) else { return false };
        if peeked.is_filtered && self.state.head.has_late(&peeked.known, exceeds_quick_bytes()) {
            return true;
        }
        let is_small = peeked.known.len() <= SMALL_BATCH_SAMPLES && batch.len() <= SMALL_BATCH_BYTES;
        let kept = if peeked.is_filtered { is_small.then(|| self.kept_without_reads(batch)).flatten() } else { Some(peeked.known) };
        let Some(kept) = kept else { return true };
        let tables = self.tables();
        let has_table = |time_ms| tables.between(time_ms, time_ms).next().is_some();
        // A series that is sent with labels may exist by now. Looking it up would take too long here.
        let new_range = peeked.new.timestamps.iter().min().zip(peeked.new.timestamps.iter().max());
        let first_ms = || kept.timestamps.iter().chain(&peeked.new.timestamps).copied().min().unwrap_or(i64::MAX);
        let mut exceeds = exceeds_quick_bytes();
        self.state.head.has_late(&kept, |time_ms, sizes| has_table(time_ms) || exceeds(time_ms, sizes))
            || new_range.is_some_and(|(&from_ms, &to_ms)| tables.between(from_ms, to_ms).next().is_some())
            || (!tables.rolled.0.is_empty() && tables.rolled.days_between(first_ms(), i64::MAX).next().is_some())
    }

    /// Whether this encoded batch may be slow on a replica that has sealed what is still in the head here. [`Self::dry_run`] cannot measure
    /// that. It implies [`Self::needs_lookups`].
    pub fn may_be_slow_elsewhere(&self, batch: &[u8]) -> bool {
        batch::peek(batch).is_ok_and(|peeked| self.state.head.has_late(&peeked.known, exceeds_quick_bytes()))
    }

    /// The samples that pass the batch's filter, if that can be told from the newest sample of each series, and without waiting for `apply`.
    fn kept_without_reads(&self, batch: &[u8]) -> Option<Columns> {
        let batch = BatchReader::parse(batch).ok().filter(|batch| batch.new_samples() == 0)?;
        let (mut samples, mut skipped_read) = (Columns::default(), false);
        batch.decode_into(&mut samples).ok()?;
        let filter = Filter::new(&self.state, &samples).without_reads(&mut skipped_read);
        let kept = match batch.ha_replicas() {
            Some(replicas) => {
                let mut tracker = self.state.series.try_applied()?.ha_tracker.copy_of(&samples.targets);
                filter.deduplicate(replicas, &mut tracker)
            }
            None => filter.only_newest(),
        };
        samples.retain(&kept.ok().filter(|_| !skipped_read)?);
        Some(samples)
    }

    /// Does the lookups for the existing series of an encoded batch, in steps. It blocks.
    ///
    /// `is_over` is called before the first step, and after each. Once it is true after a step, returns the position for
    /// [`batch::split_at`]: before that step, but after at least one sample. `None` if the batch need not or cannot be split.
    /// [`Self::cancel_when`] ends a step early, with the same result.
    ///
    /// Errors: a malformed batch, or those of [`Self::read`].
    pub fn dry_run(&self, batch: &[u8], mut is_over: impl FnMut() -> bool) -> Result<Option<usize>> {
        let batch = BatchReader::parse(batch)?;
        let ids = self.defined_ids(&batch)?;
        if batch.len() == batch.new_samples() && ids.iter().all(|id| *id == UNKNOWN_SERIES) {
            return Ok(None);
        }
        let (mut all, replicas) = batch::sorted_samples(&batch)?;
        all.targets[..batch.new_samples()].iter_mut().for_each(|target| *target = ids[*target as usize]);
        let exists = Vec::from_iter(all.targets.iter().map(|id| *id != UNKNOWN_SERIES));
        let positions = Vec::from_iter((0..all.len()).filter(|at| exists[*at]));
        all.retain(&exists);
        let mut pairs = batch.ha_replicas().map(|pairs| (pairs.interval_ms, self.state.series.applied().ha_tracker.copy_of(&all.targets)));
        let placeholders = |values: &[f64]| values.iter().filter(|value| histogram::is_placeholder(value.to_bits())).count();
        let (mut histograms, mut start) = (all.histograms.iter().cloned(), 0);
        is_over();
        while start < all.len() {
            let end = all.len().min(start + start.clamp(1, STEP_SAMPLES_MAX));
            let mut step = Columns {
                targets: all.targets[start..end].to_vec(),
                timestamps: all.timestamps[start..end].to_vec(),
                values: all.values[start..end].to_vec(),
                histograms: histograms.by_ref().take(placeholders(&all.values[start..end])).collect(),
            };
            let filter = || Filter::new(&self.state, &step).beside_apply(self.cancellation.is_canceled.as_ref());
            let kept = match &mut pairs {
                Some((interval_ms, tracker)) => {
                    let runs = positions[start..end].iter().map(|at| replicas[*at]).enumerate().collect();
                    Some(filter().deduplicate(&HaReplicas { interval_ms: *interval_ms, runs }, tracker))
                }
                None => (batch.policy() == ConflictPolicy::OnlyNewest).then(|| filter().only_newest()),
            };
            let looked_up = kept.transpose().and_then(|kept| {
                if let Some(kept) = kept {
                    step.retain(&kept);
                }
                self.look_up_late(&step, batch.policy())
            });
            let is_canceled = matches!(looked_up, Err(StorageError::Canceled));
            if !is_canceled {
                looked_up?;
            }
            if is_over() || is_canceled {
                return Ok(positions.get(start.max(1)).copied());
            }
            start = end;
        }
        Ok(None)
    }

    /// How many times more an encoded batch would add to [`crate::Shard::head_bytes`] than as many live samples: 1 to 8. Late samples take
    /// the most, and those that begin a chunk. It reads no table, but may take milliseconds.
    ///
    /// Errors: a malformed batch.
    pub fn head_growth_factor(&self, batch: &[u8]) -> Result<u64> {
        const FACTOR_MAX: usize = 8;
        let (batch, mut samples) = (BatchReader::parse(batch)?, Columns::default());
        batch.decode_into(&mut samples)?;
        let (ids, mut newest, mut costly) = (self.defined_ids(&batch)?, HashMap::new(), 0);
        for (at, (&target, &time_ms)) in samples.targets.iter().zip(&samples.timestamps).enumerate() {
            let is_defined = at < batch.new_samples();
            let id = if is_defined { ids[target as usize] } else { target };
            let newest_ms = newest.entry((is_defined, target)).or_insert_with(|| self.state.head.time_max(id));
            costly += usize::from(time_ms <= *newest_ms || *newest_ms > i64::MIN && bucket_of(time_ms) > bucket_of(*newest_ms));
            *newest_ms = time_ms.max(*newest_ms);
        }
        Ok((FACTOR_MAX * costly).div_ceil(samples.len().max(1)).max(1) as u64)
    }

    /// The ids of the series that are sent with labels; [`UNKNOWN_SERIES`] for new ones.
    fn defined_ids(&self, batch: &BatchReader<'_>) -> Result<Vec<SeriesId>> {
        let (key, mut ids) = (self.state.db.hash_key()?, Vec::new());
        self.state.series.look_up(&Vec::from_iter(batch.definitions().iter().map(|canonical| labels::hash(&key, canonical))), &mut ids);
        Ok(ids)
    }

    fn look_up_late(&self, columns: &Columns, policy: ConflictPolicy) -> Result<()> {
        let Some(first_ms) = columns.timestamps.iter().copied().min() else { return Ok(()) };
        let samples = columns.targets.iter().copied().zip(columns.timestamps.iter().copied());
        let late = Vec::from_iter(samples.filter(|&(series, time_ms)| time_ms <= self.state.head.time_max(series)));
        self.state.look_up(&late, columns, policy, self.cancellation.is_canceled.as_ref(), &mut SealedValues::default())?;
        self.state.count_downsampled(columns, first_ms, &self.cancellation).map(drop)
    }
}
