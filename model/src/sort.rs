//! A sort that can be cancelled.

use std::cmp::Ordering;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// A stable sort that ends at the first error of `compare`. The order of `items` is then unspecified.
pub fn try_sort_by<T, E: Send + 'static>(items: &mut [T], mut compare: impl FnMut(&T, &T) -> Result<Ordering, E>) -> Result<(), E> {
    // Unwinding is the only way out of the standard library's sorts. `resume_unwind` does not run the panic hook.
    let compare = |left: &T, right: &T| compare(left, right).unwrap_or_else(|error| resume_unwind(Box::new(error)));
    let sorted = catch_unwind(AssertUnwindSafe(|| items.sort_by(compare)));
    sorted.map_err(|cause| *cause.downcast::<E>().unwrap_or_else(|panic| resume_unwind(panic)))
}
