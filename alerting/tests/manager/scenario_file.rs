//! `scenarios.yaml`: timed actions and the notifications that they must cause. The format is described next to that file. These tests run
//! it in simulated time; `tests/alertmanager/` runs it on real nodes in real time.

use std::collections::BTreeMap;
use std::path::Path;

use alerting::manager::matcher::{matchers_json, parse_matcher};
use serde_json::{Value, json};

use super::has::has;

pub struct Scenario {
    pub yaml: Value,
    /// The tolerance for all times.
    pub tolerance_ms: i64,
}

/// A receiver's status and delay until a given time; afterwards it accepts everything at once.
#[derive(Clone, Copy, Debug, Default)]
pub struct Trouble {
    pub answer: Option<u16>,
    pub delay_ms: i64,
    pub until_ms: i64,
}

/// A notification that a receiver got.
#[derive(Clone, Debug)]
pub struct Received {
    pub at_ms: i64,
    /// The last part of the address.
    pub sink: String,
    pub key: String,
    pub body: Value,
    /// Whether the receiver accepted it.
    pub counts: bool,
}

/// The scenarios of the alert manager.
pub fn read(path: &Path) -> Vec<Scenario> {
    let file: Value = yaml::from_str(&std::fs::read_to_string(path).unwrap()).unwrap();
    assert_eq!(file["format"], 1);
    let scenarios = file["scenarios"].as_array().unwrap().iter().filter(|scenario| scenario["target"] != "rules");
    let tolerance = |scenario: &Value| millis(scenario.get("tolerance").unwrap_or(&file["defaults"]["tolerance"]));
    scenarios.map(|scenario| Scenario { yaml: scenario.clone(), tolerance_ms: tolerance(scenario) }).collect()
}

/// Seconds of the file in milliseconds.
pub fn millis(seconds: &Value) -> i64 {
    (seconds.as_f64().unwrap() * 1000.0).round() as i64
}

fn time_text(start_ms: i64, seconds: &Value) -> String {
    jiff::Timestamp::from_millisecond(start_ms + millis(seconds)).unwrap().to_string()
}

/// The body of `POST /api/v2/alerts`.
pub fn posted_alerts(alerts: &Value, start_ms: i64) -> Value {
    let posted = |alert: &Value| {
        let mut posted = json!({"labels": alert["labels"]});
        for (name, member) in [("start", "startsAt"), ("end", "endsAt")] {
            if let Some(seconds) = alert.get(name) {
                posted[member] = time_text(start_ms, seconds).into();
            }
        }
        if let Some(annotations) = alert.get("annotations") {
            posted["annotations"] = annotations.clone();
        }
        posted
    };
    alerts.as_array().unwrap().iter().map(posted).collect()
}

/// What the server's answers have brought so far: ids, by the names that the scenario has for them.
#[derive(Default)]
pub struct Ids(BTreeMap<String, String>);

impl Ids {
    /// A text with `${NAME}` replaced.
    pub fn filled(&self, text: &str) -> String {
        self.0.iter().fold(text.to_owned(), |text, (name, id)| text.replace(&format!("${{{name}}}"), id))
    }

    /// The body of `POST /api/v2/silences`.
    pub fn posted_silence(&self, silence: &Value, start_ms: i64) -> Value {
        let matcher = |text: &Value| parse_matcher(text.as_str().unwrap()).unwrap();
        let mut posted = json!({
            "matchers": matchers_json(&silence["matchers"].as_array().unwrap().iter().map(matcher).collect::<Vec<_>>()),
            "startsAt": time_text(start_ms, &silence["start"]),
            "endsAt": time_text(start_ms, &silence["end"]),
            "createdBy": "test",
            "comment": silence.get("comment").cloned().unwrap_or("".into()),
        });
        if let Some(id) = silence.get("id") {
            posted["id"] = self.filled(id.as_str().unwrap()).into();
        }
        posted
    }

    /// Checks the response to a step against the step's expectations, and records the id that it names.
    pub fn check_answer(&mut self, step: &Value, status: u16, body: &Value) -> Result<(), String> {
        let ensure = |fits: bool, what: &str| if fits { Ok(()) } else { Err(format!("wrong {what} after {step}: {status} {body}")) };
        ensure(u64::from(status) == step.get("status").map_or(200, |status| status.as_u64().unwrap()), "status")?;
        ensure(step.get("says").is_none_or(|words| body.to_string().contains(words.as_str().unwrap())), "words")?;
        ensure(step.get("count").is_none_or(|count| body.as_array().map(|list| list.len() as u64) == count.as_u64()), "count")?;
        if let Some(part) = step.get("has") {
            let part: Value = serde_json::from_str(&self.filled(&part.to_string())).unwrap();
            ensure(has(body, &part), "body")?;
        }
        if let Some(alias) = step.get("as") {
            self.0.insert(alias.as_str().unwrap().to_owned(), body["silenceID"].as_str().ok_or("the answer has no id")?.to_owned());
        }
        Ok(())
    }
}

impl Scenario {
    pub fn name(&self) -> &str {
        self.yaml["name"].as_str().unwrap()
    }

    pub fn steps(&self) -> &[Value] {
        self.yaml["steps"].as_array().unwrap()
    }

    /// By the names of the receivers.
    pub fn troubles(&self, start_ms: i64) -> Vec<(String, Trouble)> {
        let trouble = |(name, sink): (&String, &Value)| {
            let answer = sink.get("answer").map(|answer| answer.as_u64().unwrap() as u16);
            (name.clone(), Trouble { answer, delay_ms: sink.get("delay").map_or(0, millis), until_ms: start_ms + millis(&sink["until"]) })
        };
        self.yaml.get("sinks").and_then(Value::as_object).into_iter().flatten().map(trouble).collect()
    }

    /// What each receiver must get, and when.
    fn windows(&self) -> impl Iterator<Item = (&String, &Value)> {
        let sinks = self.yaml.get("expect").and_then(Value::as_object).into_iter().flatten();
        sinks.flat_map(|(sink, windows)| windows.as_array().unwrap().iter().map(move |window| (sink, window)))
    }

    /// When all is over, counted from the start.
    pub fn end_ms(&self) -> i64 {
        let steps = self.steps().iter().map(|step| millis(&step["at"]));
        let windows = self.windows().map(|(_, window)| millis(&window["between"][1]));
        let end = steps.chain(windows).chain(self.yaml.get("until").map(millis)).max();
        end.unwrap_or(0) + self.tolerance_ms
    }

    /// Checks the received notifications against the windows: exactly one in each.
    pub fn check(&self, received: &[Received], start_ms: i64) -> Result<(), String> {
        let shown = |left: &[&Received]| -> String {
            left.iter().map(|received| format!("\n  {} at {} ms: {}", received.sink, received.at_ms - start_ms, received.body)).collect()
        };
        let mut left: Vec<&Received> = received.iter().filter(|received| received.counts).collect();
        for (sink, window) in self.windows() {
            let found = left.iter().position(|received| received.sink == *sink && self.fits(received, window, start_ms));
            match found {
                Some(_) if window["alerts"] == json!([]) => return Err(format!("{sink} got something in {window}")),
                Some(found) => drop(left.remove(found)),
                None if window["alerts"] == json!([]) => {}
                None => return Err(format!("{sink} lacks {window}\nleft: {}", shown(&left))),
            }
        }
        if left.is_empty() { Ok(()) } else { Err(format!("nobody expects {}", shown(&left))) }
    }

    fn fits(&self, received: &Received, window: &Value, start_ms: i64) -> bool {
        let at_ms = received.at_ms - start_ms;
        let (from, to) = (millis(&window["between"][0]) - self.tolerance_ms, millis(&window["between"][1]) + self.tolerance_ms);
        let mut left: Vec<&Value> = received.body["alerts"].as_array().into_iter().flatten().collect();
        let expected = window["alerts"].as_array().unwrap();
        (from..=to).contains(&at_ms)
            && (expected.is_empty() || left.len() == expected.len())
            && expected.iter().all(|expected| {
                let found = left.iter().position(|alert| self.is_alert(alert, expected, start_ms));
                found.map(|at| left.remove(at)).is_some()
            })
            && window.get("message").is_none_or(|message| has(&received.body, message))
    }

    fn is_alert(&self, alert: &Value, expected: &Value, start_ms: i64) -> bool {
        let near = |member: &str, seconds: &Value| {
            let time: jiff::Timestamp = alert[member].as_str().unwrap().parse().unwrap();
            (time.as_millisecond() - start_ms - millis(seconds)).abs() <= self.tolerance_ms
        };
        alert["labels"] == expected["labels"]
            && expected.get("annotations").is_none_or(|annotations| alert["annotations"] == *annotations)
            && expected.get("start").is_none_or(|start| near("startsAt", start))
            && match expected.get("end") {
                Some(end) => alert["status"] == "resolved" && near("endsAt", end),
                None => alert["status"] == "firing",
            }
    }
}
