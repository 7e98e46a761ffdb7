//! Finds overlong strings before serde reads them: its errors quote a string in full, at up to six times its size.

/// No name, value or number comes near this.
pub const STRING_BYTES_MAX: usize = 1 << 20;

/// Whether JSON, or its valid beginning, has a string of more than [`STRING_BYTES_MAX`].
pub fn has_long_string(json: &[u8]) -> bool {
    // A quotation mark without a backslash before it begins or ends a string, and usual JSON has one every few bytes.
    let has_border = |part: &[u8]| part.windows(2).any(|pair| pair[0] != b'\\' && pair[1] == b'"');
    if json.chunks_exact(STRING_BYTES_MAX / 2).all(has_border) {
        return false;
    }
    let (mut bytes, mut start) = (json.iter().enumerate(), None);
    while let Some((at, byte)) = bytes.next() {
        match (byte, start) {
            (b'"', None) => start = Some(at),
            (b'"', Some(_)) => start = None,
            (_, Some(start)) if at - start > STRING_BYTES_MAX => return true,
            (b'\\', Some(_)) => drop(bytes.next()),
            _ => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_strings_count() {
        for (unit, is_long) in [("aa", true), (r#"\""#, true), (r#"",""#, false), (r#"\\","\\"#, false)] {
            assert_eq!(has_long_string(format!(r#"["{}"]"#, unit.repeat(STRING_BYTES_MAX)).as_bytes()), is_long, "{unit}");
        }
        assert!(!has_long_string(format!(r#"["a"{}]"#, ",1".repeat(STRING_BYTES_MAX)).as_bytes()));
    }
}
