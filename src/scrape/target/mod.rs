//! One target: it is asked, its answer is read, and what follows is written.
//!
//! Modules stand bottom-up: each imports only those above it.

pub mod keys;
pub mod staging;
mod left_out;
pub mod outbox;
pub mod request;
pub mod second_opinion;
pub mod failure_log;
pub mod target_loop;
