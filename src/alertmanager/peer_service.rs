//! The server side of [`AlertManager`]: handles the calls that other nodes forward to the leader.

use std::sync::Arc;

use bytes::Bytes;
use proto::alerting as wire;
use proto::alerting::alerting_server::{Alerting, AlertingServer};
use tokio::runtime::Handle;
use tokio::sync::OnceCell;
use tonic::{Request, Response, Status};

use super::handle::{AlertManager, MESSAGE_BYTES_MAX};
use crate::large_calls::{LargeCalls, large_answer};
use crate::peers::run_on;

/// Registered before the manager exists, because a node starts with all its routes. Until then it answers `UNAVAILABLE`.
#[derive(Clone)]
pub struct AlertingService {
    manager: Arc<OnceCell<Arc<AlertManager>>>,
    /// The runtime that handles calls, so that they do not delay heartbeats on Raft's threads, where they arrive.
    workers: Handle,
}

impl AlertingService {
    pub fn new(workers: Handle) -> AlertingService {
        AlertingService { manager: Arc::default(), workers }
    }

    /// Called once, when the node has started.
    pub fn attach(&self, manager: Arc<AlertManager>) {
        let _ = self.manager.set(manager);
    }

    pub fn into_server(self) -> LargeCalls<AlertingServer<AlertingService>> {
        let server = AlertingServer::new(self).max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX);
        LargeCalls::new(server, MESSAGE_BYTES_MAX)
    }

    async fn work<T, F>(&self, work: impl FnOnce(Arc<AlertManager>) -> F) -> Result<Response<T>, Status>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Status>> + Send + 'static,
    {
        let manager = self.manager.get().cloned().ok_or_else(|| Status::unavailable("the node is starting"))?;
        run_on(&self.workers, work(manager)).await.map(Response::new)
    }
}

#[tonic::async_trait]
impl Alerting for AlertingService {
    async fn post_alerts(&self, request: Request<wire::PostAlertsRequest>) -> Result<Response<wire::PostAlertsReply>, Status> {
        self.work(|manager| async move { manager.post_for_peer(request.into_inner()).await }).await
    }

    async fn call_api(&self, request: Request<wire::ApiCall>) -> Result<Response<wire::ApiAnswer>, Status> {
        let answer = self.work(|manager| async move { manager.call_for_peer(request.into_inner()).await }).await?.into_inner();
        // Not `Unavailable`: the caller retries that, and each retry would build the list again.
        large_answer(answer.body.as_ref().map_or(0, Bytes::len), || answer).map_err(|full| Status::resource_exhausted(full.message()))
    }
}
