//! Native histograms as they are received and stored: exact integers stay integers.
//!
//! Counts are absolute here (on the wire of remote write integer counts are deltas).

use super::buckets::bucket_count;
use super::{CounterResetHint, FloatHistogram, Span};
use crate::stale::{STALE_MARKER, is_stale};

/// Buckets of a whole histogram, both sides together.
pub const BUCKETS_MAX: usize = 1 << 16;

/// The numbers of a histogram: how many observations in all, near zero, and in each bucket.
#[derive(Clone, Debug, PartialEq)]
pub enum Counts {
    /// Integer counts, as instrumented programs expose them.
    Integer {
        /// All observations.
        count: u64,
        /// Those within the zero threshold.
        zero_count: u64,
        /// One absolute count for each bucket of the positive spans.
        positive: Vec<u64>,
        /// One absolute count for each bucket of the negative spans.
        negative: Vec<u64>,
    },
    /// Float counts, as recording rules and gauges produce them.
    Float {
        /// All observations.
        count: f64,
        /// Those within the zero threshold.
        zero_count: f64,
        /// One absolute count for each bucket of the positive spans.
        positive: Vec<f64>,
        /// One absolute count for each bucket of the negative spans.
        negative: Vec<f64>,
    },
}

/// One histogram sample. In a stale one `sum` has the bits of the staleness marker.
#[derive(Clone, Debug, PartialEq)]
pub struct Histogram {
    /// See [`CounterResetHint`].
    pub reset_hint: CounterResetHint,
    /// Resolution: -4..=8, or [`super::CUSTOM_BUCKETS_SCHEMA`].
    pub schema: i32,
    /// Half the width of the zero bucket.
    pub zero_threshold: f64,
    /// Sum of all observations.
    pub sum: f64,
    /// See [`Counts`].
    pub counts: Counts,
    /// The spans of the positive buckets.
    pub positive_spans: Vec<Span>,
    /// The spans of the negative buckets; none with custom buckets.
    pub negative_spans: Vec<Span>,
    /// Upper bounds of custom buckets, strictly increasing, without +Inf.
    pub custom_values: Vec<f64>,
}

impl Histogram {
    /// The staleness marker as a histogram; it has no observations.
    pub fn stale() -> Self {
        Histogram {
            reset_hint: CounterResetHint::Unknown,
            schema: 0,
            zero_threshold: 0.0,
            sum: STALE_MARKER,
            counts: Counts::Integer { count: 0, zero_count: 0, positive: Vec::new(), negative: Vec::new() },
            positive_spans: Vec::new(),
            negative_spans: Vec::new(),
            custom_values: Vec::new(),
        }
    }

    /// Buckets that are counted, both sides together.
    pub fn bucket_count(&self) -> usize {
        bucket_count(&self.positive_spans) + bucket_count(&self.negative_spans)
    }

    /// The bytes of memory that it takes.
    pub fn memory_bytes(&self) -> usize {
        let spans = self.positive_spans.len() + self.negative_spans.len();
        size_of::<Self>() + size_of::<Span>() * spans + size_of::<f64>() * (self.bucket_count() + self.custom_values.len())
    }

    /// Whether it marks the end of its series.
    pub fn is_stale(&self) -> bool {
        is_stale(self.sum)
    }
}

impl From<Histogram> for FloatHistogram {
    #[inline]
    fn from(histogram: Histogram) -> Self {
        let (count, zero_count, positive_buckets, negative_buckets) = match histogram.counts {
            Counts::Integer { count, zero_count, positive, negative } => {
                let floats = |counts: Vec<u64>| counts.into_iter().map(|count| count as f64).collect();
                (count as f64, zero_count as f64, floats(positive), floats(negative))
            }
            Counts::Float { count, zero_count, positive, negative } => (count, zero_count, positive, negative),
        };
        FloatHistogram {
            counter_reset_hint: histogram.reset_hint,
            schema: histogram.schema,
            zero_threshold: histogram.zero_threshold,
            zero_count,
            count,
            sum: histogram.sum,
            positive_spans: histogram.positive_spans,
            negative_spans: histogram.negative_spans,
            positive_buckets,
            negative_buckets,
            custom_values: histogram.custom_values.into(),
        }
    }
}

impl From<&FloatHistogram> for Histogram {
    fn from(histogram: &FloatHistogram) -> Self {
        Histogram {
            reset_hint: histogram.counter_reset_hint,
            schema: histogram.schema,
            zero_threshold: histogram.zero_threshold,
            sum: histogram.sum,
            counts: Counts::Float {
                count: histogram.count,
                zero_count: histogram.zero_count,
                positive: histogram.positive_buckets.clone(),
                negative: histogram.negative_buckets.clone(),
            },
            positive_spans: histogram.positive_spans.clone(),
            negative_spans: histogram.negative_spans.clone(),
            custom_values: histogram.custom_values.to_vec(),
        }
    }
}
