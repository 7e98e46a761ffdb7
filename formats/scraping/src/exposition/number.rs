//! Numbers as Go reads and writes them, because Prometheus does.

use storage::histogram::NORMAL_NAN_BITS;

/// A sample's value. `None` if the bytes are not a number.
#[inline]
pub fn parse_value(bytes: &[u8]) -> Option<f64> {
    let value: f64 = std::str::from_utf8(bytes).ok()?.parse().ok()?;
    Some(if value.is_nan() { f64::from_bits(NORMAL_NAN_BITS) } else { value })
}

/// The usual value: digits, perhaps with a point, before a line break or a space. Returns it with its length in bytes.
/// `None` for anything else, and for more than 15 digits: up to there, digits and power are exact, so that their quotient is rounded correctly.
#[inline(always)]
pub fn parse_plain_decimal(bytes: &[u8]) -> Option<(f64, usize)> {
    const POWERS: [f64; 16] = [1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15];
    let (number, whole) = append_digits(0, bytes)?;
    let (value, length) = match bytes.get(whole)? {
        b'.' => {
            let (number, decimals) = append_digits(number, &bytes[whole + 1..])?;
            (number as i64 as f64 / POWERS.get(decimals)?, whole + 1 + decimals)
        }
        _ => (number as i64 as f64, whole),
    };
    (whole > 0 && length < 16 && matches!(bytes.get(length)?, b'\n' | b' ')).then_some((value, length))
}

/// The value in the rest of a line that has only a space and a number, and the bytes up to the next line.
#[inline(always)]
pub fn parse_lone_value(bytes: &[u8]) -> Option<(f64, usize)> {
    /// Enough for the shortest form of any float.
    const LENGTH_MAX: usize = 32;
    let bytes = bytes.strip_prefix(b" ")?;
    let (value, length) = parse_plain_decimal(bytes).or_else(|| {
        let length = memchr::memchr(b'\n', &bytes[..bytes.len().min(LENGTH_MAX)])?;
        Some((parse_value(&bytes[..length])?, length))
    })?;
    (bytes[length] == b'\n').then_some((value, length + 2))
}

/// Appends up to 16 digits at the start of `bytes` to a number, which may wrap, and counts them. `None` near the end of `bytes`.
#[inline(always)]
fn append_digits(mut number: u64, bytes: &[u8]) -> Option<(u64, usize)> {
    const POWERS: [u64; 9] = [1, 10, 100, 1_000, 10_000, 100_000, 1_000_000, 10_000_000, 100_000_000];
    let mut length = 0;
    for word in bytes.first_chunk::<16>()?.as_chunks().0 {
        let word = u64::from_le_bytes(*word) ^ every_byte(b'0');
        // The highest bit of the first byte that is no digit; carries disturb only later ones.
        let others = (word.wrapping_add(every_byte(0x80 - 10)) | word) & every_byte(0x80);
        let count = others.trailing_zeros() as usize / 8;
        if count > 0 {
            number = number.wrapping_mul(POWERS[count]).wrapping_add(eight_digits(word << (64 - 8 * count)));
        }
        length += count;
        if count < 8 {
            break;
        }
    }
    Some((number, length))
}

const fn every_byte(byte: u8) -> u64 {
    u64::from_le_bytes([byte; 8])
}

/// The number whose digits are these bytes, the most significant in the lowest. Neighbours are joined three times.
#[inline(always)]
fn eight_digits(digits: u64) -> u64 {
    let twos = (digits.wrapping_mul(10 << 8 | 1) >> 8) & 0x00ff_00ff_00ff_00ff;
    let fours = (twos.wrapping_mul(100 << 16 | 1) >> 16) & 0x0000_ffff_0000_ffff;
    fours.wrapping_mul(10_000 << 32 | 1) >> 32
}

/// Converts fractional seconds to milliseconds. NaN and infinity are rejected; a value beyond 64 bits becomes the largest timestamp, which
/// no store accepts.
pub fn parse_seconds(bytes: &[u8]) -> Option<i64> {
    let seconds: f64 = std::str::from_utf8(bytes).ok()?.parse().ok()?;
    seconds.is_finite().then_some((seconds * 1000.0) as i64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn bounds_are_written_as_go_does() {
        let cases = [(1.0, "1.0"), (0.5, "0.5"), (1e6, "1e+06"), (1e5, "100000.0"), (1e21, "1e+21"), (1e-5, "1e-05"), (0.0001, "0.0001")];
        for (value, expected) in cases.into_iter().chain([(f64::INFINITY, "+Inf"), (0.0, "0.0"), (123456789.0, "1.23456789e+08")]) {
            assert_eq!(model::number::open_metrics(value), expected);
        }
    }

    #[test]
    fn times_of_openmetrics_are_seconds() {
        assert_eq!(parse_seconds(b"1700000000.123"), Some(1_700_000_000_123));
        assert_eq!(parse_seconds(b"1e300"), Some(i64::MAX));
        assert_eq!(parse_seconds(b"NaN"), None);
    }

    proptest! {
        #[test]
        fn plain_decimals_are_read_as_by_the_general_parser(text in "[0-9]{0,17}|[0-9]{0,9}[.][0-9]{0,9}|[0-9.:/eé+-]{0,6}") {
            let is_plain = text.len() < 16 && !text.starts_with('.') && text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
            let expected = parse_value(text.as_bytes()).filter(|_| is_plain).map(|value| (value, text.len()));
            prop_assert_eq!(parse_plain_decimal(format!("{text}\n1.2 and the next line").as_bytes()), expected);
        }

        #[test]
        fn numbers_read_back(value: f64) {
            let read = parse_value(model::number::general(value).as_bytes()).unwrap();
            prop_assert!(read.to_bits() == value.to_bits() || value.is_nan());
        }
    }
}
