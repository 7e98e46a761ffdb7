//! Parses the metadata comments of the text formats: `# HELP`, `# TYPE` and `# UNIT`.
//!
//! A malformed one is treated as an ordinary comment, and never causes a sample to be rejected.

use std::borrow::Cow;

use storage::exemplar::{HELP_BYTES_MAX, UNIT_BYTES_MAX};
use storage::{Metadata, MetricType};

use super::series_text::{quoted_end, unescaped};

/// Which of the three a comment is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keyword {
    Help,
    Type,
    Unit,
}

const BLANKS: [char; 2] = [' ', '\t'];

/// The keyword of a comment, and the rest of the line. `line` begins with `#`.
#[inline]
pub fn keyword(line: &[u8]) -> Option<(Keyword, &[u8])> {
    let text = line[1..].trim_ascii_start();
    let (word, rest) = text.split_at_checked(4)?;
    let keyword = match word {
        b"HELP" => Keyword::Help,
        b"TYPE" => Keyword::Type,
        b"UNIT" => Keyword::Unit,
        _ => return None,
    };
    matches!(rest.first(), Some(b' ' | b'\t')).then_some((keyword, rest))
}

/// Whether `body` is a page whose line breaks were removed, as by `curl -d`: a single comment with what looks like a value in it. A comment
/// that ends as a line should may hold numbers, except after a type.
pub fn hides_samples(body: &[u8]) -> bool {
    let line = body.trim_ascii();
    if !line.starts_with(b"#") || line.contains(&b'\n') {
        return false;
    }
    let after_type = || memchr::memmem::find(line, b"# TYPE ").map(|at| lossy_start(&line[at + "# TYPE ".len()..], READ_BYTES_MAX));
    (!body.ends_with(b"\n") && has_value(line))
        || after_type().is_some_and(|text| name(&text).is_some_and(|(_, rest)| has_value(rest.as_bytes())))
}

/// Whether a comment goes on after a carriage return with what looks like a sample.
pub fn hides_sample_after_return(line: &[u8]) -> bool {
    memchr::memchr(b'\r', line).is_some_and(|at| has_value(&line[at..]))
}

/// Whether a word after the first one looks like a number.
fn has_value(text: &[u8]) -> bool {
    let mut words = text.split(|byte| matches!(byte, b' ' | b'\t')).skip(1);
    words.any(|word| word == b"NaN" || matches!(word.first(), Some(b'0'..=b'9' | b'+' | b'-' | b'.')))
}

/// So much of a comment is read. It holds the longest name that a series can have, and the part of a text that is stored.
const READ_BYTES_MAX: usize = 128 << 10;

/// The first `bytes_max` bytes as text. Each invalid one becomes three.
fn lossy_start(bytes: &[u8], bytes_max: usize) -> Cow<'_, str> {
    String::from_utf8_lossy(&bytes[..bytes.len().min(bytes_max)])
}

/// The part of a help text or unit that is stored.
pub fn kept_text(bytes: &[u8], bytes_max: usize) -> String {
    // With three more bytes, a character that is cut in half lies beyond the limit.
    let text = lossy_start(bytes, bytes_max + 3);
    text[..text.floor_char_boundary(bytes_max)].to_owned()
}

/// The type that a `TYPE` line gives; `rest` is the text after the keyword.
pub fn metric_type(rest: &[u8]) -> MetricType {
    let word = rest.trim_ascii_end().rsplit(|byte| matches!(byte, b' ' | b'\t')).next().unwrap_or_default();
    std::str::from_utf8(word).ok().and_then(MetricType::parse).unwrap_or_default()
}

/// The name of the family that a comment is about; empty if there is none.
pub fn family(rest: &[u8]) -> String {
    let rest = lossy_start(rest, READ_BYTES_MAX);
    name(rest.trim_start_matches(BLANKS)).map(|(name, _)| name).unwrap_or_default()
}

/// Merges consecutive lines about the same family into one entry. Stops at the first line whose bytes of name and text do not fit.
pub fn families<'a>(lines: impl Iterator<Item = &'a [u8]>, is_openmetrics: bool, mut fits: impl FnMut(usize) -> bool) -> Vec<Metadata> {
    let mut families: Vec<Metadata> = Vec::new();
    for line in lines {
        let Some((keyword, rest)) = keyword(line) else { continue };
        let rest = lossy_start(rest, READ_BYTES_MAX);
        let Some((family, text)) = name(rest.trim_start_matches(BLANKS)) else { continue };
        if !fits(family.len() + text.len().min(HELP_BYTES_MAX)) {
            break;
        }
        if families.last().is_none_or(|last| last.metric != family) {
            families.push(Metadata { metric: family, ..Metadata::default() });
        }
        let Some(last) = families.last_mut() else { continue };
        match keyword {
            Keyword::Help => last.help = kept_text(unescaped(text, is_openmetrics).as_bytes(), HELP_BYTES_MAX),
            Keyword::Type => last.metric_type = MetricType::parse(text.trim_ascii_end()).unwrap_or_default(),
            Keyword::Unit => last.unit = kept_text(text.trim_ascii_end().as_bytes(), UNIT_BYTES_MAX),
        }
    }
    families
}

/// Parses a family's name, which is quoted unless it is a classic name, and returns it with the text after the following blanks.
fn name(text: &str) -> Option<(String, &str)> {
    let (name, rest) = match text.strip_prefix('"') {
        Some(quoted) => {
            let end = quoted_end(quoted.as_bytes(), 0)?;
            (unescaped(&quoted[..end], true), &quoted[end + 1..])
        }
        None => {
            let end = text.find(BLANKS).unwrap_or(text.len());
            (text[..end].to_owned(), &text[end..])
        }
    };
    (!name.is_empty()).then(|| (name, rest.strip_prefix(BLANKS).map_or(rest, |rest| rest.trim_start_matches(BLANKS))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str, is_openmetrics: bool) -> Vec<(String, &'static str, String, String)> {
        let families = families(text.lines().map(str::as_bytes), is_openmetrics, |_| true);
        families.into_iter().map(|family| (family.metric, family.metric_type.as_str(), family.help, family.unit)).collect()
    }

    #[test]
    fn a_sample_after_a_carriage_return_is_told_from_a_comment() {
        for line in ["# x\ra 1", "# TYPE a gauge\ra{b=\"c\"} -1\r"] {
            assert!(hides_sample_after_return(line.as_bytes()), "{line:?}");
        }
        for line in ["# HELP a Over 5 s.\r", "# HELP a one\rtwo three", "# a 1"] {
            assert!(!hides_sample_after_return(line.as_bytes()), "{line:?}");
        }
    }

    #[test]
    fn joined_lines_are_told_from_a_page_without_samples() {
        for body in ["# TYPE a gaugea 1", "# HELP a xa NaN", "# HELP a x # TYPE a gauge a -1\n", "# TYPE a gauge\\na 1\n", "# x\ra 1\r"] {
            assert!(hides_samples(body.as_bytes()), "{body}");
        }
        for body in [
            "# HELP a Over 5 s.\n",
            "# made 2026-01-01\r\n",
            "# TYPE \"a 1\" gauge\n",
            "",
            "a 1",
            "# EOF\n",
            "# TYPE a gauge\n",
            "# HELP a Over 5 s.\n# TYPE a gauge\n",
        ] {
            assert!(!hides_samples(body.as_bytes()), "{body}");
        }
    }

    #[test]
    fn only_the_stored_part_of_a_help_text_is_kept() {
        let line = [&b"# HELP a "[..], &[0xff; 10_000][..]].concat();
        assert_eq!(families([&line[..]].into_iter(), false, |_| true)[0].help, "\u{fffd}".repeat(HELP_BYTES_MAX / 3));
        assert_eq!([3, 4, 5].map(|bytes_max| kept_text("a\u{1f600}\u{1f600}".as_bytes(), bytes_max)), ["a", "a", "a\u{1f600}"]);
    }

    #[test]
    fn lines_about_one_family_are_one_entry() {
        let text = "# HELP a Say \\\"x\\\"\\n\\\\.\n# TYPE a counter\n#TYPE \"b.c\" gauge\n# UNIT d seconds\n# HELPFUL e f\n# TYPE\n#";
        let entry = |family: &str, metric_type, help: &str, unit: &str| (family.to_owned(), metric_type, help.to_owned(), unit.to_owned());
        let others = [entry("b.c", "gauge", "", ""), entry("d", "unknown", "", "seconds")];
        let (in_text, in_openmetrics) = (entry("a", "counter", "Say \\\"x\\\"\n\\.", ""), entry("a", "counter", "Say \"x\"\n\\.", ""));
        assert_eq!(read(text, false), [&[in_text], &others[..]].concat());
        assert_eq!(read(text, true), [&[in_openmetrics], &others[..]].concat());
    }
}
