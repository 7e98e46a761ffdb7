//! `tern import`: copies samples into a running cluster, from the blocks of a Prometheus data directory or from a running VictoriaMetrics.
//!
//! Blocks and days are imported one after the other, and a file records which are done, so an interrupted import resumes after them.
//! Damaged or rejected data is skipped and reported at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use formats::stored_series::StoredSeries;
use formats::tsdb::BrokenBlock;
use formats::tsdb::block_index::{BlockIndex, ChunkMeta};
use formats::tsdb::chunk_reader;
use formats::tsdb::tombstones::Tombstones;
use http_body_util::BodyExt;
use hyper::StatusCode;
use model::labels::Labels;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use storage::index::DAY_MS;

use crate::admin_client::{ApiRequest, ClusterClient, Refused};
use crate::clock;
use crate::operator::backup::date;
use crate::operator::failures::Failures;
use crate::operator::part::{Part, ResolvedPart};

/// A day counts as complete this long after its end, to allow for late samples.
const LATE_MS: i64 = 3_600_000;
/// The `max_rows_per_line` of an export from VictoriaMetrics, because Tern rejects very long lines.
const ROWS_MAX: usize = 50_000;
/// The bytes of one series that are buffered before they are sent.
const SERIES_BYTES_MAX: usize = 32 << 20;
/// The bytes of a chunk file that are read at once; most chunks have a few hundred.
const WINDOW_BYTES: usize = 256 << 10;
/// Larger than any chunk, even one of histograms with very many buckets.
const CHUNK_BYTES_MAX: usize = 64 << 20;
/// The length of a block's name.
const ULID_LENGTH: usize = 26;

/// `tern import`
#[derive(Clone, Debug)]
pub struct Import {
    /// A folder, or an address that begins with `http://` or `https://`.
    pub source: String,
    /// Credentials and TLS of an address.
    pub source_config: Option<PathBuf>,
    pub part: Part,
    /// `NAME=VALUE`, added to the series that lack it, as Prometheus adds its `external_labels`.
    pub labels: Vec<String>,
    /// A line for each block or day that is done.
    pub progress: PathBuf,
}

/// An import that has begun.
struct Importing<'a> {
    import: &'a Import,
    cluster: &'a ClusterClient,
    wanted: ResolvedPart,
    labels: Labels,
    /// The prefix of the progress file's lines: target cluster, source and selection.
    name: String,
    failures: Failures,
}

impl Import {
    pub async fn run(&self, cluster: &ClusterClient) -> anyhow::Result<()> {
        let labels = self.labels.iter().map(|label| {
            label.split_once('=').filter(|(name, _)| !name.is_empty()).with_context(|| format!("--label {label}: write NAME=VALUE"))
        });
        let labels = Labels::from_pairs(labels.collect::<anyhow::Result<Vec<_>>>()?);
        let status = cluster.data("/api/v1/status/cluster").await?;
        let Part { selector, start_ms, end_ms } = &self.part;
        let part = format!("{} {start_ms} {end_ms} {}", selector.as_deref().unwrap_or("-"), self.labels.join(","));
        let name = format!("{} {} {part}", status["clusterId"].as_str().unwrap_or("-"), self.source);
        let mut importing =
            Importing { import: self, cluster, wanted: self.part.wanted(cluster).await?, labels, name, failures: Failures::default() };
        // Fail now rather than after the first hour.
        importing.open_progress()?;
        if self.source.starts_with("http://") || self.source.starts_with("https://") {
            importing.import_server().await?;
        } else {
            importing.import_folder(Path::new(&self.source)).await?;
        }
        let count = importing.failures.count();
        importing.failures.finish(&format!("{count} block(s) or day(s) were not imported as a whole; the same command tries them again"))
    }
}

impl Importing<'_> {
    fn open_progress(&self) -> anyhow::Result<File> {
        let file = &self.import.progress;
        OpenOptions::new().create(true).append(true).open(file).with_context(|| format!("write {}", file.display()))
    }

    fn is_done(&self, part: &str) -> anyhow::Result<bool> {
        let file = &self.import.progress;
        let text = fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?;
        let is_done = text.lines().any(|line| line == format!("{} {part}", self.name));
        if is_done {
            println!("{part}: done before, says {}", file.display());
        }
        Ok(is_done)
    }

    /// `is_all`: this part is complete and will get no more samples.
    async fn note(&mut self, part: &str, result: anyhow::Result<usize>, is_all: bool) -> anyhow::Result<()> {
        match result {
            Ok(samples) => println!("{part}: {samples} samples"),
            Err(error) => {
                self.failures.add(part, &error);
                return self.failures.stop_if_down(self.cluster, "strong").await;
            }
        }
        if is_all {
            writeln!(self.open_progress()?, "{} {part}", self.name).with_context(|| format!("write {}", self.import.progress.display()))?;
        }
        Ok(())
    }

    async fn import_server(&mut self) -> anyhow::Result<()> {
        let source = ClusterClient::new(vec![self.import.source.clone()], self.import.source_config.as_deref())?;
        // The only NaN that VictoriaMetrics stores is the stale marker, which it exports as `null`.
        let ends = match source.ask(&ApiRequest::get("/api/v1/status/cluster")).await {
            Ok(_) => false,
            Err(error) => match error.downcast_ref::<Refused>() {
                Some(refused) if matches!(refused.status, StatusCode::NOT_FOUND | StatusCode::BAD_REQUEST) => true,
                _ => return Err(error.context("ask which kind of server the source is")),
            },
        };
        let selector = self.import.part.selector.as_deref().unwrap_or(r#"{__name__!=""}"#);
        let selector = utf8_percent_encode(selector, NON_ALPHANUMERIC);
        let now_ms = clock::now_ms();
        let end_ms = self.wanted.end_ms().min(now_ms);
        for day in self.wanted.start_ms().div_euclid(DAY_MS)..=end_ms.div_euclid(DAY_MS) {
            let (name, day_ms, next_ms) = (date(day), day * DAY_MS, (day + 1) * DAY_MS);
            if self.is_done(&name)? {
                continue;
            }
            let (start_ms, last_ms) = (day_ms.max(self.wanted.start_ms()), (next_ms - 1).min(end_ms));
            let path = format!(
                "/api/v1/export?match[]={selector}&start={}&end={}&max_rows_per_line={ROWS_MAX}",
                start_ms as f64 / 1000.0,
                last_ms as f64 / 1000.0
            );
            let is_all = !self.wanted.leaves_out(day_ms) && now_ms >= next_ms + LATE_MS;
            let result = self.import_lines(&source, &ApiRequest::get(path), ends).await;
            if result
                .as_ref()
                .err()
                .and_then(|error| error.downcast_ref::<Refused>())
                .is_some_and(|refused| refused.status == StatusCode::NOT_FOUND)
            {
                bail!(
                    "{} has no /api/v1/export, so it is no VictoriaMetrics. Of a Prometheus, name the data directory",
                    self.import.source
                );
            }
            let has_failed = result.is_err();
            self.note(&name, result, is_all).await?;
            if has_failed {
                self.failures.stop_if_down(&source, "strong").await?;
            }
        }
        Ok(())
    }

    /// `ends`: `null` stands for a stale marker.
    async fn import_lines(&self, source: &ClusterClient, ask: &ApiRequest, ends: bool) -> anyhow::Result<usize> {
        let mut body = source.ask(ask).await?.into_body();
        let wanted = self.wanted.without_selector();
        let mut storing = wanted.store(self.cluster);
        let mut rest: Vec<u8> = Vec::new();
        while let Some(frame) = body.frame().await {
            let frame = match frame {
                Ok(frame) => frame,
                Err(error) => return Err(storing.break_off(format!("the answer broke off: {error}")).await),
            };
            let Ok(data) = frame.into_data() else { continue };
            rest.extend_from_slice(&data);
            let Some(end) = rest.iter().rposition(|byte| *byte == b'\n') else { continue };
            let lines: Vec<u8> = rest.drain(..=end).collect();
            for line in lines.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty()) {
                match convert_line(line, ends, &self.labels) {
                    Ok(line) => storing.push_line(line.as_bytes()).await?,
                    Err(error) => storing.refuse(format!("{:.300}: {error:#}", String::from_utf8_lossy(line))),
                }
            }
        }
        if !rest.is_empty() {
            return Err(storing.break_off("the answer ends within a line".to_owned()).await);
        }
        storing.finish().await
    }

    async fn import_folder(&mut self, folder: &Path) -> anyhow::Result<()> {
        let has_log = folder.join("wal").exists();
        let mut seen = BTreeSet::new();
        let mut end_ms = 0;
        // Prometheus may be running and compacting: a merged block appears before its parts are deleted.
        while let Some((name, block)) = BlockFolder::find(folder)?.into_iter().find(|(name, _)| !seen.contains(name)) {
            seen.insert(name.clone());
            let block = match block {
                Ok(block) => block,
                Err(error) => {
                    self.failures.add(&name, &error);
                    continue;
                }
            };
            end_ms = end_ms.max(block.end_ms);
            if block.end_ms <= self.wanted.start_ms() || block.start_ms > self.wanted.end_ms() {
                println!("{name}: none of its samples is wanted and young enough");
                continue;
            }
            if self.is_done(&name)? {
                continue;
            }
            let is_all = !self.wanted.leaves_out(block.start_ms);
            let result = block.import(self.cluster, &self.wanted, &self.labels).await;
            if result.is_err() && block.is_merged(folder)? {
                println!("{name}: Prometheus has merged it into another block meanwhile");
                continue;
            }
            self.note(&name, result, is_all).await?;
        }
        ensure!(
            !seen.is_empty(),
            "{} has no blocks{}",
            folder.display(),
            if has_log {
                " yet, only Prometheus' log of the last hours: import a snapshot"
            } else {
                ": name Prometheus' data directory (its --storage.tsdb.path), or a snapshot of it"
            }
        );
        if has_log {
            println!(
                "Samples since {} are not in blocks yet. Let Prometheus write here as well (remote_write), or import a snapshot: \
                 curl -X POST http://PROMETHEUS/api/v1/admin/tsdb/snapshot",
                model::time_text::rfc3339(end_ms)
            );
        }
        Ok(())
    }
}

/// Adds the `labels` that a line lacks; with `ends`, converts its `null` values to stale markers.
fn convert_line(line: &[u8], ends: bool, labels: &Labels) -> anyhow::Result<String> {
    let mut json: Value = serde_json::from_slice(line).context("no line of an export")?;
    let metric = json.get_mut("metric").and_then(Value::as_object_mut).context("a line without metric")?;
    for label in labels {
        metric.entry(&*label.name).or_insert_with(|| Value::from(&*label.value));
    }
    for value in json["values"].as_array_mut().into_iter().flatten().filter(|value| ends && value.is_null()) {
        *value = "StaleNaN".into();
    }
    Ok(json.to_string())
}

/// Adds those `external` labels that the series lacks.
fn with_external(series_labels: &Labels, external: &Labels) -> Labels {
    series_labels.iter().chain(external.iter().filter(|label| !series_labels.has(&label.name))).cloned().collect()
}

/// A block of a Prometheus data directory.
struct BlockFolder {
    path: PathBuf,
    /// The first millisecond, and the one after the last.
    start_ms: i64,
    end_ms: i64,
    /// The external labels, which Thanos keeps in `meta.json`. Without them the series of different servers would merge.
    labels: Labels,
}

impl BlockFolder {
    /// By name: those that cannot be read, then the others from the oldest on.
    fn find(folder: &Path) -> anyhow::Result<Vec<(String, anyhow::Result<BlockFolder>)>> {
        let mut blocks = Vec::new();
        for entry in fs::read_dir(folder).with_context(|| format!("read {}", folder.display()))? {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            // A block that lost its meta.json, or that may not be entered, is known by its name.
            let is_ulid = name.len() == ULID_LENGTH && name.bytes().all(|byte| byte.is_ascii_digit() || byte.is_ascii_uppercase());
            // Blocks that are being written or deleted have a file extension.
            if path.extension().is_none() && (is_ulid || path.join("meta.json").exists()) {
                let block = BlockFolder::read(&path);
                if block.is_ok() || path.exists() {
                    blocks.push((name, block));
                }
            }
        }
        blocks.sort_by_key(|(_, block)| block.as_ref().ok().map(|block| block.start_ms));
        Ok(blocks)
    }

    fn read(path: &Path) -> anyhow::Result<BlockFolder> {
        let file = path.join("meta.json");
        let text = fs::read(&file).with_context(|| format!("read {}", file.display()))?;
        let meta: Value = serde_json::from_slice(&text).with_context(|| format!("read {}", file.display()))?;
        let time = |name: &str| meta[name].as_i64().with_context(|| format!("{} has no {name}", file.display()));
        let (start_ms, end_ms) = (time("minTime")?, time("maxTime")?);
        // Mimir has its tenant and its compactor's shard there, under reserved names.
        let labels = meta["thanos"]["labels"].as_object().into_iter().flatten().filter(|(name, _)| !name.starts_with("__"));
        let labels = Labels::from_pairs(labels.filter_map(|(name, value)| Some((name, value.as_str()?))));
        Ok(BlockFolder { path: path.to_owned(), start_ms, end_ms, labels })
    }

    /// Whether it is gone and another block covers its time. If none does, Prometheus' retention has deleted it.
    fn is_merged(&self, folder: &Path) -> anyhow::Result<bool> {
        let covers = |other: &BlockFolder| other.start_ms <= self.start_ms && self.end_ms <= other.end_ms;
        Ok(!self.path.join("meta.json").exists() && BlockFolder::find(folder)?.iter().any(|(_, other)| other.as_ref().is_ok_and(covers)))
    }

    async fn import(&self, cluster: &ClusterClient, wanted: &ResolvedPart, external: &Labels) -> anyhow::Result<usize> {
        let bytes = fs::read(self.path.join("index")).context("read the index")?;
        let index = BlockIndex::read(&bytes)?;
        let tombstones = match fs::read(self.path.join("tombstones")) {
            Ok(bytes) => Tombstones::read(&bytes)?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Tombstones::default(),
            Err(error) => return Err(error).context("read the tombstones"),
        };
        let mut chunks = ChunkFiles::open(&self.path.join("chunks"))?;
        let mut storing = wanted.store(cluster);
        for series in index.series() {
            let series = match series {
                Ok(series) => series,
                Err(error) => return Err(storing.break_off(format!("the rest of the index cannot be read: {error}")).await),
            };
            let labels = with_external(&Labels::from_pairs(series.labels.iter().copied()), &self.labels);
            if !wanted.is_wanted(&labels) {
                continue;
            }
            let mut read = StoredSeries { labels: with_external(&labels, external), ..StoredSeries::default() };
            for place in &series.chunks {
                if place.max_ms < wanted.start_ms() || place.min_ms > wanted.end_ms() {
                    continue;
                }
                // A damaged chunk does not affect the others.
                if let Err(error) = chunks.decode(*place, &mut read) {
                    storing.refuse(format!("{} from {} on: {error:#}", read.labels, model::time_text::rfc3339(place.min_ms)));
                }
                if read.bytes() > SERIES_BYTES_MAX {
                    let labels = read.labels.clone();
                    storing.push_series(&kept(std::mem::take(&mut read), series.id, wanted, &tombstones)).await?;
                    read.labels = labels;
                }
            }
            storing.push_series(&kept(read, series.id, wanted, &tombstones)).await?;
        }
        storing.finish().await
    }
}

/// Those samples that are wanted and not deleted.
fn kept(mut read: StoredSeries, id: u64, wanted: &ResolvedPart, tombstones: &Tombstones) -> StoredSeries {
    let times = wanted.start_ms()..=wanted.end_ms();
    let is_kept = |time: i64| times.contains(&time) && !tombstones.is_deleted(id, time);
    let mut all = read.timestamps.iter();
    read.values.retain(|_| all.next().is_some_and(|time| is_kept(*time)));
    read.timestamps.retain(|time| is_kept(*time));
    read.histograms.retain(|(time, _)| is_kept(*time));
    read
}

/// The chunk files of a block. Chunks are stored in series order, so most are in the window that was read for the previous series.
struct ChunkFiles {
    /// By the number in their name, which begins at 1. Counting them would take the wrong file after a missing one.
    files: BTreeMap<usize, File>,
    /// The buffered bytes, with their file and offset.
    window: (usize, u64, Vec<u8>),
}

impl ChunkFiles {
    fn open(folder: &Path) -> anyhow::Result<ChunkFiles> {
        let entries = fs::read_dir(folder).with_context(|| format!("read {}", folder.display()))?;
        // A file that cannot be opened is reported with each of its chunks.
        let files = entries
            .flatten()
            .filter_map(|entry| Some((entry.file_name().to_str()?.parse::<usize>().ok()?, File::open(entry.path()).ok()?)));
        Ok(ChunkFiles { files: files.collect(), window: (0, 0, Vec::new()) })
    }

    /// Appends the samples of a chunk.
    fn decode(&mut self, place: ChunkMeta, series: &mut StoredSeries) -> anyhow::Result<()> {
        for size in [0, WINDOW_BYTES, CHUNK_BYTES_MAX] {
            if size > 0 {
                self.fill(place, size)?;
            }
            match chunk_reader::unframe(self.read_from(place)) {
                Ok((encoding, chunk)) => return Ok(chunk_reader::decode(encoding, chunk, series)?),
                Err(BrokenBlock::Cut(_)) if size < CHUNK_BYTES_MAX => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// The buffered bytes from this chunk's offset on; empty if it is outside the window.
    fn read_from(&self, place: ChunkMeta) -> &[u8] {
        let (file, start, window) = &self.window;
        let at = place.offset.checked_sub(*start).filter(|_| place.file == *file);
        at.and_then(|at| window.get(usize::try_from(at).ok()?..)).unwrap_or_default()
    }

    /// Reads up to this many bytes from that position.
    fn fill(&mut self, place: ChunkMeta, size: usize) -> anyhow::Result<()> {
        let number = place.file + 1;
        let file = self.files.get(&number).with_context(|| format!("chunks/{number:06} is missing or cannot be opened"))?;
        let size = file.metadata()?.len().saturating_sub(place.offset).min(size as u64) as usize;
        let (at_file, start, window) = &mut self.window;
        (*at_file, *start) = (place.file, place.offset);
        window.resize(size, 0);
        Ok(file.read_exact_at(window, place.offset)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_stray_file_of_chunks_does_not_shift_the_others() {
        let folder = tempfile::tempdir().unwrap();
        for name in [".DS_Store", "000002", "000003"] {
            fs::write(folder.path().join(name), name).unwrap();
        }
        let mut chunks = ChunkFiles::open(folder.path()).unwrap();
        let place = |file: usize| ChunkMeta { min_ms: 0, max_ms: 0, file, offset: 0 };
        assert!(chunks.fill(place(0), 6).is_err());
        chunks.fill(place(1), 6).unwrap();
        assert_eq!(chunks.read_from(place(1)), b"000002");
    }

    #[test]
    fn a_block_without_a_readable_meta_json_is_listed_and_hides_no_other() {
        let folder = tempfile::tempdir().unwrap();
        let (lost, damaged, whole) = ("0".repeat(ULID_LENGTH), "1".repeat(ULID_LENGTH), "2".repeat(ULID_LENGTH));
        for name in [lost.as_str(), damaged.as_str(), whole.as_str(), "wal"] {
            fs::create_dir(folder.path().join(name)).unwrap();
        }
        fs::write(folder.path().join(&damaged).join("meta.json"), "").unwrap();
        fs::write(folder.path().join(&whole).join("meta.json"), r#"{"minTime":10,"maxTime":30}"#).unwrap();
        let found: BTreeMap<String, bool> =
            BlockFolder::find(folder.path()).unwrap().into_iter().map(|(name, block)| (name, block.is_ok())).collect();
        assert_eq!(found, BTreeMap::from([(lost, false), (damaged, false), (whole, true)]));
        let gone =
            |start_ms: i64| BlockFolder { path: folder.path().join("gone"), start_ms, end_ms: start_ms + 10, labels: Labels::empty() };
        assert_eq!([0, 10].map(|start_ms| gone(start_ms).is_merged(folder.path()).unwrap()), [false, true]);
    }

    #[test]
    fn nothing_but_values_becomes_the_end_of_a_series() {
        let line = r#"{"metric":{"__name__":"null"},"timestamps":[1,2],"values":[1.5,null]}"#;
        assert_eq!(
            convert_line(line.as_bytes(), true, &Labels::empty()).expect("JSON"),
            r#"{"metric":{"__name__":"null"},"timestamps":[1,2],"values":[1.5,"StaleNaN"]}"#
        );
    }
}
