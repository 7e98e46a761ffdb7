//! Starts, updates and stops the scrape loops of this node's targets.

use std::collections::HashMap;
use std::sync::Arc;

use raft::NodeId;
use tokio::sync::watch;

use super::pools::{Pool, Pools};
use crate::coordination::members::Members;
use crate::scrape::scrape_loop::target_loop::{Assignment, Command, LoopContext, TargetLoop};

/// Identifies a target in the cluster by its job and its hash.
pub type TargetId = (String, u64);

/// The scrape loops of this node.
pub struct OwnTargets {
    context: Arc<LoopContext>,
    loops: HashMap<TargetId, Running>,
}

struct Running {
    commands: watch::Sender<Command>,
    target_loop: Arc<TargetLoop>,
}

impl OwnTargets {
    pub fn new(context: Arc<LoopContext>) -> OwnTargets {
        OwnTargets { context, loops: HashMap::new() }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&TargetId, &Arc<TargetLoop>)> {
        self.loops.iter().map(|(id, running)| (id, &running.target_loop))
    }

    /// The number of loops of a job.
    pub fn count(&self, job: &str) -> usize {
        self.loops.keys().filter(|(name, _)| name == job).count()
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
    }

    fn start_or_update(&mut self, id: TargetId, pool: &Pool, place: usize) {
        let target = &pool.active[place];
        let assignment = Assignment {
            job: Arc::clone(&pool.job),
            target: Arc::clone(target),
            over_limit: pool.exceeds_limit.then_some(pool.active.len()),
        };
        let is_same = |command: &Command| match command {
            Command::Scrape(known) => {
                let same_job = Arc::ptr_eq(&known.job, &assignment.job) && known.over_limit == assignment.over_limit;
                same_job && Arc::ptr_eq(&known.target, &assignment.target)
            }
            Command::Gone => false,
        };
        if let Some(running) = self.loops.get(&id).filter(|running| !running.commands.is_closed()) {
            if !is_same(&running.commands.borrow()) {
                running.commands.send_replace(Command::Scrape(Arc::new(assignment)));
            }
            return;
        }
        let target_loop = Arc::new(TargetLoop::new(Arc::clone(&self.context), &assignment));
        let (commands, received) = watch::channel(Command::Scrape(Arc::new(assignment)));
        tokio::spawn(Arc::clone(&target_loop).run(received));
        self.loops.insert(id, Running { commands, target_loop });
    }
}
