//! The discovered targets, as the leader of the meta group sends them to all nodes: one compressed, versioned message.

use std::collections::{BTreeMap, HashSet};
use std::io::{self, Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use model::labels::LabelSet;
use prost::Message;
use proto::scrape::{self as wire, ListVersion};
use scraping::discovery::fair_groups::FairGroups;
use scraping::discovery::limits::DiscoveryBudget;
use scraping::target_group::TargetGroup;

/// The key of each entry of `FoundTargets.sections` in protobuf.
const SECTION_KEY: u8 = 0x0a;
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

/// Leaves out groups until the labels of all jobs' targets take at most `bytes_max`, and those of one owner half of that. The owner that
/// takes most loses its largest group; an owner is a Kubernetes namespace, or any other section. Also returns the sources of those groups.
///
/// Jobs with an equal section share its groups, but each gets a copy in the message and in its pool.
pub fn fit(found: &FoundGroups, bytes_max: usize) -> (FoundGroups, Vec<String>) {
    let mut sections: Vec<(&Arc<Vec<TargetGroup>>, Vec<_>)> = Vec::new();
    for (key, groups) in found {
        match sections.iter_mut().find(|(known, _)| Arc::ptr_eq(known, groups)) {
            Some((_, keys)) => keys.push(key),
            None => sections.push((groups, vec![key])),
        }
    }
    let budget = DiscoveryBudget::new(bytes_max);
    let (mut admitted, mut excess) = (FairGroups::new(budget, budget.for_one_namespace()), HashSet::new());
    for (section, (groups, keys)) in sections.iter().enumerate() {
        // No namespace has such a name.
        let section_name = format!("section {section}");
        for (at, group) in groups.iter().enumerate() {
            let owner = group.labels.find("__meta_kubernetes_namespace").unwrap_or(&section_name);
            let bytes = group.targets.iter().map(LabelSet::bytes).sum::<usize>() + group.targets.len().max(1) * group.labels.bytes();
            excess.extend(admitted.add_sized(owner, bytes.saturating_mul(keys.len()), (section, at)));
        }
    }
    let (mut fitting, mut left_out) = (FoundGroups::new(), Vec::new());
    for (section, (groups, keys)) in sections.into_iter().enumerate() {
        let (lost, kept): (Vec<_>, Vec<_>) = (0..groups.len()).partition(|at| excess.contains(&(section, *at)));
        let kept = if lost.is_empty() { Arc::clone(groups) } else { Arc::new(kept.iter().map(|at| groups[*at].clone()).collect()) };
        left_out.extend(lost.iter().map(|at| groups[*at].source.clone()));
        fitting.extend(keys.into_iter().map(|key| (key.clone(), Arc::clone(&kept))));
    }
    (fitting, left_out)
}

/// Encodes and compresses the groups as one `FoundTargets`, a section at a time. Errors: `FileTooLarge` beyond [`MESSAGE_BYTES_MAX`].
pub fn pack(found: &FoundGroups) -> io::Result<Bytes> {
    let mut out = zstd::Encoder::new(Vec::new(), 1)?;
    for ((job, section), groups) in found {
        let section = wire::FoundGroups { job: job.clone(), section: *section, groups: groups.iter().map(to_wire).collect() };
        out.write_all(&wire::FoundTargets { sections: vec![section] }.encode_to_vec())?;
        // The encoder still holds up to a block.
        if out.get_ref().len() + (1 << 20) > MESSAGE_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, "the list of targets does not fit into a message"));
        }
    }
    out.finish().map(Bytes::from)
}

/// The inverse of [`pack`]. Sections that equal each other or one of `known` share their memory.
pub fn unpack(packed: &[u8], known: &FoundGroups) -> io::Result<FoundGroups> {
    let (mut message, mut found) = (zstd::Decoder::new(packed)?, FoundGroups::new());
    while let Some(section) = next_section(&mut message)? {
        let groups = Arc::new(section.groups.into_iter().map(from_wire).collect());
        let groups = shared(groups, known.values().chain(found.values()));
        found.insert((section.job, section.section), groups);
    }
    Ok(found)
}

/// An equal one of `known`, if there is one. The pools of its jobs are then not computed again.
pub fn shared<'k>(groups: Arc<Vec<TargetGroup>>, known: impl IntoIterator<Item = &'k Arc<Vec<TargetGroup>>>) -> Arc<Vec<TargetGroup>> {
    known.into_iter().find(|known| **known == groups).map_or(groups, Arc::clone)
}

fn next_section(message: &mut impl Read) -> io::Result<Option<wire::FoundGroups>> {
    let (mut byte, mut length, mut section) = ([0], Vec::new(), Vec::new());
    if message.read(&mut byte)? == 0 {
        return Ok(None);
    }
    if byte != [SECTION_KEY] {
        return Err(io::Error::other("the list of targets has an unknown field"));
    }
    while length.last().is_none_or(|last: &u8| *last >= 0x80) && length.len() < 10 {
        message.read_exact(&mut byte)?;
        length.extend(byte);
    }
    let length = prost::decode_length_delimiter(&length[..])?;
    if message.take(length as u64).read_to_end(&mut section)? < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(Some(wire::FoundGroups::decode(&section[..])?))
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
        let packed = pack(&found).expect("small");
        assert_eq!(unpack(&packed, &FoundGroups::new()).expect("valid"), found);
        // As 0.1.0 reads it.
        assert_eq!(wire::FoundTargets::decode(&zstd::decode_all(&packed[..]).expect("zstd")[..]).expect("valid").sections.len(), 2);
        assert!(unpack(b"x", &found).is_err() && unpack(&packed[..packed.len() - 1], &found).is_err());
        assert!(unpack(&pack(&FoundGroups::new()).expect("empty"), &found).expect("valid").is_empty());
        assert!(ListVersion { term: 2, number: 1 } > ListVersion { term: 1, number: 9 });
    }

    fn group(namespace: &str, bytes: usize) -> TargetGroup {
        let labels = [("__meta_kubernetes_namespace", namespace)].into_iter().collect();
        TargetGroup { source: format!("{namespace}/{bytes}"), labels, targets: vec![TargetGroup::target("x".repeat(bytes))] }
    }

    fn for_jobs(count: usize, groups: Vec<TargetGroup>) -> FoundGroups {
        let groups = Arc::new(groups);
        (0..count).map(|job| ((job.to_string(), 0), Arc::clone(&groups))).collect()
    }

    #[test]
    fn a_list_that_compresses_well_is_read_and_equal_sections_are_kept_once() {
        let packed = pack(&for_jobs(10, vec![group("a", 1 << 20)])).expect("small");
        let first = unpack(&packed, &FoundGroups::new()).expect("valid");
        let second = unpack(&packed, &first).expect("valid");
        assert_eq!(Vec::from_iter(second.values().map(Arc::strong_count)), [20; 10]);
    }

    #[test]
    fn a_section_counts_for_each_job_and_the_largest_namespace_loses() {
        let left_out = |jobs| {
            let groups = vec![group("a", 40_000), group("a", 30_000), group("a", 1), group("b", 20_000), group("c", 25_000)];
            let (fitting, left_out) = fit(&for_jobs(jobs, groups), 1_000_000);
            assert!(fitting.len() == jobs && fitting.values().all(|groups| groups.len() + left_out.len() == 5));
            left_out.join(" ")
        };
        assert_eq!([1, 8, 15].map(left_out), ["", "a/40000", "a/40000 a/30000"]);
    }
}
