//! What Go's YAML library reads, but libyaml and `&str` do not.
//!
//! Go takes `\'` in a double-quoted string for `'`, and a colon before `,`, `]` or `}` for the end of a plain scalar (`[host:]`). libyaml
//! rejects both. A text that it rejects is therefore read again with stand-ins for those backslashes and colons, which are put back in each
//! scalar. A stand-in is one character, so positions stay the same.

use std::io;

use super::events::Style;

/// Unicode reserves these for the internal use of programs.
const BACKSLASH: char = '\u{fdd0}';
const COLON: char = '\u{fdd1}';

/// The text of a file: UTF-8, or UTF-16 after a byte order mark, as Windows PowerShell writes it. Fails with `InvalidData` otherwise.
pub fn decode(bytes: Vec<u8>) -> io::Result<String> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| match bytes.as_chunks::<2>() {
        (pairs, []) => char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<String, _>>().ok(),
        _ => None,
    };
    let text = match bytes.as_slice() {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ => String::from_utf8(bytes).ok(),
    };
    text.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the file is neither UTF-8 nor UTF-16; save it as UTF-8"))
}

/// The text with stand-ins; `None` if it needs none, or has these characters itself.
pub(super) fn with_stand_ins(text: &str) -> Option<String> {
    let (mut replaced, mut is_escaped) = (String::with_capacity(text.len()), false);
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        replaced.push(match (character, characters.peek()) {
            (BACKSLASH | COLON, _) => return None,
            ('\\', Some('\'')) if !is_escaped => BACKSLASH,
            (':', Some(',' | ']' | '}')) => COLON,
            _ => character,
        });
        is_escaped = character == '\\' && !is_escaped;
    }
    (replaced != text).then_some(replaced)
}

/// A scalar of a text with stand-ins, as it was meant.
pub(super) fn restored(scalar: &str, style: Style) -> String {
    scalar.replace(BACKSLASH, if style == Style::DoubleQuoted { "" } else { "\\" }).replace(COLON, ":")
}
