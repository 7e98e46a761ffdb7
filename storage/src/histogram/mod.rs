//! How native histograms are stored.
//!
//! Among float samples a histogram is represented by a *placeholder*: a NaN of a reserved range whose low bits are a hash of the
//! histogram's encoded form (ARCHITECTURE.md, decision 12). So the code that detects duplicates and conflicts of floats does the same for
//! histograms. Incoming floats that would look like a placeholder are turned into the ordinary NaN ([`ordinary`]).
//!
//! The *encoded form* ([`Encoded`]) is carried beside the floats. It is canonical, so equal placeholders mean equal histograms. On
//! disk, histograms have [`chunk`]s of their own.

mod codec;
mod layout;
pub mod chunk;
mod encoded_samples;

#[cfg(test)]
pub(crate) mod samples;
#[cfg(test)]
mod tests;

pub(crate) use codec::sum_of;
pub(crate) use encoded_samples::{EncodedSamples, LazyOutline, Reread, first_time_ms, in_batches, partition_point};
use model::histogram::Histogram;
use xxhash_rust::xxh3::xxh3_64;

use crate::error::Result;

/// The upper sixteen bits of a placeholder: a negative signalling NaN, which no calculation and no known sender produces.
const PLACEHOLDER_PREFIX: u64 = 0xfff5;
/// The ordinary NaN: Prometheus' `value.NormalNaN`.
pub const NORMAL_NAN_BITS: u64 = 0x7ff8_0000_0000_0001;

/// The encoded form of a [`Histogram`].
pub trait Encoded: Sized {
    /// Appends the encoded form.
    fn encode(&self, out: &mut Vec<u8>);

    /// Decodes an encoded form. Never panics, and allocates only in proportion to the input. Bytes that [`Self::encode`] would not have
    /// written are refused.
    fn decode(bytes: &[u8]) -> Result<Self>;

    /// The encoded form.
    fn encoded(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.encode(&mut out);
        out
    }

    /// Its placeholder: equal for equal histograms.
    fn placeholder(&self) -> f64 {
        f64::from_bits(placeholder_of(&self.encoded()))
    }
}

impl Encoded for Histogram {
    fn encode(&self, out: &mut Vec<u8>) {
        codec::encode(self, out);
    }

    fn decode(bytes: &[u8]) -> Result<Self> {
        codec::decode(bytes)
    }
}

/// Whether a value of the float path stands for a histogram.
#[inline]
pub fn is_placeholder(bits: u64) -> bool {
    bits >> 48 == PLACEHOLDER_PREFIX
}

/// The placeholder of a histogram, by its encoded form.
pub fn placeholder_of(encoded: &[u8]) -> u64 {
    PLACEHOLDER_PREFIX << 48 | xxh3_64(encoded) >> 16
}

/// The placeholder by which `apply` compares histograms. The top bits of its hash are the [`size_class`], so a sealed histogram of a larger
/// class is known to differ without being decoded. A replica that still has it in the head decides the same, even if the hashes collide.
pub(crate) fn sized_placeholder_of(encoded: &[u8]) -> f64 {
    f64::from_bits(PLACEHOLDER_PREFIX << 48 | size_class(encoded.len()) << 44 | xxh3_64(encoded) >> 20)
}

/// From 1 to 15, growing with the bytes of an encoded histogram.
pub(crate) fn size_class(bytes: usize) -> u64 {
    u64::from((bytes >> 8).max(2).ilog2().min(15))
}

/// A float that stands for the histogram at this position of a list, within one read.
pub(crate) fn mark_of_place(place: usize) -> f64 {
    f64::from_bits(PLACEHOLDER_PREFIX << 48 | place as u64)
}

/// The inverse of [`mark_of_place`]; `None` for a float.
#[inline]
pub(crate) fn place_of_mark(value: f64) -> Option<usize> {
    is_placeholder(value.to_bits()).then_some((value.to_bits() & ((1 << 48) - 1)) as usize)
}

/// An incoming float, changed to the ordinary NaN if its bits look like a placeholder.
#[inline]
pub fn ordinary(value: f64) -> f64 {
    if is_placeholder(value.to_bits()) { f64::from_bits(NORMAL_NAN_BITS) } else { value }
}
