//! Series-wise nodes, which map each series to one series: selectors, range functions, and functions and operators on single values.

use std::sync::Arc;

use model::labels::{METRIC_NAME, TYPE_LABEL};
use model::matcher::MatchOp;
use model::sample::SampleValue;

use super::super::budget::Ticker;
use super::super::column::Column;
use super::super::error::QueryError;
use super::super::functions::downsampled::add_ends;
use super::super::functions::elementwise;
use super::super::functions::range_call::{RangeFunction, keeps_metric_name, start_times_of};
use super::super::functions::window::{StartTimes, Subject};
use super::super::grid::Grid;
use super::super::instant::{for_each_holding, for_each_holding_bucket, smoothed_values, values_at_steps};
use super::super::notes::Notes;
use super::super::plan::{Call, Node, RangeCall, RangeSource, SampleTime, Selector};
use super::super::{binary, column};
use super::Evaluator;
use super::reading::Each;
use super::sink::{PartOptions, Sink};
use crate::annotations::{AnnotationKind, excerpt};
use crate::ast::Extension;
use crate::function_signatures::Function;

impl Evaluator<'_> {
    pub(super) fn is_series_wise(&self, call: &Call) -> bool {
        elementwise::is_elementwise(call.function) && !call.args.is_empty()
    }

    /// Whether a node's series can be streamed: it is series-wise and cannot produce duplicate label sets, so nothing needs checking at the
    /// end.
    pub(super) fn streams(&self, node: &Node) -> bool {
        let child = match node {
            Node::Selector(_) => return true,
            Node::RangeCall(call) => {
                let distinct = self.options.delayed_name_removal || self.has_one_name(&call.source);
                return call.function != Function::AbsentOverTime && distinct;
            }
            Node::SampleTime { selector, .. } => return self.options.delayed_name_removal || self.selects_one_name(selector),
            Node::Negate(inner) => inner,
            Node::VectorScalar(operation) => &operation.vector,
            Node::Call(call) if self.is_series_wise(call) => &call.args[0].node,
            _ => return false,
        };
        match child {
            Node::Selector(selector) => self.options.delayed_name_removal || self.selects_one_name(selector),
            child => (self.options.delayed_name_removal || !matches!(child, Node::StepInvariant(_))) && self.streams(child),
        }
    }

    fn has_one_name(&self, source: &RangeSource) -> bool {
        match source {
            RangeSource::Selector { selector, .. } => self.selects_one_name(selector),
            RangeSource::Subquery(_) => false,
        }
    }

    /// Whether all selected series have the same metadata, so that they stay distinct without it.
    fn selects_one_name(&self, selector: &Selector) -> bool {
        let names = selector.matchers.iter().filter(|matcher| &*matcher.name == METRIC_NAME);
        let exact = |matcher: &model::matcher::Matcher| matcher.op == MatchOp::Equal && !matcher.value.is_empty();
        !self.options.type_and_unit_labels && names.into_iter().any(exact)
    }

    /// Hands every series of a node that works series by series to the sink.
    pub(super) fn fold_series<S: Send>(
        &self,
        node: &Node,
        grid: &Grid,
        sink: &Sink<'_, S>,
        notes: &mut Notes,
    ) -> Result<Vec<S>, QueryError> {
        match node {
            Node::Selector(selector) => self.fold_selector(selector, grid, sink, notes),
            Node::RangeCall(call) => self.fold_range_call(call, grid, sink, notes),
            Node::SampleTime { selector, time } => self.fold_sample_times(selector, *time, grid, sink, notes),
            Node::Negate(inner) => {
                let negate = |state: &mut S, column: &mut Column, notes: &mut Notes| {
                    self.budget.check_column(column)?;
                    negate(column, self.budget.ticker())?;
                    self.drop_name(column);
                    (sink.push)(state, column, notes)
                };
                self.fold(inner, grid, &sink.before(&negate), notes)
            }
            Node::VectorScalar(operation) => {
                let scalars = self.scalar(&operation.scalar, grid, notes)?;
                let _held = self.budget.hold_numbers(grid.steps, 1)?;
                let changes_name = operation.return_bool || binary::element::changes_meaning(operation.op);
                let apply = |state: &mut S, column: &mut Column, notes: &mut Notes| {
                    self.budget.check_column(column)?;
                    binary::scalars::apply(operation, column, &scalars, self.budget.ticker(), notes)?;
                    if column.is_empty() {
                        return Ok(());
                    }
                    if changes_name {
                        self.drop_name(column);
                    }
                    (sink.push)(state, column, notes)
                };
                self.fold(&operation.vector, grid, &sink.before(&apply), notes)
            }
            Node::Call(call) => {
                let _held = self.budget.hold_numbers(grid.steps, call.args.len() - 1)?;
                let scalars = call.args[1..].iter().map(|arg| self.scalar(&arg.node, grid, notes)).collect::<Result<Vec<_>, _>>()?;
                let apply = |state: &mut S, column: &mut Column, notes: &mut Notes| {
                    self.budget.check_column(column)?;
                    elementwise::apply(call.function, column, &scalars, self.budget.ticker())?;
                    if column.is_empty() {
                        return Ok(());
                    }
                    self.drop_name(column);
                    (sink.push)(state, column, notes)
                };
                self.fold(&call.args[0].node, grid, &sink.before(&apply), notes)
            }
            _ => Err(QueryError::execution("expected an expression that works series by series")),
        }
    }

    fn fold_selector<S: Send>(
        &self,
        selector: &Selector,
        grid: &Grid,
        sink: &Sink<'_, S>,
        notes: &mut Notes,
    ) -> Result<Vec<S>, QueryError> {
        let smoothed = selector.extension == Extension::Smoothed;
        let range = self.instant_range(selector, grid);
        self.scan(
            selector,
            range,
            grid,
            sink.parts,
            &Each::Column {
                take: sink.push,
                make: &|scratch, notes| {
                    let column = &mut scratch.column;
                    column.reset(grid.steps);
                    column.labels = scratch.buffer.labels.clone();
                    if smoothed {
                        let subject = Subject { labels: &scratch.buffer.labels.clone(), position: selector.position, budget: self.budget };
                        scratch.split.fill(&mut scratch.buffer, StartTimes::Ignore);
                        if !scratch.split.buckets.is_empty() && scratch.split.histograms.times.is_empty() {
                            scratch.split = add_ends(&scratch.split);
                        }
                        smoothed_values(selector, &scratch.split, (grid, self.lookback_ms), column, subject, self.budget.ticker(), notes)?;
                        // See `Subject::may_add_to`.
                        self.budget.check()?;
                    } else {
                        values_at_steps(selector, &scratch.buffer, grid, self.lookback_ms, column, notes);
                    }
                    Ok(())
                },
            },
            notes,
        )
    }

    /// The first and the last time of samples that an instant selector may need.
    pub(super) fn instant_range(&self, selector: &Selector, grid: &Grid) -> (i64, i64) {
        let ahead_ms = if selector.extension == Extension::Smoothed { self.lookback_ms } else { 0 };
        let first_ms = selector.reference_ms(grid.start_ms) - self.lookback_ms + 1;
        (first_ms, selector.reference_ms(grid.end_ms()) + ahead_ms)
    }

    fn fold_sample_times<S: Send>(
        &self,
        selector: &Selector,
        time: SampleTime,
        grid: &Grid,
        sink: &Sink<'_, S>,
        notes: &mut Notes,
    ) -> Result<Vec<S>, QueryError> {
        if time == SampleTime::CounterStart && !self.options.start_timestamps {
            return Ok(vec![(sink.parts.new)()]);
        }
        let range = self.instant_range(selector, grid);
        self.scan(
            selector,
            range,
            grid,
            sink.parts,
            &Each::Column {
                take: sink.push,
                make: &|scratch, notes| {
                    let (column, buffer) = (&mut scratch.column, &scratch.buffer);
                    column.reset(grid.steps);
                    column.labels = buffer.labels.clone();
                    for_each_holding(selector, buffer, grid, self.lookback_ms, |step, position, _| {
                        let time_ms = match time {
                            SampleTime::Written => buffer.timestamps[position],
                            SampleTime::CounterStart => buffer.start_timestamps.get(position).copied().unwrap_or(0),
                        };
                        column.floats[step] = time_ms as f64 / 1000.0;
                        notes.count(step, 1);
                    });
                    if time == SampleTime::Written {
                        for_each_holding_bucket(selector, buffer, grid, self.lookback_ms, |step, time_ms, _| {
                            column.floats[step] = time_ms as f64 / 1000.0;
                            notes.count(step, 1);
                        });
                    }
                    self.drop_name(column);
                    Ok(())
                },
            },
            notes,
        )
    }

    fn fold_range_call<S: Send>(&self, call: &RangeCall, grid: &Grid, sink: &Sink<'_, S>, notes: &mut Notes) -> Result<Vec<S>, QueryError> {
        let _held = self.budget.hold_numbers(grid.steps, call.scalars.len())?;
        let scalars = call.scalars.iter().map(|scalar| self.scalar(scalar, grid, notes)).collect::<Result<Vec<_>, _>>()?;
        let function = RangeFunction::new(call, *grid, self.lookback_ms, &scalars, self.budget);
        let start_times = if self.options.start_timestamps { start_times_of(call.function) } else { StartTimes::Ignore };
        let drop_name = !keeps_metric_name(call.function);
        let name = |column: &mut Column, input_drops_name: bool, notes: &mut Notes| {
            if column.is_empty() {
                return;
            }
            self.annotate_non_counter(call, column, notes);
            if drop_name || input_drops_name {
                self.drop_name(column);
            }
        };
        let (range, scrapes) = self.with_scrapes(call, self.window_range(call, grid), grid, notes)?;
        match &call.source {
            RangeSource::Selector { selector, .. } => self.scan(
                selector,
                range,
                grid,
                // A series' target is found by all its labels, whichever the query keeps.
                PartOptions { labels: sink.parts.labels.filter(|_| scrapes.is_none()), ..sink.parts },
                &Each::Column {
                    take: sink.push,
                    make: &|scratch, notes| {
                        let column = &mut scratch.column;
                        column.reset(grid.steps);
                        column.labels = scratch.buffer.labels.clone();
                        if let Some(scrapes) = &scrapes {
                            scrapes.add_zeros(&mut scratch.buffer, self.budget)?;
                        }
                        scratch.split.fill(&mut scratch.buffer, start_times);
                        let subject = Subject { labels: &scratch.buffer.labels, position: call.position, budget: self.budget };
                        function.evaluate(&scratch.split, &mut scratch.windows, column, subject, notes)?;
                        name(column, false, notes);
                        Ok(())
                    },
                },
                notes,
            ),
            RangeSource::Subquery(subquery) => {
                let (mut state, mut windows) = ((sink.parts.new)(), Default::default());
                self.for_each_subquery_series(subquery, grid, notes, |buffer, split, input_drops_name, notes| {
                    let mut column = Column::empty(buffer.labels.clone(), grid.steps);
                    split.fill(buffer, start_times);
                    let subject = Subject { labels: &buffer.labels, position: call.position, budget: self.budget };
                    function.evaluate(split, &mut windows, &mut column, subject, notes)?;
                    name(&mut column, input_drops_name, notes);
                    if column.is_empty() { Ok(()) } else { (sink.push)(&mut state, &mut column, notes) }
                })?;
                Ok(vec![state])
            }
        }
    }

    /// The first and the last time of samples that any window may need.
    fn window_range(&self, call: &RangeCall, grid: &Grid) -> (i64, i64) {
        let (before_ms, ahead_ms) = match call.source.extension() {
            Extension::None => (0, 0),
            Extension::Anchored => (self.lookback_ms, 0),
            Extension::Smoothed => (self.lookback_ms, self.lookback_ms),
        };
        let first_ms = call.source.end_ms(grid.start_ms) - call.source.range_ms() - before_ms + 1;
        (first_ms, call.source.end_ms(grid.end_ms()) + ahead_ms)
    }

    /// Adds an annotation when a counter function is applied to a metric that does not look like a counter.
    fn annotate_non_counter(&self, call: &RangeCall, column: &Column, notes: &mut Notes) {
        if !matches!(call.function, Function::Rate | Function::Increase) {
            return;
        }
        let Some(name) = column.labels.get_shared(METRIC_NAME) else { return };
        if !column.has_floats() {
            return;
        }
        if self.options.type_and_unit_labels {
            let type_label = column.labels.get(TYPE_LABEL);
            if !matches!(type_label, "counter" | "histogram") {
                let (metric, type_label) = (excerpt(name), excerpt(type_label));
                notes.push(AnnotationKind::PossibleNonCounterLabel { metric, type_label }, call.position);
            }
            return;
        }
        let known = notes.last_non_counter.as_ref().is_some_and(|(last, position)| last == name && *position == call.position);
        if !known && !["_total", "_sum", "_count", "_bucket"].iter().any(|suffix| name.ends_with(suffix)) {
            notes.push(AnnotationKind::PossibleNonCounter { metric: excerpt(name) }, call.position);
            notes.last_non_counter = Some((Arc::clone(name), call.position));
        }
    }
}

/// Changes the sign of all values.
fn negate(column: &mut Column, mut ticker: Ticker) -> Result<(), QueryError> {
    for value in column.floats.iter_mut().filter(|value| !column::is_absent(**value)) {
        *value = -*value;
    }
    for step in 0..column.histograms.len() {
        if let Some(histogram) = column.histograms[step].take() {
            ticker.tick(histogram.size_in_samples())?;
            let mut histogram = Arc::unwrap_or_clone(histogram);
            histogram.mul(-1.0);
            column.set(step, Some(SampleValue::Histogram(Arc::new(histogram))));
        }
    }
    Ok(())
}
