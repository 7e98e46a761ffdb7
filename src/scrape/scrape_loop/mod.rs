//! Scrapes one target: sends the request, parses the response, and writes the samples.

pub mod keys;
pub mod staging;
mod left_out;
mod parsers;
pub mod quota;
pub mod outbox;
pub mod request;
pub mod reachability;
pub mod failure_log;
mod cache;
mod schedule;
pub mod target_loop;
