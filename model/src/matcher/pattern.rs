//! Recognises patterns that stand for a few literal values or begin with literals, so that an index can seek in its sorted values instead
//! of trying every one.

use std::sync::OnceLock;

use go_regex::AnchoredRegex;
use regex_syntax::hir::Hir;
use regex_syntax::hir::literal::{ExtractKind, Extractor};

use super::cost::PatternCost;

/// Literal values that one pattern may stand for before it is matched by automaton.
const LITERALS_MAX: usize = 4096;
/// The memory limit for these literals: a fixed amount, plus an amount per byte of the pattern.
const LITERAL_BYTES: usize = 8 << 10;
const LITERAL_BYTES_PER_PATTERN_BYTE: usize = 32;

/// A regular expression and what is known about the values it accepts. Compiling one costs more than most selections.
#[derive(Debug)]
pub(super) struct Pattern {
    pub regex: AnchoredRegex,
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
    Literals(Vec<String>),
    /// Only values that begin with one of these, sorted; each must still be tried.
    Prefixes(Vec<String>),
    /// Anything; each value must be tried.
    Opaque,
}

impl Pattern {
    pub fn accepts(&self, value: &str) -> bool {
        match self.shape.get() {
            Some(Shape::Everything) => true,
            Some(Shape::NonEmpty) => !value.is_empty(),
            Some(Shape::Literals(literals)) => literals.binary_search_by(|literal| literal.as_str().cmp(value)).is_ok(),
            Some(Shape::Prefixes(_) | Shape::Opaque) | None => {
                // Callers do not charge for a value without the prefix, so it must not reach the automaton.
                self.cost.get().is_none_or(|cost| value.as_bytes().starts_with(&cost.prefix)) && self.regex.is_match(value)
            }
        }
    }

    pub fn shape(&self) -> &Shape {
        self.shape.get_or_init(|| {
            let shape = match self.regex.pattern() {
                ".*" => Shape::Everything,
                ".+" => Shape::NonEmpty,
                _ => self.regex.tree().map_or(Shape::Opaque, |tree| Shape::of(&tree)),
            };
            let fits = shape.bytes() <= LITERAL_BYTES + LITERAL_BYTES_PER_PATTERN_BYTE * self.regex.pattern().len();
            if fits { shape } else { Shape::Opaque }
        })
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
