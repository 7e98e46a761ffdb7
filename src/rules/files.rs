//! Finds and validates rule files. Their valid parts are published by [`crate::coordination::publish`].
//!
//! The serialised YAML of a group decides whether a node's files have changed. So its layout must stay stable: another one would make every
//! node publish its files again when it is upgraded.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use alerting::rules::{Part, ReadOptions, read_group, read_usable};
use raft::meta::kv::{Kv, KvChange};
use scraping::prometheus_config::{Config, Disk, Files};

use super::keys::{self, RULES, RuleGroupId, Source};
use crate::coordination::publish::ConfigFiles;

/// A pattern that matches more files is probably a mistake.
const FILES_MAX: usize = 10_000;

/// The settings that name a node's rule files.
#[derive(Clone, Debug, Default)]
pub struct RuleSources {
    /// `rules.files`.
    pub patterns: Vec<String>,
    /// The Prometheus configuration file, for its `rule_files`.
    pub prometheus_config: Option<PathBuf>,
}

/// Defaults for groups that do not set these. `None`: the settings of the evaluating node apply.
#[derive(Clone, Copy, Default)]
struct Defaults {
    interval_ms: Option<i64>,
    query_offset_ms: Option<i64>,
}

/// The validated groups of all files, as YAML by key.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct FileGroups {
    pub groups: BTreeMap<String, String>,
    pub files: usize,
    pub rules: usize,
    /// The patterns that match no file. Their directory may not be mounted yet.
    unmatched: Vec<String>,
    /// One line for each invalid part, with file and line number.
    pub left_out: Vec<String>,
    /// The invalid parts by file. Their last valid versions stay in force.
    parts_left_out: BTreeMap<String, Vec<Part>>,
    /// An error in the Prometheus configuration that may hide files or change evaluation intervals.
    shared_mistake: Option<String>,
}

impl FileGroups {
    fn leave_out(&mut self, path: &str, part: Part, why: impl std::fmt::Display) {
        self.left_out.push(format!("{path}: {why}"));
        self.parts_left_out.entry(path.to_owned()).or_default().push(part);
    }

    /// A pattern that matches no file now, but the file of a stored group; any pattern, if there are no files at all.
    fn lost_pattern(&self, stored: &BTreeMap<&str, &[u8]>) -> Option<&str> {
        let ids: Vec<_> = stored.keys().filter_map(|key| key.strip_prefix(RULES).and_then(RuleGroupId::of_path)).collect();
        let options = glob::MatchOptions { require_literal_separator: true, ..glob::MatchOptions::new() };
        self.unmatched.iter().map(String::as_str).find(|pattern| {
            let pattern = glob::Pattern::new(&normalized(pattern).to_string_lossy());
            ids.iter().any(|id| {
                self.files == 0 || pattern.as_ref().is_ok_and(|pattern| pattern.matches_path_with(&normalized(&id.namespace), options))
            })
        })
    }

    /// The groups, plus the last valid versions of the invalid parts.
    fn with_kept(&self, stored: &BTreeMap<&str, &[u8]>) -> BTreeMap<String, String> {
        let options = ReadOptions { parser: promql::ParserOptions::experimental(), ..ReadOptions::default() };
        let mut groups = self.groups.clone();
        for (key, before) in stored {
            let Some(id) = key.strip_prefix(RULES).and_then(RuleGroupId::of_path) else { continue };
            let (Some(parts), Ok(before)) = (self.parts_left_out.get(&id.namespace), std::str::from_utf8(before)) else { continue };
            let kept = match groups.get(*key).map(|text| (read_group(text, &options), read_group(before, &options))) {
                None => parts.iter().any(|part| part.may_be_group(&id.name)).then(|| before.to_owned()),
                Some((Ok(mut group), Ok(before))) => {
                    group.keep_rules(&before, parts);
                    serde_yaml_ng::to_string(&group).ok().filter(|text| keys::check_size(text.len()).is_ok())
                }
                Some(_) => None,
            };
            groups.extend(kept.map(|text| ((*key).to_owned(), text)));
        }
        groups
    }
}

/// Without `./` and doubled slashes, which a pattern may have and its matches lack.
fn normalized(path: &str) -> PathBuf {
    Path::new(path).components().filter(|component| *component != Component::CurDir).collect()
}

/// Reads all rule files. Fails only if the list of files cannot be determined.
pub fn read(sources: &RuleSources, options: &ReadOptions) -> Result<FileGroups, String> {
    let mut read = FileGroups::default();
    let mut files = files_of_prometheus(sources, &mut read)?;
    files.extend(paths(&sources.patterns, &mut read)?);
    for (path, defaults) in files {
        read.files += 1;
        read_one(&path, defaults, options, &mut read);
    }
    Ok(read)
}

/// Returns the files of `rule_files` with the defaults from `global`.
fn files_of_prometheus(sources: &RuleSources, read: &mut FileGroups) -> Result<BTreeMap<String, Defaults>, String> {
    let Some(path) = &sources.prometheus_config else { return Ok(BTreeMap::new()) };
    let path = std::path::absolute(path).map_err(|error| format!("{}: {error}", path.display()))?;
    let config = Config::load_usable(&path, &Disk).map_err(|error| error.to_string())?;
    read.shared_mistake = config.shared_mistake().map(ToString::to_string);
    let defaults = Defaults {
        interval_ms: Some(config.global.evaluation_interval.as_millis() as i64),
        query_offset_ms: Some(config.global.rule_query_offset.as_millis() as i64).filter(|offset_ms| *offset_ms > 0),
    };
    let mut files = BTreeMap::new();
    for pattern in &config.rule_files {
        let found = Disk.matching(&pattern.0).map_err(|error| format!("rule_files: {}: {error}", pattern.0.display()))?;
        if found.is_empty() {
            tracing::warn!(pattern = %pattern.0.display(), "no rule file matches this pattern of rule_files");
            read.unmatched.push(pattern.0.display().to_string());
        }
        for file in found {
            let name = file.to_str().ok_or_else(|| format!("rule_files: the name of {} is no text", file.display()))?;
            files.insert(name.to_owned(), defaults);
        }
    }
    Ok(files)
}

fn paths(patterns: &[String], read: &mut FileGroups) -> Result<BTreeMap<String, Defaults>, String> {
    let mut paths = BTreeMap::new();
    for pattern in patterns {
        let mut has_files = false;
        for found in glob::glob(pattern).map_err(|error| format!("rules.files: {pattern:?} is no pattern: {error}"))? {
            let path = found.map_err(|error| format!("rules.files: {error}"))?;
            let path = path.to_str().ok_or_else(|| format!("rules.files: the name of {} is no text", path.display()))?;
            paths.insert(path.to_owned(), Defaults::default());
            has_files = true;
            if paths.len() > FILES_MAX {
                return Err(format!("rules.files: {pattern:?} names more than {FILES_MAX} files"));
            }
        }
        if !has_files {
            tracing::warn!(pattern, "this pattern of rules.files matches no file");
            read.unmatched.push(pattern.clone());
        }
    }
    Ok(paths)
}

fn read_one(path: &str, defaults: Defaults, options: &ReadOptions, into: &mut FileGroups) {
    let (mut file, left_out) = match std::fs::read(path).and_then(yaml::decode) {
        Ok(text) => read_usable(&text, options),
        Err(error) => return into.leave_out(path, Part::File, format!("{error} (left out: this file)")),
    };
    left_out.iter().for_each(|left_out| into.leave_out(path, left_out.part.clone(), left_out));
    for warning in &file.warnings {
        tracing::warn!(path, %warning, "rule file");
    }
    for group in &mut file.groups {
        group.interval_ms = group.interval_ms.or(defaults.interval_ms);
        group.query_offset_ms = group.query_offset_ms.or(defaults.query_offset_ms);
        let id = RuleGroupId { source: Source::File, namespace: path.to_owned(), name: group.name.clone() };
        let text = serde_yaml_ng::to_string(group).map_err(|error| error.to_string());
        match text.and_then(|text| id.check().and_then(|()| keys::check_size(text.len())).map(|()| text)) {
            Ok(text) => {
                into.rules += group.rules.len();
                into.groups.insert(id.rules_key(), text);
            }
            Err(problem) => into.leave_out(path, Part::Group(id.name), format!("group {:?}: {problem} (left out: this group)", group.name)),
        }
    }
}

impl ConfigFiles for FileGroups {
    fn content(&self) -> Result<Vec<u8>, String> {
        let texts = self.groups.iter().flat_map(|(key, text)| [key, "\0", text, "\0"]).chain(self.left_out.iter().map(String::as_str));
        Ok(texts.collect::<String>().into_bytes())
    }

    fn changes(&self, kv: &Kv) -> Result<Vec<KvChange>, String> {
        let prefix = format!("{RULES}file/");
        let stored: BTreeMap<&str, &[u8]> = kv.list(&prefix).map(|(key, entry)| (key, entry.value.as_slice())).collect();
        if let Some(pattern) = self.lost_pattern(&stored) {
            let problem = format!("no file matches {pattern} any more, so the rules before stay in force");
            return Err(format!("{problem}; remove the pattern, or leave a file with `groups: []`"));
        }
        let groups = self.with_kept(&stored);
        let alters_stored = || stored.iter().any(|(key, text)| groups.get(*key).map(String::as_bytes) != Some(*text));
        if let Some(mistake) = self.shared_mistake.as_ref().filter(|_| alters_stored()) {
            return Err(format!("{mistake}; rules may depend on this setting, so those before stay in force"));
        }
        let puts = groups.iter().map(|(key, text)| KvChange::Put { key: key.clone(), value: text.clone().into_bytes() });
        let deletes = stored.keys().filter(|key| !groups.contains_key(**key)).map(|key| KvChange::Delete { key: (*key).to_owned() });
        Ok(puts.chain(deletes).collect())
    }

    fn problems(&self) -> &[String] {
        &self.left_out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(folder: &std::path::Path, name: &str, text: &str) {
        std::fs::write(folder.join(name), text).expect("write");
    }

    #[test]
    fn all_files_of_a_pattern_are_read_and_a_mistake_costs_only_its_rule() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let pattern = RuleSources { patterns: vec![format!("{}/*.yml", folder.path().display())], prometheus_config: None };
        write(folder.path(), "a.yml", "groups: [{name: g, rules: [{record: a, expr: b}]}, {name: h}]");
        write(folder.path(), "b.yml", "groups: [{name: g, rules: [{alert: A, expr: b > 1}]}]");
        write(folder.path(), "c.txt", "no rules");
        let good = read(&pattern, &ReadOptions::default()).expect("valid");
        assert_eq!((good.files, good.rules, good.groups.len()), (2, 2, 3));

        write(folder.path(), "b.yml", "groups:\n- name: g\n  rules:\n  - alert: A\n    expr: sum(\n");
        let rest = read(&pattern, &ReadOptions::default()).expect("the rest is usable");
        assert_eq!((rest.rules, rest.groups.len()), (1, 3));
        let error = &rest.left_out[0];
        assert!(error.contains("b.yml: 5:") && error.contains("parse error"), "{error}");
        assert_eq!(read(&RuleSources::default(), &ReadOptions::default()), Ok(FileGroups::default()));
    }

    #[test]
    fn a_part_with_a_mistake_keeps_its_last_good_version() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let sources = RuleSources { patterns: vec![format!("{}/a.yml", folder.path().display())], prometheus_config: None };
        let mut stored: BTreeMap<String, String> = BTreeMap::new();
        let file = |a, b, h| format!("groups: [{{name: g, rules: [{{record: a, expr: {a}}}, {{alert: b, expr: {b}}}]}}, {{name: h, {h}}}]");
        let h = "rules: [{record: c, expr: 9}]";
        for (text, expected) in [
            (file("1", "later()", h), "a=1 c=9"),
            (file("1, of_tomorrow: 1", "1", h), "a=1 b=1 c=9"),
            (file("later()", "2", "interval: x"), "a=1 b=2 c=9"),
            (file("3", "3, lables: {}", "rules: []"), "a=3 b=2"),
            ("groups: [".to_owned(), "a=3 b=2"),
            ("groups: [{name: g, rules: [{record: a, expr: later()}]}]".to_owned(), "a=3"),
        ] {
            write(folder.path(), "a.yml", &text);
            let read = read(&sources, &ReadOptions::default()).expect("found");
            assert!(!read.left_out.is_empty(), "{text}");
            stored = read.with_kept(&stored.iter().map(|(key, text)| (key.as_str(), text.as_bytes())).collect());
            let rules = stored.values().flat_map(|text| read_group(text, &ReadOptions::default()).expect("valid").rules);
            assert_eq!(rules.map(|rule| format!("{}={}", rule.name, rule.expr)).collect::<Vec<_>>().join(" "), expected, "{text}");
        }
    }

    #[test]
    fn the_rule_files_of_prometheus_follow_its_global_section() {
        let folder = tempfile::tempdir().expect("temporary folder");
        write(folder.path(), "a.rules", "groups: [{name: g, rules: []}, {name: h, interval: 10s, rules: []}]");
        write(folder.path(), "prometheus.yml", "global: {evaluation_interval: 20s}\nrule_files: [\"*.rules\", missing.yml]");
        let sources = RuleSources { patterns: Vec::new(), prometheus_config: Some(folder.path().join("prometheus.yml")) };
        let read = read(&sources, &ReadOptions::default()).expect("valid");
        let texts: Vec<_> = read.groups.values().map(String::as_str).collect();
        assert!(texts.len() == 2 && texts[0].contains("interval: 20s") && texts[1].contains("interval: 10s"), "{texts:?}");
    }
}
