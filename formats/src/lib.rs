//! Converts between the formats of other systems and columns of samples.
//!
//! A write arrives as a body: [`compression`] decompresses it, and one decoder (one module per protocol) stages its samples in
//! [`columns::SampleColumns`]. A read leaves as [`stored_series::StoredSeries`], which one encoder writes.
//!
//! Everything here is a function of bytes and settings. There is no network, no clock (the time is an argument) and no Raft. Every
//! decoder bounds the memory that a body can take by the body's length.
//!
//! Modules are listed from the bottom up; each imports only modules listed above it.

pub mod number;
pub mod time_text;
pub mod sample_text;
mod json_strings;
mod staged;
pub mod decode_error;
pub mod label_forms;
mod request_limits;
pub mod columns;
#[cfg(test)]
mod staged_text;
pub mod stored_series;
pub mod compression;
pub mod stream_decompression;
pub mod line_blocks;
pub mod url_labels;
mod json_labels;
pub mod native_json;
pub mod remote_write;
pub mod text_import;
pub mod influx;
pub mod csv;
pub mod json_lines;
pub mod otlp;
pub mod tsdb;
pub mod remote_read;
pub mod write_request;
pub mod federation;
