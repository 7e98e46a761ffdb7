//! Where requests are parsed: small ones at once, large ones aside, so that they do not hold others up.

/// Requests up to this size, uncompressed, are parsed where they arrived: a hop to another thread would cost more.
const INLINE_BYTES: usize = 64 * 1024;

/// Where a request is parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Stage {
    /// On the thread that it arrived at.
    Here,
    /// On a blocking thread, and not more of them at once than there are cores.
    Aside,
}

impl Stage {
    /// By the size of what must be parsed, not of what was sent: some hundred bytes can mean megabytes.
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
