//! Measures work by the CPU time of its thread. On a busy machine quick work is often preempted, and would pass for slow by the wall clock.

use std::marker::PhantomData;
use std::time::{Duration, Instant};

/// Reading the CPU time is a system call, so shorter durations are measured by the wall clock.
const RESOLUTION: Duration = Duration::from_millis(1);

/// A stopwatch for the thread that has started it.
pub struct CpuTimer {
    wall: Instant,
    cpu: Option<Duration>,
    _not_send: PhantomData<*const ()>,
}

impl CpuTimer {
    pub fn start() -> CpuTimer {
        CpuTimer { wall: Instant::now(), cpu: thread_cpu_time(), _not_send: PhantomData }
    }

    /// The CPU time since the start, overestimated by up to a millisecond.
    pub fn elapsed(&self) -> Duration {
        let wall = self.wall.elapsed();
        self.cpu.filter(|_| wall > RESOLUTION).and_then(|start| thread_cpu_time()?.checked_sub(start)).unwrap_or(wall)
    }

    /// Cheaper than [`Self::elapsed`] while the limit is far.
    pub fn exceeds(&self, limit: Duration) -> bool {
        self.wall.elapsed() > limit && self.elapsed() > limit
    }
}

/// The CPU time of the calling thread.
pub fn thread_cpu_time() -> Option<Duration> {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is to a value that outlives the call.
    let result = unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
    (result == 0).then(|| Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
}
