//! Scrape settings of this node. The scrape jobs themselves are in the Prometheus configuration file.

use std::collections::BTreeMap;
use std::path::PathBuf;

use percent_encoding::percent_decode_str;

use super::layers::Layers;
use super::{ConfigError, memory, value};

#[derive(Clone, Debug)]
pub struct ScrapeSettings {
    /// Prometheus' configuration file.
    pub prometheus_config: Option<PathBuf>,
    /// Targets that are scraped without a configuration file, as written. Each is a valid [`PlainTarget`].
    pub targets: Vec<String>,
    /// Memory limit for scrape responses, and for scraped samples that wait for a shard.
    pub bytes_in_flight_max: usize,
    /// Memory limit for the targets of one service discovery section.
    pub discovery_bytes_max: usize,
}

impl ScrapeSettings {
    pub fn read(layers: &Layers) -> Result<ScrapeSettings, ConfigError> {
        Ok(ScrapeSettings {
            prometheus_config: layers.read("prometheus_config", value::optional_path)?,
            targets: layers.read("scrape", addresses)?,
            bytes_in_flight_max: layers.read("scraping.bytes_in_flight_max", value::size_above_zero)?,
            discovery_bytes_max: memory::size_or(layers, "scraping.discovery_bytes_max", |limit| (limit / 32).min(256 << 20))?,
        })
    }
}

/// One address of the setting `scrape`.
#[derive(Debug, PartialEq, Eq)]
pub struct PlainTarget {
    pub scheme: &'static str,
    /// `HOST:PORT`; in a URL the port may be missing.
    pub address: String,
    /// Unescaped.
    pub path: String,
    pub parameters: BTreeMap<String, String>,
}

impl PlainTarget {
    /// Reads `HOST:PORT` or a URL. Without a path, or with the `/` that browsers add, the path is `/metrics`.
    pub fn parse(text: &str) -> Result<PlainTarget, String> {
        let wrong = || "not an address; write HOST:PORT or http://HOST:PORT/PATH, and commas between several".to_owned();
        let url = ["http", "https"].into_iter().find_map(|scheme| Some((scheme, text.strip_prefix(scheme)?.strip_prefix("://")?)));
        let (scheme, rest) = url.unwrap_or(("http", text));
        let rest = rest.split('#').next().unwrap_or_default();
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (address, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        if address.contains('@') {
            return Err("a password needs a job with basic_auth in the file of prometheus_config".to_owned());
        }
        let (host, port) = address.rsplit_once(':').filter(|(_, port)| !port.contains(']')).unzip();
        let is_port = port.map_or(url.is_some(), |port| port.parse::<u16>().is_ok_and(|port| port > 0));
        if !is_host(host.unwrap_or(address)) || !is_port || text.contains(char::is_whitespace) || (url.is_none() && address != text) {
            return Err(wrong());
        }
        let mut parameters = BTreeMap::new();
        for (name, value) in url::form_urlencoded::parse(query.as_bytes()).into_owned() {
            if parameters.insert(name, value).is_some() {
                return Err("a parameter with several values needs a job with params in the file of prometheus_config".to_owned());
            }
        }
        let path = if path.len() > 1 { percent_decode_str(path).decode_utf8().map_err(|_| wrong())? } else { "/metrics".into() };
        Ok(PlainTarget { scheme, address: address.replace("%25", "%"), path: path.into_owned(), parameters })
    }
}

fn is_host(text: &str) -> bool {
    match text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(inner) => inner.split('%').next().is_some_and(|address| address.parse::<std::net::Ipv6Addr>().is_ok()),
        None => !text.is_empty() && text.chars().all(|character| character.is_alphanumeric() || "-_.".contains(character)),
    }
}

fn addresses(text: &str) -> Result<Vec<String>, String> {
    value::list(text, |address| PlainTarget::parse(address).map(|_| address.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_addresses_or_urls() {
        assert_eq!(addresses("localhost:9100, http://h"), Ok(vec!["localhost:9100".to_string(), "http://h".to_string()]));
        assert_eq!(addresses(""), Ok(Vec::new()));
        for wrong in ["localhost", "h:1/metrics", "a:1 b:2", "a:1;b:2", "h:0", "ftp://h:1", "http://", "http://u:p@h", "http://h?a=1&a=2"] {
            assert!(addresses(wrong).is_err(), "{wrong}");
        }
    }
}
