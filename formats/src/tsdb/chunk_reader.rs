//! Decodes Prometheus' chunks to samples: the inverse of [`super::xor_chunk`] and [`super::histogram_chunk`], which describe the formats.
//! Prometheus may also write them with start timestamps, floats then as XOR2. Tern only reads those, and stores no start timestamps.

use model::histogram::{BUCKETS_MAX, CUSTOM_BUCKETS_SCHEMA, CounterResetHint, Counts, Histogram, Span};
use model::sample::STALE_MARKER_BITS;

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

/// Appends the samples of a chunk without its length, encoding and checksum. `encoding`: 1 floats, 2 histograms of integers, 3 of floats;
/// 4 to 6 are the same three with start timestamps.
pub fn decode(encoding: u8, chunk: &[u8], series: &mut StoredSeries) -> Result<(), BrokenBlock> {
    const CUT: BrokenBlock = BrokenBlock::Cut("a chunk");
    let (head, rest) = chunk.split_first_chunk::<2>().ok_or(CUT)?;
    let count = usize::from(u16::from_be_bytes(*head));
    match (encoding, rest) {
        (1, _) => floats(count, &mut BitReader::new(rest), series),
        (2 | 3, [flags, rest @ ..]) => histograms(encoding == 3, count, *flags, StartTimestamps::NONE, rest, series),
        (4, [starts, rest @ ..]) => xor2_floats(count, StartTimestamps(*starts), &mut BitReader::new(rest), series),
        // Here the flags are the two highest bits of the count.
        (5 | 6, [starts, rest @ ..]) => histograms(encoding == 6, count & 0x3fff, head[0], StartTimestamps(*starts), rest, series),
        (2..=6, []) => None,
        _ => return Err(BrokenBlock::Encoding(encoding)),
    }
    .ok_or(CUT)
}

/// Which samples of a chunk are followed by a start timestamp. The highest bit is for the first sample. The other bits are the position
/// from which on all have one, or 0.
#[derive(Clone, Copy)]
struct StartTimestamps(u8);

impl StartTimestamps {
    const NONE: StartTimestamps = StartTimestamps(0);

    fn skip(self, position: usize, bits: &mut BitReader) -> Option<()> {
        let all_from = usize::from(self.0 & 0x7f);
        if position == 0 && self.0 & 0x80 != 0 {
            bits.take_varint()?;
        } else if all_from != 0 && position >= all_from {
            bits.take_varbit()?;
        }
        Some(())
    }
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

/// From the third sample on, one prefix of ones tells how the step changes and, if it stays, what the value does.
fn xor2_floats(count: usize, starts: StartTimestamps, bits: &mut BitReader, series: &mut StoredSeries) -> Option<()> {
    // It holds the last value that was no stale marker.
    let mut column = XorColumn::default();
    let (mut time, mut step) = (0i64, 0i64);
    for position in 0..count {
        let value = match position {
            0 => {
                time = bits.take_signed_varint()?;
                let first = bits.take(64)?;
                column.value = if first == STALE_MARKER_BITS { 0 } else { first };
                first
            }
            1 => {
                step = bits.take_varint()? as i64;
                column.next_xor2(bits)?
            }
            _ => match bits.take_ones(5)? {
                0 => column.value,
                1 => column.change(bits.take(1)? == 1, bits)?,
                5 => STALE_MARKER_BITS,
                ones => {
                    // Two's complement, unlike the signed numbers of the other encodings.
                    let width: u32 = [13, 20, 64][ones as usize - 2];
                    let change = (bits.take(width)? << (64 - width)) as i64;
                    step = step.wrapping_add(change >> (64 - width));
                    column.next_xor2(bits)?
                }
            },
        };
        starts.skip(position, bits)?;
        time = time.wrapping_add(step);
        series.timestamps.push(time);
        series.values.push(f64::from_bits(value));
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
            self.change(bits.take(1)? == 1, bits)?;
        }
        Some(f64::from_bits(self.value))
    }

    /// The bits of the next value in XOR2, where a stale marker has a prefix of its own.
    fn next_xor2(&mut self, bits: &mut BitReader) -> Option<u64> {
        match bits.take_ones(3)? {
            0 => Some(self.value),
            3 => Some(STALE_MARKER_BITS),
            ones => self.change(ones == 2, bits),
        }
    }

    /// Reads which bits differ from the previous value, and returns those of the new one.
    #[inline]
    fn change(&mut self, has_new_window: bool, bits: &mut BitReader) -> Option<u64> {
        if has_new_window {
            self.leading = bits.take(5)? as u32;
            self.length = bits.take(6)? as u32;
        }
        let length = if self.length == 0 { 64 } else { self.length };
        let trailing = 64u32.checked_sub(self.leading + length)?;
        self.value ^= bits.take(length)? << trailing;
        Some(self.value)
    }
}

fn histograms(are_floats: bool, count: usize, flags: u8, starts: StartTimestamps, chunk: &[u8], series: &mut StoredSeries) -> Option<()> {
    let mut bits = BitReader::new(chunk);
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
        starts.skip(position, &mut bits)?;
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

    fn from_hex(text: &str) -> Vec<u8> {
        (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).expect("a byte")).collect()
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
        fn damaged_chunks_are_refused_or_read_but_never_more(encoding in 1u8..7, chunk in prop::collection::vec(any::<u8>(), 0..200)) {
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
        let histograms = read(2, &from_hex(ENDED)).expect("sound").histograms;
        let (_, last) = histograms.last().expect("histograms");
        assert_eq!((histograms.len(), histograms.iter().filter(|(_, histogram)| histogram.is_stale()).count()), (21, 1));
        assert!(last.is_stale() && histograms.is_sorted_by_key(|(time, _)| *time));
        let Counts::Integer { positive, .. } = &histograms[19].1.counts else { panic!("integers") };
        assert_eq!(positive, &[58, 43, 26, 95, 38, 361, 3, 23, 9, 8, 7, 19]);
    }

    /// As Prometheus 3.14 wrote the same samples: without start timestamps, with one for all, with one each, and with one from the sixth on.
    const XOR2: [&str; 4] = [
        "000d00d00f7ff00000000000029875c22bff5099fff0007ed00067ffe683e7fffffd0000185f7ff8000000000003e000000021866a197c0030106666\
         66666666fdfffffffbcf32bcd76024cccccccccccd00",
        "000d80d00f7ff0000000000002e8079875c22bff5099fff0007ed00067ffe683e7fffffd0000185f7ff8000000000003e000000021866a197c003010\
         666666666666fdfffffffbcf32bcd76024cccccccccccd00",
        "000d81d00f7ff0000000000002f80a9875c22bfffbc824284cfff40017c68003e040033fff341fdf800f3ffffffdf80001e80000c2fbffc000000000\
         001fc080000f000000010c3350cbe0018083333333333337fdfffffbcf32bcd3efffffffde7995e6bb012666666666666bf8000008619a8654",
        "000d05d00f7ff00000000000029875c22bff5099fff0007ff7b9b0f83a98d0007c1d4c67ffe683f82a98e7ffffff0752fd0000185f7ff80000000000\
         03f810752de000000021866a197c003010666666666666fe0ea5bdfffffffbcf32bcd76024cccccccccccd7f0000010c336e1680",
    ];

    #[test]
    fn xor2_is_read_with_and_without_start_timestamps() {
        // The step changes by the least that 13 bits hold, by the most, by the most and the least of 20 bits, and by more.
        let times: [i64; 13] =
            [1000, 16_000, 31_000, 46_000, 61_000, 76_000, 91_000, 101_904, 116_903, 656_189, 671_187, 9_000_000_000, 9_000_015_000];
        let (stale, nan) = (f64::from_bits(STALE_MARKER_BITS), f64::from_bits(0x7ff8_0000_0000_0001));
        let values: [f64; 13] = [stale, 1.0, 1.0, 3.0, 2.0, stale, 2.0, 2.0, 2.5, stale, nan, -0.1, f64::INFINITY];
        for chunk in XOR2.map(from_hex) {
            let series = read(4, &chunk).expect("sound");
            assert_eq!(series.timestamps, times);
            assert_eq!(series.values.into_iter().map(f64::to_bits).collect::<Vec<u64>>(), values.map(f64::to_bits));
            assert_eq!(read(4, &chunk[..chunk.len() - 2]).err(), Some(BrokenBlock::Cut("a chunk")));
        }
    }

    #[test]
    fn a_long_xor2_chunk_has_start_timestamps_though_the_series_has_none() {
        let chunk = from_hex("00827f000000000000000000e80700000000000000000000000000000001f3d860f1f45115fff8fa00");
        let series = read(4, &chunk).expect("sound");
        assert_eq!(series.timestamps, (0..130).map(|at| at * 1000).collect::<Vec<i64>>());
        assert_eq!(series.values[127..], [0.0, 0.0, 1.0]);
    }

    /// As Prometheus 3.14 wrote the same five histograms without and with start timestamps: integers after a reset, and floats of a gauge.
    const TWINS: [(u8, &str, &str); 2] = [
        (
            2,
            "000580ff3f50624dd2f1a9fc8c6578c65e3e8ac4ffe0000000000002318fc1d4c616384bfff18c58a96b12e5293152d417294862f7fde00000000000\
             20",
            "800582ff3f50624dd2f1a9fc8c6578c65e3e8ac4ffe0000000000002318f403fc1d4c616384bfff18c58a96b12e5297de4123152d4172948317bfef0\
             000000000010",
        ),
        (
            3,
            "0005c0ff3f50624dd2f1a9fc8c6578c65e3e840140000000000003ff00000000000003ff80000000000003ff000000000000040000000000000003ff\
             0000000000000f83a98d41784bfff84bfff84bfffac1e12fffb58bdd61dd625eb0eea1375875a43fa82f505ea0b93505b09f012709b009c5effbc000\
             0000000040",
            "c00582ff3f50624dd2f1a9fc8c6578c65e3e840140000000000003ff00000000000003ff80000000000003ff000000000000040000000000000003ff\
             0000000000000e807f83a98d41784bfff84bfff84bfffac1e12fffb58bdd61dd625eb0eea1375877ef2091a43fa82f505ea0b93505984f809384d804\
             e2f7fde0000000000020",
        ),
    ];

    #[test]
    fn start_timestamps_change_no_histogram() {
        for (encoding, without, with) in TWINS {
            let expected = read(encoding, &from_hex(without)).expect("sound").histograms;
            let histograms = read(encoding + 3, &from_hex(with)).expect("sound").histograms;
            assert_eq!((histograms.len(), &histograms[..4]), (5, &expected[..4]));
            assert!(histograms[4].0 == 61_000 && histograms[4].1.is_stale());
        }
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
        assert_eq!(read(1, &[0]).err(), Some(BrokenBlock::Cut("a chunk")));
    }
}
