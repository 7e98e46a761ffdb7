//! What users bring from Prometheus works: a configuration with parts that Tern cannot use, long queries, and URLs as curl sends them.

use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use serde_json::{Value, json};
use tern_jepsen::client::Client;
use tern_jepsen::cluster::Cluster;
use tern_jepsen::run_directory::RunDirectory;
use tern_jepsen::wait;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::shared::Shared;
use crate::support::*;

const LIMIT: Duration = Duration::from_secs(60);

async fn expect(client: &Client, path: &str, pick: impl Fn(&Value) -> Value, expected: Value) -> TestResult {
    wait::until(&format!("{path} to have {expected}"), LIMIT, || async {
        let data = client.get(path, &[]).await.map_err(|error| error.to_string())?.data().map_err(|error| error.to_string())?;
        if pick(&data) == expected { Ok(()) } else { Err(data.to_string()) }
    })
    .await?;
    Ok(())
}

fn each(list: &Value, pick: impl Fn(&Value) -> Value) -> Value {
    list.as_array().into_iter().flatten().map(pick).collect()
}

fn admin_status(cluster: &Cluster, number: u64) -> anyhow::Result<String> {
    let address = cluster.node(number)?.http.address();
    Ok(String::from_utf8(Command::new(TERN).args(["admin", "--http", &address, "status"]).output()?.stdout)?)
}

#[tokio::test]
async fn a_mistake_costs_only_its_part_and_is_told() -> TestResult {
    let mut folder = RunDirectory::create()?;
    let (config, rules) = (folder.path().join("prometheus.yml"), folder.path().join("rules.yml"));
    let write = |field: &str, target: &str, expr: &str| {
        let jobs = format!("- {{job_name: good, {field}}}\n- {{job_name: bad, static_configs: [{{targets: ['{target}']}}]}}");
        std::fs::write(&config, format!("rule_files: [rules.yml]\nscrape_configs:\n{jobs}"))?;
        let text =
            format!("\u{feff}groups:\n- name: g\n  rules:\n  - {{record: a, expr: 'rate(x[2*5m])'}}\n  - {{record: b, expr: '{expr}'}}");
        // As Windows PowerShell writes it.
        std::fs::write(&rules, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>())
    };
    write(
        "scheme: HTTPS, scrape_protocols: [OfTomorrow9.0.0, PrometheusText0.0.4], of_tomorrow: 1",
        "http://localhost:1",
        "of_tomorrow(x)",
    )?;
    let cluster = Cluster::start_with(TERN, 1, &["--prometheus-config", &config.to_string_lossy(), "--web-lifecycle", "true"]).await?;
    let client = cluster.client(1);
    let pools = |data: &Value| data["scrapePools"].clone();
    let queries = |data: &Value| each(&data["groups"][0]["rules"], |rule| rule["query"].clone());
    let problems = |data: &Value| data[0]["fileProblems"].as_array().map_or(0, Vec::len).into();
    expect(&client, "/api/v1/scrape_pools", pools, json!(["good"])).await?;
    expect(&client, "/api/v1/rules", queries, json!(["rate(x[2 * 5m])"])).await?;
    expect(&client, "/api/v1/admin/cluster/members", problems, json!(4)).await?;
    let told = admin_status(&cluster, 1)?;
    ensure!(["prometheus.yml:3", "prometheus.yml:4", "rules.yml: 5:"].iter().all(|place| told.contains(place)), "{told}");
    expect(&client, "/api/v1/notifications", |data| each(data, |told| told["active"].clone()), json!([true])).await?;

    write("sample_limit: 1", "localhost:1", "x")?;
    expect_status(&client.post("/-/reload", &[], "").await?, 200);
    expect(&client, "/api/v1/admin/cluster/members", problems, json!(0)).await?;
    expect(&client, "/api/v1/notifications", Value::clone, json!([])).await?;

    // What was in force stays, while the rest changes.
    write("sample_limit: 77", "http://localhost:1", "sum(")?;
    expect_status(&client.post("/-/reload", &[], "").await?, 500);
    let has_limit = |data: &Value| data.to_string().contains("sample_limit: 77").into();
    expect(&client, "/api/v1/scrape_pools/config?scrapePool=good", has_limit, json!(true)).await?;
    expect(&client, "/api/v1/scrape_pools", pools, json!(["bad", "good"])).await?;
    expect(&client, "/api/v1/rules", queries, json!(["rate(x[2 * 5m])", "x"])).await?;
    cluster.finish()?;
    folder.succeeded();
    Ok(())
}

#[tokio::test]
async fn the_global_section_and_the_options_of_rules_reach_queries() -> TestResult {
    let mut folder = RunDirectory::create()?;
    let config = folder.path().join("prometheus.yml");
    std::fs::write(&config, "global: {evaluation_interval: 1s, external_labels: {cluster: east, replica: file}}\nrule_files: [rules.yml]")?;
    let rule = "{record: errors, expr: 'increase(errors_total[1h])', count_first_value: true}";
    std::fs::write(folder.path().join("rules.yml"), format!("groups: [{{name: g, rules: [{rule}]}}]"))?;
    let cluster =
        Cluster::start_with(TERN, 1, &["--prometheus-config", &config.to_string_lossy(), "--external-labels", "replica=own"]).await?;
    let client = cluster.client(1);
    let value = |data: &Value| data["result"][0]["value"][1].clone();
    expect(&client, "/api/v1/query?query=count_over_time(vector(1)[5m:])", value, json!("300")).await?;

    let (now, target) = (recent_second(), [("job", "api"), ("instance", "a")]);
    let samples = [element("up", &target, now - 10, 1), element("up", &target, now, 1), element("errors_total", &target, now, 3)];
    expect_status(&client.ingest(&json!(samples)).await?, 204);
    let increase = format!("/api/v1/query?query=sum(increase(errors_total[1m]))&time={now}");
    expect(&client, &increase, value, Value::Null).await?;
    expect(&client, &format!("{increase}&count_first_value=true"), value, json!("3")).await?;
    expect(&client, "/api/v1/query?query=errors>=bool+3", value, json!("1")).await?;

    let page = client.get("/federate", &[("match[]", "errors_total")]).await?.text();
    ensure!(page.contains("cluster=\"east\"") && page.contains("replica=\"own\""), "{page}");
    cluster.finish()?;
    folder.succeeded();
    Ok(())
}

#[tokio::test]
async fn a_query_may_name_thousands_of_pods() -> TestResult {
    let shared = Shared::join().await?;
    let (client, now) = (shared.client(1), recent_second());
    let pods: Vec<String> = (0..3000).map(|number| format!("checkout-{number:05}-7d9f8b6c5d-abcde")).collect();
    let samples: Vec<Value> = pods.iter().step_by(100).map(|pod| element("of_many_pods", &[("pod", pod)], now, 1)).collect();
    expect_status(&client.ingest(&json!(samples)).await?, 204);
    let query = format!("sum(of_many_pods{{pod=~\"({})\"}})", pods.join("|"));
    let answer = client.send_form("POST", "/api/v1/query", &[("query", &query)]).await?.data()?;
    assert_eq!(answer["result"][0]["value"][1], "30");
    expect_status(&client.send_form("POST", "/api/v1/format_query", &[("query", &query)]).await?, 400);

    // By GET too, between shorter requests. What follows the long part counts, and a call that cannot see all of it is refused.
    let selector = format!("of_many_pods{{pod=~\"{}\"}}", pods.join("|"));
    let targets = [
        "/api/v1/query?query=40%2B2".to_owned(),
        format!("/api/v1/query?query=sum({selector})"),
        format!("/api/v1/label/pod/values?match[]={selector}&extra_label=pod={}", pods[2900]),
        format!("/api/v1/status/tsdb?unused={selector}&extra_label=pod=a"),
        format!("/api/v1/query?query={}", "1".repeat(2 << 20)),
        "//api/v1/labels?limit=1".to_owned(),
    ];
    let requests = targets.map(|target| format!("GET {target} HTTP/1.1\r\nHost: localhost\r\n")).join("\r\n") + "Connection: close\r\n\r\n";
    let (mut connection, mut answers) = (tokio::net::TcpStream::connect(shared.address(1)).await?, String::new());
    connection.write_all(requests.as_bytes()).await?;
    connection.read_to_string(&mut answers).await?;
    let answers: Vec<&str> = answers.split("HTTP/1.1 ").skip(1).collect();
    let expected =
        [",\"42\"]", ",\"30\"]", &format!("[\"{}\"]", pods[2900]), "may have 64 KiB", "than 1 MiB", "location: /api/v1/labels?limit=1"];
    ensure!(answers.len() == expected.len() && answers.iter().zip(expected).all(|(answer, part)| answer.contains(part)), "{answers:?}");
    shared.finish()
}

#[tokio::test]
async fn addresses_may_have_raw_quotes_and_slashes() -> TestResult {
    let shared = Shared::join().await?;
    let sample = element("asked_raw", &[("asked.raw/name", "é")], recent_second(), 7);
    expect_status(&shared.client(1).ingest(&json!([sample])).await?, 204);
    let mut connection = tokio::net::TcpStream::connect(shared.address(1)).await?;
    let requests = "GET /api/v1/query?query=asked_raw{\"asked.raw/name\"=\"é\"}>6<8 HTTP/1.1\r\nHost: localhost\r\n\r\n\
        GET /api/v1/label/asked.raw/name/values?match[]={__name__=`asked_raw`} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    connection.write_all(requests.as_bytes()).await?;
    let mut answers = String::new();
    connection.read_to_string(&mut answers).await?;
    ensure!(answers.contains(",\"7\"]") && answers.contains("\"data\":[\"é\"]"), "{answers}");
    shared.finish()
}

#[tokio::test]
async fn the_build_date_has_the_form_that_clients_parse() -> TestResult {
    let shared = Shared::join().await?;
    let info = shared.client(1).get("/api/v1/status/buildinfo", &[]).await?.data()?;
    assert_eq!(info["buildDate"].as_str().unwrap_or_default().replace(char::is_numeric, "0"), "00000000-00:00:00");
    shared.finish()
}
