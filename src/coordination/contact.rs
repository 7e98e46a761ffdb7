//! Whether this node can trust its copy of the list of [`super::members`].
//!
//! A node that gets no probes from the leader of the meta group may have had its work reassigned. Writes that are not conditional
//! on an epoch, such as `up == 0` and stale markers, must check this first.

use std::time::{Duration, Instant};

use raft::Node;

use super::members::FAILURE_TIMEOUT;
use crate::system::mutex::Mutex;

/// After a gap, changes to the list reach this node up to this much later than the first probe.
const CATCH_UP: Duration = Duration::from_secs(1);

/// This node's contact with the leader of the meta group.
#[derive(Debug, Default)]
pub struct Contact {
    heard: Mutex<Option<Heard>>,
}

#[derive(Clone, Copy, Debug)]
struct Heard {
    /// The first probe after the last gap.
    since: Instant,
    last: Instant,
}

impl Contact {
    /// Records probes as they arrive. Never returns.
    pub async fn follow(&self, node: &Node) {
        let mut contact = node.probes().watch_contact();
        loop {
            contact.borrow_and_update().iter().for_each(|at| self.heard_at(at.into_std()));
            // Cannot fail: the sender lives as long as the node.
            let _ = contact.changed().await;
        }
    }

    fn heard_at(&self, now: Instant) {
        let mut heard = self.heard.lock();
        let before = heard.filter(|before| now.duration_since(before.last) < FAILURE_TIMEOUT);
        *heard = Some(Heard { since: before.map_or(now, |before| before.since), last: now });
    }

    /// Whether the last probe came within [`FAILURE_TIMEOUT`].
    pub fn is_fresh(&self) -> bool {
        self.heard.lock().is_some_and(|heard| heard.last.elapsed() < FAILURE_TIMEOUT)
    }

    /// Whether contact has been continuous since [`CATCH_UP`] before `moment`. A paused process gets a probe as soon as it resumes, but other
    /// nodes may have its work by then.
    pub fn is_fresh_since(&self, moment: Instant) -> bool {
        self.is_fresh() && self.heard.lock().is_some_and(|heard| heard.since + CATCH_UP <= moment)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contact_begins_anew_behind_a_gap() {
        let now = Instant::now();
        let ago = |seconds: f64| now - Duration::from_secs_f64(seconds);
        let contact = Contact::default();
        [20.0, 19.0, 2.0, 1.0, 0.1].into_iter().for_each(|seconds| contact.heard_at(ago(seconds)));
        assert!(contact.is_fresh() && contact.is_fresh_since(ago(0.5)));
        assert!(!contact.is_fresh_since(ago(1.5)), "others may still have this node's work");
        assert!(!contact.is_fresh_since(ago(3.0)) && !contact.is_fresh_since(ago(18.5)));
    }
}
