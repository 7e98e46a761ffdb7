//! The classic syntax of matchers, which is lenient because users type it into forms and shells.

use super::{MatchOp, PlainMatcher};

/// The white space that Go's `\s` means.
fn is_space(character: char) -> bool {
    matches!(character, ' ' | '\t' | '\n' | '\r' | '\u{0c}')
}

/// Matchers separated by commas outside of double quotes. Braces around the list and a comma at its end are optional.
pub fn parse_list(input: &str) -> Result<Vec<PlainMatcher>, String> {
    let inner = input.strip_prefix('{').unwrap_or(input);
    let inner = inner.strip_suffix('}').unwrap_or(inner);
    let mut parts = split_at_commas(inner);
    if parts.last().is_some_and(|last| last.trim().is_empty()) {
        parts.pop();
    }
    parts.into_iter().map(parse).collect()
}

fn split_at_commas(text: &str) -> Vec<&str> {
    let (mut parts, mut begin) = (Vec::new(), 0);
    let (mut quoted, mut escaped) = (false, false);
    for (at, character) in text.char_indices() {
        match character {
            ',' if !quoted => {
                parts.push(&text[begin..at]);
                begin = at + 1;
            }
            '"' if !escaped => quoted = !quoted,
            _ => {}
        }
        escaped = character == '\\' && !escaped;
    }
    parts.push(&text[begin..]);
    parts
}

/// One matcher: a name, an operator, and a value with or without double quotes.
pub fn parse(input: &str) -> Result<PlainMatcher, String> {
    let bad_format = || format!("bad matcher format: {input}");
    let text = input.trim_matches(is_space);
    let name_end = text.find(|character: char| !is_name_character(character)).ok_or_else(bad_format)?;
    let (name, rest) = text.split_at(name_end);
    if name.is_empty() || name.starts_with(|first: char| first.is_ascii_digit()) {
        return Err(bad_format());
    }
    let rest = rest.trim_start_matches(is_space);
    let operators = [("=~", MatchOp::Regex), ("!~", MatchOp::NotRegex), ("!=", MatchOp::NotEqual), ("=", MatchOp::Equal)];
    let found = operators.iter().find_map(|(sign, operator)| Some((*operator, rest.strip_prefix(sign)?)));
    let (operator, raw) = found.ok_or_else(bad_format)?;
    Ok(PlainMatcher::new(name, operator, unescape(raw.trim_start_matches(is_space))?))
}

fn is_name_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_' || character == ':'
}

/// Unescapes `\"`, `\\` and `\n`; any other backslash is literal.
fn unescape(raw: &str) -> Result<String, String> {
    let refused = || format!("matcher value contains unescaped double quote: {raw}");
    let (mut rest, in_quotes) = raw.strip_prefix('"').map_or((raw, false), |rest| (rest, true));
    if in_quotes {
        rest = rest.strip_suffix('"').ok_or_else(refused)?;
    }
    let mut value = String::with_capacity(rest.len());
    let mut characters = rest.chars();
    while let Some(character) = characters.next() {
        match character {
            '"' => return Err(refused()),
            '\\' => match characters.next() {
                Some('n') => value.push('\n'),
                Some(escaped @ ('"' | '\\')) => value.push(escaped),
                Some(other) => value.extend(['\\', other]),
                // The quote that was cut off belonged to this backslash.
                None if in_quotes => return Err(refused()),
                None => value.push('\\'),
            },
            other => value.push(other),
        }
    }
    Ok(value)
}
