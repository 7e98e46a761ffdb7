//! Chooses where a request is parsed: small ones inline, large ones on a blocking thread, so that they do not delay others.

/// Requests up to this size, uncompressed, are parsed inline: switching threads would cost more.
const INLINE_BYTES: usize = 64 * 1024;

/// Where a request is parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Stage {
    /// On the current thread.
    Here,
    /// On a blocking thread.
    Aside,
}

impl Stage {
    /// Chooses by the uncompressed size: a few hundred bytes can expand to megabytes.
    pub fn of(claimed_bytes: Option<usize>) -> Stage {
        match claimed_bytes {
            Some(bytes) if bytes <= INLINE_BYTES => Stage::Here,
            _ => Stage::Aside,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_large_once_uncompressed_is_parsed_aside() {
        assert_eq!(Stage::of(Some(INLINE_BYTES)), Stage::Here);
        assert_eq!(Stage::of(Some(INLINE_BYTES + 1)), Stage::Aside);
        assert_eq!(Stage::of(None), Stage::Aside, "unknown before it is uncompressed");
    }
}
