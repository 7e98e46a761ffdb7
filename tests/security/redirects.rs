//! Where a redirect or service discovery may lead a node's own requests.

use anyhow::ensure;
use tern_jepsen::cluster::Cluster;

use crate::scraping::{Configuration, Target, cluster, expect_now, last_error, response, text};
use crate::support::*;

fn redirect(location: &str) -> Option<String> {
    Some(format!("HTTP/1.1 302 Found\r\nLocation: {location}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"))
}

/// What it answers depends on the path.
fn redirecting(_: u64, head: &str) -> Option<String> {
    match head.split(' ').nth(1)? {
        "/moved" => redirect("/metrics"),
        "/to-page" => redirect("/page"),
        "/to-type" => redirect("/type"),
        // Without an interface, such an address cannot be connected to: nothing leaves this machine if the redirect is followed.
        "/to-link-local" => redirect("http://[fe80::1]/"),
        "/circle" => redirect("/circle"),
        "/to-refusal" => redirect("/refusal"),
        "/refusal" => response("403 Forbidden", "text/html", "<p>\n  ask hunter2\n"),
        "/page" => text("password hunter2\n"),
        "/type" => response("200 OK", "text/hunter2", ""),
        _ => text("found 1\n"),
    }
}

#[tokio::test]
async fn redirects_keep_away_from_link_local_addresses_and_are_not_quoted() -> TestResult {
    let target = Target::start(redirecting).await?;
    let failing = [
        ("to-page", "is not quoted"),
        ("to-refusal", "status 403"),
        ("to-type", "is not quoted"),
        ("to-link-local", "link-local"),
        ("circle", "10 redirects"),
    ];
    let job =
        |path: &str| format!("- {{job_name: {path}, metrics_path: /{path}, static_configs: [{{targets: ['{}']}}]}}\n", target.address);
    let jobs: String = failing.iter().map(|(path, _)| job(path)).chain([job("moved"), job("page"), job("refusal")]).collect();
    let configuration = Configuration::new(&format!("global: {{scrape_interval: 1s}}\nscrape_configs:\n{jobs}"))?;
    let cluster = cluster(1, &configuration.path()).await?;
    let client = cluster.client(1);
    expect_now(&client, "found{job=\"moved\"}", Some(1.0)).await?;
    expect_now(&client, "count(up == 0)", Some(7.0)).await?;
    for (job, expected) in failing {
        let error = last_error(&client, job).await?;
        ensure!(error.contains(expected) && !error.contains("hunter2"), "{job}: {error}");
    }
    ensure!(last_error(&client, "page").await?.ends_with("the line is `password hunter2`"), "what the configuration names is quoted");
    ensure!(last_error(&client, "refusal").await?.ends_with("403, not 200; the answer begins with `<p> ask hunter2`"));
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn a_target_that_repeats_its_token_with_status_200_is_not_quoted() -> TestResult {
    let target = Target::start(|_, head| match head.split(' ').nth(1)? {
        "/page" => text(r#"{"token": "0123456789abcdef\/fedcba9876543210"}"#),
        _ => response("200 OK", "0123456789abcdef/fedcba9876543210", ""),
    })
    .await?;
    let rest =
        format!("authorization: {{credentials: 0123456789abcdef/fedcba9876543210}}, static_configs: [{{targets: ['{}']}}]", target.address);
    let jobs = ["page", "type"].map(|path| format!("{{job_name: {path}, metrics_path: /{path}, {rest}}}"));
    let configuration = Configuration::new(&format!("global: {{scrape_interval: 1s}}\nscrape_configs: [{}]", jobs.join(", ")))?;
    let cluster = cluster(1, &configuration.path()).await?;
    expect_now(&cluster.client(1), "count(up == 0)", Some(2.0)).await?;
    for job in ["page", "type"] {
        let error = last_error(&cluster.client(1), job).await?;
        ensure!(error.contains("is not quoted") && !error.contains("0123"), "{job}: {error}");
    }
    cluster.finish()
}

#[tokio::test]
async fn a_target_cannot_redirect_its_scrape_to_a_node() -> TestResult {
    let other = Cluster::start_with(TERN, 1, &[]).await?;
    let node = other.node(1)?.http.address();
    // The path is the address to redirect to.
    let target = Target::start(|_, head| redirect(&format!("http:/{}", head.split(' ').nth(1)?))).await?;
    let job = format!("{{job_name: j, metrics_path: '/{node}/federate', static_configs: [{{targets: ['{}']}}]}}", target.address);
    let configuration = Configuration::new(&format!("global: {{scrape_interval: 1s}}\nscrape_configs: [{job}]"))?;
    let cluster = cluster(1, &configuration.path()).await?;
    expect_now(&cluster.client(1), "up", Some(0.0)).await?;
    let error = last_error(&cluster.client(1), "j").await?;
    ensure!(error.contains("status 508"), "{error}");
    other.finish()?;
    cluster.finish()
}

#[tokio::test]
async fn the_address_of_an_alertmanager_cannot_be_an_admin_call() -> TestResult {
    let other = Cluster::start_with(TERN, 1, &["--web-lifecycle", "true"]).await?;
    let group = format!("{{targets: ['{}'], labels: {{__alerts_path__: /-/quit}}}}", other.node(1)?.http.address());
    let text = format!("rule_files: [rules.yml]\nalerting: {{alertmanagers: [{{static_configs: [{group}]}}]}}");
    let configuration = Configuration::new(&text)?;
    configuration.write("rules.yml", "groups: [{name: g, interval: 1s, rules: [{alert: A, expr: vector(1)}]}]")?;
    let cluster = cluster(1, &configuration.path()).await?;
    let refusal = || async { cluster.log_lines("takes no admin call").unwrap_or_default().pop().ok_or_else(String::new) };
    tern_jepsen::wait::until("the refusal", crate::rules::LIMIT, refusal).await?;
    expect_status(&other.client(1).get("/-/ready", &[]).await?, 200);
    other.finish()?;
    cluster.finish()
}
