//! `tern admin …`: one HTTP request to a member, and its JSON answer. The members forward what only a leader can do.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::{Method, Request, Response, StatusCode, header};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::http_config::HttpConfig;

/// Replacing a node copies its shards, which takes as long as it takes.
const TIMEOUT: Duration = Duration::from_secs(600);

const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Until an answer begins: a large one is gathered first.
const HEAD_TIMEOUT: Duration = Duration::from_secs(120);

/// What `tern admin` can ask for.
#[derive(Clone, Debug)]
pub enum AdminRequest {
    /// This node's view of the cluster.
    Health,
    /// With the views of all nodes.
    Status,
    /// What all nodes have not stored.
    RefusedSamples,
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
            AdminRequest::Members => (Method::GET, format!("{BASE}/members")),
            AdminRequest::Remove { node } => (Method::POST, format!("{BASE}/remove?node={node}")),
            AdminRequest::Replace { old, new } => (Method::POST, format!("{BASE}/replace?old={old}&new={new}")),
            AdminRequest::TransferLeader { group, to: None } => (Method::POST, format!("{BASE}/transfer-leader?group={group}")),
            AdminRequest::TransferLeader { group, to: Some(to) } => (Method::POST, format!("{BASE}/transfer-leader?group={group}&to={to}")),
        }
    }
}

/// Sends the request to the first node that answers, and returns the answer's `data`; an error answer is an error.
pub async fn run(cluster: &Reached, request: &AdminRequest) -> anyhow::Result<Value> {
    let config = &cluster.config;
    let (last, others) = cluster.addresses.split_last().context("no address")?;
    for address in others {
        // Only a question is asked twice.
        if call(address, config, &AdminRequest::Health, STATUS_TIMEOUT).await.is_ok() {
            return call(address, config, request, TIMEOUT).await;
        }
    }
    call(last, config, request, TIMEOUT).await
}

/// Ids and gRPC addresses of the members of the cluster that the node at this HTTP address belongs to.
pub async fn members(address: &str) -> anyhow::Result<BTreeMap<u64, String>> {
    let status = call(address, &HttpConfig::default(), &AdminRequest::Health, STATUS_TIMEOUT).await?;
    let listed = status["members"].as_array().into_iter().flatten();
    let living = listed.filter(|member| member["state"] != "removed");
    let members: BTreeMap<u64, String> =
        living.filter_map(|member| Some((member["id"].as_u64()?, member["grpc"].as_str()?.into()))).collect();
    anyhow::ensure!(!members.is_empty(), "{address} knows no members yet");
    Ok(members)
}

async fn call(address: &str, config: &HttpConfig, request: &AdminRequest, timeout: Duration) -> anyhow::Result<Value> {
    let answer = tokio::time::timeout(timeout, exchange(address.trim_end_matches('/'), config, request)).await;
    let (status, body) = answer.with_context(|| format!("{address} did not answer within {} s", timeout.as_secs()))??;
    let parsed: Result<Value, _> = serde_json::from_slice(&body);
    let text = || String::from_utf8_lossy(&body).trim_end().to_string();
    let Ok(mut json) = parsed else { anyhow::bail!("{address} answered {status}: {}", text()) };
    if !status.is_success() {
        anyhow::bail!("{}", json["error"].as_str().unwrap_or("the node refused without a reason"));
    }
    Ok(json["data"].take())
}

async fn exchange(address: &str, config: &HttpConfig, request: &AdminRequest) -> anyhow::Result<(StatusCode, Bytes)> {
    let (method, path) = request.method_and_path();
    let response = open(address, config, &Ask { method, path, body: Bytes::new() }).await?;
    let status = response.status();
    Ok((status, response.into_body().collect().await?.to_bytes()))
}

/// Any request, with its whole body.
#[derive(Clone, Debug)]
pub struct Ask {
    pub method: Method,
    pub path: String,
    pub body: Bytes,
}

impl Ask {
    pub fn get(path: impl Into<String>) -> Ask {
        Ask { method: Method::GET, path: path.into(), body: Bytes::new() }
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
    /// Whether a part of the request may be taken: no credentials or address is wrong.
    pub fn is_about_content(&self) -> bool {
        [StatusCode::BAD_REQUEST, StatusCode::PAYLOAD_TOO_LARGE, StatusCode::UNPROCESSABLE_ENTITY].contains(&self.status)
    }
}

/// The nodes of a cluster, and how to come in.
pub struct Reached {
    /// `HOST:PORT`, with `https://` in front where the node speaks TLS. A path behind it goes before that of each request.
    pub addresses: Vec<String>,
    pub config: HttpConfig,
}

impl Reached {
    /// One of its nodes alone.
    pub fn at(&self, address: String) -> Reached {
        Reached { addresses: vec![address], config: self.config.clone() }
    }

    /// The answer of the first node that has one, from its head on; [`Refused`] when all refuse, or one says that the request is wrong.
    pub async fn ask(&self, ask: &Ask) -> anyhow::Result<Response<Incoming>> {
        let mut failure = None;
        for address in &self.addresses {
            let answer = tokio::time::timeout(HEAD_TIMEOUT, open(address, &self.config, ask)).await;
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
}

async fn refusal(response: Response<Incoming>) -> anyhow::Error {
    let status = response.status();
    match response.into_body().collect().await {
        Ok(body) => Refused { status, text: String::from_utf8_lossy(&body.to_bytes()).trim_end().to_owned() }.into(),
        Err(error) => error.into(),
    }
}

async fn open(address: &str, config: &HttpConfig, ask: &Ask) -> anyhow::Result<Response<Incoming>> {
    let (is_secure, authority) = match address.strip_prefix("https://") {
        Some(authority) => (true, authority),
        None => (false, address.strip_prefix("http://").unwrap_or(address)),
    };
    // As that of a VictoriaMetrics cluster: http://vmselect:8481/select/0/prometheus
    let (authority, folder) = authority.split_once('/').unwrap_or((authority, ""));
    let folder = folder.trim_end_matches('/');
    let path = if folder.is_empty() { ask.path.clone() } else { format!("/{folder}{}", ask.path) };
    let mut request = Request::builder().method(&ask.method).uri(path).header(header::HOST, authority);
    if let Some(authorization) = &config.authorization {
        let mut value = header::HeaderValue::from_str(authorization).map_err(|_| anyhow::anyhow!("the credentials fit no header"))?;
        value.set_sensitive(true);
        request = request.header(header::AUTHORIZATION, value);
    }
    let request = request.body(Full::new(ask.body.clone()))?;
    let reaching = || format!("reach {address}; is the node up?");
    let has_port = authority.rsplit(']').next().is_some_and(|rest| rest.contains(':'));
    let target = if has_port { authority.to_owned() } else { format!("{authority}:{}", if is_secure { 443 } else { 80 }) };
    let connecting = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(target));
    let stream = connecting.await.with_context(reaching)?.with_context(reaching)?;
    if !is_secure {
        return send(stream, request).await.with_context(reaching);
    }
    let host = if has_port { authority.rsplit_once(':').map_or(authority, |(host, _)| host) } else { authority }.trim_matches(['[', ']']);
    let name = config.tls.server_name.as_deref().unwrap_or(host);
    let stream = config.client_tls()?.connect(stream, name).await.with_context(|| format!("speak TLS with {address}"))?;
    send(stream, request).await.with_context(reaching)
}

async fn send<S>(stream: S, request: Request<Full<Bytes>>) -> anyhow::Result<Response<Incoming>>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // Ends with the sender and the answer.
    tokio::spawn(connection);
    Ok(sender.send_request(request).await?)
}
