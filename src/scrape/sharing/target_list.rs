//! The discovered targets, as the leader of the meta group sends them to all nodes: one compressed, versioned message.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Take};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use proto::scrape::{self as wire, ListVersion};

use crate::scrape::discovery::packed::{Block, PackedGroups, ZSTD_LEVEL, read_bytes, read_field_head};

/// The first byte of the protobuf fields `FoundTargets.sections`, `FoundGroups.job` and `FoundGroups.section`.
const SECTIONS_KEY: u8 = 0x0a;
const JOB_KEY: u8 = 0x0a;
const INDEX_KEY: u8 = 0x10;
/// The limit for one message between nodes.
pub const MESSAGE_BYTES_MAX: usize = 256 << 20;

/// Target groups by job and section index. Sections without a result yet are absent.
pub type FoundGroups = BTreeMap<(String, u32), Arc<PackedGroups>>;

/// All discovered targets.
#[derive(Clone, Debug, Default)]
pub struct TargetList {
    pub version: ListVersion,
    pub found: FoundGroups,
}

/// One compressed `FoundTargets`. zstd frames can be concatenated, so the blocks are only copied.
pub fn encode(found: &FoundGroups) -> io::Result<Bytes> {
    let mut message = zstd::bulk::compress(&[], ZSTD_LEVEL)?;
    for ((job, section), groups) in found {
        let (mut head, name) = (vec![SECTIONS_KEY], wire::FoundGroups { job: job.clone(), section: *section, groups: Vec::new() });
        prost::encode_length_delimiter(name.encoded_len() + groups.encoded_bytes() as usize, &mut head)?;
        name.encode(&mut head)?;
        message.extend(zstd::bulk::compress(&head, ZSTD_LEVEL)?);
        groups.0.iter().for_each(|block| message.extend_from_slice(&block.frame));
        if message.len() > MESSAGE_BYTES_MAX {
            return Err(io::Error::other("the list of targets does not fit into a message"));
        }
    }
    Ok(message.into())
}

/// The inverse of [`encode`]. Sections that equal each other or one of `known` share their memory, so their pools are not computed again.
pub fn decode(message: &[u8], known: &FoundGroups) -> io::Result<FoundGroups> {
    let (mut stream, mut found) = (BufReader::new(zstd::Decoder::new(message)?), FoundGroups::new());
    while let Some(length) = optional_field(&mut stream, SECTIONS_KEY)? {
        let mut section = stream.by_ref().take(length);
        let job_bytes = optional_field(&mut section, JOB_KEY)?.unwrap_or(0);
        let job = String::from_utf8(read_bytes(&mut section, job_bytes)?).map_err(io::Error::other)?;
        let index = u32::try_from(optional_field(&mut section, INDEX_KEY)?.unwrap_or(0)).map_err(io::Error::other)?;
        let groups = compressed_again(section)?;
        let equal = known.values().chain(found.values()).find(|known| ***known == groups).cloned();
        found.insert((job, index), equal.unwrap_or_else(|| Arc::new(groups)));
    }
    if stream.fill_buf()?.is_empty() { Ok(found) } else { Err(io::Error::other("the list of targets has an unknown field")) }
}

/// The length or value of the next field, if it has this key.
fn optional_field(stream: &mut impl BufRead, key: u8) -> io::Result<Option<u64>> {
    (stream.fill_buf()?.first() == Some(&key)).then(|| read_field_head(stream).map(|(_, value)| value)).transpose()
}

/// The sender's frames cannot be kept: 0.1.0 sends all sections in one.
fn compressed_again(mut groups: Take<impl Read>) -> io::Result<PackedGroups> {
    let (encoded_bytes, mut frame) = (groups.limit(), zstd::Encoder::new(Vec::new(), ZSTD_LEVEL)?);
    frame.set_pledged_src_size(Some(encoded_bytes))?;
    if io::copy(&mut groups, &mut frame)? < encoded_bytes {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(PackedGroups(vec![Arc::new(Block { frame: frame.finish()?.into_boxed_slice().into(), encoded_bytes, ..Block::default() })]))
}

#[cfg(test)]
mod tests {
    use scraping::target_group::TargetGroup;

    use super::*;

    fn group(bytes: usize) -> TargetGroup {
        let targets = vec![TargetGroup::target("x".repeat(bytes)), TargetGroup::target("h:2")];
        TargetGroup { source: "s".to_owned(), labels: [("rack", "7")].into_iter().collect(), targets }
    }

    #[test]
    fn groups_travel_whole() {
        let sections = [(("a".to_owned(), 0), vec![group(1), group(1 << 20), group(2)]), (("a".to_owned(), 300), Vec::new())];
        let found = FoundGroups::from(sections.clone().map(|(key, groups)| (key, Arc::new(groups.into_iter().collect()))));
        let (message, none) = (encode(&found).expect("small"), FoundGroups::new());
        // As 0.1.0 reads and writes it.
        let whole = wire::FoundTargets::decode(&zstd::decode_all(&message[..]).expect("zstd")[..]).expect("valid");
        let in_one_frame = zstd::encode_all(&whole.encode_to_vec()[..], 1).expect("zstd");
        let passed_on = encode(&decode(&message, &none).expect("valid")).expect("small");
        for message in [&message[..], &in_one_frame, &passed_on] {
            let read = decode(message, &none).expect("valid").into_iter();
            assert!(read.map(|(key, groups)| (key, Vec::from_iter(groups.groups()))).eq(sections.clone()));
        }
        assert!(decode(b"x", &found).is_err() && decode(&message[..message.len() - 1], &found).is_err());
        assert!(decode(&encode(&none).expect("empty"), &found).expect("valid").is_empty());
        assert!(ListVersion { term: 2, number: 1 } > ListVersion { term: 1, number: 9 });
    }

    #[test]
    fn equal_sections_are_kept_once() {
        let groups = Arc::new(PackedGroups::from_iter([group(1 << 20)]));
        let message = encode(&(0..10).map(|job| (("j".repeat(job), 0), Arc::clone(&groups))).collect()).expect("small");
        let first = decode(&message, &FoundGroups::new()).expect("valid");
        let second = decode(&message, &first).expect("valid");
        assert_eq!(Vec::from_iter(second.values().map(Arc::strong_count)), [20; 10]);
    }
}
