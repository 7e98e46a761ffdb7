//! `scrape_failure_log_file`: a line of JSON for each failed scrape.

use std::fs::OpenOptions;
use std::io::Write;

use model::time_text::rfc3339;
use scraping::prometheus_config::{ScrapeConfig, Setting};

use crate::system::blocking::spawn_blocking;

/// Appends a line if the job has such a file. It is reopened each time, so it can be rotated.
pub fn write(job: &ScrapeConfig, url: &str, failure: &str, now_ms: i64) {
    if job.scrape_failure_log_file.is_zero() {
        return;
    }
    let path = job.scrape_failure_log_file.0.clone();
    let entry = serde_json::json!({
        "time": rfc3339(now_ms), "level": "ERROR", "msg": failure, "scrape_pool": job.job_name, "target": url,
    });
    spawn_blocking(move || {
        let opened = OpenOptions::new().create(true).append(true).open(&path);
        // A single write, so that lines do not interleave.
        if let Err(error) = opened.and_then(|mut file| file.write_all(format!("{entry}\n").as_bytes())) {
            tracing::warn!(path = %path.display(), %error, "write scrape_failure_log_file");
        }
    });
}
