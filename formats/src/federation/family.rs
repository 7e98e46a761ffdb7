//! The newest samples of the selected series, in families of one name and kind, with the labels that a federating system adds.

use std::sync::Arc;

use model::histogram::{CUSTOM_BUCKETS_SCHEMA, CounterResetHint, Counts, Histogram};
use model::labels::{BUCKET_LABEL, Label, Labels, METRIC_NAME};
use model::number::open_metrics;
use model::sample::is_stale;

use crate::stored_series::StoredSeries;

/// If a series lacks this label, the scraper sets it to this node's address.
const INSTANCE: &str = "instance";

/// What a family holds; only some formats can carry histograms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Float,
    Histogram,
    GaugeHistogram,
}

#[derive(Clone, Debug, PartialEq)]
pub enum NewestValue {
    Float(f64),
    Histogram(Box<Histogram>),
}

/// The newest sample of a series.
#[derive(Clone, Debug, PartialEq)]
pub struct Newest {
    pub name: Arc<str>,
    /// The labels without the name, including external labels.
    pub labels: Vec<Label>,
    pub timestamp_ms: i64,
    pub value: NewestValue,
}

impl Newest {
    /// Returns nothing for a stale or nameless series. No format can express a histogram with custom buckets, so it is returned as the
    /// series of a classic one. Each has a copy of all labels, so they are made one at a time, for the caller to count.
    pub fn of(series: &StoredSeries, external: &Labels) -> Box<dyn Iterator<Item = Newest>> {
        let Some(((timestamp_ms, value), name)) = newest_sample(series).zip(series.labels.get_shared(METRIC_NAME)) else {
            return Box::new(std::iter::empty());
        };
        let newest = Newest { name: Arc::clone(name), labels: labels_given(&series.labels, external), timestamp_ms, value };
        let mut parts = match &newest.value {
            NewestValue::Histogram(histogram) if histogram.schema == CUSTOM_BUCKETS_SCHEMA => Self::classic(histogram),
            _ => return Box::new(std::iter::once(newest)),
        };
        // A second `le` would make Prometheus fail the whole scrape.
        if newest.labels.iter().any(|label| &*label.name == BUCKET_LABEL) {
            parts.retain(|(_, bound, _)| bound.is_none());
        }
        Box::new(parts.into_iter().map(move |(suffix, bound, value)| {
            let bound = bound.map(|bound| Label::new(BUCKET_LABEL, open_metrics(bound)));
            let labels = newest.labels.iter().cloned().chain(bound).collect();
            Newest { name: format!("{}{suffix}", newest.name).into(), labels, timestamp_ms, value: NewestValue::Float(value) }
        }))
    }

    /// The suffix, the upper bound and the value of each series of the classic histogram.
    fn classic(histogram: &Histogram) -> Vec<(&'static str, Option<f64>, f64)> {
        let (count, counts): (f64, Vec<f64>) = match &histogram.counts {
            Counts::Integer { count, positive, .. } => (*count as f64, positive.iter().map(|count| *count as f64).collect()),
            Counts::Float { count, positive, .. } => (*count, positive.clone()),
        };
        let mut of_buckets = vec![0.0; histogram.custom_values.len()];
        let (mut bucket, mut counts) = (0, counts.into_iter());
        for span in &histogram.positive_spans {
            bucket += i64::from(span.offset);
            for count in counts.by_ref().take(span.length as usize) {
                // Observations above the last bound appear only in the count.
                if let Some(of_bucket) = usize::try_from(bucket).ok().and_then(|bucket| of_buckets.get_mut(bucket)) {
                    *of_bucket = count;
                }
                bucket += 1;
            }
        }
        let mut below = 0.0;
        let buckets = histogram.custom_values.iter().zip(of_buckets).map(|(bound, count)| {
            below += count;
            ("_bucket", Some(*bound), below)
        });
        let mut parts: Vec<_> = buckets.collect();
        parts.extend([("_bucket", Some(f64::INFINITY), count), ("_count", None, count), ("_sum", None, histogram.sum)]);
        parts
    }

    /// Its approximate memory. The texts of labels are shared with the index.
    pub fn bytes(&self) -> usize {
        let value = match &self.value {
            NewestValue::Float(_) => 0,
            NewestValue::Histogram(histogram) => histogram.memory_bytes(),
        };
        size_of::<Newest>() + size_of_val(&self.labels[..]) + self.name.len() + value
    }

    pub fn kind(&self) -> Kind {
        match &self.value {
            NewestValue::Float(_) => Kind::Float,
            NewestValue::Histogram(histogram) if histogram.reset_hint == CounterResetHint::Gauge => Kind::GaugeHistogram,
            NewestValue::Histogram(_) => Kind::Histogram,
        }
    }
}

fn newest_sample(series: &StoredSeries) -> Option<(i64, NewestValue)> {
    let float = series.timestamps.last().copied().zip(series.values.last().copied());
    match (float, series.histograms.last()) {
        (float, Some((time, histogram))) if float.is_none_or(|(float_time, _)| float_time < *time) => {
            (!is_stale(histogram.sum)).then(|| (*time, NewestValue::Histogram(Box::new(histogram.clone()))))
        }
        (float, _) => float.filter(|(_, value)| !is_stale(*value)).map(|(time, value)| (time, NewestValue::Float(value))),
    }
}

/// The series' own labels, then external ones that it lacks. `instance` is always there, empty if need be: a scraper with
/// `honor_labels` must not put this node's address in its place.
fn labels_given(own: &Labels, external: &Labels) -> Vec<Label> {
    let mut labels: Vec<Label> = own.iter().filter(|label| &*label.name != METRIC_NAME).cloned().collect();
    let mut added: Vec<Label> = external.iter().filter(|label| !own.has(&label.name)).cloned().collect();
    if !own.has(INSTANCE) && !external.has(INSTANCE) {
        added.push(Label::new(INSTANCE, ""));
        added.sort_by(|left, right| left.name.cmp(&right.name));
    }
    labels.append(&mut added);
    labels
}

/// Sorts samples by name and kind, keeping the order within a family.
pub fn sort_by_family(samples: &mut [Newest]) {
    samples.sort_by(|left, right| left.name.cmp(&right.name).then_with(|| left.kind().cmp(&right.kind())));
}

/// Samples sorted by family, one family at a time.
pub fn families(samples: &[Newest]) -> impl Iterator<Item = &[Newest]> {
    samples.chunk_by(|left, right| left.name == right.name && left.kind() == right.kind())
}

#[cfg(test)]
mod tests {
    use model::histogram::Span;
    use model::sample::STALE_MARKER_BITS;

    use super::*;

    fn series(labels: &[(&str, &str)], values: &[f64]) -> StoredSeries {
        StoredSeries {
            labels: Labels::from_pairs(labels.iter().copied()),
            timestamps: (0..values.len() as i64).collect(),
            values: values.to_vec(),
            histograms: Vec::new(),
        }
    }

    fn shown(series: &StoredSeries, external: &[(&str, &str)]) -> Option<String> {
        let newest = Newest::of(series, &Labels::from_pairs(external.iter().copied())).next()?;
        let labels: Vec<String> = newest.labels.iter().map(|label| format!("{}={}", label.name, label.value)).collect();
        let value = match &newest.value {
            NewestValue::Float(value) => value.to_string(),
            NewestValue::Histogram(histogram) => format!("{:?} {}", newest.kind(), histogram.sum),
        };
        Some(format!("{} {} {value} @{}", newest.name, labels.join(","), newest.timestamp_ms))
    }

    #[test]
    fn the_newest_sample_counts_and_labels_are_added_once() {
        let up = series(&[("__name__", "up"), ("job", "a")], &[1.0, 2.0]);
        assert_eq!(shown(&up, &[]).as_deref(), Some("up job=a,instance= 2 @1"));
        assert_eq!(shown(&up, &[("zone", "b"), ("job", "x")]).as_deref(), Some("up job=a,instance=,zone=b 2 @1"));
        assert_eq!(shown(&up, &[("instance", "i")]).as_deref(), Some("up job=a,instance=i 2 @1"));
        let with_instance = series(&[("__name__", "up"), ("instance", "own")], &[1.0]);
        assert_eq!(shown(&with_instance, &[]).as_deref(), Some("up instance=own 1 @0"));
    }

    fn histogram(sum: f64, reset_hint: CounterResetHint, schema: i32) -> Histogram {
        let counts = Counts::Integer { count: 0, zero_count: 0, positive: vec![], negative: vec![] };
        let (positive_spans, negative_spans, custom_values) = (vec![], vec![], vec![]);
        Histogram { reset_hint, schema, zero_threshold: 0.0, sum, counts, positive_spans, negative_spans, custom_values }
    }

    #[test]
    fn the_newest_of_floats_and_histograms_counts() {
        let mut both = series(&[("__name__", "h"), ("instance", "i")], &[1.0, 2.0]);
        both.histograms = vec![(5, histogram(7.0, CounterResetHint::Unknown, 0))];
        assert_eq!(shown(&both, &[]).as_deref(), Some("h instance=i Histogram 7 @5"));
        both.histograms = vec![(0, histogram(7.0, CounterResetHint::Unknown, 0))];
        assert_eq!(shown(&both, &[]).as_deref(), Some("h instance=i 2 @1"));
        both.histograms = vec![(5, histogram(7.0, CounterResetHint::Gauge, 0))];
        assert_eq!(shown(&both, &[]).as_deref(), Some("h instance=i GaugeHistogram 7 @5"));
        both.histograms = vec![(5, histogram(f64::from_bits(STALE_MARKER_BITS), CounterResetHint::Unknown, 0))];
        assert_eq!(shown(&both, &[]), None);
    }

    #[test]
    fn custom_buckets_become_classic_ones() {
        let counts = Counts::Integer { count: 10, zero_count: 0, positive: vec![1, 2, 4], negative: vec![] };
        let positive_spans = vec![Span { offset: 0, length: 1 }, Span { offset: 1, length: 2 }];
        let custom_values = vec![0.5, 1.0, 2.0];
        let custom =
            Histogram { counts, positive_spans, custom_values, ..histogram(7.5, CounterResetHint::Unknown, CUSTOM_BUCKETS_SCHEMA) };
        let mut series = series(&[("__name__", "h"), ("instance", "i")], &[]);
        series.histograms = vec![(5, custom)];
        let line = |newest: Newest| {
            let NewestValue::Float(value) = newest.value else { panic!("{newest:?}") };
            let bound = newest.labels.iter().find(|label| &*label.name == "le").map_or("", |label| &label.value);
            format!("{} {bound} {value}", newest.name)
        };
        let lines: Vec<String> = Newest::of(&series, &Labels::empty()).map(line).collect();
        assert_eq!(lines, ["h_bucket 0.5 1", "h_bucket 1.0 1", "h_bucket 2.0 3", "h_bucket +Inf 10", "h_count  10", "h_sum  7.5"]);
        let with_le = Vec::from_iter(Newest::of(&series, &Labels::from_pairs([("le", "x")])).map(line));
        assert_eq!(with_le, ["h_count x 10", "h_sum x 7.5"]);
    }

    #[test]
    fn a_family_has_one_name_and_one_kind() {
        let newest = |name: &str, value| Newest { name: name.into(), labels: vec![], timestamp_ms: 0, value };
        let float = |name| newest(name, NewestValue::Float(1.0));
        let whole = |name| newest(name, NewestValue::Histogram(Box::new(histogram(1.0, CounterResetHint::Unknown, 0))));
        let mut samples = [float("b"), whole("a"), float("a"), whole("a"), float("a")];
        sort_by_family(&mut samples);
        let found: Vec<_> = families(&samples).map(|family| (&*family[0].name, family[0].kind(), family.len())).collect();
        assert_eq!(found, [("a", Kind::Float, 2), ("a", Kind::Histogram, 2), ("b", Kind::Float, 1)]);
    }

    #[test]
    fn what_has_ended_or_has_no_name_is_not_given() {
        assert_eq!(shown(&series(&[("__name__", "up")], &[1.0, f64::from_bits(STALE_MARKER_BITS)]), &[]), None);
        assert_eq!(shown(&series(&[("job", "a")], &[1.0]), &[]), None);
        assert!(shown(&series(&[("__name__", "up")], &[f64::NAN]), &[]).is_some());
    }
}
