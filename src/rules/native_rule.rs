//! A rule of `POST /alerts/rules`: a single alerting rule without a rule file.

use std::time::Duration;

use alerting::manager::config::is_mistyped_url;
use alerting::manager::config::url::Url;
use alerting::rules::{GroupDefinition, NOTIFY_LABEL, RuleDefinition, RuleKind};
use formats::time_text::parse_duration;
use model::labels::LabelSet;
use promql::ast::Expr;
use promql::function_signatures::Function;
use serde::{Deserialize, Deserializer, Serialize};

/// The namespace under which these rules are listed.
pub const NAMESPACE: &str = "alerts";
/// Shorter than Prometheus' default, so that a first alert fires quickly.
const INTERVAL: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NativeRule {
    pub name: String,
    pub expr: String,
    /// The alert fires for values above it. `None`: the expression has its own comparison.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub threshold: Option<f64>,
    /// How long the condition must hold: a duration such as `5m`, or seconds.
    #[serde(default, rename = "for", skip_serializing_if = "Option::is_none", deserialize_with = "text_or_number")]
    pub for_text: Option<String>,
    /// A receiver name, a webhook URL or an email address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notify: Option<String>,
    #[serde(default, skip_serializing_if = "LabelSet::is_empty")]
    pub labels: LabelSet,
    #[serde(default, skip_serializing_if = "LabelSet::is_empty")]
    pub annotations: LabelSet,
}

/// A validation error with a hint.
#[derive(Debug, PartialEq, Eq)]
pub struct InvalidRule {
    pub error: String,
    pub hint: String,
}

impl InvalidRule {
    pub fn new(error: impl Into<String>, hint: impl Into<String>) -> InvalidRule {
        InvalidRule { error: error.into(), hint: hint.into() }
    }
}

impl NativeRule {
    /// Builds a group with this one rule. `expression` is the parsed [`Self::expr`].
    pub fn group(&self, id: &str, expression: &Expr) -> Result<GroupDefinition, InvalidRule> {
        if self.name.trim().is_empty() {
            return Err(InvalidRule::new("the rule has no name", "say what is wrong when it fires: \"name\": \"High error rate\""));
        }
        // Printed from the syntax tree, so that a trailing comment cannot swallow the comparison.
        let expr = match self.threshold {
            Some(threshold) if !threshold.is_finite() => return Err(InvalidRule::new("threshold is not a number", "write e.g. 5 or 0.05")),
            Some(threshold) => format!("({expression}) > {threshold}"),
            None if is_condition(expression) => expression.to_string(),
            None => {
                let hint = format!("add \"threshold\": 5, or write the comparison into expr: {expression} > 5");
                return Err(InvalidRule::new("expr compares nothing, so the alert would fire as long as there are any series", hint));
            }
        };
        let mut labels = self.labels.clone();
        labels.extend(self.notify.iter().map(|notify| (NOTIFY_LABEL.to_owned(), notify.trim().to_owned())));
        let kind = RuleKind::Alert {
            for_ms: self.for_ms()?,
            keep_firing_for_ms: 0,
            keep_firing_unscraped_for_ms: 0,
            annotations: self.annotations.clone(),
        };
        Ok(GroupDefinition {
            name: id.to_owned(),
            interval_ms: Some(INTERVAL.as_millis() as i64),
            rules: vec![RuleDefinition { name: self.name.clone(), expr, count_first_value: false, labels, kind }],
            ..GroupDefinition::default()
        })
    }

    fn for_ms(&self) -> Result<i64, InvalidRule> {
        let Some(text) = &self.for_text else { return Ok(0) };
        let hint = "write e.g. \"for\": \"5m\"; it is how long the condition must hold before the alert fires";
        parse_duration(text.trim())
            .filter(|millis| *millis >= 0)
            .ok_or_else(|| InvalidRule::new(format!("for is no duration: {text:?}"), hint))
    }
}

/// Redacts `notify` for readers. The path of a webhook URL is often its only secret.
pub fn shown_address(notify: &str) -> String {
    if !notify.contains("://") {
        return if is_mistyped_url(notify) { "<secret>" } else { notify }.to_owned();
    }
    match Url::new(notify.trim()).map(|url| url.origin()) {
        Ok(origin) if notify.trim_end_matches('/') == origin => notify.to_owned(),
        Ok(origin) => format!("{origin}/<secret>"),
        Err(_) => "<secret>".to_owned(),
    }
}

/// Whether an expression is a condition, which returns series only when the alert should fire.
fn is_condition(expression: &Expr) -> bool {
    let mut found = false;
    expression.walk(&mut |expr| match expr {
        Expr::Binary(binary) => found |= binary.op.is_comparison() && !binary.return_bool,
        Expr::Call(call) => found |= [Function::Absent, Function::AbsentOverTime].contains(&call.function),
        _ => {}
    });
    found
}

fn text_or_number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Either {
        Text(String),
        Number(f64),
    }
    Ok(Option::<Either>::deserialize(deserializer)?.map(|either| match either {
        Either::Text(text) => text,
        Either::Number(seconds) => seconds.to_string(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(json: &str) -> Result<GroupDefinition, InvalidRule> {
        let rule: NativeRule = serde_json::from_str(json).expect("fields as described");
        rule.group("1", &promql::parse(&rule.expr, promql::ParserOptions::default()).expect("an expression"))
    }

    #[test]
    fn a_threshold_becomes_a_comparison() {
        let group = group(r#"{"name": "Slow", "expr": "a or b # or c", "threshold": 0.5, "for": "5m", "notify": "ops@example.com"}"#);
        let rule = &group.expect("valid").rules[0];
        assert_eq!(rule.expr, "(a or b) > 0.5");
        assert_eq!(rule.labels.get("__notify__"), "ops@example.com");
        assert!(matches!(rule.kind, RuleKind::Alert { for_ms: 300_000, .. }));
    }

    #[test]
    fn without_a_threshold_the_expression_must_compare() {
        for condition in ["up == 0", "sum(rate(x[5m])) by (job) > 5 and on() y", "absent(up)", "count(up == 0)"] {
            assert!(group(&serde_json::json!({"name": "a", "expr": condition}).to_string()).is_ok(), "{condition}");
        }
        for value in ["up", "up == bool 0", "rate(x[5m])"] {
            let mistake = group(&serde_json::json!({"name": "a", "expr": value}).to_string()).expect_err(value);
            assert!(mistake.hint.contains("threshold"), "{mistake:?}");
        }
    }

    #[test]
    fn secrets_in_addresses_are_not_shown() {
        for (address, shown) in [
            ("https://hooks.example/T0/B1/geheim", "https://hooks.example/<secret>"),
            ("http://user:geheim@hooks.example:8080", "http://hooks.example:8080/<secret>"),
            ("http://127.0.0.1:9/", "http://127.0.0.1:9/"),
            ("http:/hooks.example/geheim", "<secret>"),
            ("hooks.example/geheim", "<secret>"),
            ("https/hooks.example/geheim", "<secret>"),
            ("hooks?token=geheim", "<secret>"),
            ("https//hooks.example/geheim", "<secret>"),
            ("hooks.example?token=geheim", "<secret>"),
            ("user:geheim@hooks.example", "<secret>"),
            ("https://user:123/456@hooks.example/a", "https://hidden-host/<secret>"),
            ("https://user:ge/heim@hooks.example/a", "https://invalid-host/<secret>"),
            ("team-a", "team-a"),
            ("namespace/config/team-a", "namespace/config/team-a"),
            ("ops@example.com", "ops@example.com"),
        ] {
            assert_eq!(shown_address(address), shown);
        }
    }

    #[test]
    fn durations_are_words_or_seconds() {
        let for_ms = |text: &str| {
            let group = group(&format!(r#"{{"name": "a", "expr": "a > 1", "for": {text}}}"#));
            group.map(|group| group.rules[0].kind.clone()).map_err(|mistake| mistake.error)
        };
        let expected =
            |for_ms| Ok(RuleKind::Alert { for_ms, keep_firing_for_ms: 0, keep_firing_unscraped_for_ms: 0, annotations: LabelSet::new() });
        assert_eq!((for_ms("90"), for_ms("\"1m30s\""), for_ms("null")), (expected(90_000), expected(90_000), expected(0)));
        assert!(for_ms("\"soon\"").expect_err("no duration").contains("soon"));
    }
}
