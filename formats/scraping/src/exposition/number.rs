//! Numbers as Go reads and writes them, because Prometheus does.

pub use promql::number::{general as format_go, open_metrics as format_bound};
use storage::histogram::NORMAL_NAN_BITS;

/// A sample's value. `None` if the bytes are not a number.
#[inline]
pub fn parse_value(bytes: &[u8]) -> Option<f64> {
    if let Some(value) = parse_decimal(bytes) {
        return Some(value);
    }
    let value: f64 = std::str::from_utf8(bytes).ok()?.parse().ok()?;
    Some(if value.is_nan() { f64::from_bits(NORMAL_NAN_BITS) } else { value })
}

/// Up to 15 digits with an optional point between them. A float holds them and the power of ten exactly, so the division rounds correctly.
#[inline]
fn parse_decimal(bytes: &[u8]) -> Option<f64> {
    if bytes.is_empty() || bytes.len() > 15 {
        return None;
    }
    let (mut number, mut decimals) = (0, 0);
    for (at, byte) in bytes.iter().enumerate() {
        match byte {
            b'0'..=b'9' => number = number * 10 + i64::from(byte - b'0'),
            b'.' if decimals == 0 && at + 1 < bytes.len() => decimals = (bytes.len() - at - 1) as u32,
            _ => return None,
        }
    }
    Some(if decimals == 0 { number as f64 } else { number as f64 / 10i64.pow(decimals) as f64 })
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
            assert_eq!(format_bound(value), expected);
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
            let read = parse_value(format_go(value).as_bytes()).unwrap();
            prop_assert!(read.to_bits() == value.to_bits() || value.is_nan());
        }

        #[test]
        fn short_decimals_are_read_as_the_standard_library_reads_them(text in "[0-9]{0,9}\\.?[0-9]{0,9}\\.?") {
            prop_assert_eq!(parse_value(text.as_bytes()).map(f64::to_bits), text.parse::<f64>().ok().map(f64::to_bits));
        }
    }
}
