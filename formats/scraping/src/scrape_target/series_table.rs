//! The stored series of one target, and which of them the last scrape had.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use hashbrown::HashTable;
use model::labels::LabelSet;

/// One stored series.
#[derive(Clone, Copy, Debug)]
pub struct ScrapedSeries<S> {
    /// The hash of its stored labels.
    hash: u64,
    /// The store's reference to it.
    pub stored: S,
    /// The last scrape whose body had it, even if that scrape failed.
    pub seen: u32,
    /// Whether the last successful scrape had it, so that the scrape cache has its index.
    pub is_known: bool,
    /// Whether its last sample was written and no stale marker since.
    pub is_live: bool,
    pub is_histogram: bool,
    /// Whether it gets a stale marker when it vanishes. It does not if the target exposes timestamps.
    pub is_tracked: bool,
}

/// Finds series by their labels, and by the index that the scrape cache keeps.
#[derive(Clone, Debug)]
pub struct SeriesTable<S> {
    series: Vec<ScrapedSeries<S>>,
    by_hash: HashTable<u32>,
    free: Vec<u32>,
    seed: u64,
}

impl<S: Copy> SeriesTable<S> {
    pub fn new(seed: u64) -> Self {
        SeriesTable { series: Vec::new(), by_hash: HashTable::new(), free: Vec::new(), seed }
    }

    /// The index of a series. A 64-bit hash suffices within one target; see `SeriesMemory`. `store` creates the reference for a new series,
    /// and its error is passed on.
    pub fn place<E>(&mut self, labels: &LabelSet, store: impl FnOnce(&LabelSet) -> Result<S, E>) -> Result<u32, E> {
        // SipHash with a secret: an exporter may show labels that many tenants have chosen.
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((self.seed, labels));
        let series = &self.series;
        if let Some(place) = self.by_hash.find(hash, |&place| series[place as usize].hash == hash) {
            return Ok(*place);
        }
        let new = ScrapedSeries {
            hash,
            stored: store(labels)?,
            seen: 0,
            is_known: false,
            is_live: false,
            is_histogram: false,
            is_tracked: false,
        };
        let place = match self.free.pop() {
            Some(place) => {
                self.series[place as usize] = new;
                place
            }
            None => {
                self.series.push(new);
                self.series.len() as u32 - 1
            }
        };
        let series = &self.series;
        self.by_hash.insert_unique(hash, place, |&place| series[place as usize].hash);
        Ok(place)
    }

    #[inline]
    pub fn get_mut(&mut self, place: u32) -> Option<&mut ScrapedSeries<S>> {
        self.series.get_mut(place as usize)
    }

    /// Marks the series of floats without timestamps as seen, up to the first that is new, dropped or seen already. Yields their references.
    #[inline]
    pub fn continue_floats(&mut self, scrape: u32, samples: &[(u32, f64)]) -> impl Iterator<Item = (S, f64)> {
        let all = &mut self.series[..];
        samples.iter().map_while(move |&(place, value)| {
            let series = all.get_mut(place as usize).filter(|series| series.is_known && series.seen != scrape)?;
            (series.seen, series.is_tracked, series.is_histogram) = (scrape, true, false);
            Some((series.stored, value))
        })
    }

    /// Records a successful scrape: its series become the known ones. The others are forgotten, and passed to `ended` if they were live.
    pub fn succeed(&mut self, scrape: u32, mut ended: impl FnMut(&ScrapedSeries<S>)) {
        let mut seen = 0;
        for series in &mut self.series {
            let is_seen = series.seen == scrape;
            if series.is_live && !is_seen {
                ended(series);
            }
            (series.is_known, series.is_live) = (is_seen, is_seen);
            seen += usize::from(is_seen);
        }
        if seen < self.by_hash.len() {
            self.forget_unknown();
        }
        // The first scrape can leave up to twice the needed capacity.
        self.series.shrink_to(self.series.len() + self.series.len() / 4);
    }

    /// Records a failed scrape: all live series are passed to `ended`, and series that only this scrape had are forgotten.
    pub fn fail(&mut self, mut ended: impl FnMut(&ScrapedSeries<S>)) {
        for series in self.series.iter_mut().filter(|series| series.is_live) {
            ended(series);
            series.is_live = false;
        }
        self.forget_unknown();
    }

    /// The same for a scrape that exceeded the sample limit; its series are known from now on.
    pub fn fail_after_reading(&mut self, scrape: u32, ended: impl FnMut(&ScrapedSeries<S>)) {
        for series in &mut self.series {
            series.is_known = series.seen == scrape;
        }
        self.fail(ended);
    }

    fn forget_unknown(&mut self) {
        let (series, free) = (&self.series, &mut self.free);
        self.by_hash.retain(|place| {
            let is_known = series[*place as usize].is_known;
            if !is_known {
                free.push(*place);
            }
            is_known
        });
        // A scrape that failed for its size must not leave its memory allocated.
        let end = self.series.iter().rposition(|series| series.is_known).map_or(0, |last| last + 1);
        if end < self.series.len() / 2 {
            self.series.truncate(end);
            self.series.shrink_to_fit();
            self.free.retain(|place| (*place as usize) < end);
            self.free.shrink_to_fit();
            let series = &self.series;
            self.by_hash.shrink_to_fit(|&place| series[place as usize].hash);
        }
    }

    /// Replaces the store's reference of every series.
    pub fn rename(&mut self, mut rename: impl FnMut(S) -> S) {
        for &place in &self.by_hash {
            let series = &mut self.series[place as usize];
            series.stored = rename(series.stored);
        }
    }

    /// Series that are known.
    pub fn len(&self) -> usize {
        self.by_hash.len()
    }

    /// Bytes on the heap.
    pub fn heap_bytes(&self) -> usize {
        self.series.capacity() * size_of::<ScrapedSeries<S>>() + self.by_hash.allocation_size() + self.free.capacity() * 4
    }
}
