//! Batches read barriers. All callers that wait at the same time share one *round*, whatever groups they read. It costs one request to each
//! peer, which returns its vote and the leader for all groups (`confirmation`). A caller that the round cannot serve soon (a leader is
//! being elected, a peer hangs) moves to the queue of its group, where the leader is asked until it answers. A caller never joins a round
//! that began before its call.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::types::{EntryAt, GroupId};

/// The waiting callers.
#[derive(Default)]
pub struct BarrierQueues {
    round: Mutex<WaiterQueue>,
    groups: Mutex<HashMap<GroupId, WaiterQueue>>,
}

#[derive(Default)]
struct WaiterQueue {
    /// A task serves this queue; new callers wait for its next round.
    served: bool,
    callers: Vec<Waiter>,
}

/// A caller that wants to read a group.
pub struct Waiter {
    pub group: GroupId,
    pub deadline: Instant,
    index: oneshot::Sender<EntryAt>,
}

/// Callers that are served together.
pub struct BarrierRound {
    callers: Vec<Waiter>,
}

/// What a caller has to do besides waiting.
pub enum RoundRole {
    /// Another task runs the round.
    Wait(oneshot::Receiver<EntryAt>),
    /// Serve [`BarrierQueues::next_round`] in a task of its own, then wait.
    Lead(oneshot::Receiver<EntryAt>),
}

impl WaiterQueue {
    /// Returns true if the caller has to start serving the queue.
    fn add(&mut self, callers: impl IntoIterator<Item = Waiter>) -> bool {
        self.callers.extend(callers);
        !std::mem::replace(&mut self.served, true)
    }

    /// The next round; on `None` the serving task must end.
    fn take(&mut self) -> Option<BarrierRound> {
        let callers = std::mem::take(&mut self.callers);
        self.served = !callers.is_empty();
        self.served.then_some(BarrierRound { callers })
    }
}

impl BarrierQueues {
    /// Joins the next round.
    pub fn enter(&self, group: GroupId, deadline: Instant) -> RoundRole {
        let (index, receiver) = oneshot::channel();
        match self.round.lock().add([Waiter { group, deadline, index }]) {
            true => RoundRole::Lead(receiver),
            false => RoundRole::Wait(receiver),
        }
    }

    /// The callers of the next round; on `None` the serving task must end.
    pub fn next_round(&self) -> Option<BarrierRound> {
        self.round.lock().take()
    }

    /// Queues callers that a round could not serve. True: start serving [`Self::next_of_group`].
    pub fn enter_group(&self, group: GroupId, callers: Vec<Waiter>) -> bool {
        self.groups.lock().entry(group).or_default().add(callers)
    }

    /// The queued callers of one group; on `None` the serving task must end.
    pub fn next_of_group(&self, group: GroupId) -> Option<BarrierRound> {
        self.groups.lock().get_mut(&group)?.take()
    }
}

impl BarrierRound {
    /// The groups that are asked for.
    pub fn groups(&self) -> BTreeSet<GroupId> {
        self.callers.iter().map(|caller| caller.group).collect()
    }

    /// Whether all callers have been served.
    pub fn is_empty(&self) -> bool {
        self.callers.is_empty()
    }

    /// When the last caller stops waiting.
    pub fn deadline(&self) -> Instant {
        self.callers.iter().map(|caller| caller.deadline).max().unwrap_or_else(Instant::now)
    }

    /// The group's leader is confirmed: everything acknowledged before the round began is at or below `index`.
    pub fn confirm(&mut self, group: GroupId, index: EntryAt) {
        for caller in self.callers.extract_if(.., |caller| caller.group == group) {
            let _ = caller.index.send(index);
        }
    }

    /// The callers that were not served, by group.
    pub fn into_groups(self) -> BTreeMap<GroupId, Vec<Waiter>> {
        let mut groups: BTreeMap<GroupId, Vec<Waiter>> = BTreeMap::new();
        for caller in self.callers {
            groups.entry(caller.group).or_default().push(caller);
        }
        groups
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn one_serves_and_who_comes_later_waits_for_the_next_round() {
        let barriers = BarrierQueues::default();
        let deadline = Instant::now() + Duration::from_secs(1);
        let RoundRole::Lead(mut first) = barriers.enter(3, deadline) else { panic!("the first leads") };
        let RoundRole::Wait(mut second) = barriers.enter(4, deadline) else { panic!("the second waits") };
        let mut round = barriers.next_round().expect("two callers");
        assert_eq!(round.groups(), BTreeSet::from([3, 4]));
        let RoundRole::Wait(mut late) = barriers.enter(3, deadline) else { panic!("the round is served") };
        round.confirm(3, EntryAt { term: 1, index: 17 });
        assert_eq!(first.try_recv(), Ok(EntryAt { term: 1, index: 17 }));
        assert!(late.try_recv().is_err(), "it asked after the round had begun");
        let left = round.into_groups();
        assert_eq!(left.keys().copied().collect::<Vec<_>>(), [4]);
        for (group, callers) in left {
            assert!(barriers.enter_group(group, callers), "nobody serves the group yet");
        }
        let mut of_group = barriers.next_of_group(4).expect("one caller");
        of_group.confirm(4, EntryAt { term: 1, index: 9 });
        assert!(of_group.is_empty());
        assert_eq!(second.try_recv(), Ok(EntryAt { term: 1, index: 9 }));
        assert!(barriers.next_of_group(4).is_none());
        barriers.next_round().expect("the late one").confirm(3, EntryAt { term: 1, index: 18 });
        assert_eq!(late.try_recv(), Ok(EntryAt { term: 1, index: 18 }));
        assert!(barriers.next_round().is_none());
        assert!(matches!(barriers.enter(3, deadline), RoundRole::Lead(_)), "the work has ended, so the next one leads again");
    }
}
