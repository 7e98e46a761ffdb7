//! Two searches for capture groups that the library's `meta::Regex` lacks: a quick one whose memory does not stay with the pattern, and one
//! that can be stopped.

use std::rc::Rc;

use regex_automata::dfa::onepass;
use regex_automata::nfa::thompson::backtrack::BoundedBacktracker;
use regex_automata::nfa::thompson::{NFA, State};
use regex_automata::util::primitives::{NonMaxUsize, StateID};
use regex_automata::{Anchored, Input};

/// The start or end of a group in the value.
type Slot = Option<NonMaxUsize>;

/// `None` if the library has a one-pass DFA for the pattern, which is faster still.
pub(super) fn backtracker(nfa: NFA) -> Option<BoundedBacktracker> {
    onepass::DFA::new_from_nfa(nfa.clone()).is_err().then(|| BoundedBacktracker::new_from_nfa(nfa).ok())?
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
