//! The Alertmanager HTTP API. Any node accepts a request and forwards it to the node that runs the alert manager.

pub mod api_v2;
pub mod configuration;
pub mod history;
