//! What the configuration needs from outside: other files, and the environment.

use std::io;
use std::path::{Path, PathBuf};

use go_regex::AnchoredRegex;

/// Implemented by the caller, so that this crate opens no files itself.
pub trait Files {
    /// The text of a file.
    fn read(&self, path: &Path) -> io::Result<String>;

    /// The files that match a glob pattern, sorted; no match is not an error. Only the last component may contain `*`, `?` and `[…]`.
    fn matching(&self, pattern: &Path) -> io::Result<Vec<PathBuf>>;

    /// A variable of the environment, for `global.external_labels`.
    fn variable(&self, name: &str) -> Option<String>;
}

/// Whether a pattern has `*` only in its last component, as required.
pub fn has_star_only_in_name(pattern: &str) -> bool {
    pattern.rsplit_once('/').is_none_or(|(folder, _)| !folder.contains('*'))
}

/// A pattern for names as a regular expression.
fn expression(pattern: &str) -> String {
    let mut out = String::new();
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        match character {
            '*' => out.push_str(".*"),
            '?' => out.push('.'),
            '[' => {
                out.push('[');
                out.extend(characters.by_ref().take_while(|inner| *inner != ']'));
                out.push(']');
            }
            '\\' => out.extend(characters.next().map(|escaped| regex::escape(&escaped.to_string()))),
            other => out.push_str(&regex::escape(&other.to_string())),
        }
    }
    out
}

/// After any other error, such as `EIO` or `ESTALE`, the file may be there; reading it reports the error.
fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// The files of the disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct Disk;

impl Files for Disk {
    fn read(&self, path: &Path) -> io::Result<String> {
        std::fs::read(path).and_then(yaml::decode)
    }

    fn matching(&self, pattern: &Path) -> io::Result<Vec<PathBuf>> {
        let name = pattern.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if !name.contains(['*', '?', '[']) {
            let is_missing = std::fs::metadata(pattern).is_err_and(|error| is_absent(&error));
            return Ok(if is_missing { Vec::new() } else { vec![pattern.to_owned()] });
        }
        let names = AnchoredRegex::new(&expression(&name)).map_err(io::Error::other)?;
        let folder = pattern.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let entries = match std::fs::read_dir(folder) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        let mut found = Vec::new();
        for entry in entries {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if names.is_match(&name) && std::fs::metadata(&path).map_or_else(|error| !is_absent(&error), |file| file.is_file()) {
                found.push(path);
            }
        }
        found.sort();
        Ok(found)
    }

    fn variable(&self, name: &str) -> Option<String> {
        std::env::var(name).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_name_files_of_one_folder() {
        let names = |pattern: &str| Disk.matching(&Path::new(env!("CARGO_MANIFEST_DIR")).join(pattern)).unwrap();
        assert_eq!(names("src/l?b.[p-r]*").len(), 1);
        assert_eq!(names("src/none*.rs").len() + names("none/*").len(), 0);
        assert!(has_star_only_in_name("a/b*c*.yml") && !has_star_only_in_name("a/*/b"));
    }
}
