//! The stack size of all threads.
//!
//! Templates, PromQL and regular expressions are parsed and evaluated recursively. Each limits its own depth, but a template can run a
//! query that has a regular expression, and then their stacks add up to more than Rust's default of 2 MiB. An overflow ends the process.

/// Only the pages that a thread touches take memory.
const STACK_BYTES: usize = 16 << 20;

/// Sets the size for every thread that is started from now on, also by libraries. Call it before the first one is.
///
/// Source: <https://doc.rust-lang.org/std/thread/index.html#stack-size>.
pub fn set_size_of_threads() {
    // Safety: no other thread exists yet that could read the environment.
    unsafe { std::env::set_var("RUST_MIN_STACK", STACK_BYTES.to_string()) }
}
