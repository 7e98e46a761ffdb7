//! Which buckets a histogram has, and which the histograms of a chunk have together.

use model::histogram::buckets::{bucket_count, indexes};
use model::histogram::{Histogram, Span};

/// The buckets of all samples of a chunk, by rising index.
#[derive(Default)]
pub struct Buckets {
    pub positive: Vec<i32>,
    pub negative: Vec<i32>,
}

impl Buckets {
    pub fn with(&self, layout: Layout<'_>) -> Self {
        Self { positive: merged(&self.positive, layout.positive), negative: merged(&self.negative, layout.negative) }
    }

    pub fn count(&self) -> usize {
        self.positive.len() + self.negative.len()
    }
}

/// The indexes that are in `known` or in `spans`. All three are sorted.
fn merged(known: &[i32], spans: &[Span]) -> Vec<i32> {
    let (mut all, mut at) = (Vec::with_capacity(known.len() + bucket_count(spans)), 0);
    for index in indexes(spans) {
        while at < known.len() && known[at] < index {
            all.push(known[at]);
            at += 1;
        }
        at += usize::from(known.get(at) == Some(&index));
        all.push(index);
    }
    all.extend_from_slice(&known[at..]);
    all
}

#[derive(Clone, Copy, PartialEq)]
pub struct Layout<'a> {
    pub positive: &'a [Span],
    pub negative: &'a [Span],
}

impl<'a> Layout<'a> {
    pub fn of(histogram: &'a Histogram) -> Self {
        Self { positive: &histogram.positive_spans, negative: &histogram.negative_spans }
    }

    pub fn buckets(&self) -> usize {
        bucket_count(self.positive) + bucket_count(self.negative)
    }
}
