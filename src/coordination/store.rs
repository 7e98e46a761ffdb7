//! Reads and transactions on the meta group's key-value store.
//!
//! As in etcd, every key has a version, and a transaction applies all its changes if all its conditions hold.

use std::collections::VecDeque;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures::future::join_all;
use raft::meta::kv::{Expect, Kv, KvChange, KvCondition, OPERATIONS_MAX, VALUE_BYTES_MAX};
use raft::{MetaAnswer, MetaCommand, Node};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout_at};

use super::batcher::{Batcher, take_batch};
use super::quota;
use crate::fairness::{FairSemaphore, Permit};

const TIMEOUT: Duration = Duration::from_secs(5);
/// Larger writes are split into several transactions.
const TRANSACTION_BYTES: usize = 4 << 20;
/// Added to the size of every operation, so that the size limit also enforces [`OPERATIONS_MAX`], with room for a few more conditions.
const OPERATION_BYTES: usize = TRANSACTION_BYTES / (OPERATIONS_MAX - 8);
/// Larger transactions wait for each other; see [`wait_if_large`].
const SMALL_BYTES_MAX: usize = 32 << 10;

/// Why a read or a transaction failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    /// The condition on this key does not hold. Read again before retrying.
    #[error("{0:?} was changed by somebody else")]
    Conflict(String),
    /// Retrying will not help.
    #[error("{0}")]
    Refused(String),
    /// No quorum. The transaction may have been applied, or may still be, once.
    #[error("{0}")]
    Unavailable(String),
}

/// The default deadline of a request to the store that starts now.
pub fn deadline() -> Instant {
    Instant::now() + TIMEOUT
}

/// A linearizable read: the store with every write that was acknowledged before the call.
pub async fn read(node: &Node, deadline: Instant) -> Result<Arc<Kv>, StoreError> {
    node.meta_barrier(deadline).await.map_err(|error| StoreError::Unavailable(error.to_string()))?;
    Ok(Arc::clone(&node.meta().kv))
}

/// The JSON value of a key; `None` if it is absent or invalid.
pub fn json<T: DeserializeOwned>(kv: &Kv, key: &str) -> Option<T> {
    serde_json::from_slice(&kv.get(key)?.value).ok()
}

/// Holds while the key has the version that it has in `kv`, or stays absent.
pub fn unchanged(kv: &Kv, key: &str) -> KvCondition {
    KvCondition { key: key.to_owned(), expect: kv.get(key).map_or(Expect::Absent, |entry| Expect::Version(entry.version)) }
}

/// Puts the value, or deletes the key if there is none.
pub fn set(key: String, value: Option<Vec<u8>>) -> KvChange {
    match value {
        Some(value) => KvChange::Put { key, value },
        None => KvChange::Delete { key },
    }
}

/// Commits one transaction and returns the new version of the keys that it put.
pub async fn write(node: &Node, conditions: Vec<KvCondition>, changes: Vec<KvChange>, deadline: Instant) -> Result<u64, StoreError> {
    match propose(node, conditions, changes, deadline).await? {
        MetaAnswer::Written { version } => Ok(version),
        MetaAnswer::Conflict { key, .. } => Err(StoreError::Conflict(key)),
        MetaAnswer::Refused { reason } => Err(StoreError::Refused(reason)),
        other => Err(StoreError::Refused(format!("the meta group answered {other:?}"))),
    }
}

/// [`write`] for a caller that needs the whole answer.
pub async fn propose(
    node: &Node,
    conditions: Vec<KvCondition>,
    changes: Vec<KvChange>,
    deadline: Instant,
) -> Result<MetaAnswer, StoreError> {
    let too_busy = |_| StoreError::Unavailable("too many large changes are under way; try again".to_owned());
    let _permit = timeout_at(deadline, wait_if_large(&changes)).await.map_err(too_busy)?;
    quota::check(&node.meta().kv, &changes).map_err(StoreError::Refused)?;
    node.meta_write(&MetaCommand::Write { conditions, changes }, deadline).await.map_err(|error| StoreError::Unavailable(error.to_string()))
}

/// In the log nothing overtakes a large transaction, and alerts use the same log. So those of pushes, documents and rule files wait here,
/// in one queue for each power of two of their size.
async fn wait_if_large(changes: &[KvChange]) -> Option<Permit<u32>> {
    static LARGE: LazyLock<Arc<FairSemaphore<u32>>> = LazyLock::new(|| FairSemaphore::new(1, usize::MAX));
    let can_wait = |change: &&KvChange| matches!(change, KvChange::Put { key, .. } if !quota::is_urgent(key));
    let bytes = Some(changes.iter().filter(can_wait).map(bytes).sum::<usize>()).filter(|bytes| *bytes > SMALL_BYTES_MAX)?;
    LARGE.acquire(bytes.ilog2()).await.ok()
}

/// Splits changes into transactions, keeping their order.
pub fn split(changes: Vec<KvChange>) -> Vec<Vec<KvChange>> {
    let mut rest = VecDeque::from(changes);
    std::iter::from_fn(|| (!rest.is_empty()).then(|| take_batch(&mut rest, TRANSACTION_BYTES, bytes))).collect()
}

fn bytes(change: &KvChange) -> usize {
    match change {
        KvChange::Put { key, value } => OPERATION_BYTES + key.len() + value.len(),
        KvChange::Delete { key } => OPERATION_BYTES + key.len(),
    }
}

/// Commits concurrent changes of different keys in shared transactions. Each change succeeds or fails by its own conditions.
pub struct BatchWriter(Batcher<Write, Result<u64, StoreError>>);

struct Write {
    conditions: Vec<KvCondition>,
    change: KvChange,
}

impl BatchWriter {
    pub fn new(node: Arc<Node>) -> BatchWriter {
        BatchWriter(Batcher::new(TRANSACTION_BYTES, Duration::MAX, move |batch| write_batch(Arc::clone(&node), batch)))
    }

    /// Like [`write`], for one change.
    pub async fn write(&self, conditions: Vec<KvCondition>, change: KvChange) -> Result<u64, StoreError> {
        check_size(&change)?;
        let bytes = bytes(&change) + conditions.len() * OPERATION_BYTES;
        let written = self.0.submit(Write { conditions, change }, bytes).await;
        written.unwrap_or_else(|| Err(StoreError::Unavailable("the write was aborted".to_owned())))
    }
}

/// Refuses here what the meta group would refuse only after replicating it, which may time out.
fn check_size(change: &KvChange) -> Result<(), StoreError> {
    match change {
        KvChange::Put { value, .. } if value.len() > VALUE_BYTES_MAX => {
            Err(StoreError::Refused(format!("it has {} bytes, of which {VALUE_BYTES_MAX} fit into the store", value.len())))
        }
        _ => Ok(()),
    }
}

async fn write_batch(node: Arc<Node>, batch: Vec<Write>) -> Vec<Result<u64, StoreError>> {
    match write_together(&node, &batch).await {
        // Nothing was applied. Separate transactions show which writes are at fault.
        Err(StoreError::Conflict(_) | StoreError::Refused(_)) if batch.len() > 1 => {
            join_all(batch.chunks(1).map(|one| write_together(&node, one))).await
        }
        result => vec![result; batch.len()],
    }
}

async fn write_together(node: &Node, writes: &[Write]) -> Result<u64, StoreError> {
    let conditions = writes.iter().flat_map(|write| write.conditions.clone()).collect();
    let changes = writes.iter().map(|write| write.change.clone()).collect();
    write(node, conditions, changes, deadline()).await
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn an_oversized_value_is_refused_locally() {
        let check = |bytes: usize| check_size(&KvChange::Put { key: "k".to_owned(), value: vec![0; bytes] });
        assert!(check(VALUE_BYTES_MAX).is_ok());
        assert!(matches!(check(VALUE_BYTES_MAX + 1), Err(StoreError::Refused(_))));
    }

    #[test]
    fn large_writes_are_split_by_bytes_and_by_operations() {
        let put = |bytes| KvChange::Put { key: "k".to_owned(), value: vec![0; bytes] };
        let sizes = |changes: Vec<KvChange>| split(changes).iter().map(Vec::len).collect::<Vec<_>>();
        assert_eq!(sizes(vec![put(2_400_000), put(1_600_000), put(2_400_000), put(TRANSACTION_BYTES), put(5)]), [2, 1, 1, 1]);
        let small = sizes((0..10_000).map(|_| put(0)).collect());
        assert!(small.len() == 3 && small.iter().sum::<usize>() == 10_000 && small[0] + 2 <= OPERATIONS_MAX, "{small:?}");
        assert_eq!(sizes(Vec::new()), [0; 0]);
    }

    #[test]
    fn alerts_and_smaller_changes_do_not_wait_for_a_large_change() {
        let begin = |key: &str, bytes| wait_if_large(&[set(key.to_owned(), Some(vec![0; bytes]))]).now_or_never();
        let first = begin("a", 900_000);
        assert!(first.is_some() && begin("b", 900_000).is_none());
        let smaller = begin("b", 100_000);
        assert!(smaller.is_some() && begin("c", 1000).is_some());
        assert!(begin(quota::ALERTMANAGER, 900_000).is_some() && begin(quota::RULE_STATES, 900_000).is_some());
        drop((first, smaller));
        assert!(begin("b", 900_000).is_some());
    }
}
