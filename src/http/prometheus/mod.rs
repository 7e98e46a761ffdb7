//! The Prometheus HTTP API, as Grafana and other clients use it.

pub mod envelope;
pub mod json_writer;
pub mod query_json;
pub mod query_stats;
pub mod freshness;
pub mod largest;
pub mod followed;
pub mod query;
pub mod labels;
pub mod exemplars;
pub mod search;
pub mod remote_read;
pub mod federate;
pub mod targets;
pub mod status;
pub mod status_tsdb;
pub mod features;
pub mod openapi;
pub mod notifications;
