//! What must hold for every body, whoever sends it: nothing panics, nothing takes memory out of proportion, and whatever a
//! decoder stages becomes a batch that every replica reads as what was staged.
//!
//! The fuzz targets call these functions (`fuzz/targets`, run by `make fuzz`), and so does the test of kept inputs.

use std::rc::Rc;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use formats::columns::{SampleColumns, Staged};
use formats::compression::{self, Encoding};
use formats::csv::decode::RowFormat;
use formats::decode_error::DecodeError;
use formats::influx::{Options, Precision};
use formats::line_blocks::{LineBlocks, Quotes};
use formats::otlp::settings::{OtlpSettings, PromotedAttributes, TranslationStrategy};
use formats::stream_decompression::StreamDecompressor;
use formats::{csv, influx as influx_lines, json_lines as lines_of_json, native_json as native, otlp, remote_read, remote_write};
use storage::batch::{BatchBuilder, BatchReader, ConflictPolicy};
use storage::labels;

/// As the default configuration has it.
const DECOMPRESSED_BYTES_MAX: usize = 32 << 20;
const NOW_MS: i64 = 1_700_000_000_000;
const LOOKBACK: Duration = Duration::from_secs(300);

/// So many samples fit into one batch; the server cuts larger requests.
const BATCH_SAMPLES_MAX: usize = 256 * 1024;

/// A target's name, which is that of its folder of seeds, and the property.
pub type Property = (&'static str, fn(&[u8]));

/// All of them.
#[allow(dead_code, reason = "a fuzz target calls one property")]
pub const PROPERTIES: [Property; 10] = [
    ("remote_write_v1", remote_write_v1),
    ("remote_write_v2", remote_write_v2),
    ("influx", influx),
    ("otlp_protobuf", otlp_protobuf),
    ("otlp_json", otlp_json),
    ("native_json", native_json),
    ("json_lines", json_lines),
    ("csv", csv),
    ("decompression", decompression),
    ("remote_read_request", remote_read_request),
];

/// The OTLP translations that an input may choose among.
static TRANSLATIONS: LazyLock<[OtlpSettings; 3]> = LazyLock::new(|| {
    let promoting = OtlpSettings {
        strategy: TranslationStrategy::NoTranslation,
        promoted: PromotedAttributes::AllExcept(Default::default()),
        accept_delta: true,
        ..OtlpSettings::default()
    };
    let custom = OtlpSettings { convert_histograms_to_nhcb: true, promote_scope_metadata: true, ..OtlpSettings::default() };
    [OtlpSettings::default(), promoting, custom]
});

/// The first byte, which selects a variant, and the rest.
fn choice(bytes: &[u8]) -> (usize, &[u8]) {
    bytes.split_first().map_or((0, bytes), |(first, rest)| (usize::from(*first), rest))
}

/// An odd first byte says that the rest is compressed.
fn compressed_or_not(bytes: &[u8], decode: impl Fn(&[u8], &mut SampleColumns) -> Result<(), DecodeError>) {
    let (way, body) = choice(bytes);
    if way % 2 == 0 {
        stage(body, decode);
    } else if let Ok(body) = compression::decompress("snappy", Bytes::copy_from_slice(body), DECOMPRESSED_BYTES_MAX) {
        stage(&body, decode);
    }
}

pub fn remote_write_v1(bytes: &[u8]) {
    compressed_or_not(bytes, remote_write::v1::decode);
}

pub fn remote_write_v2(bytes: &[u8]) {
    compressed_or_not(bytes, remote_write::v2::decode);
}

pub fn influx(bytes: &[u8]) {
    let (way, body) = choice(bytes);
    let precisions = ["", "n", "u", "ms", "s", "m", "h"];
    let precision = Precision::parse(precisions[way % precisions.len()]).unwrap_or(Precision::BySize);
    let database = if way & 0x80 == 0 { "" } else { "telegraf" };
    let options = Options { precision, database, separator: "_", now_ms: NOW_MS };
    stage(body, |body, columns| influx_lines::decode(body, options, columns));
}

pub fn otlp_protobuf(bytes: &[u8]) {
    let (way, body) = choice(bytes);
    translate(way, body);
}

pub fn otlp_json(bytes: &[u8]) {
    let (way, body) = choice(bytes);
    if let Ok(body) = otlp::json::to_protobuf(body) {
        translate(way, &body);
    }
}

fn translate(way: usize, body: &[u8]) {
    let settings = &TRANSLATIONS[way % TRANSLATIONS.len()];
    stage(body, |body, columns| otlp::translate::decode(body, settings, LOOKBACK, 0..=i64::MAX, &Default::default(), columns));
}

pub fn native_json(bytes: &[u8]) {
    stage(bytes, |body, columns| native::decode(body, NOW_MS, columns));
}

pub fn json_lines(bytes: &[u8]) {
    in_blocks(bytes, Quotes::MeanNothing, lines_of_json::decode::decode);
}

/// The first line describes the columns.
pub fn csv(bytes: &[u8]) {
    let end = bytes.iter().position(|&byte| byte == b'\n').unwrap_or(bytes.len());
    let Ok(Ok(format)) = std::str::from_utf8(&bytes[..end]).map(RowFormat::parse) else { return };
    let rows = bytes.get(end + 1..).unwrap_or(b"");
    in_blocks(rows, Quotes::HoldLineBreaks, |block, first_line, columns| csv::decode::decode(block, first_line, &format, NOW_MS, columns));
}

fn in_blocks(bytes: &[u8], quotes: Quotes, decode: impl Fn(&[u8], usize, &mut SampleColumns) -> Result<(), DecodeError>) {
    let mut blocks = LineBlocks::new(quotes);
    blocks.pending().extend_from_slice(bytes);
    if let Some(block) = blocks.last_block() {
        stage(&block.bytes, |body, columns| decode(body, block.first_line, columns));
    }
}

/// A whole body at once and the same in pieces come out alike.
pub fn decompression(bytes: &[u8]) {
    let (way, packed) = choice(bytes);
    let name = ["", "gzip", "deflate", "zstd", "snappy"][way % 5];
    let at_once = compression::decompress(name, Bytes::copy_from_slice(packed), DECOMPRESSED_BYTES_MAX);
    let in_pieces = Encoding::from_header(name).and_then(|encoding| unpack(encoding, packed));
    if let (Ok(at_once), Ok(Some(in_pieces))) = (at_once, in_pieces) {
        assert!(at_once == in_pieces, "{name}: {} bytes at once, {} in pieces", at_once.len(), in_pieces.len());
    }
}

/// `None` when it becomes larger than a body may be.
fn unpack(encoding: Encoding, packed: &[u8]) -> Result<Option<Vec<u8>>, DecodeError> {
    let mut decompressor = StreamDecompressor::new(encoding)?;
    let mut plain = Vec::new();
    for mut piece in packed.chunks(61) {
        while !piece.is_empty() {
            piece = &piece[decompressor.step(piece, &mut plain)?..];
            if plain.len() > DECOMPRESSED_BYTES_MAX {
                return Ok(None);
            }
        }
    }
    decompressor.finish(&mut plain)?;
    Ok(Some(plain))
}

pub fn remote_read_request(bytes: &[u8]) {
    let Ok(request) = remote_read::request::decode(bytes) else { return };
    let external = model::labels::Labels::from_pairs([("region", "eu")]);
    for query in &request.queries {
        let _ = query.inner_matchers(&external);
    }
}

/// Decodes a body and follows what was staged into a batch and out again.
pub fn stage(body: &[u8], decode: impl FnOnce(&[u8], &mut SampleColumns) -> Result<(), DecodeError>) {
    let mut columns = SampleColumns::default();
    if let Err(error) = decode(body, &mut columns) {
        assert!(!error.to_string().is_empty());
        return;
    }
    if columns.sample_count() > BATCH_SAMPLES_MAX {
        return;
    }
    let mut batch = BatchBuilder::new(ConflictPolicy::Reject);
    let mut staged = Vec::new();
    let mut pairs = Vec::new();
    for series in 0..columns.series_count() {
        let _ = (columns.key(body, series), columns.key_seed(series), columns.line(body, series));
        let mut canonical = Vec::new();
        if columns.labels(body, series, &mut pairs).is_err() || labels::canonicalize(&mut pairs, &mut canonical).is_err() {
            continue;
        }
        let samples = columns.samples(series);
        if samples.is_empty() {
            continue;
        }
        let defined = batch.define(&canonical);
        let canonical: Rc<[u8]> = canonical.into();
        for (time, value) in columns.mixed(samples) {
            match value {
                Staged::Float(value) => batch.push_defined(defined, time, value),
                Staged::Histogram(encoded) => batch.push_defined_histogram(defined, time, encoded),
            }
            staged.push((Rc::clone(&canonical), time, bits(value)));
        }
    }
    let replicated = read_again(&batch.encode());
    assert!(staged == replicated, "{} samples were staged, {} others read again", staged.len(), replicated.len());
}

fn bits(value: Staged) -> (u64, Option<Vec<u8>>) {
    match value {
        Staged::Float(value) => (value.to_bits(), None),
        Staged::Histogram(encoded) => (storage::histogram::placeholder_of(encoded), Some(encoded.to_vec())),
    }
}

type ReadSample = (Rc<[u8]>, i64, (u64, Option<Vec<u8>>));

fn read_again(batch: &[u8]) -> Vec<ReadSample> {
    let mut columns = storage::batch::Columns::default();
    let reader = BatchReader::parse(batch).expect("an own batch");
    reader.decode_into(&mut columns).expect("an own batch's columns");
    let definitions: Vec<Rc<[u8]>> = reader.definitions().iter().map(|labels| Rc::from(&labels[..])).collect();
    let mut histograms = columns.histograms.iter();
    let samples = columns.targets.iter().zip(&columns.timestamps).zip(&columns.values);
    let read = |((target, time), value): ((&u32, &i64), &f64)| {
        let histogram =
            storage::histogram::is_placeholder(value.to_bits()).then(|| histograms.next().map(|encoded| encoded.to_vec())).flatten();
        (Rc::clone(&definitions[*target as usize]), *time, (value.to_bits(), histogram))
    };
    samples.map(read).collect()
}
