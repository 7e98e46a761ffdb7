//! Copies of a running node's data directory, made of hard links, and the first start from one.
//!
//! A copy lacks the votes that the node cast after it was made, and other copies may have them. So a restored node raises its terms far
//! beyond any that were used in between, as `etcdutl snapshot restore --bump-revision` does with revisions. Entries that the restored
//! cluster commits then take precedence over those that only a newer copy has. The increase depends on the current time: a copy that is
//! restored twice must not reach the same terms twice, or different entries would have the same id.
//!
//! This is why backups hold samples instead of such copies (ARCHITECTURE.md, decision 20).

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use openraft::storage::RaftLogStorage;

use crate::cluster::context::NodeContext;
use crate::cluster::replacement::{self, LOG, STATE};
use crate::log::log_store::LogStore;
use crate::log::log_writer::LogWriter;
use crate::runtime;
use crate::settings::Settings;
use crate::state_machine::snapshot::blocking;
use crate::types::{GroupId, NodeId, Vote};

/// An empty file that marks a data directory as a copy, until its first start.
const RESTORED_FILE: &str = "restored";
const BUMP: u64 = 1_000_000;
const COPY_INTERVAL: Duration = Duration::from_secs(24 * 3600);
const ATTEMPTS: usize = 20;

/// Writes a copy into an empty folder. Fails on a disk error, or when every attempt overlaps with a seal.
pub async fn write(context: &NodeContext, folder: &Path) -> io::Result<()> {
    let (engine, writer) = (&context.common.engine, &context.common.writer);
    let stamps = || engine.shards().iter().map(|shard| shard.stamp()).collect::<Vec<_>>();
    for _ in 0..ATTEMPTS {
        let before = stamps();
        writer.barrier().await?;
        let (log, engine, to) = (Arc::clone(writer.db()), Arc::clone(engine), folder.to_owned());
        blocking(move || {
            storage::format_version::claim(&to)?;
            storage::write_durably(&to.join(RESTORED_FILE), &[])?;
            log.checkpoint(&to.join(LOG))?;
            engine.checkpoint(&to.join(STATE))
        })
        .await?;
        // After a seal in between, the image could hold entries that the copied log lacks.
        if stamps() == before {
            return Ok(());
        }
        [LOG, STATE].into_iter().try_for_each(|part| std::fs::remove_dir_all(folder.join(part)))?;
    }
    Err(io::Error::other(format!("shards were sealed during each of {ATTEMPTS} attempts to copy them; try again")))
}

/// Keeps a copy in `damaged-*` before a replica that differs is replaced: it may hold samples that no other has. Once a day at most,
/// so that a recurring fault does not fill the disk.
pub async fn keep_before_replacing(context: &NodeContext) -> io::Result<()> {
    let mut kept_at = context.copy_kept_at.lock().await;
    let is_due = kept_at.is_none_or(|at| at.elapsed() >= COPY_INTERVAL);
    if let Some(folder) = context.common.writer.db().directory().and_then(Path::parent).filter(|_| is_due) {
        let aside = replacement::aside(folder, context.local())?;
        write(context, &aside).await.inspect_err(|_| drop(std::fs::remove_dir_all(&aside)))?;
        *kept_at = Some(tokio::time::Instant::now());
    }
    Ok(())
}

/// Bumps the terms if the data directory is a copy. No group is open yet.
pub async fn bump_if_restored(node: NodeId, writer: &LogWriter, settings: &Settings) -> io::Result<()> {
    let Some(file) = writer.db().directory().map(|log| log.with_file_name(RESTORED_FILE)) else { return Ok(()) };
    if !file.try_exists()? {
        return Ok(());
    }
    tracing::warn!("this node starts from a copy of its data directory");
    let bump = BUMP + runtime::clock_ms().max(0) as u64;
    for group in writer.db().groups().map_err(io::Error::other)?.into_iter().filter(|group| *group != GroupId::MAX) {
        let mut log = LogStore::open(group, writer.clone(), settings)?;
        if let (Some(vote), _) = log.vote_and_committed() {
            log.save_vote(&Vote::new(vote.leader_id.term + bump, node)).await?;
        }
    }
    std::fs::remove_file(&file)
}
