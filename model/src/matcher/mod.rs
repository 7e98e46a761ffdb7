//! Label matchers. Regular expressions match the whole value, and the dot matches newlines, as in Prometheus 3.

mod compiling;
mod cost;
mod deadline;
mod pattern;

use std::borrow::Cow;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use go_regex::{AnchoredRegex, RegexError, parse_bytes_max};

use crate::heap::{self, ReadMemory};
use crate::labels::write_label_name;
use crate::quote::quote;
pub use compiling::{compile_bytes_max, compile_for_request, compile_in_turn, schedule_compiling_with};
pub use cost::{PREFIX_BYTES_MAX, PatternCost};
pub use deadline::RegexDeadline;
use pattern::Pattern;
pub use pattern::Shape;

/// A selector with more patterns or more matchers than these limits is slow, even if all patterns stand for literal values.
const FEW_PATTERNS: usize = 32;
const FEW_MATCHERS: usize = 256;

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
#[derive(Clone, Debug)]
pub struct Matcher {
    pub name: Arc<str>,
    pub op: MatchOp,
    /// The value, or the pattern of a regular expression as it was written.
    pub value: Arc<str>,
    /// Present exactly for the two regular expression operators. Clones share it, so a repeated query compiles nothing.
    pattern: Option<Arc<Pattern>>,
    deadline: Option<Arc<RegexDeadline>>,
}

impl PartialEq for Matcher {
    fn eq(&self, other: &Self) -> bool {
        (&self.name, self.op, &self.value) == (&other.name, other.op, &other.value)
    }
}

impl Matcher {
    /// Fails only on a bad regular expression, or if a request is canceled or has no memory for it ([`compile_for_request`]).
    pub fn new(op: MatchOp, name: impl Into<Arc<str>>, value: impl Into<Arc<str>>) -> Result<Self, RegexError> {
        let (name, value) = (name.into(), value.into());
        match op.is_regex() && heap::is_serving_request() {
            true => compile_in_turn(&value, heap::request_is_canceled, || Self::for_request(op, Arc::clone(&name), Arc::clone(&value)))
                .unwrap_or_else(|| Err(RegexError("the request was canceled".to_owned()))),
            false => Self::compiled(op, name, value, AnchoredRegex::for_matching),
        }
    }

    fn for_request(op: MatchOp, name: Arc<str>, value: Arc<str>) -> Result<Self, RegexError> {
        let matcher = Self::compiled(op, name, value, |pattern| compile_for_request(pattern, AnchoredRegex::for_matching))?;
        let Some(pattern) = &matcher.pattern else { return Ok(matcher) };
        // A long value gives it a second automaton.
        heap::request_allocates_later(pattern.regex.memory_bytes());
        // That and the shape need the syntax tree again. If they were made later, it would stay reserved for as long as the client reads.
        let has_room = heap::request_may_allocate(parse_bytes_max(&matcher.value));
        if has_room && matcher.runs_pattern() {
            pattern.regex.prepare_slow_search();
        }
        if has_room && heap::request_may_allocate(0) { Ok(matcher) } else { Err(RegexError(ReadMemory::REFUSAL.to_owned())) }
    }

    /// Like [`Self::new`], for a matcher in a log entry; see [`AnchoredRegex::of_log`].
    pub fn of_log(op: MatchOp, name: impl Into<Arc<str>>, value: impl Into<Arc<str>>) -> Result<Self, RegexError> {
        Self::compiled(op, name.into(), value.into(), AnchoredRegex::of_log)
    }

    fn compiled(
        op: MatchOp,
        name: Arc<str>,
        value: Arc<str>,
        compile: fn(&str) -> Result<AnchoredRegex, RegexError>,
    ) -> Result<Self, RegexError> {
        let regex = op.is_regex().then(|| compile(&value).map(Arc::new)).transpose()?;
        let pattern = regex.map(|regex| Arc::new(Pattern { regex, shape: OnceLock::new(), cost: OnceLock::new() }));
        Ok(Self { name, op, value, pattern, deadline: None })
    }

    /// `name = value`.
    pub fn equal(name: impl Into<Arc<str>>, value: impl Into<Arc<str>>) -> Self {
        Self { name: name.into(), op: MatchOp::Equal, value: value.into(), pattern: None, deadline: None }
    }

    /// The compiled pattern of a regular expression matcher.
    pub fn regex(&self) -> Option<&AnchoredRegex> {
        self.pattern.as_ref().map(|pattern| &*pattern.regex)
    }

    /// What to charge for keeping its regular expression. Even the smallest has the library's structures, and may get a [`Shape`].
    pub fn kept_bytes(&self) -> usize {
        const LIBRARY_BYTES: usize = 8 << 10;
        self.regex().map_or(0, |regex| LIBRARY_BYTES + pattern::LITERAL_BYTES + regex.cost_bytes() + regex.slow_search_bytes())
    }

    /// What its regular expression costs. The first call parses the pattern again.
    pub fn cost(&self) -> Option<&PatternCost> {
        self.pattern.as_ref().map(|pattern| pattern.cost.get_or_init(|| PatternCost::of(&pattern.regex)))
    }

    /// Whether a label with this value (empty: no such label) passes.
    pub fn matches(&self, value: &str) -> bool {
        self.accepts(value) == self.op.is_equal()
    }

    /// Whether the value equals the operand or matches its pattern, ignoring negation.
    #[inline]
    pub fn accepts(&self, value: &str) -> bool {
        match &self.pattern {
            Some(pattern) => match self.deadline.as_ref().filter(|_| self.runs_pattern()) {
                Some(deadline) => {
                    let is_match = |regex: &AnchoredRegex| regex.try_match(value, || deadline.check()) == Ok(true);
                    let time = pattern.match_time_max(value);
                    !deadline.is_too_late_for(time.unwrap_or_default()) && time.is_some() && pattern.accepts(value, is_match)
                }
                None => pattern.accepts(value, |regex| regex.is_match(value)),
            },
            None => *self.value == *value,
        }
    }

    /// Computes the [`Shape`] of each pattern now instead of at its first use. That can take 0.1 s, so call it before taking a lock.
    pub fn analyze(matchers: &[Self]) {
        for pattern in matchers.iter().filter_map(|matcher| matcher.pattern.as_ref()) {
            pattern.shape();
        }
    }

    /// Whether values have to be tried with a regular expression.
    pub fn runs_pattern(&self) -> bool {
        self.pattern.as_ref().is_some_and(|pattern| matches!(pattern.shape(), Shape::Prefixes(_) | Shape::Opaque))
    }

    /// Whether there are so many that an index should try each value once with all of them, rather than run one after the other.
    pub fn are_many(matchers: &[Self]) -> bool {
        matchers.len() > FEW_MATCHERS || matchers.iter().filter(|matcher| matcher.pattern.is_some()).count() > FEW_PATTERNS
    }

    /// Calls `select` with matchers whose regular expressions stop running at `deadline`. `None` if one has stopped: what was selected is
    /// then incomplete.
    pub fn until<R>(selectors: &[&[Self]], deadline: Arc<RegexDeadline>, select: impl FnOnce(&[Vec<Self>]) -> R) -> Option<R> {
        let limited = |matchers: &&[Self]| Self::with_deadline(matchers, &deadline);
        let selected = select(&selectors.iter().map(limited).collect::<Vec<_>>());
        (!deadline.is_missed()).then_some(selected)
    }

    /// These matchers, with regular expressions that stop running at `deadline`.
    pub fn with_deadline(matchers: &[Self], deadline: &Arc<RegexDeadline>) -> Vec<Self> {
        matchers.iter().map(|matcher| Self { deadline: Some(Arc::clone(deadline)), ..matcher.clone() }).collect()
    }

    /// Whether the deadline has passed. It then counts as missed, so the caller may stop with any result.
    pub fn is_overdue(&self) -> bool {
        self.deadline.as_ref().is_some_and(|deadline| deadline.is_too_late_for(Duration::ZERO))
    }

    /// Calls the deadline's checkpoint, which may sleep. For long work, and never under a lock.
    pub fn checkpoint(&self) {
        self.deadline.iter().for_each(|deadline| (deadline.checkpoint)(Instant::now()));
    }

    /// Whether a value was skipped because of the deadline.
    pub fn has_missed_deadline(&self) -> bool {
        self.deadline.as_ref().is_some_and(|deadline| deadline.is_missed())
    }

    /// Where the accepted values can be found.
    pub fn shape(&self) -> Cow<'_, Shape> {
        match &self.pattern {
            Some(pattern) => Cow::Borrowed(pattern.shape()),
            None => Cow::Owned(Shape::Literals(vec![Arc::clone(&self.value)])),
        }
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
    use std::time::Duration;

    use super::deadline::SLOW_MATCH_TIME;
    use super::*;

    fn matcher(op: MatchOp, value: &str) -> Matcher {
        Matcher::new(op, "label", value).expect("valid pattern")
    }

    /// The size of a read request while it compiles `pattern`, and after it has made a matcher of it.
    fn reserved(pattern: &str) -> (usize, usize) {
        let (memory, mut while_compiling) = (Arc::<ReadMemory>::default(), 0);
        let compile = |pattern: &str| {
            while_compiling = memory.bytes();
            AnchoredRegex::for_matching(pattern)
        };
        heap::serve_request(
            Arc::clone(&memory),
            || false,
            || (compile_for_request(pattern, compile).is_ok(), matcher(MatchOp::Regex, pattern)),
        );
        (while_compiling, memory.bytes())
    }

    #[test]
    fn a_request_keeps_no_reservation_for_syntax_trees() {
        let (while_compiling, afterwards) = reserved(&"(?:)".repeat(50_000));
        assert!(while_compiling > 100 << 20 && afterwards < 1 << 20, "{while_compiling} {afterwards}");
    }

    #[test]
    fn only_patterns_that_can_be_large_make_a_large_read() {
        let is_large = |pattern| reserved(pattern).0 > ReadMemory::SMALL_BYTES;
        assert_eq!(["5[0-9]{2}", r"(\d{1,3}\.){3}\d{1,3}", "[0-9a-f]{40}", r"\{a\}"].map(is_large), [false; 4]);
        let uuid = "[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}";
        assert_eq!([uuid, "[0-9]{1,3}[.][0-9]{1,3}[.][0-9]{1,3}[.][0-9]{1,3}:9100"].map(is_large), [false; 2]);
        assert_eq!(["(.{30}){2,30}", r"(.{30})\Q\E{30}", ".{1000,}", r"\pL"].map(is_large), [true; 4]);
    }

    #[test]
    fn operators_compare_whole_values() {
        assert!(matcher(MatchOp::Equal, "a").matches("a") && !matcher(MatchOp::Equal, "a").matches("ab"));
        assert!(matcher(MatchOp::NotEqual, "a").matches("") && !matcher(MatchOp::NotEqual, "a").matches("a"));
        assert!(matcher(MatchOp::Regex, "a|b").matches("b") && !matcher(MatchOp::Regex, "a|b").matches("ab"));
        assert!(matcher(MatchOp::NotRegex, "a.*").matches("b") && !matcher(MatchOp::NotRegex, "a.*").matches("ab"));
    }

    #[test]
    fn printing_quotes_what_needs_it() {
        assert_eq!(Matcher::equal("a", "x\"y").to_string(), r#"a="x\"y""#);
        assert_eq!(Matcher::new(MatchOp::NotEqual, "a.b", "").unwrap().to_string(), r#""a.b"!="""#);
    }

    fn shape(text: &str) -> Shape {
        Matcher::new(MatchOp::Regex, "l", text).unwrap().shape().into_owned()
    }

    fn texts<T: for<'a> From<&'a str>>(list: &[&str]) -> Vec<T> {
        list.iter().map(|&text| T::from(text)).collect()
    }

    #[test]
    fn a_pattern_matches_the_same_values_once_its_shape_is_known() {
        for pattern in [".*", ".+", "", "a?", "a|b", "a|b.*", "(?i)ab", "a.c", "x(1|2)", "[ab]{2}", "a?b?c?", "x1{1,2}2?"] {
            let (matcher, values) = (matcher(MatchOp::Regex, pattern), ["", "a", "b", "ab", "Ab", "bc", "a\nc", "\n", "x1", "x12"]);
            let before = values.map(|value| matcher.matches(value));
            matcher.shape();
            assert_eq!(values.map(|value| matcher.matches(value)), before, "{pattern}");
        }
    }

    #[test]
    fn literal_patterns_become_seeks() {
        assert_eq!(shape("b|a|a"), Shape::Literals(texts(&["a", "b"])));
        assert_eq!(shape("x(1|2)"), Shape::Literals(texts(&["x1", "x2"])));
        assert_eq!(shape(""), Shape::Literals(texts(&[""])));
        assert_eq!(shape("a?"), Shape::Literals(texts(&["", "a"])));
        assert_eq!(shape("node_.*"), Shape::Prefixes(texts(&["node_"])));
        assert_eq!(shape("(?:ab|a).+"), Shape::Prefixes(texts(&["a"])));
        assert_eq!(shape(".*x"), Shape::Opaque);
        assert_eq!(shape(r"a\b"), Shape::Opaque);
        assert_eq!(shape(".*"), Shape::Everything);
    }

    #[test]
    fn the_literals_of_a_pattern_weigh_about_as_much_as_its_text() {
        assert_eq!(shape(&format!("[a-p]{{3}}{}", "x".repeat(400))), Shape::Opaque);
        let pods: Vec<String> = (0..1400).map(|number| format!("web-{:x}", number * 7919)).collect();
        assert!(matches!(shape(&format!("({}):9100", pods.join("|"))), Shape::Literals(literals) if literals.len() == 1400));
        let numbers = Vec::from_iter((0..4000).map(|number| number.to_string())).join("|");
        assert!(matches!(shape(&numbers), Shape::Literals(literals) if literals.len() == 4000));
        // A long text does not pay for the literals of a small automaton.
        assert_eq!(shape(&format!("[a-p]{{3}}{}[{}]", "x".repeat(200), "y".repeat(50_000))), Shape::Opaque);
    }

    #[test]
    fn the_shape_of_every_small_pattern_agrees_with_the_pattern() {
        let parts = ["", "a", "b?", "[ab]", ".", "a*", "b+", "(a|ab)", "(ab?){2}", "(a|b.*)?", "a{1,2}", "(|b)", "|"];
        let words =
            |length: usize| (0..1_usize << length).map(move |bits| (0..length).map(|at| ['a', 'b'][bits >> at & 1]).collect::<String>());
        let values: Vec<String> = (0..=5_usize).flat_map(words).collect();
        for pattern in parts.into_iter().flat_map(|a| parts.into_iter().flat_map(move |b| parts.map(|c| format!("{a}{b}{c}")))) {
            let (regex, shape) = (go_regex::AnchoredRegex::for_matching(&pattern).unwrap(), shape(&pattern));
            for value in &values {
                let matches = regex.is_match(value);
                match &shape {
                    Shape::Literals(literals) => {
                        assert_eq!(literals.iter().any(|literal| **literal == **value), matches, "{pattern} {value}")
                    }
                    Shape::Prefixes(prefixes) => assert!(!matches || prefixes.iter().any(|p| value.starts_with(p)), "{pattern} {value}"),
                    _ => {}
                }
            }
        }
    }

    #[test]
    fn finding_the_literals_takes_work_in_proportion_to_the_text() {
        // Each group copies all literals.
        assert!(matches!(shape("[a-p]{2}()"), Shape::Literals(literals) if literals.len() == 256));
        assert_eq!(shape(&format!("[a-p]{{2}}{}", "()".repeat(100))), Shape::Opaque);
    }

    #[test]
    fn repetitions_are_literals_only_as_far_as_they_are_bounded() {
        assert_eq!(shape("a{3}b?"), Shape::Literals(texts(&["aaa", "aaab"])));
        assert_eq!(shape("a{2,3}b"), Shape::Prefixes(texts(&["aa"])));
        assert_eq!(shape("a*b"), Shape::Prefixes(texts(&["a", "b"])));
        assert_eq!(shape("a{0,2}"), Shape::Opaque);
        assert_eq!(shape("a.?c|d"), Shape::Prefixes(texts(&["a", "d"])));
    }

    #[test]
    fn a_selection_that_misses_its_deadline_is_discarded() {
        let matchers = [Matcher::new(MatchOp::Regex, "l", ".*x").unwrap()];
        let select = |selectors: &[Vec<Matcher>]| selectors[0][0].matches("x");
        let later = Instant::now() + Duration::from_secs(3600);
        let until = |deadline, is_canceled: bool| {
            Matcher::until(&[&matchers], RegexDeadline::new(deadline, Some(Arc::new(is_canceled.into())), drop), select)
        };
        assert_eq!([until(later, false), until(Instant::now(), false), until(later, true)], [Some(true), None, None]);
    }

    #[test]
    fn a_match_that_may_outlast_a_short_deadline_is_not_begun() {
        // This pattern fails at the first byte, but its size does not say so.
        let matchers = [Matcher::new(MatchOp::Regex, "l", r"\d\w{1000}").unwrap()];
        let value = "-".repeat(16_000);
        let until =
            |time| Matcher::until(&[&matchers], RegexDeadline::new(Instant::now() + time, None, drop), |it| it[0][0].matches(&value));
        assert_eq!([until(SLOW_MATCH_TIME), until(Duration::from_secs(3600))], [None, Some(false)]);
    }

    #[test]
    fn no_automaton_is_built_under_a_short_deadline() {
        let matchers = [Matcher::new(MatchOp::Regex, "l", r"\d\w{1000}").unwrap()];
        let regex = matchers[0].regex().unwrap();
        let shortest = (1..).map(|length| "-".repeat(length)).find(|value| regex.is_slow_for(value)).unwrap();
        assert!(regex.match_time_max(&shortest) < SLOW_MATCH_TIME / 5);
        let deadline = RegexDeadline::new(Instant::now() + SLOW_MATCH_TIME, None, drop);
        assert_eq!(Matcher::until(&[&matchers], deadline, |it| it[0][0].matches(&shortest)), None);
        assert_eq!(regex.slow_search_bytes(), 0);
    }

    #[test]
    fn a_request_parses_a_large_pattern_only_while_it_is_compiled() {
        let is_prepared = |pattern: &str| {
            let matcher = heap::serve_request(Arc::default(), || false, || matcher(MatchOp::Regex, pattern)).unwrap();
            matcher.regex().unwrap().slow_search_bytes() > 0
        };
        let large = "(?:)".repeat(2000);
        assert_eq!([&format!(".*a{large}"), ".*a", &format!("a|b{large}")].map(is_prepared), [true, false, false]);
    }

    #[test]
    fn a_canceled_request_compiles_nothing() {
        let is_compiled =
            |is_canceled| heap::serve_request(Arc::default(), move || is_canceled, || Matcher::new(MatchOp::Regex, "l", "a+").is_ok());
        assert_eq!([false, true].map(is_compiled), [Some(true), Some(false)]);
    }

    #[test]
    fn whole_values_match_and_the_dot_takes_newlines() {
        let re = |text| Matcher::new(MatchOp::Regex, "l", text).unwrap();
        assert!(re("a.c").matches("a\nc"));
        assert!(!re("a").matches("ab"));
        assert!(!re("a|b").matches("ab"));
        assert!(re("a|b").matches("b"));
        assert!(!re("a|b.*").matches("ac"));
        assert!(re("a|b.*").matches("bc"));
        assert!(re("(?i)ab").matches("Ab"));
        assert!(Matcher::new(MatchOp::NotRegex, "l", "a").unwrap().matches(""));
        assert!(Matcher::new(MatchOp::Regex, "l", "(").is_err());
    }
}
