//! An allocator that counts, for each thread, the most bytes that were in use at a time. The tests of `formats` use it too.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// Beyond this a test is aborted before it can hurt the machine.
const BYTES_MAX: isize = 1 << 30;

thread_local! {
    static USED: Cell<isize> = const { Cell::new(0) };
    static PEAK: Cell<isize> = const { Cell::new(0) };
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// False when that is too much.
fn count(bytes: isize) -> bool {
    USED.set(USED.get() + bytes);
    PEAK.set(PEAK.get().max(USED.get()));
    USED.get() <= BYTES_MAX
}

// SAFETY: every call goes to the system's allocator with the same arguments, or answers null, which means that there is no memory.
// The counters have no destructors and allocate nothing.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if count(layout.size() as isize) { unsafe { System.alloc(layout) } } else { std::ptr::null_mut() }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(-(layout.size() as isize));
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if count(size as isize - layout.size() as isize) { unsafe { System.realloc(pointer, layout, size) } } else { std::ptr::null_mut() }
    }
}

/// The bytes that this thread has allocated and not freed.
pub fn used() -> isize {
    USED.get()
}

/// The most bytes that `work` holds at a time on this thread, its result included.
pub fn peak_of<T>(work: impl FnOnce() -> T) -> usize {
    let before = used();
    PEAK.set(before);
    drop(work());
    (PEAK.get() - before) as usize
}
