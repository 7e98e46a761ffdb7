//! Measures how much a thread has allocated, so that a memory limit also covers code that does not account for its allocations.
//!
//! Until the program calls [`measure_with`], every thread reports 0 bytes.

use std::cell::Cell;
use std::ops::Deref;
use std::sync::OnceLock;

static READ: OnceLock<fn() -> isize> = OnceLock::new();

thread_local! {
    static GIVEN_AWAY: Cell<isize> = const { Cell::new(0) };
}

/// `read` returns the bytes that the calling thread has allocated, less those that it has freed. Only the first call has an effect.
pub fn measure_with(read: fn() -> isize) {
    let _ = READ.set(read);
}

/// Bytes that this thread has allocated and neither freed nor given away. Negative if it has freed more of what other threads allocated.
pub fn held_by_thread() -> isize {
    READ.get().map_or(0, |read| read()).wrapping_sub(GIVEN_AWAY.get())
}

/// Stops counting `bytes` that this thread has allocated for another owner.
pub fn give_away(bytes: isize) {
    GIVEN_AWAY.set(GIVEN_AWAY.get().wrapping_add(bytes));
}

/// Does not count what `work` allocates and frees. For filling a cache, which has a limit of its own.
pub fn uncounted<T>(work: impl FnOnce() -> T) -> T {
    let before = held_by_thread();
    let result = work();
    give_away(held_by_thread().wrapping_sub(before));
    result
}

/// A value that counts for no thread. For what a cache lends out: the thread that frees it must not get a higher limit by that.
pub struct Uncounted<T: Default>(T);

impl<T: Default> Uncounted<T> {
    /// Fails if `make` does.
    pub fn try_new<E>(make: impl FnOnce() -> Result<T, E>) -> Result<Self, E> {
        uncounted(make).map(Self)
    }
}

impl<T: Default> Deref for Uncounted<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Default> Drop for Uncounted<T> {
    fn drop(&mut self) {
        uncounted(|| self.0 = T::default());
    }
}
