//! A sequence of integers in few bits: predict, divide by the common factor, pack what is left.
//!
//! The caller stores the first element. Differences to it are divided by their greatest common
//! divisor; then the predictor that leaves the least is chosen ([`Predictor`]), and its residuals are packed
//! by the plan of [`super::residuals`]. All arithmetic wraps, so every sequence of 64-bit integers comes
//! back, whatever it holds.
//!
//! ```text
//! shape (1)       predictor (2 bits) | flags
//! [varint gcd] [signed slope] [signed first difference] [signed reference]
//! widths          1 byte, or 1 a block
//! [exceptions]    see `exceptions`
//! blocks          64 residuals each, packed; the last one may be shorter
//! ```

use model::vectorized;

use super::exceptions::Exceptions;
use super::residuals::{self, Mapping, Plan, Planner};
use super::sequence::{FLAG_ABOVE, FLAG_EXCEPTIONS, FLAG_GCD, FLAG_REFERENCE, FLAG_SLOPE, FLAG_UNIFORM, Predictor, SLOPE_BITS, Sequence};
use crate::encoding::bits::{self, BLOCK};
use crate::encoding::varint::{self, Cursor};
use crate::error::Result;

/// A slope is tried only if the sum of the differences is below this, which leaves bits for its fraction.
const SLOPE_REACH: i64 = 1 << 44;

/// Encodes sequences. Holds buffers only.
#[derive(Default)]
pub(super) struct Encoder {
    /// See [`super::Encoder::fast`].
    pub(super) is_fast: bool,
    /// Differences of neighbours, divided by the gcd; the first is that of elements 1 and 0.
    differences: Vec<i64>,
    residuals: Vec<i64>,
    /// The residuals, mapped.
    numbers: Vec<u64>,
    planner: Planner,
    exceptions: Exceptions,
}

impl Encoder {
    /// Appends all `elements` except the first to `out`. There must be at least two.
    pub(super) fn encode(&mut self, elements: &[i64], out: &mut Vec<u8>) {
        let divisor = vectorized!(self.take_differences(elements));
        let (predictor, plan) = if self.is_fast {
            (Predictor::Previous, self.planner.guess(&self.differences, &mut self.numbers))
        } else {
            let predictor = self.choose_predictor();
            self.fill_residuals(predictor);
            let plan = self.planner.plan(&self.residuals);
            plan.mapping.apply_to_all(&self.residuals, &mut self.numbers);
            (predictor, plan)
        };
        vectorized!(collect_exceptions(&self.numbers, plan, &mut self.exceptions));
        let shape = out.len();
        out.push(predictor.to_bits());
        let mut flags = 0;
        if divisor > 1 {
            flags |= FLAG_GCD;
            varint::put(out, divisor);
        }
        match predictor {
            Predictor::Level { slope } if slope != 0 => {
                flags |= FLAG_SLOPE;
                varint::put_signed(out, slope);
            }
            Predictor::Trend => varint::put_signed(out, self.differences[0]),
            _ => {}
        }
        if matches!(plan.mapping, Mapping::Above(_)) {
            flags |= FLAG_ABOVE;
        }
        if plan.mapping.reference() != 0 {
            flags |= FLAG_REFERENCE;
            varint::put_signed(out, plan.mapping.reference());
        }
        if plan.uniform {
            flags |= FLAG_UNIFORM;
        }
        out.extend_from_slice(&plan.widths);
        if !self.exceptions.is_empty() {
            flags |= FLAG_EXCEPTIONS;
            self.exceptions.put(out);
        }
        out[shape] |= flags;
        for (block, numbers) in self.numbers.chunks(BLOCK).enumerate() {
            vectorized!(bits::pack(numbers, plan.width_of(block), out));
        }
    }

    /// Fills the differences and returns their gcd.
    #[inline(always)]
    fn take_differences(&mut self, elements: &[i64]) -> u64 {
        self.differences.clear();
        self.differences.extend(elements.windows(2).map(|pair| pair[1].wrapping_sub(pair[0])));
        let divisor = common_divisor(&self.differences);
        if divisor > 1 {
            // Usually a page size or another power of two, which needs no division.
            let (shift, odd) = (divisor.trailing_zeros(), (divisor >> divisor.trailing_zeros()) as i64);
            self.differences.iter_mut().for_each(|difference| *difference >>= shift);
            if odd > 1 {
                self.differences.iter_mut().for_each(|difference| *difference /= odd);
            }
        }
        divisor
    }

    /// The predictor whose residuals need the fewest bytes.
    fn choose_predictor(&mut self) -> Predictor {
        let sum = self.differences.iter().fold(0i64, |sum, difference| sum.wrapping_add(*difference));
        let slope = slope_to(sum, self.differences.len());
        // With the bits that their parameters take.
        let candidates =
            [(Predictor::Previous, 0), (Predictor::Level { slope: 0 }, 0), (Predictor::Trend, 8), (Predictor::Level { slope }, 24)];
        let best =
            candidates[..if slope == 0 { 3 } else { 4 }].iter().min_by_key(|(predictor, bits)| bits + self.estimate_bits(*predictor));
        best.map_or(Predictor::Previous, |(predictor, _)| *predictor)
    }

    /// The bits that the residuals of a predictor need: around zero with exceptions, or by their range.
    fn estimate_bits(&mut self, predictor: Predictor) -> u32 {
        self.fill_residuals(predictor);
        // So that all predictors are compared by the same number of residuals.
        self.residuals.resize(self.differences.len(), 0);
        vectorized!({
            let (least, most) = self.residuals.iter().fold((i64::MAX, i64::MIN), |(least, most), &it| (least.min(it), most.max(it)));
            let range = bits::bit_length(most.wrapping_sub(least) as u64);
            let reference = 8 * varint::len(varint::zigzag(least)) as u32;
            Mapping::Around(0).apply_to_all(&self.residuals, &mut self.numbers);
            residuals::cheapest(&self.numbers, residuals::FRAME_BITS).1.min(self.numbers.len() as u32 * range + reference)
        })
    }

    fn fill_residuals(&mut self, predictor: Predictor) {
        self.residuals.clear();
        match predictor {
            Predictor::Level { slope } => {
                let mut sum = 0i64;
                self.residuals.extend(self.differences.iter().enumerate().map(move |(index, &difference)| {
                    sum = sum.wrapping_add(difference);
                    sum.wrapping_sub(on_slope(slope, index + 1))
                }));
            }
            Predictor::Previous => self.residuals.extend_from_slice(&self.differences),
            Predictor::Trend => {
                self.residuals.extend(self.differences.windows(2).map(|pair| pair[1].wrapping_sub(pair[0])));
            }
        }
    }
}

/// The greatest common divisor of all `differences`; 0 when all are 0, 1 where dividing would not pay.
#[inline(always)]
fn common_divisor(differences: &[i64]) -> u64 {
    let shift = differences.iter().fold(0, |all, difference| all | difference).trailing_zeros() % i64::BITS;
    let mut divisor = 0u64;
    for difference in differences {
        let size = difference.unsigned_abs() >> shift;
        if size != 0 && size != divisor && !size.is_multiple_of(divisor) {
            divisor = gcd(divisor, size);
            if divisor == 1 {
                break;
            }
        }
    }
    if divisor << shift > i64::MAX as u64 { 1 } else { divisor << shift }
}

/// Stein's algorithm: a division of 64 bits takes as long as ten of its steps.
#[inline(always)]
fn gcd(mut left: u64, mut right: u64) -> u64 {
    if left == 0 || right == 0 {
        return left | right;
    }
    let shift = (left | right).trailing_zeros();
    left >>= left.trailing_zeros();
    while right != 0 {
        right >>= right.trailing_zeros();
        (left, right) = (left.min(right), left.abs_diff(right));
    }
    left << shift
}

/// The fixed-point slope that reaches `sum` after `steps`, or 0 when `sum` is too large.
fn slope_to(sum: i64, steps: usize) -> i64 {
    if sum.unsigned_abs() < SLOPE_REACH as u64 { (sum << SLOPE_BITS) / steps as i64 } else { 0 }
}

#[inline(always)]
fn on_slope(slope: i64, index: usize) -> i64 {
    slope.wrapping_mul(index as i64) >> SLOPE_BITS
}

/// Positions and upper bits of the residuals that do not fit their block's width.
#[inline(always)]
fn collect_exceptions(numbers: &[u64], plan: &Plan, exceptions: &mut Exceptions) {
    exceptions.clear();
    for (block, numbers) in numbers.chunks(BLOCK).enumerate() {
        let width = plan.width_of(block);
        if shift_out(numbers.iter().fold(0, |all, number| all | number), width) == 0 {
            continue;
        }
        for (index, &number) in numbers.iter().enumerate() {
            let upper = shift_out(number, width);
            if upper != 0 {
                exceptions.push(block * BLOCK + index, upper);
            }
        }
    }
}

/// `number` without its lowest `width` bits, as a signed number, so that those below a reference stay small.
#[inline(always)]
fn shift_out(number: u64, width: u32) -> i64 {
    if width >= 64 { 0 } else { number as i64 >> width }
}

/// The shape of a column whose elements are all equal.
const SHAPE_CONSTANT: u8 = 3;

/// Appends a whole column (at least one element), its first element and constant ones included.
pub(super) fn put_column(encoder: &mut Encoder, elements: &[i64], out: &mut Vec<u8>) {
    varint::put_signed(out, elements[0]);
    if elements.iter().all(|element| *element == elements[0]) {
        out.push(SHAPE_CONSTANT);
    } else {
        encoder.encode(elements, out);
    }
}

/// The most elements for [`put_short_column`].
pub(super) const SHORT_COLUMN_MAX: usize = 8;

/// Like [`put_column`], without a plan: the differences of neighbours, all at the width of the largest.
pub(super) fn put_short_column(elements: &[i64], out: &mut Vec<u8>) {
    varint::put_signed(out, elements[0]);
    let (mut numbers, mut all) = ([0u64; SHORT_COLUMN_MAX], 0u64);
    for (number, pair) in numbers.iter_mut().zip(elements.windows(2)) {
        *number = varint::zigzag(pair[1].wrapping_sub(pair[0]));
        all |= *number;
    }
    if all == 0 {
        out.push(SHAPE_CONSTANT);
    } else {
        let width = bits::bit_length(all);
        out.extend_from_slice(&[Predictor::Previous.to_bits() | FLAG_UNIFORM, width as u8]);
        bits::pack(&numbers[..elements.len() - 1], width, out);
    }
}

/// Reads what [`put_column`] wrote.
pub(super) fn take_column(cursor: &mut Cursor<'_>, count: usize, elements: &mut Vec<i64>) -> Result<()> {
    match parse_column(cursor, count)? {
        (first, Some(sequence)) => sequence.decode(first, 0..count, elements, std::convert::identity),
        (first, None) => {
            elements.resize(elements.len() + count, first);
            Ok(())
        }
    }
}

/// The first element of a column and, unless it is constant, the others.
#[inline(always)]
pub(super) fn parse_column<'a>(cursor: &mut Cursor<'a>, count: usize) -> Result<(i64, Option<Sequence<'a>>)> {
    let first = cursor.signed()?;
    if count == 1 || cursor.rest().first() == Some(&SHAPE_CONSTANT) {
        cursor.byte()?;
        return Ok((first, None));
    }
    Ok((first, Some(Sequence::parse(cursor, count)?)))
}
