//! What one request may become when it is decoded.

use crate::decode_error::DecodeError;

/// So many refused series are listed one by one; further ones are counted in the last entry of their cause. A hostile request could
/// hold millions.
pub const REFUSED_LISTED_MAX: usize = 64;

/// A few bytes of a body can mean a series, which takes some hundred bytes until it is written. Senders pack thousands into a request, and
/// imports are cut into blocks.
pub const SERIES_MAX: usize = 1 << 20;

/// Exemplars, and as many entries of metadata, that one request may carry; a few bytes of a body can mean one. What comes
/// after is not stored.
pub const SIDE_ENTRIES_MAX: usize = 100_000;

/// Bound of the labels that a request of so many bytes may spell out in the arena: few bytes of references can mean many of
/// labels. Honest requests stay below 16 times their size.
pub fn arena_bytes_max(body_bytes: usize) -> usize {
    (32 * body_bytes).clamp(1 << 20, 64 << 20)
}

/// Bytes of exemplars, or of help texts and units, that a request of so many bytes may spell out.
pub fn side_bytes_max(body_bytes: usize) -> usize {
    (4 * body_bytes).max(1 << 20)
}

/// Errs when a request has become more than 256 MiB: two bytes of protobuf can mean a sample or a histogram. The largest honest request,
/// 128 MiB of float samples, stays below that.
#[inline]
pub fn check_decoded_bytes(bytes: usize) -> Result<(), DecodeError> {
    const BYTES_MAX: usize = 256 << 20;
    if bytes <= BYTES_MAX { Ok(()) } else { Err(DecodeError::TooLarge { what: "decoded request", limit_bytes: BYTES_MAX }) }
}
