//! `remote_write` and `remote_read`: other stores.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::relabel::Rule;
use yaml::http_config::{HttpConfig, is_reserved_header};
use yaml::section::{Check, Fields};
use yaml::setting::{Context, FilePath, Secret, Setting};
use yaml::web_url::WebUrl;
use yaml::{YamlError, section, words};

words! {
    /// The message of a request.
    pub enum WriteMessage {
        #[default]
        V1 = "prometheus.WriteRequest",
        V2 = "io.prometheus.write.v2.Request",
    }
}

section! {
    /// A store that samples are forwarded to.
    pub struct RemoteWrite {
        url: WebUrl = WebUrl::default(),
        /// Unique.
        name: String = String::new(),
        remote_timeout: Duration = Duration::from_secs(30),
        protobuf_message: WriteMessage = WriteMessage::V1,
        headers: BTreeMap<String, String> = BTreeMap::new(),
        write_relabel_configs: Vec<Rule> = Vec::new(),
        send_exemplars: bool = false,
        send_native_histograms: bool = false,
        round_robin_dns: bool = false,
        failed_request_logging: bool = false,
        queue_config: QueueConfig = QueueConfig::default(),
        metadata_config: MetadataConfig = MetadataConfig::default(),
        sigv4: Option<SigV4> = None,
        azuread: Option<AzureAd> = None,
        google_iam: Option<GoogleIam> = None,
    }
    inline { http_config: HttpConfig = HttpConfig::without_http2() }
}

section! {
    /// Queue sizes, batch sizes and timeouts.
    pub struct QueueConfig {
        capacity: u64 = 10_000,
        max_shards: u64 = 50,
        min_shards: u64 = 1,
        max_samples_per_send: u64 = 2_000,
        batch_send_deadline: Duration = Duration::from_secs(5),
        min_backoff: Duration = Duration::from_millis(30),
        max_backoff: Duration = Duration::from_secs(5),
        retry_on_http_429: bool = false,
        /// 0: samples of any age are sent.
        sample_age_limit: Duration = Duration::ZERO,
    }
}

section! {
    /// How metric metadata is sent.
    pub struct MetadataConfig {
        send: bool = true,
        send_interval: Duration = Duration::from_secs(60),
        max_samples_per_send: u64 = 2_000,
    }
}

section! {
    /// AWS Signature Version 4 settings.
    pub struct SigV4 {
        region: String = String::new(),
        access_key: String = String::new(),
        secret_key: Secret = Secret::default(),
        profile: String = String::new(),
        role_arn: String = String::new(),
        external_id: String = String::new(),
        session_name: String = String::new(),
        tags: BTreeMap<String, String> = BTreeMap::new(),
        use_fips_sts_endpoint: bool = false,
        service_name: String = String::new(),
    }
}

section! {
    /// Credentials of Azure.
    pub struct AzureAd {
        cloud: String = "AzurePublic".to_owned(),
        managed_identity: BTreeMap<String, String> = BTreeMap::new(),
        workload_identity: BTreeMap<String, String> = BTreeMap::new(),
        oauth: BTreeMap<String, Secret> = BTreeMap::new(),
        sdk: BTreeMap<String, String> = BTreeMap::new(),
        certificate: BTreeMap<String, Secret> = BTreeMap::new(),
        scope: String = String::new(),
    }
}

section! {
    /// Credentials of Google.
    pub struct GoogleIam {
        credentials_file: FilePath = FilePath::default(),
    }
}

impl Check for SigV4 {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        let is_half = self.access_key.is_empty() != self.secret_key.is_zero();
        if is_half { Err(fields.error("access_key", "access_key and secret_key belong together")) } else { Ok(()) }
    }
}

impl Check for AzureAd {}
impl Check for GoogleIam {}
impl Check for MetadataConfig {}

impl Check for QueueConfig {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        let positive = [("capacity", self.capacity), ("max_shards", self.max_shards), ("min_shards", self.min_shards)];
        for (name, value) in positive.into_iter().chain([("max_samples_per_send", self.max_samples_per_send)]) {
            if value == 0 {
                return Err(fields.error(name, format!("{name} must be above 0, else nothing is sent")));
            }
        }
        if self.min_shards > self.max_shards {
            return Err(fields.error("min_shards", "min_shards is above max_shards"));
        }
        let is_upside_down = self.min_backoff > self.max_backoff;
        if is_upside_down { Err(fields.error("max_backoff", "max_backoff is below min_backoff")) } else { Ok(()) }
    }
}

/// Rejects headers that the client sets.
pub fn check_headers(headers: &BTreeMap<String, String>, fields: &Fields<'_>) -> Result<(), YamlError> {
    match headers.keys().find(|name| is_reserved_header(name)) {
        Some(name) if name.eq_ignore_ascii_case("authorization") => {
            Err(fields.error("headers", "the header Authorization has fields of its own: basic_auth, authorization or oauth2"))
        }
        Some(name) => Err(fields.error("headers", format!("the header {name} is set by the client itself; delete it here"))),
        None => Ok(()),
    }
}

impl RemoteWrite {
    /// Whether requests are to be authenticated by `sigv4`, `azuread` or `google_iam`.
    pub fn has_cloud_credentials(&self) -> bool {
        self.sigv4.is_some() || self.azuread.is_some() || self.google_iam.is_some()
    }
}

impl Check for RemoteWrite {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        if self.url.is_zero() {
            return Err(fields.error("url", "remote_write needs a url"));
        }
        check_headers(&self.headers, fields)?;
        let ways = [self.http_config.has_credentials(), self.sigv4.is_some(), self.azuread.is_some(), self.google_iam.is_some()];
        let has_two = ways.into_iter().filter(|given| *given).count() > 1;
        let message = "sigv4, azuread, google_iam and the credentials of http_config exclude each other; keep one";
        if has_two { Err(fields.error("", message)) } else { Ok(()) }
    }
}

section! {
    /// A remote store that is also queried.
    pub struct RemoteRead {
        url: WebUrl = WebUrl::default(),
        /// Unique.
        name: String = String::new(),
        remote_timeout: Duration = Duration::from_secs(60),
        /// In bytes. 0: Prometheus' default.
        chunked_read_limit: u64 = 0,
        headers: BTreeMap<String, String> = BTreeMap::new(),
        /// Only queries with these matchers are forwarded.
        required_matchers: BTreeMap<String, String> = BTreeMap::new(),
        /// Whether it is queried for time ranges that local storage covers completely.
        read_recent: bool = false,
        filter_external_labels: bool = true,
    }
    inline { http_config: HttpConfig = HttpConfig::default() }
}

impl Check for RemoteRead {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        if self.url.is_zero() {
            return Err(fields.error("url", "remote_read needs a url"));
        }
        check_headers(&self.headers, fields)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_of_prometheus_3_that_tern_does_not_use_are_known() {
        let store = yaml::parse("{url: 'http://store/read', chunked_read_limit: 1000000}").expect("YAML");
        assert_eq!(RemoteRead::read(&store, &Context::default()).expect("a section").chunked_read_limit, 1_000_000);
        let azure = yaml::parse("certificate: {certificate_password: word, send_certificate_chain: true}").expect("YAML");
        assert_eq!(AzureAd::read(&azure, &Context::default()).expect("a section").certificate.len(), 2);
    }
}
