//! Whatever a query calls, the memory that it really takes stays within a small multiple of its budget.
//!
//! Calls are made from the tables of functions and operators, so a new one is tested without being listed here. Each is tried with inputs
//! that expand to much memory: long literals, nesting, many steps, large histograms, a long label that many series share.

mod allocator;
mod measured;

use std::sync::Arc;

use go_regex::AnchoredRegex;
use model::histogram::{FloatHistogram, Span};
use model::labels::Labels;
use model::sample::SampleValue;
use promql::engine::{Engine, EngineOptions, QueryOptions};
use promql::function_signatures::Function;
use promql::memory_source::MemorySource;
use promql::operator::{AggregateOp, BinaryOp};
use promql::value::Value;
use promql::value_type::ValueType;
use promql::{ParserOptions, parse};

use allocator::peak_of;

const BUDGET_BYTES: usize = 1 << 20;
/// Lists grow by doubling, a result stands beside its input for a moment, and warnings have a bound of their own.
const PEAK_BYTES_MAX: usize = 8 * BUDGET_BYTES;
const END_MS: i64 = 200_000;

fn source() -> MemorySource {
    let mut source = MemorySource::new();
    let labels = |name: &str, number: usize| {
        Labels::from_pairs([("__name__", name), ("x", &number.to_string()), ("le", &number.to_string()), ("job", "j")])
    };
    for time_ms in [0, 1000] {
        (0..300).for_each(|number| source.push(&labels("many", number), time_ms, (number as i64 + time_ms) as f64));
        source.push(&labels("one", 1), time_ms, time_ms as f64);
        let (positive_spans, count) = (vec![Span { offset: 0, length: 4000 }], (time_ms + 1) as f64);
        let large =
            FloatHistogram { schema: 8, count: count * 4000.0, positive_spans, positive_buckets: vec![count; 4000], ..Default::default() };
        source.push_sample(&labels("large", 1), time_ms, 0, SampleValue::Histogram(Arc::new(large)));
    }
    for number in 0..100 {
        let positive_spans = vec![Span { offset: number * 200, length: 200 }];
        let moving = FloatHistogram { schema: 8, count: 200.0, positive_spans, positive_buckets: vec![1.0; 200], ..Default::default() };
        source.push_sample(&labels("moving", 1), number.into(), 0, SampleValue::Histogram(Arc::new(moving)));
    }
    source.push(&Labels::from_pairs([("__name__", "target_info"), ("job", "j"), ("long", &"i".repeat(60_000))]), 0, 1.0);
    source
}

/// Where the operand of a call goes.
const HOLE: &str = "§";

/// Every call that gives an instant vector, with a hole for its operands. Strings are `text`, or name a label, or match anything.
fn calls(text: &str) -> Vec<String> {
    let mut calls: Vec<String> = Function::all().flat_map(|function| function_calls(function, text)).collect();
    for op in AggregateOp::ALL {
        let parameters = ["", "time(), ", &format!("\"{text}\", ")];
        calls.extend(parameters.iter().flat_map(|parameter| ["", "without ()"].map(|by| format!("{op} {by} ({parameter}{HOLE})"))));
    }
    for op in BinaryOp::ALL {
        calls.extend([format!("({HOLE} {op} time())"), format!("({HOLE} {op} one)"), format!("(many {op} on () group_left (x) {HOLE})")]);
    }
    calls.push(format!("(-{HOLE})"));
    calls.retain(|call| parse(&call.replace(HOLE, "one"), ParserOptions::experimental()).is_ok());
    calls
}

fn function_calls(function: Function, text: &str) -> Vec<String> {
    let signature = function.signature();
    let count = signature.arguments_max().unwrap_or(20);
    let types: Vec<ValueType> = (0..count).filter_map(|place| signature.argument_type(place)).collect();
    let strings = || (0..count).filter(|place| types[*place] == ValueType::String);
    // The operand stands in one argument. One string is the text, and the last one may be a pattern.
    let operands = (0..count).filter(|place| types[*place] != ValueType::String);
    let ways = operands.flat_map(|operand| strings().take(3).chain([count]).map(move |long| (operand, long)));
    let call = |(operand, long): (usize, usize)| {
        let argument = |place: usize| {
            let vector = if place == operand { HOLE } else { "one" };
            match types[place] {
                ValueType::String if place == long => format!("\"{text}\""),
                ValueType::String if place == count - 1 => "\"(.*)\"".to_owned(),
                ValueType::String => "\"x\"".to_owned(),
                ValueType::Scalar if place == operand => format!("scalar({vector})"),
                ValueType::Scalar => "time()".to_owned(),
                ValueType::Matrix => format!("{vector}[5m:30s]"),
                _ if place > 0 && types[0] == ValueType::Vector => "{long=~\".*\"}".to_owned(),
                _ => vector.to_owned(),
            }
        };
        let call = format!("{function}({})", (0..count).map(argument).collect::<Vec<_>>().join(", "));
        if signature.return_type == ValueType::Scalar { format!("vector({call})") } else { call }
    };
    ways.map(call).collect()
}

/// Bytes of the labels of an answer when it is written out.
fn spelled_bytes(value: &Value) -> usize {
    let Value::Matrix(series) = value else { return 0 };
    series.iter().flat_map(|series| &series.labels).map(|label| label.name.len() + label.value.len()).sum()
}

/// Runs every call on an operand, `depth` times inside itself.
fn check(text: &str, operand: &str, depth: usize, steps: i64) {
    let engine = Engine::new(EngineOptions { memory_bytes_max: BUDGET_BYTES, threads_max: 1, ..EngineOptions::default() });
    let (source, calls) = (source(), calls(text));
    assert!(calls.len() > Function::all().count(), "only {} calls", calls.len());
    let mut breaches = Vec::new();
    for call in calls {
        let query = (0..depth).fold(operand.to_owned(), |inner, _| call.replace(HOLE, &inner));
        let expr = parse(&query, ParserOptions { depth_max: 1000, ..ParserOptions::experimental() })
            .unwrap_or_else(|error| panic!("{call:.80}: {error}"));
        let mut spelled = 0;
        let peak = peak_of(|| {
            let output = engine.range(&source, &expr, 1000, END_MS, END_MS / steps, &QueryOptions::default());
            spelled = output.map_or(0, |output| spelled_bytes(&output.value));
        });
        if peak.max(spelled) > PEAK_BYTES_MAX {
            breaches.push(format!("{call:.60}: {} MiB at most, {} MiB of labels in the answer", peak >> 20, spelled >> 20));
        }
    }
    assert!(breaches.is_empty(), "over {operand:.60}, {depth} deep, {steps} steps:\n{}", breaches.join("\n"));
}

#[test]
fn labels_that_grow_with_every_call() {
    for depth in 1..=4 {
        check(&"$1".repeat(100), "one", depth, 1);
    }
}

#[test]
fn a_long_literal_for_many_series() {
    for length in [1000, 100_000] {
        check(&"a".repeat(length), "many", 1, 1);
    }
}

#[test]
fn a_long_label_that_many_series_share() {
    check("x", &format!(r#"label_replace(one, "x", "{}", "", "")"#, "a".repeat(100_000)), 1, 1);
}

#[test]
fn many_steps_at_every_level() {
    // Parsing and evaluating recurse, and the stacks of tests are small.
    let deep = || check("x", "vector(time())", 100, 12_500);
    std::thread::Builder::new().stack_size(64 << 20).spawn(deep).expect("a thread").join().expect("within the budget");
}

#[test]
fn a_large_histogram_at_every_step() {
    for steps in [10, 1000] {
        check("x", "large", 1, steps);
        check("x", "(large @ 1)", 1, steps);
    }
}

#[test]
fn short_patterns_with_large_automata() {
    for piece in ["(a?)", r"\pL", "(.*)", "(a)|", r"[\pL\pN]", ".{1000}"] {
        for count in [10, 300, 3000, 30_000] {
            let (pattern, value) = (piece.repeat(count), "a".repeat(100));
            let peak = peak_of(|| AnchoredRegex::new(&pattern).map(|regex| regex.replace(&value, "$1")));
            assert!(peak < 128 << 20, "{count} times {piece}: {} MiB", peak >> 20);
        }
    }
}

#[test]
fn a_sum_of_histograms_with_different_buckets() {
    check("x", "sum_over_time(moving[5m])", 1, 200);
}

#[test]
fn errors_and_formatting_are_linear_in_the_query() {
    let (names, long) = ("a,".repeat(1000), "a".repeat(30_000));
    let nested = format!("{}histogram_quantile(1, {long}{long}{long}){}", "(".repeat(100), ")".repeat(100));
    for query in [format!("x * on({names}) group_left({names}) y"), format!("{long}{{{}}}", "__name__='',".repeat(1000)), nested] {
        let peak = peak_of(|| parse(&query, ParserOptions::default()).map(|expr| promql::pretty(&expr)));
        assert!(peak < PEAK_BYTES_MAX / 2, "{query:.30}: {} MiB", peak >> 20);
    }
}

#[test]
fn columns_that_waited_for_their_turn_keep_no_copies_of_histograms() {
    let mut source = MemorySource::new();
    let positive_spans = vec![Span { offset: 0, length: 1000 }];
    let wide =
        Arc::new(FloatHistogram { schema: 8, count: 1000.0, positive_spans, positive_buckets: vec![1.0; 1000], ..Default::default() });
    for number in 0..1024 {
        let labels = Labels::from_pairs([("__name__", "wide"), ("x", &number.to_string())]);
        source.push_sample(&labels, 0, 0, SampleValue::Histogram(Arc::clone(&wide)));
    }
    let options =
        EngineOptions { memory_bytes_max: 2 * BUDGET_BYTES, threads_max: 2, thread_values: 1, slice_series: 64, ..Default::default() };
    let (engine, query) = (Engine::new(options), parse("count(-wide)", ParserOptions::default()).expect("valid"));
    let peak = peak_of(|| engine.range(&source, &query, 0, 49_000, 1000, &QueryOptions::default()).expect("fits"));
    assert!(peak <= PEAK_BYTES_MAX, "{peak} bytes");
}

#[test]
fn a_sum_of_histograms_stops_when_it_has_too_many_buckets() {
    let mut source = MemorySource::new().with_partitions(20);
    for number in 0..40 {
        let positive_spans = vec![Span { offset: 60_000 * number, length: 60_000 }];
        let wide = FloatHistogram { schema: 8, count: 60_000.0, positive_spans, positive_buckets: vec![1.0; 60_000], ..Default::default() };
        let wide = SampleValue::Histogram(wide.into());
        source.push_sample(&Labels::from_pairs([("__name__", "long")]), number.into(), 0, wide.clone());
        source.push_sample(&Labels::from_pairs([("__name__", "many"), ("x", &number.to_string())]), 0, 0, wide);
    }
    let engine = Engine::new(EngineOptions { threads_max: 1, ..EngineOptions::default() });
    let breaches = ["sum_over_time(long[1m])", "avg_over_time(long[1m])", "increase(long[1m])", "sum(many)", "avg(many)"].map(|query| {
        let expr = parse(query, ParserOptions::default()).expect("valid");
        let run = || engine.instant(&source, &expr, 1000, &QueryOptions::default()).map(drop).expect_err(query);
        let peak = peak_of(|| assert!(run().to_string().contains("buckets"), "{query}"));
        (peak > 64 << 20).then(|| format!("{query}: {} MiB", peak >> 20))
    });
    assert!(breaches.iter().all(Option::is_none), "{breaches:?}");
}
