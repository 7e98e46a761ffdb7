//! Applies a log entry to a shard, deterministically (ARCHITECTURE.md, decision 7).
//!
//! Every replica calls this with the same bytes in the same order and must end up with the same content. So it reads no clock and no
//! randomness, and a bad payload is reported in the outcome, not as an error. Applying an entry again, as replay after a restart does,
//! changes nothing.

use std::sync::Arc;

use crate::batch::{self, BatchReader, Columns, Command, ConflictPolicy, ExemplarTarget};
use crate::cancellation::NEVER;
use crate::error::Error;
use crate::exemplars::{ExemplarBatch, ExemplarsAndMetadata};
use crate::fault::{Result, StorageError};
use crate::head::{SealedValues, Tally};
use crate::histogram;
use crate::labels::{HashKey, SeriesId};
use crate::shard::applied::journal::Skipped;
use crate::shard::applied::{AppliedState, RollUpOrder};
use crate::shard::lookups::filters::Filter;
use crate::shard::state::ShardState;

/// A series' labels are truncated to this length in messages.
const DESCRIPTION_BYTES_MAX: usize = 300;

/// The outcome of one batch of an entry. Valid samples are stored even if others are refused (ARCHITECTURE.md, decision 4).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartOutcome {
    /// Samples that are stored now and were not before, or that replaced another value.
    pub accepted: u64,
    /// Samples that were stored already, with the same value.
    pub duplicates: u64,
    /// Samples refused because another value is stored at their time.
    pub conflicts: u64,
    /// Samples whose series number does not exist: the sender resends them with their labels.
    pub unknown_series: u64,
    /// Samples, also counted above, in an hour for which their series already has an aggregate. The aggregate is not changed.
    pub downsampled: u64,
    /// Series created.
    pub new_series: u64,
    /// Exemplars that are stored now; those that were stored already count too.
    pub exemplars: u64,
    /// Exemplars refused because their series has a newer one.
    pub exemplars_out_of_order: u64,
    /// The series of the first of them.
    pub first_out_of_order: Option<SeriesId>,
    /// Accepted samples that replaced another value.
    pub replaced: u64,
    /// The first of them, with its series, value and time.
    pub first_replacing: Option<Box<str>>,
    /// The first metric whose metadata was refused because the shard has no room for it.
    pub metadata_over_limit: Option<Box<str>>,
    /// A description of the first problem.
    pub first_problem: Option<String>,
}

/// The outcome of one log entry: one for each batch joined in it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EntryOutcome {
    /// In the order of the batches.
    pub parts: Vec<PartOutcome>,
}

/// Buffers that apply keeps between entries.
#[derive(Default)]
pub(crate) struct ApplyScratch {
    columns: Columns,
    numbers: Vec<SeriesId>,
    active_days: Vec<(i64, SeriesId)>,
    /// The earliest time at which the entry changes samples.
    first_ms: Option<i64>,
    /// The skipped samples of the last batch.
    skipped: Option<Skipped>,
    /// The commands of the entry.
    commands: Vec<Command>,
    /// Whether late samples were looked up on disk.
    pub looked_up: bool,
}

impl ShardState {
    /// See [`crate::Shard::record_term`].
    pub fn record_term(&self, index: u64, term: u64) {
        let mut applied = self.series.applied();
        if index > applied.index {
            applied.term = term;
        } else if applied.term != 0 && term > applied.term {
            let detail =
                format!("it ends with entry {} of term {}, and the log has term {term} at entry {index}", applied.index, applied.term);
            self.db.damages.report(self.owner.shard, &StorageError::corrupt("image", detail));
        }
    }

    /// Applies one entry. Errors only for faults of this node.
    pub fn apply(self: &Arc<Self>, index: u64, payload: &[u8], scratch: &mut ApplyScratch) -> Result<EntryOutcome> {
        let key = self.db.hash_key()?;
        let parts = match batch::parts(payload) {
            Ok(parts) => parts,
            Err(error) => return Ok(EntryOutcome { parts: vec![malformed(error)?] }),
        };
        // Locked for the whole entry, so that a seal never writes half an entry.
        let mut exemplars = self.exemplars.lock();
        let mut applied = self.series.applied();
        if index <= applied.index {
            return Ok(EntryOutcome { parts: parts.map(|part| self.already_applied(part, scratch)).collect::<Result<_>>()? });
        }
        scratch.commands.clear();
        let mut outcomes = Vec::with_capacity(parts.len());
        for (position, part) in parts.enumerate() {
            scratch.skipped = Some(Skipped::all());
            outcomes.push(self.apply_part(index, part, &key, &mut exemplars, &mut applied, scratch)?);
            if let Some(skipped) = scratch.skipped.take() {
                applied.journal.record_skipped(index, position, skipped, self.db.options.skipped_bytes_max);
            }
        }
        if let Some(first_ms) = scratch.first_ms.take() {
            self.changes.note(first_ms);
        }
        exemplars.reached(index);
        applied.index = index;
        for command in scratch.commands.drain(..) {
            match command {
                Command::RollUp { now_ms, days, finest } => {
                    // Keep the first command for a day, because other replicas may have executed it already.
                    for day in days {
                        applied.pending_days.entry(day).or_insert(RollUpOrder { index, now_ms, finest });
                    }
                }
                Command::Digest { series } => self.keep_view(series, &applied),
            }
        }
        Ok(EntryOutcome { parts: outcomes })
    }

    /// The outcome of a batch whose entry is already in the image. It is not applied again, because it would be compared with samples that
    /// came later. Samples of a series that does not exist may never have been stored, so they count as unknown and are sent again.
    fn already_applied(&self, part: &[u8], scratch: &mut ApplyScratch) -> Result<PartOutcome> {
        let reader = match BatchReader::parse(part) {
            Ok(reader) => reader,
            Err(error) => return malformed(error),
        };
        if let Err(error) = reader.decode_into(&mut scratch.columns) {
            return malformed(error);
        }
        let index = self.series.index();
        let known = &scratch.columns.targets[reader.new_samples()..];
        let unknown_series = known.iter().filter(|&&series| series >= index.len() || index.removed().contains(series)).count() as u64;
        Ok(PartOutcome { duplicates: reader.len() as u64 - unknown_series, unknown_series, ..PartOutcome::default() })
    }

    fn apply_part(
        self: &Arc<Self>,
        index: u64,
        part: &[u8],
        key: &HashKey,
        exemplars: &mut ExemplarsAndMetadata,
        applied: &mut AppliedState,
        scratch: &mut ApplyScratch,
    ) -> Result<PartOutcome> {
        let reader = match BatchReader::parse(part) {
            Ok(reader) => reader,
            Err(error) => return malformed(error),
        };
        if let Err(error) = reader.decode_into(&mut scratch.columns) {
            return malformed(error);
        }
        let deleted = reader.deletions().iter().map(|deletion| deletion.start_ms);
        let earliest_ms = model::vectorized!(scratch.columns.timestamps.iter().fold(i64::MAX, |earliest, time| earliest.min(*time)));
        let first_ms = (!scratch.columns.is_empty()).then_some(earliest_ms);
        scratch.first_ms = first_ms.into_iter().chain(deleted).chain(scratch.first_ms).min();
        let new_series = self.series.define(reader.definitions(), key, &mut scratch.numbers, |count| self.head.reserve(count));
        for target in &mut scratch.columns.targets[..reader.new_samples()] {
            *target = scratch.numbers[*target as usize];
        }
        let of_exemplars = reader.exemplars().iter().map(|(target, _)| series_of(*target, &scratch.numbers));
        applied.removals.keep(scratch.columns.targets.iter().chain(&scratch.numbers).copied().chain(of_exemplars));
        let tally = self.append(&reader, applied, scratch)?;
        let growth = histogram_growth(&scratch.columns, &tally) + mean_bytes(reader.definitions()) * new_series;
        self.head.growth_on_disk.fetch_add(growth, std::sync::atomic::Ordering::Relaxed);
        let mut outcome = outcome(&tally, new_series);
        outcome.first_problem = outcome.first_problem.or_else(|| tally.first_conflict.map(|first| self.describe_conflict(first)));
        outcome.first_replacing = tally.first_replacing.map(|first| format!("{} at timestamp {}", self.describe(first), first.1).into());
        if let Some(first_ms) = first_ms {
            outcome.downsampled = self.count_downsampled(&scratch.columns, first_ms, &NEVER)?;
            if outcome.accepted > 0 {
                applied.journal.record_stored(index, first_ms);
            }
        }
        self.apply_exemplars(index, &reader, self.series.count(), &scratch.numbers, exemplars, &mut outcome);
        if let Some(removal) = reader.removal() {
            let gone = self.remove_series(removal, key, &mut applied.removals);
            exemplars.forget_series(&gone);
        }
        scratch.commands.extend(reader.command().cloned());
        Ok(outcome)
    }

    /// Names a sample that was refused because its series has another value at its time.
    fn describe_conflict(&self, sample: (SeriesId, i64, u64)) -> String {
        format!("duplicate sample for timestamp {}: {} is refused, the series has another value there", sample.1, self.describe(sample))
    }

    /// `name{label="value"} 17.0`
    fn describe(&self, (series, _, value_bits): (SeriesId, i64, u64)) -> String {
        let (mut metric, mut labels) = (String::new(), String::new());
        for (name, value) in self.series.index().labels_iter(series).into_iter().flatten() {
            match &**name {
                "__name__" => metric = format!("{value:.200}"),
                _ if labels.len() > DESCRIPTION_BYTES_MAX => {}
                _ => labels += &format!("{}{name:.100}={:?}", if labels.is_empty() { "" } else { ", " }, format!("{value:.100}")),
            }
        }
        let value =
            if histogram::is_placeholder(value_bits) { "(a histogram)".to_string() } else { format!("{:?}", f64::from_bits(value_bits)) };
        format!("{metric}{{{labels}}} {value}")
    }

    /// Stores the decoded samples, and notes which of them were skipped.
    fn append(self: &Arc<Self>, reader: &BatchReader<'_>, applied: &mut AppliedState, scratch: &mut ApplyScratch) -> Result<Tally> {
        let kept = match (reader.ha_replicas(), reader.policy()) {
            (Some(replicas), _) => Some(Filter::new(self, &scratch.columns).deduplicate(replicas, Arc::make_mut(&mut applied.ha_tracker))?),
            (None, ConflictPolicy::OnlyNewest) => Some(Filter::new(self, &scratch.columns).only_newest()?),
            (None, _) => None,
        };
        self.series.measure_tracker(&applied.ha_tracker);
        let filtered = kept.as_ref().map_or(0, |kept| scratch.columns.retain(kept));
        scratch.looked_up |= filtered > 0;
        let placeholders = scratch.columns.values.iter_mut().filter(|value| histogram::is_placeholder(value.to_bits()));
        scratch
            .columns
            .histograms
            .iter()
            .zip(placeholders)
            .for_each(|(encoded, placeholder)| *placeholder = histogram::sized_placeholder_of(encoded));
        scratch.active_days.clear();
        let count = self.series.count();
        let tables = self.tables.list();
        let mut look_up = |late: &[(SeriesId, i64)], sealed: &mut SealedValues| {
            scratch.looked_up |= !late.is_empty();
            self.look_up(late, &scratch.columns, reader.policy(), None, sealed)
        };
        let mut tally =
            self.head.append(&scratch.columns, count, reader.policy(), &mut look_up, &tables.tombstones, &mut scratch.active_days)?;
        drop(tables);
        if !scratch.active_days.is_empty() {
            let mut index = self.series.index_mut();
            // Series that are created together follow each other.
            for run in scratch.active_days.chunk_by(|left, right| left.0 == right.0 && left.1 + 1 == right.1) {
                index.mark_active(run[0].0, run[0].1..run[run.len() - 1].1 + 1);
            }
            drop(index);
            self.unsaved.lock().days.extend(scratch.active_days.chunk_by(|left, right| left.0 == right.0).map(|run| run[0].0));
        }
        *if reader.policy() == ConflictPolicy::OnlyNewest { &mut tally.conflicts } else { &mut tally.duplicates } += filtered;
        scratch.skipped = None;
        if filtered > 0 || !tally.skipped.is_empty() {
            let mut is_stored = kept.unwrap_or_else(|| vec![true; reader.len()]);
            let mut appended: Vec<&mut bool> = is_stored.iter_mut().filter(|is_kept| **is_kept).collect();
            tally.skipped.iter().for_each(|&position| *appended[position] = false);
            scratch.skipped = Skipped::of(&is_stored);
        }
        Ok(tally)
    }

    /// Applies a batch's exemplars and metadata, and its deletions, which remove samples as well as exemplars.
    fn apply_exemplars(
        &self,
        index: u64,
        reader: &BatchReader<'_>,
        count: u32,
        numbers: &[SeriesId],
        exemplars: &mut ExemplarsAndMetadata,
        outcome: &mut PartOutcome,
    ) {
        let deleted: Vec<_> = reader.deletions().iter().map(|it| (self.delete(it), it.start_ms, it.end_ms)).collect();
        if deleted.is_empty() && reader.exemplars().is_empty() && reader.metadata().is_empty() {
            return;
        }
        let removed = self.series.index().removed().clone();
        let targets = reader.exemplars().iter().map(|(target, exemplar)| (series_of(*target, numbers), exemplar));
        let tally = exemplars.apply(
            index,
            ExemplarBatch {
                exemplars: &mut targets.filter(|(series, _)| *series < count && !removed.contains(*series)),
                metadata: reader.metadata(),
                deleted: &deleted,
                exemplars_max: self.db.options.exemplars_max,
                metadata_bytes_max: self.db.options.metadata_bytes_max,
            },
        );
        outcome.exemplars = tally.kept;
        outcome.exemplars_out_of_order = tally.out_of_order;
        outcome.first_out_of_order = tally.first_out_of_order;
        outcome.metadata_over_limit = tally.first_over_limit.map(|at| format!("{:.200}", reader.metadata()[at].metric).into());
    }
}

/// The bytes by which a seal may enlarge the histograms that were stored. An integer bucket can take one byte in the head, as a difference
/// to its neighbour, and eight in a chunk.
fn histogram_growth(columns: &Columns, tally: &Tally) -> u64 {
    let positions = (0..columns.len()).filter(|at| histogram::is_placeholder(columns.values[*at].to_bits()));
    let stored = columns.histograms.iter().zip(positions).filter(|(_, at)| tally.skipped.binary_search(at).is_err());
    stored.map(|(encoded, _)| 7 * encoded.len() as u64).sum()
}

fn mean_bytes(label_sets: &[&[u8]]) -> u64 {
    (label_sets.iter().map(|labels| labels.len()).sum::<usize>() / label_sets.len().max(1)) as u64
}

/// The series of an exemplar, by the numbers of the batch's definitions.
fn series_of(target: ExemplarTarget, numbers: &[SeriesId]) -> SeriesId {
    match target {
        ExemplarTarget::Defined(position) => numbers[position as usize],
        ExemplarTarget::Known(series) => series,
    }
}

/// A batch that cannot be decoded is refused by every replica alike. A *newer* format is an error instead: other replicas may understand
/// it, so this node must stop rather than diverge.
fn malformed(error: Error) -> Result<PartOutcome> {
    match error {
        Error::Unsupported { .. } => Err(StorageError::Format(error)),
        error => Ok(PartOutcome { first_problem: Some(error.to_string()), ..PartOutcome::default() }),
    }
}

fn outcome(tally: &Tally, new_series: u64) -> PartOutcome {
    let unknown = tally.first_unknown.map(|series| format!("there is no series {series}"));
    PartOutcome {
        accepted: tally.accepted,
        duplicates: tally.duplicates,
        conflicts: tally.conflicts,
        unknown_series: tally.unknown_series,
        replaced: tally.replaced,
        new_series,
        first_problem: unknown,
        ..PartOutcome::default()
    }
}
