//! Prometheus remote write 1.0: `prometheus.WriteRequest`, walked by hand over the uncompressed bytes.
//!
//! ```text
//! WriteRequest { repeated TimeSeries timeseries = 1; repeated MetricMetadata metadata = 3; }
//! TimeSeries   { repeated Label labels = 1; repeated Sample samples = 2;
//!                repeated Exemplar exemplars = 3; repeated Histogram histograms = 4; }
//! Label        { string name = 1; string value = 2; }
//! Sample       { double value = 1; int64 timestamp = 2; }
//! Exemplar     { repeated Label labels = 1; double value = 2; int64 timestamp = 3; }
//! MetricMetadata { MetricType type = 1; string metric_family_name = 2; string help = 4; string unit = 5; }
//! ```
//! <https://prometheus.io/docs/specs/prw/remote_write_spec/>
//!
//! All encoders write a series' labels in one run at its beginning: that run is the series' key and is skipped without parsing. Labels
//! anywhere else are legal protobuf, so they are gathered into the arena, slowly.

use scraping::protobuf::{Cursor, FIXED64, LENGTH, VARINT, tag};
use storage::{Exemplar, Metadata, MetricType};

use crate::columns::{KeyForm, Presumption, RefusalCause, SampleColumns};
use crate::decode_error::{DecodeError, excerpt};
use crate::label_forms::{SERIES_BYTES_MAX, protobuf_label};
use crate::remote_write::histogram;

pub(super) const SERIES: u32 = tag(1, LENGTH);
/// The series of remote write 2.0.
pub(super) const SERIES_V2: u32 = tag(5, LENGTH);
const METADATA: u32 = tag(3, LENGTH);

const LABEL: u32 = tag(1, LENGTH);
const SAMPLE: u32 = tag(2, LENGTH);
const EXEMPLAR: u32 = tag(3, LENGTH);
const HISTOGRAM: u32 = tag(4, LENGTH);

const VALUE: u32 = tag(1, FIXED64);
const TIMESTAMP: u32 = tag(2, VARINT);

pub(super) const EXEMPLAR_VALUE: u32 = tag(2, FIXED64);
pub(super) const EXEMPLAR_TIMESTAMP: u32 = tag(3, VARINT);

pub(super) const METRIC_TYPE: u32 = tag(1, VARINT);
const METRIC_NAME: u32 = tag(2, LENGTH);
const HELP: u32 = tag(4, LENGTH);
const UNIT: u32 = tag(5, LENGTH);

/// Stages a whole request; invalid histograms are listed in `columns.refused`. After an error nothing that was staged may be used.
pub fn decode(body: &[u8], columns: &mut SampleColumns) -> Result<(), DecodeError> {
    decode_with(body, columns, parse_series)
}

/// Stages a whole request without parsing each series' labels: if the last bytes of a series look like its only sample, all bytes before
/// them are presumed to be its labels. [`SampleColumns::check_keys`] confirms that.
/// The first series is always parsed, so that its labels can be inspected.
pub fn decode_presuming(body: &[u8], columns: &mut SampleColumns) -> Result<(), DecodeError> {
    decode_with(body, columns, |series, columns| match only_sample(series.rest()).filter(|_| columns.series_count() > 0) {
        Some((labels, timestamp_ms, value)) => {
            columns.presume_series(
                &Presumption { holds: are_labels, decode_again },
                KeyForm::Protobuf,
                series.at(),
                series.at() + labels,
            )?;
            columns.push_sample(timestamp_ms, value);
            Ok(())
        }
        None => parse_series(series, columns),
    })
}

/// Whether a key that was presumed holds labels and nothing else.
pub(super) fn are_labels(key: &[u8]) -> bool {
    let mut labels = Cursor::new(key);
    while labels.peek() == Some(LABEL as u8) {
        labels.step();
        if labels.bytes().is_err() {
            return false;
        }
    }
    labels.is_empty()
}

/// Replaces what [`decode_presuming`] staged with the result of [`decode`].
pub(super) fn decode_again(body: &[u8], columns: &mut SampleColumns) -> Result<(), DecodeError> {
    columns.restart();
    decode(body, columns)
}

/// The labels of a series and its only sample, if its last bytes look like one and those before do not.
#[inline]
fn only_sample(series: &[u8]) -> Option<(usize, i64, f64)> {
    let (labels, timestamp_ms, value) = last_sample(series)?;
    last_sample(labels).is_none().then_some((labels.len(), timestamp_ms, value))
}

/// The last sample and the bytes before it, in the layout that all encoders use: a timestamp between 1971 and 2109, and the value omitted
/// if it is zero.
#[inline]
fn last_sample(series: &[u8]) -> Option<(&[u8], i64, f64)> {
    // The byte before the timestamp, its tag, and a six-byte varint.
    let end = u64::from_le_bytes(*series.last_chunk()?);
    let varint = end >> 16;
    if end >> 8 & 0xff != u64::from(TIMESTAMP) || varint & 0x8080_8080_8080 != 0x0080_8080_8080 {
        return None;
    }
    let timestamp_ms = (0..6).fold(0, |time, byte| time | (varint >> (8 * byte) & 0x7f) << (7 * byte)) as i64;
    if let Some((before, &[a, b, c, ref value @ .., _, _, _, _, _, _, _])) = series.split_last_chunk::<18>()
        && [a, b, c] == [SAMPLE as u8, 16, VALUE as u8]
    {
        return Some((before, timestamp_ms, f64::from_le_bytes(*value)));
    }
    let (before, sample) = series.split_last_chunk::<9>()?;
    (sample[..2] == [SAMPLE as u8, 7]).then_some((before, timestamp_ms, 0.0))
}

#[inline(always)]
fn decode_with(
    body: &[u8],
    columns: &mut SampleColumns,
    parse_series: impl Fn(Cursor, &mut SampleColumns) -> Result<(), DecodeError>,
) -> Result<(), DecodeError> {
    if u32::try_from(body.len()).is_err() {
        return Err(DecodeError::TooLarge { what: "remote write request", limit_bytes: u32::MAX as usize });
    }
    let (mut request, mut has_v2) = (Cursor::new(body), false);
    while !request.is_empty() {
        match request.tag()? {
            SERIES => parse_series(request.message()?, columns)?,
            METADATA => {
                let message = request.message()?;
                columns.hold_copies_of(message.rest().len())?;
                if let Some(metadata) = parse_metadata(message)? {
                    columns.push_metadata(metadata);
                    columns.check_memory()?;
                }
            }
            other => {
                has_v2 |= other == SERIES_V2;
                request.skip(other)?;
            }
        }
    }
    if has_v2 && columns.series_count() == 0 { Err(DecodeError::OtherVersion("io.prometheus.write.v2.Request")) } else { Ok(()) }
}

#[inline]
fn parse_series(mut series: Cursor, columns: &mut SampleColumns) -> Result<(), DecodeError> {
    let whole = series;
    let key_start = series.at();
    while series.peek() == Some(LABEL as u8) {
        series.step();
        series.bytes()?;
    }
    columns.begin_series(KeyForm::Protobuf, key_start, series.at())?;
    let mut scattered = false;
    while !series.is_empty() {
        columns.check_size()?;
        match series.tag()? {
            SAMPLE => {
                let (timestamp_ms, value) = parse_sample(series.message()?)?;
                columns.push_sample(timestamp_ms, value);
            }
            LABEL => {
                series.bytes()?;
                scattered = true;
            }
            EXEMPLAR => {
                let message = series.message()?;
                columns.hold_copies_of(message.rest().len())?;
                match parse_exemplar(message) {
                    Ok(Some(exemplar)) => columns.push_exemplar(&exemplar),
                    Ok(None) | Err(_) => columns.exemplars_refused += 1,
                }
            }
            HISTOGRAM => match histogram::parse(series.message()?)? {
                Ok((timestamp_ms, histogram)) => columns.push_histogram(timestamp_ms, &histogram),
                Err(reason) => refuse_histogram(whole, &reason, columns)?,
            },
            other => series.skip(other)?,
        }
    }
    if scattered { gather_labels(whole, columns) } else { Ok(()) }
}

/// Rejects one histogram of the last series. `series` is positioned at the start of that series.
#[cold]
fn refuse_histogram(mut series: Cursor, reason: &str, columns: &mut SampleColumns) -> Result<(), DecodeError> {
    columns.refuse(RefusalCause::InvalidValue, 1, || {
        // The labels are not validated yet, and may fill the request.
        let (mut name, end) = (&[][..], series.at() + SERIES_BYTES_MAX);
        while series.peek() == Some(LABEL as u8) && name.is_empty() {
            series.step();
            match series.message().ok().filter(|_| series.at() <= end).map(protobuf_label) {
                Some(Ok((b"__name__", value))) => name = value,
                Some(Ok(_)) => {}
                _ => break,
            }
        }
        format!("a histogram of {}: {reason}", excerpt(name))
    });
    columns.check_refusals()
}

/// Fields that are absent are zero; the last of a repeated field counts. Remote write 2.0 has the same two fields.
#[inline(always)]
pub(super) fn parse_sample(mut sample: Cursor) -> Result<(i64, f64), DecodeError> {
    let (mut timestamp_ms, mut value) = (0, 0.0);
    while !sample.is_empty() {
        match sample.tag()? {
            VALUE => value = f64::from_bits(sample.fixed64()?),
            TIMESTAMP => timestamp_ms = sample.varint()? as i64,
            // Skipping it would store a zero.
            other if matches!(other >> 3, 1 | 2) => {
                return Err(DecodeError::protobuf(sample.at(), "the value of a sample must be a double, and its timestamp an int64"));
            }
            other => sample.skip(other)?,
        }
    }
    Ok((timestamp_ms, value))
}

/// Collects all labels of a series, wherever they appear in it, as its key.
#[cold]
fn gather_labels(mut series: Cursor, columns: &mut SampleColumns) -> Result<(), DecodeError> {
    let mark = columns.arena_mark();
    while !series.is_empty() {
        match series.tag()? {
            LABEL => {
                let (name, value) = protobuf_label(series.message()?)?;
                columns.hold_copies_of(name.len() + value.len())?;
                columns.push_pair(name, value);
            }
            other => series.skip(other)?,
        }
    }
    columns.rekey_from_arena(mark);
    Ok(())
}

/// None when a label is not UTF-8, or there are more labels than an exemplar may have characters.
fn parse_exemplar(mut message: Cursor) -> Result<Option<Exemplar>, DecodeError> {
    let mut exemplar = Exemplar { timestamp_ms: 0, value: 0.0, labels: Vec::new() };
    let mut is_text = true;
    while !message.is_empty() {
        match message.tag()? {
            LABEL => {
                let (name, value) = protobuf_label(message.message()?)?;
                match (std::str::from_utf8(name), std::str::from_utf8(value)) {
                    (Ok(name), Ok(value)) if exemplar.labels.len() <= storage::exemplar::LABEL_CHARS_MAX => {
                        exemplar.push_label(name, value)
                    }
                    _ => is_text = false,
                }
            }
            EXEMPLAR_VALUE => exemplar.value = f64::from_bits(message.fixed64()?),
            EXEMPLAR_TIMESTAMP => exemplar.timestamp_ms = message.varint()? as i64,
            other => message.skip(other)?,
        }
    }
    exemplar.sort_labels();
    Ok(is_text.then_some(exemplar))
}

/// None when a field is not UTF-8.
fn parse_metadata(mut message: Cursor) -> Result<Option<Metadata>, DecodeError> {
    let (mut metric_type, mut metric, mut help, mut unit) = (MetricType::Unknown, &[][..], &[][..], &[][..]);
    while !message.is_empty() {
        match message.tag()? {
            METRIC_TYPE => metric_type = MetricType::from_number(message.varint()?),
            METRIC_NAME => metric = message.bytes()?,
            HELP => help = message.bytes()?,
            UNIT => unit = message.bytes()?,
            other => message.skip(other)?,
        }
    }
    let text = |bytes| std::str::from_utf8(bytes).ok();
    let (Some(metric), Some(help), Some(unit)) = (text(metric), text(help), text(unit)) else { return Ok(None) };
    Ok(Some(Metadata { metric: metric.into(), metric_type, help: help.into(), unit: unit.into() }))
}
