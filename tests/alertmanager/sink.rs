//! A webhook receiver for tests: records notifications with their times, and fails on request.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::scenario_file::{Received, Trouble};
use crate::support::now_ms;

#[derive(Default)]
struct State {
    received: Mutex<Vec<Received>>,
    troubles: Mutex<BTreeMap<String, Trouble>>,
}

/// Ends when it is dropped.
pub struct Sink {
    pub address: SocketAddr,
    state: Arc<State>,
    serving: JoinHandle<()>,
}

impl Sink {
    pub async fn start() -> anyhow::Result<Sink> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (address, state) = (listener.local_addr()?, Arc::<State>::default());
        let served = Arc::clone(&state);
        let serving = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let state = Arc::clone(&served);
                let service = service_fn(move |request| take(Arc::clone(&state), request));
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
        Ok(Sink { address, state, serving })
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub fn set_trouble(&self, sink: &str, trouble: Trouble) {
        self.state.troubles.lock().insert(sink.to_owned(), trouble);
    }

    pub fn received(&self) -> Vec<Received> {
        self.state.received.lock().clone()
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

async fn take(state: Arc<State>, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let at_ms = now_ms();
    let sink = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
    let key = request.headers().get("idempotency-key").and_then(|key| key.to_str().ok()).unwrap_or_default().to_owned();
    let body = request.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let trouble = state.troubles.lock().get(&sink).copied().filter(|trouble| at_ms < trouble.until_ms);
    let body = serde_json::from_slice(&body).unwrap_or_default();
    state.received.lock().push(Received { at_ms, sink, key, body, counts: trouble.is_none() });
    let Trouble { answer, delay_ms, .. } = trouble.unwrap_or_default();
    tokio::time::sleep(Duration::from_millis(delay_ms.unsigned_abs())).await;
    let mut response = Response::new(Full::default());
    *response.status_mut() = answer.and_then(|status| hyper::StatusCode::from_u16(status).ok()).unwrap_or_default();
    Ok(response)
}
