//! Builds scrape targets from target groups, and decides what to write for each scrape response.
//!
//! ```text
//! groups ── targets_of ──► Target (labels, URL, interval, phase)
//! answer ── ScrapeState::apply ──► Batch (samples, stale markers, up and scrape_…) and Report
//!
//! let groups = …;                                          // from discovery
//! for target in targets_of(&job, &groups).active {         // one task each, with a ScrapeState of its own
//!     let planned_ms = target.next_scrape_ms(now_ms);      // wait, send the request, unpack
//!     let format = format_of_answer(content_type, job.fallback_scrape_protocol)?;
//!     state.apply(&scrape, Ok(Answer { format, body, reserve }), &mut |labels| store.name(labels), &mut batch);
//!     store.write(&batch);
//! }
//! ```
//! Everything here is a pure function of its arguments. In particular a target's scrape times depend only on the target, so its samples
//! have the same timestamps whichever node scrapes it.

mod url;
mod target;
mod populate;
pub mod api;
mod sample_labels;
mod series_table;
mod outcome;
mod resolution;
mod budget;
mod state;

pub use outcome::{Batch, Failure, Report};
pub use populate::{TargetFailure, Targets, TargetsBuilder, discovered_labels, targets_of};
pub use sample_labels::{LabelError, stored_labels};
pub use state::{Scrape, ScrapeResponse, ScrapeState};
pub use target::Target;
pub use url::scrape_url;

#[cfg(test)]
mod tests;
