//! Decides when a replica's head is written to disk (*sealed*), and when its log is purged.
//!
//! One task checks all groups periodically and seals them one at a time.
//! Some sealed entries stay in the log, so that a follower that was down briefly can catch up without a snapshot. They are purged
//! once every replica has applied them.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use openraft::metrics::WaitError;
use proto::raft as wire;
use storage::StorageError;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::cluster::context::NodeContext;
use crate::cluster::status;
use crate::error::NodeError;
use crate::groups::group::Group;
use crate::runtime;
use crate::settings::Settings;
use crate::space::Space;
use crate::types::{GroupId, META_GROUP, NodeId, shard_of};

/// How long to wait for a seal. One that takes longer continues, and is checked again later.
const SEAL_TIMEOUT: Duration = Duration::from_secs(300);
/// At most this much log is kept for consumers such as `remote_write`.
const READERS_BYTES_MAX: u64 = 2 << 30;
const SEAL_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The largest meta store that is sealed on request. It changes all the time and is rewritten whole, so a flood of empty requests would
/// keep the disk from syncing writes.
const META_ON_REQUEST_BYTES_MAX: usize = 1 << 20;
/// Writes count as paused while the log grows by less than its unsealed size divided by this.
const QUIET_SHARE: u64 = 256;
/// Writes count as a backfill from this much unsealed log and this many samples per series, enough for well-filled chunks.
const BACKFILL_LOG_BYTES: u64 = 1 << 20;
const BACKFILL_SERIES_SAMPLES: u64 = 120;
/// A shard gets `seal_apply_time` once more for so many samples in its head, and for so many series. Ordinary writes take far less, so even
/// an overloaded node does not add to its load with early seals, which cost by series.
const APPLY_TIME_SAMPLES: u64 = 5_000_000;
const APPLY_TIME_SERIES: u64 = 250_000;
/// How often to check whether other replicas need sealed log, and whether purged entries take much disk space.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(5);

/// A group's state between two checks.
struct History {
    sealed_at: Instant,
    /// Entries after the image when the group was first checked, which it had to replay when it was opened.
    replayed: u64,
    /// The log's appended bytes at the last seal.
    sealed_bytes: u64,
    /// The images whose log is not purged yet, oldest first: their last entry, and the log's appended bytes at that time.
    images: VecDeque<(u64, u64)>,
    /// The last entry of the newest image that was seen, and when that was.
    newest_image: (Option<u64>, Instant),
    /// When the log last grew significantly (see [`QUIET_SHARE`]), and its appended bytes at that time.
    grown: (Instant, u64),
}

/// Seals every group now and purges its log as after a scheduled seal. A large meta store is left to its schedule.
pub async fn seal_all(context: &NodeContext) -> Result<(), NodeError> {
    let mut result = Ok(());
    for group in context.groups.all() {
        let is_large_meta = group.id == META_GROUP && context.meta.borrow().kv.bytes() > META_ON_REQUEST_BYTES_MAX;
        if group.applied() > group.durable.index() && !is_large_meta {
            let mut history = History::begin(&group);
            // If one does not fit on the disk, the others still free their logs.
            result = result.and(seal(context, &group, &mut history).await);
        }
    }
    result
}

/// Runs until the node closes.
pub async fn run(context: Arc<NodeContext>) {
    let mut histories: HashMap<GroupId, History> = HashMap::new();
    let interval = context.common.settings.seal_check_interval;
    let mut reclaimed_at = Instant::now();
    let mut reclaiming: Option<JoinHandle<()>> = None;
    while context.closing.run_until_cancelled(tokio::time::sleep(interval)).await.is_some() {
        for group in context.groups.all() {
            let history = histories.entry(group.id).or_insert_with(|| History::begin(&group));
            if group.log.appended_bytes() < history.sealed_bytes {
                // A reopened group counts its bytes from zero.
                *history = History::begin(&group);
            }
            history.watch(group.log.appended_bytes());
            // Images are also made on request, and for followers.
            history.record_image(group.snapshot_index(), group.log.appended_bytes());
            if is_due(&context, &group, history)
                && !group.waits_for_space()
                && check_space(&context, &group).is_ok()
                && let Err(error) = seal(&context, &group, history).await
            {
                tracing::warn!(%error, "seal");
            }
            // When disk space is low, purge without waiting for the log's consumers.
            if context.common.space.get() != Space::Ample {
                purge(&context, &group, history, None).await;
            }
        }
        histories.retain(|id, _| context.groups.get(*id).is_some());
        // Reclaiming may take minutes, so it runs in its own task and does not delay seals.
        if reclaimed_at.elapsed() >= RECLAIM_INTERVAL && reclaiming.as_ref().is_none_or(JoinHandle::is_finished) {
            purge_what_all_have(&context, &mut histories).await;
            reclaiming = Some(runtime::spawn(reclaim(Arc::clone(&context))));
            reclaimed_at = Instant::now();
        }
    }
}

impl History {
    fn begin(group: &Group) -> Self {
        Self {
            sealed_at: Instant::now(),
            replayed: entries_after_image(group, group.log.last_index()),
            sealed_bytes: group.log.appended_bytes(),
            images: VecDeque::new(),
            newest_image: (None, Instant::now()),
            grown: (Instant::now(), group.log.appended_bytes()),
        }
    }

    /// Records an image up to the entry `upto`, if it is new. At most `appended` bytes had been appended to the log by then.
    fn record_image(&mut self, upto: Option<u64>, appended: u64) {
        if upto > self.newest_image.0 {
            self.newest_image = (upto, Instant::now());
            self.images.extend(upto.map(|upto| (upto, appended)));
        }
    }

    /// Updates `grown` from the bytes appended to the log so far.
    fn watch(&mut self, appended: u64) {
        if appended.saturating_sub(self.grown.1) * QUIET_SHARE > appended.saturating_sub(self.sealed_bytes) {
            self.grown = (Instant::now(), appended);
        }
    }
}

/// Purges the sealed log that every replica has applied. Consumers such as `remote_write` get `quiet_time` to report their position.
async fn purge_what_all_have(context: &NodeContext, histories: &mut HashMap<GroupId, History>) {
    let is_waiting =
        |history: &History| !history.images.is_empty() && history.newest_image.1.elapsed() >= context.common.settings.quiet_time;
    if !histories.values().any(is_waiting) {
        return;
    }
    let statuses = status::of_members(context).await;
    for group in context.groups.all() {
        if let Some(history) = histories.get_mut(&group.id).filter(|history| is_waiting(history)) {
            purge(context, &group, history, applied_by_all(group.id, &group.replicas(), &statuses)).await;
        }
    }
}

/// The last entry of a group that all its replicas have applied. `None` if one did not answer.
fn applied_by_all(group: GroupId, replicas: &[NodeId], statuses: &BTreeMap<NodeId, wire::NodeStatus>) -> Option<u64> {
    let applied = |node: &NodeId| Some(statuses.get(node)?.groups.iter().find(|replica| replica.group == group)?.applied_index);
    replicas.iter().map(applied).min().flatten()
}

/// Entries up to an index that are not in the image.
fn entries_after_image(group: &Group, index: Option<u64>) -> u64 {
    index.unwrap_or(0).saturating_sub(group.durable.index().unwrap_or(0))
}

fn is_due(context: &NodeContext, group: &Group, history: &History) -> bool {
    let settings: &Settings = &context.common.settings;
    let shard = shard_of(group.id).and_then(|shard| context.common.engine.shard(shard));
    if shard.as_ref().is_some_and(|shard| shard.is_seal_postponed()) {
        return true;
    }
    if group.applied() <= group.durable.index() {
        return false;
    }
    let log_bytes = group.log.appended_bytes() - history.sealed_bytes;
    if history.sealed_at.elapsed() >= settings.seal_interval
        || log_bytes >= settings.seal_log_bytes.min(context.common.space.log_bytes_max())
    {
        return true;
    }
    let more = shard.as_ref().map_or(0, |shard| shard.head_samples() / APPLY_TIME_SAMPLES + shard.series_count() / APPLY_TIME_SERIES);
    let apply_time_max = settings.seal_apply_time.saturating_mul(u32::try_from(1 + more).unwrap_or(u32::MAX));
    if history.replayed > settings.seal_replayed_entries || *group.durable.apply_time.lock() > apply_time_max {
        return true;
    }
    match shard {
        Some(shard) => {
            let has_paused = history.grown.0.elapsed() >= settings.quiet_time;
            let is_backfill = log_bytes >= BACKFILL_LOG_BYTES && shard.head_samples() >= shard.series_count() * BACKFILL_SERIES_SAMPLES;
            let is_full = shard.head_samples() >= samples_max(settings, shard.series_count());
            let has_long_series = shard.head_longest_series() >= settings.seal_samples_of_one_series;
            let takes_much_disk = settings.disk_excess(&shard).is_some();
            is_full
                || has_long_series
                || takes_much_disk
                || shard.head_bytes() >= settings.seal_bytes_of(&shard, model::heap::is_scarce())
                || is_backfill && has_paused
        }
        // The meta group's image is its whole store, so a few small writes must not cause a large image to be rewritten.
        None => {
            let is_worth_it = || log_bytes >= context.meta.borrow().kv.bytes() as u64 / 2;
            group.id == META_GROUP && entries_after_image(group, group.applied()) >= settings.meta_seal_entries && is_worth_it()
        }
    }
}

/// Fails while the group's image is known not to fit on the disk.
fn check_space(context: &NodeContext, group: &Group) -> Result<(), StorageError> {
    if let Some(shard) = shard_of(group.id) {
        return context.common.engine.shard(shard).map_or(Ok(()), |shard| shard.check_seal_space());
    }
    // The meta store is written to the log database: to its WAL, then to a table. As much again stays free.
    match (3 * context.meta.borrow().kv.bytes() as u64).saturating_sub(context.common.space.free_bytes()) {
        0 => Ok(()),
        missing_bytes => Err(StorageError::NoSpace { missing_bytes }),
    }
}

/// The number of samples at which the head of a shard with this many series is sealed.
fn samples_max(settings: &Settings, series: u64) -> u64 {
    settings.seal_samples.max(series * settings.seal_samples_per_series)
}

async fn seal(context: &NodeContext, group: &Group, history: &mut History) -> Result<(), NodeError> {
    let appended = group.log.appended_bytes();
    let target = group.applied();
    let begun = Instant::now();
    let failed = |reason: String| NodeError::Group { group: group.id, reason };
    let sealed = loop {
        check_space(context, group).map_err(|error| failed(format!("seal: {error}")))?;
        // Raft ignores this while another image is being made, for example one that a follower needs: ask again.
        group.raft.trigger().snapshot().await.map_err(|error| failed(error.to_string()))?;
        let wait = group.raft.wait(Some(SEAL_RETRY_INTERVAL));
        match wait.metrics(|metrics| metrics.snapshot.map(|id| id.index()) >= target, "sealed").await {
            Ok(metrics) => break metrics.snapshot,
            Err(WaitError::Timeout(..)) if begun.elapsed() < SEAL_TIMEOUT && !group.waits_for_space() => {}
            Err(error) => return Err(failed(format!("seal: {error}"))),
        }
    };
    let Some(upto) = sealed.map(|id| id.index()) else { return Ok(()) };
    let durable = group.durable.index();
    assert!(Some(upto) <= durable, "invariant: group {} has a snapshot up to {upto} and is durable up to {durable:?}", group.id);
    tracing::info!(node = context.local(), group = group.id, upto, took_ms = begun.elapsed().as_millis() as u64, "sealed");
    (history.sealed_at, history.replayed, history.sealed_bytes) = (Instant::now(), 0, appended);
    history.record_image(Some(upto), appended);
    purge(context, group, history, None).await;
    Ok(())
}

/// The newest image up to which the log may be purged if `retain` bytes are to stay. Only later ones are left in `images`. `limit` is the
/// oldest snapshot being sent: its receiver needs the log after it, or else another snapshot.
fn take_purgeable(images: &mut VecDeque<(u64, u64)>, appended: u64, retain: u64, limit: Option<u64>) -> Option<u64> {
    let may_go = |(index, bytes): &(u64, u64)| appended.saturating_sub(*bytes) >= retain && limit.is_none_or(|limit| *index <= limit);
    let count = images.iter().take_while(|image| may_go(image)).count();
    images.drain(..count).next_back().map(|(index, _)| index)
}

/// Purges up to the newest image that leaves enough log for followers that lag. If all replicas have applied the newest image, no log is
/// kept for them.
async fn purge(context: &NodeContext, group: &Group, history: &mut History, applied_by_all: Option<u64>) {
    if context.groups.is_healing(group.id) {
        return;
    }
    let appended = group.log.appended_bytes();
    let retain = if applied_by_all >= history.newest_image.0 { 0 } else { context.common.settings.log_retain_bytes };
    // The meta group keeps writing on a full disk.
    let retain = if group.id == META_GROUP { retain.min(context.common.space.log_bytes_max()) } else { retain };
    let snapshots = group.snapshots.purge_limit();
    let limit = snapshots.into_iter().chain(group.log_readers.purge_limit()).min();
    let purgeable = take_purgeable(&mut history.images, appended, retain, limit);
    // A consumer of the log may lag by hours, but not without limit.
    let for_readers = if context.common.space.get() == Space::Ample { READERS_BYTES_MAX } else { 0 };
    let forced = take_purgeable(&mut history.images, appended, retain.max(for_readers), snapshots);
    let Some(upto) = forced.or(purgeable) else { return };
    // A group that was reopened with another image may have a lower durable index than before.
    let Some(upto) = group.durable.index().map(|durable| upto.min(durable)) else { return };
    if let Some(shard) = shard_of(group.id).and_then(|shard| context.common.engine.shard(shard)) {
        shard.purge_journal(upto);
    }
    if let Err(error) = group.raft.trigger().purge_log(upto).await {
        tracing::debug!(group = group.id, %error, "purge log");
    }
}

/// Frees the disk space of purged entries. Raft purges some time after it was asked to, so this runs periodically.
async fn reclaim(context: Arc<NodeContext>) {
    let (db, space) = (Arc::clone(context.common.writer.db()), &context.common.space);
    let free_bytes = space.free_bytes();
    let is_scarce = space.get() != Space::Ample;
    match runtime::blocking(move || db.reclaim(free_bytes, is_scarce)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(%error, "reclaim log space"),
        Err(error) => tracing::warn!(%error, "reclaim log space"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn scrapes_are_never_quiet_but_the_time_after_a_backfill_is() {
        for (backfill_bytes, is_quiet) in [(0, false), (50 << 20, true)] {
            let now = Instant::now();
            let mut history = History {
                sealed_at: now,
                replayed: 0,
                sealed_bytes: 0,
                images: VecDeque::new(),
                newest_image: (None, now),
                grown: (now, 0),
            };
            let mut was_quiet = false;
            for second in 1..=900 {
                tokio::time::advance(Duration::from_secs(1)).await;
                history.watch(backfill_bytes + second * 5_000);
                was_quiet |= history.grown.0.elapsed() >= Settings::default().quiet_time;
            }
            assert_eq!(was_quiet, is_quiet, "after {backfill_bytes} bytes");
        }
    }

    #[test]
    fn a_shard_with_millions_of_series_is_not_sealed_after_a_few_scrapes() {
        let settings = Settings::default();
        assert_eq!(samples_max(&settings, 10_000), 8_000_000);
        assert_eq!(samples_max(&settings, 3_000_000) / 3_000_000, 60);
    }

    #[test]
    fn a_replica_that_lags_or_does_not_answer_needs_the_log() {
        let status = |group, applied_index| wire::NodeStatus {
            groups: vec![wire::GroupStatus { group, applied_index, ..Default::default() }],
            ..Default::default()
        };
        let statuses = BTreeMap::from([(1, status(7, 30)), (2, status(7, 20)), (3, status(8, 40))]);
        assert_eq!(applied_by_all(7, &[1, 2], &statuses), Some(20));
        assert_eq!(applied_by_all(7, &[1, 2, 3], &statuses), None, "it has not opened the group");
        assert_eq!(applied_by_all(7, &[1, 2, 4], &statuses), None, "it is away");
    }

    #[test]
    fn the_log_behind_a_snapshot_under_way_is_kept() {
        let images = || VecDeque::from([(10, 100), (20, 200), (30, 300)]);
        let purge = |retain, limit| {
            let mut images = images();
            (take_purgeable(&mut images, 300, retain, limit), images.len())
        };
        assert_eq!(purge(0, None), (Some(30), 0));
        assert_eq!(purge(100, None), (Some(20), 1));
        assert_eq!(purge(0, Some(10)), (Some(10), 2), "entry 11 is needed");
        assert_eq!(purge(0, Some(25)), (Some(20), 1));
        assert_eq!(purge(0, Some(5)), (None, 3));
    }
}
