//! Whatever is written and deleted between two dashboard requests, the result cache never makes the second one stale.

use anyhow::Context;
use tern_jepsen::cluster::Cluster;

use super::*;

const ROUNDS: i64 = 15;
const QUERIES: usize = 50;
const STEP_SECONDS: i64 = 30;

#[tokio::test]
async fn remembered_answers_are_those_that_are_computed() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--query-remembered-after", "0s", "--web-enable-admin-api", "true"]).await?;
    let client = cluster.client(1);
    let end_second = recent_second() - 600;
    let series = data::all(end_second);
    // Every seventh series is late: it comes with the last round but three.
    let (late, punctual): (Vec<_>, Vec<_>) = series.into_iter().enumerate().partition(|(number, _)| number % 7 == 0);
    let [late, punctual] = [late, punctual].map(|list| list.into_iter().map(|(_, one)| one).collect::<Vec<_>>());
    let mut expressions = Expressions::new(from_environment("TERN_DIFFERENTIAL_SEED", 1), &(end_second - 1500).to_string());
    let queries: Vec<String> = (0..QUERIES).map(|_| expressions.query()).collect();
    let mut written_ms = i64::MIN;
    for round in 0..=ROUNDS {
        // A dashboard asks at multiples of its step, so that its steps stay the same.
        let now = (end_second / STEP_SECONDS - 2 * (ROUNDS - round)) * STEP_SECONDS;
        expect_status(&client.remote_write(RemoteWriteVersion::V1, encode_v1(data::slice(&punctual, written_ms, now * 1000))).await?, 204);
        written_ms = now * 1000;
        if round == ROUNDS - 3 {
            let from_ms = (now - 400) * 1000;
            expect_status(&client.remote_write(RemoteWriteVersion::V1, encode_v1(data::slice(&late, from_ms, now * 1000))).await?, 204);
        }
        if round == ROUNDS - 6 {
            let (start, end) = ((now - 700).to_string(), (now - 500).to_string());
            let deletion = [("match[]", "{__name__=~\"demo_.+\", instance=~\".*1\"}"), ("start", start.as_str()), ("end", &end)];
            expect_status(&client.send_form("POST", "/api/v1/admin/tsdb/delete_series", &deletion).await?, 204);
        }
        for (number, query) in queries.iter().enumerate() {
            let minutes = [10, 20][number % 2];
            let (start, end, step) = ((now - minutes * 60).to_string(), now.to_string(), STEP_SECONDS.to_string());
            let range = [("query", query.as_str()), ("start", &start), ("end", &end), ("step", &step), ("nocache", "1")];
            let remembered = client.get("/api/v1/query_range", &range[..4]).await?;
            let computed = client.get("/api/v1/query_range", &range).await?;
            assert_eq!((remembered.status, remembered.text()), (computed.status, computed.text()), "round {round}: {query}");
        }
    }
    let metrics = client.get("/metrics", &[]).await?.text();
    let used = metrics.lines().find_map(|line| line.strip_prefix("tern_query_remembered_total ")).context("no metric")?.parse::<usize>()?;
    assert!(used > QUERIES * ROUNDS as usize / 4, "only {used} answers were remembered");
    cluster.finish()?;
    Ok(())
}
