//! Rule files: which are accepted, and the errors for the others.

use model::labels::NameValidation;
use proptest::prelude::*;

use alerting::rules::{Group, GroupDefaults, Part, ReadOptions, read_file, read_group, read_usable};

use crate::{read, shared, table};

fn problems(text: &str) -> Vec<String> {
    read_file(text, &ReadOptions::default()).expect_err(text).iter().map(ToString::to_string).collect()
}

fn group_of(rules: &str) -> String {
    format!("groups: [{{name: g, rules: [{rules}]}}]")
}

#[test]
fn a_field_that_is_misspelt_or_misplaced_takes_its_rule_along() {
    let left_out = |field: &str| {
        let text = group_of(&format!("{{alert: A, expr: up, {field}: 5m}}"));
        read_usable(&text, &ReadOptions::default()).1.remove(0).part
    };
    for field in ["fro", "severity", "interval"] {
        assert_eq!(left_out(field), Part::Rule { group: "g".into(), name: "A".into() }, "{field}");
    }
    assert_eq!(left_out("of_a_later_version"), Part::UnknownField);
}

#[test]
fn a_broken_rule_is_kept_beside_a_good_one_of_the_same_name() {
    let read =
        |first: &str| read_usable(&group_of(&format!("{{alert: A, expr: '{first}'}}, {{alert: A, expr: b}}")), &ReadOptions::default());
    let (before, (mut now, left_out)) = (read("a").0, read("a +"));
    now.groups[0].keep_rules(&before.groups[0], &[left_out[0].part.clone()]);
    let expressions = |file: &alerting::rules::RuleFile| file.groups[0].rules.iter().map(|rule| rule.expr.clone()).collect::<Vec<_>>();
    assert_eq!(expressions(&now), expressions(&before));
}

#[test]
fn public_valid_files_are_taken_and_come_back_the_same() {
    let Some(folder) = shared("rules/valid") else { return };
    let mut count = 0;
    for entry in std::fs::read_dir(folder).expect("list valid files") {
        let path = entry.expect("list valid files").path();
        let file = read_file(&read(&path), &ReadOptions::default()).unwrap_or_else(|problems| panic!("{}: {problems:?}", path.display()));
        for group in &file.groups {
            Group::new("file", group, &GroupDefaults::default()).unwrap();
            let written = serde_yaml_ng::to_string(group).unwrap();
            assert_eq!(&read_group(&written, &ReadOptions::default()).unwrap(), group, "{written}");
        }
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        let is_worth_a_warning = ["rules_duplicates.yml", "test.yaml", "test_aliases.yaml", "rules_multi_doc.yaml"].contains(&&*name);
        assert_eq!(!file.warnings.is_empty(), is_worth_a_warning, "{name}: {:?}", file.warnings);
        count += 1;
    }
    assert!(count >= 12, "{count} files");
}

#[test]
fn public_invalid_files_are_refused_in_the_known_words() {
    let Some(folder) = shared("rules") else { return };
    for row in table(&read(&folder.join("invalid.tsv"))) {
        let [file, _, words] = row[..] else { panic!("{row:?}") };
        let found = problems(&read(&folder.join("invalid").join(file)));
        assert!(found.iter().any(|problem| problem.contains(words)), "{file}: {words:?} is not in {found:?}");
        assert!(found.iter().all(|problem| problem.starts_with(|first: char| first.is_ascii_digit())), "{file}: no place in {found:?}");
    }
}

#[test]
fn every_mistake_is_named_with_its_place() {
    let text = r#"
groups:
- name: g
  rules:
  - {record: a, expr: "sum(", for: 1m}
  - {alert: B, expr: up, labels: {"": x}, annotations: {summary: "{{ humanise $value }}", "text": "{{ if }}"}}
  - {expr: up}
- name: ""
  rules: [{alert: A, record: b}]
"#;
    let expected = [
        r#"5:23: group "g", rule 1, "a": could not parse expression: 1:5: parse error: unclosed left parenthesis"#,
        r#"5:14: group "g", rule 1, "a": invalid field 'for' in recording rule"#,
        r#"6:35: group "g", rule 2, "B": invalid label name: "#,
        r#"6:57: group "g", rule 2, "B": annotation "summary": 1:4: function "humanise" not defined"#,
        r#"6:91: group "g", rule 2, "B": annotation "text": 1:7: missing value for if"#,
        r#"7:5: group "g", rule 3, "": one of 'record' or 'alert' must be set"#,
        "8:3: Groupname must not be empty",
        r#"9:30: group "", rule 1, "A": only one of 'record' and 'alert' must be set"#,
        r#"9:11: group "", rule 1, "A": field 'expr' must be set in rule"#,
    ];
    let mut found = problems(text);
    let mut expected: Vec<String> = expected.map(str::to_owned).to_vec();
    found.sort();
    expected.sort();
    assert_eq!(found, expected);
}

#[test]
fn yaml_is_read_strictly() {
    assert_eq!(
        problems("groups: [{name: g, rule: []}]"),
        ["1:20: field rule not found in a rule group; known fields: name, interval, query_offset, limit, labels, rules"]
    );
    assert_eq!(
        problems("groups:\n- name: g\n  name: h\n"),
        ["3:3: mapping key \"name\" already defined at line 2; join the two or delete one"]
    );
    assert!(problems("groups: [{name: g, interval: 5 minutes}]")[0].contains("write a duration such as 30s, 5m or 1h30m"));
    assert!(problems("groups: {a: b}")[0].starts_with("1:9: cannot read a map as a list"));
    assert!(read_file("", &ReadOptions::default()).unwrap().groups.is_empty());
}

#[test]
fn a_dash_with_nothing_after_it_is_skipped() {
    let file = read_file("groups:\n-\n- name: g\n  rules:\n  - # alert: Old\n  - {alert: A, expr: up}\n", &ReadOptions::default()).unwrap();
    assert_eq!((file.groups.len(), file.rule_count()), (1, 1));
}

#[test]
fn legacy_names_are_checked_where_asked() {
    let text = "groups: [{name: g, rules: [{record: a.b, expr: 1, labels: {c-d: x}}, {record: 'a:b_c', expr: 1}]}]";
    assert!(read_file(text, &ReadOptions::default()).is_ok());
    let legacy = ReadOptions { names: NameValidation::Legacy, ..ReadOptions::default() };
    let found: Vec<String> = read_file(text, &legacy).unwrap_err().iter().map(|problem| problem.cause.clone()).collect();
    assert_eq!(found, ["invalid recording rule name: a.b", "invalid label name: c-d"]);
}

#[test]
fn groups_are_written_as_the_ruler_api_shows_them() {
    let text = "{name: g, interval: 90s, limit: 5, labels: {team: a}, rules: [{alert: A, expr: up == 0, for: 5m, annotations: {b: c}}, {record: r, expr: 1}]}";
    let group = read_group(text, &ReadOptions::default()).unwrap();
    let expected = "name: g\ninterval: 1m30s\nlimit: 5\nlabels:\n  team: a\nrules:\n- alert: A\n  expr: up == 0\n  for: 5m\n  annotations:\n    b: c\n\
                    - record: r\n  expr: '1'\n";
    assert_eq!(serde_yaml_ng::to_string(&group).unwrap(), expected);
    assert_eq!(serde_json::to_value(&group).unwrap()["rules"][0]["for"], "5m");
}

proptest! {
    /// Pieces of rule files, thrown together.
    #[test]
    fn no_text_panics(
        pieces in prop::collection::vec(prop::sample::select(vec![
            "groups:", "\n", "  ", "- ", "name: ", "g", "rules:", "{", "}", "[", "]", ", ", ": ", "&a ", "*a", "<<: ", "alert: A", "record: r", "expr: ", "up", "'", "\"",
            "|", ">", "#", "---", "...", "!!str ", "? ", "%YAML", "labels: {a: b}", "for: 5m", "\t", "é", "\u{feff}", "0x1", "~", "\\",
        ]), 0..25),
    ) {
        let _ = read_file(&pieces.concat(), &ReadOptions::default());
    }
}

#[test]
fn a_group_of_very_many_invalid_rules_is_refused_for_the_first_ones() {
    let problems = read_group(&format!("name: g\nrules: [{}]", "a,".repeat(100_000)), &ReadOptions::default()).unwrap_err();
    assert!((1000..20_000).contains(&problems.len()), "{}", problems.len());
}
