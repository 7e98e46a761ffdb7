//! Composite values of OpenMetrics 2.0 (2.0.0-rc0): a whole histogram or summary on one line.
//!
//! ```text
//! {count:2,sum:1.2,bucket:[0.5:1,+Inf:2]}
//! {count:3,sum:1.2,schema:0,zero_threshold:0,zero_count:0,positive_spans:[0:2],positive_buckets:[1,2]}
//! {count:2,sum:1.2,quantile:[0.5:0.6]}
//! ```

use model::histogram::{Counts, Histogram, Span};

use super::classic_histograms::Classic;
use super::number;
use super::problem::Problem;

pub enum Composite {
    Native(Box<Histogram>),
    Classic(Classic),
    /// The quantiles are stored as buckets.
    Summary(Classic),
}

/// Reads the text between the braces.
pub fn parse(text: &[u8]) -> Result<Composite, Problem> {
    let text = std::str::from_utf8(text).map_err(|_| Problem::NotUtf8)?;
    let mut native = Histogram { sum: 0.0, ..Histogram::stale() };
    let (mut classic, mut zero_count) = (Classic::default(), 0.0);
    let (mut positive, mut negative) = (Vec::new(), Vec::new());
    let (mut is_native, mut is_summary) = (false, false);
    let mut rest = text;
    while !rest.is_empty() {
        let (name, value, behind) = field(rest)?;
        rest = behind;
        match name {
            "count" => classic.count = Some(float(value)?),
            "sum" => classic.sum = float(value)?,
            "bucket" => classic.buckets = pairs(value)?,
            "quantile" => (classic.buckets, is_summary) = (pairs(value)?, true),
            "schema" => (native.schema, is_native) = (value.parse().map_err(|_| wrong(value))?, true),
            "zero_threshold" => native.zero_threshold = float(value)?,
            "zero_count" => zero_count = float(value)?,
            "positive_spans" => native.positive_spans = spans(value)?,
            "negative_spans" => native.negative_spans = spans(value)?,
            "positive_buckets" => positive = list(value, float)?,
            "negative_buckets" => negative = list(value, float)?,
            _ => return Err(Problem::BadComposite(format!("{name:?} is unknown"))),
        }
    }
    if !is_native {
        return Ok(if is_summary { Composite::Summary(classic) } else { Composite::Classic(classic) });
    }
    native.sum = classic.sum;
    native.counts = counts(classic.count.unwrap_or_default(), zero_count, positive, negative);
    let native = native.reduced();
    native.validate()?;
    Ok(Composite::Native(Box::new(native)))
}

/// Parses `name:value`, and returns the text after the comma too. A list is in brackets.
fn field(text: &str) -> Result<(&str, &str, &str), Problem> {
    let (name, rest) = text.split_once(':').ok_or_else(|| wrong(text))?;
    let (value, rest) = match rest.strip_prefix('[') {
        Some(list) => list.split_once(']').ok_or_else(|| wrong(rest))?,
        None => rest.split_at(rest.find(',').unwrap_or(rest.len())),
    };
    let is_separated = rest.is_empty() || rest.starts_with(',');
    if is_separated { Ok((name.trim(), value.trim(), rest.strip_prefix(',').unwrap_or(rest))) } else { Err(wrong(rest)) }
}

fn wrong(text: &str) -> Problem {
    Problem::BadComposite(format!("{:?} is not understood", text.chars().take(40).collect::<String>()))
}

fn float(text: &str) -> Result<f64, Problem> {
    number::parse_value(text.trim().as_bytes()).ok_or_else(|| wrong(text))
}

fn list<T>(text: &str, element: impl Fn(&str) -> Result<T, Problem>) -> Result<Vec<T>, Problem> {
    text.split(',').filter(|part| !part.trim().is_empty()).map(element).collect()
}

fn pairs(text: &str) -> Result<Vec<(f64, f64)>, Problem> {
    list(text, |pair| {
        let (bound, count) = pair.split_once(':').ok_or_else(|| wrong(pair))?;
        Ok((float(bound)?, float(count)?))
    })
}

fn spans(text: &str) -> Result<Vec<Span>, Problem> {
    list(text, |pair| {
        let (offset, length) = pair.split_once(':').ok_or_else(|| wrong(pair))?;
        let offset = offset.trim().parse().map_err(|_| wrong(pair))?;
        Ok(Span { offset, length: length.trim().parse().map_err(|_| wrong(pair))? })
    })
}

fn counts(count: f64, zero_count: f64, positive: Vec<f64>, negative: Vec<f64>) -> Counts {
    let is_whole =
        [count, zero_count].iter().chain(&positive).chain(&negative).all(|count| count.fract() == 0.0 && (0.0..9e15).contains(count));
    if !is_whole {
        return Counts::Float { count, zero_count, positive, negative };
    }
    let whole = |counts: Vec<f64>| counts.into_iter().map(|count| count as u64).collect();
    Counts::Integer { count: count as u64, zero_count: zero_count as u64, positive: whole(positive), negative: whole(negative) }
}
