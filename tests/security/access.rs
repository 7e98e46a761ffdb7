//! Which account may do what, and that no response reveals a secret.

use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::json;
use tern_jepsen::client::{Answer, Client};
use tern_jepsen::cluster::Cluster;
use tern_jepsen::run_directory::RunDirectory;
use tern_jepsen::wait;

use super::accounts::{self, Account};
use crate::support::*;

/// What a path needs: a role, any account, or nothing.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Need {
    Nothing,
    Account,
    Role(&'static str),
}

const READ: Need = Need::Role("read");
const WRITE: Need = Need::Role("write");
const ADMIN: Need = Need::Role("admin");

/// Every path that a node answers.
const PATHS: &[(&str, &str, Need)] = &[
    ("GET", "/-/healthy", Need::Nothing),
    ("GET", "/-/ready", Need::Nothing),
    ("GET", "/metrics", READ),
    ("GET", "/query/instant?expr=1", READ),
    ("GET", "/query/range?metric=x&start=-5m&end=now&step=60s", READ),
    ("GET", "/api/v1/query?query=1", READ),
    ("POST", "/api/v1/query?query=1", READ),
    ("GET", "/api/v1/query_range?query=1&start=0&end=1&step=1", READ),
    ("GET", "/api/v1/format_query?query=1", READ),
    ("GET", "/api/v1/parse_query?query=1", READ),
    ("GET", "/api/v1/labels", READ),
    ("GET", "/api/v1/label/job/values", READ),
    ("GET", "/api/v1/series?match[]=x", READ),
    ("GET", "/api/v1/series/count", READ),
    ("GET", "/api/v1/series/moved?start=1&time=2&end=3", READ),
    ("GET", "/api/v1/search/metric_names", READ),
    ("GET", "/api/v1/search/label_names", READ),
    ("GET", "/api/v1/search/label_values?label=x", READ),
    ("GET", "/api/v1/query_exemplars?query=x&start=0&end=1", READ),
    ("GET", "/api/v1/metadata", READ),
    ("GET", "/api/v1/rules", READ),
    ("GET", "/api/v1/alerts", READ),
    ("GET", "/api/v1/rules/n", READ),
    ("GET", "/api/v1/rules/n/g", READ),
    ("POST", "/api/v1/rules/n", ADMIN),
    ("DELETE", "/api/v1/rules/n", ADMIN),
    ("DELETE", "/api/v1/rules/n/g", ADMIN),
    ("GET", "/config/v1/rules", READ),
    ("GET", "/config/v1/rules/n", READ),
    ("GET", "/config/v1/rules/n/g", READ),
    ("POST", "/config/v1/rules/n", ADMIN),
    ("DELETE", "/config/v1/rules/n", ADMIN),
    ("DELETE", "/config/v1/rules/n/g", ADMIN),
    ("GET", "/prometheus/config/v1/rules", READ),
    ("POST", "/prometheus/config/v1/rules/n", ADMIN),
    ("GET", "/alerts/rules", READ),
    ("GET", "/alerts/rules/1", READ),
    ("POST", "/alerts/rules", ADMIN),
    ("PUT", "/alerts/rules/1", ADMIN),
    ("DELETE", "/alerts/rules/1", ADMIN),
    ("GET", "/api/v1/alerts/history", READ),
    ("GET", "/api/v2/status", READ),
    ("GET", "/alertmanager/api/v2/alerts", READ),
    ("POST", "/api/v2/alerts", WRITE),
    ("POST", "/alertmanager/api/v2/silences", WRITE),
    ("GET", "/alertmanager/api/v1/alerts", ADMIN),
    ("GET", "/api/v1/targets", READ),
    ("GET", "/api/v1/targets/metadata", READ),
    ("GET", "/api/v1/scrape_pools", READ),
    ("GET", "/api/v1/alertmanagers", READ),
    ("GET", "/version", READ),
    ("GET", "/api/v1/features", READ),
    ("GET", "/api/v1/notifications", READ),
    ("GET", "/api/v1/status/active_queries", READ),
    ("GET", "/api/v1/status/refused_samples", READ),
    ("GET", "/api/v1/status/buildinfo", READ),
    ("GET", "/api/v1/status/cluster", READ),
    ("GET", "/api/v1/status/config", READ),
    ("GET", "/api/v1/status/flags", READ),
    ("GET", "/api/v1/status/metric_names_stats", READ),
    ("GET", "/api/v1/status/runtimeinfo", READ),
    ("GET", "/api/v1/status/self_metrics", READ),
    ("GET", "/api/v1/status/top_queries", READ),
    ("GET", "/api/v1/status/tsdb", READ),
    ("GET", "/api/v1/status/tsdb/blocks", READ),
    ("GET", "/api/v1/status/walreplay", READ),
    ("POST", "/api/v1/read", READ),
    ("GET", "/api/v1/export?match[]=x", READ),
    ("GET", "/api/v1/export/digest?match[]=x", READ),
    ("GET", "/api/v1/export/csv?match[]=x", READ),
    ("GET", "/federate?match[]=x", READ),
    ("POST", "/ingest/metrics", WRITE),
    ("POST", "/api/v1/import/prometheus", WRITE),
    ("POST", "/api/v1/import/prometheus/metrics/job/x", WRITE),
    ("PUT", "/metrics/job/x", WRITE),
    ("DELETE", "/metrics/job@base64/eA", WRITE),
    ("POST", "/insert/0/prometheus/api/v1/write", WRITE),
    ("POST", "/api/v1/push", WRITE),
    ("GET", "/select/0/prometheus/api/v1/query?query=1", READ),
    ("GET", "/prometheus/api/v1/labels", READ),
    ("DELETE", "/api/prom/rules/n", ADMIN),
    ("POST", "/api/v1/write", WRITE),
    ("POST", "/api/v1/otlp/v1/metrics", WRITE),
    ("POST", "/otlp/v1/metrics", WRITE),
    ("POST", "/opentelemetry/v1/metrics", WRITE),
    ("POST", "/v1/metrics", WRITE),
    ("POST", "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export", WRITE),
    ("POST", "/write", WRITE),
    ("POST", "/api/v2/write", WRITE),
    ("POST", "/influx/write", WRITE),
    ("POST", "/influx/api/v2/write", WRITE),
    ("POST", "/api/v1/import", WRITE),
    ("POST", "/api/v1/import/csv", WRITE),
    ("GET", "/query?q=SHOW+DATABASES", Need::Account),
    ("GET", "/ping", Need::Account),
    ("GET", "/health", Need::Account),
    ("GET", "/influx/ping", Need::Account),
    ("GET", "/influx/health", Need::Account),
    ("GET", "/influx/query", Need::Account),
    ("GET", "/api/v1/admin/cluster/members", ADMIN),
    ("POST", "/api/v1/admin/cluster/remove", ADMIN),
    ("POST", "/api/v1/admin/cluster/replace", ADMIN),
    ("POST", "/api/v1/admin/cluster/transfer-leader", ADMIN),
    ("POST", "/api/v1/admin/tsdb/delete_series", ADMIN),
    ("PUT", "/api/v1/admin/tsdb/delete_series", ADMIN),
    ("POST", "/api/v1/admin/tsdb/clean_tombstones", ADMIN),
    ("POST", "/api/v1/admin/tsdb/snapshot", ADMIN),
    ("POST", "/debug/flush", ADMIN),
    ("GET", "/debug/hash?shard=0", ADMIN),
    ("POST", "/-/reload", ADMIN),
    ("POST", "/-/quit", ADMIN),
];

struct Guarded {
    cluster: Cluster,
    directory: RunDirectory,
}

impl Guarded {
    async fn start(more: &[&str]) -> anyhow::Result<Guarded> {
        let directory = RunDirectory::create()?;
        let file = directory.path().join("accounts.yaml");
        accounts::write(&file)?;
        let file = file.display().to_string();
        let arguments = [&["--auth-file", &file, "--tls-reload-interval", "100ms"], more].concat();
        Ok(Guarded { cluster: Cluster::start_with(TERN, 1, &arguments).await?, directory })
    }

    fn client(&self, authorization: Option<&str>) -> anyhow::Result<Client> {
        Client::secure(&format!("http://{}", self.cluster.node(1)?.http.address()), None, authorization)
    }

    fn finish(mut self) -> TestResult {
        self.cluster.finish()?;
        self.directory.succeeded();
        Ok(())
    }
}

async fn send(client: &Client, method: &str, path: &str) -> anyhow::Result<Answer> {
    Ok(client.send(method, path, &[], "").await?)
}

fn is_challenged(answer: &Answer) -> bool {
    let challenges: Vec<&str> = answer.headers.get_all("www-authenticate").iter().filter_map(|value| value.to_str().ok()).collect();
    answer.status == 401 && challenges.len() == 2 && challenges[0].starts_with("Basic realm=") && challenges[1].starts_with("Bearer realm=")
}

#[tokio::test]
async fn each_role_reaches_its_own_paths_and_nobody_else_does() -> TestResult {
    let guarded = Guarded::start(&[]).await?;
    let anyone = guarded.client(None)?;
    for (method, path, need) in PATHS {
        let answer = send(&anyone, method, path).await?;
        assert_eq!(is_challenged(&answer), *need != Need::Nothing, "{method} {path}: {} {:?}", answer.status, answer.headers);
    }
    for account in accounts::all() {
        let client = guarded.client(Some(&account.authorization()))?;
        for (method, path, need) in PATHS {
            let answer = send(&client, method, path).await?;
            let missing = format!("this needs the role {}", if let Need::Role(role) = need { role } else { "none" });
            let is_refused = answer.status == 403 && answer.text().contains(&missing);
            assert_eq!(is_refused, !may(&account, *need), "{account:?}: {method} {path}: {} {}", answer.status, answer.text());
            let is_there = !answer.text().contains("no such path");
            assert!(answer.status != 401 && is_there, "{account:?}: {method} {path}: {}", answer.status);
        }
    }
    guarded.finish()
}

#[tokio::test]
async fn denied_writes_are_recorded_without_their_credentials() -> TestResult {
    let guarded = Guarded::start(&[]).await?;
    let reader = accounts::all().into_iter().find(|account| may(account, Need::Role("read")) && !may(account, Need::Role("write")));
    let reader = guarded.client(reader.map(|account| account.authorization()).as_deref())?;
    let anyone = guarded.client(None)?;
    for (client, path, protocol, reason) in [
        (&anyone, "/api/v1/push", "remote_write", "401"),
        (&anyone, "/write?u=me&p=hunter2", "influx", "401"),
        (&reader, "/metrics/job/backup", "push", "needs the role write"),
        (&reader, "/insert/7/opentelemetry/v1/metrics", "otlp", "web.tenant"),
    ] {
        assert!([401, 403].contains(&send(client, "POST", path).await?.status), "{path}");
        let all = reader.get("/api/v1/status/refused_samples", &[]).await?.data()?;
        let entry = all["refusals"].as_array().into_iter().flatten().find(|entry| entry["protocol"] == protocol);
        let entry = entry.filter(|entry| entry["cause"] == "denied" && entry["requests"] == 1);
        assert!(entry.is_some_and(|entry| entry["example"].to_string().contains(reason)) && !all.to_string().contains("hunter2"), "{all}");
    }
    guarded.finish()
}

fn may(account: &Account, need: Need) -> bool {
    match need {
        Need::Nothing | Need::Account => true,
        Need::Role(role) => account.role == role || account.role == "admin",
    }
}

#[tokio::test]
async fn wrong_credentials_get_nowhere_and_no_secret_is_told() -> TestResult {
    let guarded = Guarded::start(&[]).await?;
    let reader = accounts::user("reader");
    for wrong in [
        accounts::basic("reader", "falsch"),
        accounts::basic("nobody", &reader.secret),
        accounts::basic("reader", ""),
        "Bearer wrong".to_owned(),
        format!("Bearer {}", reader.secret),
        "Basic ???".to_owned(),
        "Digest x".to_owned(),
    ] {
        let answer = send(&guarded.client(Some(&wrong))?, "GET", "/api/v1/query?query=1").await?;
        assert!(is_challenged(&answer), "{wrong}: {} {}", answer.status, answer.text());
    }
    let read_token = accounts::token("read-token").secret;
    let client = guarded.client(Some(&format!("Token {read_token}")))?;
    expect_status(&send(&client, "GET", "/api/v1/query?query=1").await?, 200);
    let native = guarded.client(None)?.ingest(&json!([])).await?;
    assert_eq!(native.json()?["error"], "credentials are needed: basic authentication or a bearer token");

    let boss = guarded.client(Some(&accounts::user("boss").authorization()))?;
    let mut told = String::new();
    for path in ["/api/v1/status/config", "/api/v1/status/flags", "/metrics", "/api/v1/status/runtimeinfo"] {
        let answer = send(&boss, "GET", path).await?;
        expect_status(&answer, 200);
        told.push_str(&answer.text());
    }
    // A file that is refused must not be quoted either.
    let file = guarded.directory.path().join("accounts.yaml");
    let whole = std::fs::read_to_string(&file)?;
    std::fs::write(&file, whole.replace("argon2id", "argon2x"))?;
    let log = guarded.cluster.run_directory().join("node1.log");
    wait::until("the refused file in the log", Duration::from_secs(30), || async {
        let log = std::fs::read_to_string(&log).map_err(|error| error.to_string())?;
        if log.contains("new accounts cannot be used") { Ok(()) } else { Err(log) }
    })
    .await?;
    expect_status(&send(&boss, "GET", "/api/v1/query?query=1").await?, 200);
    told.push_str(&std::fs::read_to_string(&log)?);
    for account in accounts::all() {
        assert!(!told.contains(&account.secret), "{} is told", account.name);
    }
    let hashes = whole.split('"').filter(|word| word.len() > 50);
    for hash in hashes {
        let shown = &hash[hash.len() - 40..];
        assert!(!told.contains(shown), "{shown} is told");
    }

    // Accounts are taken away without a restart, remembered passwords too.
    let only_tokens = json!({"tokens": serde_json::from_str::<serde_json::Value>(&whole)?["tokens"]});
    std::fs::write(&file, only_tokens.to_string())?;
    wait::until("the user to be forgotten", Duration::from_secs(30), || async {
        let answer = send(&boss, "GET", "/api/v1/query?query=1").await.map_err(|error| error.to_string())?;
        if answer.status == 401 { Ok(()) } else { Err(answer.text()) }
    })
    .await?;
    guarded.finish()
}

#[tokio::test]
async fn only_an_admin_reads_the_errors_of_configuration_files() -> TestResult {
    let mut folder = RunDirectory::create()?;
    // YAML ends an unquoted password at the comma, and the error names the rest as an unknown field.
    let auth = "basic_auth: {username: u, password: a,hunter2}";
    let files = [
        ("--prometheus-config", format!("scrape_configs: [{{job_name: a, {auth}}}]")),
        ("--rules-files", "groups: [{name: g, rules: [{alert: A, expr: up, labels: {hunter2-: [a]}, hunter2: 1}]}]".to_owned()),
        ("--alertmanager-config-file", format!("global: {{http_config: {{{auth}}}}}\nroute: {{receiver: a}}\nreceivers: [{{name: a}}]")),
    ];
    let mut arguments = Vec::new();
    for (flag, text) in files {
        let path = folder.path().join(format!("{}.yml", &flag[2..]));
        std::fs::write(&path, text)?;
        arguments.extend([flag.to_owned(), path.display().to_string()]);
    }
    let guarded = Guarded::start(&Vec::from_iter(arguments.iter().map(String::as_str))).await?;
    let [boss, reader] = ["boss", "reader"].map(|name| guarded.client(Some(&accounts::user(name).authorization())));
    let (boss, reader) = (boss?, reader?);
    wait::until("the errors of all three files", Duration::from_secs(30), || async {
        let text = send(&boss, "GET", "/api/v1/admin/cluster/members").await.map_err(|error| error.to_string())?.text();
        let parts = ["prometheus-config.yml:1", "rules-files.yml", "alertmanager-config-file.yml:1", "hunter2"];
        if parts.iter().all(|part| text.contains(part)) { Ok(()) } else { Err(text) }
    })
    .await?;
    // Not for an admin either: without accounts everyone is one, and only the paths of admins are kept from proxies and other sites.
    for client in [&reader, &boss] {
        for path in ["/api/v1/status/cluster?nodes=all", "/api/v1/notifications"] {
            let text = send(client, "GET", path).await?.text();
            assert!(!text.contains("hunter2") && text.contains("tern admin status"), "{path}: {text}");
        }
    }
    guarded.finish()?;
    folder.succeeded();
    Ok(())
}

#[tokio::test]
async fn influx_clients_may_put_credentials_into_the_address() -> TestResult {
    let guarded = Guarded::start(&[]).await?;
    let client = guarded.client(None)?;
    let password = |name| utf8_percent_encode(&accounts::user(name).secret, NON_ALPHANUMERIC).to_string();
    let token = accounts::token("write-token").secret;
    let mut told = String::new();
    for (address, status) in [
        ("/write?u=writer&p=Geheimnis".to_owned(), 401),
        (format!("/write?db=d&u=writer&p={}", password("writer")), 204),
        (format!("/influx/write?u=&p={token}"), 204),
        (format!("/query?q=SHOW+DATABASES&p={}&u=writer", password("writer")), 200),
        (format!("/write?u=reader&p={}", password("reader")), 403),
        (format!("/api/v1/import/prometheus?p={token}"), 401),
    ] {
        let answer = client.send("POST", &address, &[], "m f=1").await?;
        assert_eq!(answer.status, status, "{address}: {}", answer.text());
        told.push_str(&answer.text());
    }
    told.push_str(&send(&guarded.client(Some(&accounts::user("boss").authorization()))?, "GET", "/metrics").await?.text());
    told.push_str(&std::fs::read_to_string(guarded.cluster.run_directory().join("node1.log"))?);
    assert!(!told.contains("Geheimnis") && !told.contains(&token), "a secret is told");
    guarded.finish()
}

#[tokio::test]
async fn pages_of_other_sites_change_nothing() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--web-lifecycle", "true", "--web-enable-admin-api", "true"]).await?;
    let (client, address) = (cluster.client(1), cluster.node(1)?.http.address());
    let own = format!("http://{address}");
    let foreign: &[&[(&str, &str)]] = &[
        &[("origin", "http://evil.example")],
        &[("sec-fetch-site", "cross-site")],
        &[("origin", "null")],
        &[("sec-fetch-site", "same-site"), ("origin", &own)],
    ];
    let deletion = "/api/v1/admin/tsdb/delete_series?match[]=up";
    for path in ["/-/quit", "/-/reload", deletion, "/debug/flush", "/ingest/metrics", "/api/v1/write", "/write"] {
        for headers in foreign {
            let answer = client.send("POST", path, headers, "").await?;
            assert!(
                answer.status == 403 && answer.text().contains("another site"),
                "{path} {headers:?}: {} {}",
                answer.status,
                answer.text()
            );
        }
    }
    for headers in [&[][..], &[("origin", &*own)], &[("sec-fetch-site", "same-origin"), ("origin", &*own)]] {
        expect_status(&client.send("POST", deletion, headers, "").await?, 204);
    }
    // Asking changes nothing, so pages may.
    expect_status(&client.send("POST", "/api/v1/query?query=1", foreign[0], "").await?, 200);
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn readers_see_no_webhook_in_the_labels_of_a_group_or_in_refused_samples() -> TestResult {
    let cluster = one_node().await?;
    let client = cluster.client(1);
    let rules = "[{record: r, expr: vector(1)}, {record: r, expr: vector(2)}]";
    let group = format!("{{name: g, interval: 1s, labels: {{__notify__: 'http://127.0.0.1:1/hunter2'}}, rules: {rules}}}");
    expect_status(&client.post("/config/v1/rules/n", &[], group).await?, 202);
    let refused = "/api/v1/status/refused_samples";
    tern_jepsen::wait::until("the conflict", std::time::Duration::from_secs(60), || async {
        let text = client.get(refused, &[]).await.map_err(|error| error.to_string())?.text();
        if text.contains("two rules write") { Ok(()) } else { Err(text) }
    })
    .await?;
    for path in ["/config/v1/rules", "/api/v1/rules", refused] {
        assert!(!client.get(path, &[]).await?.text().contains("hunter2"), "{path}");
    }
    cluster.finish()?;
    Ok(())
}
