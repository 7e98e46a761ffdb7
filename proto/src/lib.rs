//! The code generated from the gRPC messages and services in `proto/*.proto`; no logic.
//!
//! Every `bytes` field is a [`bytes::Bytes`], so that a payload is neither copied nor parsed in transit.

/// Raft between nodes, and the operator's commands (`raft.proto`).
#[allow(clippy::all, clippy::pedantic, missing_docs)]
pub mod raft {
    tonic::include_proto!("tern.raft.v1");
}

/// Reading shards of other nodes (`query.proto`).
#[allow(clippy::all, clippy::pedantic, missing_docs)]
pub mod query {
    tonic::include_proto!("tern.query.v1");
}

/// Sending alerts to the node that runs the alert manager (`alerting.proto`).
#[allow(clippy::all, clippy::pedantic, missing_docs)]
pub mod alerting {
    tonic::include_proto!("tern.alerting.v1");
}

/// Sharing the work of scraping (`scrape.proto`).
#[allow(clippy::all, clippy::pedantic, missing_docs)]
pub mod scrape {
    tonic::include_proto!("tern.scrape.v1");
}

/// Samples that a node has rejected (`ingest.proto`).
#[allow(clippy::all, clippy::pedantic, missing_docs)]
pub mod ingest {
    tonic::include_proto!("tern.ingest.v1");
}
