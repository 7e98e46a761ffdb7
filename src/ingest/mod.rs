//! Ingestion: turns the columns that `formats` decodes from a request into Raft entries.
//!
//! A request passes through: [`writer`] (a slot, and a thread for parsing) → its decoder → [`router`] (shards and series ids) →
//! [`shard_encoder`] → the shards' logs.
//!
//! Modules are listed bottom-up: each imports only those above it.

pub mod budget;
pub mod series_limit;
pub mod series_cache;
pub mod sent_metadata;
pub mod refusals;
pub mod origin;
pub mod refusal_log;
pub mod shard_encoder;
pub mod routed;
pub mod write_report;
pub mod router;
pub mod stage;
pub mod writer;
