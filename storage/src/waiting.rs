//! The locks that guard a shard's content, and how a thread waits for them.
//!
//! Async workers use shards too, because a thread switch costs more than most calls. But any lock may be held for long, so a thread that
//! has waited for [`SHORT_WAIT`] gets the chance to hand over its other work first: see [`set_block_in_place`].
//!
//! From then on the lock is also unlocked fairly, as in the starvation mode of Go's `sync.Mutex`. `parking_lot` (since 0.13) never does that
//! by itself, and `apply` takes its locks again right after each entry.

use std::cell::Cell;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use parking_lot::RwLockReadGuard;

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

/// How many threads have waited for a lock for more than [`SHORT_WAIT`].
#[derive(Default)]
struct LongWaits(AtomicU32);

impl LongWaits {
    #[cold]
    fn wait<G>(&self, lock: impl FnMut() -> G) -> G {
        self.0.fetch_add(1, Ordering::Relaxed);
        let guard = block_in_place(lock);
        self.0.fetch_sub(1, Ordering::Relaxed);
        guard
    }

    fn guard<G: UnlockFair>(&self, guard: G) -> ExclusiveGuard<'_, G> {
        ExclusiveGuard { guard: Some(guard), long_waits: self }
    }
}

/// A guard that can hand its lock to the next waiting thread.
pub(crate) trait UnlockFair: DerefMut {
    fn unlock_fair(guard: Self);
}

impl<T> UnlockFair for parking_lot::MutexGuard<'_, T> {
    fn unlock_fair(guard: Self) {
        parking_lot::MutexGuard::unlock_fair(guard);
    }
}

impl<T> UnlockFair for parking_lot::RwLockWriteGuard<'_, T> {
    fn unlock_fair(guard: Self) {
        parking_lot::RwLockWriteGuard::unlock_fair(guard);
    }
}

/// Unlocks fairly if a thread has waited for long.
pub(crate) struct ExclusiveGuard<'a, G: UnlockFair> {
    guard: Option<G>,
    long_waits: &'a LongWaits,
}

pub(crate) type MutexGuard<'a, T> = ExclusiveGuard<'a, parking_lot::MutexGuard<'a, T>>;
pub(crate) type RwLockWriteGuard<'a, T> = ExclusiveGuard<'a, parking_lot::RwLockWriteGuard<'a, T>>;

impl<G: UnlockFair> Deref for ExclusiveGuard<'_, G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        // Invariant: only `drop` takes it.
        self.guard.as_ref().expect("not dropped")
    }
}

impl<G: UnlockFair> DerefMut for ExclusiveGuard<'_, G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        // Invariant: only `drop` takes it.
        self.guard.as_mut().expect("not dropped")
    }
}

impl<G: UnlockFair> Drop for ExclusiveGuard<'_, G> {
    fn drop(&mut self) {
        if let Some(guard) = self.guard.take_if(|_| self.long_waits.0.load(Ordering::Relaxed) > 0) {
            G::unlock_fair(guard);
        }
    }
}

/// Like `parking_lot::Mutex`, but a long wait goes through [`block_in_place`].
#[derive(Default)]
pub(crate) struct Mutex<T>(parking_lot::Mutex<T>, LongWaits);

impl<T> Mutex<T> {
    pub fn new(value: T) -> Self {
        Self(value.into(), LongWaits::default())
    }

    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.1.guard(self.0.try_lock_for(SHORT_WAIT).unwrap_or_else(|| self.1.wait(|| self.0.lock())))
    }

    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        self.0.try_lock().map(|guard| self.1.guard(guard))
    }

    pub fn into_inner(self) -> T {
        self.0.into_inner()
    }
}

/// Like `parking_lot::RwLock`, but a long wait goes through [`block_in_place`].
#[derive(Default)]
pub(crate) struct RwLock<T>(parking_lot::RwLock<T>, LongWaits);

impl<T> RwLock<T> {
    pub fn new(value: T) -> Self {
        Self(value.into(), LongWaits::default())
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
        guard.unwrap_or_else(|| self.1.wait(|| self.0.read()))
    }

    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        self.1.guard(self.0.try_write_for(SHORT_WAIT).unwrap_or_else(|| self.1.wait(|| self.0.write())))
    }

    pub fn get_mut(&mut self) -> &mut T {
        self.0.get_mut()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether `other` gets a lock that this thread takes again as soon as it has released it, in each of several tries. The lock guards
    /// nothing but a flag, which `other` sets.
    fn is_served_first<G: DerefMut<Target = bool>>(lock: impl Fn() -> G, long_waits: &LongWaits, other: impl Fn() + Sync) -> bool {
        (0..10).all(|_| {
            std::thread::scope(|scope| {
                let mut guard = lock();
                *guard = false;
                let (send, receive) = std::sync::mpsc::channel();
                let other = &other;
                scope.spawn(move || {
                    send.send(std::fs::canonicalize("/proc/thread-self").unwrap().join("stat")).unwrap();
                    other();
                });
                let stat = receive.recv().unwrap();
                while long_waits.0.load(Ordering::Relaxed) == 0 || !std::fs::read_to_string(&stat).unwrap().contains(") S ") {
                    std::thread::sleep(POLL_INTERVAL_MAX);
                }
                drop(guard);
                *lock()
            })
        })
    }

    #[test]
    fn a_thread_that_has_waited_long_is_not_overtaken() {
        let (mutex, rw_lock) = (Mutex::new(false), RwLock::new(false));
        assert!(is_served_first(|| mutex.lock(), &mutex.1, || *mutex.lock() = true));
        assert!(is_served_first(|| rw_lock.write(), &rw_lock.1, || *rw_lock.write() = true));
    }
}
