//! VictoriaMetrics' query parameters: `extra_label=NAME=VALUE` and `extra_filters[]=SELECTOR`, which add matchers to every selector of the
//! request (proxies enforce tenants with them), and `round_digits`.
//!
//! A series must match all filters. VictoriaMetrics accepts a match of any one, but a node cannot distinguish a proxy's filter from one
//! that the client added, so here another filter can only narrow the result.
//!
//! They go before a selector's own matchers, and those of the URL, where a proxy puts its own, before those of a form. Storage tries a
//! pattern only on what the earlier ones have left.

use axum::http::Uri;
use formats::url_labels::extra_label;
use model::matcher::Matcher;
use model::sample::SampleValue;
use promql::value::Value;

use super::App;
use crate::http::failure::Failure;
use crate::http::params::Params;
use crate::query::admission::QueryDeadline;
use crate::query::failure::QueryFailure;
use crate::query::patterns::PatternBudget;

/// More digits than a float has.
const DIGITS_MAX: usize = 100;

/// Limit on the matchers of all filters together.
const MATCHERS_MAX: usize = 100;
/// Limits on the bytes of all filters together, and of their copies across all selectors of a request.
const BYTES_MAX: usize = 64 << 10;
const COPIED_BYTES_MAX: usize = 4 << 20;
/// Memory overhead of a matcher.
const MATCHER_BYTES: usize = 128;

/// The matchers of all filters of a request.
pub fn enforced(app: &App, params: &Params) -> Result<Vec<Matcher>, Failure> {
    let mut matchers = Vec::new();
    let mut patterns = PatternBudget::default();
    for (name, text) in params.filters().map_err(|cause| Failure::bad_data(cause.to_owned()))? {
        if name == "extra_label" {
            let (name, value) = extra_label(text).map_err(|problem| Failure::parameter("extra_label", problem))?;
            matchers.push(Matcher::equal(name, value));
        } else {
            let filter = app.queries.parse_selector(text, &mut patterns);
            matchers.extend(filter.map_err(|failure| Failure::parameter("extra_filters[]", failure))?);
        }
        if matchers.len() > MATCHERS_MAX || bytes_of(&matchers) > BYTES_MAX {
            return Err(Failure::parameter(name, format!("more than {MATCHERS_MAX} matchers or {BYTES_MAX} bytes in all; send fewer")));
        }
    }
    // The query that they restrict may run on an async worker, so nothing is left to compute at first use.
    Matcher::analyze(&matchers);
    Ok(matchers)
}

/// Adds the request's filters to each selector. Without selectors, the filters become the only selector.
pub fn enforce(selectors: &mut Vec<Vec<Matcher>>, app: &App, params: &Params) -> Result<(), Failure> {
    let conditions = enforced(app, params)?;
    if selectors.len() * bytes_of(&conditions) > COPIED_BYTES_MAX {
        return Err(Failure::parameter("extra_filters[]", "with so many selectors send fewer or shorter filters"));
    }
    if selectors.is_empty() && !conditions.is_empty() {
        selectors.push(Vec::new());
    }
    selectors.iter_mut().for_each(|selector| drop(selector.splice(..0, conditions.iter().cloned())));
    Ok(())
}

fn bytes_of(matchers: &[Matcher]) -> usize {
    matchers.iter().map(|matcher| MATCHER_BYTES + matcher.name.len() + matcher.value.len()).sum()
}

/// Whether the request has filters.
pub fn is_restricted(params: &Params) -> bool {
    !params.filters().is_ok_and(|mut filters| filters.next().is_none())
}

/// Fails if the URL has enforced matchers. Decodes one parameter name at a time, because the request's memory is not counted yet.
pub fn refuse_enforced(uri: &Uri) -> Result<(), Failure> {
    let mut names = uri.query().unwrap_or("").split('&').filter_map(|field| field.split('=').next());
    match names.find(|name| is_restricted(&Params::from_query(name))) {
        Some(name) => Err(Failure::parameter(name, "this call is about all series or queries and cannot be limited to certain series")),
        None => Ok(()),
    }
}

/// Rounds the values of a result to `round_digits` decimal places. One value may take a microsecond, so the deadline counts.
pub fn round(value: &mut Value, params: &Params, deadline: &QueryDeadline) -> Result<(), Failure> {
    let Some(text) = params.get("round_digits") else { return Ok(()) };
    let digits = text.parse().ok().filter(|&digits| digits <= DIGITS_MAX);
    let digits: usize =
        digits.ok_or_else(|| Failure::parameter("round_digits", format!("{text:?} is not a number from 0 to {DIGITS_MAX}")))?;
    let check = || deadline.check("rounding").map_err(QueryFailure::from);
    match value {
        Value::Scalar { value, .. } => *value = rounded(*value, digits),
        Value::String { .. } => {}
        Value::Vector(samples) => {
            for sample in samples {
                check()?;
                if let SampleValue::Float(value) = &mut sample.value {
                    *value = rounded(*value, digits);
                }
            }
        }
        Value::Matrix(series) => {
            for floats in series.iter_mut().flat_map(|series| series.floats.chunks_mut(1024)) {
                check()?;
                floats.iter_mut().for_each(|(_, value)| *value = rounded(*value, digits));
            }
        }
    }
    Ok(())
}

/// Rounds through the decimal string, which gives the float nearest to the rounded number.
fn rounded(value: f64, digits: usize) -> f64 {
    // Seventeen significant digits identify a float. Printing more is slow, and changes nothing.
    if value.abs() * 10f64.powi(digits as i32) < 1e17 { format!("{value:.digits$}").parse().unwrap_or(value) } else { value }
}

#[cfg(test)]
mod tests {
    use model::labels::Labels;

    use super::*;
    use promql::value::{Sample, Series};

    #[test]
    fn values_are_rounded_to_the_digits() {
        let cases = [(1.2345, 2, 1.23), (0.1 + 0.2, 3, 0.3), (-1.5, 0, -2.0), (1e300, 5, 1e300), (f64::INFINITY, 1, f64::INFINITY)];
        for (value, digits, expected) in cases {
            assert_eq!(rounded(value, digits), expected, "{value} {digits}");
        }
        assert!(rounded(f64::NAN, 1).is_nan());
        let params = Params::from_query("round_digits=1");
        let mut vector = Value::Vector(vec![Sample { labels: Labels::empty(), time_ms: 0, value: SampleValue::Float(0.26) }]);
        let deadline = QueryDeadline::at(std::time::Instant::now() + std::time::Duration::from_secs(600));
        round(&mut vector, &params, &deadline).expect("valid");
        assert!(matches!(&vector, Value::Vector(samples) if matches!(samples[0].value, SampleValue::Float(0.3))));
        let mut matrix = Value::Matrix(vec![Series { labels: Labels::empty(), floats: vec![(0, 0.26), (1, 0.24)], histograms: vec![] }]);
        round(&mut matrix, &params, &deadline).expect("valid");
        assert!(round(&mut matrix, &params, &QueryDeadline::at(std::time::Instant::now())).is_err());
        assert!(matches!(&matrix, Value::Matrix(series) if series[0].floats == [(0, 0.3), (1, 0.2)]));
        for wrong in ["x", "-1", "101"] {
            assert!(round(&mut matrix, &Params::from_query(&format!("round_digits={wrong}")), &deadline).is_err(), "{wrong}");
        }
    }
}
