//! `scrape_failure_log_file`: a line of JSON for each failed scrape. One thread writes them all, because a file may block for ever: a pipe
//! without a reader, or a network file system.

use std::fs::OpenOptions;
use std::io::Write;
use std::path::PathBuf;
use std::sync::{LazyLock, mpsc};

use model::time_text::rfc3339;
use raft::RateLimitedLog;
use scraping::prometheus_config::{ScrapeConfig, Setting};

/// Enough for the targets of a large cluster that fail at the same moment. A line has a few KiB at most.
const WAITING_LINES_MAX: usize = 10_000;

static COMPLAINTS: LazyLock<RateLimitedLog> = LazyLock::new(RateLimitedLog::default);
static WRITER: LazyLock<mpsc::SyncSender<(PathBuf, String)>> = LazyLock::new(|| {
    let (sender, lines) = mpsc::sync_channel(WAITING_LINES_MAX);
    // Without a thread the channel is closed, which `write` reports.
    drop(std::thread::Builder::new().name("tern-failures".to_owned()).spawn(move || lines.into_iter().for_each(append)));
    sender
});

/// Queues a line if the job has such a file. If too many are waiting, it is dropped with a warning.
pub fn write(job: &ScrapeConfig, url: &str, failure: &str, now_ms: i64) {
    if job.scrape_failure_log_file.is_zero() {
        return;
    }
    let path = &job.scrape_failure_log_file.0;
    let entry = serde_json::json!({
        "time": rfc3339(now_ms), "level": "ERROR", "msg": failure, "scrape_pool": job.job_name, "target": format!("{url:.4096}"),
    });
    if WRITER.try_send((path.clone(), format!("{entry}\n"))).is_err() && COMPLAINTS.is_due() {
        tracing::warn!(path = %path.display(), "lines for scrape_failure_log_file are dropped, because this or another such file blocks");
    }
}

/// The file is reopened each time, so it can be rotated.
fn append((path, line): (PathBuf, String)) {
    let opened = OpenOptions::new().create(true).append(true).open(&path);
    if let Err(error) = opened.and_then(|mut file| file.write_all(line.as_bytes()))
        && COMPLAINTS.is_due()
    {
        tracing::warn!(path = %path.display(), %error, "write scrape_failure_log_file");
    }
}
