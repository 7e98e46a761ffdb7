//! All silences, and an index that finds those which can match an alert.
//!
//! An unexpired silence has a position, a small number. An alert stores the positions of the silences that match it, so matchers run once
//! per pair. Most silences have a matcher that requires its label to be present; they are indexed by that label and the prefix that the
//! matcher requires or, for a pattern such as `.*disk.*`, by three bytes that the value must contain. Silences that only exclude, such as
//! `env!="production"`, are indexed under the empty name and matched against every alert.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use model::labels::LabelSet;
use model::matcher::{Matcher, PREFIX_BYTES_MAX};

use super::{Silence, SilenceState};
use crate::manager::matcher::{TooMuchWork, Work, all_match_within, prefix_and_infix};

const TRIGRAM_BYTES: usize = 3;
/// The cost of one trigram lookup, in steps of [`Work`].
const TRIGRAM_STEPS: usize = 16;

/// A set of silences, one bit for each position. It keeps only the words that are not zero, in the order of their numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SilenceSet(Vec<(usize, u64)>);

impl SilenceSet {
    /// The most that one more silence adds to [`Self::bytes`].
    pub const WORD_BYTES: usize = size_of::<(usize, u64)>();

    pub fn contains(&self, position: usize) -> bool {
        self.word(position / 64) & (1 << (position % 64)) != 0
    }

    pub fn toggle(&mut self, position: usize) {
        let (number, bit) = (position / 64, 1 << (position % 64));
        match self.0.binary_search_by_key(&number, |(number, _)| *number) {
            Ok(at) if self.0[at].1 == bit => {
                self.0.remove(at);
                self.0.shrink_to_fit();
            }
            Ok(at) => self.0[at].1 ^= bit,
            Err(at) => {
                self.0.reserve_exact(1);
                self.0.insert(at, (number, bit));
            }
        }
    }

    /// The positions that are in both sets, in order.
    pub fn common<'a>(&'a self, other: &'a SilenceSet) -> impl Iterator<Item = usize> + 'a {
        let words = self.0.iter().map(|(number, bits)| (number, bits & other.word(*number))).filter(|(_, word)| *word != 0);
        words.flat_map(|(number, word)| (0..64).filter(move |bit| word & (1 << bit) != 0).map(move |bit| number * 64 + bit))
    }

    /// The positions that are also in `other`; `None` if all are.
    pub fn narrowed_to(&self, other: &SilenceSet) -> Option<SilenceSet> {
        let words = || self.0.iter().map(|(number, bits)| (*number, bits & other.word(*number))).filter(|(_, word)| *word != 0);
        words().ne(self.0.iter().copied()).then(|| SilenceSet(Box::<[_]>::from_iter(words()).into_vec()))
    }

    pub fn bytes(&self) -> usize {
        self.0.len() * Self::WORD_BYTES
    }

    fn word(&self, number: usize) -> u64 {
        self.0.binary_search_by_key(&number, |(number, _)| *number).map_or(0, |at| self.0[at].1)
    }
}

/// Invariant: `by_id`, `by_position` and `by_label` agree about which silence has which position. An alert may still have the bit of a free
/// position.
#[derive(Clone, Default)]
pub struct Silences {
    by_id: BTreeMap<String, (Arc<Silence>, Option<usize>)>,
    by_position: Vec<Option<Indexed>>,
    /// Positions by the name of a label, the [`Part`] of its value, and the bytes there.
    by_label: HashMap<String, [PositionsByBytes; 2]>,
}

type PositionsByBytes = BTreeMap<Vec<u8>, BTreeSet<usize>>;

#[derive(Clone, Copy)]
enum Part {
    Prefix,
    Trigram,
}

/// The key under which a silence is indexed.
#[derive(Clone)]
struct IndexKey {
    name: String,
    part: Part,
    bytes: Vec<u8>,
}

#[derive(Clone)]
struct Indexed {
    silence: Arc<Silence>,
    key: IndexKey,
}

impl Silences {
    pub fn get(&self, id: &str) -> Option<&Silence> {
        self.by_id.get(id).map(|(silence, _)| &**silence)
    }

    /// All silences, by id.
    pub fn all(&self) -> impl Iterator<Item = &Silence> {
        self.by_id.values().map(|(silence, _)| &**silence)
    }

    /// The silences that have a position.
    pub fn indexed(&self) -> impl Iterator<Item = &Silence> {
        self.by_position.iter().flatten().map(|indexed| &*indexed.silence)
    }

    pub fn is_indexed(&self, id: &str) -> bool {
        self.by_id.get(id).is_some_and(|(_, position)| position.is_some())
    }

    pub fn at_position(&self, position: usize) -> Option<&Silence> {
        self.by_position.get(position)?.as_ref().map(|indexed| &*indexed.silence)
    }

    /// The positions that are not free.
    pub fn positions(&self) -> SilenceSet {
        let mut taken = SilenceSet::default();
        (0..self.by_position.len()).filter(|position| self.by_position[*position].is_some()).for_each(|position| taken.toggle(position));
        taken
    }

    /// The silences that mute at a time.
    pub fn active(&self, at_ms: i64) -> SilenceSet {
        let mut active = SilenceSet::default();
        let is_active = |position: &usize| self.at_position(*position).is_some_and(|silence| silence.state(at_ms) == SilenceState::Active);
        (0..self.by_position.len()).filter(is_active).for_each(|position| active.toggle(position));
        active
    }

    /// Adds the silences that match these labels to `found`. On error, `found` has the matches so far.
    pub fn find(&self, labels: &LabelSet, found: &mut SilenceSet, work: &mut Work) -> Result<(), TooMuchWork> {
        for (name, value) in labels.iter().chain([("", "")]) {
            let Some([by_prefix, by_trigram]) = self.by_label.get(name) else { continue };
            let value = value.as_bytes();
            let mut trigrams = BTreeMap::new();
            if !by_trigram.is_empty() {
                work.spend(value.len() * TRIGRAM_STEPS)?;
                trigrams.extend(value.windows(TRIGRAM_BYTES).filter_map(|trigram| by_trigram.get_key_value(trigram)));
            }
            let prefixes = (0..=value.len().min(PREFIX_BYTES_MAX)).filter_map(|length| by_prefix.get(&value[..length]));
            for position in prefixes.chain(trigrams.into_values()).flatten() {
                let Some(silence) = self.at_position(*position) else { continue };
                if all_match_within(&silence.matchers, labels, work)? {
                    found.toggle(*position);
                }
            }
        }
        Ok(())
    }

    /// Adds a silence without a position, or replaces one. It keeps the position if the matchers are the same.
    pub fn put(&mut self, silence: Silence) {
        if self.get(&silence.id).is_some_and(|old| old.matchers != silence.matchers) {
            self.unindex(&silence.id);
        }
        let (position, silence) = (self.by_id.get(&silence.id).and_then(|(_, position)| *position), Arc::new(silence));
        if let Some(indexed) = position.and_then(|position| self.by_position[position].as_mut()) {
            indexed.silence = Arc::clone(&silence);
        }
        self.by_id.insert(silence.id.clone(), (silence, position));
    }

    pub fn remove(&mut self, id: &str) {
        self.unindex(id);
        self.by_id.remove(id);
    }

    /// Assigns a position to a silence that has none. The caller must then set or clear that bit in every alert.
    pub fn index(&mut self, id: &str) -> Option<usize> {
        let silence = Arc::clone(&self.by_id.get(id).filter(|(_, position)| position.is_none())?.0);
        let neighbours = |key: &IndexKey| self.by_label.get(&key.name)?[key.part as usize].get(&key.bytes).map(BTreeSet::len);
        let keys = silence.matchers.iter().filter(|matcher| !matcher.matches("")).flat_map(keys_of);
        let key = keys.min_by_key(|key| (key.bytes.is_empty(), neighbours(key)));
        let key = key.unwrap_or(IndexKey { name: String::new(), part: Part::Prefix, bytes: Vec::new() });
        let position = self.by_position.iter().position(Option::is_none).unwrap_or(self.by_position.len());
        self.by_label.entry(key.name.clone()).or_default()[key.part as usize].entry(key.bytes.clone()).or_default().insert(position);
        self.by_position.resize(self.by_position.len().max(position + 1), None);
        self.by_position[position] = Some(Indexed { silence, key });
        self.by_id.get_mut(id)?.1 = Some(position);
        Some(position)
    }

    /// Frees the position of a silence.
    pub fn unindex(&mut self, id: &str) {
        let Some(position) = self.by_id.get_mut(id).and_then(|(_, position)| position.take()) else { return };
        let Some(Indexed { key, .. }) = self.by_position[position].take() else { return };
        let Some(parts) = self.by_label.get_mut(&key.name) else { return };
        if parts[key.part as usize].get_mut(&key.bytes).is_some_and(|positions| positions.remove(&position) && positions.is_empty()) {
            parts[key.part as usize].remove(&key.bytes);
        }
        if parts.iter().all(BTreeMap::is_empty) {
            self.by_label.remove(&key.name);
        }
    }
}

/// Index keys for a matcher, each of which finds all values that it matches. An empty prefix finds every value.
fn keys_of(matcher: &Matcher) -> impl Iterator<Item = IndexKey> {
    let key = |part, bytes: &[u8]| IndexKey { name: matcher.name.to_string(), part, bytes: bytes.to_vec() };
    let (prefix, infix) = prefix_and_infix(matcher);
    let trigrams = infix.windows(TRIGRAM_BYTES).filter(move |_| prefix.is_empty());
    std::iter::once(key(Part::Prefix, prefix)).chain(trigrams.map(move |trigram| key(Part::Trigram, trigram)))
}
