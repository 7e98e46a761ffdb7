//! Searches the log files of nodes.

use std::path::Path;

use anyhow::Context;

/// Lines that report a panic. Another process may have started the run.
pub fn panics_in(run_directory: &Path, numbers: impl IntoIterator<Item = u64>) -> anyhow::Result<Vec<String>> {
    log_lines_in(run_directory, numbers, "panicked at")
}

/// Lines that contain `pattern`, each with the number of its node.
pub fn log_lines_in(run_directory: &Path, numbers: impl IntoIterator<Item = u64>, pattern: &str) -> anyhow::Result<Vec<String>> {
    let mut found = Vec::new();
    for number in numbers {
        let log = run_directory.join(format!("node{number}.log"));
        let text = std::fs::read(&log).with_context(|| format!("read {}", log.display()))?;
        let text = String::from_utf8_lossy(&text);
        found.extend(text.lines().filter(|line| line.contains(pattern)).map(|line| format!("node {number}: {line}")));
    }
    Ok(found)
}
