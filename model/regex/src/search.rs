//! Expressions that may match anywhere in a text, as the functions of templates use them.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};
use std::time::Duration;

use regex_automata::meta;
use regex_automata::nfa::thompson::WhichCaptures;
use regex_syntax::hir::{Class, Hir, HirKind};

use super::{RegexError, compile, search_bytes, syntax, template};

/// A search costs half of its pattern's [`width`] per byte, up to this. Beyond it, only [`STATES_PER_COST`] applies.
const WIDTH_COST_MAX: usize = 16;
/// So many states, each followed for one byte, cost one. The width is a worst case, far from what `^(.{0,1000}).*` really takes.
const STATES_PER_COST: usize = 8;
/// Up to this [`width`], the lazy DFA usually fits into its cache, and then follows all states as one.
const SIMPLE_WIDTH: usize = 12;
/// A larger expression costs one more per byte for each so many bytes of its own.
const USUAL_EXPRESSION_BYTES: usize = 4 << 10;
/// The cost of a match, apart from the bytes that it reads.
const MATCH_COST: usize = 16;
/// Compiling a pattern of up to so many bytes, and so many steps of parsing, takes a few megabytes at most.
const SMALL_SIZE_MAX: usize = 4 << 10;
/// What a class like `\pL` counts for in that.
const UNICODE_CLASS_SIZE: usize = 256;

/// A regular expression that matches parts of a text; the dot matches no newline unless the pattern says so, as in Go.
#[derive(Clone)]
pub struct SearchRegex {
    compiled: meta::Regex,
    parse_steps: usize,
    /// See [`width`]. With capture groups, each state also carries their positions.
    width: usize,
    /// See [`optional_bytes`].
    optional_bytes: usize,
    /// See [`alphabet`].
    alphabet: u128,
    /// The length of the longest match.
    match_bytes_max: usize,
    names: Arc<[(String, usize)]>,
}

/// Whether compiling a pattern may take more than a few milliseconds or megabytes. Finding that out does not. True for an invalid one.
pub fn is_large(pattern: &str) -> bool {
    let unicode_classes = pattern.matches(r"\p").chain(pattern.matches(r"\P")).count();
    let steps = || syntax::parse_plain(pattern, SMALL_SIZE_MAX)?.with_repetitions().map(|parsed| parsed.steps);
    pattern.len() + UNICODE_CLASS_SIZE * unicode_classes > SMALL_SIZE_MAX || !steps().is_ok_and(|steps| steps <= SMALL_SIZE_MAX)
}

/// Large patterns are compiled one at a time, in order of arrival: a hundred templates may run at once, and their memory is counted only
/// afterwards.
struct CompileQueue {
    /// The first one has the turn.
    threads: Mutex<VecDeque<Thread>>,
}

/// Rules have a queue of their own, so that they cannot delay notifications.
static OF_RULES: CompileQueue = CompileQueue { threads: Mutex::new(VecDeque::new()) };
static OF_OTHERS: CompileQueue = CompileQueue { threads: Mutex::new(VecDeque::new()) };
/// How often a thread that waits for the turn checks whether it should give up.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The calling thread's place in a [`CompileQueue`].
struct Place(&'static CompileQueue);

impl CompileQueue {
    fn lock(&self) -> MutexGuard<'_, VecDeque<Thread>> {
        self.threads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait_for_turn(&'static self, check: &dyn Fn() -> Result<(), String>) -> Result<Place, RegexError> {
        self.lock().push_back(thread::current());
        let place = Place(self);
        while self.lock().front().is_some_and(|first| first.id() != thread::current().id()) {
            check().map_err(RegexError)?;
            thread::park_timeout(CHECK_INTERVAL);
        }
        Ok(place)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut threads = self.0.lock();
        threads.retain(|other| other.id() != thread::current().id());
        threads.front().inspect(|next| next.unpark());
    }
}

impl SearchRegex {
    /// A large pattern waits until those before it are compiled.
    pub fn new(pattern: &str) -> Result<Self, RegexError> {
        Self::in_queue(pattern, &OF_OTHERS, &|| Ok(()))
    }

    /// Like [`Self::new`], but it waits only for other rules. It calls `check` meanwhile, and fails with its error.
    pub fn for_rule(pattern: &str, check: &dyn Fn() -> Result<(), String>) -> Result<Self, RegexError> {
        Self::in_queue(pattern, &OF_RULES, check)
    }

    fn in_queue(pattern: &str, queue: &'static CompileQueue, check: &dyn Fn() -> Result<(), String>) -> Result<Self, RegexError> {
        let _place = is_large(pattern).then(|| queue.wait_for_turn(check)).transpose()?;
        let parsed = syntax::parse_plain(pattern, usize::MAX)?.with_repetitions()?;
        Ok(Self {
            compiled: compile(&parsed.hir, WhichCaptures::All, pattern.len(), parsed.steps)?,
            parse_steps: parsed.steps,
            width: width(&parsed.hir).saturating_mul(1 + parsed.hir.properties().explicit_captures_len() / 16),
            optional_bytes: optional_bytes(&parsed.hir),
            alphabet: alphabet(&parsed.hir),
            match_bytes_max: parsed.hir.properties().maximum_len().unwrap_or(usize::MAX),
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

    /// The cost of one search in so many bytes. The unit is a byte searched with a simple pattern, some tens of nanoseconds.
    pub fn search_cost(&self, bytes: usize) -> usize {
        let of_width = self.width.div_ceil(2).min(WIDTH_COST_MAX).max(self.width / STATES_PER_COST);
        bytes.saturating_mul(of_width.max(1 + self.cost_bytes() / USUAL_EXPRESSION_BYTES))
    }

    /// The cost of what a search may have read of so many bytes behind its match. The next search reads them again.
    fn overrun_cost(&self, bytes: usize) -> usize {
        let states = if self.width <= SIMPLE_WIDTH { 1 } else { self.width };
        bytes.min(self.optional_bytes).saturating_mul(states) / STATES_PER_COST + bytes.min(self.match_bytes_max) / 256
    }

    /// Whether a part of `text` matches.
    pub fn is_match(&self, text: &str) -> bool {
        self.compiled.is_match(text)
    }

    /// `text` with every match replaced by `template`, in which `$1` and `${name}` stand for groups as in
    /// [`AnchoredRegex::replace`](super::AnchoredRegex::replace). At each match and at the end, `charge` gets the length that
    /// the result is about to have, and the cost of the match (see [`Self::search_cost`]); its error ends the work.
    pub fn replace_all<E>(&self, text: &str, template: &str, charge: impl Fn(usize, usize) -> Result<(), E>) -> Result<String, E> {
        let mut replaced = String::new();
        let mut end = 0;
        // No search reads beyond the first byte behind its match that the pattern cannot match.
        let mut stop = 0;
        let may_match = |byte: &&u8| !byte.is_ascii() || self.alphabet & (1u128 << **byte) != 0;
        for groups in self.compiled.captures_iter(text) {
            let Some(found) = groups.get_match() else { continue };
            replaced.push_str(text.get(end..found.start()).unwrap_or_default());
            let work = MATCH_COST + self.width + template.len() * (1 + self.names.len() / 16);
            stop = found.end().max(stop);
            stop += text.as_bytes().iter().skip(stop).take_while(may_match).count();
            let work = work.saturating_add(self.overrun_cost(stop - found.end()));
            let expanded =
                template::expand(template, text, &groups, &self.names, |bytes| charge(bytes.saturating_add(replaced.len()), work))?;
            replaced.push_str(&expanded);
            end = found.end();
        }
        replaced.push_str(text.get(end..).unwrap_or_default());
        charge(replaced.len(), 0).map(|()| replaced)
    }
}

/// How many states of the automaton can be active at once. At worst a search follows each of them for every byte.
fn width(tree: &Hir) -> usize {
    let parts = tree.kind().subs().iter().map(width).fold(0, usize::saturating_add);
    match tree.kind() {
        // Every attempt to match a literal begins at an occurrence of its first byte.
        HirKind::Literal(literal) => literal.0.iter().filter(|byte| literal.0.first() == Some(*byte)).count(),
        HirKind::Class(Class::Unicode(class)) => 1 + class.ranges().len() / 32,
        HirKind::Repetition(repetition) => {
            let rounds = repetition.max.unwrap_or(repetition.min).max(1) as usize;
            let choices = repetition.max.map_or(1, |max| max.saturating_sub(repetition.min)) as usize;
            parts.saturating_mul(rounds).saturating_add(choices)
        }
        HirKind::Concat(_) => parts,
        _ => parts.saturating_add(1),
    }
}

/// The length of the parts that a match can do without. A search may read so far beyond its match, as `a*b|a` reads to the end before it
/// settles for `a`.
fn optional_bytes(tree: &Hir) -> usize {
    let longest = |part: &Hir| part.properties().maximum_len().unwrap_or(usize::MAX);
    match tree.kind() {
        HirKind::Repetition(repetition) => match repetition.max {
            None => longest(&repetition.sub),
            Some(max) if max == repetition.min => optional_bytes(&repetition.sub).saturating_mul(max as usize),
            Some(_) => longest(tree),
        },
        HirKind::Alternation(_) => longest(tree),
        other => other.subs().iter().map(optional_bytes).fold(0, usize::saturating_add),
    }
}

/// A bit for each ASCII character that some part of the pattern matches.
fn alphabet(tree: &Hir) -> u128 {
    let with = |bits: u128, first: u32, last: u32| (first..=last.min(127)).fold(bits, |bits, code| bits | (1u128 << code));
    match tree.kind() {
        HirKind::Literal(literal) => literal.0.iter().fold(0, |bits, &byte| with(bits, u32::from(byte), u32::from(byte))),
        HirKind::Class(Class::Unicode(class)) => {
            class.ranges().iter().fold(0, |bits, range| with(bits, u32::from(range.start()), u32::from(range.end())))
        }
        HirKind::Class(Class::Bytes(_)) => u128::MAX,
        other => other.subs().iter().fold(0, |bits, part| bits | alphabet(part)),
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

    #[test]
    fn only_large_patterns_of_rules_wait_for_a_rule_and_they_can_give_up() {
        let (place, long) = (OF_RULES.wait_for_turn(&|| Ok(())), "a".repeat(2 * SMALL_SIZE_MAX));
        let large = [&long, r"(?i)[\x{100}-\x{1ffff}]", r"\pL{100}"];
        let error_of = |pattern| SearchRegex::for_rule(pattern, &|| Err("cancelled".to_owned())).err().map(|error| error.0);
        let while_taken = || {
            assert_eq!(large.map(error_of), [(); 3].map(|()| Some("cancelled".to_owned())));
            assert_eq!(["(?i)[a-z]mall", "(?P<host>[^:]+):.*", r"(?i)(?:[^\s.]+)\.test"].map(error_of), [None, None, None]);
            assert!(large.iter().all(|pattern| SearchRegex::new(pattern).is_ok()));
        };
        thread::scope(|scope| drop(scope.spawn(while_taken)));
        drop(place);
        assert_eq!(large.map(error_of), [None, None, None]);
    }
}
