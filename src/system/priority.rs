//! The scheduling priority and state of threads.
//!
//! The systemd unit must allow the system calls that are used here and in [`super::pinning`] (`deploy/package/tern.service`).

/// A thread with this niceness gets a third of the CPU time of a normal thread when they compete.
const NICENESS: libc::c_int = 5;
/// The niceness of rule queries: four fifths of the CPU time of a normal thread. It is above 0 so that [`is_lowered`] holds.
const RULE_NICENESS: libc::c_int = 1;
/// The time slice of both. Since Linux 6.12 a thread that wakes up runs before those with longer slices (sched_setattr(2)); older kernels ignore it.
const SLICE_NS: u64 = 6_000_000;

/// Lowers the priority of the calling thread below that of the process. On Linux niceness belongs to a thread, and new threads inherit it.
/// As a batch thread it also does not preempt the thread that wakes it, which has other requests to serve.
pub fn lower_this_thread() {
    set_scheduling(libc::SCHED_BATCH, niceness(std::process::id()) + NICENESS, SLICE_NS);
}

/// Like [`lower_this_thread`], for a thread that evaluates the queries of rules. It gets more CPU time than one that works for a client.
pub fn lower_this_thread_for_rules() {
    set_scheduling(libc::SCHED_BATCH, niceness(std::process::id()) + RULE_NICENESS, SLICE_NS);
}

/// Warns if threads cannot lower their priority. It starts a thread to find out.
pub fn check() -> std::io::Result<()> {
    let lowering = std::thread::Builder::new().spawn(|| {
        lower_this_thread();
        is_lowered()
    });
    if !lowering?.join().unwrap_or(false) {
        tracing::warn!(
            "queries cannot get a lower priority, and can delay everything else; allow sched_setattr, and use a niceness below 19"
        );
    }
    Ok(())
}

/// Runs long `work` with the long time slice, so that threads which wake up for a small request preempt it. It keeps its share of CPU time,
/// so it may hold locks that they need. For threads that are not lowered.
pub fn as_batch<T>(work: impl FnOnce() -> T) -> T {
    let own = niceness(0);
    set_scheduling(libc::SCHED_BATCH, own, SLICE_NS);
    let result = work();
    set_scheduling(libc::SCHED_OTHER, own, 0);
    result
}

/// For the calling thread. A slice of 0 is the default one.
fn set_scheduling(policy: libc::c_int, niceness: libc::c_int, slice_ns: u64) {
    let attributes = libc::sched_attr {
        size: size_of::<libc::sched_attr>() as u32,
        sched_policy: policy as u32,
        sched_flags: 0,
        sched_nice: niceness,
        sched_priority: 0,
        sched_runtime: slice_ns,
        sched_deadline: 0,
        sched_period: 0,
    };
    // SAFETY: the call reads a struct of numbers that outlives it. If it fails, the thread keeps its priority.
    unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
}

/// Whether the calling thread, or one that started it, has called [`lower_this_thread`].
pub fn is_lowered() -> bool {
    lowered_by() > 0
}

/// The niceness of the calling thread beyond that of the process.
pub fn lowered_by() -> libc::c_int {
    niceness(0) - niceness(std::process::id())
}

/// The niceness of a thread; 0 means the calling thread.
fn niceness(thread: u32) -> libc::c_int {
    // SAFETY: the call takes plain numbers.
    unsafe { libc::getpriority(libc::PRIO_PROCESS, thread) }
}

/// The kernel's ID of a thread.
pub type ThreadId = libc::pid_t;

pub fn thread_id() -> ThreadId {
    // SAFETY: the call takes nothing and cannot fail.
    unsafe { libc::gettid() }
}

/// Whether a thread of this process runs or waits for a core (proc_pid_stat(5)). False if that cannot be read.
pub fn is_runnable(thread: ThreadId) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/self/task/{thread}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with('R'))
}
