//! Opens this node's databases, and recovers from damage to them.
//!
//! With a damaged log the node has lost its votes and acknowledgements, so it continues under a new id ([`raft::replacement`]). A damaged
//! state database is moved aside once other nodes have confirmed that they have its shards, and is fetched from them. Until then, and if
//! there is no other node, nothing is touched.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use raft::replacement;
use storage::{Engine, EngineOptions, LogDb, LogOptions, RollupRetention, StorageError, format_version};
use tls::NodeTls;

use crate::config::Settings;
use crate::system::blocking::spawn_blocking;
use crate::system::disk_space;
use crate::system::memory_limiter;
use crate::system::open_files::OpenFiles;

/// Opens log and state, repairing them if needed. Repairing the log waits until other nodes answer.
pub async fn open(settings: &Settings, files: OpenFiles, tls: Option<&Arc<NodeTls>>) -> anyhow::Result<(Arc<Engine>, Arc<LogDb>)> {
    let folder = &settings.data_dir;
    std::fs::create_dir_all(folder).with_context(|| format!("create {} (data_dir)", folder.display()))?;
    disk_space::release_reserve_if_needed(folder, settings.storage.space);
    // Before anything is opened: data of another format version would look like damage.
    format_version::claim(folder)?;
    raft::recovery::check_start(folder)?;
    let connect_timeout = raft::Settings::default().connect_timeout;
    let log = match open_log(folder, files).await? {
        Ok(log) => log,
        Err(reason) => {
            let addresses = (settings.advertise_grpc.as_str(), settings.advertise_http.as_str());
            replacement::replace(folder, addresses, tls, connect_timeout, &reason).await?;
            open_log(folder, files).await?.map_err(anyhow::Error::msg)?
        }
    };
    let engine = match open_state(settings, files).await? {
        Ok(engine) => engine,
        Err(reason) => {
            replacement::set_state_aside(folder, &log, tls, connect_timeout, &reason).await?;
            open_state(settings, files).await?.map_err(anyhow::Error::msg)?
        }
    };
    Ok((engine, Arc::new(log)))
}

/// Opens the log and state databases without repair. Outer error: they cannot be opened, for example while the node runs. Inner error: they
/// are damaged.
pub async fn open_without_repair(settings: &Settings, files: OpenFiles) -> anyhow::Result<anyhow::Result<(Arc<Engine>, Arc<LogDb>)>> {
    format_version::claim(&settings.data_dir)?;
    let opened = match open_log(&settings.data_dir, files).await? {
        Ok(log) => open_state(settings, files).await?.map(|engine| (engine, Arc::new(log))),
        Err(reason) => Err(reason),
    };
    Ok(opened.map_err(|reason| anyhow::anyhow!("the data directory is damaged ({reason}): use another node, or restore a backup")))
}

/// An open database, or a description of its damage.
type Opened<T> = Result<T, String>;

async fn open_log(folder: &Path, files: OpenFiles) -> anyhow::Result<Opened<LogDb>> {
    let folder = folder.to_path_buf();
    let job = spawn_blocking(move || {
        let (usual, part) = (LogOptions::default(), disk_space::log_part_bytes(&folder));
        let free = storage::DiskSpace::of(&folder).map_or(u64::MAX, |disk| disk.free);
        let options = LogOptions {
            // A shorter retention needs a restart, which must work on a full disk.
            keeps_wal_on_open: free < usual.wal_bytes_max.min(part.saturating_mul(16)),
            open_files_max: files.for_log(),
            // Up to four exist while the disk is behind.
            memtable_bytes: (memory_limiter::capped(usual.memtable_bytes, 128) as u64).min(part) as usize,
            wal_bytes_max: usual.wal_bytes_max.min(part.saturating_mul(4)),
            reclaim_bytes_min: usual.reclaim_bytes_min.min(part.saturating_mul(2)),
            ..usual
        };
        let opened = LogDb::open(&folder.join("log"), options).and_then(|log| Ok((log.check_high_water()?, log)));
        match classify_open_error(opened, &folder, "log")? {
            Err(reason) => Ok(Err(reason)),
            Ok((_, log)) if replacement::is_pending(&folder)? => {
                drop(log);
                Ok(Err("an earlier start found it damaged".to_string()))
            }
            Ok((shortened, log)) => Ok(match shortened.first() {
                Some(first) => Err(format!("the log lost entries that were synced ({first:?})")),
                None => replacement::lost_identity(&folder, &log)?.map_or(Ok(log), Err),
            }),
        }
    });
    job.await?
}

async fn open_state(settings: &Settings, files: OpenFiles) -> anyhow::Result<Opened<Arc<Engine>>> {
    let folder = settings.data_dir.clone();
    let disk_bytes = storage::DiskSpace::of(&folder).map_or(0, |disk| disk.total);
    let usual = EngineOptions::default();
    let options = EngineOptions {
        retention_ms: settings.storage.retention.as_millis() as i64,
        rollups: RollupRetention {
            five_minutes_ms: settings.storage.retention_5m.as_millis() as i64,
            hour_ms: settings.storage.retention_1h.as_millis() as i64,
        },
        block_cache_bytes: settings.storage.block_cache,
        exemplars_max: settings.storage.exemplars_max,
        // They never expire, and a seal copies them twice.
        metadata_bytes_max: memory_limiter::capped(usual.metadata_bytes_max, 128),
        open_files_max: files.for_state(),
        free_bytes_min: disk_space::free_bytes_min(settings.storage.space.free_bytes_min, disk_bytes),
        recent_bytes_max: memory_limiter::capped(usual.recent_bytes_max as usize, 8) as u64,
        spill_bytes: memory_limiter::capped(usual.spill_bytes, 32),
        // Stalled exports can keep dozens of readers.
        read_ahead_bytes: memory_limiter::capped(usual.read_ahead_bytes, 512),
        all_read_ahead_bytes: memory_limiter::capped(usual.all_read_ahead_bytes, 8),
        skipped_bytes_max: memory_limiter::capped(usual.skipped_bytes_max, 128),
        has_ha_pairs: !settings.ingest.dedup.interval.is_zero(),
    };
    let job = spawn_blocking(move || classify_open_error(Engine::open(&folder.join("state"), options), &folder, "state"));
    job.await?
}

fn classify_open_error<T>(opened: Result<T, StorageError>, folder: &Path, part: &str) -> anyhow::Result<Opened<T>> {
    match opened {
        Ok(opened) => Ok(Ok(opened)),
        Err(error) if error.is_damage() => Ok(Err(error.to_string())),
        Err(error) if error.to_string().contains("No space left") => Err(error).with_context(|| {
            format!("open {}/{part}: the disk is full; free a few megabytes, then see TernDiskFull in the runbook", folder.display())
        }),
        Err(error) => Err(error).with_context(|| format!("open {}/{part}; is another tern running on this folder?", folder.display())),
    }
}
