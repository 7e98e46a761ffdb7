//! Prometheus remote read: the request of `POST /api/v1/read`, and the two response types.
//!
//! A request passes through: [`request`] → the selected series, one at a time → [`samples_answer`] (all samples in one message, which
//! cannot be sent before its size is known) or [`chunked_answer`] (frames of compressed chunks, sent as they are made). Chunks have the
//! format of Prometheus' TSDB ([`crate::tsdb`]).

pub mod message;
pub mod request;
mod histogram_message;
mod chunk_samples;
pub mod samples_answer;
pub mod chunked_answer;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod histogram_tests;
