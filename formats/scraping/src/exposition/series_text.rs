//! The series text of a line: `name{label="value"}`, `{"any name",label="value"}`, or a name alone.
//!
//! [`end`] finds its end without validating it; [`labels`] parses it strictly. Cached series need only the former.

use memchr::{memchr, memchr2, memchr3};
use model::labels::{LabelSet, METRIC_NAME, is_classic_label_name, is_legacy_metric_name};

use super::number;
use super::problem::{LABELS_MAX, Problem, check_entry};
use super::series_memory::Context;

#[inline(always)]
pub fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r')
}

/// The first position at or after `at` that is not a blank.
#[inline]
pub fn skip_blanks(bytes: &[u8], mut at: usize) -> usize {
    while bytes.get(at).copied().is_some_and(is_blank) {
        at += 1;
    }
    at
}

/// Whether the series text at the beginning of `bytes` can end at `end`: braces after blanks would still belong to it, or to a composite
/// value.
#[inline]
pub fn can_end(bytes: &[u8], end: usize) -> bool {
    let is_name_ended = (end > 0 && bytes[end - 1] == b'}') || bytes.get(end).copied().is_some_and(is_blank);
    is_name_ended && bytes.get(skip_blanks(bytes, end)) != Some(&b'{')
}

/// Where the series text at the beginning of `bytes` ends. The text format allows blanks before the brace.
pub fn end(bytes: &[u8], is_openmetrics: bool) -> Result<usize, Problem> {
    let is_end = |byte: &u8| is_blank(*byte) || matches!(byte, b'{' | b'\n');
    let name_end = bytes.iter().position(is_end).unwrap_or(bytes.len());
    let brace = if is_openmetrics { name_end } else { skip_blanks(bytes, name_end) };
    if bytes.get(brace) != Some(&b'{') {
        return Ok(name_end);
    }
    let mut at = brace + 1;
    loop {
        at += memchr2(b'"', b'}', &bytes[at..]).ok_or(Problem::Unterminated)?;
        if bytes[at] == b'}' {
            return Ok(at + 1);
        }
        at = quoted_end(bytes, at + 1).ok_or(Problem::Unterminated)? + 1;
    }
}

/// The position of the quote that closes a string starting at `at`.
pub fn quoted_end(bytes: &[u8], mut at: usize) -> Option<usize> {
    loop {
        at += memchr2(b'"', b'\\', bytes.get(at..)?)?;
        if bytes[at] == b'"' {
            return Some(at);
        }
        at += 2;
    }
}

/// The labels of a whole series text; empty ones are among them.
pub fn labels(text: &[u8], is_openmetrics: bool, context: Context) -> Result<LabelSet, Problem> {
    let text = std::str::from_utf8(check_entry(text)?).map_err(|_| Problem::NotUtf8)?;
    let (name, braces) = match text.find('{') {
        Some(brace) => (text[..brace].trim_end_matches([' ', '\t']), Some(&text[brace + 1..])),
        None => (text, None),
    };
    let mut labels = LabelSet::new();
    if !name.is_empty() {
        if !is_legacy_metric_name(name) {
            return Err(Problem::NoName);
        }
        labels.put(METRIC_NAME, name);
    }
    if let Some(braces) = braces {
        Braces { text: braces, at: 0, is_openmetrics }.read(&mut labels, true)?;
    }
    if labels.get(METRIC_NAME).is_empty() {
        return Err(Problem::NoName);
    }
    match context {
        Context::Histogram => write_as_number(&mut labels, "le"),
        Context::Summary => write_as_number(&mut labels, "quantile"),
        _ => {}
    }
    Ok(labels)
}

/// Whether the text has the common form `name{label="value",…}`, which [`labels`] would not change: no blanks, quoted names or backslashes,
/// and numbers already normalized. It does not check that the values are UTF-8.
pub fn is_plain(text: &[u8], context: Context) -> bool {
    let is_name = |name: &[u8], extra: u8| {
        name.first().is_some_and(|first| !first.is_ascii_digit())
            && name.iter().all(|&byte| byte.is_ascii_alphanumeric() || byte == b'_' || byte == extra)
    };
    let name_end = memchr(b'{', text).unwrap_or(text.len());
    if !is_name(&text[..name_end], b':') {
        return false;
    }
    let number = match context {
        Context::Histogram => "le",
        Context::Summary => "quantile",
        _ => "",
    };
    let Some(mut rest) = text.get(name_end + 1..) else { return true };
    while rest != b"}" {
        let Some(equals) = memchr(b'=', rest) else { return false };
        let (label, value) = (&rest[..equals], &rest[equals + 1..]);
        let Some((b'"', value)) = value.split_first() else { return false };
        let Some(end) = memchr3(b'"', b'\\', b'\n', value).filter(|end| value[*end] == b'"') else { return false };
        if !is_name(label, b'_') || (label == number.as_bytes() && !is_written_as_number(&value[..end])) {
            return false;
        }
        rest = match &value[end + 1..] {
            [b',', behind @ ..] => behind,
            behind @ [b'}'] => behind,
            _ => return false,
        };
    }
    true
}

fn is_written_as_number(value: &[u8]) -> bool {
    number::parse_value(value).is_none_or(|bound| model::number::open_metrics(bound).as_bytes() == value)
}

/// Parses an exemplar's labels, starting after the opening brace, and returns them with the position after the closing one.
pub fn exemplar_labels(text: &str) -> Result<(LabelSet, usize), Problem> {
    let mut labels = LabelSet::new();
    let mut braces = Braces { text, at: 0, is_openmetrics: true };
    braces.read(&mut labels, false)?;
    Ok((labels, braces.at))
}

/// Normalizes a numeric label. Otherwise a histogram's series would change when its target changes its format or library.
fn write_as_number(labels: &mut LabelSet, name: &str) {
    if let Some(bound) = number::parse_value(labels.get(name).as_bytes()) {
        labels.put(name, model::number::open_metrics(bound));
    }
}

struct Braces<'a> {
    text: &'a str,
    at: usize,
    is_openmetrics: bool,
}

impl<'a> Braces<'a> {
    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    fn skip_blanks(&mut self) {
        self.at = skip_blanks(self.text.as_bytes(), self.at);
        // The text format treats line breaks between labels as blanks.
        while !self.is_openmetrics && self.peek() == Some(b'\n') {
            self.at = skip_blanks(self.text.as_bytes(), self.at + 1);
        }
    }

    /// Reads to the closing brace. One quoted name may be the metric name.
    fn read(&mut self, labels: &mut LabelSet, may_name_metric: bool) -> Result<(), Problem> {
        loop {
            self.skip_blanks();
            if self.peek() == Some(b'}') {
                self.at += 1;
                return labels.sort().map_err(|name| if name == METRIC_NAME { Problem::TwoNames } else { Problem::TwoLabels(name) });
            }
            let is_quoted = self.peek() == Some(b'"');
            let name = if is_quoted { self.quoted()? } else { self.bare_name()?.to_owned() };
            self.skip_blanks();
            if is_quoted && self.peek() != Some(b'=') {
                if !may_name_metric || name.is_empty() {
                    return Err(Problem::NoLabelName);
                }
                labels.push_unsorted(METRIC_NAME, name);
            } else {
                self.value_of(name, labels)?;
            }
            if labels.len() > LABELS_MAX {
                return Err(Problem::TooManyLabels);
            }
            self.skip_blanks();
            match self.peek() {
                Some(b',') => self.at += 1,
                Some(b'}') => {}
                Some(_) if !self.is_openmetrics => {}
                _ => return Err(Problem::NoComma),
            }
        }
    }

    fn value_of(&mut self, name: String, labels: &mut LabelSet) -> Result<(), Problem> {
        if self.peek() != Some(b'=') {
            return Err(Problem::NoEquals);
        }
        self.at += 1;
        self.skip_blanks();
        if self.peek() != Some(b'"') {
            return Err(Problem::NoQuote);
        }
        let value = self.quoted()?;
        if name.is_empty() || name == METRIC_NAME {
            return Err(Problem::NoLabelName);
        }
        labels.push_unsorted(name, value);
        Ok(())
    }

    fn bare_name(&mut self) -> Result<&'a str, Problem> {
        let rest = &self.text[self.at..];
        let end = rest.bytes().position(|byte| !(byte.is_ascii_alphanumeric() || byte == b'_')).unwrap_or(rest.len());
        if !is_classic_label_name(&rest[..end]) {
            return Err(Problem::NoLabelName);
        }
        self.at += end;
        Ok(&rest[..end])
    }

    /// The cursor is at the first quotation mark.
    fn quoted(&mut self) -> Result<String, Problem> {
        let start = self.at + 1;
        let end = quoted_end(self.text.as_bytes(), start).ok_or(Problem::Unterminated)?;
        self.at = end + 1;
        let text = &self.text[start..end];
        if self.is_openmetrics && text.contains('\n') {
            return Err(Problem::Unterminated);
        }
        Ok(unescaped(text, true))
    }
}

/// `\n`, `\\` and, if `quotes`, `\"`. A backslash before anything else is literal: many targets write `C:\dir`.
pub fn unescaped(text: &str, quotes: bool) -> String {
    if memchr(b'\\', text.as_bytes()).is_none() {
        return text.to_owned();
    }
    let mut plain = String::with_capacity(text.len());
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        let is_escaped = |next: &char| matches!(next, 'n' | '\\') || (quotes && *next == '"');
        let escaped = if character == '\\' { characters.next_if(is_escaped) } else { None };
        plain.push(match escaped {
            Some('n') => '\n',
            Some(other) => other,
            None => character,
        });
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_plain_reads_as_it_stands() {
        let is_plain = |text: &str, context| is_plain(text.as_bytes(), context);
        for plain in ["up", "a:b", "a{}", "a{b=\"\"}", "a{b=\"c d}{=,\",e_1=\"f\",}"] {
            assert!(is_plain(plain, Context::Plain), "{plain}");
        }
        for other in [
            "",
            "1a",
            "a.b",
            "a {}",
            "a{ b=\"c\"}",
            "a{b=\"\\n\"}",
            "a{b=\"c\"d=\"e\"}",
            "{\"a\"}",
            "a{b=\"c}",
            "a{:=\"c\"}",
            "a{,}",
            "a{b=\"c\",",
            "a{",
        ] {
            assert!(!is_plain(other, Context::Plain), "{other}");
        }
        assert!(is_plain("a{le=\"1\"}", Context::Summary) && !is_plain("a{le=\"1\"}", Context::Histogram));
        assert!(is_plain("a{le=\"1.0\",quantile=\"1\"}", Context::Histogram) && !is_plain("a{quantile=\"0.50\"}", Context::Summary));
    }
}
