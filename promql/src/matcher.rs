//! Label matchers.

use std::any::Any;
use std::fmt;
use std::sync::{Arc, OnceLock};

use crate::labels::write_label_name;
use crate::quote::quote;
use crate::regex::{AnchoredRegex, RegexError};

/// How a label's value is compared. Alertmanager sorts matchers with equal names and values in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MatchOp {
    /// `=`
    Equal,
    /// `!=`
    NotEqual,
    /// `=~`, the whole value
    Regex,
    /// `!~`, the whole value
    NotRegex,
}

impl MatchOp {
    pub fn new(is_equal: bool, is_regex: bool) -> Self {
        match (is_equal, is_regex) {
            (true, false) => Self::Equal,
            (false, false) => Self::NotEqual,
            (true, true) => Self::Regex,
            (false, true) => Self::NotRegex,
        }
    }

    pub fn is_regex(self) -> bool {
        matches!(self, Self::Regex | Self::NotRegex)
    }

    pub fn is_equal(self) -> bool {
        matches!(self, Self::Equal | Self::Regex)
    }

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Equal => "=",
            Self::NotEqual => "!=",
            Self::Regex => "=~",
            Self::NotRegex => "!~",
        }
    }
}

impl fmt::Display for MatchOp {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.as_str())
    }
}

/// A label matcher. A missing label is treated as having the empty value.
#[derive(Clone, Debug, PartialEq)]
pub struct Matcher {
    pub name: Arc<str>,
    pub op: MatchOp,
    /// The value, or the pattern of a regular expression as it was written.
    pub value: Arc<str>,
    /// Present exactly for the two regular expression operators.
    regex: Option<Arc<Pattern>>,
}

/// A regular expression, and the data source's own compiled form of it.
#[derive(Debug)]
struct Pattern {
    regex: AnchoredRegex,
    prepared: OnceLock<Arc<dyn Any + Send + Sync>>,
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.regex == other.regex
    }
}

impl Matcher {
    /// Fails only on a bad regular expression.
    pub fn new(op: MatchOp, name: impl Into<Arc<str>>, value: impl Into<Arc<str>>) -> Result<Self, RegexError> {
        let value = value.into();
        let regex = match op {
            MatchOp::Equal | MatchOp::NotEqual => None,
            MatchOp::Regex | MatchOp::NotRegex => {
                Some(Arc::new(Pattern { regex: AnchoredRegex::for_matching(&value)?, prepared: OnceLock::new() }))
            }
        };
        Ok(Self { name: name.into(), op, value, regex })
    }

    /// `name = value`.
    pub fn equal(name: impl Into<Arc<str>>, value: impl Into<Arc<str>>) -> Self {
        Self { name: name.into(), op: MatchOp::Equal, value: value.into(), regex: None }
    }

    /// Whether a label with this value (empty: no such label) passes.
    pub fn matches(&self, value: &str) -> bool {
        match (self.op, self.regex()) {
            (MatchOp::Equal, _) => *self.value == *value,
            (MatchOp::NotEqual, _) => *self.value != *value,
            (MatchOp::Regex, regex) => regex.is_some_and(|regex| regex.is_match(value)),
            (MatchOp::NotRegex, regex) => regex.is_none_or(|regex| !regex.is_match(value)),
        }
    }

    /// The compiled pattern of a regular expression matcher.
    pub fn regex(&self) -> Option<&AnchoredRegex> {
        self.regex.as_ref().map(|pattern| &pattern.regex)
    }

    /// The data source's own form of the pattern. `make` is called once and its result is shared by all clones and negations of this
    /// matcher, so that a repeated query compiles nothing. Equality matchers cache nothing.
    pub fn prepared<T, E>(&self, make: impl FnOnce() -> Result<T, E>) -> Result<Arc<T>, E>
    where
        T: Send + Sync + 'static,
    {
        let Some(pattern) = &self.regex else { return make().map(Arc::new) };
        if let Some(Ok(known)) = pattern.prepared.get().map(|known| Arc::clone(known).downcast()) {
            return Ok(known);
        }
        let made = Arc::new(make()?);
        // If another thread or source has set it first, this value is used only once.
        let _ = pattern.prepared.set(made.clone());
        Ok(made)
    }
}

/// `name="value"` as it appears in a query.
impl fmt::Display for Matcher {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_label_name(out, &self.name)?;
        write!(out, "{}{}", self.op, quote(&self.value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matcher(op: MatchOp, value: &str) -> Matcher {
        Matcher::new(op, "label", value).expect("valid pattern")
    }

    #[test]
    fn operators_compare_whole_values() {
        assert!(matcher(MatchOp::Equal, "a").matches("a") && !matcher(MatchOp::Equal, "a").matches("ab"));
        assert!(matcher(MatchOp::NotEqual, "a").matches("") && !matcher(MatchOp::NotEqual, "a").matches("a"));
        assert!(matcher(MatchOp::Regex, "a|b").matches("b") && !matcher(MatchOp::Regex, "a|b").matches("ab"));
        assert!(matcher(MatchOp::NotRegex, "a.*").matches("b") && !matcher(MatchOp::NotRegex, "a.*").matches("ab"));
    }

    #[test]
    fn a_source_prepares_a_pattern_once() {
        let (pattern, plain) = (matcher(MatchOp::Regex, "a.*"), matcher(MatchOp::Equal, "a"));
        let prepare = |matcher: &Matcher, number: u32| *matcher.prepared(|| Ok::<_, ()>(number)).expect("made");
        assert_eq!((prepare(&pattern, 1), prepare(&pattern.clone(), 2)), (1, 1));
        assert_eq!((prepare(&plain, 1), prepare(&plain, 2)), (1, 2));
        assert_eq!(*pattern.prepared(|| Ok::<_, ()>("another source")).expect("made"), "another source");
        assert!(matcher(MatchOp::Regex, "b").prepared(|| Err::<u32, _>("refused")).is_err());
    }

    #[test]
    fn the_dot_matches_newlines() {
        assert!(matcher(MatchOp::Regex, "a.b").matches("a\nb"));
    }

    #[test]
    fn printing_quotes_what_needs_it() {
        assert_eq!(Matcher::equal("a", "x\"y").to_string(), r#"a="x\"y""#);
        assert_eq!(Matcher::new(MatchOp::NotEqual, "a.b", "").unwrap().to_string(), r#""a.b"!="""#);
    }
}
