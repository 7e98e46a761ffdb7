//! The option `count_first_value`: a counter that appears on a known target starts at zero.
//!
//! Client libraries expose a labelled counter only after its first increment, so `increase(errors_total[5m])` misses the first error. The
//! series `up` says when the target was scraped successfully: at the last such scrape before the counter appeared, it was zero. That sample
//! is added while reading, so the result is that of a counter which was initialised. Nothing is stored.
//!
//! No zero is added where nothing is known: for a new target, whose counters may be old, for pushed samples, and for a counter that had a
//! sample within [`ABSENT_MS`], because collectors can fail and recover.

use std::collections::HashMap;
use std::sync::Arc;

use model::histogram::FloatHistogram;
use model::labels::{Labels, METRIC_NAME};
use model::matcher::Matcher;

use super::super::budget::{Budget, Charge};
use super::super::column::series_bytes;
use super::super::error::QueryError;
use super::super::grid::Grid;
use super::super::notes::Notes;
use super::super::plan::{HistogramDetail, RangeCall, RangeSource, Selector};
use super::Evaluator;
use super::reading::Each;
use super::sink::PartOptions;
use crate::ast::Extension;
use crate::function_signatures::Function;
use crate::source::{SelectHints, SeriesBuffer};

/// A counter is new when it had no sample for this long.
const ABSENT_MS: i64 = 60 * 60 * 1000;
const TARGET_LABELS: [&str; 2] = ["job", "instance"];

/// The first and the last time to read, both inclusive.
type TimeRange = (i64, i64);

/// When targets were scraped successfully.
pub(super) struct Scrapes<'b> {
    /// By the values of [`TARGET_LABELS`]. Targets may share them and differ in other labels.
    targets: HashMap<[Arc<str>; 2], Vec<Target>>,
    _charges: Vec<Charge<'b>>,
}

struct Target {
    /// The labels that all its series have.
    labels: Labels,
    /// Where `up` is 1, ascending.
    times_ms: Vec<i64>,
}

impl<'a> Evaluator<'a> {
    /// The range to read for a call whose windows cover `range` and, if `count_first_value` applies, the successful scrapes in it.
    pub(super) fn with_scrapes(
        &self,
        call: &RangeCall,
        range: TimeRange,
        grid: &Grid,
        notes: &mut Notes,
    ) -> Result<(TimeRange, Option<Scrapes<'a>>), QueryError> {
        let applies = self.count_first_value && matches!(call.function, Function::Rate | Function::Irate | Function::Increase);
        match &call.source {
            RangeSource::Selector { selector, .. } if applies && selector.extension == Extension::None => {
                let range = (range.0.saturating_sub(ABSENT_MS), range.1);
                Ok((range, Some(self.scrapes(selector, range, grid, notes)?)))
            }
            _ => Ok((range, None)),
        }
    }

    fn scrapes(&self, counters: &Selector, range: TimeRange, grid: &Grid, notes: &mut Notes) -> Result<Scrapes<'a>, QueryError> {
        let of_target = counters.matchers.iter().filter(|matcher| TARGET_LABELS.contains(&&*matcher.name));
        let matchers = of_target.cloned().chain([Matcher::equal(METRIC_NAME, "up")]).collect();
        let up = Selector { matchers, detail: HistogramDetail::Whole, hints: SelectHints::default(), ..counters.clone() };
        let parts = self.scan(
            &up,
            range,
            grid,
            PartOptions { new: &|| (Vec::new(), self.budget.charge()), offer: None, labels: None },
            &Each::Series(&|(targets, charge): &mut (Vec<Target>, Charge), scratch, _| {
                let up = &scratch.buffer;
                charge.add(up.timestamps.len())?;
                charge.add_bytes(series_bytes(&up.labels))?;
                let successes = up.timestamps.iter().zip(&up.values).filter(|(_, value)| **value == 1.0);
                targets.push(Target { labels: up.labels.without(METRIC_NAME), times_ms: successes.map(|(time_ms, _)| *time_ms).collect() });
                Ok(())
            }),
            notes,
        )?;
        let (found, charges): (Vec<Vec<Target>>, Vec<_>) = parts.into_iter().unzip();
        let mut targets: HashMap<_, Vec<Target>> = HashMap::new();
        for target in found.into_iter().flatten() {
            targets.entry(key(&target.labels)).or_default().push(target);
        }
        Ok(Scrapes { targets, _charges: charges })
    }
}

impl Scrapes<'_> {
    /// Inserts a zero before each sample at which the series appears.
    pub(super) fn add_zeros(&self, series: &mut SeriesBuffer, budget: &Budget) -> Result<(), QueryError> {
        let targets = self.targets_of(&series.labels, budget)?;
        if targets.is_empty() {
            return Ok(());
        }
        for position in (0..series.timestamps.len()).rev() {
            let time_ms = series.timestamps[position];
            let sample_before = position.checked_sub(1).map(|before| series.timestamps[before]);
            let before_ms = sample_before.or(series.buckets.last_ms.last().copied());
            if before_ms.is_some_and(|before_ms| before_ms >= time_ms - ABSENT_MS) {
                continue;
            }
            budget.check_work(targets.len() + series.timestamps.len())?;
            if let Some(zero_ms) = targets.iter().filter_map(|target| target.scrape_before(time_ms)).max() {
                insert_zero(series, position, zero_ms);
            }
        }
        Ok(())
    }

    /// The targets whose labels the series has.
    fn targets_of(&self, series: &Labels, budget: &Budget) -> Result<Vec<&Target>, QueryError> {
        let mut own = Vec::new();
        for target in self.targets.get(&key(series)).into_iter().flatten() {
            budget.check_work(target.labels.len() * series.len())?;
            if target.labels.iter().all(|label| series.get(&label.name) == &*label.value) {
                own.push(target);
            }
        }
        Ok(own)
    }
}

impl Target {
    /// The successful scrape before the one that brought this sample; `None` when the sample is not from this target.
    fn scrape_before(&self, time_ms: i64) -> Option<i64> {
        let before_ms = self.times_ms[self.times_ms.binary_search(&time_ms).ok()?.checked_sub(1)?];
        (before_ms >= time_ms - ABSENT_MS).then_some(before_ms)
    }
}

fn key(labels: &Labels) -> [Arc<str>; 2] {
    TARGET_LABELS.map(|name| labels.get_shared(name).cloned().unwrap_or_default())
}

/// Inserts a zero sample. Before a histogram, that is an empty histogram with the same layout.
fn insert_zero(series: &mut SeriesBuffer, position: usize, time_ms: i64) {
    series.timestamps.insert(position, time_ms);
    series.values.insert(position, 0.0);
    if !series.start_timestamps.is_empty() {
        series.start_timestamps.insert(position, 0);
    }
    let at = series.histograms.partition_point(|(own, _)| (*own as usize) < position);
    let empty = series.histograms.get(at).filter(|(own, _)| *own as usize == position).map(|(_, first)| FloatHistogram {
        schema: first.schema,
        zero_threshold: first.zero_threshold,
        custom_values: Arc::clone(&first.custom_values),
        ..FloatHistogram::default()
    });
    series.histograms[at..].iter_mut().for_each(|(own, _)| *own += 1);
    if let Some(empty) = empty {
        series.histograms.insert(at, (position as u32, Arc::new(empty)));
    }
}
