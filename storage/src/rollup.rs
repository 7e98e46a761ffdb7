//! Rollups: the aggregates per interval that replace a series' old samples (ARCHITECTURE.md, decision 14).
//!
//! A rollup bucket is the aggregate of one interval. With width `w` it holds the samples in `(k*w, (k+1)*w]`. Range selectors are left-open
//! too, so a window whose ends lie on bucket borders is exactly a union of buckets, and:
//! `count`, `sum`, `min`, `max`, `avg` and `last_over_time` over it are exact; `increase` is exact before extrapolation,
//! and the times of the first and last sample are kept for that.
//!
//! A record holds up to [`BUCKETS_MAX`] consecutive buckets of one series, column by column, lossless:
//!
//! ```text
//! record    version (1)  varint(count)  body  checksum (2, lower half of CRC-32C)
//! body      times of first samples, spans from first to last sample, counts, layout (1), values, growth
//! values    Decimal (exponent in the layout): columns of integers: last, first - last of the bucket before,
//!           min(first, last) - min, max - max(first, last), sum - count * (first + last) / 2, steps of the sum
//!           Plain: sum, min, max, first, last as columns of values
//! growth    Derived: nothing, there are no resets and increase is last - first
//!           Listed: increase - (last - first) and steps of the increase, or, in plain layout, increases as
//!           a column of values; then resets as integers
//! ```
//!
//! Sums and increases of decimals are decimals except for rounding: their *steps* are the error in units of the last place.

use model::needs::Needs;
use model::rollup::{RollupBucket, RollupBuckets};
use model::{simd, vectorized};

use crate::chunk::{Encoder, Hint, skip_integers, skip_values, take_integers, take_times, take_values};
use crate::encoding::decimal;
use crate::encoding::varint::{self, Cursor};
use crate::error::{Error, Result};

/// The most buckets in a record.
pub const BUCKETS_MAX: usize = crate::chunk::SAMPLES_MAX;

const FORMAT: &str = "rollup record";
const VERSION: u8 = 1;
const CHECKSUM_BYTES: usize = 2;

/// Layout byte: an exponent, or [`LAYOUT_PLAIN`]; with [`LAYOUT_LISTED`] when the growth is listed.
const LAYOUT_PLAIN: u8 = 31;
const LAYOUT_LISTED: u8 = 1 << 5;

/// A sum that is more steps than this from a decimal does not count as one. Increases have no such limit: they are differences of much
/// larger values.
const SUM_STEPS_MAX: u64 = 1 << 12;

/// How much time the buckets of a stored rollup cover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Resolution {
    /// 288 buckets a day.
    FiveMinutes,
    /// 24 buckets a day.
    Hour,
}

impl Resolution {
    /// The finest first.
    pub const ALL: [Self; 2] = [Self::FiveMinutes, Self::Hour];

    /// Milliseconds of a bucket.
    pub const fn width_ms(self) -> i64 {
        match self {
            Self::FiveMinutes => 300_000,
            Self::Hour => 3_600_000,
        }
    }
}

/// The number of the bucket of width `width_ms` that holds `timestamp_ms`.
pub fn bucket_of(timestamp_ms: i64, width_ms: i64) -> i64 {
    timestamp_ms.wrapping_sub(1).div_euclid(width_ms)
}

/// Appends the buckets of samples in time order. Stale markers are ignored.
pub fn fold(timestamps: &[i64], values: &[f64], width_ms: i64, buckets: &mut Vec<RollupBucket>) {
    let mut start = 0;
    while start < timestamps.len() {
        let number = bucket_of(timestamps[start], width_ms);
        let length = timestamps[start..].iter().take_while(|&&time| bucket_of(time, width_ms) == number).count();
        let range = start..start + length;
        buckets.extend(RollupBucket::of(&timestamps[range.clone()], &values[range]));
        start += length;
    }
}

/// Appends a record of `buckets` in time order to `out`. `base_ms` as in [`crate::chunk`].
///
/// # Panics
/// With no or more than [`BUCKETS_MAX`] buckets.
pub fn encode(base_ms: i64, buckets: &[RollupBucket], encoder: &mut Encoder, out: &mut Vec<u8>) {
    assert!((1..=BUCKETS_MAX).contains(&buckets.len()), "{} buckets in a record", buckets.len());
    let start = out.len();
    out.push(VERSION);
    varint::put(out, buckets.len() as u64);
    let first_times: Vec<i64> = buckets.iter().map(|bucket| bucket.first_ms).collect();
    encoder.put_times(base_ms, &first_times, out);
    put_integers(encoder, buckets, out, |bucket| bucket.last_ms.wrapping_sub(bucket.first_ms));
    put_integers(encoder, buckets, out, |bucket| bucket.count as i64);
    put_values(encoder, buckets, out);
    let checksum = crc32c::crc32c(&out[start..]) as u16;
    out.extend_from_slice(&checksum.to_le_bytes());
}

fn put_integers(encoder: &mut Encoder, buckets: &[RollupBucket], out: &mut Vec<u8>, column: impl Fn(&RollupBucket) -> i64) {
    let column: Vec<i64> = buckets.iter().map(column).collect();
    encoder.put_integers(&column, out);
}

fn put_values(encoder: &mut Encoder, buckets: &[RollupBucket], out: &mut Vec<u8>) {
    let derived = buckets.iter().all(has_derived_growth);
    let growth = if derived { 0 } else { LAYOUT_LISTED };
    match decimals(buckets) {
        Some((exponent, decimals)) => {
            out.push(exponent | growth);
            let columns = to_columns(buckets, &decimals);
            let written = if derived { VALUE_COLUMNS } else { COLUMNS };
            columns[..written].iter().for_each(|column| encoder.put_integers(column, out));
        }
        None => {
            out.push(LAYOUT_PLAIN | growth);
            for column in 0..5 {
                put_column(encoder, buckets, out, |bucket| plain_columns(bucket)[column]);
            }
            if !derived {
                put_column(encoder, buckets, out, |bucket| bucket.increase);
            }
        }
    }
    if !derived {
        put_integers(encoder, buckets, out, |bucket| bucket.resets as i64);
    }
}

fn put_column(encoder: &mut Encoder, buckets: &[RollupBucket], out: &mut Vec<u8>, column: impl Fn(&RollupBucket) -> f64) {
    let column: Vec<f64> = buckets.iter().map(column).collect();
    encoder.put_values(&column, &mut Hint::default(), out);
}

fn has_derived_growth(bucket: &RollupBucket) -> bool {
    bucket.resets == 0 && (bucket.last - bucket.first).to_bits() == bucket.increase.to_bits()
}

fn plain_columns(bucket: &RollupBucket) -> [f64; 5] {
    [bucket.sum, bucket.min, bucket.max, bucket.first, bucket.last]
}

/// The number of integer columns in the decimal layout, and how many of them hold values rather than growth.
const COLUMNS: usize = 8;
const VALUE_COLUMNS: usize = 6;

/// A bucket's values as mantissas, with the rounding errors of sum and increase in steps.
#[derive(Clone, Copy)]
struct Decimals {
    min: i64,
    max: i64,
    first: i64,
    last: i64,
    sum: (i64, i64),
    increase: (i64, i64),
}

/// All values as decimals of one exponent, if they are.
fn decimals(buckets: &[RollupBucket]) -> Option<(u8, Vec<Decimals>)> {
    let mut exponent = 0;
    for bucket in buckets {
        for value in [bucket.min, bucket.max, bucket.first, bucket.last] {
            exponent = exponent.max(decimal::smallest(value)?.0);
        }
    }
    let power = decimal::power(exponent);
    let of_bucket = |bucket: &RollupBucket| {
        Some(Decimals {
            min: decimal::mantissa(bucket.min, power)?,
            max: decimal::mantissa(bucket.max, power)?,
            first: decimal::mantissa(bucket.first, power)?,
            last: decimal::mantissa(bucket.last, power)?,
            sum: decimal::nearest(bucket.sum, power).filter(|(_, steps)| steps.unsigned_abs() < SUM_STEPS_MAX)?,
            increase: decimal::nearest(bucket.increase, power)?,
        })
    };
    Some((exponent, buckets.iter().map(of_bucket).collect::<Option<_>>()?))
}

/// The predicted sum of a bucket.
fn expected_sum(count: u64, first: i64, last: i64) -> i64 {
    (count as i64).wrapping_mul(first.wrapping_add(last)) / 2
}

/// The integer columns; for a typical series all their numbers are small.
fn to_columns(buckets: &[RollupBucket], decimals: &[Decimals]) -> [Vec<i64>; COLUMNS] {
    let mut columns = [const { Vec::new() }; COLUMNS];
    let mut last_before = decimals[0].last;
    for (bucket, &Decimals { min, max, first, last, sum, increase }) in buckets.iter().zip(decimals) {
        let row = [
            last,
            first.wrapping_sub(last_before),
            first.min(last).wrapping_sub(min),
            max.wrapping_sub(first.max(last)),
            sum.0.wrapping_sub(expected_sum(bucket.count, first, last)),
            sum.1,
            increase.0.wrapping_sub(last.wrapping_sub(first)),
            increase.1,
        ];
        columns.iter_mut().zip(row).for_each(|(column, number)| column.push(number));
        last_before = last;
    }
    columns
}

/// The buckets of a record. Never panics, whatever the bytes.
pub fn decode(bytes: &[u8], base_ms: i64) -> Result<Vec<RollupBucket>> {
    let mut buckets = RollupBuckets::default();
    Decoder::default().decode(bytes, base_ms, Needs::All, &mut buckets)?;
    Ok(buckets.iter().collect())
}

/// Decodes records. Holds only buffers, which it keeps between them.
#[derive(Default)]
pub(crate) struct Decoder {
    decimals: [Vec<i64>; COLUMNS],
}

impl Decoder {
    /// Appends the buckets of a record, or nothing on an error. Aggregates that are not needed may be left out.
    pub fn decode(&mut self, bytes: &[u8], base_ms: i64, needs: Needs, buckets: &mut RollupBuckets) -> Result<()> {
        let from = buckets.len();
        self.append(bytes, base_ms, needs, buckets).inspect_err(|_| buckets.truncate(from))
    }

    fn append(&mut self, bytes: &[u8], base_ms: i64, needs: Needs, buckets: &mut RollupBuckets) -> Result<()> {
        let corrupt = |detail| Error::Corrupt { what: FORMAT, detail };
        let (body, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(corrupt("ends too early"))?;
        if (crc32c::crc32c(body) as u16).to_le_bytes() != *checksum {
            return Err(corrupt("checksum differs"));
        }
        let mut cursor = Cursor::new(body, FORMAT);
        match cursor.byte()? {
            VERSION => {}
            version => return Err(Error::Unsupported { what: "rollup version", found: u64::from(version) }),
        }
        let count = cursor.count(BUCKETS_MAX)?;
        if count == 0 {
            return Err(corrupt("no buckets"));
        }
        let from = buckets.len();
        take_times(&mut cursor, base_ms, count, &mut buckets.first_ms)?;
        take_integers(&mut cursor, count, &mut buckets.last_ms)?;
        let spans = buckets.last_ms[from..].iter_mut().zip(&buckets.first_ms[from..]);
        vectorized!(spans.for_each(|(span_ms, first_ms)| *span_ms = first_ms.wrapping_add(*span_ms)));
        take_integers(&mut cursor, count, &mut buckets.count)?;
        let layout = cursor.byte()?;
        let (exponent, listed) = (layout & !LAYOUT_LISTED, layout & LAYOUT_LISTED != 0);
        let needs = if exponent == LAYOUT_PLAIN { take_plain(&mut cursor, count, needs, buckets)? } else { needs };
        let has_resets = listed && matches!(needs, Needs::Resets | Needs::All);
        if has_resets {
            buckets.fill_up_resets(from);
        }
        match exponent {
            LAYOUT_PLAIN if has_resets => take_values(&mut cursor, count, &mut buckets.increase)?,
            LAYOUT_PLAIN if listed => skip_values(&mut cursor, count)?,
            LAYOUT_PLAIN => {}
            0..=decimal::EXPONENT_MAX => {
                let (has_extremes, has_sums) = (matches!(needs, Needs::Extremes | Needs::All), needs.every_sample());
                let wanted = [true, true, has_extremes, has_extremes, has_sums, has_sums, has_resets, has_resets];
                for (column, is_wanted) in self.decimals.iter_mut().zip(wanted).take(if listed { COLUMNS } else { VALUE_COLUMNS }) {
                    column.clear();
                    take_if(is_wanted, &mut cursor, count, column)?;
                }
                vectorized!(self.append_decimals(decimal::power(exponent), has_resets, buckets));
            }
            _ => return Err(cursor.corrupt("unknown layout")),
        }
        if listed {
            take_if(has_resets, &mut cursor, count, &mut buckets.resets)?;
        }
        if cursor.is_empty() { Ok(()) } else { Err(corrupt("bytes left over")) }
    }

    /// The inverse of [`to_columns`], for the columns that were read.
    #[inline(always)]
    fn append_decimals(&mut self, power: f64, has_resets: bool, buckets: &mut RollupBuckets) {
        let [lasts, firsts, below, above, sums, sum_steps, increases, increase_steps] = &mut self.decimals;
        let from = buckets.first.len();
        firsts[0] = firsts[0].wrapping_add(lasts[0]);
        firsts[1..].iter_mut().zip(&*lasts).for_each(|(first, last_before)| *first = first.wrapping_add(*last_before));
        append_exact(&mut buckets.first, from, firsts, power);
        append_exact(&mut buckets.last, from, lasts, power);
        let ends = || firsts.iter().copied().zip(lasts.iter().copied());
        if !below.is_empty() {
            below.iter_mut().zip(ends()).for_each(|(below, (first, last))| *below = first.min(last).wrapping_sub(*below));
            above.iter_mut().zip(ends()).for_each(|(above, (first, last))| *above = first.max(last).wrapping_add(*above));
            append_exact(&mut buckets.min, from, below, power);
            append_exact(&mut buckets.max, from, above, power);
        }
        let append_nearest = |column: &mut Vec<f64>, mantissas: &[i64], steps: &[i64]| {
            column.resize(from, 0.0);
            column.extend(mantissas.iter().zip(steps).map(|(mantissa, steps)| decimal::from_nearest(*mantissa, power, *steps)));
        };
        if !sums.is_empty() {
            for ((sum, (first, last)), count) in sums.iter_mut().zip(ends()).zip(&buckets.count[from..]) {
                *sum = sum.wrapping_add(expected_sum(*count as u64, first, last));
            }
            append_nearest(&mut buckets.sum, sums, sum_steps);
        }
        if has_resets {
            increases.iter_mut().zip(ends()).for_each(|(growth, (first, last))| *growth = growth.wrapping_add(last.wrapping_sub(first)));
            append_nearest(&mut buckets.increase, increases, increase_steps);
        }
    }
}

/// Reads the values of the plain layout, and returns `needs`, raised to `All` if a first or last value is not finite. Only this layout can
/// hold such values. Interpolating within such a bucket takes its extremes and resets, whatever the function.
fn take_plain(cursor: &mut Cursor<'_>, count: usize, needs: Needs, buckets: &mut RollupBuckets) -> Result<Needs> {
    let (from, mut aggregates) = (buckets.first.len(), *cursor);
    (0..3).try_for_each(|_| skip_values(cursor, count))?;
    take_values(cursor, count, &mut buckets.first)?;
    take_values(cursor, count, &mut buckets.last)?;
    let has_odd_end = simd::any_pair(&buckets.first[from..], &buckets.last[from..], |first, last| !(last - first).is_finite());
    let needs = if has_odd_end { Needs::All } else { needs };
    let has_extremes = matches!(needs, Needs::Extremes | Needs::All);
    for (column, is_wanted) in
        [(&mut buckets.sum, needs.every_sample()), (&mut buckets.min, has_extremes), (&mut buckets.max, has_extremes)]
    {
        if is_wanted {
            column.resize(from, 0.0);
            take_values(&mut aggregates, count, column)?;
        } else if has_extremes {
            skip_values(&mut aggregates, count)?;
        }
    }
    Ok(needs)
}

/// Writes decimals into a column, starting at position `from`.
#[inline(always)]
fn append_exact(column: &mut Vec<f64>, from: usize, mantissas: &[i64], power: f64) {
    column.resize(from, 0.0);
    let inverse = 1.0 / power;
    match simd::has_fma() {
        true => simd::extend(column, mantissas, |mantissa| decimal::divide_by_fma(decimal::small_to_double(mantissa), power, inverse)),
        false => simd::extend(column, mantissas, |mantissa| decimal::small_to_double(mantissa) / power),
    }
}

/// Appends the next column if it is wanted, and otherwise steps over it.
fn take_if(is_wanted: bool, cursor: &mut Cursor<'_>, count: usize, column: &mut Vec<i64>) -> Result<()> {
    if is_wanted { take_integers(cursor, count, column) } else { skip_integers(cursor, count) }
}

#[cfg(test)]
mod tests;
