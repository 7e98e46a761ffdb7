//! `tern admin …`: one HTTP request to a member, and its JSON answer. The members forward what only a leader can do.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::{Method, StatusCode};
use scraping::prometheus_config::HttpConfig;
use serde_json::Value;

use crate::trust::RENEWAL;
use crate::web_client::answer::Response;
use crate::web_client::request::Request;
use crate::web_client::{Limits, WebClient, read_http_config};

/// Replacing a node copies its shards, which can take long.
const TIMEOUT: Duration = Duration::from_secs(600);

const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for the response headers; a large response is assembled before they are sent.
const HEAD_TIMEOUT: Duration = Duration::from_secs(120);

/// What `tern admin` can ask for.
#[derive(Clone, Debug)]
pub enum AdminRequest {
    /// This node's view of the cluster.
    Health,
    /// The views of all nodes.
    Status,
    /// The samples that the nodes have rejected.
    RefusedSamples,
    /// All rules with their health, without their alerts.
    Rules,
    Members,
    Remove {
        node: u64,
    },
    Replace {
        old: u64,
        new: u64,
    },
    TransferLeader {
        group: u64,
        to: Option<u64>,
    },
}

impl AdminRequest {
    fn method_and_path(&self) -> (Method, String) {
        const BASE: &str = "/api/v1/admin/cluster";
        match self {
            AdminRequest::Health => (Method::GET, "/api/v1/status/cluster".to_string()),
            AdminRequest::Status => (Method::GET, "/api/v1/status/cluster?nodes=all".to_string()),
            AdminRequest::RefusedSamples => (Method::GET, "/api/v1/status/refused_samples".to_string()),
            AdminRequest::Rules => (Method::GET, "/api/v1/rules?exclude_alerts=true".to_string()),
            AdminRequest::Members => (Method::GET, format!("{BASE}/members")),
            AdminRequest::Remove { node } => (Method::POST, format!("{BASE}/remove?node={node}")),
            AdminRequest::Replace { old, new } => (Method::POST, format!("{BASE}/replace?old={old}&new={new}")),
            AdminRequest::TransferLeader { group, to: None } => (Method::POST, format!("{BASE}/transfer-leader?group={group}")),
            AdminRequest::TransferLeader { group, to: Some(to) } => (Method::POST, format!("{BASE}/transfer-leader?group={group}&to={to}")),
        }
    }
}

/// Sends the request to the first node that answers, and returns the answer's `data`; an error answer is an error.
pub async fn run(cluster: &ClusterClient, request: &AdminRequest) -> anyhow::Result<Value> {
    let client = &cluster.client;
    let (last, others) = cluster.addresses.split_last().context("no address")?;
    let mut skipped = String::new();
    for address in others {
        // Probe with a read-only request, so that the real one is sent only once.
        match call(address, client, &AdminRequest::Health, STATUS_TIMEOUT).await {
            Ok(_) => return call(address, client, request, TIMEOUT).await,
            Err(error) => skipped.push_str(&format!("\n  {error:#}")),
        }
    }
    match call(last, client, request, TIMEOUT).await {
        Err(error) if !others.is_empty() => anyhow::bail!(
            "{error:#}\nThe other nodes were tried first:{skipped}\nIf nodes have new addresses, run `tern move`; see Watchdog in the runbook."
        ),
        answer => answer,
    }
}

/// Ids and gRPC addresses of the members of the cluster that the node at this HTTP address belongs to.
pub async fn members(address: &str) -> anyhow::Result<BTreeMap<u64, String>> {
    let status = call(address, &client(&HttpConfig::default()), &AdminRequest::Health, STATUS_TIMEOUT).await?;
    let listed = status["members"].as_array().into_iter().flatten();
    let living = listed.filter(|member| member["state"] != "removed");
    let members: BTreeMap<u64, String> =
        living.filter_map(|member| Some((member["id"].as_u64()?, member["grpc"].as_str()?.into()))).collect();
    anyhow::ensure!(!members.is_empty(), "{address} knows no members yet");
    Ok(members)
}

async fn call(address: &str, client: &WebClient, request: &AdminRequest, timeout: Duration) -> anyhow::Result<Value> {
    let answer = tokio::time::timeout(timeout, exchange(address.trim_end_matches('/'), client, request)).await;
    let (status, body) = answer.with_context(|| format!("{address} did not answer within {} s", timeout.as_secs()))??;
    let parsed: Result<Value, _> = serde_json::from_slice(&body);
    let text = || String::from_utf8_lossy(&body).trim_end().to_string();
    let Ok(mut json) = parsed else { anyhow::bail!("{address} answered {status}: {}", text()) };
    if !status.is_success() {
        anyhow::bail!("{}", json["error"].as_str().unwrap_or("the node refused without a reason"));
    }
    Ok(json["data"].take())
}

async fn exchange(address: &str, client: &WebClient, request: &AdminRequest) -> anyhow::Result<(StatusCode, Bytes)> {
    let (method, path) = request.method_and_path();
    let response = open(address, client, &ApiRequest { method, path, body: Bytes::new() }).await?;
    let status = response.status();
    Ok((status, response.collect().await?.to_bytes()))
}

/// Any request, with its whole body.
#[derive(Clone, Debug)]
pub struct ApiRequest {
    pub method: Method,
    pub path: String,
    pub body: Bytes,
}

impl ApiRequest {
    pub fn get(path: impl Into<String>) -> ApiRequest {
        ApiRequest { method: Method::GET, path: path.into(), body: Bytes::new() }
    }
}

/// A node answered with an error.
#[derive(Debug, thiserror::Error)]
#[error("{status}: {text}")]
pub struct Refused {
    pub status: StatusCode,
    text: String,
}

impl Refused {
    /// Whether the error is about the request's content, not its credentials or address, so that a part of it may be accepted.
    pub fn is_about_content(&self) -> bool {
        [StatusCode::BAD_REQUEST, StatusCode::PAYLOAD_TOO_LARGE, StatusCode::UNPROCESSABLE_ENTITY].contains(&self.status)
    }
}

/// The addresses of a cluster's nodes, and the credentials for them.
pub struct ClusterClient {
    /// `HOST:PORT`, preceded by `https://` if the node uses TLS. A path after it is prefixed to that of each request.
    pub addresses: Vec<String>,
    client: Arc<WebClient>,
}

impl ClusterClient {
    /// `http_config` is a file as promtool takes it (`--http.config.file`).
    pub fn new(addresses: Vec<String>, http_config: Option<&Path>) -> anyhow::Result<ClusterClient> {
        let config = http_config.map(read_http_config).transpose()?.unwrap_or_default();
        Ok(ClusterClient { addresses, client: Arc::new(client(&config)) })
    }

    /// The same client for just one of the nodes.
    pub fn at(&self, address: String) -> ClusterClient {
        ClusterClient { addresses: vec![address], client: Arc::clone(&self.client) }
    }

    /// The same client, which asks the node with this index first. The index wraps around.
    pub fn starting_at(&self, index: usize) -> ClusterClient {
        let addresses = self.addresses.iter().cycle().skip(index).take(self.addresses.len()).cloned().collect();
        ClusterClient { addresses, client: Arc::clone(&self.client) }
    }

    /// The response of the first node that accepts the request, with its body unread. [`Refused`] when all refuse, or one says that the
    /// request is invalid.
    pub async fn ask(&self, ask: &ApiRequest) -> anyhow::Result<Response> {
        let mut failure = None;
        for address in &self.addresses {
            let answer = tokio::time::timeout(HEAD_TIMEOUT, open(address, &self.client, ask)).await;
            let answer = answer.with_context(|| format!("{address} did not answer within {} s", HEAD_TIMEOUT.as_secs())).flatten();
            let error = match answer {
                Ok(response) if response.status().is_success() => return Ok(response),
                Ok(response) => refusal(response).await,
                Err(error) => error,
            };
            // Another node would say the same of a bad request.
            if error.downcast_ref::<Refused>().is_some_and(|refused| refused.status.is_client_error()) {
                return Err(error);
            }
            failure = Some(error);
        }
        Err(failure.unwrap_or_else(|| anyhow::anyhow!("no address")))
    }

    /// The `data` of the JSON response to a GET. Fails like [`Self::ask`].
    pub async fn data(&self, path: &str) -> anyhow::Result<Value> {
        let body = self.ask(&ApiRequest::get(path)).await?.collect().await?.to_bytes();
        Ok(serde_json::from_slice::<Value>(&body).with_context(|| format!("read the answer to {path}"))?["data"].take())
    }
}

async fn refusal(response: Response) -> anyhow::Error {
    let status = response.status();
    match response.collect().await {
        Ok(body) => Refused { status, text: String::from_utf8_lossy(&body.to_bytes()).trim_end().to_owned() }.into(),
        Err(error) => error.into(),
    }
}

fn client(config: &HttpConfig) -> WebClient {
    WebClient::with_limits(
        config,
        Limits { connect_timeout: CONNECT_TIMEOUT, silence_timeout: HEAD_TIMEOUT, is_admin: true, ..Limits::default() },
    )
}

async fn open(address: &str, client: &WebClient, ask: &ApiRequest) -> anyhow::Result<Response> {
    let scheme = if address.contains("://") { "" } else { "http://" };
    // It may have a path, as that of a VictoriaMetrics cluster: http://vmselect:8481/select/0/prometheus
    let url = format!("{scheme}{}{}", address.trim_end_matches('/'), ask.path);
    let request = Request::new(ask.method.clone(), &url).map_err(anyhow::Error::msg).with_context(|| address.to_owned())?;
    let answer = client.send(request.with_body(ask.body.clone())).await;
    let explain = |error: String| match error.to_lowercase().contains("expired") {
        true => anyhow::anyhow!("{error}. {RENEWAL}"),
        false => anyhow::Error::msg(error),
    };
    answer.map_err(explain).with_context(|| format!("reach {address}"))
}
