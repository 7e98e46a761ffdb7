//! The body of a write before it is parsed, and the choice of the threads that parse and encode it.

use bytes::Bytes;

use crate::ingest::budget::Reservation;
use crate::ingest::size_class::SizeClass;

/// A request that holds more memory is encoded on a blocking thread: it would take milliseconds.
const ENCODED_INLINE_BYTES_MAX: usize = 2 << 20;
/// Requests up to this size, uncompressed, do not wait for larger ones, which may hold a parser for many seconds.
const MEDIUM_BYTES_MAX: usize = 4 << 20;
/// Up to this size, uncompressed, a medium request of linear cost is parsed inline. Prometheus' full requests have about half of it.
const LINEAR_BYTES_MAX: usize = 1 << 20;
/// [`MEDIUM_BYTES_MAX`] for a compressed body that declares no size. The limit on the compression ratio keeps it below 13 MiB uncompressed.
const MEDIUM_COMPRESSED_BYTES_MAX: usize = 64 << 10;
/// A compressed body of up to this size that declares no size does not wait for medium requests either.
const SMALL_COMPRESSED_BYTES_MAX: usize = 4 << 10;

/// The input of a write.
#[derive(Default)]
pub struct RawBody {
    pub bytes: Bytes,
    /// The `Content-Encoding` of a body that the writer has to decompress and to check against `ingest.decompressed_bytes`.
    pub encoding: Option<String>,
    /// The uncompressed size, if the body declares it.
    pub claimed_bytes: Option<usize>,
    /// The memory already reserved for the request. The writer grows this reservation, because only a single one may exceed a share.
    pub reservation: Option<Reservation>,
}

/// Where a job runs: on the current thread, or on a blocking thread among the jobs of its size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Parser {
    Inline,
    Small,
    /// Waits for a permit, but then runs on the current thread unless that is paused.
    Linear,
    Medium,
    Large,
}

impl Parser {
    /// Where a request is encoded that was parsed here and now holds `memory_bytes`.
    pub fn for_encoding(self, memory_bytes: usize, counts_series: bool) -> Parser {
        match (memory_bytes > ENCODED_INLINE_BYTES_MAX, counts_series) {
            (true, _) => self.max(Parser::Medium),
            (false, true) => Parser::Small,
            (false, false) => Parser::Inline,
        }
    }
}

impl RawBody {
    /// For samples that are already decoded and take about `bytes` of memory. There is no body.
    pub fn staged(bytes: usize) -> RawBody {
        RawBody { claimed_bytes: Some(bytes), ..RawBody::default() }
    }

    /// Whether it queues with the small requests. Only one that declares its size may be parsed inline.
    pub(super) fn size_class(&self) -> SizeClass {
        let is_tiny = self.claimed_bytes.is_none() && self.encoding.is_some() && self.bytes.len() <= SMALL_COMPRESSED_BYTES_MAX;
        if is_tiny { SizeClass::Small } else { SizeClass::of(self.claimed_bytes) }
    }

    pub(super) fn parser(&self, has_linear_cost: bool, is_paused: bool) -> Parser {
        match self.size_class() {
            SizeClass::Small if self.claimed_bytes.is_some() && !is_paused => Parser::Inline,
            SizeClass::Small => Parser::Small,
            SizeClass::Large if has_linear_cost && self.claimed_bytes.is_some_and(|bytes| bytes <= LINEAR_BYTES_MAX) => Parser::Linear,
            SizeClass::Large if self.is_at_most_medium() => Parser::Medium,
            SizeClass::Large => Parser::Large,
        }
    }

    fn is_at_most_medium(&self) -> bool {
        match self.claimed_bytes {
            Some(bytes) => bytes <= MEDIUM_BYTES_MAX,
            None => self.encoding.is_some() && self.bytes.len() <= MEDIUM_COMPRESSED_BYTES_MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_cannot_be_large_gets_a_medium_parser() {
        assert!(RawBody::staged(100 << 10).is_at_most_medium() && !RawBody::staged(120 << 20).is_at_most_medium());
        let gzip = |bytes: usize| RawBody { bytes: vec![0u8; bytes].into(), encoding: Some("gzip".to_owned()), ..RawBody::default() };
        assert!(gzip(20 << 10).is_at_most_medium() && !gzip(600 << 10).is_at_most_medium());
        assert_eq!((gzip(300).size_class(), gzip(20 << 10).size_class()), (SizeClass::Small, SizeClass::Large));
        assert!(!RawBody::default().is_at_most_medium(), "its size does not bound its work");
    }

    #[test]
    fn only_a_small_body_that_declares_its_size_is_parsed_inline() {
        let tiny = RawBody { bytes: vec![0u8; 300].into(), encoding: Some("gzip".to_owned()), ..RawBody::default() };
        let bodies = [RawBody::staged(300), tiny, RawBody::staged(100 << 10), RawBody::staged(120 << 20)];
        let parsers = bodies.map(|body| body.parser(false, false));
        assert_eq!(parsers, [Parser::Inline, Parser::Small, Parser::Medium, Parser::Large]);
    }

    #[test]
    fn linear_cost_counts_only_with_a_declared_size_that_bounds_it() {
        let zstd = RawBody { bytes: vec![0u8; 20 << 10].into(), encoding: Some("zstd".to_owned()), ..RawBody::default() };
        let bodies = [RawBody::staged(300), RawBody::staged(LINEAR_BYTES_MAX), RawBody::staged(LINEAR_BYTES_MAX + 1), zstd];
        let parsers = bodies.map(|body| body.parser(true, false));
        assert_eq!(parsers, [Parser::Inline, Parser::Linear, Parser::Medium, Parser::Medium]);
    }

    #[test]
    fn series_are_never_counted_on_the_threads_that_answer_http() {
        for parser in [Parser::Inline, Parser::Linear] {
            assert_eq!([false, true].map(|counts_series| parser.for_encoding(250, counts_series)), [Parser::Inline, Parser::Small]);
        }
    }
}
