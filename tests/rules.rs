//! Rules: an alert fires once and not too early although its evaluators die, recorded series have no gaps, and invalid rules change
//! nothing.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tern_jepsen::client::Client;
use tern_jepsen::cluster::Cluster;
use tern_jepsen::wait;

use crate::support::*;

/// For everything that takes an election, or a few iterations, on a busy machine.
pub const LIMIT: Duration = Duration::from_secs(60);
const FOR_MS: i64 = 6_000;
/// Until another node has taken a dead one's groups, and evaluated them.
const FAILOVER_MS: i64 = 15_000;

/// An Alertmanager as far as Tern can tell: it keeps what is posted to it.
pub struct Sink {
    pub address: String,
    alerts: Arc<Mutex<Vec<Value>>>,
}

impl Sink {
    pub async fn start() -> anyhow::Result<Sink> {
        Sink::start_on(Ipv4Addr::LOCALHOST).await
    }

    pub async fn start_on(host: Ipv4Addr) -> anyhow::Result<Sink> {
        let listener = tokio::net::TcpListener::bind((host, 0)).await?;
        let address = format!("http://{}", listener.local_addr()?);
        let alerts = Arc::<Mutex<Vec<Value>>>::default();
        let kept = Arc::clone(&alerts);
        // Ends with the test's runtime.
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let kept = Arc::clone(&kept);
                let service = service_fn(move |request| keep(request, Arc::clone(&kept)));
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
        Ok(Sink { address, alerts })
    }

    /// What was posted of an alert, in order.
    pub fn of(&self, name: &str) -> Vec<Value> {
        let alerts = self.alerts.lock().expect("no holder panics");
        alerts.iter().filter(|alert| alert["labels"]["alertname"] == name).cloned().collect()
    }
}

async fn keep(request: Request<Incoming>, alerts: Arc<Mutex<Vec<Value>>>) -> Result<Response<Full<Bytes>>, Infallible> {
    let is_known = request.uri().path() == "/api/v2/alerts" && request.headers()["content-type"] == "application/json";
    let body = request.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let posted = serde_json::from_slice::<Vec<Value>>(&body).ok().filter(|_| is_known);
    let status = if posted.is_some() { 200 } else { 400 };
    alerts.lock().expect("no holder panics").extend(posted.into_iter().flatten());
    let mut response = Response::new(Full::default());
    *response.status_mut() = hyper::StatusCode::from_u16(status).expect("a status");
    Ok(response)
}

pub fn time_ms(text: &Value) -> anyhow::Result<i64> {
    let time: jiff::Timestamp = text.as_str().with_context(|| format!("no time: {text}"))?.parse()?;
    Ok(time.as_millisecond())
}

/// Groups move once more when the last of three nodes has come.
pub async fn wait_for_evaluators(cluster: &Cluster) -> TestResult {
    wait::until("all nodes to evaluate rules", LIMIT, || async {
        let page = cluster.client(1).get("/metrics", &[]).await.map_err(|error| error.to_string())?.text();
        if page.contains("alertmanager_cluster_members 3\n") { Ok(()) } else { Err("some do not yet".to_owned()) }
    })
    .await?;
    Ok(())
}

/// The living node that evaluates a group, by its metrics.
pub async fn owner(cluster: &Cluster, group: &str) -> anyhow::Result<u64> {
    let owner = wait::until("an owner of the group", LIMIT, || async {
        for (number, client) in cluster.clients() {
            let Ok(page) = client.get("/metrics", &[]).await else { continue };
            let iterations =
                |line: &str| line.starts_with("prometheus_rule_group_iterations_total{") && line.contains(&format!(";{group}\"}}"));
            let text = page.text();
            if text.lines().any(|line| iterations(line) && !line.ends_with(" 0")) {
                return Ok(number);
            }
        }
        Err("no node counts evaluations of it".to_owned())
    });
    Ok(owner.await?)
}

async fn alert(client: &Client, state: &str) -> anyhow::Result<Value> {
    let what = format!("an alert that is {state}");
    let found = wait::until(&what, LIMIT, || async {
        let answer = client.get("/api/v1/alerts", &[]).await.map_err(|error| error.to_string())?;
        let data = answer.data().map_err(|error| error.to_string())?;
        match &data["alerts"][0] {
            alert if alert["state"] == state => Ok(alert.clone()),
            other => Err(other.to_string()),
        }
    });
    Ok(found.await?)
}

pub async fn set_level(client: &Client, value: i64) -> TestResult {
    expect_status(&client.ingest(&json!([element("level", &[], now_ms(), value)])).await?, 204);
    Ok(())
}

const RULES: &str = "
groups:
- name: levels
  interval: 1s
  rules:
  - {record: 'level:double', expr: level * 2}
  - {alert: High, expr: 'level:double > 20', for: 6s, annotations: {value: '{{ $value }}'}}
";

#[tokio::test]
async fn an_alert_fires_once_though_its_evaluators_die() -> TestResult {
    let sink = Sink::start().await?;
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("rules.yml");
    std::fs::write(&file, RULES)?;
    let arguments = ["--rules-files", &file.display().to_string(), "--alerting-alertmanagers", &sink.address];
    let mut cluster = Cluster::start_with(TERN, 3, &arguments).await?;
    wait_for_evaluators(&cluster).await?;
    set_level(&cluster.client(1), 11).await?;

    let pending = alert(&cluster.client(1), "pending").await?;
    let active_ms = time_ms(&pending["activeAt"])?;
    let first = owner(&cluster, "levels").await?;
    cluster.kill(first)?;
    let alive = if first == 1 { 2 } else { 1 };
    let firing = alert(&cluster.client(alive), "firing").await?;
    assert_eq!(time_ms(&firing["activeAt"])?, active_ms, "the death of its evaluator has not begun it anew");
    wait::until("the alert to be told", LIMIT, || async { if sink.of("High").is_empty() { Err("nothing".to_owned()) } else { Ok(()) } })
        .await?;
    let fired_ms = time_ms(&sink.of("High")[0]["startsAt"])?;
    assert!((FOR_MS..=FOR_MS + FAILOVER_MS).contains(&(fired_ms - active_ms)), "fired {} ms after it became active", fired_ms - active_ms);

    cluster.start_node(first)?;
    cluster.wait_node_ready(first).await?;
    wait::until("the group to come back", LIMIT, || async {
        let now = owner(&cluster, "levels").await.map_err(|error| error.to_string())?;
        if now == first { Ok(()) } else { Err(format!("node {now} has it")) }
    })
    .await?;
    cluster.kill(first)?;
    let told = sink.of("High").len();
    wait::until("the next owner to tell it", LIMIT, || async {
        let now = sink.of("High").len();
        if now > told { Ok(()) } else { Err(format!("{now} messages")) }
    })
    .await?;
    set_level(&cluster.client(alive), 1).await?;
    let end = wait::until("the end to be told", LIMIT, || async {
        let last = sink.of("High").pop().ok_or("nothing")?;
        let end_ms = time_ms(&last["endsAt"]).map_err(|error| error.to_string())?;
        if end_ms <= now_ms() { Ok(last) } else { Err(last.to_string()) }
    })
    .await?;
    assert_eq!(end["annotations"], json!({"value": "22"}));
    for message in sink.of("High") {
        assert_eq!(time_ms(&message["startsAt"])?, fired_ms, "it has fired once: {message}");
    }
    no_hole(&cluster.client(alive), active_ms).await?;
    cluster.finish()?;
    Ok(())
}

/// One recorded sample for each second, whoever has evaluated it.
async fn no_hole(client: &Client, since_ms: i64) -> TestResult {
    let now_ms = now_ms();
    let range = format!("level:double[{}ms]", now_ms - since_ms);
    let series = client.samples(&range, now_ms as f64 / 1000.0).await?;
    let times: Vec<i64> = series.iter().flat_map(|series| &series.samples).map(|(time_ms, _)| *time_ms).collect();
    assert!(times.len() as i64 > FOR_MS / 1000, "{times:?}");
    let holes: Vec<_> = times.windows(2).filter(|pair| pair[1] - pair[0] != 1000).collect();
    assert!(holes.is_empty(), "{holes:?} of {} samples", times.len());
    Ok(())
}

/// The committed state of a group whose alerts do not change is up to a minute old.
#[tokio::test]
async fn editing_a_group_changes_no_past_sample_and_deleting_it_ends_its_series() -> TestResult {
    let cluster = one_node().await?;
    let client = cluster.client(1);
    let put = async |rules: &str| {
        let group = format!("{{name: g, interval: 1s, rules: [{rules}]}}");
        client.post("/config/v1/rules/n", &[], group).await.map(|answer| expect_status(&answer, 202))
    };
    let number = async |query: &str| client.number(query, now_ms() as f64 / 1000.0).await.map_err(|error| error.to_string());
    let wait_for = async |query: &str, expected: Option<f64>| {
        let look = || async { number(query).await.and_then(|found| if found == expected { Ok(()) } else { Err(format!("{found:?}")) }) };
        wait::until(query, LIMIT, look).await
    };
    put("{record: edited, expr: vector(1)}, {record: removed, expr: vector(1)}").await?;
    wait_for("count_over_time(removed[1h]) >= bool 5", Some(1.0)).await?;
    put("{record: edited, expr: vector(100)}").await?;
    wait_for("sum_over_time(edited[1h]) >= bool 500", Some(1.0)).await?;
    wait_for("removed", None).await?;
    let kept = number("sum_over_time(edited[1h]) % 100").await.map_err(anyhow::Error::msg)?;
    assert!(kept >= Some(4.0), "{kept:?} samples of the first expression are left");
    expect_status(&client.send("DELETE", "/config/v1/rules/n/g", &[], "").await?, 202);
    wait_for("edited", None).await?;
    cluster.finish()
}

#[tokio::test]
async fn a_bad_rule_file_leaves_the_old_rules() -> TestResult {
    let folder = tempfile::tempdir()?;
    std::fs::write(folder.path().join("a.yml"), RULES)?;
    let pattern = format!("{}/*.yml", folder.path().display());
    let cluster = Cluster::start_with(TERN, 1, &["--rules-files", &pattern, "--web-lifecycle", "true"]).await?;
    let client = cluster.client(1);
    let names = || async {
        let groups =
            client.get("/api/v1/rules", &[]).await.map_err(|error| error.to_string())?.data().map_err(|error| error.to_string())?;
        let groups = groups["groups"].as_array().cloned().unwrap_or_default();
        Ok::<_, String>(groups.iter().filter_map(|group| group["name"].as_str().map(str::to_owned)).collect::<Vec<_>>())
    };
    let wait_for = |expected: &'static [&'static str]| {
        wait::until("the rules of the files", LIMIT, move || async move {
            let names = names().await?;
            if names == expected { Ok(()) } else { Err(format!("{names:?}")) }
        })
    };
    wait_for(&["levels"]).await?;
    let is_well = || async {
        let metrics = client.get("/metrics", &[]).await?.text();
        let info = client.get("/api/v1/status/runtimeinfo", &[]).await?.data()?;
        anyhow::Ok((metrics.contains("prometheus_config_last_reload_successful 1\n"), info["reloadConfigSuccess"] == true))
    };
    assert_eq!(is_well().await?, (true, true));

    std::fs::write(folder.path().join("a.yml"), "groups: [")?;
    std::fs::write(folder.path().join("b.yml"), "groups:\n- name: new\n  rules:\n  - alert: A\n    expr: sum(\n")?;
    let refused = client.post("/-/reload", &[], "").await?;
    expect_status(&refused, 500);
    assert!(refused.text().contains("b.yml: 5:") && refused.text().contains("parse error"), "{}", refused.text());
    assert_eq!((is_well().await?, names().await), ((false, false), Ok(vec!["levels".to_owned()])));

    std::fs::write(folder.path().join("a.yml"), "groups: []")?;
    std::fs::write(folder.path().join("b.yml"), "groups:\n- name: new\n  rules:\n  - alert: A\n    expr: sum(x) > 1\n")?;
    expect_status(&client.post("/-/reload", &[], "").await?, 200);
    wait_for(&["new"]).await?;
    assert_eq!(is_well().await?, (true, true));
    let group = format!("/config/v1/rules/{}/new", folder.path().join("b.yml").display().to_string().replace('/', "%2F"));
    expect_status(&client.get(&group, &[]).await?, 200);
    expect_status(&client.send("DELETE", &group, &[], "").await?, 403);
    cluster.finish()?;
    Ok(())
}

const PROMETHEUS: &str = "
global: {evaluation_interval: 1s, external_labels: {region: eu, replica: a}}
rule_files: ['*.rules']
alerting:
  alert_relabel_configs: [{regex: replica, action: labeldrop}]
  alertmanagers:
  - file_sd_configs: [{files: [alertmanagers.json]}]
    relabel_configs: [{source_labels: [__meta_filepath], regex: '.*json', target_label: __alerts_path__, replacement: /api/v2/alerts}]
";

#[tokio::test]
async fn rules_and_alertmanagers_of_a_prometheus_configuration_are_used() -> TestResult {
    let (sink, later) = (Sink::start().await?, Sink::start().await?);
    let folder = tempfile::tempdir()?;
    let write = |name: &str, text: &str| std::fs::write(folder.path().join(name), text);
    let targets = |sink: &Sink| json!([{"targets": [sink.address.trim_start_matches("http://")]}]).to_string();
    write("prometheus.yml", PROMETHEUS)?;
    write("one.rules", "groups: [{name: one, rules: [{alert: One, expr: vector(1)}]}]")?;
    write("alertmanagers.json", &targets(&sink))?;
    let file = folder.path().join("prometheus.yml").display().to_string();
    let cluster = Cluster::start_with(TERN, 1, &["--prometheus-config", &file, "--web-lifecycle", "true"]).await?;
    let client = cluster.client(1);
    let told = |sink: &Sink, name: &str| sink.of(name).first().map(|alert| alert["labels"].clone()).ok_or_else(|| "nothing".to_owned());
    let labels = wait::until("the alert to be told", LIMIT, || async { told(&sink, "One") }).await?;
    assert_eq!(labels, json!({"alertname": "One", "region": "eu"}));
    // The external one can have it before the own one has committed it.
    let own = wait::until("the own alert manager to have an alert", LIMIT, || async {
        let answer = client.get("/api/v2/alerts", &[]).await.map_err(|error| error.to_string())?;
        answer.json().map_err(|error| error.to_string())?.get(0).cloned().ok_or_else(|| answer.text())
    })
    .await?;
    assert_eq!(own["labels"], labels, "the own alert manager is told the same");
    let shown = client.get("/api/v1/alertmanagers", &[]).await?.data()?;
    assert_eq!(shown["activeAlertmanagers"], json!([{"url": format!("{}/api/v2/alerts", sink.address)}]));

    write("two.rules", "groups: [{name: two, rules: [{alert: Two, expr: vector(1)}]}]")?;
    write(
        "prometheus.yml",
        &PROMETHEUS.replace("file_sd_configs: [{files: [alertmanagers.json]}]", &format!("static_configs: {}", targets(&later))),
    )?;
    expect_status(&client.post("/-/reload", &[], "").await?, 200);
    wait::until("the new rule to be told to the new one", LIMIT, || async { told(&later, "Two") }).await?;
    assert!(told(&sink, "Two").is_err());
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn rules_are_edited_through_any_node() -> TestResult {
    let cluster = three_nodes().await?;
    let [one, two, three] = [1, 2, 3].map(|number| cluster.client(number));

    let rule = json!({"name": "Full", "expr": "disk_used", "threshold": 0.9, "for": "1m", "notify": "https://hooks.example/T0/geheim"});
    let created = one.post("/alerts/rules", &[], rule.to_string()).await?;
    expect_status(&created, 200);
    let id = created.json()?["ruleId"].as_str().context("no ruleId")?.to_owned();
    let path = format!("/alerts/rules/{id}");
    let shown = two.get(&path, &[]).await?;
    expect_status(&shown, 200);
    assert_eq!((&shown.json()?["name"], &shown.json()?["threshold"]), (&json!("Full"), &json!(0.9)));
    for page in ["/alerts/rules", "/api/v1/rules", "/config/v1/rules"] {
        let text = three.get(page, &[]).await?.text();
        assert!(text.contains("Full") && text.contains("hooks.example") && !text.contains("geheim"), "{page}: {text}");
    }
    let guessed = three.get("/api/v1/rules", &[("match[]", r#"{__notify__=~".*geheim"}"#)]).await?.data()?;
    assert_eq!(guessed["groups"], json!([]), "a filter sees only what is shown");
    let wrong = one.post("/alerts/rules", &[], r#"{"name": "Full", "expr": "disk_used"}"#).await?;
    expect_status(&wrong, 400);
    assert!(wrong.json()?["hint"].as_str().is_some_and(|hint| hint.contains("threshold")), "{}", wrong.text());
    for (field, value) in [("labels", json!({"__notify__": "https://hooks.example/geheim"})), ("notify", json!("http://a:ge/heim@hook"))] {
        expect_status(&one.post("/alerts/rules", &[], json!({"name": "Full", "expr": "a > 1", field: value}).to_string()).await?, 400);
    }
    let mut again = shown.json()?;
    for field in ["ruleId", "state"] {
        again.as_object_mut().context("an object")?.remove(field);
    }
    again["threshold"] = json!(0.95);
    expect_status(&three.send("PUT", &path, &[], again.to_string()).await?, 200);
    let rules = one.get("/api/v1/rules", &[("type", "alert")]).await?.data()?;
    assert_eq!(rules["groups"][0]["rules"][0]["query"], "(disk_used) > 0.95");
    expect_status(&two.send("DELETE", &path, &[], "").await?, 204);
    expect_status(&one.get(&path, &[]).await?, 404);

    let group = "name: g/1\nrules:\n- record: a:sum\n  expr: sum(a)\n";
    let answer = one.post("/config/v1/rules/team%2Fa", &[], group).await?;
    expect_status(&answer, 202);
    assert_eq!(answer.json()?, json!({"status": "success"}));
    let shown = two.get("/config/v1/rules/team%2Fa/g%2F1", &[]).await?;
    assert_eq!((shown.status, shown.header("content-type")), (200, Some("application/yaml")));
    assert_eq!(shown.text(), group);
    expect_status(&three.post("/config/v1/rules/team%2Fa", &[], group.replace("sum(a)", "sum(")).await?, 400);
    expect_status(&three.send("DELETE", "/config/v1/rules/team%2Fa/g%2F1", &[], "").await?, 202);
    let missing = one.get("/config/v1/rules/team%2Fa/g%2F1", &[]).await?;
    assert_eq!((missing.status, missing.text().trim()), (404, "group does not exist"));
    assert_eq!(one.get("/config/v1/rules", &[]).await?.text(), "{}\n");
    cluster.finish()?;
    Ok(())
}

/// Files of public projects with the verdicts of promtool, if they lie beside the repository.
fn shared() -> Option<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../shared/alerting/rules");
    if !folder.is_dir() {
        println!("without {}", folder.display());
    }
    folder.is_dir().then_some(folder)
}

fn tern(arguments: &[&str], file: &Path) -> anyhow::Result<Output> {
    Command::new(TERN).args(arguments).arg(file).output().context("run tern")
}

#[test]
fn files_are_judged_as_promtool_judges_them() -> TestResult {
    let Some(folder) = shared() else { return Ok(()) };
    for entry in std::fs::read_dir(folder.join("valid"))? {
        let output = tern(&["check", "rules"], &entry?.path())?;
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.code() == Some(0) && said.contains("  SUCCESS: ") && said.ends_with(" rules found\n\n"), "{output:?}");
    }
    for entry in std::fs::read_dir(folder.join("invalid"))? {
        let output = tern(&["check", "rules"], &entry?.path())?;
        assert!(output.status.code() == Some(1) && output.stderr.starts_with(b"  FAILED:\n"), "{output:?}");
    }
    let verdicts = std::fs::read_to_string(folder.join("tests.tsv"))?;
    for line in verdicts.lines().skip(1) {
        let (name, verdict) = line.split_once('\t').context("a table")?;
        let output = tern(&["test", "rules"], &folder.join("tests").join(name))?;
        let expected = if verdict.starts_with("passes") { 0 } else { 1 };
        assert_eq!(output.status.code(), Some(expected), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

/// A folder that is not mounted yet when its node starts is no order to forget the rules of all nodes.
#[tokio::test]
async fn rules_outlive_files_that_are_not_there() -> TestResult {
    let folder = tempfile::tempdir()?;
    let (file, pattern) = (folder.path().join("rules.yml"), format!("{}/*.yml", folder.path().display()));
    std::fs::write(&file, "groups: [{name: g, interval: 1s, rules: [{alert: Always, expr: vector(1)}]}]")?;
    // Another pattern still has its file, as that of `tern init` does.
    let other = folder.path().join("other.rules");
    std::fs::write(&other, "groups: []")?;
    let patterns = format!("{},{}", pattern.replace("/*", "//*"), other.display());
    let mut cluster = Cluster::start_with(TERN, 1, &["--rules-files", &patterns, "--web-lifecycle", "true"]).await?;
    let since = alert(&cluster.client(1), "firing").await?["activeAt"].clone();
    std::fs::rename(&file, folder.path().join("away"))?;
    cluster.terminate(1).await?;
    cluster.start_node(1)?;
    cluster.wait_ready().await?;
    let refused = cluster.client(1).post("/-/reload", &[], "").await?;
    assert!(refused.status != 200 && refused.text().contains("no file matches"), "{}", refused.text());
    assert_eq!(alert(&cluster.client(1), "firing").await?["activeAt"], since);

    std::fs::write(&file, "groups: []")?;
    expect_status(&cluster.client(1).post("/-/reload", &[], "").await?, 200);
    let rules = cluster.client(1).get("/api/v1/rules", &[]).await?.data()?;
    assert_eq!(rules["groups"], json!([]));
    cluster.finish()
}

#[tokio::test]
async fn a_group_that_does_not_fit_fails_by_itself() -> TestResult {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("rules.yml");
    let large = r#"{alert: Large, expr: vector(1), annotations: {a: '{{ range 200 }}{{ printf "%10000s" "" }}{{ end }}'}}"#;
    let groups =
        format!("{{name: a, interval: 1s, rules: [{{alert: Always, expr: vector(1)}}]}}, {{name: b, interval: 1s, rules: [{large}]}}");
    std::fs::write(&file, format!("groups: [{groups}]"))?;
    let cluster = Cluster::start_with(TERN, 1, &["--rules-files", &file.display().to_string(), "--rules-memory-bytes", "4MiB"]).await?;
    let client = cluster.client(1);
    wait::until("one rule to fire and one to be refused", LIMIT, || async {
        let rules = client.get("/api/v1/rules", &[]).await.map_err(|error| error.to_string())?;
        let rules = rules.data().map_err(|error| error.to_string())?;
        let [small, large] = [0, 1].map(|group| &rules["groups"][group]["rules"][0]);
        let is_refused = large["lastError"].as_str().is_some_and(|error| error.contains("rules.memory_bytes"));
        if small["state"] == "firing" && is_refused { Ok(()) } else { Err(format!("{:.1000}", rules.to_string())) }
    })
    .await?;
    cluster.finish()
}

#[tokio::test]
async fn short_annotations_count_with_the_memory_that_they_take() -> TestResult {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("rules.yml");
    let annotations = (0..13_000).map(|number| format!("a{number:x}: a")).collect::<Vec<_>>().join(", ");
    let rule = format!("{{alert: Wide, expr: vector(1), annotations: {{{annotations}}}}}");
    std::fs::write(&file, format!("groups: [{{name: a, interval: 1s, rules: [{rule}]}}]"))?;
    let cluster = Cluster::start_with(TERN, 1, &["--rules-files", &file.display().to_string(), "--rules-memory-bytes", "4MiB"]).await?;
    let client = cluster.client(1);
    wait::until("the rule to be refused", LIMIT, || async {
        let rules = client.get("/api/v1/rules", &[]).await.map_err(|error| error.to_string())?;
        let rules = rules.data().map_err(|error| error.to_string())?;
        let error = rules["groups"][0]["rules"][0]["lastError"].as_str().unwrap_or_default();
        if error.contains("rules.memory_bytes") { Ok(()) } else { Err(format!("the last error is {error:?}")) }
    })
    .await?;
    cluster.finish()
}

#[tokio::test]
async fn a_group_that_its_owner_cannot_parse_is_unhealthy() -> TestResult {
    let features = ["--features", "promql-experimental-functions"];
    let mut cluster = Cluster::start_with(TERN, 1, &features).await?;
    let group = "{name: g, interval: 1s, rules: [{alert: Always, expr: 'limitk(1, vector(1))'}]}";
    expect_status(&cluster.client(1).post("/config/v1/rules/n", &[("content-type", "application/yaml")], group).await?, 202);
    let since = alert(&cluster.client(1), "firing").await?["activeAt"].clone();
    for (arguments, health) in [(&features[..0], "err"), (&features[..], "ok")] {
        cluster.terminate(1).await?;
        cluster.set_arguments(arguments);
        cluster.start_node(1)?;
        cluster.wait_ready().await?;
        let client = cluster.client(1);
        wait::until("the group's health and its failures", LIMIT, || async {
            let rules = client.get("/api/v1/rules", &[]).await.map_err(|error| error.to_string())?;
            let rules = rules.data().map_err(|error| error.to_string())?;
            let rule = &rules["groups"][0]["rules"][0];
            let page = client.get("/metrics", &[]).await.map_err(|error| error.to_string())?.text();
            let fails = page.lines().any(|line| line.starts_with("prometheus_rule_evaluation_failures_total{") && !line.ends_with(" 0"));
            let is_reported = fails && rule["lastError"].as_str().is_some_and(|error| error.starts_with("node "));
            if rule["health"] == health && is_reported == (health == "err") { Ok(()) } else { Err(rule.to_string()) }
        })
        .await?;
    }
    assert_eq!(alert(&cluster.client(1), "firing").await?["activeAt"], since);
    cluster.finish()
}
