//! The target groups of all discovery sections of a node, under one limit.
//!
//! An *owner* is a Kubernetes namespace, in all sections together, or a section of any other kind. The *parent* of a namespace is its
//! cluster, and a section is its own. When the store is full, the largest owner of the largest parent loses its largest block.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use raft::RateLimitedLog;

use super::packed::{Block, PackedGroups};
use crate::scrape::metrics::ScrapeMetrics;

/// The limit for the compressed groups of all jobs. It keeps them within one message between nodes.
const COMPRESSED_BYTES_MAX: usize = 192 << 20;
/// They also get no more than this fraction of `memory_limit`: while a list is replaced and sent, the leader has about five copies.
const MEMORY_SHARE: usize = 16;
/// The memory of a block apart from its frame and its names.
const BLOCK_OVERHEAD: usize = 256;
/// A refresh is published when it ends, or once it has replaced this fraction of the store: published groups keep their memory.
const OUTDATED_SHARE: usize = 256;
/// Sources are sorted by size in steps of this, and then by name.
const SIZE_STEP_BYTES: usize = 32 << 10;

pub type SectionId = u64;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Parent {
    Cluster(Arc<str>),
    Section(SectionId),
}

/// With its namespace, in a cluster.
type Owner = (Parent, Option<Arc<str>>);

#[derive(Default)]
struct ParentUsage {
    bytes: usize,
    /// By size.
    owners: BTreeSet<(usize, Owner)>,
}

/// The source of a block, and its number there.
type BlockId = (Arc<str>, usize);

#[derive(Default)]
struct Usage {
    bytes: usize,
    /// By size.
    blocks: BTreeSet<(usize, SectionId, BlockId)>,
}

#[derive(Default)]
struct Section {
    kind: &'static str,
    cluster: Option<Arc<str>>,
    jobs: usize,
    /// With the bytes that each counts for.
    blocks: BTreeMap<BlockId, (usize, Arc<Block>)>,
    published: Option<Arc<PackedGroups>>,
    /// Of published blocks that are no longer in the store.
    outdated_bytes: usize,
    has_lost_blocks: bool,
}

impl Section {
    fn owner(&self, id: SectionId, source: &Arc<str>) -> Owner {
        self.cluster.clone().map_or((Parent::Section(id), None), |cluster| (Parent::Cluster(cluster), Some(Arc::clone(source))))
    }
}

/// Calls for a section that was removed do nothing: its task may outlive it for a moment.
#[derive(Default)]
pub struct GroupStore {
    bytes_max: usize,
    /// What a compressed byte counts for, at least.
    compressed_weight: usize,
    bytes: usize,
    sections: HashMap<SectionId, Section>,
    last_id: SectionId,
    owners: HashMap<Owner, Usage>,
    parents: HashMap<Parent, ParentUsage>,
    metrics: Arc<ScrapeMetrics>,
    warnings: RateLimitedLog,
}

impl GroupStore {
    /// `bytes_max` limits the labels that all jobs have to relabel; one owner gets half of it. Labels that compress badly count more,
    /// so that they take a small part of `memory_limit` bytes.
    pub fn new(bytes_max: usize, memory_limit: usize, metrics: Arc<ScrapeMetrics>) -> GroupStore {
        let compressed_weight = bytes_max.div_ceil(COMPRESSED_BYTES_MAX.min(memory_limit / MEMORY_SHARE));
        GroupStore { bytes_max, compressed_weight, metrics, ..GroupStore::default() }
    }

    /// `cluster` names the cluster of a Kubernetes section. The `known` groups count as published.
    pub fn add_section(&mut self, kind: &'static str, cluster: Option<Arc<str>>, known: Option<Arc<PackedGroups>>) -> SectionId {
        self.last_id += 1;
        self.sections.insert(self.last_id, Section { kind, cluster, jobs: 1, published: known, ..Section::default() });
        self.last_id
    }

    pub fn remove_section(&mut self, id: SectionId) {
        self.remove_sources(id, |_| true);
        self.sections.remove(&id);
    }

    /// A section counts once for each job that has it, because each gets a copy in the message, and relabels it.
    pub fn set_jobs(&mut self, id: SectionId, jobs: usize) {
        let Some(section) = self.sections.get_mut(&id).filter(|section| section.jobs != jobs) else { return };
        section.jobs = jobs;
        for (block_id, (_, block)) in section.blocks.clone() {
            self.remove(id, &block_id);
            self.insert(id, block_id, block);
        }
        self.make_room(None);
    }

    /// Replaces the groups of a source.
    pub fn set(&mut self, id: SectionId, source: &str, blocks: Vec<Block>) {
        let (Some(section), source) = (self.sections.get(&id), Arc::<str>::from(source)) else { return };
        let block_id = |number| (Arc::clone(&source), number);
        let known = section.blocks.range(block_id(0)..block_id(usize::MAX));
        let mut old = BTreeMap::from_iter(known.map(|((_, number), entry)| (*number, entry.clone())));
        for number in old.keys() {
            self.remove(id, &block_id(*number));
        }
        for (number, block) in blocks.into_iter().enumerate() {
            let same = old.get(&number).is_some_and(|(_, old)| **old == block).then(|| old.remove(&number)).flatten();
            self.insert(id, block_id(number), same.map_or_else(|| Arc::new(block), |(_, same)| same));
        }
        self.sections.entry(id).and_modify(|section| section.outdated_bytes += old.values().map(|(bytes, _)| bytes).sum::<usize>());
        self.make_room(Some(id));
        if self.sections[&id].outdated_bytes > self.bytes_max / OUTDATED_SHARE {
            self.publish(id);
        }
    }

    pub fn remove_sources(&mut self, id: SectionId, is_gone: impl Fn(&str) -> bool) {
        let known = self.sections.get(&id).into_iter().flat_map(|section| section.blocks.keys());
        for block_id in Vec::from_iter(known.filter(|(source, _)| is_gone(source)).cloned()) {
            self.remove(id, &block_id);
        }
    }

    /// Makes the changes to a section visible to [`Self::published`]. Large sources come last, because a pool without room skips its last
    /// targets.
    pub fn publish(&mut self, id: SectionId) {
        let Some(section) = self.sections.get_mut(&id) else { return };
        let blocks = Vec::from_iter(section.blocks.iter().map(|((source, _), (_, block))| (source, block)));
        let mut sources = Vec::from_iter(blocks.chunk_by(|one, other| one.0 == other.0));
        sources.sort_by_cached_key(|blocks| blocks.iter().map(|(_, block)| block.label_bytes).sum::<usize>() / SIZE_STEP_BYTES);
        let groups = PackedGroups(sources.into_iter().flatten().map(|(_, block)| Arc::clone(block)).collect());
        section.outdated_bytes = 0;
        if section.published.as_deref() != Some(&groups) {
            section.published = Some(Arc::new(groups));
            self.metrics.discovery_updated(section.kind);
        }
    }

    /// `None` while nothing is known. Returns the same `Arc` until the targets change.
    pub fn published(&self, id: SectionId) -> Option<Arc<PackedGroups>> {
        self.sections.get(&id)?.published.clone()
    }

    pub fn is_empty(&self, id: SectionId) -> bool {
        self.sections.get(&id).is_none_or(|section| section.blocks.is_empty())
    }

    /// Whether blocks of the section were skipped since the last call.
    pub fn take_has_lost(&mut self, id: SectionId) -> bool {
        self.sections.get_mut(&id).is_some_and(|section| std::mem::take(&mut section.has_lost_blocks))
    }

    /// Publishes the sections that lose blocks, apart from the one that is `refreshing`.
    fn make_room(&mut self, refreshing: Option<SectionId>) {
        let mut losers = BTreeSet::new();
        while let Some(owner) = self.owner_with_too_much()
            && let Some((bytes, id, block_id)) = self.owners[owner].blocks.last().cloned()
            && let (Some(block), Some(section)) = (self.remove(id, &block_id), self.sections.get_mut(&id))
        {
            section.has_lost_blocks = true;
            section.outdated_bytes += if Arc::strong_count(&block) > 1 { bytes } else { 0 };
            if losers.insert(id) {
                self.metrics.discovery_failed(section.kind);
            }
            if self.warnings.is_due() {
                tracing::warn!(
                    kind = section.kind,
                    first = block.name,
                    "the targets of all jobs are too large, so some are skipped; use selectors, or raise scraping.discovery_bytes_max and memory_limit"
                );
            }
        }
        losers.into_iter().filter(|id| Some(*id) != refreshing).for_each(|id| self.publish(id));
    }

    fn owner_with_too_much(&self) -> Option<&Owner> {
        let largest = self.parents.values().filter_map(|parent| Some((parent.bytes, parent.owners.last()?)));
        let over_half = largest.clone().find(|(_, (bytes, _))| *bytes > self.bytes_max / 2);
        over_half.or_else(|| largest.filter(|_| self.bytes > self.bytes_max).max()).map(|(_, (_, owner))| owner)
    }

    fn insert(&mut self, id: SectionId, block_id: BlockId, block: Arc<Block>) {
        let Some(section) = self.sections.get_mut(&id) else { return };
        let copies =
            block.frame.len().saturating_mul(section.jobs).max(block.frame.len() + block.name.len() + block_id.0.len() + BLOCK_OVERHEAD);
        let bytes = block.label_bytes.saturating_mul(section.jobs).max(copies.saturating_mul(self.compressed_weight));
        let owner = section.owner(id, &block_id.0);
        section.blocks.insert(block_id.clone(), (bytes, block));
        self.change_usage(owner, |usage| {
            usage.bytes += bytes;
            usage.blocks.insert((bytes, id, block_id));
        });
    }

    fn remove(&mut self, id: SectionId, block_id: &BlockId) -> Option<Arc<Block>> {
        let section = self.sections.get_mut(&id)?;
        let (owner, (bytes, block)) = (section.owner(id, &block_id.0), section.blocks.remove(block_id)?);
        self.change_usage(owner, |usage| {
            usage.bytes -= bytes;
            usage.blocks.remove(&(bytes, id, block_id.clone()));
        });
        Some(block)
    }

    /// Keeps the totals in step.
    fn change_usage(&mut self, owner: Owner, change: impl FnOnce(&mut Usage)) {
        let mut usage = self.owners.remove(&owner).unwrap_or_default();
        let (parent, before) = (self.parents.entry(owner.0.clone()).or_default(), usage.bytes);
        parent.owners.remove(&(before, owner.clone()));
        change(&mut usage);
        (self.bytes, parent.bytes) = (self.bytes - before + usage.bytes, parent.bytes - before + usage.bytes);
        if !usage.blocks.is_empty() {
            parent.owners.insert((usage.bytes, owner.clone()));
            self.owners.insert(owner, usage);
        } else if parent.owners.is_empty() {
            self.parents.remove(&owner.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sizes are in thousands of bytes.
    fn set(store: &mut GroupStore, id: SectionId, source: &str, sizes: &[usize]) {
        let block = |size| Block { label_bytes: size * 1000, name: format!("{source}{size}"), ..Block::default() };
        store.set(id, source, sizes.iter().map(block).collect());
    }

    fn names(store: &GroupStore, id: SectionId) -> String {
        Vec::from_iter(store.published(id).unwrap_or_default().0.iter().map(|block| block.name.clone())).join(" ")
    }

    #[test]
    fn a_namespace_has_one_limit_in_all_sections_and_the_largest_owner_makes_room() {
        let mut store = GroupStore::new(1_000_000, usize::MAX, Arc::default());
        let ids = [Some("k"), Some("k"), Some("other"), None].map(|cluster| store.add_section("", cluster.map(Arc::from), None));
        let mut after = |section: usize, source, sizes: &[usize]| {
            set(&mut store, ids[section], source, sizes);
            store.publish(ids[section]);
            ids.map(|id| names(&store, id))
        };
        after(0, "a", &[300, 1]);
        assert_eq!(after(1, "a", &[250, 200]), ["a1", "a250 a200", "", ""]);
        assert_eq!(after(2, "a", &[400]), ["a1", "a250 a200", "a400", ""]);
        assert_eq!(after(3, "x", &[300]), ["a1", "a200", "a400", "x300"]);
        assert_eq!(after(3, "y", &[310]), ["a1", "a200", "a400", "x300"]);
        assert_eq!(ids.map(|id| store.take_has_lost(id)), [true, true, false, true]);
        ids.into_iter().for_each(|id| store.remove_section(id));
        set(&mut store, ids[0], "late", &[1]);
        assert_eq!((store.bytes, store.owners.len(), store.parents.len()), (0, 0, 0));
    }

    #[test]
    fn many_small_namespaces_do_not_evict_a_larger_section() {
        let mut store = GroupStore::new(1_000_000, usize::MAX, Arc::default());
        let [cluster, other] = [Some("k".into()), None].map(|cluster| store.add_section("", cluster, None));
        set(&mut store, other, "x", &[100, 100]);
        set(&mut store, cluster, "light", &[1]);
        (0..1000).for_each(|namespace| set(&mut store, cluster, &format!("n{namespace}"), &[2]));
        [cluster, other].into_iter().for_each(|id| store.publish(id));
        assert_eq!((names(&store, other).as_str(), &names(&store, cluster)[..6], store.bytes), ("x100 x100", "light1", 999_000));
    }

    #[test]
    fn a_section_counts_for_each_job() {
        let mut store = GroupStore::new(1_000_000, usize::MAX, Arc::default());
        let id = store.add_section("", Some("k".into()), None);
        set(&mut store, id, "a", &[40, 30, 1]);
        set(&mut store, id, "b", &[20]);
        let kept = [8, 20].map(|jobs| {
            store.set_jobs(id, jobs);
            names(&store, id)
        });
        assert_eq!(kept, ["a30 a1 b20", "a1 b20"]);
    }

    #[test]
    fn labels_that_do_not_compress_fit_into_a_message_and_into_memory() {
        let frame = bytes::Bytes::from(vec![0; 1 << 20]);
        for (bytes_max, memory_limit, expected_mib) in [(64 << 30, usize::MAX, 191), (128 << 20, 512 << 20, 31)] {
            let mut store = GroupStore::new(bytes_max, memory_limit, Arc::default());
            let id = store.add_section("", Some("k".into()), None);
            (0..300).for_each(|source| store.set(id, &source.to_string(), vec![Block { frame: frame.clone(), ..Block::default() }]));
            assert_eq!(store.sections[&id].blocks.len(), expected_mib);
        }
    }

    #[test]
    fn a_refresh_is_published_as_a_whole_unless_it_replaces_much() {
        let mut store = GroupStore::new(1_000_000, usize::MAX, Arc::default());
        let id = store.add_section("", None, None);
        set(&mut store, id, "a", &[1, 100]);
        store.publish(id);
        set(&mut store, id, "a", &[2, 100]);
        assert_eq!(names(&store, id), "a1 a100");
        set(&mut store, id, "a", &[2]);
        let published = store.published(id).expect("published");
        assert_eq!(names(&store, id), "a2");
        set(&mut store, id, "a", &[2]);
        store.publish(id);
        assert!(Arc::ptr_eq(&published, &store.published(id).expect("published")));
    }

    #[test]
    fn large_sources_come_last() {
        let mut store = GroupStore::new(1_000_000, usize::MAX, Arc::default());
        let id = store.add_section("", None, None);
        [("a", &[30, 30, 30][..]), ("b", &[50]), ("c", &[2]), ("d", &[1])]
            .into_iter()
            .for_each(|(source, sizes)| set(&mut store, id, source, sizes));
        store.publish(id);
        assert_eq!(names(&store, id), "c2 d1 b50 a30 a30 a30");
    }
}
