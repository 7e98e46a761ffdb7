//! Reading test files.

use jiff::Timestamp;
use model::labels::LabelSet;
use promql::parser::{ParserOptions, SeriesDescription, parse_series_description};
use yaml::section::Fields;
use yaml::{Node, YamlError, parse};

use crate::duration::duration_ms;

/// A file of unit tests for rules.
#[derive(Clone, Debug)]
pub struct TestFile {
    /// Glob patterns, relative to the folder of the test file.
    pub rule_files: Vec<String>,
    /// Every group is evaluated in these steps, whatever its own interval is.
    pub evaluation_interval_ms: i64,
    /// Names of groups that are evaluated in this order, after all others.
    pub group_eval_order: Vec<String>,
    /// Whether neighbouring floats count as equal.
    pub fuzzy_compare: bool,
    pub tests: Vec<TestCase>,
}

#[derive(Clone, Debug)]
pub struct TestCase {
    /// `unnamed#N` where the file has none.
    pub name: String,
    /// The interval between the samples of `input_series`.
    pub interval_ms: i64,
    /// Unix milliseconds; all other times of the test count from here.
    pub start_ms: i64,
    pub input_series: Vec<SeriesDescription>,
    pub external_labels: LabelSet,
    pub external_url: String,
    pub alert_checks: Vec<AlertCheck>,
    pub query_checks: Vec<QueryCheck>,
}

/// Which alerts of a name fire at a time.
#[derive(Clone, Debug)]
pub struct AlertCheck {
    pub eval_time_ms: i64,
    pub alertname: String,
    pub expected: Vec<ExpectedAlert>,
}

/// `alertname` need not be among the labels.
#[derive(Clone, Debug, Default)]
pub struct ExpectedAlert {
    pub labels: LabelSet,
    pub annotations: LabelSet,
}

/// The expected result of a query at a time, checked after all evaluations.
#[derive(Clone, Debug)]
pub struct QueryCheck {
    pub eval_time_ms: i64,
    pub expr: String,
    pub expected: Vec<ExpectedSample>,
}

#[derive(Clone, Debug)]
pub struct ExpectedSample {
    /// A metric with its labels; empty for none.
    pub labels: String,
    pub value: f64,
    /// Instead of the value: `{{schema:1 …}}`.
    pub histogram: Option<String>,
}

/// Reads a test file.
pub fn read_test_file(text: &str) -> Result<TestFile, YamlError> {
    let document = parse(text)?;
    let mut fields = Fields::of(&document, "a file of rule tests")?;
    let rule_files = list(fields.take("rule_files"), |node| Ok(node.text()?.to_owned()))?;
    let evaluation_interval_ms = duration(fields.take("evaluation_interval"))?.filter(|millis| *millis > 0).unwrap_or(60_000);
    let order = list(fields.take("group_eval_order"), |node| Ok((node.text()?.to_owned(), node.position)))?;
    for (index, (name, position)) in order.iter().enumerate() {
        if order[..index].iter().any(|(other, _)| other == name) {
            return Err(YamlError::new(*position, format!("group name repeated in evaluation order: {name}")));
        }
    }
    let fuzzy_compare = fields.take("fuzzy_compare").map(Node::boolean).transpose()?.unwrap_or(false);
    let nodes = fields.take("tests").map(Node::list).transpose()?.unwrap_or_default();
    let tests = nodes.iter().enumerate().map(|(index, node)| test_case(index, node, evaluation_interval_ms));
    let tests = tests.collect::<Result<_, _>>()?;
    fields.finish()?;
    let group_eval_order = order.into_iter().map(|(name, _)| name).collect();
    Ok(TestFile { rule_files, evaluation_interval_ms, group_eval_order, fuzzy_compare, tests })
}

fn test_case(index: usize, node: &Node, evaluation_interval_ms: i64) -> Result<TestCase, YamlError> {
    let mut fields = Fields::of(node, "a test")?;
    let name = text(fields.take("name"))?.unwrap_or_else(|| format!("unnamed#{index}"));
    let interval_ms = duration(fields.take("interval"))?.filter(|millis| *millis > 0).unwrap_or(evaluation_interval_ms);
    let case = TestCase {
        name,
        interval_ms,
        start_ms: fields.take("start_timestamp").map(timestamp).transpose()?.unwrap_or_default(),
        input_series: list(fields.take("input_series"), input_series)?,
        external_labels: texts(fields.take("external_labels"))?,
        external_url: text(fields.take("external_url"))?.unwrap_or_default(),
        alert_checks: list(fields.take("alert_rule_test"), alert_check)?,
        query_checks: list(fields.take("promql_expr_test"), query_check)?,
    };
    fields.finish()?;
    Ok(case)
}

fn input_series(node: &Node) -> Result<SeriesDescription, YamlError> {
    let mut fields = Fields::of(node, "an input series")?;
    let series = text(fields.take("series"))?.unwrap_or_default();
    let values = text(fields.take("values"))?.unwrap_or_default();
    fields.finish()?;
    let description = parse_series_description(&format!("{} {}", series.trim(), values.trim()), ParserOptions::experimental());
    description.map_err(|errors| node.error(errors.to_string()))
}

fn alert_check(node: &Node) -> Result<AlertCheck, YamlError> {
    let mut fields = Fields::of(node, "an alert test")?;
    let eval_time_ms = duration(fields.take("eval_time"))?.unwrap_or_default();
    let alertname = text(fields.take("alertname"))?.unwrap_or_default();
    let expected = list(fields.take("exp_alerts"), |node| {
        let mut fields = Fields::of(node, "an expected alert")?;
        let alert = ExpectedAlert { labels: texts(fields.take("exp_labels"))?, annotations: texts(fields.take("exp_annotations"))? };
        fields.finish()?;
        Ok(alert)
    })?;
    fields.finish()?;
    if alertname.is_empty() {
        return Err(node.error("an item under alert_rule_test misses required attribute alertname"));
    }
    Ok(AlertCheck { eval_time_ms, alertname, expected })
}

fn query_check(node: &Node) -> Result<QueryCheck, YamlError> {
    let mut fields = Fields::of(node, "a query test")?;
    let check = QueryCheck {
        eval_time_ms: duration(fields.take("eval_time"))?.unwrap_or_default(),
        expr: text(fields.take("expr"))?.unwrap_or_default(),
        expected: list(fields.take("exp_samples"), expected_sample)?,
    };
    fields.finish()?;
    Ok(check)
}

fn expected_sample(node: &Node) -> Result<ExpectedSample, YamlError> {
    let mut fields = Fields::of(node, "an expected sample")?;
    let sample = ExpectedSample {
        labels: text(fields.take("labels"))?.unwrap_or_default(),
        value: fields.take("value").map(number).transpose()?.unwrap_or_default(),
        histogram: text(fields.take("histogram"))?.filter(|text| !text.is_empty()),
    };
    fields.finish()?;
    Ok(sample)
}

/// A number in YAML's notation: `.inf` and `.nan` too.
fn number(node: &Node) -> Result<f64, YamlError> {
    let text = node.text()?;
    let plain = text.replace('_', "").to_lowercase();
    let special = plain.replace(".inf", "inf").replace(".nan", "nan");
    special.parse().map_err(|_| node.error(format!("cannot read `{text}` as a number")))
}

/// Unix seconds or RFC 3339, in milliseconds.
fn timestamp(node: &Node) -> Result<i64, YamlError> {
    let text = node.text()?;
    if let Ok(seconds) = text.parse::<f64>() {
        // Saturates.
        #[allow(clippy::cast_possible_truncation)]
        return Ok((seconds * 1000.0) as i64);
    }
    let moment: Result<Timestamp, _> = text.parse();
    moment.map(Timestamp::as_millisecond).map_err(|_| node.error(format!("`{text}` is neither a time as in RFC 3339 nor Unix seconds")))
}

fn text(node: Option<&Node>) -> Result<Option<String>, YamlError> {
    node.map(|node| node.text().map(str::to_owned)).transpose()
}

fn duration(node: Option<&Node>) -> Result<Option<i64>, YamlError> {
    node.map(duration_ms).transpose()
}

fn texts(node: Option<&Node>) -> Result<LabelSet, YamlError> {
    let entries = node.map(Node::map).transpose()?.unwrap_or_default();
    entries.iter().map(|(name, text)| Ok((name.name.clone(), text.text()?.to_owned()))).collect()
}

fn list<T>(node: Option<&Node>, read: impl Fn(&Node) -> Result<T, YamlError>) -> Result<Vec<T>, YamlError> {
    node.map(Node::list).transpose()?.unwrap_or_default().iter().map(read).collect()
}
