//! Finds and reads the test data.

use std::path::{Path, PathBuf};

use model::labels::LabelSet;
use yaml::Node;

/// `shared/scraping` of the nearest folder above that has it.
pub fn folder() -> Option<PathBuf> {
    let found = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().map(|above| above.join("shared/scraping")).find(|path| path.is_dir());
    if found.is_none() {
        println!("skipped: there is no shared/scraping beside the repository");
    }
    found
}

pub fn text(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("read {}: {error}", path.display()))
}

/// The cases of a table: a list of maps with a `name`.
pub fn cases(path: &str) -> Vec<(String, Node)> {
    let Some(folder) = folder() else { return Vec::new() };
    let tree = yaml::parse(&text(&folder.join(path))).unwrap();
    let cases = tree.elements().unwrap().iter();
    cases.map(|case| (field(case, "name").to_owned(), case.clone())).collect()
}

/// A text field, empty if absent.
pub fn field<'a>(case: &'a Node, name: &str) -> &'a str {
    case.get(name).and_then(Node::as_text).unwrap_or_default()
}

pub fn is_true(case: &Node, name: &str) -> bool {
    field(case, name) == "true"
}

pub fn labels(node: &Node) -> LabelSet {
    node.entries().unwrap().iter().map(|(key, value)| (key.name.clone(), value.as_text().unwrap_or_default())).collect()
}

/// Runs the check over all cases and lists the ones that fail together.
pub fn all<T>(cases: Vec<(String, T)>, check: impl Fn(&T) -> Result<(), String>) {
    let count = cases.len();
    let failures: Vec<String> =
        cases.iter().filter_map(|(name, case)| check(case).err().map(|reason| format!("{name}: {reason}"))).collect();
    println!("{} of {count} cases are right", count - failures.len());
    assert!(failures.is_empty(), "{} of {count} cases are wrong:\n{}", failures.len(), failures.join("\n"));
}
