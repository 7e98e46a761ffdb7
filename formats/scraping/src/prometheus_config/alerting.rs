//! `alerting`: where alerts go.

use std::time::Duration;

use crate::relabel::Rule;
use yaml::http_config::HttpConfig;
use yaml::section::{Check, Fields};
use yaml::setting::Context;
use yaml::{YamlError, section, words};

use super::remote::SigV4;
use super::scrape_config::{Scheme, check_static_targets};
use super::service_discovery::ServiceDiscovery;

section! {
    /// The section `alerting`.
    pub struct Alerting {
        /// Applied to every alert, after the external labels were added.
        alert_relabel_configs: Vec<Rule> = Vec::new(),
        alertmanagers: Vec<AlertmanagerConfig> = Vec::new(),
    }
}

words! {
    /// The only API version that Alertmanager still supports.
    pub enum AlertmanagerApi {
        #[default]
        V2 = "v2",
    }
}

section! {
    /// A group of Alertmanagers.
    pub struct AlertmanagerConfig {
        scheme: Scheme = Scheme::Http,
        path_prefix: String = String::new(),
        timeout: Duration = Duration::from_secs(10),
        api_version: AlertmanagerApi = AlertmanagerApi::V2,
        sigv4: Option<SigV4> = None,
        /// For its targets.
        relabel_configs: Vec<Rule> = Vec::new(),
        /// For alerts to these only.
        alert_relabel_configs: Vec<Rule> = Vec::new(),
    }
    inline { http_config: HttpConfig = HttpConfig::default(), service_discovery: ServiceDiscovery = ServiceDiscovery::default() }
}

impl Check for Alerting {}

impl Check for AlertmanagerConfig {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        if self.sigv4.is_some() && self.http_config.has_credentials() {
            return Err(fields.error("sigv4", "sigv4 excludes other credentials; keep one"));
        }
        if self.relabel_configs.is_empty() { check_static_targets(&self.service_discovery, fields) } else { Ok(()) }
    }
}
