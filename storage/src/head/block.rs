//! A block of samples of one series, encoded as they come.
//!
//! A block is two cache lines: 32 bytes of encoder state and 96 bytes of codes. Most values are decimals that change little from one scrape
//! to the next (`encoding::decimal`), and most scrapes come at regular intervals. So a sample takes one or two bytes, and a constant series
//! almost none. Other values are stored bit for bit. The format on disk is smaller, but needs a whole chunk at once.
//!
//! The bytes begin with an exponent, followed by the samples' codes. Their kinds are stored backwards from the end, four per byte, the
//! first in the lowest two bits. So a reader can locate four codes without reading them (Lemire et al., "Stream VByte", 2018).
//!
//! | kind | code |
//! |---|---|
//! | 0 | none: the mantissa is unchanged |
//! | 1, 2 | by how much the mantissa changed (zigzag), in one or two bytes |
//! | 3 | a byte that says what follows |
//!
//! | lower four bits of that byte | what follows |
//! |---|---|
//! | 0-8 | by how much the mantissa changed, in as many bytes |
//! | 9 | another exponent, one byte, and the whole mantissa, eight |
//! | 10 | the value's bits, eight bytes |
//!
//! Its upper four bits hold the delta-of-delta of the timestamp (zigzag); 15 means that it follows the value, as a varint. The first delta
//! is not stored; it is derived from the last.

use model::simd;

use crate::encoding::decimal;
use crate::encoding::varint::{unzigzag, zigzag};

/// No block.
pub(super) const NONE: u32 = u32::MAX;
const CODE_BYTES: usize = 96;
/// Memory of a block, and so of a series with a sample.
pub(crate) const BLOCK_BYTES: usize = size_of::<Block>();

/// The kind of sample whose first byte says what follows.
const OTHER: usize = 3;
const EXPONENT: u8 = 9;
const RAW: u8 = 10;
/// A delta-of-delta of at least this does not fit into its four bits.
const DISTANCE_FOLLOWS: u64 = 15;
/// The bits of the codes of each kind but the last.
const MASKS: [u64; 4] = [0, 0xff, 0xffff, 0];

#[derive(Clone, Copy)]
#[repr(C, align(64))]
pub(super) struct Block {
    pub first_ms: i64,
    /// The mantissa of the last decimal.
    mantissa: i64,
    /// The time from the first sample to the last, and the time between the last two.
    length_ms: u32,
    distance_ms: u32,
    /// The number of the block before it in its chain.
    pub previous: u32,
    /// At most 255, so that finding a sample among them stays cheap.
    pub count: u8,
    /// Bytes of the exponent and the codes.
    used: u8,
    /// The exponent of the last decimal.
    pub exponent: u8,
    /// Whether the last sample is stored as raw bits.
    ends_raw: bool,
    bytes: [u8; CODE_BYTES],
}

impl Block {
    /// An empty block, whose first sample probably has this exponent.
    pub fn new(exponent: u8) -> Self {
        let mut bytes = [0; CODE_BYTES];
        bytes[0] = exponent;
        Self { first_ms: 0, mantissa: 0, length_ms: 0, distance_ms: 0, previous: NONE, count: 0, used: 1, exponent, ends_raw: false, bytes }
    }

    /// The time of the last sample.
    pub fn last_ms(&self) -> i64 {
        self.first_ms.wrapping_add(i64::from(self.length_ms))
    }

    /// Prefetches both cache lines.
    #[inline]
    pub fn prefetch(&self) {
        simd::prefetch(&self.first_ms);
        simd::prefetch(&self.bytes[CODE_BYTES - 1]);
    }

    /// Whether the last sample is known to be this one.
    pub fn ends_with(&self, timestamp_ms: i64, bits: u64) -> bool {
        let value = self.mantissa as f64 / decimal::power(self.exponent);
        !self.ends_raw && self.last_ms() == timestamp_ms && value.to_bits() == bits
    }

    /// Appends a sample that is later than all others. False when the block is full.
    #[inline(always)]
    pub fn push(&mut self, timestamp_ms: i64, bits: u64) -> bool {
        self.push_regular(timestamp_ms, bits) || self.push_any(timestamp_ms, bits)
    }

    /// The fast path of `push`, for a decimal with the previous sample's distance and exponent; otherwise returns false. The width of a
    /// change cannot be predicted, so nothing branches on it.
    #[inline(always)]
    fn push_regular(&mut self, timestamp_ms: i64, bits: u64) -> bool {
        let Some(length_ms) = self.length_ms.checked_add(self.distance_ms) else { return false };
        if !(2..u8::MAX).contains(&self.count) || timestamp_ms != self.first_ms.wrapping_add(i64::from(length_ms)) {
            return false;
        }
        let Some(mantissa) = self.mantissa_of(f64::from_bits(bits)) else { return false };
        let change = zigzag(mantissa.wrapping_sub(self.mantissa));
        let width = (u64::BITS - change.leading_zeros()).div_ceil(8) as usize;
        let code = std::hint::select_unpredictable(width < OTHER, change, change << 8 | width as u64);
        let (from, kinds) = (usize::from(self.used), CODE_BYTES - 1 - usize::from(self.count) / 4);
        let end = from + width + usize::from(width >= OTHER);
        let Some(word) = self.bytes[from..].first_chunk_mut().filter(|_| width < 8 && end <= kinds) else { return false };
        // Unused bytes are zero. The word may reach into the kinds.
        *word = (u64::from_le_bytes(*word) | code).to_le_bytes();
        self.bytes[kinds] |= (width.min(OTHER) as u8) << (2 * (self.count % 4));
        (self.mantissa, self.length_ms, self.used, self.ends_raw) = (mantissa, length_ms, end as u8, false);
        self.count += 1;
        true
    }

    /// The mantissa of a value at the exponent of the last decimal. Most values are integers, which need no division.
    #[inline(always)]
    fn mantissa_of(&self, value: f64) -> Option<i64> {
        match self.exponent {
            0 => decimal::integer(value),
            exponent => decimal::mantissa(value, decimal::power(exponent)),
        }
    }

    #[inline(never)]
    fn push_any(&mut self, timestamp_ms: i64, bits: u64) -> bool {
        if self.count == 0 {
            self.first_ms = timestamp_ms;
        }
        let length_ms = timestamp_ms.checked_sub(self.first_ms).and_then(|length| u32::try_from(length).ok());
        let Some(length_ms) = length_ms.filter(|_| self.count < u8::MAX) else {
            return false;
        };
        let distance_ms = length_ms - self.length_ms;
        let is_even = distance_ms == self.distance_ms || self.count <= 1;
        let value = f64::from_bits(bits);
        let mantissa = self.mantissa_of(value);
        let change = mantissa.map_or(u64::MAX, |mantissa| zigzag(mantissa.wrapping_sub(self.mantissa)));
        let is_there = if is_even && change <= 0xffff {
            let width = usize::from(change > 0) + usize::from(change > 0xff);
            let is_there = self.put(width, (change as u16).to_le_bytes(), width);
            if is_there {
                (self.mantissa, self.ends_raw) = (self.mantissa.wrapping_add(unzigzag(change)), false);
            }
            is_there
        } else {
            let distance_change = if is_even { 0 } else { i64::from(distance_ms) - i64::from(self.distance_ms) };
            self.push_spelled_out(value, mantissa, zigzag(distance_change))
        };
        if is_there {
            (self.length_ms, self.distance_ms) = (length_ms, distance_ms);
        }
        is_there
    }

    /// Appends a value of the kind [`OTHER`].
    fn push_spelled_out(&mut self, value: f64, mantissa: Option<i64>, distance_change: u64) -> bool {
        let decimal = mantissa.map(|mantissa| (self.exponent, mantissa)).or_else(|| decimal::smallest(value));
        let (mut code, mut length) = match decimal {
            Some((exponent, mantissa)) if exponent == self.exponent => {
                let change = zigzag(mantissa.wrapping_sub(self.mantissa));
                let width = (u64::BITS - change.leading_zeros()).div_ceil(8);
                (u128::from(width) | u128::from(change) << 8, 1 + width as usize)
            }
            Some((exponent, mantissa)) => (u128::from(EXPONENT) | u128::from(exponent) << 8 | u128::from(mantissa as u64) << 16, 10),
            None => (u128::from(RAW) | u128::from(value.to_bits()) << 8, 9),
        };
        code |= u128::from(distance_change.min(DISTANCE_FOLLOWS)) << 4;
        if distance_change >= DISTANCE_FOLLOWS {
            put_varint(&mut code, &mut length, distance_change);
        }
        let is_there = self.put(OTHER, code.to_le_bytes(), length);
        if is_there {
            self.ends_raw = decimal.is_none();
            (self.exponent, self.mantissa) = decimal.unwrap_or((self.exponent, self.mantissa));
        }
        is_there
    }

    /// Writes a sample's kind and this many bytes of its code, whose other bytes are zero. False when the block is full.
    #[inline]
    fn put<const N: usize>(&mut self, kind: usize, code: [u8; N], length: usize) -> bool {
        let from = usize::from(self.used);
        let (kinds, slot) = (CODE_BYTES - 1 - usize::from(self.count) / 4, self.count % 4);
        if from + length > kinds {
            return false;
        }
        if let Some(place) = self.bytes[..kinds].get_mut(from..from + N) {
            place.copy_from_slice(&code);
        } else {
            self.bytes[from..from + length].copy_from_slice(&code[..length]);
        }
        self.bytes[kinds] |= (kind as u8) << (2 * slot);
        self.used += length as u8;
        self.count += 1;
        true
    }

    /// Decodes the samples, in order, into columns of exactly their number.
    #[inline]
    pub fn decode(&self, times: &mut [i64], values: &mut [f64]) {
        // Padded, so that eight bytes can be read at any position.
        let mut bytes = [0; 128];
        bytes[..CODE_BYTES].copy_from_slice(&self.bytes);
        let (distance, power) = (i64::from(self.distance_ms), decimal::power(bytes[0]));
        let mut reader = BlockReader { bytes, at: 1, time: self.first_ms.wrapping_sub(distance), distance, mantissa: 0, power };
        let (fours, last_times) = times.as_chunks_mut();
        let (four_values, last_values) = values.as_chunks_mut();
        let mut kinds = self.bytes.iter().rev().map(|kinds| usize::from(*kinds));
        for ((times, values), kinds) in fours.iter_mut().zip(four_values).zip(&mut kinds) {
            if kinds & kinds >> 1 & 0x55 == 0 {
                reader.plain(kinds, times, values);
            } else {
                for (place, (time, value)) in times.iter_mut().zip(values).enumerate() {
                    (*time, *value) = reader.next(kinds >> (2 * place) & 3);
                }
            }
        }
        let kinds = kinds.next().unwrap_or_default();
        for (place, (time, value)) in last_times.iter_mut().zip(last_values).enumerate() {
            (*time, *value) = reader.next(kinds >> (2 * place) & 3);
        }
        // Decoding started with the last distance instead of the first, so correct the times by the sum of the changes.
        let surplus = reader.distance.wrapping_sub(distance);
        if surplus != 0 {
            times.iter_mut().zip(0..).for_each(|(time, place)| *time = time.wrapping_sub(surplus.wrapping_mul(place)));
        }
    }

    /// The bits of the value at exactly this time. This runs for every sample of a retried write.
    pub fn find(&self, timestamp_ms: i64) -> Option<u64> {
        // Use the smallest buffers that suffice: zeroing them takes as long as decoding.
        match self.count {
            0..=16 => self.find_among::<16>(timestamp_ms),
            17..=64 => self.find_among::<64>(timestamp_ms),
            _ => self.find_among::<{ u8::MAX as usize }>(timestamp_ms),
        }
    }

    fn find_among<const COUNT_MAX: usize>(&self, timestamp_ms: i64) -> Option<u64> {
        let count = usize::from(self.count);
        let (mut times, mut values) = ([0; COUNT_MAX], [0.0; COUNT_MAX]);
        self.decode(&mut times[..count], &mut values[..count]);
        times[..count].iter().rposition(|time| *time == timestamp_ms).map(|at| values[at].to_bits())
    }

    /// All samples, in order.
    pub fn samples(&self) -> impl Iterator<Item = (i64, u64)> {
        let count = usize::from(self.count);
        let (mut times, mut values) = ([0; u8::MAX as usize], [0.0; u8::MAX as usize]);
        self.decode(&mut times[..count], &mut values[..count]);
        times.into_iter().zip(values.map(f64::to_bits)).take(count)
    }
}

/// A reader's position in a block.
struct BlockReader {
    bytes: [u8; 128],
    at: usize,
    time: i64,
    distance: i64,
    mantissa: i64,
    power: f64,
}

impl BlockReader {
    /// Eight bytes, the lowest first.
    #[inline(always)]
    fn word(&self, at: usize) -> u64 {
        self.bytes.get(at..).and_then(|rest| rest.first_chunk()).map_or(0, |word| u64::from_le_bytes(*word))
    }

    /// Decodes four samples, none of which is of the last kind. Only the additions depend on each other.
    #[inline(always)]
    fn plain(&mut self, kinds: usize, times: &mut [i64; 4], values: &mut [f64; 4]) {
        let (mut at, mut mantissa) = (self.at, self.mantissa);
        let mantissas: [i64; 4] = std::array::from_fn(|place| {
            let width = kinds >> (2 * place) & 3;
            let change = self.word(at) & MASKS[width];
            at += width;
            mantissa = mantissa.wrapping_add(unzigzag(change));
            mantissa
        });
        *times = std::array::from_fn(|place| self.time.wrapping_add(self.distance.wrapping_mul(place as i64 + 1)));
        // Mantissas of fractions are below 2^51.
        if self.power == 1.0 {
            *values = mantissas.map(|mantissa| mantissa as f64);
        } else {
            *values = mantissas.map(|mantissa| decimal::small_to_double(mantissa) / self.power);
        }
        (self.at, self.mantissa, self.time) = (at, mantissa, times[3]);
    }

    /// One sample of any kind.
    fn next(&mut self, kind: usize) -> (i64, f64) {
        if kind != OTHER {
            self.mantissa = self.mantissa.wrapping_add(unzigzag(self.word(self.at) & MASKS[kind]));
            self.at += kind;
            self.time = self.time.wrapping_add(self.distance);
            return (self.time, self.mantissa as f64 / self.power);
        }
        let (code, rest) = (self.bytes[self.at & 127], self.word(self.at + 1));
        self.at += 1;
        let mut raw = None;
        match code & 15 {
            EXPONENT => {
                self.power = decimal::power(rest as u8);
                self.mantissa = self.word(self.at + 1) as i64;
                self.at += 9;
            }
            RAW => {
                raw = Some(f64::from_bits(rest));
                self.at += 8;
            }
            width => {
                let change = if width == 0 { 0 } else { rest & u64::MAX >> (u64::BITS - 8 * u32::from(width)) };
                self.mantissa = self.mantissa.wrapping_add(unzigzag(change));
                self.at += usize::from(width);
            }
        }
        let mut change = u64::from(code >> 4);
        if change == DISTANCE_FOLLOWS {
            let (following, length) = varint(self.word(self.at));
            change = following;
            self.at += length;
        }
        self.distance = self.distance.wrapping_add(unzigzag(change));
        self.time = self.time.wrapping_add(self.distance);
        (self.time, raw.unwrap_or(self.mantissa as f64 / self.power))
    }
}

/// Appends a varint of at most 35 bits to a code.
#[inline]
fn put_varint(code: &mut u128, length: &mut usize, mut number: u64) {
    while number >= 0x80 {
        *code |= u128::from(number as u8 | 0x80) << (8 * *length);
        number >>= 7;
        *length += 1;
    }
    *code |= u128::from(number) << (8 * *length);
    *length += 1;
}

/// Reads that varint and returns it with its length in bytes.
#[inline]
fn varint(word: u64) -> (u64, usize) {
    let (mut number, mut length) = (0, 0);
    loop {
        let byte = word >> (8 * length) & 0xff;
        number |= (byte & 0x7f) << (7 * length);
        length += 1;
        if byte < 0x80 || length == 8 {
            return (number, length);
        }
    }
}
