//! Reads the rollups of old samples.

use model::needs::Needs;
use model::rollup::{DownsampledRange, RollupBuckets};

use crate::fault::Result;
use crate::histogram::EncodedSamples;
use crate::index::{DAY_MS, day_of};
use crate::labels::SeriesId;
use crate::rollup::{self, Resolution};
use crate::shard::state::ShardState;
use crate::state_db::cache::CacheId;
use crate::state_db::keys::ChunkPosition;
use crate::state_db::rollups::{RolledDays, RollupKind, RollupMonth, base_of, month_of};
use crate::state_db::sorted_table::TableList;
use crate::state_db::window::{Fetching, MonthRecords, Window};
use crate::tombstones::DeletedIntervals;

const WIDTH_MAX_MS: i64 = Resolution::Hour.width_ms();

/// Rollups of many series, read one after the other.
pub(super) struct RolledSamples {
    wanted: Resolution,
    /// Which aggregates are decoded.
    pub needs: Needs,
    /// Histograms this far outside the range are read too.
    pub reach_ms: i64,
    /// The range and the days that `day_ranges` was made for.
    made_for: Option<((i64, i64), CacheId)>,
    /// Runs of days with the same month and resolution: (resolution, first, last). They cover the range and an hour on each side.
    day_ranges: Vec<(Resolution, i64, i64)>,
    /// For each of them, the records of floats and of histograms.
    windows: Vec<[Window; 2]>,
    decoder: rollup::Decoder,
    /// The time range of each of `day_ranges`, in milliseconds.
    downsampled: Vec<DownsampledRange>,
    /// The buckets of the last series that overlap the range.
    pub buckets: RollupBuckets,
    /// The first timestamps of buckets whose interval overlaps the range, but whose samples all lie outside it.
    beside_ms: Vec<i64>,
    /// The histograms of the last series, including those next to the range.
    pub histograms: EncodedSamples,
}

impl RolledSamples {
    pub fn new(wanted: Resolution) -> Self {
        let (needs, made_for, day_ranges, windows, decoder, downsampled, buckets, beside_ms, histograms) = Default::default();
        Self { wanted, needs, reach_ms: WIDTH_MAX_MS, made_for, day_ranges, windows, decoder, downsampled, buckets, beside_ms, histograms }
    }

    /// The day of the last bucket that was read, even outside the range.
    pub fn last_day(&self) -> Option<i64> {
        self.buckets.first_ms.last().max(self.beside_ms.last()).map(|first_ms| day_of(*first_ms))
    }

    /// Whether a raw sample falls into a bucket that was read. Such a bucket is closed; see [`crate::state_db::rollups`].
    pub fn covers(&self, time_ms: i64) -> bool {
        let day = time_ms.div_euclid(DAY_MS);
        let Some((resolution, ..)) = self.day_ranges.iter().find(|(_, first, last)| (*first..=*last).contains(&day)) else { return false };
        let interval_of = |time_ms: i64| rollup::bucket_of(time_ms, resolution.width_ms());
        let next = self.buckets.first_ms.partition_point(|first_ms| *first_ms <= time_ms);
        let mut neighbours = self.buckets.first_ms[next.saturating_sub(1)..].iter().take(2).chain(&self.beside_ms);
        neighbours.any(|first_ms| first_ms.div_euclid(DAY_MS) == day && interval_of(*first_ms) == interval_of(time_ms))
    }

    /// The ranges in which histograms were downsampled. They depend neither on the series nor on the queried range, so a range query and an
    /// instant query agree at every step.
    pub fn downsampled(&self) -> &[DownsampledRange] {
        &self.downsampled
    }

    /// Reads one series. The rolled-up days of `tables` may grow from one call to the next. What was read before an error is kept.
    pub fn read(
        &mut self,
        state: &ShardState,
        disk: Fetching,
        tables: &TableList,
        series: SeriesId,
        range: (i64, i64),
        deleted: &DeletedIntervals,
    ) -> Result<()> {
        let (start_ms, end_ms) = range;
        self.buckets.clear();
        self.beside_ms.clear();
        self.histograms.clear();
        if self.made_for != Some((range, tables.rolled_id)) {
            self.made_for = Some((range, tables.rolled_id));
            self.day_ranges =
                day_ranges(&tables.rolled, self.wanted, start_ms.saturating_sub(WIDTH_MAX_MS), end_ms.saturating_add(WIDTH_MAX_MS));
            self.windows = self.day_ranges.iter().map(|_| Default::default()).collect();
            self.downsampled = self.day_ranges.iter().map(downsampled_range).collect();
        }
        if self.day_ranges.is_empty() {
            return Ok(());
        }
        let (metric, disk) = (state.series.metric(series), Fetching { windows: 2 * self.windows.len(), ..disk });
        let cleaned = |day: i64| tables.rolled.0.get(&day).map(|rolled| u64::from(rolled.cleaned));
        // A day's first millisecond has a bucket of its own.
        let buckets_of = |(resolution, first, last): &(Resolution, i64, i64)| (last - first + 1) * (DAY_MS / resolution.width_ms() + 1);
        let buckets_max = self.day_ranges.iter().map(buckets_of).sum::<i64>() as usize;
        for (&(resolution, first, last), [of_floats, of_histograms]) in self.day_ranges.iter().zip(&mut self.windows) {
            let month = RollupMonth { owner: state.owner, resolution, kind: RollupKind::Buckets, month: month_of(first) };
            let records = |kind| MonthRecords { month: RollupMonth { kind, ..month }, tables };
            let place = |day: i64| ChunkPosition { metric, series, part: (day - month.first_day()) as u16 };
            of_floats.each(disk, &records(RollupKind::Buckets), (place(first), place(last)), |place, record| {
                let day = month.first_day() + i64::from(place.part);
                // Days outside the range are included only for their histograms; skip their floats.
                let Some(cleaned) = cleaned(day).filter(|_| (day_of(start_ms)..=day_of(end_ms)).contains(&day)) else { return Ok(()) };
                let from = self.buckets.len();
                if from == 0 {
                    self.buckets.reserve(buckets_max);
                }
                self.decoder.decode(record, base_of(day), self.needs, &mut self.buckets)?;
                if deleted.is_empty() && day_of(start_ms) < day && day < day_of(end_ms) {
                    return Ok(());
                }
                let interval_of = |time_ms: i64| rollup::bucket_of(time_ms, resolution.width_ms());
                // `i64::MIN` belongs to no bucket.
                let near = interval_of(start_ms.max(i64::MIN + 1))..=interval_of(end_ms);
                let (after_ms, until_ms) =
                    (near.start().saturating_mul(resolution.width_ms()), (near.end() + 1).saturating_mul(resolution.width_ms()));
                self.buckets.retain_from(from, |first_ms, last_ms| {
                    let is_near = after_ms < first_ms && first_ms <= until_ms && !deleted.touches(cleaned, first_ms, last_ms);
                    let overlaps = start_ms <= last_ms && first_ms <= end_ms;
                    self.beside_ms.extend((is_near && !overlaps).then_some(first_ms));
                    is_near && overlaps
                });
                Ok(())
            })?;
            of_histograms.each(disk, &records(RollupKind::Histograms), (place(first), place(last)), |place, record| {
                let day = month.first_day() + i64::from(place.part);
                let Some(cleaned) = cleaned(day) else { return Ok(()) };
                let from = self.histograms.rows.len();
                // Include histograms just outside the range: the engine may interpolate between downsampled ones.
                let (first_ms, last_ms) = (start_ms.saturating_sub(self.reach_ms), end_ms.saturating_add(self.reach_ms));
                let reread = state.reread(&self.histograms, &records(RollupKind::Histograms), place, record);
                self.histograms.add(record, base_of(day), first_ms..=last_ms, reread)?;
                self.histograms.rows.extract_if(from.., |row| deleted.touches(cleaned, row.time_ms, row.time_ms)).for_each(drop);
                Ok(())
            })?;
        }
        Ok(())
    }
}

fn downsampled_range((resolution, first, last): &(Resolution, i64, i64)) -> DownsampledRange {
    DownsampledRange {
        from_ms: first.saturating_mul(DAY_MS),
        until_ms: (last + 1).saturating_mul(DAY_MS),
        distance_ms: resolution.width_ms(),
    }
}

/// The rolled days of a time range, as runs that end where month or resolution change.
fn day_ranges(days: &RolledDays, wanted: Resolution, start_ms: i64, end_ms: i64) -> Vec<(Resolution, i64, i64)> {
    let mut day_ranges: Vec<(Resolution, i64, i64)> = Vec::new();
    for (day, rolled) in days.days_between(start_ms, end_ms) {
        let Some(resolution) = rolled.best(wanted) else { continue };
        match day_ranges.last_mut() {
            Some((same, first, last)) if *same == resolution && month_of(*first) == month_of(day) => *last = day,
            _ => day_ranges.push((resolution, day, day)),
        }
    }
    day_ranges
}
