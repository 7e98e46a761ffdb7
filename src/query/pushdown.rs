//! Evaluates a part of another node's query over one local replica.

use std::sync::Arc;

use model::matcher::Matcher;
use promql::engine::{Engine, QueryError, QueryOptions};
use promql::source::{SelectRequest, SeriesCursor, Source, SourceError};
use promql::subplan::Subplan;
use proto::query as wire;
use storage::Shard;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tonic::Status;

use crate::query::admission::QueryDeadline;
use crate::query::shards::local::LocalCursor;
use crate::query::shards::remote::send_frame;
use crate::self_metrics::SelfMetrics;
use crate::system::throttle;

/// One replica as the engine's data source; it has one part.
pub struct ShardSource {
    pub replica: Arc<Shard>,
    /// The query ignores samples before this time.
    pub oldest_ms: i64,
    /// Enforced matchers, added to every selector of the query.
    pub conditions: Vec<Matcher>,
    pub deadline: QueryDeadline,
    pub metrics: Arc<SelfMetrics>,
}

impl Source for ShardSource {
    fn select<'a>(&'a self, request: &SelectRequest) -> Result<Vec<Box<dyn SeriesCursor + Send + 'a>>, SourceError> {
        let start_ms = request.start_ms.max(self.oldest_ms);
        if start_ms > request.end_ms {
            return Ok(Vec::new());
        }
        let (replica, metrics) = (Arc::clone(&self.replica), Arc::clone(&self.metrics));
        let matchers = Vec::from_iter(self.conditions.iter().chain(&request.matchers[..]).cloned());
        let cursor =
            LocalCursor::open(replica, &matchers, (start_ms, request.end_ms), (&request.hints, usize::MAX), &self.deadline, metrics)?;
        Ok(vec![Box::new(cursor)])
    }
}

/// Evaluates and sends the result frame by frame.
pub fn send_evaluated(
    engine: &Engine,
    source: &ShardSource,
    subplan: &Subplan,
    sender: &mpsc::Sender<Result<wire::EvaluateFrame, Status>>,
) -> Result<(), Status> {
    let QueryDeadline { at, is_canceled } = source.deadline.clone();
    let limits = QueryOptions {
        cancel: Some(is_canceled),
        deadline: Some(at),
        checkpoint: Some(throttle::checkpoint),
        thread_scope: Some(throttle::thread_scope),
        ..QueryOptions::default()
    };
    let runtime = Handle::current();
    let send = |frame: Vec<u8>| {
        let is_sent = runtime.block_on(send_frame(sender, wire::EvaluateFrame { frame: frame.into() }));
        is_sent.then_some(()).ok_or_else(|| QueryError::Source(SourceError::Canceled("the client has gone".to_string())))
    };
    // This fails only if the receiver was dropped, so the error cannot be reported.
    let _ = engine.evaluate_part(source, subplan, &limits, &send);
    Ok(())
}
