//! VictoriaMetrics' read endpoints: exports, active queries and top queries.

pub mod export;
pub mod status_queries;
