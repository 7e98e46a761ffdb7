//! A mutex for threads of different priorities (see [`super::priority`]).
//!
//! On a busy machine a thread of low priority waits tens of milliseconds for a core. Other mutexes wake one waiter at a time, so an HTTP
//! thread sleeps until each such thread ahead of it has run, although the lock is free (a lock convoy). The waiters of `parking_lot` also
//! give up their time slice with `sched_yield`. This mutex wakes all waiters: whoever runs first gets it.

use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::lock_api;

/// Used like `parking_lot::Mutex`. It is not fair, and is not poisoned by a panic.
pub type Mutex<T> = lock_api::Mutex<RawMutex, T>;

const FREE: u32 = 0;
const HELD: u32 = 1;
/// Held, and a thread may be sleeping on it.
const AWAITED: u32 = 2;
/// A few microseconds, in which a holder that is running has usually finished.
const SPINS: usize = 100;

/// The state of a [`Mutex`]: a futex, as in Drepper, "Futexes Are Tricky", 2011, section 6.
pub struct RawMutex(AtomicU32);

// SAFETY: the lock is taken only by an atomic change from `FREE`, with acquire ordering, and only `unlock` stores `FREE`, with release
// ordering.
unsafe impl lock_api::RawMutex for RawMutex {
    const INIT: RawMutex = RawMutex(AtomicU32::new(FREE));
    type Guard = lock_api::GuardNoSend;

    #[inline]
    fn lock(&self) -> Self::Guard {
        self.try_lock().unwrap_or_else(|| self.wait())
    }

    #[inline]
    fn try_lock(&self) -> Option<Self::Guard> {
        self.0.compare_exchange(FREE, HELD, Ordering::Acquire, Ordering::Relaxed).is_ok().then(Self::Guard::default)
    }

    #[inline]
    unsafe fn unlock(&self, _: Self::Guard) {
        if self.0.swap(FREE, Ordering::Release) == AWAITED {
            self.futex(libc::FUTEX_WAKE, i32::MAX as u32);
        }
    }

    fn is_locked(&self) -> bool {
        self.0.load(Ordering::Relaxed) != FREE
    }
}

impl RawMutex {
    #[cold]
    fn wait(&self) -> lock_api::GuardNoSend {
        for _ in 0..SPINS {
            if self.0.load(Ordering::Relaxed) == FREE
                && let Some(guard) = lock_api::RawMutex::try_lock(self)
            {
                return guard;
            }
            std::hint::spin_loop();
        }
        while self.0.swap(AWAITED, Ordering::Acquire) != FREE {
            self.futex(libc::FUTEX_WAIT, AWAITED);
        }
        lock_api::GuardNoSend::default()
    }

    /// See futex(2). A wait that fails or ends early is repeated by the caller.
    fn futex(&self, operation: libc::c_int, value: u32) {
        let no_timeout = std::ptr::null::<libc::timespec>();
        // SAFETY: the kernel at most reads the aligned word.
        unsafe { libc::syscall(libc::SYS_futex, self.0.as_ptr(), operation | libc::FUTEX_PRIVATE_FLAG, value, no_timeout) };
    }
}

/// A waker that notes whether `is_locked` was true when it was woken; `None` until then.
#[cfg(test)]
pub fn watching_waker(is_locked: impl Fn() -> bool + Send + Sync + 'static) -> (std::task::Waker, std::sync::Arc<Mutex<Option<bool>>>) {
    struct OnWake<F>(F);
    impl<F: Fn()> std::task::Wake for OnWake<F> {
        fn wake(self: std::sync::Arc<Self>) {
            self.0();
        }
    }
    let seen = std::sync::Arc::new(Mutex::new(None));
    let noted = std::sync::Arc::clone(&seen);
    (std::sync::Arc::new(OnWake(move || *noted.lock() = Some(is_locked()))).into(), seen)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Holders give up their core, so that the others sleep. A lost wakeup would hang this test.
    #[test]
    fn one_thread_holds_it_at_a_time_and_every_sleeper_is_woken() {
        let count = Mutex::new(0);
        let add = || {
            for _ in 0..2000 {
                let mut count = count.lock();
                let before = *count;
                if before % 16 == 0 {
                    std::thread::sleep(std::time::Duration::from_micros(20));
                }
                *count = before + 1;
            }
        };
        std::thread::scope(|scope| (0..16).for_each(|_| drop(scope.spawn(add))));
        assert_eq!(*count.lock(), 32_000);
    }
}
