//! Expressions that may match anywhere in a text, as the functions of templates use them.

use std::sync::Arc;

use regex_automata::meta;
use regex_automata::nfa::thompson::WhichCaptures;

use super::{RegexError, compile, syntax, template};

/// A regular expression that matches parts of a text; the dot matches no newline unless the pattern says so, as in Go.
#[derive(Clone)]
pub struct SearchRegex {
    compiled: meta::Regex,
    parse_steps: usize,
    names: Arc<[(String, usize)]>,
}

impl SearchRegex {
    pub fn new(pattern: &str) -> Result<Self, RegexError> {
        let parsed = syntax::parse_plain(pattern)?;
        Ok(Self {
            compiled: compile(&parsed.hir, WhichCaptures::All, pattern.len())?,
            parse_steps: parsed.steps,
            names: parsed.names.into(),
        })
    }

    /// The size of the compiled expression, and the time to parse it as the bytes that compile in that time.
    pub fn cost_bytes(&self) -> usize {
        self.compiled.memory_usage() + self.parse_steps
    }

    /// Whether a part of `text` matches.
    pub fn is_match(&self, text: &str) -> bool {
        self.compiled.is_match(text)
    }

    /// `text` with every match replaced by `template`, in which `$1` and `${name}` stand for groups as in
    /// [`AnchoredRegex::replace`](super::AnchoredRegex::replace). None when it grows beyond `bytes_max`.
    pub fn replace_all(&self, text: &str, template: &str, bytes_max: usize) -> Option<String> {
        let mut replaced = String::new();
        let mut end = 0;
        for groups in self.compiled.captures_iter(text) {
            let Some(found) = groups.get_match() else { continue };
            replaced.push_str(text.get(end..found.start()).unwrap_or_default());
            let fits = |bytes: usize| if bytes.saturating_add(replaced.len()) <= bytes_max { Ok(()) } else { Err(()) };
            let expanded = template::expand(template, text, &groups, &self.names, fits).ok()?;
            replaced.push_str(&expanded);
            end = found.end();
        }
        replaced.push_str(text.get(end..).unwrap_or_default());
        (replaced.len() <= bytes_max).then_some(replaced)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_match_is_replaced() {
        let replace = |pattern, text, template| SearchRegex::new(pattern).unwrap().replace_all(text, template, 100).unwrap();
        assert_eq!(replace("(a)(?P<n>b)", "xabyab", "${n}$1"), "xbayba");
        assert_eq!(replace("a*", "baaac", "-"), "-b-c-");
        assert_eq!(replace("^.", "ab\ncd", ""), "b\ncd");
        assert_eq!(replace(".*", "a\nb", "x"), "x\nx");
    }

    #[test]
    fn growth_is_bounded() {
        assert_eq!(SearchRegex::new("a").unwrap().replace_all("aaaa", "$0$0$0", 11), None);
    }

    #[test]
    fn a_part_is_enough() {
        assert!(SearchRegex::new("b").unwrap().is_match("abc") && !SearchRegex::new("a.c").unwrap().is_match("a\nc"));
        assert_eq!(SearchRegex::new("a(").map(|_| ()).unwrap_err().to_string(), "error parsing regexp: missing closing ): `a(`");
    }
}
