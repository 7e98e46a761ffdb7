//! Why a request's bytes could not be read. Syntax errors include a byte offset, a line or an element.
//!
//! All of them are client errors and must not be retried: 400, except [`DecodeError::TooLarge`] and [`DecodeError::TooManySeries`], which
//! are 413, and [`DecodeError::UnknownEncoding`], which is 415. [`DecodeError::NoMemory`] is no fault of the request.

use scraping::protobuf::Malformed;
use thiserror::Error;

use crate::staged::RefusalCause;

/// The maximum length of input quoted in an error message.
const EXCERPT_BYTES_MAX: usize = 120;

#[derive(Debug, Error, Clone, PartialEq)]
pub enum DecodeError {
    /// A protobuf message is malformed. `offset` counts bytes of the uncompressed body.
    #[error("malformed protobuf at byte {offset}: {reason}")]
    Protobuf { offset: usize, reason: &'static str },

    /// A remote write request has only series of the other protocol version. Holds that version's message name.
    #[error("the body is a remote write message of another version; send it with Content-Type: application/x-protobuf;proto={0}")]
    OtherVersion(&'static str),

    /// A line of the text exposition format is malformed. Lines count from 1.
    #[error("line {line}: {reason}")]
    Text { line: usize, reason: String },

    /// The body of the native API is neither a JSON array nor lines of objects.
    #[error("{0}")]
    Json(String),

    /// An OTLP body in JSON is malformed, or its fields have values of the wrong kind; the reason says where.
    #[error("malformed OTLP JSON: {reason}")]
    OtlpJson { reason: String },

    /// The compressed body is damaged.
    #[error("{encoding} body cannot be uncompressed: {reason}")]
    Compression { encoding: &'static str, reason: String },

    /// The body declares, or reached, more bytes than this server accepts. The sender should send smaller requests.
    #[error("{what} is larger than the limit of {limit_bytes} bytes")]
    TooLarge { what: &'static str, limit_bytes: usize },

    /// More series than one request may have. The sender should send smaller requests.
    #[error("more than {0} series in one request; send smaller ones")]
    TooManySeries(usize),

    /// The body expands more than any real metrics data does: a decompression bomb.
    #[error("{encoding} body expands more than {limit} times")]
    Bomb { encoding: &'static str, limit: usize },

    /// The `Content-Encoding` is not supported.
    #[error("content encoding {0:?} is not supported; send identity, snappy, gzip, deflate or zstd")]
    UnknownEncoding(String),

    /// The budget that the columns count against is exhausted. Its owner reports that, and the sender may try again.
    #[error("no memory is free to decode the request")]
    NoMemory,
}

impl DecodeError {
    /// Under which cause the request is recorded.
    pub fn cause(&self) -> RefusalCause {
        match self {
            Self::TooLarge { .. } | Self::TooManySeries(_) | Self::Bomb { .. } => RefusalCause::TooLarge,
            _ => RefusalCause::Malformed,
        }
    }

    pub(crate) fn protobuf(offset: usize, reason: &'static str) -> Self {
        Self::Protobuf { offset, reason }
    }
}

impl From<Malformed> for DecodeError {
    #[inline]
    fn from(Malformed { offset, reason }: Malformed) -> Self {
        Self::Protobuf { offset, reason }
    }
}

/// The beginning of some input, for a message: one line of valid text.
pub fn excerpt(input: &[u8]) -> String {
    excerpt_up_to(input, EXCERPT_BYTES_MAX)
}

/// The same, limited to `bytes_max` bytes.
pub(crate) fn excerpt_up_to(input: &[u8], bytes_max: usize) -> String {
    let shown = String::from_utf8_lossy(&input[..input.len().min(bytes_max)]).replace(char::is_control, " ");
    if input.len() > bytes_max { shown + "…" } else { shown }
}
