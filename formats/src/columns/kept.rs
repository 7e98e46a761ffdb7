//! The series that a scrape loop writes repeatedly. Their labels are shared with each write instead of copied, and each series has a
//! reference as in Prometheus' scrape cache, so that the writer need not look it up again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use storage::histogram;

use super::SampleColumns;
use crate::decode_error::DecodeError;
use crate::label_forms::push_pair;
use crate::request_limits::SERIES_MAX;
use crate::staged::{KeyForm, StagedSeries};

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

    #[inline]
    fn label_bytes(&self, series: u32) -> usize {
        let start = self.series.get((series as usize).wrapping_sub(1)).map_or(0, |before| before.end);
        let KeptSeries { end, has_common, .. } = self.series[series as usize];
        (end - start) as usize + usize::from(has_common) * self.common.len()
    }

    /// The own labels of a series, and the common ones if it has them.
    #[inline]
    pub(super) fn labels(&self, series: u32) -> [&[u8]; 2] {
        let start = series.checked_sub(1).map_or(0, |before| self.series[before as usize].end);
        let KeptSeries { end, has_common, .. } = self.series[series as usize];
        [&self.own[start as usize..end as usize], if has_common { &self.common } else { &[] }]
    }
}

impl SampleColumns {
    /// Opens the series with this index in `kept`.
    pub fn begin_kept_series(&mut self, kept: &Arc<KeptLabels>, series: u32) -> Result<(), DecodeError> {
        self.check_series_count()?;
        let keeper = self.keeper(kept)?;
        let first_sample = self.timestamps.len() as u32;
        self.spelled_kept_bytes += kept.label_bytes(series);
        self.series.push(StagedSeries { key_start: series, key_end: series, first_sample, form: KeyForm::Kept, keeper });
        Ok(())
    }

    /// Stages one series per (index in `kept`, timestamp, value), and returns how many were staged. Stops after the one with which their
    /// labels reach `label_bytes_max`.
    pub fn push_kept_floats(
        &mut self,
        kept: &Arc<KeptLabels>,
        floats: &[(u32, i64, f64)],
        label_bytes_max: usize,
    ) -> Result<usize, DecodeError> {
        let (keeper, mut bytes) = (self.keeper(kept)?, 0);
        let last = floats.iter().position(|(series, ..)| {
            bytes += kept.label_bytes(*series);
            bytes >= label_bytes_max
        });
        let floats = last.map_or(floats, |last| &floats[..=last]);
        if self.series.len() + floats.len() > SERIES_MAX {
            return Err(DecodeError::TooManySeries(SERIES_MAX));
        }
        self.spelled_kept_bytes += bytes;
        let (first, form) = (self.timestamps.len() as u32, KeyForm::Kept);
        let staged = |(at, &(key, ..)): (usize, &(u32, i64, f64))| StagedSeries {
            key_start: key,
            key_end: key,
            first_sample: first + at as u32,
            form,
            keeper,
        };
        self.series.extend(floats.iter().enumerate().map(staged));
        self.timestamps.extend(floats.iter().map(|(_, time_ms, _)| *time_ms));
        self.values.extend(floats.iter().map(|(.., value)| histogram::ordinary(*value)));
        Ok(floats.len())
    }

    /// The position of `kept` among the lists of this request.
    fn keeper(&mut self, kept: &Arc<KeptLabels>) -> Result<u16, DecodeError> {
        if self.kept.last().is_none_or(|last| !Arc::ptr_eq(last, kept)) {
            self.kept.push(Arc::clone(kept));
        }
        u16::try_from(self.kept.len() - 1).map_err(|_| DecodeError::TooManySeries(SERIES_MAX))
    }

    /// The [`Self::reference`] of the series from `first` on, as long as they belong to the same [`KeptLabels`].
    #[inline]
    pub fn references(&self, first: usize) -> impl Iterator<Item = &AtomicU64> {
        let keeper = self.series[first].keeper;
        let kept = self.kept.get(usize::from(keeper)).map_or(&[][..], |kept| &kept.series);
        let entries = self.series[first..].iter().take_while(move |entry| entry.form == KeyForm::Kept && entry.keeper == keeper);
        entries.map(|entry| &kept[entry.key_start as usize].reference)
    }

    /// Where the writer notes the location of a series of [`KeptLabels`]; 0 at first. Other series are found by their keys.
    #[inline]
    pub fn reference(&self, series: usize) -> Option<&AtomicU64> {
        let entry = &self.series[series];
        (entry.form == KeyForm::Kept).then(|| &self.kept[usize::from(entry.keeper)].series[entry.key_start as usize].reference)
    }

    /// The size of the kept labels when expanded for every series, as the writer does for unknown series.
    pub fn spelled_kept_bytes(&self) -> usize {
        self.spelled_kept_bytes
    }

    /// The memory of all [`KeptLabels`] that this request refers to.
    pub fn kept_bytes(&self) -> usize {
        self.kept.iter().map(|kept| kept.bytes()).sum()
    }
}
