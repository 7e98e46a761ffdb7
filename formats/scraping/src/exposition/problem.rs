//! Why a body cannot be read.

/// Limit on the labels of one series during parsing, including empty ones and those that are dropped later.
pub(super) const LABELS_MAX: usize = 1024;
/// Limit on the exemplars of one line; further ones are dropped.
pub(super) const EXEMPLARS_MAX: usize = 256;
/// Size limit for the labels of one series, a single-line histogram, or one protobuf metric. Parsing them takes many times as much memory.
pub(super) const ENTRY_BYTES_MAX: usize = 1 << 20;
/// Limit on the metric families whose metadata is kept.
pub(super) const FAMILIES_MAX: usize = 100_000;
/// The same for their names, help texts and units together, which triple if they are not UTF-8. Three shards keep less, and warn of the rest.
pub(super) const FAMILIES_BYTES_MAX: usize = 128 << 20;
/// The same for a scrape, which keeps 4 MiB. In text, a name counts for each of its three comments.
pub(super) const SCRAPED_FAMILIES_BYTES_MAX: usize = 16 << 20;
/// Bytes of a line that an error quotes.
const QUOTED_BYTES: usize = 200;

/// A parse error, without its position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    #[error("the body is larger than 4 GiB")]
    TooLarge,
    #[error("expected a metric name; names with other characters than letters, digits, '_' and ':' stand in braces and quotes")]
    NoName,
    #[error("the metric name is given twice")]
    TwoNames,
    #[error("expected a label name")]
    NoLabelName,
    #[error("the label {0:?} is given twice")]
    TwoLabels(String),
    #[error("a series or an exemplar has more than {LABELS_MAX} labels")]
    TooManyLabels,
    #[error("one series or histogram has more than {ENTRY_BYTES_MAX} bytes; give it shorter labels or fewer buckets")]
    EntryTooLarge,
    #[error("the labels of all series, spelled out, are far larger than the body")]
    LabelsTooLarge,
    #[error("expected '=' after a label name")]
    NoEquals,
    #[error("expected a label value in double quotes")]
    NoQuote,
    #[error("a quoted text or a brace does not end")]
    Unterminated,
    #[error("expected ',' or '}}' after a label")]
    NoComma,
    #[error("names and label values must be UTF-8")]
    NotUtf8,
    #[error("expected a number as value, found {0:?}")]
    BadValue(String),
    #[error("a metric has no gauge, counter, summary, histogram or untyped value")]
    NoValue,
    #[error("expected a time (milliseconds in the text format, seconds in OpenMetrics), found {0:?}")]
    BadTime(String),
    #[error("unexpected text after the sample")]
    Trailing,
    #[error("expected an exemplar as # {{label=\"value\"}} 1")]
    BadExemplar,
    #[error("expected a composite value as {{count:1,sum:2,bucket:[+Inf:1]}}: {0}")]
    BadComposite(String),
    #[error("an OpenMetrics text must end with # EOF: the target stopped before its end, or its Content-Type should be text/plain")]
    NoEnd,
    #[error("text after # EOF")]
    AfterEnd,
    #[error("the whole body is one comment, so its line breaks seem lost; use curl --data-binary, not -d, and printf, not echo")]
    JoinedLines,
    #[error("a comment ends with a carriage return alone, which would make the next sample part of it; end lines with LF")]
    LoneReturn,
    #[error("the protobuf message is cut off or damaged: {0}")]
    Protobuf(&'static str),
    #[error("{0}")]
    Histogram(#[from] model::histogram::HistogramProblem),
    /// An error from the sink.
    #[error("{0}")]
    Refused(String),
}

/// A problem and where it is: a line of a text, from 1, or a family of protobuf.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{unit} {place}: {problem}{context}", unit = if *.is_text { "line" } else { "metric family" })]
pub struct ReadError {
    pub place: usize,
    pub is_text: bool,
    pub problem: Problem,
    /// Quotes the line, or names the family.
    context: String,
}

impl ReadError {
    /// For the line of `body` that the byte `at` belongs to.
    pub(super) fn at(body: &[u8], at: usize, problem: Problem) -> Self {
        let before = &body[..at.min(body.len())];
        let rest = &body[memchr::memrchr(b'\n', before).map_or(0, |end| end + 1)..];
        let line = &rest[..memchr::memchr(b'\n', rest).unwrap_or(rest.len())];
        let context = if line.is_empty() { String::new() } else { format!("; the line is `{}`", quoted(line)) };
        ReadError { place: 1 + memchr::memchr_iter(b'\n', before).count(), is_text: true, problem, context }
    }

    /// `name` is empty where the family has no readable name; `bytes` begin with the family.
    pub(super) fn in_family(number: usize, name: &str, bytes: &[u8], problem: Problem) -> Self {
        let context = match name {
            "" => format!("; it begins with `{}`", quoted(&bytes[..bytes.len().min(40)])),
            name => format!("; the family is `{}`", quoted(name.as_bytes())),
        };
        ReadError { place: number, is_text: false, problem, context }
    }
}

/// Quotes up to [`QUOTED_BYTES`] of input. Invisible characters, such as a byte order mark, are escaped.
fn quoted(bytes: &[u8]) -> String {
    let mut text = String::new();
    for character in String::from_utf8_lossy(&bytes[..bytes.len().min(QUOTED_BYTES)]).chars() {
        match character {
            '"' | '\'' | '\\' => text.push(character),
            _ => text.extend(character.escape_debug()),
        }
    }
    if bytes.len() > QUOTED_BYTES { text + "…" } else { text }
}

/// Fails beyond [`ENTRY_BYTES_MAX`].
pub(super) fn check_entry(bytes: &[u8]) -> Result<&[u8], Problem> {
    if bytes.len() > ENTRY_BYTES_MAX { Err(Problem::EntryTooLarge) } else { Ok(bytes) }
}

/// The first characters of bytes that may not be UTF-8, for a message.
pub(super) fn excerpt(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(40)]).into_owned()
}
