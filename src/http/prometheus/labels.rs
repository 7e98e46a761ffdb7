//! `/api/v1/labels`, `/api/v1/label/<name>/values`, `/api/v1/series`.

use std::io::{self, Write};
use std::sync::Arc;

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::HeaderMap;
use axum::response::Response;
use formats::time_text::{EARLIEST_MS, LATEST_MS};

use crate::http::App;
use crate::http::admission::Read;
use crate::http::enforced_matchers;
use crate::http::failure::{Failure, Kind};
use crate::http::params::Params;
use crate::http::prometheus::envelope::{self, ResponseAnnotations};
use crate::http::prometheus::json_writer::{JsonWriter, push_pair};
use crate::http::request;
use crate::query::label_queries::{Found, LabelQuery, Scope, SeriesList};

/// `GET`, `POST /api/v1/labels`
pub async fn names(State(app): State<Arc<App>>, read: Read, headers: HeaderMap, params: Params) -> Result<Response, Failure> {
    texts(&app, read, &headers, &params, LabelQuery::Names).await
}

/// `GET /api/v1/label/<name>/values`
pub async fn values(
    State(app): State<Arc<App>>,
    path: Result<Path<String>, PathRejection>,
    read: Read,
    headers: HeaderMap,
    params: Params,
) -> Result<Response, Failure> {
    // Rejected when it is not UTF-8.
    let Path(name) = path.map_err(|rejection| Failure::bad_data(format!("invalid label name: {rejection}")))?;
    let name = unescape_name(&name).unwrap_or(name);
    if name.is_empty() {
        return Err(Failure::bad_data(format!("invalid label name: {name:?}")));
    }
    texts(&app, read, &headers, &params, LabelQuery::Values(name)).await
}

/// Label values for a name with a slash, such as `app.kubernetes.io/name`, typed unescaped or decoded by a proxy.
pub async fn values_of_name_with_slash(
    app: State<Arc<App>>,
    path: Result<Path<(String, String)>, PathRejection>,
    read: Read,
    headers: HeaderMap,
    params: Params,
) -> Result<Response, Failure> {
    let Path((first, rest)) = path.map_err(|rejection| Failure::bad_data(format!("invalid label name: {rejection}")))?;
    let no_such_path = || Failure::new(Kind::NotFound, format!("no such path: /api/v1/label/{first}/{rest}"));
    let rest = rest.strip_suffix("/values").ok_or_else(no_such_path)?;
    values(app, Ok(Path(format!("{first}/{rest}"))), read, headers, params).await
}

async fn texts(app: &App, read: Read, headers: &HeaderMap, params: &Params, question: LabelQuery) -> Result<Response, Failure> {
    let limit = params.limit("limit")?;
    let (start_ms, end_ms) = range(params)?;
    let mut selectors = request::plain_selectors(app, params).map_err(Failure::bad_data)?;
    enforced_matchers::enforce(&mut selectors, app, params)?;
    let consistency = request::consistency(app, params, headers)?;
    let scope = Scope { selectors, start_ms, end_ms, consistency };
    let Found { answer: mut texts, warnings } = app.queries.labels(scope, &read.admitted, question, one_more(limit)).await?;
    let annotations = annotations(warnings, texts.len(), limit);
    texts.truncate(limit.unwrap_or(usize::MAX));
    let values = texts.len();
    let write = move |out: &mut dyn Write| {
        let mut json = JsonWriter::new(out);
        json.list(texts.iter(), |json, text| json.text(text))?;
        json.finish()
    };
    envelope::success(read, annotations, values, write).await
}

/// `GET`, `POST /api/v1/series`
pub async fn series(State(app): State<Arc<App>>, read: Read, headers: HeaderMap, params: Params) -> Result<Response, Failure> {
    params.all_readable()?;
    if params.all("match[]").next().is_none() {
        return Err(Failure::bad_data("no match[] parameter provided"));
    }
    let limit = params.limit("limit")?;
    let (start_ms, end_ms) = range(&params)?;
    let mut selectors = request::selectors(&app, &params)?;
    enforced_matchers::enforce(&mut selectors, &app, &params)?;
    let consistency = request::consistency(&app, &params, &headers)?;
    let scope = Scope { selectors, start_ms, end_ms, consistency };
    let most = match app.settings.query.series_max {
        0 => limit,
        most => Some(limit.unwrap_or(most).min(most)),
    };
    let Found { answer: mut series, warnings } = app.queries.series(scope, &read.admitted, one_more(most)).await?;
    let annotations = annotations(warnings, series.len(), most);
    series.truncate(most.unwrap_or(usize::MAX));
    let values = series.iter().map(<[u32]>::len).sum();
    envelope::success(read, annotations, values, move |out| write_series(out, &series)).await
}

/// Each distinct label is serialized once and copied for the other series that have it, up to some megabytes of them.
fn write_series(out: &mut dyn Write, series: &SeriesList) -> io::Result<()> {
    const TEXTS_BYTES_MAX: usize = 8 << 20;
    let (mut texts, mut text_of) = (Vec::new(), vec![0..0; series.labels().len()]);
    let mut json = JsonWriter::new(out);
    json.list(series.iter(), |json, labels| {
        json.object(labels, |json, &label| {
            let text = &mut text_of[label as usize];
            if text.end == 0 {
                let (name, value) = &series.labels()[label as usize];
                let start = texts.len();
                push_pair(&mut texts, name, value);
                *text = start..texts.len();
            }
            json.raw(&texts[text.clone()]);
            if text.start > TEXTS_BYTES_MAX {
                texts.truncate(std::mem::take(text).start);
            }
            Ok(())
        })
    })?;
    json.finish()
}

/// `GET /api/v1/series/count`: counts all series, or those that match one selector.
pub async fn series_count(State(app): State<Arc<App>>, read: Read, headers: HeaderMap, params: Params) -> Result<Response, Failure> {
    let (start_ms, end_ms) = range(&params)?;
    let mut selectors = request::selectors(&app, &params)?;
    if selectors.len() > 1 {
        return Err(Failure::parameter("match[]", "one selector can be counted at a time"));
    }
    enforced_matchers::enforce(&mut selectors, &app, &params)?;
    let consistency = request::consistency(&app, &params, &headers)?;
    let found = app.queries.series_count(Scope { selectors, start_ms, end_ms, consistency }, &read.admitted).await?;
    let annotations = ResponseAnnotations { warnings: found.warnings, infos: Vec::new() };
    let count = found.answer;
    envelope::success(read, annotations, 1, move |out| write!(out, "[{count}]")).await
}

/// The time range, unbounded by default. A range that ends before it starts is empty, as in Prometheus.
fn range(params: &Params) -> Result<(i64, i64), Failure> {
    Ok((params.time("start")?.unwrap_or(EARLIEST_MS), params.time("end")?.unwrap_or(LATEST_MS)))
}

/// Fetching one more than the limit shows whether the result is truncated.
fn one_more(limit: Option<usize>) -> usize {
    limit.map_or(usize::MAX, |limit| limit.saturating_add(1))
}

fn annotations(mut warnings: Vec<String>, found: usize, limit: Option<usize>) -> ResponseAnnotations {
    if limit.is_some_and(|limit| limit < found) {
        warnings.push("results truncated due to limit".to_string());
    }
    ResponseAnnotations { warnings, infos: Vec::new() }
}

/// Hex digits of the largest code point, 10FFFF.
const CODE_DIGITS_MAX: usize = 6;

/// `U__http_2e_status` → `http.status`: how clients escape UTF-8 names in a path. `None` if the name is not validly escaped; it is then
/// used literally.
pub fn unescape_name(escaped: &str) -> Option<String> {
    let mut rest = escaped.strip_prefix("U__")?;
    let mut name = String::with_capacity(rest.len());
    while let Some(at) = rest.find('_') {
        name.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        if let Some(tail) = rest.strip_prefix('_') {
            name.push('_');
            rest = tail;
            continue;
        }
        let end = rest.find('_')?;
        let digits = &rest[..end];
        if digits.len() > CODE_DIGITS_MAX || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return None;
        }
        name.push(char::from_u32(u32::from_str_radix(digits, 16).ok()?)?);
        rest = &rest[end + 1..];
    }
    name.push_str(rest);
    Some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_names_are_read() {
        assert_eq!(unescape_name("U__http_2e_status__code").as_deref(), Some("http.status_code"));
        assert_eq!(unescape_name("U___65e5_x").as_deref(), Some("日x"));
        assert_eq!(unescape_name("U__plain").as_deref(), Some("plain"));
        for not_escaped in ["job", "U_x", "U__a_zz_b", "U__a_2e", "U__a_+2e_b", "U__a_0000002e_b", "U__a_d800_b", "U__a_"] {
            assert_eq!(unescape_name(not_escaped), None, "{not_escaped}");
        }
    }

    #[test]
    fn what_a_limit_leaves_out_is_said() {
        assert_eq!(annotations(vec![], 3, Some(2)).warnings, ["results truncated due to limit"]);
        assert!(annotations(vec![], 2, Some(2)).warnings.is_empty());
    }
}
