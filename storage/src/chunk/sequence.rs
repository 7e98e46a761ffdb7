//! Decodes a sequence of integers; [`super::integers`] encodes it and describes the format. Elements outside the requested positions are
//! skipped, or only summed where later elements depend on them.

use std::ops::Range;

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
    /// Those from `position` on.
    blocks: &'a [u8],
    /// Residuals before the next block.
    position: usize,
    /// Positions of the elements that are asked for.
    wanted: Range<usize>,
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
        let blocks = cursor.take(blocks_bytes(widths, residuals, shape & FLAG_UNIFORM != 0))?;
        Ok(Self { count, divisor, predictor, first_difference, mapping, widths, exceptions, blocks, position: 0, wanted: 0..count })
    }

    /// Hands the elements at `positions`, which lie within the sequence, to `sink` in order, up to 64 at a time.
    pub(super) fn decode(mut self, first: i64, positions: Range<usize>, mut sink: impl FnMut(&[i64])) -> Result<()> {
        if positions.contains(&0) {
            sink(&[first]);
        }
        self.wanted = positions;
        let sink = &mut sink;
        match (self.predictor, self.mapping) {
            (Predictor::Level { slope }, Mapping::Around(reference)) => self.decode_level::<true>(first, slope, reference, sink),
            (Predictor::Level { slope }, Mapping::Above(reference)) => self.decode_level::<false>(first, slope, reference, sink),
            (Predictor::Previous, Mapping::Around(reference)) => self.decode_previous::<true>(first, reference, sink),
            (Predictor::Previous, Mapping::Above(reference)) => self.decode_previous::<false>(first, reference, sink),
            (Predictor::Trend, Mapping::Around(reference)) => self.decode_trend::<true>(first, reference, sink),
            (Predictor::Trend, Mapping::Above(reference)) => self.decode_trend::<false>(first, reference, sink),
        }
    }

    fn decode_level<const AROUND: bool>(&mut self, first: i64, slope: i64, reference: i64, sink: &mut impl FnMut(&[i64])) -> Result<()> {
        let divisor = self.divisor;
        let base = first.wrapping_add(reference.wrapping_mul(divisor));
        self.skip_blocks(self.wanted.start.saturating_sub(1) / BLOCK)?;
        let mut position = slope.wrapping_mul(self.position as i64);
        self.each_block(sink, |numbers, elements, _| {
            for (element, &number) in elements.iter_mut().zip(numbers) {
                *element = unmap::<AROUND>(number);
            }
            if slope != 0 {
                for element in elements.iter_mut() {
                    position = position.wrapping_add(slope);
                    *element = element.wrapping_add(position >> SLOPE_BITS);
                }
            }
            if divisor != 1 {
                elements.iter_mut().for_each(|element| *element = element.wrapping_mul(divisor));
            }
            elements.iter_mut().for_each(|element| *element = element.wrapping_add(base));
        })
    }

    fn decode_previous<const AROUND: bool>(&mut self, first: i64, reference: i64, sink: &mut impl FnMut(&[i64])) -> Result<()> {
        let divisor = self.divisor;
        let mut last = first;
        self.each_block(sink, |numbers, elements, is_wanted| {
            if !is_wanted {
                let steps = numbers.iter().fold(0i64, |sum, &number| sum.wrapping_add(unmap::<AROUND>(number)));
                last = last.wrapping_add(steps.wrapping_add(reference.wrapping_mul(numbers.len() as i64)).wrapping_mul(divisor));
                return;
            }
            for (element, &number) in elements.iter_mut().zip(numbers) {
                last = last.wrapping_add(unmap::<AROUND>(number).wrapping_add(reference).wrapping_mul(divisor));
                *element = last;
            }
        })
    }

    fn decode_trend<const AROUND: bool>(&mut self, first: i64, reference: i64, sink: &mut impl FnMut(&[i64])) -> Result<()> {
        let divisor = self.divisor;
        let mut difference = self.first_difference.wrapping_mul(divisor);
        let mut last = first.wrapping_add(difference);
        if self.wanted.contains(&1) {
            sink(&[last]);
        }
        self.each_block(sink, |numbers, elements, _| {
            for (element, &number) in elements.iter_mut().zip(numbers) {
                let step = unmap::<AROUND>(number).wrapping_add(reference);
                difference = difference.wrapping_add(step.wrapping_mul(divisor));
                last = last.wrapping_add(difference);
                *element = last;
            }
        })
    }

    /// Unpacks blocks up to the last requested one, patches the exceptions in, and has `transform` fill as many elements. Its last argument
    /// says whether any of them are requested.
    #[inline(always)]
    fn each_block(&mut self, sink: &mut impl FnMut(&[i64]), mut transform: impl FnMut(&[u64], &mut [i64], bool)) -> Result<()> {
        let given = self.predictor.given();
        let wanted = self.wanted.start.saturating_sub(given)..self.wanted.end.saturating_sub(given);
        let mut numbers = [0u64; BLOCK];
        let mut elements = [0i64; BLOCK];
        while self.position < wanted.end {
            let (start, length) = (self.position, self.block_length());
            let width = self.width();
            bits::unpack(self.blocks, width, &mut numbers);
            while self.exceptions.position < start + length {
                let number = &mut numbers[self.exceptions.position - start];
                *number |= (self.exceptions.upper as u64).checked_shl(width).unwrap_or(0);
                self.exceptions.advance()?;
            }
            self.step_over(length, width);
            let (from, to) = (wanted.start.saturating_sub(start), length.min(wanted.end - start));
            transform(&numbers[..length], &mut elements[..length], from < to);
            if from < to {
                sink(&elements[from..to]);
            }
        }
        let has_more = self.position < self.count - given;
        if has_more || self.exceptions.position == usize::MAX { Ok(()) } else { Err(self.exceptions.damaged()) }
    }

    /// Steps over as many blocks, where no element depends on those before it.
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

#[inline(always)]
fn unmap<const AROUND: bool>(number: u64) -> i64 {
    if AROUND { varint::unzigzag(number) } else { number as i64 }
}

fn blocks_bytes(widths: &[u8], residuals: usize, uniform: bool) -> usize {
    if uniform {
        return bits::packed_bytes(residuals, u32::from(widths[0]));
    }
    let lengths = (0..residuals).step_by(BLOCK).map(|start| BLOCK.min(residuals - start));
    widths.iter().zip(lengths).map(|(&width, length)| bits::packed_bytes(length, u32::from(width))).sum()
}
