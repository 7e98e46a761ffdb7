//! Complete copies of data: `tern import` from Prometheus and VictoriaMetrics, `tern backup` and `tern restore`.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tern_jepsen::client::{Client, RemoteWriteVersion};
use tern_jepsen::cluster::Cluster;
use tern_jepsen::peers::bucket_server::BucketServer;
use tern_jepsen::peers::{self, installed};
use tern_jepsen::remote_write::{TimeSeries, encode_v1};
use tern_jepsen::wait;

use crate::support::*;

const LIMIT: Duration = Duration::from_secs(60);
const STALE_NAN: u64 = 0x7ff0_0000_0000_0002;
const MINUTE: i64 = 60;
/// Several blocks of two hours each.
const SAMPLES: i64 = 5 * MINUTE;

/// What `tern …` prints, and whether it succeeded; it works in a folder of its own.
fn run(folder: &Path, arguments: &[&str], cluster: &Cluster) -> anyhow::Result<(bool, String)> {
    let address = cluster.node(1)?.http.address();
    let output = Command::new(TERN).args(arguments).args(["--http", &address]).current_dir(folder).output().context("run tern")?;
    let printed = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    Ok((output.status.success(), printed))
}

fn tern(folder: &Path, arguments: &[&str], cluster: &Cluster) -> anyhow::Result<String> {
    let (succeeded, printed) = run(folder, arguments, cluster)?;
    ensure!(succeeded, "tern {arguments:?}: {printed}");
    Ok(printed)
}

#[tokio::test]
async fn a_backup_in_a_bucket_restores_every_sample() -> TestResult {
    let bucket = BucketServer::start().await?;
    let (source, target) = (one_node().await?, one_node().await?);
    let second = recent_second();
    let elements: Vec<Value> = (0..SAMPLES).map(|at| element("kept", &[("job", "a")], second - at * MINUTE, at as f64 / 7.0)).collect();
    expect_status(&source.client(1).ingest(&elements.into()).await?, 204);
    let endpoint = bucket.address();
    let variables = [("AWS_ACCESS_KEY_ID", "key"), ("AWS_SECRET_ACCESS_KEY", "secret"), ("AWS_ENDPOINT_URL", endpoint.as_str())];
    // The second backup meets the first one's files.
    for (command, cluster) in [("backup", &source), ("backup", &source), ("restore", &target)] {
        let address = cluster.node(1)?.http.address();
        let arguments = [command, "s3://copies/of/tern", "--http", &address];
        // The server of the bucket answers from this runtime.
        let output = tokio::process::Command::new(TERN).args(arguments).envs(variables).output().await?;
        ensure!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    }
    let expected = all(&source.client(1)).await?;
    ensure!(expected.len() == 1 && bucket.keys().len() > 1, "{expected:?} {:?}", bucket.keys());
    assert_eq!(all(&target.client(1)).await?, expected);
    source.finish()?;
    target.finish()
}

/// All samples of the last day, series by series.
async fn all(client: &Client) -> anyhow::Result<Vec<String>> {
    let answer = client.get("/api/v1/export", &[("match[]", r#"{job!=""}"#), ("start", &(now_ms() / 1000 - 86_400).to_string())]).await?;
    let mut lines: Vec<String> = answer.text().lines().map(str::to_owned).collect();
    lines.sort();
    Ok(lines)
}

/// Raw samples of both series, as a Prometheus and a Tern print them.
async fn raw(client: &Client, second: i64) -> anyhow::Result<Vec<Value>> {
    let mut series = client.instant("imported[1d]", second as f64).await?["result"].as_array().cloned().unwrap_or_default();
    series.sort_by_key(|series| series["metric"].to_string());
    Ok(series)
}

#[tokio::test]
async fn blocks_of_a_prometheus_are_imported_without_what_was_deleted() -> TestResult {
    let Some(promtool) = installed("promtool") else {
        eprintln!("\n*** SKIPPED: promtool is not installed. apt-get install prometheus ***\n");
        return Ok(());
    };
    let place = tempfile::tempdir()?;
    let second = recent_second();
    let mut text = "# TYPE imported gauge\n".to_owned();
    for job in ["a", "b"] {
        for at in 0..SAMPLES {
            let value = at as f64 * 1.1 + if job == "a" { 0.0 } else { 1e9 };
            text.push_str(&format!("imported{{job=\"{job}\"}} {value} {}\n", second - (SAMPLES - at) * MINUTE));
        }
    }
    // Longer than any label that Tern takes.
    text.push_str(&format!("# TYPE refused gauge\nrefused{{job=\"{}\"}} 1 {second}\n", "x".repeat(20_000)));
    text.push_str("# EOF\n");
    std::fs::write(place.path().join("samples"), text)?;
    let data = place.path().join("prometheus");
    let mut making = Command::new(promtool);
    making.args(["tsdb", "create-blocks-from", "openmetrics", "samples"]).arg(&data).current_dir(place.path());
    let made = making.output()?;
    ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let prometheus = peers::prometheus(place.path(), "scrape_configs: []\n").await?;
    let (start, end) = ((second - 200 * MINUTE).to_string(), (second - 100 * MINUTE).to_string());
    let range = [("match[]", r#"imported{job="b"}"#), ("start", start.as_str()), ("end", end.as_str())];
    expect_status(&prometheus.client().send_form("post", "/api/v1/admin/tsdb/delete_series", &range).await?, 204);

    let cluster = one_node().await?;
    let source = data.display().to_string();
    let printed = tern(place.path(), &["import", &source, "--match", "imported"], &cluster)?;
    let expected = raw(&prometheus.client(), second).await?;
    assert_eq!(raw(&cluster.client(1), second).await?, expected, "{printed}");
    let counts: Vec<usize> = expected.iter().filter_map(|series| series["values"].as_array().map(Vec::len)).collect();
    assert_eq!((counts.len(), counts[0], counts[1] < 210), (2, SAMPLES as usize, true), "{counts:?}");

    // Nothing is imported twice, but another cluster gets everything.
    let again = tern(place.path(), &["import", &source, "--match", "imported"], &cluster)?;
    ensure!(again.contains("done before") && !again.contains(" samples\n"), "{again}");
    let other = one_node().await?;
    drop(prometheus);
    for file in std::fs::read_dir(&data)?.flatten().map(|block| block.path().join("meta.json")).filter(|file| file.exists()) {
        let mut meta: Value = serde_json::from_slice(&std::fs::read(&file)?)?;
        meta["thanos"] = serde_json::json!({"labels": {"replica": "a"}});
        std::fs::write(file, meta.to_string())?;
    }
    let (succeeded, printed) = run(place.path(), &["import", &source, "--label", "region=eu", "--label", "job=external"], &other)?;
    ensure!(!succeeded && printed.contains("but not 1 series") && printed.contains(r#""refused""#), "{printed}");
    let values = |series: &[Value]| series.iter().map(|series| series["values"].clone()).collect::<Vec<_>>();
    let imported = raw(&other.client(1), second).await?;
    assert_eq!(values(&imported), values(&expected), "what is refused costs nothing else");
    assert_eq!((&imported[0]["metric"]["region"], &imported[0]["metric"]["replica"]), (&"eu".into(), &"a".into()));
    other.finish()?;
    cluster.finish()
}

#[tokio::test]
async fn a_victoria_metrics_is_imported() -> TestResult {
    if installed("victoria-metrics").is_none() {
        eprintln!("\n*** SKIPPED: VictoriaMetrics is not installed. apt-get install victoria-metrics ***\n");
        return Ok(());
    }
    let place = tempfile::tempdir()?;
    let source = peers::victoria_metrics(place.path()).await?;
    let second = recent_second();
    let times: Vec<i64> = (0..SAMPLES).map(|at| (second - at * MINUTE) * 1000).rev().collect();
    let values: Vec<i64> = (0..SAMPLES).collect();
    let line = format!(r#"{{"metric":{{"__name__":"imported","job":"a"}},"values":{values:?},"timestamps":{times:?}}}"#);
    expect_status(&source.client().post("/api/v1/import", &[], line).await?, 204);
    let latin1 = [&b"legacy{job=\"caf\xe9\"} 1 "[..], (second * 1000).to_string().as_bytes()].concat();
    expect_status(&source.client().post("/api/v1/import/prometheus", &[], latin1).await?, 204);
    let ended = [((second - 60) * 1000, 1.0), ((second - 30) * 1000, f64::from_bits(STALE_NAN))];
    let labels = labels(&[("__name__", "ended"), ("job", "a")]);
    let body = encode_v1([TimeSeries { labels: &labels, samples: &ended }]);
    expect_status(&source.client().remote_write(RemoteWriteVersion::V1, body).await?, 204);
    wait::until("VictoriaMetrics to show what it took", LIMIT, || async {
        let lines = all(&source.client()).await.map_err(|error| error.to_string())?;
        let samples = lines.iter().map(|line| line.matches("000,").count() + 1).sum::<usize>();
        if samples >= SAMPLES as usize + 3 { Ok(()) } else { Err(format!("{lines:?}")) }
    })
    .await?;
    let cluster = one_node().await?;
    let start = (second - SAMPLES * MINUTE).to_string();
    let address = format!("http://{}", source.address());
    let arguments = ["import", &address, "--start", &start, "--label", "region=eu", "--label", "job=external"];
    let (succeeded, printed) = run(place.path(), &arguments, &cluster)?;
    ensure!(!succeeded && printed.contains("but not 1 series") && printed.contains("legacy"), "{printed}");
    let imported = raw(&cluster.client(1), second).await?;
    assert_eq!(imported[0]["metric"], serde_json::json!({"__name__": "imported", "job": "a", "region": "eu"}));
    let samples = imported[0]["values"].as_array().context("samples")?;
    assert_eq!((imported.len(), samples.len()), (1, SAMPLES as usize), "{printed}");
    assert_eq!(samples[7], serde_json::json!([times[7] / 1000, "7"]));
    // A series that has ended there has ended here.
    for (time, is_there) in [(second - 31, true), (second, false)] {
        let found = cluster.client(1).instant("ended", time as f64).await?;
        assert_eq!(found["result"].as_array().map(Vec::len), Some(usize::from(is_there)), "{found}");
    }
    cluster.finish()
}

#[tokio::test]
async fn a_backup_restores_every_sample_into_another_cluster() -> TestResult {
    let place = tempfile::tempdir()?;
    let (source, target) = (one_node().await?, one_node().await?);
    let second = recent_second();
    let elements: Vec<Value> =
        (0..SAMPLES).flat_map(|at| ["a", "b"].map(|job| element("kept", &[("job", job)], second - at * MINUTE, at as f64 / 7.0))).collect();
    expect_status(&source.client(1).ingest(&elements.into()).await?, 204);
    let text = "# TYPE h histogram\nh_bucket{job=\"a\",le=\"+Inf\"} NaN\n";
    expect_status(&source.client(1).post("/api/v1/import/prometheus", &[], text).await?, 204);
    let printed = tern(place.path(), &["backup", "copy"], &source)?;
    let expected = all(&source.client(1)).await?;
    ensure!(expected.len() == 3, "{expected:?}");
    tern(place.path(), &["restore", "copy"], &target)?;
    assert_eq!(all(&target.client(1)).await?, expected, "{printed}");
    // Once more changes nothing.
    tern(place.path(), &["restore", "copy"], &target)?;
    assert_eq!(all(&target.client(1)).await?, expected);
    source.finish()?;
    target.finish()
}

/// A node, and a folder for its backups.
struct BackedUp {
    place: tempfile::TempDir,
    cluster: Cluster,
    /// Noon (UTC) four days ago, in seconds.
    noon: i64,
}

impl BackedUp {
    async fn start() -> anyhow::Result<BackedUp> {
        let cluster = Cluster::start_with(TERN, 1, &["--web-enable-admin-api", "true"]).await?;
        Ok(BackedUp { place: tempfile::tempdir()?, cluster, noon: (recent_second() / 86_400 - 4) * 86_400 + 43_200 })
    }

    /// An hour of samples, a minute apart, `day` days after `noon`.
    async fn write(&self, job: &str, day: i64) -> TestResult {
        let samples: Value = (0..60).map(|at| element("kept", &[("job", job)], self.noon + day * 86_400 + at * MINUTE, at)).collect();
        expect_status(&self.cluster.client(1).ingest(&samples).await?, 204);
        Ok(())
    }

    /// Answers how many days were fetched.
    fn back_up(&self) -> anyhow::Result<usize> {
        Ok(tern(self.place.path(), &["backup", "copy"], &self.cluster)?.matches(" samples, ").count())
    }

    fn file(&self, day: i64) -> std::path::PathBuf {
        let (year, month, day) = model::time_text::civil_from_days(self.noon / 86_400 + day);
        self.place.path().join(format!("copy/{year:04}-{month:02}-{day:02}.jsonl.gz"))
    }
}

/// Every sample of a node.
async fn export(cluster: &Cluster) -> anyhow::Result<String> {
    Ok(cluster.client(1).get("/api/v1/export", &[("match[]", "kept")]).await?.text())
}

#[tokio::test]
async fn changes_of_old_days_reach_the_backup_and_it_is_restored_without_its_cluster() -> TestResult {
    let source = BackedUp::start().await?;
    for (job, day) in [("a", 0), ("a", 1), ("deleted", 1), ("a", 2)] {
        source.write(job, day).await?;
    }
    assert_eq!((source.back_up()?, source.back_up()?), (3, 0));
    source.write("late", 0).await?;
    assert_eq!(source.back_up()?, 1);
    let before = std::fs::read(source.file(1))?;
    expect_status(&source.cluster.client(1).post("/api/v1/admin/tsdb/delete_series?match[]={job=%22deleted%22}", &[], "").await?, 204);
    assert_eq!(source.back_up()?, 1);
    let shrunk = std::fs::read(source.file(1))?;
    source.write("deleted_later", 1).await?;
    assert_eq!(source.back_up()?, 1);
    let grown = std::fs::read(source.file(1))?;
    let deletion = "/api/v1/admin/tsdb/delete_series?match[]={job=%22deleted_later%22}";
    expect_status(&source.cluster.client(1).post(deletion, &[], "").await?, 204);
    assert_eq!(source.back_up()?, 1);
    let mut previous = Vec::new();
    for file in std::fs::read_dir(source.place.path().join("copy"))? {
        let path = file?.path();
        if path.to_string_lossy().contains(".gz.previous-") {
            previous.push(std::fs::read(path)?);
        }
    }
    assert!(previous.contains(&before) && previous.contains(&grown) && !previous.contains(&shrunk), "both deletions can be undone");

    let mut flipped = std::fs::read(source.file(0))?;
    let middle = flipped.len() / 2;
    flipped[middle] ^= 0x10;
    std::fs::write(source.file(0), flipped)?;
    std::fs::write(source.file(1), "")?;
    std::fs::remove_file(source.file(2))?;
    let target = one_node().await?;
    let (succeeded, printed) = run(source.place.path(), &["restore", "copy"], &target)?;
    ensure!(!succeeded && printed.contains("3 of 3 files"), "{printed}");
    assert_eq!(export(&target).await?, "", "nothing of a damaged file is stored");
    assert_eq!(source.back_up()?, 3);

    // Only the files are left. The nightly backup meets the new cluster before somebody restores it.
    let expected = export(&source.cluster).await?;
    let BackedUp { place, cluster, noon } = source;
    cluster.finish()?;
    let successor = BackedUp { place, cluster: target, noon };
    successor.write("new", 2).await?;
    assert_eq!(successor.back_up()?, 1);
    let (moved, cold) = (tempfile::tempdir()?, one_node().await?);
    std::fs::rename(successor.place.path().join("copy"), moved.path().join("copy"))?;
    tern(moved.path(), &["restore", "copy"], &cold)?;
    assert_eq!(export(&cold).await?, expected + &export(&successor.cluster).await?);
    successor.cluster.finish()?;
    cold.finish()
}

#[tokio::test]
async fn aggregates_are_backed_up_but_never_replace_raw_samples() -> TestResult {
    let mut source = BackedUp::start().await?;
    source.write("a", 0).await?;
    source.back_up()?;
    let raw = std::fs::read(source.file(0))?;
    source.write("a", 1).await?;
    expect_status(&source.cluster.client(1).post("/debug/flush", &[], "").await?, 204);
    for retention in ["1d", "15d"] {
        source.cluster.terminate(1).await?;
        source.cluster.set_arguments(&["--storage-retention", retention]);
        source.cluster.start_node(1)?;
        source.cluster.wait_ready().await?;
        wait::until("both days to be rolled up", LIMIT, || async {
            let text = export(&source.cluster).await.map_err(|error| error.to_string())?;
            let line: Value = serde_json::from_str(&text).map_err(|_| text.clone())?;
            if line["timestamps"].as_array().is_some_and(|times| (1..30).contains(&times.len())) { Ok(()) } else { Err(text) }
        })
        .await?;
        assert_eq!(source.back_up()?, usize::from(retention == "1d"));
        assert_eq!((std::fs::read(source.file(0))?, source.file(1).exists()), (raw.clone(), true));
    }
    // The day is within the retention again.
    source.write("late", 0).await?;
    expect_status(&source.cluster.client(1).post("/debug/flush", &[], "").await?, 204);
    assert_eq!((source.back_up()?, source.back_up()?), (1, 0));
    source.cluster.finish()
}

/// What happens between a backup's digest of a day and its export.
#[derive(Clone, Copy, PartialEq)]
enum Accident {
    /// Every day is reported as past the retention, as if that had been shortened.
    Aged,
    Deleted,
}

/// Forwards to a node.
async fn during_export(listener: tokio::net::TcpListener, node: Client, accident: Accident) -> std::io::Result<()> {
    let has_exported = Arc::new(AtomicBool::new(false));
    loop {
        let (node, has_exported) = (node.clone(), Arc::clone(&has_exported));
        let forward = service_fn(move |request: Request<Incoming>| {
            let (node, path) = (node.clone(), request.uri().to_string());
            let is_export = path.starts_with("/api/v1/export?") && !path.contains("probe");
            let is_aged = has_exported.fetch_or(is_export, Ordering::SeqCst) && accident == Accident::Aged;
            async move {
                if is_export && accident == Accident::Deleted {
                    expect_status(&node.post("/api/v1/admin/tsdb/delete_series?match[]={job=%22a%22}", &[], "").await?, 204);
                }
                let text = node.get(&path, &[]).await?.text();
                let text = if is_aged { text.replace(r#""aged":false"#, r#""aged":true"#) } else { text };
                anyhow::Ok(Response::new(text))
            }
        });
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(listener.accept().await?.0), forward));
    }
}

#[tokio::test]
async fn the_file_of_a_day_that_is_rolled_up_during_its_export_is_kept() -> TestResult {
    file_is_set_aside(Accident::Aged, ".earlier-").await
}

#[tokio::test]
async fn the_file_of_a_day_with_a_deletion_during_its_export_is_kept() -> TestResult {
    file_is_set_aside(Accident::Deleted, ".previous-").await
}

async fn file_is_set_aside(accident: Accident, suffix: &str) -> TestResult {
    let source = BackedUp::start().await?;
    source.write("a", 0).await?;
    source.back_up()?;
    let raw = std::fs::read(source.file(0))?;
    source.write("late", 0).await?;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let (address, copy) = (listener.local_addr()?.to_string(), source.place.path().join("copy"));
    let proxy = tokio::spawn(during_export(listener, source.cluster.client(1), accident));
    let output = tokio::process::Command::new(TERN).args(["backup", "--http", &address]).arg(&copy).output().await?;
    proxy.abort();
    ensure!(output.status.success(), "{output:?}");
    let earlier = std::fs::read_dir(&copy)?.flatten().find(|entry| entry.file_name().to_string_lossy().contains(suffix));
    assert_eq!(std::fs::read(earlier.context("nothing was set aside")?.path())?, raw);
    source.cluster.finish()
}

/// Forwards to a node, but answers 500 to the requests that `fails` picks by their path and query. Returns its address.
async fn failing_proxy(node: Client, fails: impl Fn(&str) -> bool + Clone + Send + Sync + 'static) -> anyhow::Result<String> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (node, fails) = (node.clone(), fails.clone());
            let forward = service_fn(move |request: Request<Incoming>| {
                let (node, path) = (node.clone(), request.uri().to_string());
                let has_failed = fails(&path);
                async move {
                    let text = if has_failed { "broken".to_owned() } else { node.get(&path, &[]).await?.text() };
                    anyhow::Ok(Response::builder().status(if has_failed { 500_u16 } else { 200_u16 }).body(text)?)
                }
            });
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), forward));
        }
    });
    Ok(address)
}

/// What a backup that must fail prints as errors.
async fn failed_backup(source: &BackedUp, address: &str) -> anyhow::Result<String> {
    let copy = source.place.path().join("copy");
    let output = tokio::process::Command::new(TERN).args(["backup", "--http", address]).arg(&copy).output().await?;
    ensure!(!output.status.success(), "{output:?}");
    Ok(String::from_utf8_lossy(&output.stderr).into_owned())
}

#[tokio::test]
async fn a_day_that_fails_keeps_its_file_and_costs_no_other_day() -> TestResult {
    let source = BackedUp::start().await?;
    source.write("a", 0).await?;
    source.back_up()?;
    let before = std::fs::read(source.file(0))?;
    for day in 0..3 {
        source.write("late", day).await?;
    }
    let bad_day = (source.noon - 43_200).to_string();
    let fails = move |path: &str| match path.split_once('?') {
        Some(("/api/v1/labels", query)) => query.split_once("&end=").is_some_and(|(_, end)| end >= bad_day.as_str()),
        Some(("/api/v1/export", query)) => query.contains(&format!("&start={bad_day}&")),
        _ => false,
    };
    let said = failed_backup(&source, &failing_proxy(source.cluster.client(1), fails).await?).await?;
    ensure!(said.contains("1 day(s) were not backed up") && source.file(1).exists() && source.file(2).exists(), "{said}");
    assert_eq!(std::fs::read(source.file(0))?, before);
    assert_eq!(source.back_up()?, 1);
    source.cluster.finish()
}

#[tokio::test]
async fn a_backup_stops_when_no_read_succeeds() -> TestResult {
    let source = BackedUp::start().await?;
    for day in 0..2 {
        source.write("a", day).await?;
    }
    let address = failing_proxy(source.cluster.client(1), |path: &str| path.starts_with("/api/v1/export?")).await?;
    let said = failed_backup(&source, &address).await?;
    let list = said.split_once("these failed:").context(said.clone())?.1;
    ensure!(list.contains("The rest was not tried") && list.matches("\n  20").count() == 1, "{said}");
    source.cluster.finish()
}

#[tokio::test]
async fn a_restore_reports_bad_lines_and_outdated_files_and_stores_the_rest() -> TestResult {
    let (source, target) = (BackedUp::start().await?, one_node().await?);
    source.write("a", 0).await?;
    source.write("a", 1).await?;
    source.back_up()?;
    let (expected, outdated) = (export(&source.cluster).await?, std::fs::read(source.file(1))?);
    source.write("late", 1).await?;
    source.back_up()?;
    std::fs::write(source.file(1), outdated)?;
    let mut bad_lines = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    std::io::Write::write_all(&mut bad_lines, b"no JSON\n\xff\n")?;
    std::fs::write(source.file(0), [bad_lines.finish()?, std::fs::read(source.file(0))?].concat())?;
    let (succeeded, printed) = run(source.place.path(), &["restore", "copy"], &target)?;
    ensure!(!succeeded && printed.contains("but not 2 series") && printed.contains("describes another file"), "{printed}");
    assert_eq!(export(&target).await?, expected);
    source.cluster.finish()?;
    target.finish()
}

#[tokio::test]
async fn an_answer_that_ends_within_a_line_is_imported_up_to_there() -> TestResult {
    let (place, target, second) = (tempfile::tempdir()?, one_node().await?, recent_second());
    let text = format!("{{\"metric\":{{\"__name__\":\"kept\"}},\"values\":[1],\"timestamps\":[{second}000]}}\n{{\"metric");
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let (source, address) = (format!("http://{}", listener.local_addr()?), target.node(1)?.http.address());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let text = text.clone();
            let answer = service_fn(move |_: Request<Incoming>| std::future::ready(anyhow::Ok(Response::new(text.clone()))));
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), answer));
        }
    });
    let start = second.to_string();
    let arguments = ["import", &source, "--start", &start, "--http", &address];
    let output = tokio::process::Command::new(TERN).args(arguments).current_dir(place.path()).output().await?;
    ensure!(!output.status.success() && export(&target).await?.contains("kept"), "{output:?}");
    target.finish()
}
