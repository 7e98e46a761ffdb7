//! The push gateway: pushed metrics stay visible until they are replaced, deleted or expired.
//!
//! A group is one document in the meta group's store. A push commits the new document (`gateway`) and then writes its samples. The leader
//! of the meta group writes all groups again every `push.interval` (`rounds`), like a Prometheus that scrapes a Pushgateway.
//!
//! Invariants:
//! - Samples are written only from a committed document, at a committed timestamp: that of its change or of a round. So repeated writes are
//!   idempotent, and a former leader does no harm.
//! - A change's commit is conditional on the group's previous change and on the last round, and has a later timestamp than both. So an old
//!   value never follows a newer one or a stale marker, regardless of clocks and of the order of writes.
//! - Ended series stay in the document until their stale markers are written.
//!
//! Source: <https://github.com/prometheus/pushgateway#api>, version 1.11. deploy/README.md lists the differences.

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
