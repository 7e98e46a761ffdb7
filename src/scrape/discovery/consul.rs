//! `consul_sd_configs`: services of a Consul catalog, polled at each refresh.

use std::collections::{BTreeSet, BinaryHeap};

use hyper::header::HeaderMap;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use scraping::discovery::consul::{group, services};
use scraping::discovery::limits::DiscoveryBudget;
use scraping::prometheus_config::Setting;
use scraping::prometheus_config::http_config::BasicAuth;
use scraping::prometheus_config::service_discovery::ConsulSd;

use super::packed::pack;
use super::results::{DiscoveryResults, in_time};
use super::turns::{AnswerReader, in_turn};
use crate::web_client::WebClient;
use crate::web_client::request::header_value;

/// The names of a section's services may take this fraction of its budget: about 50 000 by default.
const NAMES_SHARE: usize = 128;
const DATACENTER_BYTES_MAX: usize = 1 << 10;

/// The HTTP client for a catalog. Its `username` may be set outside of the HTTP settings.
pub fn client(config: &ConsulSd) -> WebClient {
    let mut http = config.http_config.clone();
    if !config.username.is_empty() || !config.password.is_zero() {
        let (username, password) = (config.username.clone(), config.password.clone());
        http.basic_auth = Some(BasicAuth { username, password, ..BasicAuth::default() });
    }
    WebClient::new(&http)
}

/// Returns whether the catalog and all services have answered.
pub async fn discover(config: &ConsulSd, client: &WebClient, results: &DiscoveryResults) -> bool {
    refresh(config, client, results).await.inspect_err(|error| results.failures.failed(error)).unwrap_or(false)
}

async fn refresh(config: &ConsulSd, client: &WebClient, results: &DiscoveryResults) -> Result<bool, String> {
    let budget = results.budget;
    let base = format!("{}://{}{}", config.scheme, config.server.0, config.path_prefix.trim_end_matches('/'));
    let datacenter = match config.datacenter.is_empty() {
        true => own_datacenter(config, client, budget, &base).await?,
        false => config.datacenter.clone(),
    };
    let conditions = conditions(config);
    let filter = parameter("filter", &config.filter);
    let names = {
        let (catalogue, _turn) = get(config, client, budget, &format!("{base}/v1/catalog/services?{conditions}{filter}")).await?;
        let names = || services(&catalogue, &config.services, &config.tags).map(|names| shortest(names, results));
        in_turn(&config.server.0, names).await.map_err(|error| error.to_string())?
    };
    let datacenter = &datacenter;
    let instances = |name: String| {
        let path = utf8_percent_encode(&name, NON_ALPHANUMERIC).to_string();
        let tags: String = config.tags.iter().map(|tag| parameter("tag", tag)).collect();
        let url = format!("{base}/v1/health/service/{path}?{conditions}{tags}{}", parameter("filter", &config.health_filter));
        async move {
            let (body, _turn) = get(config, client, budget, &url).await?;
            let blocks = || group(&name, datacenter, &config.tag_separator, &body, budget).map(|group| pack([group]));
            in_turn(&config.server.0, blocks).await.map_err(|error| error.to_string())
        }
    };
    Ok(results.ask_each(names, instances).await)
}

/// The names that fit into [`NAMES_SHARE`]. The longest are skipped.
fn shortest(names: impl Iterator<Item = String>, results: &DiscoveryResults) -> BTreeSet<String> {
    let (mut kept, mut total) = (BinaryHeap::new(), 0);
    for name in names {
        let bytes = size_of::<String>() + name.len();
        total += bytes;
        kept.push((bytes, name));
        while total > results.budget.bytes_max() / NAMES_SHARE
            && let Some((bytes, longest)) = kept.pop()
        {
            total -= bytes;
            results.failures.skipped(&longest);
        }
    }
    kept.into_iter().map(|(_, name)| name).collect()
}

async fn own_datacenter(config: &ConsulSd, client: &WebClient, budget: DiscoveryBudget, base: &str) -> Result<String, String> {
    let (body, _turn) = get(config, client, budget, &format!("{base}/v1/agent/self")).await?;
    if !model::json::is_small_tree(&body) {
        return Err("the agent's description is too large; set datacenter".to_owned());
    }
    let agent: serde_json::Value = serde_json::from_slice(&body).map_err(|error| format!("the agent's description: {error}"))?;
    let name = agent.pointer("/Config/Datacenter").and_then(serde_json::Value::as_str).filter(|name| name.len() <= DATACENTER_BYTES_MAX);
    name.map(str::to_owned).ok_or_else(|| "the agent does not name its datacenter; set datacenter".to_owned())
}

async fn get(config: &ConsulSd, client: &WebClient, budget: DiscoveryBudget, url: &str) -> Result<(Vec<u8>, AnswerReader), String> {
    let mut headers = HeaderMap::new();
    if !config.token.is_zero() {
        headers.insert("x-consul-token", header_value(&config.token.0)?);
    }
    let mut reader = AnswerReader::new(&config.server.0);
    let body = in_time(async { reader.read(client.get_ok(url, None, headers).await?, budget.answer_bytes_max()).await }).await?;
    Ok((body, reader))
}

fn conditions(config: &ConsulSd) -> String {
    let mut text = if config.allow_stale { "stale=".to_owned() } else { String::new() };
    for (name, value) in [("dc", &config.datacenter), ("ns", &config.namespace), ("partition", &config.partition)] {
        text.push_str(&parameter(name, value));
    }
    config.node_meta.iter().for_each(|(name, value)| text.push_str(&parameter("node-meta", &format!("{name}:{value}"))));
    text
}

/// A URL query parameter; empty if `value` is empty.
fn parameter(name: &str, value: &str) -> String {
    if value.is_empty() { String::new() } else { format!("&{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)) }
}
