//! The receiver of notifications: a server that takes webhooks and records them.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::Context;
use http_body_util::{BodyExt, Empty};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use crate::history::Action;
use crate::workload::field::Field;

/// Serves until it is dropped.
pub struct Sink {
    address: SocketAddr,
    told: Arc<Mutex<BTreeSet<(u64, bool)>>>,
    serving: JoinHandle<()>,
}

impl Sink {
    /// Listens where the nodes of the network reach it.
    pub async fn listen(field: &Arc<Field>, address: Ipv4Addr) -> anyhow::Result<Arc<Sink>> {
        let listener = TcpListener::bind((address, 0)).await.context("listen for notifications")?;
        let (address, told) = (listener.local_addr()?, Arc::default());
        let serving = tokio::spawn(serve(listener, field.clone(), Arc::clone(&told)));
        Ok(Arc::new(Sink { address, told, serving }))
    }

    pub fn url(&self) -> String {
        format!("http://{}/", self.address)
    }

    /// Whether a notification was received that an episode began, or that it ended.
    pub fn was_told(&self, episode: u64, is_firing: bool) -> bool {
        self.told.lock().unwrap_or_else(PoisonError::into_inner).contains(&(episode, is_firing))
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

async fn serve(listener: TcpListener, field: Arc<Field>, told: Arc<Mutex<BTreeSet<(u64, bool)>>>) {
    loop {
        // A connection that failed before it was accepted is the sender's problem.
        let Ok((stream, peer)) = listener.accept().await else { continue };
        let (field, told, node) = (field.clone(), told.clone(), node_at(peer.ip()));
        let service = service_fn(move |request| take(field.clone(), told.clone(), node, request));
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    }
}

/// The network gives the nodes the host parts 1, 2, …
fn node_at(address: IpAddr) -> u64 {
    match address {
        IpAddr::V4(address) => address.octets()[3].into(),
        IpAddr::V6(_) => 0,
    }
}

async fn take(
    field: Arc<Field>,
    told: Arc<Mutex<BTreeSet<(u64, bool)>>>,
    node: u64,
    request: Request<Incoming>,
) -> Result<Response<Empty<Bytes>>, hyper::Error> {
    let key = request.headers().get("idempotency-key").and_then(|key| key.to_str().ok()).unwrap_or_default().to_owned();
    // An incomplete request does not count as received.
    let body = request.into_body().collect().await?.to_bytes();
    let at_ns = field.now_ns();
    let message: Value = serde_json::from_slice(&body).unwrap_or_default();
    for alert in message["alerts"].as_array().into_iter().flatten() {
        let Some(episode) = alert["labels"]["episode"].as_str().and_then(|text| text.parse().ok()) else { continue };
        let is_firing = alert["status"] == "firing";
        field.record(0, node, at_ns, Action::AlertTold { episode, is_firing, key: key.clone() });
        told.lock().unwrap_or_else(PoisonError::into_inner).insert((episode, is_firing));
    }
    Ok(Response::new(Empty::new()))
}
