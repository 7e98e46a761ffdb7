//! The targets' responses, turn by turn, and how their jobs are configured.

use std::time::Duration;

use prost::Message;

use super::server::{Manner, Reply};

const TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PROTOBUF: &str = "application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited";

/// Of all jobs.
pub const INTERVAL: Duration = Duration::from_secs(2);
pub const INTERVAL_MS: i64 = INTERVAL.as_millis() as i64;

/// Targets of one job.
pub struct Kind {
    pub job: &'static str,
    /// Further lines of the job, as YAML in braces.
    pub settings: &'static str,
    pub count: usize,
    pub answer: fn(i64) -> Reply,
}

/// Fifty targets. Those of one kind are some turns apart.
pub const KINDS: [Kind; 25] = [
    Kind { job: "text", settings: "", count: 3, answer: |turn| text(&values(turn)) },
    Kind { job: "text-1", settings: "", count: 2, answer: |turn| reply("text/plain; version=1.0.0; escaping=allow-utf-8", &values(turn)) },
    Kind { job: "packed", settings: "", count: 3, answer: |turn| Reply { manner: Manner::Packed, ..text(&values(turn)) } },
    Kind { job: "openmetrics", settings: "", count: 3, answer: openmetrics },
    Kind { job: "protobuf", settings: "", count: 3, answer: protobuf },
    Kind { job: "histograms", settings: "", count: 2, answer: histograms },
    Kind { job: "coming-and-going", settings: "", count: 3, answer: coming_and_going },
    Kind { job: "broken", settings: "", count: 3, answer: broken },
    Kind { job: "slow", settings: "", count: 2, answer: |turn| in_turns(turn, 4, &values(turn), Manner::Late) },
    Kind { job: "cut", settings: "", count: 2, answer: |turn| in_turns(turn, 3, &values(turn), Manner::Cut) },
    Kind { job: "silent", settings: "", count: 2, answer: |turn| in_turns(turn, 3, &values(turn), Manner::Silent) },
    Kind { job: "empty", settings: "", count: 2, answer: |turn| text(if turn % 3 == 1 { "" } else { "present 1\n" }) },
    Kind { job: "large", settings: "body_size_limit: 2KB", count: 2, answer: |turn| text(&many(turn, 20, 200)) },
    Kind { job: "many", settings: "sample_limit: 10", count: 2, answer: |turn| text(&many(turn, 5, 20)) },
    Kind { job: "labels", settings: "label_limit: 5, label_name_length_limit: 10, label_value_length_limit: 20", count: 2, answer: labels },
    Kind { job: "timed", settings: "", count: 1, answer: timed },
    Kind { job: "times-ignored", settings: "honor_timestamps: false", count: 1, answer: timed },
    Kind { job: "clashing", settings: "", count: 2, answer: |turn| text(&clashing(turn)) },
    Kind { job: "honoured", settings: "honor_labels: true", count: 1, answer: |turn| text(&clashing(turn)) },
    Kind {
        job: "relabelled",
        settings: "metric_relabel_configs: [{source_labels: [__name__], regex: few, action: drop}, \
                   {source_labels: [number], regex: '.(.*)', target_label: rest}, {regex: number, action: labeldrop}]",
        count: 2,
        answer: |turn| text(&(many(turn, 5, 20) + "few 1\n")),
    },
    Kind { job: "repeated", settings: "", count: 1, answer: |turn| text(&format!("twice {turn}\nonce 1\ntwice {}\n", turn + 1)) },
    Kind { job: "over-target-limit", settings: "target_limit: 1", count: 2, answer: |turn| text(&values(turn)) },
    Kind { job: "untyped", settings: "", count: 1, answer: |turn| reply("", &values(turn)) },
    Kind { job: "own-up", settings: "", count: 1, answer: |turn| text(&format!("up {}\n", turn % 2)) },
    Kind { job: "leaving", settings: "", count: 2, answer: |turn| text(&values(turn)) },
];

fn reply(content_type: &'static str, body: &str) -> Reply {
    Reply { status: 200, content_type, body: body.as_bytes().to_vec(), manner: Manner::Plain }
}

fn text(body: &str) -> Reply {
    reply(TEXT, body)
}

/// Answers well but in every so-manieth turn.
fn in_turns(turn: i64, period: i64, body: &str, manner: Manner) -> Reply {
    let manner = if turn % period == 1 { manner } else { Manner::Plain };
    Reply { manner, ..text(body) }
}

/// Every form of a number, and label values with every escape.
fn values(turn: i64) -> String {
    let special = ["NaN", "+Inf", "-Inf", "0", "1e300"][turn.rem_euclid(5) as usize];
    format!(
        "# HELP requests_total Requests, by \"code\".\n# TYPE requests_total counter\nrequests_total{{code=\"200\",path=\"/\"}} {turn}\n\
         requests_total{{code=\"500\",path=\"C:\\\\dir\\n\\\"x\\\"\",}} {turn}.5\nregex{{re=\"\\d+\"}} -1e-3\n\
         # A comment.\n\nspaced{{a=\"b\",c=\"größe\"}}  {special}  \nsame 42\nspecial {special}\n"
    )
}

fn many(turn: i64, few: usize, many: usize) -> String {
    (0..if turn % 4 == 1 { many } else { few }).map(|number| format!("many{{number=\"{number}\"}} {turn}\n")).collect()
}

fn coming_and_going(turn: i64) -> Reply {
    let is_there = |number: &i64| (turn + number) % 3 != 0;
    text(&(0..9).filter(is_there).map(|number| format!("sometimes{{number=\"{number}\"}} {turn}\n")).collect::<String>())
}

fn broken(turn: i64) -> Reply {
    let good = values(turn);
    match turn % 6 {
        1 => text(&(good + "this is no metric\n")),
        2 => text(&(good + "a{b=\"c\" 1\n")),
        4 => Reply { status: 500, ..text(&good) },
        5 => Reply { status: 204, ..text("") },
        _ => text(&good),
    }
}

fn labels(turn: i64) -> Reply {
    let more = match turn % 5 {
        1 => "a{b=\"1\",c=\"2\",d=\"3\"} 1\n",
        2 => "a{much_too_long=\"1\"} 1\n",
        3 => "a{b=\"a value of more than twenty bytes\"} 1\n",
        _ => "",
    };
    text(&format!("short {turn}\n{more}"))
}

/// Times of the target's own: one that goes on, one that has passed long ago, and one that comes too late every other time.
fn timed(turn: i64) -> Reply {
    let time_ms = turn * INTERVAL_MS;
    let late_ms = time_ms - turn % 2 * 4 * INTERVAL_MS;
    let sometimes = if turn % 3 == 1 { String::new() } else { format!("timed_sometimes {turn} {time_ms}\n") };
    text(&format!("timed {turn} {time_ms}\ntimed_long_ago {turn} 1000000\n{sometimes}timed_late {turn} {late_ms}\nuntimed 1\n"))
}

fn clashing(turn: i64) -> String {
    format!("clash{{job=\"own\",instance=\"me\"}} {turn}\nclash{{job=\"\",exported_job=\"a\"}} 2\nclash{{instance=\"\"}} 3\n")
}

fn openmetrics(turn: i64) -> Reply {
    let end = if turn % 5 == 4 { "" } else { "# EOF\n" };
    let body = format!(
        "# TYPE jobs counter\n# UNIT jobs \n# HELP jobs Done.\njobs_total{{kind=\"a\"}} {turn} # {{trace=\"x\"}} 1 1700000000.5\n\
         jobs_created{{kind=\"a\"}} 1.7e9\n# TYPE build info\nbuild_info{{version=\"1\"}} 1\n# TYPE mode stateset\nmode{{mode=\"on\"}} 1\n\
         mode{{mode=\"off\"}} 0\n# TYPE size_bytes histogram\n# UNIT size_bytes bytes\nsize_bytes_bucket{{le=\"1.0\"}} 1\n\
         size_bytes_bucket{{le=\"+Inf\"}} 2\nsize_bytes_count 2\nsize_bytes_sum 3.5\n{end}"
    );
    reply(OPENMETRICS, &body)
}

/// Bounds as older clients write them.
fn histograms(turn: i64) -> Reply {
    text(&format!(
        "# TYPE seconds histogram\nseconds_bucket{{le=\"0.5\"}} 1\nseconds_bucket{{le=\"1\"}} 2\nseconds_bucket{{le=\"+Inf\"}} {turn}\n\
         seconds_sum 7\nseconds_count {turn}\n# TYPE wait summary\nwait{{quantile=\"0.50\"}} 1\nwait{{quantile=\"1\"}} NaN\nwait_sum 2\nwait_count 3\n"
    ))
}

#[derive(Clone, PartialEq, Message)]
struct Family {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    help: String,
    /// 0: counter, 1: gauge, 2: summary, 4: histogram.
    #[prost(int32, optional, tag = "3")]
    kind: Option<i32>,
    #[prost(message, repeated, tag = "4")]
    metrics: Vec<Metric>,
}

#[derive(Clone, PartialEq, Message)]
struct Metric {
    #[prost(message, repeated, tag = "1")]
    labels: Vec<Label>,
    #[prost(message, optional, tag = "2")]
    gauge: Option<Number>,
    #[prost(message, optional, tag = "3")]
    counter: Option<Number>,
    #[prost(message, optional, tag = "4")]
    summary: Option<Distribution>,
    #[prost(message, optional, tag = "7")]
    histogram: Option<Distribution>,
}

#[derive(Clone, PartialEq, Message)]
struct Label {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    value: String,
}

#[derive(Clone, PartialEq, Message)]
struct Number {
    #[prost(double, tag = "1")]
    value: f64,
}

/// A summary with quantiles, or a histogram with buckets.
#[derive(Clone, PartialEq, Message)]
struct Distribution {
    #[prost(uint64, tag = "1")]
    count: u64,
    #[prost(double, tag = "2")]
    sum: f64,
    #[prost(message, repeated, tag = "3")]
    parts: Vec<Part>,
}

#[derive(Clone, PartialEq, Message)]
struct Part {
    /// Of a bucket.
    #[prost(uint64, optional, tag = "1")]
    count: Option<u64>,
    /// A bucket's bound, a quantile's value.
    #[prost(double, tag = "2")]
    bound: f64,
}

fn protobuf(turn: i64) -> Reply {
    let family = |name: &str, kind: i32, metric: Metric| Family {
        name: name.to_owned(),
        help: "Help.".to_owned(),
        kind: Some(kind),
        metrics: vec![metric],
    };
    let number = Some(Number { value: turn as f64 + 0.25 });
    let labels = vec![Label { name: "path".to_owned(), value: "C:\\dir \"x\"\n".to_owned() }];
    let bucket = |bound: f64, count: i64| Part { count: Some(count as u64), bound };
    let histogram = Distribution { count: turn as u64, sum: 2.5, parts: vec![bucket(0.5, 1), bucket(1.0, 2), bucket(1e6, turn)] };
    let mut families = vec![
        family("proto_total", 0, Metric { labels, counter: number.clone(), ..Metric::default() }),
        family("proto_seconds", 4, Metric { histogram: Some(histogram), ..Metric::default() }),
        family("proto_wait", 2, Metric { summary: Some(Distribution { count: 3, sum: 1.0, parts: Vec::new() }), ..Metric::default() }),
    ];
    if turn % 3 != 1 {
        families.push(family("proto_size", 1, Metric { gauge: number, ..Metric::default() }));
    }
    let body = families.iter().flat_map(Message::encode_length_delimited_to_vec).collect();
    Reply { body, ..reply(PROTOBUF, "") }
}
