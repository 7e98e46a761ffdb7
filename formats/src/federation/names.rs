//! Names for scrapers that support only classic names: the escaping schemes of Prometheus 3.
//! <https://prometheus.io/docs/instrumenting/escaping_schemes/>

use std::borrow::Cow;
use std::collections::HashSet;

use model::labels::{Label, METRIC_NAME, is_legacy_metric_name};
use scraping::exposition::Escaping;

/// Escapes a name by a scheme.
pub fn escaped(name: &str, escaping: Escaping) -> Cow<'_, str> {
    match escaping {
        Escaping::AllowUtf8 => Cow::Borrowed(name),
        Escaping::Underscores if is_legacy_metric_name(name) => Cow::Borrowed(name),
        Escaping::Underscores => replaced(name, |_, out| out.push('_')),
        Escaping::Dots => replaced_all(name, |character, is_valid, out| match character {
            '_' => out.push_str("__"),
            '.' => out.push_str("_dot_"),
            valid if is_valid => out.push(valid),
            _ => out.push_str("__"),
        }),
        Escaping::Values if is_legacy_metric_name(name) => Cow::Borrowed(name),
        Escaping::Values => {
            let escaped = replaced_all(name, |character, is_valid, out| match character {
                '_' => out.push_str("__"),
                valid if is_valid => out.push(valid),
                other => out.push_str(&format!("_{:x}_", u32::from(other))),
            });
            Cow::Owned(format!("U__{escaped}"))
        }
    }
}

/// The escaped names of a series' labels, with their values. A name that escaping makes equal to another gets its position as a suffix:
/// Prometheus fails a whole scrape for one duplicate.
pub fn escaped_labels(labels: &[Label], escaping: Escaping) -> impl Iterator<Item = (Cow<'_, str>, &str)> {
    let mut taken: Option<HashSet<Cow<str>>> = None;
    labels.iter().enumerate().map(move |(position, label)| {
        let mut name = escaped_label_name(&label.name, escaping);
        if *name != *label.name {
            let taken = taken.get_or_insert_with(|| {
                let names = labels.iter().map(|label| &*label.name);
                names.filter(|name| escaped_label_name(name, escaping) == *name).chain([METRIC_NAME]).map(Cow::Borrowed).collect()
            });
            while !taken.insert(name.clone()) {
                name = format!("{name}_{position}").into();
            }
        }
        (name, &*label.value)
    })
}

/// Unlike the name of a metric, a classic label name has no colons.
fn escaped_label_name(name: &str, escaping: Escaping) -> Cow<'_, str> {
    let name = escaped(name, escaping);
    if escaping != Escaping::AllowUtf8 && name.contains(':') { name.replace(':', "_").into() } else { name }
}

fn is_valid(position: usize, character: char) -> bool {
    character.is_ascii_alphabetic() || matches!(character, '_' | ':') || position > 0 && character.is_ascii_digit()
}

/// Replaces only what is not valid.
fn replaced<'a>(name: &'a str, replace: impl Fn(char, &mut String)) -> Cow<'a, str> {
    replaced_all(name, |character, is_valid, out| if is_valid { out.push(character) } else { replace(character, out) })
}

fn replaced_all<'a>(name: &'a str, push: impl Fn(char, bool, &mut String)) -> Cow<'a, str> {
    let mut out = String::with_capacity(name.len() + 8);
    for (position, character) in name.chars().enumerate() {
        push(character, is_valid(position, character), &mut out);
    }
    Cow::Owned(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_scheme_has_its_own_way() {
        let cases = [
            ("up", "up", "up", "up"),
            ("http_requests:rate5m", "http_requests:rate5m", "http__requests:rate5m", "http_requests:rate5m"),
            ("http.status_code", "http_status_code", "http_dot_status__code", "U__http_2e_status__code"),
            ("9lives", "_lives", "__lives", "U___39_lives"),
            ("a b", "a_b", "a__b", "U__a_20_b"),
            ("日x", "_x", "__x", "U___65e5_x"),
        ];
        for (name, underscores, dots, values) in cases {
            assert_eq!(escaped(name, Escaping::Underscores), underscores);
            assert_eq!(escaped(name, Escaping::Dots), dots);
            assert_eq!(escaped(name, Escaping::Values), values);
            assert_eq!(escaped(name, Escaping::AllowUtf8), name);
        }
    }
}
