//! What a regular expression costs, for callers that charge for a match before it runs.
//!
//! The unit is a step: about what a simple pattern needs for one byte, a few nanoseconds.

use std::collections::HashSet;

use go_regex::AnchoredRegex;
use regex_syntax::hir::{Capture, Class, Hir, HirKind, Repetition};

/// The longest prefix that is kept of a pattern or a value, in bytes.
pub const PREFIX_BYTES_MAX: usize = 64;
/// A repetition with at most this many optional repeats does not count as a loop.
const SHORT_REPETITION: u32 = 8;
/// A pattern with more optional parts in a row than this counts as having a loop.
const OPTIONAL_PARTS_MAX: usize = 32;
/// Literals up to this length, one after the other, make so few states that the automaton keeps them all.
const SHORT_LITERAL_BYTES: usize = 128;
/// Literals after a loop make a state for each byte, and a state grows with the active branches. Up to this product they fit into the cache.
const CACHED_SIZE: usize = 8 << 10;
/// What a branch costs for each byte when they do not.
const BRANCH_STEPS: usize = 4;
/// [`PatternCost::visits_per_byte`] holds for values of at least this many bytes.
const SHORT_VALUE_BYTES: usize = 32;
/// A state's transitions are tried one by one, and this many take as long as a visit.
const RANGES_PER_VISIT: usize = 16;

/// The results of a static analysis of a regular expression.
#[derive(Debug)]
pub struct PatternCost {
    /// Every value that matches begins with these bytes.
    pub prefix: Vec<u8>,
    /// Every value that matches contains these bytes.
    pub infix: Vec<u8>,
    /// An estimate of the worst case; 1 for usual patterns.
    pub steps_per_byte: usize,
    /// How many states of its NFA a byte can visit, on average over a value. Unlike the steps, this does not assume that the lazy DFA
    /// helps. A visit takes 10 to 20 ns.
    pub visits_per_byte: usize,
    /// An estimate of the most that its cache of states grows to, in bytes. The pattern keeps that memory.
    pub cache_bytes: usize,
}

impl PatternCost {
    pub(super) fn of(regex: &AnchoredRegex) -> PatternCost {
        let tree = regex.tree().unwrap_or_else(Hir::empty);
        let prefix = prefix(&tree).iter().copied().take(PREFIX_BYTES_MAX).collect();
        let infix = infix(&tree).iter().copied().take(PREFIX_BYTES_MAX).collect();
        // With n positions that can be active together, the automaton has up to 2^n states. When they outgrow its cache, the library
        // follows every position for every byte.
        let without_flag = case_sensitive(regex);
        let shape = without_flag.as_ref().unwrap_or(&tree);
        let has_loop = &mut (optional_parts(shape) > OPTIONAL_PARTS_MAX);
        let mut positions = half_positions(shape, has_loop) / 2;
        // After a loop all positions of a literal that repeats itself can be active together.
        let (longest, all) = literal_bytes(shape);
        if *has_loop && longest > SHORT_LITERAL_BYTES {
            positions = positions.saturating_add(all);
        }
        let states = 1 << positions.saturating_sub(6).min(20);
        let for_size = regex.pattern().len() / 512 + regex.memory_bytes() / (128 << 10);
        let literals = AfterLoop::of(shape, &mut (optional_parts(shape) > OPTIONAL_PARTS_MAX)).literal_bytes;
        let branches = AfterLoop::of(&tree, &mut (optional_parts(shape) > OPTIONAL_PARTS_MAX)).branches;
        let is_cached = (literals + 64).saturating_mul(branches.max(8)) <= CACHED_SIZE;
        let for_branches = if is_cached { 0 } else { BRANCH_STEPS * (branches + longest.min(SHORT_LITERAL_BYTES)) };
        let steps_per_byte = positions.saturating_mul(8).clamp(1, states) + for_size + for_branches;
        let cached_states = all + ((1 + literals) << positions.saturating_add(optional_parts(shape)).min(20));
        PatternCost {
            prefix,
            infix,
            steps_per_byte,
            visits_per_byte: visits(&tree, &mut 1) / SHORT_VALUE_BYTES,
            cache_bytes: cached_states.saturating_mul(regex.state_bytes()).min(regex.cache_bytes_max()),
        }
    }
}

/// The visits of states for a value of [`SHORT_VALUE_BYTES`]: each state counts once for each offset at which it can be active.
/// On entry `offsets` is the number of offsets at which `tree` can start; on return, the number at which it can end.
fn visits(tree: &Hir, offsets: &mut usize) -> usize {
    let before = *offsets;
    let widened = |by: Option<usize>| before.saturating_add(by.unwrap_or(usize::MAX)).min(SHORT_VALUE_BYTES);
    let lengths = tree.properties().maximum_len().zip(tree.properties().minimum_len()).map(|(max, min)| max.saturating_sub(min));
    match tree.kind() {
        HirKind::Literal(literal) => before * literal.0.len(),
        // A byte has at most 128 ranges.
        HirKind::Class(Class::Unicode(class)) => before * (1 + class.ranges().len().min(128) / RANGES_PER_VISIT),
        HirKind::Empty | HirKind::Look(_) | HirKind::Class(_) => before,
        HirKind::Capture(group) => visits(&group.sub, offsets),
        HirKind::Concat(parts) => parts.iter().map(|part| visits(part, offsets)).fold(0, usize::saturating_add),
        HirKind::Repetition(repetition) => {
            let is_class = matches!(repetition.sub.kind(), HirKind::Class(_));
            *offsets = widened(if is_class { repetition.max.map(|max| (max - repetition.min) as usize) } else { lengths });
            let mut of_round = if repetition.max.is_some_and(|max| is_class || max == 1) { before } else { *offsets };
            let choice = if repetition.max == Some(repetition.min) { 0 } else { of_round };
            let rounds = repetition.max.unwrap_or(repetition.min).max(1) as usize;
            visits(&repetition.sub, &mut of_round).saturating_add(choice).saturating_mul(rounds)
        }
        HirKind::Alternation(branches) => {
            *offsets = widened(lengths);
            visits_of_branches(branches, before)
        }
    }
}

/// [`visits`] for alternatives that can begin at so many offsets.
fn visits_of_branches(branches: &[Hir], offsets: usize) -> usize {
    let each = Vec::from_iter(branches.iter().map(|branch| (prefix(branch), visits(branch, &mut { offsets }))));
    let of_all = each.iter().map(|(_, visits)| *visits).fold(offsets, usize::saturating_add);
    let of_largest = each.iter().map(|(_, visits)| *visits).max().unwrap_or(0);
    let prefixes = || each.iter().map(|(prefix, _)| *prefix);
    let nested = most_nested(prefixes().collect());
    if branches.iter().all(|branch| matches!(branch.kind(), HirKind::Literal(_))) {
        // Literals are joined into a trie. A path through it forks only where one of them ends.
        let (paths, bytes) = (1 << (nested - 1).min(20), prefixes().flatten().collect::<HashSet<_>>().len());
        return of_all.min(paths * of_largest * (1 + bytes / RANGES_PER_VISIT));
    }
    // From one offset, only the branches whose prefix is there get past it. Assertions may precede a prefix.
    let until_prefix = |branch: &Hir| if branch.properties().look_set().is_empty() { Some(1 + prefix(branch).len()) } else { None };
    let of_prefixes: usize = branches.iter().zip(&each).map(|(branch, (_, visits))| until_prefix(branch).unwrap_or(*visits)).sum();
    of_all.min(offsets.saturating_mul(of_prefixes + nested.saturating_mul(of_largest)))
}

/// What a pattern has in and after its first loop, where every byte of a value may begin a new attempt.
#[derive(Default)]
struct AfterLoop {
    literal_bytes: usize,
    /// The alternatives, repetitions and assertions that one byte may have to try.
    branches: usize,
}

impl AfterLoop {
    fn of(tree: &Hir, after_loop: &mut bool) -> AfterLoop {
        let (before, parts) = (*after_loop, tree.kind().subs());
        let mut sum = AfterLoop::default();
        let mut rounds = 1;
        match tree.kind() {
            HirKind::Literal(literal) if before => sum.literal_bytes = literal.0.len(),
            HirKind::Look(_) => sum.branches = usize::from(before),
            HirKind::Repetition(repetition) => {
                *after_loop |= repetition.max.is_none_or(|max| max - repetition.min > SHORT_REPETITION);
                rounds = repetition.max.unwrap_or(repetition.min).max(1) as usize;
                sum.branches = usize::from(before);
            }
            // Literals are joined into a trie, in which only repeated ones are tried side by side.
            HirKind::Alternation(_) if before && parts.iter().all(|part| matches!(part.kind(), HirKind::Literal(_))) => {
                sum.branches = parts.len() - parts.iter().map(prefix).collect::<HashSet<_>>().len();
            }
            HirKind::Alternation(_) if before => sum.branches = parts.len(),
            _ => {}
        }
        for part in parts {
            let mut in_part = if matches!(tree.kind(), HirKind::Alternation(_)) { before } else { *after_loop };
            let AfterLoop { literal_bytes, branches } = AfterLoop::of(part, &mut in_part);
            *after_loop |= in_part;
            sum.literal_bytes += literal_bytes * rounds;
            sum.branches += branches * rounds;
        }
        sum
    }
}

/// A fully case-insensitive pattern has as many states as its case-sensitive form, in which letters are literals.
fn case_sensitive(regex: &AnchoredRegex) -> Option<Hir> {
    let rest = regex.pattern().strip_prefix("(?i)").filter(|rest| rest.split("(?").skip(1).all(|group| group.starts_with(':')))?;
    // Only parsed, and as it was written: any other pattern could cost far more than the one that was charged.
    go_regex::tree(rest).map(lowercased)
}

fn lowercased(tree: Hir) -> Hir {
    match tree.into_kind() {
        HirKind::Empty => Hir::empty(),
        HirKind::Literal(literal) => Hir::literal(String::from_utf8_lossy(&literal.0).to_lowercase().into_bytes()),
        HirKind::Class(class) => Hir::class(class),
        HirKind::Look(look) => Hir::look(look),
        HirKind::Repetition(repetition) => Hir::repetition(Repetition { sub: Box::new(lowercased(*repetition.sub)), ..repetition }),
        HirKind::Capture(group) => Hir::capture(Capture { sub: Box::new(lowercased(*group.sub)), ..group }),
        HirKind::Concat(parts) => Hir::concat(parts.into_iter().map(lowercased).collect()),
        HirKind::Alternation(branches) => Hir::alternation(branches.into_iter().map(lowercased).collect()),
    }
}

/// The bytes of literals on the longest path through a pattern, and on all paths.
fn literal_bytes(tree: &Hir) -> (usize, usize) {
    let parts = tree.kind().subs().iter().map(literal_bytes);
    match tree.kind() {
        HirKind::Literal(literal) => (literal.0.len(), literal.0.len()),
        HirKind::Alternation(_) => parts.fold((0, 0), |sum, part| (sum.0.max(part.0), sum.1 + part.1)),
        _ => parts.fold((0, 0), |sum, part| (sum.0 + part.0, sum.1 + part.1)),
    }
}

/// How often a path through the pattern can choose between a shorter and a longer match, apart from loops.
fn optional_parts(tree: &Hir) -> usize {
    let parts = tree.kind().subs().iter().map(optional_parts);
    match tree.kind() {
        HirKind::Alternation(_) => {
            parts.max().unwrap_or(0).saturating_add(usize::from(tree.properties().minimum_len() != tree.properties().maximum_len()))
        }
        HirKind::Repetition(repetition) => {
            let rounds = repetition.max.unwrap_or(repetition.min);
            parts.sum::<usize>().saturating_mul(rounds as usize).saturating_add((rounds - repetition.min).min(SHORT_REPETITION) as usize)
        }
        _ => parts.fold(0, usize::saturating_add),
    }
}

fn prefix(tree: &Hir) -> &[u8] {
    match tree.kind() {
        HirKind::Literal(literal) => &literal.0,
        HirKind::Capture(group) => prefix(&group.sub),
        HirKind::Concat(parts) => parts.iter().find(|part| !matches!(part.kind(), HirKind::Look(_))).map_or(&[], prefix),
        _ => &[],
    }
}

fn infix(tree: &Hir) -> &[u8] {
    match tree.kind() {
        HirKind::Literal(literal) => &literal.0,
        HirKind::Capture(group) => infix(&group.sub),
        HirKind::Concat(parts) => parts.iter().map(infix).max_by_key(|literal| literal.len()).unwrap_or_default(),
        _ => &[],
    }
}

/// Counts, in halves, the positions in and after the first loop at which a pattern accepts more than one string. Positions before that loop
/// are passed once, however long the value, and literals are counted separately. A loop stays active once entered, and counts half.
fn half_positions(tree: &Hir, after_loop: &mut bool) -> usize {
    match tree.kind() {
        HirKind::Empty | HirKind::Look(_) | HirKind::Literal(_) => 0,
        HirKind::Class(_) => 2 * usize::from(*after_loop),
        HirKind::Capture(group) => half_positions(&group.sub, after_loop),
        HirKind::Concat(parts) => parts.iter().map(|part| half_positions(part, after_loop)).fold(0, usize::saturating_add),
        HirKind::Repetition(repetition) => {
            *after_loop |= repetition.max.is_none_or(|max| max - repetition.min > SHORT_REPETITION);
            let rounds = repetition.max.unwrap_or(repetition.min).max(1) as usize;
            if repetition.max.is_none() && rounds == 1 && matches!(repetition.sub.kind(), HirKind::Class(_)) {
                return 1;
            }
            let of_round = half_positions(&repetition.sub, after_loop).max(usize::from(*after_loop));
            of_round.saturating_mul(rounds)
        }
        HirKind::Alternation(branches) => {
            let (before, mut prefixes) = (*after_loop, Vec::new());
            let of_branch = |branch| {
                let mut in_branch = before;
                let count = half_positions(branch, &mut in_branch);
                *after_loop |= in_branch;
                // Branches such as `a.*|b.*` may exclude each other by their first bytes.
                let has_prefix = !before && !prefix(branch).is_empty() && count == 1;
                prefixes.extend(has_prefix.then(|| prefix(branch)));
                if has_prefix { 0 } else { count }
            };
            let of_others = branches.iter().map(of_branch).fold(2 * usize::from(before), usize::saturating_add);
            of_others.saturating_add(most_nested(prefixes))
        }
    }
}

/// The most of these prefixes that one value can begin with.
fn most_nested(mut prefixes: Vec<&[u8]>) -> usize {
    prefixes.sort_unstable();
    let (mut nested, mut most) = (Vec::new(), 0);
    for prefix in prefixes {
        while nested.pop_if(|outer: &mut &[u8]| !prefix.starts_with(outer)).is_some() {}
        nested.push(prefix);
        most = most.max(nested.len());
    }
    most
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pattern(text: &str) -> PatternCost {
        PatternCost::of(&AnchoredRegex::for_matching(text).unwrap())
    }

    #[test]
    fn usual_patterns_are_cheap_and_those_with_many_states_are_not() {
        for usual in
            ["node-7.*", ".*disk.*", "a.*|b.*|c.*|d.*|e.*|f.*|g.*|h.*", r"10\.\d{1,3}\.\d{1,3}\.\d{1,3}:9100", "a.example|b.example"]
        {
            assert_eq!(pattern(usual).steps_per_byte, 1, "{usual}");
        }
        let words: Vec<String> = ('a'..='z').map(|letter| format!("{letter}word")).collect();
        assert_eq!(pattern(&format!(".*({}).*", words.join("|"))).steps_per_byte, 1);
        assert!(pattern(&format!(".*{}.*", words[..8].join(".*|.*"))).steps_per_byte < 8);
        for usual in ["(?i).*postgres-primary-7.*", "app7-[a-z0-9]{8,10}-[a-z0-9]{5}"] {
            assert_eq!(pattern(usual).steps_per_byte, 1, "{usual}");
        }
        let (run, groups) = (format!(".*{}.*", "a".repeat(1900)), format!("(?i).*{}.*", "(a)".repeat(1900)));
        for costly in [
            &run,
            &groups,
            ".*A(?i:aaaaaaaaaaaaaaaaaaaa)",
            ".*a(ab|ba|aa){20}",
            ".*a.{14}",
            "[ab]*a[ab]{20}x",
            ".{0,100}a.{20}",
            "(.*a){30}",
            "(?:[ab]?[ac]?){20}",
            "(?:[ab]|[ac][ad]){40}",
        ] {
            assert!(pattern(costly).steps_per_byte > 100, "{costly}");
        }
    }

    #[test]
    fn a_pattern_that_ignores_case_is_analyzed_with_its_own_classes() {
        let shape = |text: &str| case_sensitive(&AnchoredRegex::for_matching(text).expect("a pattern"));
        assert_eq!(shape(r"(?i)Web(-A|b)*\W\D"), go_regex::tree(r"web(-a|b)*\W\D"));
    }

    #[test]
    fn the_prefix_is_what_every_match_begins_with() {
        for (text, prefix) in [("node-7.*", "node-7"), ("^(ab)c*", "ab"), ("ab?", "a"), ("ab|cd", ""), ("(?i)ab", ""), (".*a", "")] {
            assert_eq!(pattern(text).prefix, prefix.as_bytes(), "{text}");
        }
    }

    #[test]
    fn many_branches_cost_for_each_byte_only_after_a_loop() {
        let hosts = |ending: &str| (0..500).map(|number| format!("{number}-web{ending}")).collect::<Vec<_>>().join("|");
        assert!(pattern(&format!("({}):.*", hosts("[ab]"))).steps_per_byte < 32);
        assert!(pattern(&format!(".*({})", hosts(""))).steps_per_byte < 64, "a trie");
        assert!(pattern(&format!(r".*({})", hosts(r"\b"))).steps_per_byte > 2000);
        assert!(pattern(&format!("(?i).*({})", hosts(""))).steps_per_byte > 2000);
    }

    #[test]
    fn only_a_pattern_with_many_states_fills_its_cache() {
        assert!(pattern(".*disk.*").cache_bytes < 2 << 10 && pattern("node-7.*").cache_bytes < 1 << 10);
        assert!(pattern(".*a.{14}").cache_bytes > 64 << 10 && pattern(".{0,8}a.{0,8}b.{8}").cache_bytes > 64 << 10);
    }

    #[test]
    fn branches_are_free_only_if_their_prefixes_exclude_each_other() {
        let steps = |branch: fn(usize) -> String| pattern(&format!("db|{}", Vec::from_iter((0..30).map(branch)).join("|"))).steps_per_byte;
        assert_eq!(steps(|number| format!("web{number}.*")), 1);
        assert!(steps(|number| format!("web.*{number}")) > 100);
        assert!(steps(|number| format!("(web.*{number}|x{number})")) > 100);
    }

    #[test]
    fn a_state_is_visited_at_every_offset_that_reaches_it() {
        let visits = |text: &str| pattern(text).visits_per_byte;
        assert_eq!((visits(".*disk.*"), visits("(ab){64}"), visits(".*(ab){64}"), visits("(.{40}|)(ab){64}")), (8, 4, 130, 129));
        let hosts = |ending: &str| Vec::from_iter((0..500).map(|number| format!("web{number}{ending}"))).join("|");
        for usual in [&hosts(""), &format!(".*({}).*", hosts("")), "(?i).*postgres-primary-7.*", r"10\.\d{1,3}\.\d{1,3}\.\d{1,3}:9100"] {
            assert!(visits(usual) < 32, "{usual}");
        }
        assert!(visits(&hosts(".example.org")) < 128 && visits(&hosts("-.*-production")) < 160, "prefixes exclude each other");
        let wide = Vec::from_iter(('a'..='z').chain('A'..='Z').map(|letter| format!("{letter}-"))).join("|");
        assert_eq!((visits(".*(a-|b-){10}"), visits(&format!(".*({wide}){{10}}"))), (22, 82));
    }
}
