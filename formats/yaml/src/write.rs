//! Writes a tree as text, in blocks, as Go's YAML library lays it out.

use super::node::{Kind, Node};

/// The document, with a line break at its end.
pub fn write(node: &Node) -> String {
    let mut out = String::new();
    match &node.kind {
        Kind::Map(entries) if !entries.is_empty() => write_block(node, 0, &mut out),
        Kind::List(elements) if !elements.is_empty() => write_block(node, 0, &mut out),
        _ => write_inline(node, &mut out),
    }
    if !out.ends_with('\n') {
        out.push('\n');
    }
    out
}

/// A list or map that is not empty; the first line is not indented, because the caller has already done so.
fn write_block(node: &Node, indent: usize, out: &mut String) {
    let start_line = |place: usize, out: &mut String| {
        if place > 0 {
            out.extend(std::iter::repeat_n(' ', indent));
        }
    };
    match &node.kind {
        Kind::Map(entries) => {
            for (place, (key, value)) in entries.iter().enumerate() {
                start_line(place, out);
                write_text(&key.name, out);
                out.push(':');
                write_value(value, indent, out);
            }
        }
        Kind::List(elements) => {
            for (place, element) in elements.iter().enumerate() {
                start_line(place, out);
                out.push_str("- ");
                if is_block(element) {
                    write_block(element, indent + 2, out);
                } else {
                    write_inline(element, out);
                    out.push('\n');
                }
            }
        }
        _ => write_inline(node, out),
    }
}

/// Writes the value after a key. Lists are not indented further than their key.
fn write_value(value: &Node, indent: usize, out: &mut String) {
    if !is_block(value) {
        out.push(' ');
        write_inline(value, out);
        out.push('\n');
        return;
    }
    let indent = if matches!(value.kind, Kind::List(_)) { indent } else { indent + 2 };
    out.push('\n');
    out.extend(std::iter::repeat_n(' ', indent));
    write_block(value, indent, out);
}

fn is_block(node: &Node) -> bool {
    match &node.kind {
        Kind::Map(entries) => !entries.is_empty(),
        Kind::List(elements) => !elements.is_empty(),
        _ => false,
    }
}

fn write_inline(node: &Node, out: &mut String) {
    match &node.kind {
        Kind::Null => out.push_str("null"),
        Kind::Scalar { text, is_plain: true } => out.push_str(text),
        Kind::Scalar { text, is_plain: false } => write_text(text, out),
        Kind::Map(_) => out.push_str("{}"),
        Kind::List(_) => out.push_str("[]"),
    }
}

fn write_text(text: &str, out: &mut String) {
    if is_safe(text) {
        out.push_str(text);
        return;
    }
    out.push('"');
    for character in text.chars() {
        match character {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\t' => out.push_str("\\t"),
            '\r' => out.push_str("\\r"),
            other if other.is_control() || matches!(other, '\u{2028}' | '\u{2029}' | '\u{feff}') => {
                out.push_str(&format!("\\U{:08x}", u32::from(other)));
            }
            other => out.push(other),
        }
    }
    out.push('"');
}

/// Whether a string parses back unchanged without quotes.
fn is_safe(text: &str) -> bool {
    let starts_well = text.starts_with(|first: char| first.is_alphanumeric() || matches!(first, '/' | '_' | '$' | '(' | '.' | '<' | '+'));
    let has_marks = text.contains(": ") || text.contains(" #") || text.ends_with([' ', ':']) || text.starts_with("<<");
    let is_simple = text.chars().all(|character| !character.is_control() && !matches!(character, '\u{2028}' | '\u{2029}' | '\u{feff}'));
    let words = ["null", "true", "false", "yes", "no", "on", "off", "y", "n", ".nan", ".inf", "+.inf"];
    let is_word = words.iter().any(|word| text.eq_ignore_ascii_case(word));
    // What begins with a digit or a sign may be a number or a time.
    let is_number = text.starts_with(|first: char| first.is_ascii_digit() || matches!(first, '.' | '+')) && !has_letter_unit(text);
    starts_well && !has_marks && is_simple && !is_word && !is_number
}

/// `15s` and `10.0.0.1:9090` are strings to every YAML parser.
fn has_letter_unit(text: &str) -> bool {
    let is_duration = text.ends_with(['s', 'm', 'h', 'd', 'w', 'y', 'B']) && text.starts_with(|first: char| first.is_ascii_digit());
    let is_hexadecimal = text.starts_with("0x") || text.starts_with("0b") || text.starts_with("0o");
    is_duration && !is_hexadecimal
}
