//! Makes one node's configuration files the configuration of the whole cluster.
//!
//! `tern/published/NAME` records a digest of what each node published last, and a node publishes only files that differ from its own record.
//! So the files that were edited last are in force, and a node that restarts with old files does not roll them back.
//! If the cluster has a configuration, the files of a joining node are only recorded until they change or the node is reloaded. Otherwise
//! replacing a node would remove every rule and scrape job that its files lack.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft::meta::kv::{Kv, KvChange};
use raft::{Node, NodeId};
use xxhash_rust::xxh3::xxh3_128;

use super::ownership::Epoch;
use super::store::{self, StoreError};
use crate::clock;
use crate::system::blocking::spawn_blocking;
use crate::system::mutex::Mutex;

/// Nodes that start together publish at the same time, and all but one must retry.
const ATTEMPTS: usize = 20;
const QUORUM_POLL_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Configuration files of one kind, as this node has read them.
pub trait ConfigFiles: Send + Sync + 'static {
    /// Bytes that change whenever the files do. Empty if the node has no such files.
    fn content(&self) -> Result<Vec<u8>, String>;

    /// The changes that put the files in force. An error keeps the previous configuration.
    fn changes(&self, kv: &Kv) -> Result<Vec<KvChange>, String>;

    /// One line for each invalid part. The rest is published, and the reload counts as failed.
    fn problems(&self) -> &[String] {
        &[]
    }
}

/// The result of a node's last reload.
#[derive(Clone, Debug, Default)]
pub struct Reload {
    /// One line for each problem; `None` after a success.
    pub error: Option<String>,
    /// The time of the last success, in Unix milliseconds.
    pub succeeded_ms: Option<i64>,
}

impl Reload {
    /// Both as one reload, which has not succeeded since the last success of a part that fails.
    pub fn and(self, other: Reload) -> Reload {
        let failed_ms = [&self, &other].into_iter().filter(|part| part.error.is_some()).map(|part| part.succeeded_ms).min();
        Reload { succeeded_ms: failed_ms.unwrap_or(self.succeeded_ms.max(other.succeeded_ms)), error: self.error.or(other.error) }
    }
}

/// Publishes one kind of files.
pub struct Publisher {
    node: Arc<Node>,
    name: &'static str,
    last: Mutex<Reload>,
    /// Locked from reading the files until they are published, so that files which were read earlier never replace later ones.
    is_loaded: tokio::sync::Mutex<bool>,
}

impl Publisher {
    /// `name` appears in the key of the record and in the log.
    pub fn new(node: Arc<Node>, name: &'static str) -> Publisher {
        Publisher { node, name, last: Mutex::default(), is_loaded: tokio::sync::Mutex::new(false) }
    }

    pub fn last_reload(&self) -> Reload {
        self.last.lock().clone()
    }

    /// Calls `read` on a blocking thread and publishes the result. The error has one line for each problem.
    pub async fn reload<C: ConfigFiles>(&self, read: impl FnOnce() -> Result<C, String> + Send + 'static) -> Result<(), String> {
        let mut is_loaded = self.is_loaded.lock().await;
        let result = self.read_and_publish(read, PublishTrigger::Reload).await;
        *is_loaded |= is_final(&result);
        self.record(result)
    }

    /// Like [`Self::reload`], but waits for the cluster to form, and retries while there is no quorum. Does nothing once files were
    /// loaded: a task that is restarted must not undo a reload.
    pub async fn load_at_start<C: ConfigFiles>(&self, read: impl FnOnce() -> Result<C, String> + Clone + Send + 'static) {
        loop {
            while !(self.node.hears_majority() && self.node.meta().is_bootstrapped()) {
                tokio::time::sleep(QUORUM_POLL_INTERVAL).await;
            }
            let mut is_loaded = self.is_loaded.lock().await;
            if *is_loaded {
                return;
            }
            let result = self.read_and_publish(read.clone(), PublishTrigger::Start).await;
            *is_loaded = is_final(&result);
            match result {
                Err(error) if !*is_loaded => tracing::debug!(files = self.name, %error, "publish the configuration"),
                result => return drop(self.record(result)),
            }
            drop(is_loaded);
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    fn record(&self, result: Result<(), StoreError>) -> Result<(), String> {
        let result = result.map_err(|error| error.to_string());
        let mut last = self.last.lock();
        last.error = result.clone().err();
        match &result {
            Ok(()) => last.succeeded_ms = Some(clock::now_ms()),
            Err(error) => {
                tracing::error!(files = self.name, error, "the configuration is not in force as written; the last valid version is used")
            }
        }
        result
    }

    async fn read_and_publish<C: ConfigFiles>(
        &self,
        read: impl FnOnce() -> Result<C, String> + Send + 'static,
        occasion: PublishTrigger,
    ) -> Result<(), StoreError> {
        let reading = spawn_blocking(move || read().and_then(|files| Ok((digest(&files.content()?), files))));
        let (digest, files) = reading.await.unwrap_or_else(|error| Err(error.to_string())).map_err(StoreError::Refused)?;
        for attempt in 1.. {
            match self.publish(&files, &digest, occasion).await {
                Err(StoreError::Conflict(_)) if attempt < ATTEMPTS => {}
                Err(error) => return Err(error),
                Ok(()) => break,
            }
        }
        if files.problems().is_empty() { Ok(()) } else { Err(StoreError::Refused(files.problems().join("\n"))) }
    }

    async fn publish(&self, files: &impl ConfigFiles, digest: &str, occasion: PublishTrigger) -> Result<(), StoreError> {
        let (node, key) = (&*self.node, format!("tern/published/{}", self.name));
        let kv = store::read(node, store::deadline()).await?;
        if !node.meta().is_bootstrapped() {
            return Err(StoreError::Unavailable("the cluster is still forming".to_owned()));
        }
        let mut digests: BTreeMap<NodeId, String> = store::json(&kv, &key).unwrap_or_default();
        let is_new_member =
            !digests.contains_key(&node.id()) && node.meta().member(node.id()).is_none_or(|this_member| !this_member.token.is_empty());
        let is_start = occasion == PublishTrigger::Start;
        if is_new_member && is_start && (digest.is_empty() || digests.values().any(|other| !other.is_empty())) {
            digests.insert(node.id(), if digest.is_empty() { String::new() } else { format!("{NOT_PUBLISHED}{digest}") });
            Epoch::of(&kv, &key).advance(node, &digests, Vec::new(), store::deadline()).await?;
            if !digest.is_empty() && !real_changes(files, &kv).is_ok_and(|changes| changes.is_empty()) {
                tracing::warn!(
                    files = self.name,
                    "this new node's files differ from the cluster's configuration, which stays in force; give all nodes the same \
                     files, or reload this node to put its own in force"
                );
            }
            return Ok(());
        }
        let recorded = digests.get(&node.id()).map_or("", String::as_str);
        if recorded == digest || (is_start && recorded.strip_prefix(NOT_PUBLISHED) == Some(digest)) {
            return Ok(());
        }
        let changes = real_changes(files, &kv).map_err(StoreError::Refused)?;
        let (mut epoch, mut transactions) = (Epoch::of(&kv, &key), store::split(changes));
        let last = transactions.pop().unwrap_or_default();
        // Every transaction advances the epoch, so concurrent publishers conflict. Only the last one records the digest.
        for transaction in transactions {
            epoch.advance(node, &digests, transaction, store::deadline()).await?;
        }
        digests.insert(node.id(), digest.to_owned());
        epoch.advance(node, &digests, last, store::deadline()).await?;
        tracing::info!(files = self.name, "this node's configuration is in force in the whole cluster");
        Ok(())
    }
}

/// Whether another attempt with the same files would end the same way.
fn is_final(result: &Result<(), StoreError>) -> bool {
    matches!(result, Ok(()) | Err(StoreError::Refused(_)))
}

/// Why a node reads its files.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PublishTrigger {
    Start,
    Reload,
}

/// The prefix of the digest of the files that a node joined with. A restart leaves them unpublished; a reload publishes them.
const NOT_PUBLISHED: &str = "joined:";

/// The changes of `files` without no-ops, because a new version of a key restarts the tasks that watch it.
fn real_changes(files: &impl ConfigFiles, kv: &Kv) -> Result<Vec<KvChange>, String> {
    let mut changes = files.changes(kv)?;
    changes.retain(|change| match change {
        KvChange::Put { key, value } => kv.get(key).is_none_or(|entry| entry.value != *value),
        KvChange::Delete { key } => kv.get(key).is_some(),
    });
    Ok(changes)
}

/// Empty for no content, as for a node that has never published.
fn digest(content: &[u8]) -> String {
    if content.is_empty() { String::new() } else { format!("{:032x}", xxh3_128(content)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reload_of_which_one_part_fails_is_no_success() {
        let at = |time_ms: i64| Reload { error: None, succeeded_ms: Some(time_ms) };
        assert_eq!(at(9).and(Reload { error: Some("bad".to_owned()), ..at(1) }).succeeded_ms, Some(1));
        assert_eq!(at(9).and(Reload::default()).succeeded_ms, Some(9));
    }
}
