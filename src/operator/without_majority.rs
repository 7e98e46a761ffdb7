//! `tern backup` of a cluster that has lost its majority: it copies what the survivors have.
//!
//! That may be less than an earlier backup holds, so it goes into a folder of its own and replaces nothing.

use crate::admin_client::{ClusterClient, Refused};
use crate::operator::backup_place::BackupLocation;
use crate::operator::failures::probe;

/// Several attempts, because an election may outlast the timeout of one read.
const PROBES: usize = 3;

/// Where to write the backup instead of `place`, if no node can answer a strong read for want of a majority. `today` is part of the name.
pub async fn place_without_majority(cluster: &ClusterClient, place: &BackupLocation, today: &str) -> Option<BackupLocation> {
    for _ in 0..PROBES {
        if !lacks_majority(cluster).await {
            return None;
        }
    }
    let name = format!("without-majority-{today}");
    let place = match place {
        BackupLocation::Folder(folder) => BackupLocation::Folder(folder.join(name)),
        BackupLocation::Bucket(location) => BackupLocation::Bucket(format!("{}/{name}", location.trim_end_matches('/'))),
    };
    eprintln!(
        "warning: the cluster has no majority. What the survivors have goes into {place}; the newest samples may be missing. \
         If a shard has no replica left, this fails: run `tern recover` first."
    );
    Some(place)
}

async fn lacks_majority(cluster: &ClusterClient) -> bool {
    let mut says_so = false;
    for address in &cluster.addresses {
        let Err(error) = cluster.at(address.clone()).ask(&probe("strong")).await else { return false };
        says_so |= error.downcast_ref::<Refused>().is_some_and(|refused| refused.to_string().contains("no majority"));
    }
    says_so
}
