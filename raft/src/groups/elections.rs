//! When a replica may start an election.
//!
//! An election needs two syncs in a row, the candidate's and a voter's. If they take longer than the election timeout, each election would
//! be ended by the next. So after a failed election the replicas back off. Pre-votes keep a partitioned replica from counting failures.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;

use crate::log::log_store::LogStore;
use crate::settings::VOTE_TIMEOUT;
use crate::state_machine::StateMachine;
use crate::types::{NodeId, TypeConfig};

/// A replica that has left the group and rejoins it receives the log from the start, including old memberships. In one of them it may be
/// the only voter, and would elect itself beside the real leader. So it waits until its log is as new as the one that it had.
pub fn may_campaign(log: &LogStore) -> bool {
    log.forgotten() <= log.last_id()
}

/// Enables elections once `replayed` and [`may_campaign`] are true, and suspends them during each backoff. Ends when Raft stops.
pub async fn run(
    raft: openraft::Raft<TypeConfig, StateMachine>,
    log: LogStore,
    replayed: Option<watch::Receiver<bool>>,
    timeout: Duration,
) {
    if let Some(mut replayed) = replayed
        && replayed.wait_for(|has_replayed| *has_replayed).await.is_err()
    {
        return;
    }
    if raft.wait(None).metrics(|_| may_campaign(&log), "caught up with the wiped log").await.is_err() {
        return;
    }
    drop(log);
    let mut metrics = raft.server_metrics();
    let (mut term, mut elections) = (metrics.borrow_watched().vote.leader_id().term, 0);
    let mut resume = tokio::time::Instant::now();
    loop {
        let now = tokio::time::Instant::now();
        let (node, new_term, has_leader) = {
            let seen = metrics.borrow_watched();
            (seen.id, seen.vote.leader_id().term, seen.current_leader.is_some())
        };
        if has_leader {
            (elections, resume) = (0, now);
        } else if new_term > term {
            resume = now + backoff(elections, timeout, node, new_term);
            elections += 1;
        }
        term = new_term;
        raft.runtime_config().elect(resume <= now);
        tokio::select! {
            biased;
            changed = metrics.changed() => if changed.is_err() { return },
            () = tokio::time::sleep_until(resume), if resume > now => {}
        }
    }
}

/// How long an election may take after so many `failed` ones. It differs by node and term, and is at most [`VOTE_TIMEOUT`].
fn backoff(failed: u32, timeout: Duration, node: NodeId, term: u64) -> Duration {
    let Some(doublings) = failed.checked_sub(1) else { return Duration::ZERO };
    let jitter = crc32c::crc32c(&[node.to_le_bytes(), term.to_le_bytes()].concat()) % 1000;
    let least = timeout.saturating_mul(2_u32.saturating_pow(doublings)).min(VOTE_TIMEOUT / 2);
    least + least * jitter / 1000
}
