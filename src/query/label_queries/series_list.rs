//! A sorted list of label sets. Hundreds of thousands of series share a few thousand labels, so each label is stored, compared and
//! serialized once.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use promql::source::SourceError;
use proto::query as wire;
use storage::labels::SeriesId;
use storage::{LabelTable, Shard};
use tonic::Status;

use super::{LabelLookup, copy_bytes, wire_limit};
use crate::fairness::{Lease, Share};
use crate::peers::check_label_bytes;
use crate::query::admission::QueryDeadline;
use crate::query::shards::label_memory::{LABEL_MEMORY, hold_labels};
use crate::query::shards::local::read_failed;
use crate::query::shards::remote::{cut_short, status};
use crate::system::memory_limiter;
use crate::system::mutex::Mutex;
use crate::system::throttle::Owner;

/// How many series' labels are read under one index lock, which blocks ingestion.
const SERIES_AT_ONCE: usize = 10_000;
/// The minimum number of series per thread when shards are read in parallel.
const SERIES_PER_THREAD_MIN: usize = 20_000;
/// A table counts twice, because the list that is made of it takes about as much again.
const COPIES: usize = 2;

/// Name and value.
type Label = (Arc<str>, Arc<str>);

/// Series in the order of their labels.
#[derive(Debug, Default)]
pub struct SeriesList {
    /// The distinct labels, sorted.
    labels: Vec<Label>,
    /// Indexes into `labels`, ascending within each series.
    places: Vec<u32>,
    /// The range of each series in `places`.
    series: Vec<Range<usize>>,
    _memory: Option<Lease>,
}

impl SeriesList {
    /// The series of all tables, without repetitions.
    fn unite(tables: &[LabelTable], memory: Lease, deadline: &QueryDeadline) -> Result<SeriesList, SourceError> {
        let (labels, ranks) = rank(tables, deadline)?;
        let mut places = Vec::with_capacity(tables.iter().map(|table| table.places.len()).sum());
        let mut series = Vec::with_capacity(tables.iter().map(|table| table.ends.len()).sum());
        for (table, ranks) in tables.iter().zip(&ranks) {
            let first = places.len();
            places.extend(table.places.iter().map(|place| ranks[*place as usize]));
            let starts = std::iter::once(0).chain(table.ends.iter().copied());
            series.extend(starts.zip(&table.ends).map(|(start, end)| first + start..first + end));
        }
        let mut list = SeriesList { labels, places, series, _memory: Some(memory) };
        list.sort_and_dedup(deadline)?;
        Ok(list)
    }

    /// Packs as many leading label indexes as fit into one integer, which decides almost every comparison.
    fn sort_and_dedup(&mut self, deadline: &QueryDeadline) -> Result<(), SourceError> {
        let places = &self.places;
        let bits = (usize::BITS - self.labels.len().leading_zeros()).max(1);
        let key = |series: &Range<usize>| {
            // Shifted by one, because 0 marks the end of a label set.
            let first = places[series.clone()].iter().map(|place| place + 1).chain(std::iter::repeat(0)).take((u128::BITS / bits) as usize);
            first.fold(0, |key: u128, place| key << bits | u128::from(place))
        };
        let mut keyed: Vec<(u128, Range<usize>)> = self.series.drain(..).map(|series| (key(&series), series)).collect();
        // A stable sort, because it exploits the sorted run of each shard.
        deadline.sort(&mut keyed, |(left_key, left), (right_key, right)| {
            left_key.cmp(right_key).then_with(|| places[left.clone()].cmp(&places[right.clone()]))
        })?;
        keyed.dedup_by(|(next_key, next), (key, kept)| next_key == key && places[next.clone()] == places[kept.clone()]);
        self.series.extend(keyed.into_iter().map(|(_, series)| series));
        Ok(())
    }

    pub fn len(&self) -> usize {
        self.series.len()
    }

    /// Keeps the first `count` series.
    pub fn truncate(&mut self, count: usize) {
        self.series.truncate(count);
    }

    /// All labels that a series may have.
    pub fn labels(&self) -> &[Label] {
        &self.labels
    }

    /// For each series its labels by name, as indexes into `labels`.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &[u32]> {
        self.series.iter().map(|series| &self.places[series.clone()])
    }
}

/// Returns all distinct labels in order, and for each table the indexes of its labels in that list.
fn rank(tables: &[LabelTable], deadline: &QueryDeadline) -> Result<(Vec<Label>, Vec<Vec<u32>>), SourceError> {
    let of_table = |(number, table): (usize, &LabelTable)| (0..table.labels.len()).map(move |place| (number, place));
    let mut all: Vec<(usize, usize)> = tables.iter().enumerate().flat_map(of_table).collect();
    deadline.sort(&mut all, |(left, left_place), (right, right_place)| {
        tables[*left].labels[*left_place].cmp(&tables[*right].labels[*right_place])
    })?;
    let mut labels: Vec<Label> = Vec::new();
    let mut ranks: Vec<Vec<u32>> = tables.iter().map(|table| vec![0; table.labels.len()]).collect();
    for (table, place) in all {
        let label = &tables[table].labels[place];
        if labels.last() != Some(label) {
            labels.push(label.clone());
        }
        ranks[table][place] = labels.len() as u32 - 1;
    }
    Ok((labels, ranks))
}

impl LabelLookup<'_> {
    /// At most `limit` series are collected for each selector from each shard. Shards share no series, so they are read in parallel.
    pub(super) fn series(&self, limit: usize) -> Result<SeriesList, SourceError> {
        if self.scope.start_ms > self.scope.end_ms {
            return Ok(SeriesList::default());
        }
        let shards = 0..self.source.replicas.shards();
        let selected = shards.map(|shard| Ok((shard, self.select_here(shard, limit)?))).collect::<Result<Vec<_>, SourceError>>()?;
        let series: usize = selected.iter().map(|(_, here)| here.as_ref().map_or(SERIES_PER_THREAD_MIN, |(_, ids)| ids.len())).sum();
        let cores = memory_limiter::cores();
        let threads = cores.min(selected.len()).min(series / SERIES_PER_THREAD_MIN).max(1);
        let queue = Mutex::new(selected.into_iter());
        // A closure, because in the condition of `while let` the lock would be held until the shard is read.
        let next = || queue.lock().next();
        let share = LABEL_MEMORY.share_of_read();
        let memory = Mutex::new(share.lease());
        let hold = |bytes| hold_labels(&mut memory.lock(), bytes);
        let work = || {
            let mut tables = Vec::new();
            while let Some((shard, here)) = next() {
                self.check()?;
                match here {
                    Some((replica, ids)) => {
                        for table in ids.chunks(SERIES_AT_ONCE).flat_map(|ids| replica.label_tables(ids)) {
                            hold(COPIES * table.bytes())?;
                            self.check()?;
                            tables.push(table);
                        }
                    }
                    None => {
                        let (series, _received) = self.series_elsewhere(shard, limit, &share)?;
                        tables.push(table_of(&series, hold)?);
                    }
                }
            }
            Ok(tables)
        };
        let owner = Owner::current();
        let work = move || owner.sync_scope(work);
        let tables: Vec<Result<Vec<LabelTable>, SourceError>> = std::thread::scope(|scope| {
            // If no thread can be spawned, this one does all the work.
            let others: Vec<_> = (1..threads).map_while(|_| std::thread::Builder::new().spawn_scoped(scope, work).ok()).collect();
            let on_this_thread = work();
            let others = others.into_iter().map(|other| other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
            std::iter::once(on_this_thread).chain(others).collect()
        });
        let tables: Vec<LabelTable> = tables.into_iter().collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect();
        self.check()?;
        SeriesList::unite(&tables, memory.into_inner(), &self.source.deadline)
    }

    /// The series of a shard that has a replica here.
    fn select_here(&self, shard: u32, limit: usize) -> Result<Option<(&Shard, Vec<SeriesId>)>, SourceError> {
        let Some(replica) = self.source.replicas.local(shard) else { return Ok(None) };
        let mut united = Vec::new();
        for selector in &self.scope.selectors {
            self.check()?;
            let mut ids =
                self.select(selector, |matchers| replica.select(matchers, self.scope.start_ms, self.scope.end_ms))?.map_err(read_failed)?;
            ids.truncate(limit);
            unite_sorted(&mut united, ids);
        }
        Ok(Some((replica, united)))
    }

    /// The series of a remote shard as canonical labels, from a node that has a replica.
    fn series_elsewhere(&self, shard: u32, limit: usize, share: &Arc<Share>) -> Result<(Vec<Bytes>, Lease), SourceError> {
        let (mut united, mut memory) = (Vec::new(), share.lease());
        let mut held = 0;
        for selector in &self.scope.selectors {
            self.check()?;
            let request = wire::SeriesRequest { selection: Some(self.selection(selector, shard)), limit: wire_limit(limit) };
            let (mut series, received) = self.source.ask_peers(shard, request, |mut client, request| async move {
                collect_series(client.series(request).await?.into_inner(), share.lease()).await
            })?;
            if !united.is_empty() {
                // Otherwise one new series would keep its whole frame in memory.
                series.iter_mut().for_each(|labels| *labels = Bytes::copy_from_slice(labels));
            }
            unite_sorted(&mut united, series);
            let bytes = united.iter().map(Bytes::len).sum();
            check_label_bytes(bytes).map_err(|status| SourceError::Failed(status.message().to_owned()))?;
            drop(received);
            let total = bytes + size_of_val(&united[..]);
            hold_labels(&mut memory, total.saturating_sub(held))?;
            held = total;
        }
        Ok((united, memory))
    }
}

/// Merges `more` into `united`, keeping series that several selectors match only once.
fn unite_sorted<T: Ord>(united: &mut Vec<T>, more: Vec<T>) {
    if united.is_empty() {
        *united = more;
        return;
    }
    united.extend(more);
    united.sort();
    united.dedup();
}

/// Calls `hold` with the memory that the table and its texts have grown by, and stops at an error.
fn table_of(series: &[Bytes], hold: impl Fn(usize) -> Result<(), SourceError>) -> Result<LabelTable, SourceError> {
    let mut table = LabelTable::default();
    let mut known: HashMap<(&str, &str), u32> = HashMap::new();
    for part in series.chunks(SERIES_AT_ONCE) {
        let (bytes_before, mut text_bytes) = (table.bytes(), 0);
        for canonical in part {
            for (name, value) in storage::labels::iter(canonical) {
                let place = *known.entry((name, value)).or_insert_with(|| {
                    text_bytes += copy_bytes(name) + copy_bytes(value);
                    table.labels.push((name.into(), value.into()));
                    table.labels.len() as u32 - 1
                });
                table.places.push(place);
            }
            table.ends.push(table.places.len());
        }
        hold(COPIES * (table.bytes() - bytes_before) + text_bytes)?;
    }
    Ok(table)
}

/// Collects a peer's whole response, which `memory` holds. Fails if the last frame is missing.
async fn collect_series(
    mut frames: impl Stream<Item = Result<wire::SeriesFrame, Status>> + Unpin,
    mut memory: Lease,
) -> Result<(Vec<Bytes>, Lease), Status> {
    let (mut series, mut bytes) = (Vec::new(), 0);
    while let Some(frame) = frames.try_next().await? {
        let frame_bytes = frame.labels.iter().map(Bytes::len).sum::<usize>();
        bytes += frame_bytes;
        check_label_bytes(bytes)?;
        hold_labels(&mut memory, frame_bytes + size_of_val(&frame.labels[..])).map_err(status)?;
        series.extend(frame.labels);
        if frame.is_last {
            return Ok((series, memory));
        }
    }
    Err(cut_short())
}

#[cfg(test)]
mod tests {
    use model::labels::Labels;
    use proptest::prelude::*;

    use super::*;
    use crate::fairness::FairBudget;

    fn lease(bytes_max: usize) -> Lease {
        FairBudget::new(bytes_max, "a test").share().lease()
    }

    fn canonical(labels: &Labels) -> Bytes {
        let mut pairs: Vec<(&str, &str)> = labels.iter().map(|label| (&*label.name, &*label.value)).collect();
        let mut out = Vec::new();
        storage::labels::canonicalize(&mut pairs, &mut out).expect("valid");
        out.into()
    }

    fn sets(list: &SeriesList) -> Vec<Labels> {
        let label = |place: &u32| list.labels()[*place as usize].clone();
        list.iter().map(|places| Labels::from_pairs(places.iter().map(label))).collect()
    }

    #[tokio::test]
    async fn a_peers_answer_that_breaks_off_is_no_answer() {
        let up = canonical(&Labels::from_pairs([("__name__", "up")]));
        let frames = |last: bool| {
            let frame = wire::SeriesFrame { labels: vec![up.clone()], is_last: false };
            let end = wire::SeriesFrame { labels: Vec::new(), is_last: true };
            futures::stream::iter([frame].into_iter().chain(last.then_some(end)).map(Ok))
        };
        assert_eq!(collect_series(frames(true), lease(1000)).await.expect("whole").0, std::slice::from_ref(&up));
        let status = collect_series(frames(false), lease(1000)).await.expect_err("cut short");
        assert_eq!(status.code(), tonic::Code::Unavailable);
    }

    #[tokio::test]
    async fn what_peers_send_counts_for_all_shards_together() {
        let labels = vec![canonical(&Labels::from_pairs([("long", "x".repeat(1000))]))];
        let frames = futures::stream::iter([Ok(wire::SeriesFrame { labels: labels.clone(), is_last: true })]);
        assert!(collect_series(frames, lease(500)).await.is_err());
        let memory = Mutex::new(lease(2000));
        let hold = |bytes| hold_labels(&mut memory.lock(), bytes);
        assert!(table_of(&labels, hold).is_ok());
        assert!(matches!(table_of(&labels, hold), Err(SourceError::Unavailable(_))));
    }

    proptest! {
        /// Up to 24 labels of many values, so that some sets do not fit into one number.
        #[test]
        fn lists_are_sorted_by_label_and_have_no_repetitions(
            tables in prop::collection::vec(prop::collection::vec(prop::collection::btree_map("[a-e]{1,2}", "[a-d]{1,2}", 1..24), 0..60), 0..5)
        ) {
            let tables: Vec<Vec<Labels>> = tables.iter().map(|sets| sets.iter().map(Labels::from_pairs).collect()).collect();
            let mut expected: Vec<Labels> = tables.iter().flatten().cloned().collect();
            expected.sort();
            expected.dedup();
            let tables: Vec<LabelTable> = tables.iter().map(|sets| table_of(&Vec::from_iter(sets.iter().map(canonical)), |_| Ok(())).unwrap()).collect();
            let deadline = QueryDeadline::at(std::time::Instant::now() + std::time::Duration::from_secs(600));
            let mut list = SeriesList::unite(&tables, lease(0), &deadline).unwrap();
            prop_assert_eq!(&sets(&list), &expected);
            list.truncate(3);
            expected.truncate(3);
            prop_assert_eq!(sets(&list), expected);
        }
    }

    #[test]
    fn sorting_ends_at_the_deadline() {
        let labels = Vec::from_iter((0..2000).map(|number| ("a".into(), number.to_string().into())));
        let ranked = rank(&[LabelTable { labels, ..LabelTable::default() }], &QueryDeadline::at(std::time::Instant::now()));
        assert!(matches!(ranked, Err(SourceError::Timeout(_))));
    }
}
