//! `relabel.yaml`

use model::labels::NameValidation;
use scraping::relabel::{Action, Rule, RuleFields, RuleProblem, relabel, relabel_steps};
use yaml::Node;

use crate::support::{all, cases, field, is_true, labels};

pub fn rules(node: Option<&Node>, names: NameValidation) -> Result<Vec<Rule>, RuleProblem> {
    let fields = node.and_then(Node::elements).unwrap_or_default();
    fields.iter().map(|rule| Rule::new(rule_fields(rule), names)).collect()
}

fn rule_fields(rule: &Node) -> RuleFields {
    let text = |name: &str, default: String| rule.get(name).map_or(default, |node| node.as_text().unwrap_or_default().to_owned());
    let default = RuleFields::default();
    RuleFields {
        source_labels: rule
            .get("source_labels")
            .map(|list| list.elements().unwrap().iter().map(|node| node.as_text().unwrap().to_owned()).collect())
            .unwrap_or_default(),
        separator: text("separator", default.separator),
        regex: text("regex", default.regex),
        modulus: text("modulus", "0".into()).parse().unwrap(),
        target_label: text("target_label", default.target_label),
        replacement: text("replacement", default.replacement),
        action: Action::parse(&text("action", "replace".into())).unwrap(),
    }
}

pub fn names(case: &Node) -> NameValidation {
    if field(case, "names") == "legacy" { NameValidation::Legacy } else { NameValidation::Utf8 }
}

#[test]
fn rules_make_of_labels_what_prometheus_does() {
    all(cases("relabel.yaml"), |case| {
        let rules = match rules(case.get("rules"), names(case)) {
            Ok(_) if case.get("refused").is_some() => return Err("the rule was accepted".into()),
            Ok(rules) => rules,
            Err(_) if case.get("refused").is_some() => return Ok(()),
            Err(problem) => return Err(problem.to_string()),
        };
        let before = labels(case.get("labels").unwrap());
        let mut after = before.clone();
        let kept = relabel(&rules, &mut after);
        let steps: Vec<_> = relabel_steps(&rules, &before).collect();
        let last = steps.last().unwrap();
        if kept == is_true(case, "dropped") || last.keep != kept || (kept && last.output != after) {
            return Err(format!("kept: {kept}, steps {steps:?}"));
        }
        let expected = case.get("becomes").map(labels).unwrap_or_default();
        if kept && after != expected { Err(format!("{after:?}, not {expected:?}")) } else { Ok(()) }
    });
}
