//! Keeps the number of running queries near the number of cores: the others sleep until their turn.
//!
//! A node admits dozens of reads at once, because most of them wait for a disk, a peer or their client. When all of them compute, a low
//! priority is not enough. Linux makes a waking thread wait for every thread that has had less than its share of CPU time, so each of the
//! six waits in one `fdatasync` took 40 ms. And a preempted thread keeps its locks while all others run.
//!
//! A *turn* is a time slice that is reserved in advance and expires by itself, so a thread that blocks delays nobody for long.

use std::cell::{Cell, RefCell};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::cpu_time::CpuTimer;
use super::priority;

const TURN: Duration = Duration::from_millis(4);
/// Work that is shorter never waits. It is not reserved, so dozens of reads that begin together take dozens of these at once.
const FIRST_TURN: Duration = Duration::from_millis(2);
/// A thread that has used less CPU time than this in its turn is mostly waiting, and needs no new turn.
const COMPUTED_MIN: Duration = Duration::from_micros(500);
/// More than one, so that no core idles when a turn is not used up.
const THREADS_PER_CORE: usize = 2;
/// One in this many calls of [`step`] is a checkpoint, which reads the clock.
const STEPS_PER_CHECKPOINT: u32 = 256;

static SCHEDULE: LazyLock<Mutex<Schedule>> = LazyLock::new(|| {
    let threads = THREADS_PER_CORE * std::thread::available_parallelism().map_or(2, usize::from);
    Mutex::new(Schedule { threads: threads as u32, reserved_until: Instant::now() })
});

thread_local! {
    /// `None` on threads of normal priority, which must never sleep.
    static CURRENT: RefCell<Option<Turn>> = RefCell::new(priority::is_lowered().then(Turn::first));
    static STEPS: Cell<u32> = const { Cell::new(0) };
}

/// The turns of all threads, as in the generic cell rate algorithm (ITU-T I.371).
struct Schedule {
    /// How many may run at once.
    threads: u32,
    reserved_until: Instant,
}

impl Schedule {
    /// Reserves a turn, and returns the time until it begins.
    fn reserve(&mut self, now: Instant) -> Duration {
        self.reserved_until = self.reserved_until.max(now) + TURN / self.threads;
        (self.reserved_until - now).saturating_sub(TURN)
    }
}

struct Turn {
    end: Instant,
    computed: CpuTimer,
}

impl Turn {
    fn first() -> Turn {
        Turn { end: Instant::now() + FIRST_TURN, computed: CpuTimer::start() }
    }
}

/// Call when a thread of a pool starts on new work.
pub fn begin_work() {
    CURRENT.with_borrow_mut(|turn| turn.iter_mut().for_each(|turn| *turn = Turn::first()));
}

/// Call often during long work, and never under a lock that others need. Sleeps if this thread's turn is over and too many others compute.
pub fn checkpoint(now: Instant) {
    CURRENT.with_borrow_mut(|turn| {
        let Some(turn) = turn.as_mut().filter(|turn| now >= turn.end) else { return };
        if turn.computed.elapsed() < COMPUTED_MIN {
            turn.end = now + COMPUTED_MIN;
            return;
        }
        let wait = SCHEDULE.lock().reserve(now);
        std::thread::sleep(wait);
        // Count from the scheduled start, not from the wakeup: on a busy machine, threads would otherwise start faster than they get CPU
        // time.
        *turn = Turn { end: now + wait + TURN, computed: CpuTimer::start() };
    });
}

/// A [`checkpoint`] for steps of about a microsecond, such as the comparisons of a sort. A thread that passes no checkpoint keeps running
/// after its turn has expired.
#[inline]
pub fn step() {
    if STEPS.replace(STEPS.get().wrapping_add(1)).is_multiple_of(STEPS_PER_CHECKPOINT) {
        checkpoint(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_wait_only_beyond_the_limit() {
        let start = Instant::now();
        let mut schedule = Schedule { threads: 4, reserved_until: start };
        for round in 0..100 {
            assert!((0..4).all(|_| schedule.reserve(start + TURN * round).is_zero()), "round {round}");
        }
        let waits: Vec<Duration> = (0..40).map(|_| schedule.reserve(start + TURN * 200)).collect();
        assert_eq!((waits[3], waits[7], waits[39]), (Duration::ZERO, TURN, TURN * 9));
    }

    #[test]
    fn only_lowered_threads_and_those_that_they_start_take_turns() {
        fn takes_turns() -> bool {
            CURRENT.with_borrow(Option::is_some)
        }
        let lowered = std::thread::spawn(|| {
            priority::lower_this_thread();
            (takes_turns(), std::thread::spawn(takes_turns).join().unwrap())
        });
        assert_eq!((lowered.join().unwrap(), takes_turns()), ((true, true), false));
    }
}
