//! The default configuration file read as a manual: each setting's name, default text and help.

use yaml::{Kind, Node};

/// The default configuration file: the source of all defaults, and what `tern config` prints.
pub const DEFAULT_FILE: &str = include_str!("../../deploy/tern.yaml");

/// One setting, as the default file describes it.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Dotted: `query.timeout`.
    pub name: String,
    /// The default as text.
    pub default: String,
    /// The comment above it, in one line.
    pub help: String,
}

impl Entry {
    /// `query.timeout` → `query-timeout`.
    pub fn flag(&self) -> String {
        self.name.replace(['.', '_'], "-")
    }

    /// `query.timeout` → `TERN_QUERY_TIMEOUT`.
    pub fn variable(&self) -> String {
        format!("TERN_{}", self.name.replace('.', "_").to_uppercase())
    }
}

/// All settings in the order of the file.
#[derive(Debug)]
pub struct Manual {
    pub entries: Vec<Entry>,
}

impl Manual {
    pub fn read() -> Manual {
        // Invariant: the file is part of the binary, and the tests below read it.
        let values = flatten(DEFAULT_FILE).expect("the built-in configuration file is valid YAML");
        let helps = help_texts(DEFAULT_FILE);
        let entries = values
            .into_iter()
            .map(|(name, default)| {
                let help = helps.iter().find(|(of, _)| *of == name).map(|(_, text)| text.clone()).unwrap_or_default();
                Entry { name, default, help }
            })
            .collect();
        Manual { entries }
    }

    #[cfg(test)]
    pub fn entry(&self, name: &str) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.name == name)
    }

    /// The known name that is closest to a mistyped one.
    pub fn nearest(&self, name: &str) -> &str {
        let distance = |entry: &&Entry| strsim::levenshtein(&entry.name, name);
        self.entries.iter().min_by_key(distance).map_or("", |entry| &entry.name)
    }
}

/// A YAML text as (dotted name, value text) pairs.
pub fn flatten(yaml: &str) -> Result<Vec<(String, String)>, String> {
    let root = yaml::parse(yaml).map_err(|error| error.to_string())?;
    let mut pairs = Vec::new();
    for (key, value) in root.entries().ok_or("the file must hold `setting: value` lines")? {
        flatten_into(&key.name, value, &mut pairs)?;
    }
    Ok(pairs)
}

fn flatten_into(name: &str, value: &Node, pairs: &mut Vec<(String, String)>) -> Result<(), String> {
    match &value.kind {
        Kind::Map(entries) => {
            for (key, inner) in entries.iter() {
                flatten_into(&format!("{name}.{}", key.name), inner, pairs)?;
            }
        }
        Kind::Null => pairs.push((name.to_string(), String::new())),
        Kind::Scalar { text, .. } => pairs.push((name.to_string(), text.to_string())),
        // Other settings are single values, and a list there is a mistake.
        Kind::List(items) if name.ends_with("_by_selector") => {
            let lines = items.iter().map(|item| match &item.kind {
                Kind::Scalar { text, .. } => Ok(text.to_string()),
                _ => Err(format!("{name}: a list of texts is expected here")),
            });
            pairs.push((name.to_string(), lines.collect::<Result<Vec<_>, _>>()?.join("\n")));
        }
        Kind::List(_) => return Err(format!("{name}: a list is not expected here")),
    }
    Ok(())
}

/// The comment lines directly above each setting. Two settings under one comment share it.
fn help_texts(yaml: &str) -> Vec<(String, String)> {
    let mut section = String::new();
    let mut comment: Vec<&str> = Vec::new();
    let mut after_setting = false;
    let mut helps = Vec::new();
    for line in yaml.lines() {
        let trimmed = line.trim_start();
        if let Some(text) = trimmed.strip_prefix('#') {
            if after_setting {
                comment.clear();
            }
            after_setting = false;
            comment.push(text.trim());
        } else if trimmed.is_empty() {
            comment.clear();
        } else if let Some((key, value)) = trimmed.split_once(':') {
            if trimmed.len() == line.len() {
                section.clear();
            }
            if value.trim().is_empty() {
                section = format!("{key}.");
            } else {
                helps.push((format!("{section}{key}"), comment.join(" ")));
            }
            after_setting = true;
        }
    }
    helps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_has_a_help_text_and_names_of_its_own() {
        let manual = Manual::read();
        assert!(manual.entries.len() > 30);
        for (at, entry) in manual.entries.iter().enumerate() {
            assert!(!entry.help.is_empty(), "{} has no comment above it", entry.name);
            assert!(manual.entries[at + 1..].iter().all(|other| other.flag() != entry.flag()), "{} twice", entry.flag());
        }
    }

    #[test]
    fn names_become_flags_and_variables() {
        let manual = Manual::read();
        let entry = manual.entry("query.samples_max").expect("known setting");
        assert_eq!(entry.flag(), "query-samples-max");
        assert_eq!(entry.variable(), "TERN_QUERY_SAMPLES_MAX");
        assert_eq!(manual.nearest("query.timeot"), "query.timeout");
    }
}
