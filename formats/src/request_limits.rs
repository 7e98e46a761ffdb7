//! Limits on the decoded size of one request.

use crate::decode_error::DecodeError;

/// This many rejected series are listed individually; further ones are counted in the last entry of their cause. A hostile request could
/// have millions.
pub const REFUSED_LISTED_MAX: usize = 64;

/// Limit on the series of one request. A series can take a few bytes in the body, but a few hundred in memory until it is written. Senders
/// put thousands into a request, and imports are split into blocks.
pub const SERIES_MAX: usize = 1 << 20;

/// Limit on the exemplars, and on the metadata entries, of one request; each can take only a few bytes of the body. Further ones are
/// dropped.
pub const SIDE_ENTRIES_MAX: usize = 100_000;

/// Limit on the expanded labels of a request of `body_bytes`: a few bytes of references can expand to many bytes of labels. Real requests
/// stay below 16 times their size.
pub fn arena_bytes_max(body_bytes: usize) -> usize {
    (32 * body_bytes).clamp(1 << 20, 64 << 20)
}

/// A request of any size gets no more exemplars once they and its metadata take this much memory.
pub const SIDE_BYTES_MAX: usize = 64 << 20;

/// Limit on the expanded exemplars, or help texts and units, of a request of `body_bytes`.
pub fn side_bytes_max(body_bytes: usize) -> usize {
    (4 * body_bytes).max(1 << 20)
}

/// See [`check_decoded_bytes`].
pub const DECODED_BYTES_MAX: usize = 256 << 20;

/// Fails if a request has decoded to more than 256 MiB: two bytes of protobuf can encode a sample or a histogram. The largest real request,
/// 128 MiB of float samples, stays below that.
#[inline]
pub fn check_decoded_bytes(bytes: usize) -> Result<(), DecodeError> {
    if bytes <= DECODED_BYTES_MAX { Ok(()) } else { Err(DecodeError::TooLarge { what: "decoded request", limit_bytes: DECODED_BYTES_MAX }) }
}
