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
    let word = u128::from_le_bytes(*bytes.first_chunk()?) ^ every_byte(b'0');
    // The highest bit of each byte that is no digit.
    let others = (((word & every_byte(0x7f)) + every_byte(0x80 - 10)) | word) & every_byte(0x80);
    let whole = others.trailing_zeros() as usize / 8;
    let has_point = *bytes.get(whole)? == b'.';
    let length = std::hint::select_unpredictable(has_point, (others & others.wrapping_sub(1)).trailing_zeros() as usize / 8, whole);
    if whole == 0 || length >= 16 || !matches!(bytes[length], b'\n' | b' ') {
        return None;
    }
    // Close the gap of the point, and move the digits to the end.
    let (count, before_point) = (length - usize::from(has_point), (1 << (8 * whole)) - 1);
    let digits = (word & before_point | (word >> 8) & !before_point) << (8 * (16 - count));
    let number = eight_digits(digits as u64) * 100_000_000 + eight_digits((digits >> 64) as u64);
    Some((number as i64 as f64 / POWERS[count - whole], length))
}

const fn every_byte(byte: u8) -> u128 {
    u128::from_le_bytes([byte; 16])
}

/// The number whose digits are these bytes, the most significant in the lowest. Neighbours are joined three times.
#[inline(always)]
fn eight_digits(digits: u64) -> u64 {
    let twos = (digits * 10 + (digits >> 8)) & 0x00ff_00ff_00ff_00ff;
    let fours = (twos * 100 + (twos >> 16)) & 0x0000_ffff_0000_ffff;
    (fours * 10_000 + (fours >> 32)) & 0xffff_ffff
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
