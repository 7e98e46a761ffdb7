//! Hashes. SHA-256 identifies groups and notifications and signs requests; only this file uses the library that computes it.

use model::hex;
use ring::digest::{Context, SHA256, digest};
use ring::hmac;
use serde::Serialize;

pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, bytes).as_ref());
    hash
}

/// The first half of the SHA-256 of a value's JSON, as hexadecimal digits.
pub fn json_id(value: &impl Serialize) -> String {
    // Invariant: texts and numbers can always be written as JSON.
    let json = serde_json::to_vec(value).unwrap_or_default();
    hex::encode(&sha256(&json)[..16])
}

/// HMAC with SHA-256 (RFC 2104).
pub fn hmac_sha256(key: &[u8], text: &[u8]) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text).as_ref().to_vec()
}

/// Like [`fnv`], but by SHA-256: nobody can construct texts with the hash of given ones.
pub fn secure_hash<'a>(texts: impl IntoIterator<Item = &'a [u8]>) -> u64 {
    let mut context = Context::new(&SHA256);
    texts.into_iter().flat_map(|text| [text, &[0xff]]).for_each(|part| context.update(part));
    context.finish().as_ref()[..8].iter().fold(0, |hash, byte| hash << 8 | u64::from(*byte))
}

/// FNV-1a (64 bit) over texts, each followed by the byte 0xFF.
pub fn fnv<'a>(texts: impl IntoIterator<Item = &'a [u8]>) -> u64 {
    const OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0000_0100_0000_01b3;
    let add = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(PRIME);
    texts.into_iter().fold(OFFSET, |hash, text| add(text.iter().fold(hash, add), &0xff))
}
