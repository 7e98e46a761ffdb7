//! Recognises patterns that stand for a few literal values or begin with literals, so that an index can seek in its sorted values instead
//! of trying every one.

use std::iter::repeat_n;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use go_regex::AnchoredRegex;
use regex_syntax::hir::{Class, Hir, HirKind};

use super::cost::PatternCost;
use super::deadline::SLOW_MATCH_TIME;

/// Literal values that one pattern may stand for before it is matched by automaton.
const LITERALS_MAX: usize = 4096;
/// The memory limit for these literals: a fixed amount, plus an amount per byte of the pattern. That is capped at twice the memory of the
/// compiled pattern, which is what callers are charged for.
pub(super) const LITERAL_BYTES: usize = 8 << 10;
const LITERAL_BYTES_PER_PATTERN_BYTE: usize = 32;
/// Finding them may allocate this many times as much, which also bounds its time.
const ALLOCATED_FACTOR: usize = 8;
/// A larger class is not expanded to its characters.
const CLASS_CHARACTERS_MAX: usize = 64;

/// A regular expression and what is known about the values it accepts. Compiling one costs more than most selections.
#[derive(Debug)]
pub(super) struct Pattern {
    pub regex: Arc<AnchoredRegex>,
    /// Computed when an index first asks for it.
    pub shape: OnceLock<Shape>,
    /// Computed when a caller first asks for it.
    pub cost: OnceLock<PatternCost>,
}

/// Which values a pattern can accept, as far as the index can seek for them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shape {
    /// Every value, the empty one too (`.*`).
    Everything,
    /// Every value but the empty one (`.+`).
    NonEmpty,
    /// Exactly these values, sorted and unique.
    Literals(Vec<Arc<str>>),
    /// Only values that begin with one of these, sorted; each must still be tried.
    Prefixes(Vec<String>),
    /// Anything; each value must be tried.
    Opaque,
}

impl Pattern {
    /// `None` for a value with none of the prefixes, which an index would not even offer. Only a long time is worth checking that.
    pub fn match_time_max(&self, value: &str) -> Option<Duration> {
        let time = self.regex.match_time_max(value);
        match self.shape() {
            Shape::Prefixes(all) if time.as_millis() > 0 && !all.iter().any(|prefix| value.starts_with(&**prefix)) => None,
            _ if self.regex.is_slow_for(value) => Some(time.max(SLOW_MATCH_TIME)),
            _ => Some(time),
        }
    }

    /// `is_match` runs the regular expression, if that is needed.
    pub fn accepts(&self, value: &str, is_match: impl FnOnce(&AnchoredRegex) -> bool) -> bool {
        match self.shape.get() {
            Some(Shape::Everything) => true,
            Some(Shape::NonEmpty) => !value.is_empty(),
            Some(Shape::Literals(literals)) => literals.binary_search_by(|literal| (**literal).cmp(value)).is_ok(),
            Some(Shape::Prefixes(_) | Shape::Opaque) | None => {
                // Callers do not charge for a value without the prefix, so it must not reach the automaton.
                self.cost.get().is_none_or(|cost| value.as_bytes().starts_with(&cost.prefix)) && is_match(&self.regex)
            }
        }
    }

    pub fn shape(&self) -> &Shape {
        self.shape.get_or_init(|| {
            let bytes_max =
                LITERAL_BYTES + (LITERAL_BYTES_PER_PATTERN_BYTE * self.regex.pattern().len()).min(2 * self.regex.memory_bytes());
            let shape = match self.regex.pattern() {
                ".*" => Shape::Everything,
                ".+" => Shape::NonEmpty,
                _ => self.regex.tree().and_then(|tree| Shape::of(&tree, ALLOCATED_FACTOR * bytes_max)).unwrap_or(Shape::Opaque),
            };
            if shape.bytes() <= bytes_max { shape } else { Shape::Opaque }
        })
    }
}

impl Shape {
    fn bytes(&self) -> usize {
        match self {
            Self::Literals(texts) => texts.iter().map(|text| bytes_of(text)).sum(),
            Self::Prefixes(texts) => texts.iter().map(|text| bytes_of(text)).sum(),
            Self::Everything | Self::NonEmpty | Self::Opaque => 0,
        }
    }

    /// `None` if the pattern has no useful literals, or if finding them allocates more than `budget` bytes.
    fn of(tree: &Hir, mut budget: usize) -> Option<Self> {
        let Literals { exact: mut texts, mut prefixes } = Literals::of(tree, &mut budget)?;
        let is_exact = prefixes.is_empty();
        texts.append(&mut prefixes);
        texts.sort_unstable();
        texts.dedup();
        if texts.len() > LITERALS_MAX {
            None
        } else if is_exact {
            Some(Self::Literals(texts.into_iter().map(Arc::from).collect()))
        } else {
            texts.iter().all(|text| !text.is_empty()).then(|| Self::Prefixes(without_extensions(texts)))
        }
    }
}

fn bytes_of(text: &str) -> usize {
    size_of::<String>() + text.len()
}

/// Every string that a part of a pattern matches is one of `exact`, or begins with one of `prefixes`.
///
/// The library's `Extractor` is not used, because it limits its result but not its work.
#[derive(Default)]
struct Literals {
    exact: Vec<String>,
    prefixes: Vec<String>,
}

impl Literals {
    /// Each string that is made is subtracted from `budget`. `None` when that is used up, and for assertions.
    fn of(tree: &Hir, budget: &mut usize) -> Option<Self> {
        let exact = |texts: Option<Vec<String>>| texts.map(|exact| Self { exact, prefixes: Vec::new() });
        match tree.kind() {
            HirKind::Look(_) => None,
            HirKind::Empty => exact(counted([String::new()], budget)),
            HirKind::Literal(literal) => exact(counted([String::from_utf8(literal.0.to_vec()).ok()?], budget)),
            HirKind::Class(Class::Unicode(class)) if class.iter().map(|range| range.len()).sum::<usize>() <= CLASS_CHARACTERS_MAX => {
                exact(counted(class.iter().flat_map(|range| range.start()..=range.end()).map(String::from), budget))
            }
            HirKind::Class(_) => Some(Self { exact: Vec::new(), prefixes: counted([String::new()], budget)? }),
            HirKind::Capture(group) => Self::of(&group.sub, budget),
            HirKind::Concat(parts) => Self::of_sequence(parts.iter(), budget),
            HirKind::Alternation(branches) => {
                let mut all = Self::default();
                for branch in branches {
                    let mut own = Self::of(branch, budget)?;
                    all.exact.append(&mut own.exact);
                    all.prefixes.append(&mut own.prefixes);
                }
                Some(all)
            }
            HirKind::Repetition(repetition) => {
                let rounds = repetition.min.max(1);
                let mut all = Self::of_sequence(repeat_n(&*repetition.sub, rounds as usize), budget)?;
                if repetition.max != Some(rounds) {
                    all.prefixes.append(&mut all.exact);
                }
                all.exact.extend((repetition.min == 0).then(String::new));
                Some(all)
            }
        }
    }

    fn of_sequence<'a>(parts: impl Iterator<Item = &'a Hir>, budget: &mut usize) -> Option<Self> {
        let mut all = Self { exact: vec![String::new()], prefixes: Vec::new() };
        for part in parts {
            let next = Self::of(part, budget)?;
            if all.exact.len().saturating_mul(next.exact.len() + next.prefixes.len()) > LITERALS_MAX {
                all.prefixes.append(&mut all.exact);
                break;
            }
            all.prefixes.extend(joined(&all.exact, &next.prefixes, budget)?);
            all.exact = joined(&all.exact, &next.exact, budget)?;
            if all.exact.is_empty() {
                break;
            }
        }
        Some(all)
    }
}

/// Each of `heads` followed by each of `tails`.
fn joined(heads: &[String], tails: &[String], budget: &mut usize) -> Option<Vec<String>> {
    counted(heads.iter().flat_map(|head| tails.iter().map(move |tail| [head.as_str(), tail.as_str()].concat())), budget)
}

fn counted(texts: impl IntoIterator<Item = String>, budget: &mut usize) -> Option<Vec<String>> {
    let mut kept = Vec::new();
    for text in texts {
        *budget = budget.checked_sub(bytes_of(&text))?;
        kept.push(text);
    }
    Some(kept)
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
