//! `/-/healthy` and `/-/ready`, as load balancers and promtool ask.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use crate::config::{ConfigError, Settings};
use crate::http::App;
use crate::http::failure::add_retry_after;
use crate::rules::RuleSources;

/// The process runs.
pub async fn healthy() -> &'static str {
    "Tern is Healthy.\n"
}

/// The node has replayed its log and takes part in the cluster; a load balancer may send requests.
pub async fn ready(State(app): State<Arc<App>>) -> Response {
    if app.is_stopping() {
        return not_ready("true");
    }
    if !app.node.is_ready() {
        return not_ready("false");
    }
    "Tern is Ready.\n".into_response()
}

/// Every path, while the node starts.
pub async fn starting() -> Response {
    with_retry(not_ready("false"))
}

/// Every path that reads or writes data, while the node stops: a load balancer sees it and turns to another node.
pub fn stopping() -> Response {
    with_retry(not_ready("true"))
}

/// `GET /-/reload`, `GET /-/quit`: what changes something is not asked for by following a link.
pub async fn lifecycle_by_get() -> Response {
    (StatusCode::METHOD_NOT_ALLOWED, "Only POST or PUT requests allowed").into_response()
}

/// `POST /-/quit` (needs `web.lifecycle`): as SIGTERM.
pub async fn quit(State(app): State<Arc<App>>) -> Response {
    if !app.settings.web.lifecycle {
        return lifecycle_is_off();
    }
    tracing::info!("asked to quit");
    app.quit.cancel();
    "Requesting termination... Goodbye!".into_response()
}

/// `POST /-/reload` (needs `web.lifecycle` or `alertmanager.config_file`): reads the files of scraping, rules and the alert manager again. The other settings are read once,
/// at the start; of them this says whether the file still is what runs, so that a mistyped one is not found out by the next restart.
pub async fn reload(State(app): State<Arc<App>>) -> Response {
    // Alertmanager needs no flag for this call, and the programs that watch its file rely on it.
    if !app.settings.web.lifecycle && app.settings.alertmanager.config_file.is_none() {
        return lifecycle_is_off();
    }
    match reload_files(&app).await {
        Ok(()) => StatusCode::OK.into_response(),
        Err(cause) => (StatusCode::INTERNAL_SERVER_ERROR, format!("failed to reload config: {cause}\n")).into_response(),
    }
}

/// What `POST /-/reload` and SIGHUP do. The error is for people; they are also told of it until a reload succeeds.
pub async fn reload_files(app: &App) -> Result<(), String> {
    let result = try_reload(app).await;
    match &result {
        Ok(()) => app.notifications.remove(RELOAD_FAILED),
        Err(_) => app.notifications.add(RELOAD_FAILED),
    }
    result
}

async fn try_reload(app: &App) -> Result<(), String> {
    let (settings, changed) = current_settings(app).map_err(|error| error.to_string())?;
    // One that fails does not keep the others from being read.
    let sources = RuleSources { patterns: settings.rules.files, prometheus_config: app.settings.scraping.prometheus_config.clone() };
    // The rules come last: whom a new one's alert is told to stands in the others.
    let (scraper, alertmanager) = (app.scraper.reload().await, app.alertmanager.reload().await);
    let mut errors: Vec<String> = [scraper, app.rules.reload(&sources).await, alertmanager].into_iter().filter_map(Result::err).collect();
    errors.dedup();
    if !errors.is_empty() {
        return Err(errors.join("\n"));
    }
    if changed.is_empty() { Ok(()) } else { Err(format!("restart the node to change {}", changed.join(", "))) }
}

/// The settings as a start would read them now, and the names of those that need one. Errs when the node would not start.
fn current_settings(app: &App) -> Result<(Settings, Vec<String>), ConfigError> {
    let now = app.layers.reread()?;
    let mut changed = app.layers.differences(&now);
    changed.retain(|name| name != "rules.files");
    Ok((Settings::read(&now)?, changed))
}

const RELOAD_FAILED: &str = "Configuration reload has failed.";

fn lifecycle_is_off() -> Response {
    (StatusCode::FORBIDDEN, "Lifecycle API is not enabled.").into_response()
}

fn not_ready(stopping: &'static str) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, [("x-prometheus-stopping", stopping)], "Service Unavailable").into_response()
}

fn with_retry(mut response: Response) -> Response {
    add_retry_after(&mut response);
    response
}
