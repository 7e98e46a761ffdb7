//! `/api/v1/query_exemplars`, `/api/v1/metadata`.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use formats::number::{push_timestamp, push_value};
use formats::time_text::{EARLIEST_MS, LATEST_MS};
use model::labels::METRIC_NAME;
use serde_json::{Value, json};
use storage::{Exemplar, Metadata, MetricType, SeriesExemplars};

use crate::clock;
use crate::http::App;
use crate::http::admission::Read;
use crate::http::enforced_matchers;
use crate::http::failure::Failure;
use crate::http::params::Params;
use crate::http::prometheus::envelope::{self, ResponseAnnotations};
use crate::http::prometheus::json_writer::JsonWriter;
use crate::http::request;
use crate::query::exemplars::{ExemplarScope, MetadataByMetric};
use crate::query::label_queries::{LabelQuery, Scope};

/// OpenMetrics names the families of these types without the suffix that their series have.
const SUFFIXES: [(MetricType, &str); 2] = [(MetricType::Counter, "_total"), (MetricType::Info, "_info")];

/// `GET`, `POST /api/v1/query_exemplars`: the exemplars of all series selected in the query.
pub async fn exemplars(State(app): State<Arc<App>>, read: Read, headers: HeaderMap, params: Params) -> Result<Response, Failure> {
    let start_ms = params.time("start")?.unwrap_or(EARLIEST_MS);
    let end_ms = params.time("end")?.unwrap_or(LATEST_MS);
    if end_ms < start_ms {
        return Err(Failure::bad_data("end timestamp must not be before start timestamp"));
    }
    let expression = app.queries.parse(params.get("query").unwrap_or("")).map_err(|failure| Failure::bad_data(failure.to_string()))?;
    let mut selectors: Vec<_> = expression.selectors().iter().map(|selector| selector.matchers.clone()).collect();
    if !selectors.is_empty() {
        enforced_matchers::enforce(&mut selectors, &app, &params)?;
    }
    if selectors.is_empty() {
        return Ok(StatusCode::NO_CONTENT.into_response());
    }
    let consistency = request::consistency(&app, &params, &headers)?;
    // Grafana probes this call once, with milliseconds for seconds, and hides exemplars until the page is reloaded if it fails. Nothing can
    // be stored so far ahead, so the response needs no quorum.
    if start_ms > clock::now_ms().saturating_mul(2) {
        return Ok(envelope::small(&json!([])));
    }
    let found = app.queries.exemplars(ExemplarScope { selectors, start_ms, end_ms, consistency }, &read.admitted).await?;
    let annotations = ResponseAnnotations { warnings: found.warnings, infos: Vec::new() };
    let list = found.answer;
    let values = list.series().iter().map(|(labels, exemplars)| labels.len() + exemplars.len() * 4).sum();
    envelope::success(read, annotations, values, move |out| {
        let mut json = JsonWriter::new(out);
        json.list(list.series(), write_series)?;
        json.finish()
    })
    .await
}

fn write_series(json: &mut JsonWriter<'_>, (labels, exemplars): &SeriesExemplars) -> io::Result<()> {
    json.raw(b"{\"seriesLabels\":");
    json.labels(labels)?;
    json.raw(b",\"exemplars\":");
    json.list(exemplars, |json, exemplar| write_exemplar(json, exemplar))?;
    json.raw(b"}");
    Ok(())
}

fn write_exemplar(json: &mut JsonWriter<'_>, exemplar: &Exemplar) -> io::Result<()> {
    json.raw(b"{\"labels\":");
    json.object(&exemplar.labels, |json, (name, value)| json.pair(name, value))?;
    json.raw(b",\"value\":\"");
    push_value(&mut json.buffer, exemplar.value);
    json.raw(b"\",\"timestamp\":");
    push_timestamp(&mut json.buffer, exemplar.timestamp_ms);
    json.raw(b"}");
    Ok(())
}

/// `GET /api/v1/metadata`. Unlike in Prometheus, an OpenMetrics family is also listed under the name of its series, where Grafana looks for
/// it.
pub async fn metadata(State(app): State<Arc<App>>, read: Read, headers: HeaderMap, params: Params) -> Result<Response, Failure> {
    let most = number(&params, "limit")?.unwrap_or(-1);
    let most_of_metric = number(&params, "limit_per_metric")?.unwrap_or(-1);
    let metric = params.get("metric");
    let consistency = request::consistency(&app, &params, &headers)?;
    let (mut found, warnings) = app.queries.metadata(metric.map(str::to_string), consistency, &read.admitted).await?;
    let family = metric.and_then(|metric| SUFFIXES.iter().find_map(|(_, suffix)| metric.strip_suffix(suffix)));
    if let Some(family) = family.filter(|_| found.all().is_empty()) {
        found = app.queries.metadata(Some(family.to_string()), consistency, &read.admitted).await?.0;
    }
    let mut selectors = Vec::new();
    enforced_matchers::enforce(&mut selectors, &app, &params)?;
    let is_restricted = !selectors.is_empty();
    let mut listed: Vec<Listed> = found.all().iter().map(|entry| Listed { suffixed: None, entry: Arc::clone(entry) }).collect();
    if is_restricted || found.all().iter().any(|entry| missing_suffix(entry).is_some()) {
        let names = metric_names(&app, &read, Scope { selectors, start_ms: EARLIEST_MS, end_ms: LATEST_MS, consistency }).await?;
        // Metadata has no labels, so a request that is restricted to certain series gets the metadata of their metric names.
        listed.retain(|listed| !is_restricted || names.contains(listed.name()));
        listed.extend(names.iter().flat_map(|name| of_family(&found, name)));
        listed.sort_by(|left, right| left.name().cmp(right.name()));
    }
    listed.retain(|listed| metric.is_none_or(|metric| metric == listed.name()));
    let metrics = usize::try_from(most).unwrap_or(usize::MAX);
    let entries = usize::try_from(most_of_metric).ok().filter(|&most| most > 0).unwrap_or(usize::MAX);
    let annotations = ResponseAnnotations { warnings, infos: Vec::new() };
    envelope::success(read, annotations, listed.len() * 4, move |out| {
        let _counted = &found;
        out.write_all(b"{")?;
        for (at, list) in listed.chunk_by(|left, right| left.name() == right.name()).take(metrics).enumerate() {
            write!(out, "{}{}:", if at == 0 { "" } else { "," }, json!(list[0].name()))?;
            envelope::write_array(out, list.iter().take(entries).map(|listed| metadata_json(&listed.entry)))?;
        }
        out.write_all(b"}")
    })
    .await
}

/// An entry of the response. It copies no text: there may be hundreds of thousands.
struct Listed {
    /// The name of the family's series, if the entry is listed under that.
    suffixed: Option<Arc<str>>,
    entry: Arc<Metadata>,
}

impl Listed {
    fn name(&self) -> &str {
        self.suffixed.as_deref().unwrap_or(&self.entry.metric)
    }
}

/// The suffix that the series of this family have, and its name lacks.
fn missing_suffix(entry: &Metadata) -> Option<&'static str> {
    let (_, suffix) = SUFFIXES.into_iter().find(|(metric_type, _)| *metric_type == entry.metric_type)?;
    (!entry.metric.ends_with(suffix)).then_some(suffix)
}

/// The entries of the counter or info family whose series have this name, unless the name has metadata of its own.
fn of_family(found: &MetadataByMetric, name: &Arc<str>) -> Vec<Listed> {
    let split = SUFFIXES.into_iter().find_map(|(_, suffix)| Some((name.strip_suffix(suffix)?, suffix)));
    let Some((family, suffix)) = split.filter(|_| found.get(name).is_empty()) else { return Vec::new() };
    let entries = found.get(family).iter().filter(|entry| missing_suffix(entry) == Some(suffix));
    entries.map(|entry| Listed { suffixed: Some(Arc::clone(name)), entry: Arc::clone(entry) }).collect()
}

async fn metric_names(app: &App, read: &Read, scope: Scope) -> Result<BTreeSet<Arc<str>>, Failure> {
    let question = LabelQuery::Values(METRIC_NAME.to_string());
    let names = app.queries.labels(scope, &read.admitted, question, usize::MAX).await?;
    Ok(names.answer.iter().cloned().collect())
}

fn metadata_json(entry: &Metadata) -> Value {
    json!({"type": entry.metric_type.as_str(), "help": entry.help, "unit": entry.unit})
}

/// Parses a number as Prometheus does here; a negative number means no limit.
fn number(params: &Params, name: &str) -> Result<Option<i64>, Failure> {
    let parse = |text: &str| text.parse().map_err(|_| Failure::bad_data(format!("{name} must be a number")));
    params.get(name).map(parse).transpose()
}

#[cfg(test)]
mod tests {
    use model::labels::Labels;

    use super::*;

    #[test]
    fn an_exemplar_is_printed_as_upstream_does() {
        let exemplar =
            Exemplar { timestamp_ms: 1_600_096_945_479, value: 6.0, labels: vec![("traceID".into(), "EpTxMJ40fUus7aGY".into())] };
        let series = (Labels::from_pairs([("__name__", "test_exemplar_metric_total"), ("job", "prometheus")]), vec![exemplar.into()]);
        let mut text = Vec::new();
        let mut json = JsonWriter::new(&mut text);
        write_series(&mut json, &series).and_then(|()| json.finish()).expect("memory");
        assert_eq!(
            serde_json::from_slice::<Value>(&text).expect("JSON"),
            json!({
                "seriesLabels": {"__name__": "test_exemplar_metric_total", "job": "prometheus"},
                "exemplars": [{"labels": {"traceID": "EpTxMJ40fUus7aGY"}, "value": "6", "timestamp": 1600096945.479}],
            })
        );
    }

    #[test]
    fn limits_are_numbers() {
        let params = Params::from_query("limit=x&limit_per_metric=-1");
        assert_eq!(number(&params, "limit").expect_err("wrong").text, "limit must be a number");
        assert_eq!(number(&params, "limit_per_metric").expect("right"), Some(-1));
        assert_eq!(number(&params, "absent").expect("right"), None);
    }
}
