//! The files of Prometheus' own database: chunks of samples, as remote read carries them too, and the index and the tombstones of a block.
//! Format: <https://github.com/prometheus/prometheus/tree/main/tsdb/docs/format>

mod broken_block;
pub mod bit_writer;
mod bit_reader;
pub mod xor_chunk;
pub mod histogram_chunk;
mod cursor;
pub mod chunk_reader;
pub mod block_index;
pub mod tombstones;

pub use broken_block::BrokenBlock;
