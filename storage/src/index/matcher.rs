//! Label matchers, as the index evaluates them.
//!
//! A series without a label is judged as if the label's value were empty, exactly as Prometheus does.
//! Regular expressions match the whole value, and the dot matches newlines (Prometheus 3). Patterns that
//! stand for a few literal values or begin with literals are recognised, so that the index can seek in
//! its sorted values instead of trying every one.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use go_regex::AnchoredRegex;
use regex_syntax::hir::Hir;
use regex_syntax::hir::literal::{ExtractKind, Extractor};

use crate::fault::{Result, StorageError};

/// Literal values that one pattern may stand for before it is matched by automaton.
const LITERALS_MAX: usize = 4096;
/// The memory of these literals: this much, and so much more for each byte of the pattern.
const LITERAL_BYTES: usize = 8 << 10;
const LITERAL_BYTES_PER_PATTERN_BYTE: usize = 32;
/// A match that may be slow begins only if this much time is left. Deadlines under a lock or on an HTTP thread are shorter.
const SLOW_MATCH_TIME: Duration = Duration::from_millis(50);

/// How a label's value is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SeriesMatchOp {
    /// `=`
    Eq,
    /// `!=`
    Ne,
    /// `=~`, the whole value
    Re,
    /// `!~`, the whole value
    Nre,
}

/// A condition on one label.
#[derive(Clone, Debug)]
pub struct SeriesMatcher {
    name: String,
    op: SeriesMatchOp,
    value: String,
    pattern: Option<Arc<Pattern>>,
    deadline: Option<Arc<RegexDeadline>>,
}

/// A deadline for running regular expressions. After it matchers accept nothing, so their selection must be discarded.
#[derive(Debug)]
pub(crate) struct RegexDeadline {
    at: Instant,
    /// Makes the deadline pass at once.
    is_canceled: Option<Arc<AtomicBool>>,
    is_missed: AtomicBool,
}

impl RegexDeadline {
    pub fn new(at: Instant, is_canceled: Option<Arc<AtomicBool>>) -> Arc<RegexDeadline> {
        Arc::new(RegexDeadline { at, is_canceled, is_missed: AtomicBool::new(false) })
    }

    /// Whether a value was skipped because of the deadline.
    pub fn is_missed(&self) -> bool {
        self.is_missed.load(Ordering::Relaxed)
    }

    /// Whether it is too late to begin a match that may take this long.
    fn is_too_late_for(&self, time: Duration) -> bool {
        let is_canceled = self.is_canceled.as_ref().is_some_and(|flag| flag.load(Ordering::Relaxed));
        if !self.is_missed() && (is_canceled || Instant::now() + time.min(SLOW_MATCH_TIME) >= self.at) {
            self.is_missed.store(true, Ordering::Relaxed);
        }
        self.is_missed()
    }
}

/// A regular expression and what is known about the values it accepts. Compiling one costs more than most selections.
#[derive(Debug)]
pub struct Pattern {
    regex: AnchoredRegex,
    shape: Shape,
}

/// Which values a pattern can accept, as far as the index can seek for them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// Every value, the empty one too (`.*`).
    Everything,
    /// Every value but the empty one (`.+`).
    NonEmpty,
    /// Exactly these values, sorted and unique.
    Literals(Vec<String>),
    /// Only values that begin with one of these, sorted; each must still be tried.
    Prefixes(Vec<String>),
    /// Anything; each value must be tried.
    Opaque,
}

impl SeriesMatcher {
    /// Errors: `Refused` when `value` is not a regular expression although `op` needs one.
    pub fn new(name: impl Into<String>, op: SeriesMatchOp, value: impl Into<String>) -> Result<Self> {
        let value = value.into();
        let pattern = match op {
            SeriesMatchOp::Eq | SeriesMatchOp::Ne => None,
            SeriesMatchOp::Re | SeriesMatchOp::Nre => Some(Arc::new(Pattern::new(&value)?)),
        };
        Ok(Self { name: name.into(), op, value, pattern, deadline: None })
    }

    /// `name =~ pattern`, or `!~` when negated, with a pattern that was compiled before.
    pub fn with_pattern(name: impl Into<String>, pattern: Arc<Pattern>, is_negated: bool) -> Self {
        let op = if is_negated { SeriesMatchOp::Nre } else { SeriesMatchOp::Re };
        Self { name: name.into(), op, value: pattern.regex.pattern().to_owned(), pattern: Some(pattern), deadline: None }
    }

    /// `name = value`.
    pub fn equal(name: impl Into<String>, value: impl Into<String>) -> Self {
        Self { name: name.into(), op: SeriesMatchOp::Eq, value: value.into(), pattern: None, deadline: None }
    }

    /// The label's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The comparison.
    pub fn op(&self) -> SeriesMatchOp {
        self.op
    }

    /// The value or pattern.
    pub fn value(&self) -> &str {
        &self.value
    }

    /// Whether a label with this value (empty: no such label) passes.
    pub fn matches(&self, value: &str) -> bool {
        match self.op {
            SeriesMatchOp::Eq => self.value == value,
            SeriesMatchOp::Ne => self.value != value,
            SeriesMatchOp::Re => self.accepts(value),
            SeriesMatchOp::Nre => !self.accepts(value),
        }
    }

    /// Whether the value equals the operand or matches its pattern, ignoring negation.
    pub(crate) fn accepts(&self, value: &str) -> bool {
        match &self.pattern {
            Some(pattern) => {
                let is_late = self.deadline.as_ref().is_some_and(|deadline| deadline.is_too_late_for(pattern.regex.match_time_max(value)));
                !is_late && pattern.accepts(value)
            }
            None => self.value == value,
        }
    }

    /// Whether values have to be tried with a regular expression.
    pub(crate) fn runs_pattern(&self) -> bool {
        self.pattern.as_ref().is_some_and(|pattern| matches!(pattern.shape, Shape::Prefixes(_) | Shape::Opaque))
    }

    /// Calls `select` with matchers whose regular expressions stop running at `deadline`, or when `is_canceled` is set. `None` if one has
    /// stopped: what was selected is then incomplete.
    pub fn until<R>(
        selectors: &[&[Self]],
        deadline: Instant,
        is_canceled: &Arc<AtomicBool>,
        select: impl FnOnce(&[Vec<Self>]) -> R,
    ) -> Option<R> {
        let deadline = RegexDeadline::new(deadline, Some(Arc::clone(is_canceled)));
        let limited = |matchers: &&[Self]| matchers.iter().map(|matcher| matcher.with_deadline(&deadline)).collect();
        let selected = select(&selectors.iter().map(limited).collect::<Vec<_>>());
        (!deadline.is_missed()).then_some(selected)
    }

    pub(crate) fn with_deadline(&self, deadline: &Arc<RegexDeadline>) -> Self {
        Self { deadline: self.runs_pattern().then(|| Arc::clone(deadline)), ..self.clone() }
    }

    pub(crate) fn has_missed_deadline(&self) -> bool {
        self.deadline.as_ref().is_some_and(|deadline| deadline.is_missed())
    }

    /// Matchers that select the same series as `matchers` and run no pattern. `values_of` returns all values of a label name.
    ///
    /// All patterns of one name become a single list of the values that pass them, so the result is at most as large as these values,
    /// however many patterns there are.
    pub(crate) fn without_patterns(matchers: &[Self], values_of: impl Fn(&str) -> Vec<Arc<str>>) -> Vec<Self> {
        let mut plain = Vec::new();
        let mut by_name: BTreeMap<&str, Vec<&Self>> = BTreeMap::new();
        for matcher in matchers {
            match matcher.runs_pattern() {
                true => by_name.entry(&matcher.name).or_default().push(matcher),
                false => plain.push(matcher.clone()),
            }
        }
        for (name, group) in by_name {
            let values = values_of(name);
            let tried = values.iter().map(|value| &**value).chain([""]).take_while(|_| !group[0].has_missed_deadline());
            let passing = tried.filter(|value| group.iter().all(|it| it.matches(value)));
            let mut literals: Vec<String> = passing.map(str::to_owned).collect();
            literals.sort_unstable();
            // Only the shape is looked at, never the regular expression.
            let pattern =
                group[0].pattern.as_ref().map(|it| Arc::new(Pattern { regex: it.regex.clone(), shape: Shape::Literals(literals) }));
            plain.push(Self { op: SeriesMatchOp::Re, pattern, deadline: None, ..group[0].clone() });
        }
        plain
    }

    /// Whether the operator is a negation.
    pub(crate) fn is_negated(&self) -> bool {
        matches!(self.op, SeriesMatchOp::Ne | SeriesMatchOp::Nre)
    }

    /// Where the accepted values can be found.
    pub(crate) fn shape(&self) -> Cow<'_, Shape> {
        match &self.pattern {
            Some(pattern) => Cow::Borrowed(&pattern.shape),
            None => Cow::Owned(Shape::Literals(vec![self.value.clone()])),
        }
    }
}

impl Pattern {
    /// Errors: `Refused` when `text` is not a regular expression, or too large a one.
    pub fn new(text: &str) -> Result<Self> {
        AnchoredRegex::for_matching(text).map(Self::from).map_err(|error| StorageError::Refused(error.to_string()))
    }

    fn accepts(&self, value: &str) -> bool {
        match &self.shape {
            Shape::Everything => true,
            Shape::NonEmpty => !value.is_empty(),
            Shape::Literals(literals) => literals.binary_search_by(|literal| literal.as_str().cmp(value)).is_ok(),
            Shape::Prefixes(_) | Shape::Opaque => self.regex.is_match(value),
        }
    }
}

impl From<AnchoredRegex> for Pattern {
    fn from(regex: AnchoredRegex) -> Self {
        let shape = match regex.pattern() {
            ".*" => Shape::Everything,
            ".+" => Shape::NonEmpty,
            _ => regex.tree().map_or(Shape::Opaque, |tree| Shape::of(&tree)),
        };
        let fits = shape.bytes() <= LITERAL_BYTES + LITERAL_BYTES_PER_PATTERN_BYTE * regex.pattern().len();
        Self { regex, shape: if fits { shape } else { Shape::Opaque } }
    }
}

impl Shape {
    fn bytes(&self) -> usize {
        match self {
            Self::Literals(texts) | Self::Prefixes(texts) => texts.iter().map(|text| size_of::<String>() + text.len()).sum(),
            Self::Everything | Self::NonEmpty | Self::Opaque => 0,
        }
    }

    fn of(tree: &Hir) -> Self {
        if !tree.properties().look_set().is_empty() {
            // Assertions are invisible to the extraction of literals below.
            return Self::Opaque;
        }
        let mut extractor = Extractor::new();
        extractor.kind(ExtractKind::Prefix).limit_total(LITERALS_MAX).limit_literal_len(512).limit_class(64).limit_repeat(64);
        let sequence = extractor.extract(tree);
        let Some(literals) = sequence.literals() else {
            return Self::Opaque;
        };
        let texts = literals.iter().map(|literal| String::from_utf8(literal.as_bytes().to_vec()));
        let Ok(mut texts) = texts.collect::<Result<Vec<_>, _>>() else {
            return Self::Opaque;
        };
        texts.sort_unstable();
        texts.dedup();
        if sequence.is_exact() {
            Self::Literals(texts)
        } else if texts.iter().all(|text| !text.is_empty()) {
            Self::Prefixes(without_extensions(texts))
        } else {
            Self::Opaque
        }
    }
}

/// Drops every prefix that begins with another one, so that the ranges they span do not overlap.
fn without_extensions(sorted: Vec<String>) -> Vec<String> {
    let mut kept: Vec<String> = Vec::new();
    for text in sorted {
        if kept.last().is_none_or(|last| !text.starts_with(last.as_str())) {
            kept.push(text);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shape(text: &str) -> Shape {
        SeriesMatcher::new("l", SeriesMatchOp::Re, text).unwrap().shape().into_owned()
    }

    fn texts(list: &[&str]) -> Vec<String> {
        list.iter().map(|text| text.to_string()).collect()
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
    }

    #[test]
    fn a_selection_that_misses_its_deadline_is_discarded() {
        let matchers = [SeriesMatcher::new("l", SeriesMatchOp::Re, ".*x").unwrap()];
        let select = |selectors: &[Vec<SeriesMatcher>]| SeriesMatcher::without_patterns(&selectors[0], |_| vec!["x".into()]).len();
        let later = Instant::now() + std::time::Duration::from_secs(3600);
        let until = |deadline, is_canceled: bool| SeriesMatcher::until(&[&matchers], deadline, &Arc::new(is_canceled.into()), select);
        assert_eq!([until(later, false), until(Instant::now(), false), until(later, true)], [Some(1), None, None]);
    }

    #[test]
    fn a_match_that_may_outlast_a_short_deadline_is_not_begun() {
        // This pattern fails at the first byte, but its size does not say so.
        let matchers = [SeriesMatcher::new("l", SeriesMatchOp::Re, r"\d\w{1000}").unwrap()];
        let value = "-".repeat(16_000);
        let until = |time| SeriesMatcher::until(&[&matchers], Instant::now() + time, &Arc::default(), |it| it[0][0].matches(&value));
        assert_eq!([until(SLOW_MATCH_TIME), until(Duration::from_secs(3600))], [None, Some(false)]);
    }

    #[test]
    fn whole_values_match_and_the_dot_takes_newlines() {
        let re = |text| SeriesMatcher::new("l", SeriesMatchOp::Re, text).unwrap();
        assert!(re("a.c").matches("a\nc"));
        assert!(!re("a").matches("ab"));
        assert!(!re("a|b").matches("ab"));
        assert!(re("a|b").matches("b"));
        assert!(!re("a|b.*").matches("ac"));
        assert!(re("a|b.*").matches("bc"));
        assert!(re("(?i)ab").matches("Ab"));
        assert!(SeriesMatcher::new("l", SeriesMatchOp::Nre, "a").unwrap().matches(""));
        assert!(SeriesMatcher::new("l", SeriesMatchOp::Re, "(").is_err());
    }
}
