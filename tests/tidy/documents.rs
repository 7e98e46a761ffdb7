//! Documents name only files and folders that exist.

use std::path::Path;

/// What a name of a file ends with, if it stands without its folder. (Others, such as `rules.yaml`, are often the reader's own files.)
const ENDINGS: [&str; 4] = [".rs", ".ts", ".proto", ".cfg"];

/// `files` are the paths of all files of the repository.
pub fn breaches(root: &Path, files: &[String]) -> Vec<String> {
    let documents = files
        .iter()
        .filter(|path| path.ends_with("README.md") || ["ARCHITECTURE.md", "CONTRIBUTING.md", "deploy/limits.md"].contains(&path.as_str()));
    let read = |path: &String| std::fs::read_to_string(root.join(path)).unwrap_or_else(|error| panic!("read {path}: {error}"));
    documents.flat_map(|path| lost(path, &read(path), files)).collect()
}

fn lost(document: &str, text: &str, files: &[String]) -> Vec<String> {
    let code = text.split('`').skip(1).step_by(2).filter(|name| is_path(name, files) && !is_part_of_any(name, files));
    let links = text.split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next());
    let folder = document.rfind('/').map_or("", |end| &document[..=end]);
    let is_there = |link: &str| {
        let path = format!("{folder}{}", link.trim_end_matches('/'));
        files.iter().any(|file| file.strip_prefix(&path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')))
    };
    let links = links.filter(|link| !link.is_empty() && !link.contains(':') && !is_there(link));
    code.chain(links).map(|name| format!("{document}: `{name}` is not there. Name what has taken its place, or nothing.")).collect()
}

/// Whether a piece of code names a file or folder of the repository: by its ending, or by the folder that it begins with.
fn is_path(name: &str, files: &[String]) -> bool {
    let is_plain = name.chars().all(|character| character.is_ascii_alphanumeric() || "._-/".contains(character));
    let begins_in = |folder: &str| files.iter().any(|path| path.split_once('/').is_some_and(|(first, _)| first == folder));
    let has_place = name.ends_with('/') || name.split_once('/').is_some_and(|(folder, _)| begins_in(folder));
    is_plain && !name.starts_with(['/', '.']) && (has_place || ENDINGS.iter().any(|ending| name.ends_with(ending)))
}

/// `requests/forward.rs`, `requests/` and `src/requests` all name parts of `raft/src/requests/forward.rs`.
fn is_part_of_any(name: &str, files: &[String]) -> bool {
    let name = name.trim_end_matches('/');
    let is_whole = |path: &str, at: usize| {
        let (before, behind) = (&path[..at], &path[at + name.len()..]);
        (before.is_empty() || before.ends_with('/')) && (behind.is_empty() || behind.starts_with('/'))
    };
    files.iter().any(|path| path.match_indices(name).any(|(at, _)| is_whole(path, at)))
}

#[test]
fn names_of_what_is_gone_are_found() {
    let files = ["deploy/tern.yaml", "src/http/routes.rs"].map(str::to_owned);
    let lost = |text| lost("deploy/README.md", text, &files).len();
    for text in
        ["`http/routes.rs`", "`http/`", "`src/http`", "`/api/v1/`, `text/plain`, `my.yaml`", "[a](tern.yaml#b), [c](http://d), [e](#f)"]
    {
        assert_eq!(lost(text), 0, "{text}");
    }
    for text in ["`route.rs`", "`outes.rs`", "`https/`", "`src/https`", "[a](routes.rs)"] {
        assert_eq!(lost(text), 1, "{text}");
    }
}
