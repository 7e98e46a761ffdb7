//! Expressions that may match anywhere in a text, as the functions of templates use them.

use std::sync::Arc;

use regex_automata::meta;
use regex_automata::nfa::thompson::WhichCaptures;

use super::{RegexError, compile, search_bytes, syntax, template};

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

    /// The memory that it keeps after [`Self::replace_all`], at most.
    pub fn search_bytes(&self) -> usize {
        search_bytes(&self.compiled)
    }

    /// Whether a part of `text` matches.
    pub fn is_match(&self, text: &str) -> bool {
        self.compiled.is_match(text)
    }

    /// `text` with every match replaced by `template`, in which `$1` and `${name}` stand for groups as in
    /// [`AnchoredRegex::replace`](super::AnchoredRegex::replace). At each match and at the end, `charge` gets the length that
    /// the result is about to have, and the bytes that the next step may read; its error ends the work.
    pub fn replace_all<E>(&self, text: &str, template: &str, charge: impl Fn(usize, usize) -> Result<(), E>) -> Result<String, E> {
        let mut replaced = String::new();
        let mut end = 0;
        for groups in self.compiled.captures_iter(text) {
            let Some(found) = groups.get_match() else { continue };
            replaced.push_str(text.get(end..found.start()).unwrap_or_default());
            // A search may read to the end of the text before it settles for a short match; few do.
            let work = template.len() * (1 + self.names.len() / 16) + (text.len() - found.end()) / 256;
            let expanded =
                template::expand(template, text, &groups, &self.names, |bytes| charge(bytes.saturating_add(replaced.len()), work))?;
            replaced.push_str(&expanded);
            end = found.end();
        }
        replaced.push_str(text.get(end..).unwrap_or_default());
        charge(replaced.len(), 0).map(|()| replaced)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_match_is_replaced() {
        let replace =
            |pattern, text, template| SearchRegex::new(pattern).unwrap().replace_all(text, template, |_, _| Ok::<_, ()>(())).unwrap();
        assert_eq!(replace("(a)(?P<n>b)", "xabyab", "${n}$1"), "xbayba");
        assert_eq!(replace("a*", "baaac", "-"), "-b-c-");
        assert_eq!(replace("^.", "ab\ncd", ""), "b\ncd");
        assert_eq!(replace(".*", "a\nb", "x"), "x\nx");
    }

    #[test]
    fn growth_is_bounded() {
        assert_eq!(
            SearchRegex::new("a").unwrap().replace_all("aaaa", "$0$0$0", |length, _| if length > 7 { Err(length) } else { Ok(()) }),
            Err(9)
        );
    }

    #[test]
    fn a_part_is_enough() {
        assert!(SearchRegex::new("b").unwrap().is_match("abc") && !SearchRegex::new("a.c").unwrap().is_match("a\nc"));
        assert_eq!(SearchRegex::new("a(").map(|_| ()).unwrap_err().to_string(), "error parsing regexp: missing closing ): `a(`");
    }
}
