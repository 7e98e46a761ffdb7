//! The server side of [`AlertManager`]: handles the calls that other nodes forward to the leader.

use std::sync::Arc;

use proto::alerting as wire;
use proto::alerting::alerting_server::{Alerting, AlertingServer};
use tokio::runtime::Handle;
use tokio::sync::OnceCell;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Request, Response, Status};

use super::handle::{AlertManager, MESSAGE_BYTES_MAX};
use crate::large_calls::LargeCalls;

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

/// Runs `work` until it ends or its caller disconnects. Limits count a request only while its caller waits, so abandoned ones are
/// cancelled.
async fn run_on<T, F>(workers: &Handle, work: F) -> Result<T, Status>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Status>> + Send + 'static,
{
    AbortOnDropHandle::new(workers.spawn(work)).await.map_err(|error| Status::internal(error.to_string()))?
}

#[tonic::async_trait]
impl Alerting for AlertingService {
    async fn post_alerts(&self, request: Request<wire::PostAlertsRequest>) -> Result<Response<wire::PostAlertsReply>, Status> {
        self.work(|manager| async move { manager.post_for_peer(request.into_inner()).await }).await
    }

    async fn call_api(&self, request: Request<wire::ApiCall>) -> Result<Response<wire::ApiAnswer>, Status> {
        self.work(|manager| async move { manager.call_for_peer(request.into_inner()).await }).await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_forwarded_call_is_dropped_when_its_caller_has_gone() {
        let (body, is_dropped) = oneshot::channel::<()>();
        let queued = async move {
            let _body = body;
            std::future::pending::<Result<(), Status>>().await
        };
        assert!(run_on(&Handle::current(), queued).now_or_never().is_none());
        assert!(tokio::time::timeout(Duration::from_secs(60), is_dropped).await.is_ok());
    }
}
