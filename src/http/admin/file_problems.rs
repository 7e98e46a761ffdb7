//! Reports errors in this node's files: the Prometheus configuration, rule files and the Alertmanager configuration.
//!
//! A node starts despite such errors, because the cluster may have a valid configuration. Through the meta group's store they are shown in
//! `/api/v1/admin/cluster/members` and `tern admin status` on every node.
//!
//! Only admins read them. An error quotes its file, and no parser can tell which part of an invalid file is a secret. Everyone else is told
//! [`SUMMARY`], in `/api/v1/status/cluster` and in this node's `/api/v1/notifications`.

use std::sync::Arc;
use std::time::Duration;

use raft::MetaState;

use crate::coordination::store;
use crate::http::App;

/// Key prefix, followed by a node id. The value is a JSON list of strings; a node without errors has no key.
const PREFIX: &str = "tern/file-problems/";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Limits on the number and length of reported errors. The log has all errors in full.
const PROBLEMS_MAX: usize = 20;
const PROBLEM_BYTES_MAX: usize = 1000;
const SUMMARY: &str = "a file has errors; see the log, or run `tern admin status` as an admin";

/// Keeps the notifications and the store up to date until the future is dropped.
pub async fn publish_config_errors(app: Arc<App>) {
    let (notification, mut is_told) = (format!("Configuration is not in force as written: {SUMMARY}"), false);
    loop {
        let problems = local_problems(&app);
        match (is_told, problems.is_empty()) {
            (false, false) => app.notifications.add(&notification),
            (true, true) => app.notifications.remove(&notification),
            _ => {}
        }
        is_told = !problems.is_empty();
        if app.node.is_ready() && of_node(&app.node.meta(), app.node.id()) != problems {
            store(&app, &problems).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// What any reader may know of [`of_node`].
pub fn summary(meta: &MetaState, node: u64) -> Vec<&'static str> {
    Vec::from_iter((!of_node(meta, node).is_empty()).then_some(SUMMARY))
}

/// The errors that a node reported last.
pub(super) fn of_node(meta: &MetaState, node: u64) -> Vec<String> {
    store::json(&meta.kv, &format!("{PREFIX}{node}")).unwrap_or_default()
}

fn local_problems(app: &App) -> Vec<String> {
    let errors = [app.scraper.last_reload().error, app.rules.last_reload().error, app.alertmanager.last_reload().error];
    let mut lines = errors.iter().flatten().flat_map(|error| error.lines());
    let shortened = |line: &str| line[..line.floor_char_boundary(PROBLEM_BYTES_MAX)].to_owned();
    let mut problems: Vec<String> = lines.by_ref().take(PROBLEMS_MAX).map(shortened).collect();
    // Scraping and rules both report an unreadable prometheus.yml.
    problems.dedup();
    let more = lines.count();
    problems.extend((more > 0).then(|| format!("{more} more problems are in the log")));
    problems
}

async fn store(app: &App, problems: &[String]) {
    let key = format!("{PREFIX}{}", app.node.id());
    let value = serde_json::Value::from(problems).to_string().into_bytes();
    let change = store::set(key, (!problems.is_empty()).then_some(value));
    if let Err(error) = store::write(&app.node, Vec::new(), vec![change], store::deadline()).await {
        tracing::debug!(%error, "store the problems of this node's files");
    }
}
