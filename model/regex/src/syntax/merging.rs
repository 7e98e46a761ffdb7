//! What the library's constructors cost beyond the length of a pattern, in the steps of [`super::STEPS_MAX`].

use std::collections::BTreeSet;

use regex_syntax::hir::{Class, ClassUnicodeRange, Hir, HirKind};

/// Moving one part into a new sequence or alternation.
const PART_STEPS: usize = 4;

/// For [`Hir::alternation`], and for what contains it: a group without a capture is dissolved, so its parts move again at every level.
pub(super) fn steps(alternatives: &[Hir]) -> usize {
    let moved: usize = alternatives.iter().map(|tree| tree.kind().subs().len()).sum();
    let mut ranges = BTreeSet::new();
    let united: usize = if alternatives.len() > 1 { alternatives.iter().map(|tree| union_steps(tree, &mut ranges)).sum() } else { 0 };
    PART_STEPS * moved + united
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
