//! The reads of stored samples that applying a batch needs. Their cost depends on what is stored, not on the size of the batch.

mod late;
pub mod filters;
mod dry_run;
