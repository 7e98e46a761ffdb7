//! `tern backup` and `tern restore`: the samples of a cluster as files, one a day, and back into any cluster.
//!
//! A file `2026-12-20.jsonl.gz` holds one day (UTC) as `/api/v1/export` answers it: a strong read, so everything that was acknowledged before,
//! of all shards. A day that may still grow is `2026-12-20.partial.jsonl.gz`, and is fetched again by the next backup; the others are not.
//! Restoring the same twice changes nothing, so what broke off is just begun again.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use http_body_util::BodyExt;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::admin_client::{Ask, Reached};
use crate::clock;
use crate::operator::backup_place::{BackupPlace, OpenPlace};
use crate::operator::part::{Part, Wanted, retention_ms};
use crate::operator::without_majority::place_without_majority;

const DAY_MS: i64 = 86_400_000;
/// How long after its end a day is fetched for the last time: samples come late.
const LATE_MS: i64 = 3_600_000;
const COMPLETE: &str = ".jsonl.gz";
const PARTIAL: &str = ".partial.jsonl.gz";
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// `tern backup`
#[derive(Clone, Debug)]
pub struct Backup {
    pub place: BackupPlace,
}

/// `tern restore`
#[derive(Clone, Debug)]
pub struct Restore {
    pub place: BackupPlace,
    pub part: Part,
}

impl Backup {
    /// Prints each file when it is there.
    pub async fn run(&self, cluster: &Reached) -> anyhow::Result<()> {
        match place_without_majority(cluster, &self.place, &date(clock::now_ms().div_euclid(DAY_MS))).await {
            None => self.write(cluster, "strong").await,
            Some(place) => Backup { place }.write(cluster, "eventual").await,
        }
    }

    async fn write(&self, cluster: &Reached, consistency: &str) -> anyhow::Result<()> {
        let place = self.place.open()?;
        let there = place.names().await?;
        let now_ms = clock::now_ms();
        let oldest_ms = now_ms - retention_ms(cluster).await?;
        for day in oldest_ms.div_euclid(DAY_MS)..=now_ms.div_euclid(DAY_MS) {
            let (complete, partial) = (date(day) + COMPLETE, date(day) + PARTIAL);
            if there.contains(&complete) {
                if there.contains(&partial) {
                    place.remove(&partial).await?;
                }
                continue;
            }
            let is_over = now_ms >= (day + 1) * DAY_MS + LATE_MS;
            let name = if is_over { &complete } else { &partial };
            let bytes = fetch(cluster, consistency, day, &place, name).await.with_context(|| format!("back up {}", date(day)))?;
            if is_over && there.contains(&partial) {
                place.remove(&partial).await?;
            }
            println!("{}/{name}: {bytes} bytes", self.place);
        }
        Ok(())
    }
}

/// Writes one day beside the others, and puts it in its place when it is on disk as a whole.
async fn fetch(cluster: &Reached, consistency: &str, day: i64, place: &OpenPlace, name: &str) -> anyhow::Result<u64> {
    let all = utf8_percent_encode(r#"{__name__!=""}"#, NON_ALPHANUMERIC);
    let (start, end) = (seconds(day * DAY_MS), seconds((day + 1) * DAY_MS - 1));
    let ask = Ask::get(format!("/api/v1/export?match[]={all}&start={start}&end={end}&consistency={consistency}"));
    let unfinished = place.unfinished(name)?;
    let mut tries = 0;
    loop {
        tries += 1;
        match fetch_once(cluster, &ask, &unfinished).await {
            Ok(()) => break,
            Err(error) if tries >= cluster.addresses.len().max(3) => return Err(error),
            // A node that ends takes its answers along; another one goes on.
            Err(error) => eprintln!("{error:#}; once more"),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    let bytes = std::fs::metadata(&unfinished)?.len();
    place.keep(&unfinished, name).await?;
    Ok(bytes)
}

async fn fetch_once(cluster: &Reached, ask: &Ask, path: &Path) -> anyhow::Result<()> {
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

impl Restore {
    pub async fn run(&self, cluster: &Reached) -> anyhow::Result<()> {
        let wanted = self.part.wanted(cluster).await?;
        let place = self.place.open()?;
        let names = self.wanted_names(place.names().await?);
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

    /// Those of days that may hold something wanted, the oldest first.
    fn wanted_names(&self, mut names: Vec<String>) -> Vec<String> {
        let complete: BTreeSet<String> = names.iter().filter(|name| !name.ends_with(PARTIAL)).cloned().collect();
        // A backup that was stopped may have left an older copy beside a complete day.
        let is_older = |name: &String| name.strip_suffix(PARTIAL).is_some_and(|day| complete.contains(&format!("{day}{COMPLETE}")));
        names.retain(|name| name.ends_with(COMPLETE) && !is_older(name));
        names.sort();
        let (first, last) = (date(self.part.start_ms.div_euclid(DAY_MS)), date(self.part.end_ms.div_euclid(DAY_MS)));
        names.retain(|name| name.get(..10).is_some_and(|day| first.as_str() <= day && day <= last.as_str()));
        names
    }
}

async fn restore(cluster: &Reached, wanted: &Wanted, place: &OpenPlace, name: &str) -> anyhow::Result<usize> {
    let file = place.fetch(name).await?;
    let mut storing = wanted.store(cluster, &[]);
    for line in BufReader::new(MultiGzDecoder::new(BufReader::new(File::open(file)?))).lines() {
        storing.push_line(&line?).await?;
    }
    storing.finish().await
}

/// `2026-12-20`
pub fn date(day: i64) -> String {
    let (year, month, day) = promql::time_text::civil_from_days(day);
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
