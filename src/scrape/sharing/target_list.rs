//! The discovered targets, as the leader of the meta group sends them to all nodes: one compressed, versioned message.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use formats::compression;
use model::labels::LabelSet;
use prost::Message;
use proto::scrape::{self as wire, ListVersion};
use scraping::target_group::TargetGroup;

/// The limit for all labels of all targets, uncompressed.
const UNPACKED_BYTES_MAX: usize = 1 << 30;
/// The limit for one message between nodes.
pub const MESSAGE_BYTES_MAX: usize = 256 << 20;

/// Target groups by job and section index. Sections without a result yet are absent.
pub type FoundGroups = BTreeMap<(String, u32), Arc<Vec<TargetGroup>>>;

/// All discovered targets.
#[derive(Clone, Debug, Default)]
pub struct TargetList {
    pub version: ListVersion,
    pub found: FoundGroups,
}

/// Encodes and compresses the groups.
pub fn pack(found: &FoundGroups) -> Result<Bytes, String> {
    let section = |((job, section), groups): (&(String, u32), &Arc<Vec<TargetGroup>>)| wire::FoundGroups {
        job: job.clone(),
        section: *section,
        groups: groups.iter().map(to_wire).collect(),
    };
    let message = wire::FoundTargets { sections: found.iter().map(section).collect() }.encode_to_vec();
    let packed = zstd::encode_all(&message[..], 1).map_err(|error| error.to_string())?;
    match message.len() <= UNPACKED_BYTES_MAX && packed.len() < MESSAGE_BYTES_MAX {
        true => Ok(packed.into()),
        false => Err(format!("the labels of all targets have {} MiB; drop some with relabel_configs or selectors", message.len() >> 20)),
    }
}

pub fn unpack(packed: Bytes) -> Result<FoundGroups, String> {
    let message = compression::decompress("zstd", packed, UNPACKED_BYTES_MAX).map_err(|error| error.to_string())?;
    let found = wire::FoundTargets::decode(message).map_err(|error| error.to_string())?;
    let section = |section: wire::FoundGroups| {
        let groups = section.groups.into_iter().map(from_wire).collect();
        ((section.job, section.section), Arc::new(groups))
    };
    Ok(found.sections.into_iter().map(section).collect())
}

fn to_wire(group: &TargetGroup) -> wire::Group {
    let labels =
        |labels: &LabelSet| labels.iter().map(|(name, value)| wire::Label { name: name.to_owned(), value: value.to_owned() }).collect();
    let targets = group.targets.iter().map(|target| wire::LabelSet { labels: labels(target) }).collect();
    wire::Group { source: group.source.clone(), labels: labels(&group.labels), targets }
}

fn from_wire(group: wire::Group) -> TargetGroup {
    let labels = |labels: Vec<wire::Label>| labels.into_iter().map(|label| (label.name, label.value)).collect::<LabelSet>();
    let targets = group.targets.into_iter().map(|target| labels(target.labels)).collect();
    TargetGroup { source: group.source, labels: labels(group.labels), targets }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_travel_whole() {
        let group = TargetGroup {
            source: "s".to_owned(),
            labels: [("rack", "7")].into_iter().collect(),
            targets: vec![TargetGroup::target("h:1"), TargetGroup::target("h:2")],
        };
        let found = FoundGroups::from([(("a".to_owned(), 0), Arc::new(vec![group])), (("a".to_owned(), 1), Arc::default())]);
        assert_eq!(unpack(pack(&found).expect("small")), Ok(found));
        assert!(unpack(Bytes::from_static(b"x")).is_err());
        assert!(ListVersion { term: 2, number: 1 } > ListVersion { term: 1, number: 9 });
    }
}
