//! Alerts may wait for an external Alertmanager for long. Once another node has committed their group's state they are out of date, and
//! that node resends the current ones. Until then it has sent nothing, so they are still wanted.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use raft::Node;
use tokio_util::sync::CancellationToken;

use super::keys::RuleGroupId;
use super::state::StoredState;
use crate::coordination::members::Members;
use crate::coordination::ownership::{Epoch, Fence};
use crate::coordination::store;
use crate::system::blocking::spawn_blocking;

/// For this long the owner's commit is proof enough. A takeover takes longer.
const FRESH: Duration = Duration::from_secs(1);

/// A token for each group whose alerts this node has sent. The store does not show that a group has moved away and back.
#[derive(Default)]
pub struct Fences(Mutex<HashMap<String, Arc<CancellationToken>>>);

impl Fences {
    /// The fence for alerts whose state was just confirmed at `epoch`.
    pub fn of(&self, node: &Arc<Node>, id: &RuleGroupId, epoch: &Epoch) -> Fence {
        let (node, path, epoch, confirmed) = (Arc::clone(node), id.path(), epoch.clone(), Instant::now());
        let token = self.token(&path);
        Arc::new(move || -> BoxFuture<'static, Option<bool>> {
            let (node, path, epoch, token) = (Arc::clone(&node), path.clone(), epoch.clone(), Arc::clone(&token));
            Box::pin(async move {
                let is_last = confirmed.elapsed() < FRESH || is_last_writer(&node, &path, &epoch).await?;
                Some(is_last && !token.is_cancelled())
            })
        })
    }

    /// Ends the fences of a group that comes back from another node. Call it before the state is written again.
    pub fn end(&self, id: &RuleGroupId) {
        if let Some(token) = self.0.lock().remove(&id.path()) {
            token.cancel();
        }
    }

    fn token(&self, path: &str) -> Arc<CancellationToken> {
        let mut tokens = self.0.lock();
        if !tokens.contains_key(path) {
            tokens.retain(|_, token| Arc::strong_count(token) > 1);
        }
        Arc::clone(tokens.entry(path.to_owned()).or_default())
    }
}

/// A linearizable read, because a node that is cut off does not know that it has lost the group.
async fn is_last_writer(node: &Node, path: &str, epoch: &Epoch) -> Option<bool> {
    let kv = store::read(node, store::deadline()).await.ok()?;
    if Epoch::of(&kv, epoch.key()) == *epoch {
        return Some(true);
    }
    let Some(value) = kv.get(epoch.key()).map(|entry| entry.value.clone()) else {
        // The group was deleted, and its owner has resolved its alerts.
        return Some(Members::of(&node.meta()).evaluator(path) == Some(node.id()));
    };
    let writer = spawn_blocking(move || StoredState::decode(&value).ok().map(|stored| stored.node)).await.ok()?;
    Some(writer == Some(node.id()))
}
