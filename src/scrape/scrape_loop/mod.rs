//! Scrapes one target: sends the request, parses the response, and writes the samples.

pub mod keys;
pub mod staging;
mod left_out;
pub mod outbox;
pub mod request;
pub mod reachability;
pub mod failure_log;
mod parsers;
mod cache;
pub mod target_loop;
