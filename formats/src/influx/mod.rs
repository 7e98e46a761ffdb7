//! InfluxDB's line protocol.
//!
//! ```text
//! # comment
//! cpu,host=a,region=eu\ west usage=0.5,cores=8i,up=t,version="1.2" 1700000000000000000
//! ```
//! <https://docs.influxdata.com/influxdb/v2/reference/syntax/line-protocol/>
//!
//! As in VictoriaMetrics, each field becomes a series: measurement, separator and field are the metric's name, tags are labels, and the
//! database of the request is the label `db` unless a tag has that name. Booleans are 1 and 0. String fields cannot be samples and are
//! skipped. A line without a timestamp gets the current time; without a `precision`, a timestamp's unit is inferred from its magnitude.
//!
//! A field with an invalid number is rejected individually, and a malformed line with all its fields. The rest of the request is stored.

mod milliseconds;
mod precision;
mod reader;

use std::borrow::Cow;

use model::labels::METRIC_NAME;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::columns::{RefusalCause, SampleColumns, arena_bytes_max};
use crate::decode_error::{DecodeError, excerpt_up_to};
use crate::line_blocks::with_line_feeds;
use milliseconds::{Move, PointTime};
pub use precision::Precision;
pub use reader::Options;
use reader::{Line, Problem, Reader};

/// How much of a line is quoted in an error.
const QUOTED_LINE_BYTES_MAX: usize = 200;

/// Stages all valid points. The others are listed in `columns.refused`, each with its line; an entry without samples reports that there
/// were string fields. Fails only if the request is too large; then nothing that was staged may be used.
pub fn decode(body: &[u8], options: Options, columns: &mut SampleColumns) -> Result<(), DecodeError> {
    if u32::try_from(body.len()).is_err() {
        return Err(DecodeError::TooLarge { what: "line protocol", limit_bytes: u32::MAX as usize });
    }
    let body = with_line_feeds(body);
    if let Cow::Owned(copy) = &body {
        columns.hold(copy.len())?;
    }
    let body = &*body;
    let moves = milliseconds::moves(Staging::new(body, &[], columns).run(options)?);
    if !moves.is_empty() {
        columns.hold(size_of_val(&moves[..]))?;
        columns.restart();
        Staging::new(body, &moves, columns).run(options)?;
        columns.must_not_replace = true;
    }
    Ok(())
}

/// One pass over a body.
struct Staging<'a> {
    body: &'a [u8],
    columns: &'a mut SampleColumns,
    /// The moves of the remaining points.
    moves: &'a [Move],
    times: Vec<PointTime>,
    /// The last position that was quoted, and the number of its line.
    counted: (usize, usize),
}

impl<'a> Staging<'a> {
    fn new(body: &'a [u8], moves: &'a [Move], columns: &'a mut SampleColumns) -> Staging<'a> {
        Staging { body, columns, moves, times: Vec::new(), counted: (0, 1) }
    }

    /// Returns the times of all well-formed points, as they were sent.
    fn run(mut self, options: Options) -> Result<Vec<PointTime>, DecodeError> {
        let mut reader = Reader::new(self.body);
        while let Some(line) = reader.next_line(options) {
            self.line(line)?;
        }
        if let Some(name) = reader.first_text {
            let reason = format!("text fields such as {name:?} are not stored; send the text as a tag, or a number in its place");
            self.columns.refuse(RefusalCause::Warning, 0, || reason);
        }
        Ok(self.times)
    }

    /// A series for each good field.
    fn line(&mut self, line: &mut Line) -> Result<(), DecodeError> {
        if let Some(problem) = &line.problem {
            self.refuse(line.start, (line.fields.len() + line.bad_values).max(1), problem);
            return Ok(());
        }
        if let Some(problem) = &line.first_bad_value {
            self.refuse(line.start, line.bad_values, problem);
        }
        self.columns.hold(line.fields.len() * size_of::<PointTime>())?;
        let arena_max = arena_bytes_max(self.body.len());
        let (prefix_end, mut name_start) = (line.prefix.len(), 0);
        for &(name_end, value) in &line.fields {
            if self.columns.arena_mark() > arena_max {
                return Err(DecodeError::TooLarge { what: "the labels of the request, spelled out,", limit_bytes: arena_max });
            }
            line.prefix.truncate(prefix_end);
            line.prefix.extend_from_slice(&line.names[name_start..name_end]);
            name_start = name_end;
            let Some(timestamp_ms) = self.time(xxh3_64_with_seed(&line.prefix, line.tags_hash), line.time) else {
                self.refuse(line.start, 1, &Problem::TooDense);
                continue;
            };
            let mark = self.columns.arena_mark();
            self.columns.push_pair(METRIC_NAME.as_bytes(), &line.prefix);
            self.columns.push_prefixed(&line.tags);
            self.columns.begin_series_from_arena(mark)?;
            self.columns.remember_place(line.start);
            self.columns.push_sample(timestamp_ms, value);
        }
        Ok(())
    }

    /// The timestamp at which the next point is stored; `None` if no millisecond is free.
    fn time(&mut self, series: u64, (timestamp_ms, fraction_ns): (i64, u32)) -> Option<i64> {
        let position = self.times.len() as u32;
        self.columns.has_rounded_times |= fraction_ns > 0;
        self.times.push(PointTime { series, timestamp_ms, fraction_ns, position });
        match self.moves.split_first() {
            Some((next, rest)) if next.position == position => {
                self.moves = rest;
                next.timestamp_ms
            }
            _ => Some(timestamp_ms),
        }
    }

    /// Rejects points of the line that begins at `start`.
    #[cold]
    fn refuse(&mut self, start: usize, samples: usize, problem: &Problem) {
        let cause = match problem {
            Problem::BadValue { .. } => RefusalCause::InvalidValue,
            Problem::TooDense => RefusalCause::Conflict,
            Problem::Labels(_) => RefusalCause::InvalidLabels,
            _ => RefusalCause::Malformed,
        };
        self.columns.refuse(cause, samples, || {
            let (from, number) = self.counted;
            let number = number + self.body[from..start].iter().filter(|&&byte| byte == b'\n').count();
            self.counted = (start, number);
            let beginning = &self.body[start..self.body.len().min(start + QUOTED_LINE_BYTES_MAX + 1)];
            let text = beginning.split(|&byte| byte == b'\n').next().unwrap_or_default().trim_ascii_end();
            format!("line {number} '{}': {problem}", excerpt_up_to(text, QUOTED_LINE_BYTES_MAX))
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::staged_text::staged_text;
    use proptest::prelude::*;

    const NOW: i64 = 1_700_000_000_123;

    /// What is staged, and then what is rejected.
    fn outcome(body: &[u8], precision: &str, database: &str) -> (Vec<String>, Vec<(usize, String)>) {
        let mut columns = SampleColumns::new();
        let precision = Precision::parse(precision).unwrap();
        decode(body, Options { precision, database, separator: "_", now_ms: NOW }, &mut columns).unwrap();
        (staged_text(&columns, body), columns.refused.iter().map(|refused| (refused.samples, refused.reason.clone())).collect())
    }

    /// Fails with the first reason for which a point is rejected, without the quoted line.
    fn staged_with(text: &str, precision: &str, database: &str) -> Result<Vec<String>, String> {
        let (staged, refused) = outcome(text.as_bytes(), precision, database);
        let Some((_, reason)) = refused.iter().find(|(samples, _)| *samples > 0) else { return Ok(staged) };
        Err(format!("{}: {}", reason.split_once(" '").unwrap().0, reason.rsplit_once("': ").unwrap().1))
    }

    fn staged(text: &str) -> Result<Vec<String>, String> {
        staged_with(text, "", "")
    }

    #[test]
    fn reads_what_telegraf_writes() {
        let text =
            "# from telegraf\n\ncpu,host=a,cpu=cpu0 usage_idle=99.5,usage_user=0.25 1700000000000000000\r\nmem,host=a free=12i,ok=true\n";
        assert_eq!(
            staged(text).unwrap(),
            [
                "__name__=cpu_usage_idle|cpu=cpu0|host=a 99.5@1700000000000",
                "__name__=cpu_usage_user|cpu=cpu0|host=a 0.25@1700000000000",
                "__name__=mem_free|host=a 12@1700000000123",
                "__name__=mem_ok|host=a 1@1700000000123",
            ]
        );
    }

    #[test]
    fn every_kind_of_value() {
        for (value, expected) in [
            ("1", Some("1")),
            ("-1.5e3", Some("-1500")),
            ("+.5", Some("0.5")),
            ("7i", Some("7")),
            ("-7i", Some("-7")),
            ("18446744073709551615u", Some("18446744073709552000")),
            ("t", Some("1")),
            ("FALSE", Some("0")),
            ("NaN", None),
            ("inf", None),
            ("1e999", None),
            ("-1u", None),
            ("1.5i", None),
            ("9223372036854775808i", None),
            ("", None),
            ("tru", None),
        ] {
            let got = staged(&format!("m f={value} 1"));
            match expected {
                Some(number) => assert_eq!(got.unwrap(), [format!("__name__=m_f {number}@1000")], "{value}"),
                None => {
                    let expected = format!("line 1: the value {value:?} of field \"f\" is not a finite number, true, false or quoted text");
                    assert_eq!(got.unwrap_err(), expected);
                }
            }
        }
    }

    #[test]
    fn texts_are_passed_over_whatever_they_hold() {
        let text = "m,t=1 a=\"x, y=1 \\\" \\\\\",b=2,c=\"two\nlines\" 5\nn only=\"text\" 5\n\nm d=3 5";
        assert_eq!(staged(text).unwrap(), ["__name__=m_b|t=1 2@5000", "__name__=m_d 3@5000"]);
        assert_eq!(staged("a b=1\nm c=\"two\nlines\" x").unwrap_err(), "line 2: the timestamp is not a whole number");
    }

    #[test]
    fn escapes_and_odd_names() {
        let text = r"my\ app\,one,tag\ a\==x\,y\=z\ w,back=C:\dir\\,e=é na\=me=1 5";
        assert_eq!(staged(text).unwrap(), [r"__name__=my app,one_na=me|back=C:\dir\|e=é|tag a==x,y=z w 1@5000"]);
        assert_eq!(staged(",host=a field=1 5").unwrap(), ["__name__=field|host=a 1@5000"]);
        assert_eq!(staged("m,empty=,a=b f=1 5").unwrap(), ["__name__=m_f|a=b 1@5000"]);
        assert_eq!(staged("m  f=1   5  ").unwrap(), ["__name__=m_f 1@5000"]);
    }

    #[test]
    fn the_database_is_a_label_unless_a_tag_is() {
        assert_eq!(staged_with("m f=1 5", "s", "telegraf").unwrap(), ["__name__=m_f|db=telegraf 1@5000"]);
        assert_eq!(staged_with("m,db=own f=1 5", "s", "telegraf").unwrap(), ["__name__=m_f|db=own 1@5000"]);
    }

    #[test]
    fn timestamps_have_the_precision_of_the_request_or_of_their_size() {
        for (precision, timestamp, expected) in [
            ("", "1700000000", 1_700_000_000_000i64),
            ("", "1700000000001", 1_700_000_000_001),
            ("", "1700000000001999", 1_700_000_000_001),
            ("", "1700000000001999999", 1_700_000_000_001),
            ("ns", "1700000000001", 1_700_000),
            ("u", "1700000000001999", 1_700_000_000_001),
            ("ms", "17", 17),
            ("s", "17", 17_000),
            ("m", "17", 1_020_000),
            ("h", "-1", -3_600_000),
        ] {
            let got = staged_with(&format!("m f=1 {timestamp}"), precision, "").unwrap();
            assert_eq!(got, [format!("__name__=m_f 1@{expected}")], "{precision} {timestamp}");
        }
        assert_eq!(Precision::parse("day"), None);
        assert_eq!(staged_with("m f=1 9223372036854775807", "s", "").unwrap_err(), "line 1: the timestamp is out of range");
    }

    #[test]
    fn errors_name_the_line() {
        for (text, expected) in [
            ("m f=1\nm", "line 2: expected a blank and fields after the tags"),
            ("m,a f=1", "line 1: expected '=' after a tag's name"),
            ("m,=a f=1", "line 1: a tag has no name"),
            ("m f", "line 1: expected '=' after a field's name"),
            ("m =1", "line 1: a field has no name"),
            ("m ", "line 1: expected '=' after a field's name"),
            ("\n\nm f=\"x", "line 3: unterminated quoted text"),
            ("m f=\"x\"y", "line 1: expected ',' or a blank after a field's value"),
            ("m f=1 1.5", "line 1: the timestamp is not a whole number"),
            ("m f=1 1 2", "line 1: unexpected text after the timestamp"),
            ("m f=1,", "line 1: expected '=' after a field's name"),
        ] {
            assert_eq!(staged(text).unwrap_err(), expected, "{text:?}");
        }
        assert_eq!(staged("m f=1\nm,a=1,a=2 f=1").unwrap()[1], "line 2: duplicate label name \"a\"");
    }

    #[test]
    fn good_points_stand_beside_bad_fields_and_lines() {
        let body = b"a f=1,g=nan,h=2,i= 5\r\nb,t=\xe9 f=1,g=2 5\nc f=\"open 5\nd f=3,t=\"\xff\" 5\ne load=1,5 5\n,=x s=\"two\nz f=1\",f=1 5\ny f=4 5";
        let (staged, refused) = outcome(body, "s", "");
        assert_eq!(staged, ["__name__=a_f 1@5000", "__name__=a_h 2@5000", "__name__=d_f 3@5000", "__name__=y_f 4@5000"]);
        let expected = [
            (2, "line 1 'a f=1,g=nan,h=2,i= 5': the value \"nan\" of field \"g\" is not"),
            (2, "line 2 'b,t=\u{fffd} f=1,g=2 5': "),
            (1, "line 3 'c f=\"open 5': unterminated quoted text"),
            (1, "line 5 'e load=1,5 5': expected '=' after a field's name"),
            (1, "line 6 ',=x s=\"two': a tag has no name"),
            (0, "text fields such as \"t\" are not stored"),
        ];
        assert_eq!(refused.len(), expected.len(), "{refused:?}");
        for ((samples, reason), (expected_samples, beginning)) in refused.iter().zip(expected) {
            assert!(*samples == expected_samples && reason.starts_with(beginning), "{samples}: {reason}");
        }
    }

    #[test]
    fn an_unclosed_quote_costs_only_its_line() {
        for text in [",x", " x", ",x=1", ",x=", ",", ",x\ny", "x", ""] {
            let body = format!("a e=1,s=\"open 5\nb f=2 5\nc t=\"{text}\",f=3 5\nd f=4 5\n");
            let (staged, refused) = outcome(body.as_bytes(), "s", "");
            assert_eq!(staged, ["__name__=b_f 2@5000", "__name__=c_f 3@5000", "__name__=d_f 4@5000"], "{text:?}");
            assert_eq!(refused[0], (1, "line 1 'a e=1,s=\"open 5': unterminated quoted text".to_owned()), "{text:?}");
            assert_eq!(refused.iter().map(|(samples, _)| samples).sum::<usize>(), 1, "{text:?}");
        }
    }

    #[test]
    fn a_text_of_several_lines_may_end_with_an_equals_sign() {
        for rest in ["", ",t=\"x\ny=\"", ",g=nan", ",g=nan,t=\"x\""] {
            let body = format!("a s=\"one\nb f=2 5\nQQ==\",f=1{rest} 5\n");
            assert_eq!(outcome(body.as_bytes(), "s", "").0, ["__name__=a_f 1@5000"], "{rest:?}");
        }
    }

    #[test]
    fn lines_may_end_with_a_carriage_return_alone() {
        for text in ["# c\ra f=1 5\rb f=2 5\r", "# c\ra f=1 5\rb f=2 5", "a f=1 5\rb f=2 5\r", "a f=1 5\n# c\rb f=2 5\n"] {
            assert_eq!(staged(text).unwrap(), ["__name__=a_f 1@5000", "__name__=b_f 2@5000"], "{text:?}");
        }
        assert_eq!(staged("m f=1\r 5").unwrap_err(), "line 1: unexpected text after the timestamp");
    }

    #[test]
    fn points_that_were_joined_to_a_comment_are_refused() {
        assert!(staged("# DMLa f=1 5b f=2 5").unwrap_err().starts_with("line 1: the whole body is one comment"));
        for text in ["# nothing", "# a f=1 5\n", "# c\n# a f=1 5"] {
            assert!(staged(text).unwrap().is_empty(), "{text:?}");
        }
    }

    #[test]
    fn many_bad_lines_are_all_counted() {
        let (_, refused) = outcome(format!("{}\n", "x".repeat(1000)).repeat(1000).as_bytes(), "", "");
        assert_eq!(refused.iter().map(|(samples, _)| samples).sum::<usize>(), 1000);
        assert!(refused.iter().all(|(_, reason)| reason.len() < 300));
    }

    #[test]
    fn points_within_a_millisecond_take_the_next_free_ones_in_their_order() {
        let text = "m,a=1,b=2 f=2 5000200\nm,b=2,a=1 f=1,g=9 5000100\nm,a=1,b=2 f=3 6000000\nm,a=1,b=2 f=4 6000000\nm,a=1,b=2 f=5 9000001\nm f=6 5000300";
        let got = staged_with(text, "ns", "").unwrap();
        let samples: Vec<&str> = got.iter().map(|line| line.split_once(' ').unwrap().1).collect();
        assert_eq!(samples, ["2@6", "1@5", "9@5", "3@7", "4@7", "5@9", "6@5"]);
    }

    #[test]
    fn points_that_would_move_too_far_are_refused() {
        let text: String = (0..150).chain([200_000]).map(|microseconds| format!("m f=1 {microseconds}\n")).collect();
        let (staged, refused) = outcome(text.as_bytes(), "us", "");
        assert_eq!(staged[100..], ["__name__=m_f 1@100", "__name__=m_f 1@200"]);
        assert_eq!(refused.iter().map(|(samples, _)| samples).sum::<usize>(), 49);
        assert!(refused[0].1.starts_with("line 102 'm f=1 101': a series holds one sample a millisecond"), "{refused:?}");
    }

    /// Few bytes of fields, each with all tags of its line.
    #[test]
    fn what_is_spelled_out_is_bounded() {
        let tag = "x".repeat(60_000);
        let fields: Vec<String> = (0..20_000).map(|number| format!("{number}=1")).collect();
        let text = format!("m,t={tag} {}\n", fields.join(","));
        let mut columns = SampleColumns::new();
        let options = Options { precision: Precision::BySize, database: "", separator: "_", now_ms: NOW };
        let error = decode(text.as_bytes(), options, &mut columns).unwrap_err();
        assert!(matches!(error, DecodeError::TooLarge { .. }), "{error}");
    }

    fn escape(text: &str) -> String {
        text.replace('\\', "\\\\").replace(',', "\\,").replace('=', "\\=").replace(' ', "\\ ")
    }

    proptest! {
        #[test]
        fn what_is_printed_reads_back(
            measurement in "[a-zé,= \\\\]{1,6}",
            tags in prop::collection::btree_map("[a-z,= \\\\]{1,4}", "[a-zé,= \\\\\"]{1,6}", 0..4),
            field in "[a-z,= \\\\]{1,4}",
            value in -1e12f64..1e12,
            timestamp in 0i64..2_000_000_000,
        ) {
            let pairs: Vec<_> = tags.iter().map(|(name, value)| format!(",{}={}", escape(name), escape(value))).collect();
            // A comment's sign cannot be escaped; nor may a line begin with a blank, which is escaped.
            let text = format!("{}{} {}={value:?} {timestamp}", escape(&measurement), pairs.concat(), escape(&field));
            let mut expected = vec![format!("__name__={measurement}_{field}")];
            expected.extend(tags.iter().map(|(name, value)| format!("{name}={value}")));
            let mut sorted: Vec<(&str, String)> = vec![("__name__", expected[0].clone())];
            sorted.extend(tags.keys().map(String::as_str).zip(expected[1..].iter().cloned()));
            sorted.sort();
            let labels: Vec<String> = sorted.into_iter().map(|(_, label)| label).collect();
            prop_assert_eq!(staged_with(&text, "s", "").unwrap(), [format!("{} {value}@{}", labels.join("|"), timestamp * 1000)]);
        }

        #[test]
        fn any_text_is_no_panic(text in "[a,=\\\\ \n\r\"0i#é]{0,40}") {
            let _ = staged(&text);
        }

        #[test]
        fn any_bytes_are_no_panic(bytes: Vec<u8>) {
            let options = Options { precision: Precision::BySize, database: "", separator: "_", now_ms: NOW };
            let _ = decode(&bytes, options, &mut SampleColumns::new());
        }
    }
}
