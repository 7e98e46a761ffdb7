//! Replacement templates as Go's `regexp.Expand` reads them.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use regex_automata::Span;
use regex_automata::util::captures::Captures;

/// Expands `template` with the groups of a match of `value`. `reserve` is called with the length in bytes before allocating.
pub(super) fn expand<E>(
    template: &str,
    value: &str,
    groups: &Captures,
    names: &[(String, usize)],
    reserve: impl FnOnce(usize) -> Result<(), E>,
) -> Result<String, E> {
    let by_name = OnceCell::new();
    let group = |name: &str| {
        let span = match group_number(name) {
            Some(index) => groups.get_group(index),
            None => by_name.get_or_init(|| matched_by_name(groups, names)).get(name).copied(),
        };
        span.and_then(|span| value.get(span.range())).unwrap_or("")
    };
    let mut length = 0usize;
    for_each_piece(template, &group, |piece| length = length.saturating_add(piece.len()));
    reserve(length)?;
    let mut expanded = String::with_capacity(length);
    for_each_piece(template, &group, |piece| expanded.push_str(piece));
    Ok(expanded)
}

/// Of groups that share a name, the first that matched is used.
fn matched_by_name<'n>(groups: &Captures, names: &'n [(String, usize)]) -> BTreeMap<&'n str, Span> {
    let mut matched = BTreeMap::new();
    for (name, index) in names {
        if let Some(span) = groups.get_group(*index) {
            matched.entry(name.as_str()).or_insert(span);
        }
    }
    matched
}

fn for_each_piece<'v>(template: &str, group: &impl Fn(&str) -> &'v str, mut each: impl FnMut(&str)) {
    let mut rest = template;
    while let Some((before, behind)) = rest.split_once('$') {
        each(before);
        rest = behind;
        if let Some(behind) = rest.strip_prefix('$') {
            each("$");
            rest = behind;
        } else if let Some((name, behind)) = group_name(rest) {
            each(group(name));
            rest = behind;
        } else {
            // No name follows: the dollar sign is a literal.
            each("$");
        }
    }
    each(rest);
}

/// The name after a dollar sign, and what follows it.
fn group_name(text: &str) -> Option<(&str, &str)> {
    let unbraced = text.strip_prefix('{');
    let from = unbraced.unwrap_or(text);
    let in_name = |character: char| character == '_' || character.is_alphanumeric();
    let end = from.find(|character| !in_name(character)).unwrap_or(from.len());
    let (name, behind) = from.split_at(end);
    let behind = if unbraced.is_some() { behind.strip_prefix('}')? } else { behind };
    (!name.is_empty()).then_some((name, behind))
}

/// Parses a name as a group number; with a leading zero it stays a name.
fn group_number(name: &str) -> Option<usize> {
    let plain = name == "0" || !name.starts_with('0');
    (plain && name.len() <= 8 && name.bytes().all(|byte| byte.is_ascii_digit())).then(|| name.parse().ok())?
}
