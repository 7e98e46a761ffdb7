//! Keeps the number of running queries near the number of cores: the others sleep until their turn.
//!
//! A node admits dozens of reads at once, because most of them wait for a disk, a peer or their client. When all of them compute, a low
//! priority is not enough: together they outweigh the threads that answer HTTP, and a preempted thread keeps its locks while all others run.
//!
//! A thread that computes holds a *turn* for one time slice, and then queues again. Nothing tells this module when a thread blocks, so the
//! first in the queue asks the kernel, and ends the overdue turns of threads that sleep. A thread that only waits for a core keeps its turn:
//! if turns ended by the clock, more threads would become runnable just when the cores are scarce.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::sync::LazyLock;
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use super::cpu_time::CpuTimer;
use super::mutex::Mutex;
use super::priority;

const TURN: Duration = Duration::from_millis(4);
/// A thread that passes no checkpoint loses its turn after this time, and keeps running without one.
const TURN_MAX: Duration = Duration::from_millis(100);
/// Work that is shorter needs no turn, and never waits.
const WITHOUT_TURN: Duration = Duration::from_millis(2);
/// A thread that has used less CPU time than this in its turn is mostly waiting, and needs no new turn.
const COMPUTED_MIN: Duration = Duration::from_micros(500);
/// How often the first in the queue looks for overdue turns.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// More than one, so that no core idles when a thread blocks in its turn.
const THREADS_PER_CORE: usize = 2;
/// One in this many calls of [`step`] is a checkpoint, which reads the clock.
const STEPS_PER_CHECKPOINT: u32 = 256;

static TURNS: LazyLock<Turns> = LazyLock::new(|| Turns::new(THREADS_PER_CORE * thread::available_parallelism().map_or(2, usize::from)));

thread_local! {
    /// `None` on threads of normal priority, which must never sleep.
    static CURRENT: RefCell<Option<Slice>> = RefCell::new(priority::is_lowered().then(Slice::first));
    static STEPS: Cell<u32> = const { Cell::new(0) };
}

/// The turns of all threads: a semaphore that serves in the order of arrival.
struct Turns {
    /// How many may run at once.
    threads: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The kernel's thread IDs, and when each turn began.
    running: Vec<(libc::pid_t, Instant)>,
    waiting: VecDeque<(libc::pid_t, Thread)>,
}

impl Turns {
    fn new(threads: usize) -> Turns {
        Turns { threads, state: Mutex::default() }
    }

    /// Ends the turn of the calling thread, if it has one, and waits for its next.
    fn take(&self) {
        let own = thread_id();
        self.change(|state| {
            state.running.retain(|(id, _)| *id != own);
            state.waiting.push_back((own, thread::current()));
        });
        let position = || self.state.lock().waiting.iter().position(|(id, _)| *id == own);
        while let Some(ahead) = position() {
            if ahead > 0 {
                thread::park();
                continue;
            }
            thread::park_timeout(POLL_INTERVAL);
            if position().is_some() {
                self.end_overdue(Instant::now());
            }
        }
    }

    /// Ends the turn of the calling thread.
    fn leave(&self) {
        let own = thread_id();
        self.change(|state| state.running.retain(|(id, _)| *id != own));
    }

    fn end_overdue(&self, now: Instant) {
        let mut overdue = self.state.lock().running.clone();
        overdue.retain(|&(id, began)| now - began > TURN && (now - began > TURN_MAX || !is_runnable(id)));
        if !overdue.is_empty() {
            self.change(|state| state.running.retain(|turn| !overdue.contains(turn)));
        }
    }

    /// Applies `change`, hands out the free turns, and wakes who has got one or has become the first in the queue.
    fn change(&self, change: impl FnOnce(&mut State)) {
        let (mut state, mut woken) = (self.state.lock(), Vec::new());
        change(&mut state);
        while state.running.len() < self.threads
            && let Some((id, thread)) = state.waiting.pop_front()
        {
            state.running.push((id, Instant::now()));
            woken.push(thread);
        }
        woken.extend(state.waiting.front().filter(|_| !woken.is_empty()).map(|(_, thread)| thread.clone()));
        drop(state);
        woken.iter().for_each(Thread::unpark);
    }
}

fn thread_id() -> libc::pid_t {
    // SAFETY: the call takes nothing and cannot fail.
    unsafe { libc::gettid() }
}

/// Whether a thread of this process runs or waits for a core (proc_pid_stat(5)). False if that cannot be read.
fn is_runnable(thread: libc::pid_t) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/self/task/{thread}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with('R'))
}

/// The time for which a thread may compute. Dropping it ends the thread's turn.
struct Slice {
    end: Instant,
    computed: CpuTimer,
    has_turn: bool,
}

impl Slice {
    fn first() -> Slice {
        Slice { end: Instant::now() + WITHOUT_TURN, computed: CpuTimer::start(), has_turn: false }
    }
}

impl Drop for Slice {
    fn drop(&mut self) {
        if self.has_turn {
            TURNS.leave();
        }
    }
}

/// Runs a piece of work on a thread of a pool. It begins without a turn, and leaves none behind.
pub fn run<T>(work: impl FnOnce() -> T) -> T {
    let reset = || CURRENT.with_borrow_mut(|slice| slice.iter_mut().for_each(|slice| *slice = Slice::first()));
    reset();
    let result = work();
    reset();
    result
}

/// Call often during long work, and never under a lock that others need. Sleeps if this thread's turn is over and too many others compute.
pub fn checkpoint(now: Instant) {
    CURRENT.with_borrow_mut(|slice| {
        let Some(slice) = slice.as_mut().filter(|slice| now >= slice.end) else { return };
        if slice.computed.elapsed() < COMPUTED_MIN {
            slice.end = now + COMPUTED_MIN;
            return;
        }
        TURNS.take();
        (slice.end, slice.computed, slice.has_turn) = (Instant::now() + TURN, CpuTimer::start(), true);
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
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::{Arc, mpsc};

    use super::*;

    /// Runs `check` while another thread has the only turn and repeats `meanwhile`.
    fn while_another_holds_the_turn(meanwhile: fn(), check: impl FnOnce(&Turns, libc::pid_t)) {
        let (turns, is_over, (sender, holder)) = (Arc::new(Turns::new(1)), Arc::new(AtomicBool::new(false)), mpsc::channel());
        let (shared, stop) = (Arc::clone(&turns), Arc::clone(&is_over));
        thread::spawn(move || {
            shared.take();
            sender.send(thread_id()).unwrap();
            while !stop.load(Ordering::Relaxed) {
                meanwhile();
            }
        });
        check(&turns, holder.recv().unwrap());
        is_over.store(true, Ordering::Relaxed);
    }

    /// Whether the only turn has ended if somebody looks at it `after` its start.
    fn has_ended(turns: &Turns, after: Duration) -> bool {
        let began = turns.state.lock().running[0].1;
        turns.end_overdue(began + after);
        turns.state.lock().running.is_empty()
    }

    #[test]
    fn a_runnable_thread_keeps_its_turn_up_to_the_limit() {
        while_another_holds_the_turn(std::hint::spin_loop, |turns, _| {
            assert!(!has_ended(turns, TURN_MAX));
            assert!(has_ended(turns, TURN_MAX + TURN));
        });
    }

    #[test]
    fn a_sleeping_thread_loses_its_turn_when_it_is_due() {
        while_another_holds_the_turn(thread::park, |turns, holder| {
            while is_runnable(holder) {
                thread::yield_now();
            }
            assert!(!has_ended(turns, TURN));
            assert!(has_ended(turns, TURN * 2));
        });
    }

    /// Some threads end with their turn, as after a panic. A lost wakeup would hang this test.
    #[test]
    fn every_thread_gets_its_turns_and_no_more_run_than_allowed() {
        let turns = Turns::new(2);
        let work = |leaves| {
            for _ in 0..100 {
                turns.take();
                assert!(turns.state.lock().running.len() <= 2);
            }
            if leaves {
                turns.leave();
            }
        };
        thread::scope(|scope| (0..12).for_each(|number| drop(scope.spawn(move || work(number % 2 == 0)))));
        assert!(turns.state.lock().waiting.is_empty());
    }

    #[test]
    fn only_lowered_threads_and_those_that_they_start_take_turns() {
        fn takes_turns() -> bool {
            CURRENT.with_borrow(Option::is_some)
        }
        let lowered = thread::spawn(|| {
            priority::lower_this_thread();
            (takes_turns(), thread::spawn(takes_turns).join().unwrap())
        });
        assert_eq!((lowered.join().unwrap(), takes_turns()), ((true, true), false));
    }
}
