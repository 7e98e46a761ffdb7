//! Imports the text format and OpenMetrics into the columns of one request, with the parser that scraping uses.
//!
//! Almost all series appear in the body in a form that the write path accepts directly, so their labels are not parsed here.

use model::labels::LabelSet;
use scraping::exposition::{ExposedSample, Format, HistogramOptions, ReadError, SeriesMemory, Sink, Value, read};
use storage::{Metadata, MetricType};

use crate::columns::{KeyForm, SampleColumns};
use crate::decode_error::DecodeError;

/// Stages all samples of a body; those without a timestamp get `now_ms`. Lines that cannot be read are listed in `columns.refused`. After an error nothing that was staged may be used.
pub fn decode(format: Format, body: &[u8], now_ms: i64, columns: &mut SampleColumns) -> Result<(), DecodeError> {
    let mut import = Import { body, now_ms, columns, place: 0, limit: None };
    let result = read(
        format,
        body,
        HistogramOptions { native: true, classic_too: true, ..Default::default() },
        &mut SeriesMemory::new(0),
        &mut import,
    );
    result.map_err(|error| import.limit.unwrap_or_else(|| DecodeError::Text { line: error.place, reason: error.problem.to_string() }))
}

/// For a body without a known content type: OpenMetrics if it ends with a timestamp in seconds and `# EOF`.
pub fn guess_format(body: &[u8]) -> Format {
    let last_line = body.trim_ascii_end().strip_suffix(b"\n# EOF").and_then(|rest| rest.rsplit(|byte| *byte == b'\n').next());
    let words = last_line.unwrap_or_default().trim_ascii_end().rsplit(|byte| *byte == b' ');
    let mut numbers = words.map_while(|word| std::str::from_utf8(word).ok()?.parse::<f64>().ok());
    match (numbers.next(), numbers.next()) {
        (Some(..1e11), Some(_)) => Format::OpenMetrics,
        _ => Format::Text,
    }
}

struct Import<'a> {
    body: &'a [u8],
    now_ms: i64,
    columns: &'a mut SampleColumns,
    /// The offset of the current series in the body.
    place: usize,
    /// The size limit error that stopped parsing, if any.
    limit: Option<DecodeError>,
}

impl Import<'_> {
    fn begun(&mut self, result: Result<(), DecodeError>) -> Result<(), String> {
        result.map_err(|error| self.limit.insert(error).to_string())
    }
}

impl Sink for Import<'_> {
    /// Not needed: each sample directly follows its series.
    type Handle = ();
    const SEES_TEXTS: bool = true;
    const IS_SCRAPE: bool = false;

    fn see_text(&mut self, text: &[u8], is_plain: bool) -> Result<Option<()>, String> {
        // The text is a part of the body.
        self.place = text.as_ptr().addr() - self.body.as_ptr().addr();
        if !is_plain {
            return Ok(None);
        }
        let begun = self.columns.begin_series(KeyForm::Text, self.place, self.place + text.len());
        self.begun(begun).map(Some)
    }

    fn meet(&mut self, labels: &LabelSet) -> Result<(), String> {
        let mark = self.columns.arena_mark();
        labels.iter().for_each(|(name, value)| self.columns.push_pair(name.as_bytes(), value.as_bytes()));
        let begun = self.columns.begin_series_from_arena(mark);
        self.begun(begun)?;
        self.columns.remember_place(self.place);
        Ok(())
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), String> {
        let held = self.columns.hold(bytes);
        self.begun(held)
    }

    fn skip_exemplar(&mut self) {
        self.columns.exemplars_refused += 1;
    }

    fn sample(&mut self, (): (), sample: &ExposedSample<'_>) -> Result<(), String> {
        let timestamp_ms = sample.timestamp_ms.unwrap_or(self.now_ms);
        match sample.value {
            Value::Float(value) => self.columns.push_sample(timestamp_ms, value),
            Value::Histogram(histogram) => self.columns.push_histogram(timestamp_ms, histogram),
        }
        // The exemplars of a single-line histogram are repeated with each of its buckets.
        for (taken, exemplar) in sample.exemplars.iter().enumerate() {
            if !self.columns.can_add_exemplar(self.body.len()) {
                self.columns.exemplars_refused += sample.exemplars.len() - taken;
                break;
            }
            self.columns.push_exemplar(&exemplar.stored(timestamp_ms));
        }
        let checked = self.columns.check_memory();
        self.begun(checked)
    }

    fn skip_malformed(&mut self, error: &dyn Fn() -> ReadError) -> bool {
        self.columns.drop_empty_series();
        if self.limit.is_none() {
            self.limit = self.columns.refuse_malformed(1, || error().to_string()).err();
        }
        self.limit.is_none()
    }

    fn metadata(&mut self, families: Option<Vec<Metadata>>) {
        let says_something =
            |family: &Metadata| family.metric_type != MetricType::Unknown || !family.help.is_empty() || !family.unit.is_empty();
        for family in families.into_iter().flatten().filter(says_something) {
            self.columns.push_metadata(family);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const NOW: i64 = 1_700_000_000_123;

    /// Without limits, each of these bodies would take gigabytes or minutes.
    #[test]
    fn a_small_body_stays_small() {
        let quantiles = vec!["1:1"; 50_000].join(",");
        let composite = format!("a{{x=\"{}\"}} {{count:1,sum:1,quantile:[{quantiles}]}}\n# EOF\n", "x".repeat(200_000));
        let labels: Vec<String> = (0..80_000).rev().map(|number| format!("l{number:06}=\"\"")).collect();
        let mut columns = SampleColumns::new();
        decode(Format::OpenMetrics, format!("a 1{}\n# EOF\n", " # {} 1".repeat(100_000)).as_bytes(), NOW, &mut columns).expect("read");
        assert_eq!((columns.sample_count(), columns.exemplars.len(), columns.exemplars_refused), (1, 256, 1));
        for (text, cause) in [(composite, "spelled out"), (format!("a{{ {}}} 1\n# EOF\n", labels.join(",")), "labels")] {
            let error = staged(Format::OpenMetrics, &text).expect_err(cause);
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn comments_do_not_buy_room_for_labels() {
        let buckets: Vec<String> = (0..5000).map(|bound| format!("{bound}:1")).collect();
        let line = format!("h{{x=\"{}\"}} {{count:1,sum:1,quantile:[{}]}}\n", "x".repeat(15_000), buckets.join(","));
        let body = format!("{}# EOF\n{}", line.repeat(5), "\n".repeat(20 << 20));
        let error = decode(Format::OpenMetrics, body.as_bytes(), NOW, &mut SampleColumns::new()).expect_err("too large");
        assert!(matches!(error, DecodeError::TooLarge { .. }), "{error}");
    }

    #[test]
    fn good_lines_are_staged_beside_bad_ones() {
        let body = b"# TYPE a counter\na 1\nb many\nc{d=\"open 3\n{\"e.f\"} x\ng{h=\"i\"} 5\n";
        let mut columns = SampleColumns::new();
        decode(Format::Text, body, NOW, &mut columns).unwrap();
        assert_eq!((columns.series_count(), columns.values.as_slice(), columns.metadata.len()), (2, &[1.0, 5.0][..], 1));
        assert_eq!(columns.line(body, 1), Some(6));
        let reasons: Vec<&str> = columns.refused.iter().map(|refused| refused.reason.as_str()).collect();
        assert!(reasons.len() == 3 && reasons[1].starts_with("line 4: ") && reasons[1].ends_with("`c{d=\"open 3`"), "{reasons:?}");
    }

    /// Every sample as a line that a person can compare.
    fn staged(format: Format, text: &str) -> Result<Vec<String>, String> {
        let mut columns = SampleColumns::new();
        decode(format, text.as_bytes(), NOW, &mut columns).map_err(|error| error.to_string())?;
        columns.refused.first().map_or(Ok(()), |refused| Err(refused.reason.clone()))?;
        let of_series = |series| {
            let mut labels = Vec::new();
            if let Err(problem) = columns.labels(text.as_bytes(), series, &mut labels) {
                return problem.to_string();
            }
            let labels: Vec<_> = labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
            let at = columns.samples(series).start;
            format!("{} {} @{}", labels.join("|"), columns.values[at], columns.timestamps[at] - NOW)
        };
        Ok((0..columns.series_count()).map(of_series).collect())
    }

    #[test]
    fn reads_what_exporters_write() {
        let text = "# HELP up whether\n# TYPE up gauge\nup 1\n\n up{job=\"a\",instance=\"b:1\",} 2.5 1700000000124\r\nrpc:rate5m\t{ }\t+Inf\nx{a=\"\"} -17e-1";
        let expected = ["__name__=up 1 @0", "__name__=up|instance=b:1|job=a 2.5 @1", "__name__=rpc:rate5m inf @0", "__name__=x|a= -1.7 @0"];
        assert_eq!(staged(Format::Text, text).unwrap(), expected);
        let quoted = "{\"http.requests\",method=\"post\", \"a b\" = \"}{,\\\\\"} 3\nup{path=\"C:\\dir\\\"\\n\"} 4";
        let expected = ["__name__=http.requests|a b=}{,\\|method=post 3 @0", "__name__=up|path=C:\\dir\"\n 4 @0"];
        assert_eq!(staged(Format::Text, quoted).unwrap(), expected);
    }

    #[test]
    fn openmetrics_has_seconds_and_exemplars() {
        let text = "# TYPE a counter\na_total{x=\"1\"} 5 1700000000.125 # {trace_id=\"t\"} 0.5 1.2\nb 1 # {} 1\n# EOF\n";
        let mut columns = SampleColumns::new();
        decode(Format::OpenMetrics, text.as_bytes(), NOW, &mut columns).unwrap();
        assert_eq!(columns.timestamps, [1_700_000_000_125, NOW]);
        let exemplars: Vec<_> =
            columns.exemplars.iter().map(|(series, exemplar)| (*series, exemplar.timestamp_ms, exemplar.value)).collect();
        assert_eq!(exemplars, [(0, 1200, 0.5), (1, NOW, 1.0)]);
        assert_eq!((columns.metadata[0].metric.as_str(), columns.metadata[0].metric_type), ("a", MetricType::Counter));
    }

    #[test]
    fn problems_name_their_line() {
        let error = |text: &str| staged(Format::Text, text).unwrap_err();
        assert!(error("a 1\n{} 2").starts_with("line 2: expected a metric name"));
        assert!(error("\n\na{b} 1").starts_with("line 3: "));
        assert!(error("a 1 2 3").starts_with("line 1: unexpected text"));
        let body = b"\na{b=\"1\",b=\"2\"} 1\nc{d=\"\xff\"} 1\n{\"e.f\"} 1";
        let mut columns = SampleColumns::new();
        decode(Format::Text, body, NOW, &mut columns).unwrap();
        assert_eq!(columns.labels(body, 0, &mut Vec::new()).unwrap_err().to_string(), "duplicate label name \"b\"");
        assert!(columns.labels(body, 1, &mut Vec::new()).is_err());
        assert_eq!([0, 1, 2].map(|series| columns.line(body, series)), [Some(2), Some(3), Some(4)]);
    }

    fn quote(text: &str) -> String {
        text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
    }

    proptest! {
        #[test]
        fn what_is_printed_reads_back(
            name in "[a-zé\"\\\\\n .]{1,6}",
            labels in prop::collection::btree_map("[a-z\"\\\\\n .{}=,#]{1,4}", "[a-z\"\\\\\n .{}=,#é]{0,6}", 0..4),
            value: f64,
            timestamp_ms: i64,
        ) {
            let pairs: Vec<_> = labels.iter().map(|(name, value)| format!(",\"{}\"=\"{}\"", quote(name), quote(value))).collect();
            let text = format!("{{\"{}\"{}}} {value:?} {timestamp_ms}\n", quote(&name), pairs.concat());
            let mut columns = SampleColumns::new();
            decode(Format::Text, text.as_bytes(), NOW, &mut columns).unwrap();
            let mut read = Vec::new();
            columns.labels(text.as_bytes(), 0, &mut read).unwrap();
            let mut expected: Vec<(&str, &str)> = labels.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
            expected.push((model::labels::METRIC_NAME, &name));
            expected.sort();
            prop_assert_eq!(read, expected);
            prop_assert_eq!(columns.timestamps[0], timestamp_ms);
            prop_assert!(columns.values[0].to_bits() == value.to_bits() || value.is_nan());
        }

        #[test]
        fn any_bytes_are_no_panic(bytes: Vec<u8>, is_openmetrics: bool) {
            let format = if is_openmetrics { Format::OpenMetrics } else { Format::Text };
            let _ = decode(format, &bytes, NOW, &mut SampleColumns::new());
        }
    }
}
