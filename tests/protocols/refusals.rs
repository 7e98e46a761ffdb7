//! For every protocol: the stored samples and those reported as rejected add up to what was sent.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use tern_jepsen::client::{Answer, Client, RemoteWriteVersion};
use tern_jepsen::cluster::Cluster;
use tern_jepsen::remote_write::{CONTENT_TYPE_V1, CONTENT_TYPE_V2, TimeSeries, encode_v1, encode_v2};
use tern_jepsen::wait;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::other_writers::{export, framed};
use crate::support::*;

const PATIENCE: Duration = Duration::from_secs(60);

/// A sample of the metric that a protocol writes: the label `kind`, seconds since 1970, the value.
type Point = (&'static str, i64, f64);

/// Numbers of samples by cause.
type Counts = BTreeMap<String, u64>;

fn long_value() -> &'static str {
    "x".repeat(20_000).leak()
}

/// Two that are stored, `first` and `last`; one for each of [`SHARED_CAUSES`]; and a second value for `first`.
fn points(at: i64) -> [Point; 8] {
    let day = 86_400;
    [
        ("first", at, 1.0),
        ("old", at - 4000 * day, 2.0),
        ("ahead", at + day, 3.0),
        ("limited", at, 4.0),
        (long_value(), at, 5.0),
        ("expired", at - 5 * day, 6.0),
        ("first", at, 8.0),
        ("last", at, 7.0),
    ]
}

const SHARED_CAUSES: [&str; 5] = ["too_old", "too_far_in_future", "series_limit", "invalid_labels", "expired"];

/// Each protocol with the cause of the second value for `first`, and then those of the points that are wrong in its own ways.
const PROTOCOLS: [(&str, &[&str]); 10] = [
    ("native", &["replaced", "invalid_labels", "malformed", "malformed"]),
    ("text", &["replaced", "invalid_labels", "malformed", "malformed"]),
    ("json_lines", &["replaced", "invalid_labels", "invalid_value", "malformed"]),
    ("csv", &["replaced", "malformed", "malformed"]),
    ("influx", &["replaced", "invalid_labels", "invalid_value", "malformed"]),
    ("otlp_json", &["duplicate_timestamp", "invalid_labels", "invalid_value", "invalid_value", "unsupported"]),
    ("otlp_protobuf", &["duplicate_timestamp", "invalid_labels", "invalid_value", "invalid_value", "unsupported"]),
    ("grpc", &["duplicate_timestamp", "invalid_labels", "invalid_value", "invalid_value", "unsupported"]),
    ("remote_write_1", &["duplicate_timestamp", "invalid_labels", "invalid_labels"]),
    ("remote_write_2", &["duplicate_timestamp", "invalid_labels", "invalid_labels"]),
];

/// The points as lines, with the `wrong` ones before the last.
fn lines(at: i64, line: impl Fn(Point) -> String, wrong: &[&str]) -> Vec<String> {
    let mut lines = points(at).map(line).to_vec();
    lines.splice(7..7, wrong.iter().map(|line| (*line).to_owned()));
    lines
}

/// The text format, with a label twice, a value that is no number, and an open quote.
fn exposition(name: &str, at: i64, has_time: impl Fn(i64) -> bool) -> String {
    let time = |time| if has_time(time) { format!(" {time}000") } else { String::new() };
    let line = |(kind, at, value): Point| format!("{name}{{kind=\"{kind}\"}} {value}{}", time(at));
    lines(at, line, &["x{a=\"1\",a=\"2\"} 1", "x many", "x{kind=\"open 1"]).join("\n") + "\n"
}

/// Sends the points as the metric `name`, with the wrong ones that [`PROTOCOLS`] lists. Returns the status and the body of the response.
async fn send(cluster: &Cluster, node: u64, name: &str, at: i64) -> anyhow::Result<(u16, String)> {
    let (path, content_type, body): (&str, &str, Vec<u8>) = match name {
        "native" => {
            let line = |(kind, time, value): Point| element(name, &[("kind", kind)], time, value).to_string();
            let wrong = [r#"{"name":"x","labels":{"a":"1","a":"2"},"value":1}"#, r#"{"name":"x","value":NaN}"#, r#"{"name":"x"}"#];
            ("/ingest/metrics", "application/json", format!("[{}]", lines(at, line, &wrong).join(",")).into())
        }
        "text" => ("/api/v1/import/prometheus", "text/plain", exposition(name, at, |_| true).into()),
        "json_lines" => {
            let line = |(kind, time, value): Point| {
                json!({"metric": {"__name__": name, "kind": kind}, "values": [value], "timestamps": [time * 1000]}).to_string()
            };
            let nameless = r#"{"metric":{"a":"1"},"values":[1],"timestamps":[1]}"#;
            let wrong = [nameless, r#"{"metric":{"__name__":"x"},"values":["many"],"timestamps":[1]}"#, "{"];
            ("/api/v1/import", "text/plain", lines(at, line, &wrong).join("\n").into())
        }
        "csv" => {
            let rows = lines(at, |(kind, time, value)| format!("{kind},{value},{time}"), &["kind,value,time", "x,many,"]);
            ("/api/v1/import/csv?format=1:label:kind,2:metric:csv,3:time:unix_s", "text/csv", rows.join("\n").into())
        }
        "influx" => {
            let line = |(kind, time, value): Point| format!("influx,kind={kind} value={value} {time}");
            ("/write?precision=s", "text/plain", lines(at, line, &["x,a=1,a=2 value=1", "x value=nan", "x,kind"]).join("\n").into())
        }
        "otlp_json" => ("/v1/metrics", "application/json", otlp(name, at)),
        "otlp_protobuf" => ("/v1/metrics", "application/x-protobuf", formats::otlp::json::to_protobuf(&otlp(name, at))?),
        "grpc" => {
            let message = framed(0, &formats::otlp::json::to_protobuf(&otlp(name, at))?);
            let (status, _, body) = export(&cluster.node(node)?.http.address(), "metrics.v1.MetricsService", message).await?;
            return Ok((status.parse()?, String::from_utf8_lossy(&body).into_owned()));
        }
        "remote_write_1" => ("/api/v1/write", CONTENT_TYPE_V1, remote_write(name, at)),
        _ => ("/api/v1/write", CONTENT_TYPE_V2, remote_write(name, at)),
    };
    let answer = cluster.client(node).post(path, &[("user-agent", name), ("content-type", content_type)], body).await?;
    Ok((answer.status, answer.text()))
}

/// With an empty attribute name, a number without a value, a histogram that cannot be converted, and a delta counter.
fn otlp(name: &str, at: i64) -> Vec<u8> {
    let point = |key: &str, (kind, time, value): Point| {
        let attributes = json!([{"key": key, "value": {"stringValue": kind}}]);
        json!({"timeUnixNano": format!("{time}000000000"), "asDouble": value, "attributes": attributes})
    };
    let wrong = [point("", ("x", at, 1.0)), json!({"timeUnixNano": format!("{at}000000000")})];
    let metrics = json!([
        {"name": "x", "exponentialHistogram": {"aggregationTemporality": 2, "dataPoints": [{"scale": -9}]}},
        {"name": "y", "sum": {"aggregationTemporality": 1, "dataPoints": [point("kind", ("delta", at, 1.0))]}},
        {"name": name, "gauge": {"dataPoints": wrong.into_iter().chain(points(at).map(|one| point("kind", one))).collect::<Value>()}},
    ]);
    // The resource has a `target_info`, which must add nothing to the counts.
    let attributes = ["service.name", "host"].map(|key| json!({"key": key, "value": {"stringValue": name}}));
    json!({"resourceMetrics": [{"resource": {"attributes": attributes}, "scopeMetrics": [{"metrics": metrics}]}]}).to_string().into()
}

/// With a label twice, and a series without a name.
fn remote_write(name: &str, at: i64) -> Vec<u8> {
    let staged = |(kind, time, value): Point| (labels(&[("__name__", name), ("kind", kind)]), [(time * 1000, value)]);
    let wrong = [labels(&[("__name__", "x"), ("a", "1"), ("a", "2")]), labels(&[("a", "1")])].map(|labels| (labels, [(at * 1000, 1.0)]));
    let staged: Vec<_> = wrong.into_iter().chain(points(at).map(staged)).collect();
    let series = staged.iter().map(|(labels, samples)| TimeSeries { labels, samples });
    if name == "remote_write_1" { encode_v1(series) } else { encode_v2(series) }
}

/// The entries of the senders whose names end so, by cause.
async fn refusals_of(client: &Client, sender: &str) -> anyhow::Result<BTreeMap<String, Value>> {
    let refusals = wait::until("all nodes to list their refusals", PATIENCE, || async {
        let answer = client.get("/api/v1/status/refused_samples", &[]).await.map_err(|error| error.to_string())?;
        let data = answer.data().map_err(|error| error.to_string())?;
        if data["silentNodes"] == json!([]) { Ok(data["refusals"].clone()) } else { Err(data.to_string()) }
    })
    .await?;
    let own = refusals.as_array().into_iter().flatten().filter(|entry| entry["sender"].as_str().is_some_and(|own| own.ends_with(sender)));
    Ok(own.map(|entry| (entry["cause"].as_str().unwrap_or_default().to_owned(), entry.clone())).collect())
}

fn counts(refusals: &BTreeMap<String, Value>) -> Counts {
    refusals.iter().map(|(cause, entry)| (cause.clone(), entry["samples"].as_u64().unwrap_or_default())).collect()
}

/// The counts after `times` requests, each with one sample for each of `causes`.
fn expected<'a>(causes: impl IntoIterator<Item = &'a &'a str>, times: u64) -> Counts {
    let mut counts = Counts::new();
    causes.into_iter().for_each(|cause| *counts.entry((*cause).to_owned()).or_default() += times);
    counts
}

/// Nodes on which the kind `limited` is at its limit, and `expired` is kept for a day.
async fn limited_cluster(size: u64, at: i64, more: &[&str]) -> anyhow::Result<Cluster> {
    let limits = ["--ingest-series-max-by-selector", "{kind=\"limited\"} 1", "--storage-retention-by-selector", "{kind=\"expired\"} 1d"];
    let cluster = Cluster::start_with(TERN, size, &[&limits[..], more].concat()).await?;
    // Each shard takes one.
    let filling: Value = (0..500).map(|number| element(&format!("filling_{number}"), &[("kind", "limited")], at, 1)).collect();
    expect_status(&cluster.client(1).ingest(&filling).await?, 400);
    for (_, client) in cluster.clients() {
        client.number("count({kind=\"limited\"})", at as f64).await?;
    }
    Ok(cluster)
}

#[tokio::test]
async fn what_is_sent_is_stored_or_named() -> TestResult {
    let at = recent_second();
    let cluster = limited_cluster(3, at, &[]).await?;
    for (turn, (name, own_causes)) in (0..).zip(PROTOCOLS) {
        let reader = cluster.client((turn + 1) % 3 + 1);
        let (status, text) = send(&cluster, turn % 3 + 1, name, at).await?;
        let expected_status = if name == "grpc" {
            0
        } else if name.starts_with("otlp") {
            200
        } else {
            400
        };
        assert!(status == expected_status && text.contains("too far in the future"), "{name}: {status} {text}");
        let first = if own_causes[0] == "replaced" { 8.0 } else { 1.0 };
        let stored = format!("sum({{__name__=~\"{name}(_value)?|[xy].*\"}})");
        assert_eq!(reader.number(&stored, at as f64).await?, Some(first + 7.0), "{name}: {text}");
        let refusals = refusals_of(&reader, &format!("({name})")).await?;
        assert_eq!(counts(&refusals), expected(SHARED_CAUSES.iter().chain(own_causes), 1), "{name}: {refusals:?}");
        for (cause, quoted) in [("too_far_in_future", r#"kind="ahead"} 3 at "#), (own_causes[0], r#"kind="first"}"#)] {
            let example = refusals[cause]["example"].as_str().unwrap_or_default().replace(&format!(", job=\"{name}\""), "");
            assert!(example.contains(name) && example.contains(quoted), "{example}");
        }
    }
    let metrics = cluster.client(1).get("/metrics", &[]).await?.text();
    assert!(metrics.contains("tern_ingest_refused_samples_total{protocol=\"csv\",cause=\"too_old\"} 1\n"), "{metrics}");
    assert!(!cluster.log_lines("127.0.0.1 (native)")?.is_empty(), "the log names the sender");
    let status = Command::new(TERN).args(["admin", "--http", &cluster.node(2)?.http.address(), "status"]).output()?;
    let said = String::from_utf8_lossy(&status.stdout);
    assert!(!status.status.success() && said.contains("11 senders lose samples, worst: ") && said.contains("filling_"), "{said}");
    cluster.finish()
}

/// Responds with `page` while `is_open`, and else with 503.
async fn serve(listener: TcpListener, page: String, is_open: Arc<AtomicBool>) {
    while let Ok((stream, _)) = listener.accept().await {
        let (mut stream, mut line) = (BufReader::new(stream), String::new());
        while stream.read_line(&mut line).await.is_ok_and(|length| length > 2) {}
        let (status, length) = (if is_open.load(Ordering::Relaxed) { 200 } else { 503 }, page.len());
        let head = format!("HTTP/1.1 {status} -\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n");
        let _ = stream.write_all((head + &page).as_bytes()).await;
    }
}

/// Waits until a sender's counts are `causes`, once for each sample of `series`.
async fn wait_for_counts(client: &Client, sender: &str, series: &str, causes: &[&str]) -> TestResult {
    let stored = format!("count_over_time({series}[1h])");
    wait::until(&format!("the counts of {sender}"), PATIENCE, || async {
        let times = client.number(&stored, now_ms() as f64 / 1000.0).await.map_err(|error| error.to_string())?.unwrap_or_default();
        let refusals = refusals_of(client, sender).await.map_err(|error| error.to_string())?;
        if counts(&refusals) == expected(causes, times as u64) { Ok(()) } else { Err(format!("{times} stored, {refusals:?}")) }
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn what_is_scraped_pushed_or_recorded_is_stored_or_named() -> TestResult {
    let (at, listener, is_open) = (recent_second(), TcpListener::bind("127.0.0.1:0").await?, Arc::new(AtomicBool::new(false)));
    let (folder, address) = (tempfile::tempdir()?, listener.local_addr()?);
    let file = folder.path().join("prometheus.yml");
    std::fs::write(
        &file,
        format!("scrape_configs: [{{job_name: wrong, scrape_interval: 1s, static_configs: [{{targets: ['{address}']}}]}}]"),
    )?;
    let target = tokio::spawn(serve(listener, exposition("scraped", at, |time| time != at), Arc::clone(&is_open)));
    let cluster = limited_cluster(1, at, &["--prometheus-config", &file.display().to_string()]).await?;
    let client = cluster.client(1);
    let is_stored = async |query: &str, value: f64| {
        let found = client.number(query, now_ms() as f64 / 1000.0).await.map_err(|error| error.to_string())?;
        if found == Some(value) { Ok(()) } else { Err(format!("{query} is {found:?}")) }
    };

    is_open.store(true, Ordering::Relaxed);
    wait::until("a scrape", PATIENCE, || is_stored("sum(last_over_time(scraped[1h]))", 1.0 + 7.0)).await?;
    is_open.store(false, Ordering::Relaxed);
    let causes = [&SHARED_CAUSES[..], &["duplicate_timestamp"], &["malformed"; 3]].concat();
    wait_for_counts(&client, "of job wrong", "scraped{kind=\"last\"}", &causes).await?;
    assert_eq!(is_stored("max_over_time(up[1h])", 0.0).await, Ok(()), "a malformed line fails the scrape");

    // A push must have no timestamps, and counts all that it cannot take as malformed.
    let answer = client.post("/metrics/job/wrong", &[("user-agent", "push")], exposition("pushed", at, |time| time != at)).await?;
    expect_status(&answer, 400);
    wait::until("the push", PATIENCE, || is_stored("sum(pushed)", 1.0 + 7.0)).await?;
    assert_eq!(counts(&refusals_of(&client, "(push)").await?), expected(["malformed"; 8].iter().chain(&["series_limit"]), 1));

    let rule = |kind: &str, expr: &str| json!({"record": "recorded", "expr": expr, "labels": {"kind": kind}});
    let rules = [("first", 1), ("limited", 4), (long_value(), 5), ("first", 8), ("last", 7)];
    let group = json!({"name": "wrong", "interval": "1s", "rules": rules.map(|(kind, value)| rule(kind, &format!("vector({value})")))});
    expect_status(&client.post("/config/v1/rules/wrong", &[], group.to_string()).await?, 202);
    wait::until("the rules", PATIENCE, || is_stored("sum(recorded)", 8.0 + 7.0)).await?;
    // An evaluation may be repeated for the same time, so only the causes are certain.
    wait::until("the losses of the rules", PATIENCE, || async {
        let refusals = refusals_of(&client, "rule recorded").await.map_err(|error| error.to_string())?;
        if refusals.keys().eq(["invalid_labels", "replaced", "series_limit"]) { Ok(()) } else { Err(format!("{refusals:?}")) }
    })
    .await?;
    target.abort();
    cluster.finish()
}

#[tokio::test]
async fn metadata_without_room_is_named() -> TestResult {
    let cluster = one_node().await?;
    let client = cluster.client(1);
    // Three shards have room for 100 000 metrics each.
    let mut answer: Option<Answer> = None;
    for request in 0..4 {
        let body: String = (0..80_000).map(|number| format!("# TYPE m{request}_{number} gauge\n")).collect();
        answer = Some(client.post("/api/v1/import/prometheus", &[("user-agent", "many")], body).await?);
    }
    let warning = answer.as_ref().and_then(|answer| answer.header("x-tern-warning"));
    assert!(warning.is_some_and(|text| text.contains("the type and help of m3_")), "{warning:?}");
    assert!(refusals_of(&client, "(many)").await?.contains_key("warning"));
    cluster.finish()
}

#[tokio::test]
async fn requests_that_are_refused_whole_are_recorded_once() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--ingest-body-bytes", "1KiB"]).await?;
    let client = cluster.client(1);
    let long = "a 1\n".repeat(1000);
    for (user_agent, path, content_type, body, cause, quoted) in [
        ("undecodable", "/api/v1/write", "application/x-protobuf", "no snappy", "malformed", "snappy"),
        ("wrong type", "/api/v1/otlp/v1/metrics", "text/plain", "{}", "malformed", "unsupported content type"),
        ("wrong parameter", "/write?precision=weeks", "text/plain", "a b=1", "malformed", "weeks"),
        ("too large", "/api/v1/import/prometheus", "text/plain", &long, "too_large", "ingest.body_bytes"),
    ] {
        let answer = client.post(path, &[("user-agent", user_agent), ("content-type", content_type)], body.to_owned()).await?;
        assert!((400..500).contains(&answer.status) && answer.text().contains(quoted), "{user_agent}: {}", answer.text());
        let refusals = refusals_of(&client, &format!("({user_agent})")).await?;
        assert!(refusals.len() == 1 && refusals[cause]["requests"] == 1, "{user_agent}: {refusals:?}");
        assert!(refusals[cause]["example"].as_str().is_some_and(|example| example.contains(quoted)), "{refusals:?}");
    }
    // Remote write 1.0 answers a success beside bad labels, as Prometheus does.
    let twice = labels(&[("__name__", "twice"), ("host", "a"), ("host", "b")]);
    let answer =
        client.remote_write(RemoteWriteVersion::V1, encode_v1([TimeSeries { labels: &twice, samples: &[(now_ms(), 1.0)] }])).await?;
    expect_status(&answer, 204);
    assert!(answer.header("x-tern-warning").is_some_and(|text| text.contains("twice{host=")), "{:?}", answer.headers);
    cluster.finish()
}

/// An OTLP request with the gauge `NAME`, and a second resource with these attributes and metrics. `TIME` stands for nanoseconds.
fn otlp_beside(attributes: &str, metrics: &str) -> Vec<u8> {
    let good = r#"{"scopeMetrics":[{"metrics":[{"name":"NAME","gauge":{"dataPoints":[{"timeUnixNano":TIME,"asInt":1}]}}]}]}"#;
    format!(r#"{{"resourceMetrics":[{{"resource":{{"attributes":[{attributes}]}},"scopeMetrics":[{{"metrics":[{metrics}]}}]}},{good}]}}"#)
        .into()
}

/// A name, a path, a content type, bodies, the samples of metrics that begin with the name, and the entry that is recorded.
type Case = (&'static str, &'static str, &'static str, Vec<Vec<u8>>, u32, Option<(&'static str, u64)>);

fn otlp_cases() -> Vec<Case> {
    let metric = |name: &str, head: &str, point: &str| format!(r#"{{"name":"NAME{name}",{head}:[{{"timeUnixNano":{point}}}]}}}}"#);
    let gauge = |name: &str, point: &str| metric(name, r#""gauge":{"dataPoints""#, point);
    let (one, later, last) = (r#"TIME,"asInt":1"#, r#"SECOND001000000,"asInt":2"#, r#"SECOND002000000,"asInt":3"#);
    let host = |value: &str| format!(r#"{{"key":"host","value":{{"stringValue":{value}}}}}"#);
    let histogram = metric("_x", r#""histogram":{"aggregationTemporality":2,"dataPoints""#, r#"TIME,"count":6,"bucketCounts":[1,2,3]"#);
    let replicas = |more: &str| {
        [("\"a\"", one), ("\"b\"", later), ("\"a\"", last)].map(|(name, point)| otlp_beside(&(host(name) + more), &gauge("_x", point)))
    };
    let plain = |metrics: String| vec![otlp_beside("", &metrics)];
    let cases = [
        ("resource", vec![otlp_beside(&host("5"), &[gauge("_x", one), gauge("_y", one)].join(","))], 1, Some(("malformed", 2))),
        ("unit", plain(metric("_x", r#""unit":5,"gauge":{"dataPoints""#, one)), 1, Some(("malformed", 1))),
        ("shape", plain(gauge("_x", r#"TIME,"asInt":1,"attributes":{"a":"b"}"#)), 1, Some(("invalid_value", 1))),
        ("bare_nan", plain(gauge("_x", r#"TIME,"asDouble":NaN"#)), 2, None),
        ("typo", plain(metric("_x", r#""gauge":{"datapoints""#, one)), 1, Some(("warning", 0))),
        ("unknown", plain(gauge("_x", r#"TIME,"asInt":1,"endpoint":"a""#)), 2, None),
        ("no_bounds", plain(histogram), 1, Some(("invalid_value", 1))),
        ("two_names", plain([gauge(".x", one), gauge("_x", later)].join(",")), 2, Some(("duplicate_timestamp", 1))),
        ("replicas", replicas("").into(), 4, Some(("warning", 0))),
        ("collectors", replicas(r#",{"key":"service.instance.id","value":{"stringValue":"i"}}"#).into(), 4, None),
    ];
    cases.map(|(name, bodies, stored, entry)| (name, "/v1/metrics", "application/json", bodies, stored, entry)).into()
}

/// Texts as shells and editors leave them.
fn handmade_cases() -> Vec<Case> {
    let (import, lost) = ("/api/v1/import/prometheus", Some(("malformed", 1)));
    let marked = |text: &str| vec![format!("\u{feff}{text}").into_bytes()];
    let line = r#"{"metric":{"__name__":"NAME"},"values":[1],"timestamps":[SECOND000]}"#;
    let otlp = r#"{"resourceMetrics":[{"scopeMetrics":[{"metrics":[{"name":"NAME","gauge":{"dataPoints":[{"timeUnixNano":"TIME","asInt":1}]}}]}]}]}"#;
    vec![
        ("joined_import", import, "text/plain", vec!["# TYPE NAME gaugeNAME 1".into()], 0, lost),
        ("joined_push", "/metrics/job/joined", "text/plain", vec!["# TYPE NAME gauge NAME 1\n".into()], 0, lost),
        ("mixed_ends", import, "text/plain", vec!["NAME{a=\"1\"} 1\n# x\rNAME{a=\"2\"} 1\n".into()], 1, lost),
        ("help_alone", "/metrics/job/help", "text/plain", vec!["# HELP NAME Over 5 s.\n".into()], 0, None),
        ("joined_rows", "/api/v1/import/csv?format=1:metric:joined_rows", "text/csv", vec!["1,a\r2,b\r".into()], 0, lost),
        ("marked_text", import, "text/plain", marked("NAME 1\n"), 1, None),
        ("marked_json", "/ingest/metrics", "application/json", marked(r#"[{"name":"NAME","value":1}]"#), 1, None),
        ("marked_lines", "/api/v1/import", "text/plain", marked(line), 1, None),
        ("marked_otlp", "/v1/metrics", "application/json", marked(otlp), 1, None),
    ]
}

#[tokio::test]
async fn odd_requests_lose_nothing_in_silence() -> TestResult {
    const PROTOBUF: &str = "application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited";
    let (at, cluster) = (recent_second(), one_node().await?);
    let (client, labels, samples) = (cluster.client(1), labels(&[("__name__", "version")]), [(at * 1000, 1.0)]);
    let series = || [TimeSeries { labels: &labels, samples: &samples }];
    let python = r#"{"metric":{"__name__":"NAME"},"values":[1,NaN,-Infinity,true],"timestamps":[SECOND001,SECOND002,SECOND003,SECOND004]}"#;
    // Families of gauges with one metric each.
    let (not_utf8, gauge) = (b"\x09\x0a\x01\xff\x18\x01\x22\x02\x12\x00", b"\x0e\x0a\x06family\x18\x01\x22\x02\x12\x00");
    let (write, import, whole) = ("/api/v1/write", "/api/v1/import/prometheus", Some(("malformed", 0)));
    let cases: [Case; 16] = [
        (
            "events",
            "/write",
            "text/plain",
            vec!["NAME v=1 SECOND000000100".into(), "NAME v=1 SECOND000000200".into()],
            1,
            Some(("warning", 0)),
        ),
        ("version_2", write, CONTENT_TYPE_V1, vec![encode_v2(series())], 0, whole),
        ("version_1", write, CONTENT_TYPE_V2, vec![encode_v1(series())], 0, whole),
        ("slash", "/api/v1/write/", CONTENT_TYPE_V1, vec![encode_v1(series())], 0, Some(("denied", 0))),
        ("two_slashes", "//api/v2/write", "text/plain", vec!["NAME v=1".into()], 1, None),
        ("path_twice", "/api/v2/write/api/v2/write", "text/plain", vec!["NAME v=1".into()], 0, Some(("denied", 0))),
        ("OTel", "/", "application/json", vec!["{}".into()], 0, Some(("denied", 0))),
        ("marked", "/write", "text/plain", vec!["\u{feff}NAME v=1".into()], 1, None),
        ("no_end", import, "application/openmetrics-text", vec!["NAME 1\n".into()], 1, None),
        ("by_curl", import, "application/x-www-form-urlencoded", vec!["NAME 1 SECOND.5\n# EOF\n".into()], 1, None),
        ("two_pages", import, "application/x-www-form-urlencoded", vec!["NAME 1\n# EOF\nNAME_x 1 SECOND000\n# EOF\n".into()], 2, None),
        ("first_row", "/api/v1/import/csv?format=1:metric:first_row", "text/csv", vec!["n/a\n2\n".into()], 1, Some(("malformed", 1))),
        ("python", "/api/v1/import", "text/plain", vec![python.into()], 3, Some(("invalid_value", 1))),
        ("after_end", import, "application/openmetrics-text", vec!["NAME 1\n# EOF\nNAME_x 2\n".into()], 1, Some(("malformed", 1))),
        ("family", import, PROTOBUF, vec![[&not_utf8[..], gauge].concat()], 1, Some(("malformed", 1))),
        ("no_value", "/metrics/job/x", PROTOBUF, vec![b"\x07\x0a\x01x\x18\x01\x22\x00".into()], 0, Some(("malformed", 1))),
    ];
    let mut wrong = Vec::new();
    for (name, path, content_type, bodies, stored, entry) in cases.into_iter().chain(otlp_cases()).chain(handmade_cases()) {
        for body in bodies {
            let fill =
                |text: String| text.replace("NAME", name).replace("TIME", "SECOND000000000").replace("SECOND", &at.to_string()).into();
            let body: Vec<u8> = String::from_utf8(body).map_or_else(|binary| binary.into_bytes(), fill);
            client.post(path, &[("user-agent", name), ("content-type", content_type)], body).await?;
        }
        let mut found = 0;
        for suffix in ["", "_x", "_v"] {
            found +=
                client.number(&format!("count_over_time({name}{suffix}[1d])"), now_ms() as f64 / 1000.0 + 1.0).await?.unwrap_or(0.0) as u32;
        }
        let recorded = counts(&refusals_of(&client, &format!("({name})")).await?);
        if found != stored || !recorded.iter().map(|(cause, samples)| (cause.as_str(), *samples)).eq(entry) {
            wrong.push(format!("{name}: {found} stored, {recorded:?}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    cluster.finish()
}

#[tokio::test]
async fn values_that_collide_in_scrapes_or_rules_are_named() -> TestResult {
    let target = async |page: String| {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        tokio::spawn(serve(listener, page, Arc::new(AtomicBool::new(true))));
        anyhow::Ok(address)
    };
    // Of 250 targets some thirty pairs have the same millisecond of a second.
    let mut sharing = Vec::new();
    for value in 0..250 {
        sharing.push(target(format!("shared{{instance=\"one\"}} {value}\n")).await?);
    }
    let twice = target("# TYPE h histogram\nh_bucket{le=\"+Inf\"} 1\nh_sum 2\nh_bucket{le=\"+Inf\"} 3\nh_sum 4\n".into()).await?;
    let names = target("{\"a.b\"} 1\ngood 1\n".into()).await?;
    let jobs = json!([
        {"job_name": "sharing", "honor_labels": true, "static_configs": [{"targets": sharing}]},
        {"job_name": "twice", "convert_classic_histograms_to_nhcb": true, "static_configs": [{"targets": [twice]}]},
        {"job_name": "names", "metric_name_validation_scheme": "legacy", "static_configs": [{"targets": [names]}]},
    ]);
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, json!({"global": {"scrape_interval": "1s"}, "scrape_configs": jobs}).to_string())?;
    let cluster = Cluster::start_with(TERN, 1, &["--prometheus-config", &file.path().display().to_string()]).await?;
    let client = cluster.client(1);
    let rules = [("a", "vector(1)"), ("b", "a"), ("a", "vector(2)"), ("c", r#"{__name__=~"a|b"}"#)]
        .map(|(name, expr)| json!({"record": name, "expr": expr}));
    expect_status(&client.post("/config/v1/rules/a", &[], json!({"name": "a", "interval": "1s", "rules": rules}).to_string()).await?, 202);
    wait::until("all losses to be named", PATIENCE, || async {
        let mut missing = Vec::new();
        for (sender, quoted) in [
            ("share a series", "shared{"),
            ("job twice", "stands twice"),
            ("job names", "a.b"),
            ("rule a", "two rules"),
            ("rule c", "same labelset"),
        ] {
            let refusals = refusals_of(&client, sender).await.map_err(|error| error.to_string())?;
            missing.extend(
                refusals.values().all(|entry| entry["samples"] == 0 || !entry["example"].to_string().contains(quoted)).then_some(sender),
            );
        }
        let stored =
            client.number("sum(histogram_sum(h)) + sum(good)", now_ms() as f64 / 1000.0).await.map_err(|error| error.to_string())?;
        if missing.is_empty() && stored == Some(3.0) { Ok(()) } else { Err(format!("{missing:?}, {stored:?}")) }
    })
    .await?;
    cluster.finish()
}
