//! States of groups on their way into the store. Those that come while a write is under way share the next one.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use raft::Node;
use raft::meta::kv::{KvChange, KvCondition, VALUE_BYTES_MAX};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::joint_queue::JointQueue;
use super::store::{self, StoreError};

const TIMEOUT: Duration = Duration::from_secs(5);
/// More is written in several transactions.
const TRANSACTION_BYTES: usize = 1 << 20;
/// What a state takes beside its own bytes. It also keeps the number of operations in a transaction below the store's bound.
const OVERHEAD_BYTES: usize = 1 << 10;

/// One a node.
pub struct StateWriter {
    node: Arc<Node>,
    queue: JointQueue<Waiting>,
}

/// A state that shall be written if its conditions hold.
struct Waiting {
    conditions: Vec<KvCondition>,
    key: String,
    value: Vec<u8>,
    answer: oneshot::Sender<Result<u64, StoreError>>,
}

impl StateWriter {
    pub fn new(node: Arc<Node>) -> Arc<StateWriter> {
        Arc::new(StateWriter { node, queue: JointQueue::default() })
    }

    /// Answers the version that the key has then.
    pub async fn write(self: &Arc<Self>, conditions: Vec<KvCondition>, key: String, value: Vec<u8>) -> Result<u64, StoreError> {
        if value.len() > VALUE_BYTES_MAX {
            return Err(StoreError::Refused(format!("it has {} bytes, of which {VALUE_BYTES_MAX} fit into the store", value.len())));
        }
        let (answer, written) = oneshot::channel();
        if self.queue.enter(Waiting { conditions, key, value, answer }) {
            tokio::spawn(Arc::clone(self).serve());
        }
        written.await.unwrap_or_else(|_| Err(StoreError::Unavailable("this node is stopping".to_owned())))
    }

    async fn serve(self: Arc<Self>) {
        loop {
            let together = self.queue.next(TRANSACTION_BYTES, |waiting| waiting.key.len() + waiting.value.len() + OVERHEAD_BYTES);
            if together.is_empty() {
                return;
            }
            // What the store refuses together is tried state by state: only those that do not fit are refused.
            let refused = self.write_together(together).await;
            join_all(refused.into_iter().map(|waiting| self.write_together(vec![waiting]))).await;
        }
    }

    /// Answers all, but for several that the store has refused together: those are handed back.
    async fn write_together(&self, mut waiting: Vec<Waiting>) -> Vec<Waiting> {
        while !waiting.is_empty() {
            let mut conditions: Vec<KvCondition> = Vec::new();
            for condition in waiting.iter().flat_map(|waiting| &waiting.conditions) {
                // All have the list of evaluators in common, which stands first.
                if conditions.first() != Some(condition) {
                    conditions.push(condition.clone());
                }
            }
            let changes = waiting.iter().map(|waiting| KvChange::Put { key: waiting.key.clone(), value: waiting.value.clone() });
            let written = store::write(&self.node, conditions, changes.collect(), Instant::now() + TIMEOUT).await;
            if matches!(written, Err(StoreError::Refused(_))) && waiting.len() > 1 {
                break;
            }
            let is_concerned = |waiting: &Waiting| match &written {
                Err(StoreError::Conflict(key)) => waiting.conditions.iter().any(|condition| condition.key == *key),
                _ => true,
            };
            // After a conflict the others try again without those that it concerns.
            let (answered, rest): (Vec<_>, Vec<_>) = waiting.into_iter().partition(is_concerned);
            waiting = if answered.is_empty() { Vec::new() } else { rest };
            for Waiting { answer, .. } in answered {
                // Who does not wait any more has lost its group.
                let _ = answer.send(written.clone());
            }
        }
        waiting
    }
}
