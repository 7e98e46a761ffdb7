//! Trees as text over several lines, in the layout of `promtool promql format` and `/api/v1/format_query`.
//!
//! A node that fits in [`LINE_BYTES_MAX`] stays on one line; a longer one puts its parts on lines of their own, indented by two spaces.
//! A node is measured only if all its parts fit, so a long part is not printed again at every depth.

use std::fmt::Display;
use std::io::Write;

use crate::ast::Expr;
use crate::printer::{Aggregation, Operator, SubquerySuffix};

/// A node whose one-line form is longer than this is split.
pub const LINE_BYTES_MAX: usize = 100;

/// The layout of `expr`; it reads back as `expr`.
pub fn pretty(expr: &Expr) -> String {
    pretty_within(expr, LINE_BYTES_MAX)
}

/// The layout for another line length. What cannot be split may exceed it.
pub fn pretty_within(expr: &Expr, line_bytes_max: usize) -> String {
    let mut layout = Layout { line: vec![0; line_bytes_max], text: String::new() };
    layout.write(expr, 0);
    layout.text
}

struct Layout {
    /// As long as a line may be.
    line: Vec<u8>,
    text: String,
}

impl Layout {
    /// Appends a node at a depth. Returns whether it fits on one line.
    fn write(&mut self, expr: &Expr, level: usize) -> bool {
        let start = self.text.len();
        let fits = self.write_split(expr, level) && write!(&mut self.line[..], "{expr}").is_ok();
        if fits && !matches!(expr, Expr::Unary(_)) {
            self.text.truncate(start);
            // Prometheus forgets the indentation of a subquery, and formatted files depend on it.
            self.push(if matches!(expr, Expr::Subquery(_)) { 0 } else { level }, expr);
        }
        fits
    }

    /// Appends a node with its parts on lines of their own. Returns whether each part fits on one.
    fn write_split(&mut self, expr: &Expr, level: usize) -> bool {
        match expr {
            Expr::Aggregate(aggregate) => {
                self.push(level, Aggregation(aggregate));
                self.write_parenthesised(aggregate.param.iter().chain([&aggregate.expr]).map(|part| &**part), level)
            }
            Expr::Binary(binary) => {
                let left_fits = self.write(&binary.left, level + 1);
                self.text.push('\n');
                self.push(level, format_args!("{}\n", Operator(binary)));
                self.write(&binary.right, level + 1) && left_fits
            }
            Expr::Call(call) => {
                self.push(level, call.function);
                self.write_parenthesised(call.args.iter(), level)
            }
            Expr::Paren(paren) => self.write_parenthesised([&*paren.expr].into_iter(), level),
            Expr::Subquery(subquery) => {
                let fits = self.write(&subquery.expr, level);
                self.push(level, SubquerySuffix(subquery));
                fits
            }
            Expr::Unary(unary) => {
                self.push(level, unary.op);
                self.write(&unary.expr, level)
            }
            Expr::Number(_) | Expr::String(_) | Expr::Vector(_) | Expr::Matrix(_) => {
                self.push(level, expr);
                true
            }
        }
    }

    fn write_parenthesised<'e>(&mut self, parts: impl Iterator<Item = &'e Expr>, level: usize) -> bool {
        self.push(level, "(\n");
        let mut all_fit = true;
        for (number, part) in parts.enumerate() {
            self.text.push_str(if number == 0 { "" } else { ",\n" });
            all_fit &= self.write(part, level + 1);
        }
        self.text.push('\n');
        self.push(level, ')');
        all_fit
    }

    /// Appends text, indented if it begins a line.
    fn push(&mut self, level: usize, text: impl Display) {
        if self.text.is_empty() || self.text.ends_with('\n') {
            self.text.push_str(&"  ".repeat(level));
        }
        self.text.push_str(&text.to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parser::{ParserOptions, parse};

    /// Lines this short split nearly everything.
    fn narrow(query: &str) -> String {
        let expr = parse(query, ParserOptions::experimental()).unwrap_or_else(|error| panic!("{query}: {error}"));
        pretty_within(&expr, 10)
    }

    #[test]
    fn what_fits_stays_on_its_line() {
        for query in ["sum(x)", "a + b", "(1 + 2)", "-12.5", "a[5m]"] {
            assert_eq!(narrow(query), query);
        }
    }

    #[test]
    fn selectors_and_literals_are_never_split() {
        for query in ["requests_total{job=\"a\"} @ end() offset 5m", "requests_total[5m] @ 1.000", "\"a long literal\"", "-requests_total"]
        {
            assert_eq!(narrow(query), query);
        }
    }

    #[test]
    fn aggregations_and_calls_put_their_arguments_on_lines() {
        assert_eq!(narrow("sum by(dc)(requests)"), "sum by (dc) (\n  requests\n)");
        assert_eq!(narrow("topk without(dc)(3,requests)"), "topk without (dc) (\n  3,\n  requests\n)");
        assert_eq!(narrow("clamp(requests,1,2)"), "clamp(\n  requests,\n  1,\n  2\n)");
        assert_eq!(narrow("((requests))"), "(\n  (requests)\n)");
    }

    #[test]
    fn an_operator_stands_alone_between_its_sides() {
        assert_eq!(narrow("requests + errors_1 * 2"), "  requests\n+\n    errors_1\n  *\n    2");
        assert_eq!(narrow("a_long==bool on(x)group_left(y)b_long"), "  a_long\n== bool on (x) group_left (y)\n  b_long");
        assert_eq!(narrow("-(requests+errors)"), "-(\n    requests\n  +\n    errors\n)");
    }

    #[test]
    fn a_subquery_keeps_its_brackets_behind_its_expression() {
        assert_eq!(
            narrow("max_over_time(rate(requests[5m])[1h:1m] offset 1d)"),
            "max_over_time(\n  rate(\n    requests[5m]\n  )[1h:1m] offset 1d\n)"
        );
        assert_eq!(narrow("min_over_time(abc[1h:])"), "min_over_time(\nabc[1h:]\n)", "a short one loses its indentation, as in Prometheus");
    }

    #[test]
    fn the_usual_width_is_a_hundred_bytes() {
        let query = "sum by (dc) (rate(requests_total{code=~\"5..\"}[5m])) / sum by (dc) (rate(requests_total[5m]))";
        let expr = parse(query, ParserOptions::default()).expect("valid query");
        assert_eq!((query.len(), pretty(&expr).as_str()), (92, query));
        let longer = parse(&format!("{query} > 0.12345"), ParserOptions::default()).expect("valid query");
        assert_eq!(pretty(&longer), format!("  {query}\n>\n  0.12345"));
    }
}
