//! Splits a body of line protocol into lines, and each line into its tags, fields and timestamp.

use std::borrow::Cow;

use xxhash_rust::xxh3::xxh3_64;

use super::milliseconds::DELAY_MS_MAX;
use super::precision::Precision;
use crate::decode_error::excerpt_up_to;
use crate::label_forms::{self, LABELS_MAX, LabelProblem, SERIES_BYTES_MAX};
use crate::line_blocks::without_byte_order_mark;

/// Limit on the fields of one line.
const FIELDS_MAX: usize = 65_536;
/// The names of all fields of one line.
const NAMES_BYTES_MAX: usize = 8 << 20;
/// How much of a field's name or value is quoted in an error.
const QUOTED_WORD_BYTES_MAX: usize = 64;

const DB_LABEL: &str = "db";

/// The request's parameters.
#[derive(Clone, Copy, Debug)]
pub struct Options<'o> {
    pub precision: Precision,
    /// Empty: none.
    pub database: &'o str,
    pub separator: &'o str,
    pub now_ms: i64,
}

/// What is wrong with a line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Problem {
    #[error("expected '=' after a tag's name")]
    NoTagEquals,
    #[error("a tag has no name")]
    NoTagName,
    #[error("expected a blank and fields after the tags")]
    NoFields,
    #[error("expected '=' after a field's name")]
    NoFieldEquals,
    #[error("more than {FIELDS_MAX} fields, or {NAMES_BYTES_MAX} bytes of their names; send several lines")]
    TooManyFields,
    #[error("a field has no name")]
    NoFieldName,
    #[error("unterminated quoted text")]
    Unterminated,
    #[error("the value {value:?} of field {field:?} is not a finite number, true, false or quoted text")]
    BadValue { field: String, value: String },
    #[error("expected ',' or a blank after a field's value")]
    NoComma,
    #[error("the timestamp is not a whole number")]
    BadTimestamp,
    #[error("the timestamp is out of range")]
    TimestampRange,
    #[error("unexpected text after the timestamp")]
    Trailing,
    #[error("the whole body is one comment, so its line breaks seem lost; use curl's --data-binary instead of -d")]
    JoinedLines,
    #[error("{0}")]
    Labels(LabelProblem),
    #[error(
        "a series holds one sample a millisecond, and the next {DELAY_MS_MAX} are taken; add the points up before sending, or tell them apart by a tag"
    )]
    TooDense,
}

/// One line, its labels in the form that a key in the arena has. Cleared and used again.
#[derive(Default)]
pub(super) struct Line {
    /// Where it begins in the body.
    pub start: usize,
    /// Measurement and separator.
    pub prefix: Vec<u8>,
    /// The tags, and the database unless a tag has the name `db`.
    pub tags: Vec<u8>,
    /// A hash of the tags that is independent of their order.
    pub tags_hash: u64,
    /// The names of the fields one after the other, and where each ends; with their values.
    pub names: Vec<u8>,
    pub fields: Vec<(usize, f64)>,
    /// Milliseconds, and nanoseconds after them.
    pub time: (i64, u32),
    /// Fields that are left out for their values.
    pub bad_values: usize,
    pub first_bad_value: Option<Problem>,
    /// The first reason to refuse the whole line.
    pub problem: Option<Problem>,
}

impl Line {
    fn begin(&mut self, start: usize) {
        self.prefix.clear();
        self.tags.clear();
        self.names.clear();
        self.fields.clear();
        (self.start, self.tags_hash, self.bad_values, self.first_bad_value, self.problem) = (start, 0, 0, None, None);
    }

    fn fail(&mut self, problem: Problem) {
        self.problem.get_or_insert(problem);
    }

    fn push_tag(&mut self, name: &[u8], value: &[u8]) {
        let start = self.tags.len();
        label_forms::push_pair(&mut self.tags, name, value);
        self.tags_hash = self.tags_hash.wrapping_add(xxh3_64(&self.tags[start..]));
    }
}

/// Reads a malformed line to its end too, to count its fields and to skip line breaks in its strings.
pub(super) struct Reader<'a> {
    body: &'a [u8],
    /// Whether the whole body is valid UTF-8; if not, each word is checked.
    is_utf8: bool,
    at: usize,
    line: Line,
    /// The name of the first field that holds a string.
    pub first_text: Option<String>,
    /// The quotes around the line's first string that holds a line break and ends with `="`, which is also how a later string begins.
    doubtful: Option<(usize, usize)>,
    /// The position of a quote that was found to have no closing one.
    unclosed: Option<usize>,
    /// Bytes that were read in vain; limited, so that the work stays linear.
    reread_bytes: usize,
}

impl<'a> Reader<'a> {
    pub fn new(body: &'a [u8]) -> Reader<'a> {
        let is_utf8 = std::str::from_utf8(body).is_ok();
        let at = body.len() - without_byte_order_mark(body).len();
        Reader { body, is_utf8, at, line: Line::default(), first_text: None, doubtful: None, unclosed: None, reread_bytes: 0 }
    }

    /// The next line that is neither empty nor a harmless comment.
    pub fn next_line(&mut self, options: Options) -> Option<&mut Line> {
        loop {
            self.skip_while(|byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n'));
            if self.peek()? != b'#' {
                self.line(options);
                return Some(&mut self.line);
            }
            let start = self.at;
            self.skip_while(|byte| !matches!(byte, b'\n' | b'\r'));
            // `curl -d @file` removes line breaks, so a leading comment swallows all points.
            if self.peek().is_none() && !self.body.contains(&b'\n') && self.body[start..].contains(&b'=') {
                self.line.begin(start);
                self.line.fail(Problem::JoinedLines);
                return Some(&mut self.line);
            }
        }
    }

    #[inline(always)]
    fn peek(&self) -> Option<u8> {
        self.body.get(self.at).copied()
    }

    #[inline]
    fn skip_while(&mut self, skips: impl Fn(u8) -> bool) {
        while self.peek().is_some_and(&skips) {
            self.at += 1;
        }
    }

    /// Steps over this byte if it is the next one.
    #[inline]
    fn take(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    /// Parses a line. The cursor starts at the measurement and ends at the end of the line.
    fn line(&mut self, options: Options) {
        self.doubtful = None;
        self.read_line(options);
        let Some((opening, closing)) = self.doubtful else { return };
        // If what follows the string makes no sense, its end was the beginning of a string on a later line.
        let has_stray_quote = self.body[closing + 1..self.at].iter().filter(|byte| **byte == b'"').count() % 2 == 1;
        let is_misread = self.line.problem.is_some() || (self.line.bad_values > 0 && has_stray_quote);
        if is_misread && self.reread_bytes / 4 < self.body.len() {
            self.reread_bytes += self.at - self.line.start;
            (self.at, self.unclosed) = (self.line.start, Some(opening));
            self.read_line(options);
        }
    }

    fn read_line(&mut self, options: Options) {
        self.line.begin(self.at);
        let measurement = self.word(|byte| matches!(byte, b',' | b' '));
        self.line.prefix.extend_from_slice(&measurement);
        if !measurement.is_empty() {
            self.line.prefix.extend_from_slice(options.separator.as_bytes());
        }
        self.tags(options.database);
        match self.fields().and_then(|()| self.timestamp(options)) {
            Ok(time) => self.line.time = time,
            Err(problem) => self.line.fail(problem),
        }
        self.skip_while(|byte| byte != b'\n');
    }

    fn tags(&mut self, database: &str) {
        let mut has_database = database.is_empty();
        let mut count = 0;
        while self.take(b',') {
            let name = self.word(|byte| matches!(byte, b'=' | b',' | b' '));
            if !self.take(b'=') {
                self.line.fail(Problem::NoTagEquals);
            } else if name.is_empty() {
                self.line.fail(Problem::NoTagName);
            }
            let value = self.word(|byte| matches!(byte, b',' | b' '));
            if value.is_empty() || self.line.problem.is_some() {
                continue;
            }
            has_database |= *name == *DB_LABEL.as_bytes();
            self.line.push_tag(&name, &value);
            count += 1;
            if count >= LABELS_MAX {
                self.line.fail(Problem::Labels(LabelProblem::TooManyLabels));
            }
            if self.line.tags.len() > SERIES_BYTES_MAX {
                self.line.fail(Problem::Labels(LabelProblem::SeriesTooLong));
            }
        }
        if !has_database {
            self.line.push_tag(DB_LABEL.as_bytes(), database.as_bytes());
        }
    }

    fn fields(&mut self) -> Result<(), Problem> {
        if !self.take(b' ') {
            return Err(Problem::NoFields);
        }
        self.skip_while(|byte| byte == b' ');
        loop {
            let name = self.word(|byte| matches!(byte, b'=' | b',' | b' '));
            if name.is_empty() && self.peek() == Some(b'=') {
                self.line.fail(Problem::NoFieldName);
            }
            if !self.take(b'=') {
                // Reject the whole line: `load=1,5` must not be stored as 1.
                self.line.fail(Problem::NoFieldEquals);
            } else if self.peek() == Some(b'"') {
                self.skip_quoted()?;
                self.first_text.get_or_insert_with(|| excerpt_up_to(&name, QUOTED_WORD_BYTES_MAX));
            } else {
                self.value(&name);
            }
            if !self.take(b',') {
                return Ok(());
            }
        }
    }

    fn value(&mut self, field: &[u8]) {
        let start = self.at;
        self.skip_while(|byte| !matches!(byte, b',' | b' ' | b'\n' | b'\r'));
        let (word, line) = (&self.body[start..self.at], &mut self.line);
        let Some(value) = std::str::from_utf8(word).ok().and_then(number) else {
            line.bad_values += 1;
            let quoted = |bytes| excerpt_up_to(bytes, QUOTED_WORD_BYTES_MAX);
            line.first_bad_value.get_or_insert_with(|| Problem::BadValue { field: quoted(field), value: quoted(word) });
            return;
        };
        if line.prefix.len() + field.len() > SERIES_BYTES_MAX {
            line.fail(Problem::Labels(LabelProblem::SeriesTooLong));
        }
        if line.fields.len() == FIELDS_MAX || line.names.len() > NAMES_BYTES_MAX {
            line.bad_values += 1;
            return line.fail(Problem::TooManyFields);
        }
        line.names.extend_from_slice(field);
        line.fields.push((line.names.len(), value));
    }

    /// Quoted strings may contain line breaks. On error the cursor does not move, so that a missing quote does not swallow the following
    /// lines.
    fn skip_quoted(&mut self) -> Result<(), Problem> {
        if self.unclosed == Some(self.at) {
            return Err(Problem::Unterminated);
        }
        let mut at = self.at + 1;
        loop {
            match self.body.get(at) {
                Some(b'"') => break,
                Some(b'\\') => at += 2,
                Some(_) => at += 1,
                None => return Err(Problem::Unterminated),
            }
        }
        if !matches!(self.body.get(at + 1), None | Some(b',' | b' ' | b'\n' | b'\r')) {
            return Err(if self.body[self.at..at].contains(&b'\n') { Problem::Unterminated } else { Problem::NoComma });
        }
        if self.body[at - 1] == b'=' && self.body[self.at..at].contains(&b'\n') {
            self.doubtful.get_or_insert((self.at, at));
        }
        self.at = at + 1;
        Ok(())
    }

    fn timestamp(&mut self, options: Options) -> Result<(i64, u32), Problem> {
        self.skip_while(|byte| byte == b' ');
        let start = self.at;
        self.skip_while(|byte| !matches!(byte, b' ' | b'\n' | b'\r'));
        let word = &self.body[start..self.at];
        self.skip_while(|byte| matches!(byte, b' ' | b'\r'));
        if !matches!(self.peek(), None | Some(b'\n')) {
            return Err(Problem::Trailing);
        }
        if word.is_empty() {
            return Ok((options.now_ms, 0));
        }
        let timestamp = std::str::from_utf8(word).ok().and_then(|word| word.parse().ok()).ok_or(Problem::BadTimestamp)?;
        options.precision.split(timestamp).ok_or(Problem::TimestampRange)
    }

    /// Reads up to the first unescaped byte for which `ends` is true, or to the end of the line, and unescapes the result.
    #[inline]
    fn word(&mut self, ends: impl Fn(u8) -> bool) -> Cow<'a, [u8]> {
        let bytes = self.body;
        let start = self.at;
        let mut escaped = false;
        while let Some(&byte) = bytes.get(self.at) {
            if byte == b'\\' {
                escaped = true;
                // The escaped byte does not end the word, unless it ends the line.
                self.at += 1 + usize::from(bytes.get(self.at + 1).is_some_and(|&next| is_escapable(next)));
            } else if byte == b'\n' || ends(byte) {
                break;
            } else {
                self.at += 1;
            }
        }
        let raw = &bytes[start..self.at];
        if !self.is_utf8 && std::str::from_utf8(raw).is_err() {
            self.line.fail(Problem::Labels(LabelProblem::NotUtf8));
        }
        // Callers copy it before they refuse it. This much is still too long for a series.
        let raw = &raw[..raw.len().min(4 * SERIES_BYTES_MAX)];
        if escaped { Cow::Owned(unescaped(raw)) } else { Cow::Borrowed(raw) }
    }
}

fn is_escapable(byte: u8) -> bool {
    matches!(byte, b',' | b'=' | b' ' | b'\\')
}

/// A backslash before any other character is literal.
fn unescaped(raw: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(raw.len());
    let mut bytes = raw.iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        plain.push(bytes.next_if(|&next| byte == b'\\' && is_escapable(next)).unwrap_or(byte));
    }
    plain
}

/// `0.5`, `8i`, `8u`, `t`, `FALSE`. Not `NaN`, not `Inf`: the protocol has none.
fn number(word: &str) -> Option<f64> {
    match word {
        "t" | "T" | "true" | "True" | "TRUE" => return Some(1.0),
        "f" | "F" | "false" | "False" | "FALSE" => return Some(0.0),
        _ => {}
    }
    if let Some(integer) = word.strip_suffix('i') {
        return integer.parse::<i64>().ok().map(|number| number as f64);
    }
    if let Some(integer) = word.strip_suffix('u') {
        return integer.parse::<u64>().ok().map(|number| number as f64);
    }
    let is_numeric = word.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'.' | b'-' | b'+' | b'e' | b'E'));
    word.parse().ok().filter(|number: &f64| is_numeric && number.is_finite())
}
