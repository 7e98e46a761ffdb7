//! The non-streamed response of remote read: one message `prometheus.ReadResponse` with every sample, in snappy's block format.
//!
//! Both the message and snappy begin with sizes that are known only at the end. But a snappy stream is a sequence of blocks of at most 64
//! KiB that do not refer to each other. So blocks are compressed as series arrive, and the sizes are prepended at the end. Only the
//! compressed response is in memory, and its size is limited.

use bytes::Bytes;
use model::labels::Labels;
use storage::varint;

use crate::remote_read::histogram_message::put_histogram;
use crate::remote_read::message::{put_double, put_integer, put_labels, put_length, put_message, with_external};
use crate::stored_series::StoredSeries;

/// A snappy block refers back only inside itself.
const BLOCK_BYTES: usize = 64 << 10;

/// The response is rejected, not truncated. The messages say what to change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AnswerTooLarge {
    /// With Prometheus' error message.
    #[error("exceeded sample limit ({0})")]
    Samples(usize),
    #[error("the answer exceeds {0} bytes (bulk_read.answer_bytes); ask for streamed chunks or a shorter range")]
    Bytes(usize),
}

/// Limits on the size of a response.
#[derive(Clone, Copy, Debug)]
pub struct AnswerLimits {
    pub samples: usize,
    /// Compressed.
    pub bytes: usize,
}

/// A response under construction.
pub struct SamplesAnswer {
    limits: AnswerLimits,
    samples: usize,
    packed_bytes: usize,
    encoder: snap::raw::Encoder,
    /// One for each query so far.
    results: Vec<QueryResult>,
}

/// `QueryResult { repeated TimeSeries timeseries = 1; }`
#[derive(Default)]
struct QueryResult {
    /// Not compressed yet.
    plain: Vec<u8>,
    /// Size of the message before compression.
    message_bytes: u64,
    blocks: Vec<Bytes>,
}

impl SamplesAnswer {
    pub fn new(limits: AnswerLimits) -> SamplesAnswer {
        SamplesAnswer { limits, samples: 0, packed_bytes: 0, encoder: snap::raw::Encoder::new(), results: Vec::new() }
    }

    /// Ends one query's result and begins the next.
    pub fn begin_query(&mut self) -> Result<(), AnswerTooLarge> {
        self.pack(true)?;
        self.results.push(QueryResult::default());
        Ok(())
    }

    /// Adds a series to the query begun last.
    pub fn add(&mut self, series: &StoredSeries, external: &Labels) -> Result<(), AnswerTooLarge> {
        self.count(series)?;
        self.write(|plain| put_message(plain, 1, |out| put_series(out, series, external)))
    }

    /// Like [`Self::add`], for the pieces of one series in the order of time. Each is freed as it is compressed. Several are encoded twice,
    /// first for their length, so that the series is never in memory as a whole message.
    pub fn add_pieces(&mut self, pieces: Vec<StoredSeries>, external: &Labels) -> Result<(), AnswerTooLarge> {
        let [first, _, ..] = &pieces[..] else { return pieces.iter().try_for_each(|series| self.add(series, external)) };
        let (mut labels, mut encoded) = (Vec::new(), Vec::new());
        put_labels(&mut labels, 1, &with_external(&first.labels, external));
        let mut length = labels.len();
        for piece in &pieces {
            self.count(piece)?;
            encoded.clear();
            put_samples(&mut encoded, piece);
            length += encoded.len();
        }
        self.write(|plain| {
            put_length(plain, 1, length as u64);
            plain.append(&mut labels);
        })?;
        pieces.into_iter().try_for_each(|piece| self.write(|plain| put_samples(plain, &piece)))
    }

    fn count(&mut self, series: &StoredSeries) -> Result<(), AnswerTooLarge> {
        self.samples += series.timestamps.len() + series.histograms.len();
        if self.samples > self.limits.samples { Err(AnswerTooLarge::Samples(self.limits.samples)) } else { Ok(()) }
    }

    fn write(&mut self, put: impl FnOnce(&mut Vec<u8>)) -> Result<(), AnswerTooLarge> {
        let Some(result) = self.results.last_mut() else { return Ok(()) };
        put(&mut result.plain);
        self.pack(false)
    }

    /// The size of the compressed response so far.
    pub fn packed_bytes(&self) -> usize {
        self.packed_bytes
    }

    /// The whole response in pieces.
    pub fn finish(mut self) -> Result<Vec<Bytes>, AnswerTooLarge> {
        self.pack(true)?;
        let heads: Vec<Vec<u8>> = self.results.iter().map(QueryResult::head).collect();
        let plain_bytes: u64 = self.results.iter().zip(&heads).map(|(result, head)| head.len() as u64 + result.message_bytes).sum();
        let mut pieces = vec![];
        let mut start = Vec::new();
        varint::put(&mut start, plain_bytes);
        pieces.push(Bytes::from(start));
        for (result, head) in self.results.into_iter().zip(heads) {
            pieces.push(pack_block(&mut self.encoder, &head));
            pieces.extend(result.blocks);
        }
        Ok(pieces)
    }

    /// Compresses all full blocks, and with `all` the remainder too.
    fn pack(&mut self, all: bool) -> Result<(), AnswerTooLarge> {
        let Some(result) = self.results.last_mut() else { return Ok(()) };
        let whole = if all { result.plain.len() } else { result.plain.len() / BLOCK_BYTES * BLOCK_BYTES };
        for plain in result.plain[..whole].chunks(BLOCK_BYTES) {
            let block = pack_block(&mut self.encoder, plain);
            self.packed_bytes += block.len();
            if self.packed_bytes > self.limits.bytes {
                return Err(AnswerTooLarge::Bytes(self.limits.bytes));
            }
            result.blocks.push(block);
        }
        result.plain.drain(..whole);
        if all {
            // It has room for the query's largest series, and only compressed bytes are counted.
            result.plain = Vec::new();
        }
        result.message_bytes += whole as u64;
        Ok(())
    }
}

impl QueryResult {
    /// `ReadResponse { repeated QueryResult results = 1; }`: the tag and length before this result.
    fn head(&self) -> Vec<u8> {
        let mut head = Vec::new();
        put_length(&mut head, 1, self.message_bytes);
        head
    }
}

/// `TimeSeries { repeated Label labels = 1; repeated Sample samples = 2; repeated Histogram histograms = 4; }`,
/// `Sample { double value = 1; int64 timestamp = 2; }`
pub(crate) fn put_series(out: &mut Vec<u8>, series: &StoredSeries, external: &Labels) {
    put_labels(out, 1, &with_external(&series.labels, external));
    put_samples(out, series);
}

fn put_samples(out: &mut Vec<u8>, series: &StoredSeries) {
    for (&timestamp, &value) in series.timestamps.iter().zip(&series.values) {
        put_message(out, 2, |out| {
            put_double(out, 1, value);
            put_integer(out, 2, timestamp);
        });
    }
    for (timestamp, histogram) in &series.histograms {
        put_message(out, 4, |out| put_histogram(out, *timestamp, histogram));
    }
}

/// The elements of one block, without the size that snappy puts before a whole stream.
fn pack_block(encoder: &mut snap::raw::Encoder, plain: &[u8]) -> Bytes {
    // Cannot fail: only inputs of 4 GiB and more do.
    let packed = encoder.compress_vec(plain).unwrap_or_default();
    let size_bytes = packed.iter().position(|&byte| byte < 0x80).map_or(0, |last| last + 1);
    // `packed` has room for the worst case, and only lengths are counted.
    Bytes::copy_from_slice(&packed[size_bytes..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_series_is_compressed_in_pieces_to_the_same_message() {
        let histograms = (0..5000).map(|time_ms| (time_ms, model::histogram::Histogram::stale())).collect();
        let series = StoredSeries { timestamps: (0..200_000).collect(), values: vec![1.0; 200_000], histograms, ..StoredSeries::default() };
        let mut answer = SamplesAnswer::new(AnswerLimits { samples: usize::MAX, bytes: usize::MAX });
        answer.begin_query().expect("no limit");
        let floats = |times: &[i64]| StoredSeries { timestamps: times.to_vec(), values: vec![1.0; times.len()], ..StoredSeries::default() };
        let last = StoredSeries { histograms: series.histograms.clone(), ..StoredSeries::default() };
        answer.add_pieces(series.timestamps.chunks(4000).map(floats).chain([last]).collect(), &Labels::default()).expect("no limit");
        assert!(answer.results[0].plain.capacity() < 8 * BLOCK_BYTES);
        let mut expected = Vec::new();
        put_message(&mut expected, 1, |out| put_message(out, 1, |out| put_series(out, &series, &Labels::default())));
        let packed = answer.finish().expect("no limit").concat();
        assert!(snap::raw::Decoder::new().decompress_vec(&packed).expect("snappy") == expected);
    }

    #[test]
    fn a_finished_query_keeps_only_compressed_bytes() {
        let mut answer = SamplesAnswer::new(AnswerLimits { samples: usize::MAX, bytes: usize::MAX });
        let series = StoredSeries { timestamps: (0..10_000).collect(), values: vec![1.0; 10_000], ..StoredSeries::default() };
        for _ in 0..3 {
            answer.begin_query().expect("no limit");
            answer.add(&series, &Labels::default()).expect("no limit");
        }
        assert_eq!(answer.results.iter().map(|result| result.plain.capacity() > 0).collect::<Vec<_>>(), [false, false, true]);
    }
}
