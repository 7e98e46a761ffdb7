//! What this node scrapes. How is written in Prometheus' own file.

use std::path::PathBuf;

use super::layers::Layers;
use super::{ConfigError, value};

#[derive(Clone, Debug)]
pub struct ScrapeSettings {
    /// Prometheus' configuration file.
    pub prometheus_config: Option<PathBuf>,
    /// Addresses that are scraped without any file.
    pub targets: Vec<String>,
    /// What targets answer, and samples of them that wait for a shard.
    pub bytes_in_flight_max: usize,
    /// What the targets of one section of service discovery may take.
    pub discovery_bytes_max: usize,
}

impl ScrapeSettings {
    pub fn read(layers: &Layers) -> Result<ScrapeSettings, ConfigError> {
        Ok(ScrapeSettings {
            prometheus_config: layers.read("prometheus_config", value::optional_path)?,
            targets: layers.read("scrape", addresses)?,
            bytes_in_flight_max: layers.read("scraping.bytes_in_flight_max", value::size_above_zero)?,
            discovery_bytes_max: layers.read("scraping.discovery_bytes_max", value::size_above_zero)?,
        })
    }
}

fn addresses(text: &str) -> Result<Vec<String>, String> {
    text.split(',').map(str::trim).filter(|address| !address.is_empty()).map(value::dial_address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_addresses() {
        assert_eq!(addresses("localhost:9100, h:1"), Ok(vec!["localhost:9100".to_string(), "h:1".to_string()]));
        assert_eq!(addresses(""), Ok(Vec::new()));
        assert!(addresses("localhost").is_err());
    }
}
