//! The `tern` program: an allocator around the library.

use std::ffi::CStr;
use std::process::ExitCode;

/// Far fewer page faults and less fragmentation than the system's allocator under many short-lived buffers.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

thread_local! {
    /// The bytes that this thread has ever allocated and freed. jemalloc counts them anyway; see its manual.
    static COUNTERS: [*mut u64; 2] = [c"thread.allocatedp", c"thread.deallocatedp"].map(counter);
}

fn main() -> ExitCode {
    model::heap::measure_with(allocated_by_thread);
    tern::run()
}

fn allocated_by_thread() -> isize {
    // SAFETY: the counters live as long as their thread, and only it writes them.
    let [allocated, freed] = COUNTERS.with(|counters| counters.map(|counter| unsafe { counter.read_volatile() }));
    allocated.wrapping_sub(freed) as isize
}

fn counter(name: &CStr) -> *mut u64 {
    let (mut counter, mut size) = (std::ptr::null_mut::<u64>(), size_of::<*mut u64>());
    // SAFETY: jemalloc writes at most `size` bytes to `counter`, and is given no new value to read.
    let error = unsafe { tikv_jemalloc_sys::mallctl(name.as_ptr(), (&raw mut counter).cast(), &raw mut size, std::ptr::null_mut(), 0) };
    assert!(error == 0 && !counter.is_null(), "jemalloc has no {name:?}");
    counter
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::allocated_by_thread;

    #[test]
    fn a_thread_sees_its_own_allocations_and_no_others() {
        let before = allocated_by_thread();
        let grown_mib = || (allocated_by_thread() - before + (1 << 19)) >> 20;
        let mut own: Vec<u8> = black_box(Vec::with_capacity(8 << 20));
        assert_eq!(grown_mib(), 8);
        own.reserve_exact(16 << 20);
        let _other = std::thread::spawn(|| black_box(vec![0_u8; 32 << 20])).join().unwrap();
        assert_eq!(grown_mib(), 16);
        drop(black_box(own));
        assert_eq!(grown_mib(), 0);
    }
}
