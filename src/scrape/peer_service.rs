//! The server side of `scrape.proto`.

use std::sync::Arc;

use proto::scrape as wire;
use proto::scrape::scrape_server::{Scrape, ScrapeServer};
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, Semaphore};
use tonic::{Request, Response, Status};

use super::scraper::Scraper;
use super::sharing::leader::receive_list;
use super::sharing::target_list::{MESSAGE_BYTES_MAX, encode};
use crate::large_calls::LargeCalls;
use crate::peers::{answer_readers, run_on};
use crate::system::blocking::spawn_blocking;

/// Separate slots, so that requests for metadata do not make this node's targets look unavailable.
static HEALTH_CALLS: Semaphore = Semaphore::const_new(2);
static METADATA_CALLS: Semaphore = Semaphore::const_new(2);

/// Registered before the scraper exists, because a node starts with all its routes. Until then it answers `UNAVAILABLE`.
#[derive(Clone)]
pub struct ScrapeService {
    scraper: Arc<OnceCell<Arc<Scraper>>>,
    /// The runtime of scrapes. A target decides what a request to it costs, so none may run on Raft's threads, where calls arrive.
    workers: Handle,
}

impl ScrapeService {
    pub fn new(workers: Handle) -> ScrapeService {
        ScrapeService { scraper: Arc::default(), workers }
    }

    /// Called once, when the node has started.
    pub fn attach(&self, scraper: Arc<Scraper>) {
        let _ = self.scraper.set(scraper);
    }

    pub fn into_server(self) -> LargeCalls<ScrapeServer<ScrapeService>> {
        let server = ScrapeServer::new(self).max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX);
        LargeCalls::new(server, MESSAGE_BYTES_MAX)
    }

    fn scraper(&self) -> Result<&Arc<Scraper>, Status> {
        self.scraper.get().ok_or_else(|| Status::unavailable("the node is starting"))
    }
}

#[tonic::async_trait]
impl Scrape for ScrapeService {
    async fn set_targets(&self, request: Request<wire::SetTargetsRequest>) -> Result<Response<wire::SetTargetsReply>, Status> {
        let scraper = self.scraper()?;
        receive_list(scraper.node(), scraper.cluster_targets(), request.into_inner()).await?;
        Ok(Response::new(wire::SetTargetsReply {}))
    }

    async fn get_targets(&self, _: Request<wire::GetTargetsRequest>) -> Result<Response<wire::SetTargetsRequest>, Status> {
        let known = self.scraper()?.cluster_targets().list();
        let version = Some(known.version);
        let packed = spawn_blocking(move || encode(&known.found)).await.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(wire::SetTargetsRequest { version, list: packed? }))
    }

    async fn reach(&self, request: Request<wire::ReachRequest>) -> Result<Response<wire::ReachReply>, Status> {
        let (scraper, target) = (Arc::clone(self.scraper()?), request.into_inner().target.unwrap_or_default());
        run_on(&self.workers, async move { Ok(Response::new(wire::ReachReply { is_reached: scraper.reaches(&target).await })) }).await
    }

    async fn health(&self, _: Request<wire::HealthRequest>) -> Result<Response<wire::HealthReply>, Status> {
        let scraper = Arc::clone(self.scraper()?);
        let list = move || {
            let health = scraper.own_health().into_iter().map(|((job, hash), outcome)| wire::TargetHealth {
                target: Some(wire::TargetId { job, hash }),
                is_up: outcome.failure.is_none(),
                error: outcome.failure.or(outcome.warning).unwrap_or_default(),
                scraped_ms: outcome.began_ms,
                duration_seconds: outcome.duration.as_secs_f64(),
            });
            wire::HealthReply { targets: health.collect() }
        };
        answer_readers(&HEALTH_CALLS, list).await
    }

    async fn metadata(&self, request: Request<wire::MetadataRequest>) -> Result<Response<wire::MetadataReply>, Status> {
        let scraper = Arc::clone(self.scraper()?);
        let request = request.into_inner();
        answer_readers(&METADATA_CALLS, move || wire::MetadataReply { targets: scraper.own_metadata(&request) }).await
    }
}
