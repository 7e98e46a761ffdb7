//! Sends all samples to the endpoints in the `remote_write` section of the Prometheus configuration.
//!
//! The replicated log is the queue. For each endpoint and shard, one replica owns a [`checkpoint`] in the meta group's store. Its
//! [`sender`] reads the samples after the checkpoint ([`entries`]), sends a round of requests to the [`endpoint`], and commits the
//! checkpoint before the next round. All replicas retain their log from there, up to a limit ([`forwarder`]).
//!
//! So restarts, reloads and leader changes cause no duplicates. A request is sent again if its response is lost, for example when the
//! sender is killed. If no log reaches back to the checkpoint, samples are sent from storage ([`stored`]), some of them again.

mod checkpoint;
mod endpoint;
mod entries;
mod stored;
mod sender;
mod forwarder;

pub use forwarder::Forwarder;
