//! The paths of systems that Tern replaces: a VictoriaMetrics cluster, Mimir and Cortex.
//!
//! [`rewrite`] maps them to Tern's paths before routing, so they get the role, lane and limits of the real route. Each prefix allows only
//! the calls that it has in the original system: a proxy that opens `/select/` to readers does not thereby allow writes or admin calls.
//! Those systems are multi-tenant. Tern serves one tenant (`web.tenant`) and rejects the others instead of mixing their series.
//!
//! Sources: <https://docs.victoriametrics.com/victoriametrics/cluster-victoriametrics/#url-format>,
//! <https://grafana.com/docs/mimir/latest/references/http-api/>, <https://cortexmetrics.io/docs/api/>.

use std::borrow::Cow;
use std::sync::Arc;

use axum::body::HttpBody;
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::http::App;
use crate::http::failure::plain::PlainFailure;

/// The tenant header of Mimir and Cortex.
const TENANT_HEADER: &str = "x-scope-orgid";
const WRITE: &str = "/api/v1/write";
const RULER: &str = "/config/v1/rules";

/// Each path includes its subpaths.
const READS: [&str; 19] = [
    "/api/v1/query",
    "/api/v1/query_range",
    "/api/v1/query_exemplars",
    "/api/v1/format_query",
    "/api/v1/parse_query",
    "/api/v1/labels",
    "/api/v1/label",
    "/api/v1/series",
    "/api/v1/search",
    "/api/v1/metadata",
    "/api/v1/read",
    "/api/v1/export",
    "/api/v1/alerts",
    "/api/v1/status/buildinfo",
    "/api/v1/status/tsdb",
    "/api/v1/status/active_queries",
    "/api/v1/status/top_queries",
    "/api/v1/status/metric_names_stats",
    "/federate",
];
const WRITES: [&str; 2] = [WRITE, "/api/v1/import"];
/// The other paths that take samples.
const OTHER_WRITES: [&str; 10] = [
    "/write",
    "/api/v2/write",
    "/influx",
    "/v1/metrics",
    "/otlp",
    "/api/v1/otlp",
    "/opentelemetry",
    "/metrics/job",
    "/metrics/job@base64",
    "/ingest",
];
const IMPORTS: [&str; 3] = ["/api/v1/import", "/api/v1/import/csv", "/api/v1/import/prometheus"];
/// Paths that Tern shares with Mimir and Cortex. The tenant is checked there too.
const OWN_WITH_TENANT: [&str; 3] = ["/otlp", "/alertmanager", "/api/v1/rules"];

const SEND_OTHERWISE: &str =
    "Tern does not read this protocol; send remote write to /api/v1/write, OTLP to /otlp/v1/metrics or InfluxDB lines to /write";
const NO_LOGS_OR_TRACES: &str = "Tern stores metrics only; turn the export of logs and traces off, or send them elsewhere";
/// How the paths of OpenTelemetry's other signals end, over HTTP and gRPC.
const OTHER_SIGNALS: [&str; 6] =
    ["/v1/logs", "/v1/traces", "/v1development/profiles", ".LogsService/Export", ".TraceService/Export", ".ProfilesService/Export"];
const PAGE: &str = "the web page is at /ui/";
const CLUSTER: &str = "use /api/v1/status/cluster, or tern admin status";

/// Hints for paths that are not served. Each path includes its subpaths, also under the prefixes above.
const ADVICE: [(&[&str], &str); 21] = [
    (
        &["/api/v1/receive", "/receive", "/api/v1/prom/write", "/api/v1/push", "/push", "/api/prom/push"],
        "send remote write to /api/v1/write",
    ),
    (&["/api/v1/import/native", "/api/v1/export/native"], "use JSON lines: /api/v1/export and /api/v1/import"),
    (&["/api/v3/write_lp"], "send InfluxDB lines to /api/v2/write or /write"),
    (&["/api/put", "/opentsdb", "/datadog", "/newrelic", "/zabbixconnector", "/api/v1/json/write"], SEND_OTHERWISE),
    (&["/loki"], NO_LOGS_OR_TRACES),
    (
        &["/otlp", "/api/v1/otlp", "/opentelemetry", "/v1/metrics"],
        "send OTLP to /v1/metrics; an exporter adds that path to OTEL_EXPORTER_OTLP_ENDPOINT by itself",
    ),
    (
        &["/graphite", "/render", "/metrics/find", "/tags", "/api/v2/query", "/api/v3/query_sql"],
        "Tern answers PromQL, at /api/v1/query and /api/v1/query_range",
    ),
    (
        &["/api/v1/metrics", "/api/v1/admin/wipe"],
        "the query push_time_seconds lists pushed groups, and DELETE /metrics/job/JOB/… deletes one",
    ),
    (&["/metrics"], "push to /metrics/job/JOB, followed by any number of /NAME/VALUE"),
    (&["/api/v1/admin/tsdb/delete_series"], "use /api/v1/admin/tsdb/delete_series, without a prefix"),
    (&["/snapshot"], "use POST /api/v1/admin/tsdb/snapshot, or tern backup"),
    (&["/api/v1/cardinality", "/api/v1/user_stats"], "use /api/v1/status/tsdb"),
    (&["/vmui", "/vmalert", "/targets", "/alerts", "/rules", "/status", "/service-discovery", "/flags"], PAGE),
    (&["/api/v2/buckets", "/api/v2/orgs"], "Tern needs no buckets or organizations; send InfluxDB lines to /api/v2/write"),
    (&["/runtime_config"], "use /api/v1/status/config"),
    (&["/internal"], "Tern needs no flush, merge or cache reset: queries see every acknowledged sample"),
    (&["/ready"], "use /-/ready"),
    (&["/healthz"], "use /-/healthy"),
    (&["/ring", "/memberlist", "/services", "/ingester", "/distributor", "/admin/tenants", "/api/v1/stores"], CLUSTER),
    (&["/ruler"], "rules are listed at /api/v1/rules and changed at /config/v1/rules"),
    (&["/api/v1/silences", "/api/v1/silence"], "use the alert manager's API v2: /api/v2/silences"),
];

/// Runs before routing. The query string is preserved, including a proxy's `extra_label` and `extra_filters[]`.
pub async fn rewrite(State(app): State<Arc<App>>, mut request: Request, next: Next) -> Response {
    let uri = request.uri().clone();
    let path = &*without_double_slash(request.method(), uri.path());
    let own = own_path(request.method(), path).or_else(|| (path != uri.path()).then(|| path.to_owned()));
    if is_import_as_post(&app, own.as_deref().unwrap_or(path), &request) {
        *request.method_mut() = Method::POST;
    }
    if own.is_none() && !is_below_any(path, &OWN_WITH_TENANT) {
        return next.run(request).await;
    }
    let in_headers = request.headers().get_all(TENANT_HEADER).iter().map(|value| value.to_str().unwrap_or("?"));
    let mut tenants = split_tenant(path).map(|(_, tenant, _)| tenant).into_iter().chain(in_headers);
    if let Some(other) = tenants.find(|tenant| !is_served(tenant, &app.settings.web.tenant)) {
        return refuse(other, &app.settings.web.tenant);
    }
    let query = request.uri().query().map_or(String::new(), |query| format!("?{query}"));
    if let Some(target) = own.and_then(|own| format!("{own}{query}").parse().ok()) {
        // HTTP/2 has the host in the URI.
        let mut parts = request.uri().clone().into_parts();
        parts.path_and_query = Some(target);
        if let Ok(uri) = Uri::from_parts(parts) {
            *request.uri_mut() = uri;
        }
    }
    next.run(request).await
}

/// VictoriaMetrics imports with any method: `curl -T` sends PUT, and its own `-pushmetrics.url` GET. A proxy such as Grafana's may treat
/// every GET as a read, so a forwarded GET is an import only if authentication is enabled.
fn is_import_as_post(app: &App, path: &str, request: &Request) -> bool {
    let is_forwarded = || request.headers().keys().any(|name| name.as_str().contains("forwarded") || name == "via" || name == "x-real-ip");
    match *request.method() {
        Method::GET => is_below_any(path, &IMPORTS) && !request.body().is_end_stream() && (app.accounts.is_some() || !is_forwarded()),
        Method::PUT => IMPORTS.contains(&path),
        _ => false,
    }
}

/// Removes the second slash after a base URL that ends with one, as VictoriaMetrics does; senders treat a redirect as success. Only for
/// writes and the paths of other systems, so that admin calls cannot be reached by a second path.
fn without_double_slash<'a>(method: &Method, path: &'a str) -> Cow<'a, str> {
    // In a Pushgateway grouping key, `//` is an empty label value.
    let halves = path.split_once("//").filter(|(base, _)| !base.contains("/metrics/") && own_path(method, path).is_none());
    let is_served = |path: &String| {
        own_path(method, path).is_some_and(|own| method.is_safe() || !own.starts_with(RULER))
            || is_below_any(path, &WRITES)
            || is_below_any(path, &OTHER_WRITES)
    };
    halves.map(|(base, rest)| format!("{base}/{rest}")).filter(is_served).map_or(Cow::Borrowed(path), Cow::Owned)
}

/// A hint on what to use instead of an unknown path.
pub fn advice(path: &str) -> Option<&'static str> {
    if OTHER_SIGNALS.iter().any(|end| path.ends_with(end)) {
        return Some(NO_LOGS_OR_TRACES);
    }
    let rest = split_tenant(path).map_or(path, |(_, _, rest)| rest);
    let rest = below(rest, "/prometheus").or_else(|| below(rest, "/api/prom")).unwrap_or(rest);
    let prefixed = "below this prefix Tern serves only some calls; try the path without it, as listed in /api/v1/openapi.yaml";
    let has_stray_slash = path.contains("//") || path.ends_with('/');
    known_advice(rest)
        .or(has_stray_slash.then_some("look for a slash too many in the address"))
        .or((rest != path).then_some(prefixed))
        .or(path.ends_with("write").then_some("send remote write to /api/v1/write, or InfluxDB lines to /write"))
}

/// The hint for a path that another system has.
pub fn known_advice(path: &str) -> Option<&'static str> {
    ADVICE.iter().find(|(paths, _)| is_below_any(path, paths)).map(|(_, advice)| *advice)
}

/// Maps another system's path to Tern's.
pub fn own_path(method: &Method, path: &str) -> Option<String> {
    let is_read = |path: &str| is_below_any(path, &READS) || path == "/api/v1/rules";
    let own = match split_tenant(path) {
        Some(("insert", _, rest)) => match rest {
            "" | "/" | "/prometheus" | "/prometheus/" | "/prometheus/api/v1/push" => WRITE,
            "/opentelemetry/api/v1/push" => "/opentelemetry/v1/metrics",
            _ if is_below_any(rest, &["/influx", "/opentelemetry"]) => rest,
            _ => below(rest, "/prometheus").filter(|rest| is_below_any(rest, &WRITES))?,
        },
        // Grafana looks for the ruler under the URL of its data source.
        Some(("select", _, rest)) => {
            below(rest, "/prometheus").filter(|rest| is_read(rest) || (method.is_safe() && below(rest, RULER).is_some()))?
        }
        Some(_) => return None,
        None => match path {
            "/api/v1/push" | "/api/prom/push" | "/prometheus/api/v1/push" => WRITE,
            "/opentelemetry/api/v1/push" => "/opentelemetry/v1/metrics",
            "/api/v1/push/influx/write" => "/influx/write",
            _ => match (below(path, "/api/prom/rules"), below(path, "/api/prom")) {
                (Some(rest), _) => return Some(format!("{RULER}{rest}")),
                (None, Some(rest)) => Some(rest).filter(|rest| is_read(rest))?,
                // Mimir's reads and ruler, and the writes of single-node VictoriaMetrics.
                (None, None) => below(path, "/prometheus")
                    .filter(|rest| is_read(rest) || is_below_any(rest, &[RULER]) || is_below_any(rest, &WRITES))?,
            },
        },
    };
    Some(own.to_owned())
}

/// `/insert/0/influx/write` is `insert`, `0` and `/influx/write`.
fn split_tenant(path: &str) -> Option<(&str, &str, &str)> {
    let (service, rest) =
        path.strip_prefix('/')?.split_once('/').filter(|(service, _)| ["insert", "select", "delete"].contains(service))?;
    let (tenant, rest) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    Some((service, tenant, rest))
}

/// The rest of `path` after `start`, if `start` ends at a segment boundary.
fn below<'a>(path: &'a str, start: &str) -> Option<&'a str> {
    path.strip_prefix(start).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn is_below_any(path: &str, starts: &[&str]) -> bool {
    starts.iter().any(|start| below(path, start).is_some())
}

/// VictoriaMetrics' `ACCOUNT:0` is `ACCOUNT`.
fn is_served(tenant: &str, names: &[String]) -> bool {
    let short = |name: &str| name.strip_suffix(":0").unwrap_or(name).to_owned();
    tenant.is_empty() || names.iter().any(|name| name == "*" || short(name) == short(tenant))
}

/// Responds with 403: vmagent keeps its samples on 403, but drops them on 400.
fn refuse(tenant: &str, names: &[String]) -> Response {
    let text = format!(
        "tenant \"{tenant:.100}\" is not served: a Tern cluster is one tenant, called {} (web.tenant). Use that name, or add this one to the \
         setting; all names there share the same series. To keep tenants apart, give each a label (extra_label) or a cluster",
        names.join(" or ")
    );
    // The unread rest of the body would be parsed as the next request.
    ([(header::CONNECTION, "close")], PlainFailure::new(StatusCode::FORBIDDEN, text)).into_response()
}
