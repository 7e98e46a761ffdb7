//! Checks that work on series already in memory notices cancellation. (A query checks again at its end, so only testing the parts directly
//! shows that they stop early.)

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use model::labels::Labels;

use super::aggregate::count_values::ValueCounts;
use super::aggregate::groups::{AggregationSite, Groups};
use super::aggregate::selection::select;
use super::binary::matching::{NameRemoval, match_vectors};
use super::binary::{scalars, sets};
use super::budget::Budget;
use super::column::Column;
use super::error::QueryError;
use super::evaluator::Evaluator;
use super::functions::histogram_calls::{HistogramFunction, Histograms, Naming};
use super::functions::info::InfoQuery;
use super::functions::range_call::RangeFunction;
use super::functions::window::{SplitSeries, Subject};
use super::grid::Grid;
use super::notes::Notes;
use super::options::{EngineOptions, QueryOptions};
use super::plan::{self, EvaluationTimes, Node, Text, VectorVector};
use crate::ast::{Grouping, GroupingMode, VectorMatching};
use crate::function_signatures::Function;
use crate::memory_source::MemorySource;
use crate::operator::{AggregateOp, BinaryOp};
use crate::parser::{ParserOptions, parse};
use crate::position::PositionRange;

const STEPS: usize = 100;

fn grid() -> Grid {
    Grid { start_ms: 0, step_ms: 1000, steps: STEPS }
}

/// More series than are worked on between two deadline checks.
fn series(name: &str, label: &str) -> Vec<Column> {
    let columns = (0..300).map(|number: u32| {
        let labels = Labels::from_pairs([("__name__", name.to_owned()), ("instance", "a".to_owned()), (label, number.to_string())]);
        Column { labels, floats: (0..STEPS).map(|step| step as f64).collect(), ..Column::default() }
    });
    columns.collect()
}

fn budget(is_over: bool) -> Budget {
    let cancel = Some(Arc::new(AtomicBool::new(is_over)));
    Budget::of(&EngineOptions::default(), &QueryOptions { cancel, ..QueryOptions::default() })
}

/// Runs the work in a running query and in a canceled one.
fn ends_early<T: std::fmt::Debug>(work: impl Fn(&Budget) -> Result<T, QueryError>) {
    work(&budget(false)).expect("the query goes on");
    assert_eq!(work(&budget(true)).expect_err("the query is over"), QueryError::Canceled("expression evaluation"));
}

fn compiled(query: &str) -> Node {
    let expr = parse(query, ParserOptions::default()).expect("valid");
    let times = EvaluationTimes { start_ms: 0, end_ms: 99_000, step_ms: 1000, subquery_step_ms: 1000 };
    plan::compile(&expr, times).expect("compiles")
}

fn operation(query: &str) -> VectorVector {
    match compiled(query) {
        Node::VectorVector(operation) => *operation,
        other => panic!("{other:?}"),
    }
}

fn matched(query: &str, left: &[Column], right: &[Column], budget: &Budget) -> Result<Vec<Column>, QueryError> {
    let grid = grid();
    match_vectors(&operation(query), left, right, (&grid, budget), NameRemoval::Now, &mut Notes::new(&grid))
}

#[test]
fn numbers_of_many_steps() {
    let times = EvaluationTimes { start_ms: 0, end_ms: 99_000, step_ms: 1000, subquery_step_ms: 1000 };
    let grid = Grid { steps: 100_000, ..grid() };
    for query in ["time() + time()", "max_of(time(), 1)", "vector(1) + time()", "abs(vector(1))", "-vector(1)"] {
        let plan = plan::compile(&parse(query, ParserOptions::experimental()).expect("valid"), times).expect("compiles");
        let (source, options) = (MemorySource::new(), EngineOptions::default());
        ends_early(|budget| {
            // What comes before a look at the time by itself.
            let evaluator = Evaluator {
                source: &source,
                options: &options,
                lookback_ms: 1,
                budget,
                plan: &plan,
                times,
                text: None,
                count_first_value: false,
            };
            let mut notes = Notes::new(&grid);
            match plan {
                Node::ScalarBinary { .. } => evaluator.scalar(&plan, &grid, &mut notes).map(|values| values.len()),
                Node::Call(ref call) if call.function == Function::MaxOf => {
                    evaluator.scalar(&plan, &grid, &mut notes).map(|values| values.len())
                }
                _ => evaluator.vector(&plan, &grid, &mut notes).map(|vector| vector.columns.len()),
            }
        });
    }
}

#[test]
fn matching_of_vectors() {
    let (left, right) = (series("a", "n"), series("b", "n"));
    ends_early(|budget| matched("a * on (n) b", &left, &right, budget));
    // One series meets all others, and so the work is that of pairs.
    ends_early(|budget| matched("a * on () group_left () b", &left, &right[..1], budget));
}

#[test]
fn sets_of_vectors() {
    for op in [BinaryOp::And, BinaryOp::Or, BinaryOp::Unless] {
        ends_early(|budget| sets::combine(op, series("a", "n"), series("b", "n"), &VectorMatching::default(), &grid(), budget));
    }
}

#[test]
fn quantiles_of_histograms() {
    let (columns, quantiles, grid) = (series("a_bucket", "le"), vec![0.9; STEPS], grid());
    ends_early(|budget| {
        let mut notes = Notes::new(&grid);
        let histograms =
            Histograms::gather(&columns, PositionRange::default(), Naming::Known, &Budget::new(&EngineOptions::default()), &mut notes)
                .unwrap();
        histograms.answer(&HistogramFunction::Quantile(&quantiles), &grid, budget, &mut notes)
    });
}

#[test]
fn info_series_of_vectors() {
    let (base, grid) = (series("a", "n"), grid());
    let query = InfoQuery::new(&[]).expect("valid");
    ends_early(|budget| query.combine(&base, &series("target_info", "version")[..1], &grid, budget));
}

#[test]
fn counts_of_values_by_many_names() {
    let grouping = Grouping { mode: GroupingMode::By, labels: (0..5000).map(|number: u32| Arc::from(format!("l{number}"))).collect() };
    let (label, columns) = (Text { value: Arc::from("value"), invalid_utf8: None }, series("a", "n"));
    ends_early(|budget| ValueCounts::new(&grouping, &label, 1)?.add(&columns[0], &mut budget.charge()));
}

/// Evaluates a range function at 1000 steps. Each window has the same 1000 samples, and each sample is lower than the one before.
fn over_falling_samples(query: &str, scalars: &[Vec<f64>], budget: &Budget) -> (Result<(), QueryError>, Notes) {
    let Node::RangeCall(call) = compiled(query) else { panic!("{query} is no range function") };
    let (grid, labels) = (Grid { steps: 1000, ..grid() }, Labels::empty());
    let mut series = SplitSeries::default();
    series.floats.times = (-1000..0).collect();
    series.floats.values = (0..1000_u32).rev().map(f64::from).collect();
    let (mut column, mut notes) = (Column::empty(labels.clone(), grid.steps), Notes::new(&grid));
    let subject = Subject { labels: &labels, position: call.position, budget };
    let function = RangeFunction::new(&call, grid, 1, scalars, budget);
    (function.evaluate(&series, &mut Default::default(), &mut column, subject, &mut notes), notes)
}

#[test]
fn resets_in_many_windows() {
    ends_early(|budget| over_falling_samples("rate(a[1h])", &[], budget).0);
}

#[test]
fn annotations_of_invalid_quantiles() {
    let quantiles: [Vec<f64>; 1] = [(2..1002_u32).map(f64::from).collect()];
    let noted = |is_over| over_falling_samples("quantile_over_time(2, a[1h])", &quantiles, &budget(is_over)).1.annotations.iter().count();
    assert_eq!(noted(false), 1000);
    assert!(noted(true) < 1000);
}

#[test]
fn annotations_of_incompatible_types_at_many_steps() {
    let Node::VectorScalar(operation) = compiled("a </ 1") else { panic!("no operator with a scalar") };
    let grid = Grid { steps: 20_000, ..grid() };
    let ones = vec![1.0; grid.steps];
    ends_early(|budget| {
        let mut column = Column { floats: ones.clone(), ..Column::default() };
        scalars::apply(&operation, &mut column, &ones, budget.ticker(), &mut Notes::new(&grid))
    });
}

#[test]
fn ties_between_long_labels() {
    let Node::Aggregate(aggregate) = compiled("topk(1, a)") else { panic!("no aggregation") };
    let long = |column: &Column| Column { labels: column.labels.with("long", "x".repeat(10_000)), ..column.clone() };
    let columns: Vec<Column> = series("a", "n")[..2].iter().map(long).collect();
    ends_early(|budget| select(&aggregate, &[1.0; STEPS], columns.clone(), budget.ticker(), &mut Notes::new(&grid())));
}

#[test]
fn annotations_quote_the_beginning_of_long_labels() {
    let (long, mut notes) = ("x".repeat(5000), Notes::new(&grid()));
    let labels = Labels::from_pairs([("__name__", long.as_str()), ("le", long.as_str())]);
    Subject { labels: &labels, position: PositionRange::default(), budget: &budget(false) }.not_a_counter(&mut notes);
    let columns = [Column { labels, floats: vec![1.0; STEPS], ..Column::default() }];
    Histograms::gather(&columns, PositionRange::default(), Naming::Known, &Budget::new(&EngineOptions::default()), &mut notes).unwrap();
    assert_eq!(notes.annotations.warnings("", 0).iter().filter(|text| text.len() < 1000).count(), 2);
}

#[test]
fn the_end_of_aggregations() {
    let columns = series("a", "n");
    for (op, labels) in [(AggregateOp::Quantile, vec![]), (AggregateOp::Sum, vec![Arc::from("n")])] {
        let site = AggregationSite { op, position: PositionRange::default() };
        let grouping = Grouping { mode: GroupingMode::By, labels };
        let groups = |notes: &mut Notes| {
            let mut groups = Groups::new(site, &grouping, STEPS);
            for column in &columns {
                groups.add(column, &mut Budget::new(&EngineOptions::default()).ticker(), notes).unwrap();
            }
            groups
        };
        ends_early(|budget| {
            let mut notes = Notes::new(&grid());
            groups(&mut notes).finish(&[0.5; STEPS], &mut budget.ticker(), &mut notes)
        });
        ends_early(|budget| {
            let mut notes = Notes::new(&grid());
            let (mut all, other) = (groups(&mut notes), groups(&mut notes));
            all.merge(other, &mut budget.charge(), &mut notes)
        });
    }
}
