//! `tern check rules` and `tern test rules`: what promtool does, with its output and exit codes, and without a server.
//!
//! Results go to standard output, errors to standard error. The exit code is 1 if there were errors.

use std::io::Read;
use std::path::{Path, PathBuf};

use alerting::rules::testing::{MemoryDatabase, TestFile, read_test_file, run_tests};
use alerting::rules::{Group, GroupDefaults, ReadOptions, RuleFile, read_file};
use go_regex::AnchoredRegex;
use promql::parser::ParserOptions;

const FAILED: u8 = 1;
/// With `--lint-fatal`: the rules are valid, but have lint warnings.
const DOUBTFUL: u8 = 3;

/// `tern check rules`
#[derive(Debug, Default)]
pub struct CheckRules {
    /// None: standard input.
    pub files: Vec<PathBuf>,
    pub lint_is_fatal: bool,
    /// Every experimental part of the language is allowed, as in a server with the features switched on.
    pub is_experimental: bool,
}

/// `tern test rules`
#[derive(Debug, Default)]
pub struct TestRules {
    pub files: Vec<PathBuf>,
    /// Patterns for the names of the tests to be run; none: all.
    pub run: Vec<String>,
    pub is_experimental: bool,
}

fn parser(is_experimental: bool) -> ParserOptions {
    if is_experimental { ParserOptions::experimental() } else { ParserOptions::default() }
}

impl CheckRules {
    /// Prints the results and returns the exit code.
    pub fn run(&self) -> u8 {
        let options = ReadOptions { parser: parser(self.is_experimental), ..ReadOptions::default() };
        let mut worst = 0;
        if self.files.is_empty() {
            println!("Checking standard input");
            let mut text = String::new();
            let read = std::io::stdin().read_to_string(&mut text).map(|_| text);
            worst = self.report("standard input", read, &options);
        }
        for path in &self.files {
            println!("Checking {}", path.display());
            let code = self.report(&path.display().to_string(), std::fs::read(path).and_then(yaml::decode), &options);
            // An error takes precedence over a lint warning.
            worst = if [worst, code].contains(&FAILED) { FAILED } else { worst.max(code) };
        }
        worst
    }

    fn report(&self, name: &str, text: std::io::Result<String>, options: &ReadOptions) -> u8 {
        let code = match check(name, text, options) {
            Ok(file) => {
                println!("  SUCCESS: {} rules found", file.rule_count());
                file.warnings.iter().for_each(|warning| eprintln!("  WARNING: {name}: {warning}"));
                if self.lint_is_fatal && !file.warnings.is_empty() { DOUBTFUL } else { 0 }
            }
            Err(mistakes) => {
                eprintln!("  FAILED:");
                mistakes.iter().for_each(|mistake| eprintln!("{mistake}"));
                FAILED
            }
        };
        println!();
        code
    }
}

fn check(name: &str, text: std::io::Result<String>, options: &ReadOptions) -> Result<RuleFile, Vec<String>> {
    let text = text.map_err(|error| vec![format!("{name}: {error}")])?;
    read_file(&text, options).map_err(|problems| problems.iter().map(|problem| format!("{name}: {problem}")).collect())
}

impl TestRules {
    /// Prints the results and returns the exit code.
    pub fn run(&self) -> u8 {
        let mut code = 0;
        for path in &self.files {
            println!("Unit Testing:  {}", path.display());
            match self.test(path) {
                Ok(()) => println!("  SUCCESS"),
                Err(failures) => {
                    eprintln!("  FAILED:");
                    failures.iter().for_each(|failure| eprintln!("{failure}"));
                    code = FAILED;
                }
            }
            println!();
        }
        code
    }

    fn test(&self, path: &Path) -> Result<(), Vec<String>> {
        let one = |message: String| vec![format!("{}: {message}", path.display())];
        let wanted = self.run.iter().map(|pattern| AnchoredRegex::new(&format!(".*(?:{pattern}).*")));
        let wanted = wanted.collect::<Result<Vec<_>, _>>().map_err(|error| vec![format!("--run: {error}")])?;
        let text = std::fs::read(path).and_then(yaml::decode).map_err(|error| one(error.to_string()))?;
        let file = read_test_file(&text).map_err(|error| one(error.to_string()))?;
        let parser = parser(self.is_experimental);
        let groups = groups(path.parent().unwrap_or(Path::new(".")), &file, parser)?;
        let is_wanted = |name: &str| wanted.is_empty() || wanted.iter().any(|pattern| pattern.is_match(name));
        let outcomes = run_tests(&file, &groups, parser, is_wanted, || MemoryDatabase::new(file.evaluation_interval_ms));
        let failed = outcomes.into_iter().filter(|outcome| !outcome.failures.is_empty());
        let failures: Vec<String> =
            failed.flat_map(|outcome| [vec![format!("    name: {},", outcome.test)], outcome.failures].concat()).collect();
        if failures.is_empty() { Ok(()) } else { Err(failures) }
    }
}

/// The groups of all rule files that a test names, from its folder.
fn groups(folder: &Path, test: &TestFile, parser: ParserOptions) -> Result<Vec<Group>, Vec<String>> {
    let options = ReadOptions { parser, ..ReadOptions::default() };
    let defaults = GroupDefaults { interval_ms: test.evaluation_interval_ms, parser, ..GroupDefaults::default() };
    let (mut groups, mut mistakes) = (Vec::new(), Vec::new());
    for pattern in &test.rule_files {
        let pattern = folder.join(pattern).display().to_string();
        let paths = glob::glob(&pattern).map_err(|error| vec![format!("{pattern}: {error}")])?;
        let paths: Vec<PathBuf> = paths.filter_map(Result::ok).collect();
        if paths.is_empty() {
            eprintln!("  WARNING: no file match pattern {pattern}");
        }
        for path in paths {
            let name = path.display().to_string();
            match check(&name, std::fs::read(&path).and_then(yaml::decode), &options) {
                Ok(file) => {
                    for group in &file.groups {
                        groups.push(Group::new(&name, group, &defaults).map_err(|error| vec![format!("{name}: {error}")])?);
                    }
                }
                Err(found) => mistakes.extend(found),
            }
        }
    }
    if mistakes.is_empty() { Ok(groups) } else { Err(mistakes) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: &str = "groups: [{name: g, rules: [{alert: Down, expr: up == 0}, {record: r, expr: up + 1}]}]";
    const TEST: &str = r#"
rule_files: ['*.rules']
tests:
- name: good
  input_series: [{series: up, values: 0 0}]
  alert_rule_test: [{eval_time: 1m, alertname: Down, exp_alerts: [{}]}]
- name: bad
  input_series: [{series: up, values: 1 1}]
  promql_expr_test: [{expr: r, eval_time: 1m, exp_samples: [{labels: r, value: 3}]}]
"#;

    #[test]
    fn verdicts_become_exit_codes() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let path = |name: &str, text: &str| {
            let path = folder.path().join(name);
            std::fs::write(&path, text).expect("write");
            path
        };
        let (rules, test) = (path("a.rules", RULES), path("test.yml", TEST));
        let (wrong, double) = (path("wrong", "groups: [{name: ''}]"), path("double", &RULES.replace("alert: Down", "record: r")));
        let check = |files: &[&PathBuf], lint_is_fatal| {
            let files = files.iter().map(|path| (*path).clone()).collect();
            CheckRules { files, lint_is_fatal, is_experimental: false }.run()
        };
        assert_eq!((check(&[&rules], true), check(&[&rules, &wrong, &double], true)), (0, FAILED));
        assert_eq!((check(&[&double], false), check(&[&double, &rules], true)), (0, DOUBTFUL));
        let run = |names: &[&str]| {
            let run = names.iter().map(|name| (*name).to_owned()).collect();
            TestRules { files: vec![test.clone()], run, is_experimental: false }.run()
        };
        assert_eq!((run(&[]), run(&["goo"]), run(&["bad"])), (FAILED, 0, FAILED));
    }
}
