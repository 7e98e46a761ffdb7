//! One read barrier for all rules that are due together.
//!
//! A barrier asks every peer about every shard, which costs more than a cheap rule. A barrier that started after an iteration was due
//! covers all writes acknowledged before that iteration, so it can be reused.

use std::time::{Duration, Instant};

use tokio::sync::Mutex;

use crate::config::Consistency;
use crate::query::failure::QueryFailure;
use crate::query::replicas::Replicas;
use crate::query::runner::Runner;

/// A barrier that ended longer ago is not reused, because its replicas may have moved.
pub const AGE_MAX: Duration = Duration::from_secs(1);

/// The latest barrier of this node.
#[derive(Default)]
pub struct SharedBarrier {
    /// Locked while a barrier is in progress. Later callers wait, and reuse it if they can.
    newest: Mutex<Option<BarrierResult>>,
}

/// A failure is shared like a success.
struct BarrierResult {
    began: Instant,
    ended: Instant,
    replicas: Result<Replicas, QueryFailure>,
}

impl SharedBarrier {
    /// Returns replicas that have all writes acknowledged before `since`.
    pub async fn pass(&self, queries: &Runner, since: Instant, deadline: Instant) -> Result<Replicas, QueryFailure> {
        let mut newest = self.newest.lock().await;
        if let Some(passed) = newest.as_ref().filter(|passed| passed.began >= since && passed.ended.elapsed() < AGE_MAX) {
            return passed.replicas.clone();
        }
        let began = Instant::now();
        let replicas = queries.read_barrier(Consistency::Strong, deadline).await.map(|(replicas, _)| replicas);
        *newest = Some(BarrierResult { began, ended: Instant::now(), replicas: replicas.clone() });
        replicas
    }
}
