//! OpenTelemetry metrics (OTLP, `ExportMetricsServiceRequest`) as Prometheus series, translated as Prometheus 3.14 does it.
//!
//! A request passes through: JSON becomes protobuf (`json`, by the table in `schema`) → `translate` walks resources, scopes, metrics and
//! points over the bytes, without building the messages → each point's labels (`labels`, `names`, `any_value`) and values (`samples`) go
//! into the columns.
//!
//! Differences from Prometheus, which rejects a whole request with 500 if it cannot translate one metric: points that cannot be stored are
//! dropped and counted, the others are stored, and the response reports an OTLP partial success. Where Prometheus lets points overwrite
//! each other, they are kept apart (`labels`, `collisions`) or the sender is warned (`replicas`).

pub mod settings;
mod schema;
pub mod json;
mod any_value;
mod names;
mod fault;
mod labels;
pub mod replicas;
mod points;
mod metric;
mod exemplars;
mod native;
mod samples;
mod collisions;
pub mod translate;
#[cfg(test)]
mod test_messages;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod collision_tests;
