//! Pins a client's surplus threads to one core while they pass no checkpoint of [`super::throttle`].
//!
//! The throttle is cooperative, and the kernel shares the cores by thread. So any long loop without a checkpoint would give a client with
//! dozens of requests dozens of shares. A client keeps as many such threads as there are cores, so it can still use an idle node; its others
//! share one core. Their priority cannot serve for that: without privileges it cannot be raised again.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::mutex::Mutex;
use super::priority::{ThreadId, is_runnable, thread_id};

/// A thread counts if it has passed no checkpoint between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

static THREADS: Mutex<Vec<Weak<Watched>>> = Mutex::new(Vec::new());

thread_local! {
    static OWN: Arc<Watched> = Watched::register();
}

struct Watched {
    id: ThreadId,
    /// `None` while it does not work for a client.
    job: Mutex<Option<Job>>,
}

struct Job {
    client: u64,
    /// When it began, or passed its last checkpoint.
    progress: Instant,
    is_pinned: bool,
}

impl Watched {
    fn register() -> Arc<Watched> {
        let own = Arc::new(Watched { id: thread_id(), job: Mutex::default() });
        // It has inherited the cores of the thread that started it.
        set_pinned(own.id, false);
        THREADS.lock().push(Arc::downgrade(&own));
        own
    }
}

impl Job {
    fn pin(&mut self, thread: ThreadId, is_pinned: bool) {
        if std::mem::replace(&mut self.is_pinned, is_pinned) != is_pinned {
            set_pinned(thread, is_pinned);
        }
    }
}

/// Runs `work` for a `client` on the calling thread. It must not be nested.
pub fn watch<T>(client: u64, work: impl FnOnce() -> T) -> T {
    struct EndsJob;
    impl Drop for EndsJob {
        fn drop(&mut self) {
            OWN.with(|own| own.job.lock().take().iter_mut().for_each(|job| job.pin(own.id, false)));
        }
    }
    OWN.with(|own| *own.job.lock() = Some(Job { client, progress: Instant::now(), is_pinned: false }));
    let _also_after_a_panic = EndsJob;
    work()
}

/// The calling thread has reached a checkpoint, and may use all cores again.
pub fn record_progress(now: Instant) {
    OWN.with(|own| {
        if let Some(job) = own.job.lock().as_mut() {
            job.progress = now;
            job.pin(own.id, false);
        }
    });
}

/// Starts the thread that pins the others.
pub fn start() -> std::io::Result<()> {
    let cores = std::thread::available_parallelism().map_or(2, usize::from);
    let check = move || {
        loop {
            let before = Instant::now();
            std::thread::sleep(CHECK_INTERVAL);
            pin_surplus(cores, before);
        }
    };
    std::thread::Builder::new().name("tern-pinning".to_owned()).spawn(check).map(drop)
}

/// Of each client's runnable threads without progress `since` then, pins all but the `cores` oldest. All others are released.
fn pin_surplus(cores: usize, since: Instant) {
    let mut threads = Vec::new();
    THREADS.lock().retain(|thread| thread.upgrade().map(|thread| threads.push(thread)).is_some());
    let mut by_client: HashMap<u64, Vec<(Instant, &Watched)>> = HashMap::new();
    for thread in &threads {
        // A thread that holds its lock is making progress, and may wait long for a core.
        if let Some(job) = thread.job.try_lock().as_deref().and_then(Option::as_ref).filter(|job| job.progress <= since) {
            by_client.entry(job.client).or_default().push((job.progress, thread));
        }
    }
    for mut overdue in by_client.into_values() {
        overdue.sort_by_key(|(progress, _)| *progress);
        let (are_many, mut runnable) = (overdue.len() > cores, 0);
        for (progress, thread) in overdue {
            let counts = are_many && is_runnable(thread.id);
            runnable += usize::from(counts);
            if let Some(job) = thread.job.try_lock().as_deref_mut().and_then(Option::as_mut).filter(|job| job.progress == progress) {
                job.pin(thread.id, counts && runnable > cores);
            }
        }
    }
}

/// Gives a thread the last of the process's cores, or all of them. If that fails, it keeps those that it has.
fn set_pinned(thread: ThreadId, is_pinned: bool) {
    // SAFETY: a set of no cores is all zeros. The calls access no more than its size, and every index is below `CPU_SETSIZE`.
    unsafe {
        let mut cores: libc::cpu_set_t = std::mem::zeroed();
        if libc::sched_getaffinity(std::process::id() as ThreadId, size_of_val(&cores), &raw mut cores) != 0 {
            return;
        }
        if is_pinned && let Some(last) = (0..libc::CPU_SETSIZE as usize).rfind(|core| libc::CPU_ISSET(*core, &cores)) {
            libc::CPU_ZERO(&mut cores);
            libc::CPU_SET(last, &mut cores);
        }
        libc::sched_setaffinity(thread, size_of_val(&cores), &raw const cores);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::mpsc;
    use std::thread;

    use super::*;

    fn cores_of(thread: ThreadId) -> String {
        let status = std::fs::read_to_string(format!("/proc/self/task/{thread}/status")).unwrap();
        status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap().trim().to_owned()
    }

    #[test]
    fn only_the_surplus_threads_of_a_client_are_pinned_until_their_checkpoint_or_end() {
        let (all, may_end, (began, has_begun)) = (cores_of(thread_id()), &AtomicBool::new(false), mpsc::channel());
        let last = all.rsplit([',', '-']).next().unwrap();
        let spin = |client, has_checkpoint: bool| {
            let at_checkpoint = watch(client, || {
                began.send(thread_id()).unwrap();
                while !may_end.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
                has_checkpoint.then(|| (record_progress(Instant::now()), cores_of(thread_id())).1)
            });
            at_checkpoint.unwrap_or_else(|| cores_of(thread_id()))
        };
        let (early, pinned, released) = thread::scope(|scope| {
            let before = Instant::now();
            let start = |(client, has_checkpoint)| (scope.spawn(move || spin(client, has_checkpoint)), has_begun.recv().unwrap());
            let threads = [(1001, false), (1001, false), (1001, true), (1002, false)].map(start);
            let check = |since| (pin_surplus(1, since), threads.each_ref().map(|(_, id)| cores_of(*id))).1;
            let (early, pinned) = (check(before), check(Instant::now()));
            may_end.store(true, Ordering::Relaxed);
            (early, pinned, threads.map(|(thread, _)| thread.join().unwrap()))
        });
        assert_eq!(pinned, [&all, last, last, &all]);
        assert_eq!([early, released], [[all.as_str(); 4]; 2]);
    }
}
