//! The locks that guard a shard's content, and how a thread waits for them.
//!
//! Async workers use shards too, because a thread switch costs more than most calls. But any lock may be held for long, so a thread that
//! has waited for [`SHORT_WAIT`] gets the chance to hand over its other work first: see [`set_block_in_place`].

use std::cell::Cell;
use std::time::Duration;

use parking_lot::{MutexGuard, RwLockReadGuard, RwLockWriteGuard};

/// How long a thread waits for a lock before it calls [`block_in_place`].
const SHORT_WAIT: Duration = Duration::from_millis(10);

/// Calls its argument once, on the same thread.
type BlockInPlace = fn(&mut dyn FnMut());

thread_local! {
    static BLOCK_IN_PLACE: Cell<BlockInPlace> = const { Cell::new(|work| work()) };
}

/// From now on, the calling thread passes long waits for a shard's locks, and deletions, to `run`, which must call its argument once.
/// It is meant for `tokio::task::block_in_place`, which moves the other tasks of an async worker to a new thread.
pub fn set_block_in_place(run: BlockInPlace) {
    BLOCK_IN_PLACE.set(run);
}

/// Runs work that may take long; see [`set_block_in_place`].
#[cold]
pub fn block_in_place<T>(mut work: impl FnMut() -> T) -> T {
    let mut result = None;
    BLOCK_IN_PLACE.get()(&mut || result = Some(work()));
    result.unwrap_or_else(work)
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
}

/// Like `parking_lot::RwLock`, but a long wait goes through [`block_in_place`].
#[derive(Default)]
pub(crate) struct RwLock<T>(parking_lot::RwLock<T>);

impl<T> RwLock<T> {
    pub fn new(value: T) -> Self {
        Self(value.into())
    }

    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        self.0.try_read_for(SHORT_WAIT).unwrap_or_else(|| block_in_place(|| self.0.read()))
    }

    pub fn try_read(&self) -> Option<RwLockReadGuard<'_, T>> {
        self.0.try_read()
    }

    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        self.0.try_write_for(SHORT_WAIT).unwrap_or_else(|| block_in_place(|| self.0.write()))
    }

    pub fn get_mut(&mut self) -> &mut T {
        self.0.get_mut()
    }
}
