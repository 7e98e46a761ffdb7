//! Decodes CSV rows by a description of their columns, as VictoriaMetrics' `/api/v1/import/csv` does:
//! `format=2:metric:ask,3:metric:bid,1:label:ticker,4:time:unix_s`. Columns count from 1; unlisted ones are skipped. A row gives one sample
//! per non-empty metric column. Without a time column, or with an empty one, the time is now. Fields may be quoted, with `""` for a quote;
//! quoted fields may contain separators and line breaks.

use std::borrow::Cow;

use model::labels::METRIC_NAME;
use storage::histogram::ordinary;

use crate::columns::{RefusalCause, SampleColumns, arena_bytes_max};
use crate::csv::time::TimeForm;
use crate::decode_error::{DecodeError, excerpt};
use crate::line_blocks::without_byte_order_mark;
use crate::sample_text::parse_sample_text;

/// Limit on the columns of a description.
const COLUMNS_MAX: usize = 1024;

/// Limit on failed searches for the end of a quoted field on later lines. Each search may read the whole block.
const FAILED_SEARCHES_MAX: usize = 8;
const UNTERMINATED: &str = "unterminated quoted field";
const LONE_RETURN: &str = "a carriage return without a line feed; end rows with LF or CRLF, or quote the field";

/// What a column holds.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Column {
    Metric(String),
    Label(String),
    Time(TimeForm),
}

/// The columns that are used, by their index from 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowFormat {
    columns: Vec<(usize, Column)>,
    /// The labels among them, so that each metric of a row need not search all columns.
    labels: Vec<(usize, String)>,
}

impl RowFormat {
    /// Errors say what is wrong with the description.
    pub fn parse(text: &str) -> Result<RowFormat, String> {
        let mut columns: Vec<(usize, Column)> = Vec::new();
        // A time layout may contain commas, so a part that does not start a column description continues the previous one.
        let mut parts: Vec<String> = Vec::new();
        for part in text.split(',') {
            match parts.last_mut() {
                Some(last) if !begins_description(part) => {
                    last.push(',');
                    last.push_str(part);
                }
                _ => parts.push(part.to_string()),
            }
        }
        for part in &parts {
            let problem = || format!("{part:?} is not POSITION:metric:NAME, POSITION:label:NAME or POSITION:time:FORM");
            let mut fields = part.trim().splitn(3, ':');
            let position =
                fields.next().and_then(|position| position.parse::<usize>().ok()).filter(|position| (1..=COLUMNS_MAX).contains(position));
            let position = position.ok_or_else(problem)? - 1;
            let kind = fields.next().ok_or_else(problem)?;
            let meaning = fields.next().filter(|meaning| !meaning.is_empty()).ok_or_else(problem)?;
            let column = match kind {
                "metric" => Column::Metric(meaning.to_string()),
                "label" => Column::Label(meaning.to_string()),
                "time" => Column::Time(
                    TimeForm::parse(meaning)
                        .ok_or_else(|| format!("time form {meaning:?} is not unix_s, unix_ms, unix_ns, rfc3339 or custom:LAYOUT"))?,
                ),
                _ => return Err(problem()),
            };
            if columns.iter().any(|(taken, _)| *taken == position) {
                return Err(format!("column {} is described twice", position + 1));
            }
            columns.push((position, column));
        }
        if columns.iter().filter(|(_, column)| matches!(column, Column::Time(_))).count() > 1 {
            return Err("more than one time column".to_string());
        }
        if columns.iter().all(|(_, column)| !matches!(column, Column::Metric(_))) {
            return Err("no metric column".to_string());
        }
        let labels = columns
            .iter()
            .filter_map(|(position, column)| if let Column::Label(name) = column { Some((*position, name.clone())) } else { None })
            .collect();
        Ok(RowFormat { columns, labels })
    }

    /// Positions and names.
    fn metrics(&self) -> impl Iterator<Item = (usize, &str)> {
        self.columns
            .iter()
            .filter_map(|(position, column)| if let Column::Metric(name) = column { Some((*position, &**name)) } else { None })
    }
}

/// `3:label:…`
fn begins_description(text: &str) -> bool {
    let position = text.trim_start().split_once(':').filter(|(position, _)| position.bytes().all(|byte| byte.is_ascii_digit()));
    position.is_some_and(|(_, rest)| ["metric:", "label:", "time:"].iter().any(|kind| rest.starts_with(kind)))
}

/// Stages some rows; `first_line` is the number of the first line. Rows and values that cannot be read are listed in `columns.refused`.
/// Fails when the rows are too many or their labels too large.
pub fn decode(rows: &[u8], first_line: usize, format: &RowFormat, now_ms: i64, columns: &mut SampleColumns) -> Result<(), DecodeError> {
    // A quoted field may span all lines, and is copied once. Invalid text is repaired first, which can triple it.
    let is_damaged = str::from_utf8(rows).is_err();
    columns.hold(rows.len() * if is_damaged { 7 } else { 1 })?;
    let text = String::from_utf8_lossy(if first_line == 1 { without_byte_order_mark(rows) } else { rows });
    // Each metric of a row has all of its labels, so legitimate rows expand more than other requests.
    let arena_max = columns.arena_mark() + 2 * arena_bytes_max(rows.len());
    let metric_count = format.metrics().count();
    let (mut line, mut searches_left) = (first_line, FAILED_SEARCHES_MAX);
    let mut rest: &str = &text;
    let mut fields = Vec::new();
    while !rest.is_empty() {
        fields.clear();
        let (own_line, next_lines) = rest.split_at(rest.find('\n').map_or(rest.len(), |end| end + 1));
        let mut split = split_row(own_line, &mut fields).map(|_| next_lines);
        if split == Err(UNTERMINATED) && searches_left > 0 {
            fields.clear();
            split = split_row(rest, &mut fields);
            searches_left -= usize::from(split.is_err());
        }
        // After a row that cannot be split, continue at the next line.
        let after = split.unwrap_or(next_lines);
        let row = Row { text: &rest[..rest.len() - after.len()], line, fields: &fields };
        match split {
            Err(reason) => row.refuse(metric_count, reason, columns)?,
            Ok(_) if is_damaged && row.text.contains(char::REPLACEMENT_CHARACTER) => row.refuse(metric_count, "invalid UTF-8", columns)?,
            Ok(_) if matches!(fields.as_slice(), [only] if only.trim().is_empty()) => {}
            Ok(_) if line == 1 && !after.is_empty() && row.is_header(format) => {
                columns.refuse(RefusalCause::Warning, 0, || {
                    format!("line 1 is skipped as a header: {}", excerpt(row.text.trim_end().as_bytes()))
                });
            }
            Ok(_) => match row.time_ms(format, now_ms) {
                Ok(timestamp_ms) => row.stage(format, timestamp_ms, arena_max, columns)?,
                Err(reason) => row.refuse(metric_count, &reason, columns)?,
            },
        }
        line += row.text.bytes().filter(|&byte| byte == b'\n').count();
        rest = after;
    }
    Ok(())
}

struct Row<'a> {
    text: &'a str,
    line: usize,
    fields: &'a [Cow<'a, str>],
}

impl Row<'_> {
    fn refuse(&self, samples: usize, reason: &str, columns: &mut SampleColumns) -> Result<(), DecodeError> {
        columns.refuse_malformed(samples, || format!("line {}: {reason}: {}", self.line, excerpt(self.text.trim_end().as_bytes())))
    }

    /// Whether all metric fields are words, and either the time field is a word too or some field equals its column's name.
    fn is_header(&self, format: &RowFormat) -> bool {
        let field = |position: usize| self.fields.get(position).map_or("", |field| field.trim());
        let is_word = |text: &str| text.starts_with(|first: char| first.is_alphabetic() || first == '_');
        format.metrics().all(|(position, _)| is_word(field(position)) && parse_sample_text(field(position)).is_none())
            && format.columns.iter().any(|(position, column)| match column {
                Column::Metric(name) | Column::Label(name) => name.eq_ignore_ascii_case(field(*position)),
                Column::Time(form) => is_word(field(*position)) && form.read(field(*position)).is_none(),
            })
    }

    /// Fails when a column is missing, or the time cannot be read.
    fn time_ms(&self, format: &RowFormat, now_ms: i64) -> Result<i64, String> {
        let mut timestamp_ms = now_ms;
        for (position, column) in &format.columns {
            let text = self.fields.get(*position).ok_or_else(|| format!("column {} is missing", position + 1))?.trim();
            if let Column::Time(form) = column
                && !text.is_empty()
            {
                let problem = || format!("column {}: {:?} is not a time of its form", position + 1, excerpt(text.as_bytes()));
                timestamp_ms = form.read(text).ok_or_else(problem)?;
            }
        }
        Ok(timestamp_ms)
    }

    /// One sample for each metric of a row that has all columns.
    fn stage(&self, format: &RowFormat, timestamp_ms: i64, arena_max: usize, columns: &mut SampleColumns) -> Result<(), DecodeError> {
        for (position, name) in format.metrics() {
            let text = self.fields[position].trim();
            if text.is_empty() {
                continue;
            }
            let Some(value) = parse_sample_text(text) else {
                self.refuse(1, &format!("column {}: {:?} is not a number", position + 1, excerpt(text.as_bytes())), columns)?;
                continue;
            };
            let mark = columns.arena_mark();
            if mark > arena_max {
                let reason = "the labels of these rows, spelled out for each metric, are too large; send fewer rows at a time";
                return Err(DecodeError::Text { line: self.line, reason: reason.to_string() });
            }
            columns.push_pair(METRIC_NAME.as_bytes(), name.as_bytes());
            for (position, label) in &format.labels {
                columns.push_pair(label.as_bytes(), self.fields[*position].as_bytes());
            }
            columns.begin_series_from_arena(mark)?;
            columns.push_sample(timestamp_ms, ordinary(value));
        }
        Ok(())
    }
}

/// Splits off the first row's fields; returns what follows its line break.
fn split_row<'a>(text: &'a str, fields: &mut Vec<Cow<'a, str>>) -> Result<&'a str, &'static str> {
    let mut rest = text;
    loop {
        let (field, after) = match rest.strip_prefix('"') {
            Some(quoted) => quoted_field(quoted)?,
            None => {
                let end = rest.find([',', '\n']).unwrap_or(rest.len());
                let field = &rest[..end];
                let is_last = !rest[end..].starts_with(',');
                let field = if is_last { field.strip_suffix('\r').unwrap_or(field) } else { field };
                let within_row = if is_last { field.trim_end() } else { field };
                // Otherwise all further rows would pass as unused columns of this one.
                if within_row.contains('\r') {
                    return Err(LONE_RETURN);
                }
                (Cow::Borrowed(field), &rest[end..])
            }
        };
        if fields.len() == COLUMNS_MAX {
            return Err("more than 1024 columns");
        }
        fields.push(field);
        match after.as_bytes() {
            [] => return Ok(""),
            [b',', ..] => rest = &after[1..],
            [b'\n', ..] => return Ok(&after[1..]),
            [b'\r', b'\n', ..] => return Ok(&after[2..]),
            [b'\r'] => return Ok(""),
            [b'\r', ..] => return Err(LONE_RETURN),
            _ => return Err("text behind a closing quotation mark"),
        }
    }
}

/// The content up to the closing quotation mark, and what follows that.
fn quoted_field(quoted: &str) -> Result<(Cow<'_, str>, &str), &'static str> {
    let mut from = 0;
    loop {
        let mark = from + quoted[from..].find('"').ok_or(UNTERMINATED)?;
        let after = &quoted[mark + 1..];
        if after.starts_with('"') {
            from = mark + 2;
            continue;
        }
        let content = &quoted[..mark];
        let content = if from > 0 { Cow::Owned(content.replace("\"\"", "\"")) } else { Cow::Borrowed(content) };
        return Ok((content, after));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::staged_text::staged_text;
    use proptest::prelude::*;

    const NOW: i64 = 1_700_000_000_123;

    fn staged(format: &str, text: &str) -> Result<Vec<String>, String> {
        let format = RowFormat::parse(format)?;
        let mut columns = SampleColumns::new();
        decode(text.as_bytes(), 1, &format, NOW, &mut columns).map_err(|error| error.to_string())?;
        columns.refused.first().map_or(Ok(()), |refused| Err(refused.reason.clone()))?;
        Ok(staged_text(&columns, text.as_bytes()))
    }

    #[test]
    fn good_values_are_staged_beside_bad_ones() {
        let format = RowFormat::parse("1:label:x,2:metric:a,3:metric:b").expect("valid");
        let mut columns = SampleColumns::new();
        decode(b"host,a,b\np,1,n/a\n\xff,2,2\nq,3\n\"r\"r,4,4\ns,5,6", 1, &format, NOW, &mut columns).expect("few rows");
        assert_eq!(columns.values, [1.0, 5.0, 6.0]);
        assert_eq!(columns.refused.iter().map(|refused| refused.samples).sum::<usize>(), 7);
        assert_eq!(columns.refused[0].reason, "line 1 is skipped as a header: host,a,b");
    }

    #[test]
    fn rows_become_samples() {
        let format = "2:metric:ask,3:metric:bid,1:label:ticker,5:time:unix_s";
        assert_eq!(
            staged(format, "GOOG,1.23,4.56,NYSE,1700000000\r\nMSFT,,3.2,,\n\n").expect("valid"),
            [
                "__name__=ask|ticker=GOOG 1.23@1700000000000".to_string(),
                "__name__=bid|ticker=GOOG 4.56@1700000000000".to_string(),
                format!("__name__=bid|ticker=MSFT 3.2@{NOW}"),
            ]
        );
    }

    #[test]
    fn a_byte_order_mark_is_no_part_of_a_label() {
        assert_eq!(staged("1:label:x,2:metric:m", "\u{feff}a,1").expect("valid"), [format!("__name__=m|x=a 1@{NOW}")]);
    }

    #[test]
    fn a_carriage_return_within_a_row_is_refused_unless_quoted() {
        let format = "2:metric:m,3:label:x";
        for rows in [",1,a\r,2,b\r", ",1,a\r ,2,b", ",1,a\r\r,2,b\r\n", ",1,\r,2,\r", ",1,a\rq,2,b", ",1,\"a\"\r,2,\"b\"\r"] {
            let error = staged(format, rows).expect_err(rows);
            assert!(error.starts_with(&format!("line 1: {LONE_RETURN}")), "{error}");
        }
        // Python's `csv` module on Windows ends rows with CR CR LF.
        for rows in [",1,a\r", ",1,a,\r\r\n", "\"\r\",1,a\r\n"] {
            assert_eq!(staged(format, rows).expect(rows), [format!("__name__=m|x=a 1@{NOW}")]);
        }
    }

    #[test]
    fn quoted_fields_hold_anything() {
        let rows = "\"a,\"\"b\"\"\nc\",1\n\"\",2\n";
        assert_eq!(
            staged("1:label:x,2:metric:m", rows).expect("valid"),
            [format!("__name__=m|x=a,\"b\"\nc 1@{NOW}"), format!("__name__=m|x= 2@{NOW}")]
        );
    }

    /// Rows of a few bytes would expand to thousands each.
    #[test]
    fn labels_of_many_metrics_are_bounded() {
        let metrics: Vec<String> = (1..=500).map(|column| format!("{column}:metric:m{column}")).collect();
        let format = format!("{},501:label:{}", metrics.join(","), "l".repeat(1000));
        let row = vec!["1"; 501].join(",") + "\n";
        assert_eq!(staged(&format, &row).expect("one row").len(), 500);
        let error = staged(&format, &row.repeat(100)).expect_err("50 MB out of 100 kB");
        assert!(error.contains("are too large; send fewer rows at a time"), "{error}");
    }

    #[test]
    fn a_layout_may_hold_commas() {
        let format = RowFormat::parse("1:time:custom:Jan _2, 2006,2:metric:m").expect("valid");
        assert_eq!(format.columns.len(), 2);
    }

    #[test]
    fn errors_name_the_line_and_the_column() {
        let cases = [
            ("1:metric:m", "1\nx\n", "line 2: column 1: \"x\" is not a number"),
            ("1:metric:m,3:label:a", "1,2\n", "line 1: column 3 is missing"),
            ("1:metric:m,2:time:unix_s", "1,soon\n", "line 1: column 2: \"soon\" is not a time of its form"),
            ("1:label:a,2:metric:m", "\"a\nb\",1\n\"x", "line 3: unterminated quoted field"),
            ("1:metric:m", "\"1\"2\n", "line 1: text behind a closing quotation mark"),
            ("", "", "\"\" is not POSITION"),
            ("0:metric:m", "", "\"0:metric:m\" is not POSITION"),
            ("1:value:m", "", "\"1:value:m\" is not POSITION"),
            ("1:label:m", "", "no metric column"),
            ("1:metric:m,1:label:a", "", "column 1 is described twice"),
            ("1:metric:m,2:time:when", "", "time form \"when\" is not"),
            ("1:metric:m,2:time:unix_s,3:time:unix_s", "", "more than one time column"),
        ];
        for (format, text, expected) in cases {
            let error = staged(format, text).expect_err(expected);
            assert!(error.starts_with(expected), "{error}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_no_panic(text in "[a1,\"\n\r é]{0,40}", bytes: Vec<u8>) {
            let _ = staged("1:metric:m,2:label:a", &text);
            let format = RowFormat::parse("1:metric:m").expect("valid");
            let _ = decode(&bytes, 1, &format, NOW, &mut SampleColumns::new());
        }
    }
}
