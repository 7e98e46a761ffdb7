//! Reads whole series sorted by labels, for remote read, federation and exports. The order makes responses identical on every node, and
//! allows merging shards and selectors one series at a time.
//!
//! Series are stored in another order, and seeking to each one would read every block many times. So a cursor takes the next few series by
//! labels, reads them in disk order, and returns them in label order. It keeps in memory the labels of the selection (each distinct one
//! once) and the samples of one such batch. A series that is larger than a batch is returned in pieces, in the order of time.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

use formats::stored_series::StoredSeries;
use model::labels::Labels;
use model::matcher::Matcher;
use model::rollup::RollupBucket;
use promql::source::SourceError;
use storage::labels::SeriesId;
use storage::rollup::Resolution;
use storage::{LabelTable, Reader, Shard, StorageError};

use crate::fairness::{FairBudget, Lease};
use crate::query::admission::QueryDeadline;
use crate::query::shards::histograms;
use crate::query::shards::label_memory::{LABEL_MEMORY, hold_labels};
use crate::query::shards::local::{SERIES_BYTES_MAX, is_canceled, read_failed, read_stopped, select_any_until};
use crate::self_metrics::SelfMetrics;

/// The approximate size of the read-ahead.
const AHEAD_BYTES: usize = 4 << 20;
/// A batch that grows beyond this is dropped and read again in smaller ones.
const AHEAD_BYTES_MAX: usize = 4 * AHEAD_BYTES;
/// A batch is counted in steps of this size. Without memory for a step it is read again in smaller ones too.
const COUNTED_BYTES: usize = 256 << 10;
/// Series per batch: initially, while their size is unknown, and at most.
const AHEAD_SERIES_FIRST: usize = 16;
const AHEAD_SERIES_MAX: usize = 4096;
/// Labels are collected in batches of this many series, because the index is locked meanwhile.
const LABELS_AT_ONCE: usize = 2048;
/// Completes "query timed out while …".
const READING: &str = "reading whole series (bulk_read.timeout)";

/// A series of the current batch.
#[derive(Clone)]
enum Ready {
    Read(StoredSeries),
    /// It is too large to be read at once; this is a range of it that is still to be read.
    Piece(Labels, SeriesId, (i64, i64)),
}

/// Reads the series of one local replica.
pub struct OrderedCursor {
    reader: Reader,
    deadline: QueryDeadline,
    start_ms: i64,
    end_ms: i64,
    /// The series that have not been read, sorted by labels, as positions in `selected`.
    waiting: VecDeque<u32>,
    /// In disk order.
    selected: LabelTable,
    /// For the labels, which take `label_bytes`, and the current batch.
    memory: Lease,
    label_bytes: usize,
    ready: VecDeque<Ready>,
    /// The size of the next batch.
    take: usize,
    only_newest: bool,
    samples_read: u64,
    metrics: Arc<SelfMetrics>,
}

impl OrderedCursor {
    /// The series of any selector, each once. Both ends of the range are inclusive. `Unavailable` if there is no memory for their labels.
    pub fn open(
        shard: &Shard,
        selectors: &[Vec<Matcher>],
        range: (i64, i64),
        deadline: &QueryDeadline,
        metrics: Arc<SelfMetrics>,
    ) -> Result<OrderedCursor, SourceError> {
        OrderedCursor::open_counted(shard, selectors, range, deadline, metrics, |_| Ok(()))
    }

    /// Like [`Self::open`], and calls `count` with the memory of each batch of labels before it collects the next. `count` may block.
    pub fn open_counted<E: From<SourceError>>(
        shard: &Shard,
        selectors: &[Vec<Matcher>],
        range: (i64, i64),
        deadline: &QueryDeadline,
        metrics: Arc<SelfMetrics>,
        count: impl FnMut(usize) -> Result<(), E>,
    ) -> Result<OrderedCursor, E> {
        OrderedCursor::open_within(&LABEL_MEMORY, shard, selectors, range, deadline, metrics, count)
    }

    fn open_within<E: From<SourceError>>(
        budget: &Arc<FairBudget>,
        shard: &Shard,
        selectors: &[Vec<Matcher>],
        (start_ms, end_ms): (i64, i64),
        deadline: &QueryDeadline,
        metrics: Arc<SelfMetrics>,
        mut count: impl FnMut(usize) -> Result<(), E>,
    ) -> Result<OrderedCursor, E> {
        let ids = select_any_until(selectors, deadline, |selectors| union(shard, selectors, (start_ms, end_ms), deadline))??;
        let mut memory = budget.share_of_read().lease();
        let mut hold = |bytes: usize| -> Result<(), E> {
            // First, because the check of the deadline may sleep.
            hold_labels(&mut memory, bytes)?;
            deadline.check("collecting labels")?;
            count(bytes)
        };
        // For `waiting`.
        hold(ids.len() * size_of::<u32>())?;
        let selected = LabelTable::join(ids.chunks(LABELS_AT_ONCE).flat_map(|ids| shard.label_tables(ids)), hold)?;
        let mut waiting: Vec<u32> = (0..selected.ids.len() as u32).collect();
        deadline.sort(&mut waiting, |left, right| selected.compare(*left as usize, *right as usize))?;
        let mut reader = shard.reader().with_rollups(Resolution::FiveMinutes).without_neighbours();
        reader.cancel_when(&is_canceled(deadline));
        Ok(OrderedCursor {
            reader,
            deadline: deadline.clone(),
            start_ms,
            end_ms,
            waiting: waiting.into(),
            selected,
            label_bytes: memory.bytes(),
            memory,
            ready: VecDeque::new(),
            take: AHEAD_SERIES_FIRST,
            only_newest: false,
            samples_read: 0,
            metrics,
        })
    }

    /// With `true`, each series or piece has only its newest sample, and older histograms are not decoded.
    pub fn set_only_newest(&mut self, only_newest: bool) {
        self.only_newest = only_newest;
        self.reader.set_only_newest(only_newest.then_some(1));
    }

    /// The next series that has samples in the range, or the next piece of the last one. Fails at the deadline that it was opened with.
    pub fn next(&mut self) -> Result<Option<StoredSeries>, SourceError> {
        loop {
            self.deadline.check(READING)?;
            let series = match self.ready.pop_front() {
                Some(Ready::Read(series)) => series,
                Some(Ready::Piece(labels, id, (first_ms, last_ms))) => match self.read(&labels, id, (first_ms, last_ms)) {
                    Err(StorageError::SeriesTooLarge(_)) if first_ms < last_ms => {
                        let middle_ms = first_ms.midpoint(last_ms).min(last_ms - 1);
                        self.ready.push_front(Ready::Piece(labels.clone(), id, (middle_ms + 1, last_ms)));
                        self.ready.push_front(Ready::Piece(labels, id, (first_ms, middle_ms)));
                        continue;
                    }
                    read => read.map_err(read_stopped(&self.deadline))?,
                },
                None if self.waiting.is_empty() => return Ok(None),
                None => {
                    self.read_ahead()?;
                    continue;
                }
            };
            if !series.is_empty() {
                self.samples_read += (series.timestamps.len() + series.histograms.len()) as u64;
                return Ok(Some(series));
            }
        }
    }

    fn read_ahead(&mut self) -> Result<(), SourceError> {
        let (count, range) = (self.take.min(self.waiting.len()), (self.start_ms, self.end_ms));
        let mut disk_order: Vec<usize> = (0..count).collect();
        disk_order.sort_unstable_by_key(|at| self.waiting[*at]);
        // It shrinks.
        let _ = self.memory.resize(self.label_bytes);
        let (mut batch, mut bytes) = (vec![Ready::Read(StoredSeries::default()); count], 0);
        for (done, at) in disk_order.into_iter().enumerate() {
            if bytes > AHEAD_BYTES_MAX {
                self.take = next_take(done, bytes);
                return Ok(());
            }
            self.deadline.check(READING)?;
            let position = self.waiting[at] as usize;
            let (labels, id) = (self.selected.labels_at(position), self.selected.ids[position]);
            bytes += size_of_val(labels.as_slice());
            batch[at] = match self.read(&labels, id, range) {
                Err(StorageError::SeriesTooLarge(_)) => Ready::Piece(labels, id, range),
                read => Ready::Read(read.map_err(read_stopped(&self.deadline))?),
            };
            bytes += if let Ready::Read(series) = &batch[at] { series.bytes() } else { AHEAD_BYTES };
            let missing = (self.label_bytes + bytes).saturating_sub(self.memory.bytes());
            if missing >= COUNTED_BYTES
                && let Err(refusal) = hold_labels(&mut self.memory, missing)
            {
                if count > 1 {
                    self.take = (done / 2).max(1);
                    return Ok(());
                }
                // A backup that has begun goes on, one series at a time.
                if self.samples_read == 0 {
                    return Err(refusal);
                }
            }
        }
        self.take = next_take(count, bytes);
        self.waiting.drain(..count);
        self.ready.extend(batch);
        Ok(())
    }

    fn read(&mut self, labels: &Labels, id: SeriesId, (first_ms, last_ms): (i64, i64)) -> Result<StoredSeries, StorageError> {
        let mut series = StoredSeries { labels: labels.clone(), ..StoredSeries::default() };
        let (timestamps, values) = (&mut series.timestamps, &mut series.values);
        // One millisecond cannot be halved.
        self.reader.set_bytes_max(if first_ms == last_ms { SERIES_BYTES_MAX } else { AHEAD_BYTES });
        self.reader.read(id, first_ms, last_ms, timestamps, values)?;
        series.histograms = histograms::take_out(self.reader.histograms(), timestamps, values);
        // A rollup bucket on the border of two pieces belongs to the later one.
        let buckets = self.reader.buckets();
        let ended = buckets.partition_point(|bucket| bucket.last_ms <= last_ms || last_ms == self.end_ms);
        put_last_samples_before(&buckets[..ended], &mut series);
        // The columns have had room for deleted, replaced and expected samples, and a batch counts only their lengths.
        series.timestamps.shrink_to_fit();
        series.values.shrink_to_fit();
        Ok(if self.only_newest { with_newest_sample(series) } else { series })
    }
}

impl Drop for OrderedCursor {
    /// Updates the metric once, to avoid contention on the counter.
    fn drop(&mut self) {
        self.metrics.query.samples_read.add(self.samples_read);
    }
}

fn with_newest_sample(StoredSeries { labels, mut timestamps, mut values, mut histograms }: StoredSeries) -> StoredSeries {
    let empty = StoredSeries { labels, ..StoredSeries::default() };
    match histograms.pop_if(|(time_ms, _)| timestamps.last() < Some(time_ms)) {
        Some(newest) => StoredSeries { histograms: vec![newest], ..empty },
        None => StoredSeries { timestamps: Vec::from_iter(timestamps.pop()), values: Vec::from_iter(values.pop()), ..empty },
    }
}

/// Where raw samples have expired, prepends the last sample of each rollup bucket, unless a histogram has been written at its time.
fn put_last_samples_before(buckets: &[RollupBucket], StoredSeries { timestamps, values, histograms, .. }: &mut StoredSeries) {
    if buckets.is_empty() {
        return;
    }
    let mut samples: Vec<(i64, f64)> = buckets.iter().map(|bucket| (bucket.last_ms, bucket.last)).collect();
    samples.retain(|(time_ms, _)| histograms.binary_search_by_key(time_ms, |histogram| histogram.0).is_err());
    samples.extend(timestamps.drain(..).zip(values.drain(..)));
    samples.sort_by_key(|sample| sample.0);
    samples.dedup_by_key(|sample| sample.0);
    (*timestamps, *values) = samples.into_iter().unzip();
}

/// The union of the selectors' series. For a single selector it is in the best order for reading.
fn union(
    shard: &Shard,
    selectors: &[Vec<Matcher>],
    (start_ms, end_ms): (i64, i64),
    deadline: &QueryDeadline,
) -> Result<Vec<SeriesId>, SourceError> {
    let mut selections = selectors.iter().map(|matchers| {
        // A selector without matchers carries no deadline.
        deadline.check("selecting series")?;
        shard.select(matchers, start_ms, end_ms).map_err(read_failed)
    });
    let mut united = selections.next().transpose()?.unwrap_or_default();
    if selectors.len() > 1 {
        let mut known: HashSet<SeriesId> = united.iter().copied().collect();
        for selection in selections {
            united.extend(selection?.into_iter().filter(|series| known.insert(*series)));
        }
    }
    Ok(united)
}

/// The size of the next batch: enough series like the last ones to fill the read-ahead, but at most four times as many, since they may be
/// larger.
fn next_take(series: usize, bytes: usize) -> usize {
    let fitting = AHEAD_BYTES * series / bytes.max(1);
    fitting.min(series * 4).clamp(1, AHEAD_SERIES_MAX)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use model::histogram::{CounterResetHint, Counts, Histogram, Span};
    use storage::batch::{self, BatchBuilder, Command, ConflictPolicy};
    use storage::histogram::Encoded;
    use storage::index::DAY_MS;
    use storage::{Engine, EngineOptions, HashKey, MemoryDisk, RollupRetention};

    use super::*;

    #[test]
    fn dense_histograms_come_in_small_pieces_before_and_after_a_rollup() {
        let (day, rollups) = (20_029, RollupRetention { five_minutes_ms: 100 * DAY_MS, hour_ms: 100 * DAY_MS });
        let engine = Engine::open_in_memory(&MemoryDisk::new(), EngineOptions { rollups, ..Default::default() }).unwrap();
        engine.set_hash_key(HashKey([7; 16])).unwrap();
        let (shard, range) = (engine.open_shard(0).unwrap(), (day * DAY_MS, (day + 7) * DAY_MS));
        // A rollup keeps every reset.
        let histogram = Histogram {
            reset_hint: CounterResetHint::Reset,
            sum: 1.0,
            counts: Counts::Integer { count: 4096, zero_count: 0, positive: vec![1; 4096], negative: Vec::new() },
            positive_spans: vec![Span { offset: 0, length: 4096 }],
            ..Histogram::stale()
        };
        let times: Vec<i64> = (0..400).map(|number| range.0 + DAY_MS / 2 + number).collect();
        let (mut samples, mut labels) = (BatchBuilder::new(ConflictPolicy::Reject), Vec::new());
        storage::labels::canonicalize(&mut vec![("__name__", "wide")], &mut labels).unwrap();
        let series = samples.define(&labels);
        for &time_ms in &times {
            samples.push_defined_histogram(series, time_ms, &histogram.encoded());
        }
        shard.apply(1, &batch::join(&[samples.encode().into()])).unwrap();
        let read_times = |only_newest| {
            let deadline = QueryDeadline::at(Instant::now() + Duration::from_secs(600));
            let selectors = [vec![Matcher::equal("__name__", "wide")]];
            let mut cursor = OrderedCursor::open(&shard, &selectors, range, &deadline, Arc::default()).unwrap();
            cursor.set_only_newest(only_newest);
            let mut found = Vec::new();
            while let Some(piece) = cursor.next().unwrap() {
                assert!(piece.bytes() <= AHEAD_BYTES, "a piece of {} bytes", piece.bytes());
                assert_eq!(piece.timestamps.capacity() + piece.values.capacity(), 0, "memory that the batch does not count");
                found.extend(piece.histograms.iter().map(|(time_ms, _)| *time_ms));
            }
            found
        };
        assert_eq!(read_times(false), times);
        assert_eq!(read_times(true), times[399..]);

        let frozen = shard.freeze().unwrap();
        frozen.persist().unwrap();
        shard.release(frozen);
        assert_eq!(read_times(true), times[399..]);
        let mut command = BatchBuilder::new(ConflictPolicy::Reject);
        command.set_command(&Command::RollUp { now_ms: range.1, days: vec![day], finest: Some(Resolution::FiveMinutes) });
        shard.apply(2, &batch::join(&[command.encode().into()])).unwrap();
        engine.roll_up(0, &|| true).unwrap();
        assert!(shard.has_rollups_since(range.0));
        assert_eq!(read_times(false), times);
        assert_eq!(read_times(true).last(), times.last());
    }

    #[test]
    fn labels_are_counted_while_they_are_collected_and_all_cursors_share_a_limit() {
        let engine = Engine::open_in_memory(&MemoryDisk::new(), EngineOptions::default()).unwrap();
        engine.set_hash_key(HashKey([7; 16])).unwrap();
        let (shard, time_ms) = (engine.open_shard(0).unwrap(), 20_029 * DAY_MS);
        let mut samples = BatchBuilder::new(ConflictPolicy::Reject);
        for number in 0..=LABELS_AT_ONCE {
            let (number, mut labels) = (number.to_string(), Vec::new());
            storage::labels::canonicalize(&mut vec![("__name__", "many"), ("number", number.as_str())], &mut labels).unwrap();
            let series = samples.define(&labels);
            samples.push_defined(series, time_ms, 1.0);
        }
        shard.apply(1, &batch::join(&[samples.encode().into()])).unwrap();
        let deadline = QueryDeadline::at(Instant::now() + Duration::from_secs(600));
        let (selectors, mut counted) = ([vec![Matcher::equal("__name__", "many")]], Vec::new());
        let count = |bytes: usize| {
            counted.push(bytes);
            Ok::<(), SourceError>(())
        };
        OrderedCursor::open_counted(&shard, &selectors, (time_ms, time_ms), &deadline, Arc::default(), count).unwrap();
        // The label `__name__` is counted once, `number` once per series.
        let label_bytes = size_of::<(Arc<str>, Arc<str>)>();
        let series_bytes = size_of::<usize>() + size_of::<SeriesId>() + 2 * size_of::<u32>() + label_bytes;
        assert_eq!(counted, [(LABELS_AT_ONCE + 1) * size_of::<u32>(), LABELS_AT_ONCE * series_bytes + label_bytes, series_bytes]);

        let bytes: usize = counted.iter().sum();
        let budget = FairBudget::new(2 * bytes, "the test's budget");
        let no_wait = |_: usize| Ok::<(), SourceError>(());
        let open = || OrderedCursor::open_within(&budget, &shard, &selectors, (time_ms, time_ms), &deadline, Arc::default(), no_wait);
        let first = open().unwrap();
        assert!(matches!(open(), Err(SourceError::Unavailable(_))));
        assert_eq!(budget.used(), bytes);
        drop(first);
        assert!(open().is_ok());
    }

    #[test]
    fn the_labels_of_wide_series_are_counted_in_small_parts() {
        let engine = Engine::open_in_memory(&MemoryDisk::new(), EngineOptions::default()).unwrap();
        engine.set_hash_key(HashKey([7; 16])).unwrap();
        let (shard, time_ms, mut samples) = (engine.open_shard(0).unwrap(), 20_029 * DAY_MS, BatchBuilder::new(ConflictPolicy::Reject));
        let names = Vec::from_iter((0..200).map(|number| format!("l{number}")));
        for value in (0..600).map(|number| number.to_string()) {
            let (mut pairs, mut labels) = (Vec::from_iter(names.iter().map(|name| (name.as_str(), value.as_str()))), Vec::new());
            pairs.push(("__name__", "wide"));
            storage::labels::canonicalize(&mut pairs, &mut labels).unwrap();
            samples.push_new(&labels, time_ms, 1.0);
        }
        shard.apply(1, &batch::join(&[samples.encode().into()])).unwrap();
        let (deadline, mut largest) = (QueryDeadline::at(Instant::now() + Duration::from_secs(600)), 0);
        let count = |bytes: usize| {
            largest = largest.max(bytes);
            Ok::<(), SourceError>(())
        };
        let cursor = OrderedCursor::open_counted(&shard, &[Vec::new()], (time_ms, time_ms), &deadline, Arc::default(), count).unwrap();
        assert!(cursor.waiting.len() == 600 && largest < 2 << 20, "{largest} bytes at once");
    }

    #[test]
    fn the_read_ahead_is_counted_and_shrinks_to_the_memory_that_is_left() {
        let engine = Engine::open_in_memory(&MemoryDisk::new(), EngineOptions::default()).unwrap();
        engine.set_hash_key(HashKey([7; 16])).unwrap();
        let (shard, range) = (engine.open_shard(0).unwrap(), (20_029 * DAY_MS, 20_029 * DAY_MS + 39_999));
        for number in 1..=8 {
            let (mut samples, mut labels) = (BatchBuilder::new(ConflictPolicy::Reject), Vec::new());
            storage::labels::canonicalize(&mut vec![("__name__", format!("m{number}").as_str())], &mut labels).unwrap();
            let series = samples.define(&labels);
            (range.0..=range.1).for_each(|time_ms| samples.push_defined(series, time_ms, 1.0));
            shard.apply(number, &batch::join(&[samples.encode().into()])).unwrap();
        }
        let deadline = QueryDeadline::at(Instant::now() + Duration::from_secs(600));
        let count_series = |(budget_bytes, is_filled_later): (usize, bool)| {
            let (budget, no_wait) = (FairBudget::new(budget_bytes, "a test"), |_| Ok::<(), SourceError>(()));
            let mut cursor = OrderedCursor::open_within(&budget, &shard, &[Vec::new()], range, &deadline, Arc::default(), no_wait)?;
            let (mut count, mut others) = (0, Vec::new());
            while let Some(series) = cursor.next()? {
                assert!(is_filled_later || (1 + cursor.ready.len()) * series.bytes() <= budget.used());
                if is_filled_later {
                    cursor.memory.resize(cursor.label_bytes).unwrap();
                    let leases = std::iter::repeat_with(|| budget.share().lease());
                    others.extend(leases.map_while(|mut lease| lease.grow(1 << 10).ok().map(|()| lease)));
                }
                count += 1;
            }
            Ok(count)
        };
        let counts = [(64 << 20, false), (2 << 20, false), (2 << 20, true), (1 << 19, false)].map(count_series);
        assert!(matches!(counts, [Ok(8), Ok(8), Ok(8), Err(SourceError::Unavailable(_))]), "{counts:?}");
    }

    #[test]
    fn what_is_read_ahead_follows_the_size_of_the_series() {
        assert_eq!(next_take(16, 0), 64, "small ones: more, step by step");
        assert_eq!(next_take(16, 16 << 20), 4);
        assert_eq!(next_take(4, 400 << 20), 1, "never none");
        assert_eq!(next_take(4096, 1), AHEAD_SERIES_MAX);
    }

    #[test]
    fn no_time_has_both_a_float_of_a_rollup_and_a_histogram() {
        let mut series = StoredSeries { histograms: vec![(20, Histogram::stale())], ..StoredSeries::default() };
        put_last_samples_before(&[10, 20, 30].map(|time_ms| RollupBucket::of(&[time_ms], &[1.0]).unwrap()), &mut series);
        assert_eq!(series.timestamps, [10, 30]);
    }

    #[test]
    fn labels_count_for_the_read_ahead_and_reading_ends_with_its_client() {
        let engine = Engine::open_in_memory(&MemoryDisk::new(), EngineOptions::default()).unwrap();
        engine.set_hash_key(HashKey([7; 16])).unwrap();
        let (shard, time_ms) = (engine.open_shard(0).unwrap(), 20_029 * DAY_MS);
        let (mut samples, names) = (BatchBuilder::new(ConflictPolicy::Reject), Vec::from_iter((0..250).map(|number| format!("l{number}"))));
        for metric in (0..1500).map(|number| format!("m{number}")) {
            let mut pairs = names.iter().map(|name| (name.as_str(), "x")).chain([("__name__", metric.as_str())]).collect();
            let mut labels = Vec::new();
            storage::labels::canonicalize(&mut pairs, &mut labels).unwrap();
            samples.push_new(&labels, time_ms, 1.0);
        }
        shard.apply(1, &batch::join(&[samples.encode().into()])).unwrap();
        let cancel = crate::query::admission::Cancel::default();
        let deadline = cancel.deadline(Instant::now() + Duration::from_secs(600));
        let mut cursor = OrderedCursor::open(&shard, &[Vec::new()], (time_ms, time_ms), &deadline, Arc::default()).unwrap();
        for _ in 0..1400 {
            let label_bytes = size_of_val(cursor.next().unwrap().unwrap().labels.as_slice());
            assert!(cursor.ready.len() * label_bytes <= AHEAD_BYTES, "{} series", cursor.ready.len());
        }
        drop(cancel);
        assert!(matches!(cursor.next(), Err(SourceError::Canceled(_))));
    }
}
