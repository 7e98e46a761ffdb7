//! `/api/v1/series/moved` finds planted changes among series that only vary.

use serde_json::json;
use tern_jepsen::cluster::Cluster;

use crate::support::*;

#[tokio::test]
async fn planted_changes_are_named_with_the_labels_that_they_share() -> TestResult {
    let cluster = one_node().await?;
    let client = cluster.client(1);
    let start = recent_second() - 600;
    let mut samples = Vec::new();
    for pod in 0..20 {
        let (name, zone) = (pod.to_string(), if pod < 5 { "b" } else { "a" });
        let labels = [("pod", name.as_str()), ("zone", zone)];
        for at in 0..40 {
            let errors = if zone == "b" { at + (at - 19).max(0) * 90 } else { at };
            samples.push(element("errors_total", &labels, start + at * 10, errors));
            samples.push(element("queue", &labels, start + at * 10, 10 + (at * 7 + pod) % 5));
            if pod != 9 || at < 21 {
                samples.push(element("up", &labels, start + at * 10, 1));
            }
        }
    }
    expect_status(&client.ingest(&json!(samples)).await?, 204);
    let times = [start, start + 200, start + 400].map(|time| time.to_string());
    let window = [("start", times[0].as_str()), ("time", &times[1]), ("end", &times[2])];
    let found = client.get("/api/v1/series/moved", &window).await?.data()?;
    assert_eq!((&found["compared"], &found["moved"]), (&json!(60), &json!(6)), "{found}");
    let brief = |at: usize| ["metric", "direction", "series", "shared"].map(|field| found["groups"][at][field].clone());
    assert_eq!(json!(brief(0)), json!(["errors_total", "rose", 5, {"zone": "b"}]));
    assert_eq!(json!(brief(1)), json!(["up", "ended", 1, {"pod": "9", "zone": "a"}]));

    let restricted = client.get("/api/v1/series/moved", &[&window[..], &[("extra_label", "zone=a")]].concat()).await?.data()?;
    assert_eq!((&restricted["compared"], &restricted["moved"]), (&json!(45), &json!(1)), "{restricted}");
    cluster.finish()
}

#[tokio::test]
async fn a_series_is_read_only_within_the_memory_of_a_query() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--query-memory-bytes", "16KiB"]).await?;
    let (client, start) = (cluster.client(1), recent_second() - 3000);
    expect_status(&client.ingest(&json!((0..2000).map(|at| element("dense", &[], start + at, at)).collect::<Vec<_>>())).await?, 204);
    for (seconds, fits) in [(500, true), (2000, false)] {
        let times = [start, start + 200, start + seconds].map(|time| time.to_string());
        let answer = client.get("/api/v1/series/moved", &[("start", times[0].as_str()), ("time", &times[1]), ("end", &times[2])]).await?;
        assert_eq!(answer.data().is_ok(), fits, "{seconds} s");
    }
    cluster.finish()
}
