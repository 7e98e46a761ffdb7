//! The sections of a batch that are not samples: exemplars, metadata, deletions and others. They are rare, so they are plain records.
//!
//! ```text
//!   6 exemplars   varint(count)  { varint(number << 1 | known) varint(time) value (8) labels }
//!                 labels: varint(count) { text text }
//!   7 metadata    varint(count)  { text metric  varint(type)  text help  text unit }
//!   8 deletions   varint(count)  { varint(count) { operator (1) text name text value }  varint(start) varint(end) }
//!   9 removal     step (1)  varint(token)  numbers of series as a Roaring bitmap
//!  10 HA replicas varint(interval)  { varint(first sample) varint(replica) }
//!  11 command     0 varint(now) { varint(day) }  or  1 varint(first series) varint(count)
//!                 2: as 0, with hourly aggregates only; 3: as 0, without aggregates
//! ```
//! A text is `varint(length) bytes`; times go through zigzag.

use std::ops::Range;

use model::matcher::{MatchOp, Matcher};

use super::Columns;
use crate::encoding::varint::{self, Cursor};
use crate::error::{Error, Result};
use crate::exemplar::{Exemplar, LABEL_CHARS_MAX, Metadata, MetricType};
use crate::labels::SeriesId;
use crate::rollup::Resolution;
use crate::series_set::SeriesSet;

/// The most exemplars, entries of metadata or deletions in one batch.
pub const RECORDS_MAX: usize = 1 << 20;
/// The most series in one removal; the index is locked while they are removed.
pub const REMOVED_MAX: usize = 1 << 16;
/// Bytes of the longest text: a regular expression.
const TEXT_BYTES_MAX: usize = 64 << 10;

/// The series of an exemplar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExemplarTarget {
    /// By the position of its definition in the batch.
    Defined(u32),
    /// By its number.
    Known(SeriesId),
}

/// Deletes the samples and exemplars from `start_ms` to `end_ms`, both inclusive, of the series that match all matchers. It applies only to
/// what precedes it in the log.
#[derive(Debug, Clone)]
pub struct Deletion {
    /// At least one.
    pub matchers: Vec<Matcher>,
    /// Unix milliseconds, inclusive.
    pub start_ms: i64,
    /// Unix milliseconds, inclusive.
    pub end_ms: i64,
}

impl Deletion {
    /// The most matchers of one deletion. A batch with more is refused as corrupt.
    pub const MATCHERS_MAX: usize = 256;

    /// Whether these matchers should be tried in a query with a deadline first. Applying them then does the same work as that query.
    pub fn may_be_slow(matchers: &[Matcher]) -> bool {
        Matcher::are_many(matchers) || matchers.iter().any(Matcher::runs_pattern)
    }
}

/// One of the two steps that remove series without samples from the index; see `shard::series_removal`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SeriesRemoval {
    /// Makes these series candidates. One that is written to before the second step is kept.
    Announce {
        /// Chosen at random.
        token: u64,
        series: Vec<SeriesId>,
    },
    /// Removes those of these series that have not been written to since the announcement.
    Remove {
        /// The token of the announcement. After a newer announcement this step does nothing.
        token: u64,
        series: Vec<SeriesId>,
    },
}

/// Which server of an HA pair each sample is from. Of all servers' samples of one series and scrape the first is stored, and the others
/// count as duplicates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HaReplicas {
    /// The scrape interval that is assumed until a series' own is known; not 0.
    pub interval_ms: u32,
    /// (position of a sample, replica from there on). A replica is a hash of the replica label's value; 0 stands for samples without one.
    pub runs: Vec<(usize, u32)>,
}

impl HaReplicas {
    /// The replica of each sample, for a batch with this many samples.
    pub fn by_sample(&self, samples: usize) -> Vec<u32> {
        let (mut replicas, mut current) = (Vec::with_capacity(samples), 0);
        for &(first, replica) in self.runs.iter().chain(&[(samples, 0)]) {
            replicas.resize(first.clamp(replicas.len(), samples), current);
            current = replica;
        }
        replicas
    }
}

/// A command from the leader to all replicas. It takes effect at the end of its log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// The raw samples of these days (since 1970) become aggregates. `now_ms` is the cluster's time, in Unix milliseconds.
    /// No aggregates finer than `finest` are made; with `None` the samples are only dropped.
    RollUp { now_ms: i64, days: Vec<i64>, finest: Option<Resolution> },
    /// A digest of these series will be asked for; see [`crate::Shard::digest`].
    Digest { series: Range<SeriesId> },
}

pub(super) fn put_ha_replicas(out: &mut Vec<u8>, interval_ms: u32, runs: impl Iterator<Item = (usize, u32)>) {
    varint::put(out, interval_ms.into());
    runs.flat_map(|(first, replica)| [first as u64, replica.into()]).for_each(|number| varint::put(out, number));
}

pub(super) fn read_ha_replicas(cursor: &mut Cursor<'_>) -> Result<HaReplicas> {
    let mut replicas = HaReplicas { interval_ms: read_u32(cursor)?.max(1), runs: Vec::new() };
    while !cursor.is_empty() {
        replicas.runs.push((cursor.count(usize::MAX)?, read_u32(cursor)?));
    }
    Ok(replicas)
}

pub(super) fn put_command(out: &mut Vec<u8>, command: &Command) {
    match command {
        Command::RollUp { now_ms, days, finest } => {
            out.push(match finest {
                Some(Resolution::FiveMinutes) => 0,
                Some(Resolution::Hour) => 2,
                None => 3,
            });
            std::iter::once(now_ms).chain(days).for_each(|number| varint::put_signed(out, *number));
        }
        Command::Digest { series } => {
            out.push(1);
            varint::put(out, series.start.into());
            varint::put(out, series.len() as u64);
        }
    }
}

pub(super) fn read_command(cursor: &mut Cursor<'_>) -> Result<Command> {
    match cursor.byte()? {
        kind @ (0 | 2 | 3) => {
            let now_ms = cursor.signed()?;
            Ok(Command::RollUp {
                finest: match kind {
                    0 => Some(Resolution::FiveMinutes),
                    2 => Some(Resolution::Hour),
                    _ => None,
                },
                now_ms,
                days: std::iter::from_fn(|| (!cursor.is_empty()).then(|| cursor.signed())).collect::<Result<_>>()?,
            })
        }
        1 => {
            let first = read_u32(cursor)?;
            Ok(Command::Digest { series: first..first.saturating_add(read_u32(cursor)?) })
        }
        other => Err(Error::Unsupported { what: "shard command", found: other.into() }),
    }
}

pub(super) fn read_u32(cursor: &mut Cursor<'_>) -> Result<u32> {
    Ok(cursor.count(u32::MAX as usize)? as u32)
}

/// Appends a step of a removal.
pub(super) fn put_removal(out: &mut Vec<u8>, removal: &SeriesRemoval) {
    let (step, token, series) = match removal {
        SeriesRemoval::Announce { token, series } => (0, token, series),
        SeriesRemoval::Remove { token, series } => (1, token, series),
    };
    out.push(step);
    varint::put(out, *token);
    out.extend_from_slice(&SeriesSet::of(series).to_bytes());
}

/// Reads a step of a removal.
pub(super) fn read_removal(body: &[u8]) -> Result<SeriesRemoval> {
    let mut cursor = Cursor::new(body, Columns::FORMAT);
    let (step, token) = (cursor.byte()?, cursor.varint()?);
    let series = SeriesSet::from_bytes(cursor.rest()).filter(|series| series.len() <= REMOVED_MAX);
    let series = series.ok_or_else(|| cursor.corrupt("not a set of series"))?.to_vec();
    match step {
        0 => Ok(SeriesRemoval::Announce { token, series }),
        1 => Ok(SeriesRemoval::Remove { token, series }),
        _ => Err(cursor.corrupt("an unknown step of a removal")),
    }
}

/// Appends one exemplar.
pub(super) fn put_exemplar(out: &mut Vec<u8>, target: ExemplarTarget, exemplar: &Exemplar) {
    let target = match target {
        ExemplarTarget::Defined(position) => u64::from(position) << 1,
        ExemplarTarget::Known(series) => u64::from(series) << 1 | 1,
    };
    varint::put(out, target);
    put_exemplar_body(out, exemplar);
}

/// Appends an exemplar without its series.
pub(crate) fn put_exemplar_body(out: &mut Vec<u8>, exemplar: &Exemplar) {
    varint::put_signed(out, exemplar.timestamp_ms);
    out.extend_from_slice(&exemplar.value.to_bits().to_le_bytes());
    varint::put(out, exemplar.labels.len() as u64);
    for text in exemplar.labels.iter().flat_map(|(name, value)| [name, value]) {
        varint::put_bytes(out, text.as_bytes());
    }
}

/// Appends one entry of metadata.
pub(crate) fn put_metadata(out: &mut Vec<u8>, metadata: &Metadata) {
    varint::put_bytes(out, metadata.metric.as_bytes());
    varint::put(out, metadata.metric_type.number());
    varint::put_bytes(out, metadata.help.as_bytes());
    varint::put_bytes(out, metadata.unit.as_bytes());
}

/// Appends one deletion.
pub(super) fn put_deletion(out: &mut Vec<u8>, deletion: &Deletion) {
    varint::put(out, deletion.matchers.len() as u64);
    for matcher in &deletion.matchers {
        out.push(match matcher.op {
            MatchOp::Equal => 0,
            MatchOp::NotEqual => 1,
            MatchOp::Regex => 2,
            MatchOp::NotRegex => 3,
        });
        varint::put_bytes(out, matcher.name.as_bytes());
        varint::put_bytes(out, matcher.value.as_bytes());
    }
    varint::put_signed(out, deletion.start_ms);
    varint::put_signed(out, deletion.end_ms);
}

/// Reads all exemplars; each is valid, and its definition is one of `definitions`.
pub(super) fn read_exemplars(body: &[u8], definitions: usize) -> Result<Vec<(ExemplarTarget, Exemplar)>> {
    let exemplars = read_all(body, |cursor| {
        let target = cursor.varint()?;
        let number = u32::try_from(target >> 1).map_err(|_| cursor.corrupt("an exemplar's series is too large"))?;
        let target = if target & 1 == 1 { ExemplarTarget::Known(number) } else { ExemplarTarget::Defined(number) };
        if matches!(target, ExemplarTarget::Defined(position) if position as usize >= definitions) {
            return Err(cursor.corrupt("an exemplar of a series that is not defined"));
        }
        Ok((target, read_exemplar_body(cursor)?))
    })?;
    Ok(exemplars)
}

/// Reads what [`put_exemplar_body`] wrote.
pub(crate) fn read_exemplar_body(cursor: &mut Cursor<'_>) -> Result<Exemplar> {
    let timestamp_ms = cursor.signed()?;
    let value = f64::from_bits(u64::from_le_bytes(cursor.array()?));
    let count = cursor.count(LABEL_CHARS_MAX)?;
    let mut exemplar = Exemplar { timestamp_ms, value, labels: Vec::new() };
    for _ in 0..count {
        let (name, value) = (read_text(cursor)?, read_text(cursor)?);
        exemplar.labels.push((name.to_owned(), value.to_owned()));
    }
    if exemplar.is_valid() { Ok(exemplar) } else { Err(cursor.corrupt("labels that no exemplar may have")) }
}

/// Reads all metadata.
pub(super) fn read_metadata(body: &[u8]) -> Result<Vec<Metadata>> {
    read_all(body, read_metadata_entry)
}

/// Reads what [`put_metadata`] wrote.
pub(crate) fn read_metadata_entry(cursor: &mut Cursor<'_>) -> Result<Metadata> {
    let metric = read_text(cursor)?.to_owned();
    let metric_type = MetricType::from_number(cursor.varint()?);
    let help = read_text(cursor)?.to_owned();
    let unit = read_text(cursor)?.to_owned();
    Ok(Metadata { metric, metric_type, help, unit }.shortened())
}

/// Reads all deletions.
pub(super) fn read_deletions(body: &[u8]) -> Result<Vec<Deletion>> {
    read_all(body, |cursor| {
        let count = cursor.count(Deletion::MATCHERS_MAX)?;
        if count == 0 {
            return Err(cursor.corrupt("a deletion without matchers"));
        }
        let matchers = (0..count).map(|_| read_matcher(cursor)).collect::<Result<Vec<_>>>()?;
        Ok(Deletion { matchers, start_ms: cursor.signed()?, end_ms: cursor.signed()? })
    })
}

fn read_matcher(cursor: &mut Cursor<'_>) -> Result<Matcher> {
    let op = match cursor.byte()? {
        0 => MatchOp::Equal,
        1 => MatchOp::NotEqual,
        2 => MatchOp::Regex,
        3 => MatchOp::NotRegex,
        _ => return Err(cursor.corrupt("an unknown comparison")),
    };
    let (name, value) = (read_text(cursor)?, read_text(cursor)?);
    Matcher::of_log(op, name, value).map_err(|_| cursor.corrupt("a matcher's value is no regular expression"))
}

fn read_all<T>(body: &[u8], mut read: impl FnMut(&mut Cursor<'_>) -> Result<T>) -> Result<Vec<T>> {
    let mut cursor = Cursor::new(body, Columns::FORMAT);
    let count = cursor.count(RECORDS_MAX.min(body.len()))?;
    let records = (0..count).map(|_| read(&mut cursor)).collect::<Result<Vec<_>>>()?;
    if cursor.is_empty() { Ok(records) } else { Err(cursor.corrupt("records have bytes left over")) }
}

fn read_text<'a>(cursor: &mut Cursor<'a>) -> Result<&'a str> {
    let length = cursor.count(TEXT_BYTES_MAX)?;
    std::str::from_utf8(cursor.take(length)?).map_err(|_| cursor.corrupt("not UTF-8"))
}
