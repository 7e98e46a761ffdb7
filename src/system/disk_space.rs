//! Watches the free space on this node's disk, so that no database ever runs into a full one (ARCHITECTURE.md, decision 9).
//!
//! The levels are set by `storage.free_bytes_min`: below it, writes are refused and leaderships are transferred; below half of it, large
//! appends from leaders are refused as well; below an eighth, all samples. A reserve file is deleted to free space if other programs fill
//! the disk anyway. The node recovers by itself when space is free again.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use raft::{Node, Space};
use storage::{DiskSpace, Engine};
use tokio_util::sync::CancellationToken;

use crate::config::SpaceSettings;
use crate::system::blocking::{BlockingJob, spawn_blocking};

const INTERVAL: Duration = Duration::from_millis(250);
const RESERVE_FILE: &str = "reserve";
/// The default minimum of free space is the disk size divided by this, within the bounds below.
const FREE_PART: u64 = 20;
const FREE_BYTES_LEAST: u64 = 1 << 30;
const FREE_BYTES_MOST: u64 = 10 << 30;
/// The default minimum never exceeds the disk size divided by this.
const FREE_PART_OF_SMALL: u64 = 4;
/// See [`log_part_bytes`].
const LOG_PART: u64 = 64;

/// The size limit for a memtable of the Raft log, and for the log that one shard retains. The usual sizes alone would fill a small disk.
pub fn log_part_bytes(folder: &Path) -> u64 {
    DiskSpace::of(folder).ok().filter(|disk| disk.total > 0).map_or(u64::MAX, |disk| disk.total / LOG_PART)
}

/// Before the databases are opened: the disk may have run full while the node was stopped.
pub fn release_reserve_if_needed(folder: &Path, settings: SpaceSettings) {
    if let Ok(disk) = DiskSpace::of(folder) {
        keep_reserve(folder, settings, Space::Critical, disk);
    }
}

/// Reports the free space to the node until `stop` is cancelled.
pub async fn watch(node: Arc<Node>, engine: Arc<Engine>, folder: PathBuf, settings: SpaceSettings, stop: CancellationToken) {
    let mut adapting: Option<BlockingJob<()>> = None;
    loop {
        match DiskSpace::of(&folder) {
            Ok(disk) => {
                let space = next_level(settings, node.space(), disk, node.waits_for_space());
                keep_reserve(&folder, settings, space, disk);
                node.set_space(space, disk);
            }
            Err(error) => tracing::error!(%error, "read the free space of the disk"),
        }
        // RocksDB may take long to change an option, and the level must not wait for that.
        if adapting.as_mut().is_none_or(|job| job.now_or_never().is_some()) {
            let engine = Arc::clone(&engine);
            adapting = Some(spawn_blocking(move || {
                engine.adapt_to_free_space().unwrap_or_else(|error| tracing::debug!(%error, "stop or resume the compaction of rollups"));
            }));
        }
        if stop.run_until_cancelled(tokio::time::sleep(INTERVAL)).await.is_none() {
            return;
        }
    }
}

/// The level for this much free space. For `waits_for_space` see [`Node::waits_for_space`]. Logs a change of level.
fn next_level(settings: SpaceSettings, before: Space, disk: DiskSpace, waits_for_space: bool) -> Space {
    let least = free_bytes_min(settings.free_bytes_min, disk.total);
    let now = level(before, disk.free, least).max(if waits_for_space { Space::Critical } else { Space::Ample });
    let free = disk.free;
    match (before, now) {
        _ if before == now => {}
        (_, Space::Ample) => tracing::info!(free, "the disk has enough free space again; writes are taken"),
        (Space::Ample, _) => {
            tracing::error!(free, waits_for_space, least, "the disk is nearly full; writes are refused (storage.free_bytes_min)")
        }
        (_, now) => tracing::error!(free, waits_for_space, least, ?now, "free disk space changed"),
    }
    now
}

/// Creates the reserve file while there is ample free space, and deletes it when almost none is left.
fn keep_reserve(folder: &Path, settings: SpaceSettings, space: Space, disk: DiskSpace) {
    let (reserve, bytes) = (folder.join(RESERVE_FILE), settings.reserve_bytes);
    let (free, least) = (disk.free, free_bytes_min(settings.free_bytes_min, disk.total));
    let exists = reserve.exists();
    let result = match space {
        Space::Ample if !exists && bytes > 0 && free > least.saturating_add(2 * bytes) => allocate(&reserve, bytes),
        Space::Critical | Space::Exhausted if exists && free < least / 4 => {
            tracing::error!(free, "the reserve is used up: free some disk space or enlarge the disk");
            std::fs::remove_file(&reserve)
        }
        _ => Ok(()),
    };
    if let Err(error) = result {
        tracing::warn!(%error, file = %reserve.display(), "keep a reserve on the disk");
    }
}

/// The free space below which writes are refused, from `storage.free_bytes_min` and the size of the disk.
pub fn free_bytes_min(setting: u64, total: u64) -> u64 {
    match setting {
        0 => (total / FREE_PART).clamp(FREE_BYTES_LEAST, FREE_BYTES_MOST).min(total / FREE_PART_OF_SMALL),
        bytes => bytes,
    }
}

/// With hysteresis: leaving a level needs a little more space than entering it.
fn level(before: Space, free: u64, least: u64) -> Space {
    let margin = |entered: bool| if entered { least / 10 } else { 0 };
    if free < least / 8 + margin(before == Space::Exhausted) {
        Space::Exhausted
    } else if free < least / 2 + margin(before >= Space::Critical) {
        Space::Critical
    } else if free < least + margin(before != Space::Ample) {
        Space::Low
    } else {
        Space::Ample
    }
}

fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    let file = File::create(path)?;
    let length = libc::off_t::try_from(bytes).map_err(io::Error::other)?;
    // Safety: the descriptor is open for the time of the call, which touches no memory of ours.
    match unsafe { libc::posix_fallocate(file.as_raw_fd(), 0, length) } {
        0 => Ok(()),
        code => {
            let _ = std::fs::remove_file(path);
            Err(io::Error::from_raw_os_error(code))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_are_left_later_than_entered() {
        let least = 1000;
        assert_eq!(level(Space::Ample, 1000, least), Space::Ample);
        assert_eq!(level(Space::Ample, 999, least), Space::Low);
        assert_eq!(level(Space::Low, 1099, least), Space::Low);
        assert_eq!(level(Space::Low, 1100, least), Space::Ample);
        assert_eq!(level(Space::Low, 499, least), Space::Critical);
        assert_eq!(level(Space::Critical, 599, least), Space::Critical);
        assert_eq!(level(Space::Critical, 600, least), Space::Low);
        assert_eq!(level(Space::Critical, 124, least), Space::Exhausted);
        assert_eq!(level(Space::Exhausted, 224, least), Space::Exhausted);
        assert_eq!(level(Space::Exhausted, 599, least), Space::Critical);
        assert_eq!(level(Space::Critical, 5000, least), Space::Ample);
    }

    #[test]
    fn without_a_setting_it_is_a_part_of_the_disk_within_bounds() {
        assert_eq!(free_bytes_min(0, 900 << 20), 225 << 20);
        assert_eq!(free_bytes_min(0, 8 << 30), FREE_BYTES_LEAST);
        assert_eq!(free_bytes_min(0, 100 << 30), 5 << 30);
        assert_eq!(free_bytes_min(0, 1 << 44), FREE_BYTES_MOST);
        assert_eq!(free_bytes_min(7, 1 << 44), 7);
    }

    #[test]
    fn a_real_file_system_has_room() {
        let folder = tempfile::tempdir().expect("folder");
        let before = DiskSpace::of(folder.path()).expect("known");
        assert!(before.free > 0 && before.free <= before.total);
        let file = folder.path().join("reserve");
        allocate(&file, 1 << 20).expect("allocated");
        assert_eq!(file.metadata().expect("there").len(), 1 << 20);
    }

    #[test]
    fn a_postponed_seal_stops_writes_whatever_is_free() {
        let (settings, disk) = (SpaceSettings { free_bytes_min: 1000, reserve_bytes: 0 }, DiskSpace { free: 2000, total: 9000 });
        let levels = [false, true].map(|waits| next_level(settings, Space::Ample, disk, waits));
        assert_eq!(levels, [Space::Ample, Space::Critical]);
    }
}
