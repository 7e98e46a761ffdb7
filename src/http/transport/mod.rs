//! Connections, request bodies and responses, independent of the API.

pub mod client;
pub mod encoding;
mod release;
pub mod read_budget;
pub mod answer;
pub mod activity;
pub mod paced_body;
pub mod unread_bodies;
pub mod grpc;
pub mod body;
pub mod running_body;
pub mod timeouts;
pub mod long_target;
pub mod raw_target;
pub mod streams;
mod worker_time;
mod accept_queue;
pub mod connections;
pub mod listener;
