//! Settings that apply to the series of a selector: one per line, the selector followed by the value, as in `{env="dev"} 2d`.

use std::collections::HashSet;

use model::matcher::Matcher;
use promql::ParserOptions;
use storage::labels;

/// One line of such a setting.
#[derive(Clone, Debug)]
pub struct BySelector<T> {
    /// The selector's original text.
    pub selector: String,
    pub matchers: Vec<Matcher>,
    pub value: T,
}

impl<T> BySelector<T> {
    /// The lines whose selector matches the series with these canonical label bytes, with their positions.
    pub fn covering<'a>(lines: &'a [Self], canonical: &[u8]) -> impl Iterator<Item = (usize, &'a Self)> {
        let labels = Vec::from_iter(labels::iter(canonical));
        let value = move |name: &str| labels.binary_search_by_key(&name, |label| label.0).map_or("", |at| labels[at].1);
        lines.iter().enumerate().filter(move |(_, line)| line.matchers.iter().all(|matcher| matcher.matches(value(&matcher.name))))
    }
}

/// Reads all lines.
pub fn by_selector<T>(text: &str, read_value: impl Fn(&str) -> Result<T, String>) -> Result<Vec<BySelector<T>>, String> {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let read = |line: &str| {
        let (selector, value) = line.rsplit_once(char::is_whitespace).ok_or("write a selector and its value, as in {env=\"dev\"} 2d")?;
        let selector = selector.trim_end().trim_end_matches(':');
        let matchers = matchers_of(selector).map_err(|problem| format!("{selector}: {problem}"))?;
        let value = read_value(value).map_err(|problem| format!("{value}, for {selector}: {problem}"))?;
        Ok(BySelector { selector: selector.to_string(), matchers, value })
    };
    let lines = lines.map(read).collect::<Result<Vec<BySelector<T>>, String>>()?;
    let mut seen = HashSet::new();
    match lines.iter().find(|line| !seen.insert(&line.selector)) {
        Some(line) => Err(format!("{} stands there twice", line.selector)),
        None => Ok(lines),
    }
}

fn matchers_of(selector: &str) -> Result<Vec<Matcher>, String> {
    let parsed = promql::parser::parse_metric_selector(selector, ParserOptions::default()).map_err(|error| error.to_string())?;
    if parsed.iter().all(|matcher| matcher.matches("")) {
        return Err("it would hold for all series; name a label that they have".to_string());
    }
    // With their shapes known, lists of literals and `.+` are matched without an automaton.
    parsed.iter().for_each(|matcher| drop(matcher.shape()));
    Ok(parsed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::value;

    fn canonical(labels: &[(&str, &str)]) -> Vec<u8> {
        let mut bytes = Vec::new();
        storage::labels::canonicalize(&mut labels.to_vec(), &mut bytes).expect("valid labels");
        bytes
    }

    #[test]
    fn each_line_holds_for_its_series() {
        let lines = by_selector("{env=\"dev\", job!=\"db\"} 2d\n\n  up{a=~\"x y|z\"}:  12h", value::duration).expect("valid lines");
        assert_eq!(lines.iter().map(|line| line.value.as_secs() / 3600).collect::<Vec<_>>(), [48, 12]);
        let covered = |labels| Vec::from_iter(BySelector::covering(&lines, &canonical(labels)).map(|(at, _)| at));
        assert_eq!(covered(&[("env", "dev")]), [0]);
        assert_eq!(covered(&[("env", "dev"), ("job", "db")]), [0_usize; 0]);
        assert_eq!(covered(&[("__name__", "up"), ("a", "x y")]), [1]);
    }

    #[test]
    fn what_is_wrong_is_named() {
        for (text, problem) in [
            ("{env=\"dev\"}", "write a selector and its value"),
            ("{env=dev} 2d", "{env=dev}: "),
            ("{env=\"\"} 2d", "all series"),
            ("{env=\"dev\"} 2d\n{env=\"dev\"}: 3d", "twice"),
            ("{env=\"dev\"} soon", "soon, for {env=\"dev\"}: not a duration"),
        ] {
            let error = by_selector(text, value::duration).expect_err(text);
            assert!(error.contains(problem), "{text}: {error}");
        }
    }
}
