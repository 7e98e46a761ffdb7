//! Matchers of routes, inhibition rules, silences and filters: their text, their JSON and their cost.
//!
//! Alertmanager has two syntaxes. The classic one takes ASCII names and nearly any unquoted value; the UTF-8 one
//! takes any name. Both are tried: if only one succeeds its result counts, and if the results differ the classic one
//! wins, so that old files keep their meaning.

mod classic;
mod utf8;
mod work;

use model::labels::LabelSet;
use model::matcher::{MatchOp, Matcher, PREFIX_BYTES_MAX};
use model::quote::quote;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use self::work::{TooMuchWork, Work};

use self::work::compile_bytes;

/// The cost of checking one label, in steps of [`Work`].
const MATCHER_STEPS: usize = 16;

/// About what the simplest pattern takes, most of which the library does not report.
const PATTERN_BYTES_MIN: usize = 8 << 10;
/// Memory for the patterns of one request.
const REQUEST_PATTERN_BYTES_MAX: usize = 16 << 20;

/// How the error begins for a stored matcher whose pattern does not compile.
pub(super) const UNUSABLE: &str = "unusable matcher";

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

/// Creates a matcher from its name, operator and value, as [`new_matcher`] does.
pub type Make<'a> = dyn FnMut(&str, MatchOp, &str) -> Result<Matcher, String> + 'a;

fn yes() -> bool {
    true
}

impl PlainMatcher {
    fn new(name: impl Into<String>, operator: MatchOp, value: String) -> Self {
        Self { name: name.into(), value, is_regex: operator.is_regex(), is_equal: operator.is_equal() }
    }

    fn compile(self, make: &mut Make<'_>) -> Result<Matcher, String> {
        make(&self.name, MatchOp::new(self.is_equal, self.is_regex), &self.value)
    }
}

/// Writes matchers as the API and the store spell them.
pub fn serialize<S: Serializer>(matchers: &[Matcher], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(matchers.iter().map(|matcher| PlainMatcher::new(&*matcher.name, matcher.op, matcher.value.to_string())))
}

/// The inverse of [`serialize`].
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Matcher>, D::Error> {
    Vec::<PlainMatcher>::deserialize(deserializer)?
        .into_iter()
        .map(|plain| plain.compile(&mut new_matcher).map_err(|error| serde::de::Error::custom(format!("{UNUSABLE}: {error}"))))
        .collect()
}

/// [`serialize`] to a JSON value.
pub fn matchers_json(matchers: &[Matcher]) -> serde_json::Value {
    serialize(matchers, serde_json::value::Serializer).unwrap_or_default()
}

/// Creates a matcher and computes its cost, so that matching does not have to. The errors are those of Go's `regexp`.
pub fn new_matcher(name: &str, operator: MatchOp, value: &str) -> Result<Matcher, String> {
    let matcher = Matcher::new(operator, name, value).map_err(|error| error.to_string())?;
    cache_bytes(&matcher);
    Ok(matcher)
}

/// The memory of its regular expression, plus its compile time expressed in bytes; 0 without one.
pub fn pattern_bytes(matcher: &Matcher) -> usize {
    let Some(regex) = matcher.regex() else { return 0 };
    // It is parsed again for its cost, so a step takes about as long as compiling a byte.
    (regex.memory_bytes() + compile_bytes(&matcher.value).max(regex.parse_steps())).max(PATTERN_BYTES_MIN)
}

/// [`pattern_bytes`], and what its searches may add and keep.
pub fn used_pattern_bytes(matcher: &Matcher) -> usize {
    pattern_bytes(matcher) + cache_bytes(matcher)
}

/// What the searches of its regular expression may keep. A plain list is looked up instead, once this has been called.
pub fn cache_bytes(matcher: &Matcher) -> usize {
    let is_looked_up = matcher.regex().is_some_and(|regex| regex.is_list()) && !matcher.runs_pattern();
    matcher.cost().filter(|_| !is_looked_up).map_or(0, |cost| cost.cache_bytes)
}

/// The steps per byte of a value to reserve for a stored regular expression; 0 without one. It will run on others' alerts, so only a small
/// one is trusted to be as quick as estimated.
pub fn steps_per_byte(matcher: &Matcher) -> usize {
    const FREE_VISITS: usize = 48;
    matcher.cost().map_or(0, |cost| cost.steps_per_byte.max(cost.visits_per_byte.saturating_sub(FREE_VISITS)))
}

/// The steps that it takes regardless of the value.
pub fn fixed_steps(matcher: &Matcher) -> usize {
    MATCHER_STEPS + (matcher.name.len() + matcher.value.len()) / 16
}

/// A prefix of every value that it matches, and a substring of every value that its regular expression matches, of at most
/// [`PREFIX_BYTES_MAX`] bytes each.
pub fn prefix_and_infix(matcher: &Matcher) -> (&[u8], &[u8]) {
    match (matcher.cost(), matcher.op.is_equal()) {
        (_, false) => (&[], &[]),
        (Some(cost), true) => (&cost.prefix, &cost.infix),
        (None, true) => (&matcher.value.as_bytes()[..matcher.value.len().min(PREFIX_BYTES_MAX)], &[]),
    }
}

fn steps(matcher: &Matcher, value: &str) -> usize {
    let running = matcher.cost().filter(|cost| value.as_bytes().starts_with(&cost.prefix));
    fixed_steps(matcher).saturating_add(running.map_or(0, |cost| value.len().saturating_mul(cost.steps_per_byte)))
}

/// A matcher as Alertmanager prints it. Its `Display` is PromQL, which quotes more names and escapes more characters.
pub fn matcher_text(matcher: &Matcher) -> String {
    let Matcher { name, op, value, .. } = matcher;
    if name.contains(utf8::is_reserved) {
        return format!("{}{op}{}", quote(name), quote(value));
    }
    format!("{name}{op}\"{}\"", value.replace('\\', "\\\\").replace('\n', "\\n").replace('"', "\\\""))
}

/// Whether every matcher matches. An empty list matches everything.
pub fn all_match(matchers: &[Matcher], labels: &LabelSet) -> bool {
    matchers.iter().all(|matcher| matcher.matches(labels.get(&matcher.name)))
}

/// Like [`all_match`], but fails before a matcher would exceed the remaining steps. Matchers without a regular expression run first.
pub fn all_match_within(matchers: &[Matcher], labels: &LabelSet, work: &mut Work) -> Result<bool, TooMuchWork> {
    work.spend(matchers.len())?;
    let with_pattern = |wanted: bool| matchers.iter().filter(move |matcher| matcher.op.is_regex() == wanted);
    for matcher in with_pattern(false).chain(with_pattern(true)) {
        let value = labels.get(&matcher.name);
        if !work.matches(matcher, value, steps(matcher, value))? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// `{a="b",c=~"d"}`, as it appears in group keys.
pub fn matchers_text(matchers: &[Matcher]) -> String {
    let texts: Vec<String> = matchers.iter().map(matcher_text).collect();
    format!("{{{}}}", texts.join(","))
}

/// Reads a list of matchers as a configuration gives them: separated by commas, in braces or not.
pub fn parse_matchers(input: &str) -> Result<Vec<Matcher>, String> {
    parse_matchers_with(input, &mut new_matcher)
}

/// [`parse_matchers`] for a caller that limits what is compiled.
pub fn parse_matchers_with(input: &str, make: &mut Make<'_>) -> Result<Vec<Matcher>, String> {
    choose(utf8::parse(input), classic::parse_list(input), make)
}

/// Reads one matcher, as a filter of the API gives it. Braces are rejected.
pub fn parse_matcher(input: &str) -> Result<Matcher, String> {
    if input.starts_with('{') || input.ends_with('}') {
        return Err(format!("unexpected open or close brace: {input}"));
    }
    let one = utf8::parse(input).and_then(|matchers| match matchers.len() {
        1 => Ok(matchers),
        0 => Err("no matchers".to_owned()),
        count => Err(format!("expected 1 matcher, found {count}")),
    });
    let mut matchers = choose(one, classic::parse(input).map(|matcher| vec![matcher]), &mut new_matcher)?;
    matchers.pop().ok_or_else(|| "no matchers".to_owned())
}

/// The classic meaning wins if both syntaxes parse. Regular expressions are compiled only for the one that is used.
fn choose(
    utf8: Result<Vec<PlainMatcher>, String>,
    classic: Result<Vec<PlainMatcher>, String>,
    make: &mut Make<'_>,
) -> Result<Vec<Matcher>, String> {
    let mut compile =
        |matchers: Vec<PlainMatcher>| matchers.into_iter().map(|plain| plain.compile(&mut *make)).collect::<Result<Vec<_>, _>>();
    classic.and_then(&mut compile).or_else(|error| utf8.and_then(&mut compile).map_err(|_| error))
}

/// The total memory of one request's regular expressions. A pattern of a few bytes can compile to megabytes.
#[derive(Default)]
pub struct PatternBudget(usize);

impl PatternBudget {
    /// Compiles a matcher with `make` and charges it to the budget. Fails if there are too many patterns or they are too large.
    pub fn compile(&mut self, text: &str, make: impl FnOnce() -> Result<Matcher, String>) -> Result<Matcher, String> {
        let estimate = compile_bytes(text);
        self.spend(estimate)?;
        let matcher = make()?;
        self.spend(used_pattern_bytes(&matcher).saturating_sub(estimate))?;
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
    fn each_character_whose_case_is_folded_counts_as_a_byte() {
        let matcher = new_matcher("a", MatchOp::Regex, &format!("(?i)[{}]", "\u{100}-\u{2ff}".repeat(1000))).unwrap();
        assert!(pattern_bytes(&matcher) >= 1000 * 0x200);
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
        assert_eq!(parse_matchers(r"a=b\nc").map(|matchers| matchers[0].value.to_string()), Ok("b\nc".to_owned()));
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
        let mut budget = PatternBudget::default();
        assert!((0..3000).any(|_| budget.compile("", || new_matcher("a", MatchOp::Regex, "")).is_err()), "empty ones take memory too");
    }

    #[test]
    fn the_work_of_parsing_a_pattern_is_charged() {
        let class = format!("[{}]{{0}}", String::from_iter(('\u{1000}'..).step_by(2).take(1000)));
        let mut budget = PatternBudget::default();
        let matcher = budget.compile(&class, || new_matcher("a", MatchOp::Regex, &class)).unwrap();
        assert!(pattern_bytes(&matcher) > 4 * compile_bytes(&class));
        assert_eq!(budget.0, used_pattern_bytes(&matcher));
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
            let matcher = new_matcher(&name, MatchOp::new(is_equal, false), &value).unwrap();
            prop_assert_eq!(parse_matchers(&matchers_text(std::slice::from_ref(&matcher))), Ok(vec![matcher]));
        }

        #[test]
        fn any_text_is_read_or_refused(text in any::<String>()) {
            let _ = (parse_matchers(&text), parse_matcher(&text));
        }
    }

    #[test]
    fn matchers_survive_the_store() {
        let matchers = [new_matcher("a", MatchOp::NotRegex, "b|c").unwrap()];
        let mut text = Vec::new();
        serialize(&matchers, &mut serde_json::Serializer::new(&mut text)).unwrap();
        assert_eq!(text, br#"[{"name":"a","value":"b|c","isRegex":true,"isEqual":false}]"#);
        let read = |text: &[u8]| deserialize(&mut serde_json::Deserializer::from_slice(text));
        assert_eq!(read(&text).unwrap(), matchers);
        assert!(read(br#"[{"name":"a","value":"(","isRegex":true}]"#).is_err());
    }
}
