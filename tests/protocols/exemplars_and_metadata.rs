//! Exemplars, metadata, deletions, and snapshots of a node.

use anyhow::Context;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use tern_jepsen::client::{Answer, Client, RemoteWriteVersion};
use tern_jepsen::cluster::Cluster;
use tern_jepsen::remote_write_messages::{
    Exemplar, ExemplarV2, MetadataV2, MetricMetadata, RequestV2, Sample, TimeSeries, TimeSeriesV2, WriteRequest, compressed, labels,
};

use crate::shared::Shared;
use crate::support::*;

const ADMIN: [&str; 2] = ["--web-enable-admin-api", "true"];

/// A counter with an exemplar, and a histogram's metadata.
fn first_request(at_ms: i64) -> WriteRequest {
    let exemplar = Exemplar { labels: labels(&[("trace_id", "one")]), value: 0.5, timestamp: at_ms };
    let metadata =
        MetricMetadata { metric_type: 1, metric_family_name: "orders_total".into(), help: "Orders.".into(), unit: String::new() };
    WriteRequest {
        timeseries: vec![TimeSeries {
            labels: labels(&[("__name__", "orders_total"), ("shop", "a")]),
            samples: vec![Sample { value: 1.0, timestamp: at_ms }],
            exemplars: vec![exemplar],
            histograms: Vec::new(),
        }],
        metadata: vec![metadata],
    }
}

/// A bucket of a histogram with one exemplar of this trace.
fn second_request(sample_ms: i64, exemplar_ms: i64, trace: &str) -> Vec<u8> {
    let symbols = ["", "__name__", "latency_seconds_bucket", "le", "1", "trace_id", trace, "Latency."];
    compressed(&RequestV2 {
        symbols: symbols.map(str::to_string).to_vec(),
        timeseries: vec![TimeSeriesV2 {
            labels_refs: vec![1, 2, 3, 4],
            samples: vec![Sample { value: 2.0, timestamp: sample_ms }],
            histograms: Vec::new(),
            exemplars: vec![ExemplarV2 { labels_refs: vec![5, 6], value: 0.25, timestamp: exemplar_ms }],
            metadata: Some(MetadataV2 { metric_type: 3, help_ref: 7, unit_ref: 0 }),
        }],
    })
}

fn expect_exemplars_written(answer: &Answer, status: u16, written: &str) {
    expect_status(answer, status);
    assert_eq!(answer.header("x-prometheus-remote-write-exemplars-written"), Some(written), "{}", answer.text());
}

async fn expect_beside(client: &Client, at: i64) -> anyhow::Result<()> {
    let query = r#"rate(orders_total[1m]) + ignoring(le) latency_seconds_bucket{le="1"}"#;
    let (start, end) = ((at - 60).to_string(), (at + 60).to_string());
    let found = client.get("/api/v1/query_exemplars", &[("query", query), ("start", &start), ("end", &end)]).await?.data()?;
    let expected = json!([
        {
            "seriesLabels": {"__name__": "latency_seconds_bucket", "le": "1"},
            "exemplars": [{"labels": {"trace_id": "two"}, "value": "0.25", "timestamp": at}],
        },
        {
            "seriesLabels": {"__name__": "orders_total", "shop": "a"},
            "exemplars": [{"labels": {"trace_id": "one"}, "value": "0.5", "timestamp": at}],
        },
    ]);
    assert_eq!(found, expected);
    let metadata = client.get("/api/v1/metadata", &[]).await?.data()?;
    let expected = json!({
        "latency_seconds": [{"type": "histogram", "help": "Latency.", "unit": ""}],
        "orders_total": [{"type": "counter", "help": "Orders.", "unit": ""}],
    });
    assert_eq!(metadata, expected);
    let one = client.get("/api/v1/metadata", &[("metric", "orders_total"), ("limit_per_metric", "1")]).await?.data()?;
    assert_eq!(one.as_object().map(serde_json::Map::len), Some(1), "{one}");
    Ok(())
}

#[tokio::test]
async fn exemplars_and_metadata_of_both_versions_are_on_all_nodes_also_after_a_restart() -> TestResult {
    let mut cluster = three_nodes().await?;
    let at = recent_second();
    let writer = cluster.client(1);
    let v1 = writer.remote_write(RemoteWriteVersion::V1, compressed(&first_request(at * 1000))).await?;
    expect_status(&v1, 204);
    assert_eq!(v1.header("x-prometheus-remote-write-exemplars-written"), None, "a header of version 2");
    let second = second_request(at * 1000, at * 1000, "two");
    expect_exemplars_written(&writer.remote_write(RemoteWriteVersion::V2, second.clone()).await?, 204, "1");
    // The same again is stored already, an older one is refused, a long one is no exemplar.
    expect_exemplars_written(&cluster.client(2).remote_write(RemoteWriteVersion::V2, second).await?, 204, "1");
    let older = second_request(at * 1000, at * 1000 - 1, "older");
    expect_exemplars_written(&cluster.client(2).remote_write(RemoteWriteVersion::V2, older).await?, 400, "0");
    let long = second_request(at * 1000, at * 1000 + 1, &"x".repeat(129));
    expect_exemplars_written(&cluster.client(3).remote_write(RemoteWriteVersion::V2, long).await?, 204, "0");
    // Both are recorded for the operator.
    let refused = writer.get("/api/v1/status/refused_samples", &[]).await?.data()?;
    assert_eq!(
        (&refused["refusals"][0]["cause"], &refused["refusals"][0]["samples"]),
        (&json!("invalid_exemplar"), &json!(2)),
        "{refused}"
    );
    for (_, client) in cluster.clients() {
        expect_beside(&client, at).await?;
        expect_status(&client.get("/api/v1/query_exemplars", &[("query", "1 + 1")]).await?, 204);
        expect_status(&client.get("/api/v1/query_exemplars", &[("query", "sum(")]).await?, 400);
    }
    // One node has them from its files alone, the others from files or the log.
    expect_status(&cluster.client(2).post("/debug/flush", &[], "").await?, 204);
    cluster.kill_all()?;
    for number in cluster.numbers() {
        cluster.start_node(number)?;
    }
    cluster.wait_ready().await?;
    for (_, client) in cluster.clients() {
        expect_beside(&client, at).await?;
    }
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn imported_pages_bring_metadata_and_exemplars() -> TestResult {
    let cluster = Shared::join().await?;
    let at = recent_second();
    let plain = "# HELP pages_total Orders.\n# TYPE pages_total counter\npages_total{shop=\"a\"} 1\n";
    let import = "/api/v1/import/prometheus";
    expect_status(&cluster.client(1).post(import, &[("content-type", "text/plain")], plain).await?, 204);
    let open = format!(
        "# TYPE page_seconds histogram\n# UNIT page_seconds seconds\n# HELP page_seconds Latency.\n\
         page_seconds_bucket{{le=\"1\"}} 2 {at} # {{trace_id=\"two\"}} 0.25 {at}\n\
         page_seconds_bucket{{le=\"+Inf\"}} 3 {at} # {{}} 7\n# EOF\n"
    );
    let headers = [("content-type", "application/openmetrics-text; version=1.0.0")];
    expect_status(&cluster.client(2).post(&format!("{import}/metrics/job/batch"), &headers, open).await?, 200);
    let expected = json!({
        "page_seconds": [{"type": "histogram", "help": "Latency.", "unit": "seconds"}],
        "pages_total": [{"type": "counter", "help": "Orders.", "unit": ""}],
    });
    for (number, client) in cluster.clients() {
        let mut metadata = client.get("/api/v1/metadata", &[]).await?.data()?;
        metadata.as_object_mut().context("metadata by name")?.retain(|name, _| name.starts_with("page"));
        assert_eq!(metadata, expected, "node {number}");
        let found = client.get("/api/v1/query_exemplars", &[("query", "page_seconds_bucket")]).await?.data()?;
        let series = |le: &str, labels: Value, value: &str| {
            json!({
                "seriesLabels": {"__name__": "page_seconds_bucket", "job": "batch", "le": le},
                "exemplars": [{"labels": labels, "value": value, "timestamp": at}],
            })
        };
        assert_eq!(found, json!([series("+Inf", json!({}), "7"), series("1.0", json!({"trace_id": "two"}), "0.25")]), "node {number}");
    }
    let broken = format!("beside_bad_exemplar 1 {at} # trace_id=\"x\" 1\n# EOF\n");
    cluster.client(3).post(import, &headers, broken).await?;
    assert_eq!(cluster.client(3).number("beside_bad_exemplar", at as f64).await?, Some(1.0));
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn metadata_of_openmetrics_is_found_by_the_names_of_its_series() -> TestResult {
    let cluster = Shared::join().await?;
    let client = cluster.client(1);
    let page = "# TYPE family_jobs counter\nfamily_jobs_total 3\n# TYPE family_build info\nfamily_build_info 1\n\
                # TYPE family_bare counter\nfamily_bare 1\n# EOF\n";
    expect_status(&client.post("/api/v1/import/prometheus", &[("content-type", "application/openmetrics-text")], page).await?, 204);
    let all = client.get("/api/v1/metadata", &[]).await?.data()?;
    let names: Vec<&String> = all.as_object().context("metadata by name")?.keys().filter(|name| name.starts_with("family_")).collect();
    assert_eq!(names, ["family_bare", "family_build", "family_build_info", "family_jobs", "family_jobs_total"]);
    let one = client.get("/api/v1/metadata", &[("metric", "family_jobs_total")]).await?.data()?;
    assert_eq!(one, json!({"family_jobs_total": [{"type": "counter", "help": "", "unit": ""}]}));
    cluster.finish()?;
    Ok(())
}

/// As Prometheus sends them: beside the first sample of the series, or in a later request.
#[tokio::test]
async fn exemplars_without_samples_are_stored_in_the_order_of_their_times() -> TestResult {
    let cluster = Shared::join().await?;
    let client = cluster.client(1);
    let at_ms = recent_second() * 1000;
    let series = |name: &str, samples: &[i64], exemplars: &[i64]| TimeSeries {
        labels: labels(&[("__name__", name)]),
        samples: samples.iter().map(|ms| Sample { value: 1.0, timestamp: at_ms + ms }).collect(),
        exemplars: exemplars.iter().map(|ms| Exemplar { labels: Vec::new(), value: *ms as f64, timestamp: at_ms + ms }).collect(),
        histograms: Vec::new(),
    };
    let timeseries = vec![series("traced", &[], &[2, 1]), series("traced", &[0], &[]), series("traced_never", &[], &[1])];
    let first = compressed(&WriteRequest { timeseries, metadata: Vec::new() });
    expect_status(&client.remote_write(RemoteWriteVersion::V1, first).await?, 204);
    // A query waits until the node has applied the write.
    assert_eq!(client.number("traced", at_ms as f64 / 1000.0).await?, Some(1.0));
    let exemplars = vec![ExemplarV2 { labels_refs: Vec::new(), value: 3.0, timestamp: at_ms + 3 }];
    let timeseries = vec![TimeSeriesV2 { labels_refs: vec![1, 2], exemplars, ..TimeSeriesV2::default() }];
    let second = compressed(&RequestV2 { symbols: ["", "__name__", "traced"].map(str::to_string).to_vec(), timeseries });
    expect_exemplars_written(&client.remote_write(RemoteWriteVersion::V2, second).await?, 204, "1");
    let found = client.get("/api/v1/query_exemplars", &[("query", "traced or traced_never")]).await?.data()?;
    let exemplars = found.as_array().into_iter().flatten().flat_map(|series| series["exemplars"].as_array().into_iter().flatten());
    assert_eq!(exemplars.map(|exemplar| &exemplar["value"]).collect::<Vec<_>>(), ["1", "2", "3"], "{found}");
    cluster.finish()?;
    Ok(())
}

async fn admin(client: &Client, call: &str, parameters: &[(&str, &str)]) -> anyhow::Result<Answer> {
    let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    let pairs: Vec<String> = parameters.iter().map(|(name, value)| format!("{}={}", encode(name), encode(value))).collect();
    let headers = [("content-type", "application/x-www-form-urlencoded")];
    Ok(client.post(&format!("/api/v1/admin/tsdb/{call}"), &headers, pairs.join("&")).await?)
}

/// Series of one name, spread over the shards, with a sample at each of the seconds.
fn spread(name: &str, seconds: &[i64], value: i64) -> Value {
    let numbers = 0..40;
    numbers.flat_map(|n| seconds.iter().map(move |&at| element(name, &[("n", &n.to_string())], at, value))).collect()
}

async fn count(client: &Client, query: &str, at: i64) -> anyhow::Result<f64> {
    Ok(client.number(&format!("sum(count_over_time({query}[10m]))"), at as f64).await?.unwrap_or(0.0))
}

#[tokio::test]
async fn deleted_series_are_gone_on_all_nodes_and_what_comes_later_stays() -> TestResult {
    let mut cluster = Cluster::start_with(TERN, 3, &ADMIN).await?;
    let at = recent_second();
    for name in ["gone", "cut", "kept"] {
        expect_status(&cluster.client(1).ingest(&spread(name, &[at - 30, at - 20, at - 10], 1)).await?, 204);
    }
    // Node 1 has them in files, node 2 in memory; node 3 meets the deletions in the log.
    expect_status(&cluster.client(1).post("/debug/flush", &[], "").await?, 204);
    cluster.kill(3)?;
    let (start, end) = ((at - 25).to_string(), (at - 15).to_string());
    expect_status(&admin(&cluster.client(2), "delete_series", &[("match[]", "gone")]).await?, 204);
    let range = [("match[]", "cut{n=~\".*\"}"), ("start", &start), ("end", &end)];
    expect_status(&admin(&cluster.client(1), "delete_series", &range).await?, 204);
    expect_status(&cluster.client(1).ingest(&spread("gone", &[at - 20], 7)).await?, 204);
    cluster.start_node(3)?;
    cluster.wait_node_ready(3).await?;
    for round in ["caught up", "cleaned", "restarted"] {
        for (number, client) in cluster.clients() {
            let counts = [count(&client, "gone", at).await?, count(&client, "cut", at).await?, count(&client, "kept", at).await?];
            assert_eq!(counts, [40.0, 80.0, 120.0], "node {number}, {round}");
            assert_eq!(client.number("sum(gone)", at as f64).await?, Some(280.0), "node {number}, {round}");
        }
        cluster.wait_replicas_equal().await?;
        match round {
            "caught up" => {
                for (_, client) in cluster.clients() {
                    expect_status(&admin(&client, "clean_tombstones", &[]).await?, 204);
                }
            }
            "cleaned" => {
                cluster.kill_all()?;
                for number in cluster.numbers() {
                    cluster.start_node(number)?;
                }
                cluster.wait_ready().await?;
            }
            _ => {}
        }
    }
    expect_status(&admin(&cluster.client(3), "delete_series", &[("match[]", "gone"), ("match[]", "cut")]).await?, 204);
    for (number, client) in cluster.clients() {
        let series = client.get("/api/v1/series", &[("match[]", "{__name__=~\".+\"}")]).await?.data()?;
        let names: Vec<_> = series.as_array().into_iter().flatten().map(|labels| labels["__name__"].clone()).collect();
        assert_eq!(names, vec![json!("kept"); 40], "node {number}");
    }
    cluster.kill(1)?;
    cluster.kill(3)?;
    let refused = admin(&cluster.client(2), "delete_series", &[("match[]", "kept")]).await?;
    expect_status(&refused, 503);
    assert!(refused.header("retry-after").is_some(), "{:?}", refused.headers);
    cluster.finish()?;
    Ok(())
}

/// Writes wait for a whole entry, and each selector may visit all series.
#[tokio::test]
async fn each_selector_of_a_deletion_is_a_log_entry_of_its_own() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &ADMIN).await?;
    let (client, at) = (cluster.client(1), recent_second());
    expect_status(&client.ingest(&spread("m", &[at], 1)).await?, 204);
    let selectors: Vec<String> = (0..30).map(|n| format!("m{{n=\"{n}\"}}")).collect();
    let parameters: Vec<(&str, &str)> = selectors.iter().map(|selector| ("match[]", selector.as_str())).collect();
    expect_status(&admin(&client, "delete_series", &parameters).await?, 204);
    assert_eq!(client.number("count(m)", at as f64).await?, Some(10.0));
    let log = client.get("/debug/log", &[("group", "1"), ("from", "0"), ("to", "1000")]).await?.json()?;
    assert!(log["entries"].as_array().is_some_and(|entries| entries.len() > selectors.len()), "{log}");
    cluster.finish()
}

#[tokio::test]
async fn deletions_are_refused_at_a_thousand_tombstones_until_those_are_cleaned() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &ADMIN).await?;
    let (client, at) = (cluster.client(1), recent_second());
    expect_status(&client.ingest(&spread("m", &[at], 1)).await?, 204);
    expect_status(&client.post("/debug/flush", &[], "").await?, 204);
    let delete = async |start: i64| admin(&client, "delete_series", &[("match[]", "m"), ("start", &start.to_string())]).await;
    for start in 0..=1000 {
        expect_status(&delete(start).await?, if start < 1000 { 204 } else { 503 });
    }
    expect_status(&admin(&client, "clean_tombstones", &[]).await?, 204);
    expect_status(&delete(0).await?, 204);
    cluster.finish()
}

/// Matches no value of these tests, but makes the DFA of any pattern large.
const LARGE_DFA: &str = "|[yz]*y[yz]{12}";

#[tokio::test]
async fn a_pattern_that_can_be_slow_is_logged_as_the_values_that_it_matches() -> TestResult {
    let mut cluster = Cluster::start_with(TERN, 1, &ADMIN).await?;
    let (client, at) = (cluster.client(1), recent_second());
    let series = |n: usize| element("m", &[("v", &format!("{n}.|(\\\n ü-~")), ("w", ["", "a", "b"][n % 3])], at, 1);
    expect_status(&client.ingest(&json!(Vec::from_iter((0..6000).map(series)))).await?, 204);
    expect_status(&client.ingest(&json!([element("m", &[], at, 1), element("m", &[("v", "0x")], at, 1)])).await?, 204);
    let entries = async || -> anyhow::Result<usize> {
        let log = client.get("/debug/log", &[("group", "1"), ("from", "0"), ("to", "1000")]).await?.json()?;
        Ok(log["entries"].as_array().map_or(0, Vec::len))
    };
    let before = entries().await?;
    // Half of the values of `v`, and two thirds of those.
    let selector = format!("m{{v=~\".*[02468][.].*{LARGE_DFA}\", w!~\"b{LARGE_DFA}\"}}");
    expect_status(&admin(&client, "delete_series", &[("match[]", &selector)]).await?, 204);
    assert_eq!(client.number(&format!("count({selector})"), at as f64).await?, None);
    assert_eq!(client.number("count(m)", at as f64).await?, Some(4002.0));
    assert!(entries().await? >= before + 7, "2 000 values of about 30 bytes, in parts of 8 KiB");
    let no_value = format!("m{{v=~\"none{LARGE_DFA}\"}}");
    expect_status(&admin(&client, "delete_series", &[("match[]", &no_value)]).await?, 204);
    cluster.kill(1)?;
    cluster.start_node(1)?;
    cluster.wait_node_ready(1).await?;
    assert_eq!(cluster.client(1).number("count(m)", at as f64).await?, Some(4002.0));
    cluster.finish()
}

#[tokio::test]
async fn only_a_simple_pattern_deletes_any_number_of_values() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--web-enable-admin-api", "true", "--ingest-timeout", "1m"]).await?;
    let (client, at) = (cluster.client(1), recent_second());
    for part in 0..25 {
        let series = |n: usize| element("m", &[("v", &format!("{part}/{n:01900}"))], at, 1);
        expect_status(&client.ingest(&json!(Vec::from_iter((0..100).map(series)))).await?, 204);
    }
    let refused = admin(&client, "delete_series", &[("match[]", "m"), ("match[]", &format!("m{{v=~\".*/.*{LARGE_DFA}\"}}"))]).await?;
    assert!(refused.status == 400 && refused.text().contains("too many values of the label v"), "{}", refused.text());
    assert_eq!(client.number("count(m)", at as f64).await?, Some(2500.0));
    expect_status(&admin(&client, "delete_series", &[("match[]", "m{v=~\".*/.*\"}")]).await?, 204);
    assert_eq!(client.number("count(m)", at as f64).await?, None);
    cluster.finish()
}

/// The first pattern would take about a minute.
#[tokio::test]
async fn a_deletion_whose_pattern_misses_its_deadline_deletes_nothing() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--web-enable-admin-api", "true", "--ingest-timeout", "4s"]).await?;
    let (client, at) = (cluster.client(1), recent_second());
    // Each value has another sequence of letters, so that the automaton cannot reuse its states.
    let letter = |number: u64| if xxhash_rust::xxh3::xxh3_64(&number.to_le_bytes()) & 1 == 0 { 'a' } else { 'b' };
    for part in 0..30 {
        let value = |series: u64| (0..2000).map(|place| letter((part * 100 + series) * 2000 + place)).collect::<String>();
        let elements: Vec<Value> = (0..100).map(|series| element("m", &[("v", &value(series))], at, 1)).collect();
        expect_status(&client.ingest(&json!(elements)).await?, 204);
    }
    let refused = admin(&client, "delete_series", &[("match[]", "{v=~\".*a.{900}[cd].*\"}")]).await?;
    assert!(refused.status == 503 && refused.text().contains("nothing was deleted"), "{}", refused.text());
    // Neither the trial nor the deletion runs it on the values of other series.
    expect_status(&client.ingest(&json!([element("short", &[("v", "a")], at, 1)])).await?, 204);
    expect_status(&admin(&client, "delete_series", &[("match[]", "short{v=~\".*a.{900}[cd].*\"}")]).await?, 204);
    assert_eq!(client.number("count(m)", at as f64).await?, Some(3000.0));
    expect_status(&admin(&client, "delete_series", &[("match[]", "{__name__=~\".*m\"}")]).await?, 204);
    assert_eq!(client.number("count(m)", at as f64).await?, None);
    cluster.finish()
}

#[tokio::test]
async fn a_node_continues_from_its_snapshot_and_the_admin_calls_are_off_by_default() -> TestResult {
    let mut cluster = Cluster::start_with(TERN, 1, &ADMIN).await?;
    let at = recent_second();
    expect_status(&cluster.client(1).ingest(&json!([element("before", &[], at, 1)])).await?, 204);
    expect_status(&admin(&cluster.client(1), "delete_series", &[]).await?, 400);
    let mut names = Vec::new();
    for skip_head in ["1", "false"] {
        expect_status(&cluster.client(1).ingest(&json!([element("before", &[("skip", skip_head)], at, 1)])).await?, 204);
        let data = admin(&cluster.client(1), "snapshot", &[("skip_head", skip_head)]).await?.data()?;
        names.push(data["name"].as_str().unwrap_or_default().to_string());
    }
    expect_status(&cluster.client(1).ingest(&json!([element("after", &[], at, 1)])).await?, 204);
    let folder = cluster.data_directory(1)?.to_path_buf();
    for (name, series) in names.iter().zip([2.0, 3.0]) {
        cluster.kill(1)?;
        let aside = folder.with_extension(name);
        std::fs::rename(folder.join("snapshots").join(name), &aside)?;
        let used = folder.with_extension(format!("{name}.used"));
        std::fs::rename(&folder, &used)?;
        std::fs::rename(&aside, &folder)?;
        cluster.start_node(1)?;
        cluster.wait_node_ready(1).await?;
        assert_eq!(cluster.client(1).number("count(before)", at as f64).await?, Some(series), "{name}");
        assert_eq!(cluster.client(1).number("after", at as f64).await?, None, "{name}");
        expect_status(&cluster.client(1).ingest(&json!([element("later", &[], at, 1)])).await?, 204);
        cluster.kill(1)?;
        std::fs::rename(&folder, folder.with_extension(format!("{name}.restored")))?;
        std::fs::rename(&used, &folder)?;
        cluster.start_node(1)?;
        cluster.wait_node_ready(1).await?;
    }
    cluster.finish()?;

    let closed = one_node().await?;
    let answer = admin(&closed.client(1), "delete_series", &[("match[]", "up")]).await?;
    expect_status(&answer, 403);
    let error = "admin APIs disabled; set web.enable_admin_api to true";
    assert_eq!(answer.json()?, json!({"status": "error", "errorType": "unavailable", "error": error}));
    closed.finish()?;
    Ok(())
}
