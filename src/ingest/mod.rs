//! Ingestion: turns the columns that `formats` decodes from a request into Raft entries.
//!
//! Start at [`writer`], which gives a request a slot and threads, and takes it through three steps: decode (a decoder of `formats`, which
//! the caller passes in), route ([`router`]: shards, series ids, batches) and commit ([`committer`]: the shards' logs).

pub mod budget;
pub mod bounds;
pub mod refusals;
pub mod origin;
mod series_reserve;
pub mod series_limit;
pub mod refusal_log;
mod shard_encoder;
pub mod write_report;
mod topology;
pub mod router;
mod shard_queue;
pub mod dry_run;
pub mod size_class;
pub mod raw_body;
mod parsers;
mod committer;
pub mod writer;
