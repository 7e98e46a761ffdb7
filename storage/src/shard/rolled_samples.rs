//! Reads the rollups of old samples.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use model::rollup::{RollupBucket, Thinned};

use crate::fault::Result;
use crate::histogram::EncodedSamples;
use crate::index::{DAY_MS, day_of};
use crate::labels::SeriesId;
use crate::rollup::{self, Resolution};
use crate::shard::state::ShardState;
use crate::state_db::keys::FAMILY_ROLLUPS;
use crate::state_db::rollups::{RolledDays, RollupKind, RollupMonth, RollupPlace, base_of, month_of, place_of};
use crate::state_db::window::{Entries, Window};
use crate::tombstones::Veil;

const WIDTH_MAX_MS: i64 = Resolution::Hour.width_ms();

/// Rollups of many series, read one after the other.
pub(super) struct RolledSamples {
    wanted: Resolution,
    windows: BTreeMap<RollupMonth, Window<RollupPlace>>,
    /// The range and the days that `stretches` was made for.
    range: Option<(i64, i64)>,
    days: Arc<RolledDays>,
    /// Days of one month and resolution, first and last; those before and after the range too if they are near.
    stretches: Vec<(Resolution, i64, i64)>,
    /// The same ranges in milliseconds.
    thinned: Vec<Thinned>,
    /// The buckets that overlap the range, and those next to samples in it.
    buckets: Vec<RollupBucket>,
    /// Which of the buckets touch the range.
    touching: Range<usize>,
    /// The histograms of the last series, including those next to the range.
    pub histograms: EncodedSamples,
}

impl Entries for RollupMonth {
    type Place = RollupPlace;

    fn family(&self) -> String {
        FAMILY_ROLLUPS.to_owned()
    }

    fn key(&self, place: RollupPlace) -> Vec<u8> {
        self.key(place)
    }

    fn end(&self) -> Vec<u8> {
        self.end()
    }

    fn place(&self, key: &[u8]) -> Result<Option<RollupPlace>> {
        place_of(key).map(Some)
    }
}

impl RolledSamples {
    pub fn new(wanted: Resolution) -> Self {
        let (windows, days, stretches, thinned, buckets, touching, histograms) = Default::default();
        Self { wanted, windows, range: None, days, stretches, thinned, buckets, touching, histograms }
    }

    /// The buckets of the last series, in time order.
    pub fn buckets(&self) -> &[RollupBucket] {
        &self.buckets[self.touching.clone()]
    }

    /// When the last bucket ends that was read, also beside the range.
    pub fn last_ms(&self) -> Option<i64> {
        self.buckets.last().map(|bucket| bucket.last_ms)
    }

    /// Whether a raw sample falls into a bucket that was read. Such a bucket is closed; see [`crate::state_db::rollups`].
    pub fn covers(&self, time_ms: i64) -> bool {
        let day = time_ms.div_euclid(DAY_MS);
        let Some((resolution, ..)) = self.stretches.iter().find(|(_, first, last)| (*first..=*last).contains(&day)) else { return false };
        let slot = |time_ms: i64| rollup::bucket_of(time_ms, resolution.width_ms());
        let next = self.buckets.partition_point(|bucket| bucket.first_ms <= time_ms);
        let neighbours = self.buckets[next.saturating_sub(1)..].iter().take(2);
        neighbours.into_iter().any(|bucket| bucket.first_ms.div_euclid(DAY_MS) == day && slot(bucket.first_ms) == slot(time_ms))
    }

    /// The ranges in which only some histograms are left. They depend neither on the series nor on the queried range, so a range query and
    /// an instant query agree at every step.
    pub fn thinned(&self) -> &[Thinned] {
        &self.thinned
    }

    /// Reads one series. `days` may grow from one call to the next.
    pub fn read(
        &mut self,
        state: &ShardState,
        days: &Arc<RolledDays>,
        series: SeriesId,
        (start_ms, end_ms): (i64, i64),
        veil: &Veil,
    ) -> Result<()> {
        self.buckets.clear();
        self.touching = 0..0;
        self.histograms.clear();
        if self.range != Some((start_ms, end_ms)) || !Arc::ptr_eq(&self.days, days) {
            self.range = Some((start_ms, end_ms));
            self.days = Arc::clone(days);
            // The buffered records are out of date.
            self.windows.clear();
            self.stretches = stretches(days, self.wanted, start_ms.saturating_sub(WIDTH_MAX_MS), end_ms.saturating_add(WIDTH_MAX_MS));
            self.thinned = self.stretches.iter().map(thinned_of).collect();
        }
        let read = self.read_stretches(state, series, (start_ms, end_ms), veil);
        // What was read before an error stays.
        let from = self.buckets.partition_point(|bucket| bucket.last_ms < start_ms);
        self.touching = from..self.buckets.partition_point(|bucket| bucket.first_ms <= end_ms).max(from);
        read
    }

    fn read_stretches(&mut self, state: &ShardState, series: SeriesId, (start_ms, end_ms): (i64, i64), veil: &Veil) -> Result<()> {
        if self.stretches.is_empty() {
            return Ok(());
        }
        let days = &self.days;
        let metric = state.series.metric(series);
        for &(resolution, first, last) in &self.stretches {
            let places = (RollupPlace { metric, series, day: first }, RollupPlace { metric, series, day: last });
            let cleaned = |day: i64| days.0.get(&day).map(|rolled| u64::from(rolled.cleaned));
            let month = |kind| RollupMonth { owner: state.owner, resolution, kind, month: month_of(first) };
            let key = month(RollupKind::Buckets);
            self.windows.entry(key).or_default().each(&state.db.rocks, &key, places, |place, record| {
                let Some(cleaned) = cleaned(place.day) else { return Ok(()) };
                let from = self.buckets.len();
                rollup::decode(record, base_of(place.day), &mut self.buckets)?;
                if veil.is_empty() && day_of(start_ms) < place.day && place.day < day_of(end_ms) {
                    return Ok(());
                }
                let slot = |time_ms: i64| rollup::bucket_of(time_ms, resolution.width_ms());
                // The first moment of all belongs to no bucket.
                let near = slot(start_ms.max(i64::MIN + 1))..=slot(end_ms);
                retain_from(&mut self.buckets, from, |bucket| {
                    near.contains(&slot(bucket.first_ms)) && !veil.touches(cleaned, bucket.first_ms, bucket.last_ms)
                });
                Ok(())
            })?;
            let key = month(RollupKind::Histograms);
            self.windows.entry(key).or_default().each(&state.db.rocks, &key, places, |place, record| {
                let Some(cleaned) = cleaned(place.day) else { return Ok(()) };
                let from = self.histograms.rows.len();
                // Include the neighbours of the range: a reader may interpolate between the few that are left.
                let (first_ms, last_ms) = (start_ms.saturating_sub(WIDTH_MAX_MS), end_ms.saturating_add(WIDTH_MAX_MS));
                self.histograms.add(record, base_of(place.day), first_ms..=last_ms)?;
                retain_from(&mut self.histograms.rows, from, |row| !veil.touches(cleaned, row.time_ms, row.time_ms));
                Ok(())
            })?;
        }
        Ok(())
    }
}

fn thinned_of((resolution, first, last): &(Resolution, i64, i64)) -> Thinned {
    Thinned { from_ms: first.saturating_mul(DAY_MS), until_ms: (last + 1).saturating_mul(DAY_MS), distance_ms: resolution.width_ms() }
}

/// The rolled days of a range of time, cut where month or resolution change.
fn stretches(days: &RolledDays, wanted: Resolution, start_ms: i64, end_ms: i64) -> Vec<(Resolution, i64, i64)> {
    let mut stretches: Vec<(Resolution, i64, i64)> = Vec::new();
    for (day, rolled) in days.days_between(start_ms, end_ms) {
        let Some(resolution) = rolled.best(wanted) else { continue };
        match stretches.last_mut() {
            Some((same, first, last)) if *same == resolution && month_of(*first) == month_of(day) => *last = day,
            _ => stretches.push((resolution, day, day)),
        }
    }
    stretches
}

fn retain_from<T>(list: &mut Vec<T>, from: usize, mut stays: impl FnMut(&T) -> bool) {
    list.extract_if(from.., |item| !stays(item)).for_each(drop);
}
