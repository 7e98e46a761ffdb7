//! `tern check alertmanager FILE…`: the equivalent of `amtool check-config`, with the same output. Lines with `WARNING` are added for
//! what a server accepts but will not do as intended.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use super::configuration::Document;

/// Checks files as a node would read them. Returns the report and the number of invalid files.
pub fn check_files(files: &[PathBuf]) -> (String, usize) {
    let (mut report, mut failed) = (String::new(), 0);
    for file in files {
        // Writing to a String cannot fail.
        let _ = write!(report, "Checking '{}'", file.display());
        match describe(file) {
            Ok(found) => drop(write!(report, "  SUCCESS\n{found}\n")),
            Err(cause) => {
                let _ = write!(report, "  FAILED: {cause}\n\n");
                failed += 1;
            }
        }
    }
    (report, failed)
}

fn describe(file: &Path) -> Result<String, String> {
    let document = Document::read(file)?;
    let configuration = document.parse()?;
    if !configuration.left_out.is_empty() {
        return Err(format!("{}\n  A server would use the rest", configuration.left_out.join("\n  ")));
    }
    let config = &configuration.config;
    let mut found = format!(
        "Found:\n - global config\n - route\n - {} inhibit rules\n - {} receivers\n - {} templates\n",
        config.inhibit_rules.len(),
        config.receivers.len(),
        config.templates.len()
    );
    if !config.templates.is_empty() {
        found.push_str("  SUCCESS\n");
    }
    for pattern in config.templates.iter().map(|pattern| document.folder.clone().unwrap_or_default().join(pattern)) {
        if glob::glob(&pattern.to_string_lossy()).is_ok_and(|mut files| files.next().is_none()) {
            let _ = writeln!(found, "  WARNING: templates: no file matches {}; correct the pattern or remove it", pattern.display());
        }
    }
    for warning in config.warnings.iter().chain(&config.template_errors(&configuration.templates)) {
        let _ = writeln!(found, "  WARNING: {warning}");
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_is_that_of_amtool() {
        let folder = tempfile::tempdir().expect("folder");
        let files = ["good.yml", "bad.yml"].map(|name| folder.path().join(name));
        std::fs::write(&files[0], "route: {receiver: a}\nreceivers: [{name: a}]\ntemplates: ['*.tmpl']\n").expect("write");
        std::fs::write(folder.path().join("own.tmpl"), "").expect("write");
        std::fs::write(&files[1], "BAD").expect("write");
        let (report, failed) = check_files(&files);
        let good = format!(
            "Checking '{}'  SUCCESS\nFound:\n - global config\n - route\n - 0 inhibit rules\n - 1 receivers\n - 1 templates\n  SUCCESS\n\n",
            files[0].display()
        );
        assert!(report.starts_with(&good), "{report}");
        assert!(report[good.len()..].starts_with(&format!("Checking '{}'  FAILED: ", files[1].display())), "{report}");
        assert_eq!(failed, 1);
    }

    #[test]
    fn missing_template_files_and_undefined_templates_are_warnings() {
        let folder = tempfile::tempdir().expect("folder");
        let file = folder.path().join("alertmanager.yml");
        let text = r#"
route: {receiver: a}
templates: ['*.tmpl', none/*.tmpl]
receivers:
- name: a
  slack_configs:
  - api_url: http://a.test
    title: '{{ template "own" . }}'
    text: '{{ define "local" }}{{ end }}{{ template "local" }}{{ range .Alerts }}{{ template "typo" . }}{{ end }}'
"#;
        std::fs::write(&file, text).expect("write");
        let own = r#"{{ define "own" }}{{ if . }}{{ template "own" }}{{ else }}{{ template "inner" }}{{ end }}{{ end }}
            {{ define "unused" }}{{ template "never" }}{{ end }}"#;
        std::fs::write(folder.path().join("own.tmpl"), own).expect("write");
        let (report, failed) = check_files(&[file]);
        assert_eq!((failed, report.matches("WARNING").count()), (0, 3), "{report}");
        for words in ["none/*.tmpl; correct", "template \"typo\" not defined", "receiver \"a\": template \"inner\" not defined"] {
            assert!(report.contains(words), "{report}");
        }
    }
}
