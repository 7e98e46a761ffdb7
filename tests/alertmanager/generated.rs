//! Random routing trees, inhibition rules, alerts and silences from a seed, over a few labels so that they often match each other.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Map, Value, json};

const LABELS: [(&str, &[&str]); 5] = [
    ("alertname", &["DiskFull", "NodeDown", "HighLatency"]),
    ("severity", &["critical", "warning", "info"]),
    ("team", &["db", "web", "web-edge", "say \"hi\""]),
    ("zone", &["eu-1", "eu-2", "us-1", "Zürich"]),
    ("instance", &["a:9100", "b:9100", "c.example:443"]),
];
const PATTERNS: [&str; 7] = [".+", "web.*", "eu-\\d", "critical|warning", "(?i)nodedown|DiskFull", ".*:9100", "|db"];
const RECEIVERS: usize = 4;

pub struct Generator(StdRng);

impl Generator {
    pub fn new(seed: u64) -> Generator {
        Generator(StdRng::seed_from_u64(seed))
    }

    /// An `alertmanager.yml` whose receivers post to `SINK/NAME`. Every group is notified again each second or two.
    pub fn configuration(&mut self) -> String {
        let receiver = |n| json!({"name": format!("r{n}"), "webhook_configs": [{"url": format!("SINK/r{n}")}]});
        let routes: Vec<Value> = (0..5).map(|_| self.route(2)).collect();
        let configuration = json!({
            "route": {
                "receiver": "r0", "group_by": ["alertname"], "routes": routes,
                "group_wait": "1s", "group_interval": "1s", "repeat_interval": "1s",
            },
            "receivers": (0..RECEIVERS).map(receiver).collect::<Vec<_>>(),
            "inhibit_rules": [self.inhibit_rule("warning"), self.inhibit_rule("info")],
        });
        configuration.to_string()
    }

    fn route(&mut self, depth: u32) -> Value {
        let mut route = json!({"continue": self.0.random_bool(0.4)});
        let (name, value) = self.label();
        match self.0.random_range(0..4) {
            0 => route["match"] = json!({name: value}),
            1 => route["match_re"] = json!({name: self.pattern()}),
            _ => route["matchers"] = (0..self.0.random_range(1..=2)).map(|_| self.matcher()).collect(),
        }
        if self.0.random_bool(0.7) {
            route["receiver"] = format!("r{}", self.0.random_range(0..RECEIVERS)).into();
        }
        match self.0.random_range(0..6) {
            0 => route["group_by"] = json!(["..."]),
            1..4 => route["group_by"] = self.names(2).into(),
            _ => {}
        }
        if depth > 0 {
            route["routes"] = (0..self.0.random_range(0..3)).map(|_| self.route(depth - 1)).collect();
        }
        route
    }

    /// Critical alerts inhibit those of another severity.
    fn inhibit_rule(&mut self, severity: &str) -> Value {
        let equal: Vec<&str> = ["alertname", "team", "zone", "instance"].sample(&mut self.0, 3).copied().collect();
        json!({"source_matchers": ["severity=critical"], "target_matchers": [format!("severity={severity}")], "equal": equal})
    }

    /// At most `count` alerts with different labels, as `POST /api/v2/alerts` takes them.
    pub fn alerts(&mut self, count: usize) -> Vec<Value> {
        let mut alerts: Vec<Value> = Vec::new();
        for number in 0..count {
            let mut labels = Map::new();
            for (name, values) in LABELS {
                if name == "alertname" || self.0.random_bool(0.8) {
                    labels.insert(name.to_owned(), values[self.0.random_range(0..values.len())].into());
                }
            }
            let annotations = json!({"runbook": format!("about {}", labels["alertname"]), "summary": format!("number {}", number % 3)});
            let alert = json!({
                "labels": labels, "annotations": annotations, "generatorURL": format!("http://prometheus.example/{number}"),
                "startsAt": "2020-01-01T00:00:00.000Z", "endsAt": "2099-01-01T00:00:00.000Z",
            });
            if alerts.iter().all(|other| other["labels"] != alert["labels"]) {
                alerts.push(alert);
            }
        }
        alerts
    }

    /// A silence as `POST /api/v2/silences` takes it.
    pub fn silence(&mut self) -> Value {
        let ((name, value), (other, _)) = (self.label(), self.label());
        let matchers = json!([
            {"name": name, "value": value, "isRegex": false, "isEqual": true},
            {"name": other, "value": self.pattern(), "isRegex": true, "isEqual": self.0.random_bool(0.7)},
        ]);
        json!({"matchers": matchers, "startsAt": "2020-01-01T00:00:00Z", "endsAt": "2099-01-01T00:00:00Z", "createdBy": "me", "comment": "test"})
    }

    /// A matcher as text, for routes and for `filter=`.
    pub fn matcher(&mut self) -> String {
        let (name, value) = self.label();
        let (operator, value) = match self.0.random_range(0..6) {
            0 | 1 => ("=", value),
            2 => ("!=", value),
            3 => ("=", ""),
            4 => ("=~", self.pattern()),
            _ => ("!~", self.pattern()),
        };
        format!("{name}{operator}{}", Value::from(value))
    }

    fn label(&mut self) -> (&'static str, &'static str) {
        let (name, values) = LABELS[self.0.random_range(0..LABELS.len())];
        (name, values[self.0.random_range(0..values.len())])
    }

    fn pattern(&mut self) -> &'static str {
        PATTERNS[self.0.random_range(0..PATTERNS.len())]
    }

    fn names(&mut self, count: usize) -> Vec<&'static str> {
        LABELS.sample(&mut self.0, count).map(|(name, _)| *name).collect()
    }
}
