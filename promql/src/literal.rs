//! What literals mean: numbers and strings, read as Go and Prometheus read them.

use std::fmt::Write;

use model::quote::quote;

/// A number in any notation of the language: `1_000`, `0x1f`, `0b11`, `0o17`, `017` (octal), `1e3`, `.5`, `Inf`, `nan`.
pub fn parse_number(text: &str) -> Result<f64, String> {
    if let Some(integer) = parse_integer(text) {
        // A float has 53 bits; larger integers are rounded, as everywhere in the language.
        #[allow(clippy::cast_precision_loss)]
        return Ok(integer as f64);
    }
    let refused = |why: &str| format!("strconv.ParseFloat: parsing {}: {why}", quote(text));
    if !underscores_separate_digits(text) {
        return Err(refused("invalid syntax"));
    }
    let value: f64 = text.replace('_', "").parse().map_err(|_| refused("invalid syntax"))?;
    if value.is_infinite() && text.bytes().any(|byte| byte.is_ascii_digit()) {
        return Err(refused("value out of range"));
    }
    Ok(value)
}

/// An integer with the prefixes of Go's literals; a leading zero alone means octal.
fn parse_integer(text: &str) -> Option<i64> {
    if !underscores_separate_digits(text) {
        return None;
    }
    let digits = text.replace('_', "");
    let (sign_and_digits, radix) = match digits.as_bytes() {
        [b'0', b'x' | b'X', ..] => (&digits[2..], 16),
        [b'0', b'b' | b'B', ..] => (&digits[2..], 2),
        [b'0', b'o' | b'O', ..] => (&digits[2..], 8),
        [b'0', _, ..] => (&digits[1..], 8),
        _ => (&digits[..], 10),
    };
    let unsigned = !sign_and_digits.starts_with(['+', '-']);
    if unsigned { i64::from_str_radix(sign_and_digits, radix).ok() } else { None }
}

/// An underscore must be between two digits, or between the prefix of the base and a digit.
fn underscores_separate_digits(text: &str) -> bool {
    if !text.contains('_') {
        return true;
    }
    let bytes = text.as_bytes();
    let prefixed = bytes.len() > 2 && bytes[0] == b'0' && bytes[1].is_ascii_alphabetic();
    let is_digit =
        |at: Option<usize>| at.and_then(|at| bytes.get(at)).is_some_and(|byte| byte.is_ascii_hexdigit() || prefixed && byte == &bytes[1]);
    let mut underscores = bytes.iter().enumerate().filter(|&(_, &byte)| byte == b'_').map(|(at, _)| at);
    underscores.all(|at| is_digit(at.checked_sub(1)) && is_digit(Some(at + 1)))
}

/// Seconds as a length of time in milliseconds: rounded to nanoseconds and then truncated, as Prometheus does in two steps.
pub fn seconds_to_millis(seconds: f64) -> i64 {
    // Saturates beyond 292 years, which callers refuse before.
    #[allow(clippy::cast_possible_truncation)]
    let nanos = (seconds * 1e9).round() as i64;
    nanos / 1_000_000
}

/// The text of a string literal: quotes off, escapes resolved, except in backquotes. Escapes denote bytes, which together must be valid
/// UTF-8.
pub fn unquote(literal: &str) -> Result<String, String> {
    String::from_utf8(unquote_bytes(literal)?).map_err(|_| refused_literal(literal))
}

/// The bytes of a string literal, which need not be UTF-8.
pub fn unquote_bytes(literal: &str) -> Result<Vec<u8>, String> {
    let refused = || refused_literal(literal);
    let delimiter = literal.chars().next().filter(|first| "\"'`".contains(*first)).ok_or_else(refused)?;
    let inner = literal[1..].strip_suffix(delimiter).ok_or_else(refused)?;
    if delimiter == '`' || !inner.contains('\\') {
        return if inner.contains(delimiter) { Err(refused()) } else { Ok(inner.as_bytes().to_vec()) };
    }
    let mut bytes = Vec::with_capacity(inner.len());
    let mut characters = inner.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => push_escaped(&mut bytes, &mut characters, delimiter).ok_or_else(refused)?,
            _ if character == delimiter => return Err(refused()),
            _ => bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    Ok(bytes)
}

fn refused_literal(literal: &str) -> String {
    format!("error unquoting string {}: invalid syntax", quote(literal))
}

/// Resolves the escape whose backslash was just taken.
fn push_escaped(bytes: &mut Vec<u8>, characters: &mut std::str::Chars<'_>, delimiter: char) -> Option<()> {
    let escaped = characters.next()?;
    let byte = match escaped {
        'a' => 0x07,
        'b' => 0x08,
        'f' => 0x0c,
        'n' => b'\n',
        'r' => b'\r',
        't' => b'\t',
        'v' => 0x0b,
        '\\' => b'\\',
        _ if escaped == delimiter => u8::try_from(delimiter).ok()?,
        'x' => u8::try_from(take_code(characters, 0, 2, 16)?).ok()?,
        '0'..='7' => u8::try_from(take_code(characters, escaped.to_digit(8)?, 2, 8)?).ok()?,
        'u' | 'U' => {
            let digits = if escaped == 'u' { 4 } else { 8 };
            let code = char::from_u32(take_code(characters, 0, digits, 16)?)?;
            bytes.extend_from_slice(code.encode_utf8(&mut [0; 4]).as_bytes());
            return Some(());
        }
        _ => return None,
    };
    bytes.push(byte);
    Some(())
}

fn take_code(characters: &mut std::str::Chars<'_>, first: u32, digits: usize, radix: u32) -> Option<u32> {
    let mut code = first;
    for _ in 0..digits {
        code = code.checked_mul(radix)?.checked_add(characters.next()?.to_digit(radix)?)?;
    }
    Some(code)
}

/// A description of `value` with six decimals, as Go's `%f` has it.
pub fn format_fixed(value: f64) -> String {
    let mut text = String::new();
    // Writing to a String cannot fail.
    let _ = match value {
        f64::INFINITY => write!(text, "+Inf"),
        f64::NEG_INFINITY => write!(text, "-Inf"),
        _ => write!(text, "{value:.6}"),
    };
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_the_notations_of_go() {
        let cases = [
            ("1", 1.0),
            ("1_000", 1000.0),
            ("0x1f", 31.0),
            ("0X_1f", 31.0),
            ("0755", 493.0),
            ("08", 8.0),
            ("0o17", 15.0),
            ("1e3", 1000.0),
            ("1_0e1_0", 1e11),
            (".5", 0.5),
            ("5.", 5.0),
            ("Inf", f64::INFINITY),
            ("9223372036854775808", 9_223_372_036_854_775_808.0),
        ];
        for (text, value) in cases {
            assert_eq!(parse_number(text), Ok(value), "{text}");
        }
        assert!(parse_number("nAn").is_ok_and(f64::is_nan));
        assert_eq!(parse_number("1e400"), Err(r#"strconv.ParseFloat: parsing "1e400": value out of range"#.to_owned()));
        assert_eq!(parse_number("0x"), Err(r#"strconv.ParseFloat: parsing "0x": invalid syntax"#.to_owned()));
    }

    #[test]
    fn strings_lose_quotes_and_escapes() {
        let cases = [
            (r#""a\nb""#, "a\nb"),
            (r"'it\'s'", "it's"),
            (r#"'"'"#, "\""),
            (r"`a\nb`", r"a\nb"),
            (r#""\u00e9\xc3\xa9\303\251\U0001f600""#, "\u{e9}\u{e9}\u{e9}\u{1f600}"),
        ];
        for (literal, text) in cases {
            assert_eq!(unquote(literal).as_deref(), Ok(text), "{literal}");
        }
        for literal in [r#""\xff""#, r#""\'""#, "\"", "\"a", r#""a"b""#] {
            assert!(unquote(literal).is_err(), "{literal}");
        }
    }
}
