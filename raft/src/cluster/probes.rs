//! The leader of the meta group probes all members twice a second ([`super::status::of_members`]). The results are published here,
//! so that the server needs no probes of its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use proto::raft as wire;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::types::NodeId;

/// One completed round of probes.
#[derive(Debug)]
pub struct ProbeRound {
    pub ended: Instant,
    /// The members that answered in time, the leader included.
    pub answers: BTreeMap<NodeId, wire::NodeStatus>,
}

/// The probes that this node sends as the leader, and receives otherwise.
#[derive(Default)]
pub struct Probes {
    started: Mutex<Option<Instant>>,
    rounds: watch::Sender<Option<Arc<ProbeRound>>>,
    contact: watch::Sender<Option<Instant>>,
    work: Mutex<wire::WorkStatus>,
}

impl Probes {
    /// When this node last started a round.
    pub fn last_started(&self) -> Option<Instant> {
        *self.started.lock()
    }

    /// The last round that this node completed.
    pub fn watch_rounds(&self) -> watch::Receiver<Option<Arc<ProbeRound>>> {
        self.rounds.subscribe()
    }

    /// When this node last received a probe or, as the leader, answers from a majority.
    pub fn watch_contact(&self) -> watch::Receiver<Option<Instant>> {
        self.contact.subscribe()
    }

    /// Reads or changes the work status that this node reports when probed.
    pub fn work_status<T>(&self, access: impl FnOnce(&mut wire::WorkStatus) -> T) -> T {
        access(&mut self.work.lock())
    }

    pub(crate) fn record_start(&self) {
        *self.started.lock() = Some(Instant::now());
    }

    pub(crate) fn record_round(&self, answers: &BTreeMap<NodeId, wire::NodeStatus>, members: usize) {
        if answers.len() * 2 > members {
            self.record_contact();
        }
        self.rounds.send_replace(Some(Arc::new(ProbeRound { ended: Instant::now(), answers: answers.clone() })));
    }

    pub(crate) fn record_contact(&self) {
        self.contact.send_replace(Some(Instant::now()));
    }
}
