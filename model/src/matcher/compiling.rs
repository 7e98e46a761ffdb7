//! When a client's regular expression may be compiled. That cannot be interrupted, and can take a second and a hundred megabytes.

use std::sync::OnceLock;

use go_regex::{AnchoredRegex, COMPILED_BYTES_MAX, RegexError, parse_bytes_max};

use crate::heap::{self, ReadMemory};

/// Runs a step that cannot be interrupted, once. It may sleep first to let others run, but only until the step `is_canceled`.
type Scheduler = fn(is_long: bool, is_canceled: &dyn Fn() -> bool, step: &mut dyn FnMut());

static SCHEDULER: OnceLock<Scheduler> = OnceLock::new();

/// Sets what [`compile_in_turn`] calls. Only the first call has an effect.
pub fn schedule_compiling_with(scheduler: Scheduler) {
    let _ = SCHEDULER.set(scheduler);
}

/// Calls `compile`, which compiles a client's `pattern`, when the program's scheduler allows it. `None` if it `is_canceled` before that.
/// Never call it under a lock, or nested.
pub fn compile_in_turn<T>(pattern: &str, is_canceled: impl Fn() -> bool, compile: impl Fn() -> T) -> Option<T> {
    let mut compiled = None;
    let mut step = || compiled = (!is_canceled()).then(&compile);
    match SCHEDULER.get() {
        Some(schedule) => schedule(go_regex::is_large(pattern), &is_canceled, &mut step),
        None => step(),
    }
    compiled
}

/// Calls `compile` if the request that this thread serves has the memory for it; see [`heap::request_may_allocate`].
pub fn compile_for_request(
    pattern: &str,
    compile: impl FnOnce(&str) -> Result<AnchoredRegex, RegexError>,
) -> Result<AnchoredRegex, RegexError> {
    let regex = heap::request_may_allocate(compile_bytes_max(pattern)).then(|| compile(pattern));
    regex.filter(|_| heap::request_may_allocate(0)).unwrap_or_else(|| Err(RegexError(ReadMemory::REFUSAL.to_owned())))
}

/// About the most memory that compiling `pattern` takes.
pub fn compile_bytes_max(pattern: &str) -> usize {
    /// For each copy that counted repetitions make. Only Unicode classes compile to more.
    const BYTES_PER_BYTE: usize = 1 << 10;
    let has_unicode_class = pattern.contains(r"\p") || pattern.contains(r"\P");
    let bytes = if has_unicode_class { usize::MAX } else { copies_max(pattern).saturating_mul(pattern.len() * BYTES_PER_BYTE) };
    // An automaton for each direction, their builder, and the syntax tree.
    bytes.min(3 * COMPILED_BYTES_MAX + parse_bytes_max(pattern))
}

/// An upper bound on how often counted repetitions copy a part of `pattern`. Repetitions of a character or class cannot contain each other,
/// so only the largest counts. Those that may repeat a group are assumed to be nested, and multiply.
fn copies_max(pattern: &str) -> usize {
    let (mut innermost, mut nested) = (1, 1usize);
    for (before, after) in pattern.split('{').zip(pattern.split('{').skip(1)) {
        let bounds = after.split('}').next().unwrap_or_default().split(',');
        let count = bounds.filter_map(|bound| bound.parse().ok()).fold(1, usize::max);
        // `\Q\E` is empty, so a group can stand before it.
        if before.ends_with([')', '}', '?', '*', '+', 'E']) {
            nested = nested.saturating_mul(count);
        } else {
            innermost = innermost.max(count);
        }
    }
    nested.saturating_mul(innermost)
}
