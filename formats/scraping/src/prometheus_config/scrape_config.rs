//! `scrape_configs`: the jobs.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::exposition::{Escaping, ScrapeProtocol, protocol};
use crate::relabel::Rule;
use crate::target_group::ADDRESS;
use model::labels::NameValidation;
use yaml::http_config::HttpConfig;
use yaml::section::{Check, Fields};
use yaml::setting::{ByteSize, Context, FilePath, Setting};
use yaml::{Node, YamlError, section, words};

use super::global::{Global, check_escaping, check_protocols, default_escaping};
use super::service_discovery::ServiceDiscovery;

words! {
    /// The URL scheme.
    pub enum Scheme {
        #[default]
        Http = "http",
        Https = "https",
    }
    const IGNORES_CASE: bool = true;
}

section! {
    /// One job. After `ScrapeConfig::inherit` all fields are set; a limit of 0 means no limit.
    pub struct ScrapeConfig {
        job_name: String = String::new(),
        honor_labels: bool = false,
        honor_timestamps: bool = true,
        track_timestamps_staleness: bool = false,
        params: BTreeMap<String, Vec<String>> = BTreeMap::new(),
        scrape_interval: Duration = Duration::ZERO,
        scrape_timeout: Duration = Duration::ZERO,
        scrape_protocols: Vec<ScrapeProtocol> = Vec::new(),
        /// For targets whose `Content-Type` is missing or unknown.
        fallback_scrape_protocol: Option<ScrapeProtocol> = None,
        scrape_native_histograms: Option<bool> = None,
        always_scrape_classic_histograms: Option<bool> = None,
        convert_classic_histograms_to_nhcb: Option<bool> = None,
        extra_scrape_metrics: Option<bool> = None,
        metrics_path: String = "/metrics".to_owned(),
        scheme: Scheme = Scheme::Http,
        enable_compression: bool = true,
        scrape_failure_log_file: FilePath = FilePath::default(),
        body_size_limit: ByteSize = ByteSize(0),
        sample_limit: u64 = 0,
        target_limit: u64 = 0,
        label_limit: u64 = 0,
        label_name_length_limit: u64 = 0,
        label_value_length_limit: u64 = 0,
        keep_dropped_targets: u64 = 0,
        native_histogram_bucket_limit: u64 = 0,
        native_histogram_min_bucket_factor: f64 = 0.0,
        metric_name_validation_scheme: Option<NameValidation> = None,
        metric_name_escaping_scheme: Option<Escaping> = None,
        relabel_configs: Vec<Rule> = Vec::new(),
        metric_relabel_configs: Vec<Rule> = Vec::new(),
    }
    inline { http_config: HttpConfig = HttpConfig::default(), service_discovery: ServiceDiscovery = ServiceDiscovery::default() }
}

impl Check for ScrapeConfig {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        if self.job_name.is_empty() {
            return Err(fields.error("job_name", "a scrape config needs a job_name"));
        }
        check_protocols(&self.scrape_protocols, fields)?;
        if self.relabel_configs.is_empty() {
            check_static_targets(&self.service_discovery, fields)?;
        }
        Ok(())
    }
}

/// Without relabel rules, a target that is a URL can never become a valid address.
pub fn check_static_targets(discovery: &ServiceDiscovery, fields: &Fields<'_>) -> Result<(), YamlError> {
    let mut addresses = discovery.static_configs.iter().flat_map(|group| &group.targets).map(|target| target.get(ADDRESS));
    match addresses.find(|address| address.contains('/')) {
        Some(address) => {
            let cure = "write only host:port; scheme and metrics_path have fields of their own";
            Err(fields.error("static_configs", format!("the target {address:?} is no address; {cure}")))
        }
        None => Ok(()),
    }
}

impl ScrapeConfig {
    /// Reads one job and fills in what it inherits.
    pub fn read_effective(node: &Node, global: &Global, context: &Context) -> Result<Self, YamlError> {
        if node.is_null() {
            return Err(node.error("an element of scrape_configs is empty; write it out or delete its dash"));
        }
        // Rules are checked while they are read, so the scheme must be known before.
        let job_scheme = node.get("metric_name_validation_scheme").filter(|node| !node.is_null());
        let names = job_scheme.map_or(Ok(global.metric_name_validation_scheme), |node| NameValidation::read(node, context))?;
        let mut job = <Self as Setting>::read(node, &Context { legacy_names: names == NameValidation::Legacy, ..context.clone() })?;
        job.inherit(global, &Fields::new(node)?)?;
        Ok(job)
    }

    fn inherit(&mut self, global: &Global, fields: &Fields<'_>) -> Result<(), YamlError> {
        if self.scrape_interval.is_zero() {
            self.scrape_interval = global.scrape_interval;
        }
        if self.scrape_timeout > self.scrape_interval {
            let message = format!("the job {:?} has a scrape_timeout that is longer than its scrape_interval", self.job_name);
            return Err(fields.error("scrape_timeout", message));
        }
        if self.scrape_timeout.is_zero() {
            self.scrape_timeout = global.scrape_timeout.min(self.scrape_interval);
        }
        let limits = [
            (&mut self.sample_limit, global.sample_limit),
            (&mut self.target_limit, global.target_limit),
            (&mut self.label_limit, global.label_limit),
            (&mut self.label_name_length_limit, global.label_name_length_limit),
            (&mut self.label_value_length_limit, global.label_value_length_limit),
            (&mut self.keep_dropped_targets, global.keep_dropped_targets),
            (&mut self.body_size_limit.0, global.body_size_limit.0),
        ];
        for (job_limit, inherited) in limits {
            *job_limit = if *job_limit == 0 { inherited } else { *job_limit };
        }
        self.scrape_native_histograms.get_or_insert(global.scrape_native_histograms);
        self.always_scrape_classic_histograms.get_or_insert(global.always_scrape_classic_histograms);
        self.convert_classic_histograms_to_nhcb.get_or_insert(global.convert_classic_histograms_to_nhcb);
        self.extra_scrape_metrics.get_or_insert(global.extra_scrape_metrics);
        if self.scrape_failure_log_file.is_zero() {
            self.scrape_failure_log_file = global.scrape_failure_log_file.clone();
        }
        self.inherit_protocols(global);
        self.inherit_names(global, fields)
    }

    fn inherit_protocols(&mut self, global: &Global) {
        if self.scrape_protocols.is_empty() {
            self.scrape_protocols.clone_from(&global.scrape_protocols);
        }
        if self.scrape_protocols.is_empty() {
            let first = usize::from(self.scrape_native_histograms != Some(true));
            self.scrape_protocols = ScrapeProtocol::DEFAULTS[first..].to_vec();
        }
    }

    fn inherit_names(&mut self, global: &Global, fields: &Fields<'_>) -> Result<(), YamlError> {
        let inherited = global.metric_name_escaping_scheme.filter(|_| self.metric_name_validation_scheme.is_none());
        let names = *self.metric_name_validation_scheme.get_or_insert(global.metric_name_validation_scheme);
        let escaping = *self.metric_name_escaping_scheme.get_or_insert(inherited.unwrap_or_else(|| default_escaping(names)));
        check_escaping(names, Some(escaping), fields)
    }

    /// The job with its defaults and without its secrets, for `/api/v1/scrape_pools/config`.
    pub fn to_yaml(&self) -> String {
        yaml::write(&self.write())
    }

    /// The header `Accept` of its requests.
    pub fn accept_header(&self) -> String {
        protocol::accept_header(&self.scrape_protocols, self.metric_name_escaping_scheme.unwrap_or_default())
    }

    /// Which names its samples may have.
    pub fn names(&self) -> NameValidation {
        self.metric_name_validation_scheme.unwrap_or_default()
    }
}
