//! Rolling up: a day that is older than the retention of raw samples becomes a few aggregates for every five minutes and every hour.
//!
//! A log entry orders it ([`Command::RollUp`](crate::batch::Command)), and exactly the samples before that entry go into the aggregates.
//! The work takes long, so each replica does it in the background. An entry that would change such a *pending* day waits until the day is
//! rolled up, so the result is the same on all replicas. Samples that arrive later (after the retention was raised, say) stay in tables of
//! their own until the day is rolled up again. Building aggregates with every seal instead would rewrite each bucket many times.
//!
//! The order of writes: a record that the day has begun, the rollups, a record that the day is done; only then are the raw tables removed.
//! A crash in between leaves rollups that the next attempt removes, or tables that the record marks as replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::batch::{self, BatchReader, Columns, ConflictPolicy};
use crate::chunk::Encoder;
use crate::disk::space::DiskJob;
use crate::fault::{Result, StorageError};
use crate::histogram::EncodedSamples;
use crate::index::{DAY_MS, MetricId, day_of};
use crate::labels::SeriesId;
use crate::rocks::Caching;
use crate::rollup::{self, Resolution};
use crate::shard::applied::RollUpOrder;
use crate::shard::compact::merged_tables::{MergedTables, Next};
use crate::shard::lookups::filters::HA_REACH_MS;
use crate::shard::seal::Frozen;
use crate::shard::state::ShardState;
use crate::state_db::catalog::{CatalogRecord, CatalogWriter};
use crate::state_db::keys::{FAMILY_ROLLUPS, TableKey};
use crate::state_db::rolled_series::RolledSeries;
use crate::state_db::rollups::{
    self, DayBytes, RolledDay, RolledDays, RollupKind, RollupMonth, RollupPosition, RollupWriter, base_of, month_of, place_of,
};
use crate::state_db::sorted_table::SortedTable;
use crate::tombstones::{Tombstone, Tombstones};

/// How long all of a day must have been past the retention before its rollup is ordered, in milliseconds. By then the writes that were
/// accepted for it are applied, and no valid sample of an HA pair is compared with it; either would make the shard wait for the rollup.
pub const ROLL_UP_DELAY_MS: i64 = 3_600_000 + HA_REACH_MS;

const NONE: [bool; 2] = [false; 2];
/// A day is rolled up without being measured first if there is room for this many times its raw bytes.
const GROWTH_MAX: u64 = 32;

fn closing() -> StorageError {
    StorageError::Refused("the node is closing".into())
}

impl ShardState {
    /// See [`crate::Shard::waits_for_roll_up`].
    pub fn waits_for_roll_up(&self, batch: &[u8]) -> bool {
        let ranges = BatchReader::parse(batch).map(|batch| days_that_matter(&batch)).unwrap_or_default();
        self.series.applied().pending_days.keys().any(|day| ranges.iter().any(|range| range.contains(day)))
    }

    /// Rolls up the pending days that this entry would change. The shard waits for that, so it may take all space but the headroom. No
    /// apply may run concurrently.
    pub fn roll_up_before(self: &Arc<Self>, index: u64, payload: &[u8]) -> Result<()> {
        for (day, order) in self.pending_days_changed_by(index, payload) {
            if self.series.image().applied.index < order.index {
                Frozen::freeze_if_space(self)?.map_or(Ok(()), Frozen::seal)?;
            }
            let bytes_max = || self.db.space.bytes().saturating_sub(self.db.headroom()).max(self.db.space.bytes() / 2);
            self.record_damage(self.roll_up(day, order, &bytes_max, &|| true))?;
        }
        Ok(())
    }

    fn pending_days_changed_by(&self, index: u64, payload: &[u8]) -> Vec<(i64, RollUpOrder)> {
        let applied = self.series.applied();
        if applied.pending_days.is_empty() || index <= applied.index {
            return Vec::new();
        }
        let batches = batch::parts(payload).into_iter().flatten().filter_map(|part| BatchReader::parse(part).ok());
        let ranges: Vec<_> = batches.flat_map(|batch| days_that_matter(&batch)).collect();
        let changed = applied.pending_days.iter().filter(|(day, _)| ranges.iter().any(|range| range.contains(day)));
        changed.map(|(day, order)| (*day, *order)).collect()
    }

    /// See [`crate::Shard::day_bytes`].
    pub fn day_bytes(&self, day: i64, now_ms: i64, should_continue: &dyn Fn() -> bool) -> Result<DayBytes> {
        let list = self.tables.list();
        let tables: Vec<Arc<SortedTable>> = list.in_day(day).cloned().collect();
        let mut bytes = DayBytes { raw: tables.iter().map(|table| table.bytes).sum(), rollups: [0; 2] };
        if let Some(known) = self.measured_days.lock().get(&day).filter(|known| known.raw == bytes.raw) {
            return Ok(*known);
        }
        let mut encoder = Encoder::new();
        let kept = Resolution::ALL.map(|resolution| !self.is_past(day, now_ms, resolution));
        let mut merged = MergedTables::open(self, &tables, &list.tombstones)?;
        while let Some((_, rolled)) = roll_up_next(&mut merged, day, kept, should_continue)? {
            rollups::add_record_bytes(&mut encoder, day, &rolled, &mut bytes.rollups);
        }
        self.measured_days.lock().insert(day, bytes);
        Ok(bytes)
    }

    /// Fails with `NoSpace` if the aggregates of a pending day take more than `bytes_max` bytes.
    fn check_fits(&self, day: i64, order: RollUpOrder, bytes_max: u64, should_continue: &dyn Fn() -> bool) -> Result<()> {
        let (finest, raw) = (self.finest_written(day, order), self.raw_bytes(day));
        let known = self.measured_days.lock().get(&day).copied();
        if finest.is_none() || known.is_none() && raw.saturating_mul(GROWTH_MAX) <= bytes_max {
            return Ok(());
        }
        self.is_roll_up_postponed.store(true, Ordering::Relaxed);
        let bytes = self.day_bytes(day, order.now_ms, should_continue)?;
        let missing_bytes = bytes.rollups_from(finest).saturating_sub(bytes_max);
        if missing_bytes > 0 && known != Some(bytes) {
            tracing::warn!(shard = self.owner.shard, day, ?bytes, "too little free disk space; the rollup is postponed");
        }
        if missing_bytes > 0 { Err(StorageError::NoSpace { missing_bytes }) } else { Ok(()) }
    }

    /// See [`crate::Shard::raw_days_before`].
    pub fn raw_days_before(&self, day: i64) -> Vec<i64> {
        let pending = self.series.applied().pending_days.clone();
        let mut days = self.tables.list().days();
        days.retain(|it| *it < day && !pending.contains_key(it));
        days
    }

    /// See [`crate::Shard::raw_bytes`].
    pub fn raw_bytes(&self, day: i64) -> u64 {
        self.tables.list().in_day(day).map(|table| table.bytes).sum()
    }

    /// The finest aggregates that an order writes. A day that has five-minute aggregates keeps them: hiding them frees no space.
    fn finest_written(&self, day: i64, order: RollUpOrder) -> Option<Resolution> {
        let list = self.tables.list();
        let has_five_minutes = list.rolled.0.get(&day).is_some_and(|rolled| rolled.kept[Resolution::FiveMinutes as usize]);
        order.finest.map(|finest| if has_five_minutes { Resolution::FiveMinutes } else { finest })
    }

    /// Rolls up those days that fit, and returns them. The image must hold the entries that ordered them.
    pub fn roll_up_pending(
        &self,
        pending: BTreeMap<i64, RollUpOrder>,
        bytes_max: &dyn Fn() -> u64,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<Vec<i64>> {
        is_done(self.record_damage(self.clean_rolled_days(should_continue)))?;
        let (count, mut done) = (pending.len(), Vec::new());
        for (day, order) in pending {
            if is_done(self.record_damage(self.roll_up(day, order, bytes_max, should_continue)))? {
                // The next day may need the disk space that this one frees.
                self.remove_retired()?;
                done.push(day);
            }
        }
        self.is_roll_up_postponed.store(done.len() < count, Ordering::Relaxed);
        self.remove_retired()?;
        self.forget_tombstones();
        Ok(done)
    }

    /// Rolls up a pending day, unless another thread has. The image must hold the entry that ordered it.
    fn roll_up(&self, day: i64, order: RollUpOrder, bytes_max: &dyn Fn() -> u64, should_continue: &dyn Fn() -> bool) -> Result<()> {
        let _one_at_a_time = self.tables.compacting();
        if self.series.applied().pending_days.get(&day) != Some(&order) {
            return Ok(());
        }
        let list = {
            let _no_seal_runs = self.sealing.lock();
            let durable = self.series.image().applied.index;
            assert!(durable >= order.index, "day {day} is rolled up as of entry {}, and the image ends at {durable}", order.index);
            self.tables.list()
        };
        self.head.release(list.sealed);
        if list.in_day(day).next().is_some() {
            let tombstones = list.durable_tombstones();
            self.check_fits(day, order, bytes_max(), should_continue)?;
            // Late samples are merged into the day's records, which must not hold deleted buckets then.
            if list.rolled.0.get(&day).is_some_and(RolledDay::is_done) {
                self.clean(list.sealed as u32, &tombstones, should_continue)?;
            }
            let job = self.db.space.job(self.db.headroom());
            let written = self.write_rollups(day, order, (list.sealed as u32, &tombstones), &job, should_continue);
            self.changes.note(day.saturating_mul(DAY_MS));
            if written.as_ref().is_err_and(StorageError::is_no_space) {
                // What an attempt has written stays until RocksDB compacts it, so the next one waits for enough space to get further.
                let mut bytes = self.day_bytes(day, order.now_ms, should_continue)?;
                bytes.rollups[Resolution::Hour as usize] += job.bytes().saturating_sub(bytes.rollups_from(self.finest_written(day, order)));
                self.measured_days.lock().insert(day, bytes);
                tracing::warn!(shard = self.owner.shard, day, ?bytes, "too little free disk space; the rollup was stopped");
            }
            written?;
            tracing::info!(shard = self.owner.shard, day, "rolled up old samples");
        }
        self.series.applied().pending_days.remove(&day);
        self.measured_days.lock().remove(&day);
        Ok(())
    }

    /// Replaces the tables of a day by rollups. `tombstones` are all that came before the seal `number`.
    fn write_rollups(
        &self,
        day: i64,
        order: RollUpOrder,
        (number, tombstones): (u32, &Tombstones),
        job: &DiskJob<'_>,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<()> {
        let list = self.tables.list();
        let tables: Vec<Arc<SortedTable>> = list.in_day(day).cloned().collect();
        let finest = self.finest_written(day, order);
        let is_ordered = |resolution: Resolution| finest.is_some_and(|finest| finest <= resolution);
        let mut kept = Resolution::ALL.map(|resolution| is_ordered(resolution) && !self.is_past(day, order.now_ms, resolution));
        let mut days = RolledDays::clone(&list.rolled);
        let begun = days.0.get(&day).copied();
        let before = begun.filter(|before| before.kept != NONE);
        if let Some(before) = before {
            self.rollup_rewrites.fetch_add(1, Ordering::SeqCst);
            // A resolution that was enabled later lacks the series that were rolled up before.
            kept = std::array::from_fn(|at| kept[at] && before.kept[at]);
        }
        let sealed = tables.iter().map(|table| table.key.seal).max().unwrap_or(0);
        let sealed = before.map_or(sealed, |before| before.sealed.max(sealed));
        if kept != NONE {
            if begun.is_none() {
                days.0.insert(day, RolledDay { kept: NONE, sealed: 0, cleaned: number });
                self.write_rolled_days(&days)?;
                self.tables.set_rolled(days.clone(), &[]);
            } else if before.is_none() {
                rollups::remove_day(&self.db.rocks, self.owner, day)?;
            }
            let mut writer = RollupWriter::new(&self.db.rocks, job, self.owner, day, before.is_some());
            let mut merged = MergedTables::open(self, &tables, tombstones)?;
            while let Some((series, rolled)) = roll_up_next(&mut merged, day, kept, should_continue)? {
                writer.push(series, rolled)?;
            }
            writer.finish()?;
            days.0.insert(day, RolledDay { kept, sealed, cleaned: number });
            self.write_rolled_days(&days)?;
        } else if order.finest != Some(Resolution::FiveMinutes) {
            // The tables are within the retention. Without this record, any that survive a crash would be read again.
            days.0.insert(day, RolledDay { kept: before.map_or(NONE, |before| before.kept), sealed, cleaned: number });
            self.write_rolled_days(&days)?;
        }
        let replaced: Vec<TableKey> = tables.iter().map(|table| table.key).collect();
        self.tables.set_rolled(days, &replaced);
        Ok(())
    }

    /// Drops rollups that are past their retention. Does nothing while a day is being rolled up; the next call catches up.
    pub fn expire_rollups(&self, now_ms: i64) -> Result<()> {
        let Some(_one_at_a_time) = self.tables.try_compacting() else { return Ok(()) };
        let list = self.tables.list();
        let mut days = RolledDays::clone(&list.rolled);
        for (day, rolled) in &mut days.0 {
            for resolution in Resolution::ALL {
                rolled.kept[resolution as usize] &= !self.is_past(*day, now_ms, resolution);
            }
        }
        let is_past_all = |day: i64| Resolution::ALL.into_iter().all(|resolution| self.is_past(day, now_ms, resolution));
        days.0.retain(|day, rolled| rolled.kept != NONE || !is_past_all(*day));
        if days != *list.rolled {
            self.write_rolled_days(&days)?;
            self.tables.set_rolled(days, &[]);
            self.changes.note(i64::MIN);
        }
        for resolution in Resolution::ALL {
            // Rollups are removed by whole months, and a day after they expire, because running queries may still read them.
            let first_kept = now_ms.saturating_sub(self.db.options.rollups.of(resolution)).div_euclid(DAY_MS) - 1;
            rollups::remove(&self.db.rocks, self.owner, Some((resolution, month_of(first_kept))))?;
        }
        Ok(())
    }

    /// Reads all rollups to verify their checksums.
    pub fn read_rollups(&self, pace: &mut dyn FnMut(u64) -> bool) -> Result<()> {
        let each = |key: &[u8], value: &[u8]| Ok(pace((key.len() + value.len()) as u64));
        self.db.rocks.read_slowly(FAMILY_ROLLUPS, (&self.owner.prefix(), Some(&self.owner.end())), Caching::Bypass, each).map(drop)
    }

    /// Whether a durable deletion hides something in days that are rolled up.
    pub fn has_hidden_in_rolled_days(&self) -> bool {
        let list = self.tables.list();
        list.durable_tombstones().iter().any(|it| list.rolled.has_hidden(it.start_ms, it.end_ms, it.bound))
    }

    /// Rewrites records without the buckets that durable deletions touch. Not during an export, which would have to begin again.
    pub fn clean_rolled_days(&self, should_continue: &dyn Fn() -> bool) -> Result<()> {
        let _one_at_a_time = self.tables.compacting();
        if self.series.is_exported() {
            return Ok(());
        }
        let list = self.tables.list();
        self.clean(list.sealed as u32, &list.durable_tombstones(), should_continue)
    }

    fn clean(&self, number: u32, tombstones: &Tombstones, should_continue: &dyn Fn() -> bool) -> Result<()> {
        if !self.has_hidden_in_rolled_days() {
            return Ok(());
        }
        // This frees nothing until RocksDB compacts the records, which it does not on a full disk. Tombstones hide the data meanwhile.
        self.db.space.check(self.db.options.free_bytes_min.max(2 * self.db.headroom()))?;
        let job = self.db.space.job(self.db.headroom());
        self.rollup_rewrites.fetch_add(1, Ordering::SeqCst);
        let mut days = RolledDays::clone(&self.tables.list().rolled);
        let mut cleaned = BTreeSet::new();
        for tombstone in tombstones.iter() {
            let touched = days.days_between(tombstone.start_ms, tombstone.end_ms);
            let touched: Vec<i64> = touched.filter(|(_, day)| u64::from(day.cleaned) <= tombstone.bound).map(|(day, _)| day).collect();
            let mut months: BTreeMap<i64, (i64, i64)> = BTreeMap::new();
            for &day in &touched {
                months.entry(month_of(day)).or_insert((day, day)).1 = day;
            }
            for (month, days_of_month) in months {
                for resolution in Resolution::ALL {
                    for kind in [RollupKind::Buckets, RollupKind::Histograms] {
                        if !should_continue() {
                            return Err(closing());
                        }
                        self.clean_month(&RollupMonth { owner: self.owner, resolution, kind, month }, days_of_month, tombstone, &job)?;
                    }
                }
            }
            cleaned.extend(touched);
        }
        for day in cleaned {
            if let Some(day) = days.0.get_mut(&day) {
                day.cleaned = number;
            }
        }
        self.write_rolled_days(&days)?;
        self.tables.set_rolled(days, &[]);
        Ok(())
    }

    fn clean_month(&self, month: &RollupMonth, (first, last): (i64, i64), tombstone: &Tombstone, job: &DiskJob<'_>) -> Result<()> {
        let rocks = &self.db.rocks;
        let touches = |first_ms: i64, last_ms: i64| tombstone.start_ms <= last_ms && first_ms <= tombstone.end_ms;
        let mut series: Vec<(MetricId, SeriesId)> = {
            let index = self.series.index();
            let metrics = index.metrics();
            tombstone.series.to_vec().into_iter().filter_map(|series| Some((*metrics.get(series as usize)?, series))).collect()
        };
        series.sort_unstable();
        let mut writer = RollupWriter::new(rocks, job, self.owner, first, false);
        let mut scan = rocks.scan(
            FAMILY_ROLLUPS,
            &month.key(RollupPosition { metric: 0, series: 0, day: first }),
            Some(&month.end()),
            Caching::Bypass,
        )?;
        for (metric, series) in series {
            let last_place = RollupPosition { metric, series, day: last };
            scan.seek(&month.key(RollupPosition { day: first, ..last_place }));
            while let Some((key, record)) = scan.item()? {
                let place = place_of(key)?;
                if place > last_place {
                    break;
                }
                match month.kind {
                    RollupKind::Buckets => {
                        let mut buckets = rollup::decode(record, base_of(place.day))?;
                        buckets.retain(|bucket| !touches(bucket.first_ms, bucket.last_ms));
                        writer.replace_buckets(key, place.day, &buckets);
                    }
                    RollupKind::Histograms => {
                        let mut samples = EncodedSamples::default();
                        samples.add(record, base_of(place.day), i64::MIN..=i64::MAX, None)?;
                        samples.rows.retain(|row| !touches(row.time_ms, row.time_ms));
                        writer.replace_histograms(key, place.day, &samples)?;
                    }
                }
                writer.write_if_large()?;
                scan.advance();
            }
        }
        writer.finish()
    }

    fn write_rolled_days(&self, days: &RolledDays) -> Result<()> {
        let mut writer = CatalogWriter::new(&self.db.rocks, self.owner);
        writer.put_record(CatalogRecord::RolledDays, &days.encode());
        writer.finish()
    }

    /// Whether a whole day is past the retention of this resolution.
    fn is_past(&self, day: i64, now_ms: i64, resolution: Resolution) -> bool {
        day < now_ms.saturating_sub(self.db.options.rollups.of(resolution)).div_euclid(DAY_MS)
    }
}

/// False if the work was postponed for lack of disk space.
fn is_done(result: Result<()>) -> Result<bool> {
    result.map(|()| true).or_else(|error| if error.is_no_space() { Ok(false) } else { Err(error) })
}

/// The next series of a day's tables, with its rollups in the resolutions that are `kept`.
fn roll_up_next(
    merged: &mut MergedTables<'_>,
    day: i64,
    kept: [bool; 2],
    should_continue: &dyn Fn() -> bool,
) -> Result<Option<((MetricId, SeriesId), RolledSeries)>> {
    let Some(Next { series, is_whole }) = merged.read_next()? else { return Ok(None) };
    let (mut rolled, check) = (RolledSeries::new(kept), || should_continue().then_some(()).ok_or_else(closing));
    if is_whole {
        check()?;
        rolled.add_floats(&merged.samples.timestamps, &merged.samples.values);
        rolled.add_histograms(&merged.samples.histograms)?;
    } else {
        // A bucket includes its end, so the day's first millisecond is in the last hour of the day before.
        let hour_ms = Resolution::Hour.width_ms();
        for end_ms in (0..=DAY_MS / hour_ms).map(|hour| base_of(day).saturating_add(hour * hour_ms)) {
            let (mut timestamps, mut values) = (Vec::new(), Vec::new());
            merged.read_in_pieces(series, end_ms.saturating_sub(hour_ms - 1)..=end_ms, &mut |piece| {
                check()?;
                timestamps.extend_from_slice(&piece.timestamps);
                values.extend_from_slice(&piece.values);
                rolled.add_histograms(&piece.histograms).map(|()| true)
            })?;
            rolled.add_floats(&timestamps, &values);
        }
    }
    rolled.finish();
    Ok(Some((series, rolled)))
}

/// The days for which a batch's outcome depends on whether they are rolled up.
fn days_that_matter(batch: &BatchReader<'_>) -> Vec<RangeInclusive<i64>> {
    // A day that is deleted as a whole is empty either way.
    let cuts = batch.deletions().iter().flat_map(|deletion| [deletion.start_ms, deletion.end_ms.saturating_add(1)]);
    let mut days: Vec<_> = cuts.filter(|cut_ms| cut_ms.rem_euclid(DAY_MS) != 0).map(|cut_ms| day_of(cut_ms)..=day_of(cut_ms)).collect();
    let mut columns = Columns::default();
    if batch.decode_into(&mut columns).is_ok()
        && let Some((first_ms, last_ms)) = columns.timestamps.iter().min().zip(columns.timestamps.iter().max())
    {
        let before_ms = batch.ha_replicas().map_or(0, |_| HA_REACH_MS);
        let after_ms = if batch.policy() == ConflictPolicy::OnlyNewest { i64::MAX } else { before_ms };
        days.push(day_of(first_ms.saturating_sub(before_ms))..=day_of(last_ms.saturating_add(after_ms)));
    }
    days
}
