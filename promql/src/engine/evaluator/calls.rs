//! Functions that need all series of their arguments in memory.

use std::sync::Arc;

use model::number::open_metrics;

use super::super::column::{Column, is_absent, series_bytes};
use super::super::error::QueryError;
use super::super::functions::absent::{absence, labels_of_matchers, mark_present};
use super::super::functions::elementwise::part_of_step_times;
use super::super::functions::histogram_calls::{HistogramFunction, Histograms, Naming};
use super::super::functions::label_calls::{LabelJoin, LabelReplacement};
use super::super::functions::sorting::{sort_by_label, sort_by_value};
use super::super::grid::Grid;
use super::super::notes::Notes;
use super::super::plan::{Argument, Call, Node, RangeCall, Text};
use super::super::same_labels;
use super::sink::{PartOptions, Pushdown, Sink, columns_into};
use super::{Charge, Evaluator, Vector};
use crate::annotations::AnnotationKind;
use crate::function_signatures::Function;
use crate::position::PositionRange;

impl<'a> Evaluator<'a> {
    pub(super) fn call(&self, call: &Call, grid: &Grid, notes: &mut Notes) -> Result<Vector<'a>, QueryError> {
        match (call.function, call.args.as_slice()) {
            (Function::Vector, [scalar]) => {
                let floats = self.scalar(&scalar.node, grid, notes)?;
                self.charged(vec![Column { floats, ..Column::default() }])
            }
            (Function::Absent, [vector]) => self.absent(call, &vector.node, grid, notes),
            (Function::LabelReplace, [vector, target, replacement, source, pattern]) => {
                let (target, replacement, source) = (text(target)?, text(replacement)?, text(source)?);
                let change = LabelReplacement::new(target, replacement, source, text(pattern)?, self.budget)?;
                self.change_labels(&vector.node, grid, notes, |column, charge| change.apply(column, charge, self.budget))
            }
            (Function::LabelJoin, [vector, target, separator, sources @ ..]) => {
                let sources = sources.iter().map(text).collect::<Result<Vec<_>, _>>()?;
                let change = LabelJoin::new(text(target)?, text(separator)?, &sources)?;
                self.change_labels(&vector.node, grid, notes, |column, charge| change.apply(column, charge))
            }
            (Function::Sort | Function::SortDesc | Function::SortByLabel | Function::SortByLabelDesc, [vector, labels @ ..]) => {
                self.sort(call, &vector.node, labels, grid, notes)
            }
            (Function::HistogramQuantile, [quantile, vector]) => {
                let _held = self.budget.hold_numbers(grid.steps, 1)?;
                let quantiles = self.quantiles(quantile, grid, notes)?;
                self.histogram_call(&HistogramFunction::Quantile(&quantiles), vector, grid, notes)
            }
            (Function::HistogramFraction, [lower, upper, vector]) => {
                let _held = self.budget.hold_numbers(grid.steps, 2)?;
                let lower = self.scalar(&lower.node, grid, notes)?;
                let upper = self.scalar(&upper.node, grid, notes)?;
                self.histogram_call(&HistogramFunction::Fraction { lower: &lower, upper: &upper }, vector, grid, notes)
            }
            (Function::HistogramQuantiles, [vector, label, quantiles @ ..]) => {
                self.histogram_quantiles(vector, &text(label)?.value, quantiles, grid, notes)
            }
            (Function::Info, [vector, ..]) => self.info(call, &vector.node, grid, notes),
            (Function::Timestamp, [vector]) => self.evaluation_times(&vector.node, grid, notes),
            (Function::StartTimestamp, [vector]) => {
                self.vector(&vector.node, grid, notes)?;
                self.charged(Vec::new())
            }
            (function, []) => self.charged(vec![part_of_step_times(function, grid)]),
            (function, _) => Err(QueryError::execution(format!("{function} cannot be called like this"))),
        }
    }

    fn change_labels(
        &self,
        node: &Node,
        grid: &Grid,
        notes: &mut Notes,
        change: impl Fn(&mut Column, &mut Charge) -> Result<(), QueryError>,
    ) -> Result<Vector<'a>, QueryError> {
        let mut vector = self.vector(node, grid, notes)?;
        let mut texts = self.budget.charge();
        for column in &mut vector.columns {
            self.budget.check()?;
            change(column, &mut texts)?;
        }
        let columns = same_labels::merge(vector.columns)?;
        drop((vector.charge, texts));
        self.charged(columns)
    }

    fn sort(&self, call: &Call, node: &Node, labels: &[Argument], grid: &Grid, notes: &mut Notes) -> Result<Vector<'a>, QueryError> {
        let mut columns = self.vector(node, grid, notes)?.columns;
        let by_value = matches!(call.function, Function::Sort | Function::SortDesc);
        if !grid.is_instant() {
            notes.push(AnnotationKind::SortInRangeQuery, call.position);
            if by_value {
                columns.iter_mut().for_each(|column| column.histograms.clear());
                columns.retain(Column::has_floats);
            }
        } else if by_value {
            sort_by_value(call.function, &mut columns, self.budget)?;
        } else {
            let labels: Vec<&Text> = labels.iter().map(text).collect::<Result<_, _>>()?;
            sort_by_label(call.function, &mut columns, &labels, self.budget)?;
        }
        self.charged(columns)
    }

    /// `timestamp` of anything but a selector: the time of the step.
    fn evaluation_times(&self, node: &Node, grid: &Grid, notes: &mut Notes) -> Result<Vector<'a>, QueryError> {
        let mut columns = self.vector(node, grid, notes)?.columns;
        let mut ticker = self.budget.ticker();
        for column in &mut columns {
            ticker.tick(grid.steps)?;
            for step in (0..grid.steps).filter(|step| column.is_present(*step)).collect::<Vec<_>>() {
                column.set(step, Some(model::sample::SampleValue::Float(grid.time_ms(step) as f64 / 1000.0)));
            }
            self.drop_name(column);
        }
        self.charged(if self.options.delayed_name_removal { columns } else { same_labels::merge(columns)? })
    }

    fn absent(&self, call: &Call, node: &Node, grid: &Grid, notes: &mut Notes) -> Result<Vector<'a>, QueryError> {
        let present = self.presence(node, grid, |sink| self.fold(node, grid, sink, notes))?;
        self.charged(vec![absence(labels_of_matchers(&call.matchers), &present)])
    }

    pub(super) fn absent_over_time(&self, call: &RangeCall, node: &Node, grid: &Grid, notes: &mut Notes) -> Result<Vector<'a>, QueryError> {
        // `node` is this call itself: series by series it gives 1 where a window has samples.
        let present = self.presence(node, grid, |sink| self.fold_series(node, grid, sink, notes))?;
        let mut column = absence(labels_of_matchers(&call.matchers), &present);
        column.drop_name = true;
        self.charged(vec![column])
    }

    /// Whether a vector has any series, at each step. `fold` hands the series of `node` to the sink.
    fn presence(
        &self,
        node: &Node,
        grid: &Grid,
        fold: impl FnOnce(&Sink<'_, Vec<bool>>) -> Result<Vec<Vec<bool>>, QueryError>,
    ) -> Result<Vec<bool>, QueryError> {
        let push = |present: &mut Vec<bool>, column: &mut Column, _: &mut Notes| {
            mark_present(column, present);
            Ok(())
        };
        let new = || vec![false; grid.steps];
        let absorb = columns_into(&push);
        let offer = self.offer_of_columns(node, grid).map(|subplan| Pushdown { subplan, op: None, absorb: &absorb });
        let sink = Sink { parts: PartOptions { new: &new, offer: offer.as_ref(), labels: None }, push: &push };
        let parts = fold(&sink)?;
        Ok((0..grid.steps).map(|step| parts.iter().any(|present| present[step])).collect())
    }

    fn naming(&self) -> Naming {
        if self.options.delayed_name_removal { Naming::Known } else { Naming::Unknown }
    }

    fn quantiles(&self, quantile: &Argument, grid: &Grid, notes: &mut Notes) -> Result<Vec<f64>, QueryError> {
        let quantiles = self.scalar(&quantile.node, grid, notes)?;
        annotate_invalid(&quantiles, quantile.position, notes);
        Ok(quantiles)
    }

    fn histogram_call(
        &self,
        question: &HistogramFunction,
        vector: &Argument,
        grid: &Grid,
        notes: &mut Notes,
    ) -> Result<Vector<'a>, QueryError> {
        let given = self.vector(&vector.node, grid, notes)?;
        let histograms = Histograms::gather(&given.columns, vector.position, self.naming(), self.budget, notes)?;
        let answers = histograms.answer(question, grid, self.budget, notes)?;
        self.nameless(answers)
    }

    fn histogram_quantiles(
        &self,
        vector: &Argument,
        label: &Arc<str>,
        quantiles: &[Argument],
        grid: &Grid,
        notes: &mut Notes,
    ) -> Result<Vector<'a>, QueryError> {
        let given = self.vector(&vector.node, grid, notes)?;
        let histograms = Histograms::gather(&given.columns, vector.position, self.naming(), self.budget, notes)?;
        // The result of `gather` stays in memory while the quantiles are evaluated.
        let mut gathered = self.budget.charge();
        gathered.add_bytes(given.columns.iter().map(|column| series_bytes(&column.labels)).sum())?;
        let (mut answers, mut charge) = (Vec::new(), self.budget.charge());
        for quantile in quantiles {
            let quantiles = self.quantiles(quantile, grid, notes)?;
            for answer in histograms.answer(&HistogramFunction::Quantile(&quantiles), grid, self.budget, notes)? {
                answers.append(&mut label_by_quantile(answer, label, &quantiles, &mut charge)?);
            }
        }
        drop(charge);
        self.nameless(answers)
    }

    fn nameless(&self, mut columns: Vec<Column>) -> Result<Vector<'a>, QueryError> {
        for column in &mut columns {
            // That copies its labels.
            self.drop_name(column);
            self.budget.check_work(column.labels.len())?;
        }
        self.charged(same_labels::merge(columns)?)
    }
}

/// Splits a series by the quantile that holds at each step, which becomes a label.
fn label_by_quantile(answer: Column, label: &Arc<str>, quantiles: &[f64], charge: &mut Charge) -> Result<Vec<Column>, QueryError> {
    let mut parts: Vec<(u64, Column)> = Vec::new();
    for (step, value) in answer.floats.iter().enumerate().filter(|(_, value)| !is_absent(**value)) {
        let quantile = quantiles[step];
        let next = parts.len();
        let at = parts.iter().position(|(bits, _)| *bits == quantile.to_bits()).unwrap_or(next);
        if at == next {
            let labels = answer.labels.with(label.clone(), open_metrics(quantile));
            charge.add_bytes(series_bytes(&labels) + size_of_val(quantiles))?;
            parts.push((quantile.to_bits(), Column::empty(labels, quantiles.len())));
        }
        parts[at].1.floats[step] = *value;
    }
    Ok(parts.into_iter().map(|(_, column)| column).collect())
}

fn annotate_invalid(quantiles: &[f64], position: PositionRange, notes: &mut Notes) {
    /// More than a range query has steps. A subquery can have millions.
    const NOTED_MAX: usize = 12_000;
    let mut last = None;
    for quantile in quantiles.iter().filter(|quantile| !(0.0..=1.0).contains(*quantile)).take(NOTED_MAX) {
        if last.replace(quantile.to_bits()) != Some(quantile.to_bits()) {
            notes.push(AnnotationKind::InvalidQuantile { quantile: *quantile }, position);
        }
    }
}

/// The value of a string argument.
fn text(argument: &Argument) -> Result<&Text, QueryError> {
    match &argument.node {
        Node::String(text) => Ok(text),
        _ => Err(QueryError::execution("expected a string")),
    }
}
