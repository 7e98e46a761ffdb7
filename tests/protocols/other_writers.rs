//! Writers that speak neither Prometheus' protocols nor ours: OpenTelemetry and InfluxDB's clients. What they send can be queried.

use std::io::Write;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioExecutor;
use serde_json::{Value, json};
use tern_jepsen::client::Client;
use tern_jepsen::cluster::Cluster;

use crate::shared::Shared;
use crate::support::*;

/// One gauge and one counter of a service, at a time in seconds, in OTLP's JSON.
fn otlp_request(service: &str, at: i64, temporality: u32) -> Value {
    let nanoseconds = (at * 1_000_000_000).to_string();
    let text = |key: &str, value: &str| json!({"key": key, "value": {"stringValue": value}});
    let point = |value: f64| json!({"timeUnixNano": nanoseconds, "asDouble": value, "attributes": [text("http.method", "GET")]});
    let metrics = json!([
        {"name": "queue.size", "gauge": {"dataPoints": [point(7.0)]}},
        {"name": "http.requests", "description": "Requests.", "sum": {
            "isMonotonic": true, "aggregationTemporality": temporality, "dataPoints": [point(12.0)]}},
        {"name": "latency", "unit": "s", "histogram": {"aggregationTemporality": 2, "dataPoints": [
            {"timeUnixNano": nanoseconds, "count": "3", "sum": 0.7, "bucketCounts": ["1", "2"], "explicitBounds": [0.1]}]}},
    ]);
    let resource = json!({"attributes": [text("service.name", service), text("service.instance.id", "one"), text("host.name", "h")]});
    json!({"resourceMetrics": [{"resource": resource, "scopeMetrics": [{"metrics": metrics}]}]})
}

/// The same gauge as protobuf, written by hand: every length below is that of the bytes behind it.
fn otlp_protobuf(at: i64, value: f64) -> Vec<u8> {
    let field = |number: u8, content: &[u8]| [&[number << 3 | 2, content.len() as u8], content].concat();
    let fixed = |number: u8, bits: u64| [&[number << 3 | 1][..], &bits.to_le_bytes()].concat();
    let point = [fixed(3, at as u64 * 1_000_000_000), fixed(4, value.to_bits())].concat();
    let metric = [field(1, b"protobuf.gauge"), field(5, &field(1, &point))].concat();
    field(1, &field(2, &field(2, &metric)))
}

async fn post_otlp(client: &Client, path: &str, body: &Value) -> anyhow::Result<(u16, Value)> {
    let answer = client.post(path, &[("content-type", "application/json")], body.to_string()).await?;
    Ok((answer.status, answer.json()?))
}

#[tokio::test]
async fn opentelemetry_metrics_become_series() -> TestResult {
    let cluster = Shared::join().await?;
    let at = recent_second();
    let client = cluster.client(1);
    assert_eq!(post_otlp(&client, "/api/v1/otlp/v1/metrics", &otlp_request("shop", at, 2)).await?, (200, json!({})));
    let protobuf = [("content-type", "application/x-protobuf")];
    let answer = cluster.client(2).post("/v1/metrics", &protobuf, otlp_protobuf(at, 0.25)).await?;
    assert_eq!((answer.status, answer.header("content-type")), (200, Some("application/x-protobuf")), "{}", answer.text());

    let client = cluster.client(3);
    for (query, expected) in [
        (r#"queue_size{job="shop",instance="one",http_method="GET"}"#, 7.0),
        (r#"http_requests_total{job="shop"}"#, 12.0),
        (r#"latency_seconds_bucket{job="shop",le="0.1"}"#, 1.0),
        (r#"latency_seconds_bucket{job="shop",le="+Inf"}"#, 3.0),
        (r#"latency_seconds_sum{job="shop"}"#, 0.7),
        (r#"target_info{job="shop",instance="one",host_name="h"}"#, 1.0),
        ("protobuf_gauge", 0.25),
    ] {
        assert_eq!(client.number(query, at as f64).await?, Some(expected), "{query}");
    }
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn what_opentelemetry_cannot_have_stored_is_told() -> TestResult {
    let cluster = Shared::join().await?;
    let client = cluster.client(1);
    let at = recent_second();
    let (status, body) = post_otlp(&client, "/opentelemetry/v1/metrics", &otlp_request("kiosk", at, 1)).await?;
    assert_eq!((status, &body["partialSuccess"]["rejectedDataPoints"]), (200, &json!("1")));
    let reason = body["partialSuccess"]["errorMessage"].as_str().unwrap_or_default();
    assert!(["\"http.requests\"", "=cumulative", "otlp.accept_delta"].iter().all(|part| reason.contains(part)), "{reason}");
    assert_eq!(client.number("queue_size{job=\"kiosk\"}", at as f64).await?, Some(7.0));

    let future = otlp_request("kiosk", at + 86_400, 2);
    let (status, body) = post_otlp(&client, "/api/v1/otlp/v1/metrics", &future).await?;
    assert_eq!(status, 400, "{body}");
    let (status, body) = post_otlp(&client, "/api/v1/otlp/v1/metrics", &json!({"resourceMetrics": 7})).await?;
    assert_eq!(status, 400);
    assert!(body["message"].as_str().is_some_and(|text| text.contains("line 1 column")), "{body}");
    let answer = client.post("/api/v1/otlp/v1/metrics", &[("content-type", "application/x-protobuf")], vec![0x0a, 0xff]).await?;
    expect_status(&answer, 400);
    let answer = client.post("/api/v1/otlp/v1/metrics", &[("content-type", "text/plain")], "x").await?;
    expect_status(&answer, 415);
    cluster.finish()?;
    Ok(())
}

/// One gRPC call of an `Export`, with a body as it is given. Answers with `grpc-status`, `grpc-message` and the answer's bytes.
pub async fn export(address: &str, service: &str, body: Vec<u8>) -> anyhow::Result<(String, String, Bytes)> {
    let client = hyper_util::client::legacy::Client::builder(TokioExecutor::new()).http2_only(true).build_http();
    let request = hyper::Request::post(format!("http://{address}/opentelemetry.proto.collector.{service}/Export"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("user-agent", "grpc")
        .header("grpc-encoding", "gzip");
    let (head, body) = client.request(request.body(Full::new(Bytes::from(body)))?).await?.into_parts();
    assert_eq!(head.status, 200);
    let body = body.collect().await?;
    let outcome = body.trailers().unwrap_or(&head.headers).clone();
    let text = |name: &str| outcome.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned();
    Ok((text("grpc-status"), text("grpc-message"), body.to_bytes()))
}

pub fn framed(compressed: u8, message: &[u8]) -> Vec<u8> {
    [&[compressed][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

#[tokio::test]
async fn opentelemetry_metrics_come_over_grpc() -> TestResult {
    const METRICS: &str = "metrics.v1.MetricsService";
    let mut cluster = Cluster::start_with(TERN, 3, &["--ingest-body-bytes", "64KiB", "--ingest-timeout", "5s"]).await?;
    let address = cluster.node(1)?.http.address().to_string();
    let at = recent_second();
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&otlp_protobuf(at, 2.0))?;
    let plain = framed(0, &otlp_protobuf(at - 1, 1.0));
    for body in [plain.clone(), framed(1, &gzip.finish()?)] {
        assert_eq!(export(&address, METRICS, body).await?, ("0".to_owned(), String::new(), framed(0, b"").into()));
    }
    assert_eq!(cluster.client(2).number("sum_over_time(protobuf_gauge[1m])", at as f64).await?, Some(3.0));
    for (service, body, status, message) in [
        (METRICS, framed(0, &otlp_protobuf(at + 86_400, 1.0)), "3", "future"),
        (METRICS, plain[..5].to_vec(), "3", "exactly one message"),
        (METRICS, vec![0, 0], "3", "no message"),
        (METRICS, framed(0, &[0; 65 << 10]), "8", "ingest.body_bytes"),
        ("trace.v1.TraceService", plain.clone(), "12", "TraceService"),
    ] {
        let answer = export(&address, service, body).await?;
        assert!(answer.0 == status && answer.1.contains(message), "{message}: {answer:?}");
    }
    cluster.kill(2)?;
    cluster.kill(3)?;
    assert_eq!(export(&address, METRICS, plain).await?.0, "14", "exporters try again only after UNAVAILABLE");
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn line_protocol_becomes_series() -> TestResult {
    let cluster = Shared::join().await?;
    let client = cluster.client(1);
    let at = recent_second();
    let text = format!("cpu,host=a usage_idle=99.5,cores=8i,name=\"x\" {at}\nmem free=1u {at}\n");
    expect_status(&client.post("/write?db=telegraf&precision=s", &[], text.clone()).await?, 204);
    expect_status(&client.post("/influx/api/v2/write?org=o&bucket=b", &[], text).await?, 204);
    for (query, expected) in [
        (r#"cpu_usage_idle{host="a",db="telegraf"}"#, 99.5),
        (r#"cpu_cores{host="a",db=""}"#, 8.0),
        (r#"mem_free{db="telegraf"}"#, 1.0),
        (r#"count({__name__=~"cpu_.+"})"#, 4.0),
    ] {
        assert_eq!(client.number(query, at as f64).await?, Some(expected), "{query}");
    }

    let bad = format!("good f=1,g=nan {at}\nbad f {at}\n");
    let answer = client.post("/write", &[], bad.clone()).await?;
    expect_status(&answer, 400);
    let body = answer.json()?;
    let text = body["error"].as_str().unwrap_or_default();
    assert!(
        text.starts_with("partial write: ") && text.contains(&format!("line 2 'bad f {at}'")) && text.ends_with(" dropped=2"),
        "{text}"
    );
    let answer = client.post("/api/v2/write", &[], bad).await?;
    expect_status(&answer, 400);
    assert_eq!(answer.json()?, json!({"code": "invalid", "message": text}));
    let answer = client.post("/write", &[], format!("good h=2 {at}\ngood h=3 {}\ntwice,a=1,a=2 f=1 {at}", at + 86_400)).await?;
    expect_status(&answer, 400);
    assert!(answer.text().contains("future") && answer.text().contains("dropped=2"), "{}", answer.text());
    assert_eq!(client.number("good_f + good_h", at as f64).await?, Some(3.0));

    let in_ms = |ms: i64, ns: i64, value| format!("moved value={value} {}\n", (at * 1000 + ms) * 1_000_000 + ns);
    expect_status(&client.post("/write", &[], in_ms(1, 0, 100)).await?, 204);
    expect_status(&client.post("/write", &[], in_ms(0, 1, 1) + &in_ms(0, 2, 2)).await?, 400);
    assert_eq!(client.number("sum_over_time(moved_value[1m])", at as f64 + 1.0).await?, Some(101.0), "a moved point replaces none");

    let events: String = (0..4).map(|event| format!("events value=1 {}\n", at * 1_000_000_000 + event)).collect();
    for _ in 0..2 {
        expect_status(&client.post("/write", &[], events.clone()).await?, 204);
        assert_eq!(client.number("sum_over_time(events_value[1m])", at as f64 + 1.0).await?, Some(4.0));
    }

    expect_status(&client.get("/ping", &[]).await?, 204);
    assert_eq!(client.get("/health", &[]).await?.json()?["status"], "pass");
    let databases = client.get("/query", &[("q", "SHOW DATABASES")]).await?.json()?;
    assert_eq!(databases["results"][0]["series"][0]["columns"], json!(["name"]));
    cluster.finish()?;
    Ok(())
}
