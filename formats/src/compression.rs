//! Decompresses request bodies within limits: the declared size is checked before memory is allocated, and a stream's output is checked as
//! it grows.
//!
//! An uncompressed body is passed through.

use std::io::{self, BufRead, Read};
use std::ops::RangeInclusive;
use std::ptr::NonNull;
use std::sync::Mutex;

use bytes::Bytes;
use libdeflate_sys::{
    libdeflate_alloc_decompressor, libdeflate_free_decompressor, libdeflate_gzip_decompress_ex, libdeflate_result_LIBDEFLATE_SUCCESS,
};
use zstd::stream::raw::{DParameter, Decoder, Operation};

use crate::decode_error::DecodeError;

/// How a request body is compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    Identity,
    /// The block format, as remote write uses it; not the framed one.
    Snappy,
    /// The framed format, `x-snappy-framed`.
    SnappyFramed,
    Gzip,
    /// zlib, as the standard specifies, or a bare deflate stream, as some clients send.
    Deflate,
    Zstd,
}

/// What snappy's framed format begins with.
pub const SNAPPY_FRAME: &[u8] = b"\xff\x06\x00\x00sNaPpY";

/// The maximum compression ratio. Real metrics reach about 50.
const RATIO_MAX: usize = 200;

/// The ratio is not limited for bodies up to this decompressed size.
const RATIO_FROM_BYTES: usize = 4 << 20;

/// zstd frames that need a larger window than 8 MiB are rejected, as RFC 8878 recommends.
const ZSTD_WINDOW_LOG_MAX: u32 = 23;

/// The longest header of a frame (RFC 8878, 3.1.1).
const ZSTD_HEADER_BYTES_MAX: usize = 18;

/// A snappy element of three bytes yields at most 64.
const SNAPPY_RATIO_MAX: usize = 64;

/// Bytes allowed after a stream: a bare deflate stream may still end in a zlib checksum. That is too short to hold a sample.
const TRAILER_BYTES_MAX: usize = 4;

/// The initial growth step of the output; later it grows by a quarter.
const CHUNK_BYTES: usize = 64 << 10;

impl Encoding {
    /// Reads a `Content-Encoding`; several in a row are not supported.
    pub fn from_header(header: &str) -> Result<Self, DecodeError> {
        match header.trim().to_ascii_lowercase().as_str() {
            // Some senders name their character set here; InfluxDB and the Pushgateway ignore that.
            "" | "identity" | "none" | "utf-8" | "utf8" => Ok(Self::Identity),
            "snappy" => Ok(Self::Snappy),
            "x-snappy-framed" => Ok(Self::SnappyFramed),
            "gzip" | "x-gzip" => Ok(Self::Gzip),
            "deflate" | "zlib" => Ok(Self::Deflate),
            "zstd" => Ok(Self::Zstd),
            _ => Err(DecodeError::UnknownEncoding(header.chars().take(64).collect())),
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Identity => "identity",
            Self::Snappy => "snappy",
            Self::SnappyFramed => "x-snappy-framed",
            Self::Gzip => "gzip",
            Self::Deflate => "deflate",
            Self::Zstd => "zstd",
        }
    }
}

/// Decompresses a body; `content_encoding` is the header, empty if there is none.
pub fn decompress(content_encoding: &str, raw: Bytes, decompressed_bytes_max: usize) -> Result<Bytes, DecodeError> {
    let encoding = Encoding::from_header(content_encoding)?;
    match encoding {
        Encoding::Identity => {
            check_size(raw.len(), decompressed_bytes_max)?;
            Ok(raw)
        }
        Encoding::Snappy => snappy(&raw, decompressed_bytes_max),
        _ => drain(encoding, &raw, decompressed_bytes_max, |_| Ok(()), &|| false),
    }
}

/// Decompresses gzip like [`decompress`], and calls `reserve` before allocating memory. An error from `reserve` is passed on.
/// It fails once `is_late` is true, which it asks every 64 KiB: the size of a body says little about its time.
pub fn gunzip_counted<E: From<DecodeError>>(
    raw: &[u8],
    decompressed_bytes_max: usize,
    reserve: impl FnMut(usize) -> Result<(), E>,
    is_late: &dyn Fn() -> bool,
) -> Result<Bytes, E> {
    drain(Encoding::Gzip, raw, decompressed_bytes_max, reserve, is_late)
}

/// The same for any encoding.
pub fn decompress_counted<E: From<DecodeError>>(
    content_encoding: &str,
    raw: Bytes,
    decompressed_bytes_max: usize,
    mut reserve: impl FnMut(usize) -> Result<(), E>,
) -> Result<Bytes, E> {
    match Encoding::from_header(content_encoding)? {
        Encoding::Identity => {}
        Encoding::Snappy => reserve(claimed_bytes(content_encoding, &raw).filter(|bytes| *bytes <= decompressed_bytes_max).unwrap_or(0))?,
        encoding => return drain(encoding, &raw, decompressed_bytes_max, reserve, &|| false),
    }
    Ok(decompress(content_encoding, raw, decompressed_bytes_max)?)
}

/// Decompresses one gzip member in one step, into a buffer of the size that its trailer declares. `None` if that or `raw` exceeds
/// `bytes_max`, and for any other input, which [`gunzip_counted`] then reads or rejects.
///
/// libdeflate takes half the time of a streaming decoder. Its safe wrapper does not tell whether further members follow the first.
pub fn gunzip_small(raw: &[u8], bytes_max: usize) -> Option<Bytes> {
    let declared = u32::from_le_bytes(*raw.last_chunk()?) as usize;
    if declared.max(raw.len()) > bytes_max {
        return None;
    }
    let (mut body, mut read, mut written) = (ReusedBuffer::of_length(declared), 0, 0);
    let (input, output) = (raw.as_ptr().cast(), body.buffer[..declared].as_mut_ptr().cast());
    // SAFETY: both buffers have the given lengths, and the decompressor is used only between its allocation and its release.
    let result = unsafe {
        let decompressor = NonNull::new(libdeflate_alloc_decompressor())?.as_ptr();
        let result = libdeflate_gzip_decompress_ex(decompressor, input, raw.len(), output, declared, &mut read, &mut written);
        libdeflate_free_decompressor(decompressor);
        result
    };
    let is_whole = result == libdeflate_result_LIBDEFLATE_SUCCESS && (read, written) == (raw.len(), declared);
    is_whole.then(|| Bytes::from_owner(body))
}

/// The decompressed size that a body declares, if any.
pub fn claimed_bytes(content_encoding: &str, raw: &[u8]) -> Option<usize> {
    match Encoding::from_header(content_encoding).ok()? {
        Encoding::Identity => Some(raw.len()),
        Encoding::Snappy => snap::raw::decompress_len(raw).ok().filter(|_| !raw.starts_with(SNAPPY_FRAME)),
        Encoding::SnappyFramed | Encoding::Gzip | Encoding::Deflate | Encoding::Zstd => None,
    }
}

/// Hands out its bytes in pieces, and fails once it is late.
struct UntilLate<'a, 'b>(&'a mut &'b [u8], &'a dyn Fn() -> bool);

impl Read for UntilLate<'_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.fill_buf()?.read(buffer).inspect(|bytes| self.consume(*bytes))
    }
}

impl BufRead for UntilLate<'_, '_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if (self.1)() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(&self.0[..self.0.len().min(CHUNK_BYTES)]) }
    }

    fn consume(&mut self, bytes: usize) {
        self.0.consume(bytes);
    }
}

fn open<'a>(encoding: Encoding, raw: &'a mut &[u8], is_late: &'a dyn Fn() -> bool) -> Result<Box<dyn Read + 'a>, DecodeError> {
    Ok(match encoding {
        Encoding::Identity | Encoding::Snappy => Box::new(raw),
        Encoding::SnappyFramed => Box::new(snap::read::FrameDecoder::new(raw)),
        Encoding::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(UntilLate(raw, is_late))),
        Encoding::Deflate if is_zlib(raw) => Box::new(flate2::bufread::ZlibDecoder::new(raw)),
        Encoding::Deflate => Box::new(flate2::bufread::DeflateDecoder::new(raw)),
        Encoding::Zstd => Box::new(ZstdBody { frames: ZstdFrames::new().map_err(|error| damaged(encoding, error))?, raw }),
    })
}

/// The decoder of zstd for all bodies, whole or streamed.
pub(crate) struct ZstdFrames {
    decoder: Decoder<'static>,
    /// How much of the current frame was read; 0 between frames.
    frame_bytes: usize,
}

impl ZstdFrames {
    pub fn new() -> io::Result<ZstdFrames> {
        let mut decoder = Decoder::new()?;
        decoder.set_parameter(DParameter::WindowLogMax(ZSTD_WINDOW_LOG_MAX))?;
        Ok(ZstdFrames { decoder, frame_bytes: 0 })
    }

    pub fn is_inside_frame(&self) -> bool {
        self.frame_bytes > 0
    }

    /// Returns the bytes read and written, and fails if it is stuck inside a frame.
    ///
    /// Headers are passed byte by byte, so that only frames of RFC 8878 are read: the library, which RocksDB builds with the formats from
    /// before zstd 0.8, knows those by a whole magic number, and needs more memory for them than we count.
    pub fn step(&mut self, packed: &[u8], plain: &mut [u8]) -> io::Result<(usize, usize)> {
        let mut read = 0;
        loop {
            let end = if self.frame_bytes < ZSTD_HEADER_BYTES_MAX { packed.len().min(read + 1) } else { packed.len() };
            let status = self.decoder.run_on_buffers(&packed[read..end], plain)?;
            read += status.bytes_read;
            self.frame_bytes = if status.remaining == 0 { 0 } else { self.frame_bytes + status.bytes_read };
            if read == 0 && status.bytes_written == 0 && status.remaining > 0 {
                return Err(io::Error::other("the body ends inside a frame"));
            }
            if end == packed.len() || self.frame_bytes == 0 || status.bytes_read == 0 || status.bytes_written > 0 {
                return Ok((read, status.bytes_written));
            }
        }
    }
}

struct ZstdBody<'a, 'b> {
    frames: ZstdFrames,
    raw: &'a mut &'b [u8],
}

impl Read for ZstdBody<'_, '_> {
    fn read(&mut self, plain: &mut [u8]) -> io::Result<usize> {
        while !self.raw.is_empty() || self.frames.is_inside_frame() {
            let packed = *self.raw;
            let (read, written) = self.frames.step(packed, plain)?;
            *self.raw = &packed[read..];
            if written > 0 {
                return Ok(written);
            }
        }
        Ok(0)
    }
}

pub(crate) fn damaged(encoding: Encoding, error: impl std::fmt::Display) -> DecodeError {
    DecodeError::Compression { encoding: encoding.name(), reason: error.to_string() }
}

fn check_size(bytes: usize, limit_bytes: usize) -> Result<(), DecodeError> {
    if bytes > limit_bytes { Err(DecodeError::TooLarge { what: "decompressed request body", limit_bytes }) } else { Ok(()) }
}

/// The size in the header is trusted only if the format could reach it from this input.
fn snappy(raw: &[u8], decompressed_bytes_max: usize) -> Result<Bytes, DecodeError> {
    let failed = |error: snap::Error| damaged(Encoding::Snappy, error);
    if raw.starts_with(SNAPPY_FRAME) {
        return Err(damaged(Encoding::Snappy, "this is the framed format; send the block format"));
    }
    let claimed = snap::raw::decompress_len(raw).map_err(failed)?;
    check_size(claimed, decompressed_bytes_max)?;
    if claimed / SNAPPY_RATIO_MAX > raw.len() {
        return Err(damaged(Encoding::Snappy, "the claimed size is impossible"));
    }
    let mut body = ReusedBuffer::of_length(claimed);
    snap::raw::Decoder::new().decompress(raw, &mut body.buffer[..claimed]).map_err(failed)?;
    Ok(Bytes::from_owner(body))
}

/// A pool of buffers for decompressed bodies. A fresh buffer of this size is faulted in page by page, which takes as long as filling it.
static SPARE_BUFFERS: Mutex<Vec<Vec<u8>>> = Mutex::new(Vec::new());
const SPARE_BUFFERS_MAX: usize = 16;
/// Sizes worth keeping.
const SPARE_BYTES: RangeInclusive<usize> = 64 << 10..=2 << 20;

/// The first `length` bytes of a pooled buffer.
struct ReusedBuffer {
    buffer: Vec<u8>,
    length: usize,
}

impl ReusedBuffer {
    fn of_length(length: usize) -> Self {
        if !SPARE_BYTES.contains(&length) {
            return Self { buffer: vec![0; length], length };
        }
        let mut spare = SPARE_BUFFERS.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        // Avoid a much larger buffer: budgets count lengths, not capacities. The newest may still be in the processor's cache.
        let fitting = spare.iter().rposition(|buffer| (length..=2 * length).contains(&buffer.len()));
        let buffer = fitting.map(|at| spare.remove(at));
        drop(spare);
        let buffer = buffer.unwrap_or_else(|| vec![0; length.next_power_of_two()]);
        Self { buffer, length }
    }
}

impl AsRef<[u8]> for ReusedBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.buffer[..self.length]
    }
}

impl Drop for ReusedBuffer {
    fn drop(&mut self) {
        if SPARE_BYTES.contains(&self.buffer.len()) {
            let mut spare = SPARE_BUFFERS.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
            if spare.len() == SPARE_BUFFERS_MAX {
                // Drop the oldest, so that unused sizes do not stay in the pool.
                spare.remove(0);
            }
            spare.push(std::mem::take(&mut self.buffer));
        }
    }
}

/// RFC 1950: method 8, and the first two bytes as a number are a multiple of 31.
fn is_zlib(raw: &[u8]) -> bool {
    matches!(raw, [method, flags, ..] if method & 0x0f == 8 && (u16::from(*method) << 8 | u16::from(*flags)) % 31 == 0)
}

/// Reads a stream to its end in chunks, and stops as soon as it passes a limit.
fn drain<E: From<DecodeError>>(
    encoding: Encoding,
    mut raw: &[u8],
    limit_bytes: usize,
    mut reserve: impl FnMut(usize) -> Result<(), E>,
    is_late: &dyn Fn() -> bool,
) -> Result<Bytes, E> {
    let compressed = raw.len();
    let mut stream = open(encoding, &mut raw, is_late)?;
    let mut out = Vec::new();
    let mut filled = 0;
    loop {
        if filled == out.len() {
            let more = (filled / 4).max(CHUNK_BYTES).min(limit_bytes.saturating_add(1) - filled);
            reserve(more)?;
            out.reserve_exact(more);
            out.resize(filled + more, 0);
        }
        let read = stream.read(&mut out[filled..]).map_err(|error| damaged(encoding, error))?;
        filled += read;
        check_size(filled, limit_bytes)?;
        if filled > RATIO_FROM_BYTES && filled / RATIO_MAX > compressed {
            return Err(DecodeError::Bomb { encoding: encoding.name(), limit: RATIO_MAX }.into());
        }
        if read == 0 {
            drop(stream);
            if raw.len() > TRAILER_BYTES_MAX {
                return Err(damaged(encoding, "bytes follow the end of the stream; send one stream").into());
            }
            out.truncate(filled);
            return Ok(Bytes::from(out));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::io::Write;

    const MAX: usize = 64 << 20;
    const ALL: [&str; 5] = ["", "snappy", "gzip", "deflate", "zstd"];

    fn compress(encoding: &str, body: &[u8]) -> Bytes {
        let level = flate2::Compression::default();
        let out = match encoding {
            "snappy" => snap::raw::Encoder::new().compress_vec(body).unwrap(),
            "gzip" => {
                let mut encoder = flate2::write::GzEncoder::new(Vec::new(), level);
                encoder.write_all(body).unwrap();
                encoder.finish().unwrap()
            }
            "deflate" => {
                let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), level);
                encoder.write_all(body).unwrap();
                encoder.finish().unwrap()
            }
            "bare deflate" => {
                let mut encoder = flate2::write::DeflateEncoder::new(Vec::new(), level);
                encoder.write_all(body).unwrap();
                encoder.finish().unwrap()
            }
            "zstd" => zstd::encode_all(body, 3).unwrap(),
            _ => body.to_vec(),
        };
        Bytes::from(out)
    }

    #[test]
    fn a_checksum_may_follow_a_deflate_stream_but_no_second_stream() {
        assert_eq!(&decompress("deflate", compress("deflate", b"a 1").slice(2..), MAX).unwrap()[..], b"a 1");
        for encoding in ["deflate", "bare deflate"] {
            let error = decompress("deflate", compress(encoding, b"a 1").repeat(2).into(), MAX).unwrap_err();
            assert!(error.to_string().contains("send one stream"), "{error}");
        }
    }

    fn body() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![any::<Vec<u8>>(), (any::<u8>(), 0usize..300_000).prop_map(|(byte, length)| vec![byte; length])]
    }

    proptest! {
        #[test]
        fn a_body_comes_back(body in body()) {
            for encoding in ALL {
                prop_assert_eq!(&decompress(encoding, compress(encoding, &body), MAX).unwrap()[..], &body[..]);
            }
            // An empty or unlucky bare stream can look like zlib; then the client has to send zlib.
            let bare = compress("bare deflate", &body);
            if !is_zlib(&bare) {
                prop_assert_eq!(&decompress("deflate", bare, MAX).unwrap()[..], &body[..]);
            }
        }

        #[test]
        fn a_cut_body_is_an_error(body in body(), cut: prop::sample::Index) {
            for encoding in &ALL[1..] {
                let whole = compress(encoding, &body);
                let part = whole.slice(..cut.index(whole.len()));
                let outcome = decompress(encoding, part.clone(), MAX);
                // Zero bytes hold zero zstd frames or gzip members.
                prop_assert!(outcome.is_err() || part.is_empty(), "{} {:?}", encoding, outcome);
            }
        }

        #[test]
        fn any_bytes_are_no_panic(bytes: Vec<u8>) {
            for encoding in ALL {
                let _ = decompress(encoding, Bytes::from(bytes.clone()), MAX);
            }
        }
    }

    #[test]
    fn bombs_stop_early() {
        let zeros = vec![0u8; 32 << 20];
        for encoding in ["gzip", "deflate", "zstd"] {
            let bomb = compress(encoding, &zeros);
            let error = decompress(encoding, bomb.clone(), MAX).unwrap_err();
            assert_eq!(error, DecodeError::Bomb { encoding, limit: RATIO_MAX });
            let error = decompress(encoding, bomb, 1 << 20).unwrap_err();
            assert!(matches!(error, DecodeError::TooLarge { .. }), "{error}");
        }
        // Claims 4 GiB - 1 in five bytes.
        let claim = Bytes::from_static(&[0xff, 0xff, 0xff, 0xff, 0x0f, 0]);
        assert!(matches!(decompress("snappy", claim.clone(), MAX), Err(DecodeError::TooLarge { .. })));
        assert!(matches!(decompress("snappy", claim, usize::MAX), Err(DecodeError::Compression { .. })));
    }

    #[test]
    fn a_buffer_that_is_used_again_shows_nothing_of_the_body_before() {
        let bodies: Vec<Vec<u8>> = [300_000, 200_000, 70_000, 1_500_000, 90_000].map(|length| vec![length as u8 | 1; length]).into();
        for _ in 0..3 {
            let open: Vec<Bytes> = bodies.iter().map(|body| decompress("snappy", compress("snappy", body), MAX).unwrap()).collect();
            assert!(open.iter().zip(&bodies).all(|(open, body)| open == body));
        }
    }

    #[test]
    fn what_is_not_supported_is_said() {
        let error = decompress("br", Bytes::new(), MAX).unwrap_err();
        assert_eq!(error, DecodeError::UnknownEncoding("br".to_string()));
        let mut framed = snap::write::FrameEncoder::new(Vec::new());
        framed.write_all(b"hello").unwrap();
        let error = decompress("snappy", Bytes::from(framed.into_inner().unwrap()), MAX).unwrap_err();
        assert!(error.to_string().contains("block format"), "{error}");
    }

    #[test]
    fn the_head_of_a_snappy_frame_is_no_size() {
        assert_eq!(claimed_bytes("snappy", SNAPPY_FRAME), None);
    }

    #[test]
    fn only_one_whole_member_of_gzip_is_read_in_one_step() {
        let (text, mut member) = (b"up 1\n".repeat(20_000), Vec::new());
        flate2::read::GzEncoder::new(&text[..], flate2::Compression::fast()).read_to_end(&mut member).unwrap();
        assert_eq!(gunzip_small(&member, text.len()).unwrap(), text);
        assert_eq!(gunzip_small(&member, text.len() - 1), None);
        assert_eq!(gunzip_small(&member.repeat(2), 1 << 20), None);
        for at in member.len() - 8..member.len() {
            let mut damaged = member.clone();
            damaged[at] ^= 1;
            assert_eq!(gunzip_small(&damaged, 1 << 20), None);
        }
    }

    #[test]
    fn gzip_stops_in_the_middle_when_it_is_late() {
        let mut member = Vec::new();
        flate2::read::GzEncoder::new(&vec![0; 4 << 20][..], flate2::Compression::none()).read_to_end(&mut member).unwrap();
        for (late_after, is_read) in [(usize::MAX, true), (40, false)] {
            let calls = std::cell::Cell::new(0);
            let is_late = || calls.replace(calls.get() + 1) >= late_after;
            assert_eq!(gunzip_counted::<DecodeError>(&member, 8 << 20, |_| Ok(()), &is_late).is_ok(), is_read);
        }
    }
}
