//! Request parameters that several query handlers share.

use std::collections::HashSet;

use axum::http::HeaderMap;
use model::matcher::Matcher;

use super::App;
use crate::config::Consistency;
use crate::http::failure::Failure;
use crate::http::params::Params;
use crate::query::patterns::PatternBudget;

/// Limit on `match[]` selectors: each one is a separate lookup.
const SELECTORS_MAX: usize = 1000;
/// Limit on their matchers, as in remote read. A matcher can be five bytes of a request, and is copied for each shard of another node.
const MATCHERS_MAX: usize = 10_000;

const CONSISTENCY_HEADER: &str = "x-tern-consistency";

/// Precedence: `?consistency=`, then the header, then the setting.
pub fn consistency(app: &App, params: &Params, headers: &HeaderMap) -> Result<Consistency, Failure> {
    let header = headers.get(CONSISTENCY_HEADER).and_then(|value| value.to_str().ok());
    match params.get("consistency").or(header) {
        Some(text) => Consistency::parse(text).map_err(|cause| Failure::parameter("consistency", cause)),
        None => Ok(app.settings.query.consistency),
    }
}

/// `match[]=`: vector selectors, each with at least one matcher that does not match the empty string.
pub fn selectors(app: &App, params: &Params) -> Result<Vec<Vec<Matcher>>, Failure> {
    plain_selectors(app, params).map_err(|cause| Failure::parameter("match[]", cause))
}

/// The same, where a selector may also select everything.
pub fn any_selectors(app: &App, params: &Params) -> Result<Vec<Vec<Matcher>>, Failure> {
    parsed_selectors(app, params).map_err(|cause| Failure::parameter("match[]", cause))
}

/// Like [`selectors`], but the error lacks the `invalid parameter` prefix.
pub fn plain_selectors(app: &App, params: &Params) -> Result<Vec<Vec<Matcher>>, String> {
    let selectors = parsed_selectors(app, params)?;
    if selectors.iter().any(|selector| selector.iter().all(|matcher| matcher.matches(""))) {
        return Err("match[] must contain at least one non-empty matcher".to_string());
    }
    Ok(selectors)
}

/// Duplicate selectors are dropped.
fn parsed_selectors(app: &App, params: &Params) -> Result<Vec<Vec<Matcher>>, String> {
    let mut seen = HashSet::new();
    let texts: Vec<&str> = params.all("match[]").filter(|text| seen.insert(*text)).collect();
    if texts.len() > SELECTORS_MAX {
        return Err(format!("more than {SELECTORS_MAX} different match[]; send fewer"));
    }
    let (mut patterns, mut matchers) = (PatternBudget::default(), 0);
    let parse = |text| {
        let selector = app.queries.parse_selector(text, &mut patterns).map_err(|failure| failure.to_string())?;
        matchers += selector.len();
        if matchers > MATCHERS_MAX { Err(format!("more than {MATCHERS_MAX} matchers in all match[]; send fewer")) } else { Ok(selector) }
    };
    texts.into_iter().map(parse).collect()
}

/// `count_first_value=`: whether `rate`, `irate` and `increase` count the first value of a new counter.
pub fn count_first_value(params: &Params) -> Result<bool, Failure> {
    let flag = params.flag("count_first_value").map_err(|_| Failure::parameter("count_first_value", "must be true or false"))?;
    Ok(flag.unwrap_or_default())
}
