//! Classic histograms (`_bucket`, `_sum`, `_count`), and their conversion to native histograms with custom buckets
//! (`convert_classic_histograms_to_nhcb`; Prometheus' `convertnhcb`).

use std::collections::HashMap;

use model::histogram::{CUSTOM_BUCKETS_SCHEMA, CounterResetHint, Counts, Histogram, Span};
use model::labels::{LabelSet, METRIC_NAME};

use super::feed::Attached;
use super::number;
use super::problem::EXEMPLARS_MAX;
use super::sample::ExposedExemplar;

/// The numbers of one classic histogram.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Classic {
    /// Upper bounds with the count of all observations up to them.
    pub buckets: Vec<(f64, f64)>,
    pub count: Option<f64>,
    pub sum: f64,
}

impl Classic {
    /// Converts to a native histogram. `None` if counts decrease or are negative, if the last one is not the total count, or if the
    /// bounds are invalid. A missing count or `+Inf` bucket is derived from the other.
    pub fn to_custom_buckets(&self) -> Option<Histogram> {
        let mut buckets = self.buckets.clone();
        sort_buckets(&mut buckets);
        let count = self.count.or(buckets.last().map(|last| last.1)).unwrap_or_default();
        if buckets.last().is_none_or(|last| last.0 != f64::INFINITY) {
            buckets.push((f64::INFINITY, count));
        }
        let rises = buckets.windows(2).all(|pair| pair[0].0 < pair[1].0 && pair[0].1 <= pair[1].1);
        if !rises || buckets[0].1 < 0.0 || buckets.last()?.1 != count || !count.is_finite() {
            return None;
        }
        let mut below = 0.0;
        let in_buckets: Vec<f64> = buckets.iter().map(|bucket| bucket.1 - std::mem::replace(&mut below, bucket.1)).collect();
        let filled = || in_buckets.iter().enumerate().filter(|(_, count)| **count != 0.0);
        // Counts beyond 2^53 are not exact as floats; no counter gets there.
        let is_whole = buckets.iter().all(|bucket| bucket.1.fract() == 0.0 && bucket.1 < 9e15);
        let counts = if is_whole {
            let positive = filled().map(|(_, count)| *count as u64).collect();
            Counts::Integer { count: count as u64, zero_count: 0, positive, negative: Vec::new() }
        } else {
            Counts::Float { count, zero_count: 0.0, positive: filled().map(|(_, count)| *count).collect(), negative: Vec::new() }
        };
        let histogram = Histogram {
            reset_hint: CounterResetHint::Unknown,
            schema: CUSTOM_BUCKETS_SCHEMA,
            zero_threshold: 0.0,
            sum: self.sum,
            counts,
            positive_spans: spans_of(filled().map(|(index, _)| index as i32)),
            negative_spans: Vec::new(),
            custom_values: buckets[..buckets.len() - 1].iter().map(|bucket| bucket.0).collect(),
        };
        histogram.validate().is_ok().then_some(histogram)
    }
}

/// Targets may write them in any order; of two with the same bound, the first is used.
fn sort_buckets(buckets: &mut Vec<(f64, f64)>) {
    buckets.sort_by(|one, other| one.0.total_cmp(&other.0));
    buckets.dedup_by(|later, first| later.0 == first.0);
}

/// The spans of rising bucket indexes.
fn spans_of(indexes: impl Iterator<Item = i32>) -> Vec<Span> {
    let mut spans: Vec<Span> = Vec::new();
    let mut next = 0;
    for index in indexes {
        match spans.last_mut() {
            Some(last) if index == next => last.length += 1,
            _ => spans.push(Span { offset: index - next, length: 1 }),
        }
        next = index + 1;
    }
    spans
}

/// A histogram that is complete: its labels, its numbers, and time and exemplars.
pub struct Collected {
    /// With the name of the family, without `le`.
    pub labels: LabelSet,
    pub classic: Classic,
    pub attached: Attached,
    /// Samples that are left out because the histogram had that bucket, sum or count already.
    pub repeated: usize,
}

/// A histogram whose family has not ended.
#[derive(Default)]
struct Collecting {
    /// The order of its first sample among the histograms of the family.
    position: usize,
    classic: Classic,
    sum: Option<f64>,
    attached: Attached,
    samples: usize,
}

/// Joins the samples of the histograms of one family in a text. They may come in any order: Python's client with several processes
/// writes all sums before the buckets.
#[derive(Default)]
pub struct Collector {
    /// The name on the last `TYPE` line. Samples with other names do not belong to it.
    pub family: String,
    /// By labels and time.
    histograms: HashMap<(LabelSet, Option<i64>), Collecting>,
}

/// Which part of a histogram a sample is.
enum Part {
    Bucket(f64),
    Sum,
    Count,
}

impl Collector {
    /// Adds a sample under `TYPE histogram`. Returns the bytes of memory needed to keep it, or `None` if it is not part of a histogram.
    pub fn take(&mut self, mut labels: LabelSet, value: f64, attached: &Attached) -> Option<usize> {
        let part = part(&mut labels).filter(|_| labels.get(METRIC_NAME) == self.family)?;
        let (position, mut bytes) = (self.histograms.len(), size_of::<(f64, f64)>());
        let Collecting { classic, sum, attached: kept, samples, .. } =
            self.histograms.entry((labels, attached.timestamp_ms)).or_insert_with_key(|(labels, _)| {
                bytes += 2 * size_of::<Collected>() + labels.bytes();
                Collecting { position, attached: attached.times(), ..Collecting::default() }
            });
        *samples += 1;
        for exemplar in attached.exemplars.iter().take(EXEMPLARS_MAX - kept.exemplars.len()) {
            bytes += size_of::<ExposedExemplar>() + exemplar.labels.bytes();
            kept.exemplars.push(exemplar.clone());
        }
        match part {
            Part::Bucket(bound) => classic.buckets.push((bound, value)),
            Part::Sum => *sum = sum.or(Some(value)),
            Part::Count => classic.count = classic.count.or(Some(value)),
        }
        Some(bytes)
    }

    /// The family has ended: its histograms in the order of their first samples.
    pub fn finish(&mut self) -> impl Iterator<Item = Collected> + use<> {
        let mut all: Vec<_> = std::mem::take(&mut self.histograms).into_iter().collect();
        all.sort_unstable_by_key(|(_, histogram)| histogram.position);
        all.into_iter().map(|((labels, _), Collecting { mut classic, sum, attached, samples, .. })| {
            sort_buckets(&mut classic.buckets);
            let repeated = samples - classic.buckets.len() - sum.iter().chain(&classic.count).count();
            Collected { labels, classic: Classic { sum: sum.unwrap_or_default(), ..classic }, attached, repeated }
        })
    }
}

/// Removes the suffix from the name, and `le` from the labels.
fn part(labels: &mut LabelSet) -> Option<Part> {
    let name = labels.get(METRIC_NAME);
    let (family, part) = if let Some(family) = name.strip_suffix("_bucket") {
        (family, Part::Bucket(number::parse_value(labels.get("le").as_bytes()).filter(|bound| !bound.is_nan())?))
    } else if let Some(family) = name.strip_suffix("_sum") {
        (family, Part::Sum)
    } else {
        (name.strip_suffix("_count")?, Part::Count)
    };
    let family = family.to_owned();
    labels.put(METRIC_NAME, family);
    if matches!(part, Part::Bucket(_)) {
        labels.remove("le");
    }
    Some(part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cumulative_counts_become_buckets() {
        let classic = Classic { buckets: vec![(0.5, 2.0), (1.0, 2.0), (2.0, 5.0)], count: Some(6.0), sum: 7.5 };
        let native = classic.to_custom_buckets().unwrap();
        assert_eq!(native.custom_values, [0.5, 1.0, 2.0]);
        assert_eq!(native.positive_spans, [Span { offset: 0, length: 1 }, Span { offset: 1, length: 2 }]);
        assert_eq!(native.counts, Counts::Integer { count: 6, zero_count: 0, positive: vec![2, 3, 1], negative: vec![] });
        assert_eq!(native.validate(), Ok(()));
    }

    #[test]
    fn what_contradicts_itself_is_not_converted() {
        let of = |buckets: &[(f64, f64)], count| Classic { buckets: buckets.to_vec(), count, sum: 1.0 }.to_custom_buckets().is_some();
        assert!(of(&[(1.0, 2.0)], None) && of(&[], Some(3.0)));
        assert!(!of(&[(1.0, 2.0), (2.0, 1.0)], None), "counts that fall");
        assert!(!of(&[(1.0, -2.0)], None), "negative");
        assert!(!of(&[(f64::INFINITY, 2.0)], Some(3.0)), "count differs from the last bucket");
        assert!(!of(&[(f64::NEG_INFINITY, 0.0), (1.0, 2.0)], None), "storage would refuse it, and the whole batch");
        assert!(of(&[], None), "a sum alone");
        assert!(of(&[(2.0, 3.0), (1.0, 2.0), (2.0, 9.0)], None), "in any order, the first of two equal ones");
    }
}
