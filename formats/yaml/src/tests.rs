//! Trees have correct positions, written output parses back, and types deserialize as expected.

use std::collections::BTreeMap;

use proptest::prelude::*;
use serde::Deserialize;

use super::*;

fn refusal(text: &str) -> String {
    load(text).map(|_| ()).expect_err(text).to_string()
}

#[test]
fn parts_know_their_places() {
    let tree = parse("a: 1\nb:\n  - x\n  -\nc: {d: \"null\"}\n").unwrap();
    let elements = tree.get("b").unwrap().elements().unwrap();
    assert_eq!((elements[0].position, tree.get("c").unwrap().position), (Position { line: 3, column: 5 }, Position { line: 5, column: 4 }));
    assert!(elements[1].is_null());
    assert_eq!(tree.get("c").unwrap().get("d").unwrap().as_text(), Some("null"));
}

/// Each was accepted by promtool 3.5.
#[test]
fn what_go_accepts_beyond_the_specification_is_read() {
    for (text, expected) in [
        ("a:\n  b: \"one\n  two\"\n", "one two"),
        ("a:\n  b: 'one\ntwo'\n", "one two"),
        ("a:\n  b: \"one\n\ttwo\"\n", "one two"),
        ("a: {\nb: one\n}\n", "one"),
        ("a:\n  c: [\n1,\n2]\n  b: one\n", "one"),
        ("a:\n  b: \"one\"# no space\n", "one"),
    ] {
        let tree = parse(text).expect(text);
        assert_eq!(tree.get("a").and_then(|a| a.get("b")).and_then(Node::as_text), Some(expected), "{text}");
    }
    let numbers = parse("[1_000, 0x10, 0o17, 017, 1e3, -5, 0, 1.5]").unwrap();
    let numbers: Vec<_> = numbers.list().unwrap().iter().map(|number| number.integer().ok()).collect();
    assert_eq!(numbers, [Some(1000), Some(16), Some(15), Some(15), Some(1000), Some(-5), Some(0), None]);
    assert!(refusal("a: 1\nb: \u{7}").starts_with("2:4:"));
}

/// Each was accepted by promtool 3.5.
#[test]
fn what_go_accepts_beyond_libyaml_is_read() {
    let tree = parse(r#"["it\'s", "a\\'b\\\'", 'c\', d\'e, host:, "f:]", g:]"#).unwrap();
    let texts: Vec<_> = tree.list().unwrap().iter().filter_map(Node::as_text).collect();
    assert_eq!(texts, ["it's", r"a\'b\'", r"c\", r"d\'e", "host:", "f:]", "g:"]);
    assert!(refusal("a: \"\\'\"\nb: \"\\q\"").starts_with("2:5:"));
    let numbers = parse("[1_0.5, .inf, -.Inf, 017, x]").unwrap();
    let numbers: Vec<_> = numbers.list().unwrap().iter().map(|number| number.number().ok()).collect();
    assert_eq!(numbers, [Some(10.5), Some(f64::INFINITY), Some(f64::NEG_INFINITY), Some(15.0), None]);
}

#[test]
fn files_may_be_utf_16() {
    for order in [u16::to_le_bytes, u16::to_be_bytes] {
        assert_eq!(decode("\u{feff}a: 🔥".encode_utf16().flat_map(order).collect()).unwrap(), "a: 🔥");
    }
    assert_eq!(decode("a: ä".into()).unwrap(), "a: ä");
    assert!(decode(vec![b'a', 0xe4]).is_err() && decode(vec![0xff, 0xfe, b'a']).is_err());
}

#[test]
fn merge_keys_fill_what_a_map_lacks() {
    let tree = parse("a: &a {x: 1, y: 2}\nb: &b {y: 3, z: 4}\nc:\n  <<: [*a, *b]\n  x: 0\n").unwrap();
    let entries = tree.get("c").unwrap().map().unwrap().iter();
    assert_eq!(entries.map(|(key, value)| format!("{}={}", key.name, value.text().unwrap())).collect::<Vec<_>>(), ["x=0", "y=2", "z=4"]);
}

#[test]
fn only_the_first_document_counts() {
    let documents = load("a: 1\n---\nb: [").unwrap();
    assert_eq!(documents.first.map().unwrap().len(), 1);
    assert_eq!(documents.second, Some(Position { line: 2, column: 1 }));
    assert!(load("").unwrap().first.is_null() && load("# nothing\n").unwrap().first.is_null());
}

#[test]
fn mistakes_are_named_with_their_place() {
    assert_eq!(refusal("a: 1\nb: 2\na: 3\n"), "3:1: mapping key \"a\" already defined at line 1; join the two or delete one");
    assert_eq!(refusal("a:\n  - !!binary \"?\""), "2:5: a value marked as !!binary must be base64");
    let open = refusal("a: [1, 2\nb: 3");
    assert!(open.starts_with("2:") && open.contains("no valid YAML"), "{open}");
    assert!(refusal("a: &a [*a]").contains("cannot hold itself"));
}

#[test]
fn a_short_text_cannot_stand_for_a_huge_tree() {
    let mut text = "a0: &a0 [1, 1, 1, 1, 1, 1, 1, 1, 1, 1]\n".to_owned();
    for level in 1..12 {
        let aliases = vec![format!("*a{}", level - 1); 10].join(", ");
        text.push_str(&format!("a{level}: &a{level} [{aliases}]\n"));
    }
    assert!(refusal(&text).contains("aliases counted in full"));
    let long = format!("a: &a {}\nb: [{}]", "x".repeat(1 << 20), vec!["*a"; 1000].join(", "));
    assert!(refusal(&long).contains("aliases counted in full"));
    assert!(refusal(&"[".repeat(100)).contains("inside each other"));
    let wrapped = |levels: usize| (1..levels).fold("- &a0 []".to_owned(), |text, level| format!("{text}\n- &a{level} [*a{}]", level - 1));
    assert!(parse(&wrapped(63)).is_ok() && refusal(&wrapped(64)).contains("inside each other"));
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Server {
    name: String,
    port: u16,
    #[serde(default)]
    roles: Vec<Role>,
    #[serde(default)]
    labels: BTreeMap<String, String>,
    note: Option<String>,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Role {
    Read,
    Write,
}

#[test]
fn types_are_read_as_they_are_meant() {
    let server: Server = from_str("name: 7\nport: 80\nroles: [read, write]\nlabels: {a: 1.50, b: yes}\nnote: ~\n").unwrap();
    let labels = [("a", "1.50"), ("b", "yes")].map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    assert_eq!(server, Server { name: "7".to_owned(), port: 80, roles: vec![Role::Read, Role::Write], labels, note: None });
    let refusal = |text| from_str::<Server>(text).expect_err(text).to_string();
    for (text, start, part) in [
        ("name: a\nport: x", "2:7: ", "expected u16"),
        ("name: a\nprt: 1", "2:1: ", "unknown field `prt`"),
        ("name: a\nport: 1\nroles: [reed]", "3:9: ", "unknown variant `reed`"),
        ("name: a", "1:1: ", "missing field `port`"),
    ] {
        let error = refusal(text);
        assert!(error.starts_with(start) && error.contains(part), "{error}");
    }
}

fn without_places(node: &Node) -> Node {
    let kind = match &node.kind {
        Kind::Scalar { text, .. } => Kind::Scalar { text: text.clone(), is_plain: false },
        Kind::List(elements) => Kind::List(elements.iter().map(without_places).collect()),
        Kind::Map(entries) => return Node::from_entries(entries.iter().map(|(key, node)| (key.name.clone(), without_places(node)))),
        Kind::Null => Kind::Null,
    };
    kind.into()
}

fn any_tree() -> impl Strategy<Value = Node> {
    let text = prop_oneof![
        "[a-z0-9.:#'\"\\\\ \n\té{}\\[\\],&*!|>%@`$<~+-]{0,8}",
        Just("null".to_owned()),
        Just("1e3".to_owned()),
        Just("15s".to_owned())
    ];
    let leaf = prop_oneof![Just(Node::from(Kind::Null)), text.clone().prop_map(Node::from_text)];
    leaf.prop_recursive(4, 40, 5, move |inner| {
        let map = prop::collection::btree_map(text.clone(), inner.clone(), 0..5);
        prop_oneof![prop::collection::vec(inner, 0..5).prop_map(Node::from_elements), map.prop_map(Node::from_entries)]
    })
}

proptest! {
    #[test]
    fn what_is_written_reads_back(tree in any_tree()) {
        let text = write(&tree);
        let read = parse(&text).map_err(|error| TestCaseError::fail(format!("{error} in\n{text}")))?;
        prop_assert_eq!(without_places(&read), without_places(&tree), "{}", text);
    }

    #[test]
    fn any_text_is_no_panic(text in "[a-c:\\[\\]{}&*!|>\"' \n\t,#-]{0,40}") {
        let _ = parse(&text);
    }
}

#[test]
fn merged_entries_count_at_every_level() {
    let entries: String = (0..5000).map(|number| format!("k{number}: 1, ")).collect();
    let merged = |levels: usize| format!("{}{{{entries}}}{}", "{<<: ".repeat(levels), "}".repeat(levels));
    assert_eq!(parse(&merged(3)).unwrap().entries().unwrap().len(), 5000);
    assert!(refusal(&merged(50)).contains("the document has more than"));
}
