//! Replacement templates as Go's `regexp.Expand` reads them.

use regex_automata::util::captures::Captures;

/// Expands `template` with the groups of a match of `value`. `reserve` is called with the length in bytes before allocating.
pub(super) fn expand<E>(
    template: &str,
    value: &str,
    groups: &Captures,
    names: &[(String, usize)],
    reserve: impl FnOnce(usize) -> Result<(), E>,
) -> Result<String, E> {
    let mut length = 0usize;
    for_each_piece(template, value, groups, names, |piece| length = length.saturating_add(piece.len()));
    reserve(length)?;
    let mut expanded = String::with_capacity(length);
    for_each_piece(template, value, groups, names, |piece| expanded.push_str(piece));
    Ok(expanded)
}

/// Of groups that share a name, the first that matched is used.
fn for_each_piece(template: &str, value: &str, groups: &Captures, names: &[(String, usize)], mut each: impl FnMut(&str)) {
    let mut rest = template;
    while let Some((before, behind)) = rest.split_once('$') {
        each(before);
        rest = behind;
        if let Some(behind) = rest.strip_prefix('$') {
            each("$");
            rest = behind;
        } else if let Some((name, behind)) = group_name(rest) {
            let of_name = || {
                let mut candidates = names.iter().filter(|(known, _)| known == name);
                candidates.find_map(|&(_, index)| groups.get_group(index))
            };
            let span = group_number(name).map_or_else(of_name, |index| groups.get_group(index));
            each(span.and_then(|span| value.get(span.range())).unwrap_or(""));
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
