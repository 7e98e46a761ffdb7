//! The stored form of series definitions: up to 4096 in one record, a *segment*.
//!
//! Series that are created together share most of their labels. A segment holds each label once, and for each series the positions of its
//! labels, its metric and its hash. So startup need not validate or hash the labels of each series.
//!
//! Form: `varint(series) varint(bytes of labels) labels`, each label as in [`crate::labels`]; then for all series, little endian, how many
//! labels each has (16 bits), the positions of these labels (16 bits each), the metrics (32 bits), the hashes (128 bits). A removed series
//! has no labels.

use hashbrown::HashMap;

use super::MetricId;
use crate::encoding::varint::{self, Cursor};
use crate::error::Result;
use crate::labels::{self, HashKey, LABELS_MAX, SeriesHash};

const FORMAT: &str = "series definitions";
/// Series in a segment, at most.
const SERIES_MAX: usize = 4096;
/// A segment is full when its labels have this many bytes.
const LABEL_BYTES: usize = 4 << 20;

/// A segment that is being made.
#[derive(Default)]
pub(crate) struct SegmentBuilder {
    labels: Vec<u8>,
    places: HashMap<Box<[u8]>, u16>,
    /// The labels of the previous series: where each begins in its bytes, and its position in the segment.
    before: Vec<(usize, u16)>,
    before_bytes: Vec<u8>,
    /// A spare buffer that is swapped with `before`.
    spare: Vec<(usize, u16)>,
    counts: Vec<u16>,
    series_labels: Vec<u16>,
    metrics: Vec<MetricId>,
    hashes: Vec<SeriesHash>,
}

impl SegmentBuilder {
    /// How many series there are by now.
    pub fn len(&self) -> usize {
        self.counts.len()
    }

    /// Whether the next series has to go into another segment.
    pub fn is_full(&self) -> bool {
        self.len() == SERIES_MAX || self.labels.len() >= LABEL_BYTES || self.places.len() + LABELS_MAX > usize::from(u16::MAX)
    }

    /// Adds the next series by its canonical label bytes; a removed one has none. Errors: the bytes are not canonical.
    pub fn push(&mut self, key: &HashKey, metric: MetricId, canonical: &[u8]) -> Result<()> {
        let hash = if canonical.is_empty() { 0 } else { labels::hash(key, canonical) };
        self.push_hashed(hash, metric, canonical)
    }

    fn push_hashed(&mut self, hash: SeriesHash, metric: MetricId, canonical: &[u8]) -> Result<()> {
        let (before, mut bytes_before) = (std::mem::take(&mut self.before), std::mem::take(&mut self.before_bytes));
        let mut now = std::mem::take(&mut self.spare);
        now.clear();
        let mut at = 0;
        while at < canonical.len() {
            // Neighbours share most labels, at the same positions.
            let same = before.get(now.len()).and_then(|&(start, place)| {
                let end = before.get(now.len() + 1).map_or(bytes_before.len(), |next: &(usize, u16)| next.0);
                canonical[at..].starts_with(&bytes_before[start..end]).then_some((place, end - start))
            });
            let (place, length) = match same {
                Some(same) => same,
                None => {
                    let label = labels::first_bytes(&canonical[at..])?;
                    (self.place(label), label.len())
                }
            };
            self.series_labels.push(place);
            now.push((at, place));
            at += length;
        }
        let count = now.len();
        canonical.clone_into(&mut bytes_before);
        (self.before, self.before_bytes, self.spare) = (now, bytes_before, before);
        self.counts.push(count as u16);
        self.metrics.push(metric);
        self.hashes.push(hash);
        Ok(())
    }

    fn place(&mut self, label: &[u8]) -> u16 {
        if let Some(place) = self.places.get(label) {
            return *place;
        }
        let place = self.places.len() as u16;
        self.places.insert(label.into(), place);
        self.labels.extend_from_slice(label);
        place
    }

    /// The segment's bytes; the builder is empty then.
    pub fn finish(&mut self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.labels.len() + self.series_labels.len() * 2 + self.len() * 22 + 16);
        varint::put(&mut out, self.len() as u64);
        varint::put_bytes(&mut out, &self.labels);
        self.counts.iter().for_each(|count| out.extend_from_slice(&count.to_le_bytes()));
        self.series_labels.iter().for_each(|place| out.extend_from_slice(&place.to_le_bytes()));
        self.metrics.iter().for_each(|metric| out.extend_from_slice(&metric.to_le_bytes()));
        self.hashes.iter().for_each(|hash| out.extend_from_slice(&hash.to_le_bytes()));
        *self = Self::default();
        out
    }
}

/// A stored segment.
pub(crate) struct Segment<'a> {
    /// Each label, canonical.
    pub labels: Vec<&'a [u8]>,
    counts: &'a [[u8; 2]],
    series_labels: &'a [[u8; 2]],
    metrics: &'a [[u8; 4]],
    hashes: &'a [[u8; 16]],
}

/// A series in a segment.
pub(crate) struct Definition<'a> {
    /// Its labels, as positions in [`Segment::labels`]. Empty if the series was removed.
    labels: &'a [[u8; 2]],
    pub metric: MetricId,
    pub hash: SeriesHash,
}

impl<'a> Segment<'a> {
    /// Errors: the bytes were not written by [`SegmentBuilder::finish`].
    pub fn parse(bytes: &'a [u8]) -> Result<Self> {
        let mut cursor = Cursor::new(bytes, FORMAT);
        let series = cursor.count(SERIES_MAX)?;
        let label_bytes = cursor.count(usize::MAX)?;
        let mut rest = cursor.take(label_bytes)?;
        let mut labels = Vec::new();
        while !rest.is_empty() {
            let label = labels::first_bytes(rest)?;
            labels.push(label);
            rest = &rest[label.len()..];
        }
        let counts = cursor.take(2 * series)?.as_chunks().0;
        let all: usize = counts.iter().map(|count| usize::from(u16::from_le_bytes(*count))).sum();
        let series_labels: &[[u8; 2]] = cursor.take(2 * all)?.as_chunks().0;
        let (metrics, hashes) = (cursor.take(4 * series)?.as_chunks().0, cursor.take(16 * series)?.as_chunks().0);
        if !cursor.is_empty() || series_labels.iter().any(|place| usize::from(u16::from_le_bytes(*place)) >= labels.len()) {
            return Err(cursor.corrupt("lengths do not fit"));
        }
        Ok(Self { labels, counts, series_labels, metrics, hashes })
    }

    /// How many series there are.
    pub fn len(&self) -> usize {
        self.counts.len()
    }

    /// All series, in the order of their numbers.
    pub fn series(&self) -> impl Iterator<Item = Definition<'a>> {
        let mut rest = self.series_labels;
        let columns = self.counts.iter().zip(self.metrics).zip(self.hashes);
        columns.map(move |((count, metric), hash)| {
            let (labels, later) = rest.split_at(usize::from(u16::from_le_bytes(*count)));
            rest = later;
            Definition { labels, metric: u32::from_le_bytes(*metric), hash: u128::from_le_bytes(*hash) }
        })
    }

    /// Appends the canonical label bytes of a series of this segment.
    pub fn canonical(&self, series: &Definition<'_>, out: &mut Vec<u8>) {
        series.labels().for_each(|place| out.extend_from_slice(self.labels[place]));
    }

    /// The same segment without the labels of some series, given by their positions in it.
    pub fn without(&self, is_removed: impl Fn(usize) -> bool) -> Result<Vec<u8>> {
        let mut builder = SegmentBuilder::default();
        let mut canonical = Vec::new();
        for (at, series) in self.series().enumerate() {
            canonical.clear();
            let is_removed = is_removed(at);
            if !is_removed {
                self.canonical(&series, &mut canonical);
            }
            builder.push_hashed(if is_removed { 0 } else { series.hash }, series.metric, &canonical)?;
        }
        Ok(builder.finish())
    }
}

impl Definition<'_> {
    /// The positions of its labels in [`Segment::labels`], sorted by name.
    pub fn labels(&self) -> impl ExactSizeIterator<Item = usize> {
        self.labels.iter().map(|place| usize::from(u16::from_le_bytes(*place)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: HashKey = HashKey([3; 16]);

    fn canonical(labels: &[(&str, &str)]) -> Vec<u8> {
        let mut out = Vec::new();
        labels::canonicalize(&mut labels.to_vec(), &mut out).unwrap();
        out
    }

    #[test]
    fn series_come_back_as_they_were() {
        let sets: [&[(&str, &str)]; 6] = [
            &[("__name__", "up"), ("job", "a")],
            &[("__name__", "up"), ("job", "b")],
            &[],
            &[("__name__", "up"), ("instance", "x"), ("job", "a")],
            &[("job", "a")],
            &[("__name__", "up"), ("job", "ab"), ("zone", "é")],
        ];
        let sets = sets.map(|labels| if labels.is_empty() { Vec::new() } else { canonical(labels) });
        let mut builder = SegmentBuilder::default();
        for (metric, set) in (7..).zip(&sets) {
            builder.push(&KEY, metric, set).unwrap();
        }
        let bytes = builder.finish();
        assert_eq!(builder.len(), 0);
        let segment = Segment::parse(&bytes).unwrap();
        assert_eq!((segment.len(), segment.labels.len()), (6, 6));
        for (metric, (series, set)) in (7..).zip(segment.series().zip(&sets)) {
            let mut found = Vec::new();
            segment.canonical(&series, &mut found);
            let hash = if set.is_empty() { 0 } else { labels::hash(&KEY, set) };
            assert_eq!((&found, series.metric, series.hash), (set, metric, hash));
        }
        let fewer = segment.without(|at| at == 3).unwrap();
        let fewer = Segment::parse(&fewer).unwrap();
        assert_eq!(fewer.series().map(|series| series.labels().len()).collect::<Vec<_>>(), [2, 2, 0, 0, 1, 3]);
        assert!(!fewer.labels.iter().any(|label| label.starts_with(b"\x08instance")), "a label that no series has is kept");
        for end in 0..bytes.len() {
            assert!(Segment::parse(&bytes[..end]).is_err(), "{end} bytes are no segment");
        }
    }
}
