//! Parses the metadata comments of the text formats: `# HELP`, `# TYPE` and `# UNIT`.
//!
//! A malformed one is treated as an ordinary comment, and never causes a sample to be rejected.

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
    let line = String::from_utf8_lossy(line);
    (!body.ends_with(b"\n") && has_value(&line))
        || line.split_once("# TYPE ").and_then(|(_, rest)| name(rest)).is_some_and(|(_, rest)| has_value(rest))
}

/// Whether a comment goes on after a carriage return with what looks like a sample.
pub fn hides_sample_after_return(line: &[u8]) -> bool {
    memchr::memchr(b'\r', line).is_some_and(|at| has_value(&String::from_utf8_lossy(&line[at..])))
}

/// Whether a word after the first one looks like a number.
fn has_value(text: &str) -> bool {
    text.split(BLANKS).skip(1).any(|word| word == "NaN" || word.starts_with(|first: char| "0123456789+-.".contains(first)))
}

/// The type that a `TYPE` line gives; `rest` is the text after the keyword.
pub fn metric_type(rest: &[u8]) -> MetricType {
    let word = rest.trim_ascii_end().rsplit(|byte| matches!(byte, b' ' | b'\t')).next().unwrap_or_default();
    std::str::from_utf8(word).ok().and_then(MetricType::parse).unwrap_or_default()
}

/// The name of the family that a comment is about; empty if there is none.
pub fn family(rest: &[u8]) -> String {
    let rest = String::from_utf8_lossy(rest);
    name(rest.trim_start_matches(BLANKS)).map(|(name, _)| name).unwrap_or_default()
}

/// Merges consecutive lines about the same family into one entry.
pub fn families<'a>(lines: impl Iterator<Item = &'a [u8]>, is_openmetrics: bool) -> Vec<Metadata> {
    let mut families: Vec<Metadata> = Vec::new();
    for line in lines {
        let Some((keyword, rest)) = keyword(line) else { continue };
        let rest = String::from_utf8_lossy(rest);
        let Some((family, text)) = name(rest.trim_start_matches(BLANKS)) else { continue };
        if families.last().is_none_or(|last| last.metric != family) {
            families.push(Metadata { metric: family, ..Metadata::default() });
        }
        let Some(last) = families.last_mut() else { continue };
        match keyword {
            Keyword::Help => last.help = unescaped(text, is_openmetrics),
            Keyword::Type => last.metric_type = MetricType::parse(text.trim_ascii_end()).unwrap_or_default(),
            Keyword::Unit => last.unit = text.trim_ascii_end().to_owned(),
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
        let families = families(text.lines().map(str::as_bytes), is_openmetrics);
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
    fn lines_about_one_family_are_one_entry() {
        let text = "# HELP a Say \\\"x\\\"\\n\\\\.\n# TYPE a counter\n#TYPE \"b.c\" gauge\n# UNIT d seconds\n# HELPFUL e f\n# TYPE\n#";
        let entry = |family: &str, metric_type, help: &str, unit: &str| (family.to_owned(), metric_type, help.to_owned(), unit.to_owned());
        let others = [entry("b.c", "gauge", "", ""), entry("d", "unknown", "", "seconds")];
        let (in_text, in_openmetrics) = (entry("a", "counter", "Say \\\"x\\\"\n\\.", ""), entry("a", "counter", "Say \"x\"\n\\.", ""));
        assert_eq!(read(text, false), [&[in_text], &others[..]].concat());
        assert_eq!(read(text, true), [&[in_openmetrics], &others[..]].concat());
    }
}
