//! Decompresses a body incrementally as it arrives. Each step produces at most about a megabyte, whatever the body declares.

use std::io::Write;

use flate2::write::{MultiGzDecoder, ZlibDecoder};

use crate::compression::{Encoding, ZstdFrames, damaged};
use crate::decode_error::DecodeError;

/// gzip expands at most about a thousand times, so a step of this size produces at most a megabyte.
const STEP_BYTES: usize = 1024;
/// The maximum output of one zstd step.
const ZSTD_STEP_BYTES: usize = 256 << 10;

pub struct StreamDecompressor {
    encoding: Encoding,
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
        Ok(StreamDecompressor { encoding, state })
    }

    /// Decompresses a prefix of `packed` into `plain`, and returns how many bytes were consumed.
    pub fn step(&mut self, packed: &[u8], plain: &mut Vec<u8>) -> Result<usize, DecodeError> {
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
    fn a_bomb_comes_out_in_small_steps() {
        for encoding in [Encoding::Gzip, Encoding::Zstd] {
            let bomb = packed(encoding, &vec![0; 64 << 20]);
            let (plain, most) = unpacked(encoding, &bomb, 64 << 10).expect("sound");
            assert_eq!(plain.len(), 64 << 20);
            assert!(most <= 2 << 20, "{encoding:?}: {most} bytes in one step");
        }
    }
}
