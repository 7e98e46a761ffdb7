//! The scheduling priority of threads.

/// Such a thread gets a third of the processor time of another one, and only when they compete.
const NICENESS: libc::c_int = 5;

/// Lowers the priority of the calling thread below that of the process. On Linux niceness belongs to a thread, and new threads inherit it.
/// As a batch thread it also does not preempt the thread that wakes it, which has other requests to serve.
pub fn lower_this_thread() {
    // SAFETY: the calls take plain numbers, and a struct of numbers that outlives them. If one fails, the thread keeps its priority.
    unsafe {
        let process = libc::getpriority(libc::PRIO_PROCESS, std::process::id());
        libc::setpriority(libc::PRIO_PROCESS, 0, process + NICENESS);
        libc::sched_setscheduler(0, libc::SCHED_BATCH, &std::mem::zeroed::<libc::sched_param>());
    }
}
