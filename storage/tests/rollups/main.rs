//! The lifecycle of rolled-up days, on an in-memory disk.

#[path = "../../../promql/tests/peak_memory/allocator.rs"]
mod allocator;
mod world;
mod life_cycle;
mod interruptions;
mod late_samples;
mod dense_series;
mod dry_runs;
mod memory;
mod table_memory;
