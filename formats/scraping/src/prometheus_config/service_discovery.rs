//! The sections `…_sd_configs`: service discovery. Kinds that Tern lacks are rejected with an error that names an alternative.
//!
//! Source: <https://prometheus.io/docs/prometheus/latest/configuration/configuration/>

use std::collections::BTreeMap;
use std::time::Duration;

use crate::target_group::TargetGroup;
use yaml::http_config::HttpConfig;
use yaml::section::{Check, Fields, Inline};
use yaml::setting::{Context, Secret, Setting};
use yaml::web_url::WebUrl;
use yaml::{Kind, Node, YamlError, section, word_setting, words};

use super::kubernetes_sd::KubernetesSd;

section! {
    /// All service discovery settings of one job. A job may have several kinds, or none.
    pub struct ServiceDiscovery {
        static_configs: Vec<TargetGroup> = Vec::new(),
        file_sd_configs: Vec<FileSd> = Vec::new(),
        http_sd_configs: Vec<HttpSd> = Vec::new(),
        dns_sd_configs: Vec<DnsSd> = Vec::new(),
        kubernetes_sd_configs: Vec<KubernetesSd> = Vec::new(),
        consul_sd_configs: Vec<ConsulSd> = Vec::new(),
        docker_sd_configs: Vec<DockerSd> = Vec::new(),
        dockerswarm_sd_configs: Vec<DockerSwarmSd> = Vec::new(),
        ec2_sd_configs: Vec<Ec2Sd> = Vec::new(),
    }
}

/// Kinds that Prometheus knows and Tern does not.
pub const OTHER_KINDS: [&str; 29] = [
    "aws",
    "azure",
    "digitalocean",
    "ecs",
    "elasticache",
    "eureka",
    "gce",
    "hetzner",
    "ionos",
    "kuma",
    "lightsail",
    "linode",
    "marathon",
    "msk",
    "nerve",
    "nomad",
    "oci",
    "openstack",
    "outscale",
    "ovhcloud",
    "puppetdb",
    "rds",
    "scaleway",
    "serverset",
    "stackit",
    "triton",
    "uyuni",
    "vultr",
    "zookeeper",
];

impl ServiceDiscovery {
    /// The kinds that Tern has, by Prometheus' names: `static`, `file`, `dns` and so on.
    pub fn kinds() -> Vec<&'static str> {
        // Reading an empty section takes the name of every field, and cannot fail.
        let empty = Node::from(Kind::Null);
        let Ok(mut fields) = Fields::new(&empty) else { return Vec::new() };
        let _ = Inline::take(&mut ServiceDiscovery::default(), &mut fields, &Context::default());
        fields.known().iter().map(|&name| name.trim_end_matches("_configs").trim_end_matches("_sd")).collect()
    }
}

impl Check for ServiceDiscovery {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        let name = |kind: &&str| format!("{kind}_sd_configs");
        match OTHER_KINDS.iter().map(name).find(|name| fields.has(name)) {
            Some(name) => {
                let cure = "let a small program answer the list of targets as JSON and name it in http_sd_configs, or write it to a file for file_sd_configs";
                Err(fields.error(&name, format!("{name} is not supported; {cure}")))
            }
            None => Ok(()),
        }
    }
}

section! {
    /// Files with lists of targets, JSON or YAML.
    pub struct FileSd {
        /// Paths; the last part may have `*`.
        files: Vec<yaml::setting::FilePath> = Vec::new(),
        refresh_interval: Duration = Duration::from_secs(300),
    }
}

impl Check for FileSd {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        if self.files.is_empty() {
            return Err(fields.error("files", "file_sd_configs needs files"));
        }
        let is_fine = |path: &str| {
            let ending = path.rsplit('.').next().unwrap_or_default().to_ascii_lowercase();
            matches!(ending.as_str(), "json" | "yml" | "yaml") && super::files::has_star_only_in_name(path)
        };
        match self.files.iter().map(|file| file.0.to_string_lossy()).find(|path| !is_fine(path)) {
            Some(path) => {
                Err(fields.error("files", format!("{path:?} must end in .json, .yml or .yaml and may have * in its last part only")))
            }
            None => Ok(()),
        }
    }
}

section! {
    /// A server that returns a list of targets as JSON.
    pub struct HttpSd {
        url: WebUrl = WebUrl::default(),
        refresh_interval: Duration = Duration::from_secs(60),
    }
    inline { http_config: HttpConfig = HttpConfig::default() }
}

impl Check for HttpSd {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        if self.url.is_http() { Ok(()) } else { Err(fields.error("url", "url must begin with http:// or https:// and name a host")) }
    }
}

/// Types of records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum RecordType {
    #[default]
    Srv,
    A,
    Aaaa,
    Mx,
    Ns,
}

impl RecordType {
    const ALL: [RecordType; 5] = [RecordType::Srv, RecordType::A, RecordType::Aaaa, RecordType::Mx, RecordType::Ns];

    pub fn as_str(self) -> &'static str {
        match self {
            RecordType::Srv => "SRV",
            RecordType::A => "A",
            RecordType::Aaaa => "AAAA",
            RecordType::Mx => "MX",
            RecordType::Ns => "NS",
        }
    }

    /// Case-insensitive.
    fn parse(name: &str) -> Option<RecordType> {
        Self::ALL.into_iter().find(|known| known.as_str().eq_ignore_ascii_case(name))
    }
}

word_setting!(RecordType);

section! {
    /// DNS names that resolve to targets.
    pub struct DnsSd {
        names: Vec<String> = Vec::new(),
        r#type: RecordType = RecordType::Srv,
        /// Needed for all records but SRV.
        port: u16 = 0,
        refresh_interval: Duration = Duration::from_secs(30),
    }
}

impl Check for DnsSd {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        if self.names.is_empty() {
            return Err(fields.error("names", "dns_sd_configs needs names"));
        }
        let needs_port = self.r#type != RecordType::Srv && self.port == 0;
        if needs_port {
            Err(fields.error("type", format!("records of type {} have no port; add port", self.r#type.as_str())))
        } else {
            Ok(())
        }
    }
}

section! {
    /// Services of a Consul catalogue.
    pub struct ConsulSd {
        server: WebUrl = WebUrl("localhost:8500".to_owned()),
        path_prefix: String = String::new(),
        token: Secret = Secret::default(),
        datacenter: String = String::new(),
        namespace: String = String::new(),
        partition: String = String::new(),
        tag_separator: String = ",".to_owned(),
        scheme: String = "http".to_owned(),
        username: String = String::new(),
        password: Secret = Secret::default(),
        allow_stale: bool = true,
        refresh_interval: Duration = Duration::from_secs(30),
        /// Empty: all services.
        services: Vec<String> = Vec::new(),
        tags: Vec<String> = Vec::new(),
        node_meta: BTreeMap<String, String> = BTreeMap::new(),
        filter: String = String::new(),
        health_filter: String = String::new(),
    }
    inline { http_config: HttpConfig = HttpConfig::default() }
}

impl Check for ConsulSd {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        if self.server.is_zero() {
            return Err(fields.error("server", "consul_sd_configs needs a server"));
        }
        let has_user = !self.username.is_empty() || !self.password.is_zero();
        if has_user && self.http_config.basic_auth.is_some() {
            return Err(fields.error("basic_auth", "username and password say the same as basic_auth; keep one"));
        }
        let has_two = !self.token.is_zero() && (self.http_config.authorization.is_some() || self.http_config.oauth2.is_some());
        if has_two { Err(fields.error("token", "token cannot stand beside other credentials; keep one")) } else { Ok(()) }
    }
}

section! {
    /// A condition that the server applies.
    pub struct Filter {
        name: String = String::new(),
        values: Vec<String> = Vec::new(),
    }
}

impl Check for Filter {}

section! {
    /// Containers of one Docker engine.
    pub struct DockerSd {
        /// `unix:///var/run/docker.sock`, or an address with `http` or `tcp`.
        host: WebUrl = WebUrl::default(),
        /// For containers without a port.
        port: u16 = 80,
        filters: Vec<Filter> = Vec::new(),
        host_networking_host: String = "localhost".to_owned(),
        /// One target per container, not one for each of its networks.
        match_first_network: bool = true,
        refresh_interval: Duration = Duration::from_secs(60),
    }
    inline { http_config: HttpConfig = HttpConfig::default() }
}

fn check_host(host: &WebUrl, fields: &Fields<'_>) -> Result<(), YamlError> {
    let message = "host must be an address such as unix:///var/run/docker.sock or http://localhost:2375";
    if host.scheme().is_some() { Ok(()) } else { Err(fields.error("host", message)) }
}

impl Check for DockerSd {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        check_host(&self.host, fields)
    }
}

words! {
    /// Which swarm objects become targets.
    pub enum SwarmRole {
        #[default]
        Services = "services",
        Tasks = "tasks",
        Nodes = "nodes",
    }
}

section! {
    /// Services, tasks or nodes of a Docker swarm.
    pub struct DockerSwarmSd {
        host: WebUrl = WebUrl::default(),
        role: Option<SwarmRole> = None,
        port: u16 = 80,
        filters: Vec<Filter> = Vec::new(),
        refresh_interval: Duration = Duration::from_secs(60),
    }
    inline { http_config: HttpConfig = HttpConfig::default() }
}

impl Check for DockerSwarmSd {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        if self.role.is_none() {
            return Err(fields.error("role", "dockerswarm_sd_configs needs a role: services, tasks or nodes"));
        }
        check_host(&self.host, fields)
    }
}

section! {
    /// Instances of Amazon's EC2.
    pub struct Ec2Sd {
        /// Empty: the region of the instance that this process runs on.
        region: String = String::new(),
        endpoint: WebUrl = WebUrl::default(),
        access_key: String = String::new(),
        secret_key: Secret = Secret::default(),
        profile: String = String::new(),
        role_arn: String = String::new(),
        external_id: String = String::new(),
        refresh_interval: Duration = Duration::from_secs(60),
        port: u16 = 80,
        filters: Vec<Filter> = Vec::new(),
    }
    inline { http_config: HttpConfig = HttpConfig::default() }
}

impl Check for Ec2Sd {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        match self.filters.iter().find(|filter| filter.values.is_empty()) {
            Some(filter) => Err(fields.error("filters", format!("the filter {:?} needs values", filter.name))),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_in_the_address_of_consul_or_ec2_is_not_shown() {
        fn shown<T: Setting>(text: &str) -> String {
            format!("{:?}", T::read(&yaml::parse(text).expect("YAML"), &Context::default()).expect("a section").write())
        }
        for shown in [shown::<ConsulSd>("server: 'u:hidden@consul:8500'"), shown::<Ec2Sd>("{region: r, endpoint: 'http://u:hidden@ec2'}")] {
            assert!(shown.contains("u:xxxxx@") && !shown.contains("hidden"), "{shown}");
        }
    }
}
