//! Transparent huge pages for large tables that are read at random.

const HUGE_PAGE_BYTES: usize = 2 << 20;

/// `length` default values. Where Linux gives huge pages on request, a large slice gets them, so that a lookup waits for memory once and not
/// also for the page table.
pub fn slice_of<T: Default>(length: usize) -> Box<[T]> {
    let mut values = Vec::<T>::with_capacity(length);
    let start = values.as_mut_ptr().cast::<u8>();
    let skipped = start.align_offset(HUGE_PAGE_BYTES);
    let bytes = (length * size_of::<T>()).saturating_sub(skipped) / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES;
    if bytes > 0 {
        // SAFETY: the range lies within the allocation, and this advice changes no content. If it fails, the pages are ordinary ones.
        unsafe { libc::madvise(start.add(skipped).cast(), bytes, libc::MADV_HUGEPAGE) };
    }
    values.resize_with(length, T::default);
    values.into_boxed_slice()
}
