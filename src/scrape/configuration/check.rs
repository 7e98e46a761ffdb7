//! `tern check config`: validates configuration files.

use std::path::PathBuf;

use alerting::rules::ReadOptions;

use super::document::{Document, unused_sections};
use crate::rules::{RuleSources, read_files};

/// Reads each file as a server would. Returns the report and the number of invalid files.
pub fn check_files(files: &[PathBuf]) -> (String, usize) {
    let (mut report, mut failed) = (String::new(), 0);
    for file in files {
        report.push_str(&format!("Checking {}\n", file.display()));
        let rules = || read_files(&RuleSources { patterns: Vec::new(), prometheus_config: Some(file.clone()) }, &ReadOptions::default());
        match Document::read(Some(file), &[]).and_then(|document| Ok((document.configuration()?, rules()?))) {
            Ok((config, rules)) if !config.left_out.is_empty() || !rules.left_out.is_empty() => {
                failed += 1;
                let mistakes = config.left_out.iter().map(ToString::to_string).chain(rules.left_out);
                report.extend(mistakes.map(|mistake| format!("  FAILED: {mistake}\n")));
                report.push_str(&format!("  A server would use the rest: {} jobs, {} rules\n", config.scrape_configs.len(), rules.rules));
            }
            Ok((config, rules)) => {
                let notes = config.warnings.iter().map(|warning| format!("  WARNING: {warning}\n"));
                let unused = unused_sections(&config).into_iter().map(|section| format!("  NOTE: not used by Tern: {section}\n"));
                report.extend(notes.chain(unused));
                report.push_str(&format!(
                    "  SUCCESS: {} jobs, {} rules in {} files\n",
                    config.scrape_configs.len(),
                    rules.rules,
                    rules.files
                ));
            }
            Err(error) => {
                failed += 1;
                report.push_str(&format!("  FAILED: {error}\n"));
            }
        }
    }
    (report, failed)
}
