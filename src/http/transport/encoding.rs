//! Response compression: content negotiation and the compressors.

use std::io::{self, Write};

use axum::http::{HeaderMap, HeaderValue, header};
use bytes::Bytes;
use flate2::Compression;
use flate2::write::{GzEncoder, ZlibEncoder};

use crate::system::blocking::spawn_blocking;

/// Zstandard at this level is as fast as gzip at its fastest and compresses metrics a third better.
const ZSTD_LEVEL: i32 = 1;

/// Smaller responses are not compressed: with their headers they fit into TCP's initial window of ten segments (RFC 6928), so compression
/// saves no round trip, and on a fast network it takes longer than sending.
const COMPRESS_FROM_BYTES: usize = 13 << 10;
/// Responses up to this size are compressed inline, which is faster than switching to another thread.
const COMPRESS_IN_PLACE_BYTES_MAX: usize = 64 << 10;

/// A `Content-Encoding` of responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Identity,
    Gzip,
    Deflate,
    Zstd,
}

impl Encoding {
    /// Picks the first listed encoding that is supported, as Prometheus does. Weights other than 0 are ignored.
    pub fn negotiate(headers: &HeaderMap) -> Encoding {
        let listed = headers.get_all(header::ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
        for item in listed.flat_map(|value| value.split(',')) {
            let mut parts = item.split(';').map(str::trim);
            let name = parts.next().unwrap_or("");
            if parts.any(|weight| weight.strip_prefix("q=").is_some_and(|weight| weight.parse::<f32>() == Ok(0.0))) {
                continue;
            }
            match name {
                "gzip" => return Encoding::Gzip,
                "deflate" => return Encoding::Deflate,
                "zstd" => return Encoding::Zstd,
                _ => {}
            }
        }
        Encoding::Identity
    }

    /// Sets the response headers for this encoding.
    pub fn name_in(self, headers: &mut HeaderMap) {
        vary(headers, "Accept-Encoding");
        let name = match self {
            Encoding::Identity => return,
            Encoding::Gzip => "gzip",
            Encoding::Deflate => "deflate",
            Encoding::Zstd => "zstd",
        };
        headers.remove(header::CONTENT_LENGTH);
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static(name));
    }
}

/// Adds a request header to `Vary`, unless it is already listed.
pub fn vary(headers: &mut HeaderMap, on: &'static str) {
    if !headers.get_all(header::VARY).iter().any(|value| value.as_bytes().eq_ignore_ascii_case(on.as_bytes())) {
        headers.append(header::VARY, HeaderValue::from_static(on));
    }
}

/// Compresses a body if that is worthwhile, and returns the encoding used.
pub async fn compress_whole(encoding: Encoding, body: Bytes) -> (Encoding, Bytes) {
    if encoding == Encoding::Identity || body.len() < COMPRESS_FROM_BYTES {
        return (Encoding::Identity, body);
    }
    let compressed = if body.len() <= COMPRESS_IN_PLACE_BYTES_MAX {
        compressed(encoding, &body)
    } else {
        let body = body.clone();
        spawn_blocking(move || compressed(encoding, &body)).await.unwrap_or_else(|error| Err(io::Error::other(error)))
    };
    // If compression fails, send the body uncompressed.
    compressed.map_or((Encoding::Identity, body), |compressed| (encoding, compressed.into()))
}

fn compressed(encoding: Encoding, body: &[u8]) -> io::Result<Vec<u8>> {
    let mut out = Compressor::new(encoding, Vec::with_capacity(body.len() / 2))?;
    out.write_all(body)?;
    out.finish()
}

/// Compresses what is written, and passes it on. A flush passes on everything that was written before it.
pub enum Compressor<W: Write> {
    Identity(W),
    Gzip(GzEncoder<W>),
    Deflate(ZlibEncoder<W>),
    Zstd(zstd::stream::write::Encoder<'static, W>),
}

impl<W: Write> Compressor<W> {
    pub fn new(encoding: Encoding, inner: W) -> io::Result<Compressor<W>> {
        Ok(match encoding {
            Encoding::Identity => Compressor::Identity(inner),
            Encoding::Gzip => Compressor::Gzip(GzEncoder::new(inner, Compression::fast())),
            Encoding::Deflate => Compressor::Deflate(ZlibEncoder::new(inner, Compression::fast())),
            Encoding::Zstd => Compressor::Zstd(zstd::stream::write::Encoder::new(inner, ZSTD_LEVEL)?),
        })
    }

    pub fn finish(self) -> io::Result<W> {
        match self {
            Compressor::Identity(inner) => Ok(inner),
            Compressor::Gzip(encoder) => encoder.finish(),
            Compressor::Deflate(encoder) => encoder.finish(),
            Compressor::Zstd(encoder) => encoder.finish(),
        }
    }
}

impl<W: Write> Write for Compressor<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Compressor::Identity(inner) => inner.write(bytes),
            Compressor::Gzip(encoder) => encoder.write(bytes),
            Compressor::Deflate(encoder) => encoder.write(bytes),
            Compressor::Zstd(encoder) => encoder.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Compressor::Identity(inner) => inner.flush(),
            Compressor::Gzip(encoder) => encoder.flush(),
            Compressor::Deflate(encoder) => encoder.flush(),
            Compressor::Zstd(encoder) => encoder.flush(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn bodies_are_compressed_from_a_size_on() {
        for (length, is_packed) in [(COMPRESS_FROM_BYTES - 1, false), (COMPRESS_FROM_BYTES, true), (COMPRESS_IN_PLACE_BYTES_MAX + 1, true)]
        {
            let plain = Bytes::from("tern ".repeat(length)[..length].to_string());
            let (encoding, body) = compress_whole(Encoding::Zstd, plain.clone()).await;
            assert_eq!(encoding == Encoding::Zstd, is_packed, "{length}");
            assert_eq!(if is_packed { zstd::decode_all(&body[..]).expect("zstd") } else { body.to_vec() }, plain);
            assert_eq!(compress_whole(Encoding::Identity, plain.clone()).await, (Encoding::Identity, plain));
        }
    }

    #[test]
    fn the_first_listed_encoding_wins() {
        let negotiated = |text: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_str(text).expect("header"));
            Encoding::negotiate(&headers)
        };
        assert_eq!(negotiated("br, deflate, gzip"), Encoding::Deflate);
        assert_eq!(negotiated("gzip;q=0, deflate"), Encoding::Deflate);
        assert_eq!(negotiated("gzip;q=0.000, deflate;q=0.5"), Encoding::Deflate);
        assert_eq!(negotiated("gzip, deflate, br, zstd"), Encoding::Gzip, "what browsers send");
        assert_eq!(negotiated("zstd;q=1.0, gzip"), Encoding::Zstd);
        assert_eq!(negotiated("identity"), Encoding::Identity);
        assert_eq!(Encoding::negotiate(&HeaderMap::new()), Encoding::Identity);
    }
}
