//! Operator tools: `tern init` creates a cluster with TLS and accounts that starts unchanged, `tern admin status` reports what is wrong,
//! and each alert about Tern fires, has a section in the runbook, and finds its metrics on a real node.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context, ensure};
use base64::Engine;
use serde_json::Value;
use tern_jepsen::client::Client;
use tern_jepsen::cluster::Cluster;
use tern_jepsen::process::Process;
use tern_jepsen::wait;

use crate::shared::Shared;
use crate::support::*;

const LIMIT: Duration = Duration::from_secs(120);

fn project(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

fn tern(arguments: &[&str]) -> anyhow::Result<(Output, String)> {
    let output = Command::new(TERN).args(arguments).output().with_context(|| format!("run tern {arguments:?}"))?;
    let said = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    Ok((output, said))
}

#[tokio::test]
#[expect(clippy::too_many_lines, reason = "the steps of an operator, on one cluster")]
async fn a_cluster_with_tls_and_accounts_is_up_in_three_commands() -> TestResult {
    let place = tempfile::tempdir()?;
    let folder = place.path().join("cluster");
    let folder_text = folder.display().to_string();
    let hosts = [1, 2, 3].map(own_host);
    let mut arguments = vec!["init", "--here", "--folder", &folder_text];
    arguments.extend(hosts.iter().map(String::as_str));
    let (output, said) = tern(&arguments)?;
    ensure!(output.status.success(), "{said}");

    let start = |id: u64| {
        let own = folder.join(format!("node-{id}"));
        let mut command = Command::new(TERN);
        command.arg("server").arg("--config").arg(own.join("tern.yaml")).args(["--tls-reload-interval", "100ms"]);
        Process::start(&format!("node {id}"), &mut command, &own.join("log"))
    };
    let [first, second, third] = [start(1)?, start(2)?, start(3)?];
    let status = || async { tern(&["admin", "--cluster", &folder_text, "status"]).map_err(|error| error.to_string()) };
    let is_well = || async {
        let (output, said) = status().await?;
        if output.status.success() { Ok(said) } else { Err(said) }
    };
    let said = wait::until("a healthy cluster", LIMIT, is_well).await?;
    ensure!(said.starts_with("3 node(s), 3 shards: all is well\n"), "{said}");
    let (_, json) = tern(&["admin", "--cluster", &folder_text, "status", "--json"])?;
    let json: Value = serde_json::from_str(&json)?;
    assert_eq!(json["nodes"].as_array().map(Vec::len), Some(3), "{json}");

    let (checked, said) = tern(&["admin", "--cluster", &folder_text, "upgrade-check"])?;
    ensure!(checked.status.success() && said.starts_with("All 3 node(s) run "), "{said}");
    // A node that takes three seconds to answer is shown as silent.
    let said = wait::until("all nodes to answer `tern top`", LIMIT, || async {
        let arguments = ["top", "--cluster", &folder_text, "--interval", "1", "--rounds", "1"];
        let (shown, said) = tern(&arguments).map_err(|error| error.to_string())?;
        if shown.status.success() && !said.contains("silent") { Ok(said) } else { Err(said) }
    })
    .await?;
    ensure!(said.contains("SAMPLES/S") && hosts.iter().all(|host| said.contains(&format!("{host}:9201"))), "{said}");

    // It scrapes itself, with an account of its own over TLS.
    let passwords = std::fs::read_to_string(folder.join("passwords"))?;
    let password = passwords.lines().find_map(|line| line.strip_prefix("grafana ")).context("an account for Grafana")?;
    let authority = std::fs::read_to_string(folder.join("ca.pem"))?;
    let base = format!("https://{}:9201", hosts[1]);
    let authorization = format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(format!("grafana:{password}")));
    let grafana = Client::secure(&base, Some(&authority), Some(&authorization))?;
    wait::until("three scraped nodes", LIMIT, || async {
        let answer = grafana.get("/api/v1/query", &[("query", "sum(up)")]).await.map_err(|error| error.to_string())?;
        if answer.text().contains(r#""3"]"#) { Ok(()) } else { Err(answer.text()) }
    })
    .await?;
    expect_status(&Client::secure(&base, Some(&authority), None)?.get("/api/v1/query", &[("query", "1")]).await?, 401);

    // New certificates are taken up while the nodes run, and a client that has the old authority goes on.
    let expiries = || async {
        let (_, json) = tern(&["admin", "--cluster", &folder_text, "status", "--json"]).map_err(|error| error.to_string())?;
        let status: Value = serde_json::from_str(&json).map_err(|_| json.clone())?;
        let certificates = status["nodes"].as_array().into_iter().flatten().filter_map(|node| node["certificates"].as_array()).flatten();
        let times: Vec<i64> = certificates.filter_map(|certificate| certificate["expiresMs"].as_i64()).collect();
        if times.len() == 9 { Ok(times) } else { Err(json) }
    };
    let before = wait::until("three certificates of each node", LIMIT, expiries).await?.into_iter().max();
    let (renewed, said) = tern(&["init", "--renew", "--folder", &folder_text])?;
    ensure!(renewed.status.success(), "{said}");
    wait::until("the new certificates to be in use", LIMIT, || async {
        let times = expiries().await?;
        if times.iter().copied().min() > before { Ok(()) } else { Err(format!("{times:?}")) }
    })
    .await?;
    let page = Client::secure(&base, Some(&authority), Some(&authorization))?.get("/metrics", &[]).await?.text();
    ensure!(page.contains("\ntern_certificate_expiry_timestamp_seconds{setting=\"tls.node_ca\"} "), "{page:.300}");
    third.kill()?;
    let third = start(3)?;
    let said = wait::until("a node to join again with its new certificate", LIMIT, is_well).await?;
    ensure!(said.contains("The first certificate expires in 3649d"), "{said}");

    third.kill()?;
    let said = wait::until("the dead node to be missed", LIMIT, || async {
        let (output, said) = status().await?;
        if output.status.success() { Err(said) } else { Ok(said) }
    })
    .await?;
    ensure!(said.contains("Node 3 does not answer"), "{said}");
    drop((first, second));
    Ok(())
}

#[test]
fn each_alert_fires_and_has_a_section_in_the_runbook() -> TestResult {
    let (rules, test) = (project("deploy/monitoring/tern.rules.yml"), project("deploy/monitoring/tern.test.yml"));
    let (checked, said) = tern(&["check", "rules", "--lint-fatal", &rules.display().to_string()])?;
    ensure!(checked.status.success(), "{said}");
    let (tested, said) = tern(&["test", "rules", &test.display().to_string()])?;
    ensure!(tested.status.success(), "{said}");
    let (rules, test) = (std::fs::read_to_string(rules)?, std::fs::read_to_string(test)?);
    let runbook = std::fs::read_to_string(project("deploy/runbook.md"))?;
    let alerts: Vec<&str> = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    ensure!(alerts.len() > 10, "{alerts:?}");
    for alert in alerts {
        ensure!(test.contains(alert), "tern.test.yml does not show that {alert} fires");
        ensure!(runbook.contains(&format!("\n## {alert}\n")), "runbook.md has no section {alert}");
    }
    Ok(())
}

#[tokio::test]
async fn nodes_have_the_metrics_that_alerts_and_the_dashboard_ask_for() -> TestResult {
    let cluster = Shared::join().await?;
    let page = cluster.client(1).get("/metrics", &[]).await?.text();
    for file in ["deploy/monitoring/tern.rules.yml", "deploy/monitoring/tern.dashboard.json"] {
        let text = std::fs::read_to_string(project(file))?;
        let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        let is_metric = |word: &&str| ["tern_", "process_", "prometheus_", "alertmanager_"].iter().any(|start| word.starts_with(start));
        for metric in words.filter(is_metric) {
            // Metrics of rule groups and of integrations have no samples on a node without any.
            let is_known = page.contains(&format!("\n{metric}")) || page.contains(&format!("\n# TYPE {metric} "));
            ensure!(is_known, "{file} asks for {metric}, which no node has");
        }
    }
    cluster.finish()
}

#[tokio::test]
async fn a_closed_pipe_changes_no_exit_code_and_a_full_disk_is_an_error() -> TestResult {
    let cluster = Shared::join().await?;
    let (address, rules) = (cluster.address(1).to_owned(), project("deploy/monitoring/tern.rules.yml").display().to_string());
    let commands: [(&[&str], i32); 5] = [
        (&["config"], 0),
        (&["completions", "bash"], 0),
        (&["admin", "--http", &address, "members"], 0),
        (&["check", "rules", &rules], 0),
        (&["check", "config", "/no/such/file"], 1),
    ];
    for (arguments, code) in commands {
        let (reader, writer) = std::io::pipe()?;
        drop(reader);
        let status = Command::new(TERN).args(arguments).stdout(writer.try_clone()?).stderr(writer).status()?;
        assert_eq!(status.code(), Some(code), "{arguments:?}");
    }
    let full = Command::new(TERN).arg("config").stdout(std::fs::File::create("/dev/full")?).output()?;
    assert!(full.status.code() == Some(1) && full.stderr.starts_with(b"tern: write to standard output"), "{full:?}");
    cluster.finish()
}

#[tokio::test]
async fn the_files_of_a_node_that_joins_are_in_force_only_after_a_reload() -> TestResult {
    let folder = tempfile::tempdir()?;
    let write = |node: u64, name: &str| {
        let rules = format!("groups: [{{name: {name}, rules: [{{record: a, expr: vector(1)}}]}}]");
        std::fs::write(folder.path().join(format!("{node}.rules.yml")), rules)?;
        std::fs::write(folder.path().join(format!("{node}.yml")), format!("scrape_configs: [{{job_name: {name}}}]"))
    };
    write(1, "established")?;
    write(2, "its_own")?;
    let [rules, scraping] = ["{node}.rules.yml", "{node}.yml"].map(|name| folder.path().join(name).display().to_string());
    let arguments = ["--rules-files", &rules, "--prometheus-config", &scraping, "--web-lifecycle", "true"];
    let mut cluster = Cluster::start_with(TERN, 1, &arguments).await?;
    let until_in_force = async |client: Client, name: &str| {
        for path in ["/api/v1/rules", "/api/v1/scrape_pools"] {
            wait::until(path, LIMIT, || async {
                let text = client.get(path, &[]).await.map_err(|error| error.to_string())?.text();
                if text.contains(name) { Ok(()) } else { Err(text) }
            })
            .await?;
        }
        anyhow::Ok(())
    };
    until_in_force(cluster.client(1), "established").await?;
    let joined = cluster.join(1).await?;
    wait::until("the new node to read both files", LIMIT, || async {
        let lines = cluster.log_lines("this new node's files differ").map_err(|error| error.to_string())?;
        if lines.len() >= 2 { Ok(()) } else { Err(format!("{lines:?}")) }
    })
    .await?;
    until_in_force(cluster.client(joined), "established").await?;
    wait::until("a reload", LIMIT, || async {
        let answer = cluster.client(joined).post("/-/reload", &[], "").await.map_err(|error| error.to_string())?;
        if answer.status == 200 { Ok(()) } else { Err(answer.text()) }
    })
    .await?;
    until_in_force(cluster.client(1), "its_own").await?;
    cluster.finish()
}

#[tokio::test]
async fn a_file_that_was_read_earlier_does_not_undo_a_later_reload() -> TestResult {
    let folder = tempfile::tempdir()?;
    let (file, next) = (folder.path().join("prometheus.yml"), folder.path().join("next.yml"));
    let job = |name: &str| format!("scrape_configs: [{{job_name: {name}}}]");
    std::fs::write(&file, job("first"))?;
    let cluster = Cluster::start_with(TERN, 1, &["--prometheus-config", &file.to_string_lossy(), "--web-lifecycle", "true"]).await?;
    let client = cluster.client(1);
    let reload = async || anyhow::Ok(client.post("/-/reload", &[], "").await?.status);
    assert_eq!(reload().await?, 200);
    // A pipe holds the earlier reload in the middle of reading.
    assert!(std::process::Command::new("mkfifo").arg(&next).status()?.success());
    std::fs::rename(&next, &file)?;
    let later = async {
        let path = file.clone();
        let mut pipe = tokio::task::spawn_blocking(move || std::fs::File::options().write(true).open(path)).await??;
        std::fs::write(&next, job("later"))?;
        std::fs::rename(&next, &file)?;
        let finish_earlier = async move {
            tokio::time::sleep(Duration::from_secs(1)).await;
            std::io::Write::write_all(&mut pipe, job("earlier").as_bytes())
        };
        let (status, written) = tokio::join!(reload(), finish_earlier);
        written?;
        status
    };
    assert_eq!(tokio::try_join!(reload(), later)?, (200, 200));
    // A node applies a configuration a moment after it was committed.
    tokio::time::sleep(Duration::from_secs(1)).await;
    wait::until("the later file to be in force", LIMIT, || async {
        let text = client.get("/api/v1/scrape_pools", &[]).await.map_err(|error| error.to_string())?.text();
        if text.contains("later") { Ok(()) } else { Err(text) }
    })
    .await?;
    cluster.finish()
}
