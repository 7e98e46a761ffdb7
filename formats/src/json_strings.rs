//! Finds overlong strings before serde reads them: its errors quote a string in full, at up to six times its size.

/// No name, value or number comes near this.
pub const STRING_BYTES_MAX: usize = 1 << 20;

/// An upper bound for the longest string or number of `json`; 0 only if none has more than [`STRING_BYTES_MAX`]. It reads few bytes of
/// usual JSON.
fn long_token_bytes(json: &[u8]) -> usize {
    const STEP: usize = STRING_BYTES_MAX / 2;
    // A quotation mark without a backslash before it begins or ends a string, and usual JSON has one every few bytes.
    let has_border = |part: &[u8; STEP]| part.windows(2).any(|pair| pair[0] != b'\\' && pair[1] == b'"');
    match json.as_chunks().0.split(has_border).map(<[_]>::len).max() {
        Some(parts @ 1..) => (parts + 2) * STEP,
        _ => 0,
    }
}

/// The most of `json` that serde buffers at once, unless that is little: a string, a number, or a byte for each open bracket of a value that
/// it skips.
pub fn buffered_bytes_max(json: &[u8]) -> usize {
    let brackets = json.iter().filter(|byte| matches!(byte, b'[' | b'{')).count();
    // Callers count four copies. The list of brackets is not copied, but may have twice the capacity that it needs.
    long_token_bytes(json).max(brackets / 2)
}

/// Whether JSON, or its valid beginning, has a string of more than [`STRING_BYTES_MAX`], apart from the bytes that are exempt.
pub fn has_long_string(json: &[u8], is_exempt: impl Fn(&u8) -> bool) -> bool {
    if long_token_bytes(json) == 0 {
        return false;
    }
    let (mut bytes, mut length) = (json.iter(), None);
    while let Some(&byte) = bytes.next() {
        length = match (byte, length) {
            (b'"', None) => Some(0),
            (b'"', Some(_)) | (_, None) => None,
            (b'\\', Some(length)) => bytes.next().map(|_| length + 2),
            (_, Some(length)) => Some(length + usize::from(!is_exempt(&byte))),
        };
        if length > Some(STRING_BYTES_MAX) {
            return true;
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
            assert_eq!(has_long_string(format!(r#"["{}"]"#, unit.repeat(STRING_BYTES_MAX)).as_bytes(), |_| false), is_long, "{unit}");
        }
        assert!(!has_long_string(format!(r#"["a"{}]"#, ",1".repeat(STRING_BYTES_MAX)).as_bytes(), |_| false));
    }
}
