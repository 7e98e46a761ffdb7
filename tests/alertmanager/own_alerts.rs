//! Tern watches itself: real faults on a running node make the alerts of `deploy/monitoring/tern.rules.yml` reach a receiver.

use std::time::Duration;

use tern_jepsen::cluster::Cluster;
use tern_jepsen::wait;

use super::scenario_file::Trouble;
use super::sink::Sink;
use crate::support::*;

const LIMIT: Duration = Duration::from_secs(120);
const EXPECTED: [&str; 6] =
    ["TernNotificationsFail", "TernTextsNotUsed", "TernRulesFail", "TernRulesLate", "TernSamplesRefused", "Watchdog"];

const RECEIVERS: &str = r#"
route:
  receiver: pager
  group_by: [alertname]
  group_wait: 0s
  group_interval: 1s
  routes: [{matchers: [alertname=Always], receiver: team, repeat_interval: 500ms}]
receivers:
  - {name: pager, webhook_configs: [{url: 'SINK/pager'}]}
  - name: team
    webhook_configs: [{url: 'SINK/revoked'}, {url: 'SINK/chat', payload: {text: '{{ template "missing" . }}'}}]
"#;

const FAULTY_RULES: &str = r#"
groups:
  - name: failing
    interval: 1s
    rules:
      - {alert: Always, expr: vector(1)}
      - {record: ambiguous, expr: 'vector(1) + on () (vector(1) or label_replace(vector(1), "a", "b", "", ""))'}
  - name: late
    interval: 1ms
    rules: [{alert: Never, expr: 'sum_over_time(vector(1)[10s:1ms]) < 0'}]
"#;

#[tokio::test]
async fn faults_of_a_running_node_are_notified_and_shown_by_status() -> TestResult {
    let (sink, folder) = (Sink::start().await?, tempfile::tempdir()?);
    sink.set_trouble("revoked", Trouble { answer: Some(403), delay_ms: 0, until_ms: i64::MAX });
    let write = |name: &str, text: &str| {
        let path = folder.path().join(name);
        std::fs::write(&path, text).map(|()| path.display().to_string())
    };
    let receivers = write("alertmanager.yml", &RECEIVERS.replace("SINK", &sink.url()))?;
    let (rules, scraping) = (write("rules.yml", FAULTY_RULES)?, write("prometheus.yml", "scrape_configs: []")?);
    let arguments = ["--alertmanager-config-file", &receivers, "--rules-files", &rules, "--prometheus-config", &scraping];
    let cluster = Cluster::start_with(TERN, 1, &arguments).await?;
    let (client, address) = (cluster.client(1), cluster.node(1)?.http.address());
    write(
        "prometheus.yml",
        &format!("scrape_configs: [{{job_name: tern, scrape_interval: 1s, static_configs: [{{targets: ['{address}']}}]}}]"),
    )?;
    expect_status(&client.post("/-/reload", &[], "").await?, 200);
    load_own_rules(&client).await?;

    let from_tomorrow = [element("early", &[], recent_second() + 86_400, 1)].into_iter().collect();
    wait::until("a notification of each fault", LIMIT, || async {
        client.ingest(&from_tomorrow).await.map_err(|error| error.to_string())?;
        let received = sink.received();
        let is_notified = |name: &str| received.iter().any(|one| one.sink == "pager" && one.body["groupLabels"]["alertname"] == name);
        let missing: Vec<&str> = EXPECTED.into_iter().filter(|name| !is_notified(name)).collect();
        if missing.is_empty() { Ok(()) } else { Err(format!("{missing:?}")) }
    })
    .await?;
    wait::until("the status to name them", LIMIT, || async {
        let status = tokio::process::Command::new(TERN).args(["admin", "--http", &address, "status"]).output().await;
        let text = String::from_utf8_lossy(&status.map_err(|error| error.to_string())?.stdout).into_owned();
        let names_all =
            ["Rule ambiguous of group failing", "many-to-many", "TernNotificationsFail"].iter().all(|words| text.contains(words));
        if names_all { Ok(()) } else { Err(text) }
    })
    .await?;
    cluster.finish()
}
