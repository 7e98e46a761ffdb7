//! Decompresses a body incrementally as it arrives. Each step produces at most about a megabyte, whatever the body declares.

use std::io::Write;

use flate2::write::{MultiGzDecoder, ZlibDecoder};

use crate::compression::{Encoding, ZstdFrames, damaged};
use crate::decode_error::DecodeError;

/// gzip expands at most about a thousand times, so a step of this size produces at most a megabyte.
const STEP_BYTES: usize = 1024;
/// The maximum output of one zstd step.
const ZSTD_STEP_BYTES: usize = 256 << 10;
/// The maximum compression ratio of a stream, or a few kilobytes would be hours of work. Exports of constant series compress far better
/// than other bodies, so it is above what gzip can reach, and only zstd is limited by it.
const RATIO_MAX: usize = 1100;
/// The ratio is not limited up to this decompressed size.
const RATIO_FROM_BYTES: usize = 128 << 20;

pub struct StreamDecompressor {
    encoding: Encoding,
    packed_bytes: usize,
    plain_bytes: usize,
    state: State,
}

enum State {
    Identity,
    Gzip(Box<MultiGzDecoder<Vec<u8>>>),
    Deflate(Box<ZlibDecoder<Vec<u8>>>),
    Zstd(Box<ZstdFrames>),
}

impl StreamDecompressor {
    pub fn new(encoding: Encoding) -> Result<StreamDecompressor, DecodeError> {
        let state = match encoding {
            Encoding::Identity => State::Identity,
            Encoding::Gzip => State::Gzip(Box::new(MultiGzDecoder::new(Vec::new()))),
            Encoding::Deflate => State::Deflate(Box::new(ZlibDecoder::new(Vec::new()))),
            Encoding::Zstd => State::Zstd(Box::new(ZstdFrames::new().map_err(|error| damaged(encoding, error))?)),
            // The block format has to be whole before it can be read.
            Encoding::Snappy | Encoding::SnappyFramed => return Err(DecodeError::UnknownEncoding(encoding.name().to_string())),
        };
        Ok(StreamDecompressor { encoding, packed_bytes: 0, plain_bytes: 0, state })
    }

    /// Decompresses a prefix of `packed` into `plain`, and returns how many bytes were consumed.
    ///
    /// Errors: the stream is damaged, or has expanded more than gzip can.
    pub fn step(&mut self, packed: &[u8], plain: &mut Vec<u8>) -> Result<usize, DecodeError> {
        let before = plain.len();
        let taken = self.decompress(packed, plain)?;
        self.packed_bytes += taken;
        self.plain_bytes += plain.len() - before;
        if self.plain_bytes > RATIO_FROM_BYTES && self.plain_bytes / RATIO_MAX > self.packed_bytes {
            return Err(DecodeError::Bomb { encoding: self.encoding.name(), limit: RATIO_MAX });
        }
        Ok(taken)
    }

    fn decompress(&mut self, packed: &[u8], plain: &mut Vec<u8>) -> Result<usize, DecodeError> {
        let encoding = self.encoding;
        let failed = |error: std::io::Error| damaged(encoding, error);
        match &mut self.state {
            State::Identity => {
                plain.extend_from_slice(packed);
                Ok(packed.len())
            }
            State::Gzip(decoder) => {
                let taken = packed.len().min(STEP_BYTES);
                decoder.write_all(&packed[..taken]).map_err(failed)?;
                plain.append(decoder.get_mut());
                Ok(taken)
            }
            State::Deflate(decoder) => {
                let taken = packed.len().min(STEP_BYTES);
                decoder.write_all(&packed[..taken]).map_err(failed)?;
                plain.append(decoder.get_mut());
                Ok(taken)
            }
            State::Zstd(frames) => zstd_step(frames, packed, plain).map_err(failed),
        }
    }

    /// Flushes the remaining output at the end of the body. Fails if the body was truncated.
    pub fn finish(self, plain: &mut Vec<u8>) -> Result<(), DecodeError> {
        let failed = |error: std::io::Error| damaged(self.encoding, error);
        match self.state {
            State::Identity => {}
            State::Gzip(decoder) => plain.append(&mut decoder.finish().map_err(failed)?),
            State::Deflate(decoder) => plain.append(&mut decoder.finish().map_err(failed)?),
            State::Zstd(mut frames) => {
                // At most one block is left inside.
                while frames.is_inside_frame() {
                    zstd_step(&mut frames, &[], plain).map_err(failed)?;
                }
            }
        }
        Ok(())
    }
}

fn zstd_step(frames: &mut ZstdFrames, packed: &[u8], plain: &mut Vec<u8>) -> std::io::Result<usize> {
    let start = plain.len();
    plain.resize(start + ZSTD_STEP_BYTES, 0);
    let (read, written) = frames.step(packed, &mut plain[start..])?;
    plain.truncate(start + written);
    Ok(read)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const ALL: [Encoding; 4] = [Encoding::Identity, Encoding::Gzip, Encoding::Deflate, Encoding::Zstd];

    fn packed(encoding: Encoding, plain: &[u8]) -> Vec<u8> {
        let level = flate2::Compression::default();
        match encoding {
            Encoding::Gzip => {
                let mut encoder = flate2::write::GzEncoder::new(Vec::new(), level);
                encoder.write_all(plain).expect("memory");
                encoder.finish().expect("memory")
            }
            Encoding::Deflate => {
                let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), level);
                encoder.write_all(plain).expect("memory");
                encoder.finish().expect("memory")
            }
            Encoding::Zstd => zstd::encode_all(plain, 3).expect("memory"),
            _ => plain.to_vec(),
        }
    }

    /// The plain bytes, and the most that one step made.
    fn unpacked(encoding: Encoding, packed: &[u8], piece: usize) -> Result<(Vec<u8>, usize), DecodeError> {
        let mut decompressor = StreamDecompressor::new(encoding)?;
        let (mut plain, mut most) = (Vec::new(), 0);
        for mut piece in packed.chunks(piece) {
            while !piece.is_empty() {
                let before = plain.len();
                let taken = decompressor.step(piece, &mut plain)?;
                most = most.max(plain.len() - before);
                piece = &piece[taken..];
            }
        }
        decompressor.finish(&mut plain)?;
        Ok((plain, most))
    }

    proptest! {
        #[test]
        fn bodies_in_pieces_unpack_to_the_same(body in prop::collection::vec(0u8..4, 0..20_000), piece in 1usize..5_000) {
            for encoding in ALL {
                let (plain, _) = unpacked(encoding, &packed(encoding, &body), piece).expect("sound");
                prop_assert_eq!(&plain, &body);
            }
        }

        #[test]
        fn any_bytes_are_no_panic(bytes: Vec<u8>) {
            for encoding in ALL {
                let _ = unpacked(encoding, &bytes, 7);
            }
        }
    }

    #[test]
    fn several_frames_in_a_row_are_one_body() {
        for encoding in [Encoding::Gzip, Encoding::Zstd] {
            let both = [packed(encoding, b"one "), packed(encoding, b"two")].concat();
            assert_eq!(unpacked(encoding, &both, 5).expect("sound").0, b"one two");
        }
    }

    #[test]
    fn frames_from_before_the_standard_are_refused() {
        // The letter `a` in the format of zstd 0.7.
        let old = b"\x27\xb5\x2f\xfd\x00\x00\x40\x00\x01a\xc0\x00\x00";
        let first = packed(Encoding::Zstd, b"one");
        assert!(unpacked(Encoding::Zstd, old, 100).is_err());
        assert!(unpacked(Encoding::Zstd, &[&first[..], old].concat(), first.len()).is_err());
        let whole = |body: Vec<u8>| crate::compression::decompress("zstd", body.into(), 100);
        assert!(whole(old.to_vec()).is_err() && whole([&first[..], old].concat()).is_err());
        assert_eq!(&whole(first.repeat(2)).expect("sound")[..], b"oneone");
    }

    #[test]
    fn a_body_cut_short_is_an_error() {
        for encoding in [Encoding::Gzip, Encoding::Zstd] {
            let whole = packed(encoding, &b"some text ".repeat(1000));
            assert!(unpacked(encoding, &whole[..whole.len() - 1], 100).is_err(), "{encoding:?}");
        }
    }

    #[test]
    fn a_long_stream_may_expand_only_as_much_as_gzip_can() {
        let lines = vec![b'\n'; RATIO_FROM_BYTES + (1 << 20)];
        let size = |encoding| unpacked(encoding, &packed(encoding, &lines), 64 << 10).map(|(plain, _)| plain.len());
        assert_eq!(size(Encoding::Gzip), Ok(lines.len()));
        assert_eq!(size(Encoding::Zstd), Err(DecodeError::Bomb { encoding: "zstd", limit: RATIO_MAX }));
    }

    #[test]
    fn a_bomb_comes_out_in_small_steps() {
        for encoding in [Encoding::Gzip, Encoding::Zstd] {
            let bomb = packed(encoding, &vec![0; 64 << 20]);
            let (plain, most) = unpacked(encoding, &bomb, 64 << 10).expect("sound");
            assert_eq!(plain.len(), 64 << 20);
            assert!(most <= 2 << 20, "{encoding:?}: {most} bytes in one step");
        }
    }
}
