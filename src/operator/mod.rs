//! The `tern` commands for operators: create a cluster, show its state, and import, back up and restore samples.
//!
//! Modules stand bottom-up: each imports only those above it.

mod cluster_folder;
mod new_cluster;
mod table;
mod status_report;
mod top;
mod part;
mod bucket;
mod backup_place;
mod backup;
mod import;

pub use backup::{Backup, Restore};
pub use backup_place::BackupPlace;
pub use cluster_folder::ClusterFolder;
pub use import::Import;
pub use new_cluster::{FoundCluster, GrowCluster, Place};
pub use part::Part;
pub use status_report::{status_report, upgrade_report};
pub use top::Top;
