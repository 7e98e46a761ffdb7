//! Histograms of one series on disk and between nodes: columns over time, lossless.
//!
//! A chunk holds histograms of one *frame* (schema, zero threshold, custom bounds, integer or float counts). Which buckets there are
//! may change within it, as when a program observes new latencies: the *layouts* are listed, and every bucket that any of
//! them has is one column over all samples. So a bucket that appears costs a layout of a few bytes, not a new chunk.
//!
//! The chunks of one series are concatenated, `varint(length) chunk` each.
//!
//! ```text
//! head      version (1)  is float (1)  varint(samples)
//! frame     signed(schema)  zero threshold (8)  varint(bounds) { bound (8) }
//! times     see `chunk`
//! runs      { varint(samples)  byte(reset hint | has layout << 2)  [positive spans  negative spans] } until all samples are named
//! columns   sum, count, zero count, buckets by rising index, positive ones first; absent buckets count as zero
//! crc32c (4, little endian)
//! ```

use std::sync::Arc;

use model::histogram::buckets::{bucket_count, indexes};
use model::histogram::{BUCKETS_MAX, CounterResetHint, Counts, Histogram, Span};

use super::codec::{put_spans, take_spans};
use super::layout::{Buckets, Layout};
use crate::chunk::{self, Encoder, Hint, SAMPLES_MAX};
use crate::encoding::varint::{self, Cursor};
use crate::error::{Error, Result};

const FORMAT: &str = "histogram chunk";
const VERSION: u8 = 0;
const HAS_LAYOUT: u8 = 1 << 2;
/// The most cells (columns × samples) in a chunk of several samples. This bounds a reader's memory.
const CELLS_MAX: usize = 1 << 20;
/// New chunks have fewer: `apply` decodes a whole chunk to compare one late sample, which takes about a millisecond at this size. Two hours
/// of 200 buckets, scraped every 15 s, still fit.
const WRITTEN_CELLS_MAX: usize = 96 << 10;
/// Or this many for each bucket of their narrowest sample, so that wide ones still compress. Only a late sample that is as wide is compared.
const WRITTEN_CELLS_PER_BUCKET: usize = 16;
/// The limit for a new chunk of several samples. RocksDB also reads it whole when it seeks the series before it.
const WRITTEN_BYTES_MAX: usize = 1 << 20;
/// A new chunk changes its layout at most so often: a reader parses every change, even for one sample. Two hours at 15 s still fit.
const WRITTEN_LAYOUTS_MAX: usize = 512;
/// A chunk ends before its columns exceed twice the buckets of its largest layout, plus this many.
const SPARE_COLUMNS: usize = 32;
/// It also ends before its cells exceed this many times the buckets that its samples have, counting [`SPARE_COLUMNS`] extra per sample.
/// Absent buckets take no memory in the head, but are encoded and decoded like the others.
const CELLS_PER_BUCKET_MAX: usize = 4;

/// A histogram and its time.
pub type HistogramSample = (i64, Histogram);

/// Appends the samples, which are in the order of time, to `out`: as one chunk, or as more where frames change.
pub fn encode(encoder: &mut Encoder, base_ms: i64, mut samples: &[HistogramSample], out: &mut Vec<u8>) {
    while !samples.is_empty() {
        samples = encode_first(encoder, base_ms, samples, out);
    }
}

/// Like [`encode`] for as many samples as fit into one chunk, and returns those that are left. `samples` must not be empty.
pub fn encode_first<'a>(encoder: &mut Encoder, base_ms: i64, samples: &'a [HistogramSample], out: &mut Vec<u8>) -> &'a [HistogramSample] {
    let (length, buckets) = next_chunk_layout(samples);
    let (now, later) = samples.split_at(length);
    let (chunk, runs) = (encode_one(encoder, base_ms, now, &buckets), || now.chunk_by(|a, b| Layout::of(&a.1) == Layout::of(&b.1)));
    // An absent bucket between large counts takes as much as they do, but limits on memory and on records count only decoded samples.
    if chunk.len() > now.iter().map(|sample| sample.1.memory_bytes()).sum() && runs().nth(1).is_some() {
        runs().for_each(|run| encode(encoder, base_ms, run, out));
    } else if chunk.len() > WRITTEN_BYTES_MAX && length > 1 {
        now.chunks((length * WRITTEN_BYTES_MAX / chunk.len() / 2).max(1)).for_each(|rows| encode(encoder, base_ms, rows, out));
    } else {
        varint::put_bytes(out, &chunk);
    }
    later
}

/// How many of the samples (at least one) fit into one chunk, and their buckets.
fn next_chunk_layout(samples: &[HistogramSample]) -> (usize, Buckets) {
    let first = &samples[0].1;
    let mut layout = Layout::of(first);
    let [mut smallest, mut largest, mut present] = [layout.buckets(); 3];
    let (mut buckets, mut layouts) = (Buckets::default().with(layout), 1);
    for (position, (_, histogram)) in samples.iter().enumerate().skip(1) {
        if position == SAMPLES_MAX || !same_frame(first, histogram) {
            return (position, buckets);
        }
        let (here, rows) = (Layout::of(histogram), position + 1);
        (smallest, largest, present) = (smallest.min(here.buckets()), largest.max(here.buckets()), present + here.buckets());
        let grown = (here != layout).then(|| buckets.with(here));
        let columns = grown.as_ref().unwrap_or(&buckets).count();
        let cells_max = (WRITTEN_CELLS_PER_BUCKET * smallest)
            .clamp(WRITTEN_CELLS_MAX, CELLS_MAX)
            .min(CELLS_PER_BUCKET_MAX * (present + SPARE_COLUMNS * rows));
        layouts += usize::from(grown.is_some());
        if layouts > WRITTEN_LAYOUTS_MAX || columns > 2 * largest + SPARE_COLUMNS || columns * rows > cells_max {
            return (position, buckets);
        }
        if let Some(grown) = grown {
            (layout, buckets) = (here, grown);
        }
    }
    (samples.len(), buckets)
}

fn same_frame(one: &Histogram, other: &Histogram) -> bool {
    let bits = |histogram: &Histogram| histogram.custom_values.iter().map(|bound| bound.to_bits()).collect::<Vec<_>>();
    one.schema == other.schema
        && one.zero_threshold.to_bits() == other.zero_threshold.to_bits()
        && std::mem::discriminant(&one.counts) == std::mem::discriminant(&other.counts)
        && (one.custom_values.is_empty() && other.custom_values.is_empty() || bits(one) == bits(other))
}

fn encode_one(encoder: &mut Encoder, base_ms: i64, samples: &[HistogramSample], buckets: &Buckets) -> Vec<u8> {
    let mut out = Vec::new();
    let first = &samples[0].1;
    let is_float = matches!(first.counts, Counts::Float { .. });
    out.extend_from_slice(&[VERSION, u8::from(is_float)]);
    varint::put(&mut out, samples.len() as u64);
    varint::put_signed(&mut out, i64::from(first.schema));
    out.extend_from_slice(&first.zero_threshold.to_bits().to_le_bytes());
    varint::put(&mut out, first.custom_values.len() as u64);
    first.custom_values.iter().for_each(|bound| out.extend_from_slice(&bound.to_bits().to_le_bytes()));
    let times: Vec<i64> = samples.iter().map(|sample| sample.0).collect();
    encoder.put_times(base_ms, &times, &mut out);
    put_runs(samples, &mut out);
    let sums: Vec<f64> = samples.iter().map(|sample| sample.1.sum).collect();
    encoder.put_values(&sums, &mut Hint::default(), &mut out);
    let columns = HistogramColumns::of(samples, buckets);
    let mut values: Vec<f64> = Vec::new();
    for column in columns.bits.chunks_exact(samples.len()) {
        if is_float {
            values.clear();
            values.extend(column.iter().map(|bits| f64::from_bits(*bits as u64)));
            encoder.put_values(&values, &mut Hint::default(), &mut out);
        } else {
            encoder.put_counts(column, &mut out);
        }
    }
    varint::put_checksum(&mut out);
    out
}

fn put_runs(samples: &[HistogramSample], out: &mut Vec<u8>) {
    let mut before = None;
    let alike = |one: &HistogramSample, other: &HistogramSample| {
        one.1.reset_hint == other.1.reset_hint && Layout::of(&one.1) == Layout::of(&other.1)
    };
    for run in samples.chunk_by(alike) {
        let histogram = &run[0].1;
        let layout = Layout::of(histogram);
        let is_new = before != Some(layout);
        varint::put(out, run.len() as u64);
        out.push(histogram.reset_hint.to_bits() | if is_new { HAS_LAYOUT } else { 0 });
        if is_new {
            put_spans(out, layout.positive);
            put_spans(out, layout.negative);
        }
        before = Some(layout);
    }
}

/// Count, zero count and buckets of all samples, one column after the other; floats as their bits.
struct HistogramColumns {
    bits: Vec<i64>,
}

impl HistogramColumns {
    fn of(samples: &[HistogramSample], buckets: &Buckets) -> Self {
        let rows = samples.len();
        let mut bits = vec![0i64; (2 + buckets.count()) * rows];
        let Buckets { positive, negative } = buckets;
        for (row, (_, histogram)) in samples.iter().enumerate() {
            let mut put = |column: usize, value: u64| bits[column * rows + row] = value as i64;
            let mut put_side = |first: usize, all: &[i32], spans: &[Span], values: &mut dyn Iterator<Item = u64>| {
                let mut column = 0;
                for (index, value) in indexes(spans).zip(values) {
                    while all[column] < index {
                        column += 1;
                    }
                    put(first + column, value);
                }
            };
            let (spans, more_spans, second) = (&histogram.positive_spans, &histogram.negative_spans, 2 + positive.len());
            match &histogram.counts {
                Counts::Integer { count, zero_count, positive: values, negative: more } => {
                    put_side(2, positive, spans, &mut values.iter().copied());
                    put_side(second, negative, more_spans, &mut more.iter().copied());
                    put(0, *count);
                    put(1, *zero_count);
                }
                Counts::Float { count, zero_count, positive: values, negative: more } => {
                    put_side(2, positive, spans, &mut values.iter().map(|value| value.to_bits()));
                    put_side(second, negative, more_spans, &mut more.iter().map(|value| value.to_bits()));
                    put(0, count.to_bits());
                    put(1, zero_count.to_bits());
                }
            }
        }
        Self { bits }
    }
}

/// The last time in chunks that were encoded with the same `base_ms`.
pub fn last_ms(bytes: &[u8], base_ms: i64) -> Result<i64> {
    let mut last = None;
    for chunk in parts(bytes) {
        last = times(chunk?, base_ms)?.last().copied();
    }
    last.ok_or(Error::Corrupt { what: FORMAT, detail: "no samples" })
}

/// Appends the samples of `start_ms..=end_ms` of chunks that were encoded with the same `base_ms`. Never panics, whatever the
/// bytes; on an error what was appended is unspecified.
pub fn decode(bytes: &[u8], base_ms: i64, start_ms: i64, end_ms: i64, samples: &mut Vec<HistogramSample>) -> Result<()> {
    for chunk in parts(bytes) {
        let chunk = DecodedChunk::of(chunk?, base_ms)?;
        let wanted = chunk.times.iter().enumerate().filter(|(_, time_ms)| (start_ms..=end_ms).contains(time_ms));
        samples.extend(wanted.map(|(row, time_ms)| (*time_ms, chunk.histogram(row))));
    }
    Ok(())
}

/// Like [`decode`] for all samples. `None` as soon as they take more than `bytes_max` of memory: a few bytes can hold many wide histograms.
pub fn decode_within(bytes: &[u8], base_ms: i64, bytes_max: usize) -> Result<Option<Vec<HistogramSample>>> {
    let (mut samples, mut taken) = (Vec::new(), 0);
    for chunk in parts(bytes) {
        let chunk = DecodedChunk::of(chunk?, base_ms)?;
        for (row, time_ms) in chunk.times.iter().enumerate() {
            let histogram = chunk.histogram(row);
            taken += histogram.memory_bytes();
            if taken > bytes_max {
                return Ok(None);
            }
            samples.push((*time_ms, histogram));
        }
    }
    Ok(Some(samples))
}

/// The single chunks of what [`encode`] wrote.
pub(crate) fn parts(bytes: &[u8]) -> impl Iterator<Item = Result<&[u8]>> {
    let mut cursor = Cursor::new(bytes, FORMAT);
    std::iter::from_fn(move || {
        if cursor.is_empty() {
            return None;
        }
        let chunk = cursor.count(usize::MAX).and_then(|length| cursor.take(length));
        if chunk.is_err() {
            cursor = Cursor::new(&[], FORMAT);
        }
        Some(chunk)
    })
}

/// The times of a single chunk.
pub(super) fn times(chunk: &[u8], base_ms: i64) -> Result<Vec<i64>> {
    Ok(open(chunk, base_ms)?.1.times)
}

/// What is known of a histogram without decoding its buckets.
#[derive(Clone, Copy)]
pub(crate) struct Outline {
    pub sum: f64,
    /// [`super::Encoded::encoded`] is at least this long.
    pub bytes_min: usize,
}

/// The outline of each sample of a single chunk.
pub(super) fn outlines(chunk: &[u8], base_ms: i64) -> Result<Vec<Outline>> {
    let (frame, Opened { times, mut cursor }) = open(chunk, base_ms)?;
    let (runs, mut sums) = (take_runs(&mut cursor, times.len())?, Vec::new());
    chunk::take_values(&mut cursor, times.len(), &mut sums)?;
    if sums.len() != times.len() {
        return Err(cursor.corrupt("columns of another length"));
    }
    let width = |row| runs[runs.partition_point(|run| run.end <= row)].width;
    Ok(sums.into_iter().enumerate().map(|(row, sum)| Outline { sum, bytes_min: width(row) + 8 * frame.custom_values.len() }).collect())
}

/// A single chunk with its columns decoded.
pub(super) struct DecodedChunk {
    frame: Frame,
    times: Vec<i64>,
    runs: Vec<SameLayout>,
    columns: Decoded,
}

impl DecodedChunk {
    pub fn of(chunk: &[u8], base_ms: i64) -> Result<Self> {
        let (frame, Opened { times, mut cursor }) = open(chunk, base_ms)?;
        let runs = take_runs(&mut cursor, times.len())?;
        let columns = take_columns(&mut cursor, &frame, &runs, times.len())?;
        Ok(Self { frame, times, runs, columns })
    }

    /// Bytes of memory, roughly.
    pub fn memory_bytes(&self) -> usize {
        let spans: usize = self.runs.iter().map(|run| run.positive.len() + run.negative.len()).sum();
        let numbers = self.columns.integers.capacity() + self.columns.floats.capacity() + self.frame.custom_values.len();
        size_of::<f64>() * (numbers + 2 * self.times.len()) + size_of::<Span>() * spans
    }

    /// `row` must be less than the number of its samples.
    pub fn histogram(&self, row: usize) -> Histogram {
        self.columns.histogram(&self.frame, &self.runs[self.runs.partition_point(|run| run.end <= row)], row)
    }
}

/// What all histograms of a chunk have in common.
struct Frame {
    is_float: bool,
    schema: i32,
    zero_threshold: f64,
    custom_values: Vec<f64>,
}

struct Opened<'a> {
    times: Vec<i64>,
    /// Begins at the runs.
    cursor: Cursor<'a>,
}

fn open(bytes: &[u8], base_ms: i64) -> Result<(Frame, Opened<'_>)> {
    let corrupt = |detail| Error::Corrupt { what: FORMAT, detail };
    let mut cursor = Cursor::checked(bytes, FORMAT)?;
    match cursor.byte()? {
        VERSION => {}
        version => return Err(Error::Unsupported { what: "histogram chunk version", found: u64::from(version) }),
    }
    let is_float = cursor.byte()? != 0;
    let count = cursor.count(SAMPLES_MAX)?;
    if count == 0 {
        return Err(corrupt("no samples"));
    }
    let schema = i32::try_from(cursor.signed()?).map_err(|_| corrupt("schema out of range"))?;
    let zero_threshold = f64::from_bits(u64::from_le_bytes(cursor.array()?));
    let bounds = cursor.count(cursor.rest().len() / 8)?;
    let (bounds, _) = cursor.take(bounds * 8)?.as_chunks::<8>();
    let custom_values = bounds.iter().map(|bytes| f64::from_bits(u64::from_le_bytes(*bytes))).collect();
    let mut times = Vec::new();
    chunk::take_times(&mut cursor, base_ms, count, &mut times)?;
    Ok((Frame { is_float, schema, zero_threshold, custom_values }, Opened { times, cursor }))
}

/// Neighbouring samples with the same layout and hint.
struct SameLayout {
    /// The row after its last one.
    end: usize,
    reset_hint: CounterResetHint,
    positive: Arc<[Span]>,
    negative: Arc<[Span]>,
    /// Spans and buckets together.
    width: usize,
}

fn take_runs(cursor: &mut Cursor<'_>, count: usize) -> Result<Vec<SameLayout>> {
    let mut runs: Vec<SameLayout> = Vec::new();
    let mut left = count;
    while left > 0 {
        let length = cursor.count(left)?;
        let flags = cursor.byte()?;
        if length == 0 || flags & !(HAS_LAYOUT | 3) != 0 {
            return Err(cursor.corrupt("a run of no samples, or of an unknown kind"));
        }
        let (positive, negative, width) = if flags & HAS_LAYOUT != 0 {
            let (positive, negative) = (take_spans(cursor)?, take_spans(cursor)?);
            let width = [&positive, &negative].iter().map(|spans| spans.len() + bucket_count(spans)).sum();
            (positive.into(), negative.into(), width)
        } else {
            let last = runs.last().ok_or_else(|| cursor.corrupt("the first run has no layout"))?;
            (last.positive.clone(), last.negative.clone(), last.width)
        };
        left -= length;
        runs.push(SameLayout { end: count - left, reset_hint: CounterResetHint::from_bits(flags), positive, negative, width });
    }
    Ok(runs)
}

/// Decoded columns: each with the same number of rows.
struct Decoded {
    rows: usize,
    positive: Vec<i32>,
    negative: Vec<i32>,
    sums: Vec<f64>,
    /// Count, zero count, buckets; as `integers` or `floats`.
    integers: Vec<i64>,
    floats: Vec<f64>,
}

fn take_columns(cursor: &mut Cursor<'_>, frame: &Frame, runs: &[SameLayout], rows: usize) -> Result<Decoded> {
    let mut buckets = Buckets::default();
    for run in runs {
        buckets = buckets.with(Layout { positive: &run.positive, negative: &run.negative });
        // Checked after each run, since each takes a pass over all buckets so far.
        if buckets.count() > 4 * BUCKETS_MAX || rows > 1 && buckets.count() * rows > CELLS_MAX {
            return Err(cursor.corrupt("too many buckets"));
        }
    }
    let columns = 2 + buckets.count();
    // Every column has a byte at least.
    if columns > cursor.rest().len() {
        return Err(cursor.corrupt("more columns than there can be"));
    }
    let (mut sums, mut integers, mut floats) = (Vec::new(), Vec::new(), Vec::new());
    chunk::take_values(cursor, rows, &mut sums)?;
    for _ in 0..columns {
        if frame.is_float {
            chunk::take_values(cursor, rows, &mut floats)?;
        } else {
            chunk::take_integers(cursor, rows, &mut integers)?;
        }
    }
    if !cursor.is_empty() || sums.len() != rows || integers.len() + floats.len() != columns * rows {
        return Err(cursor.corrupt("columns of another length"));
    }
    let Buckets { positive, negative } = buckets;
    Ok(Decoded { rows, positive, negative, sums, integers, floats })
}

impl Decoded {
    fn histogram(&self, frame: &Frame, run: &SameLayout, row: usize) -> Histogram {
        let second = 2 + self.positive.len();
        let counts = if frame.is_float {
            let at = |column: usize| self.floats[column * self.rows + row];
            Counts::Float {
                count: at(0),
                zero_count: at(1),
                positive: side(&self.positive, &run.positive, |column| at(2 + column)),
                negative: side(&self.negative, &run.negative, |column| at(second + column)),
            }
        } else {
            let at = |column: usize| self.integers[column * self.rows + row] as u64;
            Counts::Integer {
                count: at(0),
                zero_count: at(1),
                positive: side(&self.positive, &run.positive, |column| at(2 + column)),
                negative: side(&self.negative, &run.negative, |column| at(second + column)),
            }
        };
        Histogram {
            reset_hint: run.reset_hint,
            schema: frame.schema,
            zero_threshold: frame.zero_threshold,
            sum: self.sums[row],
            counts,
            positive_spans: run.positive.to_vec(),
            negative_spans: run.negative.to_vec(),
            custom_values: frame.custom_values.clone(),
        }
    }
}

/// The counts of one side. `all` are the bucket indexes of its columns and include those of `spans`; both are sorted.
fn side<T>(all: &[i32], spans: &[Span], at: impl Fn(usize) -> T) -> Vec<T> {
    let mut column = 0;
    let place = |index: i32| {
        while all[column] < index {
            column += 1;
        }
        at(column)
    };
    indexes(spans).map(place).collect()
}

#[cfg(test)]
mod tests {
    use super::super::{Encoded, samples};
    use super::*;
    use proptest::prelude::*;

    fn encoded(samples: &[HistogramSample]) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode(&mut Encoder::new(), 1_000, samples, &mut bytes);
        bytes
    }

    fn chunks_of(samples: &[HistogramSample]) -> Vec<Vec<u8>> {
        parts(&encoded(samples)).map(|chunk| chunk.unwrap().to_vec()).collect()
    }

    fn assert_come_back(samples: &[HistogramSample]) -> usize {
        let bytes = encoded(samples);
        let mut decoded = Vec::new();
        decode(&bytes, 1_000, i64::MIN, i64::MAX, &mut decoded).unwrap();
        assert_eq!(last_ms(&bytes, 1_000).unwrap(), decoded.last().unwrap().0);
        let forms = |samples: &[HistogramSample]| samples.iter().map(|(time, histogram)| (*time, histogram.encoded())).collect::<Vec<_>>();
        assert_eq!(forms(&decoded), forms(samples));
        for (outline, (_, histogram)) in parts(&bytes).flat_map(|chunk| outlines(chunk.unwrap(), 1_000).unwrap()).zip(samples) {
            assert_eq!(outline.sum.to_bits(), histogram.sum.to_bits());
            assert!((bucket_count(&histogram.positive_spans)..=histogram.encoded().len()).contains(&outline.bytes_min));
        }
        bytes.len()
    }

    #[test]
    fn the_cells_of_a_chunk_are_few_unless_all_its_samples_are_wide() {
        let rows_of_first_chunk = |count: i64, buckets: fn(i64) -> usize| {
            let sample = |at| {
                let counts = Counts::Integer { count: 0, zero_count: 0, positive: vec![0; buckets(at)], negative: Vec::new() };
                let positive_spans = vec![Span { offset: 0, length: buckets(at) as u32 }];
                (1_000 + at, Histogram { sum: 0.0, counts, positive_spans, ..Histogram::stale() })
            };
            times(&chunks_of(&Vec::from_iter((0..count).map(sample)))[0], 1_000).unwrap().len()
        };
        assert_eq!(rows_of_first_chunk(480, |_| 200), 480);
        assert_eq!(rows_of_first_chunk(4000, |at| if at == 0 { 128 } else { 1 }), 768);
        assert_eq!(rows_of_first_chunk(20, |_| BUCKETS_MAX), 16);
        assert_eq!(rows_of_first_chunk(20, |at| if at < 4 { BUCKETS_MAX } else { 1 }), 4);
    }

    /// A counter that meets new buckets now and then.
    fn growing(count: u64) -> Vec<HistogramSample> {
        let grown = |number: u64| {
            let mut histogram = samples::latencies(number + 1);
            let extra = (number / 50) as u32;
            histogram.positive_spans.push(Span { offset: 1, length: extra });
            let Counts::Integer { count, positive, .. } = &mut histogram.counts else { unreachable!("latencies are integers") };
            positive.extend((0..u64::from(extra)).map(|bucket| number * (bucket + 1) % 97));
            *count = positive.iter().sum::<u64>() + number + 1;
            (1_000 + number as i64 * 15_000, histogram)
        };
        (0..count).map(grown).collect()
    }

    fn decode_one(bytes: &[u8]) -> Result<Vec<Histogram>> {
        DecodedChunk::of(bytes, 0).map(|chunk| (0..chunk.times.len()).map(|row| chunk.histogram(row)).collect())
    }

    /// Has one observation in each of `length` buckets from the index `offset` on.
    fn flat(offset: i32, length: u32) -> Histogram {
        let counts = Counts::Integer { count: u64::from(length), zero_count: 0, positive: vec![1; length as usize], negative: vec![] };
        Histogram { counts, positive_spans: vec![Span { offset, length }], ..samples::latencies(1) }
    }

    proptest! {
        #[test]
        fn layouts_of_one_frame_come_back(list in prop::collection::vec(samples::any_histogram(), 1..24)) {
            let framed = |histogram: Histogram| Histogram { schema: 0, zero_threshold: 0.0, custom_values: vec![], ..histogram };
            let samples: Vec<HistogramSample> = (0i64..).zip(list.into_iter().map(framed)).collect();
            assert_come_back(&samples);
        }

        #[test]
        fn histograms_come_back(list in prop::collection::vec((0..9_000i64, samples::any_histogram(), 1..4usize), 1..12)) {
            let mut time = 0;
            let repeated = list.into_iter().flat_map(|(step, histogram, times)| std::iter::repeat_n((step, histogram), times));
            let samples: Vec<HistogramSample> = repeated.map(|(step, histogram)| { time += step; (time, histogram) }).collect();
            assert_come_back(&samples);
        }

        #[test]
        fn damaged_chunks_end_well(place: prop::sample::Index, byte: u8, cut: prop::sample::Index) {
            let mut chunk = chunks_of(&growing(120)).remove(0);
            let body = chunk.len() - size_of::<u32>();
            chunk.truncate(body);
            let place = place.index(body);
            chunk[place] = byte;
            chunk.truncate(cut.index(body).max(body / 2) + 1);
            let checksum = crc32c::crc32c(&chunk);
            chunk.extend_from_slice(&checksum.to_le_bytes());
            let _ = decode_one(&chunk);
        }

        #[test]
        fn any_bytes_end_well(mut bytes: Vec<u8>) {
            let _ = decode(&bytes, 0, i64::MIN, i64::MAX, &mut Vec::new());
            let checksum = crc32c::crc32c(&bytes);
            bytes.extend_from_slice(&checksum.to_le_bytes());
            let _ = decode_one(&bytes);
        }
    }

    #[test]
    fn a_growing_counter_stays_one_chunk_and_is_small() {
        let samples = growing(480);
        assert_eq!(chunks_of(&samples).len(), 1);
        let bytes = assert_come_back(&samples);
        println!("{:.1} bytes a sample", bytes as f64 / 480.0);
        assert!(bytes < 480 * 16, "{bytes} bytes for 480 histograms of 3 to 12 buckets");
    }

    #[test]
    fn columns_are_in_proportion_to_the_buckets_that_samples_have() {
        let histogram = |number: i32| if number % 100 == 0 { flat(0, 10_000) } else { flat(10_000 + number, 1) };
        let samples: Vec<HistogramSample> = (0..300).map(|number| (i64::from(number), histogram(number))).collect();
        let present: usize = samples.iter().map(|sample| Layout::of(&sample.1).buckets()).sum();
        let cells: usize = chunks_of(&samples).iter().map(|chunk| DecodedChunk::of(chunk, 1_000).unwrap().columns.integers.len()).sum();
        assert!(cells < 6 * present, "{cells} numbers for {present} buckets");
        assert_come_back(&samples);
    }

    #[test]
    fn a_chunk_has_a_limited_number_of_layouts() {
        let samples: Vec<_> = (0..1100).map(|at| (i64::from(at), flat(at % 2, 4))).collect();
        assert_eq!(chunks_of(&samples).len(), 3);
    }

    #[test]
    fn frames_are_told_apart() {
        let histograms = [samples::latencies(1), samples::custom(1), samples::gauge(1), Histogram::stale(), samples::latencies(2)];
        let samples: Vec<HistogramSample> =
            histograms.into_iter().enumerate().map(|(number, histogram)| (number as i64, histogram)).collect();
        assert_eq!(chunks_of(&samples).len(), 5);
        assert_come_back(&samples);
    }

    #[test]
    fn a_range_is_cut_out() {
        let samples = growing(10);
        let mut decoded = Vec::new();
        decode(&encoded(&samples), 1_000, samples[3].0, samples[5].0, &mut decoded).unwrap();
        assert_eq!(decoded, samples[3..=5]);
    }

    #[test]
    fn absent_buckets_do_not_make_chunks_much_larger_than_their_samples() {
        let counts = Counts::Integer { count: 2000 << 47, zero_count: 0, positive: vec![(1 << 47) + 1; 2000], negative: Vec::new() };
        let wide = Histogram { counts, ..flat(0, 2000) };
        let samples = Vec::from_iter((0..40).map(|at| (at, if at % 4 == 0 { wide.clone() } else { flat(0, 1) })));
        let (bytes, decoded) = (assert_come_back(&samples), samples.iter().map(|sample| sample.1.memory_bytes()).sum::<usize>());
        assert!(bytes < decoded * 3 / 2, "{bytes} bytes for {decoded}");
    }

    #[test]
    fn a_chunk_of_megabytes_is_split() {
        let counts = |at: i64| Counts::Integer {
            count: 0,
            zero_count: 0,
            positive: vec![(at as u64 % 2) << 47 | at as u64; 30_000],
            negative: Vec::new(),
        };
        let samples = Vec::from_iter((0..16).map(|at| (at, Histogram { counts: counts(at), ..flat(0, 30_000) })));
        assert!(assert_come_back(&samples) > WRITTEN_BYTES_MAX);
        assert!(chunks_of(&samples).iter().all(|chunk| chunk.len() <= WRITTEN_BYTES_MAX));
    }
}
