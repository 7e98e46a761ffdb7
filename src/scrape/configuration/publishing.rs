//! The configuration's way from a node's files to all nodes.

use std::path::PathBuf;
use std::time::Duration;

use raft::Node;
use raft::meta::kv::KvChange;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_128;

use super::document::Document;
use crate::coordination::store::{self, StoreError};
use crate::scrape::store::{CONFIG, PUBLISHED};
use crate::system::blocking::spawn_blocking;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Where this node's part of the configuration comes from.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    pub file: Option<PathBuf>,
    pub targets: Vec<String>,
}

impl Sources {
    /// Reads the files. Beside the document: one line for each part that is left out.
    pub async fn read(&self) -> Result<(Document, Vec<String>), String> {
        let sources = self.clone();
        let reading = spawn_blocking(move || {
            let document = Document::read(sources.file.as_deref(), &sources.targets)?;
            let left_out = document.configuration()?.left_out.iter().map(ToString::to_string).collect();
            Ok((document, left_out))
        });
        reading.await.map_err(|error| error.to_string())?
    }
}

/// Makes this the configuration of the whole cluster, unless this node has published the very same before: then others may have newer ones,
/// which an old node that restarts must not take back.
pub async fn publish(node: &Node, document: &Document) -> Result<(), StoreError> {
    let deadline = Instant::now() + TIMEOUT;
    node.meta_barrier(deadline).await.map_err(|error| StoreError::Unavailable(error.to_string()))?;
    let meta = node.meta();
    let value = document.encode().map_err(StoreError::Refused)?;
    let digest = if document.is_empty() { String::new() } else { format!("{:032x}", xxh3_128(&value)) };
    let mark = format!("{PUBLISHED}{}", node.id());
    let stored = |key: &str| meta.kv.get(key).map_or(&[][..], |entry| entry.value.as_slice());
    if stored(&mark) == digest.as_bytes() {
        return Ok(());
    }
    let before = Document::decode(stored(CONFIG)).unwrap_or_default();
    if let Some(pattern) = document.lost_pattern(&before) {
        let problem = format!("no file matches {} any more, so the configuration before stays in force", pattern.display());
        return Err(StoreError::Refused(format!("{problem}; remove the pattern, or leave a file with `scrape_configs: []`")));
    }
    let value = document.following(before).and_then(|document| document.encode()).map_err(StoreError::Refused)?;
    let mut changes = vec![KvChange::Put { key: mark, value: digest.into_bytes() }];
    if stored(CONFIG) != value {
        changes.push(KvChange::Put { key: CONFIG.to_owned(), value });
    }
    store::write(node, Vec::new(), changes, deadline).await?;
    Ok(())
}
