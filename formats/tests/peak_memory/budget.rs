//! Every decoder asks its budget while it works, and stops when that is exhausted.

use std::sync::Arc;
use std::time::Duration;

use formats::columns::{MemoryBudget, SampleColumns};
use formats::csv::decode::RowFormat;
use formats::decode_error::DecodeError;
use formats::otlp::settings::OtlpSettings;
use formats::remote_write::{v1, v2};
use formats::{csv, influx, json_lines, native_json, otlp, text_import};
use scraping::exposition::Format;

use crate::allocator::peak_of;
use crate::grow::{self, field};
use crate::{MIB, seeds};

/// Each takes 32 bytes at least.
const SERIES: usize = 300_000;

#[derive(Debug)]
struct OneMebibyte;

impl MemoryBudget for OneMebibyte {
    fn allows(&self, bytes: usize) -> bool {
        bytes <= MIB
    }
}

fn check(name: &str, body: &[u8], decode: impl Fn(&[u8], &mut SampleColumns) -> Result<(), DecodeError>) {
    let peak = peak_of(|| {
        let mut columns = SampleColumns::new();
        columns.count_against(Arc::new(OneMebibyte));
        assert_eq!(decode(body, &mut columns), Err(DecodeError::NoMemory), "{name}");
    });
    // Vectors double, and this counts their capacity.
    assert!(peak <= 6 * MIB, "{name} takes {} KiB", peak >> 10);
}

#[test]
fn text_decoders_stop_at_the_budget() {
    let lines = |line: &str| line.repeat(SERIES).into_bytes();
    let rows = RowFormat::parse("1:metric:m").expect("a format");
    check("CSV", &lines("1\n"), |body, columns| csv::decode::decode(body, 1, &rows, 0, columns));
    check("text", &lines("m 1\n"), |body, columns| text_import::decode(Format::Text, body, 0, columns));
    check("JSON", &lines("{\"name\":\"m\",\"value\":1}\n"), |body, columns| native_json::decode(body, 0, columns));
    let exported = lines("{\"metric\":{\"__name__\":\"m\"},\"values\":[1],\"timestamps\":[1]}\n");
    check("JSON lines", &exported, |body, columns| json_lines::decode::decode(body, 1, columns));
    let options = influx::Options { precision: influx::Precision::BySize, database: "", separator: "_", now_ms: 0 };
    check("Influx", &lines("m v=1\n"), |body, columns| influx::decode(body, options, columns));
}

#[test]
fn a_long_word_of_influx_is_not_copied() {
    let options = influx::Options { precision: influx::Precision::BySize, database: "", separator: "_", now_ms: 0 };
    for line in ["@ v=1", "m,@=a v=1", "m,a=@ v=1", "m @=1"] {
        let body = line.replace('@', &format!(r"\,{}", "x".repeat(8 * MIB)));
        let mut columns = SampleColumns::new();
        assert!(peak_of(|| drop(influx::decode(body.as_bytes(), options, &mut columns))) < 2 * MIB, "{line}");
    }
}

/// Each word, number or field in turn is made longer than the budget, or followed by as much of something that a parser keeps.
#[test]
fn no_decoder_copies_one_long_part_unasked() {
    const PART_BYTES: usize = 3 * MIB;
    type Decode<'a> = &'a dyn Fn(&[u8], &mut SampleColumns) -> Result<(), DecodeError>;
    let rows = RowFormat::parse("1:label:l,2:metric:m,3:time:rfc3339").expect("a format");
    let options = influx::Options { precision: influx::Precision::BySize, database: "", separator: "_", now_ms: 0 };
    let settings = OtlpSettings { promote_scope_metadata: true, ..OtlpSettings::default() };
    let otlp: Decode =
        &|body, columns| otlp::translate::decode(body, &settings, Duration::ZERO, 0..=i64::MAX, &Default::default(), columns);
    let attribute = |value: &str| format!(r#"{{"attributes":[{{"key":"k","value":{{{value}}}}}],"timeUnixNano":"1","asInt":1}}"#);
    let points = [r#""bytesValue":"aGVs""#, r#""stringValue":"a""#].map(attribute).join(",");
    let otlp_json = format!(
        r#"{{"resourceMetrics":[{{"scopeMetrics":[{{"scope":{{"name":"s"}},"metrics":[{{"name":"m","unit":"u","gauge":{{"dataPoints":[{points}]}}}}]}}]}}]}}"#
    );
    let protobuf = |name| seeds(name).into_iter().flat_map(|seed| [seed[1..].to_vec(), seed]);
    let one = |seed: &str| vec![seed.as_bytes().to_vec()];
    let decoders: [(&str, Vec<Vec<u8>>, Decode); _] = [
        ("CSV", one("\"a\",1,2026-01-01T00:00:00Z\nb,1,2\n"), &|body, columns| csv::decode::decode(body, 1, &rows, 0, columns)),
        ("text", one("# HELP m h\n# TYPE m gauge\nm{a=\"b\",\"c\"=\"d\"} 1 1\n"), &|body, columns| {
            text_import::decode(Format::Text, body, 0, columns)
        }),
        ("OpenMetrics", one("# UNIT m u\nm{a=\"b\"} 1 1 # {e=\"f\"} 1 1\n# EOF\n"), &|body, columns| {
            text_import::decode(Format::OpenMetrics, body, 0, columns)
        }),
        ("JSON", one(r#"[{"name":"m","labels":{"a":"b"},"timestamp":1,"value":1}]"#), &|body, columns| {
            native_json::decode(body, 0, columns)
        }),
        ("JSON lines", one(r#"{"metric":{"__name__":"m","a":"b"},"values":[1,"histogram:0a"],"timestamps":[1,2]}"#), &|body, columns| {
            json_lines::decode::decode(body, 1, columns)
        }),
        ("Influx", one("m,a=b v=1,s=\"t\" 1\n"), &|body, columns| influx::decode(body, options, columns)),
        ("OTLP JSON", one(&otlp_json), &|body, columns| otlp::json::to_protobuf_for(body, columns).map(drop)),
        ("protobuf of OTLP", protobuf("otlp_protobuf").chain(otlp::json::to_protobuf(otlp_json.as_bytes())).collect(), otlp),
        ("protobuf of remote write 1", protobuf("remote_write_v1").collect(), &v1::decode),
        ("protobuf of remote write 2", protobuf("remote_write_v2").collect(), &v2::decode),
    ];
    let (label, nested) = (format!(r#"","{:200}":"b"#, "a"), format!(r#"{}"","#, "[".repeat(4000)));
    let help = ["\n# HELP a ", "\n# HELP b "].map(|start| [start.as_bytes(), &[0xff; 1000]].concat()).concat();
    // How the part begins, and what is then repeated.
    let parts: [(&[u8], &[u8]); _] = [
        (b"", b"x"),
        (br"\n", b"x"),
        (br"\n", b"0"),
        (b"", b"0"),
        (b"", b"\xff"),
        (b"", br#","asInt":-1"#),
        (b"", label.as_bytes()),
        (br#","unknown":"#, nested.as_bytes()),
        (b"", &help),
    ];
    let mut copied = Vec::new();
    for (start, unit) in parts {
        let part = [start, &unit.repeat(PART_BYTES / unit.len())].concat();
        for (name, seeds, decode) in &decoders {
            let grown = seeds.iter().flat_map(|seed| match name.starts_with("protobuf") {
                true => Box::new(grow::fields_with(seed, &part)) as Box<dyn Iterator<Item = _>>,
                false => Box::new(grow::words_with(seed, &part)),
            });
            for (how, body) in grown {
                let mut columns = SampleColumns::new();
                columns.count_against(Arc::new(OneMebibyte));
                let peak = peak_of(|| decode(&body, &mut columns));
                copied.extend((peak >= PART_BYTES).then(|| format!("{name}, {} {how}: {} KiB", part[..4].escape_ascii(), peak >> 10)));
            }
        }
    }
    assert!(copied.is_empty(), "{}", copied.join("\n"));
}

#[test]
fn few_field_names_of_an_influx_line_are_copied() {
    let options = influx::Options { precision: influx::Precision::BySize, database: "", separator: "_", now_ms: 0 };
    let body = format!("m {}v=1", format!("{}=1,", "x".repeat(2000)).repeat(25_000));
    let mut columns = SampleColumns::new();
    assert!(peak_of(|| drop(influx::decode(body.as_bytes(), options, &mut columns))) < 32 * MIB);
}

#[test]
fn protobuf_decoders_stop_at_the_budget() {
    let sample = field(2, &[0x10, 0x80, 0x80, 0x80, 0x80, 0x80, 0x30]);
    let series = field(1, &[field(1, &[field(1, b"__name__"), field(2, b"m")].concat()), sample.clone()].concat());
    check("remote write 1", &series.repeat(SERIES), v1::decode);
    check("remote write 1, presuming", &series.repeat(SERIES), v1::decode_presuming);
    let series = field(5, &[field(1, &[1, 2]), sample].concat());
    let body = [field(4, b""), field(4, b"__name__"), field(4, b"m"), series.repeat(SERIES)].concat();
    check("remote write 2", &body, v2::decode);
}

/// The columns of these points take 0.9 MB; the rest is the search for points that collide.
#[test]
fn what_otlp_holds_beside_the_columns_is_counted() {
    let point = |second: u64| field(1, &[&[0x19][..], &(second * 1_000_000_000).to_le_bytes()[..], &[0x21][..], &[0; 8][..]].concat());
    let points: Vec<u8> = (1..=20_000).flat_map(point).collect();
    let body = field(1, &field(2, &field(2, &[field(1, b"m"), field(5, &points)].concat())));
    check("OTLP", &body, |body, columns| {
        otlp::translate::decode(body, &OtlpSettings::default(), Duration::ZERO, 0..=i64::MAX, &Default::default(), columns)
    });
    let json = format!("{{\"resourceMetrics\":[{}{{}}]}}", "{},".repeat(SERIES));
    check("OTLP JSON", json.as_bytes(), |body, columns| otlp::json::to_protobuf_for(body, columns).map(drop));
}
