//! Aggregations that reduce a group to one series: `sum`, `avg`, `count`, `min`, `max`, `group`, `stddev`, `stdvar`, `quantile`.

use model::labels::Labels;

use super::super::budget::{Charge, Ticker};
use super::super::column::{Column, SAMPLE_BYTES, series_bytes};
use super::super::error::QueryError;
use super::super::notes::Notes;
pub use super::accumulator::{Accumulator, AggregationSite};
use super::grouping::{GroupIndex, GroupLabels};
use crate::ast::Grouping;

/// All groups of an aggregation, or of the part of it that one thread sees.
#[derive(Debug)]
pub struct Groups {
    site: AggregationSite,
    index: GroupIndex,
    accumulators: Vec<Accumulator>,
    steps: usize,
}

impl Groups {
    pub fn new(site: AggregationSite, grouping: &Grouping, steps: usize) -> Groups {
        Groups { site, index: GroupIndex::new(GroupLabels::new(grouping)), accumulators: Vec::new(), steps }
    }

    /// Adds one series, and returns by how many bytes the state grew.
    pub fn add(&mut self, column: &Column, ticker: &mut Ticker, notes: &mut Notes) -> Result<usize, QueryError> {
        let (site, mut added) = (self.site, Ok(()));
        let bytes = self.change(&column.labels, |accumulator| added = accumulator.add(column, site, ticker, notes));
        added.map(|()| bytes)
    }

    /// Changes the group of these labels, and returns by how many bytes the state grew.
    fn change(&mut self, labels: &Labels, change: impl FnOnce(&mut Accumulator)) -> usize {
        let known = self.accumulators.len();
        let group = self.group_of(labels);
        let before = if group == known { 0 } else { self.accumulators[group].bytes() };
        let labels = if group == known { series_bytes(&self.index.groups()[group]) } else { 0 };
        change(&mut self.accumulators[group]);
        labels + self.accumulators[group].bytes().saturating_sub(before)
    }

    fn group_of(&mut self, labels: &Labels) -> usize {
        let group = self.index.group_of(labels);
        if group == self.accumulators.len() {
            self.accumulators.push(Accumulator::new(self.site.op, self.steps));
        }
        group
    }

    /// How many groups there are.
    pub fn len(&self) -> usize {
        self.index.len()
    }

    /// All groups with their state, in order.
    pub fn states(&self) -> impl Iterator<Item = (&Labels, &Accumulator)> {
        self.index.groups().iter().zip(&self.accumulators)
    }

    /// Merges the partial state of a group from another node, and returns by how many bytes the state grew.
    pub fn absorb(&mut self, labels: &Labels, state: Accumulator, notes: &mut Notes) -> usize {
        let site = self.site;
        self.change(labels, |accumulator| accumulator.merge(state, site, notes))
    }

    /// Merges the groups of another thread, and charges the growth.
    pub fn merge(&mut self, other: Groups, charge: &mut Charge, notes: &mut Notes) -> Result<(), QueryError> {
        let mut ticker = charge.ticker();
        for (labels, accumulator) in other.index.groups().iter().zip(other.accumulators) {
            ticker.tick(accumulator.bytes() / SAMPLE_BYTES + accumulator.values())?;
            charge.add_bytes(self.absorb(labels, accumulator, notes))?;
        }
        Ok(())
    }

    /// The aggregates. `parameter` has one value per step, or is empty.
    pub fn finish(self, parameter: &[f64], ticker: &mut Ticker, notes: &mut Notes) -> Result<Vec<Column>, QueryError> {
        let mut columns = Vec::with_capacity(self.accumulators.len());
        for (labels, accumulator) in self.index.groups().iter().zip(self.accumulators) {
            let column = accumulator.finish(labels.clone(), self.site, parameter, ticker, notes)?;
            if !column.is_empty() {
                columns.push(column);
            }
        }
        Ok(columns)
    }
}
