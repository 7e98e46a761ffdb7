//! Asks for the node's memory before a series is decoded, from a local replica or from a peer's frame.
//!
//! Its size is not known beforehand. So it is decoded with a growing limit, and each large attempt reserves that limit.

use model::heap::{FREE_MULTIPLE, ReadMemory};
use promql::source::SourceError;

/// Calls `decode` with a limit in bytes, and after `TooLarge` again with a higher one, up to `bytes_max`. `sufficed` is the limit that
/// was enough for the cursor's earlier series, or 0.
///
/// Errors: `Unavailable` near `memory_limit`, and those of the last attempt.
pub fn decode<T>(
    sufficed: &mut usize,
    bytes_max: usize,
    mut decode: impl FnMut(usize) -> Result<T, SourceError>,
) -> Result<T, SourceError> {
    loop {
        let (bytes, memory) = (ReadMemory::SMALL_BYTES.max(*sufficed).min(bytes_max), ReadMemory::default());
        // The free memory does not show these bytes yet, nor the copy that a function may make.
        if bytes > ReadMemory::SMALL_BYTES && !memory.resize(2 * FREE_MULTIPLE * bytes) {
            return Err(SourceError::Unavailable(ReadMemory::REFUSAL.to_owned()));
        }
        match decode(bytes) {
            Err(SourceError::TooLarge(_)) if bytes < bytes_max => *sufficed = 2 * bytes,
            decoded => return decoded,
        }
    }
}
