//! `/-/healthy` and `/-/ready`, for load balancers and promtool.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use crate::config::{ConfigError, Settings};
use crate::http::App;
use crate::http::failure::add_retry_after;
use crate::rules::RuleSources;

/// Liveness: the process is running.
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

/// The response on every path while the node starts.
pub async fn starting() -> Response {
    with_retry(not_ready("false"))
}

/// The response on every data path while the node shuts down, so that a load balancer switches to another node.
pub fn stopping() -> Response {
    with_retry(not_ready("true"))
}

/// Rejects `GET /-/reload` and `GET /-/quit`: following a link must not change anything.
pub async fn lifecycle_by_get() -> Response {
    (StatusCode::METHOD_NOT_ALLOWED, "Only POST or PUT requests allowed").into_response()
}

/// `POST /-/quit` (needs `web.lifecycle`): shuts down like SIGTERM.
pub async fn quit(State(app): State<Arc<App>>) -> Response {
    if !app.settings.web.lifecycle {
        return lifecycle_is_off();
    }
    tracing::info!("asked to quit");
    app.quit.cancel();
    "Requesting termination... Goodbye!".into_response()
}

/// `POST /-/reload` (needs `web.lifecycle` or `alertmanager.config_file`): reloads the scrape, rule and Alertmanager files. Other settings
/// are read only at startup; the reload fails if they are invalid or have changed, so that a typo is found before the next restart.
pub async fn reload(State(app): State<Arc<App>>) -> Response {
    // Alertmanager needs no flag for this call, and config reloaders rely on that.
    if !app.settings.web.lifecycle && app.settings.alertmanager.config_file.is_none() {
        return lifecycle_is_off();
    }
    match reload_files(&app).await {
        Ok(()) => StatusCode::OK.into_response(),
        Err(cause) => (StatusCode::INTERNAL_SERVER_ERROR, format!("failed to reload config: {cause}\n")).into_response(),
    }
}

/// Handles `POST /-/reload` and SIGHUP. The error is human-readable and stays in the notifications until a reload succeeds.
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
    // A file that fails to load does not prevent the others from loading.
    let sources = RuleSources { patterns: settings.rules.files, prometheus_config: app.settings.scraping.prometheus_config.clone() };
    // Rules are loaded last: the other files define where the alerts of a new rule are sent.
    let (scraper, alertmanager) = (app.scraper.reload().await, app.alertmanager.reload().await);
    let mut errors: Vec<String> = [scraper, app.rules.reload(&sources).await, alertmanager].into_iter().filter_map(Result::err).collect();
    errors.dedup();
    if !errors.is_empty() {
        return Err(errors.join("\n"));
    }
    if changed.is_empty() { Ok(()) } else { Err(format!("restart the node to change {}", changed.join(", "))) }
}

/// Rereads the settings, and returns them with the names of those that need a restart. Fails if the node would not start with them.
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
