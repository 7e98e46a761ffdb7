//! The file `index` of a block: which series it has, and where their chunks are. Format:
//! <https://github.com/prometheus/prometheus/blob/main/tsdb/docs/format/index.md>

use crate::tsdb::BrokenBlock;
use crate::tsdb::cursor::Cursor;

const MAGIC: u32 = 0xbaaa_d700;
const VERSION: u8 = 2;
/// Six offsets and a checksum at the end of the file.
const CONTENTS_BYTES: usize = 6 * 8 + 4;
/// Series start at multiples of this, and their id is their offset divided by it.
const ALIGNMENT: usize = 16;

const CUT: BrokenBlock = BrokenBlock::Cut("the index");

/// An index whose bytes are in memory.
pub struct BlockIndex<'b> {
    bytes: &'b [u8],
    symbols: Vec<&'b str>,
    /// Where series begin and end in the file.
    series: std::ops::Range<usize>,
}

/// A series of a block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockSeries<'b> {
    /// The id by which tombstones refer to it.
    pub id: u64,
    /// Sorted by name.
    pub labels: Vec<(&'b str, &'b str)>,
    /// In the order of time.
    pub chunks: Vec<ChunkMeta>,
}

/// Where a chunk is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkMeta {
    /// Times of the first and the last sample, in milliseconds since 1970.
    pub min_ms: i64,
    pub max_ms: i64,
    /// The index, from 0, among the files `chunks/000001`, `000002`, ….
    pub file: usize,
    /// The offset of its length field in the file.
    pub offset: u64,
}

impl<'b> BlockIndex<'b> {
    pub fn read(bytes: &'b [u8]) -> Result<BlockIndex<'b>, BrokenBlock> {
        let mut head = Cursor(bytes);
        if head.u32() != Some(MAGIC) {
            return Err(BrokenBlock::Magic("the index"));
        }
        match head.take(1).ok_or(CUT)? {
            [VERSION] => {}
            version => return Err(BrokenBlock::Version { what: "the index", version: version[0], known: VERSION }),
        }
        let contents = bytes.len().checked_sub(CONTENTS_BYTES).ok_or(CUT)?;
        let mut cursor = Cursor(checked(&bytes[contents..])?);
        let mut offsets = [0usize; 6];
        for offset in &mut offsets {
            *offset = usize::try_from(cursor.u64().ok_or(CUT)?).ok().filter(|offset| *offset <= contents).ok_or(CUT)?;
        }
        let [symbols, series, ..] = offsets;
        let end = offsets.into_iter().filter(|offset| *offset > series).min().unwrap_or(contents);
        Ok(BlockIndex { bytes, symbols: read_symbols(&bytes[symbols..])?, series: series..end })
    }

    /// All series, in the order of their labels.
    pub fn series(&self) -> impl Iterator<Item = Result<BlockSeries<'b>, BrokenBlock>> + '_ {
        let mut at = self.series.start;
        std::iter::from_fn(move || {
            at = at.next_multiple_of(ALIGNMENT);
            let mut cursor = Cursor(self.bytes.get(at..self.series.end).filter(|rest| !rest.is_empty())?);
            let read = match cursor.length() {
                // Padding before the next section.
                Some(0) => return None,
                Some(length) => length.checked_add(4).and_then(|length| cursor.take(length)).ok_or(CUT),
                None => Err(CUT),
            };
            let series = read.and_then(checked).and_then(|content| self.read_series(at, content).ok_or(CUT));
            at = if series.is_ok() { self.series.end - cursor.0.len() } else { self.series.end };
            Some(series)
        })
    }

    fn read_series(&self, at: usize, content: &'b [u8]) -> Option<BlockSeries<'b>> {
        let mut cursor = Cursor(content);
        let symbol = |cursor: &mut Cursor| self.symbols.get(cursor.length()?).copied();
        let mut labels = Vec::new();
        for _ in 0..cursor.length()? {
            labels.push((symbol(&mut cursor)?, symbol(&mut cursor)?));
        }
        let mut chunks: Vec<ChunkMeta> = Vec::new();
        let mut place = 0u64;
        for position in 0..cursor.length()? {
            let min_ms = match chunks.last() {
                None => cursor.signed_varint()?,
                Some(before) => before.max_ms.checked_add_unsigned(cursor.varint()?)?,
            };
            let max_ms = min_ms.checked_add_unsigned(cursor.varint()?)?;
            place = match position {
                0 => cursor.varint()?,
                _ => place.checked_add_signed(cursor.signed_varint()?)?,
            };
            chunks.push(ChunkMeta { min_ms, max_ms, file: (place >> 32) as usize, offset: place & u64::from(u32::MAX) });
        }
        Some(BlockSeries { id: (at / ALIGNMENT) as u64, labels, chunks })
    }
}

fn read_symbols(table: &[u8]) -> Result<Vec<&str>, BrokenBlock> {
    let mut cursor = Cursor(table);
    let length = cursor.u32().ok_or(CUT)? as usize;
    let mut content = Cursor(checked(cursor.take(length.saturating_add(4)).ok_or(CUT)?)?);
    let count = content.u32().ok_or(CUT)?;
    let mut symbol = || std::str::from_utf8(content.length().and_then(|length| content.take(length))?).ok();
    (0..count).map(|_| symbol().ok_or(CUT)).collect()
}

/// The bytes before a CRC-32C of them.
fn checked(bytes: &[u8]) -> Result<&[u8], BrokenBlock> {
    let (content, checksum) = bytes.split_last_chunk().ok_or(CUT)?;
    if crc32c::crc32c(content) == u32::from_be_bytes(*checksum) { Ok(content) } else { Err(BrokenBlock::Checksum("the index")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_checksum(mut content: Vec<u8>) -> Vec<u8> {
        content.extend(crc32c::crc32c(&content).to_be_bytes());
        content
    }

    /// An index of two series, after the description of the format.
    fn example() -> Vec<u8> {
        let mut bytes = vec![0xba, 0xaa, 0xd7, 0x00, 2];
        let symbols = with_checksum([&[0, 0, 0, 4][..], b"\x01a\x08__name__\x01b\x02up"].concat());
        bytes.extend((symbols.len() as u32 - 4).to_be_bytes());
        bytes.extend(symbols);
        bytes.resize(48, 0);
        // up{a="b"}: chunks 10..=30 at 8, 31..=31 at 5 of the second file.
        let second = (1u64 << 32) + 5 - 8;
        let mut first = vec![2, 1, 3, 0, 2, 2, 20, 20, 8, 1, 0];
        let mut zigzag = second << 1;
        while zigzag >= 0x80 {
            first.push(zigzag as u8 | 0x80);
            zigzag >>= 7;
        }
        first.push(zigzag as u8);
        bytes.push(first.len() as u8);
        bytes.extend(with_checksum(first));
        bytes.resize(bytes.len().next_multiple_of(16), 0);
        bytes.push(4);
        bytes.extend(with_checksum(vec![1, 1, 2, 0]));
        let end = bytes.len() as u64;
        bytes.extend(with_checksum([5, 48, end, end, end, end].into_iter().flat_map(u64::to_be_bytes).collect()));
        bytes
    }

    #[test]
    fn series_have_their_labels_and_chunks() {
        let bytes = example();
        let index = BlockIndex::read(&bytes).expect("an index");
        let series: Vec<BlockSeries> = index.series().collect::<Result<_, _>>().expect("series");
        let chunks =
            vec![ChunkMeta { min_ms: 10, max_ms: 30, file: 0, offset: 8 }, ChunkMeta { min_ms: 31, max_ms: 31, file: 1, offset: 5 }];
        assert_eq!(series[0], BlockSeries { id: 3, labels: vec![("__name__", "up"), ("a", "b")], chunks });
        assert_eq!((series.len(), series[1].labels.as_slice()), (2, &[("__name__", "b")][..]));
    }

    #[test]
    fn any_flipped_byte_is_noticed() {
        let whole = example();
        let read = |bytes: &[u8]| {
            BlockIndex::read(bytes)
                .map(|index| index.series().map(|series| series.map(|series| series.labels.len())).collect::<Result<Vec<_>, _>>())
        };
        assert_eq!(read(&whole), Ok(Ok(vec![2, 1])));
        for position in 0..whole.len() {
            let mut bytes = whole.clone();
            bytes[position] ^= 0x55;
            let is_filling = whole[position] == 0 && matches!(read(&bytes), Ok(Ok(_)));
            assert!(is_filling || !matches!(read(&bytes), Ok(Ok(_))), "byte {position}");
        }
    }
}
