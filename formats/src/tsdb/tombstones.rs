//! The file `tombstones` of a block: deleted ranges that are still in the chunks. Format:
//! <https://github.com/prometheus/prometheus/blob/main/tsdb/docs/format/tombstones.md>

use std::collections::HashMap;

use crate::tsdb::BrokenBlock;
use crate::tsdb::cursor::Cursor;

const MAGIC: u32 = 0x0130_ba30;
const VERSION: u8 = 1;

/// Deleted times of each series, by the number that the index gives it: the first and the last millisecond since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tombstones(HashMap<u64, Vec<(i64, i64)>>);

impl Tombstones {
    pub fn read(bytes: &[u8]) -> Result<Tombstones, BrokenBlock> {
        const CUT: BrokenBlock = BrokenBlock::Cut("the file of tombstones");
        let (content, checksum) = bytes.split_last_chunk().ok_or(CUT)?;
        let mut cursor = Cursor(content);
        if cursor.u32() != Some(MAGIC) {
            return Err(BrokenBlock::Magic("the file of tombstones"));
        }
        match cursor.take(1).ok_or(CUT)? {
            [VERSION] => {}
            version => return Err(BrokenBlock::Version { what: "the file of tombstones", version: version[0], known: VERSION }),
        }
        // The checksum covers only the deletions.
        if crc32c::crc32c(cursor.0) != u32::from_be_bytes(*checksum) {
            return Err(BrokenBlock::Checksum("the file of tombstones"));
        }
        let mut deleted: HashMap<u64, Vec<(i64, i64)>> = HashMap::new();
        while !cursor.0.is_empty() {
            let mut next = || Some((cursor.varint()?, (cursor.signed_varint()?, cursor.signed_varint()?)));
            let (series, times) = next().ok_or(CUT)?;
            deleted.entry(series).or_default().push(times);
        }
        Ok(Tombstones(deleted))
    }

    pub fn is_deleted(&self, series: u64, time_ms: i64) -> bool {
        self.0.get(&series).is_some_and(|times| times.iter().any(|&(first, last)| (first..=last).contains(&time_ms)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_times_are_those_of_their_series() {
        let content = [7, 20, 40, 7, 100, 100, 9, 1, 2];
        let bytes = [&[0x01, 0x30, 0xba, 0x30, 1][..], &content, &crc32c::crc32c(&content).to_be_bytes()].concat();
        let tombstones = Tombstones::read(&bytes).expect("sound");
        let deleted: Vec<i64> = (0..=60).filter(|&time| tombstones.is_deleted(7, time)).collect();
        assert_eq!(deleted, (10..=20).chain([50]).collect::<Vec<_>>());
        assert!(tombstones.is_deleted(9, -1) && !tombstones.is_deleted(8, 15));
        assert!(Tombstones::read(&bytes[..9]).is_err());
    }
}
