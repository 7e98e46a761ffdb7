//! Reads: a request's size is limited before any data is looked up.

use std::time::{Duration, Instant};

use serde_json::json;
use tern_jepsen::client::{Answer, Client, http_builder};
use tern_jepsen::cluster::Cluster;
use tern_jepsen::remote_read::{CONTENT_TYPE, Match, Query, decode_frames, encode_request, series_of_frames};

use super::attention::{Watch, peak_mib};
use crate::support::*;

const FORM: [(&str, &str); 1] = [("content-type", "application/x-www-form-urlencoded")];
/// Far above what a node takes by itself, and far below what these requests took.
const PEAK_MIB_MAX: u64 = 700;

async fn form(client: &Client, path: &str, body: String) -> anyhow::Result<Answer> {
    Ok(client.post(path, &FORM, body).await?)
}

/// `query={a=~PATTERN,a=~PATTERN,…}`
fn query_of_patterns(pattern: &str, count: usize) -> String {
    format!("query={{{}}}", vec![format!("a%3D~\"{pattern}\""); count].join(","))
}

#[tokio::test]
async fn thousands_of_patterns_are_refused_while_others_are_served() -> TestResult {
    let cluster = one_node().await?;
    let client = cluster.client(1);
    let watch = Watch::begin(&cluster);
    for (pattern, count) in [(r"\\pL{200}", 4095), (".{1000}", 1100)] {
        for path in ["/api/v1/format_query", "/api/v1/query", "/api/v1/query_exemplars"] {
            let answers = [0, 1].map(|_| form(&client, path, query_of_patterns(pattern, count)));
            for answer in futures::future::join_all(answers).await {
                let answer = answer?;
                expect_status(&answer, 400);
                assert!(answer.text().contains("regular expressions"), "{}", answer.text());
            }
        }
    }
    let selectors = (0..400).map(|at| format!("match[]={{a%3D~\".{{{}}}\"}}", 600 + at)).collect::<Vec<_>>().join("&");
    expect_status(&form(&client, "/api/v1/series", selectors).await?, 400);
    watch.end().await?;
    assert!(peak_mib(&cluster)? < PEAK_MIB_MAX, "{} MiB", peak_mib(&cluster)?);
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn the_matchers_of_all_selectors_count_together() -> TestResult {
    let cluster = one_node().await?;
    let selectors = |count: usize| Vec::from_iter((0..count).map(|at| format!("match[]=m{at}{{{}}}", "a!='b',".repeat(999)))).join("&");
    for path in ["/api/v1/export", "/api/v1/series", "/api/v1/labels"] {
        expect_status(&form(&cluster.client(1), path, selectors(10)).await?, 200);
        let answer = form(&cluster.client(1), path, selectors(11)).await?;
        assert!(answer.status == 400 && answer.text().contains("10000 matchers"), "{}", answer.text());
    }
    cluster.finish()?;
    Ok(())
}

/// The alert manager's filters are patterns too.
#[tokio::test]
async fn thousands_of_patterns_for_alerts_are_refused_while_others_are_served() -> TestResult {
    let cluster = one_node().await?;
    let client = cluster.client(1);
    let watch = Watch::begin(&cluster);
    let filters = vec![r"filter=a%3D~%5CpL%7B200%7D.*"; 1200].join("&");
    for path in ["/api/v2/alerts", "/api/v2/alerts/groups", "/api/v2/silences", "/api/v1/alerts/history"] {
        let asked = format!("{path}?{filters}");
        for answer in futures::future::join_all([0, 1].map(|_| client.get(&asked, &[]))).await {
            let answer = answer?;
            expect_status(&answer, 400);
            assert!(answer.text().contains("regular expressions"), "{}", answer.text());
        }
    }
    let matcher = json!({"name": "a", "value": r"\pL{200}.*", "isRegex": true});
    let silence = json!({
        "matchers": vec![matcher; 1200], "startsAt": "2026-01-01T00:00:00Z", "endsAt": "2100-01-01T00:00:00Z", "createdBy": "a", "comment": "b",
    });
    let answer = client.post("/api/v2/silences", &[("content-type", "application/json")], silence.to_string()).await?;
    expect_status(&answer, 400);
    watch.end().await?;
    assert!(peak_mib(&cluster)? < PEAK_MIB_MAX, "{} MiB", peak_mib(&cluster)?);
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn millions_of_parameters_and_matchers_are_refused_at_once() -> TestResult {
    let cluster = one_node().await?;
    let client = cluster.client(1);
    let before = peak_mib(&cluster)?;
    expect_status(&form(&client, "/api/v1/query", "a&".repeat(5 << 20)).await?, 400);
    // A read request of empty matchers: field 3 of field 1, with nothing in it.
    let matchers = [0x1a, 0x00].repeat(500_000);
    let mut request = vec![0x0a];
    let mut length = matchers.len();
    while length >= 0x80 {
        request.push(length as u8 | 0x80);
        length >>= 7;
    }
    request.push(length as u8);
    request.extend_from_slice(&matchers);
    let packed = snap::raw::Encoder::new().compress_vec(&request)?;
    let answer = client.post("/api/v1/read", &[("content-type", CONTENT_TYPE), ("content-encoding", "snappy")], packed).await?;
    expect_status(&answer, 400);
    assert!(answer.text().contains("matchers"), "{}", answer.text());
    assert!(peak_mib(&cluster)? < before + 150, "{before} MiB before, {} MiB at most", peak_mib(&cluster)?);
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn a_remote_read_is_no_longer_than_a_query() -> TestResult {
    let cluster = one_node().await?;
    let client = cluster.client(1);
    // An error would quote this name at five times its size.
    let name = "\u{1}".repeat(2 << 20);
    for (kind, value) in [(Match::Regex, "("), (Match::Equal, "a")] {
        let query = Query { start_ms: 0, end_ms: 1, matchers: vec![(kind, name.as_str(), value)] };
        let answer = client.post("/api/v1/read", &[("content-type", CONTENT_TYPE)], encode_request(&[query], &[])).await?;
        expect_status(&answer, 413);
        assert!(answer.text().contains("query.text_bytes"), "{}", answer.text());
    }
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn equal_selectors_count_once() -> TestResult {
    let cluster = one_node().await?;
    let client = cluster.client(1);
    let at = recent_second();
    let elements: Vec<_> = (0..5000).map(|number| element("m", &[("job", "node"), ("n", &number.to_string())], at, number)).collect();
    expect_status(&client.ingest(&json!(elements)).await?, 204);
    for path in ["/api/v1/series", "/api/v1/export", "/federate"] {
        let selector = "match[]={job%3D\"node\"}";
        let start = Instant::now();
        let once = form(&client, path, selector.to_string()).await?;
        let took_once = start.elapsed();
        expect_status(&once, if path == "/federate" { 405 } else { 200 });
        let start = Instant::now();
        let repeated = form(&client, path, vec![selector; 200].join("&")).await?;
        assert_eq!(once.text(), repeated.text(), "{path}");
        let limit = took_once * 10 + Duration::from_millis(500);
        assert!(start.elapsed() < limit, "{path}: {took_once:?} once, {:?} with the same 200 times", start.elapsed());
    }
    // Different selectors of the same series: each series is held once.
    let before = peak_mib(&cluster)?;
    let selectors = (0..200).map(|at| format!("match[]={{job%3D\"node\",a!%3D\"{at}\"}}")).collect::<Vec<_>>().join("&");
    let answer = form(&client, "/api/v1/series", selectors.clone()).await?;
    assert_eq!(answer.data()?.as_array().map(Vec::len), Some(5000));
    let lines = form(&client, "/api/v1/export", selectors).await?.text().lines().count();
    assert_eq!(lines, 5000);
    assert!(peak_mib(&cluster)? < before + 150, "{before} MiB before, {} MiB at most", peak_mib(&cluster)?);
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn what_the_disk_refuses_is_the_askers_mistake() -> TestResult {
    let cluster = one_node().await?;
    let client = cluster.client(1);
    let hosts = (0..3000).map(|number| format!("host-{number:05}.example.org:9100")).collect::<Vec<_>>().join("|");
    let query = Query { start_ms: 0, end_ms: recent_second() * 1000, matchers: vec![(Match::Regex, "instance", hosts.as_str())] };
    let answer = client.post("/api/v1/read", &[("content-type", CONTENT_TYPE)], encode_request(&[query], &[])).await?;
    assert!([200, 400].contains(&answer.status), "{} {:.200}", answer.status, answer.text());
    cluster.finish()?;
    Ok(())
}

/// Returns a selector that takes many minutes over the written series.
pub async fn write_series_of_slow_selector(client: &Client) -> anyhow::Result<String> {
    let value =
        |number: u64| (0..16).map(|part| format!("{:064b}", (number * 16 + part).wrapping_mul(0x9e37_79b9_7f4a_7c15))).collect::<String>();
    let lines: String = (0..4000).map(|number| format!("m{{l=\"{}\"}} 1\n", value(number))).collect();
    expect_status(&client.post("/api/v1/import/prometheus", &[], lines).await?, 204);
    // No automaton holds the states of these patterns, and each accepts all values, so that all are tried.
    let matchers: Vec<_> = (0..60).map(|number| format!("l!~\"[01]*1[01]{{{}}}[x-z]\"", 500 + number)).collect();
    Ok(format!("m{{{}}}", matchers.join(",")))
}

/// With one slot and a timeout of an hour, the last request is served only if the selections of those that left have stopped.
#[tokio::test]
async fn a_selection_stops_when_its_client_leaves() -> TestResult {
    let flags = ["--query-concurrency", "1", "--query-timeout", "1h", "--bulk-read-concurrency", "1"];
    let cluster = Cluster::start_with(TERN, 1, &flags).await?;
    let client = cluster.client(1);
    let selector = write_series_of_slow_selector(&client).await?;
    for (path, name) in [("/api/v1/query", "query"), ("/api/v1/series", "match[]"), ("/api/v1/export", "match[]")] {
        let (url, http) = (format!("http://{}{path}", cluster.node(1)?.http.address()), http_builder().build()?);
        let ask = |selector: &str, timeout| http.get(&url).query(&[(name, selector)]).timeout(timeout).send();
        assert!(ask(&selector, Duration::from_secs(2)).await.is_err_and(|error| error.is_timeout()), "{path}");
        // A long query is never attempted ahead of the queue.
        assert_eq!(ask(&format!("none{{l=\"{}\"}}", "x".repeat(33 << 10)), Duration::from_secs(60)).await?.status(), 200, "{path}");
    }
    cluster.finish()?;
    Ok(())
}

/// A series of more than 4 MiB is read in pieces.
#[tokio::test]
async fn a_long_series_is_exported_and_federated_once() -> TestResult {
    let cluster = one_node().await?;
    let client = cluster.client(1);
    let last_ms = now_ms();
    let times: Vec<i64> = (last_ms - 600_000..=last_ms).collect();
    for (name, times) in times.chunks(100_000).map(|times| ("long", times)).chain([("m", &times[..1])]) {
        let line = json!({"metric": {"__name__": name}, "timestamps": times, "values": vec![1; times.len()]});
        expect_status(&client.post("/api/v1/import", &[], line.to_string()).await?, 204);
    }
    let selectors = [("match[]", "long"), ("match[]", "{__name__=~\"long|m\"}")];
    let mut exported: Vec<i64> = Vec::new();
    for line in client.get("/api/v1/export", &selectors).await?.text().lines() {
        exported.extend(serde_json::from_value::<Vec<i64>>(serde_json::from_str::<serde_json::Value>(line)?["timestamps"].take())?);
    }
    assert!(exported == [&times[..], &times[..1]].concat(), "{} samples", exported.len());
    assert_eq!(client.get("/federate", &selectors[..1]).await?.text(), format!("# TYPE long untyped\nlong{{instance=\"\"}} 1 {last_ms}\n"));
    // Prometheus takes each frame for a series.
    let query = Query { start_ms: 0, end_ms: last_ms, matchers: vec![(Match::Equal, "__name__", "long")] };
    let streamed = client.post("/api/v1/read", &[("content-type", CONTENT_TYPE)], encode_request(&[query], &[1])).await?;
    let frames = decode_frames(&streamed.body)?;
    assert_eq!((frames.len(), series_of_frames(&frames, 0)?[0].samples.len()), (1, times.len()));
    cluster.finish()?;
    Ok(())
}
