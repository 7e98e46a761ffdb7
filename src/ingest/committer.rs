//! The last step of a write: commits the batches of a routed request to all their shards in parallel, and merges the outcomes into one
//! report. A write is acknowledged only if every shard has accounted for every sample.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use raft::{EntryAt, Node, WriteConditions, WriteError, Written};
use storage::PartOutcome;
use storage::batch::ConflictPolicy;
use storage::labels::ShardId;

use crate::fairness::Client;
use crate::ingest::budget::WriteMemory;
use crate::ingest::dry_run::{DryRuns, Part, first_part_elsewhere};
use crate::ingest::parsers::Parsers;
use crate::ingest::raw_body::Parser;
use crate::ingest::router::{Admission, FullShards, Routed, Router};
use crate::ingest::series_limit::SeriesLimits;
use crate::ingest::series_reserve::FREE_PART;
use crate::ingest::shard_encoder::{ShardBatch, by_shard};
use crate::ingest::shard_queue::{ShardQueue, Turn};
use crate::ingest::write_report::{
    ShardEntry, WriteFailure, WriteReport, is_accounted, lookup_unanswered, merge, unaccounted, unavailable,
};
use crate::self_metrics::SelfMetrics;
use crate::system::blocking::spawn_blocking;
use crate::system::mutex::Mutex;

/// What a sample counts against its client's rate while seals are behind, beyond its bytes in the batch.
const HEAD_SAMPLE_BYTES: u64 = 8;
/// In its shard's queue a batch weighs at least its bytes divided by this, so that no kind of record is free.
const BYTES_PER_WEIGHT_MAX: u64 = 16;
/// A batch that still waits this long after the leader has named a rate asks again: the seal may be over.
const LEADERS_RATE_TIME: Duration = Duration::from_secs(1);

const LOOKUP_TOO_SLOW: &str =
    "one sample takes too long to compare with stored ones; delete the very large samples of its series near its time";
const SEALS_BEHIND: &str = "this client's samples arrive faster than they are sealed to disk; send fewer, or try again";
const SERIES_FULL: &str = "new series have reached a limit during this write (ingest.series_max, ingest.new_series_max, \
    ingest.series_bytes_max, memory_limit); try again to store the known series";

/// A shard without room for new series is sent its part again, as if so much of the reserve were used: first with the new series that have
/// an allowance, then with none.
const RESERVE_USED_AT_RETRIES: [f64; 2] = [FREE_PART, 1.0];

/// What a shard has stored of its part.
#[derive(Default)]
struct Stored {
    outcome: PartOutcome,
    histograms: u64,
    /// The log entry of the last batch.
    entry: Option<EntryAt>,
}

impl Stored {
    fn add(&mut self, written: Written, histograms: u64) {
        merge(&mut self.outcome, written.outcome);
        (self.histograms, self.entry) = (self.histograms + histograms, Some(written.entry));
    }
}

enum ShardFailure {
    /// See [`WriteError::SeriesFull`].
    LeaderFull,
    /// Another node's replica has reached one of the limits on series since the lookup.
    ReplicaFull,
    Other(WriteFailure),
}

impl From<WriteFailure> for ShardFailure {
    fn from(failure: WriteFailure) -> ShardFailure {
        ShardFailure::Other(failure)
    }
}

impl From<ShardFailure> for WriteFailure {
    fn from(failure: ShardFailure) -> WriteFailure {
        match failure {
            ShardFailure::LeaderFull | ShardFailure::ReplicaFull => WriteFailure::Unavailable(SERIES_FULL.to_owned()),
            ShardFailure::Other(failure) => failure,
        }
    }
}

type ShardResult = (ShardId, Result<Stored, ShardFailure>);

/// Takes the results of the shards that had no room out of `results`.
fn take_full_shards(results: &mut Vec<ShardResult>, reserve_used: f64) -> Option<FullShards> {
    let refuses_backfill = results.iter().any(|(_, result)| matches!(result, Err(ShardFailure::LeaderFull)));
    let full = results.extract_if(.., |(_, result)| matches!(result, Err(ShardFailure::LeaderFull | ShardFailure::ReplicaFull)));
    let shards = Vec::from_iter(full.map(|(shard, _)| shard));
    (!shards.is_empty()).then_some(FullShards { shards, reserve_used, refuses_backfill })
}

/// What all batches of one request have in common.
pub struct Commit<'a> {
    pub client: &'a Client,
    pub memory: &'a Arc<WriteMemory>,
    /// What `memory` held before the batches were encoded.
    pub routed_bytes: usize,
    /// Where they were encoded.
    pub parser: (&'a Parsers, Parser),
    pub conflicts: ConflictPolicy,
    /// Whether a second value for one timestamp counts as a lost sample.
    pub reports_conflicts: bool,
    /// Whether all samples are from one client or target, so that refusing them harms nobody else.
    pub has_one_sender: bool,
}

/// The wait of one batch while seals are behind; see [`ShardQueue::delay`].
struct Delay<'a> {
    queue: &'a ShardQueue,
    client: &'a Client,
    is_large: bool,
    is_exempt: bool,
    bytes: u64,
    own_until: Option<tokio::time::Instant>,
    /// When the leader first named a rate.
    since: Option<Instant>,
}

impl<'a> Delay<'a> {
    fn of(batch: &ShardBatch, queue: &'a ShardQueue, client: &'a Client) -> Delay<'a> {
        let (is_large, bytes) = (batch.is_large(), batch.payload.len() as u64 + HEAD_SAMPLE_BYTES * batch.weight());
        // Rules and all light jobs are one client, so their small writes are exempt.
        Delay { queue, client, is_large, is_exempt: !is_large && *client == Client::Node, bytes, own_until: None, since: None }
    }

    /// Waits for the batch's time at `rate`, or until there is none.
    async fn wait(&mut self, rate: impl Fn() -> Option<u64>) -> Result<(), WriteFailure> {
        if self.is_exempt {
            return Ok(());
        }
        self.queue.delay(self.client, self.is_large, self.bytes, rate, &mut self.own_until).await.ok_or_else(seals_behind)
    }

    /// Waits for at most [`LEADERS_RATE_TIME`], and returns whether that was enough. Fails `timeout` after its first call.
    async fn wait_at_leaders_rate(&mut self, rate: u64, timeout: Duration) -> Result<bool, WriteFailure> {
        let asked = Instant::now();
        if self.since.get_or_insert(asked).elapsed() > timeout {
            return Err(seals_behind());
        }
        let is_recent = || asked.elapsed() < LEADERS_RATE_TIME;
        self.wait(|| is_recent().then_some(rate)).await?;
        Ok(is_recent())
    }
}

fn seals_behind() -> WriteFailure {
    WriteFailure::Unavailable(SEALS_BEHIND.to_owned())
}

/// One per node.
pub struct Committer {
    node: Arc<Node>,
    router: Arc<Router>,
    limits: Arc<SeriesLimits>,
    metrics: Arc<SelfMetrics>,
    dry_runs: DryRuns,
    /// `ingest.timeout`
    timeout: Duration,
    queues: Mutex<HashMap<ShardId, Arc<ShardQueue>>>,
}

impl Committer {
    pub fn new(
        node: Arc<Node>,
        router: Arc<Router>,
        limits: Arc<SeriesLimits>,
        metrics: Arc<SelfMetrics>,
        dry_runs: DryRuns,
        timeout: Duration,
    ) -> Committer {
        Committer { node, router, limits, metrics, dry_runs, timeout, queues: Mutex::default() }
    }

    /// Whether there is memory for new series (`ingest.series_bytes_max`).
    pub fn has_series_memory(&self) -> bool {
        self.limits.reserve_used(&self.node).is_none()
    }

    /// Waits for all shards, even if one fails. After a success, the router caches the request's metadata and new series.
    pub async fn commit(
        &self,
        mut routed: Routed,
        batches: Vec<ShardBatch>,
        commit: &Commit<'_>,
    ) -> Result<(WriteReport, Routed), WriteFailure> {
        let start = Instant::now();
        let shards = by_shard(batches).into_iter().filter_map(|part| Some((part.first()?.shard, part)));
        let mut results = self.commit_shards(&routed, shards, commit).await;
        for reserve_used in RESERVE_USED_AT_RETRIES {
            let Some(full) = take_full_shards(&mut results, reserve_used) else { break };
            let parts;
            (parts, routed) = Box::pin(self.encode_for_full_shards(routed, &full, commit)).await?;
            results.extend(Box::pin(self.commit_shards(&routed, full.shards.into_iter().zip(parts), commit)).await);
        }
        self.metrics.ingest.commit.observe_since(start);
        let mut report = WriteReport { refusals: routed.refusals.clone(), ..WriteReport::default() };
        let mut failure: Option<WriteFailure> = None;
        for (shard, result) in results {
            match result {
                Ok(Stored { mut outcome, histograms, entry }) => {
                    if !commit.reports_conflicts {
                        report.unreported_conflicts += outcome.conflicts;
                        outcome.duplicates += std::mem::take(&mut outcome.conflicts);
                        outcome.first_replacing = None;
                    }
                    routed.explain(shard, &outcome, &mut report.refusals);
                    merge(&mut report.outcome, outcome);
                    report.histograms += histograms;
                    report.entries.extend(entry.map(|entry| ShardEntry { shard, entry }));
                }
                Err(error) => {
                    failure = Some(match failure {
                        None => error.into(),
                        Some(first) => first.and(error.into()),
                    })
                }
            }
        }
        routed.explain_duplicates(report.outcome.duplicates, &mut report.refusals);
        self.count(&report.outcome);
        if let Some(failure) = failure {
            return Err(failure);
        }
        self.router.remember(&mut routed);
        Ok((report, routed))
    }

    async fn commit_shards(
        &self,
        routed: &Routed,
        shards: impl Iterator<Item = (ShardId, Vec<ShardBatch>)>,
        commit: &Commit<'_>,
    ) -> Vec<ShardResult> {
        let commits = Vec::from_iter(shards.map(|(shard, batches)| self.commit_shard(routed, shard, batches, commit)));
        join_all(commits).await
    }

    /// Routes and encodes their parts again, within the client's share of memory and parsers.
    async fn encode_for_full_shards(
        &self,
        mut routed: Routed,
        full: &FullShards,
        commit: &Commit<'_>,
    ) -> Result<(Vec<Vec<ShardBatch>>, Routed), WriteFailure> {
        let Commit { client, memory, routed_bytes, parser: (parsers, parser), conflicts, .. } = *commit;
        memory.resize(routed_bytes)?;
        let (router, shards) = (Arc::clone(&self.router), full.clone());
        let route = move || {
            router.route_for_full_shards(&mut routed, &shards);
            routed
        };
        let mut routed = parsers.run(parser, client, route).await?;
        if !self.router.look_up_elsewhere(&mut routed, Some(full)).await {
            return Err(lookup_unanswered());
        }
        let (router, shards, memory) = (Arc::clone(&self.router), full.clone(), Arc::clone(memory));
        let encode = move || Ok((router.encode_for_full_shards(&mut routed, &shards, conflicts, &memory)?, routed));
        parsers.run(parser, client, encode).await?
    }

    /// Commits a shard's batches in order, so that the later sample of a request wins.
    async fn commit_shard(&self, routed: &Routed, shard: ShardId, batches: Vec<ShardBatch>, commit: &Commit<'_>) -> ShardResult {
        let (mut stored, mut batches, mut has_labels) = (Stored::default(), batches.into_iter(), false);
        let committing = async {
            while let Some(batch) = batches.next() {
                let histograms = batch.histograms;
                let written = match has_labels {
                    false => self.commit_batch(batch, routed.admission(shard), routed.is_backfill, commit).await?,
                    // No lookup has admitted the series that were removed. Only a new request makes one.
                    true => self.commit_batch(batch, Admission::Partial, routed.is_backfill, commit).await.map_err(WriteFailure::from)?,
                };
                match written.outcome.unknown_series {
                    0 => stored.add(written, histograms),
                    _ if has_labels => return Err(unaccounted(shard, &written.outcome).into()),
                    // The shard's whole part is resent, so only that outcome counts.
                    _ => {
                        let again = self.router.encode_again(routed, shard, commit.conflicts, commit.memory).map_err(WriteFailure::from)?;
                        (stored, batches, has_labels) = (Stored::default(), again.into_iter(), true);
                    }
                }
            }
            Ok(stored)
        };
        (shard, committing.await)
    }

    /// Commits a batch, in parts if its lookups take long. Returns the log entry of the last part.
    async fn commit_batch(
        &self,
        batch: ShardBatch,
        admission: Admission,
        is_backfill: bool,
        commit: &Commit<'_>,
    ) -> Result<Written, ShardFailure> {
        let (shard, is_large, mut payload) = (batch.shard, batch.is_large(), batch.payload.clone());
        let queue = Arc::clone(self.queues.lock().entry(shard).or_insert_with(|| Arc::new(ShardQueue::new(self.timeout))));
        let mut delay = Delay::of(&batch, &queue, commit.client);
        let factor = if delay.is_exempt { 1 } else { self.head_growth_factor(shard, &payload).await };
        delay.wait(|| Some(self.node.delayed_write_rate(shard)? / factor)).await?;
        let mut outcome = PartOutcome::default();
        // A dry run on another node adds a third to the cost of a usual write, so it is done only if the leader asks for it.
        let mut has_dry_run = self.node.replica_for_estimates(shard).is_some();
        // Replicas seal at different moments, so the local one does not know the leader's head, or what the leader must read from disk.
        let (mut asks_leader, mut is_slow_at_leader) = (!has_dry_run || !self.node.leads(shard), false);
        // For series with an allowance, only the leader's own limit holds.
        let has_allowances = admission == Admission::Rationed && !is_backfill;
        let series_bytes_max = Some(if has_allowances { usize::MAX } else { self.limits.bytes_max_without_allowance() });
        let conditions = |without_lookups| WriteConditions { without_lookups, series_bytes_max, is_backfill };
        loop {
            let Part { payload: part, has_lookups, is_slow, is_too_slow, rest } = match has_dry_run {
                true => self.first_part(shard, payload.clone(), commit.client.id()).await?,
                false => Part::quick(payload.clone()),
            };
            if is_too_slow && commit.has_one_sender {
                // A sender would drop the whole request after a 400. A scrape is not retried, and is recorded as lost.
                let failure = if commit.client.is_remote() { WriteFailure::Unavailable } else { WriteFailure::Internal };
                return Err(failure(LOOKUP_TOO_SLOW.to_owned()).into());
            }
            // New series count against their limit only once they are applied, so few may be under way.
            let weight = (batch.weight() + batch.label_bytes as u64).max(part.len() as u64 / BYTES_PER_WEIGHT_MAX);
            let turn = self.turn(shard, &queue, weight, is_large || is_slow || is_slow_at_leader, commit).await?;
            if admission == Admission::All && batch.has_many_labels {
                Box::pin(self.check_limits_elsewhere(shard, &turn)).await?;
            }
            let answer = match std::mem::take(&mut asks_leader) {
                true => Some(self.node.write_if(shard, part.clone(), conditions(true), turn.deadline).await),
                false => None,
            };
            let written = match answer {
                Some(Err(WriteError::NeedsLookups)) if !has_lookups => {
                    (is_slow_at_leader, has_dry_run) = (has_dry_run, true);
                    continue;
                }
                Some(Err(WriteError::Delayed { rate })) => {
                    drop(turn);
                    (asks_leader, has_dry_run) = (!delay.wait_at_leaders_rate(rate, self.timeout).await?, true);
                    continue;
                }
                None | Some(Err(WriteError::NeedsLookups)) => {
                    self.node.write_if(shard, part.clone(), conditions(false), turn.deadline).await
                }
                Some(written) => written,
            };
            self.metrics.ingest.batch_bytes.add(part.len() as u64);
            if written == Err(WriteError::SeriesFull) {
                return Err(ShardFailure::LeaderFull);
            }
            let written = written.map_err(unavailable)?;
            queue.committed(turn);
            merge(&mut outcome, written.outcome);
            match rest {
                Some(rest) => payload = rest,
                None if is_accounted(&outcome, batch.samples) => return Ok(Written { outcome, entry: written.entry }),
                None => return Err(unaccounted(shard, &outcome).into()),
            }
        }
    }

    /// For a batch with many labels, on a node that does not look up the shard's series itself. Fails unless a replica has room for new
    /// series: the leader checks only `ingest.series_bytes_max`, and whoever sends many can keep their lookups from being answered.
    async fn check_limits_elsewhere(&self, shard: ShardId, turn: &Turn<'_>) -> Result<(), ShardFailure> {
        let asking = async {
            while self.node.replica_for_lookups(shard).is_none() {
                match self.router.has_room_elsewhere(shard).await {
                    Some(true) => break,
                    Some(false) => return Err(ShardFailure::ReplicaFull),
                    None => tokio::time::sleep(Duration::from_millis(100)).await,
                }
            }
            Ok(())
        };
        let unanswered =
            |_| WriteFailure::Unavailable(format!("no replica of shard {shard} has told in time if new series fit; try again"));
        tokio::select! {
            biased;
            checked = tokio::time::timeout_at(turn.deadline, asking) => checked.map_err(unanswered)?,
            error = self.node.quorum_lost(shard) => Err(unavailable(error).into()),
        }
    }

    /// The dry run of a batch, on this node if it has a replica.
    async fn first_part(&self, shard: ShardId, payload: Bytes, client: u64) -> Result<Part, WriteFailure> {
        if let Some(replica) = self.node.replica_for_estimates(shard) {
            return self.dry_runs.first_part(replica, payload, client).await;
        }
        tokio::select! {
            part = Box::pin(first_part_elsewhere(self.router.peers(), shard, payload, client)) => part,
            error = Box::pin(self.node.quorum_lost(shard)) => Err(unavailable(error)),
        }
    }

    /// What a client's rate is divided by for this batch. 1 while the local replica limits no rates.
    async fn head_growth_factor(&self, shard: ShardId, payload: &Bytes) -> u64 {
        let Some(replica) = self.node.delayed_write_rate(shard).and_then(|_| self.node.replica_for_estimates(shard)) else { return 1 };
        let payload = payload.clone();
        spawn_blocking(move || replica.reader().head_growth_factor(&payload).unwrap_or(1)).await.unwrap_or(1)
    }

    /// Waits until a batch may be committed.
    async fn turn<'q>(
        &self,
        shard: ShardId,
        queue: &'q ShardQueue,
        weight: u64,
        must_queue: bool,
        commit: &Commit<'_>,
    ) -> Result<Turn<'q>, WriteFailure> {
        let waited = tokio::select! {
            biased;
            waited = queue.turn(commit.client, weight, must_queue) => waited,
            // Fail all waiting batches at once, or they would hold write slots that other shards need.
            // In a block, so that only a batch that waits allocates it.
            error = async { Box::pin(self.node.quorum_lost(shard)).await } => return Err(unavailable(error)),
        };
        waited.ok_or_else(|| {
            WriteFailure::Unavailable(format!("shard {shard} has not committed earlier writes in time (ingest.timeout); try again"))
        })
    }

    /// Counts the stored samples in the metrics.
    fn count(&self, outcome: &PartOutcome) {
        let metrics = &self.metrics.ingest;
        metrics.samples_accepted.add(outcome.accepted);
        metrics.samples_duplicate.add(outcome.duplicates);
        metrics.series_created.add(outcome.new_series);
    }
}
