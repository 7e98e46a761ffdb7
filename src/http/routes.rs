//! The route table: which handler serves which path.

use std::sync::Arc;

use axum::Router;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::routing::{delete, get, post, put};

use super::admin::{cluster, health, kv, refused_samples, self_metrics, tsdb};
use super::alertmanager::{api_v2, configuration, history};
use super::native::query as native_query;
use super::page::{account, changes, cluster_nodes, files as page, moved, saved};
use super::prometheus::{
    exemplars, features, federate, labels, notifications, openapi, query, remote_read, search, status as node_status, status_tsdb, targets,
};
use super::rules::{list as rule_list, native as native_rules, ruler};
use super::victoria::{export, status_queries};
use super::write::{import, influx, native, origin, otlp, push, remote_write, text};
use crate::auth::Role;
use crate::http::App;
use crate::http::access::Need;
use crate::http::admission::Lane;
use crate::http::gate::{Gate, Policy, Routes};

const READ: Need = Need::Role(Role::Read);
const WRITE: Need = Need::Role(Role::Write);
const ADMIN: Need = Need::Role(Role::Admin);

/// All HTTP routes of a running node.
pub fn router(app: Arc<App>) -> Router {
    let writes = writes().route_layer(from_fn_with_state(Arc::clone(&app), origin::track));
    let denied_writes = from_fn_with_state(Arc::clone(&app), origin::track_denied);
    Gate::new(app)
        .add(Policy::new(READ, Lane::Query).with_cors().with_tenants(), queries())
        .add(Policy::new(READ, Lane::Metadata).with_cors().with_tenants(), metadata())
        .add(Policy::new(READ, Lane::Metadata).with_cors(), name_use())
        .add(Policy::new(READ, Lane::BulkRead).with_cors().with_tenants(), bulk_reads())
        .add(Policy::new(READ, Lane::Federation).with_cors().with_tenants(), federation())
        .add(Policy::new(READ, Lane::List).with_cors(), rules().merge(targets()).merge(activity()).merge(documents()))
        .add(Policy::new(READ, Lane::Status).with_cors().with_tenants(), status())
        .add(Policy::new(READ, Lane::Status).with_cors(), node_details())
        .add(Policy::new(READ, Lane::Status).with_tenants(), page::routes().route("/ui/changes", get(changes::changes)))
        .add(Policy::new(READ, Lane::Status), monitoring())
        .add(Policy::new(Need::Account, Lane::Status).with_tenants(), influx_status().layer(from_fn(page::answer_old_links)))
        .add(Policy::new(WRITE, Lane::Write).with_tenants(), writes)
        .add(Policy::new(WRITE, Lane::Change), alert_writes().merge(saved_changes()))
        .add(Policy::new(ADMIN, Lane::Admin).with_tenants(), deletion())
        .add(Policy::new(ADMIN, Lane::Admin), admin_routes().merge(lifecycle()).merge(rule_changes()))
        .finish()
        .layer(denied_writes)
}

/// The routes that are served before the node has joined the cluster.
pub fn starting_router() -> Router {
    Router::new()
        .route("/-/healthy", get(health::healthy))
        .route("/api/v1/status/walreplay", get(node_status::wal_replay))
        .route("/api/v1/notifications", get(notifications::list_while_starting))
        .merge(page::routes())
        .fallback(health::starting)
}

/// Serves the routes both at the root and under `prefix`, for proxies that do not strip it.
pub fn below(prefix: &str, routes: Router) -> Router {
    if prefix.is_empty() {
        return routes;
    }
    Router::new().nest_service(prefix, routes.clone()).fallback_service(routes)
}

/// Sample writes. `origin` names the protocol of each path, under which its rejected samples are recorded.
fn writes() -> Routes {
    let pushes = || post(push::change).put(push::change).delete(push::change);
    Router::new()
        .route("/ingest/metrics", post(native::metrics))
        .route("/api/v1/import", post(import::json))
        .route("/api/v1/import/csv", post(import::csv))
        .route("/api/v1/import/prometheus", post(text::prometheus))
        .route("/api/v1/import/prometheus/{*path}", pushes())
        .route("/metrics/job/{*path}", pushes())
        .route("/metrics/job@base64/{*path}", pushes())
        .route("/api/v1/write", post(remote_write::handle))
        // Prometheus', Mimir's and VictoriaMetrics' paths.
        .route("/api/v1/otlp/v1/metrics", post(otlp::metrics))
        .route("/otlp/v1/metrics", post(otlp::metrics))
        .route("/opentelemetry/v1/metrics", post(otlp::metrics))
        // OTLP's own paths, which exporters append to OTEL_EXPORTER_OTLP_ENDPOINT.
        .route("/v1/metrics", post(otlp::metrics))
        .route("/opentelemetry.proto.collector.metrics.v1.MetricsService/Export", post(otlp::export))
        .route("/write", post(influx::write_v1))
        .route("/api/v2/write", post(influx::write_v2))
        .route("/influx/write", post(influx::write_v1))
        .route("/influx/api/v2/write", post(influx::write_v2))
}

/// Whole series, streamed.
fn bulk_reads() -> Routes {
    Router::new()
        .route("/api/v1/read", post(remote_read::read))
        .route("/api/v1/export", get(export::json_lines).post(export::json_lines))
        .route("/api/v1/export/csv", get(export::csv).post(export::csv))
        .route("/api/v1/export/digest", get(export::digest))
}

fn federation() -> Routes {
    Router::new().route("/federate", get(federate::federate))
}

/// The calls that InfluxDB clients make before they write.
fn influx_status() -> Routes {
    Router::new()
        .route("/query", get(influx::query).post(influx::query))
        .route("/influx/query", get(influx::query).post(influx::query))
        .route("/ping", get(influx::ping))
        .route("/influx/ping", get(influx::ping))
        .route("/health", get(influx::health))
        .route("/influx/health", get(influx::health))
}

fn queries() -> Routes {
    Router::new()
        .route("/query/instant", get(native_query::instant))
        .route("/query/range", get(native_query::range))
        .route("/api/v1/query", get(query::instant).post(query::instant))
        .route("/api/v1/query_range", get(query::range).post(query::range))
        .route("/api/v1/labels", get(labels::names).post(labels::names))
        .route("/api/v1/label/{name}/values", get(labels::values))
        .route("/api/v1/label/{name}/{*rest}", get(labels::values_of_name_with_slash))
        .route("/api/v1/series", get(labels::series).post(labels::series))
        .route("/api/v1/series/count", get(labels::series_count))
        .route("/api/v1/series/moved", get(moved::moved))
}

fn metadata() -> Routes {
    Router::new()
        .route("/api/v1/format_query", get(query::format).post(query::format))
        .route("/api/v1/parse_query", get(query::parse).post(query::parse))
        .route("/api/v1/search/metric_names", get(search::metric_names).post(search::metric_names))
        .route("/api/v1/search/label_names", get(search::label_names).post(search::label_names))
        .route("/api/v1/search/label_values", get(search::label_values).post(search::label_values))
        .route("/api/v1/query_exemplars", get(exemplars::exemplars).post(exemplars::exemplars))
        .route("/api/v1/metadata", get(exemplars::metadata))
        .route("/api/v1/status/tsdb", get(status_tsdb::tsdb))
}

/// Counts the queries of all users.
fn name_use() -> Routes {
    Router::new().route("/api/v1/status/metric_names_stats", get(status_queries::metric_names))
}

/// The state and the definitions of rules.
fn rules() -> Routes {
    Router::new()
        .route("/api/v1/rules", get(rule_list::rules))
        .route("/api/v1/alerts", get(rule_list::alerts))
        .route("/api/v1/alertmanagers", get(rule_list::alertmanagers))
        .route("/alerts/rules", get(native_rules::list))
        .route("/alerts/rules/{id}", get(native_rules::one))
        .route("/config/v1/rules", get(ruler::all))
        .route("/config/v1/rules/{namespace}", get(ruler::namespace))
        .route("/config/v1/rules/{namespace}/{group}", get(ruler::group))
        // Cortex' paths.
        .route("/api/v1/rules/{namespace}", get(ruler::namespace))
        .route("/api/v1/rules/{namespace}/{group}", get(ruler::group))
}

fn rule_changes() -> Routes {
    Router::new()
        .route("/alerts/rules", post(native_rules::create))
        .route("/alerts/rules/{id}", put(native_rules::replace).delete(native_rules::delete))
        .route("/config/v1/rules/{namespace}", post(ruler::put).delete(ruler::delete_namespace))
        .route("/config/v1/rules/{namespace}/{group}", delete(ruler::delete_group))
        .route("/api/v1/rules/{namespace}", post(ruler::put).delete(ruler::delete_namespace))
        .route("/api/v1/rules/{namespace}/{group}", delete(ruler::delete_group))
}

fn targets() -> Routes {
    Router::new()
        .route("/api/v1/targets", get(targets::targets))
        .route("/api/v1/targets/metadata", get(targets::metadata))
        .route("/api/v1/targets/relabel_steps", get(targets::relabel_steps))
        .route("/api/v1/scrape_pools", get(targets::scrape_pools))
        .route("/api/v1/scrape_pools/config", get(targets::scrape_pool_config))
        .route("/api/v1/status/config", get(node_status::config))
}

/// Status endpoints that reveal the writes, queries and alerts of all users.
fn activity() -> Routes {
    Router::new()
        .route("/api/v1/status/refused_samples", get(refused_samples::list))
        .route("/api/v1/status/active_queries", get(status_queries::active))
        .route("/api/v1/status/top_queries", get(status_queries::top))
        .route("/api/v1/status/self_metrics", get(self_metrics::families))
        .route("/api/v1/alerts/history", get(history::history))
        .route("/api/v2/{*path}", get(api_v2::read))
        .route("/alertmanager/api/v2/{*path}", get(api_v2::read))
}

/// Alerts from other servers, and silences. All methods are routed, because the Alertmanager API rejects unsupported ones itself.
fn alert_writes() -> Routes {
    let write = || post(api_v2::write).put(api_v2::write).patch(api_v2::write).delete(api_v2::write);
    Router::new().route("/api/v2/{*path}", write()).route("/alertmanager/api/v2/{*path}", write())
}

/// Saved queries and dashboards, and the list of blocks.
fn documents() -> Routes {
    Router::new()
        .route("/api/v1/saved/{kind}", get(saved::list))
        .route("/api/v1/saved/{kind}/{name}", get(saved::read))
        .route("/api/v1/status/tsdb/blocks", get(status_tsdb::blocks))
}

fn status() -> Routes {
    Router::new()
        .route("/version", get(node_status::version))
        .route("/api/v1/features", get(features::features))
        .route("/api/v1/openapi.yaml", get(openapi::openapi))
        .route("/api/v1/status/account", get(account::account))
        .route("/api/v1/status/buildinfo", get(node_status::build_info))
        .route("/api/v1/status/cluster", get(cluster_nodes::status))
        .route("/api/v1/status/runtimeinfo", get(node_status::runtime_info))
        .route("/api/v1/status/walreplay", get(node_status::wal_replay))
}

/// Status responses that may quote series or selectors.
fn node_details() -> Routes {
    Router::new().route("/api/v1/notifications", get(notifications::list)).route("/api/v1/status/flags", get(node_status::flags))
}

fn monitoring() -> Routes {
    Router::new().route("/metrics", get(self_metrics::page)).route("/api/v1/notifications/live", get(notifications::live))
}

/// Changes to saved queries and dashboards.
fn saved_changes() -> Routes {
    Router::new().route("/api/v1/saved/{kind}/{name}", put(saved::write).delete(saved::delete))
}

fn lifecycle() -> Routes {
    Router::new()
        .route("/-/reload", post(health::reload).put(health::reload).get(health::lifecycle_by_get))
        .route("/-/quit", post(health::quit).put(health::quit).get(health::lifecycle_by_get))
}

fn deletion() -> Routes {
    Router::new().route("/api/v1/admin/tsdb/delete_series", post(tsdb::delete_series).put(tsdb::delete_series))
}

fn admin_routes() -> Routes {
    Router::new()
        .route("/api/v1/admin/cluster/members", get(cluster::members))
        .route("/api/v1/admin/cluster/remove", post(cluster::remove))
        .route("/api/v1/admin/cluster/replace", post(cluster::replace))
        .route("/api/v1/admin/cluster/transfer-leader", post(cluster::transfer_leader))
        .route("/api/v1/admin/tsdb/clean_tombstones", post(tsdb::clean_tombstones).put(tsdb::clean_tombstones))
        .route("/api/v1/admin/tsdb/snapshot", post(tsdb::snapshot).put(tsdb::snapshot))
        .route("/api/v1/kv/{*key}", get(kv::read).put(kv::write).delete(kv::delete))
        .route("/alertmanager/api/v1/alerts", get(configuration::read).post(configuration::write).delete(configuration::delete))
        .route("/debug/flush", post(cluster::flush))
        .route("/debug/hash", get(cluster::content_hash))
        .route("/debug/log", get(cluster::log))
}
