//! Templates as people write them: the language, the functions of rules and of notifications, and the bounds
//! on all of it.

#[path = "../../../promql/tests/peak_memory/allocator.rs"]
mod allocator;
mod language;
mod rules;
mod notifications;
mod bounds;

use alerting::template::{Context, FunctionTable, Record, TemplateAlert, TemplateSample, Templates, Time, Value};
use model::labels::Labels;

/// 2022-01-25 12:36:43.5 UTC
const NOW_MS: i64 = 1_643_114_203_500;
const EXTERNAL_URL: &str = "http://tern.example:9090/path/prefix";

/// Expands with the functions and variables of rules.
fn expand_rule(text: &str) -> Result<String, String> {
    let labels = Labels::from_pairs([("job", "api"), ("instance", "a:80")]);
    let data = Record::new().with("Labels", "labels", Value::TextMap(labels)).with("Value", "value", 20.0).with(
        "ExternalLabels",
        "externalLabels",
        Value::TextMap(Labels::from_pairs([("cluster", "eu")])),
    );
    let variables = [("$labels", "Labels"), ("$value", "Value"), ("$externalLabels", "ExternalLabels")];
    let templates = Templates::new(FunctionTable::rules());
    let templates = variables.into_iter().fold(templates, |templates, (name, member)| templates.with_variable(name, member));
    let sample = |instance: &str, value: f64| TemplateSample {
        labels: Labels::from_pairs([("instance", instance), ("__value__", "v")]),
        value: value.into(),
    };
    let query = |expr: &str| match expr {
        "up" => Ok(vec![sample("b", 2.0), sample("a", 1.0)]),
        "none" => Ok(Vec::new()),
        _ => Err(format!("no such query: {expr}")),
    };
    let context = Context { query: Some(&query), ..Context::new(NOW_MS, EXTERNAL_URL) };
    templates.expand("test", text, &data.into(), &context).map_err(|error| error.to_string())
}

fn notification() -> Value {
    let alert = |firing, severity: &str| TemplateAlert {
        firing,
        labels: Labels::from_pairs([("severity", severity), ("alertname", "Slow"), ("job", "api")]),
        annotations: Labels::from_pairs([("summary", "5 < 6")]),
        starts_at: Time::from_millis(NOW_MS),
        ends_at: if firing { Time::ZERO } else { Time::from_millis(NOW_MS + 1_000) },
        generator_url: "http://p/graph?g0.expr=up&g0.tab=1".into(),
        fingerprint: "00ff".into(),
    };
    let common = Labels::from_pairs([("job", "api"), ("alertname", "Slow")]);
    Record::new()
        .with("Status", "status", "firing")
        .with("Alerts", "alerts", vec![alert(true, "page"), alert(false, "ticket")])
        .with("CommonLabels", "commonLabels", common)
        .with(
            "RouteLabels",
            "routeLabels",
            Labels::from_pairs([("team", "{{ .Status }}"), ("both", "{{ routeLabels \"team\" }}!"), ("me", "{{ routeLabels \"me\" }}")])
                .with("long", format!("{{{{ routeLabels `long` }}}}{:50000}", "")),
        )
        .into()
}

#[test]
fn empty_annotations_are_shown() {
    let annotations = [("a", ""), ("b", "1"), ("c", "2")].map(|(name, text)| (name.to_owned(), text.to_owned())).into();
    let data = Record::new().with("Set", "set", Labels::keeping_empty(&annotations)).into();
    let text = r#"{{ len .Set }} {{ (.Set.Remove (stringSlice "c")).Names }}"#;
    let shown = Templates::new(FunctionTable::notifications()).expand("test", text, &data, &Context::new(NOW_MS, EXTERNAL_URL));
    assert_eq!(shown.map_err(|error| error.to_string()).as_deref(), Ok("3 [a b]"));
}

fn check(expand: impl Fn(&str) -> Result<String, String>, cases: &[(&str, &str)]) {
    for (text, expected) in cases {
        assert_eq!(expand(text).as_deref(), Ok(*expected), "{text}");
    }
}
