//! Splits a range query by time and concatenates the results. This is done for the results cache, and for queries that would use too much
//! memory: a binary operation holds the series of both sides at all steps, so half of the steps need about half of the memory.
//!
//! A query is *splittable* if each step depends only on its own timestamp and on earlier samples. In case of doubt it is not, and is
//! evaluated as a whole. That includes every query whose series could lose the labels that distinguish them: like Prometheus, the engine
//! checks for such duplicates across all steps of a range.

use model::heap::ReadMemory;
use model::labels::{Labels, METRIC_NAME};
use model::matcher::MatchOp;
use model::sample::SampleValue;
use promql::ast::{Expr, Extension, TimeSpan, VectorSelector};
use promql::engine::{Engine, EngineOptions, QueryError, QueryOptions, QueryOutput};
use promql::function_signatures::Function;
use promql::operator::{AggregateOp, BinaryOp};
use promql::source::{Source, SourceError};
use promql::value::{Sample, Series, Value};

/// Approximate memory of a series and of a point in a result.
const SERIES_BYTES: usize = 256;
const POINT_BYTES: usize = 16;

/// Evaluates all steps from `start_ms` to `end_ms`, in halves and halves of those if memory requires it. `TooMuchMemory` means that a
/// single step, or the result itself, exceeds the engine's limit. The engine counts only one part against the node's memory, so after
/// each, `may_hold` gets the bytes of the result so far.
pub fn evaluate_range(
    engine: &Engine,
    source: &dyn Source,
    expression: &Expr,
    (start_ms, end_ms, step_ms): (i64, i64, i64),
    options: &QueryOptions,
    may_hold: impl Fn(usize) -> bool,
) -> Result<QueryOutput, QueryError> {
    let mut output: Option<QueryOutput> = None;
    // A stack of the remaining ranges, with the earliest on top.
    let mut ranges = vec![(start_ms, end_ms)];
    let (mut phase, mut result_bytes) = ("", 0);
    let bytes_max = engine.options().memory_bytes_max;
    while let Some((start_ms, end_ms)) = ranges.pop() {
        if !may_hold(result_bytes) {
            return Err(SourceError::Unavailable(ReadMemory::REFUSAL.to_owned()).into());
        }
        // The result so far counts too. A quarter is always left, so that the last parts are not tiny.
        let memory_bytes_max = (bytes_max - result_bytes).max(bytes_max / 4);
        let part = Engine::new(EngineOptions { memory_bytes_max, ..engine.options().clone() })
            .range(source, expression, start_ms, end_ms, step_ms, options);
        let more_steps = (end_ms - start_ms) / step_ms.max(1);
        if let Err(QueryError::TooMuchMemory(found)) = part
            && more_steps > 0
            && reach_ms(expression, 0).is_some()
        {
            phase = found;
            let middle_ms = start_ms + (more_steps - 1) / 2 * step_ms;
            ranges.extend([(middle_ms + step_ms, end_ms), (start_ms, middle_ms)]);
            continue;
        }
        let part = part?;
        let Some(before) = &mut output else {
            if !ranges.is_empty() {
                result_bytes = value_bytes(&part.value).min(bytes_max);
            }
            output = Some(part);
            continue;
        };
        if let (Value::Matrix(series), Value::Matrix(later)) = (&mut before.value, part.value) {
            *series = concat(std::mem::take(series), later);
        }
        result_bytes = value_bytes(&before.value);
        if result_bytes > bytes_max {
            return Err(QueryError::TooMuchMemory(phase));
        }
        before.annotations.merge(part.annotations);
        before.stats.add_later_steps(part.stats);
    }
    output.ok_or_else(|| QueryError::Execution("nothing was evaluated".to_owned()))
}

/// Approximate memory of a result.
pub fn value_bytes(value: &Value) -> usize {
    let sample_bytes = |sample: &Sample| match &sample.value {
        SampleValue::Float(_) => label_bytes(&sample.labels),
        SampleValue::Histogram(histogram) => label_bytes(&sample.labels) + histogram.memory_bytes(),
    };
    match value {
        Value::Scalar { .. } | Value::String { .. } => 0,
        Value::Vector(samples) => size_of_val(&samples[..]) + samples.iter().map(sample_bytes).sum::<usize>(),
        Value::Matrix(series) => series.iter().map(bytes_of).sum(),
    }
}

fn label_bytes(labels: &Labels) -> usize {
    labels.iter().map(|label| size_of_val(label) + label.name.len() + label.value.len()).sum()
}

/// Approximate memory of one series of a result.
pub fn bytes_of(series: &Series) -> usize {
    let histograms: usize = series.histograms.iter().map(|(_, histogram)| POINT_BYTES + histogram.memory_bytes()).sum();
    SERIES_BYTES + label_bytes(&series.labels) + series.floats.len() * POINT_BYTES + histograms
}

/// Appends the steps of `after` to those of `before`. Both are sorted by labels, and so is the result.
pub fn concat(before: Vec<Series>, after: Vec<Series>) -> Vec<Series> {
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

/// An upper bound, in milliseconds, on how far back a step reads samples; `None` if the query is not splittable.
pub fn reach_ms(expression: &Expr, lookback_ms: i64) -> Option<i64> {
    let mut reach_ms = Some(0_i64);
    let mut unions = 0;
    expression.walk(&mut |part| {
        let part_reach_ms = match part {
            Expr::Vector(selector) => selector_offset_ms(selector).map(|reach| reach + lookback_ms),
            Expr::Matrix(matrix) => {
                selector_offset_ms(&matrix.selector).zip(constant_ms(&matrix.range)).map(|(reach, range)| reach + range + lookback_ms)
            }
            Expr::Subquery(subquery) if subquery.at.is_none() && subquery.step.as_ref().is_none_or(|step| constant_ms(step).is_some()) => {
                constant_ms(&subquery.offset).zip(constant_ms(&subquery.range)).map(|(offset, range)| offset + range)
            }
            Expr::Subquery(_) => None,
            Expr::Call(call) => (!prevents_splitting(call.function)).then_some(0),
            // `limitk` takes the first series of the whole range, and `count_values` makes labels that may collide.
            Expr::Aggregate(aggregate) => {
                (!matches!(aggregate.op, AggregateOp::LimitK | AggregateOp::LimitRatio | AggregateOp::CountValues)).then_some(0)
            }
            Expr::Binary(binary) => {
                unions += usize::from(binary.op == BinaryOp::Or);
                Some(0)
            }
            _ => Some(0),
        };
        // Sums all ranges, even those that are not nested, which overestimates safely.
        reach_ms = reach_ms.zip(part_reach_ms).and_then(|(all, part_reach_ms)| all.checked_add(part_reach_ms));
    });
    reach_ms.filter(|_| unions == outer_unions(expression))
}

fn selector_offset_ms(selector: &VectorSelector) -> Option<i64> {
    let is_metric =
        selector.matchers.iter().any(|matcher| *matcher.name == *METRIC_NAME && matcher.op == MatchOp::Equal && !matcher.value.is_empty());
    let is_plain = selector.at.is_none() && selector.extension == Extension::None && is_metric;
    constant_ms(&selector.offset).filter(|_| is_plain)
}

/// The span in milliseconds, if it is constant and not negative.
fn constant_ms(span: &TimeSpan) -> Option<i64> {
    span.millis().filter(|millis| (0..=i64::MAX / 1024).contains(millis))
}

/// Functions that depend on the query's range, compare series across all steps, or change labels.
fn prevents_splitting(function: Function) -> bool {
    use Function::*;
    matches!(
        function,
        Start | End | Range | Step | Info | LabelReplace | LabelJoin | HistogramQuantiles | Sort | SortDesc | SortByLabel | SortByLabelDesc
    )
}

/// Counts the `or` operators at the top of the expression. Only these allow splitting: if an `or` is inside an operation that drops the
/// metric name, series from its two sides could become identical.
fn outer_unions(expression: &Expr) -> usize {
    match expression {
        Expr::Paren(paren) => outer_unions(&paren.expr),
        Expr::Binary(binary) if binary.op == BinaryOp::Or => 1 + outer_unions(&binary.left) + outer_unions(&binary.right),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use promql::memory_source::MemorySource;

    use super::*;

    #[test]
    fn the_result_so_far_must_fit_the_node_before_each_further_part() {
        let mut source = MemorySource::new();
        for (name, number) in (0..200).flat_map(|number| [("a", number), ("b", number)]) {
            source.push(&Labels::from_pairs([("__name__", name), ("n", &number.to_string())]), 0, 1.0);
        }
        let engine = Engine::new(EngineOptions { memory_bytes_max: 1 << 20, ..EngineOptions::default() });
        let expression = promql::parse("sum(a + b)", Default::default()).expect("valid");
        let evaluate = |bytes_max: usize| {
            evaluate_range(&engine, &source, &expression, (0, 9_999, 1), &QueryOptions::default(), |bytes| bytes <= bytes_max)
        };
        assert!(evaluate(1 << 20).is_ok());
        assert!(evaluate(50_000).is_err_and(|error| error.to_string().contains("memory_limit")));
    }

    #[test]
    fn what_depends_on_other_steps_is_refused() {
        let options = promql::ParserOptions { experimental_functions: true, extended_range_selectors: true, ..Default::default() };
        for (text, expected) in [
            ("sum(rate(a[5m])) / b offset 1h", Some(60 + 5 + 10)),
            ("max_over_time(rate(a[5m])[1h:1m])", Some(5 + 60 + 5)),
            ("sum by (x) (a) or (vector(0) or b)", Some(10)),
            ("sum(a) or vector(0)", Some(5)),
            ("abs(a or b)", None),
            ("(a or b) * 2", None),
            ("a offset -1m", None),
            ("a offset step()", None),
            ("a @ 5", None),
            ("rate(a[5m] @ end())", None),
            ("max_over_time(a[1h:1m] offset -1m)", None),
            ("max_over_time(a[1h:1m] @ 5)", None),
            ("sum(a @ start()) + 1", None),
            ("rate(a[5m] smoothed)", None),
            ("a + range()", None),
            ("a * step()", None),
            ("a - end()", None),
            ("info(a)", None),
            ("sort(a)", None),
            ("histogram_quantiles(a, \"q\", 0.5)", None),
            ("limitk(1, sum by (x) (a))", None),
            ("-count_values(\"__name__\", a)", None),
            ("label_replace(a, \"x\", \"$1\", \"y\", \"(.*)\")", None),
            ("sum_over_time({__name__=~\"a|b\"}[1m])", None),
            ("count({job=\"x\"})", None),
        ] {
            let expression = promql::parse(text, options).expect(text);
            assert_eq!(reach_ms(&expression, 5 * 60_000), expected.map(|minutes| minutes * 60_000), "{text}");
        }
    }
}
