//! One node's storage: the Raft log, and the head, index and chunks of each shard.
//!
//! Plain synchronous Rust: no network, no Raft, no async runtime.
//!
//! Terms: the *head* holds a shard's samples in memory. A *seal* writes it to disk as *tables* (SST files), one for each *time bucket* of
//! two hours (Prometheus' block range). Everything sealed is the shard's *image*. A *rollup* holds the aggregates that replace old samples,
//! one *rollup bucket* for each interval of five minutes or an hour. Neither has to do with the buckets of a histogram. A series' *number*
//! is its id within its shard. After a seal the Raft layer writes a *marker*, which names the last log entry in the image. A shard's
//! *content* is all its data; a snapshot replaces it as a whole.

pub mod error;
pub mod fault;
mod waiting;
mod cancellation;
mod time_order;
mod encoding;
pub mod labels;
pub mod chunk;
pub mod histogram;
pub mod exemplar;
pub mod rollup;
mod series_set;
mod series_map;
pub mod index;
pub mod batch;
mod tombstones;
mod exemplars;
mod head;
mod disk;
mod rocks;
pub mod log_db;
mod state_db;
mod shard;
mod engine;

pub use batch::Deletion;
pub use cancellation::IsCanceled;
pub use disk::durable_file::{sync_directory_of, write_durably};
pub use disk::format_version;
pub use disk::space::DiskSpace;
pub use encoding::{bits, decimal, varint};
pub use engine::{Engine, EngineStats, SnapshotImport};
pub use error::Error;
pub use exemplar::{Exemplar, Metadata, MetricType, SeriesExemplars};
pub use fault::{Result, StorageError};
pub use head::HeadExtent;
pub use index::{LabelTable, new_series_bytes_max};
pub use labels::{HashKey, SeriesHash, SeriesId, ShardId};
pub use log_db::high_water::Mark;
pub use log_db::{LogBatch, LogDb, LogEntry, LogOptions, ShortenedLog};
pub use rocks::block_reads::BlockReads;
pub use rocks::memory_disk::{MemoryDisk, Syncs};
pub use series_map::UNKNOWN_SERIES;
pub use shard::Shard;
pub use shard::applied::journal::Skipped;
pub use shard::apply::{EntryOutcome, PartOutcome};
pub use shard::changes::ChangeMark;
pub use shard::digest::{DayDigest, Digest, DigestPart};
pub use shard::reader::Reader;
pub use shard::roll_up::ROLL_UP_DELAY_MS;
pub use shard::seal::Frozen;
pub use shard::snapshot::SnapshotReader;
pub use shard::state::ShardStats;
pub use shard::summaries::SummaryReader;
pub use state_db::EngineOptions;
pub use state_db::keys;
pub use state_db::rollups::{DayBytes, RollupRetention};
pub use state_db::sorted_table::TableInfo;
pub use state_db::window::NextSeries;
pub use waiting::{block_in_place, set_block_in_place};
