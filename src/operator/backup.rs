//! `tern backup`: the samples of a cluster as files, one a day.
//!
//! A file `2026-12-20.jsonl.gz` holds one day (UTC) from `/api/v1/export`. That is a strong read, so it has all acknowledged samples of all
//! shards. A day is fetched again when its digest differs from that in the manifest, or its file is missing or damaged. The digest is
//! computed from the samples, so it needs no state on the nodes and detects every change: late samples, imports, overwrites, deletions.
//!
//! A backup that runs after an accident must not destroy the copy that would repair it:
//!
//! - A file that is replaced by one with fewer samples stays as `….jsonl.gz.previous-TIME`, a damaged one as `….damaged`. Neither is
//!   restored. Of a file that was fetched before its day ended, only the hours that it covers are compared.
//! - A file of another cluster stays as `2026-12-20.earlier-TIME.jsonl.gz`, which is restored too.
//! - A day that retention has rolled up or cut short does not replace its complete file. If it gets new samples after the retention was
//!   raised, it is fetched again, and the old file stays as `….earlier-TIME.jsonl.gz`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;

use anyhow::{Context, bail};
use flate2::Compression;
use flate2::write::GzEncoder;
use http_body_util::BodyExt;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use storage::index::DAY_MS;

use crate::admin_client::{ApiRequest, ClusterClient};
use crate::clock;
use crate::operator::backup_place::{BackupLocation, OpenLocation};
use crate::operator::failures::{Failures, retrying};
use crate::operator::manifest::{self, Entry, Manifest, SAMPLES};
use crate::operator::without_majority::place_without_majority;

/// Samples of this age have usually arrived, so their number changes only by a deletion.
const ARRIVED_MS: i64 = 600_000;
const ALL_SERIES: &str = r#"{__name__!=""}"#;
const NO_SERIES: &str = r#"{__name__="a",__name__="b"}"#;

/// `tern backup`
#[derive(Clone, Debug)]
pub struct Backup {
    pub place: BackupLocation,
}

/// The `data` of `/api/v1/export/digest`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Digest {
    samples: u64,
    hash: String,
    aged: bool,
    #[serde(default)]
    refilled: bool,
    history_ms: i64,
}

/// What a backup has of a day.
enum Found {
    Nothing,
    /// As the manifest describes it.
    Known(Entry),
    /// A whole file with samples that the manifest does not describe.
    Unknown,
    /// Damaged, or missing though the manifest names it.
    Lost,
}

/// One backup under way.
struct Run<'a> {
    cluster: &'a ClusterClient,
    consistency: &'a str,
    cluster_id: String,
    shown: &'a BackupLocation,
    place: OpenLocation,
    /// What was there at the beginning: bytes by name.
    files: BTreeMap<String, u64>,
    manifest: Manifest,
    now_ms: i64,
}

impl Backup {
    /// Prints each file once it is written. If a day fails, backs up the other days and then fails.
    pub async fn run(&self, cluster: &ClusterClient) -> anyhow::Result<()> {
        match place_without_majority(cluster, &self.place, &date(clock::now_ms().div_euclid(DAY_MS))).await {
            None => self.write(cluster, "strong").await,
            Some(place) => Backup { place }.write(cluster, "eventual").await,
        }
    }

    async fn write(&self, cluster: &ClusterClient, consistency: &str) -> anyhow::Result<()> {
        let place = self.place.open()?;
        let files = place.files().await?;
        let manifest = Manifest::read(&place, &files).await?;
        let status = cluster.data("/api/v1/status/cluster").await?;
        let cluster_id = status["clusterId"].as_str().unwrap_or_default().to_owned();
        let now_ms = clock::now_ms();
        let today = now_ms.div_euclid(DAY_MS);
        let mut run = Run { cluster, consistency, cluster_id, shown: &self.place, place, files, manifest, now_ms };
        let history_ms = run.digest(0, NO_SERIES).await?.history_ms;
        let oldest = now_ms.saturating_sub(history_ms).max(0).div_euclid(DAY_MS);
        let first_with_series = run.first_day_with_series(oldest, today).await;
        let mut failures = Failures::default();
        for day in oldest..=today {
            let name = date(day) + SAMPLES;
            let matters = day >= first_with_series || run.files.contains_key(&name) || run.manifest.files.contains_key(&name);
            if matters && let Err(error) = run.back_up(day).await {
                // On a full disk, the next days need its space.
                let _ = run.place.unfinished(&name).map(std::fs::remove_file);
                failures.add(&date(day), &error);
                failures.stop_if_down(cluster, consistency).await?;
                // Otherwise every further day would be exported in vain.
                let written = run.manifest.write(&run.place).await;
                written
                    .with_context(|| format!("nothing can be written to {}, so the days after {} were not tried", self.place, date(day)))?;
            }
        }
        failures.finish(&format!("{} day(s) were not backed up; all others were", failures.count()))
    }
}

impl Run<'_> {
    /// Brings one day up to date. Its file is replaced only after the new one is complete.
    async fn back_up(&mut self, day: i64) -> anyhow::Result<()> {
        let name = date(day) + SAMPLES;
        // Skip complete files of days past the retention without reading them. A digest of no series is enough to get `aged`.
        let is_complete =
            |entry: &Entry| self.files.get(&name) == Some(&entry.bytes) && !entry.is_partial && entry.cluster == self.cluster_id;
        if self.manifest.files.get(&name).is_some_and(is_complete) {
            let age = self.digest(day, NO_SERIES).await?;
            if age.aged && !age.refilled {
                return Ok(());
            }
        }
        let found = self.find(&name).await?;
        let mut digest = self.digest(day, ALL_SERIES).await?;
        let is_partial = self.now_ms < (day + 1) * DAY_MS;
        let earlier = format!("{}.earlier-{}{SAMPLES}", date(day), self.now_ms);
        let raw_before = match &found {
            Found::Known(entry) if !digest.aged => Some(entry.clone()),
            _ => None,
        };
        let mut aside = match found {
            Found::Known(entry) if entry.hash == digest.hash => {
                if entry.is_partial != is_partial || entry.cluster != self.cluster_id {
                    self.note(&name, Some(Entry { is_partial, cluster: self.cluster_id.clone(), ..entry })).await?;
                }
                return Ok(());
            }
            Found::Known(entry) if entry.cluster == self.cluster_id && !digest.aged => None,
            Found::Lost if digest.samples == 0 && self.files.contains_key(&name) => {
                bail!("its file is damaged, and the cluster has none of its samples any more. Take it from another copy, or remove it")
            }
            Found::Lost if digest.samples == 0 => {
                eprintln!("{}/{name} is gone, and the cluster has no samples of that day", self.shown);
                return self.note(&name, None).await;
            }
            _ if digest.samples == 0 => return Ok(()),
            Found::Known(_) | Found::Unknown => Some(earlier.clone()),
            Found::Lost => self.files.contains_key(&name).then(|| format!("{name}.damaged")),
            Found::Nothing => None,
        };
        let arrived_ms = (self.now_ms - ARRIVED_MS).max(day * DAY_MS);
        let arrived = if is_partial { Some((arrived_ms, self.digest_until(day, arrived_ms, ALL_SERIES).await?.samples)) } else { None };
        let unfinished = self.place.unfinished(&name)?;
        let ask = ApiRequest::get(self.request("/api/v1/export", day, (day + 1) * DAY_MS - 1, ALL_SERIES));
        retrying(self.cluster, async |cluster| fetch_once(cluster, &ask, &unfinished).await).await?;
        let (bytes, crc32c) = (std::fs::metadata(&unfinished)?.len(), manifest::checksum(&unfinished)?);
        // Checked after the export, because a deletion or the retention may have taken samples since the first digest.
        if let Some(entry) = raw_before {
            let after = self.digest(day, ALL_SERIES).await?;
            if after.aged {
                aside = Some(earlier);
            } else if aside.is_none() && self.has_shrunk(day, &entry, &digest, &after).await? {
                aside = Some(format!("{name}.previous-{}", self.now_ms));
            }
            if after.hash != digest.hash {
                // The file may match neither, so the next backup fetches the day again, even if a deletion was undone.
                digest.hash.clear();
            }
        }
        if let Some(aside) = aside {
            self.place.copy(&name, &aside).await?;
            println!("{}/{aside}: what the backup had of that day before", self.shown);
        }
        self.place.keep(&unfinished, &name).await?;
        let Digest { samples, hash, aged, .. } = digest;
        self.note(&name, Some(Entry { cluster: self.cluster_id.clone(), samples, hash, is_partial, arrived, bytes, crc32c })).await?;
        println!("{}/{name}: {samples} samples, {bytes} bytes{}", self.shown, if aged { " (what retention has left)" } else { "" });
        Ok(())
    }

    /// Whether the day has lost samples since `entry`, by its digests before and after the export.
    async fn has_shrunk(&self, day: i64, entry: &Entry, before: &Digest, after: &Digest) -> anyhow::Result<bool> {
        Ok(match entry.arrived {
            _ if before.samples < entry.samples || after.samples < before.samples => true,
            Some((end_ms, samples)) => self.digest_until(day, end_ms, ALL_SERIES).await?.samples < samples,
            None => false,
        })
    }

    /// Verifies a file. In a bucket a matching size is enough, because a bucket has its own checksums and charges for downloads.
    async fn find(&self, name: &str) -> anyhow::Result<Found> {
        let entry = self.manifest.files.get(name);
        let Some(&bytes) = self.files.get(name) else { return Ok(if entry.is_some() { Found::Lost } else { Found::Nothing }) };
        if let Some(entry) = entry.filter(|entry| entry.bytes == bytes && matches!(self.place, OpenLocation::Bucket(..))) {
            return Ok(Found::Known(entry.clone()));
        }
        let path = self.place.fetch(name).await?;
        if let Some(entry) = entry.filter(|entry| manifest::checksum(&path).is_ok_and(|checksum| checksum == entry.crc32c)) {
            return Ok(Found::Known(entry.clone()));
        }
        Ok(match manifest::verify(&path) {
            Ok(0) if entry.is_none() => Found::Nothing,
            Ok(0) => Found::Lost,
            Ok(_) => Found::Unknown,
            Err(error) => {
                eprintln!("{}/{name} is damaged: {error}", self.shown);
                Found::Lost
            }
        })
    }

    async fn digest(&self, day: i64, selector: &str) -> anyhow::Result<Digest> {
        self.digest_until(day, (day + 1) * DAY_MS - 1, selector).await
    }

    async fn digest_until(&self, day: i64, end_ms: i64, selector: &str) -> anyhow::Result<Digest> {
        let path = self.request("/api/v1/export/digest", day, end_ms, selector);
        Ok(serde_json::from_value(retrying(self.cluster, async |cluster| cluster.data(&path).await).await?)?)
    }

    async fn note(&mut self, name: &str, entry: Option<Entry>) -> anyhow::Result<()> {
        match entry {
            Some(entry) => self.manifest.files.insert(name.to_owned(), entry),
            None => self.manifest.files.remove(name),
        };
        self.manifest.write(&self.place).await
    }

    /// A binary search on the index, which avoids a request for each empty day of a new cluster. `last` if there is none.
    async fn first_day_with_series(&self, mut first: i64, mut last: i64) -> i64 {
        while first < last {
            let middle = first + (last - first) / 2;
            let (start, end) = (seconds(first * DAY_MS), seconds((middle + 1) * DAY_MS - 1));
            let path = format!("/api/v1/labels?start={start}&end={end}&consistency={}", self.consistency);
            // A range that cannot be read may have series. The backup of each of its days will tell.
            let names = self.cluster.data(&path).await;
            if names.is_ok_and(|names| names.as_array().is_some_and(Vec::is_empty)) { first = middle + 1 } else { last = middle }
        }
        last
    }

    fn request(&self, path: &str, day: i64, end_ms: i64, selector: &str) -> String {
        let (start, end) = (seconds(day * DAY_MS), seconds(end_ms));
        format!(
            "{path}?match[]={}&start={start}&end={end}&consistency={}",
            utf8_percent_encode(selector, NON_ALPHANUMERIC),
            self.consistency
        )
    }
}

async fn fetch_once(cluster: &ClusterClient, ask: &ApiRequest, path: &Path) -> anyhow::Result<()> {
    let mut body = cluster.ask(ask).await?.into_body();
    let file = File::create(path).with_context(|| format!("create {}", path.display()))?;
    let mut packed = GzEncoder::new(BufWriter::new(file), Compression::default());
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame.context("the answer broke off")?.into_data() {
            packed.write_all(&data)?;
        }
    }
    packed.finish()?.into_inner().map_err(|error| error.into_error())?.sync_all()?;
    Ok(())
}

/// `2026-12-20`
pub fn date(day: i64) -> String {
    let (year, month, day) = model::time_text::civil_from_days(day);
    format!("{year:04}-{month:02}-{day:02}")
}

/// Milliseconds since 1970 as the API reads them.
fn seconds(ms: i64) -> f64 {
    ms as f64 / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_are_named_by_their_date() {
        assert_eq!((date(0), date(20_442)), ("1970-01-01".to_owned(), "2025-12-20".to_owned()));
    }
}
