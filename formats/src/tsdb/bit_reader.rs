//! The inverse of [`super::bit_writer`]. `None` means that the bits ended or do not form a number.

use crate::tsdb::bit_writer::VARBIT_WIDTHS;

pub struct BitReader<'a> {
    bytes: std::slice::Iter<'a, u8>,
    /// The lowest `held_bits` of it are not taken yet.
    held: u64,
    /// Below 8 between calls.
    held_bits: u32,
}

impl<'a> BitReader<'a> {
    pub fn new(bytes: &'a [u8]) -> BitReader<'a> {
        BitReader { bytes: bytes.iter(), held: 0, held_bits: 0 }
    }

    /// The next `count` bits, 64 at most.
    #[inline]
    pub fn take(&mut self, count: u32) -> Option<u64> {
        if count > 32 {
            let high = self.take_short(count - 32)?;
            return Some(high << 32 | self.take_short(32)?);
        }
        self.take_short(count)
    }

    #[inline]
    fn take_short(&mut self, count: u32) -> Option<u64> {
        while self.held_bits < count {
            self.held = self.held << 8 | u64::from(*self.bytes.next()?);
            self.held_bits += 8;
        }
        self.held_bits -= count;
        Some(self.held >> self.held_bits & ((1 << count) - 1))
    }

    /// Consumes ones and the zero after them, or `most` ones, and returns their number.
    #[inline]
    pub fn take_ones(&mut self, most: u32) -> Option<u32> {
        let mut ones = 0;
        while ones < most && self.take_short(1)? == 1 {
            ones += 1;
        }
        Some(ones)
    }

    pub fn take_varint(&mut self) -> Option<u64> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.take_short(8)?;
            value |= (byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    pub fn take_signed_varint(&mut self) -> Option<i64> {
        self.take_varint().map(storage::varint::unzigzag)
    }

    pub fn take_varbit(&mut self) -> Option<u64> {
        match self.take_ones(VARBIT_WIDTHS.len() as u32)? {
            0 => Some(0),
            ones => self.take(VARBIT_WIDTHS[ones as usize - 1]),
        }
    }

    pub fn take_varbit_signed(&mut self) -> Option<i64> {
        match self.take_ones(VARBIT_WIDTHS.len() as u32)? {
            0 => Some(0),
            ones => self.take_signed(VARBIT_WIDTHS[ones as usize - 1]),
        }
    }

    /// A number of n bits reaches from -2^(n-1)+1 to 2^(n-1).
    #[inline]
    pub fn take_signed(&mut self, count: u32) -> Option<i64> {
        let value = self.take(count)?;
        let is_negative = count < 64 && value > 1 << (count - 1);
        Some(if is_negative { value.wrapping_sub(1 << count) as i64 } else { value as i64 })
    }
}
