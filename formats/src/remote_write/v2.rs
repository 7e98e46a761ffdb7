//! Prometheus remote write 2.0: `io.prometheus.write.v2.Request`, walked by hand over the uncompressed bytes.
//!
//! ```text
//! Request    { repeated string symbols = 4; repeated TimeSeries timeseries = 5; }
//! TimeSeries { repeated uint32 labels_refs = 1; repeated Sample samples = 2; repeated Histogram histograms = 3;
//!              repeated Exemplar exemplars = 4; Metadata metadata = 5; }
//! Sample     { double value = 1; int64 timestamp = 2; int64 start_timestamp = 3; }
//! Exemplar   { repeated uint32 labels_refs = 1; double value = 2; int64 timestamp = 3; }
//! Metadata   { MetricType type = 1; uint32 help_ref = 3; uint32 unit_ref = 4; }
//! ```
//! <https://prometheus.io/docs/specs/prw/remote_write_spec_2_0/>
//!
//! The symbol table is found first, in a pass that skips the series. On the wire a symbol is already length-prefixed, as in an arena key,
//! so resolving a reference is one copy. References differ from request to request for the same series; the resolved key does not.
//!
//! A series whose references or shape are wrong is rejected individually, as Prometheus 3 does; its labels themselves (metric name, UTF-8,
//! duplicates) are validated by [`SampleColumns::labels`]. Malformed protobuf fails the whole request.

use std::collections::HashSet;

use model::labels::METRIC_NAME;
use scraping::protobuf::{Cursor, LENGTH, VARINT, tag};
use storage::exemplar::{HELP_BYTES_MAX, LABEL_CHARS_MAX};
use storage::{Exemplar, Metadata, MetricType};

use crate::columns::{RefusalCause, SIDE_ENTRIES_MAX, SampleColumns, arena_bytes_max};
use crate::decode_error::{DecodeError, excerpt};
use crate::label_forms::{LabelProblem, SERIES_BYTES_MAX};
use crate::remote_write::histogram;
use crate::remote_write::v1::{EXEMPLAR_TIMESTAMP, EXEMPLAR_VALUE, METRIC_TYPE, parse_sample};
use crate::request_limits::side_bytes_max;

const SYMBOL: u32 = tag(4, LENGTH);
const SERIES: u32 = super::v1::SERIES_V2;

const REFERENCES: u32 = tag(1, LENGTH);
const REFERENCE: u32 = tag(1, VARINT);
const SAMPLE: u32 = tag(2, LENGTH);
const HISTOGRAM: u32 = tag(3, LENGTH);
const EXEMPLAR: u32 = tag(4, LENGTH);
const METADATA: u32 = tag(5, LENGTH);

/// The maximum size of a string's varint length prefix.
const LENGTH_BYTES_MAX: usize = 5;

const HELP: u32 = tag(3, VARINT);
const UNIT: u32 = tag(4, VARINT);

/// The maximum bytes per character in UTF-8.
const CHAR_BYTES_MAX: usize = 4;

/// Stages a whole request; series that are rejected individually are listed in `columns.refused`. After an error nothing that was staged
/// may be used.
pub fn decode(body: &[u8], columns: &mut SampleColumns) -> Result<(), DecodeError> {
    if u32::try_from(body.len()).is_err() {
        return Err(DecodeError::TooLarge { what: "remote write request", limit_bytes: u32::MAX as usize });
    }
    find_symbols(body, columns)?;
    let mut request = Cursor::new(body);
    let (mut position, mut staged, mut has_v1) = (0, StagedMetadata::default(), false);
    while !request.is_empty() {
        match request.tag()? {
            SERIES => {
                parse_series(body, request.message()?, position, &mut staged, columns)?;
                columns.check_refusals()?;
                position += 1;
            }
            other => {
                has_v1 |= other == super::v1::SERIES;
                request.skip(other)?;
            }
        }
    }
    if has_v1 && position == 0 { Err(DecodeError::OtherVersion("prometheus.WriteRequest")) } else { Ok(()) }
}

/// Records the position of every symbol, including its length prefix.
fn find_symbols(body: &[u8], columns: &mut SampleColumns) -> Result<(), DecodeError> {
    columns.symbols.clear();
    let mut request = Cursor::new(body);
    while !request.is_empty() {
        match request.tag()? {
            SYMBOL => {
                let start = request.at() as u32;
                request.bytes()?;
                columns.symbols.push((start, request.at() as u32));
                columns.check_size()?;
            }
            other => request.skip(other)?,
        }
    }
    Ok(())
}

/// A series' exemplars and metadata, which are decoded once the series is known to be valid.
#[derive(Default)]
struct Attached<'a> {
    exemplars: Vec<Cursor<'a>>,
    exemplars_left_out: usize,
    metadata: Option<Cursor<'a>>,
}

fn parse_series(
    body: &[u8],
    mut series: Cursor,
    position: usize,
    staged: &mut StagedMetadata,
    columns: &mut SampleColumns,
) -> Result<(), DecodeError> {
    let first_sample = columns.sample_count();
    let mut attached = Attached::default();
    let (mut invalid_metadata, mut invalid_histograms) = (None, None);
    columns.references.clear();
    while !series.is_empty() {
        columns.check_size()?;
        match series.tag()? {
            REFERENCES => parse_references(series.message()?, columns)?,
            REFERENCE => {
                let reference = reference(&mut series)?;
                columns.references.push(reference);
            }
            SAMPLE => {
                let (timestamp_ms, value) = parse_sample(series.message()?)?;
                columns.push_sample(timestamp_ms, value);
            }
            HISTOGRAM => match histogram::parse(series.message()?)? {
                Ok((timestamp_ms, histogram)) => columns.push_histogram(timestamp_ms, &histogram),
                Err(reason) => {
                    invalid_histograms.get_or_insert((0, reason)).0 += 1;
                    columns.count_refusal()?;
                }
            },
            EXEMPLAR if attached.exemplars.len() < SIDE_ENTRIES_MAX => attached.exemplars.push(series.message()?),
            EXEMPLAR => attached.exemplars_left_out += series.message().map(|_| 1)?,
            METADATA => {
                let metadata = series.message()?;
                attached.metadata = Some(metadata);
                invalid_metadata = check_metadata(metadata, columns.symbols.len())?;
            }
            other => series.skip(other)?,
        }
    }
    if let Some((count, reason)) = &invalid_histograms {
        refuse(body, columns, RefusalCause::InvalidValue, *count, position, reason);
        if columns.sample_count() == first_sample {
            return Ok(());
        }
    }
    // Prometheus sends each exemplar as a series without samples.
    let has_none = columns.sample_count() == first_sample && attached.exemplars.is_empty();
    let problem = check_labels(columns).or_else(|| has_none.then(no_samples));
    match problem {
        None => {
            let mark = columns.arena_mark();
            copy_labels(body, columns)?;
            columns.begin_series_behind(mark, first_sample)?;
        }
        Some(reason) => {
            refuse(body, columns, RefusalCause::Malformed, columns.sample_count() - first_sample, position, &reason);
            columns.rewind_samples(first_sample);
            return Ok(());
        }
    }
    columns.exemplars_refused += attached.exemplars_left_out;
    for exemplar in attached.exemplars {
        match parse_exemplar(body, exemplar, columns)? {
            Some(exemplar) => columns.push_exemplar(&exemplar),
            None => columns.exemplars_refused += 1,
        }
    }
    if let Some(reason) = invalid_metadata {
        refuse(body, columns, RefusalCause::Malformed, 0, position, &format!("{reason}; its samples are stored"));
        return Ok(());
    }
    attached.metadata.map_or(Ok(()), |metadata| stage_metadata(body, metadata, staged, columns))
}

/// The symbol that a reference points to; `None` if it is outside the symbol table.
fn symbol<'a>(body: &'a [u8], columns: &SampleColumns, reference: u32) -> Option<&'a [u8]> {
    let &(start, end) = columns.symbols.get(reference as usize)?;
    Cursor::new(&body[start as usize..end as usize]).bytes().ok()
}

/// The part of a symbol that metadata keeps; empty if it is not UTF-8. The rest is not read, because every series may reference the same
/// long symbol.
fn metadata_text(symbol: &[u8]) -> &str {
    let kept = &symbol[..symbol.len().min(HELP_BYTES_MAX)];
    match std::str::from_utf8(kept) {
        Ok(text) => text,
        Err(error) if error.error_len().is_none() && kept.len() < symbol.len() => {
            std::str::from_utf8(&kept[..error.valid_up_to()]).unwrap_or_default()
        }
        Err(_) => "",
    }
}

/// None when a reference is wrong, the labels are longer than allowed, or the request has no room for more exemplars.
fn parse_exemplar(body: &[u8], mut message: Cursor, columns: &SampleColumns) -> Result<Option<Exemplar>, DecodeError> {
    /// Must be even: a longer list is truncated to one more than this, and then rejected for its odd length.
    const REFERENCES_MAX: usize = 1024;
    let mut exemplar = Exemplar { timestamp_ms: 0, value: 0.0, labels: Vec::new() };
    let mut references = Vec::new();
    while !message.is_empty() {
        match message.tag()? {
            REFERENCES => {
                let mut packed = message.message()?;
                while !packed.is_empty() && references.len() <= REFERENCES_MAX {
                    references.push(reference(&mut packed)?);
                }
            }
            REFERENCE if references.len() <= REFERENCES_MAX => references.push(reference(&mut message)?),
            EXEMPLAR_VALUE => exemplar.value = f64::from_bits(message.fixed64()?),
            EXEMPLAR_TIMESTAMP => exemplar.timestamp_ms = message.varint()? as i64,
            other => message.skip(other)?,
        }
    }
    if !references.len().is_multiple_of(2) || !columns.can_add_exemplar(body.len()) {
        return Ok(None);
    }
    let mut bytes = 0;
    for pair in references.chunks(2) {
        let (Some(name), Some(value)) = (symbol(body, columns, pair[0]), symbol(body, columns, pair[1])) else { return Ok(None) };
        if value.is_empty() {
            continue;
        }
        // A few references can expand to much text, so it is rejected before it is copied.
        bytes += name.len() + value.len();
        if bytes > LABEL_CHARS_MAX * CHAR_BYTES_MAX {
            return Ok(None);
        }
        let (Ok(name), Ok(value)) = (std::str::from_utf8(name), std::str::from_utf8(value)) else { return Ok(None) };
        exemplar.push_label(name, value);
    }
    exemplar.sort_labels();
    Ok(Some(exemplar))
}

/// One metadata message; its references are those of the symbol table.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct MetadataReferences {
    metric: u32,
    metric_type: MetricType,
    help: u32,
    unit: u32,
}

/// The metadata that a request has staged so far.
#[derive(Default)]
struct StagedMetadata {
    last: Option<MetadataReferences>,
    all: HashSet<MetadataReferences>,
    /// The size of their help texts and units.
    text_bytes: usize,
}

impl StagedMetadata {
    /// Whether these are new, and there is room for them.
    fn insert(&mut self, found: MetadataReferences) -> bool {
        self.last.replace(found) != Some(found) && self.all.len() < SIDE_ENTRIES_MAX && self.all.insert(found)
    }
}

/// Every series of a metric brings the same metadata, which are staged once. Fails when many metrics reference one long string.
fn stage_metadata(body: &[u8], mut message: Cursor, staged: &mut StagedMetadata, columns: &mut SampleColumns) -> Result<(), DecodeError> {
    let pairs = columns.references.chunks(2);
    let named = pairs.filter(|pair| symbol(body, columns, pair[0]) == Some(METRIC_NAME.as_bytes())).map(|pair| pair[1]).next();
    let Some(metric) = named else { return Ok(()) };
    let mut found = MetadataReferences { metric, ..MetadataReferences::default() };
    while !message.is_empty() {
        match message.tag()? {
            METRIC_TYPE => found.metric_type = MetricType::from_number(message.varint()?),
            HELP => found.help = reference(&mut message)?,
            UNIT => found.unit = reference(&mut message)?,
            other => message.skip(other)?,
        }
    }
    if !staged.insert(found) {
        return Ok(());
    }
    let text = |reference| metadata_text(symbol(body, columns, reference).unwrap_or_default());
    staged.text_bytes += text(found.help).len() + text(found.unit).len();
    let limit_bytes = side_bytes_max(body.len());
    if staged.text_bytes > limit_bytes {
        return Err(DecodeError::TooLarge { what: "the help and unit of all metrics, spelled out,", limit_bytes });
    }
    let says_nothing = found.metric_type == MetricType::Unknown && text(found.help).is_empty() && text(found.unit).is_empty();
    if !says_nothing {
        let metric = family(text(metric), found.metric_type);
        let metadata = Metadata {
            metric: metric.into(),
            metric_type: found.metric_type,
            help: text(found.help).into(),
            unit: text(found.unit).into(),
        };
        if columns.metadata.last() != Some(&metadata) {
            columns.push_metadata(metadata);
        }
    }
    Ok(())
}

/// The metric that a series with this name belongs to: `latency` for `latency_bucket`.
fn family(name: &str, metric_type: MetricType) -> &str {
    let suffixes: &[&str] = match metric_type {
        MetricType::Histogram => &["_bucket", "_sum", "_count"],
        MetricType::GaugeHistogram => &["_bucket", "_gsum", "_gcount"],
        MetricType::Summary => &["_sum", "_count"],
        _ => &[],
    };
    suffixes.iter().find_map(|suffix| name.strip_suffix(suffix)).filter(|family| !family.is_empty()).unwrap_or(name)
}

fn no_samples() -> String {
    "a series must contain at least one sample or histogram".to_string()
}

fn parse_references(mut packed: Cursor, columns: &mut SampleColumns) -> Result<(), DecodeError> {
    while !packed.is_empty() {
        let reference = reference(&mut packed)?;
        columns.references.push(reference);
        columns.check_size()?;
    }
    Ok(())
}

/// A reference that does not fit 32 bits is beyond every symbol table.
#[inline]
fn reference(cursor: &mut Cursor) -> Result<u32, DecodeError> {
    Ok(u32::try_from(cursor.varint()?).unwrap_or(u32::MAX))
}

/// What is wrong with the label references of a series.
fn check_labels(columns: &SampleColumns) -> Option<String> {
    let count = columns.references.len();
    if !count.is_multiple_of(2) {
        return Some(format!("the number of label references must be even, got {count}"));
    }
    let mut bytes = 0;
    for &reference in &columns.references {
        let Some(&(start, end)) = columns.symbols.get(reference as usize) else {
            return Some(format!("label reference {reference} is outside of the symbol table of {}", columns.symbols.len()));
        };
        bytes += (end - start) as usize;
        if bytes > SERIES_BYTES_MAX + count * LENGTH_BYTES_MAX {
            return Some(LabelProblem::SeriesTooLong.to_string());
        }
    }
    None
}

/// Copies the labels of references that were checked into the arena.
fn copy_labels(body: &[u8], columns: &mut SampleColumns) -> Result<(), DecodeError> {
    let arena_max = arena_bytes_max(body.len());
    for position in 0..columns.references.len() {
        let (start, end) = columns.symbols[columns.references[position] as usize];
        if columns.arena_mark() + (end - start) as usize > arena_max {
            return Err(DecodeError::TooLarge { what: "the labels of the request, spelled out,", limit_bytes: arena_max });
        }
        columns.push_prefixed(&body[start as usize..end as usize]);
    }
    Ok(())
}

fn check_metadata(mut metadata: Cursor, symbols: usize) -> Result<Option<String>, DecodeError> {
    let mut problem = None;
    while !metadata.is_empty() {
        match metadata.tag()? {
            HELP | UNIT => {
                let reference = reference(&mut metadata)?;
                if reference as usize >= symbols {
                    problem = Some(format!("metadata reference {reference} is outside of the symbol table of {symbols}"));
                }
            }
            other => metadata.skip(other)?,
        }
    }
    Ok(problem)
}

/// Rejects samples of the series whose references were read last.
#[cold]
fn refuse(body: &[u8], columns: &mut SampleColumns, cause: RefusalCause, samples: usize, position: usize, reason: &str) {
    let named = columns.references.as_chunks::<2>().0.iter().find(|pair| symbol(body, columns, pair[0]) == Some(METRIC_NAME.as_bytes()));
    let name = named.and_then(|pair| symbol(body, columns, pair[1]));
    columns.refuse(cause, samples, || match name {
        Some(name) => format!("series {position} ({}): {reason}", excerpt(name)),
        None => format!("series {position}: {reason}"),
    });
}
