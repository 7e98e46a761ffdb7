//! Converts the result of a scrape to the columns of the write path.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use formats::columns::SampleColumns;
use formats::decode_error::DecodeError;
use model::histogram::Histogram;
use model::sample::STALE_MARKER_BITS;
use scraping::exposition::ExposedExemplar;
use scraping::scrape_target::Batch;
use storage::Metadata;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::keys::SeriesKeys;
use crate::fairness::{BudgetExceeded, Lease, Share};

/// The maximum [`weight`] of one write.
pub const WRITE_WEIGHT: usize = 4 << 20;

/// The maximum number of series to preallocate; more may need several writes.
const RESERVED_SERIES_MAX: usize = 1 << 13;

/// How much is staged before the weight is checked again.
const STEP_SERIES_MAX: usize = 512;
const STEP_LABEL_BYTES_MAX: usize = 64 << 10;

/// Estimates the writer's cost for these columns, in bytes. Labels count less, because they are copied only for new series.
pub fn weight(columns: &SampleColumns) -> usize {
    columns.bytes() + columns.spelled_kept_bytes() / 8
}

/// A list of columns, each small enough for one write.
#[derive(Default)]
struct Writes {
    full: Vec<SampleColumns>,
    open: SampleColumns,
}

impl Writes {
    /// The columns for the next series or metadata entry.
    fn next(&mut self) -> &mut SampleColumns {
        if weight(&self.open) >= WRITE_WEIGHT {
            self.close();
        }
        &mut self.open
    }

    fn close(&mut self) {
        if weight(&self.open) > 0 {
            self.full.push(std::mem::take(&mut self.open));
        }
    }

    fn finish(mut self) -> Vec<SampleColumns> {
        self.close();
        self.full
    }
}

/// The latest timestamp that a target has set itself.
#[derive(Default)]
pub struct OwnTimes(AtomicI64);

impl OwnTimes {
    /// Whether the scrape at `time_ms` may have to be compared with stored samples: it sets timestamps, or an earlier one set future ones.
    pub fn may_meet_stored(&self, batch: &Batch<u32>, time_ms: i64) -> bool {
        if batch.has_timestamps {
            let times = batch.floats.iter().map(|sample| sample.1).chain(batch.histograms.iter().map(|sample| sample.1));
            self.0.fetch_max(times.max().unwrap_or(0), Ordering::Relaxed);
        }
        batch.has_timestamps || time_ms <= self.0.load(Ordering::Relaxed)
    }
}

/// Removes the exemplars that the previous scrape had too, whose hashes are `known`. A target exposes an exemplar until it has a newer one;
/// sent again, it could be rejected as out of order although it was stored.
pub fn keep_new_exemplars(batch: &mut Batch<u32>, known: &mut HashSet<u64>) {
    let before = std::mem::take(known);
    batch.exemplars.retain(|(series, exemplar)| {
        let numbers = [u64::from(*series), exemplar.timestamp_ms.unwrap_or(0) as u64, exemplar.value.to_bits()].map(u64::to_le_bytes);
        let hash = xxh3_64_with_seed(numbers.as_flattened(), exemplar.labels.stable_hash());
        known.insert(hash);
        !before.contains(&hash)
    });
}

/// The columns of one scrape.
#[derive(Default)]
pub struct Staged {
    /// The generated series, such as `up`, come first.
    pub samples: Vec<SampleColumns>,
    /// Written after the samples. An old marker that was written first would interrupt a series that continues.
    pub markers: Vec<SampleColumns>,
    /// For the labels that they refer to.
    pub leases: Vec<Arc<Lease>>,
    /// The number of samples for which there was no memory.
    pub lost: Option<(usize, BudgetExceeded)>,
}

/// Stages a scrape; `held` shrinks to its columns. Without memory for the target's labels, only the generated series are staged.
pub fn stage(
    batch: &Batch<u32>,
    keys: &mut SeriesKeys,
    families: &[Metadata],
    share: &Arc<Share>,
    held: &mut Lease,
) -> Result<Staged, DecodeError> {
    let (all, markers) = (samples(batch, keys, families)?, stale_markers(batch, keys)?);
    // The outbox reserves what is missing.
    let _ = held.resize(all.iter().chain(&markers).map(SampleColumns::bytes).sum::<usize>().min(held.bytes()));
    let refusal = match keys.lease(share) {
        Ok(lease) => return Ok(Staged { samples: all, markers, leases: vec![lease], lost: None }),
        Err(refusal) => refusal,
    };
    let (count, generated) = (batch.floats.len() + batch.histograms.len(), &batch.floats[batch.floats.len() - batch.own_floats..]);
    let mut keys = keys.subset(generated.iter().map(|(series, ..)| *series));
    let Ok(lease) = keys.lease(share) else { return Ok(Staged { lost: Some((count, refusal)), ..Staged::default() }) };
    let floats = generated.iter().zip(0..).map(|(&(_, time_ms, value), series)| (series, time_ms, value)).collect();
    let samples = samples(&Batch { floats, own_floats: generated.len(), ..Batch::default() }, &keys, &[])?;
    Ok(Staged { samples, markers: Vec::new(), leases: vec![lease], lost: Some((count - generated.len(), refusal)) })
}

/// Stages samples, exemplars and metadata. The generated series come first, in their own write, so that `up` is written even if the rest is
/// rejected.
fn samples(batch: &Batch<u32>, keys: &SeriesKeys, families: &[Metadata]) -> Result<Vec<SampleColumns>, DecodeError> {
    let mut writes = Writes::default();
    let mut exemplars: HashMap<u32, Vec<&ExposedExemplar>> = HashMap::new();
    for (series, exemplar) in &batch.exemplars {
        exemplars.entry(*series).or_default().push(exemplar);
    }
    let mut take_exemplars = |series: u32, time_ms: i64, columns: &mut SampleColumns| {
        for exemplar in exemplars.remove(&series).into_iter().flatten() {
            columns.push_exemplar(&exemplar.stored(time_ms));
        }
    };
    let (exposed, generated) = batch.floats.split_at(batch.floats.len() - batch.own_floats);
    for (mut floats, is_own) in [(generated, true), (exposed, false)] {
        writes.close();
        writes.open.reserve(floats.len().min(RESERVED_SERIES_MAX));
        // Limit exemptions and exemplars apply to the series staged last, so they need one series per step.
        let step = if is_own || !batch.exemplars.is_empty() { 1 } else { STEP_SERIES_MAX };
        while let Some(&(series, time_ms, _)) = floats.first() {
            let columns = writes.next();
            let staged = columns.push_kept_floats(keys.labels(), &floats[..step.min(floats.len())], STEP_LABEL_BYTES_MAX)?;
            floats = &floats[staged..];
            if is_own {
                columns.exempt_from_limits();
            }
            if !batch.exemplars.is_empty() {
                take_exemplars(series, time_ms, columns);
            }
        }
    }
    for (series, time_ms, histogram) in &batch.histograms {
        let columns = writes.next();
        keys.begin(*series, columns)?;
        columns.push_histogram(*time_ms, histogram);
        take_exemplars(*series, *time_ms, columns);
    }
    families.iter().for_each(|family| writes.next().push_metadata(family.clone()));
    Ok(writes.finish())
}

/// Stages stale markers for the series that have disappeared.
fn stale_markers(batch: &Batch<u32>, keys: &SeriesKeys) -> Result<Vec<SampleColumns>, DecodeError> {
    let mut writes = Writes::default();
    for &(series, is_histogram) in &batch.stale {
        let columns = writes.next();
        keys.begin(series, columns)?;
        match is_histogram {
            true => columns.push_histogram(batch.stale_at_ms, &Histogram::stale()),
            false => columns.push_sample(batch.stale_at_ms, f64::from_bits(STALE_MARKER_BITS)),
        }
    }
    Ok(writes.finish())
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::labels::LabelSet;
    use storage::MetricType;

    #[test]
    fn a_scrape_becomes_columns() {
        let target: LabelSet = [("job", "j")].into_iter().collect();
        let mut keys = SeriesKeys::new(&target);
        let named = |name: &str| [("__name__", name), ("job", "j")].into_iter().collect::<LabelSet>();
        let (a, h) = (keys.add(&target, &named("a")), keys.add(&target, &named("h")));
        let exemplar = ExposedExemplar { labels: [("trace_id", "t")].into_iter().collect(), value: 2.0, timestamp_ms: Some(5) };
        let batch = Batch {
            floats: vec![(a, 5, 1.5)],
            own_floats: 0,
            histograms: vec![(h, 5, Histogram::stale())],
            exemplars: vec![(a, exemplar)],
            stale: vec![(h, true), (a, false)],
            stale_at_ms: 7,
            ..Batch::default()
        };
        let family = Metadata { metric: "a".to_owned(), metric_type: MetricType::Gauge, ..Metadata::default() };
        let columns = samples(&batch, &keys, &[family]).expect("few").remove(0);
        assert_eq!((columns.series_count(), columns.sample_count(), columns.histogram_count()), (2, 2, 1));
        assert_eq!((columns.exemplars.len(), columns.exemplars[0].0, columns.metadata[0].metric_type), (1, 0, MetricType::Gauge));
        let markers = stale_markers(&batch, &keys).expect("few").remove(0);
        assert_eq!((markers.timestamps.as_slice(), markers.histogram_count()), (&[7, 7][..], 1));
        assert_eq!(markers.values[1].to_bits(), STALE_MARKER_BITS);
    }

    #[test]
    fn an_exemplar_is_sent_once() {
        let mut known = HashSet::new();
        let mut sent = |times: &[i64]| {
            let exemplars =
                times.iter().map(|time| (0, ExposedExemplar { timestamp_ms: Some(*time), ..ExposedExemplar::default() })).collect();
            let mut batch = Batch { exemplars, ..Batch::default() };
            keep_new_exemplars(&mut batch, &mut known);
            batch.exemplars.len()
        };
        assert_eq!([sent(&[1, 2]), sent(&[1, 2]), sent(&[2, 3])], [2, 0, 1]);
    }

    #[test]
    fn a_large_scrape_becomes_several_writes_with_up_first() {
        let target: LabelSet = [("job", "j".repeat(10_000))].into_iter().collect();
        let mut keys = SeriesKeys::new(&target);
        let series = keys.add(&target, &target);
        let batch = Batch { floats: (0..10_001).map(|time_ms| (series, time_ms, 1.0)).collect(), own_floats: 1, ..Batch::default() };
        let writes = samples(&batch, &keys, &[]).expect("staged");
        assert_eq!(writes[0].timestamps, [10_000]);
        assert_eq!(writes.iter().map(SampleColumns::sample_count).sum::<usize>(), 10_001);
        assert!(writes.iter().all(|columns| columns.spelled_kept_bytes() < 33 << 20), "100 MB of labels are not one write");
    }

    #[test]
    fn a_target_counts_as_timestamped_until_its_samples_are_past() {
        let (own, mut ahead) = (OwnTimes::default(), Batch::default());
        (ahead.floats, ahead.has_timestamps) = (vec![(0, 50, 1.0)], true);
        assert!(!own.may_meet_stored(&Batch::default(), 10) && own.may_meet_stored(&ahead, 20));
        assert_eq!([30, 50, 51].map(|time_ms| own.may_meet_stored(&Batch::default(), time_ms)), [true, true, false]);
    }

    #[test]
    fn each_copy_of_the_labels_that_waiting_scrapes_keep_is_charged_once() {
        let (budget, target) = (crate::fairness::FairBudget::new(1 << 20, "test"), LabelSet::new());
        let (share, mut keys) = (budget.share(), SeriesKeys::new(&target));
        let named = |name: &str| LabelSet::from_iter([("__name__", name)]);
        let floats = Vec::from(["x".repeat(100_000).as_str(), "up"].map(|name| (keys.add(&target, &named(name)), 5, 1.0)));
        let batch = Batch { floats, own_floats: 1, ..Batch::default() };
        let mut scrape = |has_new_series: bool| {
            has_new_series.then(|| keys.add(&target, &named("new")));
            stage(&batch, &mut keys, &[], &share, &mut share.lease()).expect("few")
        };
        let unchanged = [false; 30].map(&mut scrape);
        assert!(unchanged.iter().all(|staged| staged.lost.is_none()) && budget.used() < 110_000);
        drop(unchanged);
        let changed = [true; 30].map(scrape);
        assert_eq!(changed.iter().map(|staged| staged.samples[0].kept_bytes()).sum::<usize>(), budget.used());
        let (last, mut pairs) = (&changed[29], Vec::new());
        last.samples[0].labels(&[], 0, &mut pairs).expect("valid");
        assert_eq!((pairs, last.samples.len(), last.lost.map(|(count, _)| count)), (vec![("__name__", "up")], 1, Some(1)));
    }
}
