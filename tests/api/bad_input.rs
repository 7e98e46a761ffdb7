//! Invalid input gets a clear error, valid samples in the same request are stored, and the server keeps running.

use std::time::Duration;

use serde_json::{Value, json};
use tern_jepsen::client::Client;
use tern_jepsen::wait;

use crate::shared::Shared;
use crate::support::*;

async fn count_of(client: &Client, at: i64) -> anyhow::Result<Option<f64>> {
    client.number(r#"count({__name__=~".+"})"#, at as f64).await
}

#[tokio::test]
async fn a_bad_element_is_named_and_the_others_are_written() -> TestResult {
    let cluster = one_node().await?;
    let client = cluster.client(1);
    let at = recent_second();
    let bad_elements: [(&str, Value); 8] = [
        ("no name", json!({"labels": {}, "timestamp": at, "value": 1})),
        ("empty name", json!({"name": "", "timestamp": at, "value": 1})),
        ("no value", json!({"name": "x", "timestamp": at})),
        ("value is text", json!({"name": "x", "timestamp": at, "value": "many"})),
        ("timestamp is text", json!({"name": "x", "timestamp": "yesterday", "value": 1})),
        ("label is a number", json!({"name": "x", "labels": {"a": 1}, "timestamp": at, "value": 1})),
        ("far future", json!({"name": "x", "timestamp": at + 86_400, "value": 1})),
        ("no object", json!(7)),
    ];
    for (round, (what, bad)) in bad_elements.into_iter().enumerate() {
        let good = element("good", &[("beside", what)], at, 1);
        let answer = client.ingest(&json!([good, good, bad])).await?;
        expect_status(&answer, 400);
        let error = answer.json()?;
        let text = error["error"].as_str().unwrap_or_default();
        assert!(text.contains("element 2: "), "{what}: the error does not name element 2: {error}");
        assert!(error["hint"].as_str().is_some_and(|hint| !hint.is_empty()), "{what}: no hint: {error}");
        assert_eq!(count_of(&client, at).await?, Some(round as f64 + 1.0), "{what}: only the good series is written");
    }
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn broken_bodies_and_queries_leave_the_server_well() -> TestResult {
    let cluster = Shared::join().await?;
    let client = cluster.client(1);
    let json_type = [("content-type", "application/json")];
    for body in ["", "{", "[", "[{]", "null", "[1,", "\u{0}\u{1}", "[[[[[[[[[["] {
        let answer = client.post("/ingest/metrics", &json_type, body).await?;
        assert!((400..500).contains(&answer.status), "{body:?}: {} {:.200}", answer.status, answer.text());
    }
    // Nesting that would end a recursive parser without a limit.
    let deep_json = "[".repeat(100_000);
    assert_eq!(client.post("/ingest/metrics", &json_type, deep_json).await?.status, 400);
    let deep_query = format!("{}1{}", "(".repeat(20_000), ")".repeat(20_000));
    let form = [("content-type", "application/x-www-form-urlencoded")];
    let answer = client.post("/api/v1/query", &form, format!("query={deep_query}")).await?;
    assert!((400..500).contains(&answer.status), "{}: {:.200}", answer.status, answer.text());
    // A header that claims far more than the body holds, with nothing behind it.
    let bomb = [0xff, 0xff, 0xff, 0xff, 0x0f, 0x00];
    let snappy = [("content-type", "application/x-protobuf"), ("content-encoding", "snappy")];
    assert!((400..500).contains(&client.post("/api/v1/write", &snappy, bomb.to_vec()).await?.status));
    assert_eq!(client.get("/no/such/path", &[]).await?.status, 404);
    expect_status(&client.get("/-/ready", &[]).await?, 200);
    cluster.finish()?;
    Ok(())
}

/// Each language limits its own depth, and here all are near their limits on one stack.
#[tokio::test]
async fn a_deep_template_with_a_deep_query_with_a_deep_pattern_is_evaluated() -> TestResult {
    let cluster = one_node().await?;
    let client = cluster.client(1);
    expect_status(&client.ingest(&json!([element("x", &[("a", "ax")], recent_second(), 7)])).await?, 204);
    let nested = |depth: usize, open: &str, inner: &str, close: &str| format!("{}{inner}{}", open.repeat(depth), close.repeat(depth));
    let pattern = nested(249, "(.x|.", &nested(500, "", "c", "?(?i)"), "d)");
    let query = nested(247, "sum(", &format!("x{{a=~\"{pattern}\"}}"), ")");
    for path in ["/api/v1/query", "/api/v1/parse_query", "/api/v1/format_query", "/api/v1/query_exemplars"] {
        let status = client.send_form("POST", path, &[("query", &query)]).await?.status;
        assert!(status < 500, "{path}: {status}");
    }
    // This pattern is compiled at the bottom of the evaluation.
    let innermost = format!("label_replace(x, 'b', '$0', 'a', '{}')", pattern.replace("(.x", "(?:.x"));
    for (open, close) in [("abs(", ")"), ("topk(1, ", ")"), ("count_values('v', ", ")"), ("label_join(", ", 'c', '', 'a')"), ("-", "")] {
        expect_status(&client.send_form("POST", "/api/v1/query", &[("query", &nested(246, open, &innermost, close))]).await?, 200);
    }
    // The text of one template may nest less deeply than its evaluation.
    let call = |level: usize| format!("{{{{template \"t{level}\"}}}}");
    let define = |level: usize, body: &str| format!("{{{{define \"t{level}\"}}}}{body}{{{{end}}}}");
    let mut template: String = (0..49).map(|level| define(level, &nested(7, "{{range 1}}", &call(level + 1), "{{end}}"))).collect();
    template += &(define(49, &format!("{{{{query `{query}` | first | value}}}}")) + &call(0));
    let group = json!({"name": "g", "interval": "1s", "rules": [{"alert": "A", "expr": "vector(1)", "annotations": {"x": template}}]});
    expect_status(&client.post("/config/v1/rules/deep", &[("content-type", "application/yaml")], group.to_string()).await?, 202);
    let annotation = wait::until("the alert", Duration::from_secs(60), || async {
        let answer = client.get("/api/v1/alerts", &[]).await.map_err(|error| error.to_string())?;
        let data = answer.data().map_err(|error| error.to_string())?;
        data["alerts"][0]["annotations"]["x"].as_str().map(str::to_owned).ok_or_else(|| data.to_string())
    });
    assert_eq!(annotation.await?, "7");
    cluster.finish()?;
    Ok(())
}
