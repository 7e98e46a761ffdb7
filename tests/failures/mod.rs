//! What a cluster survives: nodes that die or hang, damaged and full disks, new members, restarts, and data directories of each format version.

mod healing;
mod replication;
mod crashes;
mod damage;
mod aging;
mod unconfirmed_time;
mod rules;
mod disk_full;
mod failed_syncs;
mod five_nodes;
pub mod membership;
pub mod addresses;
pub mod recovery;
mod prometheus;
mod format_versions;
mod history;
pub mod divergence;
mod scraping;
mod chaos;
