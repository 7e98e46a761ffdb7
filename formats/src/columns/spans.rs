//! Removes surplus empty spans from a histogram. They are valid and mean nothing, but every reader of the sample would pay for them.

use std::borrow::Cow;

use model::histogram::{Histogram, Span};

/// A side with at most this many empty spans is stored as it was sent. Client libraries and OTLP translators send one or two.
const EMPTY_SPANS_MAX: usize = 16;

/// The same buckets, in spans whose number is bounded by that of the buckets. The histogram must be valid.
pub(super) fn without_surplus_spans(histogram: &Histogram) -> Cow<'_, Histogram> {
    let has_surplus = |spans: &[Span]| spans.iter().filter(|span| span.length == 0).count() > EMPTY_SPANS_MAX;
    if !has_surplus(&histogram.positive_spans) && !has_surplus(&histogram.negative_spans) {
        return Cow::Borrowed(histogram);
    }
    let mut histogram = histogram.clone();
    remove_empty(&mut histogram.positive_spans);
    remove_empty(&mut histogram.negative_spans);
    Cow::Owned(histogram)
}

fn remove_empty(spans: &mut Vec<Span>) {
    spans.dedup_by(|next, before| match before.offset.checked_add(next.offset) {
        Some(offset) if before.length == 0 => {
            *before = Span { offset, length: next.length };
            true
        }
        // An empty span stays where a gap is too wide for one offset.
        _ => false,
    });
    spans.pop_if(|last| last.length == 0);
}

#[cfg(test)]
mod tests {
    use model::histogram::Counts;
    use storage::histogram::Encoded;

    use super::*;
    use crate::columns::{SampleColumns, Staged};

    /// The spans that are staged for these. Each item is an offset, a length and how often that span is repeated.
    fn staged(runs: &[(i32, u32, usize)]) -> Vec<(i32, u32)> {
        let spans: Vec<Span> = runs.iter().flat_map(|&(offset, length, count)| vec![Span { offset, length }; count]).collect();
        let buckets = vec![0u64; spans.iter().map(|span| span.length as usize).sum()];
        let counts = Counts::Integer { count: 0, zero_count: 0, positive: buckets.clone(), negative: buckets };
        let sent = Histogram { sum: 0.0, counts, positive_spans: spans.clone(), negative_spans: spans, ..Histogram::stale() };
        assert_eq!(sent.validate(), Ok(()));
        let mut columns = SampleColumns::new();
        columns.push_histogram(1, &sent);
        let Some((_, Staged::Histogram(encoded))) = columns.mixed(0..1).next() else { panic!("no histogram") };
        let stored = Histogram::decode(encoded).expect("canonical");
        assert_eq!((stored.validate(), &stored.counts, &stored.negative_spans), (Ok(()), &sent.counts, &stored.positive_spans));
        stored.positive_spans.iter().map(|span| (span.offset, span.length)).collect()
    }

    #[test]
    fn many_empty_spans_go_and_the_buckets_keep_their_places() {
        assert_eq!(staged(&[(0, 0, 100_000)]), []);
        assert_eq!(staged(&[(-50, 0, 1), (1, 0, 20), (3, 2, 1), (2, 0, 100), (1, 1, 2), (7, 0, 5)]), [(-27, 2), (201, 1), (1, 1)]);
        assert_eq!(staged(&[(-2_000_000_000, 1, 1), (100_000_000, 0, 30), (0, 1, 1)]).len(), 3);
    }

    #[test]
    fn a_few_empty_spans_stay() {
        assert_eq!(staged(&[(0, 0, 1)]), [(0, 0)]);
        assert_eq!(staged(&[(-3, 0, 1), (4, 2, 1), (0, 0, 1)]), [(-3, 0), (4, 2), (0, 0)]);
    }
}
