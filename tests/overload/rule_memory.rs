//! Rules on a node that is short of memory: alerts are neither lost nor held outside the limits.

use serde_json::{Value, json};
use tern_jepsen::client::{Client, http_builder};
use tern_jepsen::cluster::Cluster;
use tern_jepsen::wait;

use crate::rules::LIMIT;
use crate::scraping;
use crate::support::*;

const YAML: [(&str, &str); 1] = [("content-type", "application/yaml")];

/// Waits until the only rule is firing, with an error that has this text, or with none.
async fn firing_rule(client: &Client, error: Option<&str>) -> anyhow::Result<Value> {
    let found = wait::until("the rule's state and health", LIMIT, || async {
        let rules = client.get("/api/v1/rules", &[]).await.map_err(|error| error.to_string())?;
        let rules = rules.data().map_err(|error| error.to_string())?;
        let rule = &rules["groups"][0]["rules"][0];
        let is_expected = match error {
            Some(part) => rule["lastError"].as_str().is_some_and(|error| error.contains(part)),
            None => rule["health"] == "ok",
        };
        if is_expected && rule["state"] == "firing" { Ok(rule.clone()) } else { Err(format!("{:.1000}", rule.to_string())) }
    });
    Ok(found.await?)
}

#[tokio::test]
async fn an_alert_fires_although_its_series_are_refused_beyond_the_reserve() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--ingest-series-bytes-max", "512KiB"]).await?;
    let client = cluster.client(1);
    let lines = (0..500).map(|number| format!("first{{a=\"{number:010000}\"}} 1\n")).collect::<String>();
    expect_status(&client.post("/api/v1/import/prometheus", &[], lines).await?, 400);
    let group = "{name: g, interval: 1s, rules: [{alert: Always, expr: vector(1)}]}";
    expect_status(&client.post("/config/v1/rules/n", &YAML, group).await?, 202);
    firing_rule(&client, Some("ingest.series_bytes_max")).await?;
    cluster.finish()
}

#[tokio::test]
async fn a_rule_for_which_the_node_has_no_memory_fails_alone() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--memory-limit", "512MiB", "--query-memory-bytes", "1GiB"]).await?;
    let client = cluster.client(1);
    let rules = [("Large", "max_over_time(vector(time())[10000s:1ms])"), ("Small", "vector(1)")];
    post_group(&client, "g", rules.map(|(alert, expr)| json!({"alert": alert, "expr": expr})).into()).await?;
    wait::until("the first rule to fail and the second to fire", LIMIT, || async {
        let rules = client.get("/api/v1/rules", &[]).await.map_err(|error| error.to_string())?;
        let rules = rules.data().map_err(|error| error.to_string())?["groups"][0]["rules"].take();
        let is_refused = rules[0]["lastError"].as_str().is_some_and(|error| error.contains("memory_limit"));
        if is_refused && rules[1]["state"] == "firing" { Ok(()) } else { Err(rules.to_string()) }
    })
    .await?;
    cluster.finish()
}

/// A restart with less memory stands for a node that takes over the groups of another while its own fill `rules.memory_bytes`.
#[tokio::test]
async fn groups_are_taken_over_and_evaluated_although_the_memory_for_rules_is_full() -> TestResult {
    let mut cluster = one_node().await?;
    let large = r#"{alert: Large, expr: vector(1), annotations: {a: '{{ range 20 }}{{ printf "%10000s" "" }}{{ end }}'}}"#;
    for number in 0..5 {
        let group = format!("{{name: g{number}, interval: 1s, rules: [{large}, {{record: ran, expr: time(), labels: {{g: g{number}}}}}]}}");
        expect_status(&cluster.client(1).post("/config/v1/rules/n", &YAML, group).await?, 202);
    }
    let all_have_run = async |client: Client| {
        let query = format!("ran > {}", now_ms() / 1000 + 2);
        let count = || async {
            let answer = client.get("/api/v1/query", &[("query", &query)]).await.map_err(|error| error.to_string())?;
            let result = answer.data().map_err(|error| error.to_string())?["result"].clone();
            if result.as_array().is_some_and(|groups| groups.len() == 5) { Ok(()) } else { Err(result.to_string()) }
        };
        wait::until("an evaluation of all groups", LIMIT, count).await
    };
    all_have_run(cluster.client(1)).await?;
    restart(&mut cluster, "768KiB").await?;
    all_have_run(cluster.client(1)).await?;
    cluster.finish()
}

#[tokio::test]
async fn stored_alerts_that_do_not_fit_are_kept_until_there_is_room() -> TestResult {
    let mut cluster = one_node().await?;
    let large = r#"{alert: Large, expr: vector(1), annotations: {a: '{{ range 20 }}{{ printf "%10000s" "" }}{{ end }}'}}"#;
    let group = format!("{{name: g, interval: 1s, rules: [{large}]}}");
    expect_status(&cluster.client(1).post("/config/v1/rules/n", &YAML, group).await?, 202);
    let since = firing_rule(&cluster.client(1), None).await?["alerts"][0]["activeAt"].clone();

    restart(&mut cluster, "128KiB").await?;
    let client = cluster.client(1);
    wait::until("the group to fail without an evaluation", LIMIT, || async {
        let page = client.get("/metrics", &[]).await.map_err(|error| error.to_string())?.text();
        let counts = |name: &str| page.lines().any(|line| line.starts_with(name) && !line.ends_with(" 0"));
        let waits = counts("prometheus_rule_evaluation_failures_total{") && !counts("prometheus_rule_group_iterations_total{");
        if waits { Ok(()) } else { Err("it does not".to_owned()) }
    })
    .await?;
    let rules = client.get("/api/v1/rules", &[]).await?.data()?;
    assert!(rules["groups"][0]["rules"][0]["lastError"].as_str().is_some_and(|error| error.contains("rules.memory_bytes")));

    restart(&mut cluster, "16MiB").await?;
    assert_eq!(firing_rule(&cluster.client(1), None).await?["alerts"][0]["activeAt"], since);
    cluster.finish()
}

/// Posts a group with an interval of one second.
async fn post_group(client: &Client, name: &str, rules: Vec<Value>) -> TestResult {
    let group = json!({"name": name, "interval": "1s", "rules": rules});
    expect_status(&client.post("/config/v1/rules/n", &YAML, group.to_string()).await?, 202);
    Ok(())
}

#[tokio::test]
async fn alerts_that_take_over_half_of_the_memory_are_evaluated_again_and_resolve() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--rules-memory-bytes", "16MiB"]).await?;
    let client = cluster.client(1);
    let write =
        |value| client.post("/api/v1/import/prometheus", &[], String::from_iter((0..250).map(|n| format!("m{{n=\"{n}\"}} {value}\n"))));
    expect_status(&write(1).await?, 204);
    post_group(&client, "g", vec![json!({"alert": "A", "expr": "m > 0", "annotations": {"a": "x".repeat(10_000)}})]).await?;
    scraping::expect_now(&client, "count(count_over_time(ALERTS[1m]) >= 3)", Some(250.0)).await?;
    firing_rule(&client, None).await?;
    expect_status(&write(0).await?, 204);
    scraping::expect_now(&client, "count(ALERTS)", None).await?;
    cluster.finish()
}

#[tokio::test]
async fn the_variables_of_a_template_count_while_it_runs() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--rules-memory-bytes", "16MiB"]).await?;
    let client = cluster.client(1);
    let holding = |mebibytes: usize| {
        let copies = "{{ $copy := print $text }}".repeat(mebibytes);
        let template = format!(r#"{{{{ $text := "x" }}}}{{{{ range 20 }}}}{{{{ $text = print $text $text }}}}{{{{ end }}}}{copies}done"#);
        vec![json!({"alert": "A", "expr": "vector(1)", "annotations": {"a": template}})]
    };
    post_group(&client, "g", holding(4)).await?;
    assert_eq!(firing_rule(&client, None).await?["alerts"][0]["annotations"]["a"], "done");
    post_group(&client, "g", holding(30)).await?;
    let rule = firing_rule(&client, Some("rules.memory_bytes")).await?;
    assert_eq!(rule["alerts"][0]["annotations"]["a"], "done", "the alert stays as it was");
    cluster.finish()
}

#[tokio::test]
async fn a_function_of_a_template_asks_for_memory_before_it_runs() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--rules-memory-bytes", "16MiB"]).await?;
    let client = cluster.client(1);
    for (doublings, error) in [(16, None), (21, Some("rules.memory_bytes"))] {
        let template = "{{ $text := `<` }}{{ range N }}{{ $text = print $text $text }}{{ end }}{{ len (js $text) }}";
        let annotations = json!({"a": template.replace('N', &doublings.to_string())});
        post_group(&client, "g", vec![json!({"alert": "A", "expr": "vector(1)", "annotations": annotations})]).await?;
        firing_rule(&client, error).await?;
    }
    cluster.finish()
}

#[tokio::test]
async fn slow_templates_do_not_stop_other_groups() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--rules-concurrency", "1"]).await?;
    let client = cluster.client(1);
    let lines = (0..5000).map(|number| format!("many{{n=\"{number}\"}} 1\n")).collect::<String>();
    expect_status(&client.post("/api/v1/import/prometheus", &[], lines).await?, 204);
    // Each group would run for ten minutes, and there are more of them than may run at once.
    let slow = json!({"alert": "Slow", "expr": "many", "annotations": {"a": "{{ range 1900000 }}{{ end }}"}});
    for number in 0..20 {
        post_group(&client, &format!("slow{number}"), vec![slow.clone(); 10]).await?;
    }
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    post_group(&client, "quick", vec![json!({"alert": "Quick", "expr": "vector(1)", "annotations": {"a": "{{ $value }}"}})]).await?;
    assert_eq!(firing_rule(&client, None).await?["name"], "Quick");
    cluster.finish()
}

#[tokio::test]
async fn a_quick_group_goes_on_while_very_many_become_slow() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--rules-concurrency", "1"]).await?;
    let client = cluster.client(1);
    post_group(&client, "quick", vec![json!({"alert": "Quick", "expr": "vector(1)", "annotations": {"a": "{{ $value }}"}})]).await?;
    let wait_for_more = async |more: f64| {
        let count = async || {
            client.number(r#"count_over_time(ALERTS{alertname="Quick"}[1h])"#, scraping::now()).await.ok().flatten().unwrap_or(0.0)
        };
        let before = count().await;
        wait::until("more evaluations", LIMIT, async || (count().await >= before + more).then_some(()).ok_or(String::new())).await
    };
    let annotations = Value::from_iter((0..300).map(|number| (format!("a{number}"), "{{ range 1900000 }}{{ end }}")));
    let rules = vec![json!({"alert": "Slow", "expr": "trigger", "annotations": annotations}); 3];
    for number in 0..250 {
        post_group(&client, &format!("slow{number}"), rules.clone()).await?;
    }
    wait_for_more(3.0).await?;
    expect_status(&client.post("/api/v1/import/prometheus", &[], "trigger 1\n").await?, 204);
    wait_for_more(12.0).await?;
    cluster.finish()
}

#[tokio::test]
async fn rules_count_with_the_memory_that_they_take() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--rules-memory-bytes", "3MiB"]).await?;
    let nested = format!("{{{{{}1{}}}}}", "(".repeat(48), ")".repeat(48));
    let groups = [
        json!({"name": "tiny rules", "rules": vec![json!({"record": "a", "expr": "a"}); 3000]}),
        json!({"name": "many selectors", "rules": vec![json!({"record": "a", "expr": (["a"; 100].join("+"))}); 100]}),
        json!({"name": "a long link", "rules": [{"alert": "A", "expr": format!("a{{b=`{}`}}", "\u{ad}".repeat(200_000))}]}),
        json!({"name": "nested templates", "rules": [{"alert": "A", "expr": "a", "annotations": {"a": nested.repeat(800)}}]}),
        json!({"name": "no rules", "labels": {"a": "x".repeat(700_000)}, "rules": []}),
    ];
    for group in groups {
        let answer = cluster.client(1).post("/config/v1/rules/n", &YAML, group.to_string()).await?;
        assert!(answer.status == 400 && answer.text().contains("rules.memory_bytes"), "{}: {}", group["name"], answer.text());
    }
    cluster.finish()
}

#[tokio::test]
async fn concurrent_groups_count_each_other() -> TestResult {
    let cluster = Cluster::start_with(TERN, 3, &["--rules-memory-bytes", "6MiB"]).await?;
    let clients = [1, 2, 3].map(|node| cluster.client(node));
    let posts = clients.iter().cycle().take(12).enumerate().map(|(number, client)| {
        let group = json!({"name": format!("g{number}"), "labels": {"a": "x".repeat(700_000)}, "rules": []});
        client.post("/config/v1/rules/n", &YAML, group.to_string())
    });
    let mut statuses = Vec::from_iter(futures::future::try_join_all(posts).await?.iter().map(|answer| answer.status));
    statuses.sort_unstable();
    assert!(statuses[0] == 202 && statuses[1..] == [400; 11], "each takes over half of the limit: {statuses:?}");
    cluster.finish()
}

#[tokio::test]
async fn a_filter_of_rules_refuses_a_match_that_might_not_end_in_time() -> TestResult {
    let cluster = one_node().await?;
    let client = cluster.client(1);
    let group = json!({"name": "g", "interval": "1h", "rules": [{"record": "a", "expr": "a", "labels": {"long": "a".repeat(900_000)}}]});
    expect_status(&client.post("/config/v1/rules/n", &YAML, group.to_string()).await?, 202);
    expect_status(&client.get("/api/v1/rules", &[("match[]", r#"{long=~"a.*"}"#)]).await?, 200);
    expect_status(&client.get("/api/v1/rules", &[("match[]", r#"{long=~"[a-z]{900}[a-z]+"}"#)]).await?, 503);
    cluster.finish()
}

#[tokio::test]
async fn an_unread_list_keeps_few_deleted_groups_in_memory() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--rules-memory-bytes", "256MiB", "--web-write-timeout", "5m"]).await?;
    let (client, address) = (cluster.client(1), cluster.node(1)?.http.address());
    let rules = [json!({"record": "a", "expr": "absent_metric", "labels": {"long": "a".repeat(800_000)}})];
    for number in 10..40 {
        let group = json!({"name": format!("g{number}"), "interval": "1h", "rules": rules});
        expect_status(&client.post("/config/v1/rules/n", &YAML, group.to_string()).await?, 202);
    }
    let is_running = async |group: &str, expected: bool| {
        let page = client.get("/metrics", &[]).await.map_err(|error| error.to_string())?;
        (page.text().contains(group) == expected).then_some(()).ok_or_else(String::new)
    };
    wait::until("the groups to start", LIMIT, || is_running("g39", true)).await?;
    let slow = http_builder().no_gzip().pool_max_idle_per_host(0).build()?;
    for (deleted, last, is_complete) in [("n/g39", "g39", true), ("n", "g38", false)] {
        let lists = ["api", "config"].map(|prefix| slow.get(format!("http://{address}/{prefix}/v1/rules")).send());
        let lists = futures::future::try_join_all(lists).await?;
        slow.delete(format!("http://{address}/config/v1/rules/{deleted}")).send().await?.error_for_status()?;
        wait::until("the groups to stop", LIMIT, || is_running(last, false)).await?;
        for list in lists {
            assert_eq!(list.error_for_status()?.bytes().await.is_ok(), is_complete, "after deleting {deleted}");
        }
    }
    cluster.finish()
}

async fn restart(cluster: &mut Cluster, memory_bytes: &str) -> TestResult {
    cluster.terminate(1).await?;
    cluster.set_arguments(&["--rules-memory-bytes", memory_bytes]);
    cluster.start_node(1)?;
    cluster.wait_ready().await?;
    Ok(())
}
