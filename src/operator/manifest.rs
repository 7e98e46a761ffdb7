//! `manifest.json` of a backup: the source cluster, digest and checksum of each day's file.
//!
//! It only avoids repeated exports and detects missing files. A restore works without it, and the next `tern backup` recreates it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;

use anyhow::Context;
use flate2::read::MultiGzDecoder;
use serde::{Deserialize, Serialize};

use crate::operator::backup_place::OpenLocation;

const NAME: &str = "manifest.json";
/// The suffix of the files that are restored.
pub const SAMPLES: &str = ".jsonl.gz";

/// Entries by the name of their file.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Manifest {
    pub files: BTreeMap<String, Entry>,
}

/// One day's file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Entry {
    /// The id of the cluster that it came from.
    pub cluster: String,
    /// From `/api/v1/export/digest`, requested just before the export. A write in between makes the next backup fetch the day again.
    pub samples: u64,
    pub hash: String,
    /// Whether it was fetched before the day's end.
    pub is_partial: bool,
    /// For a partial day: a time in milliseconds, and the number of samples up to it. Detects a deletion even if the day has grown since.
    #[serde(default)]
    pub arrived: Option<(i64, u64)>,
    pub bytes: u64,
    pub crc32c: u32,
}

impl Manifest {
    /// Empty if there is none among `files`, or it is damaged.
    pub async fn read(place: &OpenLocation, files: &BTreeMap<String, u64>) -> anyhow::Result<Manifest> {
        if !files.contains_key(NAME) {
            return Ok(Manifest::default());
        }
        let bytes = std::fs::read(place.fetch(NAME).await?).with_context(|| format!("read {NAME}; if that cannot be mended, remove it"))?;
        Ok(serde_json::from_slice(&bytes).inspect_err(|error| eprintln!("{NAME} is damaged and is not used: {error}")).unwrap_or_default())
    }

    /// Replaces the stored manifest atomically.
    pub async fn write(&self, place: &OpenLocation) -> anyhow::Result<()> {
        let unfinished = place.unfinished(NAME)?;
        let mut file = File::create(&unfinished)?;
        file.write_all(&serde_json::to_vec_pretty(self)?)?;
        file.sync_all()?;
        place.keep(&unfinished, NAME).await
    }
}

/// The CRC-32C of a file.
pub fn checksum(path: &Path) -> io::Result<u32> {
    let (mut file, mut checksum) = (BufReader::with_capacity(1 << 20, File::open(path)?), 0);
    loop {
        let piece = file.fill_buf()?;
        if piece.is_empty() {
            return Ok(checksum);
        }
        checksum = crc32c::crc32c_append(checksum, piece);
        let length = piece.len();
        file.consume(length);
    }
}

/// Decompresses a file to verify gzip's checksum, and returns its uncompressed size. Fails if it is damaged.
pub fn verify(path: &Path) -> io::Result<u64> {
    io::copy(&mut MultiGzDecoder::new(BufReader::new(File::open(path)?)), &mut io::sink())
}
