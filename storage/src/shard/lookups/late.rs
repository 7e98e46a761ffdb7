//! Looks up the sealed values at the times of a batch's out-of-order samples, all at once.
//!
//! One by one, each sample would cost a seek in each table of its bucket. In the order of the chunks on disk they cost about what a query
//! over the same series does.

use std::collections::HashMap;
use std::sync::Arc;

use crate::batch::{Columns, ConflictPolicy};
use crate::cancellation::{Cancellation, IsCanceled};
use crate::fault::Result;
use crate::head::SealedValues;
use crate::histogram::{self, Encoded, size_class};
use crate::index::{MetricId, day_of};
use crate::labels::SeriesId;
use crate::rollup::Resolution;
use crate::shard::reader::Reader;
use crate::shard::rolled_samples::RolledSamples;
use crate::shard::state::ShardState;
use crate::state_db::keys::{TimeBucket, bucket_of};
use crate::state_db::window::{Fetching, NextSeries};
use crate::waiting::block_in_place;

impl ShardState {
    /// Counts the float samples in hours for which their series already has an aggregate. An aggregate cannot tell whether it includes a
    /// sample, so it is not changed. `first_ms` is the time of the oldest sample.
    pub fn count_downsampled(&self, columns: &Columns, first_ms: i64, cancellation: &Cancellation) -> Result<u64> {
        let list = self.tables.list();
        if list.rolled.days_between(first_ms, i64::MAX).next().is_none() {
            return Ok(0);
        }
        let is_candidate = |at: &usize| {
            list.rolled.0.contains_key(&day_of(columns.timestamps[*at])) && !histogram::is_placeholder(columns.values[*at].to_bits())
        };
        let mut samples: Vec<_> = (0..columns.len()).filter(is_candidate).map(|at| (columns.targets[at], columns.timestamps[at])).collect();
        samples.sort_unstable();
        let last_ms = samples.iter().map(|(_, time_ms)| *time_ms).max().unwrap_or(first_ms);
        let (mut rolled, mut count) = (RolledSamples::new(Resolution::Hour), 0);
        for of_series in samples.chunk_by(|left, right| left.0 == right.0) {
            let series = of_series[0].0;
            let from = Fetching { cancellation, ..self.fetching(false, None) };
            rolled.read(self, from, &list, series, (first_ms, last_ms), &list.tombstones.of_series(series))?;
            count += of_series.iter().filter(|(_, time_ms)| rolled.covers(*time_ms)).count() as u64;
        }
        Ok(count)
    }

    /// Adds the sealed, undeleted values at these (series, time); of several tables the newest wins. A sealed histogram of a larger size
    /// class than the incoming one cannot equal it, so it is not decoded and gets a placeholder that matches no histogram.
    pub fn look_up(
        self: &Arc<Self>,
        late: &[(SeriesId, i64)],
        columns: &Columns,
        policy: ConflictPolicy,
        is_canceled: Option<&IsCanceled>,
        sealed: &mut SealedValues,
    ) -> Result<()> {
        // These samples are not in the head, so a table that has one is in the list by now. Most backfills go where there is no table.
        let tables = self.tables.list();
        let runs = late.chunk_by(|left, right| bucket_of(left.1) == bucket_of(right.1));
        let late = runs.filter(|run| tables.between(run[0].1, run[0].1).next().is_some()).flatten();
        let mut late: Vec<_> = {
            let index = self.series.index();
            let metric = |series: SeriesId| index.metrics().get(series as usize).copied().unwrap_or(0);
            late.map(|&(series, time)| (bucket_of(time), metric(series), series, time)).collect()
        };
        late.sort_unstable();
        // The first lookup after many entries without one is on an async worker.
        if late.is_empty() { Ok(()) } else { block_in_place(|| self.read_late(&late, columns, policy, is_canceled, sealed)) }
    }

    /// `late` is sorted.
    fn read_late(
        self: &Arc<Self>,
        late: &[(TimeBucket, MetricId, SeriesId, i64)],
        columns: &Columns,
        policy: ConflictPolicy,
        is_canceled: Option<&IsCanceled>,
        sealed: &mut SealedValues,
    ) -> Result<()> {
        // Where the last write wins, a value that cannot be read is simply replaced.
        let reader = Reader::new(Arc::clone(self), policy == ConflictPolicy::LastWriteWins)
            .histograms_as(|stored| histogram::sized_placeholder_of(&stored.encoded()));
        let sizes = histogram_sizes(columns);
        let mut reader = reader.outlines_as(Box::new(move |series, time_ms, outline| {
            let differs = match sizes.get(&(series, time_ms)) {
                Some(bytes) => size_class(*bytes) < size_class(outline()?.bytes_min),
                None => true,
            };
            Ok(differs.then(|| histogram::mark_of_place(0)))
        }));
        is_canceled.into_iter().for_each(|is_canceled| reader.cancel_when(is_canceled));
        let (mut timestamps, mut values) = (Vec::new(), Vec::new());
        for bucket in late.chunk_by(|left, right| left.0 == right.0) {
            // The same range for all, so that the reader moves forward through each table.
            let times = || bucket.iter().map(|sample| sample.3);
            let (start_ms, end_ms) = (times().min().unwrap_or(0), times().max().unwrap_or(0));
            let of_series = bucket.chunk_by(|left, right| left.2 == right.2);
            let all: Arc<[SeriesId]> = of_series.clone().map(|samples| samples[0].2).collect();
            reader.read_ahead(NextSeries::of(&all, 0..all.len()));
            for samples in of_series {
                let series = samples[0].2;
                reader.read_at(
                    series,
                    (start_ms, end_ms),
                    samples.iter().map(|sample| sample.3).collect(),
                    &mut timestamps,
                    &mut values,
                )?;
                let value = |time: i64| timestamps.binary_search(&time).ok().map(|at| values[at].to_bits());
                sealed.extend(samples.iter().filter_map(|&(_, _, _, time)| Some(((series, time), value(time)?))));
            }
        }
        Ok(())
    }
}

/// The encoded bytes of a batch's largest histogram at each (series, time).
fn histogram_sizes(columns: &Columns) -> HashMap<(SeriesId, i64), usize> {
    let positions = (0..columns.len()).filter(|at| histogram::is_placeholder(columns.values[*at].to_bits()));
    let mut sizes = HashMap::new();
    for (encoded, at) in columns.histograms.iter().zip(positions) {
        let bytes = sizes.entry((columns.targets[at], columns.timestamps[at])).or_default();
        *bytes = encoded.len().max(*bytes);
    }
    sizes
}
