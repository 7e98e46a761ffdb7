//! `count_values`: how many series of a group have each value.

use std::sync::Arc;

use model::labels::Labels;
use model::number::plain;
use model::quote::quote;
use model::sample::SampleValue;

use super::super::budget::Charge;
use super::super::column::{Column, SAMPLE_BYTES, is_absent, series_bytes};
use super::super::error::QueryError;
use super::super::plan::Text;
use super::grouping::{GroupIndex, GroupLabels};
use crate::ast::Grouping;

/// Writing a histogram as text takes about this many times as long as adding it.
const TEXT_WORK: usize = 100;

/// One series of counts for each group and value.
#[derive(Clone, Debug)]
pub struct ValueCounts {
    /// The label that holds the value.
    label: Arc<str>,
    index: GroupIndex,
    counts: Vec<Column>,
    steps: usize,
}

impl ValueCounts {
    pub fn new(grouping: &Grouping, label: &Text, steps: usize) -> Result<ValueCounts, QueryError> {
        if !label.is_label_name() {
            let printed = label.invalid_utf8.as_deref().map_or_else(|| quote(&label.value), str::to_owned);
            return Err(QueryError::execution(format!("invalid label name {printed}")));
        }
        let label = label.value.clone();
        let index = GroupIndex::new(GroupLabels::with_label(grouping, &label));
        Ok(ValueCounts { label, index, counts: Vec::new(), steps })
    }

    /// Adds one series. Memory for new counts is charged first.
    pub fn add(&mut self, column: &Column, charge: &mut Charge) -> Result<(), QueryError> {
        // Values often stay the same from step to step, and then so does the group.
        let mut last: Option<(u64, usize)> = None;
        let mut ticker = charge.ticker();
        let work = (series_bytes(&column.labels) + self.label.len()) / SAMPLE_BYTES + self.index.work(&column.labels);
        for step in 0..self.steps {
            let Some(value) = column.value(step) else { continue };
            let bits = value.float().map(f64::to_bits);
            let group = match last {
                Some((last_bits, group)) if Some(last_bits) == bits => group,
                _ => {
                    ticker.tick(work + column.histogram(step).map_or(0, |histogram| TEXT_WORK * histogram.size_in_samples()))?;
                    self.group_of(&with_value(&column.labels, &self.label, &value), charge)?
                }
            };
            last = bits.map(|bits| (bits, group));
            count(&mut self.counts[group].floats[step], 1.0);
        }
        Ok(())
    }

    /// Merges the counts of other series.
    pub fn absorb(&mut self, counts: Column, charge: &mut Charge) -> Result<(), QueryError> {
        let group = self.group_of(&counts.labels, charge)?;
        let present = counts.floats.into_iter().enumerate().filter(|(_, more)| !is_absent(*more));
        present.for_each(|(step, more)| count(&mut self.counts[group].floats[step], more));
        Ok(())
    }

    pub fn finish(self) -> Vec<Column> {
        self.counts
    }

    fn group_of(&mut self, labels: &Labels, charge: &mut Charge) -> Result<usize, QueryError> {
        let group = self.index.group_of(labels);
        if group == self.counts.len() {
            let labels = &self.index.groups()[group];
            charge.add(self.steps)?;
            charge.add_bytes(series_bytes(labels) + self.steps * size_of::<f64>())?;
            self.counts.push(Column::empty(labels.clone(), self.steps));
        }
        Ok(group)
    }
}

fn count(count: &mut f64, more: f64) {
    *count = if is_absent(*count) { more } else { *count + more };
}

fn with_value(labels: &Labels, label: &Arc<str>, value: &SampleValue) -> Labels {
    let text = match value {
        SampleValue::Float(float) => plain(*float),
        SampleValue::Histogram(histogram) => histogram.to_string(),
    };
    labels.with(label.clone(), text)
}
