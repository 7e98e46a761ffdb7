//! Aggregation over the series of a vector.

mod grouping;
mod histogram_total;
mod means;
mod accumulator;
pub mod partial;
pub mod groups;
mod ratio_sampling;
pub mod selection;
pub mod count_values;
