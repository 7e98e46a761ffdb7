//! Looks at JSON before `serde_json` does: repairs what only Go accepts, and tells how large its tree would be.

/// The memory of the parts of a JSON tree; see [`tree_bytes`].
pub const OBJECT_BYTES: usize = 1280;
const ARRAY_BYTES: usize = 256;
pub const VALUE_BYTES: usize = 96;

/// Replaces the escapes of lone surrogates, which JavaScript writes for an emoji that was cut in half, by `\ufffd`.
pub fn replace_lone_surrogates(json: &mut [u8]) {
    let unit = |json: &[u8], at: usize| {
        let digits = json.get(at..at + 6)?.strip_prefix(b"\\u")?;
        u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
    };
    let mut at = 0;
    while at < json.len() {
        at += match unit(json, at) {
            Some(0xd800..0xdc00) if matches!(unit(json, at + 6), Some(0xdc00..0xe000)) => 12,
            Some(0xd800..0xe000) => {
                json[at..at + 6].copy_from_slice(b"\\ufffd");
                6
            }
            _ => 1 + usize::from(json[at] == b'\\'),
        };
    }
}

/// The bytes of a JSON text that are no part of a string. The text need not be valid.
pub fn outside_strings(text: &[u8]) -> impl Iterator<Item = u8> {
    let (mut is_in_string, mut is_escaped) = (false, false);
    text.iter().copied().filter(move |byte| {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_in_string = !is_in_string,
            _ => return !is_in_string,
        }
        false
    })
}

/// An upper bound for the memory of a JSON text as a tree of `serde_json::Value`, and of a copy of it, without its strings. It can be two
/// hundred times the text.
pub fn tree_bytes(text: &[u8]) -> usize {
    let bytes = |byte| match byte {
        b'{' => OBJECT_BYTES,
        b'[' => ARRAY_BYTES,
        b',' | b':' => VALUE_BYTES,
        _ => 0,
    };
    outside_strings(text).map(bytes).sum()
}

/// Whether a JSON text from outside may be parsed into a tree without a budget: it has no more than a few thousand objects.
pub fn is_small_tree(text: &[u8]) -> bool {
    tree_bytes(text) <= 8 << 20
}

/// An upper bound on the length of a string in JSON.
pub fn json_bytes(text: &str) -> usize {
    let escaped = |byte: u8| if byte < 0x20 { 5 } else { usize::from(byte == b'"' || byte == b'\\') };
    text.len() + text.bytes().map(escaped).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_stands_outside_strings_makes_a_tree_large() {
        let objects = "{},".repeat(100_000);
        assert!(!is_small_tree(format!(r#"["\\",{objects}1]"#).as_bytes()));
        assert!(is_small_tree(format!(r#"["\",{objects}"]"#).as_bytes()));
    }
}
