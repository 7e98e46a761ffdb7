//! Percent-encodes the characters that curl leaves unescaped in a request target: `/api/v1/query?query=up{job="node"}>0`.
//!
//! Go's server accepts them, and Prometheus' documentation has such examples; hyper returns 400 without a reason and has no option for it.
//! So the bytes are rewritten before hyper reads them. To find the request lines, this module follows HTTP/1 framing (RFC 9112, section 6).
//! It never rejects anything: when in doubt, and for HTTP/2, it passes the rest of the connection through unchanged.
//!
//! It also cuts targets that are too long for hyper; see `long_target`.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use percent_encoding::percent_encode_byte;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::http::transport::long_target::{LongTargets, Rest, SHOWN_BYTES};

/// How much of each line is inspected; enough for the headers that frame a body.
const LINE_BYTES: usize = 48;
/// One read takes at most so much beyond the current body. No budget counts what waits here, and escaping triples it.
const READ_AHEAD_BYTES: usize = 8 << 10;

/// A connection whose request targets arrive percent-encoded.
pub struct EscapedTargets<S> {
    stream: S,
    framing: Framing,
    /// The part of a read that no longer fit after escaping; at most three times the read's size.
    waiting: Bytes,
}

impl<S> EscapedTargets<S> {
    pub fn new(stream: S, long_targets: LongTargets) -> EscapedTargets<S> {
        let framing = Framing { place: RequestPosition::Method, line: Vec::new(), targets: 0, target_bytes: 0, rest: None, long_targets };
        EscapedTargets { stream, framing, waiting: Bytes::new() }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for EscapedTargets<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let before = buffer.filled().len();
        // A read that is cut off completely must not look like the end of the stream.
        while this.waiting.is_empty() && buffer.filled().len() == before {
            let bytes_max = this.framing.read_bytes_max();
            if buffer.remaining() <= bytes_max {
                ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
            } else {
                let mut part = ReadBuf::new(buffer.initialize_unfilled_to(bytes_max));
                ready!(Pin::new(&mut this.stream).poll_read(context, &mut part))?;
                let bytes = part.filled().len();
                buffer.advance(bytes);
            }
            if buffer.filled().len() == before {
                break;
            }
            let unchanged = before + this.framing.pass(&buffer.filled()[before..]);
            this.waiting = this.framing.escape(&buffer.filled()[unchanged..]).into();
            buffer.set_filled(unchanged);
            if this.framing.rest.as_ref().is_some_and(Rest::is_endless) {
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, "the URL is too long")));
            }
        }
        let bytes = this.waiting.len().min(buffer.remaining());
        buffer.put_slice(&this.waiting[..bytes]);
        this.waiting.advance(bytes);
        if this.waiting.is_empty() {
            // Frees the allocation.
            this.waiting = Bytes::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for EscapedTargets<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(mut self: Pin<&mut Self>, context: &mut Context<'_>, slices: &[io::IoSlice<'_>]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

/// The position of the next byte within a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestPosition {
    Method,
    Target,
    Version,
    /// Holds the body framing from the headers so far.
    Header(Option<Body>),
    /// Holds the number of remaining bytes.
    Body(u64),
    ChunkSize,
    /// Holds the number of remaining bytes, including the line break after them.
    Chunk(u64),
    Trailer,
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Body {
    Bytes(u64),
    Chunked,
}

struct Framing {
    place: RequestPosition,
    /// The start of the current line.
    line: Vec<u8>,
    /// The number of targets so far, and the bytes of the current one that were passed on.
    targets: u64,
    target_bytes: usize,
    /// What was cut off the current target.
    rest: Option<Rest>,
    long_targets: LongTargets,
}

impl Framing {
    fn read_bytes_max(&self) -> usize {
        let unchanged = match self.place {
            RequestPosition::Body(left) | RequestPosition::Chunk(left) => usize::try_from(left).unwrap_or(usize::MAX),
            RequestPosition::Unknown => usize::MAX,
            _ => 0,
        };
        unchanged.saturating_add(READ_AHEAD_BYTES)
    }

    /// Consumes `bytes` up to the first one that must be escaped or cut off, and returns how many it consumed.
    fn pass(&mut self, bytes: &[u8]) -> usize {
        let mut at = 0;
        while let Some(&byte) = bytes.get(at) {
            let rest = &bytes[at..];
            let (taken, next) = match self.place {
                RequestPosition::Unknown => return bytes.len(),
                RequestPosition::Method if byte == b' ' => (1, self.begin_target()),
                RequestPosition::Method => (1, RequestPosition::Method),
                RequestPosition::Target if byte == b' ' => (1, self.end_target()),
                RequestPosition::Target if self.target_bytes >= SHOWN_BYTES && byte > b' ' => return at,
                RequestPosition::Target if matches!(byte, b'"' | b'<' | b'>' | b'`' | b'^' | b'\\' | b'#' | 0x80..) => return at,
                RequestPosition::Target => {
                    self.target_bytes += 1;
                    (1, RequestPosition::Target)
                }
                RequestPosition::Body(left) if left > rest.len() as u64 => (rest.len(), RequestPosition::Body(left - rest.len() as u64)),
                RequestPosition::Chunk(left) if left > rest.len() as u64 => (rest.len(), RequestPosition::Chunk(left - rest.len() as u64)),
                RequestPosition::Body(left) => (left as usize, RequestPosition::Method),
                RequestPosition::Chunk(left) => (left as usize, RequestPosition::ChunkSize),
                RequestPosition::Version | RequestPosition::Header(_) | RequestPosition::ChunkSize | RequestPosition::Trailer => {
                    self.take_line(rest)
                }
            };
            at += taken;
            self.place = next;
        }
        at
    }

    fn begin_target(&mut self) -> RequestPosition {
        (self.targets, self.target_bytes) = (self.targets + 1, 0);
        RequestPosition::Target
    }

    fn end_target(&mut self) -> RequestPosition {
        if let Some(rest) = self.rest.take() {
            self.long_targets.add(self.targets, rest);
        }
        RequestPosition::Version
    }

    /// `bytes` begin where [`Framing::pass`] has stopped.
    fn escape(&mut self, mut bytes: &[u8]) -> Vec<u8> {
        let mut escaped = Vec::new();
        while let [raw, after @ ..] = bytes {
            let rest = if self.target_bytes >= SHOWN_BYTES {
                let (cut, rest) = bytes.split_at(1 + after.iter().position(|byte| *byte <= b' ').unwrap_or(after.len()));
                self.rest.get_or_insert_with(|| self.long_targets.begin()).push(cut);
                rest
            } else {
                escaped.extend_from_slice(percent_encode_byte(*raw).as_bytes());
                self.target_bytes += 3;
                after
            };
            let unchanged = self.pass(rest);
            escaped.extend_from_slice(&rest[..unchanged]);
            bytes = &rest[unchanged..];
        }
        escaped
    }

    /// Returns how many of the bytes belong to the current line, and the position after them.
    fn take_line(&mut self, bytes: &[u8]) -> (usize, RequestPosition) {
        let end = bytes.iter().position(|byte| *byte == b'\n');
        let part = &bytes[..end.unwrap_or(bytes.len())];
        self.line.extend_from_slice(&part[..part.len().min(LINE_BYTES - self.line.len())]);
        let Some(end) = end else { return (bytes.len(), self.place) };
        self.line.make_ascii_lowercase();
        let next = self.after_line().unwrap_or(RequestPosition::Unknown);
        self.line.clear();
        (end + 1, next)
    }

    fn after_line(&self) -> Option<RequestPosition> {
        let is_empty = matches!(self.line[..], [] | [b'\r']);
        let whole = |value| std::str::from_utf8(value).ok().map(str::trim).filter(|_| self.line.len() < LINE_BYTES);
        Some(match self.place {
            RequestPosition::Version if self.line.starts_with(b"http/1.") => RequestPosition::Header(None),
            RequestPosition::Header(Some(Body::Chunked)) if is_empty => RequestPosition::ChunkSize,
            RequestPosition::Header(Some(Body::Bytes(bytes))) if is_empty => RequestPosition::Body(bytes),
            RequestPosition::Header(None) if is_empty => RequestPosition::Method,
            // After trailers nothing more is rewritten: only hyper decides where they end.
            RequestPosition::Trailer if self.line == b"\r" => RequestPosition::Method,
            RequestPosition::Header(body) => {
                match (self.line.strip_prefix(b"content-length:"), self.line.strip_prefix(b"transfer-encoding:")) {
                    (None, None) => RequestPosition::Header(body),
                    (Some(bytes), _) if body.is_none() => RequestPosition::Header(Some(Body::Bytes(whole(bytes)?.parse().ok()?))),
                    (_, Some(coding)) if body.is_none() && whole(coding)? == "chunked" => RequestPosition::Header(Some(Body::Chunked)),
                    _ => return None,
                }
            }
            RequestPosition::ChunkSize => match u64::from_str_radix(whole(&self.line)?, 16).ok()? {
                0 => RequestPosition::Trailer,
                bytes => RequestPosition::Chunk(bytes.checked_add(2)?),
            },
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// What arrives when `sent` comes in pieces of at most `piece` bytes.
    async fn arrives(sent: &str, piece: usize) -> String {
        let (mut far, near) = tokio::io::duplex(piece);
        let (mut near, mut text) = (EscapedTargets::new(near, LongTargets::new([127, 0, 0, 1].into())), String::new());
        let sending = async move { far.write_all(sent.as_bytes()).await };
        let (written, read) = tokio::join!(sending, near.read_to_string(&mut text));
        written.and(read).expect("in memory");
        text
    }

    #[tokio::test]
    async fn only_targets_change_however_the_bytes_are_cut() {
        let connection = |target: &str| {
            let body = "GET /\"in-a-body\" HTTP/1.1\r\n\r\n";
            let bytes = body.len();
            format!(
                "GET {target} HTTP/1.1\r\nIf-Match: \"a\"\r\n\r\nPOST {target} HTTP/1.1\r\nContent-Length: {bytes}\r\n\r\n{body}\
                 POST {target} HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n{bytes:X}\r\n{body}\r\n0\r\n\r\n\
                 PUT {target} HTTP/1.0\r\ncontent-length: 0\r\n\r\nGET {target} HTTP/1.1\r\n\r\n"
            )
        };
        for piece in [1, 2, 7, 4096] {
            assert_eq!(arrives(&connection("/q?a{b=\"é\"}>1"), piece).await, connection("/q?a{b=%22%C3%A9%22}%3E1"));
        }
    }

    #[tokio::test]
    async fn pipelined_targets_are_not_kept_escaped_and_a_body_is_read_at_once() {
        let head = "POST / HTTP/1.1\r\nContent-Length: 100000\r\n\r\n";
        let sent = head.to_owned() + &"b".repeat(100_000) + &format!("GET /{} HTTP/1.1\r\n\r\n", "\"".repeat(1000)).repeat(500);
        let mut near = EscapedTargets::new(sent.as_bytes(), LongTargets::new([127, 0, 0, 1].into()));
        let (mut buffer, mut reads) = (vec![0; 128 << 10], Vec::new());
        while let bytes @ 1.. = near.read(&mut buffer).await.unwrap() {
            assert!(near.waiting.len() <= 3 * READ_AHEAD_BYTES, "{}", near.waiting.len());
            reads.push(bytes);
        }
        assert!(reads[0] + reads[1] >= 100_000);
        assert_eq!(reads.iter().sum::<usize>(), sent.len() + 2 * 1000 * 500);
    }

    #[tokio::test]
    async fn what_is_not_understood_stays_as_it_is() {
        for start in [
            "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
            "POST / HTTP/1.1\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n",
            "POST / HTTP/1.1\r\nTransfer-Encoding: gzip, chunked\r\n\r\n",
            "POST / HTTP/1.1\r\nContent-Length: 0000000000000000000000000000000000000000099\r\n\r\n",
        ] {
            let sent = format!("{start}GET /\"a\" HTTP/1.1\r\n\r\n");
            assert_eq!(arrives(&sent, 5).await, sent);
        }
    }

    #[tokio::test]
    async fn nothing_changes_behind_trailers() {
        let sent = "POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nA: b\r\n\r\nGET /\"a\" HTTP/1.1\r\n\r\n";
        assert_eq!(arrives(sent, 7).await, sent);
    }
}
