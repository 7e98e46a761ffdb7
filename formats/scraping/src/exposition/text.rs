//! Reads the text format and OpenMetrics, line by line.
//!
//! ```text
//! name{label="value"} 1027 1395066363000
//! name{label="value"} 1027 1395066363.25 # {trace_id="a"} 0.67 1395066363.2
//! ```
//! OpenMetrics 2.0 adds start times (`st@1700000000`), several exemplars and composite values; they are read
//! too.

use memchr::memchr;
use model::labels::{LabelSet, METRIC_NAME};
use storage::MetricType;
use xxhash_rust::xxh3::xxh3_64;

use super::HistogramOptions;
use super::classic_histograms::{Classic, Collected, Collector};
use super::comments::{self, Keyword};
use super::composite::{self, Composite};
use super::feed::{Attached, Feed};
use super::number;
use super::problem::{ENTRY_BYTES_MAX, EXEMPLARS_MAX, FAMILIES_MAX, Problem, ReadError, check_entry, excerpt};
use super::sample::{ExposedExemplar, Sink, Value};
use super::series_memory::Context;
use super::series_text::{self, is_blank, skip_blanks};

pub struct Text<'b, 'f, S: Sink> {
    body: &'b [u8],
    at: usize,
    is_openmetrics: bool,
    options: HistogramOptions,
    feed: Feed<'f, S>,
    /// Set by the last `TYPE` line.
    context: Context,
    histograms: Collector,
    /// Lines with metadata.
    comments: Vec<(u32, u32)>,
    comments_hash: u64,
    attached: Attached,
    labels_span_lines: bool,
}

impl<'b, 'f, S: Sink> Text<'b, 'f, S> {
    pub fn new(body: &'b [u8], is_openmetrics: bool, options: HistogramOptions, feed: Feed<'f, S>) -> Self {
        // PowerShell and .NET begin files with a byte order mark. Prometheus refuses it in a scrape.
        let unmarked = body.strip_prefix("\u{feff}".as_bytes()).filter(|_| !S::IS_SCRAPE).unwrap_or(body);
        Text {
            body,
            at: body.len() - unmarked.len(),
            is_openmetrics,
            options,
            feed,
            context: Context::Plain,
            histograms: Collector::default(),
            comments: Vec::new(),
            comments_hash: 0,
            attached: Attached::default(),
            labels_span_lines: S::IS_SCRAPE,
        }
    }

    pub fn read(mut self) -> Result<(), ReadError> {
        match self.lines() {
            Ok(()) => {
                let (body, is_openmetrics, comments) = (self.body, self.is_openmetrics, self.comments);
                let lines = comments.iter().map(|&(start, end)| &body[start as usize..end as usize]);
                let finished = self.feed.finish(self.comments_hash, |fits| comments::families(lines, is_openmetrics, fits));
                finished.map_err(|problem| ReadError::at(body, self.at, problem))
            }
            Err(problem) => Err(ReadError::at(self.body, self.at, problem)),
        }
    }

    fn lines(&mut self) -> Result<(), Problem> {
        let mut has_end = false;
        if !S::IS_SCRAPE && comments::hides_samples(&self.body[self.at..]) {
            self.skip_line(self.at, Problem::JoinedLines)?;
        }
        loop {
            self.at = skip_blanks(self.body, self.at);
            match self.body.get(self.at) {
                None => break,
                Some(b'\n') => self.at += 1,
                Some(_) if has_end => self.skip_line(self.at, Problem::AfterEnd)?,
                Some(b'#') => has_end = self.comment()?,
                Some(0) if !self.is_openmetrics && S::IS_SCRAPE => {
                    self.end_at_nul();
                    break;
                }
                Some(0) if !self.is_openmetrics => self.at += 1,
                Some(_) => {
                    let start = self.at;
                    self.sample().or_else(|problem| self.skip_line(start, problem))?
                }
            }
        }
        self.end_histogram()?;
        // The Pushgateway and VictoriaMetrics do not require `# EOF`.
        let is_whole = has_end || !S::IS_SCRAPE && self.body.last().is_none_or(|last| *last == b'\n');
        if self.is_openmetrics && !is_whole { Err(Problem::NoEnd) } else { Ok(()) }
    }

    /// Skips the malformed line that begins at `start`, or fails if [`Sink::skip_malformed`] returns false.
    #[cold]
    fn skip_line(&mut self, start: usize, problem: Problem) -> Result<(), Problem> {
        let body = self.body;
        self.feed.skip_malformed(problem, |problem| ReadError::at(body, start, problem))?;
        self.at = memchr(b'\n', &body[start..]).map_or(body.len(), |length| start + length);
        // Otherwise each further bad line could be searched for its end to the end of the body.
        self.labels_span_lines = false;
        Ok(())
    }

    /// Skips a comment and records its metadata. Returns whether it is `# EOF`.
    fn comment(&mut self) -> Result<bool, Problem> {
        let start = self.at;
        let end = memchr(b'\n', &self.body[start..]).map_or(self.body.len(), |length| start + length);
        let line = &self.body[start..end];
        self.at = end;
        if self.is_openmetrics && line.trim_ascii_end() == b"# EOF" {
            return Ok(true);
        }
        if !S::IS_SCRAPE && comments::hides_sample_after_return(line) {
            return self.skip_line(start, Problem::LoneReturn).map(|()| false);
        }
        let Some((keyword, rest)) = comments::keyword(line) else { return Ok(false) };
        // A family has up to three of them.
        if self.comments.len() < 3 * FAMILIES_MAX {
            self.comments.push((start as u32, end.min(start + ENTRY_BYTES_MAX) as u32));
        }
        self.comments_hash = self.comments_hash.rotate_left(7) ^ xxh3_64(line);
        if keyword == Keyword::Type {
            self.end_histogram()?;
            if self.options.classic_to_custom_buckets || !S::IS_SCRAPE {
                self.histograms.family = comments::family(rest);
            }
            self.context = match comments::metric_type(rest) {
                MetricType::Histogram => Context::Histogram,
                MetricType::Summary => Context::Summary,
                _ => Context::Plain,
            };
        }
        Ok(false)
    }

    #[inline]
    fn sample(&mut self) -> Result<(), Problem> {
        if self.context == Context::Histogram && self.options.classic_to_custom_buckets {
            return self.convertible_sample();
        }
        let rest = &self.body[self.at..];
        // After a line with a timestamp, the next one probably has one too.
        if S::IS_SCRAPE
            && self.attached.timestamp_ms.is_none()
            && let length @ 1.. = self.feed.expected_run(rest, self.context)?
        {
            self.at += length;
            return Ok(());
        }
        // Prometheus applies a `TYPE` to whatever names follow; the Pushgateway only to its family.
        let is_of_family = S::IS_SCRAPE || rest.starts_with(b"{") || line_starts_with(rest, self.histograms.family.as_bytes());
        let context = if is_of_family { self.context } else { Context::Plain };
        let expected = self.feed.cache_pass.expected(rest, context as u64, |end| series_text::can_end(rest, end));
        let handle = match expected {
            Some((handle, length)) => {
                self.at += length;
                handle
            }
            None => {
                let text = self.series_text()?;
                let is_openmetrics = self.is_openmetrics;
                let is_composite = self.stands_before_composite();
                let taken = match S::SEES_TEXTS {
                    true => self.feed.see_text(text, !is_composite && series_text::is_plain(text, context))?,
                    false => None,
                };
                match taken {
                    _ if is_composite => return self.composite_sample(text),
                    Some(handle) => handle,
                    None => self.feed.series(text, context, || series_text::labels(text, is_openmetrics, context))?,
                }
            }
        };
        self.at = skip_blanks(self.body, self.at);
        let value = match number::parse_plain_decimal(&self.body[self.at..]) {
            Some((value, length)) => {
                self.at += length;
                value
            }
            None => self.value()?,
        };
        self.times_and_exemplars()?;
        self.feed.sample(handle, &self.attached.float(value))
    }

    /// Steps over the series text.
    #[inline]
    fn series_text(&mut self) -> Result<&'b [u8], Problem> {
        let mut rest = &self.body[self.at..];
        if !self.labels_span_lines {
            rest = &rest[..memchr(b'\n', rest).unwrap_or(rest.len())];
        }
        let length = series_text::end(rest, self.is_openmetrics)?;
        let text = &rest[..length];
        if length == 0 {
            return Err(Problem::NoName);
        }
        self.at += length;
        Ok(text)
    }

    /// The next run of bytes that are not blank.
    #[inline]
    fn word(&mut self) -> &'b [u8] {
        let start = skip_blanks(self.body, self.at);
        let length = self.body[start..].iter().position(|&byte| is_blank(byte) || byte == b'\n');
        self.at = length.map_or(self.body.len(), |length| start + length);
        &self.body[start..self.at]
    }

    #[inline]
    fn value(&mut self) -> Result<f64, Problem> {
        let word = self.word();
        number::parse_value(word).ok_or_else(|| Problem::BadValue(excerpt(word)))
    }

    /// Reads the rest of the line into `attached`, without the line break.
    #[inline(always)]
    fn times_and_exemplars(&mut self) -> Result<(), Problem> {
        (self.attached.timestamp_ms, self.attached.start_ms) = (None, None);
        self.attached.exemplars.clear();
        if self.is_line_end() {
            return Ok(());
        }
        self.further_parts()
    }

    #[inline]
    fn is_line_end(&mut self) -> bool {
        self.at = skip_blanks(self.body, self.at);
        matches!(self.body.get(self.at), None | Some(b'\n'))
    }

    fn further_parts(&mut self) -> Result<(), Problem> {
        if self.body[self.at] != b'#' && !self.body[self.at..].starts_with(b"st@") {
            let word = self.word();
            self.attached.timestamp_ms = Some(self.time(word)?);
        }
        if self.is_openmetrics && !self.is_line_end() && self.body[self.at..].starts_with(b"st@") {
            let word = self.word();
            self.attached.start_ms = Some(self.time(&word[3..])?);
        }
        if self.is_line_end() {
            return Ok(());
        }
        // The text format has no exemplars, but some targets serve OpenMetrics as `text/plain`.
        let is_exemplar = self.is_openmetrics || self.body.get(skip_blanks(self.body, self.at + 1)) == Some(&b'{');
        if self.body[self.at] != b'#' || !is_exemplar {
            return Err(Problem::Trailing);
        }
        self.exemplars();
        Ok(())
    }

    /// Parses the exemplars. Their sample is already complete and is kept regardless. After a malformed exemplar the rest of the line is
    /// skipped.
    fn exemplars(&mut self) {
        let end = memchr(b'\n', &self.body[self.at..]).map_or(self.body.len(), |length| self.at + length);
        let (body, start) = (self.body, self.at);
        // Validated once for all exemplars.
        let rest = check_entry(&body[start..end]).ok().and_then(|rest| std::str::from_utf8(rest).ok()).unwrap_or_default();
        while !self.is_line_end() {
            match self.exemplar(start, rest) {
                Ok(exemplar) if self.attached.exemplars.len() < EXEMPLARS_MAX => self.attached.exemplars.push(exemplar),
                _ => {
                    self.feed.skip_exemplar();
                    self.at = end;
                }
            }
        }
    }

    fn time(&self, word: &[u8]) -> Result<i64, Problem> {
        let milliseconds = match self.is_openmetrics {
            true => number::parse_seconds(word),
            false => std::str::from_utf8(word).ok().and_then(|word| word.parse().ok()),
        };
        milliseconds.ok_or_else(|| Problem::BadTime(excerpt(word)))
    }

    /// `# {trace_id="a"} 0.67 1395066363.2`, within `rest`, which is its line from `start` on.
    fn exemplar(&mut self, start: usize, rest: &str) -> Result<ExposedExemplar, Problem> {
        if self.body[self.at] != b'#' {
            return Err(Problem::Trailing);
        }
        self.at = skip_blanks(self.body, self.at + 1);
        if self.body.get(self.at) != Some(&b'{') {
            return Err(Problem::BadExemplar);
        }
        let text = rest.get(self.at + 1 - start..).ok_or(Problem::NotUtf8)?;
        let (labels, length) = series_text::exemplar_labels(text)?;
        self.at += 1 + length;
        let value = self.value()?;
        let has_time = !self.is_line_end() && self.body[self.at] != b'#';
        let word = if has_time { self.word() } else { b"" };
        let timestamp_ms = if has_time { Some(number::parse_seconds(word).ok_or(Problem::BadExemplar)?) } else { None };
        Ok(ExposedExemplar { labels, value, timestamp_ms })
    }

    /// A sample under `TYPE histogram` in a job that converts classic histograms to native ones.
    fn convertible_sample(&mut self) -> Result<(), Problem> {
        let text = self.series_text()?;
        if self.stands_before_composite() {
            return self.composite_sample(text);
        }
        let labels = series_text::labels(text, self.is_openmetrics, self.context)?;
        let value = self.value()?;
        self.times_and_exemplars()?;
        let kept_bytes = self.histograms.take(labels.clone(), value, &self.attached);
        self.feed.reserve(kept_bytes.unwrap_or(0))?;
        if kept_bytes.is_none() || self.options.classic_too {
            self.feed.composed(&labels, &self.attached.float(value))?;
        }
        Ok(())
    }

    fn end_histogram(&mut self) -> Result<(), Problem> {
        self.histograms.finish().try_for_each(|finished| self.native(&finished))
    }

    fn native(&mut self, finished: &Collected) -> Result<(), Problem> {
        // With `classic_too` the sink has seen the duplicates itself.
        for _ in (0..finished.repeated).filter(|_| !self.options.classic_too) {
            self.feed
                .leave_out(|| format!("a sample of the histogram {:.200} stands twice in one answer", finished.labels.get(METRIC_NAME)));
        }
        let Some(histogram) = finished.classic.to_custom_buckets() else {
            self.feed.leave_out_histogram(finished.labels.get(METRIC_NAME));
            return Ok(());
        };
        self.feed.composed(&finished.labels, &finished.attached.sample(Value::Histogram(&histogram)))
    }

    /// Reports text after the NUL byte that ends a target's page.
    #[cold]
    fn end_at_nul(&mut self) {
        let rest = &self.body[self.at..];
        if let Some(text) = rest.iter().position(|&byte| byte != 0 && !byte.is_ascii_whitespace()) {
            for _ in rest[text..].split(|&byte| byte == b'\n').filter(|line| !matches!(line.trim_ascii().first(), None | Some(0 | b'#'))) {
                self.feed
                    .leave_out(|| format!("a NUL byte ends the page, and the {} bytes of text after it are not read", rest.len() - text));
            }
        }
    }

    fn stands_before_composite(&self) -> bool {
        self.is_openmetrics && self.body.get(skip_blanks(self.body, self.at)) == Some(&b'{')
    }

    /// A whole histogram or summary on one line, as OpenMetrics 2.0 has them.
    #[cold]
    fn composite_sample(&mut self, text: &[u8]) -> Result<(), Problem> {
        let labels = series_text::labels(text, true, Context::Plain)?;
        let start = skip_blanks(self.body, self.at);
        let length = memchr::memchr2(b'}', b'\n', &self.body[start..]).filter(|length| self.body[start + length] == b'}');
        let length = length.ok_or(Problem::Unterminated)?;
        let composite = composite::parse(check_entry(&self.body[start + 1..start + length])?)?;
        self.at = start + length + 1;
        self.times_and_exemplars()?;
        match composite {
            Composite::Native(histogram) => self.feed.composed(&labels, &self.attached.sample(Value::Histogram(&histogram))),
            Composite::Classic(classic) => self.classic(&labels, &classic),
            Composite::Summary(summary) => self.parts(&labels, &summary, "", "quantile"),
        }
    }

    fn classic(&mut self, labels: &LabelSet, classic: &Classic) -> Result<(), Problem> {
        if self.options.classic_to_custom_buckets {
            match classic.to_custom_buckets() {
                Some(histogram) => self.feed.composed(labels, &self.attached.sample(Value::Histogram(&histogram)))?,
                None => self.feed.leave_out_histogram(labels.get(METRIC_NAME)),
            }
            if !self.options.classic_too {
                return Ok(());
            }
        }
        self.parts(labels, classic, "_bucket", "le")
    }

    /// The ordinary series of a histogram or summary.
    fn parts(&mut self, labels: &LabelSet, classic: &Classic, suffix: &str, bound_label: &str) -> Result<(), Problem> {
        let name = labels.get(METRIC_NAME);
        let mut part = labels.clone();
        for (suffix, value) in [("_count", classic.count.unwrap_or_default()), ("_sum", classic.sum)] {
            part.put(METRIC_NAME, format!("{name}{suffix}"));
            self.feed.composed(&part, &self.attached.float(value))?;
        }
        part.put(METRIC_NAME, format!("{name}{suffix}"));
        for (bound, value) in &classic.buckets {
            part.put(bound_label, model::number::open_metrics(*bound));
            self.feed.composed(&part, &self.attached.float(*value))?;
        }
        Ok(())
    }
}

/// Compares only the first line of `rest`: a quoted family name may hold line breaks, and repeat the next megabyte of the body.
#[inline]
fn line_starts_with(rest: &[u8], name: &[u8]) -> bool {
    rest.get(..name.len()).is_some_and(|start| memchr(b'\n', start).is_none() && start == name)
}

#[cfg(test)]
mod tests {
    use super::line_starts_with;

    #[test]
    fn a_family_name_is_compared_with_one_line() {
        let names = ["", "a", "b", "a_sum 1\na", "a_name_longer_than_the_body"];
        assert_eq!(names.map(|name| line_starts_with(b"a_sum 1\na 1\n", name.as_bytes())), [true, true, false, false, false]);
    }
}
