//! The web UI, and the API calls that were added for it. Other clients may use them too.

pub mod account;
pub mod cluster_nodes;
pub mod saved;
pub mod moved;
pub mod changes;
pub mod files;
