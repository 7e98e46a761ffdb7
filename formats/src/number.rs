//! Numbers as Prometheus writes them in JSON: Go's `strconv.FormatFloat(v, 'f', -1, 64)`, and `'e'` for very small and
//! very large values. Both Go and Rust print the shortest digits that read back to the same bits, so only the layout
//! differs: Go's exponent has a sign and at least two digits.

use std::io::Write;

/// The ASCII digit 0 in each of eight bytes.
const ZEROS: u64 = u64::from_ne_bytes([b'0'; 8]);

/// Appends a sample value: `1.5`, `1e-07`, `1e+21`, `NaN`, `+Inf`, `-Inf`.
#[inline]
pub fn push_value(out: &mut Vec<u8>, value: f64) {
    // Most gauges have a few decimals. Up to 15 digits, only one decimal number reads back as the value, so it is the shortest.
    let thousandths = (value * 1e3 + 0.5) as u64;
    if thousandths < 100_000_000_000 && (thousandths as f64 / 1e3).to_bits() == value.to_bits() {
        push_thousandths(out, thousandths);
    } else {
        push_any_value(out, value);
    }
}

/// Appends a number below 10^8 that is given in thousandths, without trailing zeros after the point.
#[inline]
fn push_thousandths(out: &mut Vec<u8>, thousandths: u64) {
    let whole = eight_digits((thousandths / 1000) as u32);
    let leading_zeros = (whole | 1 << 56).trailing_zeros() / 8;
    push_prefix(out, (whole | ZEROS) >> (8 * leading_zeros), 8 - leading_zeros);
    let fraction = eight_digits((thousandths % 1000) as u32) >> 32;
    push_prefix(out, (fraction | ZEROS) & !0xff | u64::from(b'.'), 8 - fraction.leading_zeros() / 8);
}

/// The decimal digits of a number below 10^8, one in each byte, with the first in the lowest. Each step splits all parts at once.
#[inline]
fn eight_digits(number: u32) -> u64 {
    let fours = u64::from(number / 10_000) | u64::from(number % 10_000) << 32;
    // x * 5243 >> 19 is x / 100 for x below 10 000, and x * 103 >> 10 is x / 10 for x below 100.
    let hundreds = ((fours * 5243) >> 19) & 0x7f_0000_007f;
    let twos = hundreds | (fours - hundreds * 100) << 16;
    let tens = ((twos * 103) >> 10) & 0x000f_000f_000f_000f;
    tens | (twos - tens * 10) << 8
}

/// Appends the lowest `length` bytes of `word`. Copying all eight needs neither a call nor a branch.
#[inline]
fn push_prefix(out: &mut Vec<u8>, word: u64, length: u32) {
    let end = out.len() + length as usize;
    out.extend_from_slice(&word.to_le_bytes());
    out.truncate(end);
}

fn push_any_value(out: &mut Vec<u8>, value: f64) {
    if value.is_nan() {
        out.extend_from_slice(b"NaN");
    } else if value.is_infinite() {
        out.extend_from_slice(if value > 0.0 { b"+Inf" } else { b"-Inf" });
    } else if is_small_integer(value) {
        push_integer(out, value as i64);
    } else if (1e-5..1e16).contains(&value.abs()) && value as i64 as f64 != value {
        // Several times faster than the standard library. Other values would get an exponent or ".0".
        out.extend_from_slice(zmij::Buffer::new().format_finite(value).as_bytes());
    } else {
        let magnitude = value.abs();
        if magnitude != 0.0 && !(1e-6..1e21).contains(&magnitude) {
            push_exponent(out, value);
        } else {
            // Writing to a Vec cannot fail.
            let _ = write!(out, "{value}");
        }
    }
}

/// The same as a value of JSON, which has neither infinities nor NaN: they are written as strings.
pub fn push_json_value(out: &mut Vec<u8>, value: f64) {
    if value.is_finite() {
        push_value(out, value);
    } else {
        out.push(b'"');
        push_value(out, value);
        out.push(b'"');
    }
}

/// Appends `value` in Go's `'e'` layout with the shortest digits: `1e+00`, `-2.5e-07`.
pub fn push_exponent(out: &mut Vec<u8>, value: f64) {
    out.extend_from_slice(model::number::scientific(value).as_bytes());
}

/// Appends a timestamp in seconds: milliseconds appear only when there are any (`1435781451`, `1435781451.781`).
#[inline]
pub fn push_timestamp(out: &mut Vec<u8>, timestamp_ms: i64) {
    if timestamp_ms < 0 {
        out.push(b'-');
    }
    let magnitude = timestamp_ms.unsigned_abs();
    match magnitude / 1000 {
        // From 2001 to 2286.
        seconds @ 1_000_000_000..10_000_000_000 => {
            let last = (seconds % 100) as u8;
            out.extend_from_slice(&(eight_digits((seconds / 100) as u32) | ZEROS).to_le_bytes());
            out.extend_from_slice(&[b'0' + last / 10, b'0' + last % 10]);
        }
        seconds => push_integer(out, seconds as i64),
    }
    let milliseconds = magnitude % 1000;
    if milliseconds != 0 {
        let digit = |power: u64| b'0' + ((milliseconds / power) % 10) as u8;
        out.extend_from_slice(&[b'.', digit(100), digit(10), digit(1)]);
    }
}

/// Appends a decimal integer.
pub fn push_integer(out: &mut Vec<u8>, value: i64) {
    out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
}

/// A sample value as text; see [`push_value`].
pub fn value_text(value: f64) -> String {
    let mut out = Vec::with_capacity(24);
    push_value(&mut out, value);
    String::from_utf8_lossy(&out).into_owned()
}

fn is_small_integer(value: f64) -> bool {
    // -0.0 prints as "-0" in Go, which the integer path would lose.
    value.abs() < 1e15 && (value as i64 as f64).to_bits() == value.to_bits()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn values_look_as_go_writes_them() {
        let cases = [
            (0.0, "0"),
            (-0.0, "-0"),
            (1.0, "1"),
            (-17.0, "-17"),
            (0.1, "0.1"),
            (1e-6, "0.000001"),
            (9.99e-7, "9.99e-07"),
            (1e-7, "1e-07"),
            (1e20, "100000000000000000000"),
            (1e21, "1e+21"),
            (-1.5e300, "-1.5e+300"),
            (5e-324, "5e-324"),
            (f64::NAN, "NaN"),
            (f64::INFINITY, "+Inf"),
            (f64::NEG_INFINITY, "-Inf"),
            (1.7976931348623157e308, "1.7976931348623157e+308"),
            (0.30000000000000004, "0.30000000000000004"),
        ];
        for (value, text) in cases {
            assert_eq!(value_text(value), text, "{value:?}");
        }
    }

    #[test]
    fn alert_values_use_the_exponent_layout() {
        let mut out = Vec::new();
        push_exponent(&mut out, 1.0);
        out.push(b' ');
        push_exponent(&mut out, 0.25);
        assert_eq!(out, b"1e+00 2.5e-01");
    }

    #[test]
    fn timestamps_show_milliseconds_only_when_there_are_any() {
        for (ms, text) in
            [(1_435_781_451_781, "1435781451.781"), (1_435_781_451_000, "1435781451"), (-1_500, "-1.500"), (7, "0.007"), (0, "0")]
        {
            let mut out = Vec::new();
            push_timestamp(&mut out, ms);
            assert_eq!(String::from_utf8_lossy(&out), text);
        }
    }

    proptest! {
        #[test]
        fn short_decimals_and_timestamps_look_as_the_standard_library_writes_them(
            digits in 0u32..15, number in 0u64..1_000_000_000_000_000, decimals in 0i32..5, sign in prop::sample::select(vec![1.0, -1.0])
        ) {
            let number = number / 10u64.pow(digits);
            let value = sign * number as f64 / 10f64.powi(decimals);
            prop_assert_eq!(value_text(value), value.to_string());
            let mut out = Vec::new();
            push_timestamp(&mut out, number as i64 * 1000);
            prop_assert_eq!(out, number.to_string().into_bytes());
        }

        #[test]
        fn every_value_reads_back_to_the_same_bits(bits: u64) {
            let value = f64::from_bits(bits);
            let read: f64 = value_text(value).parse().expect("a printed value parses");
            prop_assert!(read.to_bits() == bits || (read.is_nan() && value.is_nan()));
        }
    }
}
