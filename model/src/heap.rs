//! Measures how much a thread has allocated, so that a memory limit also covers code that does not account for its allocations.
//!
//! Until the program calls [`measure_with`], every thread reports 0 bytes.

use std::cell::{Cell, RefCell};
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

/// One holder may have this multiple of the process's free memory.
pub const FREE_MULTIPLE: usize = 3;

static READ: OnceLock<fn() -> isize> = OnceLock::new();
static CURRENT_CLIENT: OnceLock<fn() -> u64> = OnceLock::new();
static HOLDER_BYTES_MAX: AtomicUsize = AtomicUsize::new(usize::MAX);
static IS_SCARCE: AtomicBool = AtomicBool::new(false);
/// Signed, because two threads of one read may add their changes in the wrong order.
static ALL_READS: AtomicIsize = AtomicIsize::new(0);
/// Bytes of reads, indexed by a hash of the client; clients that collide count as one. It has no lock, to avoid priority inversion.
static READS_BY_CLIENT: [AtomicIsize; 4096] = [const { AtomicIsize::new(0) }; _];

thread_local! {
    static GIVEN_AWAY: Cell<isize> = const { Cell::new(0) };
    static REQUEST: RefCell<Option<Request>> = const { RefCell::new(None) };
}

/// `read` returns the bytes that the calling thread has allocated, less those that it has freed. Only the first call has an effect.
pub fn measure_with(read: fn() -> isize) {
    let _ = READ.set(read);
}

/// `current` returns a hash of the client that the calling thread or task works for. Only the first call has an effect.
pub fn identify_clients_with(current: fn() -> u64) {
    let _ = CURRENT_CLIENT.set(current);
}

/// Sets the limit of [`may_hold`]. The program lowers it as its memory runs out.
pub fn set_holder_bytes_max(bytes: usize) {
    HOLDER_BYTES_MAX.store(bytes, Ordering::Relaxed);
}

/// The limit of [`may_hold`].
pub fn holder_bytes_max() -> usize {
    HOLDER_BYTES_MAX.load(Ordering::Relaxed)
}

/// Whether the process has room for one client, job, rule group or query that has `held` bytes and is about to allocate `more`.
pub fn may_hold(held: usize, more: usize) -> bool {
    held.saturating_add(more.saturating_mul(FREE_MULTIPLE)) <= holder_bytes_max()
}

/// Sets [`is_scarce`].
pub fn set_scarce(is_scarce: bool) {
    IS_SCARCE.store(is_scarce, Ordering::Relaxed);
}

/// Whether the process, as measured, is so large that whatever outlives requests should give memory back. Replicas differ in this.
pub fn is_scarce() -> bool {
    IS_SCARCE.load(Ordering::Relaxed)
}

/// How far a cache, buffer or store with a limit of `bytes` may grow now: to a quarter of it while memory [`is_scarce`]. Their limits add
/// up to more than a small node has, and a client chooses the order in which it fills them. Not for what replicas must decide alike.
pub fn reduced_if_scarce(bytes: usize) -> usize {
    if is_scarce() { bytes / 4 } else { bytes }
}

/// The memory of one read, until this is dropped. For [`may_hold`] all large reads are one holder, so they are refused before scrapes and
/// rules, which nobody repeats. A client's reads may have [`FREE_MULTIPLE`] times what that holder could still take. So one client leaves
/// a quarter to others, and its reads end when those take their part.
#[derive(Debug)]
pub struct ReadMemory {
    bytes: AtomicUsize,
    of_client: &'static AtomicIsize,
}

impl Default for ReadMemory {
    /// An empty read of the current client; see [`identify_clients_with`].
    fn default() -> ReadMemory {
        let client = CURRENT_CLIENT.get().map_or(0, |current| current());
        ReadMemory { bytes: AtomicUsize::new(0), of_client: &READS_BY_CLIENT[client as usize % READS_BY_CLIENT.len()] }
    }
}

impl ReadMemory {
    /// A read up to this size is a holder of its own.
    pub const SMALL_BYTES: usize = 8 << 20;
    /// The error for a read that is refused.
    pub const REFUSAL: &str = "this node is near its memory_limit; try again, or select less";

    /// Sets the read's size. After false it must end; it stops counting at once, so that the others can go on.
    #[must_use]
    pub fn resize(&self, bytes: usize) -> bool {
        self.set(bytes);
        let left_to_others = || usize::try_from(self.of_client.load(Ordering::Relaxed)).unwrap_or(0) / FREE_MULTIPLE;
        let fits = may_hold(if bytes > Self::SMALL_BYTES { Self::all().saturating_add(left_to_others()) } else { bytes }, 0);
        if !fits {
            self.set(0);
        }
        fits
    }

    /// [`Self::resize`], unless the read was larger before.
    #[must_use]
    pub fn grow_to(&self, bytes: usize) -> bool {
        bytes <= self.bytes() || self.resize(bytes)
    }

    /// The size of this read.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The size of all reads, in bytes.
    pub fn all() -> usize {
        usize::try_from(ALL_READS.load(Ordering::Relaxed)).unwrap_or(0)
    }

    fn set(&self, bytes: usize) {
        if self.bytes() != bytes {
            let change = bytes.wrapping_sub(self.bytes.swap(bytes, Ordering::Relaxed)) as isize;
            ALL_READS.fetch_add(change, Ordering::Relaxed);
            self.of_client.fetch_add(change, Ordering::Relaxed);
        }
    }
}

impl Drop for ReadMemory {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// The read request that a thread serves.
struct Request {
    memory: Arc<ReadMemory>,
    is_canceled: Box<dyn Fn() -> bool>,
    held_before: isize,
    /// See [`request_allocates_later`].
    later_bytes: usize,
    is_refused: bool,
}

/// Runs the handler of a read request, whose parsers count in `memory` by [`request_may_allocate`]. `None` if one was refused:
/// whatever error the handler has made of that, the client should try again. `is_canceled` is true once nobody waits for the result.
pub fn serve_request<T>(memory: Arc<ReadMemory>, is_canceled: impl Fn() -> bool + 'static, handler: impl FnOnce() -> T) -> Option<T> {
    struct EndsRequest;
    impl Drop for EndsRequest {
        fn drop(&mut self) {
            REQUEST.set(None);
        }
    }
    REQUEST.set(Some(Request {
        memory,
        is_canceled: Box::new(is_canceled),
        held_before: held_by_thread(),
        later_bytes: 0,
        is_refused: false,
    }));
    let _also_after_a_panic = EndsRequest;
    let result = handler();
    REQUEST.with_borrow(|request| request.as_ref().is_some_and(|request| !request.is_refused)).then_some(result)
}

/// Whether this thread is in [`serve_request`].
pub fn is_serving_request() -> bool {
    REQUEST.with_borrow(Option::is_some)
}

/// Whether the request that this thread serves is canceled. False outside [`serve_request`].
pub fn request_is_canceled() -> bool {
    REQUEST.with_borrow(|request| request.as_ref().is_some_and(|request| (request.is_canceled)()))
}

/// Whether there is room for what this thread has allocated for its request, and `more` bytes. They stay reserved until the next call.
/// Always true outside [`serve_request`]: rules and log entries must parse alike on every node.
pub fn request_may_allocate(more: usize) -> bool {
    REQUEST.with_borrow_mut(|request| {
        let Some(request) = request else { return true };
        let held = usize::try_from(held_by_thread().wrapping_sub(request.held_before)).unwrap_or(0);
        let reserved = more.saturating_add(request.later_bytes).saturating_mul(FREE_MULTIPLE);
        request.is_refused = request.is_refused || !request.memory.resize(held.saturating_add(reserved));
        !request.is_refused
    })
}

/// Adds to each further [`request_may_allocate`] bytes that the request will allocate where it cannot be refused.
pub fn request_allocates_later(bytes: usize) {
    REQUEST.with_borrow_mut(|request| request.iter_mut().for_each(|request| request.later_bytes += bytes));
}

/// Bytes that this thread has allocated and neither freed nor given away. Negative if it has freed more of what other threads allocated.
pub fn held_by_thread() -> isize {
    READ.get().map_or(0, |read| read()).wrapping_sub(GIVEN_AWAY.get())
}

/// The result of `make`, and the bytes that it has allocated on this thread and not freed.
pub fn measured<T>(make: impl FnOnce() -> T) -> (T, usize) {
    let before = held_by_thread();
    let made = make();
    (made, usize::try_from(held_by_thread().wrapping_sub(before)).unwrap_or(0))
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
