//! Sets of series numbers; the only module that uses croaring.
//!
//! `SeriesSet` is a Roaring bitmap. `Posting` is what the index keeps per label pair: most pairs of a
//! high-cardinality label belong to one series or a handful, and a bitmap for each of them would cost
//! more than a hundred bytes, so small postings are kept inline.

use std::ops::Range;

use croaring::{Bitmap, Portable};

use crate::labels::SeriesId;

/// A set of series of one shard.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SeriesSet {
    bitmap: Bitmap,
}

impl SeriesSet {
    /// The series `0..end`.
    pub fn below(end: SeriesId) -> Self {
        Self { bitmap: Bitmap::from_range(0..end) }
    }

    /// These series.
    pub fn of(series: &[SeriesId]) -> Self {
        Self { bitmap: Bitmap::of(series) }
    }

    /// Removes one series, if it is there.
    pub fn remove(&mut self, series: SeriesId) {
        self.bitmap.remove(series);
    }

    pub fn insert(&mut self, series: SeriesId) {
        self.bitmap.add(series);
    }

    /// Adds all series of a range.
    pub fn insert_range(&mut self, series: Range<SeriesId>) {
        match series.len() {
            1 => self.bitmap.add(series.start),
            _ => self.bitmap.add_range(series),
        }
    }

    fn insert_runs(&mut self, runs: &[Range<SeriesId>]) {
        let mut scattered = Vec::new();
        for run in runs {
            if run.len() < RUN_MIN {
                scattered.extend(run.clone());
            } else {
                self.bitmap.add_many(&scattered);
                scattered.clear();
                self.bitmap.add_range(run.clone());
            }
        }
        self.bitmap.add_many(&scattered);
    }

    pub fn contains(&self, series: SeriesId) -> bool {
        self.bitmap.contains(series)
    }

    /// Whether all series of a range are in the set.
    pub fn contains_range(&self, series: Range<SeriesId>) -> bool {
        self.bitmap.contains_range(series)
    }

    /// How many series there are.
    pub fn len(&self) -> usize {
        self.bitmap.cardinality() as usize
    }

    pub fn is_empty(&self) -> bool {
        self.bitmap.is_empty()
    }

    /// The series in rising order.
    pub fn to_vec(&self) -> Vec<SeriesId> {
        self.bitmap.to_vec()
    }

    /// Keeps what is also in `other`.
    pub fn intersect_with(&mut self, other: &Self) {
        self.bitmap.and_inplace(&other.bitmap);
    }

    /// Removes what is in `other`.
    pub fn subtract(&mut self, other: &Self) {
        self.bitmap.andnot_inplace(&other.bitmap);
    }

    /// Adds what is in `other`.
    pub fn unite_with(&mut self, other: &Self) {
        self.bitmap.or_inplace(&other.bitmap);
    }

    /// How many of the series are not in `other`.
    pub fn count_without(&self, other: &Self) -> usize {
        self.bitmap.andnot_cardinality(&other.bitmap) as usize
    }

    /// Whether the two share a series.
    pub fn intersects(&self, other: &Self) -> bool {
        self.bitmap.intersect(&other.bitmap)
    }

    /// Removes all series from `end` on.
    pub fn truncate(&mut self, end: SeriesId) {
        self.bitmap.remove_range(end..);
    }

    /// Gives the set its smallest form, at most a bit for each series number. Visits all of it.
    pub fn optimize(&mut self) {
        self.bitmap.run_optimize();
        self.bitmap.shrink_to_fit();
    }

    /// Prepares the set for many intersections with small ones. Each of those would walk all of its runs, up to 32 768 for 65 536 series.
    pub fn remove_runs(&mut self) {
        self.bitmap.remove_run_compression();
    }

    /// Bytes that `from_bytes` reads, in Roaring's portable format.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut compact = self.bitmap.clone();
        compact.run_optimize();
        compact.serialize::<Portable>()
    }

    /// Reads what `to_bytes` wrote; `None` when it is not that.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let bitmap = Bitmap::try_deserialize::<Portable>(bytes)?;
        bitmap.internal_validate().ok()?;
        Some(Self { bitmap })
    }

    /// How many bytes `from_bytes` has read for this set.
    pub fn read_bytes(&self) -> usize {
        self.bitmap.get_serialized_size_in_bytes::<Portable>()
    }

    /// Bytes of memory, roughly.
    pub fn memory_bytes(&self) -> usize {
        self.bitmap.get_serialized_size_in_bytes::<Portable>() + 64
    }
}

/// Counts the containers of a bitmap that grows in rising order. There is one for every 65 536 series numbers of which any is in the set.
#[derive(Clone, Copy, Debug, Default)]
pub struct Containers {
    last: u16,
    /// How many there are after the first.
    further: u16,
}

impl Containers {
    /// The memory of one container without its series: two allocations, and its entry in the bitmap.
    const BYTES: usize = 80;

    /// For a set of one series.
    pub fn of(series: SeriesId) -> Self {
        Self { last: Self::number(series), further: 0 }
    }

    fn number(series: SeriesId) -> u16 {
        (series >> 16) as u16
    }

    /// Counts series that were added to the set.
    pub fn add(&mut self, series: &Range<SeriesId>) {
        if !series.is_empty() {
            let (first, last) = (Self::number(series.start), Self::number(series.end - 1));
            self.further = self.further.saturating_add(last - first).saturating_add(u16::from(first != self.last));
            self.last = last;
        }
    }

    /// The memory of all but the first.
    pub fn bytes(self) -> usize {
        usize::from(self.further) * Self::BYTES
    }
}

/// This many consecutive series are added to a bitmap as a range.
const RUN_MIN: usize = 8;

/// Inline postings grow up to this many series before they become a bitmap.
const FEW_MAX: usize = 48;

/// The series of one label pair. Series are added in rising order, because numbers are assigned so.
#[derive(Clone, Debug)]
pub enum Posting {
    /// One series.
    One(SeriesId),
    /// A handful, rising.
    Few(Vec<SeriesId>),
    /// Many.
    Many(Box<SeriesSet>),
}

impl Posting {
    /// Adds the series of these ranges, rising and greater than all before. They may begin with the only series of a new posting.
    pub fn push_runs(&mut self, runs: &[Range<SeriesId>]) {
        let Some(first) = runs.first() else { return };
        let known: &[SeriesId] = match self {
            Self::One(only) if *only == first.start => &[],
            Self::One(only) => std::slice::from_ref(only),
            Self::Few(few) => few,
            Self::Many(set) => return set.insert_runs(runs),
        };
        *self = if known.len() + runs.iter().map(Range::len).sum::<usize>() <= FEW_MAX {
            let few: Vec<SeriesId> = known.iter().copied().chain(runs.iter().cloned().flatten()).collect();
            if let [only] = few[..] { Self::One(only) } else { Self::Few(few) }
        } else {
            let mut set = SeriesSet::of(known);
            set.insert_runs(runs);
            Self::Many(Box::new(set))
        };
    }

    /// Gives a bitmap its smallest form. Visits all of it.
    pub fn optimize(&mut self) {
        if let Self::Many(set) = self {
            set.bitmap.run_optimize();
        }
    }

    /// Adds series, greater than all before.
    pub fn push_range(&mut self, series: Range<SeriesId>) {
        if series.is_empty() {
            return;
        }
        match self {
            Self::One(first) if series.len() < FEW_MAX => *self = Self::Few(std::iter::once(*first).chain(series).collect()),
            Self::Few(few) if few.len() + series.len() <= FEW_MAX => few.extend(series),
            Self::Many(set) => set.insert_range(series),
            Self::One(_) | Self::Few(_) => {
                let mut set = self.to_set();
                set.insert_range(series);
                *self = Self::Many(Box::new(set));
            }
        }
    }

    /// Keeps those series of `set` that are in the posting.
    pub fn narrow(&self, set: &mut SeriesSet) {
        match self {
            Self::One(_) | Self::Few(_) => set.intersect_with(&self.to_set()),
            Self::Many(many) => set.intersect_with(many),
        }
    }

    /// Adds to `found` the posting's series that are in `set`.
    pub fn add_common(&self, set: &SeriesSet, found: &mut SeriesSet) {
        match self {
            Self::One(series) if set.contains(*series) => found.insert(*series),
            Self::One(_) => {}
            Self::Few(few) => found.bitmap.add_many(&few.iter().copied().filter(|series| set.contains(*series)).collect::<Vec<_>>()),
            Self::Many(many) => found.bitmap.or_inplace(&many.bitmap.and(&set.bitmap)),
        }
    }

    /// The posting as a set.
    pub fn to_set(&self) -> SeriesSet {
        match self {
            Self::One(series) => SeriesSet { bitmap: Bitmap::of(&[*series]) },
            Self::Few(few) => SeriesSet { bitmap: Bitmap::of(few) },
            Self::Many(many) => (**many).clone(),
        }
    }

    /// Whether the posting and `set` share a series.
    pub fn intersects(&self, set: &SeriesSet) -> bool {
        match self {
            Self::One(series) => set.contains(*series),
            Self::Few(few) => few.iter().any(|series| set.contains(*series)),
            Self::Many(many) => many.intersects(set),
        }
    }

    /// How many series there are.
    pub fn len(&self) -> usize {
        match self {
            Self::One(_) => 1,
            Self::Few(few) => few.len(),
            Self::Many(many) => many.len(),
        }
    }

    /// How many of the posting's series are in `set`.
    pub fn count_in(&self, set: &SeriesSet) -> usize {
        match self {
            Self::One(series) => usize::from(set.contains(*series)),
            Self::Few(few) => few.iter().filter(|series| set.contains(**series)).count(),
            Self::Many(many) => many.bitmap.and_cardinality(&set.bitmap) as usize,
        }
    }

    /// Bytes of memory outside the enum itself, roughly.
    #[cfg(test)]
    pub fn memory_bytes(&self) -> usize {
        match self {
            Self::One(_) => 0,
            Self::Few(few) => few.capacity() * size_of::<SeriesId>(),
            Self::Many(many) => many.memory_bytes(),
        }
    }
}
