//! A node whose disk is nearly full or very slow transfers its leaderships, because a leader has to store every entry of its group.
//!
//! A node that lags in the meta group reports that it is not ready: it cannot serve pushes, or changes to rules and dashboards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use proto::raft::NodeStatus;
use tokio::time::Instant;

use crate::cluster::context::NodeContext;
use crate::cluster::status;
use crate::groups::group::Group;
use crate::meta::observed::CATCH_UP_ENTRIES_MAX;
use crate::space::Space;
use crate::types::{META_GROUP, NodeId};

const INTERVAL: Duration = Duration::from_millis(250);
/// How long a transfer may take before it is retried.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(1);
/// The disk is slow once a write of the log has waited this long while a majority's are quick. It stays so for [`SLOW_DISK_TIME`].
const LOG_DELAY_MAX: Duration = Duration::from_secs(3);
const SLOW_DISK_TIME: Duration = Duration::from_secs(30);
/// A disk is quick if writes of the log wait less than this. An election that needs a slower one takes seconds, and is not worth it.
const QUICK_DELAY_MS_MAX: u64 = 300;
/// How long a follower of the meta group may take to apply a committed entry.
const META_LAG_MAX: Duration = Duration::from_secs(3);

/// Runs until the node closes.
pub async fn run(context: Arc<NodeContext>) {
    let (mut disk, mut lag) = (SlowDisk::default(), Lag::default());
    while context.closing.run_until_cancelled(tokio::time::sleep(INTERVAL)).await.is_some() {
        if disk.is_delayed(context.common.writer.delay()) && are_others_quick(&context).await {
            disk.slow_until = Some(Instant::now() + SLOW_DISK_TIME);
        }
        let is_slow = disk.slow_until.is_some_and(|until| Instant::now() < until);
        match (context.disk_slow.swap(is_slow, Ordering::Relaxed), is_slow) {
            (false, true) => {
                tracing::warn!("the disk takes over {LOG_DELAY_MAX:?} to write the Raft log; other nodes take over this one's work")
            }
            (true, false) => tracing::info!("the disk is fast enough again"),
            _ => {}
        }
        let lags = lag.observe(meta_progress(&context));
        if context.lags_in_meta.swap(lags, Ordering::Relaxed) != lags {
            tracing::warn!(lags, "a node that lags in the meta group is not ready");
        }
        if is_slow || context.common.space.get() != Space::Ample {
            hand_over_all(&context).await;
        }
    }
}

#[derive(Default)]
struct SlowDisk {
    was_delayed: bool,
    slow_until: Option<Instant>,
}

impl SlowDisk {
    /// Whether this `delay` and the one before are too long. One does not suffice: the whole process may have been paused.
    fn is_delayed(&mut self, delay: Duration) -> bool {
        let is_delayed = delay > LOG_DELAY_MAX;
        std::mem::replace(&mut self.was_delayed, is_delayed) && is_delayed
    }
}

async fn are_others_quick(context: &NodeContext) -> bool {
    let Some(meta) = context.groups.get(META_GROUP) else { return false };
    is_majority_quick(&status::group_status(&meta, context.leader_timeout()).voters, &status::of_others(context).await)
}

fn is_majority_quick(voters: &[NodeId], statuses: &BTreeMap<NodeId, NodeStatus>) -> bool {
    let is_quick = |voter: &&NodeId| statuses.get(voter).and_then(|status| status.log_delay_ms).is_some_and(|ms| ms < QUICK_DELAY_MS_MAX);
    voters.iter().filter(is_quick).count() > voters.len() / 2
}

/// A commit index that the replica has not applied yet, and since when it is known.
#[derive(Default)]
struct Lag {
    awaited: Option<(u64, Instant)>,
    lags: bool,
}

impl Lag {
    /// Whether the replica lags. That ends once it has applied a commit index within [`META_LAG_MAX`].
    fn observe(&mut self, (applied, committed): (u64, u64)) -> bool {
        let is_late = self.awaited.is_some_and(|(_, since)| since.elapsed() > META_LAG_MAX);
        if self.awaited.is_none_or(|(index, _)| applied >= index) {
            self.awaited = Some((committed, Instant::now()));
            self.lags &= is_late && applied < committed;
        } else {
            self.lags |= is_late;
        }
        self.lags
    }
}

/// The applied index of a follower, and the commit index of its leader.
fn meta_progress(context: &NodeContext) -> (u64, u64) {
    let Some(meta) = context.groups.get(META_GROUP).filter(|meta| !meta.leads()) else { return (u64::MAX, 0) };
    let committed = meta.raft.metrics().borrow_watched().cluster_committed.map_or(0, |id| id.index());
    (meta.applied().unwrap_or(0), committed)
}

async fn hand_over_all(context: &NodeContext) {
    let led: Vec<Arc<Group>> = context.groups.all().into_iter().filter(|group| group.leads()).collect();
    if led.is_empty() {
        return;
    }
    // A slow disk is better than a full one.
    let is_full = context.common.space.get() != Space::Ample;
    let mut better = status::of_others(context).await;
    better.retain(|_, status| !status.disk_full && (is_full || !status.disk_slow));
    let gains = |group: &&Arc<Group>| is_full || is_majority_quick(&status::group_status(group, context.leader_timeout()).voters, &better);
    futures::future::join_all(led.iter().filter(gains).map(|group| hand_over(context, group, &better))).await;
}

/// Transfers the leadership to one of the `candidates`; does nothing if none has nearly caught up.
async fn hand_over(context: &NodeContext, group: &Group, candidates: &BTreeMap<NodeId, NodeStatus>) {
    let transferee = status::transferee(&status::group_status(group, context.leader_timeout()), candidates);
    let Some((transferee, _)) = transferee.filter(|(_, lag)| *lag <= CATCH_UP_ENTRIES_MAX) else { return };
    tracing::warn!(group = group.id, transferee, "the disk is nearly full or slow; transferring leadership");
    if let Err(error) = group.raft.trigger().transfer_leader(transferee).await {
        tracing::debug!(group = group.id, %error, "failed to transfer leadership");
        return;
    }
    let local = context.local();
    let mut view = group.watch_view();
    let moved = view.wait_for(|(view, _)| view.leader.is_some_and(|leader| leader != local));
    let _ = tokio::time::timeout(HAND_OVER_TIMEOUT, moved).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_two_long_delays_in_a_row_count() {
        let mut disk = SlowDisk::default();
        assert_eq!([9, 0, 4, 5, 0].map(|seconds| disk.is_delayed(Duration::from_secs(seconds))), [false, false, false, true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_lags_until_it_keeps_up_again() {
        let (mut lag, mut seen) = (Lag::default(), String::new());
        for progress in [(0, 1), (1, 2), (2, 9), (3, 20), (4, 30), (9, 40), (40, 41), (41, 42)] {
            seen.push(if lag.observe(progress) { 'L' } else { '.' });
            tokio::time::advance(Duration::from_secs(2)).await;
        }
        assert_eq!(seen, "....LL..");
    }
}
