//! Tests of both parsers: small inputs, the series cache, and that damaged input gives an error.

use model::histogram::{CUSTOM_BUCKETS_SCHEMA, Counts, Histogram};
use model::labels::{LabelSet, METRIC_NAME};
use proptest::prelude::*;
use storage::{Metadata, MetricType};

use super::*;

/// Every sample as a line that a person can compare.
#[derive(Default)]
struct Lines {
    met: Vec<String>,
    lines: Vec<String>,
    histograms: Vec<Histogram>,
    exemplars: Vec<ExposedExemplar>,
    skipped_exemplars: usize,
    families: Vec<Option<Vec<Metadata>>>,
}

impl Sink for Lines {
    type Handle = u32;

    fn meet(&mut self, labels: &LabelSet) -> Result<u32, String> {
        let others = labels.iter().filter(|(name, _)| *name != METRIC_NAME);
        self.met.push(others.fold(labels.get(METRIC_NAME).to_owned(), |line, (name, value)| format!("{line} {name}={value}")));
        Ok(self.met.len() as u32 - 1)
    }

    fn sample(&mut self, series: u32, sample: &ExposedSample<'_>) -> Result<(), String> {
        let value = match sample.value {
            Value::Float(value) => model::number::general(value),
            Value::Histogram(histogram) => {
                self.histograms.push(histogram.clone());
                format!("histogram {}", histogram.schema)
            }
        };
        let time = |name: &str, time: Option<i64>| time.map_or(String::new(), |time| format!(" {name}{time}"));
        let (at, start) = (time("@", sample.timestamp_ms), time("st@", sample.start_ms));
        self.lines.push(format!("{}: {value}{at}{start}", self.met[series as usize]));
        self.exemplars.extend(sample.exemplars.iter().cloned());
        Ok(())
    }

    fn skip_exemplar(&mut self) {
        self.skipped_exemplars += 1;
    }

    fn metadata(&mut self, families: Option<Vec<Metadata>>) {
        self.families.push(families);
    }
}

fn lines(format: Format, body: &[u8], options: HistogramOptions) -> Lines {
    let (mut memory, mut lines) = (SeriesMemory::new(3), Lines::default());
    read(format, body, options, &mut memory, &mut lines).unwrap_or_else(|error| panic!("{error}"));
    lines
}

const PLAIN: HistogramOptions = HistogramOptions { native: false, classic_too: false, classic_to_custom_buckets: false };
const NATIVE: HistogramOptions = HistogramOptions { native: true, ..PLAIN };
const CONVERTED: HistogramOptions = HistogramOptions { classic_to_custom_buckets: true, ..PLAIN };

const CLASSIC: &str = "# TYPE h histogram
h_bucket{a=\"1\",le=\"1\"} 2
h_bucket{a=\"1\",le=\"+Inf\"} 3
h_sum{a=\"1\"} 4
h_count{a=\"1\"} 3
h_bucket{a=\"2\",le=\"1\"} 5
h_bucket{a=\"2\",le=\"+Inf\"} 4
h_created{a=\"2\"} 7
g_count 8
# TYPE other gauge
other 1
";

#[test]
fn classic_histograms_become_native_ones_or_are_lost() {
    let read = lines(Format::Text, CLASSIC.as_bytes(), CONVERTED);
    assert_eq!(read.lines, ["h_created a=2: 7", "g_count: 8", "h a=1: histogram -53", "other: 1"]);
    let first = &read.histograms[0];
    assert_eq!((first.schema, first.sum, &first.custom_values[..]), (CUSTOM_BUCKETS_SCHEMA, 4.0, &[1.0][..]));
    assert!(matches!(&first.counts, Counts::Integer { count: 3, positive, .. } if *positive == [2, 1]));
    let both = lines(Format::Text, CLASSIC.as_bytes(), HistogramOptions { classic_too: true, ..CONVERTED });
    assert_eq!((both.lines.len(), both.histograms.len()), (10, 1));
    assert_eq!(both.lines[0], "h_bucket a=1 le=1.0: 2");
}

#[test]
fn the_parts_of_classic_histograms_may_come_in_any_order() {
    let parts = [("sum{", 4), ("bucket{le=\"+Inf\",", 3), ("count{", 3), ("bucket{le=\"1\",", 2)];
    let text: String = parts.iter().map(|(part, value)| format!("h_{part}a=\"x\"}} {value}\nh_{part}a=\"y\"}} {value}0\n")).collect();
    let read = lines(Format::Text, format!("# TYPE h histogram\n{text}").as_bytes(), CONVERTED);
    assert_eq!(read.lines, ["h a=x: histogram -53", "h a=y: histogram -53"]);
    for (histogram, factor) in read.histograms.iter().zip([1, 10]) {
        let counts = Counts::Integer { count: 3 * factor, zero_count: 0, positive: vec![2 * factor, factor], negative: Vec::new() };
        assert_eq!((histogram.sum, &histogram.counts), (4.0 * factor as f64, &counts));
    }
}

#[test]
fn a_bad_exemplar_does_not_cost_its_sample() {
    for bad in ["{t=\"1\"}", "{t=\"1} 2", "{t=\"1\",t=\"2\"} 2", "{2fa=\"1\"} 2", "{t=\"1\"} 2 soon", "{t=\"1\"} 2 3 4"] {
        for format in [Format::OpenMetrics, Format::Text] {
            let read = lines(format, format!("a 1 # {bad}\nb 2 # {{t=\"good\"}} 3 4.5\n# EOF\n").as_bytes(), PLAIN);
            assert_eq!(read.lines, ["a: 1", "b: 2"], "{bad}");
            assert_eq!((read.skipped_exemplars, read.exemplars.last().unwrap().timestamp_ms), (1, Some(4500)), "{bad}");
        }
    }
}

#[test]
fn openmetrics_2_has_whole_histograms_start_times_and_many_exemplars() {
    let text = "# TYPE h histogram
h{a=\"b\"} {count:2,sum:1.5,bucket:[0.5:1,+Inf:2]} 5 st@1 # {t=\"1\"} 2 3 # {t=\"2\"} 4 5
n {count:3,sum:1,schema:2,zero_threshold:0.1,zero_count:1,positive_spans:[0:2],positive_buckets:[1,1]}
s {count:1,sum:2,quantile:[0.5:3]}
# EOF";
    let read = lines(Format::OpenMetrics, text.as_bytes(), PLAIN);
    let of_first = ["h_count a=b: 2 @5000 st@1000", "h_sum a=b: 1.5 @5000 st@1000", "h_bucket a=b le=0.5: 1 @5000 st@1000"];
    assert_eq!(read.lines[..3], of_first);
    assert_eq!(read.lines[4..], ["n: histogram 2", "s_count: 1", "s_sum: 2", "s quantile=0.5: 3"]);
    assert_eq!(lines(Format::OpenMetrics, text.as_bytes(), CONVERTED).lines[0], "h a=b: histogram -53 @5000 st@1000");
}

#[test]
fn metadata_comes_again_only_when_it_changed() {
    let (mut memory, mut sink) = (SeriesMemory::new(3), Lines::default());
    for text in ["# HELP a One.\na 1\n", "# HELP a One.\na 2\n", "# HELP a Two.\na 2\n"] {
        read(Format::Text, text.as_bytes(), PLAIN, &mut memory, &mut sink).unwrap();
    }
    let helps: Vec<_> = sink.families.iter().map(|families| families.as_ref().map(|families| families[0].help.as_str())).collect();
    assert_eq!(helps, [Some("One."), None, Some("Two.")]);
}

#[test]
fn the_memory_follows_series_that_move_vanish_and_return() {
    let (mut memory, mut sink) = (SeriesMemory::new(3), Lines::default());
    let texts = ["a 1\nb{x=\"1\"} 1\nc 1\nd 1\n", "d 2\nc 2\nb{x=\"1\"} 2\na 2\n", "b{x=\"1\"} 3\nab 3\nd 3\n", "ab 4\na 4\nb 4\n"];
    for text in texts {
        read(Format::Text, text.as_bytes(), PLAIN, &mut memory, &mut sink).unwrap();
    }
    assert_eq!(sink.met, ["a", "b x=1", "c", "d", "ab", "a", "b"]);
    assert_eq!(sink.lines[4..], ["d: 2", "c: 2", "b x=1: 2", "a: 2", "b x=1: 3", "ab: 3", "d: 3", "ab: 4", "a: 4", "b: 4"]);
}

#[test]
fn an_error_names_the_line_and_leaves_the_memory() {
    let (mut memory, mut sink) = (SeriesMemory::new(3), Lines::default());
    read(Format::Text, b"a 1\nb 1\n", PLAIN, &mut memory, &mut sink).unwrap();
    let error = read(Format::Text, b"c 1\n\nb x\n", PLAIN, &mut memory, &mut sink).unwrap_err();
    assert_eq!(error.to_string(), "line 3: expected a number as value, found \"x\"; the line is `b x`");
    read(Format::Text, b"a 1\nb 1\n", PLAIN, &mut memory, &mut sink).unwrap();
    assert_eq!(sink.met, ["a", "b", "c"]);
}

#[test]
fn an_error_quotes_the_line_or_names_the_family() {
    let long = format!("a{{b=\"{}", "x".repeat(300));
    for (format, body, end) in [
        (Format::Text, &b"a 1\nb{c=d} 1\r\ne 1\n"[..], "; the line is `b{c=d} 1\\r`"),
        (Format::Text, "\u{feff}a{b=\"c\"} 1".as_bytes(), "; the line is `\\u{feff}a{b=\"c\"} 1`"),
        (Format::Text, long.as_bytes(), "xxx…`"),
        (Format::OpenMetrics, b"a 1\n", "should be text/plain"),
        (Format::Protobuf, b"\x06\x0a\x02up\x22\x7f", "; the family is `up`"),
        (Format::Protobuf, b"up 1\n", "; it begins with `up 1\\n`"),
    ] {
        let error = read(format, body, PLAIN, &mut SeriesMemory::new(3), &mut Lines::default()).unwrap_err().to_string();
        assert!(error.ends_with(end) && error.len() < 400, "{error}");
    }
}

/// Writes protobuf.
#[derive(Clone, Default)]
struct Message(Vec<u8>);

impl Message {
    fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
    }

    fn number(mut self, field: u64, value: u64) -> Self {
        self.varint(field << 3);
        self.varint(value);
        self
    }

    fn signed(self, field: u64, value: i64) -> Self {
        self.number(field, ((value << 1) ^ (value >> 63)) as u64)
    }

    fn double(mut self, field: u64, value: f64) -> Self {
        self.varint(field << 3 | 1);
        self.0.extend(value.to_le_bytes());
        self
    }

    fn bytes(mut self, field: u64, bytes: &[u8]) -> Self {
        self.varint(field << 3 | 2);
        self.varint(bytes.len() as u64);
        self.0.extend(bytes);
        self
    }

    fn delimited(self) -> Vec<u8> {
        let mut out = Message::default();
        out.varint(self.0.len() as u64);
        out.0.extend(self.0);
        out.0
    }
}

fn message() -> Message {
    Message::default()
}

fn label(name: &str, value: &str) -> Vec<u8> {
    message().bytes(1, name.as_bytes()).bytes(2, value.as_bytes()).0
}

fn family(name: &str, metric_type: u64, metrics: &[Message]) -> Vec<u8> {
    let family = message().bytes(1, name.as_bytes()).bytes(2, b"Help.").number(3, metric_type);
    metrics.iter().fold(family, |family, metric| family.bytes(4, &metric.0)).delimited()
}

/// A histogram in both forms.
fn both_forms() -> Message {
    let bucket = message().number(1, 2).double(2, 1.0);
    let histogram = message().number(1, 3).double(2, 4.5).bytes(3, &bucket.0).signed(5, 1).double(6, 0.001).number(7, 1);
    let histogram = histogram.bytes(12, &message().signed(1, -1).number(2, 2).0).bytes(13, &message_deltas(&[1, 0]));
    message().bytes(1, &label("a", "b")).bytes(7, &histogram.0)
}

fn message_deltas(deltas: &[i64]) -> Vec<u8> {
    let mut packed = message();
    deltas.iter().for_each(|delta| packed.varint(((delta << 1) ^ (delta >> 63)) as u64));
    packed.0
}

#[test]
fn protobuf_gives_the_same_series_as_text() {
    let exemplar = message().bytes(1, &label("t", "1")).double(2, 0.5).bytes(3, &message().number(1, 2).number(2, 5_000_000).0);
    let start = message().number(1, 1);
    let counter = message().double(1, 7.0).bytes(2, &exemplar.0).bytes(3, &start.0);
    let quantile = message().double(1, 0.5).double(2, 3.0);
    let summary = message().number(1, 9).double(2, 8.0).bytes(3, &quantile.0);
    let body = [
        family("c_total", 0, &[message().bytes(1, &label("x", "y")).bytes(3, &counter.0).number(6, 1234)]),
        family("s", 2, &[message().bytes(4, &summary.0)]),
        family("none", 1, &[]),
        family("h", 4, &[both_forms()]),
    ]
    .concat();
    let read = lines(Format::Protobuf, &body, PLAIN);
    let expected = ["c_total x=y: 7 @1234 st@1000", "s quantile=0.5: 3", "s_count: 9", "s_sum: 8", "h_count a=b: 3", "h_sum a=b: 4.5"];
    assert_eq!(read.lines[..6], expected);
    assert_eq!(read.lines[6..], ["h_bucket a=b le=1.0: 2", "h_bucket a=b le=+Inf: 3"]);
    assert_eq!(read.exemplars[0].timestamp_ms, Some(2005));
    assert_eq!(read.families[0].as_ref().map(|families| (families.len(), families[3].metric_type)), Some((4, MetricType::Histogram)));
}

#[test]
fn native_histograms_come_in_the_form_that_the_job_wants() {
    let body = family("h", 4, &[both_forms()]);
    let native = lines(Format::Protobuf, &body, NATIVE);
    assert_eq!(native.lines, ["h a=b: histogram 1"]);
    assert!(matches!(&native.histograms[0].counts, Counts::Integer { count: 3, zero_count: 1, positive, .. } if *positive == [1, 1]));
    let both = lines(Format::Protobuf, &body, HistogramOptions { classic_too: true, ..NATIVE });
    assert_eq!(both.lines.len(), 5);
    assert_eq!(lines(Format::Protobuf, &body, CONVERTED).lines, ["h a=b: histogram -53"]);
    let never_converted = HistogramOptions { classic_to_custom_buckets: true, ..NATIVE };
    assert_eq!(lines(Format::Protobuf, &body, never_converted).lines, ["h a=b: histogram 1"]);
}

fn quote(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

fn any_format() -> impl Strategy<Value = Format> {
    prop::sample::select(vec![Format::Text, Format::OpenMetrics, Format::Protobuf])
}

fn any_options() -> impl Strategy<Value = HistogramOptions> {
    (any::<bool>(), any::<bool>(), any::<bool>()).prop_map(|(native, classic_too, classic_to_custom_buckets)| HistogramOptions {
        native,
        classic_too,
        classic_to_custom_buckets,
    })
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
        let read = lines(Format::Text, text.as_bytes(), PLAIN);
        let expected = labels.iter().fold(name, |line, (name, value)| format!("{line} {name}={value}"));
        prop_assert_eq!(&read.lines, &[format!("{expected}: {} @{timestamp_ms}", model::number::general(value))]);
    }

    #[test]
    fn damaged_texts_are_no_panic(
        parts in prop::collection::vec("(# TYPE |# HELP |a|h_bucket|\\{|\\}|\"|=|,|le=\"1\"| 1|\n| # |# EOF|histogram|\\\\|é|st@|bucket:\\[|\0){1,3}", 0..12),
        is_openmetrics: bool,
        options in any_options(),
    ) {
        let format = if is_openmetrics { Format::OpenMetrics } else { Format::Text };
        let text = parts.concat();
        let (mut memory, mut sink) = (SeriesMemory::new(3), Lines::default());
        let first = read(format, text.as_bytes(), options, &mut memory, &mut sink);
        let met = sink.met.len();
        prop_assert_eq!(read(format, text.as_bytes(), options, &mut memory, &mut sink), first.clone());
        prop_assert!(first.is_err() || sink.met.len() == met, "known series were met again");
    }

    #[test]
    fn any_bytes_are_no_panic(bytes: Vec<u8>, format in any_format(), options in any_options()) {
        let _ = read(format, &bytes, options, &mut SeriesMemory::new(3), &mut Lines::default());
    }

    #[test]
    fn damaged_protobuf_is_no_panic(place in 0..200usize, byte: u8, options in any_options()) {
        let mut body = family("h", 5, &[both_forms(), both_forms()]);
        let place = place % body.len();
        body[place] = byte;
        let _ = read(Format::Protobuf, &body, options, &mut SeriesMemory::new(3), &mut Lines::default());
    }
}
