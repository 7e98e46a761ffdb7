//! Matchers of routes, inhibition rules, silences and filters.
//!
//! Alertmanager has two syntaxes. The classic one takes ASCII names and nearly any unquoted value; the UTF-8 one
//! takes any name. Both are tried: if only one succeeds its result counts, and if the results differ the classic one
//! wins, so that old files keep their meaning.

mod classic;
mod utf8;
mod work;

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use go_regex::AnchoredRegex;
pub use model::matcher::MatchOp;
use model::quote::quote;
use serde::{Deserialize, Serialize};

pub use self::work::{PREFIX_BYTES_MAX, TooMuchWork, Work};

use self::work::{AnalyzedRegex, compile_bytes};
use super::labels::{LabelSet, value};

/// The cost of checking one label, in steps of [`Work`].
const MATCHER_STEPS: usize = 16;

/// Memory for the patterns of one request.
const REQUEST_PATTERN_BYTES_MAX: usize = 16 << 20;

/// One condition on the value of a label. A missing label has the value "".
///
/// Not [`model::matcher::Matcher`], because its JSON and its text in group keys are Alertmanager's, and its cost is counted in steps of
/// [`Work`] instead of by a clock.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "PlainMatcher", into = "PlainMatcher")]
pub struct AlertMatcher {
    pub name: String,
    pub operator: MatchOp,
    pub value: String,
    pattern: Option<Arc<AnalyzedRegex>>,
}

/// A matcher as the API and the store spell it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PlainMatcher {
    name: String,
    value: String,
    #[serde(default)]
    is_regex: bool,
    #[serde(default = "yes")]
    is_equal: bool,
}

fn yes() -> bool {
    true
}

impl PlainMatcher {
    fn new(name: impl Into<String>, operator: MatchOp, value: String) -> Self {
        Self { name: name.into(), value, is_regex: operator.is_regex(), is_equal: operator.is_equal() }
    }
}

impl TryFrom<PlainMatcher> for AlertMatcher {
    type Error = String;

    fn try_from(plain: PlainMatcher) -> Result<Self, String> {
        AlertMatcher::new(plain.name, MatchOp::new(plain.is_equal, plain.is_regex), plain.value)
    }
}

impl From<AlertMatcher> for PlainMatcher {
    fn from(matcher: AlertMatcher) -> Self {
        PlainMatcher::new(matcher.name, matcher.operator, matcher.value)
    }
}

impl PartialEq for AlertMatcher {
    fn eq(&self, other: &Self) -> bool {
        (&self.name, self.operator, &self.value) == (&other.name, other.operator, &other.value)
    }
}

impl AlertMatcher {
    /// Creates a matcher. The errors are those of Go's `regexp`.
    pub fn new(name: impl Into<String>, operator: MatchOp, value: impl Into<String>) -> Result<Self, String> {
        let (name, value) = (name.into(), value.into());
        let regex = operator.is_regex().then(|| AnchoredRegex::for_matching(&value)).transpose().map_err(|error| error.to_string())?;
        Ok(Self { name, operator, value, pattern: regex.map(|regex| Arc::new(AnalyzedRegex::new(regex))) })
    }

    /// A matcher for one exact value.
    pub fn equal(name: impl Into<String>, value: impl Into<String>) -> Self {
        Self { name: name.into(), operator: MatchOp::Equal, value: value.into(), pattern: None }
    }

    pub fn matches(&self, value: &str) -> bool {
        let hit = match &self.pattern {
            Some(pattern) => value.as_bytes().starts_with(&pattern.prefix) && pattern.regex.is_match(value),
            None => self.value == value,
        };
        hit == self.operator.is_equal()
    }

    /// The memory of its regular expression, plus its compile time expressed in bytes; 0 without one.
    pub fn pattern_bytes(&self) -> usize {
        self.pattern.as_ref().map_or(0, |pattern| pattern.regex.memory_bytes() + compile_bytes(&self.value))
    }

    /// The steps per byte of a value for its regular expression; 0 without one.
    pub fn steps_per_byte(&self) -> usize {
        self.pattern.as_ref().map_or(0, |pattern| pattern.steps_per_byte)
    }

    /// The steps that it takes regardless of the value.
    pub fn fixed_steps(&self) -> usize {
        MATCHER_STEPS + (self.name.len() + self.value.len()) / 16
    }

    /// A prefix of every value that it matches, of at most [`PREFIX_BYTES_MAX`] bytes.
    pub fn prefix(&self) -> &[u8] {
        match (&self.pattern, self.operator.is_equal()) {
            (_, false) => &[],
            (Some(pattern), true) => &pattern.prefix,
            (None, true) => &self.value.as_bytes()[..self.value.len().min(PREFIX_BYTES_MAX)],
        }
    }

    /// A substring of every value that its regular expression matches, of at most [`PREFIX_BYTES_MAX`] bytes.
    pub fn infix(&self) -> &[u8] {
        self.pattern.as_ref().filter(|_| self.operator.is_equal()).map_or(&[], |pattern| &pattern.infix)
    }

    fn steps(&self, value: &str) -> usize {
        let runs = self.pattern.as_ref().is_some_and(|pattern| value.as_bytes().starts_with(&pattern.prefix));
        self.fixed_steps().saturating_add(if runs { value.len().saturating_mul(self.steps_per_byte()) } else { 0 })
    }

    /// The order in which matchers appear in group keys: by name, then value, then operator.
    pub fn order(left: &Self, right: &Self) -> Ordering {
        (&left.name, &left.value, left.operator).cmp(&(&right.name, &right.value, right.operator))
    }
}

impl fmt::Display for AlertMatcher {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operator = self.operator.as_str();
        if self.name.contains(utf8::is_reserved) {
            return write!(out, "{}{operator}{}", quote(&self.name), quote(&self.value));
        }
        let value = self.value.replace('\\', "\\\\").replace('\n', "\\n").replace('"', "\\\"");
        write!(out, "{}{operator}\"{value}\"", self.name)
    }
}

/// Whether every matcher matches. An empty list matches everything.
pub fn all_match(matchers: &[AlertMatcher], labels: &LabelSet) -> bool {
    matchers.iter().all(|matcher| matcher.matches(value(labels, &matcher.name)))
}

/// [`all_match`] for client-supplied matchers. Fails before a matcher would exceed the remaining steps. Matchers without a regular
/// expression run first.
pub fn all_match_within(matchers: &[AlertMatcher], labels: &LabelSet, work: &mut Work) -> Result<bool, TooMuchWork> {
    work.spend(matchers.len())?;
    let with_pattern = |wanted: bool| matchers.iter().filter(move |matcher| matcher.pattern.is_some() == wanted);
    for matcher in with_pattern(false).chain(with_pattern(true)) {
        let value = value(labels, &matcher.name);
        work.spend(matcher.steps(value))?;
        if !matcher.matches(value) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// `{a="b",c=~"d"}`, as it appears in group keys.
pub fn matchers_text(matchers: &[AlertMatcher]) -> String {
    let texts: Vec<String> = matchers.iter().map(AlertMatcher::to_string).collect();
    format!("{{{}}}", texts.join(","))
}

/// Reads a list of matchers as a configuration gives them: separated by commas, in braces or not.
pub fn parse_matchers(input: &str) -> Result<Vec<AlertMatcher>, String> {
    choose(utf8::parse(input), classic::parse_list(input))
}

/// Reads one matcher, as a filter of the API gives it. Braces are rejected.
pub fn parse_matcher(input: &str) -> Result<AlertMatcher, String> {
    if input.starts_with('{') || input.ends_with('}') {
        return Err(format!("unexpected open or close brace: {input}"));
    }
    let one = utf8::parse(input).and_then(|matchers| match matchers.len() {
        1 => Ok(matchers),
        0 => Err("no matchers".to_owned()),
        count => Err(format!("expected 1 matcher, found {count}")),
    });
    let mut matchers = choose(one, classic::parse(input).map(|matcher| vec![matcher]))?;
    matchers.pop().ok_or_else(|| "no matchers".to_owned())
}

/// The classic meaning wins if both syntaxes parse. Regular expressions are compiled only for the one that is used.
fn choose(utf8: Result<Vec<PlainMatcher>, String>, classic: Result<Vec<PlainMatcher>, String>) -> Result<Vec<AlertMatcher>, String> {
    let compile = |matchers: Vec<PlainMatcher>| matchers.into_iter().map(AlertMatcher::try_from).collect::<Result<Vec<_>, _>>();
    classic.and_then(compile).or_else(|error| utf8.and_then(compile).map_err(|_| error))
}

/// The total memory of one request's regular expressions. A pattern of a few bytes can compile to megabytes.
#[derive(Default)]
pub struct PatternBudget(usize);

impl PatternBudget {
    /// Compiles a matcher with `make` and charges it to the budget. Fails if there are too many patterns or they are too large.
    pub fn compile(&mut self, text: &str, make: impl FnOnce() -> Result<AlertMatcher, String>) -> Result<AlertMatcher, String> {
        self.spend(compile_bytes(text))?;
        let matcher = make()?;
        self.spend(matcher.pattern.as_ref().map_or(0, |pattern| pattern.regex.memory_bytes()))?;
        Ok(matcher)
    }

    fn spend(&mut self, bytes: usize) -> Result<(), String> {
        self.0 += bytes;
        if self.0 > REQUEST_PATTERN_BYTES_MAX {
            return Err("the regular expressions of this request take too much memory or time; use fewer or simpler ones".to_owned());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn printed(input: &str) -> String {
        parse_matchers(input).map_or_else(|error| error, |matchers| matchers_text(&matchers))
    }

    #[test]
    fn both_syntaxes_are_read() {
        for (input, expected) in [
            (r#"{foo = "bar", dings != "bums", }"#, r#"{foo="bar",dings!="bums"}"#),
            ("foo=bar,dings!=bums", r#"{foo="bar",dings!="bums"}"#),
            (r#"statuscode=~"5..""#, r#"{statuscode=~"5.."}"#),
            // Only the classic syntax takes an empty value and a comma in quotes that begin late.
            ("foo=", r#"{foo=""}"#),
            (r#"quote="She said: \"Hi, ladies!\"""#, r#"{quote="She said: \"Hi, ladies!\""}"#),
            // Only the UTF-8 syntax takes such names.
            ("größe🙂=bar", r#"{größe🙂="bar"}"#),
            (r#""my label"=~"a|b""#, r#"{"my label"=~"a|b"}"#),
            ("{}", "{}"),
            ("", "{}"),
        ] {
            assert_eq!(printed(input), expected, "{input}");
        }
    }

    #[test]
    fn the_classic_meaning_wins() {
        // UTF-8 would unquote `\d` to an error or another text; the classic syntax keeps the backslash.
        assert_eq!(parse_matchers(r#"a=~"\d+""#).map(|matchers| matchers[0].matches("42")), Ok(true));
        assert_eq!(parse_matchers(r"a=b\nc").map(|matchers| matchers[0].value.clone()), Ok("b\nc".to_owned()));
    }

    #[test]
    fn refusals_say_what_is_wrong() {
        assert_eq!(parse_matcher("{a"), Err("unexpected open or close brace: {a".to_owned()));
        assert_eq!(parse_matcher("a"), Err("bad matcher format: a".to_owned()));
        assert!(parse_matcher("a=~(").is_err_and(|error| error.contains("missing closing )")));
        assert!(parse_matcher(r#"a="b"c""#).is_err_and(|error| error.contains("unescaped double quote")));
    }

    #[test]
    fn many_large_patterns_are_refused_and_many_usual_ones_are_not() {
        let take_all = |text: &str| {
            let mut budget = PatternBudget::default();
            (0..500).try_for_each(|_| budget.compile(text, || parse_matcher(text)).map(drop))
        };
        assert!(take_all("a=~.{1000}x").is_err_and(|error| error.contains("fewer or simpler")));
        let slow = format!("a=~(?i){}", "[ -\u{10ffff}]{0}".repeat(1000));
        assert!(
            PatternBudget::default().compile(&slow, || Err("compiled".to_owned())).is_err_and(|error| error.contains("fewer or simpler"))
        );
        assert_eq!(take_all("instance=~(?i)[a-z]+-db"), Ok(()));
        assert_eq!(take_all("instance=~host-(1|2|3)"), Ok(()));
    }

    #[test]
    fn a_missing_label_is_empty() {
        let labels = LabelSet::from([("a".to_owned(), "1".to_owned())]);
        let holds = |input: &str| parse_matchers(input).is_ok_and(|matchers| all_match(&matchers, &labels));
        assert!(holds(r#"a="1",b="""#) && holds("b!=x") && holds("b=~x*") && !holds("b!~x*") && !holds("a=2"));
    }

    proptest! {
        #[test]
        fn printed_matchers_mean_the_same(name in "[a-zäß🙂 ,=\"{}]{1,6}", value in any::<String>(), is_equal in any::<bool>()) {
            let matcher = AlertMatcher::new(name, MatchOp::new(is_equal, false), value).unwrap();
            prop_assert_eq!(parse_matchers(&matchers_text(std::slice::from_ref(&matcher))), Ok(vec![matcher]));
        }

        #[test]
        fn any_text_is_read_or_refused(text in any::<String>()) {
            let _ = (parse_matchers(&text), parse_matcher(&text));
        }
    }

    #[test]
    fn matchers_survive_the_store() {
        let matcher = AlertMatcher::new("a", MatchOp::NotRegex, "b|c").unwrap();
        let text = serde_json::to_string(&matcher).unwrap();
        assert_eq!(text, r#"{"name":"a","value":"b|c","isRegex":true,"isEqual":false}"#);
        assert_eq!(serde_json::from_str::<AlertMatcher>(&text).unwrap(), matcher);
        assert!(serde_json::from_str::<AlertMatcher>(r#"{"name":"a","value":"(","isRegex":true}"#).is_err());
    }
}
