//! `docker_sd_configs` and `dockerswarm_sd_configs`: containers of an engine; services, tasks or nodes of a swarm.

use std::collections::BTreeMap;

use hyper::header::HeaderMap;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use scraping::discovery::limits::DiscoveryBudget;
use scraping::discovery::{DiscoveryError, docker, docker_swarm};
use scraping::prometheus_config::WebUrl;
use scraping::prometheus_config::service_discovery::{DockerSd, DockerSwarmSd, Filter, SwarmRole};
use scraping::target_group::TargetGroup;

use super::packed::{Block, pack};
use super::turns::{AnswerReader, in_turn};
use crate::web_client::WebClient;

/// Where the engine listens.
struct Engine<'a> {
    client: &'a WebClient,
    budget: DiscoveryBudget,
    reader: AnswerReader,
    base: String,
    unix_socket: Option<&'a str>,
}

impl<'a> Engine<'a> {
    fn new(host: &'a WebUrl, client: &'a WebClient, budget: DiscoveryBudget) -> Engine<'a> {
        let address = host.0.trim_end_matches('/');
        let reader = AnswerReader::new(address);
        match address.split_once("://") {
            Some(("unix", path)) => Engine { client, budget, reader, base: "http://localhost".to_owned(), unix_socket: Some(path) },
            Some(("tcp", address)) => Engine { client, budget, reader, base: format!("http://{address}"), unix_socket: None },
            _ => Engine { client, budget, reader, base: address.to_owned(), unix_socket: None },
        }
    }

    async fn list(&mut self, path: &str) -> Result<Vec<u8>, String> {
        let in_path = |error: String| format!("{path}: {error}");
        let response = self.client.get_ok(&format!("{}{path}", self.base), self.unix_socket, HeaderMap::new()).await.map_err(in_path)?;
        let body = self.reader.read(response, self.budget.answer_bytes_max()).await.map_err(in_path)?;
        in_turn(&self.base, || self.budget.check_json(&body)).await.map_err(|error| format!("{path}: {error}"))?;
        Ok(body)
    }

    async fn build(&self, group: impl FnOnce() -> Result<TargetGroup, DiscoveryError>) -> Result<Vec<Block>, String> {
        in_turn(&self.base, || group().map(|group| pack([group]))).await.map_err(|error| error.to_string())
    }
}

/// `?filters={"name":["value"]}`
fn filters(filters: &[Filter]) -> String {
    if filters.is_empty() {
        return String::new();
    }
    let mut by_name: BTreeMap<&str, Vec<&String>> = BTreeMap::new();
    filters.iter().for_each(|filter| by_name.entry(&filter.name).or_default().extend(&filter.values));
    format!("?filters={}", utf8_percent_encode(&serde_json::json!(by_name).to_string(), NON_ALPHANUMERIC))
}

pub async fn containers(config: &DockerSd, client: &WebClient, budget: DiscoveryBudget) -> Result<Vec<Block>, String> {
    let mut engine = Engine::new(&config.host, client, budget);
    let containers = engine.list(&format!("/containers/json{}", filters(&config.filters))).await?;
    let networks = engine.list("/networks").await?;
    engine.build(|| docker::group(config, &containers, &networks, budget)).await
}

pub async fn swarm(config: &DockerSwarmSd, client: &WebClient, budget: DiscoveryBudget) -> Result<Vec<Block>, String> {
    let mut engine = Engine::new(&config.host, client, budget);
    // Filters apply only to the objects of the role.
    let of_role = |role| if config.role == Some(role) { filters(&config.filters) } else { String::new() };
    match config.role.unwrap_or_default() {
        SwarmRole::Nodes => {
            let nodes = engine.list(&format!("/nodes{}", of_role(SwarmRole::Nodes))).await?;
            engine.build(|| docker_swarm::nodes(config.port, &nodes, budget)).await
        }
        SwarmRole::Services => {
            let services = engine.list(&format!("/services{}", of_role(SwarmRole::Services))).await?;
            let networks = engine.list("/networks").await?;
            engine.build(|| docker_swarm::services(config.port, &services, &networks, budget)).await
        }
        SwarmRole::Tasks => {
            let tasks = engine.list(&format!("/tasks{}", of_role(SwarmRole::Tasks))).await?;
            let (services, nodes, networks) =
                (engine.list("/services").await?, engine.list("/nodes").await?, engine.list("/networks").await?);
            engine.build(|| docker_swarm::tasks(config.port, &tasks, &services, &nodes, &networks, budget)).await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn engines_are_reached_by_socket_or_address() {
        let client = WebClient::new(&scraping::prometheus_config::HttpConfig::default());
        let reached = |host: &str| {
            let host = WebUrl(host.to_owned());
            let engine = Engine::new(&host, &client, DiscoveryBudget::new(1 << 20));
            (engine.base.clone(), engine.unix_socket.map(str::to_owned))
        };
        assert_eq!(reached("unix:///run/docker.sock"), ("http://localhost".to_owned(), Some("/run/docker.sock".to_owned())));
        assert_eq!(reached("tcp://h:2375/"), ("http://h:2375".to_owned(), None));
        assert_eq!(reached("https://h:2376").0, "https://h:2376");
    }

    #[test]
    fn filters_of_one_name_are_a_list() {
        let filter = |name: &str, value: &str| Filter { name: name.to_owned(), values: vec![value.to_owned()] };
        let text = filters(&[filter("label", "a"), filter("label", "b")]);
        assert_eq!(percent_encoding::percent_decode_str(&text).decode_utf8_lossy(), r#"?filters={"label":["a","b"]}"#);
    }
}
