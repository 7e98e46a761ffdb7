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
use crate::operator::failures::Failures;
use crate::operator::manifest::{self, Entry, Manifest, SAMPLES};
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
        let mut failures = Failures::default();
        let manifest = Manifest::read(&place, &files).await;
        let listed = manifest.inspect_err(|error| failures.add("missing files cannot be detected", error)).unwrap_or_default().files;
        let (first, last) = (date(self.part.start_ms.div_euclid(DAY_MS)), date(self.part.end_ms.div_euclid(DAY_MS)));
        let is_wanted = |name: &&String| name.ends_with(SAMPLES) && name.get(..10).is_some_and(|day| (&*first..=&*last).contains(&day));
        // A missing file is not an error if its day is past the retention.
        let taken_from = date(wanted.start_ms().div_euclid(DAY_MS));
        let names: BTreeSet<&String> = files.keys().chain(listed.keys().filter(|name| **name >= taken_from)).filter(is_wanted).collect();
        ensure!(!names.is_empty(), "{} has no files of `tern backup`", self.place);
        for name in &names {
            match restore(cluster, &wanted, &place, name, listed.get(*name)).await {
                Ok(samples) => println!("{}/{name}: {samples} samples", self.place),
                Err(error) => {
                    failures.add(&format!("{}/{name}", self.place), &error);
                    failures.stop_if_down(cluster, "strong").await?;
                }
            }
        }
        failures.finish(&format!("{} of {} files were not restored as a whole", failures.count(), names.len()))
    }
}

async fn restore(
    cluster: &ClusterClient,
    wanted: &ResolvedPart,
    place: &OpenLocation,
    name: &str,
    entry: Option<&Entry>,
) -> anyhow::Result<usize> {
    let file = place.fetch(name).await?;
    // gzip's checksum is at the end of the file, so verify it before any sample is sent.
    manifest::verify(&file).context("the file is missing or damaged, and nothing of it was restored")?;
    let mut storing = wanted.store(cluster);
    for line in BufReader::new(MultiGzDecoder::new(BufReader::new(File::open(&file)?))).split(b'\n') {
        storing.push_line(&line?).await?;
    }
    let samples = storing.finish().await?;
    let checksum = manifest::checksum(&file)?;
    ensure!(
        entry.is_none_or(|entry| entry.crc32c == checksum),
        "its {samples} samples were stored, but the manifest describes another file. If a backup ran meanwhile or was \
         interrupted, the file is only newer. Otherwise samples may be missing: look for a newer copy"
    );
    Ok(samples)
}
