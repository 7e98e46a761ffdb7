//! The sink that receives an expression's series, and the pushdown that the parts of the source may evaluate instead.

use std::sync::Arc;

use super::super::column::Column;
use super::super::error::QueryError;
use super::super::frame::Frame;
use super::super::grid::Grid;
use super::super::notes::Notes;
use super::super::plan::Node;
use super::super::wire::Malformed;
use super::Evaluator;
use crate::operator::AggregateOp;
use crate::subplan::Subplan;

/// What is done with every series. The column may be taken.
pub type Push<'s, S> = &'s (dyn Fn(&mut S, &mut Column, &mut Notes) -> Result<(), QueryError> + Sync);

/// Consumes the frames that a part sends instead of its series.
pub type Absorb<'s, S> = &'s (dyn Fn(&mut S, Frame, &mut Notes) -> Result<(), QueryError> + Sync);

/// How the parts of a selection are read.
pub struct PartOptions<'s, S> {
    /// Makes the state that each part begins with.
    pub new: &'s (dyn Fn() -> S + Sync),
    pub offer: Option<&'s Pushdown<'s, S>>,
    /// The labels that the query needs; `None` for all.
    pub labels: Option<&'s Arc<[Arc<str>]>>,
}

impl<S> Clone for PartOptions<'_, S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S> Copy for PartOptions<'_, S> {}

/// How series get into the states of the parts.
pub struct Sink<'s, S> {
    pub parts: PartOptions<'s, S>,
    pub push: Push<'s, S>,
}

/// A pushdown: what a part of the source may evaluate itself, and how its result is merged into the state. The result must be bit-identical
/// whether or not a part accepts the offer.
pub struct Pushdown<'s, S> {
    pub subplan: Subplan,
    /// The aggregation whose groups come back; None for series.
    pub op: Option<AggregateOp>,
    pub absorb: Absorb<'s, S>,
}

impl<'s, S> Sink<'s, S> {
    /// The sink of an expression whose series pass through `push` before they get here.
    pub fn before<'t>(&self, push: Push<'t, S>) -> Sink<'t, S>
    where
        's: 't,
    {
        Sink { parts: self.parts, push }
    }
}

/// Pushes the series of a part as if they had been evaluated here.
pub fn columns_into<S>(push: Push<'_, S>) -> impl Fn(&mut S, Frame, &mut Notes) -> Result<(), QueryError> + Sync {
    move |state, frame, notes| {
        let Frame::Columns(columns) = frame else { return Err(Malformed("series were expected").into()) };
        columns.into_iter().try_for_each(|mut column| push(state, &mut column, notes))
    }
}

/// Raw samples are smaller than the values at all steps when steps are closer than this.
const STEP_MS_MIN: i64 = 60_000;

impl Evaluator<'_> {
    /// What to offer the parts for the series of `node`. Bare selections over many close steps are better read as samples.
    pub(super) fn offer_of_columns(&self, node: &Node, grid: &Grid) -> Option<Subplan> {
        let is_bare = matches!(node, Node::Selector(_) | Node::SampleTime { .. });
        if is_bare && !grid.is_instant() && grid.step_ms < STEP_MS_MIN { None } else { self.subplan(node, grid) }
    }

    /// The subplan for `node` over `grid`, if the node has exactly one selector.
    pub(super) fn subplan(&self, node: &Node, grid: &Grid) -> Option<Subplan> {
        let query = self.text?;
        // With a second selector in it, a part would have to see the series of all others.
        if node.selections() != 1 {
            return None;
        }
        Some(Subplan {
            query: query.clone(),
            run_start_ms: self.times.start_ms,
            run_end_ms: self.times.end_ms,
            run_step_ms: self.times.step_ms,
            subquery_step_ms: self.times.subquery_step_ms,
            node: self.plan.number_of(node)?,
            grid_start_ms: grid.start_ms,
            grid_step_ms: grid.step_ms,
            grid_steps: u32::try_from(grid.steps).ok()?,
            lookback_ms: self.lookback_ms,
            delayed_name_removal: self.options.delayed_name_removal,
            type_and_unit_labels: self.options.type_and_unit_labels,
            start_timestamps: self.options.start_timestamps,
            samples_max: self.budget.samples_max() as u64,
        })
    }
}
