//! The Prometheus configuration file that all nodes of a run read. Scraping and remote write each have a section in it.

use std::path::PathBuf;

use anyhow::Context;

/// The scrape section of a configuration without targets.
pub const NO_TARGETS: &str = "scrape_configs: []\n";

/// The file, removed when dropped.
pub struct PrometheusConfig {
    directory: tempfile::TempDir,
    remote_write: String,
}

impl PrometheusConfig {
    /// Writes a file with this `remote_write` section, which may be empty, and without targets.
    pub fn create(remote_write: String) -> anyhow::Result<PrometheusConfig> {
        let config = PrometheusConfig { directory: tempfile::tempdir()?, remote_write };
        config.set_scraping(NO_TARGETS)?;
        Ok(config)
    }

    /// Replaces everything but the `remote_write` section.
    pub fn set_scraping(&self, scraping: &str) -> anyhow::Result<()> {
        std::fs::write(self.path(), format!("{scraping}{}", self.remote_write)).context("write the Prometheus configuration")
    }

    /// The flags that make a node read the file.
    pub fn arguments(&self) -> [String; 2] {
        ["--prometheus-config".to_owned(), self.path().display().to_string()]
    }

    fn path(&self) -> PathBuf {
        self.directory.path().join("prometheus.yml")
    }
}
