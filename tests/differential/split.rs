//! A node with a low query memory limit evaluates ranges a few steps at a time, and returns the same results as one with enough memory.

use tern_jepsen::cluster::Cluster;

use super::*;

const QUERIES: usize = 150;

#[tokio::test]
async fn what_is_evaluated_in_parts_is_the_whole() -> TestResult {
    let plenty = Cluster::start(TERN, 1).await?;
    let little = Cluster::start_with(TERN, 1, &["--query-memory-bytes", "8KiB"]).await?;
    let [plenty_client, little_client] = [&plenty, &little].map(|cluster| cluster.client(1));
    let end = recent_second() - 600;
    let series = data::all(end);
    for client in [&plenty_client, &little_client] {
        expect_status(&client.remote_write(RemoteWriteVersion::V1, encode_v1(data::slice(&series, i64::MIN, end * 1000))).await?, 204);
    }
    let mut expressions = Expressions::new(from_environment("TERN_DIFFERENTIAL_SEED", 2), &(end - 1500).to_string());
    let (start, end) = ((end - 1200).to_string(), end.to_string());
    let (mut in_parts, mut refused) = (0, 0);
    for query in (0..QUERIES).map(|_| expressions.query()) {
        let range = |query| [("query", query), ("start", start.as_str()), ("end", &end), ("step", "15")];
        let whole = plenty_client.get("/api/v1/query_range", &range(&query)).await?;
        let parts = little_client.get("/api/v1/query_range", &range(&query)).await?;
        if parts.text().contains("too much memory") {
            refused += 1;
            continue;
        }
        // Each cluster spreads series in its own way, and adds them up in another order.
        let answers = (Answer::read(&parts)?, Answer::read(&whole)?);
        assert!(answers.0.agrees(&answers.1), "{query}\n{answers:?}");
        // What changes labels is judged over all steps, so it is evaluated as a whole.
        let undivided = format!("label_replace({query}, \"none\", \"\", \"none\", \"\")");
        let undivided = little_client.get("/api/v1/query_range", &range(&undivided)).await?;
        in_parts += usize::from(whole.status == 200 && undivided.text().contains("too much memory"));
    }
    assert!(in_parts > QUERIES / 10 && refused < QUERIES / 2, "{in_parts} of {QUERIES} were evaluated in parts, {refused} refused");
    plenty.finish()?;
    little.finish()?;
    Ok(())
}
