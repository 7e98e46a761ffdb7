//! Reads the stored samples from a shard's log, relabels them, and divides them into rounds of requests.

use std::cell::OnceCell;
use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::{Arc, LazyLock};

use anyhow::Context;
use formats::stored_series::StoredSeries;
use model::heap;
use model::histogram::Histogram;
use model::labels::{Label, LabelSet, Labels};
use raft::AppliedEntry;
use scraping::relabel::{Rule, relabel};
use storage::batch::{self, BatchReader, Columns};
use storage::histogram::Encoded;
use storage::labels::SeriesId;
use storage::{Shard, Skipped, histogram};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::checkpoint::{Position, Round};
use super::endpoint::{OutgoingSample, REQUEST_BYTES_MAX, RequestSize};
use crate::system::memory_limiter;

/// The size of the label cache. Strings of the index count too: the cache may outlive their series.
const KNOWN_BYTES_MAX: usize = 256 << 20;
/// A full cache is cleared after this many misses per entry. Series recur cyclically, so clearing it at once would give no hits.
const MISSES_PER_ENTRY: usize = 16;
/// The overhead of a cache entry, including the hash table's empty slots.
const KNOWN_ENTRY_BYTES: usize = 128;
/// No more entries are decoded while this many samples are queued.
const QUEUED_MAX: usize = 1 << 17;
/// One read ends after it has queued this many bytes, even within an entry: decoded samples can be far larger than their entry.
const READ_BYTES_MAX: usize = 64 << 20;
/// So many readers have a whole fraction of `memory_limit` each: those of one endpoint and three shards. More of them share that much.
const READERS_WITH_WHOLE_FRACTION: usize = 3;

/// Each reader of the node holds a clone, whether it reads the log or stored samples.
pub static READERS: LazyLock<Arc<()>> = LazyLock::new(Arc::default);

/// [`memory_limiter::capped`] for one reader; a quarter of that while memory is scarce.
fn capped(bytes: usize, divisor: usize) -> usize {
    let readers = (Arc::strong_count(&READERS) - 1).max(READERS_WITH_WHOLE_FRACTION);
    let bytes = memory_limiter::capped(bytes, divisor * readers / READERS_WITH_WHOLE_FRACTION);
    heap::reduced_if_scarce(bytes)
}

/// The size of a request that no read of the log limits: one of stored samples, of which a reader holds four copies, or of metadata.
pub fn request_bytes_max() -> usize {
    capped(REQUEST_BYTES_MAX, 256)
}

/// The transformations that are applied to series before they are sent.
#[derive(Clone)]
pub struct Relabeling {
    pub external_labels: LabelSet,
    pub rules: Vec<Rule>,
    pub sends_histograms: bool,
}

/// The labels to send, and a hash of the stored labels. `None`: the series is dropped.
type Outgoing = Option<(Labels, u64)>;

/// Reads the log of one shard for one endpoint.
pub struct EntryReader {
    shard: Arc<Shard>,
    relabeling: Relabeling,
    known: HashMap<SeriesId, Outgoing>,
    known_bytes: usize,
    /// The number of series that were not cached because the cache was full.
    misses: usize,
    /// See [`Self::trim`].
    removed: u64,
    /// Each sample with the position before it and the hash of its series.
    queue: VecDeque<(Position, u64, OutgoingSample)>,
    /// The addresses of the labels that count toward [`READ_BYTES_MAX`] in the current read.
    counted_labels: HashSet<usize>,
    /// Everything before it was read.
    read: Position,
    _counted: Arc<()>,
}

fn label_bytes(labels: &Labels) -> usize {
    labels.iter().map(|label| size_of::<Label>() + label.name.len() + label.value.len()).sum()
}

impl Relabeling {
    /// The samples of a series that was read from the shard.
    pub fn samples_of(&self, series: StoredSeries) -> impl Iterator<Item = OutgoingSample> {
        let samples = self.apply_to_stored(&series.labels).map(|(labels, _)| {
            let floats = series.timestamps.into_iter().zip(series.values).map(|(time_ms, value)| (time_ms, value, None));
            let histograms = series.histograms.into_iter().filter(|_| self.sends_histograms);
            let all = floats.chain(histograms.map(|(time_ms, histogram)| (time_ms, 0.0, Some(Box::new(histogram)))));
            all.map(move |(time_ms, value, histogram)| OutgoingSample { labels: labels.clone(), time_ms, value, histogram })
        });
        samples.into_iter().flatten()
    }

    /// Unchanged labels share their strings with the index, so a long value is in memory once, however many series have it.
    fn apply_to_stored(&self, stored: &Labels) -> Outgoing {
        let (labels, hash) = self.apply(stored.pairs())?;
        let stored = stored.as_slice();
        let shared = |label: &Label| stored.binary_search(label).map_or_else(|_| label.clone(), |at| stored[at].clone());
        Some((Labels::from_sorted(labels.iter().map(shared).collect()), hash))
    }

    fn apply<'l>(&self, labels: impl Iterator<Item = (&'l str, &'l str)>) -> Outgoing {
        let mut labels: LabelSet = labels.collect();
        let hash = labels.iter().fold(0, |hash, (_, value)| xxh3_64_with_seed(value.as_bytes(), hash));
        for (name, value) in self.external_labels.iter().filter(|(name, _)| !labels.contains(name)).collect::<Vec<_>>() {
            labels.set(name, value);
        }
        relabel(&self.rules, &mut labels).then(|| (Labels::from_pairs(labels.iter()), hash))
    }
}

impl EntryReader {
    pub fn new(shard: Arc<Shard>, relabeling: Relabeling, from: Position) -> EntryReader {
        let (known, known_bytes, misses, removed, queue, counted_labels) = Default::default();
        EntryReader {
            shard,
            relabeling,
            known,
            known_bytes,
            misses,
            removed,
            queue,
            counted_labels,
            read: from,
            _counted: Arc::clone(&READERS),
        }
    }

    /// Everything before this position has been read.
    pub fn position(&self) -> Position {
        self.read
    }

    /// Samples that were read and not taken.
    pub fn queued(&self) -> usize {
        self.queue.len()
    }

    /// Reads some or all of the samples after [`Self::position`]. Fails if the record of an entry's skipped samples has been purged.
    pub fn read(&mut self, entries: &[AppliedEntry]) -> anyhow::Result<()> {
        // The limit can change at any time, so it is read once.
        let mut bytes_left = capped(READ_BYTES_MAX, 64).max(1);
        self.counted_labels.clear();
        for AppliedEntry { index, batches } in entries {
            assert_eq!(*index, self.read.index + 1, "invariant: remote write reads entries without a gap");
            let skipped = self.shard.skipped(*index).context("the log was purged while it was read")?;
            let mut next = Position::after(self.read.index);
            // A malformed entry has stored nothing.
            for (at, batch) in batches.iter().filter_map(|joined| batch::parts(joined).ok()).flatten().enumerate() {
                let skipped = skipped.iter().find(|(of, _)| *of == at).map(|(_, skipped)| skipped);
                if !skipped.is_some_and(Skipped::is_all) {
                    self.read_batch(batch, skipped, &mut next, &mut bytes_left)?;
                }
                if bytes_left == 0 {
                    self.read = next;
                    return Ok(());
                }
            }
            self.read = Position::after(*index);
            if self.queue.len() >= QUEUED_MAX {
                break;
            }
        }
        Ok(())
    }

    /// Advances `next`, and subtracts what it queues from `left`. It stops within the batch only if no bytes are left.
    fn read_batch(&mut self, batch: &[u8], skipped: Option<&Skipped>, next: &mut Position, left: &mut usize) -> anyhow::Result<()> {
        let (reader, mut columns) = (BatchReader::parse(batch)?, Columns::default());
        reader.decode_into(&mut columns)?;
        // A new series is relabelled at its first sample, because this read may end before that.
        let (definitions, defined) = (reader.definitions(), vec![OnceCell::new(); reader.definitions().len()]);
        let (mut histograms, mut uncached) = (columns.histograms.iter(), HashMap::new());
        for (at, &target) in columns.targets.iter().enumerate() {
            let (time_ms, value, position) = (columns.timestamps[at], columns.values[at], *next);
            let encoded = if histogram::is_placeholder(value.to_bits()) { histograms.next() } else { None };
            if skipped.is_some_and(|skipped| skipped.contains(at)) {
                continue;
            }
            next.samples += 1;
            if position < self.read || encoded.is_some() && !self.relabeling.sends_histograms {
                continue;
            }
            let outgoing = if at < reader.new_samples() {
                let relabel = || self.relabeling.apply(storage::labels::iter(definitions[target as usize]));
                defined[target as usize].get_or_init(relabel).clone()
            } else {
                self.outgoing(target, &mut uncached)
            };
            if let Some((labels, hash)) = outgoing {
                let histogram: Option<Box<Histogram>> = encoded.map(|encoded| Histogram::decode(encoded).map(Box::new)).transpose()?;
                let mut bytes = size_of::<OutgoingSample>() + histogram.as_deref().map_or(0, Histogram::memory_bytes);
                let sample = OutgoingSample { labels, time_ms, value, histogram };
                if self.counted_labels.insert(sample.labels_address()) {
                    bytes += label_bytes(&sample.labels);
                }
                self.queue.push_back((position, hash, sample));
                *left = left.saturating_sub(bytes);
                if *left == 0 {
                    break;
                }
            }
        }
        Ok(())
    }

    /// `uncached` has the series of this batch that did not fit into the cache, so that their samples share labels too.
    fn outgoing(&mut self, series: SeriesId, uncached: &mut HashMap<SeriesId, Outgoing>) -> Outgoing {
        if let Some(known) = self.known.get(&series).or_else(|| uncached.get(&series)) {
            return known.clone();
        }
        let outgoing = self.shard.labels(series).and_then(|stored| self.relabeling.apply_to_stored(&stored));
        let bytes = KNOWN_ENTRY_BYTES + outgoing.as_ref().map_or(0, |(labels, _)| label_bytes(labels));
        if self.known_bytes + bytes > capped(KNOWN_BYTES_MAX, 32) {
            self.misses += 1;
            if self.misses <= MISSES_PER_ENTRY * self.known.len() {
                uncached.insert(series, outgoing.clone());
                return outgoing;
            }
            self.known.clear();
            (self.known_bytes, self.misses) = (0, 0);
        }
        self.known_bytes += bytes;
        self.known.insert(series, outgoing.clone());
        outgoing
    }

    /// Whether the cache is within its limit, which can fall.
    pub fn cache_fits(&self) -> bool {
        self.known_bytes <= capped(KNOWN_BYTES_MAX, 32)
    }

    /// Empties the cache. Dropping the result can take tens of milliseconds.
    pub fn take_cache(&mut self) -> impl Send + use<> {
        (self.known_bytes, self.misses) = (0, 0);
        std::mem::take(&mut self.known)
    }

    /// Frees unused capacity. Empties the cache if it no longer fits, or if the shard has removed series since the last call: their labels
    /// count as series while anybody holds them. Blocks on the index.
    pub fn trim(&mut self) {
        let removed = u64::from(self.shard.series_numbered()).saturating_sub(self.shard.series_count());
        if removed > self.removed || !self.cache_fits() {
            self.removed = removed;
            drop(self.take_cache());
        }
        self.queue.shrink_to_fit();
        self.counted_labels = HashSet::new();
    }

    /// The time of the next sample.
    pub fn next_ms(&self) -> Option<i64> {
        self.queue.front().map(|(.., sample)| sample.time_ms)
    }

    /// Plans the next round. It ends before a sample whose request is full, or that is later than `end_ms`.
    pub fn plan(&self, requests: usize, samples_max: usize, end_ms: i64) -> Round {
        let mut sizes = vec![RequestSize::default(); requests];
        let too_much = self.queue.iter().find(|(_, hash, sample)| {
            let size = &mut sizes[(hash % requests as u64) as usize];
            let was_full = size.is_full(samples_max, REQUEST_BYTES_MAX);
            size.add(sample);
            was_full || sample.time_ms > end_ms
        });
        Round { end: too_much.map_or(self.read, |(position, ..)| *position), done: vec![false; requests] }
    }

    /// Returns the samples of each request of a round; a request that is done gets none. The result is the same on every replica.
    pub fn take(&mut self, round: &Round) -> Vec<Vec<OutgoingSample>> {
        assert!(round.end <= self.read, "invariant: a round ends at {:?}, and the log was read up to {:?}", round.end, self.read);
        let mut requests = vec![Vec::new(); round.done.len()];
        while let Some((_, hash, sample)) = self.queue.pop_front_if(|(position, ..)| *position < round.end) {
            let request = (hash % round.done.len() as u64) as usize;
            requests[request].extend((!round.done[request]).then_some(sample));
        }
        requests
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::histogram::{Counts, Span};
    use model::labels::NameValidation;
    use scraping::relabel::{Action, RuleFields};
    use storage::batch::{BatchBuilder, ConflictPolicy, SeriesRemoval};
    use storage::{Engine, EngineOptions, HashKey, MemoryDisk};

    fn canonical(name: &str) -> Vec<u8> {
        let mut canonical = Vec::new();
        storage::labels::canonicalize(&mut vec![("__name__", name), ("job", "a")], &mut canonical).expect("labels");
        canonical
    }

    #[test]
    fn a_round_ends_when_a_request_is_full_of_large_samples() {
        let engine = Engine::open_in_memory(&MemoryDisk::new(), EngineOptions::default()).expect("an engine");
        engine.set_hash_key(HashKey([7; 16])).expect("a key");
        let relabeling = Relabeling { external_labels: LabelSet::new(), rules: Vec::new(), sends_histograms: true };
        let mut reader = EntryReader::new(engine.open_shard(0).expect("a shard"), relabeling, Position::after(1));
        let wide = Box::new(Histogram { custom_values: vec![0.0; 2 << 10], ..Histogram::stale() });
        for (name, histogram) in [("m".repeat(16 << 10), None), ("m".to_owned(), Some(wide))] {
            let labels = || Labels::from_pairs([("__name__", &name)]);
            let sample = || OutgoingSample { labels: labels(), time_ms: 0, value: 1.0, histogram: histogram.clone() };
            reader.queue = (0..2000).map(|samples| (Position { index: 0, samples }, 0, sample())).collect();
            let end = reader.plan(1, 2000, i64::MAX).end;
            assert!(end.index == 0 && (480..=512).contains(&end.samples), "{end:?}");
        }
    }

    #[test]
    fn an_entry_of_large_samples_is_read_in_parts_and_each_sample_once_although_the_limit_changes() {
        if !crate::system::is_alone_or_run_alone() {
            return;
        }
        let engine = Engine::open_in_memory(&MemoryDisk::new(), EngineOptions::default()).expect("an engine");
        engine.set_hash_key(HashKey([7; 16])).expect("a key");
        let shard = engine.open_shard(0).expect("a shard");
        let counts = Counts::Integer { count: 1024, zero_count: 0, positive: vec![1; 1024], negative: Vec::new() };
        let wide = Histogram { sum: 1.0, counts, positive_spans: vec![Span { offset: 0, length: 1024 }], ..Histogram::stale() }.encoded();
        let batch_of = |times: std::ops::Range<i64>| {
            let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
            let series = builder.define(&canonical("m"));
            times.for_each(|time_ms| builder.push_defined_histogram(series, time_ms, &wide));
            builder.encode()
        };
        let batches = batch::join(&[batch_of(1_000..11_000).into(), batch_of(11_000..21_000).into()]);
        shard.apply(1, &batches).expect("applied");
        let entries = [AppliedEntry { index: 1, batches: Some(batches) }];
        let relabeling = Relabeling { external_labels: LabelSet::new(), rules: Vec::new(), sends_histograms: true };
        let (mut reader, mut sent) = (EntryReader::new(shard, relabeling, Position::default()), Vec::new());
        let (_is_reading, has_ended) = std::sync::mpsc::channel::<()>();
        std::thread::spawn(move || {
            while has_ended.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {
                heap::set_scarce(!heap::is_scarce());
            }
            heap::set_scarce(false);
        });
        while reader.position() < Position::after(1) {
            reader.read(&entries).expect("an entry");
            assert!(reader.queued() <= READ_BYTES_MAX / (8 << 10), "{}", reader.queued());
            let round = Round { end: reader.position(), done: vec![false] };
            sent.extend(reader.take(&round).remove(0).iter().map(|sample| sample.time_ms));
        }
        assert!(sent.into_iter().eq(1_000..21_000));
    }

    #[test]
    fn long_labels_count_once_for_all_samples_of_their_series() {
        let engine = Engine::open_in_memory(&MemoryDisk::new(), EngineOptions::default()).expect("an engine");
        engine.set_hash_key(HashKey([7; 16])).expect("a key");
        let (shard, mut builder) = (engine.open_shard(0).expect("a shard"), BatchBuilder::new(ConflictPolicy::Reject));
        let series = ["m", "n"].map(|name| builder.define(&canonical(&name.repeat(16 << 10))));
        (0..10_000).for_each(|at| builder.push_defined(series[at % 2], at as i64, 1.0));
        let batches = batch::join(&[builder.encode().into()]);
        shard.apply(1, &batches).expect("applied");
        let relabeling = Relabeling { external_labels: Default::default(), rules: Vec::new(), sends_histograms: false };
        let mut reader = EntryReader::new(shard, relabeling, Position::default());
        reader.read(&[AppliedEntry { index: 1, batches: Some(batches) }]).expect("an entry");
        assert_eq!((reader.queued(), reader.plan(1, 2000, i64::MAX).end.samples), (10_000, 2000));

        reader.queue.clear();
        (reader.known, reader.known_bytes) = ((2..1000).map(|series| (series, None)).collect(), KNOWN_BYTES_MAX);
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        (10_000..20_000).for_each(|at| builder.push(at % 2, at.into(), 1.0));
        let batches = batch::join(&[builder.encode().into()]);
        reader.shard.apply(2, &batches).expect("applied");
        reader.read(&[AppliedEntry { index: 2, batches: Some(batches) }]).expect("an entry");
        assert_eq!((reader.queued(), reader.plan(1, 2000, i64::MAX).end.samples), (10_000, 2000), "with a full cache");
    }

    #[test]
    fn cached_labels_share_the_strings_of_the_index_and_are_bounded_by_bytes() {
        let engine = Engine::open_in_memory(&MemoryDisk::new(), EngineOptions::default()).expect("an engine");
        engine.set_hash_key(HashKey([7; 16])).expect("a key");
        let shard = engine.open_shard(0).expect("a shard");
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        let series = builder.define(&canonical("kept"));
        builder.push_defined(series, 1_000, 1.0);
        shard.apply(1, &batch::join(&[builder.encode().into()])).expect("applied");
        let external_labels = [("cluster", "c1")].into_iter().collect();
        let relabeling = Relabeling { external_labels, rules: Vec::new(), sends_histograms: false };
        let mut reader = EntryReader::new(Arc::clone(&shard), relabeling, Position::default());
        let (sent, _) = reader.outgoing(0, &mut HashMap::new()).expect("labels");
        let stored = shard.labels(0).expect("a series");
        assert_eq!(sent, stored.with("cluster", "c1"));
        assert!(Arc::ptr_eq(sent.get_shared("job").expect("a job"), stored.get_shared("job").expect("a job")));
        assert_eq!(reader.known_bytes, KNOWN_ENTRY_BYTES + 3 * size_of::<Label>() + "__name__keptclusterc1joba".len());
        reader.known_bytes = KNOWN_BYTES_MAX;
        assert!((0..MISSES_PER_ENTRY).all(|_| reader.outgoing(1, &mut HashMap::new()).is_none()) && reader.known.contains_key(&0));
        assert!(reader.outgoing(1, &mut HashMap::new()).is_none());
        reader.trim();
        assert_eq!((reader.known.len(), reader.known_bytes), (1, KNOWN_ENTRY_BYTES));
        reader.known_bytes = KNOWN_BYTES_MAX + 1;
        reader.trim();
        assert!(reader.known.is_empty() && reader.outgoing(0, &mut HashMap::new()).is_some());
        let removals = [SeriesRemoval::Announce { token: 1, series: vec![0] }, SeriesRemoval::Remove { token: 1, series: vec![0] }];
        for (entry, removal) in (2..).zip(&removals) {
            let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
            builder.set_removal(removal);
            shard.apply(entry, &batch::join(&[builder.encode().into()])).expect("applied");
        }
        reader.trim();
        assert!(shard.series_count() == 0 && reader.known.is_empty());
    }

    #[test]
    fn entries_become_series_with_external_labels_and_without_what_rules_drop() {
        let engine = Engine::open_in_memory(&MemoryDisk::new(), EngineOptions::default()).expect("an engine");
        engine.set_hash_key(HashKey([7; 16])).expect("a key");
        let shard = engine.open_shard(0).expect("a shard");
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        let (kept, dropped) = (builder.define(&canonical("kept")), builder.define(&canonical("dropped")));
        builder.push_defined(kept, 1_000, 1.0);
        builder.push_defined(dropped, 1_000, 2.0);
        let first = batch::join(&[builder.encode().into()]);
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        // A retry and a conflicting value.
        builder.push(0, 1_000, 1.0);
        builder.push(0, 1_000, 9.0);
        builder.push(0, 2_000, 3.0);
        builder.push(0, 3_000, 5.0);
        builder.push(1, 2_000, 4.0);
        let second = batch::join(&[builder.encode().into()]);
        // A stale marker before a newer sample is not stored, so it is not sent.
        let mut builder = BatchBuilder::new(ConflictPolicy::OnlyNewest);
        builder.push(0, 1_500, f64::from_bits(0x7ff0_0000_0000_0002));
        let marker = batch::join(&[builder.encode().into()]);
        let mut builder = BatchBuilder::new(ConflictPolicy::OnlyNewest);
        let known = builder.define(&canonical("kept"));
        builder.push_defined(known, 1_500, f64::from_bits(0x7ff0_0000_0000_0002));
        let marker_with_labels = batch::join(&[builder.encode().into()]);
        let entries = [first, second, marker, marker_with_labels];
        for (index, entry) in (1..).zip(&entries) {
            shard.apply(index, entry).expect("applied");
        }
        let rule = RuleFields {
            source_labels: vec!["__name__".to_owned()],
            regex: "drop.*".to_owned(),
            action: Action::Drop,
            ..RuleFields::default()
        };
        let rules = vec![Rule::new(rule, NameValidation::Utf8).expect("a rule")];
        let external = [("cluster", "c1"), ("job", "other")].into_iter().collect();
        let relabeling = Relabeling { external_labels: external, rules, sends_histograms: false };
        let entries: Vec<_> = (1..).zip(entries).map(|(index, batches)| AppliedEntry { index, batches: Some(batches) }).collect();
        // A new reader for each round, as after a restart; the first round ends within an entry.
        let (mut position, mut rounds) = (Position::default(), Vec::new());
        while position < Position::after(4) {
            let mut reader = EntryReader::new(Arc::clone(&shard), relabeling.clone(), position);
            reader.read(&entries[position.index as usize..]).expect("entries");
            let round = reader.plan(1, 2, i64::MAX);
            let samples = reader.take(&round).remove(0);
            assert!(
                samples.iter().all(|sample| sample.labels == Labels::from_pairs([("__name__", "kept"), ("cluster", "c1"), ("job", "a")]))
            );
            rounds.push(samples.iter().map(|sample| (sample.time_ms, sample.value)).collect::<Vec<_>>());
            position = round.end;
        }
        assert_eq!(rounds, [vec![(1_000, 1.0), (2_000, 3.0)], vec![(3_000, 5.0)]]);
    }
}
