//! The data model that storage, PromQL and the formats share, like Prometheus' `model` packages.

pub mod simd;
pub mod heap;
pub mod sort;
pub mod hex;
pub mod json;
pub mod quote;
pub mod number;
pub mod kahan;
pub mod time_text;
pub mod labels;
pub mod matcher;
mod stale;
pub mod histogram;
pub mod sample;
pub mod rollup;
pub mod needs;
