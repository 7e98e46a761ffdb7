//! Targets as `/api/v1/targets` and `/api/v1/targets/relabel_steps` show them.

use std::time::Duration;

use model::labels::LabelSet;
use serde_json::{Value, json};

use crate::duration;
use crate::prometheus_config::Setting;
use crate::relabel::{Rule, relabel_steps};

use super::target::Target;

/// The health of a target.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Health {
    /// None before the first scrape.
    pub is_up: Option<bool>,
    /// Empty if there is none.
    pub last_error: String,
    /// RFC 3339; none before the first scrape.
    pub last_scrape: Option<String>,
    pub last_duration: Duration,
}

/// The timestamp that means "never".
const NEVER: &str = "0001-01-01T00:00:00Z";

/// An element of `activeTargets`. `outside` is this server's external host and port, `own_port` the
/// port that it listens on.
pub fn active_target(job_name: &str, target: &Target, discovered: &LabelSet, health: &Health, outside: &str, own_port: u16) -> Value {
    json!({
        "discoveredLabels": discovered,
        "labels": target.labels,
        "scrapePool": job_name,
        "scrapeUrl": target.url,
        "globalUrl": global_url(&target.url, outside, own_port),
        "lastError": health.last_error,
        "lastScrape": health.last_scrape.as_deref().unwrap_or(NEVER),
        "lastScrapeDuration": health.last_duration.as_secs_f64(),
        "health": match health.is_up { None => "unknown", Some(true) => "up", Some(false) => "down" },
        "scrapeInterval": duration::format(target.interval),
        "scrapeTimeout": duration::format(target.timeout),
    })
}

/// An element of `droppedTargets`.
pub fn dropped_target(job_name: &str, discovered: &LabelSet) -> Value {
    json!({ "discoveredLabels": discovered, "scrapePool": job_name })
}

/// The steps of `relabel_steps`: `{rule, output, keep}`. They are made one at a time, because each has a copy of the labels.
pub fn steps(rules: &[Rule], discovered: &LabelSet) -> impl Iterator<Item = Value> {
    relabel_steps(rules, discovered).map(|step| json!({ "rule": rule(step.rule), "output": step.output, "keep": step.keep }))
}

/// A rule with the fields that the configuration has.
fn rule(rule: &Rule) -> Value {
    fn plain(node: &yaml::Node) -> Value {
        match (node.elements(), node.as_text()) {
            (Some(elements), _) => elements.iter().map(plain).collect(),
            (_, Some(text)) => text.into(),
            _ => Value::Null,
        }
    }
    let node = rule.write();
    let entries = node.entries().unwrap_or_default().iter();
    let field = |(key, value): &(yaml::Key, yaml::Node)| {
        let number = value.as_text().filter(|_| key.name == "modulus").and_then(|text| text.parse::<u64>().ok());
        (key.name.clone(), number.map_or_else(|| plain(value), Value::from))
    };
    entries.map(field).collect::<serde_json::Map<_, _>>().into()
}

/// The URL as an external user can open it: local host names are replaced by the external one, and the port too if the target is this
/// server itself.
fn global_url(url: &str, outside: &str, own_port: u16) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let (address, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port),
        _ => (address, ""),
    };
    if !matches!(host, "localhost" | "127.0.0.1" | "[::1]") {
        return url.to_owned();
    }
    let outside_host = outside.rsplit_once(':').map_or(outside, |(host, _)| host);
    let address = match port {
        "" => outside_host.to_owned(),
        port if port == own_port.to_string() => outside.to_owned(),
        port => format!("{outside_host}:{port}"),
    };
    format!("{scheme}://{address}{path}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_this_machine_become_outside_ones() {
        let global = |url| global_url(url, "tern.example:443", 9090);
        assert_eq!(global("http://localhost:9090/metrics"), "http://tern.example:443/metrics");
        assert_eq!(global("http://127.0.0.1:9100/metrics"), "http://tern.example:9100/metrics");
        assert_eq!(global("http://[::1]/x"), "http://tern.example/x");
        assert_eq!(global("http://other:9090/metrics"), "http://other:9090/metrics");
    }

    #[test]
    fn steps_are_made_one_at_a_time() {
        let fields = crate::relabel::RuleFields { target_label: "a".to_owned(), replacement: "b".to_owned(), ..Default::default() };
        let rules = [Rule::new(fields, model::labels::NameValidation::Utf8).expect("a rule")];
        let first = steps(&rules, &LabelSet::default()).next().expect("a step");
        assert_eq!((&first["output"], &first["keep"]), (&json!({"a": "b"}), &json!(true)));
    }
}
