//! The patches of `tests/seeded_bugs.txt` still apply. They are run rarely, so they would otherwise go stale unnoticed.

/// Texts to be replaced that do not occur exactly once in their file. `read` returns the file at a path from the root.
pub fn breaches(list: &str, read: impl Fn(&str) -> Option<String>) -> Vec<String> {
    let (mut bug, mut path, mut findings) = ("", "", Vec::new());
    for (word, rest) in list.lines().filter_map(|line| line.split_once(' ')) {
        match word {
            "bug" => bug = rest,
            "file" => path = rest,
            "-" => {
                let count = read(path).map_or(0, |text| text.matches(rest).count());
                if count != 1 {
                    findings.push(format!("{path} has `{rest}` {count} times, not once: update the bug {bug} in tests/seeded_bugs.txt"));
                }
            }
            _ => {}
        }
    }
    findings
}

#[test]
fn a_patch_that_does_not_apply_in_exactly_one_place_is_found() {
    let list = "bug early\nfile a.rs\n- sync()\n+ Ok(())\n";
    let findings = |text: Option<&str>| breaches(list, |_| text.map(str::to_owned)).len();
    assert_eq!([Some("sync()"), Some("flush()"), Some("sync(); sync()"), None].map(findings), [0, 1, 1, 1]);
}
