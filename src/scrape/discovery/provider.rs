//! A common interface for all discovery mechanisms.

use std::sync::Arc;
use std::time::Duration;

use hyper::header::{HeaderMap, HeaderValue};
use scraping::discovery::limits::DiscoveryBudget;
use scraping::discovery::{dns, target_list};
use scraping::prometheus_config::ServiceDiscovery;
use scraping::prometheus_config::kubernetes_sd::KubernetesSd;
use scraping::prometheus_config::service_discovery::{ConsulSd, DnsSd, DockerSd, DockerSwarmSd, Ec2Sd, FileSd, HttpSd};
use scraping::target_group::TargetGroup;

use super::dns_client::Resolver;
use super::results::{DiscoveryResults, Refresh, in_time};
use super::{consul, docker, ec2, files, kubernetes};
use crate::system::blocking::spawn_blocking;
use crate::web_client::WebClient;
use crate::web_client::answer::read_whole;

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
    pub async fn run(self, results: Arc<DiscoveryResults>) {
        let (results, budget) = (&*results, results.budget);
        match self {
            Provider::File(config) => files::follow(config, results).await,
            Provider::Kubernetes(config) => kubernetes::follow(*config, results).await,
            Provider::Dns(config) => poll(config.refresh_interval, results, || discover_by_dns(&config, results)).await,
            Provider::Consul(config) => {
                let client = consul::client(&config);
                poll(config.refresh_interval, results, || consul::discover(&config, &client, results)).await;
            }
            Provider::Http(config) => {
                let client = WebClient::new(&config.http_config);
                poll(config.refresh_interval, results, || in_time(discover_by_http(&config, &client, budget))).await;
            }
            Provider::Docker(config) => {
                let client = WebClient::new(&config.http_config);
                poll(config.refresh_interval, results, || in_time(docker::containers(&config, &client, budget))).await;
            }
            Provider::DockerSwarm(config) => {
                let client = WebClient::new(&config.http_config);
                poll(config.refresh_interval, results, || in_time(docker::swarm(&config, &client, budget))).await;
            }
            Provider::Ec2(config) => {
                let client = WebClient::new(&config.http_config);
                poll(config.refresh_interval, results, || in_time(ec2::discover(&config, &client, results))).await;
            }
        }
    }
}

/// Calls `discover` at each interval, and sooner after a failure.
async fn poll<R, F>(interval: Duration, results: &DiscoveryResults, discover: impl Fn() -> F)
where
    R: Into<Refresh>,
    F: Future<Output = Result<R, String>>,
{
    loop {
        let refresh: Result<Refresh, String> = discover().await.map(Into::into);
        let pause = if refresh.as_ref().is_ok_and(|refresh| refresh.unanswered.is_empty()) { interval } else { interval.min(RETRY) };
        match refresh {
            Ok(refresh) => results.found(refresh),
            Err(error) => results.failed(&error),
        }
        tokio::time::sleep(pause.max(Duration::from_secs(1))).await;
    }
}

async fn discover_by_http(config: &HttpSd, client: &WebClient, budget: DiscoveryBudget) -> Result<Vec<TargetGroup>, String> {
    let mut headers = HeaderMap::new();
    headers.insert("x-prometheus-refresh-interval-seconds", HeaderValue::from(config.refresh_interval.as_secs()));
    let response = client.get(&config.url.0, None, headers).await?;
    if response.status().as_u16() != 200 {
        return Err(format!("{} answered with status {}", config.url.redacted(), response.status().as_u16()));
    }
    let content_type = response.headers().get("content-type").and_then(|value| value.to_str().ok()).unwrap_or_default();
    target_list::check_content_type(content_type).map_err(|error| error.to_string())?;
    let body = read_whole(response, budget.answer_bytes_max()).await?;
    let url = config.url.redacted();
    let reading = spawn_blocking(move || target_list::read_answer(&url, &body, budget));
    reading.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

async fn discover_by_dns(config: &DnsSd, results: &DiscoveryResults) -> Result<Refresh, String> {
    let resolver = &Resolver::read().await?;
    let look_up = |name: String| async move {
        let records = resolver.look_up(&name, config.r#type).await;
        records.map(|records| dns::group(&name, &records, config.port))
    };
    Ok(results.ask_each(&config.names, look_up).await)
}
