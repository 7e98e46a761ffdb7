//! Folders: a module imports only what the folder's `mod.rs` lists above it, and no folder holds too many files.

use std::collections::BTreeMap;

use super::order::{Modules, names_after};
use super::source::SourceFile;

/// Files directly in one folder. Past this there are two things in the folder.
const FILES_MAX: usize = 20;
/// Inputs of tests, and what is built from sources.
const DATA: [&str; 2] = ["fuzz/seeds/", "ui/dist/"];

/// Folders with too many files; `files` are the paths of all files of the repository.
pub fn too_full(files: &[String]) -> Vec<String> {
    let mut counts = BTreeMap::new();
    for path in files {
        let folder = path.rfind('/').map_or("", |end| &path[..=end]);
        *counts.entry(folder.to_owned()).or_default() += 1;
    }
    assert!(counts.len() > 50, "only {} folders were found: the test looks in the wrong place", counts.len());
    judge(&counts)
}

fn judge(counts: &BTreeMap<String, usize>) -> Vec<String> {
    let excepted = |folder: &str| DATA.iter().any(|start| folder.starts_with(start));
    let full = counts.iter().filter(|(folder, count)| **count > FILES_MAX && !excepted(folder));
    let advice = "Find what belongs together and give it a folder with a `mod.rs`.";
    full.map(|(folder, count)| format!("{folder}: {count} files, {FILES_MAX} at most. {advice}")).collect()
}

/// Imports that go down in the list of a folder. `files` are those of one crate, below `root` (`src/`).
pub fn breaches(root: &str, files: &[SourceFile]) -> Vec<String> {
    let lists = files.iter().filter_map(|file| Some((file.path.strip_suffix("/mod.rs")?, Modules::read(&file.text))));
    let lists: BTreeMap<&str, Modules> = lists.collect();
    files.iter().flat_map(|file| lists.iter().flat_map(|(folder, modules)| breaches_of(root, folder, modules, file))).collect()
}

fn breaches_of(root: &str, folder: &str, modules: &Modules, file: &SourceFile) -> Vec<String> {
    let Some(inside) = file.path.strip_prefix(folder).and_then(|rest| rest.strip_prefix('/')) else { return Vec::new() };
    let own = inside.split(['/', '.']).next().unwrap_or_default();
    let Some(own_position) = modules.position(own) else { return Vec::new() };
    let code = file.code_lines().join("\n");
    let path = folder.strip_prefix(root).unwrap_or(folder).replace('/', "::");
    let mut names = names_after(&code, &format!("crate::{path}::"));
    if !inside.contains('/') {
        names.extend(names_after(&code, "super::"));
    }
    let below = names.into_iter().filter(|name| modules.position(name).is_some_and(|position| position > own_position));
    let mut findings: Vec<String> = below
        .map(|name| {
            format!(
                "{}: `{name}` stands below `{own}` in {folder}/mod.rs. Move what both need into a module above them, or pass it in from the \
                 caller; do not reorder the list to hide a circle.",
                file.path
            )
        })
        .collect();
    findings.sort();
    findings.dedup();
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(path: &str, text: &str) -> SourceFile {
        SourceFile { path: path.into(), text: text.into() }
    }

    #[test]
    fn a_folder_with_too_many_files_is_found() {
        let judge = |folder: &str, count| judge(&BTreeMap::from([(folder.to_owned(), count)])).len();
        assert_eq!(judge("raft/src/", FILES_MAX + 1), 1);
        assert_eq!(judge("raft/src/", FILES_MAX), 0);
        assert_eq!(judge("fuzz/seeds/regex/", FILES_MAX + 1), 0);
    }

    #[test]
    fn importing_down_inside_a_folder_is_found() {
        let list = file("src/http/mod.rs", "//! Story.\nmod low;\npub mod high;\n");
        let check = |path: &str, text: &str| breaches("src/", &[file("src/http/mod.rs", &list.text), file(path, text)]).len();
        for text in ["use crate::http::high::A;", "use super::high;", "use crate::http::{high::A, low::B};", "fn f() -> super::high::A {}"]
        {
            assert_eq!(check("src/http/low.rs", text), 1, "{text}");
        }
        assert_eq!(check("src/http/low/inner.rs", "use crate::http::high::A;"), 1);
        assert_eq!(check("src/http/low/inner.rs", "use super::high;"), 0, "that is low's own");
        assert_eq!(check("src/http/high.rs", "use crate::http::low::A;\nuse super::low;"), 0);
        assert_eq!(check("src/http/low.rs", "fn f() {}\n#[cfg(test)]\nmod tests { use crate::http::high; }"), 0);
    }
}
