//! A common interface for all discovery mechanisms.

use std::sync::Arc;
use std::time::Duration;

use hyper::header::{HeaderMap, HeaderValue};
use scraping::discovery::limits::DiscoveryBudget;
use scraping::discovery::{dns, target_list};
use scraping::prometheus_config::ServiceDiscovery;
use scraping::prometheus_config::kubernetes_sd::KubernetesSd;
use scraping::prometheus_config::service_discovery::{ConsulSd, DnsSd, DockerSd, DockerSwarmSd, Ec2Sd, FileSd, HttpSd};

use super::dns_client::Resolver;
use super::informer::Informers;
use super::packed::{Block, pack};
use super::results::DiscoveryResults;
use super::turns::{AnswerReader, in_turn};
use super::{consul, docker, ec2, files, kubernetes};
use crate::web_client::WebClient;

/// A failed refresh is retried after this time at the latest.
const RETRY: Duration = Duration::from_secs(10);

/// One discovery section of a job. Equal sections share one task.
#[derive(Clone, Debug, PartialEq)]
pub enum Provider {
    File(FileSd),
    Http(Box<HttpSd>),
    Dns(DnsSd),
    Kubernetes(Box<KubernetesSd>),
    Consul(Box<ConsulSd>),
    Docker(Box<DockerSd>),
    DockerSwarm(Box<DockerSwarmSd>),
    Ec2(Box<Ec2Sd>),
}

/// The sections of a job, in the same order on all nodes.
pub fn providers(discovery: &ServiceDiscovery) -> Vec<Provider> {
    let mut providers: Vec<Provider> = discovery.file_sd_configs.iter().cloned().map(Provider::File).collect();
    providers.extend(discovery.http_sd_configs.iter().cloned().map(|config| Provider::Http(Box::new(config))));
    providers.extend(discovery.dns_sd_configs.iter().cloned().map(Provider::Dns));
    providers.extend(discovery.kubernetes_sd_configs.iter().cloned().map(|config| Provider::Kubernetes(Box::new(config))));
    providers.extend(discovery.consul_sd_configs.iter().cloned().map(|config| Provider::Consul(Box::new(config))));
    providers.extend(discovery.docker_sd_configs.iter().cloned().map(|config| Provider::Docker(Box::new(config))));
    providers.extend(discovery.dockerswarm_sd_configs.iter().cloned().map(|config| Provider::DockerSwarm(Box::new(config))));
    providers.extend(discovery.ec2_sd_configs.iter().cloned().map(|config| Provider::Ec2(Box::new(config))));
    providers
}

impl Provider {
    /// The name of the mechanism in metrics and logs.
    pub fn kind(&self) -> &'static str {
        match self {
            Provider::File(_) => "file",
            Provider::Http(_) => "http",
            Provider::Dns(_) => "dns",
            Provider::Kubernetes(_) => "kubernetes",
            Provider::Consul(_) => "consul",
            Provider::Docker(_) => "docker",
            Provider::DockerSwarm(_) => "dockerswarm",
            Provider::Ec2(_) => "ec2",
        }
    }

    /// Discovers targets until it is aborted.
    pub(super) async fn run(&self, informers: &Arc<Informers>, results: &Arc<DiscoveryResults>) {
        let budget = results.budget;
        match self {
            Provider::File(config) => files::follow(config, results).await,
            Provider::Kubernetes(config) => kubernetes::follow(config, informers, results).await,
            Provider::Dns(config) => poll(config.refresh_interval, || discover_by_dns(config, results)).await,
            Provider::Consul(config) => {
                let client = consul::client(config);
                poll(config.refresh_interval, || consul::discover(config, &client, results)).await;
            }
            Provider::Http(config) => {
                let client = WebClient::new(&config.http_config);
                poll(config.refresh_interval, || results.ask(discover_by_http(config, &client, budget))).await;
            }
            Provider::Docker(config) => {
                let client = WebClient::new(&config.http_config);
                poll(config.refresh_interval, || results.ask(docker::containers(config, &client, budget))).await;
            }
            Provider::DockerSwarm(config) => {
                let client = WebClient::new(&config.http_config);
                poll(config.refresh_interval, || results.ask(docker::swarm(config, &client, budget))).await;
            }
            Provider::Ec2(config) => {
                let client = WebClient::new(&config.http_config);
                poll(config.refresh_interval, || results.ask(ec2::discover(config, &client, results))).await;
            }
        }
    }
}

/// Calls `refresh` at each interval, and sooner if it returns that a source has not answered.
async fn poll<F: Future<Output = bool>>(interval: Duration, refresh: impl Fn() -> F) {
    loop {
        let pause = if refresh().await { interval } else { interval.min(RETRY) };
        tokio::time::sleep(pause.max(Duration::from_secs(1))).await;
    }
}

async fn discover_by_http(config: &HttpSd, client: &WebClient, budget: DiscoveryBudget) -> Result<Vec<Block>, String> {
    let mut headers = HeaderMap::new();
    headers.insert("x-prometheus-refresh-interval-seconds", HeaderValue::from(config.refresh_interval.as_secs()));
    let response = client.get(&config.url.0, None, headers).await?;
    if response.status().as_u16() != 200 {
        return Err(format!("{} answered with status {}", config.url.redacted(), response.status().as_u16()));
    }
    let content_type = response.headers().get("content-type").and_then(|value| value.to_str().ok()).unwrap_or_default();
    target_list::check_content_type(content_type).map_err(|error| error.to_string())?;
    let url = config.url.redacted();
    let server = url.split(['/', '?']).nth(2).unwrap_or_default();
    let mut reader = AnswerReader::new(server);
    let body = reader.read(response, budget.answer_bytes_max()).await?;
    in_turn(server, || target_list::read_answer(&url, &body, budget).map(pack)).await.map_err(|error| error.to_string())
}

async fn discover_by_dns(config: &DnsSd, results: &DiscoveryResults) -> bool {
    let Ok(resolver) = &Resolver::read().await.map_err(|error| results.failures.failed(&error)) else { return false };
    // An answer has at most 64 KiB, so it needs no turn.
    let look_up = |name: String| async move {
        let records = resolver.look_up(&name, config.r#type).await;
        records.map(|records| pack([dns::group(&name, &records, config.port)]))
    };
    results.ask_each(config.names.iter().cloned().collect(), look_up).await
}
