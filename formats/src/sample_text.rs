//! A lossless text form of sample values, for exports that will be imported again. Numbers use the shortest digits that parse to the same
//! bits. Non-finite values are words: `Infinity`, `-Infinity`, `NaN` for the ordinary NaN, `StaleNaN` for the stale marker, and `NaN:` with
//! sixteen hexadecimal digits for any other NaN.

use model::hex;
use model::histogram::Histogram;
use model::sample::STALE_MARKER_BITS;
use storage::histogram::{Encoded, NORMAL_NAN_BITS, ordinary};

use crate::number::push_value;

/// A number as digits; anything else as [`word`].
pub fn push_sample_text(out: &mut Vec<u8>, value: f64) {
    match word(value) {
        None => push_value(out, value),
        Some(word) => out.extend_from_slice(word.as_bytes()),
    }
}

/// The word for a non-finite value.
pub fn word(value: f64) -> Option<String> {
    if value.is_finite() {
        return None;
    }
    Some(match value.to_bits() {
        NORMAL_NAN_BITS => "NaN".to_string(),
        STALE_MARKER_BITS => "StaleNaN".to_string(),
        _ if value == f64::INFINITY => "Infinity".to_string(),
        _ if value == f64::NEG_INFINITY => "-Infinity".to_string(),
        bits => format!("NaN:{bits:016x}"),
    })
}

/// Reads what [`push_sample_text`] writes, and what others write: `Inf`, `+Inf`, `nan`, any notation of a number.
pub fn parse_sample_text(text: &str) -> Option<f64> {
    if text == "StaleNaN" {
        return Some(f64::from_bits(STALE_MARKER_BITS));
    }
    if let Some(digits) = text.strip_prefix("NaN:") {
        let bits = u64::from_str_radix(digits, 16).ok()?;
        let value = f64::from_bits(bits);
        return value.is_nan().then_some(ordinary(value));
    }
    let value: f64 = text.parse().ok()?;
    Some(if value.is_nan() { f64::from_bits(NORMAL_NAN_BITS) } else { value })
}

/// Puts `NaN` and the infinities into quotes, however they are spelled. JSON has no such words, but Python's `json` writes `Infinity`, Go's
/// `fmt` (vmctl 1.145) `+Inf`, and C's `printf` `-nan`.
pub(crate) fn quote_non_finite(json: &[u8]) -> Vec<u8> {
    let (mut out, mut rest, mut is_in_text) = (Vec::with_capacity(json.len()), json, false);
    while let Some(&byte) = rest.first() {
        let sign = usize::from(matches!(byte, b'+' | b'-'));
        let is_next = |word: &[u8]| rest.get(sign..sign + word.len()).is_some_and(|next| next.eq_ignore_ascii_case(word));
        let word = [&b"nan"[..], b"infinity", b"inf"].into_iter().find(|word| !is_in_text && is_next(word));
        let length = word.map_or(1 + usize::from(byte == b'\\'), |word| sign + word.len()).min(rest.len());
        let quote = word.map(|_| &b'"');
        out.extend(quote.into_iter().chain(&rest[..length]).chain(quote));
        is_in_text ^= byte == b'"';
        rest = &rest[length..];
    }
    out
}

/// What the text of a native histogram begins with; hexadecimal digits of its stored form follow.
const HISTOGRAM_PREFIX: &str = "histogram:";

/// Appends a native histogram.
pub fn push_histogram_text(out: &mut Vec<u8>, histogram: &Histogram) {
    out.extend_from_slice(HISTOGRAM_PREFIX.as_bytes());
    out.extend_from_slice(hex::encode(&histogram.encoded()).as_bytes());
}

/// Parses the output of [`push_histogram_text`]. `None` if the text lacks the histogram prefix, otherwise the histogram or an error.
pub fn parse_histogram_text(text: &str) -> Option<Result<Histogram, String>> {
    let digits = text.strip_prefix(HISTOGRAM_PREFIX)?;
    let Some(bytes) = hex::decode(digits) else {
        return Some(Err("a histogram in other than pairs of hexadecimal digits".to_string()));
    };
    let histogram = Histogram::decode(&bytes).map_err(|error| error.to_string());
    Some(histogram.and_then(|histogram| histogram.validate().map(|()| histogram).map_err(|problem| problem.to_string())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn text(value: f64) -> String {
        let mut out = Vec::new();
        push_sample_text(&mut out, value);
        String::from_utf8(out).expect("UTF-8")
    }

    #[test]
    fn what_is_no_number_has_a_word() {
        let cases = [
            (f64::INFINITY, "Infinity"),
            (f64::NEG_INFINITY, "-Infinity"),
            (f64::from_bits(NORMAL_NAN_BITS), "NaN"),
            (f64::from_bits(STALE_MARKER_BITS), "StaleNaN"),
            (f64::from_bits(0x7ff8_0000_0000_0000), "NaN:7ff8000000000000"),
            (-0.0, "-0"),
            (0.1 + 0.2, "0.30000000000000004"),
        ];
        for (value, expected) in cases {
            assert_eq!(text(value), expected);
        }
        for (other, bits) in [("Inf", f64::INFINITY.to_bits()), ("+Inf", f64::INFINITY.to_bits()), ("nan", NORMAL_NAN_BITS)] {
            assert_eq!(parse_sample_text(other).map(f64::to_bits), Some(bits));
        }
        for wrong in ["", "many", "NaN:", "NaN:0", "NaN:3ff0000000000000"] {
            assert_eq!(parse_sample_text(wrong), None, "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn every_value_reads_back_to_the_same_bits(bits in prop_oneof![any::<u64>(), 0x7ff0_0000_0000_0000u64.., Just(STALE_MARKER_BITS)]) {
            let value = ordinary(f64::from_bits(bits));
            prop_assert_eq!(parse_sample_text(&text(value)).map(f64::to_bits), Some(value.to_bits()));
        }
    }
}
