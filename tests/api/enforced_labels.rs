//! Matchers that a proxy enforces: no response contains a series that does not match them.

use serde_json::json;
use tern_jepsen::cluster::Cluster;
use tern_jepsen::remote_write::{CONTENT_TYPE_V1, CONTENT_TYPE_V2, TimeSeries, encode_v1, encode_v2};

use crate::shared::Shared;
use crate::support::*;

#[tokio::test]
async fn enforced_conditions_hold_for_every_call() -> TestResult {
    let cluster = Shared::join().await?;
    let client = cluster.client(1);
    let at = recent_second();
    let body =
        json!([element("m", &[("tenant", "a"), ("only_a", "x")], at, 1.26), element("m", &[("tenant", "b"), ("only_b", "x")], at, 4)]);
    expect_status(&client.ingest(&body).await?, 204);
    let time = at.to_string();
    for condition in [("extra_label", "tenant=a"), ("extra_filters[]", "{tenant=~\"a|c\"}")] {
        for text in ["sum(m)", "sum(sum_over_time(m[5m]) or {tenant=\"b\"})"] {
            let answer = client.get("/api/v1/query", &[("query", text), ("time", &time), condition]).await?.data()?;
            assert_eq!(answer["result"][0]["value"][1], "1.26", "{text}");
        }
        let rounded = [("query", "m"), ("time", time.as_str()), condition, ("round_digits", "1"), ("nocache", "1")];
        assert_eq!(client.get("/api/v1/query", &rounded).await?.data()?["result"][0]["value"][1], "1.3");
        let names = client.get("/api/v1/labels", &[condition]).await?.data()?;
        assert_eq!(names, json!(["__name__", "only_a", "tenant"]));
        assert_eq!(client.get("/api/v1/label/tenant/values", &[condition]).await?.data()?, json!(["a"]));
        let series = client.get("/api/v1/series", &[("match[]", "m"), condition]).await?.data()?;
        assert_eq!(series.as_array().map(Vec::len), Some(1));
        for path in ["/api/v1/export", "/federate"] {
            let page = client.get(path, &[("match[]", "m"), condition]).await?;
            expect_status(&page, 200);
            assert!(page.text().contains("only_a") && !page.text().contains("only_b"), "{path}: {}", page.text());
        }
    }
    // The proxy's filter is in the address, where the client can put one too, as in the form.
    let proxy = "/api/v1/query?extra_filters[]=%7Btenant%3D%22a%22%7D";
    let own = "extra_filters[]=%7Btenant%3D%22b%22%7D";
    let form = [("content-type", "application/x-www-form-urlencoded")];
    for (path, body) in [(proxy.to_string(), format!("query=m&{own}")), (format!("{proxy}&{own}"), "query=m".to_string())] {
        assert_eq!(client.post(&path, &form, body).await?.data()?["result"], json!([]), "{path}");
    }
    for path in [
        "/metrics",
        "/api/v1/status/flags",
        "/api/v1/notifications",
        "/api/v1/status/self_metrics",
        "/api/v1/status/metric_names_stats",
        "/api/v1/rules",
        "/api/v1/targets",
        "/api/v2/alerts",
        "/api/v1/admin/cluster/members",
        "/api/v1/kv/key",
        "/debug/log?group=0",
    ] {
        expect_status(&client.get(path, &[("extra_label", "tenant=a")]).await?, 400);
    }
    let selectors: String = (0..1000).map(|number| format!("&match[]=m{number}")).collect();
    for length in [60_000, 1 << 20] {
        expect_status(&client.post("/api/v1/export", &form, format!("extra_label=a%3D{}{selectors}", "x".repeat(length))).await?, 400);
    }
    for wrong in [("extra_label", "tenant"), ("extra_filters[]", "{"), ("round_digits", "x")] {
        expect_status(&client.get("/api/v1/query", &[("query", "m"), wrong]).await?, 400);
    }
    cluster.finish()?;
    Ok(())
}

/// A further filter can only narrow an answer. Some shards are on other nodes than the one that is asked.
#[tokio::test]
async fn all_filters_must_be_met() -> TestResult {
    let cluster = Cluster::start(TERN, 4).await?;
    let client = cluster.client(2);
    let at = recent_second();
    let mut body = Vec::new();
    for number in 0..40 {
        let (tenant, zone) = (["a", "b", "c", "d"][number % 4], ["x", "y"][number % 2]);
        body.push(element("m", &[("tenant", tenant), ("zone", zone), ("number", &number.to_string())], at - 60, number));
        body.push(element("m", &[("tenant", tenant), ("zone", zone), ("number", &number.to_string())], at, number + 60));
    }
    expect_status(&client.ingest(&json!(body)).await?, 204);
    let time = at.to_string();
    // Tenants a and c are in zone x, b and d in y: those of a meet both filters.
    let filters = [("extra_filters[]", "{tenant=~\"a|b\"}"), ("extra_filters[]", "{zone=\"x\"}")];
    for (text, expected) in [
        ("count(m)", "10"),
        ("sum(m)", "780"),
        ("count(delta(m[5m]) > 0)", "10"),
        ("count(topk(100, m))", "10"),
        ("count(max_over_time(m[2m:1m]))", "10"),
        ("count(m{tenant=\"a\"})", "10"),
        ("count(m{tenant=\"d\"}) or vector(0)", "0"),
        ("sum(absent(m{tenant=\"d\"}))", "1"),
    ] {
        let answer = client.get("/api/v1/query", &[("query", text), ("time", &time), filters[0], filters[1]]).await?.data()?;
        assert_eq!(answer["result"][0]["value"][1], expected, "{text}: {answer}");
    }
    let tenants = client.get("/api/v1/label/tenant/values", &filters).await?.data()?;
    assert_eq!(tenants, json!(["a"]));
    let series = client.get("/api/v1/series", &[("match[]", "m"), filters[0], filters[1]]).await?.data()?;
    assert_eq!(series.as_array().map(Vec::len), Some(10));
    assert_eq!(client.get("/api/v1/series/count", &filters).await?.data()?, json!([10]));
    for path in ["/api/v1/export", "/federate"] {
        let page = client.get(path, &[("match[]", "m"), filters[0], filters[1]]).await?;
        let lines = page.text().lines().filter(|line| line.contains("number")).count();
        assert_eq!(lines, 10, "{path}");
    }
    let with_label = [("query", "count(m)"), ("time", &time), ("extra_label", "number=0"), filters[0], filters[1]];
    assert_eq!(client.get("/api/v1/query", &with_label).await?.data()?["result"][0]["value"][1], "1");
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn every_write_gets_the_proxys_label() -> TestResult {
    let cluster = Shared::join().await?;
    let (client, at) = (cluster.client(1), recent_second());
    let samples = [(at * 1000, 1.0)];
    let series = |name| labels(&[("__name__", name), ("team", "other")]);
    let attributes = json!([{"key": "team", "value": {"stringValue": "other"}}]);
    let point = json!({"asInt": "1", "timeUnixNano": format!("{at}000000000"), "attributes": attributes});
    let otlp = json!({"resourceMetrics": [{"scopeMetrics": [{"metrics": [{"name": "proxied_otlp", "gauge": {"dataPoints": [point]}}]}]}]});
    let writes: [(&str, &str, Vec<u8>); 6] = [
        ("/api/v1/write", CONTENT_TYPE_V1, encode_v1([TimeSeries { labels: &series("proxied_one"), samples: &samples }])),
        ("/api/v1/write", CONTENT_TYPE_V2, encode_v2([TimeSeries { labels: &series("proxied_two"), samples: &samples }])),
        ("/v1/metrics", "application/json", otlp.to_string().into()),
        ("/write", "text/plain", format!("proxied,team=other influx=1 {at}000000000").into()),
        ("/ingest/metrics", "application/json", json!([element("proxied_json", &[("team", "other")], at, 1)]).to_string().into()),
        ("/api/v1/import/prometheus", "text/plain", format!("proxied_text{{team=\"other\"}} 1 {at}000").into()),
    ];
    for (path, content_type, body) in writes {
        let answer = client.post(&format!("{path}?extra_label=team=own"), &[("content-type", content_type)], body).await?;
        assert!(answer.status < 300, "{path}: {}", answer.text());
    }
    let asked = [("query", "count by (team) ({__name__=~\"proxied_.*\"})"), ("time", &at.to_string())];
    let counted = client.get("/api/v1/query", &asked).await?.data()?;
    assert_eq!(counted["result"], json!([{"metric": {"team": "own"}, "value": [at, "6"]}]));
    expect_status(&client.get("/api/v1/saved/query", &[("extra_label", "team=own")]).await?, 400);
    cluster.finish()
}

#[tokio::test]
async fn a_tenant_is_warned_only_of_its_own_replicas() -> TestResult {
    let cluster = Shared::join().await?;
    let (client, at) = (cluster.client(1), recent_second());
    // Each process has started before the previous one, and its point is later.
    for (number, team, is_warned) in [(1, "a", false), (2, "b", false), (3, "b", true)] {
        let (start, end) = (format!("{}000000000", at - 10 - number), format!("{}000000000", at - 5 + number));
        let point = json!({"asInt": "1", "startTimeUnixNano": start, "timeUnixNano": end});
        let metric = json!({"name": "replicated", "sum": {"aggregationTemporality": 2, "isMonotonic": true, "dataPoints": [point]}});
        let body = json!({"resourceMetrics": [{"scopeMetrics": [{"metrics": [metric]}]}]}).to_string();
        let answer = client.post(&format!("/v1/metrics?extra_label=team={team}"), &[("content-type", "application/json")], body).await?;
        expect_status(&answer, 200);
        assert_eq!(answer.text().contains("two processes"), is_warned, "{number}: {}", answer.text());
    }
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn a_deletion_keeps_to_the_enforced_label_and_to_its_bounds() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--web-enable-admin-api", "true"]).await?;
    let (client, at) = (cluster.client(1), recent_second());
    let series = json!([element("x", &[("team", "a")], at, 1), element("x", &[("team", "b")], at, 2)]);
    expect_status(&client.ingest(&series).await?, 204);
    expect_status(&client.post("/api/v1/admin/tsdb/delete_series?match[]=x&end=%END%", &[], "").await?, 400);
    for (matchers, status) in [(255, 204), (256, 400)] {
        let selector = format!("x{{{}}}", vec!["team=~\".*c\""; matchers].join(","));
        expect_status(&client.send_form("POST", "/api/v1/admin/tsdb/delete_series", &[("match[]", &selector)]).await?, status);
    }
    expect_status(&client.post("/api/v1/admin/tsdb/delete_series?match[]=x&extra_label=team=a", &[], "").await?, 204);
    assert_eq!(client.number("sum(x)", at as f64).await?, Some(2.0));
    cluster.finish()
}

#[tokio::test]
async fn a_filter_in_a_form_is_not_tried_on_another_tenants_values() -> TestResult {
    let cluster = one_node().await?;
    let client = cluster.client(1);
    let lines = format!("m{{tenant=\"a1\"}} 1\nm{{tenant=\"b\",user=\"{}\"}} 1\n", "secret".repeat(2500));
    expect_status(&client.post("/api/v1/import/prometheus", &[], lines).await?, 204);
    // The pattern is refused for the long value, which only its own tenant may learn.
    let form = r"query=m&timeout=5&extra_filters={user=~`sec.*\pL{200}`}";
    for (tenant, status) in [("a", 200), ("b", 503)] {
        let path = format!("/api/v1/query?extra_filters=%7Btenant=~%22{tenant}.*%22%7D");
        expect_status(&client.post(&path, &[("content-type", "application/x-www-form-urlencoded")], form).await?, status);
    }
    cluster.finish()
}

#[tokio::test]
async fn a_filter_that_cannot_be_decoded_is_not_skipped() -> TestResult {
    let cluster = one_node().await?;
    let client = cluster.client(1);
    let form = [("content-type", "application/x-www-form-urlencoded")];
    for filter in ["extra_label=tenant=50%", "extra_filters[]=%7Btenant=%2250%x%22%7D"] {
        for path in ["/api/v1/query", "/api/v1/export", "/api/v1/labels"] {
            expect_status(&client.post(path, &form, "query=m&match[]=m&other=%").await?, 200);
            expect_status(&client.post(&format!("{path}?{filter}"), &form, "query=m&match[]=m").await?, 400);
            expect_status(&client.post(path, &form, format!("query=m&match[]=m&{filter}")).await?, 400);
        }
    }
    for (path, body) in [("/api/v1/import/prometheus", "m 1\n"), ("/metrics/job/j", "m 1\n"), ("/write", "m v=1\n")] {
        expect_status(&client.post(&format!("{path}?extra_label=tenant=50%"), &[], body).await?, 400);
    }
    cluster.finish()
}
