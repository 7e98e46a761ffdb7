//! Checks periodically that the replicas of a shard are equal, like etcd's corruption check (ARCHITECTURE.md, decision 7).
//!
//! At each interval a node takes one of the shards that it leads, and writes an entry that names a range of series. Every replica returns a
//! [`Digest`] of these series as of that entry. A replica that differs from a majority fetches the shard again; without a majority the
//! difference is only reported. The next check continues with the next series, as many as can be read within [`BUDGET_MS`].
//!
//! A running hash of applied entries would miss errors in sealing, compaction and snapshots, and reading a whole shard takes hours. The
//! price is that a single wrong sample in a large shard may take days to be found.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use proto::raft as wire;
use storage::batch::Command;
use storage::{Digest, SeriesId};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::cluster::context::NodeContext;
use crate::convert;
use crate::groups::group::Group;
use crate::state_machine::snapshot::blocking;
use crate::transport::network::peer_client;
use crate::transport::peers::Lane;
use crate::types::{EntryAt, GroupId, META_GROUP, NodeId, shard_of};

/// The time for one digest. With three replicas a node computes three each interval: 0.5 % of a core at an interval of one minute.
const BUDGET_MS: u64 = 100;
const SERIES_AT_FIRST: u32 = 64;
/// Series in one check; writes wait while their head samples are copied.
const SERIES_MAX: u32 = 8192;
const TIMEOUT: Duration = Duration::from_secs(10);

/// The series of a shard's next check.
struct Cursor {
    first: SeriesId,
    count: u32,
}

/// Runs until the node closes.
pub async fn run(context: Arc<NodeContext>) {
    let Some(interval) = context.common.settings.consistency_check_interval else { return };
    let mut cursors = BTreeMap::new();
    let checks = async {
        for turn in 0..usize::MAX {
            tokio::time::sleep(interval).await;
            let mut led = context.groups.all();
            led.retain(|group| group.id != META_GROUP && group.leads() && group.voters().len() > 1);
            if let Some(at) = turn.checked_rem(led.len()) {
                check(&context, &led[at], &mut cursors).await;
            }
        }
    };
    context.closing.run_until_cancelled(checks).await;
}

/// Checks the next series of a shard. `None` when no mismatch was found.
async fn check(context: &NodeContext, group: &Group, cursors: &mut BTreeMap<GroupId, Cursor>) -> Option<()> {
    let shard = context.common.engine.shard(shard_of(group.id)?)?;
    let numbered = shard.series_numbered();
    // Start at a random series, or nodes that restart often would always check the same ones.
    let anywhere = || Cursor { first: rand::random_range(0..=numbered.saturating_sub(SERIES_AT_FIRST)), count: SERIES_AT_FIRST };
    let cursor = cursors.entry(group.id).or_insert_with(anywhere);
    let series = cursor.first..cursor.first.saturating_add(cursor.count);
    let command = Command::Digest { series: series.clone() };
    let index = context.proposals.command(shard.id(), &command, Instant::now() + TIMEOUT).await.ok()?.index;

    let (voters, request) = (group.voters(), wire::DigestRequest { group: group.id, index, now_ms: context.time.now_ms() });
    let answers = join_all(voters.iter().map(|&node| async move { Some((node, ask(context, node, request).await?)) })).await;
    let took_ms = answers.iter().flatten().map(|(_, answer)| answer.took_ms).max().unwrap_or(4 * BUDGET_MS);
    let fitting = u64::from(cursor.count) * BUDGET_MS / took_ms.max(1);
    cursor.count = fitting.clamp(1, SERIES_MAX.min(4 * cursor.count).into()) as u32;
    let digests = answers.into_iter().flatten().filter_map(|(node, answer)| Some((node, convert::digest_from_proto(answer)?)));
    let (digests, next) = (Vec::from_iter(digests), if series.end < numbered { series.end } else { 0 });
    if digests.len() < 2 {
        // Or one series that is too large would keep all others from being checked.
        if series.len() == 1 {
            tracing::warn!(shard = shard.id(), series = series.start, "the consistency check skips a series: too few replicas answered");
            cursor.first = next;
        }
        return None;
    }
    context.check_results.lock().checks += 1;

    let found = compare(&digests, voters.len());
    // A replica that is fetched again is checked again on the same series.
    if found.as_ref().is_none_or(|(outvoted, _)| outvoted.is_none()) {
        cursor.first = next;
    }
    let (outvoted, description) = found?;
    let mismatch = wire::Mismatch { group: group.id, index, description };
    context.check_results.lock().report(&mismatch);
    match outvoted {
        Some(node) if node == context.local() => accept_mismatch(context, &mismatch),
        Some(node) => drop(timeout(TIMEOUT, peer_client(&context.common.peers, node, Lane::Control).ok()?.report_mismatch(mismatch)).await),
        None => {}
    }
    Some(())
}

async fn ask(context: &NodeContext, node: NodeId, request: wire::DigestRequest) -> Option<wire::DigestAnswer> {
    if node == context.local() {
        return local_digest(context, request).await;
    }
    let mut client = peer_client(&context.common.peers, node, Lane::Bulk).ok()?;
    Some(timeout(TIMEOUT, client.digest(request)).await.ok()?.ok()?.into_inner())
}

/// Describes a difference, and names the node that differs from a majority if there is one. `None` when all digests are equal.
fn compare(digests: &[(NodeId, Digest)], voters: usize) -> Option<(Option<NodeId>, String)> {
    let mut undecided = None;
    for (node, digest) in digests {
        let others: Vec<_> = digests.iter().filter_map(|(id, other)| Some((id, other, digest.difference(other)?))).collect();
        let Some((other, reference, difference)) = others.first() else { continue };
        let equal = others.iter().filter(|(_, it, its_difference)| its_difference == difference && it.difference(reference).is_none());
        if 2 * equal.count() > voters {
            return Some((Some(*node), format!("node {node} differs from the majority and is fetched anew: {difference}")));
        }
        if reference.difference(digest).is_some() {
            undecided.get_or_insert_with(|| format!("node {node} differs from node {other}, and no majority decides: {difference}"));
        }
    }
    undecided.map(|description| (None, description))
}

/// This node's digest; `None` when its replica lags, is damaged, has not applied that entry itself, or takes too long.
pub async fn local_digest(context: &NodeContext, request: wire::DigestRequest) -> Option<wire::DigestAnswer> {
    let wire::DigestRequest { group, index, now_ms } = request;
    timeout(TIMEOUT, context.groups.get(group)?.wait_applied(EntryAt { term: 0, index })).await.ok()?;
    let engine = &context.common.engine;
    let shard = engine.shard(shard_of(group)?).filter(|shard| !engine.is_damaged(shard.id()))?;
    let begun = Instant::now();
    let ended = CancellationToken::new();
    let _cancel_on_drop = ended.clone().drop_guard();
    let reading = blocking(move || shard.digest(index, now_ms, Some(Arc::new(move || ended.is_cancelled()))));
    let digest = timeout(TIMEOUT, reading).await.ok()?.ok()??;
    Some(convert::digest_to_proto(digest, begun.elapsed().as_millis() as u64))
}

/// Records that this node's replica differs from the majority. Other nodes serve its reads until it is repaired.
pub fn accept_mismatch(context: &NodeContext, mismatch: &wire::Mismatch) {
    let Some(shard) = context.groups.get(mismatch.group).and_then(|group| shard_of(group.id)) else { return };
    let mut results = context.check_results.lock();
    results.report(mismatch);
    results.outvoted.insert(mismatch.group, mismatch.index);
    context.common.engine.report_damage(shard, &mismatch.description);
}

#[cfg(test)]
mod tests {
    use storage::DayDigest;

    use super::*;

    /// A hash of 0 stands for a replica that is rolling the day up.
    fn outvoted(hashes: &[u64], voters: usize) -> Option<Option<NodeId>> {
        let digest = |&hash: &u64| {
            let mut digest = Digest::default();
            digest.parts[0].days.insert(5, DayDigest { series: 1, count: 1, hash });
            digest.pending_days.extend((hash == 0).then_some(5));
            digest
        };
        compare(&(1..).zip(hashes.iter().map(digest)).collect::<Vec<_>>(), voters).map(|(node, _)| node)
    }

    #[test]
    fn replicas_that_had_a_shorter_retention_outvote_nobody() {
        let (mut whole, mut expired) = (Digest::default(), Digest::default());
        whole.parts[0].days.insert(5, DayDigest { series: 1, count: 1, hash: 7 });
        expired.parts[0].expired_ms = 6 * storage::index::DAY_MS;
        assert_eq!(compare(&[(1, expired.clone()), (2, expired.clone()), (3, whole.clone())], 3), None);
        assert!(matches!(compare(&[(1, expired), (2, whole.clone()), (3, whole)], 3), Some((Some(1), _))));
    }

    #[test]
    fn only_a_majority_of_equal_replicas_has_another_one_replaced() {
        assert_eq!(outvoted(&[7, 7, 7], 3), None);
        assert_eq!(outvoted(&[7, 0, 7], 3), None);
        assert_eq!(outvoted(&[8, 7, 7], 3), Some(Some(1)));
        assert_eq!(outvoted(&[7, 7, 8], 3), Some(Some(3)));
        for (hashes, voters) in [(&[7, 8][..], 3), (&[7, 8, 9], 3), (&[7, 8, 0], 3), (&[7, 7, 8], 5)] {
            assert_eq!(outvoted(hashes, voters), Some(None), "{hashes:?} of {voters}");
        }
    }
}
