//! Starts, updates and stops the scrape loops of this node's targets.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use raft::NodeId;
use scraping::scrape_target::Target;
use tokio::sync::watch;

use super::pools::{Pool, Pools};
use crate::coordination::members::Members;
use crate::scrape::scrape_loop::quota::{QUOTA_BYTES, Quotas};
use crate::scrape::scrape_loop::target_loop::{Assignment, Command, LoopContext, TargetLoop};
use crate::system::memory_limiter;

/// Identifies a target in the cluster by its job and its hash.
pub type TargetId = (String, u64);

/// Memory for the loops of targets that have disappeared. Each waits two intervals, and service discovery can choose the interval.
const GONE_BYTES_MAX: usize = 64 << 20;
/// They also get no more than this fraction of `memory_limit`.
const GONE_MEMORY_SHARE: usize = 32;
/// The accounted size of a loop without its labels and URL. It may be the last one of its quota.
const LOOP_BYTES: usize = (2 << 10) + QUOTA_BYTES;

/// The scrape loops of this node.
pub struct OwnTargets {
    context: Arc<LoopContext>,
    quotas: Arc<Quotas>,
    loops: HashMap<TargetId, Running>,
}

struct Running {
    commands: watch::Sender<Command>,
    target_loop: Arc<TargetLoop>,
    /// The target as it was last discovered.
    target: Arc<Target>,
}

impl OwnTargets {
    pub fn new(context: Arc<LoopContext>, quotas: Arc<Quotas>) -> OwnTargets {
        OwnTargets { context, quotas, loops: HashMap::new() }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&TargetId, &Arc<TargetLoop>)> {
        self.loops.iter().map(|(id, running)| (id, &running.target_loop))
    }

    /// The number of loops of each job that has any.
    pub fn counts(&self) -> HashMap<&str, usize> {
        let mut counts = HashMap::new();
        self.loops.keys().for_each(|(job, _)| *counts.entry(job.as_str()).or_default() += 1);
        counts
    }

    /// Stops all loops without stale markers, because other nodes take the targets over.
    pub fn end_all(&mut self) {
        self.loops.clear();
    }

    /// Makes the loops match the targets and the list of members.
    pub fn adjust(&mut self, pools: &Pools, members: &Members, node: NodeId) {
        let mut listed: HashMap<TargetId, bool> = HashMap::new();
        for (job, pool) in pools {
            for place in 0..pool.active.len() {
                let hash = pool.active[place].hash;
                let is_own = members.scraper(hash) == Some(node);
                if is_own {
                    self.start_or_update((job.clone(), hash), pool, place);
                }
                listed.insert((job.clone(), hash), is_own);
            }
        }
        self.loops.retain(|id, running| match listed.get(id) {
            Some(is_own) => *is_own,
            // The target may come back. Otherwise its loop ends by itself.
            None => {
                running.commands.send_if_modified(|command| {
                    let is_new = matches!(command, Command::Scrape(_));
                    *command = Command::Gone;
                    is_new
                });
                !running.commands.is_closed()
            }
        });
        let gone = self.loops.iter().filter(|(id, _)| !listed.contains_key(id));
        let bytes = |target: &Target| LOOP_BYTES + target.bytes();
        for id in beyond_limit(gone.map(|(id, Running { target, .. })| (target.interval, bytes(target), id.clone())).collect()) {
            // Without stale markers: its series end with the lookback delta.
            self.loops.remove(&id);
        }
        self.quotas.remove_unused();
    }

    fn start_or_update(&mut self, id: TargetId, pool: &Pool, place: usize) {
        let target = &pool.active[place];
        let assignment = Assignment {
            job: Arc::clone(&pool.job),
            target: Arc::clone(target),
            over_limit: pool.exceeds_limit.then_some(pool.active.len() + pool.skipped_count),
        };
        let is_same = |command: &Command| match command {
            Command::Scrape(known) => {
                let same_job = Arc::ptr_eq(&known.job, &assignment.job) && known.over_limit == assignment.over_limit;
                same_job && Arc::ptr_eq(&known.target, &assignment.target)
            }
            Command::Gone => false,
        };
        // Another target with the same hash must not inherit the loop, whose cache has the labels.
        if let Some(running) = self.loops.get_mut(&id).filter(|running| !running.commands.is_closed() && running.target.is_same(target)) {
            running.target = Arc::clone(target);
            if !is_same(&running.commands.borrow()) {
                running.commands.send_replace(Command::Scrape(Arc::new(assignment)));
            }
            return;
        }
        let target_loop = Arc::new(TargetLoop::new(Arc::clone(&self.context), self.quotas.of(&pool.job.config, target), &assignment));
        let (commands, received) = watch::channel(Command::Scrape(Arc::new(assignment)));
        tokio::spawn(Arc::clone(&target_loop).run(received));
        self.loops.insert(id, Running { commands, target_loop, target: Arc::clone(target) });
    }
}

/// Returns the loops that do not fit into [`GONE_BYTES_MAX`], given their intervals and sizes. The shortest intervals are kept.
fn beyond_limit<T: Ord>(mut gone: Vec<(Duration, usize, T)>) -> impl Iterator<Item = T> {
    gone.sort_unstable();
    let (mut total, bytes_max) = (0, memory_limiter::capped(GONE_BYTES_MAX, GONE_MEMORY_SHARE));
    gone.into_iter().filter_map(move |(_, bytes, id)| {
        total += bytes;
        (total > bytes_max).then_some(id)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gone_targets_with_the_longest_intervals_are_given_up_first() {
        let (usual, year) = (Duration::from_secs(15), Duration::from_secs(365 * 86_400));
        let gone = vec![(year, 40 << 20, "second"), (year, 30 << 20, "first"), (usual, LOOP_BYTES, "usual")];
        assert_eq!(beyond_limit(gone).collect::<Vec<_>>(), ["second"]);
    }
}
