//! One shard's replica on this node.
//!
//! A write comes in through `apply` (one caller, in log order) and is readable when that returns. A read is `select` (which series),
//! `labels` (their labels) and a `Reader` (their samples). In the background the Raft layer seals: `freeze`, `persist`, its own marker,
//! `release`.

mod locks;
pub mod applied;
mod series;
mod tables;
pub mod changes;
pub mod seal_numbers;
pub mod state;
mod matching;
mod rolled_samples;
mod found_histograms;
pub mod reader;
pub mod summaries;
mod lookups;
pub mod digest;
pub mod delete;
mod series_removal;
pub mod apply;
mod seal_pass;
pub mod seal;
pub mod compact;
pub mod roll_up;
pub mod snapshot;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use model::labels::Labels;
use model::matcher::Matcher;
use model::needs::Needs;

use crate::cancellation::{Cancellation, IsCanceled};
use crate::exemplar::{Metadata, SeriesExemplars};
use crate::fault::Result;
use crate::head::{BLOCK_BYTES, HeadExtent};
use crate::index::{DAY_MS, Index, LabelTable, day_of};
use crate::labels::{self, SeriesHash, SeriesId, ShardId};
use crate::rollup::Resolution;
use crate::shard::applied::journal::Skipped;
use crate::shard::apply::{ApplyScratch, EntryOutcome};
use crate::shard::changes::ChangeMark;
use crate::shard::digest::Digest;
use crate::shard::locks::{Rank, Ranked};
use crate::shard::reader::Reader;
use crate::shard::seal::Frozen;
use crate::shard::snapshot::SnapshotReader;
use crate::shard::state::{ShardState, ShardStats};
use crate::shard::summaries::SummaryReader;
use crate::state_db::StateDb;
use crate::state_db::keys::{Owner, TimeBucket};
use crate::state_db::rollups::DayBytes;
use crate::state_db::sorted_table::TableInfo;
use crate::waiting::{Mutex, RwLock};

/// One shard's replica. Shared by all threads; `apply` and `freeze` exclude each other.
pub struct Shard {
    id: ShardId,
    state: RwLock<Arc<ShardState>>,
    scratch: Ranked<Mutex<ApplyScratch>>,
    /// Whether readers skip damaged data.
    skips_damage: bool,
}

impl Shard {
    pub(crate) fn new(id: ShardId, state: ShardState) -> Self {
        Self { id, state: RwLock::new(Arc::new(state)), scratch: Ranked::mutex(Rank::Apply, ApplyScratch::default()), skips_damage: false }
    }

    /// Loads or creates the shard's content.
    pub(crate) fn load(db: &Arc<StateDb>, owner: Owner) -> Result<Self> {
        Ok(Self::new(owner.shard, ShardState::load(db.clone(), owner)?))
    }

    /// The shard's number.
    pub fn id(&self) -> ShardId {
        self.id
    }

    /// Applies the log entry `index`, a `batch::join` of batches. One caller, in log order; replaying
    /// entries that were applied before changes nothing.
    ///
    /// Errors: only faults of this node. After `NoSpace` the entry is not applied, and can be passed again. After any other,
    /// the caller stops using this replica.
    pub fn apply(&self, index: u64, payload: &[u8]) -> Result<EntryOutcome> {
        let mut scratch = self.scratch.lock();
        let state = self.state();
        state.roll_up_before(index, payload)?;
        state.record_damage(state.apply(index, payload, &mut scratch))
    }

    /// Call before each log entry, of any kind, with its term. If the image has an entry of an earlier term at this index, it was made from
    /// a different log, and the shard is reported as damaged.
    pub fn record_term(&self, index: u64, term: u64) {
        self.state().record_term(index, term);
    }

    /// The samples of an applied entry that were not stored, by the position of their batch. `None` up to [`Self::journal_purged`].
    pub fn skipped(&self, index: u64) -> Option<Vec<(usize, Skipped)>> {
        self.state().series.applied().journal.skipped(index)
    }

    /// The last entry whose batches the shard holds. After a crash between a seal and its marker, this is ahead of what Raft has applied.
    pub fn last_entry(&self) -> u64 {
        self.state().series.applied().index
    }

    /// A lower bound on the timestamps of the samples stored after this entry, in Unix milliseconds; `None` when none was stored.
    pub fn oldest_stored_after(&self, index: u64) -> Option<i64> {
        self.state().series.applied().journal.oldest_after(index)
    }

    /// The last entry that was purged from the journal; see [`Self::skipped`].
    pub fn journal_purged(&self) -> u64 {
        self.state().series.applied().journal.purged()
    }

    /// Purges the journal; call it when the log was purged up to this entry.
    pub fn purge_journal(&self, upto: u64) {
        self.state().series.applied().journal.purge(upto);
    }

    /// The digest that the entry `index` ordered; available once. `now_ms` decides which samples are too old to be compared. `None` when
    /// the replica has no view of that entry: not any more, or it was too large. Reads all samples of the named series, or fails with
    /// `Canceled`.
    pub fn digest(&self, index: u64, now_ms: i64, is_canceled: Option<IsCanceled>) -> Result<Option<Digest>> {
        let state = self.state();
        state.record_damage(state.digest(index, now_ms, &Cancellation::new(is_canceled)))
    }

    /// How many series there ever were; all numbers are smaller.
    pub fn series_numbered(&self) -> SeriesId {
        self.state().series.count()
    }

    /// The present moment, for [`Self::changed_since`].
    pub fn change_mark(&self) -> ChangeMark {
        self.state().changes.mark()
    }

    /// The earliest time, in milliseconds, whose samples may have changed since the mark was taken; `None` if none have.
    pub fn changed_since(&self, mark: ChangeMark) -> Option<i64> {
        self.state().changes.since(mark)
    }

    /// Whether a day that ends after this time is rolled up.
    pub fn has_rollups_since(&self, time_ms: i64) -> bool {
        self.state().tables.list().rolled.days_between(time_ms, i64::MAX).next().is_some()
    }

    /// Whether applying the next entry is likely to block: late samples needed disk lookups since the last call, or a rollup is pending.
    pub fn take_looked_up(&self) -> bool {
        std::mem::take(&mut self.scratch.lock().looked_up) || !self.state().series.applied().pending_days.is_empty()
    }

    /// The numbers of series by hash, `UNKNOWN_SERIES` where there is none; `out` is replaced. May be called from any thread, also during
    /// apply. Slices of a few thousand keep the lock short.
    pub fn lookup(&self, hashes: &[SeriesHash], out: &mut Vec<SeriesId>) {
        self.state().series.look_up(hashes, out);
    }

    /// The numbers of series by their canonical labels, `UNKNOWN_SERIES` where there is none. Fails when the engine has no hash key yet.
    pub fn find(&self, labels: &[&[u8]]) -> Result<Vec<SeriesId>> {
        let state = self.state();
        let key = state.db.hash_key()?;
        let mut series = Vec::new();
        state.series.look_up(&labels.iter().map(|labels| labels::hash(&key, labels)).collect::<Vec<_>>(), &mut series);
        Ok(series)
    }

    /// Series that pass all matchers and received samples on a day of `start_ms..=end_ms`, in the order
    /// in which a `Reader` reads them best.
    pub fn select(&self, matchers: &[Matcher], start_ms: i64, end_ms: i64) -> Result<Vec<SeriesId>> {
        let state = self.state();
        let matching = state.matching(matchers);
        Ok(Index::select(state.series.index(), matching, start_ms, end_ms))
    }

    /// The labels of a series; `None` when there is no such series.
    pub fn labels(&self, series: SeriesId) -> Option<Labels> {
        self.state().series.index().labels(series)
    }

    /// Calls `take` with the labels of a series, by name, without copying them: cheaper than `labels` where
    /// they go into another form anyway. `None` when there is no such series. `take` must not use the shard.
    pub fn labels_with<R>(&self, series: SeriesId, take: impl FnOnce(&mut dyn Iterator<Item = (&Arc<str>, &Arc<str>)>) -> R) -> Option<R> {
        Some(take(&mut self.state().series.index().labels_iter(series)?))
    }

    /// The labels of many series, in tables of a few megabytes at most; series that do not exist are left out.
    pub fn label_tables(&self, mut series: &[SeriesId]) -> impl Iterator<Item = LabelTable> {
        let state = self.state();
        std::iter::from_fn(move || (!series.is_empty()).then(|| LabelTable::take(|| state.series.index(), &mut series)))
    }

    /// The first `limit` names of labels of the series that pass all matchers (of all series without any), sorted.
    pub fn label_names(&self, matchers: &[Matcher], start_ms: i64, end_ms: i64, limit: usize) -> Vec<Arc<str>> {
        let state = self.state();
        Index::label_names(|| state.series.index(), state.matching_if_any(matchers), start_ms, end_ms, limit)
    }

    /// The first `limit` values of a label of the series that pass all matchers (of all series without any), sorted.
    pub fn label_values(&self, name: &str, matchers: &[Matcher], start_ms: i64, end_ms: i64, limit: usize) -> Vec<Arc<str>> {
        let state = self.state();
        Index::label_values(|| state.series.index(), name, state.matching_if_any(matchers), start_ms, end_ms, limit)
    }

    /// Values of a label as `label_values`, each with how many of the series have it.
    pub fn label_value_counts(&self, name: &str, matchers: &[Matcher], start_ms: i64, end_ms: i64) -> Vec<(Arc<str>, u64)> {
        let state = self.state();
        Index::label_value_counts(|| state.series.index(), name, state.matching_if_any(matchers), start_ms, end_ms)
    }

    /// How many series pass all matchers and received samples on a day of `start_ms..=end_ms`.
    pub fn count(&self, matchers: &[Matcher], start_ms: i64, end_ms: i64) -> u64 {
        self.state().count_matching(matchers, start_ms, end_ms)
    }

    /// Like [`Self::count`] up to the present, and also those that were created today with samples of other days. A restart forgets these.
    pub fn count_with_new(&self, matchers: &[Matcher], start_ms: i64, now_ms: i64) -> u64 {
        self.state().count_with_new(matchers, start_ms, now_ms)
    }

    /// The extent of the samples that are only in memory. Visits every series.
    pub fn head_extent(&self) -> HeadExtent {
        self.state().head.extent()
    }

    /// The time of the newest sample, sealed or not, in Unix milliseconds; it may have been deleted since. Looks at every series.
    pub fn newest_ms(&self) -> Option<i64> {
        self.state().head.newest_ms()
    }

    /// The sealed tables, oldest first.
    pub fn tables(&self) -> Vec<TableInfo> {
        self.state().tables.list().all().map(|table| table.info()).collect()
    }

    /// A reader of samples.
    pub fn reader(&self) -> Reader {
        Reader::new(self.state(), self.skips_damage)
    }

    /// A reader of one window (both ends inclusive), with rollups. `None` if no part can be summarized.
    pub fn summary_reader(&self, range: (i64, i64), needs: Needs, resolution: Resolution) -> Option<SummaryReader> {
        SummaryReader::new(self.state(), range, needs, resolution).filter(|_| !self.skips_damage)
    }

    /// A read-only handle on the same content that skips unreadable data instead of failing.
    pub fn skipping_damage(&self) -> Arc<Self> {
        let (state, scratch) = (RwLock::new(self.state()), Ranked::mutex(Rank::Apply, ApplyScratch::default()));
        Arc::new(Self { id: self.id, state, scratch, skips_damage: true })
    }

    /// Whether this handle comes from [`Shard::skipping_damage`].
    pub fn skips_damage(&self) -> bool {
        self.skips_damage
    }

    /// Exemplars in `start_ms..=end_ms` of the series that pass all matchers of any selector, each with its labels; the oldest first.
    /// The labels are copied as the iterator advances, which holds no lock in between.
    pub fn exemplars(&self, selectors: &[Vec<Matcher>], start_ms: i64, end_ms: i64) -> impl Iterator<Item = SeriesExemplars> + use<> {
        self.state().matching_exemplars(selectors, start_ms, end_ms)
    }

    /// The metadata of one metric, or of all by name; for each the latest entry first.
    pub fn metadata(&self, metric: Option<&str>) -> Vec<Arc<Metadata>> {
        self.state().metadata(metric)
    }

    /// A page of [`Self::metadata`]: the metrics after `metric`, until they have `entries_max` entries or `bytes_max`. Empty at the end.
    pub fn metadata_after(&self, metric: Option<&str>, entries_max: usize, bytes_max: usize) -> Vec<Arc<Metadata>> {
        self.state().exemplars.lock().metadata.entries_after(metric, entries_max, bytes_max)
    }

    /// How many series there are.
    pub fn series_count(&self) -> u64 {
        u64::from(self.state().series.live())
    }

    /// How many series have samples on this time's UTC day and none on the day before; `None` when the day before has no series.
    pub fn new_series_count(&self, now_ms: i64) -> Option<u64> {
        self.state().series.index().new_series_count(day_of(now_ms))
    }

    /// The approximate memory of all series and their labels, without samples, in bytes. Does not wait for the index.
    pub fn series_bytes(&self) -> usize {
        let state = self.state();
        state.series.bytes(state.db.options.has_ha_pairs)
    }

    /// Memory of the samples applied since the last freeze, in bytes, with what a backfill's chunks will take when they are sealed.
    pub fn head_bytes(&self) -> u64 {
        self.state().head.open_bytes()
    }

    /// The disk space that the samples and series since the last freeze may take, in bytes: a high estimate.
    pub fn seal_disk_bytes(&self) -> u64 {
        self.head_bytes() + self.state().head.growth_on_disk.load(Ordering::Relaxed)
    }

    /// The [`Self::seal_disk_bytes`] from which the head should be sealed: its share of the free space.
    pub fn seal_disk_bytes_max(&self) -> u64 {
        self.state().db.seal_disk_bytes_max.load(Ordering::Relaxed)
    }

    /// Whether the last seal failed with `NoSpace`. Its samples stay in memory, beyond [`Self::head_bytes`], so writes must stop.
    pub fn is_seal_postponed(&self) -> bool {
        self.state().postponed_seal.lock().is_some()
    }

    /// Fails with `NoSpace` while a postponed seal would fail again: too little space was freed, and nothing was deleted.
    pub fn check_seal_space(&self) -> Result<()> {
        self.state().check_seal_space()
    }

    /// The head's size in bytes with one sample per series. After a seal, the next scrape brings it back to this size.
    pub fn head_bytes_min(&self) -> u64 {
        self.series_count() * BLOCK_BYTES as u64
    }

    /// Samples applied since the last freeze.
    pub fn head_samples(&self) -> u64 {
        self.state().head.open_samples()
    }

    /// Roughly the most that one series has of them. A seal decodes all samples of a series at once.
    pub fn head_longest_series(&self) -> u64 {
        self.state().head.open_longest()
    }

    /// Ends the open generation and returns everything applied that has not been released, including what an abandoned `Frozen` held.
    /// Cheap. `None` when everything is durable. After an I/O error in the later of two seals, the earlier one must not be persisted.
    pub fn freeze(&self) -> Option<Frozen> {
        let _no_apply_runs = self.scratch.lock();
        Frozen::freeze(&self.state())
    }

    /// Seals without a marker; see [`Frozen::seal`].
    pub fn seal(&self) -> Result<()> {
        self.check_seal_space()?;
        self.freeze().map_or(Ok(()), Frozen::seal)
    }

    /// Frees the persisted samples; call it once the marker is durable. Does nothing if a snapshot has replaced the content meanwhile.
    pub fn release(&self, frozen: Frozen) {
        frozen.release();
    }

    /// Drops the sets of active series for the days before this one; returns whether there was any.
    pub(crate) fn forget_days_before(&self, day: i64) -> bool {
        let _no_apply_runs = self.scratch.lock();
        let state = self.state();
        let is_forgotten = state.series.index_mut().forget_days_before(day);
        if is_forgotten {
            state.head.forget_before(day.saturating_mul(DAY_MS));
        }
        is_forgotten
    }

    /// Buckets that `compact` would improve, oldest first: those that ended over 15 minutes ago, and others with many tables.
    pub fn compactable(&self, now_ms: i64) -> Vec<TimeBucket> {
        self.state().compactable(now_ms)
    }

    /// Those of [`Self::compactable`] that have too many tables to wait for other merges.
    pub fn with_too_many_tables(&self) -> Vec<TimeBucket> {
        self.state().with_too_many_tables()
    }

    /// Merges the tables of one bucket into long chunks, on any thread. Returns the samples written, or `NoSpace`.
    pub fn compact(&self, bucket: TimeBucket) -> Result<u64> {
        let state = self.state();
        state.record_damage(state.compact(bucket))
    }

    /// Past days (since 1970) that `compact_day` would improve and whose tables have `bytes_max` at most, newest first.
    pub fn compactable_days(&self, now_ms: i64, bytes_max: u64) -> Vec<i64> {
        self.state().compactable_days(now_ms, bytes_max)
    }

    /// Merges the tables of one day into one, on any thread. Returns the samples written. If `should_continue` returns false, it changes
    /// nothing and returns 0.
    pub fn compact_day(&self, day: i64, should_continue: &dyn Fn() -> bool) -> Result<u64> {
        let state = self.state();
        state.record_damage(state.compact_day(day, should_continue))
    }

    /// Days before this one (since 1970) that have raw samples on disk and are not pending: what
    /// [`Command::RollUp`](crate::batch::Command) should name next.
    pub fn raw_days_before(&self, day: i64) -> Vec<i64> {
        self.state().raw_days_before(day)
    }

    /// Bytes of the sealed samples of a day (since 1970).
    pub fn raw_bytes(&self, day: i64) -> u64 {
        self.state().raw_bytes(day)
    }

    /// What rolling up a day as of `now_ms` would write and free. The first call reads the whole day; it fails if `should_continue` returns
    /// false.
    pub fn day_bytes(&self, day: i64, now_ms: i64, should_continue: &dyn Fn() -> bool) -> Result<DayBytes> {
        let state = self.state();
        state.record_damage(state.day_bytes(day, now_ms, should_continue))
    }

    /// See [`crate::Engine::roll_up_within`]; returns the days. Also removes deleted data from days that are already rolled up.
    pub(crate) fn roll_up(&self, bytes_max: &dyn Fn() -> u64, should_continue: &dyn Fn() -> bool) -> Result<Vec<i64>> {
        let (state, pending, frozen) = {
            let _no_apply_runs = self.scratch.lock();
            let state = self.state();
            let pending = state.series.applied().pending_days.clone();
            let is_durable = pending.values().all(|order| order.index <= state.series.image().applied.index);
            let frozen = if is_durable { None } else { Frozen::freeze_if_space(&state)? };
            (state, pending, frozen)
        };
        frozen.map_or(Ok(()), Frozen::seal)?;
        state.roll_up_pending(pending, bytes_max, should_continue)
    }

    /// Whether applying this batch now would have to roll up a day first. It may block while an entry is applied.
    pub fn waits_for_roll_up(&self, batch: &[u8]) -> bool {
        self.state().waits_for_roll_up(batch)
    }

    /// Whether the aggregates of a pending day may not fit on the disk.
    pub fn is_roll_up_postponed(&self) -> bool {
        self.state().is_roll_up_postponed.load(Ordering::Relaxed)
    }

    /// Whether [`crate::Engine::roll_up`] has something to do.
    pub fn is_to_roll_up(&self) -> bool {
        let state = self.state();
        self.is_roll_up_postponed() || state.has_hidden_in_rolled_days() || !state.series.applied().pending_days.is_empty()
    }

    /// Up to `limit` series without any data: candidates for [`SeriesRemoval`](crate::batch::SeriesRemoval). `among` restricts the search.
    pub fn series_without_samples(&self, among: Option<&[SeriesId]>, limit: usize) -> Vec<SeriesId> {
        // Between two entries: while one is applied, a new series has no sample for a moment.
        let _no_apply_runs = self.scratch.lock();
        self.state().removable_series(among, limit)
    }

    /// Frees the memory of removed series if there are enough of them. Copies the index, which doubles its memory but for the texts for a
    /// while, and hardly blocks writers.
    pub fn shrink_index(&self) {
        self.state().series.shrink();
    }

    /// Reads everything on disk and compares checksums; see [`crate::Engine::scrub`].
    pub(crate) fn scrub(&self, pace: &mut dyn FnMut(u64) -> bool) -> Result<()> {
        let state = self.state();
        state.record_damage(state.tables.read_all(&state.db.rocks, pace).and_then(|()| state.read_rollups(pace)))
    }

    /// The version of the image: it grows with every durable seal and every installed snapshot. A shard with a smaller one than before has
    /// lost data.
    pub fn stamp(&self) -> u64 {
        self.state().stamp()
    }

    /// A hash over all (series, time, value) from `start_ms` on, in memory and on disk, independent of order. It is equal on replicas that
    /// applied the same entries, unless one of them has expired data in that range. Reads everything.
    pub fn content_hash(&self, start_ms: i64) -> Result<u64> {
        self.state().content_hash(start_ms)
    }

    /// Begins to export the image as of the last seal. Waits for a seal that is in progress.
    pub fn export(&self) -> Result<SnapshotReader> {
        let state = self.state();
        state.record_damage(SnapshotReader::new(Arc::clone(&state)))
    }

    /// Sizes.
    pub fn stats(&self) -> ShardStats {
        self.state().stats()
    }

    /// How many deletions still hide samples in files, and their memory in bytes. Unlike [`Self::stats`], it does not wait for `apply`.
    pub fn tombstone_usage(&self) -> (usize, usize) {
        let list = self.state().tables.list();
        (list.tombstones.len(), list.tombstones.iter().map(|tombstone| tombstone.series.memory_bytes()).sum())
    }

    pub(crate) fn state(&self) -> Arc<ShardState> {
        self.state.read().clone()
    }

    /// Replaces the content and returns the old one.
    pub(crate) fn replace(&self, state: ShardState) -> Arc<ShardState> {
        let _no_apply_runs = self.scratch.lock();
        std::mem::replace(&mut *self.state.write(), Arc::new(state))
    }
}
