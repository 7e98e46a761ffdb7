//! Which shards a query reads from this node's own replicas, decided once. A replica is read only if it is the same one before and after
//! its read barrier: a shard may be moved to this node while a query runs, and a replica that has just been opened is empty. All other
//! shards are read from peers, which apply the same rule.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use proto::raft as wire;
use raft::{Node, ReadError, ShardId};
use storage::Shard;

use crate::config::Consistency;
use crate::query::failure::QueryFailure;
use crate::self_metrics::SelfMetrics;

/// A follower that has not caught up by then is not waited for. Entries can cost it far more than the leader, which has acknowledged them:
/// replicas differ in their disks, and in what they have sealed.
const LAG_MAX: Duration = Duration::from_secs(1);

/// One entry per shard; `None` means the shard is read from a peer. Cheap to clone.
#[derive(Clone)]
pub struct Replicas {
    local: Arc<[Option<Arc<Shard>>]>,
}

impl Replicas {
    /// Passes the read barrier that the consistency level requires. Possibly missing data is reported as warnings.
    pub async fn read_barrier(
        node: &Node,
        consistency: Consistency,
        timeout: Duration,
        metrics: &SelfMetrics,
    ) -> Result<(Replicas, Vec<String>), QueryFailure> {
        let shards = node.shard_map().shard_count();
        if shards == 0 {
            return Err(QueryFailure::Unavailable("the cluster is still forming; try again".to_string()));
        }
        if consistency == Consistency::Eventual {
            // Without a quorum, a damaged replica is the only data available.
            let is_cut_off = !node.hears_majority();
            let what_is_here = |shard| match node.is_damaged(shard) && node.shard_map().holds(node.id(), shard) {
                true => node.shard_skipping_damage(shard).filter(|_| is_cut_off),
                false => full_replica(node, shard),
            };
            let damaged = (0..shards).filter(|shard| is_cut_off && node.is_damaged(*shard)).map(damage_warning);
            let warnings = stale_warnings(node).into_iter().chain(damaged).collect();
            return Ok((Replicas { local: (0..shards).map(what_is_here).collect() }, warnings));
        }
        let start = Instant::now();
        let fresh = join_all((0..shards).map(|shard| async move {
            match node.is_damaged(shard) && node.has_others() {
                // Peers have an intact copy.
                true => Ok(None),
                false => match fresh_replica(node, shard, start + timeout, Some(LAG_MAX)).await {
                    Err(ReadError::Lagging { .. }) if node.shard_map().replicas(shard).len() > 1 => Ok(None),
                    fresh => fresh,
                },
            }
        }))
        .await;
        metrics.query.barrier.observe_since(start);
        let failures: Vec<&ReadError> = fresh.iter().filter_map(|replica| replica.as_ref().err()).collect();
        match failures.is_empty() {
            true => Ok((Replicas { local: fresh.into_iter().map(Result::unwrap_or_default).collect() }, Vec::new())),
            false => {
                let hint = "ask with consistency=eventual for what this node has";
                Err(QueryFailure::Unavailable(format!("{}; {hint}", failures_text(&failures))))
            }
        }
    }

    /// Whether a replica that was considered intact has since been found damaged, while peers may have an intact copy.
    pub fn have_new_damage(&self, node: &Node) -> bool {
        let is_new = |shard: ShardId| self.local(shard).is_some_and(|replica| !replica.skips_damage()) && node.is_damaged(shard);
        node.has_others() && (0..self.shards()).any(is_new)
    }

    pub fn shards(&self) -> u32 {
        self.local.len() as u32
    }

    /// Whether every shard is read locally.
    pub fn are_all_local(&self) -> bool {
        self.local.iter().all(Option::is_some)
    }

    pub fn local(&self, shard: ShardId) -> Option<&Arc<Shard>> {
        self.local.get(shard as usize)?.as_ref()
    }
}

/// The local replica after a read barrier. `None` if there is none or if it was replaced during the barrier, whatever the barrier's result.
/// See [`Node::barrier_within`] for `lag_max`.
pub async fn fresh_replica(
    node: &Node,
    shard: ShardId,
    deadline: Instant,
    lag_max: Option<Duration>,
) -> Result<Option<Arc<Shard>>, ReadError> {
    let Some(before) = full_replica(node, shard) else { return Ok(None) };
    let confirmed = node.barrier_within(shard, deadline.into(), lag_max).await;
    match node.replica(shard).is_some_and(|after| Arc::ptr_eq(&before, &after)) {
        true => confirmed.map(|()| Some(before)),
        false => Ok(None),
    }
}

/// The local replica, unless it is still being filled and not yet in the shard map: peers can respond sooner.
pub fn full_replica(node: &Node, shard: ShardId) -> Option<Arc<Shard>> {
    node.replica(shard).filter(|_| node.shard_map().holds(node.id(), shard))
}

/// The shards that an eventual read serves locally. It reads the others from varying peers.
pub fn read_here(node: &Node) -> Vec<ShardId> {
    (0..node.shard_map().shard_count()).filter(|&shard| !node.is_damaged(shard) && full_replica(node, shard).is_some()).collect()
}

/// A leader that has not heard from a majority for this long is considered partitioned. This covers several heartbeats and any wait for a
/// merely slow disk.
const QUORUM_AGE_MS_MAX: u64 = 1_500;

/// Shards whose local replica has no leader, or is the leader without a quorum.
fn leaderless(node: &Node) -> Vec<ShardId> {
    let groups = node.status().groups.into_iter();
    groups.filter(|group| group.group != raft::META_GROUP && !is_led(group)).map(|group| (group.group - 1) as ShardId).collect()
}

/// Shards of which an eventual read may lack samples.
pub fn incomplete(node: &Node) -> Vec<ShardId> {
    let damaged = (0..node.shard_map().shard_count()).filter(|&shard| !node.hears_majority() && node.is_damaged(shard));
    let mut shards: Vec<ShardId> = leaderless(node).into_iter().chain(damaged).collect();
    shards.sort_unstable();
    shards.dedup();
    shards
}

fn stale_warnings(node: &Node) -> Vec<String> {
    let shards = leaderless(node);
    let warning = || format!("no leader with a majority for {}: the newest samples may be missing (consistency=eventual)", named(&shards));
    (!shards.is_empty()).then(warning).into_iter().collect()
}

/// When most nodes are down, all shards fail the same way; this reports that in one sentence.
fn failures_text(failures: &[&ReadError]) -> String {
    let without_majority = |failure: &&ReadError| match failure {
        ReadError::NoQuorum { shard } => Some(*shard),
        _ => None,
    };
    let shards: Vec<ShardId> = failures.iter().filter_map(without_majority).collect();
    let first = (!shards.is_empty()).then(|| format!("no majority of the replicas of {} can be reached", named(&shards)));
    let others = failures.iter().filter(|failure| without_majority(failure).is_none()).map(ToString::to_string);
    first.into_iter().chain(others).collect::<Vec<_>>().join("; ")
}

/// `shard 3`, `shards 1, 2, 5`
fn named(shards: &[ShardId]) -> String {
    let numbers: Vec<String> = shards.iter().map(ToString::to_string).collect();
    format!("shard{} {}", if numbers.len() > 1 { "s" } else { "" }, numbers.join(", "))
}

fn damage_warning(shard: ShardId) -> String {
    format!("shard {shard} is damaged on this node and no other node answers: the answer lacks what cannot be read (consistency=eventual)")
}

fn is_led(group: &wire::GroupStatus) -> bool {
    let is_cut_off = group.voters.len() > 1 && group.quorum_age_ms.is_some_and(|age_ms| age_ms > QUORUM_AGE_MS_MAX);
    group.leader.is_some() && !(group.role == "leader" && is_cut_off)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_that_fail_alike_are_named_in_one_sentence() {
        let failures = [&ReadError::NoQuorum { shard: 0 }, &ReadError::Lagging { shard: 1 }, &ReadError::NoQuorum { shard: 2 }];
        let expected = "no majority of the replicas of shards 0, 2 can be reached; \
                        the local replica of shard 1 did not catch up before the deadline";
        assert_eq!(failures_text(&failures), expected);
    }

    #[test]
    fn a_leader_that_no_majority_confirms_counts_as_none() {
        let group = |leader, role: &str, voters: u64, quorum_age_ms| wire::GroupStatus {
            leader,
            role: role.to_string(),
            voters: (1..=voters).collect(),
            quorum_age_ms,
            ..wire::GroupStatus::default()
        };
        assert!(is_led(&group(Some(2), "follower", 3, None)));
        assert!(!is_led(&group(None, "candidate", 3, None)));
        assert!(is_led(&group(Some(1), "leader", 3, Some(80))));
        assert!(!is_led(&group(Some(1), "leader", 3, Some(5_000))));
        assert!(is_led(&group(Some(1), "leader", 1, Some(5_000))), "alone it is the majority");
    }
}
