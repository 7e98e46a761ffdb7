//! The alert manager on running nodes: each notification is sent once, even while the sending node dies, and Debian's amtool works.

#[path = "../alerting/tests/manager/has.rs"]
mod has;
#[path = "../alerting/tests/manager/scenario_file.rs"]
mod scenario_file;
mod scenario;
mod sink;
mod own_alerts;
mod generated;
mod differential;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::StreamExt;
use serde_json::{Value, json};
use tern_jepsen::client::{Answer, Client, http_builder};
use tern_jepsen::cluster::Cluster;
use tern_jepsen::{peers, wait};

use self::scenario::{play, scenarios, shared};
use self::scenario_file::{Received, Trouble};
use self::sink::Sink;
use crate::support::*;

/// Single nodes that play scenarios side by side.
const AT_ONCE: usize = 6;
const JSON: [(&str, &str); 1] = [("content-type", "application/json")];

#[tokio::test]
async fn scenarios_go_as_written() -> TestResult {
    let scenarios = scenarios();
    let played = futures::stream::iter(&scenarios).map(|scenario| play(scenario, 1)).buffer_unordered(AT_ONCE);
    let failures: Vec<String> = played.filter_map(async |played| played.err().map(|error| format!("{error:#}"))).collect().await;
    ensure!(failures.is_empty(), "{} of {} scenarios failed:\n{}", failures.len(), scenarios.len(), failures.join("\n\n"));
    Ok(())
}

#[tokio::test]
async fn three_nodes_tell_as_one() -> TestResult {
    for scenario in scenarios().iter().filter(|scenario| ["silences", "late-members"].iter().any(|name| scenario.name().contains(name))) {
        play(scenario, 3).await?;
    }
    Ok(())
}

/// Three nodes that tell `hook` about groups of `alertname`, a second after they begin.
async fn telling(sink: &Sink, folder: &Path) -> anyhow::Result<Cluster> {
    let config = folder.join("alertmanager.yml");
    let text = format!(
        "route: {{receiver: hook, group_by: [alertname], group_wait: 1s, group_interval: 2s}}\n\
         receivers: [{{name: hook, webhook_configs: [{{url: '{}/hook'}}]}}]\n",
        sink.url()
    );
    std::fs::write(&config, text)?;
    Cluster::start_with(TERN, 3, &["--alertmanager-config-file", &config.to_string_lossy()]).await
}

async fn post_alerts(client: &Client, alerts: Value) -> anyhow::Result<()> {
    let answer = client.post("/api/v2/alerts", &JSON, alerts.to_string()).await?;
    ensure!(answer.status == 200, "{answer:?}");
    Ok(())
}

async fn meta_leader(client: &Client) -> anyhow::Result<u64> {
    let status = client.get("/api/v1/status/cluster", &[]).await?.data()?;
    let groups = status["groups"].as_array().context("groups")?;
    groups.iter().find(|group| group["group"] == 0).and_then(|group| group["leader"].as_u64()).context("a leader of the meta group")
}

/// Waits for notifications of this kind and answers all of them.
async fn wait_for(sink: &Sink, what: &str, wanted: impl Fn(&Received) -> bool) -> anyhow::Result<Vec<Received>> {
    let look = || {
        let found: Vec<Received> = sink.received().into_iter().filter(|received| wanted(received)).collect();
        async move { if found.is_empty() { Err("nothing yet".to_owned()) } else { Ok(found) } }
    };
    Ok(wait::until(what, Duration::from_secs(30), look).await?)
}

#[tokio::test]
async fn thousands_of_groups_of_one_sender_do_not_hold_up_another_at_their_receiver() -> TestResult {
    let (sink, folder) = (Sink::start().await?, tempfile::tempdir()?);
    let (config, route) =
        (folder.path().join("alertmanager.yml"), json!({"receiver": "hook", "group_by": ["alertname"], "group_wait": "0s"}));
    let receiver = json!({"name": "hook", "webhook_configs": [{"url": format!("{}/hook", sink.url())}]});
    std::fs::write(&config, json!({"route": route, "receivers": [receiver]}).to_string())?;
    let flags = ["--alertmanager-config-file", &config.to_string_lossy(), "--alertmanager-concurrency", "4"];
    let cluster = Cluster::start_with(TERN, 1, &flags).await?;
    sink.set_trouble("hook", Trouble { answer: None, delay_ms: 200, until_ms: i64::MAX });
    // More than the memory for attempts lets one sender start.
    post_alerts(&cluster.client(1), (0..8000).map(|number| json!({"labels": {"alertname": format!("Flood{number}")}})).collect()).await?;
    wait_for(&sink, "the flood", |_| true).await?;
    let other = http_builder().local_address(std::net::IpAddr::from([127, 0, 0, 2])).build()?;
    let post = other.post(format!("http://{}/api/v2/alerts", cluster.node(1)?.http.address())).header(JSON[0].0, JSON[0].1);
    post.body(json!([{"labels": {"alertname": "Other"}}]).to_string()).send().await?.error_for_status()?;
    wait_for(&sink, "the other sender's alert", |received| received.body["groupLabels"]["alertname"] == "Other").await?;
    cluster.finish()
}

#[tokio::test]
async fn a_leader_that_dies_while_it_tells_costs_one_repetition_with_the_same_key() -> TestResult {
    let (sink, folder) = (Sink::start().await?, tempfile::tempdir()?);
    let mut cluster = telling(&sink, folder.path()).await?;
    for round in 1..=3 {
        let name = format!("Round{round}");
        // The receiver has the notification and does not answer before the leader is dead.
        sink.set_trouble("hook", Trouble { answer: None, delay_ms: 60_000, until_ms: now_ms() + 60_000 });
        let survivor = cluster.client(meta_leader(&cluster.client(1)).await? % 3 + 1);
        post_alerts(&survivor, json!([{"labels": {"alertname": name}}])).await?;
        let is_round = |received: &Received| received.body["groupLabels"]["alertname"] == name.as_str();
        let first = wait_for(&sink, "the first attempt", is_round).await?;
        sink.set_trouble("hook", Trouble::default());
        let leader = meta_leader(&survivor).await?;
        cluster.kill(leader)?;
        let again = wait_for(&sink, "the repetition", |received| is_round(received) && received.counts).await?;
        assert_eq!(again[0].key, first[0].key);

        cluster.start_node(leader)?;
        cluster.wait_ready().await?;
        post_alerts(
            &survivor,
            json!([{"labels": {"alertname": name}, "endsAt": "2020-01-01T00:00:00Z", "startsAt": "2019-01-01T00:00:00Z"}]),
        )
        .await?;
        wait_for(&sink, "the end", |received| is_round(received) && received.body["status"] == "resolved").await?;
        let mut keys: BTreeMap<String, usize> = BTreeMap::new();
        sink.received().into_iter().filter(is_round).for_each(|received| *keys.entry(received.key).or_default() += 1);
        let mut counts: Vec<usize> = keys.into_values().collect();
        counts.sort_unstable();
        assert_eq!(counts, [1, 2], "one beginning that was repeated once, one end");
    }
    cluster.finish()
}

#[tokio::test]
async fn a_fallback_receiver_gets_the_default_text_though_the_leader_dies_while_it_tells() -> TestResult {
    let (sink, folder) = (Sink::start().await?, tempfile::tempdir()?);
    let config = folder.path().join("alertmanager.yml");
    let text = "
route: {receiver: chat, group_wait: 0s, group_interval: 1h, resolved_at_once: true}
receivers:
- {name: chat, fallback_receiver: next, webhook_configs: [{url: 'SINK/revoked'}]}
- {name: next, webhook_configs: [{url: 'SINK/next', payload: {status: '{{ .Status }}', text: '{{ .NoSuchField }}'}}]}";
    std::fs::write(&config, text.replace("SINK", &sink.url()))?;
    let mut cluster = Cluster::start_with(TERN, 3, &["--alertmanager-config-file", &config.to_string_lossy()]).await?;
    sink.set_trouble("revoked", Trouble { answer: Some(403), delay_ms: 0, until_ms: i64::MAX });
    sink.set_trouble("next", Trouble { answer: None, delay_ms: 60_000, until_ms: i64::MAX });
    let survivor = cluster.client(meta_leader(&cluster.client(1)).await? % 3 + 1);
    // Answered once the configuration holds, and without `web.lifecycle`.
    assert_eq!(survivor.post("/-/reload", &[], String::new()).await?.status, 200);
    post_alerts(&survivor, json!([{"labels": {"alertname": "Full"}}])).await?;
    let first = wait_for(&sink, "the first attempt", |received| received.sink == "next").await?.remove(0);
    let text = first.body["text"].as_str().context("a text")?;
    assert!(["[FIRING:1] Full", "NoSuchField", "status code 403"].iter().all(|part| text.contains(part)), "{text}");

    sink.set_trouble("next", Trouble::default());
    let leader = meta_leader(&survivor).await?;
    cluster.kill(leader)?;
    let again = wait_for(&sink, "the repetition", |received| received.counts).await?;
    assert_eq!(again[0].key, first.key);
    cluster.start_node(leader)?;
    cluster.wait_ready().await?;
    post_alerts(&survivor, json!([{"labels": {"alertname": "Full"}, "endsAt": "2020-01-01T00:00:00Z"}])).await?;
    wait_for(&sink, "the end, an hour before the next flush", |received| received.body["status"] == "resolved").await?;
    cluster.finish()
}

#[tokio::test]
async fn silences_and_history_survive_a_restart_of_all_nodes() -> TestResult {
    let (sink, folder) = (Sink::start().await?, tempfile::tempdir()?);
    let mut cluster = telling(&sink, folder.path()).await?;
    let silence = json!({
        "matchers": [{"name": "alertname", "value": "Muted", "isRegex": false}],
        "startsAt": "2020-01-01T00:00:00Z", "endsAt": "2100-01-01T00:00:00Z", "createdBy": "me", "comment": "maintenance",
    });
    let created = cluster.client(2).post("/api/v2/silences", &JSON, silence.to_string()).await?;
    expect_status(&created, 200);
    let id = created.json()?["silenceID"].clone();
    post_alerts(&cluster.client(3), json!([{"labels": {"alertname": "Muted"}}, {"labels": {"alertname": "Loud"}}])).await?;
    wait_for(&sink, "a notification", |_| true).await?;
    let told = || async {
        let history = cluster.client(1).get("/api/v1/alerts/history", &[("filter", "alertname=Loud")]).await;
        match history.map_err(anyhow::Error::from).and_then(|answer| answer.data()) {
            Ok(data) if data["episodes"][0]["notifications"][0]["result"] == "delivered" => Ok(data),
            other => Err(format!("{other:?}")),
        }
    };
    let before = wait::until("the history", Duration::from_secs(10), told).await?;

    cluster.kill_all()?;
    for number in cluster.numbers() {
        cluster.start_node(number)?;
    }
    cluster.wait_ready().await?;
    for (_, client) in cluster.clients() {
        let listed = client.get("/api/v2/silences", &[]).await?.json()?;
        assert_eq!((&listed[0]["id"], listed[0]["status"]["state"].as_str()), (&id, Some("active")));
        let muted = client.get("/api/v2/alerts", &[("filter", "alertname=Muted")]).await?.json()?;
        assert_eq!(muted[0]["status"]["silencedBy"], json!([id]), "{muted}");
        let after = client.get("/api/v1/alerts/history", &[("filter", "alertname=Loud")]).await?.data()?;
        assert_eq!(after["episodes"][0]["notifications"], before["episodes"][0]["notifications"]);
    }
    assert!(sink.received().iter().all(|received| received.body["groupLabels"]["alertname"] == "Loud"));
    cluster.finish()
}

#[tokio::test]
async fn fields_of_a_later_alertmanager_are_left_out_and_reported() -> TestResult {
    let (sink, folder) = (Sink::start().await?, tempfile::tempdir()?);
    let config = folder.path().join("alertmanager.yml");
    let receiver = format!("{{name: a, pigeon_configs: [{{}}], webhook_configs: [{{url: '{}/hook', retries: 3}}]}}", sink.url());
    std::fs::write(&config, format!("route: {{receiver: a, group_wait: 0s}}\nreceivers: [{receiver}]\n"))?;
    let cluster = Cluster::start_with(TERN, 1, &["--alertmanager-config-file", &config.to_string_lossy()]).await?;
    let client = cluster.client(1);
    wait::until("both fields to be reported", Duration::from_secs(60), || async {
        let status = client.get("/api/v1/admin/cluster/members", &[]).await.map_err(|error| error.to_string())?.text();
        if status.contains("field pigeon_configs") && status.contains("field retries") { Ok(()) } else { Err(status) }
    })
    .await?;
    post_alerts(&client, json!([{"labels": {"alertname": "A"}}])).await?;
    wait_for(&sink, "a notification", |_| true).await?;
    let check = Command::new(TERN).args(["check", "alertmanager"]).arg(&config).output()?;
    ensure!(!check.status.success() && String::from_utf8_lossy(&check.stdout).contains("would use the rest"), "{check:?}");
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn a_configuration_that_is_wrong_leaves_the_old_one_in_force() -> TestResult {
    let (sink, folder) = (Sink::start().await?, tempfile::tempdir()?);
    let config = folder.path().join("alertmanager.yml");
    let write = |receiver: &str| {
        let hook = format!("{{name: first, webhook_configs: [{{url: '{}/hook'}}]}}", sink.url());
        std::fs::write(&config, format!("route: {{receiver: {receiver}, group_wait: 0s}}\nreceivers: [{hook}]\n"))
    };
    write("first")?;
    let arguments = ["--alertmanager-config-file", &config.to_string_lossy(), "--web-lifecycle", "true"];
    let cluster = Cluster::start_with(TERN, 1, &arguments).await?;
    let client = cluster.client(1);
    wait::until("the first configuration", Duration::from_secs(20), || async {
        let status = client.get("/api/v2/status", &[]).await.map_err(|error| error.to_string())?.text();
        if status.contains("first") { Ok(()) } else { Err(status) }
    })
    .await?;
    write("second")?;
    let refused = client.post("/-/reload", &[], "").await?;
    assert!(refused.status == 500 && refused.text().contains("undefined receiver \"second\""), "{}", refused.text());
    assert!(client.get("/metrics", &[]).await?.text().contains("alertmanager_config_last_reload_successful 0\n"));
    post_alerts(&client, json!([{"labels": {"alertname": "A"}}])).await?;
    wait_for(&sink, "a notification by the old configuration", |_| true).await?;
    write("first")?;
    expect_status(&client.post("/-/reload", &[], "").await?, 200);
    assert!(client.get("/metrics", &[]).await?.text().contains("alertmanager_config_last_reload_successful 1\n"));
    cluster.finish()
}

/// amtool and the node that it asks.
struct Amtool {
    program: PathBuf,
    url: String,
}

impl Amtool {
    /// What one command prints when it succeeds.
    fn prints(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let mut command = Command::new(&self.program);
        let output = command.args(arguments).arg(format!("--alertmanager.url={}", self.url)).stdin(Stdio::null()).output()?;
        let (printed, complaint) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        ensure!(output.status.success(), "amtool {arguments:?}: {}: {printed}{complaint}", output.status);
        Ok(printed.into_owned())
    }
}

fn amtool() -> Option<PathBuf> {
    let found = std::env::var_os("AMTOOL").map(PathBuf::from).or_else(|| peers::installed("amtool"));
    if found.is_none() {
        eprintln!("\n*** SKIPPED: amtool is not installed. apt-get install prometheus-alertmanager ***\n");
    }
    found
}

#[tokio::test]
async fn debians_amtool_works_against_any_node() -> TestResult {
    let (Some(program), Some(config)) = (amtool(), shared("alertmanager/valid/conf.routing.yml")) else { return Ok(()) };
    let cluster = Cluster::start_with(TERN, 3, &["--alertmanager-config-file", &config.to_string_lossy()]).await?;
    for number in cluster.numbers() {
        let amtool = Amtool { program: program.clone(), url: format!("http://{}", cluster.node(number)?.http.address()) };
        let (name, matcher) = (format!("From{number}"), format!("alertname=From{number}"));
        amtool.prints(&["alert", "add", &name, "severity=page", "--annotation=summary=text"])?;
        let listed = amtool.prints(&["alert", "query", &matcher, "-o", "json"])?;
        let listed: Value = serde_json::from_str(&listed)?;
        assert_eq!(listed[0]["labels"], json!({"alertname": name, "severity": "page"}));

        let id = amtool.prints(&["silence", "add", &matcher, "--comment=test", "--author=me", "--duration=1h"])?;
        let id = id.trim();
        assert!(amtool.prints(&["silence", "query"])?.contains(id));
        assert_eq!(amtool.prints(&["alert", "query", &matcher, "-o", "json"])?.trim(), "[]", "silenced ones are not shown");
        amtool.prints(&["silence", "update", "--duration=2h", id])?;
        amtool.prints(&["silence", "expire", id])?;
        assert!(!amtool.prints(&["silence", "query"])?.contains(id));

        assert_eq!(amtool.prints(&["config", "routes", "test", "test=2"])?.trim(), "test1,test2");
        assert!(amtool.prints(&["config", "routes", "show"])?.contains("test1"));
        assert!(amtool.prints(&["cluster", "show"])?.contains("ready"));
    }
    cluster.finish()
}

#[test]
fn check_says_what_amtool_says() -> TestResult {
    let (Some(program), Some(folder)) = (amtool(), shared("alertmanager/valid")) else { return Ok(()) };
    let run = |program: &Path, arguments: &[&str], file: &Path| -> anyhow::Result<(bool, String)> {
        let output = Command::new(program).args(arguments).arg(file).output()?;
        Ok((output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned()))
    };
    let mut equal = 0;
    for entry in std::fs::read_dir(folder)? {
        let file = entry?.path();
        let ours = run(Path::new(TERN), &["check", "alertmanager"], &file)?;
        assert!(ours.0, "{}", ours.1);
        let theirs = run(&program, &["check-config"], &file)?;
        // What Debian's version does not know yet, it refuses.
        if theirs.0 {
            let plain: String = ours.1.lines().filter(|line| !line.contains("WARNING")).map(|line| format!("{line}\n")).collect();
            assert_eq!(plain, theirs.1);
            equal += 1;
        }
    }
    assert!(equal > 5, "only {equal} files were compared");
    let invalid = shared("alertmanager/invalid").context("invalid files")?;
    for entry in std::fs::read_dir(invalid)? {
        let (succeeded, report) = run(Path::new(TERN), &["check", "alertmanager"], &entry?.path())?;
        assert!(!succeeded && report.contains("  FAILED: "), "{report}");
    }
    Ok(())
}

/// A webhook, its address and a status: what an answer is compared with.
#[tokio::test]
async fn the_api_answers_as_alertmanager_does() -> TestResult {
    let cluster = one_node().await?;
    let client = cluster.client(1);
    let refusal = |answer: &Answer| answer.json().map(|body| body["code"].as_u64());
    let missing = client.get("/api/v2/nothing", &[]).await?;
    assert_eq!((missing.status, refusal(&missing)?), (404, Some(404)));
    let wrong = client.send("PUT", "/api/v2/alerts", &[], "").await?;
    assert_eq!((wrong.status, wrong.header("allow")), (405, Some("GET,POST")));
    let broken = client.post("/alertmanager/api/v2/alerts", &JSON, "{").await?;
    assert_eq!((broken.status, refusal(&broken)?, broken.header("cache-control")), (400, Some(400), Some("no-store")));

    let yaml = "alertmanager_config: |\n  route: {receiver: new}\n  receivers: [{name: new}]\n";
    expect_status(&client.get("/alertmanager/api/v1/alerts", &[]).await?, 404);
    expect_status(&client.post("/alertmanager/api/v1/alerts", &[], yaml).await?, 201);
    assert_eq!(client.get("/api/v2/receivers", &[]).await?.json()?[0]["name"], "new");
    expect_status(&client.post("/alertmanager/api/v1/alerts", &[], "alertmanager_config: x").await?, 400);
    expect_status(&client.send("DELETE", "/alertmanager/api/v1/alerts", &[], "").await?, 200);
    assert_eq!(client.get("/api/v2/receivers", &[]).await?.json()?[0]["name"], "nobody");
    cluster.finish()
}
