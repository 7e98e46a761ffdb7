//! Reports errors in this node's files: the Prometheus configuration, rule files and the Alertmanager configuration.
//!
//! A node starts despite such errors, because the cluster may have a valid configuration. They are shown in this node's
//! `/api/v1/notifications` and, through the meta group's store, in `/api/v1/status/cluster` and `tern admin status` on every node.

use std::sync::Arc;
use std::time::Duration;

use raft::MetaState;

use crate::alertmanager::LEFT_OUT;
use crate::coordination::store;
use crate::http::App;

/// Key prefix, followed by a node id. The value is a JSON list of strings; a node without errors has no key.
const PREFIX: &str = "tern/file-problems/";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Limits on the number and length of reported errors. The log has all errors in full.
const PROBLEMS_MAX: usize = 20;
const PROBLEM_BYTES_MAX: usize = 1000;

/// Keeps the notifications and the store up to date until the future is dropped.
pub async fn publish_config_errors(app: Arc<App>) {
    let mut told: Vec<String> = Vec::new();
    loop {
        let problems = local_problems(&app);
        told.iter().filter(|text| !problems.contains(text)).for_each(|text| app.notifications.remove(&notification(text)));
        problems.iter().filter(|text| !told.contains(text)).for_each(|text| app.notifications.add(&notification(text)));
        told = problems;
        if app.node.is_ready() && of_node(&app.node.meta(), app.node.id()) != told {
            store(&app, &told).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The errors that a node reported last.
pub fn of_node(meta: &MetaState, node: u64) -> Vec<String> {
    store::json(&meta.kv, &format!("{PREFIX}{node}")).unwrap_or_default()
}

fn notification(problem: &str) -> String {
    format!("Configuration is not in force as written: {problem}")
}

fn local_problems(app: &App) -> Vec<String> {
    let unusable = "the alert manager's file cannot be used; the log and `tern check alertmanager FILE` say why";
    let alertmanager =
        app.alertmanager.last_reload().error.map(|error| if error.ends_with(LEFT_OUT) { error } else { unusable.to_owned() });
    let errors = [app.scraper.last_reload().error, app.rules.last_reload().error, alertmanager];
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
