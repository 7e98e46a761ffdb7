//! Keeps the process within `memory_limit`, although its budgets add up to more.
//!
//! Like the OpenTelemetry Collector's processor of this name, it measures the process and has work refused near the limit. But it refuses
//! only those that hold much: it publishes how much one client, job, rule group or query may hold, and their budgets ask
//! [`heap::may_hold`]. Whoever holds memory while it waits for a peer asks again ([`while_it_fits`]), and so makes room for what cannot be
//! refused: what a replica must apply, seal and compact. deploy/limits.md says how much that can be.
//!
//! Memory that outlives requests has no holder, and its estimates miss what libraries and the allocator keep. So the measurement acts on it
//! too. From [`heap::is_scarce`] on, heads are sealed earlier, connections with large buffers are closed, and caches and stores grow
//! only as far as [`heap::reduced_if_scarce`] says. If that does not suffice ([`shortage`], [`is_exhausted`]), new series are refused. Their
//! samples are then lost, so neither counts the memory of reads. Before the latter, reads are also ended; see [`Pressure`].

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use model::heap;
use tokio::sync::Notify;

use crate::config;

/// Enough for an ordinary write, scrape or query.
const HOLDER_BYTES_MIN: usize = 4 << 20;
/// What is kept free above the soft limit, unless that is over a third of the memory.
const SPIKE_BYTES_MIN: usize = 384 << 20;
/// The next measurement is due before the process can reach the soft limit at this rate.
const GROWTH_BYTES_PER_MS: usize = 16 << 20;
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Refused series are lost to their sender, so a peak that is shorter refuses none.
const PEAK_TIME: Duration = Duration::from_secs(10);
/// For this long, reads that wait for their client are ended in case they hold more than they have counted.
const ENDING_TIME: Duration = Duration::from_secs(3);

static LIMIT: OnceLock<usize> = OnceLock::new();
static IS_EXHAUSTED: AtomicBool = AtomicBool::new(false);
static ADMITS_NO_SERIES: AtomicBool = AtomicBool::new(false);
static MUST_END_READS: AtomicBool = AtomicBool::new(false);
/// Counts the beginnings and ends of shortages, so it is odd during one.
static SHORTAGE: AtomicU64 = AtomicU64::new(0);
/// Notified every [`RECHECK_INTERVAL`] while the process is above the soft limit.
static ABOVE_SOFT_LIMIT: Notify = Notify::const_new();
/// The same while memory is scarce.
static SCARCE: Notify = Notify::const_new();
static HELD_BY_READS: OnceLock<Box<dyn Fn() -> usize + Send + Sync>> = OnceLock::new();
static KEPT_FREE: OnceLock<Box<dyn Fn() -> usize + Send + Sync>> = OnceLock::new();

/// `memory_limit` in bytes; unlimited before [`start`].
pub fn limit() -> usize {
    LIMIT.get().copied().unwrap_or(usize::MAX)
}

/// Lowers a buffer's or cache's limit of `bytes` to `memory_limit / divisor`, for small nodes.
pub fn capped(bytes: usize, divisor: usize) -> usize {
    bytes.min(limit() / divisor)
}

/// How many cores to size parallel work for; see [`config::cores_within`].
pub fn cores() -> usize {
    config::cores_within(limit())
}

/// Whether the process has no memory for new series: even without its reads, it has been above the soft limit for [`PEAK_TIME`], or is
/// above the hard limit.
pub fn is_exhausted() -> bool {
    IS_EXHAUSTED.load(Ordering::Relaxed)
}

/// The id of the current period in which memory is scarce even without reads; `None` outside such a period.
pub fn shortage() -> Option<u64> {
    Some(SHORTAGE.load(Ordering::Relaxed)).filter(|number| number % 2 == 1)
}

/// Whether no series is exempt from [`is_exhausted`]: even without its reads, the process has been above the hard limit for [`PEAK_TIME`],
/// or has no memory left.
pub fn admits_no_series() -> bool {
    ADMITS_NO_SERIES.load(Ordering::Relaxed)
}

/// Whether reads that wait for their client must end, because the process needs their memory.
pub fn must_end_reads() -> bool {
    MUST_END_READS.load(Ordering::Relaxed)
}

/// Waits for something that a client or target can delay. Returns `None` if the process is above the soft limit and the caller's memory no
/// longer `fits`; the caller must then free it.
pub async fn while_it_fits<T>(waiting: impl Future<Output = T>, mut fits: impl FnMut() -> bool) -> Option<T> {
    let refused = async {
        loop {
            ABOVE_SOFT_LIMIT.notified().await;
            if !fits() {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        ready = waiting => Some(ready),
        () = refused => None,
    }
}

/// Returns at the next check that finds memory scarce. Whatever keeps memory while it is idle must wait for this: other nodes can fill
/// this one by replication, without any request that would wake it.
pub async fn until_scarce() {
    SCARCE.notified().await;
}

/// `held` returns the bytes that all reads and their unsent responses hold. Only the first call has an effect.
pub fn count_reads_with(held: impl Fn() -> usize + Send + Sync + 'static) {
    let _ = HELD_BY_READS.set(Box::new(held));
}

/// `bytes` returns what the process may have to take on at any time. Memory is scarce as if it had that already. Only the first call has
/// an effect.
pub fn keep_free_with(bytes: impl Fn() -> usize + Send + Sync + 'static) {
    let _ = KEPT_FREE.set(Box::new(bytes));
}

/// Starts the threads that measure the process and return its freed memory. Without `/proc` it only warns.
pub fn start(limit: usize) -> io::Result<()> {
    let _ = LIMIT.set(limit);
    let limit_search_caches = move || go_regex::set_search_cache_bytes_max(heap::reduced_if_scarce(limit / 16));
    limit_search_caches();
    // It stays open, because the process can run out of file descriptors.
    let Ok(statm) = File::open("/proc/self/statm") else {
        tracing::warn!("memory_limit is not enforced, because /proc/self/statm cannot be read; mount /proc");
        return Ok(());
    };
    let releasing = std::thread::Builder::new().name("tern-release".to_owned()).spawn(release_when_unparked)?;
    let (mut warned, mut pressure, mut rechecked): (Option<Instant>, _, _) = (None, Pressure::new(limit), Instant::now());
    let measure = move || {
        loop {
            let used = anonymous_bytes(&statm).unwrap_or(0);
            heap::set_holder_bytes_max(holder_bytes_max(limit, used));
            let [reads, kept_free] = [&HELD_BY_READS, &KEPT_FREE].map(|bytes| bytes.get().map_or(0, |bytes| bytes()));
            let is_scarce = |used: usize| used + kept_free > soft_limit(limit) - limit / 16;
            heap::set_scarce(is_scarce(used));
            limit_search_caches();
            SHORTAGE.fetch_add(u64::from(is_scarce(used.saturating_sub(reads)) != shortage().is_some()), Ordering::Relaxed);
            pressure.update(used, reads, Instant::now());
            ADMITS_NO_SERIES.store(pressure.admits_no_series, Ordering::Relaxed);
            IS_EXHAUSTED.store(pressure.is_exhausted, Ordering::Relaxed);
            MUST_END_READS.store(pressure.must_end_reads, Ordering::Relaxed);
            if used > soft_limit(limit) / 4 * 3 {
                releasing.thread().unpark();
            }
            if heap::is_scarce() && rechecked.elapsed() >= RECHECK_INTERVAL {
                rechecked = Instant::now();
                SCARCE.notify_waiters();
                if used > soft_limit(limit) {
                    ABOVE_SOFT_LIMIT.notify_waiters();
                }
            }
            if used > soft_limit(limit) && warned.is_none_or(|at| at.elapsed() > WARNING_INTERVAL) {
                warned = Some(Instant::now());
                let refused = "large writes, scrapes, rules and queries are refused, and new series if it lasts";
                tracing::warn!(used, limit, "this node is near its memory_limit; {refused}");
            }
            let pause_ms = soft_limit(limit).saturating_sub(used) / GROWTH_BYTES_PER_MS;
            std::thread::sleep(Duration::from_millis(pause_ms.clamp(10, 250) as u64));
        }
    };
    std::thread::Builder::new().name("tern-memory".to_owned()).spawn(measure).map(drop)
}

/// Work that is under way when the soft limit is reached takes its memory however small the node is, so a small one keeps more free.
fn soft_limit(limit: usize) -> usize {
    limit - (limit / 16 * 3).max(SPIKE_BYTES_MIN.min(limit / 3))
}

fn hard_limit(limit: usize) -> usize {
    soft_limit(limit).midpoint(limit)
}

/// The last sixteenth is for the kernel.
fn usable(limit: usize) -> usize {
    limit / 16 * 15
}

/// Decides when to end reads and when to refuse new series.
///
/// A slow client can keep more alive than its read has counted: buffers, or shared data that has been replaced since. So reads are also ended
/// when new series are about to be refused, whatever seems to hold the memory. If that does not help, the node is full of series, and
/// reads that fit go on, until no memory is left.
#[derive(Default)]
struct Pressure {
    limit: usize,
    /// Since when the process has been above the soft limit even without its reads.
    above_soft_since: Option<Instant>,
    /// The same for the hard limit.
    above_hard_since: Option<Instant>,
    /// When it was first about to refuse new series since then.
    ending_since: Option<Instant>,
    is_exhausted: bool,
    admits_no_series: bool,
    must_end_reads: bool,
}

impl Pressure {
    fn new(limit: usize) -> Pressure {
        Pressure { limit, ..Pressure::default() }
    }

    /// `reads` is the part of the `used` bytes that reads have counted.
    fn update(&mut self, used: usize, reads: usize, now: Instant) {
        let (without_reads, hard_limit) = (used.saturating_sub(reads), hard_limit(self.limit));
        if without_reads <= soft_limit(self.limit) {
            (self.above_soft_since, self.ending_since) = (None, None);
        } else if now - *self.above_soft_since.get_or_insert(now) > PEAK_TIME - ENDING_TIME || without_reads > hard_limit {
            self.ending_since.get_or_insert(now);
        }
        self.is_exhausted = self.above_soft_since.is_some_and(|since| now - since > PEAK_TIME) || without_reads > hard_limit;
        self.above_hard_since = (without_reads > hard_limit).then(|| self.above_hard_since.unwrap_or(now));
        self.admits_no_series = self.above_hard_since.is_some_and(|since| now - since > PEAK_TIME) || without_reads > usable(self.limit);
        self.must_end_reads = (used > hard_limit && without_reads <= hard_limit)
            || self.ending_since.is_some_and(|since| now - since < ENDING_TIME)
            || used > usable(self.limit);
    }
}

/// Three times what is free below the soft limit. Beyond that, light holders share what is left below the hard limit: heads, seals
/// and the log need the rest for what has been accepted.
fn holder_bytes_max(limit: usize, used: usize) -> usize {
    let of_reserve = hard_limit(limit).saturating_sub(used) / 5;
    soft_limit(limit).saturating_sub(used).saturating_mul(heap::FREE_MULTIPLE).max(of_reserve).max(HOLDER_BYTES_MIN)
}

/// Resident memory without mapped files, which the kernel can evict. See proc_pid_statm(5).
fn anonymous_bytes(statm: &File) -> Option<usize> {
    let mut line = [0; 256];
    let length = statm.read_at(&mut line, 0).ok()?;
    let mut pages = str::from_utf8(&line[..length]).ok()?.split(' ').map(|field| field.parse::<usize>().ok());
    let (resident, shared) = (pages.nth(1)??, pages.next()??);
    // SAFETY: the call takes and returns plain numbers.
    Some(resident.saturating_sub(shared) * usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).ok()?)
}

/// Allocators keep freed pages, and an idle thread's for ever.
fn release_when_unparked() {
    loop {
        std::thread::park();
        let (began, null) = (Instant::now(), std::ptr::null_mut());
        // SAFETY: this command reads and writes no value. 4096 is jemalloc's MALLCTL_ARENAS_ALL.
        unsafe { tikv_jemalloc_sys::mallctl(c"arena.4096.purge".as_ptr(), null, null.cast(), null, 0) };
        // SAFETY: the call takes and returns plain numbers. RocksDB uses the C library's allocator.
        #[cfg(target_env = "gnu")]
        unsafe {
            libc::malloc_trim(0);
        }
        std::thread::sleep((9 * began.elapsed()).clamp(Duration::from_millis(100), Duration::from_secs(1)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether reads are ended and new series refused at each second, on a node of 4 GiB that uses these MiB, in all and for reads.
    fn decisions(measured: &[(u64, usize, usize)]) -> Vec<(bool, bool)> {
        let (mut pressure, start) = (Pressure::new(4 << 30), Instant::now());
        let decide = |&(second, used_mib, reads_mib): &(u64, usize, usize)| {
            pressure.update(used_mib << 20, reads_mib << 20, start + Duration::from_secs(second));
            (pressure.must_end_reads, pressure.is_exhausted)
        };
        measured.iter().map(decide).collect()
    }

    const NEITHER: (bool, bool) = (false, false);
    const ENDS_READS: (bool, bool) = (true, false);
    const REFUSES_SERIES: (bool, bool) = (false, true);
    const BOTH: (bool, bool) = (true, true);

    #[test]
    fn counted_reads_are_ended_above_the_hard_limit_and_cost_no_new_series() {
        assert_eq!(decisions(&[(0, 3700, 1000), (60, 3700, 1000), (61, 3800, 1000)]), [NEITHER, NEITHER, ENDS_READS]);
    }

    #[test]
    fn reads_are_ended_before_each_long_peak_refuses_new_series_although_they_have_counted_nothing() {
        let peak = |start: u64| [(start, 3400, 0), (start + 6, 3400, 0), (start + 8, 3400, 0), (start + 9, 1000, 0)];
        assert_eq!(decisions(&[peak(0), peak(20)].concat()), [NEITHER, NEITHER, ENDS_READS, NEITHER].repeat(2));
        assert_eq!(decisions(&[(0, 3800, 0), (1, 1000, 0)]), [BOTH, NEITHER]);
    }

    #[test]
    fn a_node_that_is_full_of_series_can_be_read_until_no_memory_is_left() {
        let measured = [(0, 3400, 0), (8, 3400, 0), (12, 3400, 0), (600, 3800, 0), (601, 3900, 0)];
        assert_eq!(decisions(&measured), [NEITHER, ENDS_READS, REFUSES_SERIES, REFUSES_SERIES, BOTH]);
    }

    #[test]
    fn a_short_peak_above_the_hard_limit_leaves_senders_their_allowance() {
        let (mut pressure, start) = (Pressure::new(4 << 30), Instant::now());
        let admits_none = [(0, 3800), (9, 3800), (10, 3400), (11, 3800), (22, 3800), (23, 3400), (24, 3900)].map(|(second, mib)| {
            pressure.update(mib << 20, 0, start + Duration::from_secs(second));
            pressure.admits_no_series
        });
        assert_eq!(admits_none, [false, false, false, false, true, false, true]);
    }

    #[test]
    fn the_heaviest_holders_are_refused_first() {
        let allowed_mib = [1024, 3072, 3328, 3632, 3712].map(|used_mib| holder_bytes_max(4 << 30, used_mib << 20) >> 20);
        assert_eq!(allowed_mib, [6912, 768, 76, 16, 4]);
        assert_eq!([768, 1536, 4096].map(|limit_mib| soft_limit(limit_mib << 20) >> 20), [512, 1152, 3328]);
    }
}
