//! The other end of what nodes ask each other about scraping (`scrape.proto`).

use std::sync::Arc;

use proto::scrape as wire;
use proto::scrape::scrape_server::{Scrape, ScrapeServer};
use tokio::sync::OnceCell;
use tonic::{Request, Response, Status};

use super::scraper::Scraper;
use super::sharing::target_list::{ListVersion, MESSAGE_BYTES_MAX};
use crate::system::blocking::spawn_blocking;

/// Serves before the scraper exists: the node starts with its routes. Until then peers are told to come back.
#[derive(Clone, Default)]
pub struct ScrapeService {
    scraper: Arc<OnceCell<Arc<Scraper>>>,
}

impl ScrapeService {
    /// Called once, when the node has started.
    pub fn attach(&self, scraper: Arc<Scraper>) {
        let _ = self.scraper.set(scraper);
    }

    pub fn into_server(self) -> ScrapeServer<ScrapeService> {
        ScrapeServer::new(self).max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    fn scraper(&self) -> Result<&Arc<Scraper>, Status> {
        self.scraper.get().ok_or_else(|| Status::unavailable("the node is starting"))
    }
}

#[tonic::async_trait]
impl Scrape for ScrapeService {
    async fn follow(&self, request: Request<wire::FollowRequest>) -> Result<Response<wire::FollowReply>, Status> {
        let scraper = Arc::clone(self.scraper()?);
        let wire::FollowRequest { version, list } = request.into_inner();
        let version = version.map(ListVersion::from).ok_or_else(|| Status::invalid_argument("the version of the list is missing"))?;
        let is_leaving = scraper.knowledge().gives_targets_up();
        let known = match list.is_empty() {
            true => scraper.knowledge().follow(version, list),
            // A long list takes a while, and heartbeats travel on these threads.
            false => {
                let taking = spawn_blocking(move || scraper.knowledge().follow(version, list));
                taking.await.map_err(|error| Status::internal(error.to_string()))?
            }
        };
        let known = known.map_err(Status::invalid_argument)?;
        let known = known.ok_or_else(|| Status::failed_precondition("there is a later leader"))?;
        Ok(Response::new(wire::FollowReply { version: Some(known.into()), is_leaving }))
    }

    async fn reach(&self, request: Request<wire::ReachRequest>) -> Result<Response<wire::ReachReply>, Status> {
        let target = request.into_inner().target.unwrap_or_default();
        Ok(Response::new(wire::ReachReply { is_reached: self.scraper()?.reaches(&target).await }))
    }

    async fn health(&self, _: Request<wire::HealthRequest>) -> Result<Response<wire::HealthReply>, Status> {
        let health = self.scraper()?.own_health().into_iter().map(|((job, hash), outcome)| wire::TargetHealth {
            target: Some(wire::TargetId { job, hash }),
            is_up: outcome.failure.is_none(),
            error: outcome.failure.or(outcome.warning).unwrap_or_default(),
            scraped_ms: outcome.began_ms,
            duration_seconds: outcome.duration.as_secs_f64(),
        });
        Ok(Response::new(wire::HealthReply { targets: health.collect() }))
    }

    async fn metadata(&self, request: Request<wire::MetadataRequest>) -> Result<Response<wire::MetadataReply>, Status> {
        let scraper = Arc::clone(self.scraper()?);
        let request = request.into_inner();
        let looking = spawn_blocking(move || scraper.own_metadata(&request));
        let targets = looking.await.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(wire::MetadataReply { targets }))
    }
}
