//! `info`: finding the info series and reading their labels.

use model::matcher::Matcher;

use super::super::error::{QueryError, shortened};
use super::super::functions::info::InfoQuery;
use super::super::grid::Grid;
use super::super::instant::for_each_holding;
use super::super::notes::Notes;
use super::super::plan::{Call, HistogramDetail, Node, Selector};
use super::super::same_labels;
use super::reading::Each;
use super::sink::PartOptions;
use super::{Charge, Column, Evaluator, Vector};
use crate::ast::Extension;
use crate::position::PositionRange;
use crate::source::SelectHints;

impl<'a> Evaluator<'a> {
    pub(super) fn info(&self, call: &Call, node: &Node, grid: &Grid, notes: &mut Notes) -> Result<Vector<'a>, QueryError> {
        let base = self.vector(node, grid, notes)?;
        let query = InfoQuery::new(&call.matchers)?;
        let infos = match query.selection(&base.columns, self.budget)? {
            Some(matchers) => self.info_series(call, matchers, grid, notes)?,
            None => self.charged(Vec::new())?,
        };
        self.charged(same_labels::merge(query.combine(&base.columns, &infos.columns, grid, self.budget)?)?)
    }

    /// Info series; their values are the timestamps of the selected samples.
    fn info_series(&self, call: &Call, matchers: Vec<Matcher>, grid: &Grid, notes: &mut Notes) -> Result<Vector<'a>, QueryError> {
        let (at_ms, offset_ms) = call.info_time;
        let hints = SelectHints { step_ms: grid.step_ms, ..SelectHints::default() };
        let position = PositionRange::default();
        let (extension, detail) = (Extension::None, HistogramDetail::Whole);
        let selector = Selector { matchers, at_ms, offset_ms, extension, detail, hints, position };
        let parts = self.scan(
            &selector,
            self.instant_range(&selector, grid),
            grid,
            PartOptions { new: &|| (Vec::new(), self.budget.charge()), offer: None, labels: None },
            &Each::Series(&|(columns, charge): &mut (Vec<Column>, Charge), scratch, notes| {
                let buffer = &scratch.buffer;
                let mut column = Column::empty(buffer.labels.clone(), grid.steps);
                let mut has_histograms = false;
                for_each_holding(&selector, buffer, grid, self.lookback_ms, |step, position, histogram| {
                    has_histograms |= histogram.is_some();
                    column.floats[step] = buffer.timestamps[position] as f64;
                    notes.count(step, 1);
                });
                if has_histograms {
                    let text = format!("this should be an info metric, with float samples: {}", shortened(&buffer.labels));
                    return Err(QueryError::execution(text));
                }
                if !column.is_empty() {
                    charge.add_bytes(column.bytes())?;
                    columns.push(column);
                }
                Ok(())
            }),
            notes,
        )?;
        self.charged(parts.into_iter().flat_map(|(columns, _)| columns).collect())
    }
}
