//! Points that would become one series are kept apart, added up, or rejected with advice.

use std::time::Duration;

use serde_json::{Value, json};

use crate::columns::SampleColumns;
use crate::otlp::json::to_protobuf;
use crate::otlp::replicas::{Period, StartTimes};
use crate::otlp::tests::{at, attributes, gauge, lines, request, settings, shown};
use crate::otlp::translate::decode;

fn counter(name: &str, points: &Value) -> Value {
    json!({"name": name, "sum": {"aggregationTemporality": 2, "isMonotonic": true, "dataPoints": points}})
}

fn point(value: i64, attributes: &Value) -> Value {
    json!({"timeUnixNano": at(1), "asInt": value, "attributes": attributes})
}

/// The attribute `code` as a number and as a text.
fn codes() -> [Value; 2] {
    [json!([{"key": "code", "value": {"intValue": 200}}]), attributes(&json!({"code": "200"}))]
}

#[test]
fn attributes_named_like_the_identity_are_exported() {
    let points = [json!({"job": "mail", "instance": "disk"}), json!({"job": "a", "exported_job": "b"}), json!({"job": "worker"})];
    let points: Value = points.iter().map(|pairs| point(1, &attributes(pairs))).collect();
    let resource = json!({"service.name": "worker", "service.instance.id": "i"});
    let expected = [
        "m{exported_instance=disk,exported_job=mail,instance=i,job=worker} 1 @1000",
        "m{exported_exported_job=a,exported_job=b,instance=i,job=worker} 1 @1000",
        "m{instance=i,job=worker} 1 @1000",
    ];
    assert_eq!(lines(&settings(), &request(&resource, &json!([gauge("m", &points)]))), expected);
}

#[test]
fn an_attribute_named_like_the_metric_name_is_exported() {
    let points: Value = ["a", "b"].iter().map(|name| point(1, &attributes(&json!({"__name__": name})))).collect();
    let expected = ["m{exported___name__=a} 1 @1000", "m{exported___name__=b} 1 @1000"];
    assert_eq!(lines(&settings(), &request(&json!({}), &json!([gauge("m", &points)]))), expected);
}

#[test]
fn a_counter_of_two_scopes_keeps_its_labels_and_is_added_up() {
    let scope = |name: &str, time_ns: &str| json!({"scope": {"name": name}, "metrics": [counter("calls", &json!([{"timeUnixNano": time_ns, "asInt": 10}]))]});
    let of = |scopes: Value| lines(&settings(), &json!({"resourceMetrics": [{"scopeMetrics": scopes}]}));
    assert_eq!(of(json!([scope("requests", "1000000000")])), ["calls_total{} 10 @1000"]);
    // Python reads the clock for each metric.
    for time_ns in ["1000000000", "1003000000"] {
        let got = of(json!([scope("requests", "1000000000"), scope("urllib3", time_ns)]));
        assert!(got.len() == 2 && got[0] == "calls_total{} 20 @1000" && got[1].contains("otlp.promote_scope_metadata"), "{got:?}");
    }
}

#[test]
fn sums_and_histograms_whose_attributes_become_the_same_labels_are_added() {
    let [number, text] = codes();
    let buckets = |attributes: &Value, counts: [u64; 2]| json!({"timeUnixNano": at(1), "attributes": attributes, "count": counts[0] + counts[1], "sum": 1.5, "bucketCounts": counts, "explicitBounds": [1]});
    let metrics = json!([
        counter("c", &json!([point(3, &number), point(7, &json!([])), point(4, &text)])),
        {"name": "h", "histogram": {"aggregationTemporality": 2, "dataPoints": [buckets(&number, [1, 2]), buckets(&text, [10, 20])]}},
    ]);
    let expected = [
        "c_total{code=200} 7 @1000",
        "c_total{} 7 @1000",
        "h_sum{code=200} 3 @1000",
        "h_count{code=200} 33 @1000",
        "h_bucket{code=200,le=1} 11 @1000",
        "h_bucket{code=200,le=+Inf} 33 @1000",
        r#"refused 0: c_total{code="200"}: points whose attributes become the same labels were added up"#,
    ];
    assert_eq!(lines(&settings(), &request(&json!({}), &metrics)), expected);
}

#[test]
fn a_point_that_is_sent_twice_is_added_once() {
    let [number, text] = codes();
    let points = json!([point(3, &number), point(4, &text), point(4, &text), point(3, &number)]);
    let lines = lines(&settings(), &request(&json!({}), &json!([counter("c", &points)])));
    assert_eq!(lines[0], "c_total{code=200} 7 @1000");
    assert!(lines[1..].iter().all(|line| line.starts_with("refused")), "{lines:?}");
}

#[test]
fn other_second_points_are_refused_with_the_cure() {
    let [number, text] = codes();
    let of_resource = |metrics: Value| request(&json!({}), &metrics);
    let of_process = |id: &str, value| request(&json!({"process.pid": id}), &json!([gauge("m", &json!([point(value, &text)]))]));
    let processes = json!({"resourceMetrics": [of_process("1", 1)["resourceMetrics"][0], of_process("2", 2)["resourceMetrics"][0]]});
    let of_scope =
        |name: &str, value| json!({"scopeMetrics": [{"scope": {"name": name}, "metrics": [gauge("m", &json!([point(value, &text)]))]}]});
    for (request, cure) in [
        (json!({"resourceMetrics": [of_scope("a", 1), of_scope("b", 2)]}), "otlp.promote_scope_metadata"),
        (of_resource(json!([gauge("m", &json!([point(1, &number), point(2, &text)]))])), "one name and one type"),
        (of_resource(json!([counter("m", &json!([point(1, &text), point(2, &text)]))])), "one millisecond"),
        (of_resource(json!([gauge("m.n", &json!([point(1, &text)])), gauge("m_n", &json!([point(2, &text)]))])), "rename one"),
        (processes, "otlp.promote_resource_attributes"),
    ] {
        let got = lines(&settings(), &request);
        assert!(got.len() == 2 && got[0].ends_with("{code=200} 1 @1000"), "{got:?}");
        assert!(got[1].starts_with("refused 1: ") && got[1].contains("{code=\"200\"}: ") && got[1].contains(cure), "{got:?}");
    }
}

#[test]
fn replicas_are_reported_and_restarts_and_retries_are_not() {
    let start_times = StartTimes::default();
    let is_reported = |(start, end): (u64, u64)| {
        let points = json!([{"startTimeUnixNano": at(start), "timeUnixNano": at(end), "asInt": 1}]);
        let json = request(&json!({"service.name": "shop"}), &json!([counter("c", &points)])).to_string();
        let mut columns = SampleColumns::new();
        decode(&to_protobuf(json.as_bytes()).unwrap(), &settings(), Duration::ZERO, 0..=i64::MAX, &start_times, &mut columns).unwrap();
        assert_eq!(columns.sample_count(), 1);
        shown(&columns).iter().any(|line| line.starts_with("refused 0: c_total{job=\"shop\"}: two processes"))
    };
    // A process, its successor, a late retry of the first, and the successor again.
    assert_eq!([(1, 10), (1, 20), (25, 30), (1, 20), (25, 40)].map(is_reported), [false; 5]);
    assert_eq!([(45, 46), (25, 50)].map(is_reported), [false, true]);
}

#[test]
fn any_number_of_resources_that_take_turns_is_reported() {
    for (resources, start_ns) in [(2, 5), (3, 0), (20, 0), (1000, 0)] {
        let start_times = StartTimes::default();
        let is_reported = (10..100).any(|end_ns| start_times.shows_replicas(1, end_ns % resources, Period { start_ns, end_ns }));
        assert_eq!(is_reported, resources < 1000, "{resources}");
    }
}

#[test]
fn series_that_are_mixed_some_milliseconds_apart_are_named() {
    let late = |name| gauge(name, &json!([{"timeUnixNano": "1007000000", "asInt": 2}]));
    let of = |name: &str, metric| request(&json!({"service.instance.id": "i", "db": name}), &json!([metric]))["resourceMetrics"][0].clone();
    let histogram = json!({"name": "q", "histogram": {"aggregationTemporality": 2, "dataPoints": [{"timeUnixNano": at(1), "count": 0}]}});
    for (parts, warning) in [
        ([of("a", gauge("m", &json!([point(1, &json!([]))]))), of("b", late("m"))], "two resources"),
        ([of("a", histogram), of("a", late("q.count"))], "rename one"),
    ] {
        let got = lines(&settings(), &json!({"resourceMetrics": parts}));
        assert!(got.iter().any(|line| line.starts_with("refused 0") && line.contains(warning)), "{got:?}");
    }
}
