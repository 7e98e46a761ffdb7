//! Chooses where a request is parsed: small ones inline, large ones on a blocking thread, so that they do not delay others.

/// Requests up to this size, uncompressed, are parsed inline: switching threads would cost more.
const INLINE_BYTES: usize = 64 * 1024;

/// The size of a request, which decides where it is parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SizeClass {
    /// Usually parsed on the current thread.
    Small,
    /// Parsed on a blocking thread.
    Large,
}

impl SizeClass {
    /// Chooses by the uncompressed size: a few hundred bytes can expand to megabytes.
    pub fn of(claimed_bytes: Option<usize>) -> SizeClass {
        match claimed_bytes {
            Some(bytes) if bytes <= INLINE_BYTES => SizeClass::Small,
            _ => SizeClass::Large,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_large_once_uncompressed_is_parsed_aside() {
        assert_eq!(SizeClass::of(Some(INLINE_BYTES)), SizeClass::Small);
        assert_eq!(SizeClass::of(Some(INLINE_BYTES + 1)), SizeClass::Large);
        assert_eq!(SizeClass::of(None), SizeClass::Large, "unknown before it is uncompressed");
    }
}
