//! The rule APIs: Prometheus' read endpoints, the ruler API that Grafana and mimirtool use for editing, and the native API.
//!
//! Every node returns the same response, because rules and their state are in the replicated store.

mod shown;
pub mod list;
pub mod ruler;
pub mod native;
