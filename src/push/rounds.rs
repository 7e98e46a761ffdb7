//! The leader of the meta group writes all groups again every `push.interval`, and removes those that are deleted or expired.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use formats::columns::{RefusalCause, SampleColumns};
use futures::StreamExt;
use raft::RateLimitedLog;
use raft::meta::kv::{Kv, KvChange, KvEntry};
use storage::labels::HashKey;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use super::body::shown;
use super::failure::PushFailure;
use super::gateway::{Gateway, HEAD_BYTES, work};
use super::group::{Group, Head};
use super::keys;
use crate::clock;
use crate::coordination::ownership::{Epoch, while_leader};
use crate::fairness::Client;
use crate::ingest::origin::{Origin, Protocol};

/// How often the leader checks whether a round is due or a group has expired.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Groups are batched into writes of about this size.
const WRITE_BYTES: usize = 2 << 20;
/// Groups that are removed from the store at once.
const REMOVALS_AT_ONCE: usize = 8;

/// Which groups a round writes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    All,
    /// Runs between full rounds, so that groups expire on time.
    Expired,
}

impl Scope {
    /// Groups that have changed since the round began are left out: they have later samples.
    fn covers(self, head: &Head, at_ms: i64) -> bool {
        keys::plausible_ms(head.changed_ms, at_ms) < at_ms && (self == Scope::All || head.is_expired(at_ms))
    }
}

/// Runs until `stop` is cancelled.
pub async fn run(gateway: Arc<Gateway>, stop: CancellationToken) {
    stop.run_until_cancelled(while_leader(&gateway.node, || write_rounds(&gateway))).await;
}

/// A new leader starts with a round of all groups.
async fn write_rounds(gateway: &Gateway) {
    // A clock that is ahead would expire groups.
    clock::confirmed().await;
    let warnings = RateLimitedLog::default();
    let mut ticks = tokio::time::interval(CHECK_INTERVAL.min(gateway.settings.interval));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last: Option<Instant> = None;
    loop {
        let now = ticks.tick().await;
        let is_due = last.is_none_or(|last| now - last >= gateway.settings.interval);
        last = if is_due { Some(now) } else { last };
        if let Err(error) = write_round(gateway, if is_due { Scope::All } else { Scope::Expired }).await
            && warnings.is_due()
        {
            tracing::warn!(%error, "failed to write the periodic samples of pushed groups");
        }
    }
}

async fn write_round(gateway: &Gateway, scope: Scope) -> Result<(), PushFailure> {
    let (kv, now_ms) = (Arc::clone(&gateway.node.meta().kv), clock::now_ms());
    let at_ms = now_ms.max(keys::round_ms(&kv, now_ms) + 1);
    let mut epoch = Epoch::of(&kv, keys::ROUND);
    let bytes = Some(kv.len() * HEAD_BYTES);
    let has_groups = move || Ok(kv.list(keys::GROUPS).any(|(_, entry)| scope.covers(&Head::of(&entry.value), at_ms)));
    if !work(&Client::Node, bytes, has_groups).await? {
        return Ok(());
    }
    let deadline = Instant::now() + gateway.timeout;
    epoch.advance(&gateway.node, &at_ms, Vec::new(), deadline).await?;
    let kv = gateway.current(deadline).await?;
    let mut round = work(&Client::Node, bytes, move || Ok(Round::new(&kv, scope, at_ms))).await?;
    let origin = Arc::new(Origin::new(Protocol::Push, Client::Node, "the groups of the push gateway".to_owned()));
    let mut result = Ok(());
    while !round.groups.is_empty() {
        let part;
        (part, round) = work(&Client::Node, Some(round.bytes), move || Ok((round.next_part(), round))).await?;
        // A shard without a leader affects only its own series.
        match gateway.write((&origin).into(), part.columns).await {
            Ok(_) => {
                let settle = |(version, change)| gateway.settle(version, change, Instant::now() + gateway.timeout);
                futures::stream::iter(part.settled).for_each_concurrent(REMOVALS_AT_ONCE, settle).await;
            }
            Err(error) => result = Err(error),
        }
        result = result.and(part.failure.map_or(Ok(()), Err));
    }
    result
}

/// What is left to write at one timestamp.
struct Round {
    at_ms: i64,
    /// The groups with their keys, popped from the end: the most recently changed first, the expired ones last.
    groups: Vec<(String, Arc<KvEntry>)>,
    /// The size of all groups of the round.
    bytes: usize,
    /// Hashes of the series so far. Where two groups have the same series, the later push wins, and the other is recorded as a conflict.
    written: HashSet<u128>,
    hash_key: HashKey,
}

/// One write of a round.
#[derive(Default)]
struct Part {
    columns: SampleColumns,
    /// Changes to make after the write, each with the version that its group must still have.
    settled: Vec<(u64, KvChange)>,
    failure: Option<PushFailure>,
}

impl Round {
    fn new(kv: &Kv, scope: Scope, at_ms: i64) -> Round {
        let heads = kv.list(keys::GROUPS).map(|(key, entry)| (Head::of(&entry.value), key, entry));
        let mut due: Vec<_> = heads.filter(|(head, ..)| scope.covers(head, at_ms)).collect();
        due.sort_by_key(|(head, ..)| (!head.is_expired(at_ms), head.changed_ms));
        let bytes = due.iter().map(|(head, ..)| head.bytes as usize).sum();
        let groups = due.into_iter().map(|(_, key, entry)| (key.to_owned(), Arc::clone(entry))).collect();
        Round { at_ms, groups, bytes, written: HashSet::new(), hash_key: HashKey(rand::random()) }
    }

    fn next_part(&mut self) -> Part {
        let mut part = Part::default();
        while part.columns.bytes() < WRITE_BYTES
            && let Some((key, entry)) = self.groups.pop()
        {
            match self.stage(key, &entry.value, &mut part.columns) {
                Ok(change) => part.settled.extend(change.map(|change| (entry.version, change))),
                Err(failure) => part.failure = Some(failure),
            }
        }
        part
    }

    /// Stages one group, and returns the change to make after it is written.
    fn stage(&mut self, key: String, stored: &[u8], columns: &mut SampleColumns) -> Result<Option<KvChange>, PushFailure> {
        let mut group = Group::decode(stored)?;
        let has_markers = group.has_ended_series();
        for (labels, series) in group.series.iter().filter(|(_, series)| series.has_ended) {
            series.stage(labels, group.head.changed_ms.min(self.at_ms), columns)?;
        }
        group.forget_ended();
        if group.head.is_expired(self.at_ms) {
            group.end_all();
        }
        for (labels, series) in &group.series {
            if self.written.insert(storage::labels::hash(&self.hash_key, labels)) {
                series.stage(labels, self.at_ms, columns)?;
            } else if !series.has_ended {
                columns.refuse(RefusalCause::Conflict, 1, || {
                    format!("two groups have {}, and only the later push counts; delete one, or give them different labels", shown(labels))
                });
            }
        }
        if group.is_gone() {
            return Ok(Some(KvChange::Delete { key }));
        }
        Ok(has_markers.then(|| group.encode()).transpose()?.map(|value| KvChange::Put { key, value }))
    }
}
