//! The `tern` commands for operators: create a cluster, show its state, and import, back up and restore samples.

mod cluster_folder;
mod new_cluster;
mod moved_nodes;
mod added_node;
mod renewal;
mod table;
mod status_report;
mod top;
mod failures;
mod part;
mod bucket;
mod backup_place;
mod without_majority;
mod manifest;
mod backup;
mod restore;
mod import;
mod recover;

pub use added_node::GrowCluster;
pub use backup::Backup;
pub use backup_place::BackupLocation;
pub use cluster_folder::ClusterFolder;
pub use import::Import;
pub use moved_nodes::MoveNodes;
pub use new_cluster::{FileLayout, InitCluster};
pub use part::Part;
pub use recover::Recover;
pub use renewal::RenewCertificates;
pub use restore::Restore;
pub use status_report::{name_file_problems, status_report, upgrade_report};
pub use top::Top;
