//! Decides whether each step of a query depends only on its own timestamp and on earlier samples. Only such queries can be cached step by
//! step.
//!
//! In case of doubt a query is not step-wise, and is evaluated in full each time. That includes every query whose series could lose the
//! labels that distinguish them: like Prometheus, the engine checks for such duplicates across all steps of a range.

use promql::ast::{Expr, Extension, Span, VectorSelector};
use promql::function_signatures::Function;
use promql::labels::METRIC_NAME;
use promql::matcher::MatchOp;
use promql::operator::{AggregateOp, BinaryOp};

/// An upper bound, in milliseconds, on how far back a step reads samples; `None` if the query is not step-wise.
pub fn reach_ms(expression: &Expr, lookback_ms: i64) -> Option<i64> {
    let mut reach_ms = Some(0_i64);
    let mut unions = 0;
    expression.walk(&mut |part| {
        let own = match part {
            Expr::Vector(selector) => reach_of(selector).map(|reach| reach + lookback_ms),
            Expr::Matrix(matrix) => reach_of(&matrix.selector).zip(back(&matrix.range)).map(|(reach, range)| reach + range + lookback_ms),
            Expr::Subquery(subquery) if subquery.at.is_none() && subquery.step.as_ref().is_none_or(|step| back(step).is_some()) => {
                back(&subquery.offset).zip(back(&subquery.range)).map(|(offset, range)| offset + range)
            }
            Expr::Subquery(_) => None,
            Expr::Call(call) => (!looks_around(call.function)).then_some(0),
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
        reach_ms = reach_ms.zip(own).and_then(|(all, own)| all.checked_add(own));
    });
    reach_ms.filter(|_| unions == outer_unions(expression))
}

fn reach_of(selector: &VectorSelector) -> Option<i64> {
    let is_metric =
        selector.matchers.iter().any(|matcher| *matcher.name == *METRIC_NAME && matcher.op == MatchOp::Equal && !matcher.value.is_empty());
    let is_plain = selector.at.is_none() && selector.extension == Extension::None && is_metric;
    back(&selector.offset).filter(|_| is_plain)
}

/// The span in milliseconds, if it is constant and not negative.
fn back(span: &Span) -> Option<i64> {
    span.millis().filter(|millis| (0..=i64::MAX / 1024).contains(millis))
}

/// Functions that depend on the query's range, compare series across all steps, or change labels.
fn looks_around(function: Function) -> bool {
    use Function::*;
    matches!(function, Start | End | Range | Step | Info | LabelReplace | LabelJoin | Sort | SortDesc | SortByLabel | SortByLabelDesc)
}

/// Counts the `or` operators at the top of the expression. Below an operation that drops the metric name, series from both sides could
/// become identical.
fn outer_unions(expression: &Expr) -> usize {
    match expression {
        Expr::Paren(paren) => outer_unions(&paren.expr),
        Expr::Binary(binary) if binary.op == BinaryOp::Or => 1 + outer_unions(&binary.left) + outer_unions(&binary.right),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
