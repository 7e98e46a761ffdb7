//! Write endpoints, one file per protocol.

mod log_entries;
pub mod origin;
mod extra_labels;
mod request;
pub mod native;
pub mod text;
pub mod push;
pub mod import;
pub mod remote_write;
pub mod influx;
pub mod otlp;
