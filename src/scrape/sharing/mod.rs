//! Distributes the targets: one node discovers them, all nodes get the list, and one node scrapes each.

pub mod target_list;
pub mod pools;
pub mod cluster_targets;
pub mod leader;
pub mod own_targets;
