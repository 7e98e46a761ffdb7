//! Raft's view of a replica: apply committed entries in order, seal, install.
//!
//! Invariants:
//! - `applied` starts at the durable image and only this task moves it;
//! - purged <= snapshot <= durable image <= applied; the snapshot *is* the durable image;
//! - every responder is answered, or the task returns an error and Raft stops the group.

pub mod applied_batches;
pub mod machine;
pub mod meta_image;
pub mod snapshot;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use storage::{Shard, StorageError};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::log::log_store::LogStore;
use crate::meta::MetaState;
use crate::runtime;
use crate::settings::Settings;
use crate::state_machine::applied_batches::AppliedBatches;
use crate::state_machine::machine::{DurableImage, ImageLock, ImageState, Machine, MetaMachine};
use crate::state_machine::snapshot::{Image, Snapshot, SnapshotBuilder, SnapshotData, Source, blocking, write_marker};
use crate::types::{ApplyResult, Entry, EntryAt, EntryPayload, GroupId, LogId, Marker, SnapshotMeta, StoredMembership, TypeConfig};

/// Entries handed to the disk thread at once.
const RUN_ENTRIES_MAX: usize = 256;
/// Their payload bytes.
const RUN_BYTES_MAX: usize = 4 << 20;
/// A run of entries up to this size is applied inline. A larger one, or one that reads the disk, would delay other groups' heartbeats.
const INLINE_BYTES_MAX: usize = 64 << 10;
/// The same for the meta group, whose commands cost more per byte than samples.
const INLINE_META_BYTES_MAX: usize = 8 << 10;
/// After a run that read the disk, this many runs go to a blocking thread too, because a backfill's runs are mixed with others.
const BLOCKING_RUNS_AFTER_LOOKUP: u32 = 256;
/// `apply` itself seals a head that is this many steps over its limit: one more than a follower takes entries for.
const HEAD_STEPS_MAX: u64 = 4;
/// It does so after one step if so many entries wait beyond those that a leader has in flight: the replica is behind anyway.
const BACKLOG_ENTRIES: u64 = 48;
/// How often an entry that waits for disk space is tried again.
const SPACE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Held during such a seal. All shards catch up together, and a seal takes memory too.
static SEALING: parking_lot::FairMutex<()> = parking_lot::FairMutex::new(());

/// The state machine of one group.
pub struct StateMachine {
    group: GroupId,
    machine: Machine,
    applied: Option<LogId>,
    membership: StoredMembership,
    durable: Arc<DurableImage>,
    applied_index: watch::Sender<Option<EntryAt>>,
    log: LogStore,
    image_lock: ImageLock,
    settings: Arc<Settings>,
    applied_batches: AppliedBatches,
    /// What is left of [`BLOCKING_RUNS_AFTER_LOOKUP`].
    blocking_runs: u32,
}

/// A *run*: committed entries that are applied together.
#[derive(Default)]
struct JointEntries {
    entries: VecDeque<(Entry, Option<ApplyResponder<TypeConfig>>)>,
    bytes: usize,
}

impl StateMachine {
    /// Starts from the durable image; Raft then replays the log after it.
    pub fn new(
        group: GroupId,
        machine: Machine,
        durable: Arc<DurableImage>,
        applied_index: watch::Sender<Option<EntryAt>>,
        log: LogStore,
        image_lock: ImageLock,
        settings: Arc<Settings>,
    ) -> io::Result<Self> {
        let Marker { meta, applied_batches, .. } = durable.marker();
        let applied_batches = AppliedBatches::decode(applied_batches)?;
        let (applied, membership) = (meta.last_log_id, meta.last_membership);
        applied_index.send_replace(applied.as_ref().map(EntryAt::from));
        Ok(Self {
            group,
            machine,
            applied,
            membership,
            durable,
            applied_index,
            log,
            image_lock,
            settings,
            applied_batches,
            blocking_runs: 0,
        })
    }

    /// Reads the payload that `LogStore::entries_stream` has left out. `read` keeps the following entries for the next calls.
    fn with_payload(&self, entry: Entry, read: &mut VecDeque<Entry>) -> io::Result<Entry> {
        let id = entry.log_id;
        if !matches!(&entry.payload, EntryPayload::Normal(payload) if payload.bytes() == 0) {
            return Ok(entry);
        }
        if read.front().is_none_or(|next| next.log_id != id) {
            *read = self.log.entries(id.index()..id.index() + RUN_ENTRIES_MAX as u64)?.into();
        }
        let whole = read.pop_front().filter(|whole| whole.log_id == id);
        whole.ok_or_else(|| io::Error::other(format!("the log of group {} lacks the committed entry {id}", self.group)))
    }

    async fn apply_together(&mut self, run: JointEntries) -> io::Result<()> {
        let Some((last, _)) = run.entries.back() else { return Ok(()) };
        let last = last.log_id;
        let mut previous = self.applied;
        for (entry, _) in &run.entries {
            let follows = previous.is_none_or(|previous| previous < entry.log_id && previous.index() + 1 == entry.log_id.index());
            // openraft's test suite for stores leaves gaps.
            assert!(follows || cfg!(test), "invariant: group {} applies {} after {previous:?}", self.group, entry.log_id);
            previous = Some(entry.log_id);
            if let EntryPayload::Membership(membership) = &entry.payload {
                self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
            }
        }
        let begun = Instant::now();
        match &mut self.machine {
            Machine::Meta(meta) if run.bytes <= INLINE_META_BYTES_MAX => apply_to_meta(meta, &mut self.applied_batches, run)?,
            Machine::Meta(meta) => {
                let (mut copy, mut applied_batches) = (meta.clone(), std::mem::take(&mut self.applied_batches));
                let apply = move || apply_to_meta(&mut copy, &mut applied_batches, run).map(|()| (copy, applied_batches));
                (*meta, self.applied_batches) = runtime::blocking(apply).await??;
            }
            Machine::Shard(shard) => {
                let shard = Arc::clone(shard);
                self.apply_when_space(shard, run).await?;
            }
        }
        *self.durable.apply_time.lock() += begun.elapsed();
        self.applied = Some(last);
        self.applied_index.send_replace(Some(EntryAt::from(&last)));
        Ok(())
    }

    /// Applies a run to a shard. A committed entry cannot be refused, so one that needs more disk space waits for it.
    async fn apply_when_space(&mut self, shard: Arc<Shard>, mut run: JointEntries) -> io::Result<()> {
        self.blocking_runs = if shard.take_looked_up() { BLOCKING_RUNS_AFTER_LOOKUP } else { self.blocking_runs.saturating_sub(1) };
        let is_quick = run.bytes <= INLINE_BYTES_MAX && self.blocking_runs == 0;
        loop {
            let (shard, settings, log) = (Arc::clone(&shard), Arc::clone(&self.settings), self.log.clone());
            let mut applied_batches = std::mem::take(&mut self.applied_batches);
            let apply = move || {
                let before_entry = |index| seal_if_full(&shard, &settings, &log, index);
                (apply_to_shard(&shard, before_entry, &mut applied_batches, &mut run), applied_batches, run)
            };
            let result;
            (result, self.applied_batches, run) = if is_quick { apply() } else { runtime::blocking(apply).await? };
            let waits = result.as_ref().is_err_and(StorageError::is_no_space);
            let has_waited = self.durable.waits_for_space.swap(waits, Ordering::Relaxed);
            match result {
                Err(error) if waits && !has_waited => tracing::error!(group = self.group, %error, "the next entry waits for disk space"),
                Err(_) if waits => {}
                result => return result.map_err(io::Error::other),
            }
            tokio::time::sleep(SPACE_RETRY_INTERVAL).await;
            if *self.image_lock.lock().await == ImageState::Closed {
                return Err(io::Error::other("the group is closed"));
            }
        }
    }

    fn marker(&self) -> Marker {
        let meta = SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() };
        Marker { meta, applied_batches: self.applied_batches.encode(), image: 0 }
    }

    /// Freezes what was applied so far. For a closed group, the returned builder fails.
    async fn freeze(&mut self) -> SnapshotBuilder {
        let lock = Arc::clone(&self.image_lock).lock_owned().await;
        let (durable, applied) = (self.durable.index(), self.applied.map(|id| id.index()));
        assert!(durable <= applied, "invariant: group {} is durable up to {durable:?} and applied up to {applied:?}", self.group);
        *self.durable.apply_time.lock() = Duration::ZERO;
        let source = match &mut self.machine {
            _ if *lock == ImageState::Closed => None,
            Machine::Meta(meta) => Some(Source::Meta(Box::new(meta.state.clone()))),
            Machine::Shard(shard) => Some(Source::Shard { shard: Arc::clone(shard), frozen: shard.freeze().map(Box::new) }),
        };
        SnapshotBuilder {
            group: self.group,
            marker: self.marker(),
            source,
            durable: Arc::clone(&self.durable),
            writer: self.log.writer().clone(),
            _lock: lock,
        }
    }

    async fn install(&mut self, meta: &SnapshotMeta, data: SnapshotData) -> io::Result<()> {
        let lock = Arc::clone(&self.image_lock).lock_owned().await;
        if *lock == ImageState::Closed {
            return Err(io::Error::other("the group is closed"));
        }
        // Decoded first: an image that this build cannot read must not replace the one that it can.
        let applied_batches = AppliedBatches::decode(data.applied_batches.clone())?;
        let mut marker = Marker { meta: meta.clone(), applied_batches: data.applied_batches, image: 0 };
        match (&mut self.machine, data.image) {
            (Machine::Shard(shard), Image::ReceivedShard(import)) => {
                *shard = blocking(move || import.finish()).await?;
                marker.image = shard.stamp();
                write_marker(self.log.writer(), self.group, &marker).await?;
            }
            (Machine::Meta(machine), Image::Meta(image)) => {
                let encoded = image.clone();
                let state = runtime::blocking(move || MetaState::decode(&encoded)).await?.map_err(io::Error::other)?;
                meta_image::write(self.log.writer(), &marker, image).await?;
                machine.state = state;
                machine.publish();
            }
            // At start, Raft installs the local snapshot only if it is ahead of `applied`, which never happens here.
            (Machine::Shard(_), Image::LocalShard(_)) => {}
            _ => return Err(io::Error::other("the snapshot is of another kind than the group")),
        }
        self.durable.advance(marker);
        self.applied_batches = applied_batches;
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.applied_index.send_replace(self.applied.as_ref().map(EntryAt::from));
        Ok(())
    }
}

/// Applies a run in order, answers each entry's proposer, and publishes the new state.
fn apply_to_meta(meta: &mut MetaMachine, applied_batches: &mut AppliedBatches, run: JointEntries) -> io::Result<()> {
    for (entry, responder) in run.entries {
        let answer = match &entry.payload {
            EntryPayload::Normal(payload) => {
                ApplyResult::Parts(vec![applied_batches.apply_command(entry.log_id.index(), payload, |command| meta.apply(command))?])
            }
            EntryPayload::Blank | EntryPayload::Membership(_) => ApplyResult::Nothing,
        };
        respond(responder, answer);
    }
    meta.publish();
    Ok(())
}

/// Seals before the entry `index` if the head is far too large. A replay or a follower's backlog can take a hundred times its size in the
/// head, and a scheduled seal would wait for all of it.
fn seal_if_full(shard: &Shard, settings: &Settings, log: &LogStore, index: u64) -> Result<(), StorageError> {
    let has_backlog = || log.last_index() >= Some(index + settings.entries_in_flight_max as u64 + BACKLOG_ENTRIES);
    let is_at_limit = || settings.is_seal_behind(shard, HEAD_STEPS_MAX);
    if !(settings.is_seal_behind(shard, 1) && (has_backlog() || is_at_limit())) {
        return Ok(());
    }
    let sealed = shard.check_seal_space().and_then(|()| {
        tracing::info!(shard = shard.id(), index, "the head is full; sealing it before the next entry is applied");
        storage::block_in_place(|| {
            let _one_at_a_time = SEALING.lock();
            shard.seal()
        })
    });
    match sealed {
        // While memory lasts, a node with a full disk still starts, answers queries and deletes.
        Err(error) if error.is_no_space() && !is_at_limit() => Ok(()),
        sealed => sealed,
    }
}

/// Applies a run in order and answers each entry's proposer. `before_entry` gets each index. After `NoSpace`, `run` holds the rest.
fn apply_to_shard(
    shard: &Shard,
    before_entry: impl Fn(u64) -> Result<(), StorageError>,
    applied_batches: &mut AppliedBatches,
    run: &mut JointEntries,
) -> Result<(), StorageError> {
    while let Some((entry, _)) = run.entries.front() {
        let index = entry.log_id.index();
        before_entry(index)?;
        shard.record_term(index, EntryAt::from(&entry.log_id).term);
        let answer = match &entry.payload {
            EntryPayload::Normal(payload) => {
                let parts = applied_batches.apply_batches(index, payload, |body| shard.apply(index, body).map(|applied| applied.parts))?;
                ApplyResult::Parts(parts)
            }
            EntryPayload::Blank | EntryPayload::Membership(_) => ApplyResult::Nothing,
        };
        respond(run.entries.pop_front().and_then(|(_, responder)| responder), answer);
    }
    Ok(())
}

fn respond(responder: Option<ApplyResponder<TypeConfig>>, answer: ApplyResult) {
    if let Some(responder) = responder {
        responder.send(answer);
    }
}

impl JointEntries {
    fn is_full(&self) -> bool {
        self.entries.len() >= RUN_ENTRIES_MAX || self.bytes >= RUN_BYTES_MAX
    }

    fn add(&mut self, (entry, responder): EntryResponder<TypeConfig>) {
        if let EntryPayload::Normal(payload) = &entry.payload {
            self.bytes += payload.bytes();
        }
        self.entries.push_back((entry, responder));
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + openraft::OptionalSend,
    {
        let (mut run, mut read) = (JointEntries::default(), VecDeque::new());
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            run.add((self.with_payload(entry, &mut read)?, responder));
            if run.is_full() {
                self.apply_together(std::mem::take(&mut run)).await?;
            }
        }
        self.apply_together(run).await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        match &self.machine {
            Machine::Shard(shard) if !force && shard.check_seal_space().is_err() => None,
            _ => Some(self.freeze().await),
        }
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        self.freeze().await
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<()> {
        tracing::info!(group = self.group, upto = ?meta.last_log_id, "install snapshot");
        self.install(meta, snapshot).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        // The meta group's commands cannot be applied twice, so its marker is the one inside the image.
        let (marker, image) = match &self.machine {
            Machine::Shard(shard) => (self.durable.marker(), Image::LocalShard(Arc::clone(shard))),
            Machine::Meta(_) => {
                let db = Arc::clone(self.log.writer().db());
                let (marker, Some(image)) = runtime::blocking(move || meta_image::read(&db)).await?? else { return Ok(None) };
                (marker, Image::Meta(image))
            }
        };
        let Marker { meta, applied_batches, .. } = marker;
        if meta.last_log_id.is_none() {
            return Ok(None);
        }
        Ok(Some(Snapshot { meta, snapshot: SnapshotData { image, applied_batches } }))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use model::matcher::Matcher;
    use openraft::entry::RaftEntry;
    use openraft::storage::RaftLogStorageExt;
    use openraft::{RaftLogReader, RaftSnapshotBuilder};
    use storage::batch::{self, BatchBuilder, ConflictPolicy, Deletion};
    use storage::{Engine, EngineOptions, HashKey, LogDb, LogOptions, labels};
    use tempfile::TempDir;

    use super::*;
    use crate::batch_id::{self, BatchId};
    use crate::log::log_writer::LogWriter;
    use crate::state_machine::snapshot::read_marker;
    use crate::types::{LeaderId, Payload, group_of};

    const TIME: i64 = 1_700_000_000_000;

    /// A replica of shard 0 on a disk.
    struct Replica {
        directory: TempDir,
        engine: Arc<Engine>,
        writer: LogWriter,
    }

    impl Replica {
        fn new() -> Self {
            let directory = TempDir::new().unwrap();
            let engine = Engine::open(&directory.path().join("state"), EngineOptions::default()).unwrap();
            engine.set_hash_key(HashKey([7; 16])).unwrap();
            let db = Arc::new(LogDb::open(&directory.path().join("log"), LogOptions::default()).unwrap());
            let writer = LogWriter::start(db, 1 << 20, Arc::new(|reason: &str| panic!("{reason}"))).unwrap();
            Self { directory, engine, writer }
        }

        /// The state machine as a start finds it: from the marker on.
        fn open(&self) -> StateMachine {
            let machine = Machine::Shard(self.engine.open_shard(0).unwrap());
            let durable = Arc::new(DurableImage::new(read_marker(&self.writer, group_of(0)).unwrap()));
            let log = LogStore::open(group_of(0), self.writer.clone(), &Settings::default()).unwrap();
            StateMachine::new(group_of(0), machine, durable, watch::Sender::default(), log, ImageLock::default(), Arc::default()).unwrap()
        }

        fn value(&self) -> Option<f64> {
            let shard = self.engine.shard(0).unwrap();
            let all = Matcher::equal("__name__", "x");
            let series = shard.select(&[all], TIME, TIME).unwrap();
            let (mut times, mut values) = (Vec::new(), Vec::new());
            let mut reader = shard.reader();
            series.first().and_then(|series| {
                reader.read(*series, TIME, TIME, &mut times, &mut values).unwrap();
                values.first().copied()
            })
        }
    }

    fn canonical() -> Vec<u8> {
        let mut canonical = Vec::new();
        labels::canonicalize(&mut vec![("__name__", "x")], &mut canonical).unwrap();
        canonical
    }

    fn write(value: f64) -> Bytes {
        let mut builder = BatchBuilder::new(ConflictPolicy::LastWriteWins);
        builder.push_new(&canonical(), TIME, value);
        Bytes::from(builder.encode())
    }

    fn delete() -> Bytes {
        let mut builder = BatchBuilder::new(ConflictPolicy::LastWriteWins);
        let matchers = vec![Matcher::equal("__name__", "x")];
        builder.push_deletion(&Deletion { matchers, start_ms: TIME, end_ms: TIME });
        Bytes::from(builder.encode())
    }

    fn entry(index: u64, sequence: u64, batch: Bytes) -> Entry {
        let batch_ids = batch_id::encode(&[BatchId { node: 1, session: 1, sequence }]);
        let payload = Payload { batch_ids, body: batch::join(&[batch]) };
        Entry::new(LogId::new(LeaderId { term: 1, node_id: 1 }, index), EntryPayload::Normal(payload))
    }

    async fn apply(machine: &mut StateMachine, entries: Vec<Entry>) {
        let entries = entries.into_iter().map(|entry| Ok((entry, None)));
        machine.apply(futures::stream::iter(entries)).await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn entries_wait_for_apply_without_their_payloads() {
        let replica = Replica::new();
        let mut machine = replica.open();
        let mut log = machine.log.clone();
        log.blocking_append((0..600).map(|index| entry(index, index + 1, write(index as f64)))).await.unwrap();
        let waiting: Vec<Entry> = log.entries_stream(0..500).await.map(Result::unwrap).collect().await;
        assert!(waiting.iter().all(|entry| entry.payload == EntryPayload::Normal(Payload::default())));
        apply(&mut machine, waiting).await;
        assert_eq!(replica.value(), Some(499.0));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_repeated_batch_undoes_nothing_before_and_after_a_restart() {
        let replica = Replica::new();
        let mut machine = replica.open();
        apply(&mut machine, vec![entry(1, 1, write(1.0)), entry(2, 2, write(2.0)), entry(3, 1, write(1.0))]).await;
        assert_eq!(replica.value(), Some(2.0), "the repeated write is the older one");
        apply(&mut machine, vec![entry(4, 3, delete()), entry(5, 4, write(5.0)), entry(6, 3, delete())]).await;
        assert_eq!(replica.value(), Some(5.0), "the repeated deletion is the older one");

        machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
        drop(machine);
        let mut machine = replica.open();
        assert_eq!(machine.applied_state().await.unwrap().0.map(|id| id.index()), Some(6));
        apply(&mut machine, vec![entry(7, 3, delete()), entry(8, 1, write(1.0))]).await;
        assert_eq!(replica.value(), Some(5.0), "what was applied is known from the marker");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_backlog_is_sealed_while_it_is_applied_and_a_restart_keeps_each_sample_once() {
        let (entries, samples) = (100, 5000);
        let late_samples = |number: i64| {
            let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
            let series = builder.define(&canonical());
            (0..samples).for_each(|at| builder.push_defined(series, TIME - number * samples - at, 0.0));
            entry(number as u64 + 1, number as u64 + 1, builder.encode().into())
        };
        let mut replica = Replica::new();
        for _ in 0..2 {
            let mut machine = replica.open();
            machine.settings = Arc::new(Settings { seal_bytes: 256 << 10, head_step_bytes_min: 0, ..Settings::default() });
            apply(&mut machine, (0..entries).map(late_samples).collect()).await;
            let (shard, mut times) = (replica.engine.shard(0).unwrap(), Vec::new());
            assert!(shard.head_samples() < (entries * samples / 4) as u64, "{} bytes in the head", shard.head_bytes());
            shard.reader().read(0, 0, TIME, &mut times, &mut Vec::new()).unwrap();
            assert!(times.into_iter().eq(TIME - entries * samples + 1..=TIME));
            drop((machine, shard, replica.engine));
            replica.engine = Engine::open(&replica.directory.path().join("state"), EngineOptions::default()).unwrap();
        }
    }
}
