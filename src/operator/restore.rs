//! `tern restore`: writes the files of a backup into any cluster. It is idempotent, so an interrupted restore can be run again.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};

use anyhow::{Context, ensure};
use flate2::read::MultiGzDecoder;
use storage::index::DAY_MS;

use crate::admin_client::ClusterClient;
use crate::operator::backup::date;
use crate::operator::backup_place::{BackupLocation, OpenLocation};
use crate::operator::manifest::{self, Manifest, SAMPLES};
use crate::operator::part::{Part, ResolvedPart};

/// `tern restore`
#[derive(Clone, Debug)]
pub struct Restore {
    pub place: BackupLocation,
    pub part: Part,
}

impl Restore {
    /// Prints each file when it is restored. Fails at the end if one is missing or damaged, or the cluster rejected some of it.
    pub async fn run(&self, cluster: &ClusterClient) -> anyhow::Result<()> {
        let wanted = self.part.wanted(cluster).await?;
        let place = self.place.open()?;
        let files = place.files().await?;
        let listed = Manifest::read(&place, &files).await?.files;
        let (first, last) = (date(self.part.start_ms.div_euclid(DAY_MS)), date(self.part.end_ms.div_euclid(DAY_MS)));
        let is_wanted = |name: &&String| name.ends_with(SAMPLES) && name.get(..10).is_some_and(|day| (&*first..=&*last).contains(&day));
        // A missing file is not an error if its day is past the retention.
        let taken_from = date(wanted.start_ms().div_euclid(DAY_MS));
        let names: BTreeSet<&String> = files.keys().chain(listed.keys().filter(|name| **name >= taken_from)).filter(is_wanted).collect();
        ensure!(!names.is_empty(), "{} has no files of `tern backup`", self.place);
        let mut failed = 0;
        for name in &names {
            match restore(cluster, &wanted, &place, name).await {
                Ok(samples) => println!("{}/{name}: {samples} samples", self.place),
                Err(error) => {
                    eprintln!("{}/{name}: {error:#}", self.place);
                    failed += 1;
                }
            }
        }
        ensure!(failed == 0, "{failed} of {} files were not restored as a whole", names.len());
        Ok(())
    }
}

async fn restore(cluster: &ClusterClient, wanted: &ResolvedPart, place: &OpenLocation, name: &str) -> anyhow::Result<usize> {
    let file = place.fetch(name).await?;
    // gzip's checksum is at the end of the file, so verify it before any sample is sent.
    manifest::verify(&file).context("the file is missing or damaged, and nothing of it was restored")?;
    let mut storing = wanted.store(cluster);
    for line in BufReader::new(MultiGzDecoder::new(BufReader::new(File::open(file)?))).lines() {
        storing.push_line(&line?).await?;
    }
    storing.finish().await
}
