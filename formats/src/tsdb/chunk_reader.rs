//! Decodes Prometheus' chunks to samples: the inverse of [`super::xor_chunk`] and [`super::histogram_chunk`], which describe the formats.

use model::histogram::{CUSTOM_BUCKETS_SCHEMA, CounterResetHint, Span};
use model::sample::STALE_MARKER_BITS;
use storage::Histogram;
use storage::histogram::{BUCKETS_MAX, Counts};

use crate::stored_series::StoredSeries;
use crate::tsdb::BrokenBlock;
use crate::tsdb::bit_reader::BitReader;
use crate::tsdb::cursor::Cursor;
use crate::tsdb::histogram_chunk::{FLAG_GAUGE, FLAG_RESET};

/// Returns the encoding and data of the chunk at the start of `bytes`. A chunk consists of its length, encoding, data and checksum.
pub fn unframe(bytes: &[u8]) -> Result<(u8, &[u8]), BrokenBlock> {
    const CUT: BrokenBlock = BrokenBlock::Cut("a chunk");
    let mut cursor = Cursor(bytes);
    let length = cursor.length().and_then(|length| length.checked_add(1)).ok_or(CUT)?;
    let content = cursor.take(length).ok_or(CUT)?;
    if cursor.u32().ok_or(CUT)? != crc32c::crc32c(content) {
        return Err(BrokenBlock::Checksum("a chunk"));
    }
    content.split_first().map(|(encoding, chunk)| (*encoding, chunk)).ok_or(CUT)
}

/// Limit on the numbers in all histograms of a chunk, including their layouts. Prometheus writes chunks of a few kilobytes.
const NUMBERS_MAX: usize = 1 << 22;

/// Appends the samples of a chunk without its length, encoding and checksum. `encoding`: 1 floats, 2 histograms of integers, 3 of floats.
pub fn decode(encoding: u8, chunk: &[u8], series: &mut StoredSeries) -> Result<(), BrokenBlock> {
    const CUT: BrokenBlock = BrokenBlock::Cut("a chunk");
    let (count, rest) = chunk.split_first_chunk().ok_or(CUT)?;
    let count = usize::from(u16::from_be_bytes(*count));
    match encoding {
        1 => floats(count, &mut BitReader::new(rest), series),
        2 | 3 => histograms(encoding == 3, count, rest, series),
        other => return Err(BrokenBlock::Encoding(other)),
    }
    .ok_or(CUT)
}

fn floats(count: usize, bits: &mut BitReader, series: &mut StoredSeries) -> Option<()> {
    let mut column = XorColumn::default();
    let (mut time, mut step) = (0i64, 0i64);
    for position in 0..count {
        match position {
            0 => time = bits.take_signed_varint()?,
            1 => step = bits.take_varint()? as i64,
            _ => {
                let change = match bits.take_ones(4)? {
                    0 => 0,
                    ones => bits.take_signed([14, 17, 20, 64][ones as usize - 1])?,
                };
                step = step.wrapping_add(change);
            }
        }
        time = time.wrapping_add(step);
        let value = column.next(position == 0, bits)?;
        series.timestamps.push(time);
        series.values.push(value);
    }
    Some(())
}

/// A column of floats, each XOR-encoded against the previous one.
#[derive(Clone, Default)]
struct XorColumn {
    value: u64,
    /// The current window: its leading zeros and its length, where 0 stands for 64. Prometheus uses the initial one when it
    /// appends to a chunk that it has loaded from a snapshot.
    leading: u32,
    length: u32,
}

impl XorColumn {
    #[inline]
    fn next(&mut self, is_first: bool, bits: &mut BitReader) -> Option<f64> {
        if is_first {
            self.value = bits.take(64)?;
        } else if bits.take(1)? == 1 {
            if bits.take(1)? == 1 {
                self.leading = bits.take(5)? as u32;
                self.length = bits.take(6)? as u32;
            }
            let length = if self.length == 0 { 64 } else { self.length };
            let trailing = 64u32.checked_sub(self.leading + length)?;
            self.value ^= bits.take(length)? << trailing;
        }
        Some(f64::from_bits(self.value))
    }
}

fn histograms(are_floats: bool, count: usize, chunk: &[u8], series: &mut StoredSeries) -> Option<()> {
    let (&flags, rest) = chunk.split_first()?;
    let mut bits = BitReader::new(rest);
    let layout = layout(&mut bits)?;
    let mut columns =
        if are_floats { Columns::Floats(Vec::new()) } else { Columns::Integers { steps: Vec::new(), sum: XorColumn::default() } };
    let layout_size = layout.positive_spans.len() + layout.negative_spans.len() + layout.custom_values.len();
    let width = BUCKETS + bucket_count(&layout.positive_spans)? + bucket_count(&layout.negative_spans)?;
    if count.saturating_mul(width + layout_size) > NUMBERS_MAX {
        return None;
    }
    let mut row = Row { time: 0, step: 0, integers: vec![0; width], floats: vec![0.0; width] };
    for position in 0..count {
        columns.next(position == 0, &mut row, &mut bits)?;
        let mut histogram =
            if row.floats[SUM].to_bits() == STALE_MARKER_BITS { Histogram::stale() } else { row.histogram(are_floats, &layout) };
        histogram.reset_hint = match flags & FLAG_GAUGE {
            FLAG_GAUGE => CounterResetHint::Gauge,
            FLAG_RESET if position == 0 => CounterResetHint::Reset,
            _ => CounterResetHint::Unknown,
        };
        series.histograms.push((row.time, histogram));
    }
    Some(())
}

/// Everything but the counts.
fn layout(bits: &mut BitReader) -> Option<Histogram> {
    let zero_threshold = match bits.take(8)? {
        0 => 0.0,
        255 => f64::from_bits(bits.take(64)?),
        exponent => 2f64.powi(exponent as i32 - 244),
    };
    let schema = i32::try_from(bits.take_varbit_signed()?).ok()?;
    let (positive_spans, negative_spans) = (spans(bits)?, spans(bits)?);
    let mut custom_values = Vec::new();
    if schema == CUSTOM_BUCKETS_SCHEMA {
        for _ in 0..bits.take_varbit().filter(|count| *count <= BUCKETS_MAX as u64)? {
            custom_values.push(match bits.take_varbit()? {
                0 => f64::from_bits(bits.take(64)?),
                thousandths => (thousandths - 1) as f64 / 1000.0,
            });
        }
    }
    Some(Histogram { schema, zero_threshold, positive_spans, negative_spans, custom_values, ..Histogram::stale() })
}

fn spans(bits: &mut BitReader) -> Option<Vec<Span>> {
    let count = bits.take_varbit().filter(|count| *count <= BUCKETS_MAX as u64)?;
    let span = |bits: &mut BitReader| {
        let length = u32::try_from(bits.take_varbit()?).ok()?;
        Some(Span { offset: i32::try_from(bits.take_varbit_signed()?).ok()?, length })
    };
    (0..count).map(|_| span(bits)).collect()
}

/// `None` if there are more than any histogram can have, so that a corrupt number allocates no memory.
fn bucket_count(spans: &[Span]) -> Option<usize> {
    let count: u64 = spans.iter().map(|span| u64::from(span.length)).sum();
    usize::try_from(count).ok().filter(|count| *count <= BUCKETS_MAX)
}

/// The indexes of a histogram's numbers in a row, before its buckets.
const COUNT: usize = 0;
const ZERO_COUNT: usize = 1;
const SUM: usize = 2;
const BUCKETS: usize = 3;

/// One histogram. For integer histograms the buckets are deltas, and the sum is stored with the floats.
struct Row {
    time: i64,
    step: i64,
    integers: Vec<i64>,
    floats: Vec<f64>,
}

impl Row {
    fn histogram(&self, are_floats: bool, layout: &Histogram) -> Histogram {
        let positive_end = BUCKETS + layout.positive_spans.iter().map(|span| span.length as usize).sum::<usize>();
        let counts = if are_floats {
            Counts::Float {
                count: self.floats[COUNT],
                zero_count: self.floats[ZERO_COUNT],
                positive: self.floats[BUCKETS..positive_end].to_vec(),
                negative: self.floats[positive_end..].to_vec(),
            }
        } else {
            Counts::Integer {
                count: self.integers[COUNT] as u64,
                zero_count: self.integers[ZERO_COUNT] as u64,
                positive: running(&self.integers[BUCKETS..positive_end]),
                negative: running(&self.integers[positive_end..]),
            }
        };
        Histogram { sum: self.floats[SUM], counts, ..layout.clone() }
    }
}

fn running(differences: &[i64]) -> Vec<u64> {
    let mut total = 0i64;
    let next = |difference: &i64| {
        total = total.wrapping_add(*difference);
        total as u64
    };
    differences.iter().map(next).collect()
}

/// What is remembered from one histogram to the next.
enum Columns {
    Integers { steps: Vec<i64>, sum: XorColumn },
    Floats(Vec<XorColumn>),
}

impl Columns {
    fn next(&mut self, is_first: bool, row: &mut Row, bits: &mut BitReader) -> Option<()> {
        let change = bits.take_varbit_signed()?;
        if is_first {
            row.time = change;
        } else {
            row.step = row.step.wrapping_add(change);
            row.time = row.time.wrapping_add(row.step);
        }
        match self {
            Columns::Floats(columns) => {
                columns.resize(row.floats.len(), XorColumn::default());
                for (at, (column, value)) in columns.iter_mut().zip(&mut row.floats).enumerate() {
                    *value = column.next(is_first, bits)?;
                    // A stale histogram has no buckets, whatever the layout.
                    if at == SUM && value.to_bits() == STALE_MARKER_BITS {
                        break;
                    }
                }
            }
            Columns::Integers { steps, sum } => {
                steps.resize(row.integers.len(), 0);
                for (at, (value, step)) in row.integers.iter_mut().zip(steps).enumerate() {
                    if at == SUM {
                        row.floats[SUM] = sum.next(is_first, bits)?;
                        if row.floats[SUM].to_bits() == STALE_MARKER_BITS {
                            break;
                        }
                        continue;
                    }
                    let is_count = at < SUM;
                    let number = if is_first && is_count { bits.take_varbit()? as i64 } else { bits.take_varbit_signed()? };
                    if is_first {
                        *value = number;
                    } else {
                        *step = step.wrapping_add(number);
                        *value = value.wrapping_add(*step);
                    }
                }
            }
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use storage::histogram::chunk::HistogramSample;

    use super::*;
    use crate::tsdb::{histogram_chunk, xor_chunk};

    fn read(encoding: u8, chunk: &[u8]) -> Result<StoredSeries, BrokenBlock> {
        let mut series = StoredSeries::default();
        decode(encoding, chunk, &mut series).map(|()| series)
    }

    #[test]
    fn a_value_may_reuse_the_initial_window() {
        let bits = (0b10_u128 << 126 | u128::from(2.5f64.to_bits()) << 62).to_be_bytes();
        assert_eq!(XorColumn::default().next(false, &mut BitReader::new(&bits)), Some(2.5));
    }

    proptest! {
        #[test]
        fn floats_come_back_bit_for_bit(samples in prop::collection::vec((0..100_000i64, any::<u64>()), 1..200), start in any::<i32>()) {
            let mut time = i64::from(start);
            let (times, values): (Vec<i64>, Vec<f64>) = samples.iter().map(|&(step, bits)| {
                time += step + 1;
                (time, if step % 3 == 0 { f64::from_bits(bits) } else { step as f64 })
            }).unzip();
            let mut chunk = Vec::new();
            xor_chunk::encode(&times, &values, &mut chunk);
            let read = read(1, &chunk).expect("sound");
            prop_assert_eq!(read.timestamps, times);
            let bits = |values: &[f64]| values.iter().map(|value| value.to_bits()).collect::<Vec<_>>();
            prop_assert_eq!(bits(&read.values), bits(&values));
        }

        #[test]
        fn damaged_chunks_are_refused_or_read_but_never_more(encoding in 1u8..4, chunk in prop::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(series) = read(encoding, &chunk) {
                prop_assert!(series.timestamps.len() + series.histograms.len() <= usize::from(u16::MAX));
            }
        }

        #[test]
        fn histograms_come_back(counts in prop::collection::vec([0..1u64 << 40, 0..9u64, 0..9u64], 1..50), are_floats in any::<bool>()) {
            let mut total = [0u64; 3];
            let samples: Vec<HistogramSample> = (0i64..).zip(&counts).map(|(at, more)| {
                total = std::array::from_fn(|side| total[side] + more[side]);
                let [one, two, three] = total;
                let counts = if are_floats {
                    let [one, two, three] = total.map(|count| count as f64 / 2.0);
                    Counts::Float { count: one, zero_count: two, positive: vec![one, three], negative: vec![two] }
                } else {
                    Counts::Integer { count: one, zero_count: two, positive: vec![one, three], negative: vec![two] }
                };
                let layout = Histogram { schema: 3, zero_threshold: 0.25, sum: one as f64 / 3.0, ..Histogram::stale() };
                let positive_spans = vec![Span { offset: -4, length: 1 }, Span { offset: 700, length: 1 }];
                (at * 15_000 + at % 3, Histogram { counts, positive_spans, negative_spans: vec![Span { offset: 0, length: 1 }], ..layout })
            }).collect();
            let mut chunk = Vec::new();
            histogram_chunk::encode(None, &samples, &mut chunk);
            prop_assert_eq!(read(if are_floats { 3 } else { 2 }, &chunk).expect("sound").histograms, samples);
        }
    }

    /// As Prometheus 2.42 wrote it: twenty histograms and the end of their series.
    const ENDED: &str = "001500ff3f50624dd2f1a9fc9c719bc7f0000d148f747106b62805aaaaaaaaaaaab1a4b724e385bdf73f07531906bd72aaaaaaaaaaab3bde95bde3722927000000000000\
        0256024d3bfa55555555555504ac0490455555555555504ac0490c00000000000004ac0490455555555555504ac0491cd5555555555504ac0490380000000000004ac04906aaaa\
        aaaaaaab04ac0490d2aaaaaaaaaab04ac0490300000000000004ac049052aaaaaaaaaab04ac0493faaaaaaaaaaab04ac04903c0000000000004ac0490655555555555504ac0490\
        215555555555504ac0490e00000000000004ac0490215555555555504ac0490655555555555504ac018bdfe730000000000080";

    #[test]
    fn a_chunk_may_end_with_a_stale_histogram() {
        let digit = |at: usize| u8::from_str_radix(&ENDED[at..at + 2], 16).expect("a byte");
        let chunk: Vec<u8> = (0..ENDED.len()).step_by(2).map(digit).collect();
        let histograms = read(2, &chunk).expect("sound").histograms;
        let (_, last) = histograms.last().expect("histograms");
        assert_eq!((histograms.len(), histograms.iter().filter(|(_, histogram)| histogram.is_stale()).count()), (21, 1));
        assert!(last.is_stale() && histograms.is_sorted_by_key(|(time, _)| *time));
        let Counts::Integer { positive, .. } = &histograms[19].1.counts else { panic!("integers") };
        assert_eq!(positive, &[58, 43, 26, 95, 38, 361, 3, 23, 9, 8, 7, 19]);
    }

    #[test]
    fn a_layout_of_millions_of_spans_is_refused() {
        let mut chunk = vec![0xff, 0xff, 0];
        let mut bits = crate::tsdb::bit_writer::BitWriter::new(&mut chunk);
        bits.put(0, 8);
        bits.put_varbit_signed(0);
        bits.put_varbit(60_000);
        (0..60_001).for_each(|_| bits.put(0, 2));
        bits.finish();
        chunk.resize(chunk.len() + (1 << 20), 0);
        assert_eq!(read(2, &chunk).err(), Some(BrokenBlock::Cut("a chunk")));
    }

    #[test]
    fn an_unknown_encoding_is_named() {
        assert_eq!(read(9, &[0, 1, 2]).err(), Some(BrokenBlock::Encoding(9)));
        assert!(read(4, &[0, 1, 2]).is_err_and(|error| error.to_string().contains("(XOR2). Convert floats with `promtool")));
        assert_eq!(read(1, &[0]).err(), Some(BrokenBlock::Cut("a chunk")));
    }
}
