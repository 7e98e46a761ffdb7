//! Sends all samples on to other stores, as the section `remote_write` of the Prometheus configuration says.
//!
//! The queue is the replicated log. For each store and shard one replica owns a [`checkpoint`] in the meta group's store. Its [`sender`] reads
//! the samples that were stored after the checkpoint ([`entries`]), sends a round of requests ([`store`]), and commits the checkpoint before
//! the next round. All replicas keep their log for it, up to a limit ([`forwarder`]).
//!
//! So restarts, reloads and leader changes repeat nothing. The protocol cannot ask a store what it has: a request whose answer is lost, as when
//! the sender is killed, is sent again.
//!
//! Modules stand bottom-up: each imports only those above it.

mod checkpoint;
mod store;
mod entries;
mod sender;
mod forwarder;

pub use forwarder::Forwarder;
