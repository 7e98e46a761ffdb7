//! The locks that guard a shard's content, and how a thread waits for them.
//!
//! Async workers use shards too, because a thread switch costs more than most calls. But any lock may be held for long, so a thread that
//! has waited for [`SHORT_WAIT`] gets the chance to hand over its other work first: see [`set_block_in_place`].

use std::cell::Cell;
use std::time::{Duration, Instant};

use parking_lot::{MutexGuard, RwLockReadGuard, RwLockWriteGuard};

/// How long a thread waits for a lock before it calls [`block_in_place`].
const SHORT_WAIT: Duration = Duration::from_millis(10);

/// How long a reader polls before it queues, so that writers cannot starve it.
const POLL_TIME_MAX: Duration = Duration::from_millis(100);
const POLL_INTERVAL_MIN: Duration = Duration::from_micros(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_micros(320);
/// A few microseconds, in which a holder that is running has usually finished.
const SPINS: usize = 100;

/// Calls its argument once, on the same thread.
type BlockInPlace = fn(&mut dyn FnMut());

thread_local! {
    static BLOCK_IN_PLACE: Cell<Option<BlockInPlace>> = const { Cell::new(None) };
}

/// From now on, the calling thread passes long waits for locks, syncs, reads of the log and deletions to `run`, which must call its argument once.
/// It is meant for `tokio::task::block_in_place`, which moves the other tasks of an async worker to a new thread.
pub fn set_block_in_place(run: BlockInPlace) {
    BLOCK_IN_PLACE.set(Some(run));
}

/// Runs work that may take long; see [`set_block_in_place`].
#[cold]
pub fn block_in_place<T>(mut work: impl FnMut() -> T) -> T {
    let mut result = None;
    if let Some(run) = BLOCK_IN_PLACE.get() {
        run(&mut || result = Some(work()));
    }
    result.unwrap_or_else(work)
}

/// Tries to take a lock again and again, on a thread that is no async worker. `parking_lot` would call `sched_yield` before it sleeps,
/// which forfeits the time slice: on a busy Linux host, the thread of a query then waits 100 ms for a core, and for each shard.
#[cold]
fn poll<T>(try_lock: impl Fn() -> Option<T>) -> Option<T> {
    if BLOCK_IN_PLACE.get().is_some() {
        return None;
    }
    let mut guard = (0..SPINS).inspect(|_| std::hint::spin_loop()).find_map(|_| try_lock());
    let (began, mut interval) = (Instant::now(), POLL_INTERVAL_MIN);
    while guard.is_none() && began.elapsed() < POLL_TIME_MAX {
        std::thread::sleep(interval);
        (guard, interval) = (try_lock(), POLL_INTERVAL_MAX.min(2 * interval));
    }
    guard
}

/// Like `parking_lot::Mutex`, but a long wait goes through [`block_in_place`].
#[derive(Default)]
pub(crate) struct Mutex<T>(parking_lot::Mutex<T>);

impl<T> Mutex<T> {
    pub fn new(value: T) -> Self {
        Self(value.into())
    }

    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.try_lock_for(SHORT_WAIT).unwrap_or_else(|| block_in_place(|| self.0.lock()))
    }

    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        self.0.try_lock()
    }

    pub fn into_inner(self) -> T {
        self.0.into_inner()
    }
}

/// Like `parking_lot::RwLock`, but a long wait goes through [`block_in_place`].
#[derive(Default)]
pub(crate) struct RwLock<T>(parking_lot::RwLock<T>);

impl<T> RwLock<T> {
    pub fn new(value: T) -> Self {
        Self(value.into())
    }

    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        self.read_noting(|| ())
    }

    /// Calls `note` whenever it finds the lock taken.
    pub fn read_noting(&self, note: impl Fn()) -> RwLockReadGuard<'_, T> {
        let try_read = || {
            let guard = self.0.try_read();
            guard.is_none().then(&note);
            guard
        };
        let guard = try_read().or_else(|| poll(try_read)).or_else(|| self.0.try_read_for(SHORT_WAIT));
        guard.unwrap_or_else(|| block_in_place(|| self.0.read()))
    }

    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        self.0.try_write_for(SHORT_WAIT).unwrap_or_else(|| block_in_place(|| self.0.write()))
    }

    pub fn get_mut(&mut self) -> &mut T {
        self.0.get_mut()
    }
}
