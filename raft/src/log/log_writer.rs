//! The one thread of a node that writes the Raft log, which is also the write-ahead log (ARCHITECTURE.md, decision 1).
//!
//! Everything that must survive a crash (entries, votes, purge marks, applied markers) of every group goes through one
//! queue. The thread takes what is there, writes it as one batch, fsyncs once, and then notifies the callers in queue order. What arrives
//! during the fsync is the next batch: that is the group commit, and it needs no timer.
//!
//! One queue also gives the order that Raft relies on: a marker or a vote is durable only after every entry that was submitted before it.
//!
//! Every group waits for what is before it in the queue, so a large value is submitted in parts ([`LogWriter::put_parts`]).
//!
//! A failed write or fsync is never tried again (the kernel may have dropped the pages): the process ends, and the next
//! start reads what really is on the disk.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use storage::{LogBatch, LogDb};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::log::record::LogRecord;
use crate::runtime::{self, DiskWork, Host};
use crate::types::{GroupId, TypeConfig};

/// A part of a large value has at most 1/N of the maximum batch size.
const PARTS_PER_BATCH: usize = 8;
/// The limit of [`LogWriter::is_behind`] is so many batches, and at least so many bytes.
const BACKLOG_BATCHES: usize = 4;
const BACKLOG_BYTES_MIN: usize = 16 << 20;

/// The notification to send when a request is durable.
pub enum Completion {
    /// Raft's callback for appended entries.
    Raft(IOFlushed<TypeConfig>),
    /// A task that awaits it.
    Waiter(oneshot::Sender<()>),
    /// No notification: the write needs no fsync of its own.
    None,
}

/// One thing to write. Requests of a group take effect in the order they were submitted.
pub enum Request {
    /// Store the records of consecutive entries. `written` becomes `sequence` when they can be read from the database.
    Append { group: GroupId, records: Vec<LogRecord>, written: Arc<AtomicU64>, sequence: u64, completion: Completion },
    /// Remove the entries from this index on: they conflict with the leader's log.
    Truncate { group: GroupId, from: u64 },
    /// Remove the entries up to and including this index: a durable image contains them.
    Purge { group: GroupId, upto: u64 },
    /// Remove a group's entries and metadata and write `kept`, in one batch.
    Drop { group: GroupId, kept: Vec<(&'static str, Bytes)> },
    /// Set a small value of the group.
    Meta { group: GroupId, key: &'static str, value: Bytes, completion: Completion },
    /// Set one part of the group's large value.
    Part { group: GroupId, number: u64, value: Bytes },
    /// Remove all parts of the group except these.
    KeepParts { group: GroupId, kept: Range<u64> },
    /// Nothing to write: completes when everything before it is durable.
    Barrier { completion: Completion },
}

impl Request {
    fn bytes(&self) -> usize {
        match self {
            Self::Append { records, .. } => records.iter().map(|record| record.batch_ids.len() + record.payload.len()).sum(),
            Self::Meta { value, .. } | Self::Part { value, .. } => value.len(),
            _ => 0,
        }
    }
}

/// The requests that are submitted and not yet durable.
#[derive(Default)]
struct Backlog {
    bytes: AtomicUsize,
    /// When the oldest one that is being written was submitted.
    since: Mutex<Option<Instant>>,
    /// How long the oldest request of the last sync had waited when it ended.
    last_delay: Mutex<Duration>,
}

/// Called when the disk fails. The process aborts; tests record the failure instead.
pub type OnFatal = Arc<dyn Fn(&str) + Send + Sync>;

/// Handle of the writer thread; cheap to clone. Dropping the last handle waits until the thread has ended and released the database, so
/// that an exiting process does not run destructors while the thread still works.
#[derive(Clone)]
pub struct LogWriter {
    thread: Arc<WriterThread>,
    backlog: Arc<Backlog>,
    part_bytes: usize,
}

struct WriterThread {
    /// `None` only during drop: closing the queue ends the thread.
    queue: Option<mpsc::UnboundedSender<(Instant, Request)>>,
    handle: Option<thread::JoinHandle<()>>,
    db: Arc<LogDb>,
}

impl LogWriter {
    /// Starts the thread (in a simulation, a task in its place). A batch is closed at `batch_bytes_max`.
    pub fn start(db: Arc<LogDb>, batch_bytes_max: usize, on_fatal: OnFatal) -> std::io::Result<Self> {
        let (queue, requests) = mpsc::unbounded_channel();
        let part_bytes = batch_bytes_max.div_ceil(PARTS_PER_BATCH);
        let backlog = Arc::<Backlog>::default();
        let worker = Worker { db: Arc::clone(&db), requests, backlog: Arc::clone(&backlog), batch_bytes_max };
        if let Some(host) = runtime::host() {
            runtime::spawn(worker.run_as_task(host, on_fatal));
            return Ok(Self { thread: Arc::new(WriterThread { queue: Some(queue), handle: None, db }), backlog, part_bytes });
        }
        let handle = thread::Builder::new().name("log-writer".into()).spawn(move || {
            // A panic must not leave a process behind whose writes are never answered.
            match std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| worker.run())) {
                Ok(Ok(())) => {}
                Ok(Err(error)) => on_fatal(&error.to_string()),
                Err(_) => on_fatal("the log writer panicked"),
            }
        })?;
        Ok(Self { thread: Arc::new(WriterThread { queue: Some(queue), handle: Some(handle), db }), backlog, part_bytes })
    }

    /// Exits the process, which cannot run without its log.
    pub fn abort_on_fatal() -> OnFatal {
        Arc::new(|reason| {
            tracing::error!(reason, "cannot write the Raft log; the process ends");
            runtime::end_process(reason);
        })
    }

    /// The database that is written; reading it needs no queue.
    pub fn db(&self) -> &Arc<LogDb> {
        &self.thread.db
    }

    /// Whether what waits for the disk takes over `factor` times its limit. Nothing else bounds it: the other replicas commit entries
    /// without this one's sync, even if it leads.
    pub fn is_behind(&self, factor: usize) -> bool {
        self.backlog.bytes.load(Ordering::Relaxed) > factor * (self.part_bytes * PARTS_PER_BATCH * BACKLOG_BATCHES).max(BACKLOG_BYTES_MIN)
    }

    /// How long the oldest request that is not yet durable has waited.
    pub fn delay(&self) -> Duration {
        self.backlog.since.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// [`Self::delay`], or what it was at the end of the last sync if that is more.
    pub fn recent_delay(&self) -> Duration {
        self.delay().max(*self.backlog.last_delay.lock())
    }

    /// Queues one request. The thread outlives every handle unless the disk failed, and then the process exits.
    pub fn submit(&self, request: Request) {
        self.backlog.bytes.fetch_add(request.bytes(), Ordering::Relaxed);
        if self.thread.queue.as_ref().is_none_or(|queue| queue.send((Instant::now(), request)).is_err()) {
            tracing::error!("the log writer has stopped");
        }
    }

    /// Sets a value and returns when it, and all that was submitted before, is durable.
    pub async fn put_meta(&self, group: GroupId, key: &'static str, value: Bytes) -> std::io::Result<()> {
        let (completion, done) = oneshot::channel();
        self.submit(Request::Meta { group, key, value, completion: Completion::Waiter(completion) });
        done.await.map_err(|_| stopped())
    }

    /// Makes the beginning of a value durable as parts, numbered from `first` on. Only one part is in the queue at a time. Returns their
    /// numbers and the rest of the value, which is no larger than a part.
    pub async fn put_parts(&self, group: GroupId, first: u64, mut value: Bytes) -> std::io::Result<(Range<u64>, Bytes)> {
        let mut number = first;
        while value.len() > self.part_bytes {
            self.submit(Request::Part { group, number, value: value.split_to(self.part_bytes) });
            self.barrier().await?;
            number += 1;
        }
        Ok((first..number, value))
    }

    /// Returns when all that was submitted before is durable.
    pub async fn barrier(&self) -> std::io::Result<()> {
        let (completion, done) = oneshot::channel();
        self.submit(Request::Barrier { completion: Completion::Waiter(completion) });
        done.await.map_err(|_| stopped())
    }
}

impl Drop for WriterThread {
    fn drop(&mut self) {
        self.queue = None;
        let Some(handle) = self.handle.take() else { return };
        // A completion may hold the last handle, and then it is the thread itself that drops it.
        if handle.thread().id() != thread::current().id() && handle.join().is_err() {
            tracing::error!("the log writer panicked");
        }
    }
}

fn stopped() -> std::io::Error {
    std::io::Error::other("the log writer has stopped")
}

/// The thread's own state.
struct Worker {
    db: Arc<LogDb>,
    requests: mpsc::UnboundedReceiver<(Instant, Request)>,
    backlog: Arc<Backlog>,
    batch_bytes_max: usize,
}

/// Requests that share one fsync.
#[derive(Default)]
struct SyncRound {
    batch: LogBatch,
    bytes: usize,
    readable: Vec<(Arc<AtomicU64>, u64)>,
    completions: Vec<Completion>,
    must_sync: bool,
}

impl Worker {
    fn run(mut self) -> Result<(), storage::StorageError> {
        while let Some(first) = self.requests.blocking_recv() {
            let mut round = self.gather(first);
            self.write(&mut round)?;
            self.sync(round)?;
        }
        Ok(())
    }

    /// The same loop for the simulation, in which time passes while the disk syncs.
    async fn run_as_task(mut self, host: Arc<dyn Host>, on_fatal: OnFatal) {
        while let Some(first) = self.requests.recv().await {
            let mut round = self.gather(first);
            let written = self.write(&mut round);
            if round.must_sync {
                tokio::time::sleep(host.disk_delay(DiskWork::SyncLog)).await;
            }
            if let Err(error) = written.and_then(|()| self.sync(round)) {
                return on_fatal(&error.to_string());
            }
        }
    }

    /// Collects the queued requests into one round.
    fn gather(&mut self, (submitted, first): (Instant, Request)) -> SyncRound {
        *self.backlog.since.lock() = Some(submitted);
        let mut round = SyncRound::default();
        round.add(first);
        while round.bytes < self.batch_bytes_max
            && let Ok((_, next)) = self.requests.try_recv()
        {
            round.add(next);
        }
        round
    }

    fn write(&self, round: &mut SyncRound) -> Result<(), storage::StorageError> {
        self.db.write(std::mem::take(&mut round.batch))?;
        for (written, sequence) in round.readable.drain(..) {
            written.store(sequence, Ordering::Release);
        }
        Ok(())
    }

    fn sync(&self, round: SyncRound) -> Result<(), storage::StorageError> {
        if round.must_sync {
            self.db.sync()?;
            let since = *self.backlog.since.lock();
            *self.backlog.last_delay.lock() = since.map_or(Duration::ZERO, |since| since.elapsed());
        }
        self.backlog.bytes.fetch_sub(round.bytes, Ordering::Relaxed);
        *self.backlog.since.lock() = None;
        for completion in round.completions {
            completion.complete();
        }
        Ok(())
    }
}

impl SyncRound {
    fn add(&mut self, request: Request) {
        self.bytes += request.bytes();
        match request {
            Request::Append { group, records, written, sequence, completion } => {
                for record in records {
                    self.batch.put_entry(group, record.index, record.term, &record.parts());
                }
                self.readable.push((written, sequence));
                self.complete(completion);
            }
            Request::Truncate { group, from } => self.batch.truncate_entries(group, from),
            Request::Purge { group, upto } => self.batch.purge_entries(group, upto),
            Request::Drop { group, kept } => {
                self.batch.drop_group(group);
                for (key, value) in kept {
                    self.batch.put_meta(group, key, &value);
                }
            }
            Request::Meta { group, key, value, completion } => {
                self.batch.put_meta(group, key, &value);
                self.complete(completion);
            }
            Request::Part { group, number, value } => self.batch.put_part(group, number, &value),
            Request::KeepParts { group, kept } => self.batch.keep_parts(group, kept),
            Request::Barrier { completion } => self.complete(completion),
        }
    }

    fn complete(&mut self, completion: Completion) {
        if !matches!(completion, Completion::None) {
            self.must_sync = true;
            self.completions.push(completion);
        }
    }
}

impl Completion {
    fn complete(self) {
        match self {
            Self::Raft(callback) => callback.io_completed(Ok(())),
            Self::Waiter(waiter) => {
                let _ = waiter.send(());
            }
            Self::None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use storage::LogOptions;

    use super::*;

    #[test]
    fn with_the_last_handle_the_thread_has_written_all_and_let_go_of_the_database() {
        let directory = tempfile::TempDir::new().unwrap();
        let db = Arc::new(LogDb::open(directory.path(), LogOptions::default()).unwrap());
        for round in 0..20_u64 {
            let writer = LogWriter::start(Arc::clone(&db), 1 << 20, Arc::new(|reason: &str| panic!("{reason}"))).unwrap();
            let value = Bytes::copy_from_slice(&round.to_be_bytes());
            writer.submit(Request::Meta { group: 1, key: "round", value: value.clone(), completion: Completion::None });
            drop(writer);
            assert_eq!(Arc::strong_count(&db), 1, "round {round}");
            assert_eq!(db.get_meta(1, "round").unwrap(), Some(value));
        }
    }
}
