//! Target groups are kept compressed, and read one target at a time. Their labels repeat, so they shrink to a few percent, and old lists
//! that pools or slow readers still hold cost little.

use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::io::{self, BufReader, Read, Take};
use std::sync::{Arc, OnceLock};

use bytes::{Buf, Bytes};
use model::labels::LabelSet;
use prost::Message;
use proto::scrape as wire;
use scraping::target_group::TargetGroup;

/// A block has groups with up to this many bytes of labels, or one larger group.
const BLOCK_BYTES: usize = 256 << 10;
pub const ZSTD_LEVEL: i32 = 1;
/// Field numbers of `Group`.
const LABELS: u64 = 2;
const TARGETS: u64 = 3;
/// The first byte of the field `LabelSet.labels`.
const LABEL_KEY: u8 = 0x0a;

/// Groups of one source that are kept or skipped together.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Block {
    /// A zstd frame with the field `FoundGroups.groups`, so it can be sent as it is.
    pub frame: Bytes,
    /// The size of the frame's content.
    pub encoded_bytes: u64,
    /// See [`TargetGroup::label_bytes`].
    pub label_bytes: usize,
    /// The name of its first group, for the log.
    pub name: String,
}

impl Block {
    fn new(groups: Vec<TargetGroup>) -> Block {
        let name = groups.first().map(|group| format!("{:.512}", group.source)).unwrap_or_default();
        let label_bytes = groups.iter().map(TargetGroup::label_bytes).sum();
        let encoded = wire::FoundGroups { groups: groups.into_iter().map(to_wire).collect(), ..Default::default() }.encode_to_vec();
        // Invariant: compressing into memory fails only for lack of room.
        let frame = zstd::bulk::compress(&encoded, ZSTD_LEVEL).expect("the buffer has room for the worst case");
        Block { frame: Bytes::copy_from_slice(&frame), encoded_bytes: encoded.len() as u64, label_bytes, name }
    }
}

/// Compresses groups as they are built.
pub fn pack(groups: impl IntoIterator<Item = TargetGroup>) -> Vec<Block> {
    pack_within(groups, usize::MAX, |_| ())
}

/// Like [`pack`]. Beyond `bytes_max` of [`TargetGroup::expanded_bytes`] the largest blocks are left out, and `skipped` gets their names.
pub fn pack_within(groups: impl IntoIterator<Item = TargetGroup>, bytes_max: usize, skipped: impl Fn(&str)) -> Vec<Block> {
    let mut groups = groups.into_iter().peekable();
    let (mut blocks, mut sizes, mut total) = (BTreeMap::new(), BinaryHeap::new(), 0);
    for number in 0_usize.. {
        let (mut run, mut label_bytes) = (Vec::new(), 0);
        while label_bytes < BLOCK_BYTES
            && let Some(group) = groups.next_if(|group| run.is_empty() || label_bytes + group.label_bytes() <= BLOCK_BYTES)
        {
            label_bytes += group.label_bytes();
            run.push(group);
        }
        if run.is_empty() {
            break;
        }
        let bytes: usize = run.iter().map(TargetGroup::expanded_bytes).sum();
        total += bytes;
        sizes.push((bytes, number));
        blocks.insert(number, Block::new(run));
        while total > bytes_max
            && let Some((bytes, largest)) = sizes.pop()
        {
            total -= bytes;
            blocks.remove(&largest).inspect(|block| skipped(&block.name));
        }
    }
    blocks.into_values().collect()
}

/// The groups of one discovery section.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PackedGroups(pub Vec<Arc<Block>>);

impl FromIterator<TargetGroup> for PackedGroups {
    fn from_iter<I: IntoIterator<Item = TargetGroup>>(groups: I) -> Self {
        PackedGroups(pack(groups).into_iter().map(Arc::new).collect())
    }
}

impl PackedGroups {
    pub fn encoded_bytes(&self) -> u64 {
        self.0.iter().map(|block| block.encoded_bytes).sum()
    }

    /// Whole groups. One can have tens of megabytes, so prefer [`Self::targets`].
    pub fn groups(&self) -> impl Iterator<Item = TargetGroup> + use<> {
        self.read(|stream| {
            let (_, length) = read_field_head(stream)?;
            let wire::Group { source, labels, targets } = read_message(stream, length)?;
            let targets = targets.into_iter().map(|target| from_wire(target.labels)).collect();
            Ok(Some(TargetGroup { source, labels: from_wire(labels), targets }))
        })
    }

    /// Like [`TargetGroup::into_targets`], for all groups.
    pub fn targets(&self) -> impl Iterator<Item = (Arc<LabelSet>, LabelSet)> + Send + use<> {
        self.encoded_targets().map(EncodedTarget::decode)
    }

    /// For callers that skip many: decoding takes most of the time.
    pub fn encoded_targets(&self) -> impl Iterator<Item = EncodedTarget> + Send + use<> {
        // A group's labels are encoded before its targets.
        let (mut after_group, mut labels, mut common) = (u64::MAX, Vec::<u8>::new(), None::<Arc<CommonLabels>>);
        self.read(move |stream| {
            let is_new_group = stream.limit() <= after_group;
            match read_field_head(stream)? {
                (_, length) if is_new_group => (after_group, labels, common) = (stream.limit().saturating_sub(length), Vec::new(), None),
                (LABELS, length) => {
                    labels.push(LABEL_KEY);
                    prost::encode_length_delimiter(length as usize, &mut labels)?;
                    labels.extend_from_slice(&read_bytes(stream, length)?);
                }
                (TARGETS, length) => {
                    let new = || Arc::new(CommonLabels { encoded: std::mem::take(&mut labels), decoded: OnceLock::new() });
                    return Ok(Some(EncodedTarget {
                        common: Arc::clone(common.get_or_insert_with(new)),
                        own: read_bytes(stream, length)?,
                    }));
                }
                (_, length) => drop(read_bytes(stream, length)?),
            }
            Ok(None)
        })
    }

    /// What `step` returns until the stream ends.
    fn read<T, S: FnMut(&mut Stream) -> io::Result<Option<T>>>(&self, mut step: S) -> impl Iterator<Item = T> + use<T, S> {
        let log = |error: io::Error| tracing::error!(%error, "the list of targets cannot be read, so some are missing; please report this");
        let frames = Frames(self.0.iter().map(|block| block.frame.clone()).collect());
        let mut stream = zstd::Decoder::new(frames).map(|decoder| BufReader::new(decoder).take(self.encoded_bytes())).map_err(log).ok();
        std::iter::from_fn(move || step(stream.as_mut().filter(|stream| stream.limit() > 0)?).map_err(log).ok()).flatten()
    }
}

/// The labels of a target's group and its own, each as a protobuf `LabelSet`.
pub struct EncodedTarget {
    common: Arc<CommonLabels>,
    own: Vec<u8>,
}

struct CommonLabels {
    encoded: Vec<u8>,
    decoded: OnceLock<Arc<LabelSet>>,
}

impl EncodedTarget {
    /// Labels that cannot be decoded are empty. Without an address, the target is then reported as invalid.
    pub fn decode(self) -> (Arc<LabelSet>, LabelSet) {
        let decode = |encoded: &[u8]| from_wire(wire::LabelSet::decode(encoded).unwrap_or_default().labels);
        (Arc::clone(self.common.decoded.get_or_init(|| Arc::new(decode(&self.common.encoded)))), decode(&self.own))
    }
}

type Stream = Take<BufReader<zstd::Decoder<'static, BufReader<Frames>>>>;

struct Frames(VecDeque<Bytes>);

impl Read for Frames {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.0.front().is_some_and(Bytes::is_empty) {
            self.0.pop_front();
        }
        self.0.front_mut().map_or(Ok(0), |frame| frame.reader().read(buffer))
    }
}

/// The number of a protobuf field, and its length. For an integer field, that is its value.
pub fn read_field_head(stream: &mut impl Read) -> io::Result<(u64, u64)> {
    let mut read_varint = || {
        let (mut byte, mut value) = ([0], 0);
        for shift in (0..64).step_by(7) {
            stream.read_exact(&mut byte)?;
            value |= u64::from(byte[0] & 0x7f) << shift;
            if byte[0] < 0x80 {
                return Ok(value);
            }
        }
        Err(io::Error::other("a number is too long"))
    };
    Ok((read_varint()? >> 3, read_varint()?))
}

/// Allocates no more than arrives.
pub fn read_bytes(stream: &mut impl Read, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(BLOCK_BYTES.min(length as usize));
    if stream.take(length).read_to_end(&mut bytes)? as u64 == length { Ok(bytes) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

fn read_message<M: Message + Default>(stream: &mut Stream, length: u64) -> io::Result<M> {
    Ok(M::decode(&read_bytes(stream, length)?[..])?)
}

fn to_wire(group: TargetGroup) -> wire::Group {
    let labels = |labels: LabelSet| labels.into_iter().map(|(name, value)| wire::Label { name, value }).collect();
    let targets = group.targets.into_iter().map(|target| wire::LabelSet { labels: labels(target) }).collect();
    wire::Group { source: group.source, labels: labels(group.labels), targets }
}

fn from_wire(labels: Vec<wire::Label>) -> LabelSet {
    labels.into_iter().map(|label| (label.name, label.value)).collect()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn groups_and_targets_come_back_as_they_were(groups in vec(("a?", 0..4_usize, vec(0..4_usize, 0..3)), 0..6)) {
            let labels = |count| LabelSet::from_iter([("a", String::new()), ("b", "é".into()), ("c", "x".repeat(100_000))].into_iter().take(count));
            let groups = Vec::from_iter(groups.into_iter().map(|(source, common, targets)| {
                TargetGroup { source, labels: labels(common), targets: targets.into_iter().map(labels).collect() }
            }));
            let packed = PackedGroups::from_iter(groups.clone());
            prop_assert!(packed.groups().eq(groups.clone()));
            prop_assert!(packed.targets().eq(groups.into_iter().flat_map(TargetGroup::into_targets)));
        }
    }

    #[test]
    fn large_groups_take_no_small_ones_along() {
        let group = |(source, bytes): (&str, usize)| TargetGroup {
            source: source.to_owned(),
            targets: vec![TargetGroup::target("x".repeat(bytes))],
            ..TargetGroup::default()
        };
        let groups = [("a", 1), ("largest", 500_000), ("b", 1), ("large", 400_000), ("c", 1)].map(group);
        let blocks = pack_within(groups, 3 << 20, |name| assert_eq!(name, "largest"));
        assert_eq!(Vec::from_iter(blocks.iter().map(|block| &block.name)), ["a", "b", "large", "c"]);
    }
}
