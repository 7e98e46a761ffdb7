//! The plan for a sequence of residuals: how many bits for each block, and which values do not fit.
//!
//! Residuals are signed. A [`Mapping`] turns them into small unsigned numbers, either around a reference
//! (zigzag) or upward from it (offset). A value that is too large for its block's width is an exception: its
//! lower bits stay in the block, the rest goes to a list. The planner chooses by estimated size.

use model::vectorized;

use crate::encoding::bits::{self, BLOCK};
use crate::encoding::varint;

/// How a residual becomes an unsigned number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mapping {
    /// `zigzag(residual - reference)`: for values on both sides of the reference.
    Around(i64),
    /// `residual - reference`: for values above the reference. Values below are exceptions.
    Above(i64),
}

impl Mapping {
    #[inline(always)]
    fn apply(self, residual: i64) -> u64 {
        match self {
            Self::Around(reference) => varint::zigzag(residual.wrapping_sub(reference)),
            Self::Above(reference) => residual.wrapping_sub(reference) as u64,
        }
    }

    /// Replaces `numbers` by the mapped residuals.
    #[inline(always)]
    pub(super) fn apply_to_all(self, residuals: &[i64], numbers: &mut Vec<u64>) {
        numbers.resize(residuals.len(), 0);
        for (number, &residual) in numbers.iter_mut().zip(residuals) {
            *number = self.apply(residual);
        }
    }

    pub(super) fn reference(self) -> i64 {
        match self {
            Self::Around(reference) | Self::Above(reference) => reference,
        }
    }

    fn reference_bytes(self) -> u32 {
        match self.reference() {
            0 => 0,
            reference => varint::len(varint::zigzag(reference)) as u32,
        }
    }
}

/// A chosen layout and what it costs.
#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) mapping: Mapping,
    /// One width for all blocks, or one for each.
    pub(super) uniform: bool,
    /// The widths, by block; when uniform only the first counts.
    pub(super) widths: Vec<u8>,
    /// An estimate of the bits it takes.
    bits: u32,
}

impl Default for Plan {
    fn default() -> Self {
        Self { mapping: Mapping::Around(0), uniform: true, widths: Vec::new(), bits: u32::MAX }
    }
}

impl Plan {
    pub(super) fn width_of(&self, block: usize) -> u32 {
        u32::from(self.widths[if self.uniform { 0 } else { block }])
    }
}

/// Finds plans. Holds buffers only.
#[derive(Default)]
pub(super) struct Planner {
    best: Plan,
    trial: Plan,
    sample: Vec<i64>,
    numbers: Vec<u64>,
}

impl Planner {
    /// The cheapest plan found for `residuals`.
    pub(super) fn plan(&mut self, residuals: &[i64]) -> &Plan {
        self.best.bits = u32::MAX;
        if residuals.is_empty() {
            self.best.mapping = Mapping::Around(0);
            self.best.uniform = true;
            self.best.widths.clear();
            self.best.widths.push(0);
            return &self.best;
        }
        let (median, low) = self.typical(residuals);
        let (least, low) = vectorized!((least_from(residuals, i64::MIN, median), least_from(residuals, low, median)));
        self.consider(residuals, Mapping::Around(0));
        if median != 0 {
            self.consider(residuals, Mapping::Around(median));
        }
        self.consider(residuals, Mapping::Above(least));
        if low != least {
            self.consider(residuals, Mapping::Above(low));
        }
        &self.best
    }

    /// A plan with one width, from a look at five of the `residuals` (at least one). Fills `numbers` with the mapped residuals.
    pub(super) fn guess(&mut self, residuals: &[i64], numbers: &mut Vec<u64>) -> &Plan {
        let mut some: [i64; 5] = std::array::from_fn(|part| residuals[residuals.len() * (2 * part + 1) / 10]);
        for (left, right) in SORTING_NETWORK {
            (some[left], some[right]) = (some[left].min(some[right]), some[left].max(some[right]));
        }
        let [_, lower, median, upper, _] = some;
        // Anything below is an outlier, such as a counter reset.
        let low = lower.saturating_sub(upper.saturating_sub(lower).saturating_mul(32));
        let (mapping, (width, bits)) = vectorized!({
            let mapping = if lower == upper { Mapping::Around(median) } else { Mapping::Above(least_from(residuals, low, median)) };
            mapping.apply_to_all(residuals, numbers);
            (mapping, cheapest(numbers, FRAME_BITS))
        });
        (self.best.mapping, self.best.uniform, self.best.bits) = (mapping, true, bits);
        self.best.widths.clear();
        self.best.widths.push(width);
        &self.best
    }

    /// From a sample: the median and a value below which residuals are outliers.
    fn typical(&mut self, residuals: &[i64]) -> (i64, i64) {
        self.sample.clear();
        let stride = residuals.len().div_ceil(32);
        self.sample.extend(residuals.iter().copied().step_by(stride));
        self.sample.sort_unstable();
        let at = |part: usize| self.sample[(self.sample.len() - 1) * part / 8];
        let spread = at(6).saturating_sub(at(2)).saturating_mul(4);
        (at(4), at(1).saturating_sub(spread))
    }

    fn consider(&mut self, residuals: &[i64], mapping: Mapping) {
        vectorized!({
            mapping.apply_to_all(residuals, &mut self.numbers);
            lay_out(&self.numbers, mapping, &mut self.trial);
        });
        if self.trial.bits < self.best.bits {
            std::mem::swap(&mut self.trial, &mut self.best);
        }
    }
}

/// The least residual that is not below `from`. The median is one of them.
#[inline(always)]
fn least_from(residuals: &[i64], from: i64, median: i64) -> i64 {
    residuals.iter().fold(median, |least, &it| least.min(if it >= from { it } else { median }))
}

/// Sorts five numbers without a branch.
const SORTING_NETWORK: [(usize, usize); 9] = [(0, 3), (1, 4), (0, 2), (1, 3), (0, 1), (2, 4), (1, 2), (3, 4), (2, 3)];

/// Bits of the frame around exceptions.
pub(super) const FRAME_BITS: u32 = 24;

/// A penalty in bits for each exception, so that only those that clearly save space are made.
const EXCEPTION_PENALTY: u32 = 3;

/// The cheapest width for `numbers` and its bits, packed values and exceptions together, with `frame_bits` if there are exceptions at all.
/// Negative numbers (below the reference) fit no width. The bits of exceptions are an estimate of what `exceptions` writes.
///
/// Each width that is tried takes one pass of vector instructions. There are usually two or three, which is faster than one histogram.
#[inline(always)]
pub(super) fn cheapest(numbers: &[u64], frame_bits: u32) -> (u8, u32) {
    let count = numbers.len() as u32;
    let (mut fitting, mut width) = fitting_into(numbers, 63);
    let below = count - fitting;
    let negative = numbers.iter().filter(|number| (**number as i64) < 0).take(below as usize);
    let below_lengths: u32 = negative.map(|number| 1 + bits::bit_length(!number)).sum();
    let mut best = (64, count * 64);
    // Widths are tried from wide to narrow. `lengths` sums the bit lengths of the non-negative numbers that do not fit.
    let mut lengths = 0;
    while fitting * 2 >= count {
        let exceptions = count - fitting;
        let mut bits = count * width;
        if let Some(gap) = count.checked_div(exceptions) {
            let upper_lengths = below_lengths + lengths - (exceptions - below) * width;
            bits += frame_bits + upper_lengths * 3 / 2 + exceptions * (2 + gap.ilog2() + EXCEPTION_PENALTY);
        }
        if bits <= best.1 {
            best = (width as u8, bits);
        }
        let Some(narrower) = width.checked_sub(1) else { break };
        let next = fitting_into(numbers, narrower);
        lengths += (fitting - next.0) * width;
        (fitting, width) = next;
    }
    best
}

/// How many numbers have at most `width` bits, and the bit length of the longest of them.
#[inline(always)]
fn fitting_into(numbers: &[u64], width: u32) -> (u32, u32) {
    let (mut count, mut all) = (0u64, 0);
    for &number in numbers {
        let fits = number >> width == 0;
        count += u64::from(fits);
        all |= if fits { number } else { 0 };
    }
    (count as u32, bits::bit_length(all))
}

#[inline(always)]
fn lay_out(numbers: &[u64], mapping: Mapping, plan: &mut Plan) {
    let (width, bits) = cheapest(numbers, FRAME_BITS);
    let (uniform_cost, blocks) = (8 + bits, numbers.len().div_ceil(BLOCK) as u32);
    let mut cost = uniform_cost;
    plan.widths.clear();
    if blocks > 1 {
        cost = 0;
        for block in numbers.chunks(BLOCK) {
            let (width, bits) = cheapest(block, FRAME_BITS / blocks);
            cost += 8 + bits;
            plan.widths.push(width);
        }
    }
    (plan.mapping, plan.uniform) = (mapping, uniform_cost <= cost);
    if plan.uniform {
        plan.widths.clear();
        plan.widths.push(width);
    }
    plan.bits = cost.min(uniform_cost) + 8 * mapping.reference_bytes();
}
