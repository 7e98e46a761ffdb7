//! Regular expressions as Go's `regexp` parses them. The query language, the index and templates use this one parser, so that they agree on
//! every pattern.
//!
//! The syntax is that of Go's `regexp`, which is RE2: `syntax` reads it into the intermediate form of the `regex` family of crates, which
//! then does the matching in time linear in the text. The differences between the two syntaxes are many and subtle (`\d` is ASCII only,
//! `\<` a plain character, `[a&&b]` a plain class, `{` may be a literal), so a pattern is never passed to the other parser.

mod class;
mod syntax;
mod template;
mod cache;
mod lazy_dfa;
mod captures;
mod search;

use std::convert::Infallible;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use regex_automata::dfa::{StartKind, dense};
use regex_automata::nfa::thompson::{self, NFA, WhichCaptures};
use regex_automata::util::captures::Captures;
use regex_automata::util::primitives::NonMaxUsize;
use regex_automata::{Input, PatternID, meta};
use regex_syntax::hir::{Hir, Look};

use cache::Caches;
pub use cache::{set_search_cache_bytes_max, shrink_search_caches};
use captures::QuickSearch;
use lazy_dfa::{InterruptibleSearch, is_cache_too_small};
pub use search::{SearchRegex, is_large};

/// A pattern longer than this is rejected.
pub const PATTERN_BYTES_MAX: usize = 256 << 10;

/// The compiled automaton of one pattern may take this much memory.
pub const COMPILED_BYTES_MAX: usize = 10 << 20;

/// A search with one pattern may take this much memory. See [`search_bytes`].
const SEARCH_BYTES_MAX: usize = 64 << 20;

/// The states of the lazy DFA that a search builds, and that its pattern keeps, may take this much memory, and so much more for each
/// byte of the pattern. The library's default of 2 MiB would let a request of 1 500 short patterns take gigabytes.
const DFA_BYTES: usize = 64 << 10;
const DFA_BYTES_PER_PATTERN_BYTE: usize = 64;
const DFA_BYTES_MAX: usize = 2 << 20;

/// Only a pattern with at most so many bytes and steps of parsing gets a one-pass DFA, which finds groups faster. No limit of the library
/// bounds the time to build one.
const ONE_PASS_SIZE_MAX: usize = 1 << 10;

/// The work of finding groups is the length of the value times [`search_bytes`]; a unit takes a nanosecond at worst. Up to this much, a
/// small pattern backtracks, which takes up to two bytes a unit.
const BACKTRACK_WORK_MAX: usize = 4 << 20;
/// With more work than this, a search can be stopped.
const UNCHECKED_WORK_MAX: usize = 32 << 20;

/// A regular expression that matches a whole value or nothing; the dot matches newlines too, as in Prometheus 3.
#[derive(Clone)]
pub struct AnchoredRegex {
    pattern: String,
    compiled: meta::Regex,
    caches: Caches<meta::Cache>,
    /// Built for the first match that may be slow.
    interruptible: OnceLock<Option<Arc<InterruptibleSearch>>>,
    /// Built for the first search that may be slow, or by [`Self::prepare_slow_search`].
    nfa: OnceLock<Option<NFA>>,
    /// Built for the first search for groups.
    quick: OnceLock<Option<QuickSearch>>,
    compiled_bytes: usize,
    parse_steps: usize,
    /// The names of groups with their numbers, from the left. Several groups may share a name.
    names: Arc<[(String, usize)]>,
}

/// Why a pattern was rejected, with the message of Go's `regexp/syntax`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("error parsing regexp: {0}")]
pub struct RegexError(pub String);

/// Parses a pattern without compiling it. `None` if it is invalid.
pub fn tree(pattern: &str) -> Option<Hir> {
    syntax::parse(pattern).ok().map(|parsed| parsed.hir)
}

impl AnchoredRegex {
    pub fn new(pattern: &str) -> Result<Self, RegexError> {
        Self::with_captures(pattern, syntax::parse(pattern)?.with_repetitions()?, WhichCaptures::All)
    }

    /// For [`Self::is_match`] alone: groups capture nothing, so there may be any number of them.
    pub fn for_matching(pattern: &str) -> Result<Self, RegexError> {
        Self::with_captures(pattern, syntax::parse(pattern)?.with_repetitions()?, WhichCaptures::Implicit)
    }

    /// [`Self::for_matching`] without the limit on the work of repetitions: every version must apply a log entry alike.
    pub fn of_log(pattern: &str) -> Result<Self, RegexError> {
        Self::with_captures(pattern, syntax::parse(pattern)?, WhichCaptures::Implicit)
    }

    fn with_captures(pattern: &str, parsed: syntax::Parsed, captures: WhichCaptures) -> Result<Self, RegexError> {
        let compiled = compile(&anchored(parsed.hir), captures, pattern.len(), parsed.steps)?;
        Ok(Self {
            pattern: pattern.to_owned(),
            compiled_bytes: compiled.memory_usage(),
            parse_steps: parsed.steps,
            compiled,
            caches: Caches::default(),
            interruptible: OnceLock::new(),
            nfa: OnceLock::new(),
            quick: OnceLock::new(),
            names: parsed.names.into(),
        })
    }

    /// The expression as a tree, without the anchors around it: the index looks for literals in it.
    pub fn tree(&self) -> Option<Hir> {
        tree(&self.pattern)
    }

    /// The pattern as it was given.
    pub fn pattern(&self) -> &str {
        &self.pattern
    }

    /// The approximate memory of the compiled pattern and of a search with it.
    pub fn memory_bytes(&self) -> usize {
        self.pattern.len() + search_bytes(&self.compiled)
    }

    /// The work of parsing and compiling it that neither its length nor its memory shows, in steps of about ten nanoseconds.
    pub fn parse_steps(&self) -> usize {
        self.parse_steps
    }

    /// What to charge a request for this pattern: its memory, a byte for each step of parsing it, and [`Self::usual_cache_bytes`].
    pub fn cost_bytes(&self) -> usize {
        self.memory_bytes() + self.parse_steps + self.usual_cache_bytes()
    }

    /// An estimate of what one thread's searches keep: a state for each byte of the pattern. With repetitions, other than `.*` between
    /// literals, it is at least a quarter of [`Self::cache_bytes_max`].
    pub fn usual_cache_bytes(&self) -> usize {
        let pattern = self.pattern.replace("(?:", "(");
        let literals = pattern.replace(".*", "").replace(".+", "");
        let may_grow = pattern.contains(['*', '+', '?', '{']) && literals.contains(['*', '+', '?', '{', '.', '[', '|', '\\']);
        let states = if self.is_list() { 0 } else { self.pattern.len() };
        let of_literals = (states * self.state_bytes()).min(dfa_bytes(self.pattern.len()));
        of_literals.max(if may_grow { self.cache_bytes_max() / 4 } else { 0 })
    }

    /// Whether it is a plain list of values, as Grafana's variables make them. An index looks those up, and never searches with them.
    pub fn is_list(&self) -> bool {
        is_list(&self.pattern)
    }

    /// About the memory of one state of the lazy DFA: a transition for each range of bytes that the pattern tells apart.
    pub fn state_bytes(&self) -> usize {
        const RANGES_OF_UTF8: usize = 16;
        let mut is_used = [false; 256];
        self.pattern.bytes().for_each(|byte| is_used[usize::from(byte)] = true);
        // Escapes can name any byte.
        let escapes = self.pattern.matches('\\').count();
        let ranges = RANGES_OF_UTF8 + 2 * (escapes + is_used.into_iter().filter(|is_used| *is_used).count());
        size_of::<u32>() * ranges.min(256).next_power_of_two()
    }

    /// The most memory that the lazy DFAs of one thread's searches may keep.
    pub fn cache_bytes_max(&self) -> usize {
        2 * dfa_bytes(self.pattern.len())
    }

    /// About the longest that [`Self::is_match`] can take for `value`, if every byte visits every state. It cannot be interrupted, so
    /// whoever has a deadline asks before. Usual patterns are thousands of times faster.
    pub fn match_time_max(&self, value: &str) -> Duration {
        const VISITED_BYTES_PER_NANOSECOND: u64 = 4;
        Duration::from_nanos((value.len() as u64).saturating_mul(self.compiled_bytes as u64) / VISITED_BYTES_PER_NANOSECOND)
    }

    /// Whether all states of its DFA fit into the cache of a search. [`Self::is_match`] then takes a few nanoseconds a byte, whatever the
    /// value. It builds the DFA to find out, which can take milliseconds.
    pub fn has_small_dfa(&self) -> bool {
        let limit = Some(DFA_BYTES / 2);
        let Some(tree) = self.tree() else { return false };
        let nfa_limits = thompson::Config::new().nfa_size_limit(limit).which_captures(WhichCaptures::None);
        let dfa_limits = dense::Config::new().start_kind(StartKind::Anchored).dfa_size_limit(limit).determinize_size_limit(limit);
        let nfa = thompson::Compiler::new().configure(nfa_limits).build_from_hir(&anchored(tree));
        nfa.is_ok_and(|nfa| dense::Builder::new().configure(dfa_limits).build_from_nfa(&nfa).is_ok())
    }

    /// Whether the whole of `value` matches.
    pub fn is_match(&self, value: &str) -> bool {
        let input = Input::new(value).earliest(true);
        self.caches.with(|| self.compiled.create_cache(), |cache| self.compiled.search_half_with(cache, &input).is_some())
    }

    /// Like [`Self::is_match`]. A match that may be slow calls `check` every few milliseconds at least, and ends with its error.
    pub fn try_match<E>(&self, value: &str, check: impl Fn() -> Result<(), E>) -> Result<bool, E> {
        let search = self.is_slow_for(value).then(|| self.interruptible()).flatten();
        search.and_then(|search| search.is_match(value, check)).unwrap_or_else(|| Ok(self.is_match(value)))
    }

    /// Whether [`Self::try_match`] uses a second automaton for `value`. It may have to build that first, so do not call it under a lock.
    pub fn is_slow_for(&self, value: &str) -> bool {
        value.len().saturating_mul(self.compiled_bytes) > UNCHECKED_WORK_MAX
    }

    /// If the pattern [`is_large`], parses and compiles it for slow searches now, so that no search has to. That needs the time and the
    /// memory of the constructor once more.
    pub fn prepare_slow_search(&self) {
        if is_large(&self.pattern) {
            self.nfa();
        }
    }

    /// The memory that slow searches have added to [`Self::memory_bytes`] so far, without their caches.
    pub fn slow_search_bytes(&self) -> usize {
        self.nfa.get().and_then(Option::as_ref).map_or(0, NFA::memory_usage)
    }

    fn nfa(&self) -> Option<&NFA> {
        self.nfa.get_or_init(|| self.build_nfa()).as_ref()
    }

    fn interruptible(&self) -> Option<&InterruptibleSearch> {
        let build = || InterruptibleSearch::new(self.nfa()?.clone(), dfa_bytes(self.pattern.len())).map(Arc::new);
        self.interruptible.get_or_init(build).as_deref()
    }

    /// Replaces the whole of `value`, if it matches, by `template`, in which `$1`, `${1}`, `$name` and `${name}` stand for groups and `$$`
    /// for a dollar sign. A name extends over all following letters, digits and underscores. An unknown name or an unmatched group expands
    /// to nothing.
    ///
    /// A short template can produce a long string. For untrusted templates or values use [`Self::try_replace`].
    pub fn replace(&self, value: &str, template: &str) -> Option<String> {
        let Ok(replaced) = self.try_replace(value, template, |_| Ok::<(), Infallible>(()));
        replaced
    }

    /// Like [`Self::replace`], but calls `reserve` with the result's length in bytes before allocating it, and passes on its error.
    pub fn try_replace<E>(&self, value: &str, template: &str, reserve: impl FnOnce(usize) -> Result<(), E>) -> Result<Option<String>, E> {
        self.replace_interruptibly(value, template, || Ok(()), reserve)
    }

    /// Like [`Self::try_replace`], and calls `check` as [`Self::try_match`] does.
    pub fn replace_interruptibly<E>(
        &self,
        value: &str,
        template: &str,
        check: impl Fn() -> Result<(), E>,
        reserve: impl FnOnce(usize) -> Result<(), E>,
    ) -> Result<Option<String>, E> {
        let groups = self.groups(value, check)?;
        groups.is_match().then(|| template::expand(template, value, &groups, &self.names, reserve)).transpose()
    }

    fn groups<E>(&self, value: &str, check: impl Fn() -> Result<(), E>) -> Result<Captures, E> {
        let mut groups = self.compiled.create_captures();
        let work = value.len().saturating_mul(search_bytes(&self.compiled));
        // Matching without groups is much faster, so it comes first.
        let is_match = match self.quick_search() {
            _ if groups.group_info().all_group_len() == 1 => {
                groups.slots_mut().copy_from_slice(&[0, value.len()].map(NonMaxUsize::new));
                Some(self.try_match(value, check)?)
            }
            Some(QuickSearch::OnePass) => None,
            Some(QuickSearch::Backtracker(backtracker)) if work <= BACKTRACK_WORK_MAX => {
                if self.is_match(value) {
                    captures::backtrack(backtracker, value, groups.slots_mut())
                } else {
                    Some(false)
                }
            }
            _ if work <= UNCHECKED_WORK_MAX => None,
            _ => match self.nfa() {
                Some(nfa) => Some(self.try_match(value, &check)? && captures::search_interruptibly(nfa, value, groups.slots_mut(), check)?),
                None => None,
            },
        };
        match is_match {
            Some(is_match) => groups.set_pattern(is_match.then_some(PatternID::ZERO)),
            None => {
                let search = |cache: &mut _| self.compiled.search_captures_with(cache, &Input::new(value), &mut groups);
                self.caches.with(|| self.compiled.create_cache(), search);
            }
        }
        Ok(groups)
    }

    fn quick_search(&self) -> Option<&QuickSearch> {
        let may_have_one = || self.compiled.get_config().get_onepass() && self.compiled.captures_len() > 1;
        self.quick.get_or_init(|| may_have_one().then(|| QuickSearch::of(self.build_nfa()?))?).as_ref()
    }

    /// The library does not show the one that it has built.
    fn build_nfa(&self) -> Option<NFA> {
        let config = thompson::Config::new().which_captures(self.compiled.get_config().get_which_captures());
        thompson::Compiler::new().configure(config).build_from_hir(&anchored(self.tree()?)).ok()
    }
}

impl RegexError {
    fn too_large() -> RegexError {
        RegexError("expression too large".to_owned())
    }
}

/// A pattern that matches exactly `text`, like Go's `regexp.QuoteMeta`.
pub fn quote_meta(text: &str) -> String {
    regex_syntax::escape(text)
}

/// About the most memory that the syntax tree of `pattern` takes while it is built: when it is compiled, and by [`AnchoredRegex::tree`].
pub fn parse_bytes_max(pattern: &str) -> usize {
    const NODE_BYTES: usize = 320;
    let pattern = &pattern[..pattern.floor_char_boundary(PATTERN_BYTES_MAX)];
    // Each character is a node, until its alternative ends and they are joined to one literal.
    let lengths = pattern.split('|').map(str::len);
    NODE_BYTES * if is_list(pattern) { lengths.clone().count() + lengths.max().unwrap_or(0) } else { pattern.len() }
}

fn is_list(pattern: &str) -> bool {
    let unescaped = pattern.replace(r"\\", "").replace(r"\.", "").replace(r"\-", "").replace(r"\/", "");
    !unescaped.contains(['.', '[', '*', '+', '?', '{', '^', '$', '\\']) && unescaped.matches('(').count() <= 1
}

fn anchored(tree: Hir) -> Hir {
    Hir::concat(vec![Hir::look(Look::Start), tree, Hir::look(Look::End)])
}

fn dfa_bytes(pattern_bytes: usize) -> usize {
    (DFA_BYTES + DFA_BYTES_PER_PATTERN_BYTE * pattern_bytes).min(DFA_BYTES_MAX)
}

fn compile(tree: &Hir, captures: WhichCaptures, pattern_bytes: usize, parse_steps: usize) -> Result<meta::Regex, RegexError> {
    let is_one_pass = matches!(captures, WhichCaptures::All) && pattern_bytes + parse_steps <= ONE_PASS_SIZE_MAX;
    let build = |cache_bytes| {
        let limits = meta::Config::new().nfa_size_limit(Some(COMPILED_BYTES_MAX)).hybrid_cache_capacity(cache_bytes);
        // The backtracker's memory grows with the value, and stays with the pattern. That of the other engines depends on the pattern alone.
        let engines = limits.which_captures(captures).onepass(is_one_pass).backtrack(false);
        let compiled = meta::Builder::new().configure(engines).build_from_hir(tree).ok();
        compiled.filter(|compiled| search_bytes(compiled) <= SEARCH_BYTES_MAX).ok_or_else(RegexError::too_large)
    };
    let compiled = build(dfa_bytes(pattern_bytes))?;
    if !is_cache_too_small(tree, captures, compiled.memory_usage(), dfa_bytes(pattern_bytes)) {
        return Ok(compiled);
    }
    drop(compiled);
    // Without a lazy DFA.
    build(0)
}

/// A search keeps the position of every capture group for every state of the automaton.
fn search_bytes(compiled: &meta::Regex) -> usize {
    // `captures_len` would also count groups that capture nothing.
    let groups = compiled.group_info().all_group_len().saturating_sub(1);
    compiled.memory_usage().saturating_mul(groups.max(1))
}

impl fmt::Debug for AnchoredRegex {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "AnchoredRegex({:?})", self.pattern)
    }
}

impl PartialEq for AnchoredRegex {
    fn eq(&self, other: &Self) -> bool {
        self.pattern == other.pattern
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, value: &str) -> bool {
        AnchoredRegex::new(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}")).is_match(value)
    }

    #[test]
    fn the_whole_value_matches_or_nothing() {
        assert!(matches("a|b", "b") && !matches("a|b", "ab"));
        assert!(matches("", "") && !matches("", "a") && matches("a*", ""));
        assert!(matches("^a$", "a") && matches(r"\Aa\z", "a"));
    }

    #[test]
    fn the_dot_matches_newlines_unless_told_otherwise() {
        assert!(matches("a.b", "a\nb") && !matches("(?-s)a.b", "a\nb") && !matches("(?-s:a.)b", "a\nb"));
        assert!(matches("[^x]", "\n"));
    }

    #[test]
    fn what_go_and_rust_read_differently_is_read_as_in_go() {
        assert!(!matches(r"\d", "٣") && matches(r"\d", "3") && !matches(r"\w", "é") && !matches(r"\s", "\u{a0}"));
        assert!(matches(r"\<a\>", "<a>"), "escaped punctuation is itself");
        assert!(matches("a{", "a{") && matches("a{,2}", "a{,2}") && matches("{}", "{}") && matches("a{2,1x}", "a{2,1x}"));
        assert!(matches("[a&&b]", "&") && matches("[a~~b]", "~") && matches("[[a]", "[") && matches("[+--]", ",") && matches("[a-]", "-"));
        assert!(matches(r"\Qa.b*\E+", "a.b**") && matches(r"\Qa.b", "a.b"));
        assert!(matches(r"\123\x41\x{1F600}\a\f\v", "SA\u{1F600}\u{7}\u{c}\u{b}"));
        assert!(matches("]", "]") && matches("[]a]", "]") && matches("[^]a]", "b"));
        assert!(matches("a-b_c:d/e#f g", "a-b_c:d/e#f g"));
    }

    #[test]
    fn flags_last_to_the_end_of_their_group() {
        assert!(matches("(?i)straße", "STRAßE") && matches("(?i:k)", "\u{212a}"));
        assert!(matches("a(?i)b|c", "C") && !matches("(a(?i)b)c", "abC"));
        assert!(matches("(?i)[a-c]", "B") && !matches("(?i)[^a-c]", "B"));
        assert!(matches("(?m)a$\n^b", "a\nb") && !matches("a$\n^b", "a\nb"));
    }

    #[test]
    fn classes_have_names() {
        assert!(matches("[[:alpha:]]+", "abC") && matches("[[:^alpha:]_]", "_") && !matches("[[:^alpha:]]", "a"));
        assert!(matches(r"\p{Greek}\pL\PL\p{^Lu}", "αé1a") && matches(r"[\d\-\]]+", "1-]"));
        assert!(matches(r"[\p{Lu}\D]", "x") && !matches(r"[^\D]", "x"));
    }

    #[test]
    fn refusals_are_in_the_words_of_go() {
        let cases = [
            ("a(", "missing closing ): `a(`"),
            ("a)", "unexpected ): `a)`"),
            ("[a", "missing closing ]: `[a`"),
            ("*a", "missing argument to repetition operator: `*`"),
            ("(|*)", "missing argument to repetition operator: `*`"),
            ("a**", "invalid nested repetition operator: `**`"),
            ("a*+", "invalid nested repetition operator: `*+`"),
            ("a{2}{3}", "invalid nested repetition operator: `{2}{3}`"),
            ("a{1001}", "invalid repeat count: `{1001}`"),
            ("a{2,1}", "invalid repeat count: `{2,1}`"),
            ("(a{100}){11}", "invalid repeat count: `{11}`"),
            (r"a\", "trailing backslash at end of expression: ``"),
            (r"\8", "invalid escape sequence: `\\8`"),
            (r"\1", "invalid escape sequence: `\\1`"),
            (r"\y", "invalid escape sequence: `\\y`"),
            (r"\x{110000}", "invalid escape sequence: `\\x{110000`"),
            ("[b-a]", "invalid character class range: `b-a`"),
            ("[[:wat:]]", "invalid character class range: `[:wat:]`"),
            (r"\p{Wat}", "invalid character class range: `\\p{Wat}`"),
            ("(?P<n", "invalid named capture: `(?P<n`"),
            ("(?P<1-2>a)", "invalid named capture: `(?P<1-2>`"),
            ("(?<n>a)(?=b)", "invalid or unsupported Perl syntax: `(?=`"),
            ("(?q)", "invalid or unsupported Perl syntax: `(?q`"),
            ("(?i", "missing closing ): `(?i`"),
        ];
        for (pattern, why) in cases {
            let error = AnchoredRegex::new(pattern).expect_err(pattern);
            assert_eq!(error.to_string(), format!("error parsing regexp: {why}"), "{pattern}");
        }
    }

    #[test]
    fn large_and_deep_patterns_are_refused() {
        assert!(AnchoredRegex::new(&"(".repeat(100_000)).is_err());
        assert!(AnchoredRegex::new(&format!("{}a{}", "(".repeat(400), ")".repeat(400))).is_err());
        assert!(AnchoredRegex::new(r"(\pL{1000}|\pN{1000}){1}").is_err());
        assert!(AnchoredRegex::new(&"a".repeat(PATTERN_BYTES_MAX + 1)).is_err());
        assert!(AnchoredRegex::new(&vec!["service-name"; 10_000].join("|")).is_ok());
    }

    #[test]
    fn repetitions_nest_no_deeper_without_parentheses_than_with_them() {
        for between in ["(?i)", r"\Q\E"] {
            let stacked = |count: usize| format!("{between}*").repeat(count);
            assert!(matches(&format!("a{}", stacked(400)), "aa"));
            for pattern in [format!("a{}", stacked(600)), format!("{}a{}", "(".repeat(30), format!("{})", stacked(30)).repeat(30))] {
                assert!(AnchoredRegex::for_matching(&pattern).is_err_and(|error| error.0.starts_with("expression nests too deeply")));
            }
        }
        let deepest = format!("{}a*{}", "(b|c".repeat(250), ")*".repeat(250));
        assert!(AnchoredRegex::for_matching(&deepest).is_ok_and(|regex| regex.is_match("ccb")));
    }

    #[test]
    fn the_memory_of_a_search_does_not_grow_with_the_value() {
        let regex = AnchoredRegex::new("(.*):(.*)").unwrap().compiled;
        let [short, long] = [10, 10_000].map(|length| {
            let (mut cache, value) = (regex.create_cache(), format!("{}:80", "h".repeat(length)));
            regex.search_captures_with(&mut cache, &regex_automata::Input::new(&value), &mut regex.create_captures());
            cache.memory_usage()
        });
        assert_eq!(short, long);
    }

    #[test]
    fn an_interruptible_search_agrees_with_the_library() {
        let parts = ["", "a", "é?", ".", "a*?", "(a|aé)+", r"\b", r"\B", "(?m:$)", "^", "|"];
        let values = ["", "a", "é", "aé", "a\n", "\na", "aaaaaaaé", "aaaaaaaaaaaaaaaaa", "-aaaaaaaaaaaaaaaa"];
        for pattern in parts.into_iter().flat_map(|a| parts.into_iter().flat_map(move |b| parts.map(|c| format!("{a}{b}{c}")))) {
            let regex = AnchoredRegex::new(&pattern).unwrap();
            let search = InterruptibleSearch::new(regex.build_nfa().unwrap(), 0).unwrap();
            for value in values {
                assert_eq!(search.is_match(value, || Ok::<_, ()>(())), Some(Ok(regex.is_match(value))), "{pattern} on {value:?}");
            }
        }
    }

    #[test]
    fn a_match_that_may_be_slow_can_be_stopped_midway() {
        let (regex, checks) = (AnchoredRegex::for_matching(r"-*\w{1000}").unwrap(), std::cell::Cell::new(0));
        let check = || if checks.replace(checks.get() + 1) < 100 { Ok(()) } else { Err("stop") };
        assert_eq!([100_000, 10].map(|length| regex.try_match(&"-".repeat(length), check)), [Err("stop"), Ok(false)]);
    }

    #[test]
    fn a_pattern_whose_cache_would_be_tight_gets_no_lazy_dfa() {
        let has_cache = |thousands: usize| {
            let regex = AnchoredRegex::for_matching(&"[ab]{1000}".repeat(thousands)).unwrap();
            assert!(regex.is_match(&"a".repeat(1000 * thousands)));
            regex.compiled.create_cache().memory_usage() > 0
        };
        assert_eq!([1, 2, 3].map(has_cache), [true, false, false]);
    }

    #[test]
    fn a_short_pattern_keeps_a_small_cache() {
        let regex = AnchoredRegex::for_matching(".*[0-7].{20}[g-z]").unwrap();
        let mut cache = regex.compiled.create_cache();
        for number in 1..300u128 {
            let value = format!("{:040x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835));
            assert!(regex.compiled.search_half_with(&mut cache, &regex_automata::Input::new(&value)).is_none());
            assert!(cache.memory_usage() < 256 << 10, "{} bytes", cache.memory_usage());
        }
    }

    #[test]
    fn only_small_patterns_that_capture_get_a_one_pass_dfa() {
        let may_get_one = |regex: Result<AnchoredRegex, RegexError>| regex.unwrap().compiled.get_config().get_onepass();
        assert!(may_get_one(AnchoredRegex::new(r"([^:]+)(?::\d+)?;(\d+)")));
        assert!(!may_get_one(AnchoredRegex::for_matching("(a)b")) && !may_get_one(AnchoredRegex::of_log("(a)b")));
        assert!(!may_get_one(AnchoredRegex::new("(abc){1000}")) && !may_get_one(AnchoredRegex::new(&format!("(a){}", "b".repeat(2000)))));
    }

    #[test]
    fn a_matcher_may_have_hundreds_of_groups() {
        let hosts: Vec<String> = (0..400).map(|number| format!(r"(web-{number}\.example\.org:.*)")).collect();
        assert!(AnchoredRegex::for_matching(&hosts.join("|")).is_ok_and(|regex| regex.is_match("web-399.example.org:80")));
    }

    #[test]
    fn ignoring_case_is_bounded() {
        let wide = |count| AnchoredRegex::new(&format!("(?i)[{}]", " -\u{10ffff}".repeat(count)));
        assert!(wide(2).is_ok() && wide(100).is_err());
    }

    #[test]
    fn merging_alternatives_and_groups_counts_as_work() {
        let steps = |pattern: &str| AnchoredRegex::for_matching(pattern).unwrap().parse_steps;
        let classes: Vec<String> = (1..=200).map(|number| format!(r"[\x{{{number}0}}\x{{{number}2}}]")).collect();
        assert!(steps(&classes.join("|")) > 200 * 200);
        assert!(steps(&format!("{}{}{}", "(?:".repeat(20), "a?".repeat(100), ")".repeat(20))) > 20 * 100);
        assert_eq!(steps("first|second"), 0);
    }

    #[test]
    fn every_round_of_a_repetition_counts_as_work() {
        let steps = |pattern: &str| AnchoredRegex::for_matching(pattern).unwrap().parse_steps;
        assert!((99 * 11..2 * 99 * 11).contains(&steps("(?:(?:first|second){10}){10}")));
        assert!(steps("(?:first|second)+") < 11, "compiled once");
        let long = syntax::parse(&format!("(?:{}){{1000}}", "a".repeat(20_000))).unwrap();
        assert!(long.with_repetitions().is_err(), "refused before it is compiled");
    }

    #[test]
    fn many_references_to_many_named_groups_are_expanded() {
        let regex = AnchoredRegex::new(&format!("(?<b>x)(?:{}){{0}}", "(?<a>)".repeat(40_000))).unwrap();
        assert_eq!(regex.replace("x", &format!("{}$b", "$a$c".repeat(100_000))).as_deref(), Some("x"));
    }

    #[test]
    fn templates_name_groups() {
        let regex = AnchoredRegex::new("(a)(?P<second>b)?(.*)").expect("valid pattern");
        let replace = |template| regex.replace("abc", template);
        assert_eq!(replace("$1-${2}-$second-${second}x").as_deref(), Some("a-b-b-bx"));
        assert_eq!(replace("$1x|$0|$9|$$|$|${|${}|$-").as_deref(), Some("|abc||$|$|${|${}|$-"));
        assert_eq!(replace("$01$00").as_deref(), Some(""));
        let twice = AnchoredRegex::new("(?P<n>a)?(?P<n>b)?").expect("a name may stand twice");
        assert_eq!(twice.replace("ab", "$n").as_deref(), Some("a"));
        assert_eq!(twice.replace("b", "$n").as_deref(), Some("b"));
        assert_eq!(regex.replace("xyz", "$1"), None);
        assert_eq!(regex.replace("ac", "[$2]").as_deref(), Some("[]"));
    }

    #[test]
    fn the_states_of_a_literal_with_many_different_bytes_are_charged() {
        let literal: String = ('0'..='9').chain('A'..='Z').chain('a'..='z').step_by(2).collect();
        let (regex, value) = (AnchoredRegex::for_matching(&format!("{literal}.")).unwrap(), format!("{literal}x"));
        let mut cache = regex.compiled.create_cache();
        assert!(regex.compiled.search_half_with(&mut cache, &regex_automata::Input::new(&value)).is_some());
        assert!(cache.memory_usage() < 2 * regex.usual_cache_bytes(), "{} bytes", cache.memory_usage());
        assert!(AnchoredRegex::for_matching("node_cpu.*").unwrap().usual_cache_bytes() < 4 << 10);
        assert_eq!(AnchoredRegex::for_matching(r"(a\.example:9100|b-1)").unwrap().usual_cache_bytes(), 0);
    }

    #[test]
    fn usual_patterns_have_a_small_dfa() {
        let is_small = |pattern| AnchoredRegex::for_matching(pattern).expect("valid").has_small_dfa();
        let uuid = "/api/users/[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}";
        for pattern in
            ["/api/.*", ".*_bucket", "(?i).*canary.*", "(go|process|promhttp)_.+", r"10\.\d+\.\d+\.\d+:\d+", "prod-.*-api-.*", uuid]
        {
            assert!(is_small(pattern), "{pattern}");
        }
        for pattern in ["[ab]*a[ab]{12}", ".{500}"] {
            assert!(!is_small(pattern), "{pattern}");
        }
    }

    #[test]
    fn all_searches_find_the_groups_that_the_library_finds() {
        let parts = ["", "(a)", "(é)?", "(.*)", "(a*?)", "(a|aé)+", r"\b", "((?m:$))", "(|a)*", "((a)|(.)|)+", "(a){0}", "|"];
        let values = ["", "a", "é", "aé", "a\n", "\na", "aaéaaé", "aaaa", "-aa"];
        for pattern in parts.into_iter().flat_map(|a| parts.into_iter().flat_map(move |b| parts.map(|c| format!("{a}{b}{c}")))) {
            let regex = AnchoredRegex::new(&pattern).unwrap();
            let (nfa, go_on) = (regex.build_nfa().unwrap(), || Ok::<_, ()>(()));
            for value in values {
                let (mut expected, mut slow) = (regex.compiled.create_captures(), regex.compiled.create_captures());
                regex.compiled.captures(value, &mut expected);
                let is_match = captures::search_interruptibly(&nfa, value, slow.slots_mut(), go_on).unwrap();
                slow.set_pattern(is_match.then_some(PatternID::ZERO));
                for found in [slow, regex.groups(value, go_on).unwrap()] {
                    assert_eq!(Vec::from_iter(found.iter()), Vec::from_iter(expected.iter()), "{pattern} on {value:?}");
                }
            }
        }
    }

    #[test]
    fn a_slow_search_for_groups_can_be_stopped_midway() {
        let (regex, value) = (AnchoredRegex::new("(.*):(.*)").unwrap(), format!("{}:80", "h".repeat(100_000)));
        let replace = |checks_max: usize| {
            let checks = std::cell::Cell::new(0);
            let check = || if checks.replace(checks.get() + 1) < checks_max { Ok(()) } else { Err("stop") };
            regex.replace_interruptibly(&value, "$2", check, |_| Ok(()))
        };
        assert_eq!([50_000, usize::MAX].map(replace), [Err("stop"), Ok(Some("80".to_owned()))]);
    }

    #[test]
    fn a_one_pass_pattern_never_takes_the_slow_search() {
        let (regex, value) = (AnchoredRegex::new("([^:]*):(.*)").unwrap(), format!("{}:80", "h".repeat(100_000)));
        assert_eq!(regex.replace_interruptibly(&value, "$2", || Err("checked"), |_| Ok(())), Ok(Some("80".to_owned())));
    }
}
