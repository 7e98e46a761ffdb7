//! The staleness marker, which floats and histograms share.

/// The bits of the staleness marker, a NaN that no calculation makes: "the series ended here".
pub const STALE_MARKER_BITS: u64 = 0x7ff0_0000_0000_0002;

/// The staleness marker as a float.
pub const STALE_MARKER: f64 = f64::from_bits(STALE_MARKER_BITS);

/// Whether `value` is the staleness marker (no other NaN is).
#[inline]
pub fn is_stale(value: f64) -> bool {
    value.to_bits() == STALE_MARKER_BITS
}
