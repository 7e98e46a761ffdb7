//! Label names and label pairs, interned per shard.
//!
//! A pair (name, value) is the unit of everything else: a series is a short list of pair numbers, and a posting belongs to a pair. Pairs
//! are numbered in the order in which they are first seen and never removed, so a list of pairs found once stays valid and only has to be
//! extended.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::ops::{Bound, Range};
use std::sync::Arc;

use hashbrown::{DefaultHashBuilder, HashTable};

use crate::labels::SeriesId;
use crate::series_set::{Containers, Posting, SeriesSet};

/// A label name's number.
pub(crate) type NameId = u32;
/// A label pair's number.
pub(crate) type PairId = u32;

/// What an `Arc<str>` takes beside its counters. Up to a quarter more than its length: jemalloc has four sizes for each doubling. From
/// 16 KiB on it adds a page.
pub(crate) fn allocated_bytes(text: &str) -> usize {
    const COUNTER_BYTES: usize = 2 * size_of::<usize>();
    const SMALL_BYTES: usize = 128;
    const LARGE_BYTES: usize = 16 << 10;
    const PAGE_BYTES: usize = 4 << 10;
    let size = text.len() + COUNTER_BYTES;
    let rounded = if size <= SMALL_BYTES { size } else { size.next_multiple_of(size.next_power_of_two() / 8) };
    rounded - COUNTER_BYTES + if rounded >= LARGE_BYTES { PAGE_BYTES } else { 0 }
}

/// A label name and everything known about its values.
pub(crate) struct Name {
    pub text: Arc<str>,
    /// Its pairs by value, sorted.
    pub values: BTreeMap<Arc<str>, PairId>,
    /// Its pairs in the order of their numbers.
    pub pairs: Vec<PairId>,
    /// All series that have the label.
    pub series: SeriesSet,
    containers: Containers,
}

/// A label pair and its series.
pub(crate) struct Pair {
    pub name: NameId,
    pub value: Arc<str>,
    /// The series that have it.
    pub posting: Posting,
    /// Those that the posting has, or will have once it is a bitmap.
    containers: Containers,
}

impl Pair {
    /// Lets `push` add these series to the posting. Returns by how much [`Self::posting_bytes`] has grown.
    fn grow(&mut self, runs: &[Range<SeriesId>], push: impl FnOnce(&mut Posting)) -> usize {
        let before = self.posting_bytes();
        push(&mut self.posting);
        runs.iter().for_each(|run| self.containers.add(run));
        self.posting_bytes() - before
    }

    /// The memory of the posting beyond the two bytes that each of its series counts for. It never falls.
    fn posting_bytes(&self) -> usize {
        /// A bitmap with its first container.
        const BITMAP_BYTES: usize = 160;
        match &self.posting {
            Posting::One(_) => 0,
            Posting::Few(few) => 3 * few.len(),
            Posting::Many(_) => BITMAP_BYTES + self.containers.bytes(),
        }
    }
}

/// Runs that are collected before they are added to postings; as many as there are pairs, if that is more. A run takes 20 bytes, over three
/// times what a label counts for in `Index::series_bytes`, so those of a full shard may not fit into memory together.
const RUNS_AT_ONCE: usize = if cfg!(test) { 16 } else { 1 << 20 };

/// Builds the postings of an index that is being loaded, from runs of series.
#[derive(Default)]
pub(super) struct PostingsLoader {
    series: SeriesId,
    /// The labels of the previous series, by position.
    open: Vec<OpenRun>,
    /// (pair, first series that has it, first later series that does not), ordered by the last.
    runs: Vec<(PairId, SeriesId, SeriesId)>,
    /// The name of each pair.
    names: Vec<NameId>,
}

/// A label that consecutive series have at the same position.
#[derive(Clone, Copy)]
struct OpenRun {
    pair: PairId,
    name: NameId,
    pair_since: SeriesId,
    name_since: SeriesId,
}

impl PostingsLoader {
    /// The next series has these pairs; a removed one has none.
    pub fn push(&mut self, pairs: &mut LabelPairs, list: &[PairId]) {
        let series = self.series;
        self.series += 1;
        self.names.extend(pairs.pairs[self.names.len()..].iter().map(|pair| pair.name));
        for (position, &pair) in list.iter().enumerate() {
            match self.open.get_mut(position) {
                Some(run) if run.pair == pair => {}
                Some(run) => {
                    let name = self.names[pair as usize];
                    let ended = *run;
                    *run =
                        OpenRun { pair, name, pair_since: series, name_since: if ended.name == name { ended.name_since } else { series } };
                    self.runs.push((ended.pair, ended.pair_since, series));
                    if ended.name != name {
                        pairs.add_to_name(ended.name, ended.name_since..series);
                    }
                }
                None => self.open.push(OpenRun { pair, name: self.names[pair as usize], pair_since: series, name_since: series }),
            }
        }
        while self.open.len() > list.len()
            && let Some(ended) = self.open.pop()
        {
            self.runs.push((ended.pair, ended.pair_since, series));
            pairs.add_to_name(ended.name, ended.name_since..series);
        }
        if self.runs.len() >= RUNS_AT_ONCE.max(pairs.len()) {
            self.add_runs(pairs);
        }
    }

    /// Completes the postings of all pairs.
    pub fn finish(mut self, pairs: &mut LabelPairs) {
        self.push(pairs, &[]);
        self.add_runs(pairs);
        pairs.pairs.iter_mut().for_each(|pair| pair.posting.optimize());
    }

    /// Moves the runs that have ended into the postings.
    fn add_runs(&mut self, pairs: &mut LabelPairs) {
        // A counting sort of the runs by pair. `places` holds where the next run of each pair goes.
        let mut places = vec![0_u32; pairs.len() + 1];
        self.runs.iter().for_each(|(pair, ..)| places[*pair as usize + 1] += 1);
        for pair in 1..places.len() {
            places[pair] += places[pair - 1];
        }
        let mut runs = vec![0..0; self.runs.len()];
        for (pair, start, end) in self.runs.drain(..) {
            let place = &mut places[pair as usize];
            runs[*place as usize] = start..end;
            *place += 1;
        }
        let mut start = 0;
        for (pair, end) in pairs.pairs.iter_mut().zip(places) {
            let runs = &runs[start..end as usize];
            pairs.set_bytes += pair.grow(runs, |posting| posting.push_runs(runs));
            start = end as usize;
        }
    }
}

/// A hash table of numbers, in parts that grow at different times. Growing reads the text of every entry again, while the index is locked:
/// for ten million entries at once, that takes a second.
struct IdTable(Box<[HashTable<u32>]>);

impl Default for IdTable {
    fn default() -> IdTable {
        IdTable(vec![HashTable::new(); IdTable::part(u64::MAX) + 1].into())
    }
}

impl IdTable {
    /// From 0 to 191, by bits that a part does not use itself. The first part gets twice as many hashes as the last: parts of equal size
    /// would all be full in the same batch.
    fn part(hash: u64) -> usize {
        let root = 0x1_0000 + ((hash >> 32) & 0xffff);
        ((root * root) >> 26) as usize - 64
    }

    fn find(&self, hash: u64, is_same: impl FnMut(&u32) -> bool) -> Option<&u32> {
        self.0[IdTable::part(hash)].find(hash, is_same)
    }

    fn insert_unique(&mut self, hash: u64, id: u32, rehash: impl Fn(&u32) -> u64) {
        self.0[IdTable::part(hash)].insert_unique(hash, id, rehash);
    }
}

/// All names and pairs of a shard.
#[derive(Default)]
pub(crate) struct LabelPairs {
    names: Vec<Name>,
    pairs: Vec<Pair>,
    name_table: IdTable,
    pair_table: IdTable,
    hasher: DefaultHashBuilder,
    text_bytes: usize,
    /// What the sets of series take beyond two bytes a label. A label that recurs only now and then takes a container for nearly every
    /// series; see [`Containers::bytes`].
    set_bytes: usize,
}

impl LabelPairs {
    /// How many pairs there are.
    pub fn len(&self) -> usize {
        self.pairs.len()
    }

    /// Adds series to those that have this label name. They must not be among them yet.
    pub fn add_to_name(&mut self, name: NameId, series: Range<SeriesId>) {
        /// A range in a bitmap. Where neighbouring series have different names, there is one for every label.
        const RANGE_BYTES: usize = 4;
        let name = &mut self.names[name as usize];
        let before = name.containers.bytes();
        name.containers.add(&series);
        let is_new_range = !series.is_empty() && series.start.checked_sub(1).is_none_or(|previous| !name.series.contains(previous));
        self.set_bytes += usize::from(is_new_range) * RANGE_BYTES + name.containers.bytes() - before;
        name.series.insert_range(series);
    }

    /// Adds series to a pair's posting, greater than all before.
    pub fn add_to_pair(&mut self, pair: PairId, series: Range<SeriesId>) {
        self.set_bytes += self.pairs[pair as usize].grow(std::slice::from_ref(&series), |posting| posting.push_range(series.clone()));
    }

    /// The number of a pair. A new pair's posting begins with `series`.
    pub fn intern_value(&mut self, name: NameId, value: &str, series: SeriesId) -> PairId {
        let hash = self.hasher.hash_one((name, value));
        let pairs = &self.pairs;
        let is_same = |id: &PairId| pairs[*id as usize].name == name && *pairs[*id as usize].value == *value;
        if let Some(&id) = self.pair_table.find(hash, is_same) {
            return id;
        }
        let id = self.pairs.len() as PairId;
        let value: Arc<str> = value.into();
        self.text_bytes += allocated_bytes(&value);
        self.names[name as usize].values.insert(value.clone(), id);
        self.names[name as usize].pairs.push(id);
        self.pairs.push(Pair { name, value, posting: Posting::One(series), containers: Containers::of(series) });
        let (pairs, hasher) = (&self.pairs, &self.hasher);
        let rehash = |id: &PairId| hasher.hash_one((pairs[*id as usize].name, &*pairs[*id as usize].value));
        self.pair_table.insert_unique(hash, id, rehash);
        id
    }

    /// Replaces the texts from these numbers on by the equal ones of `other`, so that a copy does not hold them a second time.
    pub fn share_texts(&mut self, other: &Self, first_name: usize, first_pair: usize) {
        for name in &mut self.names[first_name..] {
            name.text = other.name_id(&name.text).map_or(&name.text, |id| &other.name(id).text).clone();
        }
        for (id, pair) in (first_pair as PairId..).zip(&mut self.pairs[first_pair..]) {
            let name = &mut self.names[pair.name as usize];
            let Some(same) = other.name_id(&name.text).and_then(|name| other.pair_id(name, &pair.value)) else { continue };
            name.values.remove(&pair.value);
            pair.value = other.pair(same).value.clone();
            name.values.insert(pair.value.clone(), id);
        }
    }

    /// Those of a pair's name and value that are in use elsewhere, but not in `copy`.
    pub fn texts_not_in(&self, copy: &Self, pair: PairId) -> impl Iterator<Item = &Arc<str>> {
        let (name, value) = (&self.name(self.pair(pair).name).text, &self.pair(pair).value);
        let name_there = copy.name_id(name);
        let has_name = name_there.is_some_and(|id| Arc::ptr_eq(&copy.name(id).text, name));
        let has_value = || name_there.and_then(|id| copy.pair_id(id, value)).is_some_and(|id| Arc::ptr_eq(&copy.pair(id).value, value));
        // A value is also a key of its name's tree.
        let (is_name_left, is_value_left) = (Arc::strong_count(name) > 1 && !has_name, Arc::strong_count(value) > 2 && !has_value());
        is_name_left.then_some(name).into_iter().chain(is_value_left.then_some(value))
    }

    /// The number of a name, if any series has it.
    pub fn name_id(&self, name: &str) -> Option<NameId> {
        let hash = self.hasher.hash_one(name);
        self.name_table.find(hash, |id| *self.names[*id as usize].text == *name).copied()
    }

    /// The number of a pair, if any series has it.
    pub fn pair_id(&self, name: NameId, value: &str) -> Option<PairId> {
        let hash = self.hasher.hash_one((name, value));
        let is_same = |id: &PairId| self.pairs[*id as usize].name == name && *self.pairs[*id as usize].value == *value;
        self.pair_table.find(hash, is_same).copied()
    }

    /// A name by number.
    pub fn name(&self, id: NameId) -> &Name {
        &self.names[id as usize]
    }

    /// A pair by number.
    pub fn pair(&self, id: PairId) -> &Pair {
        &self.pairs[id as usize]
    }

    /// All names, in the order of their numbers.
    pub fn names(&self) -> &[Name] {
        &self.names
    }

    /// The pairs of `name` whose value begins with `prefix`, sorted by value.
    pub fn with_prefix<'a>(&'a self, name: NameId, prefix: &'a str) -> impl Iterator<Item = (&'a str, PairId)> {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        let values = self.names[name as usize].values.range::<str, _>(from);
        values.map(|(value, id)| (&**value, *id)).take_while(move |(value, _)| value.starts_with(prefix))
    }

    /// Bytes of memory, roughly: texts with their counters, tables, sorted values, and postings without their series. In constant time.
    pub fn label_bytes(&self) -> usize {
        /// Nodes are about half full when values come in order.
        const TREE_ENTRY_BYTES: usize = 50;
        /// Mostly the first node of its tree of values.
        const NAME_BYTES: usize = 480;
        let per_pair = size_of::<Pair>() + 2 * size_of::<usize>() + TREE_ENTRY_BYTES + 12;
        self.pairs.len() * per_pair + self.names.len() * NAME_BYTES + self.text_bytes + self.set_bytes
    }

    /// The number of a name, which may be new.
    pub fn intern_name(&mut self, text: &str) -> NameId {
        if let Some(id) = self.name_id(text) {
            return id;
        }
        let id = self.names.len() as NameId;
        self.text_bytes += allocated_bytes(text);
        let (values, pairs, series, containers) = Default::default();
        self.names.push(Name { text: text.into(), values, pairs, series, containers });
        let (names, hasher) = (&self.names, &self.hasher);
        let rehash = |id: &NameId| hasher.hash_one(&*names[*id as usize].text);
        self.name_table.insert_unique(hasher.hash_one(text), id, rehash);
        id
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_value_counts_with_its_size_in_the_allocator() {
        let bytes = |length: usize| {
            let mut pairs = LabelPairs::default();
            let name = pairs.intern_name("a");
            pairs.intern_value(name, &"x".repeat(length), 0);
            pairs.label_bytes()
        };
        assert_eq!([100, 113, 8176, 8177, 16_369].map(|length| bytes(length) - bytes(0)), [100, 144, 8176, 10_224, 24_560]);
    }

    #[test]
    fn a_label_of_scattered_series_counts_its_containers_also_after_a_restart() {
        let bytes = |distance: SeriesId, is_loaded: bool| {
            let (mut pairs, mut loader) = (LabelPairs::default(), PostingsLoader::default());
            let name = pairs.intern_name("a");
            let pair = pairs.intern_value(name, "x", 0);
            for series in (0..60).map(|number| number * distance) {
                if is_loaded {
                    loader.series = series;
                    loader.push(&mut pairs, &[pair]);
                    loader.push(&mut pairs, &[]);
                } else {
                    pairs.add_to_name(name, series..series + 1);
                    pairs.add_to_pair(pair, series.max(1)..series + 1);
                }
            }
            loader.finish(&mut pairs);
            pairs.label_bytes()
        };
        for is_loaded in [false, true] {
            assert_eq!(bytes(1 << 16, is_loaded) - bytes(2, is_loaded), 2 * 59 * 80, "of the name and of the pair");
        }
    }

    #[test]
    fn short_postings_and_scattered_names_are_counted() {
        let mut pairs = LabelPairs::default();
        let name = pairs.intern_name("a");
        let pair = pairs.intern_value(name, "x", 0);
        for series in 1..100 {
            let before = pairs.label_bytes();
            pairs.add_to_name(name, 2 * series..2 * series + 1);
            assert_eq!(pairs.label_bytes(), before + 4);
            pairs.add_to_pair(pair, 2 * series..2 * series + 1);
            let posting = &pairs.pair(pair).posting;
            let counted = pairs.set_bytes - 4 * series as usize + 2 * posting.len();
            assert!(2 * counted >= posting.memory_bytes(), "{series}");
        }
    }

    #[test]
    fn series_that_come_one_by_one_count_as_much_as_together() {
        let bytes = |at_once: SeriesId| {
            let mut pairs = LabelPairs::default();
            let name = pairs.intern_name("a");
            (0..100).step_by(at_once as usize).for_each(|series| pairs.add_to_name(name, series..series + at_once));
            pairs.label_bytes()
        };
        assert_eq!(bytes(1), bytes(100));
    }

    #[test]
    fn alternating_labels_are_loaded_with_few_runs_in_memory() {
        let (mut pairs, mut loader) = (LabelPairs::default(), PostingsLoader::default());
        let (alternating, same) = (pairs.intern_name("a"), pairs.intern_name("b"));
        for series in 0..1000 {
            let list = [pairs.intern_value(alternating, &(series % 2).to_string(), series), pairs.intern_value(same, "x", series)];
            loader.push(&mut pairs, &list);
            assert!(loader.runs.len() < RUNS_AT_ONCE);
        }
        loader.finish(&mut pairs);
        let expected: [Vec<SeriesId>; 3] = [(0..1000).step_by(2).collect(), (0..1000).collect(), (1..1000).step_by(2).collect()];
        assert_eq!([0, 1, 2].map(|pair| pairs.pair(pair).posting.to_set().to_vec()), expected);
    }

    #[test]
    fn no_batch_makes_the_whole_table_grow() {
        let (mut table, rehashed) = (IdTable::default(), std::cell::Cell::new(0));
        let hash = |id: u32| xxhash_rust::xxh3::xxh3_64(&id.to_le_bytes());
        let rehash = |id: &u32| {
            rehashed.set(rehashed.get() + 1);
            hash(*id)
        };
        for first in (0..1_000_000).step_by(10_000) {
            (first..first + 10_000).for_each(|id| table.insert_unique(hash(id), id, rehash));
            assert!(rehashed.take() < 60_000, "from {first}");
        }
        assert!((0..1_000_000).all(|id| table.find(hash(id), |found| *found == id).is_some()));
    }
}
