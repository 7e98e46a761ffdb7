//! Whole requests, in JSON as people write them, and what they are translated to. Every one is also checked in the protobuf that
//! prost makes of the same messages, so that neither the table of the JSON form nor the walk can be wrong alone.

use std::collections::BTreeSet;
use std::time::Duration;

use proptest::prelude::*;
use prost::Message;
use serde_json::{Value, json};
use storage::histogram::is_placeholder;

use crate::columns::SampleColumns;
use crate::otlp::json::to_protobuf;
use crate::otlp::replicas::StartTimes;
use crate::otlp::settings::{OtlpSettings, PromotedAttributes, TranslationStrategy};
use crate::otlp::test_messages::{SECOND, example, pair};
use crate::otlp::translate::decode;

const LOOKBACK: Duration = Duration::from_secs(300);

pub fn settings() -> OtlpSettings {
    OtlpSettings::default()
}

/// Every sample as a line: labels, value, time in milliseconds; then refusals.
pub fn shown(columns: &SampleColumns) -> Vec<String> {
    let mut lines = Vec::new();
    for series in 0..columns.series_count() {
        let mut labels = Vec::new();
        if let Err(problem) = columns.labels(&[], series, &mut labels) {
            lines.push(problem.to_string());
            continue;
        }
        let name = labels.iter().find(|label| label.0 == "__name__").map_or("", |label| label.1);
        let others = labels.iter().filter(|label| label.0 != "__name__" && !label.1.is_empty());
        let others: Vec<String> = others.map(|(name, value)| format!("{name}={value}")).collect();
        for at in columns.samples(series) {
            let value = columns.values[at];
            let value = match value.to_bits() {
                model::sample::STALE_MARKER_BITS => "stale".to_string(),
                bits if is_placeholder(bits) => "histogram".to_string(),
                _ => value.to_string(),
            };
            lines.push(format!("{name}{{{}}} {value} @{}", others.join(","), columns.timestamps[at]));
        }
    }
    lines.extend(columns.refused.iter().map(|refused| format!("refused {}: {}", refused.samples, refused.reason)));
    lines
}

fn translated(settings: &OtlpSettings, request: &Value) -> SampleColumns {
    let mut columns = SampleColumns::new();
    let wire = to_protobuf(request.to_string().as_bytes()).expect("JSON of OTLP");
    decode(&wire, settings, LOOKBACK, 0..=i64::MAX, &StartTimes::default(), &mut columns).expect("OTLP");
    columns
}

pub fn lines(settings: &OtlpSettings, request: &Value) -> Vec<String> {
    shown(&translated(settings, request))
}

/// Attributes from an object of texts.
pub fn attributes(pairs: &Value) -> Value {
    let pairs = pairs.as_object().expect("object");
    pairs.iter().map(|(key, value)| json!({"key": key, "value": {"stringValue": value}})).collect()
}

pub fn request(resource: &Value, metrics: &Value) -> Value {
    let scope = json!({"name": "lib", "version": "1", "attributes": attributes(&json!({"a.b": "c"}))});
    json!({"resourceMetrics": [{
        "resource": {"attributes": attributes(resource)},
        "scopeMetrics": [{"scope": scope, "schemaUrl": "http://schema", "metrics": metrics}],
    }]})
}

pub fn gauge(name: &str, points: &Value) -> Value {
    json!({"name": name, "gauge": {"dataPoints": points}})
}

pub fn at(seconds: u64) -> String {
    (seconds * SECOND).to_string()
}

#[test]
fn numbers_of_gauges_and_sums() {
    let metrics = json!([
        {"name": "queue.size", "unit": "{items}", "gauge": {"dataPoints": [
            {"timeUnixNano": at(1), "asInt": "-3", "attributes": attributes(&json!({"queue.name": "a"}))},
            {"timeUnixNano": "2000999999", "asDouble": 0.5},
            {"timeUnixNano": at(3)},
            {"timeUnixNano": at(4), "flags": 1},
        ]}},
        {"name": "http.requests", "unit": "1", "sum": {"aggregationTemporality": 2, "isMonotonic": true, "dataPoints": [
            {"timeUnixNano": at(1), "asInt": 5},
        ]}},
        {"name": "open", "sum": {"aggregationTemporality": "AGGREGATION_TEMPORALITY_CUMULATIVE", "dataPoints": [
            {"timeUnixNano": at(1), "asInt": 6},
        ]}},
    ]);
    let expected = [
        "queue_size{queue_name=a} -3 @1000",
        "queue_size{} 0.5 @2000",
        "queue_size{} stale @4000",
        "http_requests_total{} 5 @1000",
        "open{} 6 @1000",
        "refused 1: metric \"queue.size\": the point has no value; JavaScript's JSON exporter sends NaN and Infinity so, its protobuf exporter keeps them",
    ];
    assert_eq!(lines(&settings(), &request(&json!({}), &metrics)), expected);
}

#[test]
fn explicit_histograms_are_cumulative_buckets() {
    let point = json!({"timeUnixNano": at(1), "count": "10", "sum": 4.5, "bucketCounts": ["1", "2", "7"], "explicitBounds": [0.1, 1e-7],
        "attributes": attributes(&json!({"le": "own", "x": "y"}))});
    let without_sum = json!({"timeUnixNano": at(2), "count": 3, "flags": 1});
    let histogram = json!({"aggregationTemporality": 2, "dataPoints": [point, without_sum]});
    let metrics = json!([{"name": "latency", "unit": "s", "histogram": histogram}]);
    let expected = [
        "latency_seconds_sum{exported_le=own,x=y} 4.5 @1000",
        "latency_seconds_count{exported_le=own,x=y} 10 @1000",
        "latency_seconds_bucket{exported_le=own,le=0.1,x=y} 1 @1000",
        "latency_seconds_bucket{exported_le=own,le=0.0000001,x=y} 3 @1000",
        "latency_seconds_bucket{exported_le=own,le=+Inf,x=y} 10 @1000",
        "latency_seconds_count{} stale @2000",
        "latency_seconds_bucket{le=+Inf} stale @2000",
    ];
    assert_eq!(lines(&settings(), &request(&json!({}), &metrics)), expected);
    let native = OtlpSettings { convert_histograms_to_nhcb: true, ..settings() };
    let order = "histogram custom bounds must be in strictly increasing order";
    let refused = format!("refused 1: metric \"latency\": custom buckets: previous bound is 0.1 and current is 0.0000001: {order}");
    let expected = ["latency_seconds{} histogram @2000", &refused];
    assert_eq!(lines(&native, &request(&json!({}), &metrics)), expected);
}

#[test]
fn exponential_histograms_and_summaries() {
    let metrics = json!([
        {"name": "size", "unit": "By", "exponentialHistogram": {"aggregationTemporality": 2, "dataPoints": [
            {"timeUnixNano": at(1), "count": 6, "sum": 3, "scale": 10, "zeroCount": 1,
             "positive": {"offset": -1, "bucketCounts": ["1", "2"]}, "negative": {"bucketCounts": [2]}},
            {"timeUnixNano": at(2), "scale": -5},
        ]}},
        {"name": "rpc", "unit": "ms", "summary": {"dataPoints": [
            {"timeUnixNano": at(1), "count": 2, "sum": 3, "quantileValues": [{"quantile": 0.5, "value": 1}, {"quantile": 1, "value": 2.5}]},
        ]}},
    ]);
    let expected = [
        "size_bytes{} histogram @1000",
        "rpc_milliseconds_sum{} 3 @1000",
        "rpc_milliseconds_count{} 2 @1000",
        "rpc_milliseconds{quantile=0.5} 1 @1000",
        "rpc_milliseconds{quantile=1} 2.5 @1000",
        "refused 1: metric \"size\": cannot convert exponential to native histogram. Scale must be >= -4, was -5",
    ];
    assert_eq!(lines(&settings(), &request(&json!({}), &metrics)), expected);
}

#[test]
fn a_resource_is_job_instance_and_target_info() {
    let resource = json!({"service.name": "shop", "service.namespace": "eu", "service.instance.id": "i-1", "host.name": "h"});
    let metrics = json!([gauge("up", &json!([{"timeUnixNano": at(1000), "asInt": 1}, {"timeUnixNano": at(1200), "asInt": 1}]))]);
    let expected = [
        "up{instance=i-1,job=eu/shop} 1 @1000000",
        "up{instance=i-1,job=eu/shop} 1 @1200000",
        "target_info{host_name=h,instance=i-1,job=eu/shop} 1 @1000000",
        "target_info{host_name=h,instance=i-1,job=eu/shop} 1 @1150000",
        "target_info{host_name=h,instance=i-1,job=eu/shop} 1 @1200000",
    ];
    assert_eq!(lines(&settings(), &request(&resource, &metrics)), expected);
    let keep = OtlpSettings { keep_identifying_resource_attributes: true, ..settings() };
    let got = lines(&keep, &request(&resource, &metrics));
    let identity = "service_instance_id=i-1,service_name=shop,service_namespace=eu";
    assert_eq!(got[2], format!("target_info{{host_name=h,instance=i-1,job=eu/shop,{identity}}} 1 @1000000"));
    // No `target_info` for a resource with only identifying attributes, without them, or without points.
    for (resource, metrics) in [
        (json!({"service.name": "shop", "service.instance.id": "i-1"}), metrics.clone()),
        (json!({"host.name": "h"}), metrics.clone()),
        (resource, json!([gauge("up", &json!([]))])),
    ] {
        assert!(!lines(&settings(), &request(&resource, &metrics)).iter().any(|line| line.starts_with("target_info")), "{resource}");
    }
}

#[test]
fn what_is_promoted_does_not_replace_what_a_point_has() {
    let resource = json!({"service.name": "shop", "host.name": "h", "k8s.pod": "p"});
    let point = json!([{"timeUnixNano": at(1), "asInt": 1, "attributes": attributes(&json!({"host.name": "own", "job": "mine"}))}]);
    let request = request(&resource, &json!([gauge("m", &point)]));
    let names = |names: &[&str]| names.iter().map(|name| (*name).to_string()).collect::<BTreeSet<_>>();
    let first = |promoted| lines(&OtlpSettings { promoted, ..settings() }, &request)[0].clone();
    assert_eq!(
        first(PromotedAttributes::Only(names(&["host.name", "k8s.pod", "absent"]))),
        "m{exported_job=mine,host_name=own,job=shop,k8s_pod=p} 1 @1000"
    );
    let all = PromotedAttributes::AllExcept(names(&["k8s.pod"]));
    assert_eq!(first(all), "m{exported_job=mine,host_name=own,job=shop,service_name=shop} 1 @1000");
}

#[test]
fn a_scope_becomes_labels_when_it_shall() {
    let settings = OtlpSettings { promote_scope_metadata: true, ..settings() };
    let metrics = json!([gauge("m", &json!([{"timeUnixNano": at(1), "asInt": 1}]))]);
    let resource = json!({"service.name": "s", "x": "y"});
    let scope = "otel_scope_a_b=c,otel_scope_name=lib,otel_scope_schema_url=http://schema,otel_scope_version=1";
    let expected = [format!("m{{job=s,{scope}}} 1 @1000"), "target_info{job=s,x=y} 1 @1000".to_string()];
    assert_eq!(lines(&settings, &request(&resource, &metrics)), expected);
    let nameless = json!({"resourceMetrics": [{"scopeMetrics": [{"scope": {"version": "1"}, "metrics": metrics}]}]});
    assert_eq!(lines(&settings, &nameless), ["m{} 1 @1000"]);
}

#[test]
fn names_follow_the_strategy() {
    let labels = attributes(&json!({"a.b": "1", "a_b": "2", "_c": "3", "__name__": "4", "5d": "5"}));
    let point = json!([{"timeUnixNano": at(1), "asInt": 1, "attributes": labels}]);
    let request = request(&json!({}), &json!([{"name": "my.metric", "unit": "s", "gauge": {"dataPoints": point}}]));
    for (strategy, expected) in [
        (TranslationStrategy::UnderscoreEscapingWithSuffixes, "my_metric_seconds{a_b=1;2,exported___name__=4,key_5d=5,key_c=3} 1 @1000"),
        (TranslationStrategy::UnderscoreEscapingWithoutSuffixes, "my_metric{a_b=1;2,exported___name__=4,key_5d=5,key_c=3} 1 @1000"),
        (TranslationStrategy::NoUtf8EscapingWithSuffixes, "my.metric_seconds{5d=5,_c=3,a.b=1,a_b=2,exported___name__=4} 1 @1000"),
        (TranslationStrategy::NoTranslation, "my.metric{5d=5,_c=3,a.b=1,a_b=2,exported___name__=4} 1 @1000"),
    ] {
        let got = lines(&OtlpSettings { strategy, ..settings() }, &request);
        assert_eq!(got[0], expected);
        let is_told = got.get(1).is_some_and(|line| line.starts_with("refused 0: the attributes \"a.b\" and \"a_b\" both become"));
        assert_eq!(is_told, strategy.escapes(), "{got:?}");
    }
}

#[test]
fn what_cannot_be_translated_is_left_out_and_the_rest_stands() {
    let point = json!({"timeUnixNano": at(1), "asInt": 1});
    let metrics = json!([
        {"name": "delta", "sum": {"aggregationTemporality": 1, "isMonotonic": true, "dataPoints": [point, point]}},
        {"name": "unspecified", "histogram": {"dataPoints": [{"timeUnixNano": at(1)}]}},
        {"name": "empty"},
        {"name": "@@", "gauge": {"dataPoints": [point]}},
        {"name": "labels", "gauge": {"dataPoints": [
            {"timeUnixNano": at(1), "attributes": [{"key": ""}]},
            {"timeUnixNano": at(1), "attributes": attributes(&(0..257).map(|at| (at.to_string(), json!(""))).collect::<serde_json::Map<_, _>>().into())},
            point,
        ]}},
    ]);
    let request = request(&json!({}), &metrics);
    let expected = [
        "labels{} 1 @1000",
        "refused 2: metric \"delta\" has delta temporality; set OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE=cumulative in the sender, \
         or use the Collector's deltatocumulative processor, or set otlp.accept_delta here and query with sum_over_time instead of increase",
        "refused 1: invalid temporality and type combination for metric \"unspecified\"; send it as cumulative",
        "refused 0: could not get aggregation temporality for empty as it has unsupported metric type Empty",
        "refused 1: normalization for metric \"@@\" resulted in empty name",
        "refused 1: metric \"labels\": label name is empty",
        "refused 1: metric \"labels\": more than 256 labels",
    ];
    assert_eq!(lines(&settings(), &request), expected);
    let accepting = OtlpSettings { accept_delta: true, ..settings() };
    assert_eq!(lines(&accepting, &request)[..2], ["delta_total{} 1 @1000", "delta_total{} 1 @1000"]);
}

#[test]
fn a_resource_that_cannot_be_labelled_takes_its_points_with_it() {
    let many: serde_json::Map<String, Value> = (0..257).map(|at| (at.to_string(), json!("x"))).collect();
    let point = json!([{"timeUnixNano": at(1), "asInt": 1}]);
    let bad = request(&many.into(), &json!([gauge("a", &point), gauge("b", &point)]));
    let good = request(&json!({}), &json!([gauge("c", &point)]));
    let both = json!({"resourceMetrics": [bad["resourceMetrics"][0], good["resourceMetrics"][0]]});
    let refused = |name| format!("refused 1: metric \"{name}\": its resource or scope: more than 256 labels");
    let expected = ["c{} 1 @1000".to_owned(), refused("a"), refused("b")];
    assert_eq!(lines(&settings(), &both), expected);
}

#[test]
fn exemplars_go_to_the_series_that_counts_them() {
    let exemplar = |value: f64, trace: &str| {
        json!({"timeUnixNano": at(9), "asDouble": value, "traceId": trace, "spanId": "0000000000000000",
            "filteredAttributes": attributes(&json!({"user": "u", "empty": ""}))})
    };
    let exemplars = json!([exemplar(0.05, "01"), exemplar(0.5, "02"), exemplar(0.6, &"04".repeat(17)), exemplar(7.0, "AAAAAAAAAAM="), exemplar(8.0, "?"), {"timeUnixNano": at(9)}]);
    let point = json!({"timeUnixNano": at(1), "count": 3, "bucketCounts": [1, 1, 1], "explicitBounds": [0.1, 1], "exemplars": exemplars});
    let long = json!({"asInt": 4, "filteredAttributes": attributes(&json!({"user": "u".repeat(200)}))});
    let metrics = json!([
        {"name": "h", "histogram": {"aggregationTemporality": 2, "dataPoints": [point]}},
        {"name": "c", "sum": {"aggregationTemporality": 2, "dataPoints": [{"timeUnixNano": at(1), "asInt": 1, "exemplars": [long]}]}},
        {"name": "g", "gauge": {"dataPoints": [{"timeUnixNano": at(1), "asInt": 1, "exemplars": [exemplar(1.0, "04")]}]}},
    ]);
    let columns = translated(&settings(), &request(&json!({}), &metrics));
    let got: Vec<String> = columns
        .exemplars
        .iter()
        .map(|(series, exemplar)| {
            let mut labels = Vec::new();
            columns.labels(&[], *series as usize, &mut labels).expect("labels");
            let own: Vec<_> = labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
            let labels: Vec<_> = exemplar.labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
            format!("{} | {} {} @{}", own.join(","), labels.join(","), exemplar.value, exemplar.timestamp_ms)
        })
        .collect();
    let expected = [
        "__name__=h_bucket,le=0.1 | trace_id=01,user=u 0.05 @9000",
        "__name__=h_bucket,le=1 | trace_id=02,user=u 0.5 @9000",
        "__name__=h_bucket,le=+Inf | trace_id=0000000000000003,user=u 7 @9000",
        "__name__=h_bucket,le=+Inf | user=u 8 @9000",
        "__name__=c |  4 @1000",
    ];
    assert_eq!(got, expected);
    assert_eq!(columns.exemplars_refused, 2);
}

#[test]
fn metadata_say_type_help_and_unit() {
    let point = json!({"timeUnixNano": at(1), "asInt": 1});
    let sum =
        |temporality: u32, monotonic: bool| json!({"aggregationTemporality": temporality, "isMonotonic": monotonic, "dataPoints": [point]});
    let metrics = json!([
        {"name": "a", "unit": "By/s", "description": "Help.", "sum": sum(2, true)},
        {"name": "b", "sum": sum(2, false)},
        {"name": "c", "sum": sum(1, true)},
        {"name": "d", "summary": {"dataPoints": [{"timeUnixNano": at(1)}]}},
        {"name": "e", "histogram": {"aggregationTemporality": 2, "dataPoints": [{"timeUnixNano": at(1)}]}},
        {"name": "none", "gauge": {}},
    ]);
    let accepting = OtlpSettings { accept_delta: true, ..settings() };
    let columns = translated(&accepting, &request(&json!({"service.name": "s", "x": "y"}), &metrics));
    let got: Vec<String> = columns
        .metadata
        .iter()
        .map(|metadata| format!("{} {} {:?} {:?}", metadata.metric, metadata.metric_type.as_str(), metadata.help, metadata.unit))
        .collect();
    let expected = [
        "a_bytes_per_second_total counter \"Help.\" \"bytes_per_second\"",
        "b gauge \"\" \"\"",
        "c_total unknown \"\" \"\"",
        "d summary \"\" \"\"",
        "e histogram \"\" \"\"",
        "target_info gauge \"Target metadata\" \"\"",
    ];
    assert_eq!(got, expected);
}

/// Two points of one resource, the first in 1970: the time between them would be eleven million samples.
#[test]
fn target_info_is_bounded() {
    let resource = json!({"service.name": "s", "x": "y"});
    let points = json!([{"timeUnixNano": at(0), "asInt": 1}, {"timeUnixNano": at(1_700_000_000), "asInt": 1}]);
    let columns = translated(&settings(), &request(&resource, &json!([gauge("m", &points)])));
    assert_eq!(columns.sample_count(), 2 + (1 << 16) + 1);
}

#[test]
fn target_info_spans_only_the_points_that_can_be_stored() {
    let points: Value = [0, 1000, 9000].iter().map(|seconds| json!({"timeUnixNano": at(*seconds), "asInt": 1})).collect();
    let json = request(&json!({"service.name": "s", "x": "y"}), &json!([gauge("m", &points)])).to_string();
    let mut columns = SampleColumns::new();
    decode(&to_protobuf(json.as_bytes()).unwrap(), &settings(), LOOKBACK, 500_000..=2_000_000, &Default::default(), &mut columns).unwrap();
    assert_eq!(shown(&columns)[3..], ["target_info{job=s,x=y} 1 @1000000"]);
}

#[test]
fn wrong_json_in_a_point_or_exemplar_affects_nothing_else() {
    let points = json!([
        {"timeUnixNano": at(1), "asInt": 1.5},
        {"timeUnixNano": at(2), "asInt": 2, "exemplars": [{"asInt": "x"}], "attributes": attributes(&json!({"a": "HALF PAIR"}))},
        {"timeUnixNano": at(3), "asInt": 3, "attributes": [{"key": "a", "value": {"intValue": "x"}}]},
    ]);
    let json = request(&json!({}), &json!([{"name": "c", "sum": {"aggregationTemporality": 2, "dataPoints": points}}])).to_string();
    let wire = to_protobuf(json.replace("HALF", r"\ud83d").replace("PAIR", r"\ud83d\ude00").as_bytes()).unwrap();
    let mut columns = SampleColumns::new();
    decode(&wire, &settings(), LOOKBACK, 0..=i64::MAX, &StartTimes::default(), &mut columns).unwrap();
    let got = shown(&columns);
    assert_eq!((got[0].as_str(), got.len(), columns.exemplars_refused), ("c{a=\u{fffd} \u{1f600}} 2 @2000", 3, 1), "{got:?}");
    assert!(got[1].starts_with("refused 1: metric \"c\": ") && got[1].contains("1.5") && got[2].contains("intValue"), "{got:?}");
}

#[test]
fn a_name_that_is_not_utf8_affects_only_its_metric() {
    let mut wire = example().encode_to_vec();
    let name = wire.windows(3).position(|field| field == b"\x0a\x01g").expect("the gauge") + 2;
    wire[name] = 0xff;
    let mut columns = SampleColumns::new();
    decode(&wire, &settings(), LOOKBACK, 0..=i64::MAX, &StartTimes::default(), &mut columns).expect("OTLP");
    let got = shown(&columns);
    assert!(got[0] == "h_sum{job=s} 2 @1000" && got[6].starts_with("refused 2: the name or unit"), "{got:?}");
}

/// Few bytes of points, each with all labels of their resource.
#[test]
fn what_is_spelled_out_is_bounded() {
    let resource: serde_json::Map<String, Value> = (0..200).map(|at| (format!("key{at}"), json!("v".repeat(200)))).collect();
    let points: Value = (0..20_000).map(|_| json!({"asInt": 1})).collect();
    let all = OtlpSettings { promoted: PromotedAttributes::AllExcept(BTreeSet::new()), ..settings() };
    let wire = to_protobuf(request(&resource.into(), &json!([gauge("m", &points)])).to_string().as_bytes()).expect("JSON");
    let mut columns = SampleColumns::new();
    let error = decode(&wire, &all, LOOKBACK, 0..=i64::MAX, &StartTimes::default(), &mut columns).unwrap_err();
    assert!(error.to_string().contains("spelled out"), "{error}");
    assert!(columns.capacity_bytes() < 128 << 20, "{} bytes", columns.capacity_bytes());
}

#[test]
fn protobuf_and_json_say_the_same() {
    let text = |key: &str, text: &str| json!({"key": key, "value": {"stringValue": text}});
    let json = json!({"resourceMetrics": [{
        "scopeMetrics": [{"metrics": [
            {"name": "g", "gauge": {"dataPoints": [
                {"timeUnixNano": at(1), "asDouble": 0.5, "attributes": [text("k", "v")]},
                {"timeUnixNano": at(2), "asInt": -7, "attributes": [text("k", "v")]},
            ]}},
            {"name": "h", "histogram": {"aggregationTemporality": 2, "dataPoints": [
                {"timeUnixNano": at(1), "count": 3, "sum": 2, "bucketCounts": [1, 2], "explicitBounds": [5]},
            ]}},
            {"name": "e", "exponentialHistogram": {"aggregationTemporality": 2, "dataPoints": [
                {"timeUnixNano": at(1), "count": 301, "scale": -2, "positive": {"offset": -3, "bucketCounts": [1, 300]}},
            ]}},
        ]}],
        "resource": {"attributes": [text("service.name", "s"), text("host", "h")]},
    }]});
    let mut columns = SampleColumns::new();
    decode(&example().encode_to_vec(), &settings(), LOOKBACK, 0..=i64::MAX, &StartTimes::default(), &mut columns).expect("OTLP");
    let got = shown(&columns);
    assert_eq!(got, lines(&settings(), &json));
    assert_eq!(
        got,
        [
            "g{job=s,k=v} 0.5 @1000",
            "g{job=s,k=v} -7 @2000",
            "h_sum{job=s} 2 @1000",
            "h_count{job=s} 3 @1000",
            "h_bucket{job=s,le=5} 1 @1000",
            "h_bucket{job=s,le=+Inf} 3 @1000",
            "e{job=s} histogram @1000",
            "target_info{host=h,job=s} 1 @1000",
            "target_info{host=h,job=s} 1 @2000",
        ]
    );
}

#[test]
fn an_unreadable_attribute_of_a_resource_costs_its_points_only_if_it_is_their_label() {
    let promoting = OtlpSettings { promoted: PromotedAttributes::AllExcept(Default::default()), ..settings() };
    for (key, settings, is_stored) in [("path", settings(), true), ("path", promoting, false), ("service.name", settings(), false)] {
        let mut request = example();
        request.resources[0].resource.as_mut().unwrap().attributes.push(pair(key, "~~~"));
        let (mut body, mut columns) = (request.encode_to_vec(), SampleColumns::new());
        let at = body.windows(3).position(|bytes| bytes == b"~~~").unwrap();
        body[at] = 0xff;
        decode(&body, &settings, LOOKBACK, 0..=i64::MAX, &StartTimes::default(), &mut columns).unwrap();
        let got = shown(&columns);
        let has = |start: &str| got.iter().any(|line| line.starts_with(start));
        let found = [has("g{"), has("target_info{"), has("refused 0: the resource attribute \"path\""), !has("refused 2")];
        assert_eq!(found, [is_stored; 4], "{got:?}");
    }
}

proptest! {
    #[test]
    fn damaged_bytes_are_no_panic_and_bounded(
        changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 0..6),
        cut: Option<prop::sample::Index>,
    ) {
        let mut body = example().encode_to_vec();
        for (at, byte) in &changes {
            let at = at.index(body.len());
            body[at] = *byte;
        }
        if let Some(cut) = cut {
            body.truncate(cut.index(body.len()));
        }
        let mut columns = SampleColumns::new();
        let _ = decode(&body, &settings(), LOOKBACK, 0..=i64::MAX, &StartTimes::default(), &mut columns);
        prop_assert!(columns.capacity_bytes() < 16 << 20);
        shown(&columns);
    }

    #[test]
    fn any_bytes_are_no_panic(body: Vec<u8>) {
        let _ = decode(&body, &settings(), LOOKBACK, 0..=i64::MAX, &StartTimes::default(), &mut SampleColumns::new());
    }
}

#[test]
fn exemplars_in_any_order_go_to_their_buckets_and_a_long_string_costs_only_its_point() {
    let exemplars = [(50.0, 1), (0.5, 3), (0.7, 2)].map(|(value, second)| json!({"asDouble": value, "timeUnixNano": at(second)}));
    let good = json!({"timeUnixNano": at(4), "count": 3, "bucketCounts": [2, 1], "explicitBounds": [1], "exemplars": exemplars});
    let points = json!([{"count": "x".repeat(2 << 20)}, good]);
    let json = request(&json!({}), &json!([{"name": "h", "histogram": {"aggregationTemporality": 2, "dataPoints": points}}]));
    let (body, mut columns) = (to_protobuf(json.to_string().as_bytes()).unwrap(), SampleColumns::new());
    decode(&body, &settings(), Duration::ZERO, 0..=i64::MAX, &Default::default(), &mut columns).unwrap();
    let staged: Vec<_> = columns.exemplars.iter().map(|(series, exemplar)| (*series, exemplar.value)).collect();
    assert_eq!((staged, columns.refused.len()), (vec![(1, 0.7), (1, 0.5), (2, 50.0)], 1));
}
