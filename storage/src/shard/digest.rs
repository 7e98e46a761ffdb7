//! Digests with which replicas check that they hold the same samples, like the revision hashes of etcd's members.
//!
//! A log entry names a range of series. When it is applied, the replica copies what the head has of them and keeps the list of tables. That
//! view is hashed later, while further entries are applied. A digest is a sum of hashes, so it depends neither on order nor on what is
//! sealed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use model::histogram::Histogram;
use model::rollup::RollupBucket;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::cancellation::Cancellation;
use crate::fault::{Result, StorageError};
use crate::head::HeadSamples;
use crate::histogram::Encoded;
use crate::index::{DAY_MS, day_of};
use crate::labels::SeriesId;
use crate::rollup::Resolution;
use crate::shard::applied::AppliedState;
use crate::shard::reader::Reader;
use crate::shard::rolled_samples::RolledSamples;
use crate::shard::state::{DigestView, SeriesView, ShardState};
use crate::state_db::window::Fetching;

/// A series that takes more memory is read in pieces.
const PIECE_BYTES: usize = 16 << 20;
/// Limit on the samples that a view copies and the labels that it hashes. In the head a sample may take less than a byte.
const VIEW_BYTES_MAX: usize = 64 << 20;
const SAMPLE_BYTES: usize = size_of::<(i64, f64)>();
/// The names of [`Digest::parts`].
const PARTS: [&str; 3] = ["raw samples", "5m aggregates", "1h aggregates"];

/// What one replica holds of some series at one log index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Digest {
    /// Raw samples, aggregates over five minutes, aggregates over an hour.
    pub parts: [DigestPart; 3],
    /// Days (since 1970) that the replica was rolling up. They cannot be compared.
    pub pending_days: BTreeSet<i64>,
}

/// The days of one resolution.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DigestPart {
    /// Unix milliseconds. Older data may have expired, which replicas do at different moments.
    pub start_ms: i64,
    /// Unix milliseconds. Older data was dropped on this node at some time, perhaps under a shorter retention.
    pub expired_ms: i64,
    /// By day since 1970; days without samples are left out.
    pub days: BTreeMap<i64, DayDigest>,
}

/// One day of one resolution.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DayDigest {
    /// Series that have something in the day.
    pub series: u64,
    /// Samples, or aggregates.
    pub count: u64,
    /// Over series numbers, labels, times and values.
    pub hash: u64,
}

impl Digest {
    /// Describes the first day in which this replica differs from another. Days that have expired on the other one are ignored.
    pub fn difference(&self, other: &Self) -> Option<String> {
        self.parts.iter().zip(&other.parts).zip(PARTS).find_map(|((here, there), what)| {
            let start_ms = here.start_ms.max(there.start_ms);
            let first_day = if here.start_ms == there.start_ms { day_of(start_ms) } else { day_of(start_ms.saturating_add(DAY_MS - 1)) };
            let is_comparable = |day: &&i64| **day >= first_day && !self.pending_days.contains(day) && !other.pending_days.contains(day);
            let days = here.days.keys().chain(there.days.keys()).filter(is_comparable);
            let days = days.filter(|day| day.saturating_mul(DAY_MS).max(start_ms) >= there.expired_ms);
            let day = days.filter(|day| here.days.get(day) != there.days.get(day)).min()?;
            let [here, there] = [here, there].map(|part| {
                let DayDigest { series, count, hash } = part.days.get(day).copied().unwrap_or_default();
                format!("{count} in {series} series (hash {hash:016x})")
            });
            Some(format!("{what} of the day from Unix time {}: {here} against {there}", day.saturating_mul(DAY_MS / 1000)))
        })
    }
}

impl DigestPart {
    /// Adds the (time, bits) of one series, in the order of time.
    fn add(&mut self, seed: u64, samples: impl Iterator<Item = (i64, u64)>) {
        self.add_piece(seed, samples, &mut None);
    }

    /// The same for a piece of a series. `last_day` is that of the pieces before.
    fn add_piece(&mut self, seed: u64, samples: impl Iterator<Item = (i64, u64)>, last_day: &mut Option<i64>) {
        let mut samples = samples.filter(|(time_ms, _)| *time_ms >= self.start_ms).peekable();
        while let Some(&(first_ms, _)) = samples.peek() {
            let last_ms = first_ms.saturating_add(DAY_MS - 1 - first_ms.rem_euclid(DAY_MS));
            let day = self.days.entry(day_of(first_ms)).or_default();
            day.series += u64::from(last_day.replace(day_of(first_ms)) != Some(day_of(first_ms)));
            while let Some((time_ms, bits)) = samples.next_if(|(time_ms, _)| *time_ms <= last_ms) {
                day.count += 1;
                day.hash = day.hash.wrapping_add(hash_sample(seed, time_ms, bits));
            }
        }
    }
}

impl ShardState {
    /// Keeps a view of some series as of the entry that was just applied, replacing an earlier view. If they exceed [`VIEW_BYTES_MAX`]
    /// there is no view, and the next check names fewer series.
    pub fn keep_view(&self, series: Range<SeriesId>, applied: &AppliedState) {
        let rollup_rewrites = self.rollup_rewrites.load(Ordering::SeqCst);
        let before = self.tables.list();
        let mut remaining_bytes = VIEW_BYTES_MAX;
        let view_of = |id: SeriesId| -> Option<SeriesView> {
            let label_bytes = self.series.index().label_bytes(id);
            let mut head = HeadSamples::at_most(remaining_bytes / SAMPLE_BYTES);
            self.head.read(id, i64::MIN, i64::MAX, &mut head);
            // They are not copied, but the view keeps them after a seal.
            let histogram_bytes: usize = head.histograms.iter().map(|histogram| size_of_val(histogram) + histogram.len()).sum();
            remaining_bytes = remaining_bytes.checked_sub(head.timestamps.len() * SAMPLE_BYTES + label_bytes + histogram_bytes)?;
            before.tombstones.of_series(id).cut_parts(&std::mem::take(&mut head.parts), &mut head.timestamps, &mut head.values);
            Some(SeriesView { id, seed: self.hash_labels(id), head })
        };
        let living = (series.start..series.end.min(self.series.count())).filter(|id| !self.series.index().removed().contains(*id));
        let series: Option<Vec<SeriesView>> = living.map(view_of).collect();
        // Taken after reading the head, so that it includes samples released meanwhile.
        let (tables, pending_days) = (self.tables.list(), applied.pending_days.keys().copied().collect());
        *self.digest_view.lock() = series.map(|series| DigestView { index: applied.index, series, tables, pending_days, rollup_rewrites });
    }

    /// See [`crate::Shard::digest`].
    pub fn digest(self: &Arc<Self>, index: u64, now_ms: i64, cancellation: &Cancellation) -> Result<Option<Digest>> {
        let Some(mut view) = self.digest_view.lock().take_if(|view| view.index == index) else { return Ok(None) };
        let retentions_ms = self.db.options.retentions_ms();
        let start_ms = |retention_ms: i64| now_ms.saturating_sub(retention_ms - (retention_ms / 4).min(DAY_MS));
        let mut parts = retentions_ms.map(|retention_ms| DigestPart { start_ms: start_ms(retention_ms), ..DigestPart::default() });
        view.series.sort_by_cached_key(|series| (self.series.metric(series.id), series.id));
        let (mut timestamps, mut values) = (Vec::new(), Vec::new());
        // New readers for each metric: they read ahead, and the next metric's chunks lie elsewhere.
        for of_metric in view.series.chunk_by_mut(|left, right| self.series.metric(left.id) == self.series.metric(right.id)) {
            let mut reader =
                Reader::of_tables(Arc::clone(self), Arc::clone(&view.tables)).histograms_as(Histogram::placeholder).at_most(PIECE_BYTES);
            cancellation.is_canceled.iter().for_each(|is_canceled| reader.cancel_when(is_canceled));
            let mut rollups = Resolution::ALL.map(|resolution| (resolution, RolledSamples::new(resolution)));
            for SeriesView { id, seed, head } in of_metric {
                let (head, mut last_day) = (std::mem::take(head), None);
                in_pieces(parts[0].start_ms, now_ms, |range| {
                    reader.read_with_head_copy(*id, &head, range, &mut timestamps, &mut values)?;
                    parts[0].add_piece(*seed, timestamps.iter().copied().zip(values.iter().map(|value| value.to_bits())), &mut last_day);
                    cancellation.count(timestamps.len() * SAMPLE_BYTES)
                })?;
                for ((resolution, rolled), part) in rollups.iter_mut().zip(&mut parts[1..]) {
                    let days = &view.tables.rolled;
                    rolled.read(
                        self,
                        Fetching { cancellation, ..self.fetching(false, None) },
                        &view.tables,
                        *id,
                        (part.start_ms, i64::MAX),
                        &view.tables.tombstones.of_series(*id),
                    )?;
                    let is_kept =
                        |(time_ms, _): &(i64, u64)| days.0.get(&day_of(*time_ms)).is_some_and(|day| day.kept[*resolution as usize]);
                    part.add(*seed, rolled.buckets.iter().map(|bucket| (bucket.first_ms, hash_bucket(&bucket))).filter(is_kept));
                    let placeholders = rolled.histograms.iter().map(|sample| {
                        let (time_ms, histogram) = sample?;
                        cancellation.count(histogram.memory_bytes()).map(|()| (time_ms, histogram.placeholder().to_bits()))
                    });
                    part.add(*seed, placeholders.collect::<Result<Vec<_>, _>>()?.into_iter().filter(is_kept));
                }
            }
        }
        for ((part, retention_ms), ever_ms) in parts.iter_mut().zip(retentions_ms).zip(self.db.expired_ms()) {
            part.expired_ms = ever_ms;
            let expired_ms = self.db.latest_expiry_ms().saturating_sub(retention_ms);
            if expired_ms > part.start_ms {
                part.start_ms = (day_of(expired_ms) + 1).saturating_mul(DAY_MS);
            }
        }
        let is_unchanged = view.rollup_rewrites == self.rollup_rewrites.load(Ordering::SeqCst);
        Ok(is_unchanged.then_some(Digest { parts, pending_days: view.pending_days }))
    }

    /// See [`crate::Shard::content_hash`].
    pub fn content_hash(self: &Arc<Self>, start_ms: i64) -> Result<u64> {
        let mut reader = Reader::new(Arc::clone(self), false).histograms_as(Histogram::placeholder).at_most(PIECE_BYTES);
        let (mut timestamps, mut values) = (Vec::new(), Vec::new());
        let mut total = 0u64;
        // All series: one without samples still counts by its labels.
        let all = self.series.index().matching(&[]);
        for series in all.to_vec() {
            let seed = self.hash_labels(series);
            total = total.wrapping_add(seed);
            in_pieces(start_ms, self.db.latest_expiry_ms(), |(first_ms, last_ms)| {
                reader.read(series, first_ms, last_ms, &mut timestamps, &mut values)?;
                let samples = timestamps.iter().zip(&values).map(|(time_ms, value)| hash_sample(seed, *time_ms, value.to_bits()));
                total = samples.fold(total, u64::wrapping_add);
                Ok(())
            })?;
        }
        Ok(total)
    }

    fn hash_labels(&self, series: SeriesId) -> u64 {
        let mut canonical = Vec::new();
        self.series.index().canonical(series, &mut canonical);
        xxh3_64_with_seed(&canonical, u64::from(series))
    }
}

/// Calls `read` with the range from `start_ms` on or, where that has too many samples, with its halves, in the order of time. The first cut
/// is at `now_ms`, because nearly all of the range lies in the future.
fn in_pieces(start_ms: i64, now_ms: i64, mut read: impl FnMut((i64, i64)) -> Result<()>) -> Result<()> {
    let mut ranges = vec![(start_ms, i64::MAX)];
    while let Some((first_ms, last_ms)) = ranges.pop() {
        match read((first_ms, last_ms)) {
            Err(StorageError::SeriesTooLarge(_)) if first_ms < last_ms => {
                let middle_ms = if (first_ms..last_ms).contains(&now_ms) { now_ms } else { first_ms.midpoint(last_ms).min(last_ms - 1) };
                ranges.extend([(middle_ms + 1, last_ms), (first_ms, middle_ms)]);
            }
            outcome => outcome?,
        }
    }
    Ok(())
}

fn hash_sample(seed: u64, time_ms: i64, bits: u64) -> u64 {
    xxh3_64_with_seed([time_ms.to_le_bytes(), bits.to_le_bytes()].as_flattened(), seed)
}

fn hash_bucket(bucket: &RollupBucket) -> u64 {
    let RollupBucket { count, sum, min, max, first, last, increase, resets, .. } = *bucket;
    // Processors differ in the sign of a computed NaN, and in which zero is the smaller one.
    let bits = [sum, min, max, first, last, increase].map(|value| if value.is_nan() { u64::MAX } else { (value + 0.0).to_bits() });
    bits.into_iter().chain([count, resets]).fold(0, |hash, bits| hash_sample(hash, bucket.last_ms, bits))
}
