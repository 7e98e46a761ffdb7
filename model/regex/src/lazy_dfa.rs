//! What the library's lazy DFA lacks: a safe lower limit for its cache, and a search that can be stopped.

use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson::{self, NFA, State, WhichCaptures};
use regex_automata::{Anchored, Input};
use regex_syntax::hir::{Hir, Look};

use super::cache::Caches;

/// What a cache holds right after it was cleared: a fixed part, and scratch space for each state and each branch of the NFA.
const FIXED_BYTES: usize = 12 << 10;
const STATE_BYTES: usize = 36;
const BRANCH_BYTES: usize = 8;

/// An upper bound of that. With a smaller cache, regex-automata 0.4.19 can overflow the stack, which ends the process.
fn cache_bytes_min(nfa: &NFA) -> usize {
    let branches = |state: &State| match state {
        State::Union { alternates } => alternates.len(),
        State::BinaryUnion { .. } => 1,
        _ => 0,
    };
    FIXED_BYTES + nfa.states().iter().map(|state| STATE_BYTES + BRANCH_BYTES * branches(state)).sum::<usize>()
}

/// Whether the library might accept `cache_bytes` for a pattern of `compiled_bytes`, although they are below [`cache_bytes_min`].
pub(super) fn is_cache_too_small(tree: &Hir, captures: WhichCaptures, compiled_bytes: usize, cache_bytes: usize) -> bool {
    // An NFA takes at least half as much as its scratch space, so usual patterns need no closer look.
    if FIXED_BYTES + 2 * compiled_bytes <= cache_bytes {
        return false;
    }
    // Without an anchor the library also searches backwards, with automata for parts of the pattern that it does not show.
    if !tree.properties().look_set_prefix().contains(Look::Start) {
        return true;
    }
    let nfa = thompson::Compiler::new().configure(thompson::Config::new().which_captures(captures)).build_from_hir(tree).ok();
    nfa.is_none_or(|nfa| (DFA::config().get_minimum_cache_capacity(&nfa).unwrap_or(0)..cache_bytes_min(&nfa)).contains(&cache_bytes))
}

/// Feeds the DFA one byte at a time. The library's searches run to their end, which can take a minute for a large pattern and a long value.
pub(super) struct InterruptibleSearch {
    dfa: DFA,
    caches: Caches<Cache>,
}

impl InterruptibleSearch {
    /// `nfa` must be anchored at both ends.
    pub fn new(nfa: NFA, cache_bytes: usize) -> Option<InterruptibleSearch> {
        let limits = DFA::config().cache_capacity(cache_bytes_min(&nfa) + cache_bytes);
        Some(InterruptibleSearch { dfa: DFA::builder().configure(limits).build_from_nfa(nfa).ok()?, caches: Caches::default() })
    }

    /// Calls `check` before every few bytes. `None` if the library gives up, which it is configured not to do.
    pub fn is_match<E>(&self, value: &str, check: impl Fn() -> Result<(), E>) -> Option<Result<bool, E>> {
        self.caches.with(|| self.dfa.create_cache(), |cache| self.search(cache, value, check))
    }

    fn search<E>(&self, cache: &mut Cache, value: &str, check: impl Fn() -> Result<(), E>) -> Option<Result<bool, E>> {
        const BYTES_PER_CHECK: usize = 8;
        let mut state = self.dfa.start_state_forward(cache, &Input::new(value).anchored(Anchored::Yes)).ok()?;
        for bytes in value.as_bytes().chunks(BYTES_PER_CHECK) {
            if let Err(error) = check() {
                return Some(Err(error));
            }
            state = bytes.iter().try_fold(state, |state, byte| self.dfa.next_state(cache, state, *byte)).ok()?;
            if state.is_dead() {
                break;
            }
        }
        Some(Ok(self.dfa.next_eoi_state(cache, state).ok()?.is_match()))
    }
}
