//! Compiles hot loops a second time for AVX2, and chooses at run time, so that one binary is fast on recent processors and runs on all.
//!
//! Both versions come from the same source, and Rust neither reorders nor fuses float operations, so they compute the same numbers.

/// Runs `work`, with the instructions of x86-64-v3 if the processor has them. This applies only to what is inlined into it, so use
/// [`crate::vectorized!`], and mark the functions that it calls `#[inline(always)]`.
#[inline(always)]
pub fn dispatch<R>(work: impl FnOnce() -> R) -> R {
    #[cfg(target_arch = "x86_64")]
    {
        #[target_feature(enable = "avx2,bmi1,bmi2,lzcnt,fma")]
        fn with_avx2<R>(work: impl FnOnce() -> R) -> R {
            work()
        }

        if has_fma() {
            // SAFETY: the processor has every feature that the function is compiled for.
            return unsafe { with_avx2(work) };
        }
    }
    work()
}

/// Whether `f64::mul_add` is one instruction within [`dispatch`]. Otherwise it is a slow call.
#[inline(always)]
pub fn has_fma() -> bool {
    #[cfg(target_arch = "x86_64")]
    {
        use std::arch::is_x86_feature_detected as has;
        has!("avx2") && has!("bmi1") && has!("bmi2") && has!("lzcnt") && has!("fma")
    }
    #[cfg(not(target_arch = "x86_64"))]
    cfg!(target_arch = "aarch64")
}

/// Whether `is_it` holds for any value. It does not exit early, which is faster when the answer is nearly always no.
#[inline(always)]
pub fn any(values: &[f64], is_it: impl Fn(f64) -> bool) -> bool {
    // The counter is as wide as a float, so that the comparisons' masks need no packing.
    dispatch(
        #[inline(always)]
        || values.iter().fold(0u64, |found, value| found + u64::from(is_it(*value))),
    ) > 0
}

/// As [`any`], for the values at the same position in two lists, up to the end of the shorter one.
#[inline(always)]
pub fn any_pair(left: &[f64], right: &[f64], is_it: impl Fn(f64, f64) -> bool) -> bool {
    dispatch(
        #[inline(always)]
        || left.iter().zip(right).fold(0u64, |found, (left, right)| found + u64::from(is_it(*left, *right))),
    ) > 0
}

/// Appends the converted `items`. `Vec::extend` is not always inlined into [`dispatch`], and resizing first would write everything twice.
#[inline(always)]
pub fn extend<I: Copy, T>(out: &mut Vec<T>, items: &[I], convert: impl Fn(I) -> T) {
    out.reserve(items.len());
    for (free, item) in out.spare_capacity_mut()[..items.len()].iter_mut().zip(items) {
        free.write(convert(*item));
    }
    // SAFETY: the loop has written this many elements after the old ones, within the capacity.
    unsafe { out.set_len(out.len() + items.len()) };
}

/// Starts to load the cache line of a value that will be needed soon.
#[inline(always)]
pub fn prefetch<T>(value: &T) {
    let address = std::ptr::from_ref(value);
    // SAFETY: a prefetch changes nothing that a program can see, and every x86-64 processor has the instruction.
    #[cfg(target_arch = "x86_64")]
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address.cast());
    }
    // SAFETY: likewise.
    #[cfg(target_arch = "aarch64")]
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
    }
}

/// Evaluates an expression as the body of a closure for [`dispatch`].
#[macro_export]
macro_rules! vectorized {
    ($work:expr) => {
        $crate::simd::dispatch(
            #[inline(always)]
            || $work,
        )
    };
}
