//! Bits: fixed-width packing in blocks of 64 integers, and a stream of variable-length codes.
//!
//! Value `i` of a block of width `w` takes the bits `i*w .. (i+1)*w`, least significant first, so a full
//! block takes exactly `8*w` bytes and a shorter last one `ceil(n*w/8)`.

/// Integers in a full block.
pub const BLOCK: usize = 64;

/// Bytes of `count` values of `width` bits.
#[inline]
pub const fn packed_bytes(count: usize, width: u32) -> usize {
    (count * width as usize).div_ceil(8)
}

/// The bits needed for `value`; none for 0.
#[inline(always)]
pub const fn bit_length(value: u64) -> u32 {
    64 - value.leading_zeros()
}

/// All ones in the lowest `width` bits.
#[inline(always)]
pub const fn mask(width: u32) -> u64 {
    if width == 0 { 0 } else { u64::MAX >> (64 - width) }
}

/// Appends the lowest `width` bits of each of up to 64 `values`.
#[inline(always)]
pub fn pack(values: &[u64], width: u32, out: &mut Vec<u8>) {
    debug_assert!(values.len() <= BLOCK && width <= 64, "{} values of {width} bits", values.len());
    if width == 0 {
        return;
    }
    let start = out.len();
    let mask = mask(width);
    let mut word = 0u64;
    let mut filled = 0;
    for value in values {
        let value = value & mask;
        word |= value << filled;
        filled += width;
        if filled >= 64 {
            out.extend_from_slice(&word.to_le_bytes());
            filled -= 64;
            word = if filled == 0 { 0 } else { value >> (width - filled) };
        }
    }
    out.extend_from_slice(&word.to_le_bytes());
    out.truncate(start + packed_bytes(values.len(), width));
}

/// Unpacks the first `count` values of a block of `width` bits. The other values are unspecified, as are those beyond the end of `bytes`.
#[inline(always)]
pub fn unpack(bytes: &[u8], width: u32, count: usize, values: &mut [u64; BLOCK]) {
    assert!(width <= 64, "{width} bits");
    let values = &mut values[..count.next_multiple_of(8)];
    // Eight bytes of slack let every value be read as one word, whatever its position.
    let needed = packed_bytes(values.len(), width) + 8;
    let mut padded;
    let bytes = if bytes.len() >= needed {
        bytes
    } else {
        padded = [0; 8 * BLOCK + 8];
        padded[..bytes.len()].copy_from_slice(bytes);
        &padded
    };
    match width as usize {
        0 => values.fill(0),
        width @ 1..=8 => unpack_narrow::<8>(bytes, width, values),
        width @ 9..=16 => unpack_narrow::<4>(bytes, width, values),
        width @ 17..=28 => unpack_narrow::<2>(bytes, width, values),
        width @ 29..=56 => unpack_narrow::<1>(bytes, width, values),
        _ => unpack_wide(bytes, width, values),
    }
}

/// For widths at which one load of eight bytes has `PER_WORD` values. Eight values take exactly `width` bytes, so every group of eight
/// begins at a byte and needs the same shifts.
#[inline(always)]
fn unpack_narrow<const PER_WORD: usize>(bytes: &[u8], width: usize, values: &mut [u64]) {
    let mask = mask(width as u32);
    let byte_of = |index: usize| index / PER_WORD * PER_WORD * width / 8;
    // `black_box`, because the compiler does not vectorize the shifts if it sees how they are computed.
    let shifts: [u64; 8] = std::hint::black_box(std::array::from_fn(|index| (index * width - 8 * byte_of(index)) as u64));
    for (group, values) in values.as_chunks_mut::<8>().0.iter_mut().enumerate() {
        let bytes = &bytes[group * width..][..width + 8];
        let mut words = [0; 8];
        for (index, word) in words.iter_mut().enumerate() {
            *word = word_at(bytes, byte_of(index));
        }
        for ((value, word), shift) in values.iter_mut().zip(words).zip(shifts) {
            *value = word >> shift & mask;
        }
    }
}

fn unpack_wide(bytes: &[u8], width: u32, values: &mut [u64]) {
    let mask = mask(width);
    let mut position = 0usize;
    for value in values {
        let index = (position >> 6) * 8;
        let shift = (position & 63) as u32;
        let low = word_at(bytes, index) >> shift;
        let high = if shift + width > 64 { word_at(bytes, index + 8) << (64 - shift) } else { 0 };
        *value = (low | high) & mask;
        position += width as usize;
    }
}

#[inline(always)]
fn word_at(bytes: &[u8], index: usize) -> u64 {
    // Invariant: a slice of eight bytes is an array of eight bytes.
    let word: [u8; 8] = bytes[index..index + 8].try_into().expect("eight bytes were sliced");
    u64::from_le_bytes(word)
}

/// Appends codes of any bit length to a byte vector, least significant bit first.
pub struct BitWriter<'a> {
    out: &'a mut Vec<u8>,
    word: u64,
    filled: u32,
}

impl<'a> BitWriter<'a> {
    /// A stream that begins at the end of `out`.
    pub fn new(out: &'a mut Vec<u8>) -> Self {
        Self { out, word: 0, filled: 0 }
    }

    /// Writes the lowest `width` bits of `value`; `width` is at most 64.
    pub fn put(&mut self, value: u64, width: u32) {
        let value = value & mask(width);
        self.word |= value.checked_shl(self.filled).unwrap_or(0);
        if self.filled + width < 64 {
            self.filled += width;
            return;
        }
        self.out.extend_from_slice(&self.word.to_le_bytes());
        self.word = value.checked_shr(64 - self.filled).unwrap_or(0);
        self.filled = self.filled + width - 64;
    }

    /// Writes an exponential Golomb code of order `order`: `order + 1` bits for numbers below `2^order`, and two more for each doubling.
    /// `value` is below `2^63` and `order` below 63.
    pub fn put_golomb(&mut self, value: u64, order: u32) {
        let shifted = value + (1 << order);
        let extra = bit_length(shifted) - 1 - order;
        self.put(1 << (extra % 64), extra + 1);
        self.put(shifted, extra + order);
    }

    /// Fills up the last byte.
    pub fn finish(self) {
        let bytes = self.filled.div_ceil(8) as usize;
        self.out.extend_from_slice(&self.word.to_le_bytes()[..bytes]);
    }
}

/// Bits of the code that [`BitWriter::put_golomb`] writes.
#[inline]
pub const fn golomb_length(value: u64, order: u32) -> u32 {
    2 * (bit_length(value + (1 << order)) - 1 - order) + 1 + order
}

/// Reads a stream of [`BitWriter`]. Beyond the end it reads zeros.
#[derive(Clone, Copy)]
pub struct BitReader<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl<'a> BitReader<'a> {
    /// A stream over `bytes`.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, position: 0 }
    }

    /// At least the next 57 bits.
    #[inline]
    fn peek(&self) -> u64 {
        let index = self.position >> 3;
        let word = match self.bytes.get(index..).and_then(|rest| rest.first_chunk::<8>()) {
            Some(bytes) => u64::from_le_bytes(*bytes),
            None => {
                let rest = self.bytes.get(index..).unwrap_or_default();
                let mut padded = [0; 8];
                padded[..rest.len()].copy_from_slice(rest);
                u64::from_le_bytes(padded)
            }
        };
        word >> (self.position & 7)
    }

    /// The next `width` bits; `width` is at most 64.
    #[inline]
    pub fn take(&mut self, width: u32) -> u64 {
        if width > 56 {
            let low = self.take(32);
            return low | self.take(width - 32) << 32;
        }
        let value = self.peek() & mask(width);
        self.position += width as usize;
        value
    }

    /// The next two exponential Golomb codes; none when the bits are no codes.
    #[inline]
    pub fn take_golomb_pair(&mut self, first_order: u32, second_order: u32) -> Option<(u64, u64)> {
        let word = self.peek();
        let (first, first_length) = short_golomb(word, first_order);
        if first_length < 40 {
            let (second, second_length) = short_golomb(word >> first_length, second_order);
            if first_length + second_length <= 56 {
                self.position += (first_length + second_length) as usize;
                return Some((first, second));
            }
        }
        Some((self.take_golomb(first_order)?, self.take_golomb(second_order)?))
    }

    /// The next exponential Golomb code; none when the bits are no code.
    #[inline]
    pub fn take_golomb(&mut self, order: u32) -> Option<u64> {
        let mut extra = 0;
        let mut word = self.peek();
        while word & mask(32) == 0 {
            extra += 32;
            if extra > 64 {
                return None;
            }
            self.position += 32;
            word = self.peek();
        }
        let zeros = word.trailing_zeros();
        extra += zeros;
        self.position += zeros as usize + 1;
        let width = extra + order;
        if width > 63 {
            return None;
        }
        let shifted = self.take(width) | 1 << width;
        Some(shifted - (1 << order))
    }
}

/// The code at the beginning of `word` and its length; the code is right only if it lies within the word.
#[inline(always)]
fn short_golomb(word: u64, order: u32) -> (u64, u32) {
    let zeros = word.trailing_zeros();
    let width = zeros + order;
    let top = 1u64.wrapping_shl(width);
    let low = word.wrapping_shr(zeros + 1) & top.wrapping_sub(1);
    ((low | top).wrapping_sub(1 << order), zeros + 1 + width)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn values_come_back(values in prop::collection::vec(any::<u64>(), 1..=BLOCK), width in 0u32..=64, slack in 0usize..20) {
            let mut bytes = vec![];
            pack(&values, width, &mut bytes);
            prop_assert_eq!(bytes.len(), packed_bytes(values.len(), width));
            bytes.extend(std::iter::repeat_n(0xff, slack));
            let mut unpacked = [1; BLOCK];
            unpack(&bytes, width, values.len(), &mut unpacked);
            for (value, unpacked) in values.iter().zip(unpacked) {
                prop_assert_eq!(value & mask(width), unpacked);
            }
        }

        #[test]
        fn codes_come_back(values in prop::collection::vec((any::<u64>(), 1u32..64, 0u32..16), 0..100)) {
            let mut bytes = vec![9];
            let mut writer = BitWriter::new(&mut bytes);
            let mut length = 0;
            for &(value, shift, order) in &values {
                writer.put_golomb(value >> shift, order);
                writer.put(value, shift);
                length += golomb_length(value >> shift, order) + shift;
            }
            writer.finish();
            prop_assert_eq!(bytes.len(), 1 + length.div_ceil(8) as usize);
            let mut reader = BitReader::new(&bytes[1..]);
            for &(value, shift, order) in &values {
                prop_assert_eq!(reader.take_golomb(order), Some(value >> shift));
                prop_assert_eq!(reader.take(shift), value & mask(shift));
            }
        }

        #[test]
        fn pairs_of_codes_come_back(values in prop::collection::vec((any::<[u64; 2]>(), 1u32..64, 0u32..16), 0..100)) {
            let mut bytes = vec![];
            let mut writer = BitWriter::new(&mut bytes);
            for &([first, second], shift, order) in &values {
                writer.put_golomb(first >> shift, order);
                writer.put_golomb(second >> (64 - shift) >> 1, 16 - order);
            }
            writer.finish();
            let mut reader = BitReader::new(&bytes);
            for &([first, second], shift, order) in &values {
                prop_assert_eq!(reader.take_golomb_pair(order, 16 - order), Some((first >> shift, second >> (64 - shift) >> 1)));
            }
        }

        #[test]
        fn any_bytes_read(bytes: Vec<u8>, order in 0u32..16) {
            let mut reader = BitReader::new(&bytes);
            while reader.take_golomb(order).is_some() {}
            let mut reader = BitReader::new(&bytes);
            while reader.take_golomb_pair(order, 3).is_some() {}
        }

        #[test]
        fn any_bytes_unpack(bytes in prop::collection::vec(any::<u8>(), 0..600), width in 0u32..=64) {
            unpack(&bytes, width, BLOCK, &mut [0; BLOCK]);
        }
    }
}
