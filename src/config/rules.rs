//! Settings of rules, and of the external Alertmanagers that receive alerts.

use std::path::PathBuf;
use std::time::Duration;

use super::layers::Layers;
use super::{ConfigError, memory, value};

#[derive(Clone, Debug)]
pub struct RuleSettings {
    /// Patterns of the rule files.
    pub files: Vec<String>,
    pub evaluation_interval: Duration,
    pub query_offset: Duration,
    /// Never zero: the default is already resolved.
    pub concurrency: usize,
    /// Memory limit for the alerts and recorded series of all groups that this node evaluates.
    pub memory_bytes: usize,
    pub alertmanagers: Vec<AlertmanagerAddress>,
    /// The file with credentials and TLS settings for those Alertmanagers.
    pub alertmanager_http_config: Option<PathBuf>,
}

/// Where an Alertmanager listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlertmanagerAddress {
    pub is_secure: bool,
    /// `HOST:PORT`
    pub authority: String,
    /// The path before `/api/v2/alerts`; empty or `/prefix`.
    pub path_prefix: String,
}

impl RuleSettings {
    pub fn read(layers: &Layers) -> Result<RuleSettings, ConfigError> {
        let concurrency = layers.read("rules.concurrency", value::count)?;
        Ok(RuleSettings {
            files: layers.read("rules.files", value::texts)?,
            evaluation_interval: layers.read("rules.evaluation_interval", value::duration_above_zero)?,
            query_offset: layers.read("rules.query_offset", value::duration)?,
            concurrency: if concurrency == 0 { (memory::cores(layers)? / 2).max(1) } else { concurrency },
            memory_bytes: memory::size_or(layers, "rules.memory_bytes", |limit| (limit / 8).min(1 << 30))?,
            alertmanagers: layers.read("alerting.alertmanagers", |text| value::list(text, AlertmanagerAddress::parse))?,
            alertmanager_http_config: layers.read("alerting.http_config", value::optional_path)?,
        })
    }
}

impl AlertmanagerAddress {
    fn parse(text: &str) -> Result<AlertmanagerAddress, String> {
        let problem = || format!("{text:?} is no address of an Alertmanager; write e.g. http://alertmanager:9093");
        let (scheme, rest) = text.split_once("://").ok_or_else(problem)?;
        let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let port = match scheme {
            "http" => 80,
            "https" => 443,
            _ => return Err(problem()),
        };
        if host.contains('@') {
            return Err("credentials belong into the file alerting.http_config".to_string());
        }
        let has_port = host.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        let authority = if has_port { host.to_owned() } else { format!("{host}:{port}") };
        let is_plain = path.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte));
        value::dial_address(&authority).ok().filter(|_| is_plain).ok_or_else(problem)?;
        Ok(AlertmanagerAddress { is_secure: scheme == "https", authority, path_prefix: path.trim_end_matches('/').to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_alertmanagers_are_read_whole() {
        let read = |text| AlertmanagerAddress::parse(text);
        let address = |is_secure, authority: &str, path_prefix: &str| {
            Ok(AlertmanagerAddress { is_secure, authority: authority.to_owned(), path_prefix: path_prefix.to_owned() })
        };
        assert_eq!(read("http://am:9093"), address(false, "am:9093", ""));
        assert_eq!(read("https://example.com/am/"), address(true, "example.com:443", "/am"));
        assert_eq!(read("http://[::1]:9093"), address(false, "[::1]:9093", ""));
        for wrong in ["am:9093", "ftp://am", "http://", "http://am/?a=b", "http://user:geheim@am"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
        assert!(!read("http://user:geheim@am").expect_err("no place for secrets").contains("geheim"));
    }
}
