//! Numbers as Go reads and writes them, because Prometheus does.

use storage::histogram::NORMAL_NAN_BITS;

/// A sample's value. `None` if the bytes are not a number.
#[inline]
pub fn parse_value(bytes: &[u8]) -> Option<f64> {
    if let Some(whole) = parse_digits(bytes) {
        return Some(whole as f64);
    }
    let value: f64 = std::str::from_utf8(bytes).ok()?.parse().ok()?;
    Some(if value.is_nan() { f64::from_bits(NORMAL_NAN_BITS) } else { value })
}

/// Up to 15 digits, which a float holds exactly.
#[inline]
fn parse_digits(bytes: &[u8]) -> Option<u64> {
    if bytes.is_empty() || bytes.len() > 15 {
        return None;
    }
    let mut number = 0;
    for byte in bytes {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        number = number * 10 + u64::from(digit);
    }
    Some(number)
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
        fn numbers_read_back(value: f64) {
            let read = parse_value(model::number::general(value).as_bytes()).unwrap();
            prop_assert!(read.to_bits() == value.to_bits() || value.is_nan());
        }
    }
}
