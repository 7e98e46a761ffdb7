//! For every protocol: the stored samples and those reported as rejected add up to what was sent.

use std::collections::BTreeMap;
use std::process::Command;

use serde_json::{Value, json};
use tern_jepsen::client::{Answer, Client, RemoteWriteVersion};
use tern_jepsen::cluster::Cluster;
use tern_jepsen::remote_write::{TimeSeries, encode_v1, encode_v2};

use crate::support::*;

/// A sample of the metric that a protocol writes: the label `kind`, seconds since 1970, the value.
type Point = (&'static str, i64, f64);

/// Two that are stored, the first and the last, and one for each cause that all protocols share.
fn points(at: i64) -> [Point; 7] {
    let (day, long) = (86_400, &*"x".repeat(20_000).leak());
    [
        ("first", at, 1.0),
        ("old", at - 4000 * day, 2.0),
        ("ahead", at + day, 3.0),
        ("limited", at, 4.0),
        (long, at, 5.0),
        ("expired", at - 5 * day, 6.0),
        ("last", at, 7.0),
    ]
}

const SHARED_CAUSES: [&str; 5] = ["too_old", "too_far_in_future", "series_limit", "invalid_labels", "expired"];

/// The points as lines, with one that cannot be read before the last.
fn lines(at: i64, line: impl Fn(Point) -> String, broken: &str) -> String {
    let mut lines = points(at).map(line).to_vec();
    lines.insert(lines.len() - 1, broken.to_owned());
    lines.join("\n") + "\n"
}

/// Sends the points as the metric `name`, and one more that is wrong in the protocol's own way; answers its cause.
async fn send(client: &Client, name: &str, at: i64) -> anyhow::Result<(Answer, &'static str)> {
    let (path, body) = match name {
        "native" => {
            let line = |(kind, time, value): Point| element(name, &[("kind", kind)], time, value).to_string();
            ("/ingest/metrics".to_owned(), format!("[{}]", lines(at, line, r#"{"name":"x"}"#).trim().replace('\n', ",")))
        }
        "text" => {
            let line = |(kind, time, value): Point| format!("text{{kind=\"{kind}\"}} {value} {time}000");
            ("/api/v1/import/prometheus".to_owned(), lines(at, line, "text{kind=\"open 1"))
        }
        "json_lines" => {
            let line = |(kind, time, value): Point| {
                json!({"metric": {"__name__": name, "kind": kind}, "values": [value], "timestamps": [time * 1000]}).to_string()
            };
            ("/api/v1/import".to_owned(), lines(at, line, r#"{"metric":{"__name__":"x"},"values":["many"],"timestamps":[1]}"#))
        }
        "csv" => {
            let path = "/api/v1/import/csv?format=1:label:kind,2:metric:csv,3:time:unix_s".to_owned();
            (path, lines(at, |(kind, time, value)| format!("{kind},{value},{time}"), "kind,value,time"))
        }
        "influx" => {
            let line = |(kind, time, value): Point| format!("influx,kind={kind} value={value} {time}");
            ("/write?precision=s".to_owned(), lines(at, line, "influx,kind"))
        }
        "otlp" => return Ok((send_otlp(client, at).await?, "duplicate_timestamp")),
        _ => return Ok((send_remote_write(client, name, at).await?, "duplicate_timestamp")),
    };
    Ok((client.post(&path, &[("user-agent", name)], body).await?, "malformed"))
}

/// The points, and another value for the first one.
fn with_conflict(at: i64) -> impl Iterator<Item = Point> {
    points(at).into_iter().chain([("first", at, 8.0)])
}

async fn send_otlp(client: &Client, at: i64) -> anyhow::Result<Answer> {
    let point = |(kind, time, value): Point| {
        let attributes = json!([{"key": "kind", "value": {"stringValue": kind}}]);
        json!({"timeUnixNano": format!("{time}000000000"), "asDouble": value, "attributes": attributes})
    };
    let metric = json!({"name": "otlp", "gauge": {"dataPoints": with_conflict(at).map(point).collect::<Value>()}});
    let body = json!({"resourceMetrics": [{"scopeMetrics": [{"metrics": [metric]}]}]}).to_string();
    Ok(client.post("/api/v1/otlp/v1/metrics", &[("content-type", "application/json"), ("user-agent", "otlp")], body).await?)
}

async fn send_remote_write(client: &Client, name: &str, at: i64) -> anyhow::Result<Answer> {
    let staged = |(kind, time, value): Point| (labels(&[("__name__", name), ("kind", kind)]), [(time * 1000, value)]);
    let staged: Vec<_> = with_conflict(at).map(staged).collect();
    let series = staged.iter().map(|(labels, samples)| TimeSeries { labels, samples });
    let (content_type, body) = match name {
        "remote_write_1" => (tern_jepsen::remote_write::CONTENT_TYPE_V1, encode_v1(series)),
        _ => (tern_jepsen::remote_write::CONTENT_TYPE_V2, encode_v2(series)),
    };
    Ok(client.post("/api/v1/write", &[("content-type", content_type), ("user-agent", name)], body).await?)
}

/// The entries of a user agent, by cause.
async fn refusals_of(client: &Client, user_agent: &str) -> anyhow::Result<BTreeMap<String, Value>> {
    let data = client.get("/api/v1/status/refused_samples", &[]).await?.data()?;
    assert_eq!(data["silentNodes"], json!([]));
    let own = data["refusals"].as_array().into_iter().flatten().filter(|entry| entry["sender"] == format!("127.0.0.1 ({user_agent})"));
    Ok(own.map(|entry| (entry["cause"].as_str().unwrap_or_default().to_owned(), entry.clone())).collect())
}

/// Three nodes on which the kind `limited` has no room, and `expired` is kept for a day.
async fn limited_cluster(at: i64) -> anyhow::Result<Cluster> {
    let limits = ["--ingest-series-max-by-selector", "{kind=\"limited\"} 1", "--storage-retention-by-selector", "{kind=\"expired\"} 1d"];
    let cluster = Cluster::start_with(TERN, 3, &limits).await?;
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
    let cluster = limited_cluster(at).await?;
    let protocols = ["native", "text", "json_lines", "csv", "influx", "otlp", "remote_write_1", "remote_write_2"];
    for (turn, name) in (0..).zip(protocols) {
        let (writer, reader) = (cluster.client(turn % 3 + 1), cluster.client((turn + 1) % 3 + 1));
        let (answer, own_cause) = send(&writer, name, at).await?;
        expect_status(&answer, if name == "otlp" { 200 } else { 400 });
        assert!(answer.text().contains("too far in the future"), "{name}: {}", answer.text());
        let stored = format!("sum({{__name__=~\"{name}(_value)?\"}})");
        assert_eq!(reader.number(&stored, at as f64).await?, Some(1.0 + 7.0), "{name}: {}", answer.text());
        let refusals = refusals_of(&reader, name).await?;
        let counts: BTreeMap<&str, &Value> = refusals.iter().map(|(cause, entry)| (cause.as_str(), &entry["samples"])).collect();
        let one = json!(1);
        assert_eq!(counts, SHARED_CAUSES.into_iter().chain([own_cause]).map(|cause| (cause, &one)).collect(), "{name}");
        let example = refusals["too_far_in_future"]["example"].as_str().unwrap_or_default();
        assert!(example.contains(name) && example.contains(r#"{kind="ahead"} 3 at "#), "{example}");
        if let Some(conflict) = refusals.get("duplicate_timestamp").and_then(|entry| entry["example"].as_str()) {
            assert!(conflict.contains(&format!(r#"{name}{{kind="first"}}"#)), "{conflict}");
        }
    }
    let metrics = cluster.client(1).get("/metrics", &[]).await?.text();
    assert!(metrics.contains("tern_ingest_refused_samples_total{protocol=\"csv\",cause=\"too_old\"} 1\n"), "{metrics}");
    assert!(!cluster.log_lines("127.0.0.1 (native)")?.is_empty(), "the log names the sender");
    let status = Command::new(TERN).args(["admin", "--http", &cluster.node(2)?.http.address(), "status"]).output()?;
    let said = String::from_utf8_lossy(&status.stdout);
    assert!(!status.status.success() && said.contains("9 senders lose samples, worst: ") && said.contains("filling_"), "{said}");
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
        let refusals = refusals_of(&client, user_agent).await?;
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
