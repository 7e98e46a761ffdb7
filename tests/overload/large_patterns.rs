//! Many clients that each send a large regular expression do not take a node past `memory_limit`.

use std::net::IpAddr;
use std::time::Duration;

use futures::future::try_join_all;
use serde_json::json;
use tern_jepsen::client::http_builder;
use tern_jepsen::cluster::Cluster;

use super::memory_limit::{UNLIMITED, fill_with_requests, finish, limited_node};
use crate::support::*;

/// Posts `form` from so many addresses, because one client compiles few patterns at once. Some must be refused.
async fn ask_at_once(cluster: Cluster, clients: u8, path: &str, form: &str) -> TestResult {
    let url = format!("http://{}{path}", cluster.node(1)?.http.address());
    let client = |host| http_builder().local_address(IpAddr::from([127, 0, 0, host])).build();
    let ask = async |client: &reqwest::Client| -> anyhow::Result<_> {
        let request = client.post(&url).header("content-type", "application/x-www-form-urlencoded").body(form.to_owned());
        let answer = request.timeout(Duration::from_secs(300)).send().await?;
        Ok((answer.status(), answer.text().await?))
    };
    let clients = (1..=clients).map(client).collect::<Result<Vec<_>, _>>()?;
    let answers = try_join_all(clients.iter().map(ask)).await?;
    finish(cluster)?;
    assert!(answers.iter().any(|(status, text)| *status == 503 && text.contains("memory_limit")), "{:.200}", answers[0].1);
    Ok(())
}

#[tokio::test]
async fn patterns_that_ignore_case_are_parsed_only_if_there_is_memory() -> TestResult {
    let form = format!("match[]=m{{z=~`(?i){}`}}", r"\p{Cyrl}".repeat(32_000));
    ask_at_once(limited_node(&["--bulk-read-concurrency", "16"]).await?, 16, "/api/v1/export", &form).await
}

#[tokio::test]
async fn the_pattern_of_label_replace_is_parsed_only_if_there_is_memory() -> TestResult {
    let form = format!("query=label_replace(vector(1),'a','b','c','{}')", ".".repeat(262_000));
    ask_at_once(limited_node(&["--query-concurrency", "32"]).await?, 32, "/api/v1/query", &form).await
}

#[tokio::test]
async fn the_pattern_of_a_deletion_is_parsed_only_if_there_is_memory() -> TestResult {
    let form = format!("match[]=m{{z=~'{}'}}", ".".repeat(262_000));
    ask_at_once(limited_node(&["--web-enable-admin-api", "true"]).await?, 32, "/api/v1/admin/tsdb/delete_series", &form).await
}

#[tokio::test]
async fn a_full_node_refuses_large_patterns_in_filters_and_silences_and_not_small_ones() -> TestResult {
    let cluster = limited_node(&["--query-bytes-in-flight-max", UNLIMITED]).await?;
    let client = cluster.client(1);
    expect_status(&client.get("/api/v2/receivers", &[]).await?, 200);
    let _stalled = fill_with_requests(&cluster.node(1)?.http.address()).await?;
    for (path, name, matcher) in
        [("/api/v2/receivers", "receiver", ""), ("/api/v2/silences", "filter", "a=~"), ("/api/v1/alerts/history", "filter", "a=~")]
    {
        let refused = client.get(path, &[(name, &format!(r"{matcher}\pL+"))]).await?;
        assert!(refused.status == 503 && refused.text().contains("memory_limit"), "{path}: {:.200}", refused.text());
        expect_status(&client.get(path, &[(name, &format!("{matcher}web-.*"))]).await?, 200);
    }
    for (pattern, status) in [(r"\pL+", 503), ("web-.*", 200)] {
        let matchers = json!([{"name": "a", "value": pattern, "isRegex": true}]);
        let silence = json!({
            "matchers": matchers, "startsAt": "2020-01-01T00:00:00Z", "endsAt": "2099-01-01T00:00:00Z", "createdBy": "a", "comment": "a",
        });
        expect_status(&client.post("/api/v2/silences", &[("content-type", "application/json")], silence.to_string()).await?, status);
    }
    cluster.finish()
}

#[tokio::test]
async fn a_full_node_formats_only_queries_that_stay_short() -> TestResult {
    let cluster = limited_node(&["--query-bytes-in-flight-max", UNLIMITED]).await?;
    let (client, _stalled) = (cluster.client(1), fill_with_requests(&cluster.node(1)?.http.address()).await?);
    let deep = format!("{}label_join(a,'a',''{}){}", "(".repeat(230), ",'a'".repeat(15_000), ")".repeat(230));
    for (query, status) in [(deep.as_str(), 503), ("sum(a)", 200)] {
        expect_status(&client.send_form("POST", "/api/v1/format_query", &[("query", query)]).await?, status);
    }
    cluster.finish()
}
