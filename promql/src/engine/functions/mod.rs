//! The functions of the language, by family. They know columns and windows, nothing of plans and sources.

pub mod window;
mod start_time;
mod extrapolation;
pub mod windows;
mod rate;
mod histogram_rate;
mod extended;
mod instant_delta;
mod order_statistics;
mod over_time;
mod histogram_over_time;
mod trend;
mod changes;
mod sliding;
pub mod downsampled;
pub mod range_call;
pub mod elementwise;
pub mod histogram_calls;
pub mod label_calls;
pub mod sorting;
pub mod absent;
pub mod info;

pub use extended::{Monotonicity, extended_samples, interpolate, interpolate_histograms, monotonicity_of};
pub use histogram_over_time::{HistogramMean, HistogramSum};
pub use order_statistics::quantile_of;
pub use over_time::Mean;
