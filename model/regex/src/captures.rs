//! Two searches for capture groups that the library's `meta::Regex` lacks: a quick one whose memory does not stay with the pattern, and one
//! that can be stopped.

use std::rc::Rc;
use std::sync::Arc;

use regex_automata::dfa::onepass;
use regex_automata::nfa::thompson::backtrack::BoundedBacktracker;
use regex_automata::nfa::thompson::{NFA, State};
use regex_automata::util::primitives::{NonMaxUsize, StateID};
use regex_automata::{Anchored, Input};

/// A pattern keeps its backtracker, and nobody is charged for that.
const BACKTRACKER_BYTES_MAX: usize = 32 << 10;

/// The start or end of a group in the value.
type Slot = Option<NonMaxUsize>;

/// The quickest way to find the groups of a small pattern.
#[derive(Clone)]
pub(super) enum QuickSearch {
    /// The library's one-pass DFA, which takes a few nanoseconds a byte.
    OnePass,
    Backtracker(Arc<BoundedBacktracker>),
}

impl QuickSearch {
    pub fn of(nfa: NFA) -> Option<QuickSearch> {
        // Half of the library's limit, so that the library certainly has one too.
        let limit = onepass::Config::new().size_limit(Some(512 << 10));
        if onepass::DFA::builder().configure(limit).build_from_nfa(nfa.clone()).is_ok() {
            return Some(QuickSearch::OnePass);
        }
        let is_small = nfa.memory_usage() <= BACKTRACKER_BYTES_MAX;
        BoundedBacktracker::new_from_nfa(nfa).ok().filter(|_| is_small).map(|backtracker| QuickSearch::Backtracker(Arc::new(backtracker)))
    }
}

/// Whether `value` matches; if so, `slots` has the groups. `None` if the value is too long.
pub(super) fn backtrack(backtracker: &BoundedBacktracker, value: &str, slots: &mut [Slot]) -> Option<bool> {
    let found = backtracker.try_search_slots(&mut backtracker.create_cache(), &Input::new(value).anchored(Anchored::Yes), slots);
    found.ok().map(|pattern| pattern.is_some())
}

/// Like [`backtrack`] for a value of any length, with Pike's algorithm (<https://swtch.com/~rsc/regexp/regexp2.html>). It calls `check`
/// before each byte. The NFA must be anchored at both ends.
pub(super) fn search_interruptibly<E>(nfa: &NFA, value: &str, slots: &mut [Slot], check: impl Fn() -> Result<(), E>) -> Result<bool, E> {
    let value = value.as_bytes();
    let mut visited_at = vec![usize::MAX; nfa.states().len()];
    // The last one has the highest priority.
    let mut threads: Vec<(StateID, Rc<[Slot]>)> = vec![(nfa.start_anchored(), Rc::from(&*slots))];
    let mut advanced = Vec::new();
    for at in 0..=value.len() {
        check()?;
        while let Some((state, mut own)) = threads.pop() {
            if std::mem::replace(&mut visited_at[state], at) == at {
                continue;
            }
            match nfa.state(state) {
                State::ByteRange { trans } => advanced.extend(trans.matches(value, at).then_some((trans.next, own))),
                State::Sparse(ranges) => advanced.extend(ranges.matches(value, at).zip(Some(own))),
                State::Dense(table) => advanced.extend(table.matches(value, at).zip(Some(own))),
                State::Look { look, next } => threads.extend(nfa.look_matcher().matches(*look, value, at).then_some((*next, own))),
                State::Union { alternates } => threads.extend(alternates.iter().rev().map(|next| (*next, Rc::clone(&own)))),
                State::BinaryUnion { alt1, alt2 } => threads.extend([(*alt2, Rc::clone(&own)), (*alt1, own)]),
                State::Capture { next, slot, .. } => {
                    if let Some(slot) = Rc::make_mut(&mut own).get_mut(slot.as_usize()) {
                        *slot = NonMaxUsize::new(at);
                    }
                    threads.push((*next, own));
                }
                State::Fail => {}
                State::Match { .. } => {
                    slots.copy_from_slice(&own);
                    return Ok(true);
                }
            }
        }
        if advanced.is_empty() {
            break;
        }
        threads.extend(advanced.drain(..).rev());
    }
    Ok(false)
}
