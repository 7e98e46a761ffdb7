//! Decodes a sequence of integers; [`super::integers`] encodes it and describes the format. Elements outside the requested positions are
//! skipped, or only summed where later elements depend on them.

use std::ops::Range;

use model::{simd, vectorized};

use super::exceptions::Remaining;
use super::residuals::Mapping;
use crate::encoding::bits::{self, BLOCK};
use crate::encoding::varint::{self, Cursor};
use crate::error::Result;

pub(super) const FLAG_GCD: u8 = 1 << 2;
pub(super) const FLAG_ABOVE: u8 = 1 << 3;
pub(super) const FLAG_REFERENCE: u8 = 1 << 4;
pub(super) const FLAG_SLOPE: u8 = 1 << 5;
pub(super) const FLAG_UNIFORM: u8 = 1 << 6;
pub(super) const FLAG_EXCEPTIONS: u8 = 1 << 7;

/// Bits of a slope after the point.
pub(super) const SLOPE_BITS: u32 = 16;

/// What an element is expected to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Predictor {
    /// The first element plus position times slope; without slope a frame of reference.
    Level { slope: i64 },
    /// The element before.
    Previous,
    /// The element before plus the difference before.
    Trend,
}

impl Predictor {
    pub(super) fn to_bits(self) -> u8 {
        match self {
            Self::Level { .. } => 0,
            Self::Previous => 1,
            Self::Trend => 2,
        }
    }

    /// Elements at the beginning that have no residual.
    pub(super) fn given(self) -> usize {
        match self {
            Self::Level { .. } | Self::Previous => 1,
            Self::Trend => 2,
        }
    }
}

/// A parsed sequence, ready to be decoded.
pub(super) struct Sequence<'a> {
    count: usize,
    divisor: i64,
    predictor: Predictor,
    first_difference: i64,
    mapping: Mapping,
    widths: &'a [u8],
    exceptions: Remaining<'a>,
    /// The blocks from `position` on, and the bytes after them: unpacking is faster if it may read beyond a block.
    blocks: &'a [u8],
    /// Residuals before the next block.
    position: usize,
}

impl<'a> Sequence<'a> {
    /// Reads the frame of a sequence of `count` elements (at least two) from `cursor`.
    pub(super) fn parse(cursor: &mut Cursor<'a>, count: usize) -> Result<Self> {
        let shape = cursor.byte()?;
        let divisor = if shape & FLAG_GCD != 0 { cursor.varint()? as i64 } else { 1 };
        let slope = if shape & FLAG_SLOPE != 0 { cursor.signed()? } else { 0 };
        let predictor = match shape & 3 {
            0 => Predictor::Level { slope },
            1 => Predictor::Previous,
            2 => Predictor::Trend,
            _ => return Err(cursor.corrupt("unknown predictor")),
        };
        let first_difference = if predictor == Predictor::Trend { cursor.signed()? } else { 0 };
        let reference = if shape & FLAG_REFERENCE != 0 { cursor.signed()? } else { 0 };
        let mapping = if shape & FLAG_ABOVE != 0 { Mapping::Above(reference) } else { Mapping::Around(reference) };
        let residuals = count - predictor.given();
        let widths = cursor.take(if shape & FLAG_UNIFORM != 0 { 1 } else { residuals.div_ceil(BLOCK) })?;
        if widths.iter().any(|&width| width > 64) {
            return Err(cursor.corrupt("a width above 64 bits"));
        }
        let exceptions = match shape & FLAG_EXCEPTIONS {
            0 => Remaining::none(cursor),
            _ => Remaining::parse(cursor, residuals)?,
        };
        let blocks = cursor.rest();
        cursor.take(blocks_bytes(widths, residuals, shape & FLAG_UNIFORM != 0))?;
        Ok(Self { count, divisor, predictor, first_difference, mapping, widths, exceptions, blocks, position: 0 })
    }

    /// Appends the elements at `positions`, which lie within the sequence, converted. On an error what was appended is unspecified.
    pub(super) fn decode<T>(
        mut self,
        first: i64,
        positions: Range<usize>,
        out: &mut Vec<T>,
        convert: impl Fn(i64) -> T + Copy,
    ) -> Result<()> {
        let mut difference = self.first_difference.wrapping_mul(self.divisor);
        let mut last = first.wrapping_add(difference);
        let given = self.predictor.given();
        out.reserve(positions.len());
        out.extend((positions.start..positions.end.min(given)).map(|at| convert([first, last][at])));
        let wanted = positions.start.saturating_sub(given)..positions.end.saturating_sub(given);
        if let Predictor::Level { .. } = self.predictor {
            self.skip_blocks(wanted.start / BLOCK)?;
        }
        vectorized!({
            let (mut numbers, convert) = ([0u64; BLOCK], convert);
            while self.position < wanted.end {
                let start = self.position;
                let length = self.next_block(&mut numbers)?.min(wanted.end - start);
                let skipped = wanted.start.saturating_sub(start).min(length);
                let numbers = &mut numbers[..length];
                self.scale(start, numbers);
                match self.predictor {
                    Predictor::Level { .. } => numbers.iter_mut().for_each(|number| *number = number.wrapping_add(first as u64)),
                    Predictor::Previous if skipped == length => {
                        last = numbers.iter().fold(last, |sum, step| sum.wrapping_add(*step as i64))
                    }
                    Predictor::Previous => last = sum_up(last, numbers),
                    Predictor::Trend => {
                        difference = sum_up(difference, numbers);
                        last = sum_up(last, numbers);
                    }
                }
                simd::extend(out, &numbers[skipped..], |element| convert(element as i64));
            }
            let has_more = self.position < self.count - given;
            if has_more || self.exceptions.position == usize::MAX { Ok(()) } else { Err(self.exceptions.damaged()) }
        })
    }

    /// Unpacks the next block with its exceptions, and returns its length.
    #[inline(always)]
    fn next_block(&mut self, numbers: &mut [u64; BLOCK]) -> Result<usize> {
        let (start, length, width) = (self.position, self.block_length(), self.width());
        bits::unpack(self.blocks, width, length, numbers);
        while self.exceptions.position < start + length {
            numbers[self.exceptions.position - start] |= (self.exceptions.upper as u64).checked_shl(width).unwrap_or(0);
            self.exceptions.advance()?;
        }
        self.step_over(length, width);
        Ok(length)
    }

    /// Undoes mapping, slope and division for the numbers from the residual `start` on.
    #[inline(always)]
    fn scale(&self, start: usize, numbers: &mut [u64]) {
        match self.mapping {
            Mapping::Around(reference) => numbers.iter_mut().for_each(|it| *it = varint::unzigzag(*it).wrapping_add(reference) as u64),
            Mapping::Above(0) => {}
            Mapping::Above(reference) => numbers.iter_mut().for_each(|it| *it = it.wrapping_add(reference as u64)),
        }
        if let Predictor::Level { slope } = self.predictor
            && slope != 0
        {
            let mut height = slope.wrapping_mul(start as i64);
            for number in numbers.iter_mut() {
                height = height.wrapping_add(slope);
                *number = number.wrapping_add((height >> SLOPE_BITS) as u64);
            }
        }
        let divisor = self.divisor as u64;
        if divisor != 1 {
            numbers.iter_mut().for_each(|number| *number = number.wrapping_mul(divisor));
        }
    }

    /// Skips `count` blocks. Only for a predictor with which no element depends on earlier ones.
    fn skip_blocks(&mut self, count: usize) -> Result<()> {
        for _ in 0..count {
            self.step_over(self.block_length(), self.width());
        }
        while self.exceptions.position < self.position {
            self.exceptions.advance()?;
        }
        Ok(())
    }

    fn block_length(&self) -> usize {
        BLOCK.min(self.count - self.predictor.given() - self.position)
    }

    fn width(&self) -> u32 {
        u32::from(*self.widths.get(self.position / BLOCK).unwrap_or(&self.widths[0]))
    }

    fn step_over(&mut self, length: usize, width: u32) {
        self.blocks = self.blocks.get(bits::packed_bytes(length, width)..).unwrap_or_default();
        self.position += length;
    }
}

/// Replaces each number by `sum` plus all numbers up to it, and returns the last.
#[inline(always)]
fn sum_up(mut sum: i64, numbers: &mut [u64]) -> i64 {
    for number in numbers {
        sum = sum.wrapping_add(*number as i64);
        *number = sum as u64;
    }
    sum
}

fn blocks_bytes(widths: &[u8], residuals: usize, uniform: bool) -> usize {
    if uniform {
        return bits::packed_bytes(residuals, u32::from(widths[0]));
    }
    let lengths = (0..residuals).step_by(BLOCK).map(|start| BLOCK.min(residuals - start));
    widths.iter().zip(lengths).map(|(&width, length)| bits::packed_bytes(length, u32::from(width))).sum()
}
