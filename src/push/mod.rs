//! The push gateway: what a job has pushed stays visible until it is replaced, deleted or expired.
//!
//! A group is one document in the meta group's store. A push commits the new document (`gateway`) and then writes its samples. The leader of the
//! meta group writes all groups again every `push.interval` (`rounds`), as a Prometheus does that scrapes a Pushgateway.
//!
//! Invariants:
//! - Samples are written only from a committed document, at a timestamp that was committed before: that of its change, or that of a round.
//!   So writing them twice writes the same, and a former leader does no harm.
//! - A change is later than the group's previous change and than every round that has begun: its commit is conditional on both. So an old
//!   value never stands behind a newer one or behind a stale marker, whatever the clocks say and in whatever order writes arrive.
//! - Series that have ended stay in the document until their stale markers are written.
//!
//! Source: <https://github.com/prometheus/pushgateway#api>, version 1.11. deploy/README.md lists the differences.
//!
//! Modules stand bottom-up: each imports only those above it.

mod failure;
mod group;
mod body;
mod keys;
mod gateway;
mod rounds;

pub use body::Body;
pub use failure::PushFailure;
pub use gateway::{Gateway, Method, Request};
pub use group::Grouping;
pub use rounds::run;
