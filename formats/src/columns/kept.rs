//! The series that a scrape loop writes repeatedly. Their labels are shared with each write instead of copied, and each series has a
//! reference as in Prometheus' scrape cache, so that the writer need not look it up again.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::label_forms::push_pair;

/// A list of series, identified by their indexes. Names and values are length-prefixed.
#[derive(Clone, Debug, Default)]
pub struct KeptLabels {
    /// The labels that most series share.
    common: Vec<u8>,
    /// The other labels of each series, concatenated.
    own: Vec<u8>,
    series: Vec<KeptSeries>,
}

#[derive(Debug)]
struct KeptSeries {
    /// Its end in `own`.
    end: u32,
    has_common: bool,
    reference: AtomicU64,
}

impl Clone for KeptSeries {
    fn clone(&self) -> Self {
        KeptSeries { reference: self.reference.load(Ordering::Relaxed).into(), ..*self }
    }
}

impl KeptLabels {
    /// An empty list with these common labels.
    pub fn new<'a>(common: impl Iterator<Item = (&'a str, &'a str)>) -> KeptLabels {
        let mut kept = KeptLabels::default();
        common.for_each(|(name, value)| push_pair(&mut kept.common, name.as_bytes(), value.as_bytes()));
        kept
    }

    /// An empty list with the same common labels.
    pub fn without_series(&self) -> KeptLabels {
        KeptLabels { common: self.common.clone(), ..KeptLabels::default() }
    }

    /// Adds a series and returns its index.
    pub fn add<'a>(&mut self, own: impl Iterator<Item = (&'a str, &'a str)>, has_common: bool) -> u32 {
        own.for_each(|(name, value)| push_pair(&mut self.own, name.as_bytes(), value.as_bytes()));
        self.series.push(KeptSeries { end: self.own.len() as u32, has_common, reference: AtomicU64::new(0) });
        self.series.len() as u32 - 1
    }

    /// Adds a series of a list with the same common labels, with its reference, and returns its new index.
    pub fn add_from(&mut self, other: &KeptLabels, series: u32) -> u32 {
        self.own.extend_from_slice(other.labels(series)[0]);
        self.series.push(KeptSeries { end: self.own.len() as u32, ..other.series[series as usize].clone() });
        self.series.len() as u32 - 1
    }

    pub fn series_count(&self) -> usize {
        self.series.len()
    }

    /// Bytes of memory in use.
    pub fn bytes(&self) -> usize {
        self.common.len() + self.own.len() + size_of_val(&self.series[..])
    }

    /// The own labels of a series, and the common ones if it has them.
    #[inline]
    pub(super) fn labels(&self, series: u32) -> [&[u8]; 2] {
        let start = series.checked_sub(1).map_or(0, |before| self.series[before as usize].end);
        let KeptSeries { end, has_common, .. } = self.series[series as usize];
        [&self.own[start as usize..end as usize], if has_common { &self.common } else { &[] }]
    }

    #[inline]
    pub(super) fn reference(&self, series: u32) -> &AtomicU64 {
        &self.series[series as usize].reference
    }
}
