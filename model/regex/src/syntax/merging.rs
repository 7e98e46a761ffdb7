//! What the library's constructors and its compiler cost beyond the length of a pattern, in the steps of [`STEPS_MAX`].

use std::collections::BTreeSet;

use regex_syntax::hir::{Class, ClassUnicodeRange, Hir, HirKind};

use super::{Parsed, STEPS_MAX};
use crate::RegexError;

/// Moving one part into a new sequence or alternation.
const PART_STEPS: usize = 4;

/// For [`Hir::alternation`], and for what contains it: a group without a capture is dissolved, so its parts move again at every level.
pub(super) fn steps(alternatives: &[Hir]) -> usize {
    let moved: usize = alternatives.iter().map(|tree| tree.kind().subs().len()).sum();
    let mut ranges = BTreeSet::new();
    let united: usize = if alternatives.len() > 1 { alternatives.iter().map(|tree| union_steps(tree, &mut ranges)).sum() } else { 0 };
    PART_STEPS * moved + united
}

impl Parsed {
    /// Adds the steps of compiling its counted repetitions, and fails if they are too many.
    pub(crate) fn with_repetitions(self) -> Result<Parsed, RegexError> {
        let steps = self.steps + repeated_steps(&self.hir, 1);
        if steps > STEPS_MAX { Err(RegexError::too_large()) } else { Ok(Parsed { steps, ..self }) }
    }
}

/// For compiling a `tree` that is repeated so many `rounds`. It is visited once a round, which its compiled size does not always show.
fn repeated_steps(tree: &Hir, rounds: usize) -> usize {
    let (size, inner_rounds) = match tree.kind() {
        HirKind::Literal(literal) => (literal.0.len(), rounds),
        HirKind::Class(Class::Unicode(class)) => (class.ranges().len(), rounds),
        HirKind::Repetition(repetition) => (0, rounds * repetition.max.unwrap_or(repetition.min).max(1) as usize),
        _ => (0, rounds),
    };
    (rounds - 1) * (1 + size) + tree.kind().subs().iter().map(|part| repeated_steps(part, inner_rounds)).sum::<usize>()
}

/// The classes at the ends of alternatives are united one after the other, and each union sorts all `ranges` so far.
fn union_steps(tree: &Hir, ranges: &mut BTreeSet<ClassUnicodeRange>) -> usize {
    match tree.kind() {
        HirKind::Class(Class::Unicode(class)) => {
            ranges.extend(class.iter().copied());
            ranges.len()
        }
        HirKind::Alternation(branches) => branches.iter().map(|branch| 1 + union_steps(branch, ranges)).sum(),
        HirKind::Concat(parts) => parts.last().map_or(0, |last| union_steps(last, ranges)),
        _ => 0,
    }
}
