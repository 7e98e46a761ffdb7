//! Running the tests of a file.

use model::sample::SampleValue;
use model::time_text::format_duration_ms;
use promql::engine::QueryOptions;
use promql::memory_source::MemorySource;
use promql::parser::{ParserOptions, SequenceValue, parse};
use promql::source::{SelectHints, SelectRequest, SeriesBuffer, SeriesCursor, Source};
use promql::testlang::{ClassicHistograms, Load, LoadedSample, LoadedSeries, load};
use promql::value::Sample;

use super::compare;
use super::database::Evaluate;
use super::file::{AlertCheck, TestCase, TestFile};
use crate::rules::group::Group;
use crate::rules::state::{Alert, AlertState, GroupState};
use crate::rules::step::{Iteration, template_samples, vector};

/// Limit on the evaluations of all groups in one test.
const STEPS_MAX: i64 = 1_000_000;

/// The result of a test.
#[derive(Clone, Debug, PartialEq)]
pub struct Outcome {
    pub test: String,
    /// Readable failure messages; empty if it passed.
    pub failures: Vec<String>,
}

/// Runs the tests of a file whose names `is_wanted` accepts, each over a new database. `groups` are those of
/// its rule files, `parser` is the language of the queries.
pub fn run_tests<D: Evaluate>(
    file: &TestFile,
    groups: &[Group],
    parser: ParserOptions,
    is_wanted: impl Fn(&str) -> bool,
    new_database: impl Fn() -> D,
) -> Vec<Outcome> {
    let mut ordered: Vec<&Group> = groups.iter().collect();
    // None comes before all positions, so groups without an explicit order come first.
    ordered.sort_by_key(|group| file.group_eval_order.iter().position(|name| **name == *group.name));
    let wanted = file.tests.iter().filter(|test| is_wanted(&test.name));
    let run = |test: &TestCase| {
        let failures =
            Run { file, test, parser, groups: &ordered, states: vec![GroupState::default(); groups.len()], database: new_database() }.run();
        Outcome { test: test.name.clone(), failures: failures.unwrap_or_else(|reason| vec![reason]) }
    };
    wanted.map(run).collect()
}

struct Run<'t, D> {
    file: &'t TestFile,
    test: &'t TestCase,
    parser: ParserOptions,
    groups: &'t [&'t Group],
    states: Vec<GroupState>,
    database: D,
}

impl<D: Evaluate> Run<'_, D> {
    /// The failures. An error means that the test ended early.
    fn run(mut self) -> Result<Vec<String>, String> {
        let (test, interval_ms) = (self.test, self.file.evaluation_interval_ms);
        let checked =
            test.alert_checks.iter().map(|check| check.eval_time_ms).chain(test.query_checks.iter().map(|check| check.eval_time_ms));
        let last_ms = checked.max().unwrap_or(0);
        if last_ms / interval_ms > STEPS_MAX {
            return Err(format!("the test takes more than {STEPS_MAX} evaluations; set a longer evaluation_interval"));
        }
        let mut input = input_samples(test)?.into_iter().peekable();
        let mut failures = Vec::new();
        for since_start_ms in (0..=last_ms).step_by(usize::try_from(interval_ms).unwrap_or(usize::MAX)) {
            let time_ms = test.start_ms + since_start_ms;
            let mut due = Vec::new();
            while let Some(sample) = input.next_if(|sample| sample.time_ms <= time_ms) {
                due.push(sample);
            }
            self.database.write(due);
            self.evaluate(time_ms)?;
            let now = since_start_ms..since_start_ms + interval_ms;
            let checks = test.alert_checks.iter().filter(|check| now.contains(&check.eval_time_ms));
            failures.extend(checks.filter_map(|check| self.check_alerts(check).err()));
        }
        failures.extend(self.check_queries());
        Ok(failures)
    }

    /// Evaluates all groups. A rule that fails ends the test.
    fn evaluate(&mut self, time_ms: i64) -> Result<(), String> {
        let mut errors = Vec::new();
        for (group, state) in self.groups.iter().zip(&mut self.states) {
            for (index, rule) in group.rules.iter().enumerate() {
                let database = &self.database;
                let query = |expr: &str| {
                    let expr = parse(expr, self.parser).map_err(|errors| errors.to_string())?;
                    template_samples(database.query(&expr, time_ms)?)
                };
                let iteration =
                    Iteration { query: Some(&query), ..Iteration::of(group, time_ms, &self.test.external_labels, &self.test.external_url) };
                let options = QueryOptions { count_first_value: rule.definition.count_first_value, ..QueryOptions::default() };
                let answer = database.query_with(&rule.expr, iteration.query_time_ms(), &options);
                let step = rule.step(state.take_rule(index), answer, &iteration);
                if let Some(error) = &step.state.error {
                    let time = format_duration_ms(time_ms);
                    errors.push(format!("    rule: {}, time: {time}, err: {error}", rule.definition.name));
                }
                state.put_rule(index, step.state);
                self.database.write(step.samples);
            }
            self.database.write(state.finish_iteration(group, time_ms, true));
        }
        if errors.is_empty() { Ok(()) } else { Err(errors.join("\n")) }
    }

    fn check_alerts(&self, check: &AlertCheck) -> Result<(), String> {
        let rules = self.groups.iter().zip(&self.states).flat_map(|(group, state)| group.rules.iter().zip(&state.rules));
        let of_name = rules.filter(|(rule, _)| rule.definition.is_alert() && rule.definition.name == check.alertname);
        let firing: Vec<&Alert> = of_name.flat_map(|(_, state)| &state.alerts).filter(|alert| alert.state == AlertState::Firing).collect();
        let time = format_duration_ms(check.eval_time_ms);
        compare::alerts(check, &firing).map_err(|why| format!("    alertname: {}, time: {time},{why}", check.alertname))
    }

    fn check_queries(&self) -> Vec<String> {
        let mut failures = Vec::new();
        for check in &self.test.query_checks {
            let place = format!("    expr: {:?}, time: {}", check.expr, format_duration_ms(check.eval_time_ms));
            let answer = parse(&check.expr, self.parser)
                .map_err(|errors| errors.to_string())
                .and_then(|expr| self.database.query(&expr, self.test.start_ms + check.eval_time_ms))
                .and_then(vector);
            match answer {
                Ok(samples) => {
                    let comparison = compare::samples(&check.expected, samples, self.file.fuzzy_compare);
                    failures.extend(comparison.err().map(|why| format!("{place},{why}")));
                }
                Err(error) => failures.push(format!("{place}, err: {error}")),
            }
        }
        failures
    }
}

/// All samples of the input series in the order of their times, histograms with the hints that a database
/// gives them.
fn input_samples(test: &TestCase) -> Result<Vec<Sample>, String> {
    let mut staging = MemorySource::new();
    let loaded = |(index, value): (usize, &SequenceValue)| {
        let value = match value {
            SequenceValue::Omitted => return None,
            SequenceValue::Float(value) => SampleValue::Float(*value),
            SequenceValue::Histogram { histogram, .. } => SampleValue::Histogram(histogram.clone()),
        };
        let time_ms = test.start_ms + i64::try_from(index).ok()? * test.interval_ms;
        Some(LoadedSample { time_ms, start_ms: 0, value })
    };
    let series = test.input_series.iter().map(|described| LoadedSeries {
        labels: described.labels.clone(),
        samples: described.values.iter().enumerate().filter_map(loaded).collect(),
    });
    let series = series.collect();
    load(&mut staging, &Load { interval_ms: test.interval_ms, classic_histograms: ClassicHistograms::AsTheyAre, series })?;
    let everything = SelectRequest { matchers: Vec::new(), start_ms: i64::MIN, end_ms: i64::MAX, hints: SelectHints::default() };
    let mut samples = Vec::new();
    for mut cursor in staging.select(&everything).map_err(|error| error.to_string())? {
        read_series(&mut *cursor, &mut samples)?;
    }
    samples.sort_by_key(|sample| sample.time_ms);
    Ok(samples)
}

fn read_series(cursor: &mut dyn SeriesCursor, samples: &mut Vec<Sample>) -> Result<(), String> {
    let mut buffer = SeriesBuffer::default();
    while cursor.next(&mut buffer).map_err(|error| error.to_string())? {
        let mut histograms = buffer.histograms.iter().peekable();
        for (position, (time_ms, value)) in buffer.timestamps.iter().zip(&buffer.values).enumerate() {
            let histogram = histograms.next_if(|(at, _)| usize::try_from(*at) == Ok(position));
            let value = histogram.map_or(SampleValue::Float(*value), |(_, histogram)| SampleValue::Histogram(histogram.clone()));
            samples.push(Sample { labels: buffer.labels.clone(), time_ms: *time_ms, value });
        }
    }
    Ok(())
}
