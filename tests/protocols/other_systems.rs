//! The paths of VictoriaMetrics, Mimir and Cortex lead to Tern's own, for one tenant.

use crate::shared::Shared;
use crate::support::*;

#[tokio::test]
async fn paths_of_other_systems_answer_as_terns_own() -> TestResult {
    let cluster = Shared::join().await?;
    let client = cluster.client(1);
    for (path, body) in [
        ("/insert/0/prometheus/api/v1/import/prometheus?extra_label=team=a", "aliased_value 1"),
        ("/insert/0:0/influx/write", "aliased,team=b value=2"),
        ("/api/v1/push/influx/write", "aliased,team=c value=4"),
        ("/prometheus/api/v1/import/prometheus", "aliased_value{team=\"d\"} 8"),
    ] {
        expect_status(&client.post(path, &[("x-scope-orgid", "anonymous")], body).await?, 204);
    }
    for prefix in ["/select/0/prometheus", "/prometheus", "/api/prom"] {
        for (filter, sum) in [("{team!=\"\"}", "15"), ("{team=\"a\"}", "1")] {
            let parameters = [("query", "sum(aliased_value)"), ("extra_filters[]", filter)];
            assert_eq!(client.get(&format!("{prefix}/api/v1/query"), &parameters).await?.data()?["result"][0]["value"][1], sum, "{prefix}");
        }
        expect_status(&client.get(&format!("{prefix}/api/v1/rules"), &[("extra_label", "team=a")]).await?, 400);
    }
    let own = client.post("/api/v1/write", &[], "damaged").await?;
    for path in ["/api/v1/push", "/api/prom/push", "/insert/0/prometheus", "/insert/0/prometheus/api/v1/write"] {
        let answer = client.post(path, &[], "damaged").await?;
        assert_eq!((answer.status, answer.text()), (own.status, own.text()), "{path}");
    }
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn other_tenants_and_other_calls_are_refused_in_words() -> TestResult {
    let cluster = Shared::join().await?;
    let client = cluster.client(2);
    for (method, path, tenant, status, words) in [
        ("POST", "/insert/7/prometheus/api/v1/write", "", 403, "tenant \"7\""),
        ("GET", "/select/0:1/prometheus/api/v1/labels", "", 403, "web.tenant"),
        ("GET", "/select/multitenant/prometheus/api/v1/labels", "", 403, "web.tenant"),
        ("POST", "/api/v1/push", "team-a", 403, "tenant \"team-a\""),
        ("GET", "/prometheus/config/v1/rules", "anonymous|team-a", 403, "web.tenant"),
        ("POST", "/otlp/v1/metrics", "team-a", 403, "web.tenant"),
        // A prefix gives no more than it does in its own system.
        ("POST", "/select/0/prometheus/api/v1/write", "", 404, "below this prefix"),
        ("POST", "/select/0/prometheus/config/v1/rules/n", "", 404, "below this prefix"),
        ("DELETE", "/select/0/prometheus/api/v1/rules/n", "", 404, "below this prefix"),
        ("GET", "/insert/0/prometheus/api/v1/export", "", 404, "below this prefix"),
        ("POST", "/prometheus/api/v1/admin/tsdb/snapshot", "", 404, "below this prefix"),
        ("POST", "/delete/0/prometheus/api/v1/admin/tsdb/delete_series", "", 404, "without a prefix"),
        ("POST", "/insert/0/prometheus/api/v1/import/native", "", 404, "JSON lines"),
        ("POST", "/api/v1/receive", "", 404, "/api/v1/write"),
        ("GET", "/api/v2/buckets", "", 404, "needs no buckets"),
        ("POST", "//insert/77/influx/write", "", 403, "is not served"),
        ("POST", "/select/0//prometheus/api/v1/write", "", 404, "a slash too many"),
        ("POST", "//prometheus/config/v1/rules/n", "", 404, "a slash too many"),
        ("POST", "//debug/flush", "", 404, "a slash too many"),
        ("POST", "/api/v1/write/", "", 404, "a slash too many"),
        ("POST", "/v1/metrics/v1/metrics", "", 404, "OTEL_EXPORTER_OTLP_ENDPOINT"),
        ("POST", "/v1/traces", "", 404, "metrics only"),
        ("POST", "/api/v1/otlp/v1/logs", "", 404, "metrics only"),
        ("POST", "/opentelemetry.proto.collector.trace.v1.TraceService/Export", "", 404, "metrics only"),
        ("POST", "/workspaces/ws-1/api/v1/remote_write", "", 404, "send remote write to /api/v1/write"),
        ("GET", "/select/0/vmui/", "", 404, "/ui/"),
    ] {
        let answer = client.send(method, path, &[("x-scope-orgid", tenant)], "").await?;
        assert!(answer.status == status && answer.text().contains(words), "{path}: {} {}", answer.status, answer.text());
    }
    cluster.finish()?;
    Ok(())
}
