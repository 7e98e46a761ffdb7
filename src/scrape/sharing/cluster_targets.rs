//! This node's copy of the cluster's jobs and discovered targets.

use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::Notify;

use super::target_list::TargetList;
use crate::scrape::scrape_loop::request::Job;

/// The inputs of [`super::pools::PoolUpdates`].
#[derive(Default)]
pub struct ClusterTargets {
    jobs: ArcSwap<Vec<Arc<Job>>>,
    list: ArcSwap<TargetList>,
    /// Notified when the jobs or the list change.
    pub changed: Notify,
}

impl ClusterTargets {
    pub fn jobs(&self) -> Arc<Vec<Arc<Job>>> {
        self.jobs.load_full()
    }

    pub fn set_jobs(&self, jobs: Vec<Arc<Job>>) {
        self.jobs.store(Arc::new(jobs));
        self.changed.notify_one();
    }

    pub fn list(&self) -> Arc<TargetList> {
        self.list.load_full()
    }

    /// Replaces the list, unless a newer one is known.
    pub fn set_list(&self, list: TargetList) {
        let list = Arc::new(list);
        self.list.rcu(|known| Arc::clone(if list.version > known.version { &list } else { known }));
        self.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::scrape::ListVersion;

    #[test]
    fn a_leader_that_was_replaced_is_not_followed() {
        let cluster_targets = ClusterTargets::default();
        let set = |term, number| {
            cluster_targets.set_list(TargetList { version: ListVersion { term, number }, ..TargetList::default() });
            (cluster_targets.list().version.term, cluster_targets.list().version.number)
        };
        assert_eq!([set(2, 1), set(1, 9), set(3, 1)], [(2, 1), (2, 1), (3, 1)]);
    }
}
