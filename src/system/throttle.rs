//! Keeps the number of running queries near the number of cores: the others sleep until their turn.
//!
//! A node admits dozens of reads at once, because most of them wait for a disk, a peer or their client. When all of them compute, a low
//! priority is not enough: together they outweigh the threads that answer HTTP, and a preempted thread keeps its locks while all others run.
//!
//! A thread that computes holds a *turn* for one time slice, and then queues again. Nothing tells this module when a thread blocks, so the
//! first in the queue asks the kernel, and ends the overdue turns of threads that sleep. A thread that only waits for a core keeps its turn:
//! if turns ended by the clock, more threads would become runnable just when the cores are scarce.
//!
//! The threads of one [`Owner`] share its time, so a client gains nothing by keeping many of them busy. For those that pass no checkpoint,
//! see [`pinning`].

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use promql::engine::ThreadScope;

use super::cpu_time::CpuTimer;
use super::memory_limiter;
use super::mutex::Mutex;
use super::pinning;
use super::priority::{self, ThreadId, is_runnable, thread_id};

const TURN: Duration = Duration::from_millis(4);
/// A thread that passes no checkpoint loses its turn after this time, and keeps running without one.
const TURN_MAX: Duration = Duration::from_millis(100);
/// Work that is shorter needs no turn, and never waits.
const WITHOUT_TURN: Duration = Duration::from_millis(2);
/// A thread that has used less CPU time than this in its turn is mostly waiting, and needs no new turn.
const COMPUTED_MIN: Duration = Duration::from_micros(500);
/// How often the first in the queue looks for overdue turns.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How often a long step that waits checks whether it is canceled.
const CANCEL_INTERVAL: Duration = Duration::from_millis(20);
/// More than one, so that no core idles when a thread blocks in its turn.
const THREADS_PER_CORE: usize = 2;

static CORES: LazyLock<usize> = LazyLock::new(memory_limiter::cores);
static TURNS: LazyLock<Turns> = LazyLock::new(|| Turns::new(THREADS_PER_CORE * *CORES));

thread_local! {
    /// `None` on threads of normal priority, which must never sleep.
    static CURRENT: RefCell<Option<Slice>> = RefCell::new(priority::is_lowered().then(Slice::first));
}

tokio::task_local! {
    static OWNER: Owner;
}

/// Whom a thread computes for. It passes from a task to the blocking work that it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// A client, by a number that is the same in all its requests.
    Client(u64),
    /// The slow templates of all rules.
    Templates,
    /// The node's own work, such as the queries of rules. Its threads are few, and each has a share of its own.
    Node,
}

impl Owner {
    /// The owner of the calling task or thread.
    pub fn current() -> Owner {
        OWNER.try_get().unwrap_or(Owner::Node)
    }

    /// Makes this the owner of `task`.
    pub fn scope<F: Future>(self, task: F) -> impl Future<Output = F::Output> {
        OWNER.scope(self, task)
    }

    /// Makes this the owner of the calling thread during `work`.
    pub fn sync_scope<T>(self, work: impl FnOnce() -> T) -> T {
        OWNER.sync_scope(self, work)
    }
}

/// For a thread that the caller is about to start: runs its work with the caller's owner.
pub fn thread_scope() -> ThreadScope {
    let owner = Owner::current();
    Box::new(move |work| owner.sync_scope(|| run(work)))
}

/// The turns of all threads: a semaphore that shares out CPU time by self-clocked fair queueing (Golestani, 1994). A thread that overran
/// its slice waits longer for the next.
struct Turns {
    /// How many may run at once.
    threads: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// When each turn began.
    running: Vec<(ThreadId, Instant)>,
    /// By the key of their owner's last waiting thread, or else the virtual time of their arrival; plus the CPU time of their last slice up
    /// to [`TURN_MAX`], which bounds the wait.
    waiting: BTreeMap<(Duration, ThreadId), (Thread, Owner)>,
    /// The key of the last thread that got a turn.
    virtual_time: Duration,
    next_poll: Option<Instant>,
}

impl State {
    /// The virtual time of the last waiting thread that shares its time with those of `owner`.
    fn last_waiting(&self, owner: Owner) -> Option<Duration> {
        self.waiting.iter().rev().find(|(_, (_, other))| *other == owner && owner != Owner::Node).map(|((time, _), _)| *time)
    }
}

impl Turns {
    fn new(threads: usize) -> Turns {
        Turns { threads, state: Mutex::default() }
    }

    /// Ends the turn of the calling thread, if it has one, and waits for its next. `computed` is the CPU time of its last slice.
    fn take(&self, computed: Duration) {
        let (own, owner) = (thread_id(), Owner::current());
        let key = self.change(|state| {
            let key = (state.last_waiting(owner).unwrap_or(state.virtual_time) + computed.min(TURN_MAX), own);
            state.running.retain(|(id, _)| *id != own);
            state.waiting.insert(key, (thread::current(), owner));
            key
        });
        loop {
            let (mut state, now) = (self.state.lock(), Instant::now());
            if !state.waiting.contains_key(&key) {
                return;
            }
            if state.waiting.keys().next() != Some(&key) {
                drop(state);
                thread::park();
            } else if let Some(due) = state.next_poll.filter(|due| *due > now) {
                drop(state);
                thread::park_timeout(due - now);
            } else {
                state.next_poll = Some(now + POLL_INTERVAL);
                drop(state);
                self.end_overdue(now);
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
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let (mut state, mut woken) = (self.state.lock(), Vec::new());
        let result = change(&mut state);
        while state.running.len() < self.threads
            && let Some(((virtual_time, id), (thread, _))) = state.waiting.pop_first()
        {
            state.virtual_time = virtual_time;
            state.running.push((id, Instant::now()));
            woken.push(thread);
        }
        woken.extend(state.waiting.values().next().filter(|_| !woken.is_empty()).map(|(thread, _)| thread.clone()));
        drop(state);
        woken.iter().for_each(Thread::unpark);
        result
    }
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

    fn wait_for_turn(&mut self, computed: Duration) {
        TURNS.take(computed);
        pinning::record_progress(Instant::now());
        (self.end, self.computed, self.has_turn) = (Instant::now() + TURN, CpuTimer::start(), true);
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
    let result = if let Owner::Client(client) = Owner::current() { pinning::watch(client, work) } else { work() };
    reset();
    result
}

/// Call often during long work, and never under a lock that others need. Sleeps if this thread's turn is over and too many others compute.
pub fn checkpoint(now: Instant) {
    CURRENT.with_borrow_mut(|slice| {
        let Some(slice) = slice.as_mut().filter(|slice| now >= slice.end) else { return };
        pinning::record_progress(now);
        let computed = slice.computed.elapsed();
        if computed < COMPUTED_MIN {
            slice.end = now + COMPUTED_MIN;
            return;
        }
        slice.wait_for_turn(computed);
    });
}

/// Call before work that passes no checkpoint, and never under a lock that others need. Sleeps if other threads of its owner do.
pub fn queue_behind_owner() {
    if TURNS.state.lock().last_waiting(Owner::current()).is_some() {
        CURRENT.with_borrow_mut(|slice| slice.iter_mut().for_each(|slice| slice.wait_for_turn(TURN)));
    }
}

/// Runs a `step` that passes no checkpoint; never call it under a lock that others need. A long one outlasts its turn, so an owner may run
/// only as many of those as there are cores. Otherwise the kernel would share the cores between all of its threads and those of others.
///
/// A step that `is_canceled` stops waiting and is left out, so that its request gives up its slot.
pub fn uninterruptible(is_long: bool, is_canceled: &dyn Fn() -> bool, step: &mut dyn FnMut()) {
    let owner = Owner::current();
    let _place = (is_long && owner != Owner::Node && CURRENT.with_borrow(Option::is_some)).then(|| LongStep::wait(owner, is_canceled));
    if !is_canceled() {
        checkpoint(Instant::now());
        step();
    }
}

/// The calling thread's place in [`LONG_STEPS`].
struct LongStep(Owner);

/// The threads that run a long step or wait for that, in order of arrival.
static LONG_STEPS: Mutex<Vec<(Owner, Thread)>> = Mutex::new(Vec::new());

impl LongStep {
    /// Returns when fewer steps of `owner` are ahead than there are cores, or when it `is_canceled`.
    fn wait(owner: Owner, is_canceled: &dyn Fn() -> bool) -> LongStep {
        let own = thread::current();
        LONG_STEPS.lock().push((owner, own.clone()));
        while !is_canceled() && LONG_STEPS.lock().iter().filter(|step| step.0 == owner).take(*CORES).all(|step| step.1.id() != own.id()) {
            thread::park_timeout(CANCEL_INTERVAL);
        }
        LongStep(owner)
    }
}

impl Drop for LongStep {
    fn drop(&mut self) {
        let mut steps = LONG_STEPS.lock();
        steps.retain(|step| step.1.id() != thread::current().id());
        let next = Vec::from_iter(steps.iter().filter(|step| step.0 == self.0).take(*CORES).map(|step| step.1.clone()));
        drop(steps);
        next.iter().for_each(Thread::unpark);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the only turn has ended if somebody looks at it `after` its start.
    fn has_ended(turns: &Turns, after: Duration) -> bool {
        let began = turns.state.lock().running[0].1;
        turns.end_overdue(began + after);
        turns.state.lock().running.is_empty()
    }

    fn wait_until(condition: impl Fn() -> bool) {
        while !condition() {
            thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn a_runnable_thread_keeps_its_turn_up_to_the_limit() {
        let turns = Turns::new(1);
        turns.take(TURN);
        assert!(!has_ended(&turns, TURN_MAX));
        assert!(has_ended(&turns, TURN_MAX + TURN));
    }

    #[test]
    fn a_sleeping_thread_loses_its_turn_when_it_is_due() {
        let turns = Turns::new(1);
        turns.take(TURN);
        let sleeper = thread_id();
        let check = || {
            wait_until(|| !is_runnable(sleeper));
            assert!(!has_ended(&turns, TURN));
            wait_until(|| has_ended(&turns, TURN * 2));
        };
        thread::scope(|scope| drop(scope.spawn(check)));
    }

    /// Queues a thread for each owner and time of its last slice. Returns their positions in `threads`, in the order of their turns.
    fn order_of_turns(turns: &Turns, threads: &[(Owner, Duration)]) -> Vec<usize> {
        let order = &Mutex::new(Vec::new());
        turns.take(TURN);
        // Nobody polls, so that only `leave` ends a turn.
        turns.state.lock().next_poll = Some(Instant::now() + Duration::from_secs(3600));
        thread::scope(|scope| {
            for (ahead, &(owner, computed)) in threads.iter().enumerate() {
                scope.spawn(move || {
                    owner.sync_scope(|| turns.take(computed));
                    order.lock().push(ahead);
                    turns.leave();
                });
                wait_until(|| turns.state.lock().waiting.len() > ahead);
            }
            turns.leave();
        });
        order.lock().clone()
    }

    #[test]
    fn a_thread_that_overran_its_slice_waits_for_those_that_did_not() {
        let turns = Turns::new(1);
        assert_eq!(order_of_turns(&turns, &[TURN_MAX * 100, TURN, TURN * 2].map(|computed| (Owner::Node, computed))), [1, 2, 0]);
        assert_eq!(turns.state.lock().virtual_time, TURN + TURN_MAX, "a long slice counts as the longest turn");
    }

    #[test]
    fn many_threads_of_one_client_delay_others_by_one_turn() {
        let mut threads = vec![(Owner::Client(1), TURN); 4];
        threads.extend([(Owner::Client(2), TURN * 5 / 4), (Owner::Node, TURN * 6 / 4), (Owner::Node, TURN * 7 / 4)]);
        assert_eq!(order_of_turns(&Turns::new(1), &threads), [0, 4, 5, 6, 1, 2, 3]);
    }

    #[test]
    fn a_client_runs_few_long_steps_at_once_and_delays_no_other_step() {
        let (begun, gate, count) = (&Mutex::new(0), &std::sync::RwLock::new(()), *CORES + 3);
        let run_as = |client, is_long, step: &mut dyn FnMut()| {
            priority::lower_this_thread();
            Owner::Client(client).sync_scope(|| uninterruptible(is_long, &|| false, step));
        };
        let long = || {
            run_as(1, true, &mut || {
                *begun.lock() += 1;
                drop(gate.read());
            })
        };
        thread::scope(|scope| {
            let _closed = gate.write();
            (0..count).for_each(|_| drop(scope.spawn(long)));
            wait_until(|| LONG_STEPS.lock().len() == count && *begun.lock() >= *CORES);
            for (client, is_long) in [(1, false), (2, true)] {
                scope.spawn(move || run_as(client, is_long, &mut || ())).join().unwrap();
            }
            // A step that is canceled while it waits leaves the queue, and does not run.
            let canceled = scope.spawn(|| {
                priority::lower_this_thread();
                let checks = std::cell::Cell::new(0);
                Owner::Client(1).sync_scope(|| uninterruptible(true, &|| checks.replace(checks.get() + 1) > 1, &mut || *begun.lock() += 1));
            });
            canceled.join().unwrap();
            assert_eq!((*begun.lock(), LONG_STEPS.lock().len()), (*CORES, count));
        });
        assert_eq!(*begun.lock(), count);
    }

    /// Half of the threads end without leaving, so the queue must find their turns. A lost wakeup would hang this test.
    #[test]
    fn every_thread_gets_its_turns() {
        let turns = &Turns::new(2);
        let work = move |number: u32| {
            (0..100).for_each(|round| turns.take(TURN * ((number + round) % 5)));
            if number < 6 {
                turns.leave();
            }
        };
        thread::scope(|scope| (0..12).for_each(|number| drop(scope.spawn(move || work(number)))));
        assert!(turns.state.lock().waiting.is_empty());
    }

    #[test]
    fn long_work_takes_a_turn_and_leaves_none_behind() {
        let holds_turn = || TURNS.state.lock().running.iter().any(|(id, _)| *id == thread_id());
        let lowered = thread::spawn(move || {
            priority::lower_this_thread();
            assert!(priority::is_lowered());
            run(|| {
                while !holds_turn() {
                    checkpoint(Instant::now());
                }
            });
            holds_turn()
        });
        assert!(!lowered.join().unwrap());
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
