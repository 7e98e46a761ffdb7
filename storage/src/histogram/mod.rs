//! Native histograms as they are stored: exact integers stay integers.
//!
//! The format is Prometheus' `model/histogram`: sparse buckets on both sides of a zero bucket, given as spans of neighbouring buckets
//! and one count for each bucket in them. Counts are absolute here (on the wire of remote write integer counts are deltas).
//!
//! Among float samples a histogram is represented by a *marker*: a NaN of a reserved range whose low bits are a hash of the histogram's
//! encoded form (ARCHITECTURE.md, decision 12). So the code that detects duplicates and conflicts of floats does the same for histograms.
//! Incoming floats that would look like a marker are turned into the ordinary NaN ([`ordinary`]).
//!
//! The *encoded form* ([`Histogram::encode`]) is carried beside the floats. It is canonical, so equal markers mean equal histograms. On
//! disk, histograms have [`chunk`]s of their own.

mod codec;
mod validate;
mod reduce;
pub mod chunk;
mod encoded_samples;

#[cfg(test)]
pub(crate) mod samples;

pub(crate) use encoded_samples::{EncodedSamples, in_batches};
use model::histogram::{CUSTOM_BUCKETS_SCHEMA, CounterResetHint, Span};
use model::sample::{STALE_MARKER, is_stale};
pub use validate::HistogramProblem;

use xxhash_rust::xxh3::xxh3_64;

use crate::error::Result;

/// Buckets of a whole histogram, both sides together.
pub const BUCKETS_MAX: usize = 1 << 16;

/// The upper sixteen bits of a marker: a negative signalling NaN, which no calculation and no known sender produces.
const MARKER_PREFIX: u64 = 0xfff5;
/// The NaN that calculations and Prometheus make.
pub const NORMAL_NAN_BITS: u64 = 0x7ff8_0000_0000_0001;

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
    /// Resolution: -4..=8, or [`CUSTOM_BUCKETS_SCHEMA`].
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

    /// Appends the encoded form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        codec::encode(self, out);
    }

    /// The encoded form.
    pub fn encoded(&self) -> Vec<u8> {
        let mut out = Vec::new();
        codec::encode(self, &mut out);
        out
    }

    /// Its marker: equal for equal histograms.
    pub(crate) fn marker(&self) -> f64 {
        f64::from_bits(marker_of(&self.encoded()))
    }

    /// Decodes an encoded form. Never panics, and allocates only in proportion to the input. Bytes that [`Self::encode`] would not have
    /// written are refused.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        codec::decode(bytes)
    }

    /// Checks it by Prometheus' rules. Call [`Self::reduced`] first if its resolution may be finer than what is stored.
    pub fn validate(&self) -> Result<(), HistogramProblem> {
        validate::validate(self)
    }

    /// Reduces the resolution to the finest that is stored, if it is finer.
    pub fn reduced(self) -> Self {
        reduce::reduced(self)
    }

    /// Lowers the resolution to a schema of -4 or more, if it is finer: neighbouring buckets become one. Custom buckets stay as they are.
    /// Only for histograms that are valid.
    pub fn lower(&mut self, schema: i32) {
        reduce::lower(self, schema);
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

/// The bucket indexes of a list of spans, in its order. They are within `i32` in every histogram that was validated.
pub(crate) fn indexes(spans: &[Span]) -> impl Iterator<Item = i32> {
    let mut next = 0i32;
    spans.iter().flat_map(move |span| {
        let first = next.wrapping_add(span.offset);
        next = first.wrapping_add(span.length as i32);
        (0..span.length as i32).map(move |place| first.wrapping_add(place))
    })
}

/// Buckets of a list of spans.
pub(crate) fn bucket_count(spans: &[Span]) -> usize {
    spans.iter().map(|span| span.length as usize).sum()
}

/// Converts delta-encoded bucket counts, as remote write sends them, to absolute ones.
pub fn absolute_counts(deltas: &[i64]) -> std::result::Result<Vec<u64>, HistogramProblem> {
    let mut count = 0i64;
    let next = |(position, delta): (usize, &i64)| {
        count = count.checked_add(*delta).filter(|count| *count >= 0).ok_or(HistogramProblem::BucketCount(position + 1))?;
        Ok(count as u64)
    };
    deltas.iter().enumerate().map(next).collect()
}

/// Whether a value of the float path stands for a histogram.
#[inline]
pub fn is_marker(bits: u64) -> bool {
    bits >> 48 == MARKER_PREFIX
}

/// The marker of a histogram, by its encoded form.
pub fn marker_of(encoded: &[u8]) -> u64 {
    MARKER_PREFIX << 48 | xxh3_64(encoded) >> 16
}

/// The marker by which `apply` compares histograms. Its highest bits are the [`size_class`], so a sealed histogram of a larger class differs
/// without being decoded, and a replica that still has it in the head decides the same, even if the hashes were made to collide.
pub(crate) fn sized_marker_of(encoded: &[u8]) -> f64 {
    f64::from_bits(MARKER_PREFIX << 48 | size_class(encoded.len()) << 44 | xxh3_64(encoded) >> 20)
}

/// From 1 to 15, growing with the bytes of an encoded histogram.
pub(crate) fn size_class(bytes: usize) -> u64 {
    u64::from((bytes >> 8).max(2).ilog2().min(15))
}

/// A float that stands for the histogram at this position of a list, within one read.
pub(crate) fn mark_of_place(place: usize) -> f64 {
    f64::from_bits(MARKER_PREFIX << 48 | place as u64)
}

/// The inverse of [`mark_of_place`]; `None` for a float.
#[inline]
pub(crate) fn place_of_mark(value: f64) -> Option<usize> {
    is_marker(value.to_bits()).then_some((value.to_bits() & ((1 << 48) - 1)) as usize)
}

/// An incoming float, changed to the ordinary NaN if its bits look like a marker.
#[inline]
pub fn ordinary(value: f64) -> f64 {
    if is_marker(value.to_bits()) { f64::from_bits(NORMAL_NAN_BITS) } else { value }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_is_a_nan_of_its_own() {
        let marker = marker_of(b"some histogram");
        assert!(is_marker(marker) && f64::from_bits(marker).is_nan());
        assert_ne!(marker, marker_of(b"another one"));
        for value in [0.0, -0.0, f64::NAN, f64::INFINITY, f64::NEG_INFINITY, f64::from_bits(0x7ff0_0000_0000_0002), f64::MIN] {
            assert_eq!(ordinary(value).to_bits(), value.to_bits());
        }
        assert_eq!(ordinary(f64::from_bits(marker)).to_bits(), NORMAL_NAN_BITS);
    }
}
