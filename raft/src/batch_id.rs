//! The id of a batch, by which a retried batch is recognised; see [`crate::state_machine::applied_batches`].

use bytes::{BufMut, Bytes, BytesMut};

use crate::types::NodeId;

const COUNT_BYTES: usize = 4;
const BATCH_ID_BYTES: usize = 24;

/// Identifies one batch within one group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BatchId {
    pub node: NodeId,
    /// The session id of the sending node. It grows each time that node starts.
    pub session: u64,
    /// Counts the batches sent to the group in that session.
    pub sequence: u64,
}

/// Encodes the ids of an entry's batches: their number, then 24 bytes each, all little endian.
pub fn encode(batch_ids: &[BatchId]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(COUNT_BYTES + batch_ids.len() * BATCH_ID_BYTES);
    bytes.put_u32_le(batch_ids.len() as u32);
    for batch_id in batch_ids {
        bytes.put_u64_le(batch_id.node);
        bytes.put_u64_le(batch_id.session);
        bytes.put_u64_le(batch_id.sequence);
    }
    bytes.freeze()
}

/// The length in bytes of the encoded ids at the beginning; `None` when they are truncated or there are none.
pub fn encoded_length(bytes: &[u8]) -> Option<usize> {
    let count = u32::from_le_bytes(bytes.get(..COUNT_BYTES)?.try_into().ok()?) as usize;
    let length = count.checked_mul(BATCH_ID_BYTES)?.checked_add(COUNT_BYTES)?;
    (count > 0 && length <= bytes.len()).then_some(length)
}

/// Decodes the ids from bytes that [`encoded_length`] accepts.
pub fn decode(bytes: &[u8]) -> impl Iterator<Item = BatchId> {
    let names = bytes.get(COUNT_BYTES..).unwrap_or_default();
    names.as_chunks::<BATCH_ID_BYTES>().0.iter().map(|name| {
        // Invariant: a chunk has 24 bytes.
        let word = |at: usize| u64::from_le_bytes(name[at..at + 8].try_into().expect("eight bytes"));
        BatchId { node: word(0), session: word(8), sequence: word(16) }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_are_cut_off_are_noticed() {
        let ids = [BatchId { node: 1, session: 3, sequence: 2 }, BatchId { node: 2, session: 1, sequence: 9 }];
        let names = encode(&ids);
        assert_eq!(encoded_length(&names), Some(names.len()));
        assert_eq!(decode(&names).collect::<Vec<_>>(), ids);
        for cut in 0..names.len() {
            assert_eq!(encoded_length(&names[..cut]), None);
        }
    }
}
