//! The scheduling priority of threads.

/// Such a thread gets a third of the processor time of another one, and only when they compete.
const NICENESS: libc::c_int = 5;

/// Lowers the priority of the calling thread below that of the process. On Linux niceness belongs to a thread, and new threads inherit it.
pub fn lower_this_thread() {
    // SAFETY: both calls take and return plain numbers. If one fails, the thread keeps its priority.
    unsafe {
        let process = libc::getpriority(libc::PRIO_PROCESS, std::process::id());
        libc::setpriority(libc::PRIO_PROCESS, 0, process + NICENESS);
    }
}
