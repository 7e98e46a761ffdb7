//! ARCHITECTURE.md stays short, the code names each of its decisions, and nothing names a decision that it lacks.

use std::path::Path;

const DOCUMENT: &str = "ARCHITECTURE.md";
const BYTES_MAX: usize = 15_000;
/// Files that may refer to a decision.
const ENDINGS: [&str; 6] = [".rs", ".md", ".toml", ".proto", ".sh", ".ts"];

/// `files` are the paths of all files of the repository.
pub fn breaches(root: &Path, files: &[String]) -> Vec<String> {
    let read = |path: &str| std::fs::read_to_string(root.join(path)).unwrap_or_else(|error| panic!("read {path}: {error}"));
    let may_refer = |path: &&String| ENDINGS.iter().any(|ending| path.ends_with(ending)) && !path.starts_with("tests/tidy/");
    let texts: Vec<(&str, String)> = files.iter().filter(may_refer).map(|path| (path.as_str(), read(path))).collect();
    check(&read(DOCUMENT), &texts)
}

fn check(document: &str, files: &[(&str, String)]) -> Vec<String> {
    let mut findings = Vec::new();
    if document.len() > BYTES_MAX {
        let bytes = document.len();
        findings.push(format!("{DOCUMENT}: {bytes} bytes, {BYTES_MAX} at most. Move a reason to the head of the file that it is about."));
    }
    let section = document.split_once("\n## Decisions\n").map_or("", |(_, section)| section);
    let decisions: Vec<usize> = section.lines().filter_map(|line| line.split_once(". ")?.0.parse().ok()).collect();
    if decisions.is_empty() || !decisions.iter().copied().eq(1..=decisions.len()) {
        findings.push(format!("{DOCUMENT}: the decisions are {decisions:?}. Number them from 1, without gaps, below `## Decisions`."));
    }
    let reference = format!("{DOCUMENT}, decision ");
    let code = files.iter().filter(|(path, _)| path.ends_with(".rs"));
    let named: Vec<usize> = code.flat_map(|(_, text)| numbers_after(&reference, text)).collect();
    for number in decisions.iter().filter(|number| !named.contains(number)) {
        findings.push(format!("{DOCUMENT}: no code names decision {number}. Write `{reference}{number}` on one line where it holds."));
    }
    for (path, text) in files {
        let unknown = numbers_after("decision ", text).into_iter().filter(|number| !decisions.contains(number));
        findings.extend(unknown.map(|number| format!("{path}: {DOCUMENT} has no decision {number}. Correct the number.")));
    }
    findings
}

fn numbers_after(words: &str, text: &str) -> Vec<usize> {
    text.split(words).skip(1).filter_map(|rest| rest.split(|next: char| !next.is_ascii_digit()).next()?.parse().ok()).collect()
}

#[test]
fn each_kind_of_breach_is_found() {
    let document = "1. A step.\n\n## Decisions\n\n1. **One.**\n2. **Two.**\n";
    let code = "//! See ARCHITECTURE.md, decision 1, and (ARCHITECTURE.md, decision 2).";
    let count = |document: &str, path, text: &str| check(document, &[(path, text.to_owned())]).len();
    assert_eq!(count(document, "src/a.rs", code), 0);
    assert_eq!(count(document, "README.md", code), 2, "a document is not code");
    assert_eq!(count(document, "src/a.rs", &code.replace('2', "1")), 1, "the second is not named");
    assert_eq!(count(document, "src/a.rs", &format!("{code} As in decision 21.")), 1, "there is no such decision");
    assert_eq!(count(&document.replace("2.", "3."), "src/a.rs", &code.replace('2', "3")), 1, "a gap");
    assert_eq!(count(&format!("{document}{}", " ".repeat(BYTES_MAX)), "src/a.rs", code), 1, "too long");
}
