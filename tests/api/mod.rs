//! What HTTP callers may rely on: Tern's own calls, and those of Prometheus as Grafana and promtool make them.

mod one_node;
mod contract;
mod openapi;
mod http_rules;
mod bad_input;
mod native_api;
mod kv;
mod enforced_labels;
mod promtool;
mod grafana;
mod by_selector;
mod moved;
mod as_prometheus;
