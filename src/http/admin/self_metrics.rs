//! `/metrics`: this node's own metrics.

use std::sync::Arc;

use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use model::labels::METRIC_NAME;
use model::matcher::{MatchOp, Matcher};
use proto::raft as wire;
use storage::{EngineStats, ShardStats};

use crate::http::App;
use crate::http::admin::metric_families::write_families;
use crate::http::admission::Read;
use crate::http::failure::Failure;
use crate::http::params::Params;
use crate::http::prometheus::envelope::{ResponseAnnotations, respond, success};
use crate::self_metrics::Page;
use crate::system::blocking::spawn_blocking;
use crate::system::process_stats::ProcessStats;
use crate::version;

/// `GET /metrics`
pub async fn page(State(app): State<Arc<App>>, read: Read) -> Result<Response, Failure> {
    let page = collect(&app).await;
    let head = [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")].into_response();
    respond(read, head, 0, move |out| page.write_text(out)).await
}

/// `GET /api/v1/status/self_metrics`: the same metrics as families in protobuf JSON form. `metric_name_pattern=` must match the whole name.
pub async fn families(State(app): State<Arc<App>>, read: Read, params: Params) -> Result<Response, Failure> {
    let pattern = params.get("metric_name_pattern").map(|pattern| Matcher::new(MatchOp::Regex, METRIC_NAME, pattern)).transpose();
    let pattern = pattern.map_err(|error| Failure::bad_data(format!("invalid metric_name_pattern: {error}")))?;
    let families = collect(&app).await.into_families();
    let filter = read.admitted.list_filter();
    let wanted = filter.select(families, |family| filter.all_match(pattern.as_slice(), |_| &family.name))?;
    success(read, ResponseAnnotations::default(), 0, move |out| write_families(out, &wanted)).await
}

fn write_reload(page: &mut Page, app: &App) {
    let reload = app.last_reload();
    let help = "Whether the last reading of the files of scraping and rules succeeded; else what was there before is in force.";
    page.gauge("prometheus_config_last_reload_successful", help, f64::from(u8::from(reload.error.is_none())));
    let last_ms = reload.succeeded_ms.unwrap_or(0);
    let help = "When such files were last read with success.";
    page.gauge("prometheus_config_last_reload_success_timestamp_seconds", help, last_ms as f64 / 1000.0);
}

async fn collect(app: &App) -> Page {
    let mut page = Page::default();
    page.family("tern_build_info", "gauge", "Version of this build.", [(format!("version=\"{}\"", version::TERN), 1.0)]);
    app.metrics.write(&mut page);
    app.writer.refusals().write_metrics(&mut page);
    app.alertmanager.write_metrics(&mut page);
    app.scraper.write_metrics(&mut page);
    page.gauge("tern_ingest_bytes_in_flight", "Bytes that write requests hold now.", app.writer.budget().used() as f64);
    let (series_bytes, series_bytes_max) = (app.node.series_bytes(), app.settings.ingest.series_limits.series_bytes_max);
    page.gauge("tern_ingest_series_bytes", "Memory of series, as it counts against ingest.series_bytes_max.", series_bytes as f64);
    page.gauge(
        "tern_ingest_series_limit_bytes",
        "The setting ingest.series_bytes_max, with its default resolved.",
        series_bytes_max as f64,
    );
    page.gauge(
        "tern_query_bytes_in_flight",
        "Bytes of requests and of unsent answers that are held for clients now.",
        app.read_budget.used() as f64,
    );
    if let Ok(disk) = storage::DiskSpace::of(&app.settings.data_dir) {
        page.gauge("tern_disk_free_bytes", "Free space on the disk that holds this node's data.", disk.free as f64);
        page.gauge("tern_disk_bytes", "Size of that disk.", disk.total as f64);
    }
    let refuses = app.node.space() != raft::Space::Ample;
    page.gauge(
        "tern_disk_full",
        "1 while writes are refused for lack of disk space (storage.free_bytes_min).",
        f64::from(u8::from(refuses)),
    );
    let certificates = app.trust.certificates().into_iter();
    let series = certificates.map(|certificate| (format!("setting=\"{}\"", certificate.setting), (certificate.expires_ms / 1000) as f64));
    let help = "When the certificate in use expires, by the setting that names its file.";
    page.family("tern_certificate_expiry_timestamp_seconds", "gauge", help, series);
    write_reload(&mut page, app);
    app.rules.write_metrics(&mut page);
    app.notifier.write_metrics(&mut page);
    app.forwarder.write_metrics(&mut page);
    write_raft(&mut page, &app.node.status());
    let engine = Arc::clone(&app.engine);
    match spawn_blocking(move || engine.stats()).await {
        Ok(Ok(stats)) => write_storage(&mut page, &stats),
        // Continue: the other metrics are needed most when the disk fails.
        Ok(Err(error)) => tracing::error!(%error, "read storage statistics"),
        Err(error) => tracing::error!(%error, "read storage statistics"),
    }
    write_process(&mut page, app);
    page
}

/// A metric family with one sample per group.
type GroupFamily = (&'static str, &'static str, fn(&wire::GroupStatus) -> f64);

const GROUP_FAMILIES: [GroupFamily; 7] = [
    ("tern_raft_term", "Term of the group.", |group| group.term as f64),
    ("tern_raft_has_leader", "1 when this node knows a leader of the group.", |group| f64::from(u8::from(group.leader.is_some()))),
    ("tern_raft_is_leader", "1 when this node leads the group.", |group| f64::from(u8::from(group.role == "leader"))),
    ("tern_raft_last_index", "Last entry in the log.", |group| group.last_index as f64),
    ("tern_raft_committed_index", "Last entry known to be committed.", |group| group.committed_index as f64),
    ("tern_raft_applied_index", "Last entry applied.", |group| group.applied_index as f64),
    ("tern_raft_durable_index", "Last entry whose samples are sealed on disk.", |group| group.durable_index as f64),
];

fn write_raft(page: &mut Page, status: &wire::NodeStatus) {
    let delay = status.log_delay_ms.unwrap_or(0) as f64 / 1000.0;
    page.gauge("tern_log_delay_seconds", "How long the last or current write of the Raft log has waited for the disk.", delay);
    page.gauge("tern_ready", "1 when the node may serve.", f64::from(u8::from(status.ready)));
    page.gauge("tern_cluster_members", "Members of the cluster.", status.members.len() as f64);
    page.counter("tern_consistency_checks_total", "Comparisons of replicas that this node has led.", status.consistency_checks);
    page.counter("tern_consistency_mismatches_total", "Times that replicas were found to differ.", status.consistency_mismatches);
    page.gauge(
        "tern_consistency_mismatched_groups",
        "Groups whose replicas differed within the last hour.",
        status.mismatches.len() as f64,
    );
    for (name, help, value_of) in GROUP_FAMILIES {
        page.family(name, "gauge", help, status.groups.iter().map(|group| (format!("group=\"{}\"", group.group), value_of(group))));
    }
}

/// A metric family with one sample per replica.
type ShardFamily = (&'static str, &'static str, fn(&ShardStats) -> u64);

const SHARD_FAMILIES: [ShardFamily; 7] = [
    ("tern_storage_series", "Series of the replica.", |shard| shard.series),
    ("tern_storage_head_samples", "Samples in memory, not sealed yet.", |shard| shard.head_samples),
    ("tern_storage_head_bytes", "Memory of samples not sealed yet.", |shard| shard.head_bytes),
    ("tern_storage_index_bytes", "Memory of the index of series.", |shard| shard.index_bytes),
    ("tern_storage_tables", "Tables of sealed samples.", |shard| shard.tables),
    ("tern_storage_exemplars", "Exemplars kept.", |shard| shard.exemplars),
    ("tern_storage_tombstones", "Deletions whose samples are still in files.", |shard| shard.tombstones),
];

fn write_storage(page: &mut Page, stats: &EngineStats) {
    page.gauge("tern_storage_raw_bytes", "Sealed samples on disk.", stats.raw_bytes as f64);
    page.gauge(
        "tern_storage_rollup_bytes",
        "Aggregates of samples that are older than storage.retention, on disk.",
        stats.rollup_bytes as f64,
    );
    page.gauge("tern_storage_series_bytes", "Series records on disk.", stats.series_bytes as f64);
    page.gauge("tern_storage_recent_bytes", "Memory of recently sealed chunks.", stats.recent_bytes as f64);
    for (name, help, value_of) in SHARD_FAMILIES {
        page.family(name, "gauge", help, stats.shards.iter().map(|(id, shard)| (format!("shard=\"{id}\""), value_of(shard) as f64)));
    }
    let series = stats.shards.iter().filter_map(|(id, shard)| Some((format!("shard=\"{id}\""), shard.oldest_day_ms? as f64 / 1000.0)));
    let help = "The start of the oldest day with sealed raw samples. It advances as days are rolled up or expire.";
    page.family("tern_storage_lowest_timestamp_seconds", "gauge", help, series);
}

fn write_process(page: &mut Page, app: &App) {
    let stats = ProcessStats::read();
    page.family("process_cpu_seconds_total", "counter", "User and system time of the process.", [("", stats.cpu_seconds)]);
    page.gauge("process_resident_memory_bytes", "Memory of the process.", stats.resident_bytes as f64);
    page.gauge("tern_memory_limit_bytes", "The setting memory_limit, with its default resolved.", app.settings.memory_limit as f64);
    page.gauge("process_virtual_memory_bytes", "Address space of the process.", stats.virtual_bytes as f64);
    page.gauge("process_open_fds", "Open files.", stats.open_files as f64);
    page.gauge("process_max_fds", "Files the process may open.", stats.open_files_max as f64);
    page.gauge("process_threads", "Threads.", stats.threads as f64);
    if let Some(ahead_ms) = app.node.clock_ahead_ms() {
        let help = "How far this node's clock is ahead of the majority's. Beyond half a second the node uses theirs.";
        page.gauge("tern_clock_ahead_seconds", help, ahead_ms as f64 / 1000.0);
    }
    page.gauge("process_start_time_seconds", "When the process started.", app.started_ms as f64 / 1000.0);
}
