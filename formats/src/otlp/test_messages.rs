//! The messages as prost types, to test against an independent encoder.

pub const SECOND: u64 = 1_000_000_000;

#[derive(Clone, PartialEq, prost::Message)]
pub struct Request {
    #[prost(message, repeated, tag = "1")]
    pub resources: Vec<ResourceMetrics>,
}
#[derive(Clone, PartialEq, prost::Message)]
pub struct ResourceMetrics {
    #[prost(message, repeated, tag = "2")]
    pub scopes: Vec<ScopeMetrics>,
    #[prost(message, optional, tag = "1")]
    pub resource: Option<Resource>,
}
#[derive(Clone, PartialEq, prost::Message)]
pub struct Resource {
    #[prost(message, repeated, tag = "1")]
    pub attributes: Vec<KeyValue>,
}
#[derive(Clone, PartialEq, prost::Message)]
pub struct KeyValue {
    #[prost(string, tag = "1")]
    pub key: String,
    #[prost(message, optional, tag = "2")]
    pub value: Option<AnyValue>,
}
#[derive(Clone, PartialEq, prost::Message)]
pub struct AnyValue {
    #[prost(string, optional, tag = "1")]
    pub text: Option<String>,
}
#[derive(Clone, PartialEq, prost::Message)]
pub struct ScopeMetrics {
    #[prost(message, repeated, tag = "2")]
    pub metrics: Vec<Metric>,
}
#[derive(Clone, PartialEq, prost::Message)]
pub struct Metric {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(message, optional, tag = "5")]
    pub gauge: Option<Gauge>,
    #[prost(message, optional, tag = "9")]
    pub histogram: Option<Histogram>,
    #[prost(message, optional, tag = "10")]
    pub exponential: Option<Exponential>,
}
#[derive(Clone, PartialEq, prost::Message)]
pub struct Gauge {
    #[prost(message, repeated, tag = "1")]
    pub points: Vec<NumberPoint>,
}
#[derive(Clone, PartialEq, prost::Message)]
pub struct NumberPoint {
    #[prost(fixed64, tag = "3")]
    pub time: u64,
    #[prost(double, optional, tag = "4")]
    pub double: Option<f64>,
    #[prost(sfixed64, optional, tag = "6")]
    pub int: Option<i64>,
    #[prost(message, repeated, tag = "7")]
    pub attributes: Vec<KeyValue>,
}
#[derive(Clone, PartialEq, prost::Message)]
pub struct Histogram {
    #[prost(message, repeated, tag = "1")]
    pub points: Vec<HistogramPoint>,
    #[prost(int32, tag = "2")]
    pub temporality: i32,
}
#[derive(Clone, PartialEq, prost::Message)]
pub struct HistogramPoint {
    #[prost(fixed64, tag = "3")]
    pub time: u64,
    #[prost(fixed64, tag = "4")]
    pub count: u64,
    #[prost(double, optional, tag = "5")]
    pub sum: Option<f64>,
    #[prost(fixed64, repeated, tag = "6")]
    pub counts: Vec<u64>,
    #[prost(double, repeated, tag = "7")]
    pub bounds: Vec<f64>,
}
#[derive(Clone, PartialEq, prost::Message)]
pub struct Exponential {
    #[prost(message, repeated, tag = "1")]
    pub points: Vec<ExponentialPoint>,
    #[prost(int32, tag = "2")]
    pub temporality: i32,
}
#[derive(Clone, PartialEq, prost::Message)]
pub struct ExponentialPoint {
    #[prost(fixed64, tag = "3")]
    pub time: u64,
    #[prost(fixed64, tag = "4")]
    pub count: u64,
    #[prost(sint32, tag = "6")]
    pub scale: i32,
    #[prost(message, optional, tag = "8")]
    pub positive: Option<Buckets>,
}
#[derive(Clone, PartialEq, prost::Message)]
pub struct Buckets {
    #[prost(sint32, tag = "1")]
    pub offset: i32,
    #[prost(uint64, repeated, tag = "2")]
    pub counts: Vec<u64>,
}

pub fn pair(key: &str, text: &str) -> KeyValue {
    KeyValue { key: key.to_string(), value: Some(AnyValue { text: Some(text.to_string()) }) }
}

/// A gauge and two histograms of one resource.
pub fn example() -> Request {
    let number = |time: u64, double, int| NumberPoint { time: time * SECOND, double, int, attributes: vec![pair("k", "v")] };
    let gauge = Gauge { points: vec![number(1, Some(0.5), None), number(2, None, Some(-7))] };
    let classic = HistogramPoint { time: SECOND, count: 3, sum: Some(2.0), counts: vec![1, 2], bounds: vec![5.0] };
    let exponential =
        ExponentialPoint { time: SECOND, count: 301, scale: -2, positive: Some(Buckets { offset: -3, counts: vec![1, 300] }) };
    let metric = |name: &str| Metric { name: name.to_string(), ..Metric::default() };
    let metrics = vec![
        Metric { gauge: Some(gauge), ..metric("g") },
        Metric { histogram: Some(Histogram { points: vec![classic], temporality: 2 }), ..metric("h") },
        Metric { exponential: Some(Exponential { points: vec![exponential], temporality: 2 }), ..metric("e") },
    ];
    let resource = Resource { attributes: vec![pair("service.name", "s"), pair("host", "h")] };
    Request { resources: vec![ResourceMetrics { resource: Some(resource), scopes: vec![ScopeMetrics { metrics }] }] }
}
