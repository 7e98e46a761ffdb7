//! Splits range queries that would use too much memory.
//!
//! A binary operation on vectors holds the series of both sides at all steps. If the steps are independent (see [`step_wise`]), half of the
//! steps need about half of the memory. So the halves are evaluated in turn, and halved again if needed; the result is the same.

use promql::ast::Expr;
use promql::engine::{Engine, QueryError, QueryOptions, QueryOutput};
use promql::source::Source;
use promql::value::{Series, Value};

use crate::query::step_wise;

/// Approximate memory of a series and of a point in a result.
const SERIES_BYTES: usize = 256;
const POINT_BYTES: usize = 16;

/// Evaluates all steps from `start_ms` to `end_ms`. `TooMuchMemory` means that a single step, or the result itself, exceeds the engine's
/// limit.
pub fn evaluate_range(
    engine: &Engine,
    source: &dyn Source,
    expression: &Expr,
    (start_ms, end_ms, step_ms): (i64, i64, i64),
    options: &QueryOptions,
) -> Result<QueryOutput, QueryError> {
    let mut output: Option<QueryOutput> = None;
    // A stack of the remaining ranges, with the earliest on top.
    let mut ranges = vec![(start_ms, end_ms)];
    let mut phase = "";
    while let Some((start_ms, end_ms)) = ranges.pop() {
        let part = engine.range(source, expression, start_ms, end_ms, step_ms, options);
        let more_steps = (end_ms - start_ms) / step_ms.max(1);
        if let Err(QueryError::TooMuchMemory(found)) = part
            && more_steps > 0
            && step_wise::reach_ms(expression, 0).is_some()
        {
            phase = found;
            let middle_ms = start_ms + (more_steps - 1) / 2 * step_ms;
            ranges.extend([(middle_ms + step_ms, end_ms), (start_ms, middle_ms)]);
            continue;
        }
        let part = part?;
        let Some(before) = &mut output else {
            output = Some(part);
            continue;
        };
        if let (Value::Matrix(series), Value::Matrix(later)) = (&mut before.value, part.value) {
            *series = joined(std::mem::take(series), later);
            if series.iter().map(bytes_of).sum::<usize>() > engine.options().memory_bytes_max {
                return Err(QueryError::TooMuchMemory(phase));
            }
        }
        before.annotations.merge(part.annotations);
        before.stats.add_later_steps(part.stats);
    }
    output.ok_or_else(|| QueryError::Execution("nothing was evaluated".to_owned()))
}

/// Approximate memory of one series of a result.
pub fn bytes_of(series: &Series) -> usize {
    let labels: usize = series.labels.iter().map(|label| label.name.len() + label.value.len()).sum();
    let histograms: usize = series.histograms.iter().map(|(_, histogram)| histogram.size_in_samples() * POINT_BYTES).sum();
    SERIES_BYTES + labels + series.floats.len() * POINT_BYTES + histograms
}

/// Appends the steps of `after` to those of `before`. Both are sorted by labels, and so is the result.
pub fn joined(before: Vec<Series>, after: Vec<Series>) -> Vec<Series> {
    let mut all = Vec::with_capacity(before.len().max(after.len()));
    let mut after = after.into_iter().peekable();
    for mut series in before {
        while let Some(other) = after.next_if(|other| other.labels < series.labels) {
            all.push(other);
        }
        if let Some(other) = after.next_if(|other| other.labels == series.labels) {
            series.floats.extend(other.floats);
            series.histograms.extend(other.histograms);
        }
        all.push(series);
    }
    all.extend(after);
    all
}
