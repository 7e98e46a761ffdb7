//! The cluster as the engine's data source: one cursor per shard, over the local replica if there is one, otherwise over a peer's. Where
//! possible, evaluation is pushed down to the peer. Queries ignore samples beyond the retention, although those are deleted only a day at a
//! time.

use std::sync::Arc;
use std::time::Instant;

use model::matcher::Matcher;
use promql::source::{Part, PartAnswer, PartFrame, SelectRequest, SeriesCursor, Source, SourceError};
use promql::subplan::Subplan;
use proto::query as wire;
use storage::labels::ShardId;
use tokio::runtime::Handle;
use tonic::Status;

use crate::config::Consistency;
use crate::peers::{PeerClient, Peers};
use crate::query::admission::QueryDeadline;
use crate::query::progress::{Counted, Progress};
use crate::query::replicas::Replicas;
use crate::query::shards::convert::{matchers_to_wire, subplan_to_wire};
use crate::query::shards::local::LocalCursor;
use crate::query::shards::remote::{RemoteCursor, RemoteFrames, WAITING_FOR_PEER, deadline_ms, source_error};
use crate::self_metrics::SelfMetrics;

/// All shards, seen by one query.
pub struct ClusterSource {
    pub replicas: Replicas,
    pub peers: Peers,
    pub runtime: Handle,
    pub metrics: Arc<SelfMetrics>,
    /// The consistency that peers must provide; the local replicas have already passed their barrier.
    pub consistency: Consistency,
    pub oldest_ms: i64,
    pub deadline: QueryDeadline,
    /// Enforced matchers, added to every selector.
    pub conditions: Vec<Matcher>,
    /// Lets peers distinguish the queries of different clients.
    pub client: u64,
    pub progress: Arc<Progress>,
    /// Lowers the memory limit for one series; `usize::MAX` keeps the default.
    pub series_bytes_max: usize,
}

type Cursor<'a> = Box<dyn SeriesCursor + Send + 'a>;

impl Source for ClusterSource {
    fn select<'a>(&'a self, request: &SelectRequest) -> Result<Vec<Cursor<'a>>, SourceError> {
        self.each_shard(request, |cursor| cursor, |shard, start_ms| self.remote(shard, request, start_ms))
    }

    fn select_or_evaluate<'a>(&'a self, request: &SelectRequest, subplan: &Subplan) -> Result<Vec<Part<'a>>, SourceError> {
        self.each_shard(request, Part::Series, |shard, start_ms| {
            let selection = self.selection(shard, Vec::new(), start_ms, request.end_ms);
            let question = subplan_to_wire(subplan, selection, &self.conditions);
            Part::Evaluated(Box::new(RemotePart::open(self, request.clone(), start_ms, shard, question)))
        })
    }
}

impl ClusterSource {
    fn each_shard<'a, T>(
        &'a self,
        request: &SelectRequest,
        local: impl Fn(Cursor<'a>) -> T,
        remote: impl Fn(ShardId, i64) -> T,
    ) -> Result<Vec<T>, SourceError> {
        let start = Instant::now();
        let start_ms = request.start_ms.max(self.oldest_ms);
        if start_ms > request.end_ms {
            return Ok(Vec::new());
        }
        let matchers = Vec::from_iter(self.conditions.iter().chain(&request.matchers[..]).cloned());
        let parts = (0..self.replicas.shards())
            .map(|shard| {
                let Some(replica) = self.replicas.local(shard) else { return Ok(remote(shard, start_ms)) };
                let metrics = Arc::clone(&self.metrics);
                let how = (&request.hints, self.series_bytes_max);
                let cursor = LocalCursor::open(Arc::clone(replica), &matchers, (start_ms, request.end_ms), how, &self.deadline, metrics)?;
                Ok(local(Box::new(Counted::new(cursor, Arc::clone(&self.progress)))))
            })
            .collect();
        self.metrics.query.select.observe_since(start);
        parts
    }

    fn remote<'a>(&self, shard: ShardId, request: &SelectRequest, start_ms: i64) -> Cursor<'a> {
        let matchers = matchers_to_wire(&[&self.conditions[..], &request.matchers[..]].concat());
        let selection = self.selection(shard, matchers, start_ms, request.end_ms);
        Box::new(RemoteCursor::open(&self.peers, &self.runtime, &self.deadline, selection, &request.hints).at_most(self.series_bytes_max))
    }

    /// Calls [`Peers::read`], and blocks until the answer arrives or the read must stop.
    pub fn ask_peers<M, A, F>(
        &self,
        shard: ShardId,
        message: M,
        call: impl Fn(PeerClient, tonic::Request<M>) -> F,
    ) -> Result<A, SourceError>
    where
        M: prost::Message + Clone,
        F: Future<Output = Result<A, Status>>,
    {
        let answer = self.runtime.block_on(self.deadline.wait_for(WAITING_FOR_PEER, self.peers.read(shard, self.client, message, call)))?;
        answer.map_err(|status| source_error(shard, &status))
    }

    /// The request to a peer about one shard.
    pub fn selection(&self, shard: ShardId, matchers: Vec<wire::Matcher>, start_ms: i64, end_ms: i64) -> wire::Selection {
        let consistency = match self.consistency {
            Consistency::Strong => wire::Consistency::Strong,
            Consistency::Eventual => wire::Consistency::Eventual,
        };
        wire::Selection {
            shard,
            matchers,
            start_ms,
            end_ms,
            consistency: consistency.into(),
            deadline_ms: deadline_ms(self.deadline.at),
            client: self.client,
        }
    }
}

/// A shard whose evaluation was pushed down to a peer. Falls back to reading its series if the peer cannot evaluate it.
struct RemotePart<'a> {
    source: &'a ClusterSource,
    request: SelectRequest,
    start_ms: i64,
    shard: ShardId,
    frames: RemoteFrames,
}

impl<'a> RemotePart<'a> {
    fn open(
        source: &'a ClusterSource,
        request: SelectRequest,
        start_ms: i64,
        shard: ShardId,
        question: wire::EvaluateRequest,
    ) -> RemotePart<'a> {
        let frames = RemoteFrames::open(&source.peers, &source.runtime, &source.deadline, shard, question);
        RemotePart { source, request, start_ms, shard, frames }
    }
}

impl<'a> PartAnswer<'a> for RemotePart<'a> {
    fn next(&mut self) -> Result<PartFrame, SourceError> {
        self.frames.next()
    }

    fn into_series(self: Box<Self>) -> Result<Cursor<'a>, SourceError> {
        Ok(self.source.remote(self.shard, &self.request, self.start_ms))
    }
}
