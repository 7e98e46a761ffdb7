//! Proposes the rollup of old days. The leader of a shard names the days in a log entry, so that all replicas aggregate the same samples,
//! and each does the work in the background (`storage/src/shard/roll_up.rs`).
//!
//! Aggregates are written before the samples are deleted, and five-minute ones can be larger than one-minute samples. So on a full disk:
//!
//! - A replica postpones a day whose aggregates do not fit.
//! - Days that became too old *because the operator shortened the retention* get only the aggregates that fit and free space: all, the
//!   hourly ones, or none. The leader decides, so that replicas stay equal. A full disk alone never drops aggregates.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proto::raft as wire;
use storage::batch::Command;
use storage::index::DAY_MS;
use storage::rollup::Resolution;
use storage::{DayBytes, ROLL_UP_DELAY_MS, Shard};
use tokio::time::Instant;

use crate::cluster::context::NodeContext;
use crate::cluster::status;
use crate::groups::group::Group;
use crate::maintenance::expiry;
use crate::meta::agreed_time::AgreedTime;
use crate::meta::observed::CATCH_UP_ENTRIES_MAX;
use crate::space::Space;
use crate::state_machine::snapshot::blocking;
use crate::types::group_of;

const INTERVAL: Duration = Duration::from_secs(1);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(60);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The raw samples of one entry's days take at most 1/N of any replica's free disk space, because a disk may fill up before the next entry.
const FREE_SPACE_DIVISOR: u64 = 8;
/// How long to wait for an unreachable replica after the retention was shortened: it may be restarting, and its disk may be full.
/// A start with ten million series takes a fifth of this.
const RESTART_MS: i64 = 60_000;

/// What this process has seen of a shard's replicas.
#[derive(Default)]
struct SeenReplicas {
    /// Whether one had a full disk. It stays set, or later days would use up the space that earlier ones freed.
    was_full: bool,
    /// Since when the rollup has been waiting for an unreachable replica, in Unix milliseconds.
    absent_since_ms: Option<i64>,
}

/// Runs until the node closes.
pub async fn run(context: Arc<NodeContext>) {
    let mut pause = INTERVAL;
    let mut seen_by_shard: BTreeMap<u32, SeenReplicas> = BTreeMap::new();
    while context.closing.run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
        pause = INTERVAL;
        let is_full = context.common.space.get() != Space::Ample;
        for shard in context.common.engine.shards() {
            let seen = seen_by_shard.entry(shard.id()).or_default();
            seen.was_full |= is_full;
            context.closing.run_until_cancelled(propose_old_days(&context, &shard, seen)).await;
            if !shard.is_to_roll_up() {
                continue;
            }
            let (node, shard) = (Arc::clone(&context), shard.id());
            let roll_up = move || node.common.engine.roll_up(shard, &|| !node.closing.is_cancelled());
            if let Err(error) = blocking(roll_up).await
                && !context.closing.is_cancelled()
            {
                tracing::error!(shard, %error, "roll up old samples");
                pause = PAUSE_AFTER_FAILURE;
            }
        }
    }
}

/// On the shard's leader: proposes the days that are past the retention of this node and of a majority of the replicas, so that a wrong
/// `storage.retention` on one node does not delete the raw samples of the others. `None` when nothing was proposed.
async fn propose_old_days(context: &Arc<NodeContext>, shard: &Arc<Shard>, seen: &mut SeenReplicas) -> Option<()> {
    let group = context.groups.get(group_of(shard.id())).filter(|group| group.leads())?;
    let old_days = |now_ms: i64, age_ms: i64| Some(shard.raw_days_before(first_kept(now_ms, age_ms))).filter(|days| !days.is_empty());
    let own_ms = context.common.engine.roll_up_after_ms()?;
    // Usually there are none, and no peer has to be asked.
    old_days(AgreedTime::of(&context.state())?.expiry_ms(), own_ms)?;
    let shortened_ms = context.common.engine.retention_shortened_ms()?;
    let now_ms = expiry::present_time(context).await?.expiry_ms();
    let (statuses, voters) = (status::of_members(context).await, group.voters());
    let replicas: Vec<&wire::NodeStatus> = voters.iter().filter_map(|node| statuses.get(node)).collect();
    // A replica that keeps no rollups would be left with nothing.
    let mut ages_ms: Vec<i64> = replicas.iter().map(|status| status.roll_up_after_ms).collect::<Option<_>>()?;
    ages_ms.sort_unstable();
    let mut days = old_days(now_ms, own_ms.max(*ages_ms.get(voters.len() / 2)?))?;
    let mut finest = Some(Resolution::FiveMinutes);
    let following: Vec<&wire::NodeStatus> = replicas.into_iter().filter(|status| follows(&group, status)).collect();
    let free = following.iter().filter_map(|status| status.disk_free_bytes).min().unwrap_or(u64::MAX);
    seen.was_full |= following.iter().any(|status| status.disk_full);
    let is_shortened = days[0] < first_kept(shortened_ms, own_ms);
    let is_known = following.iter().filter(|status| status.disk_free_bytes.is_some()).count() == voters.len();
    seen.absent_since_ms = (is_shortened && !is_known).then(|| seen.absent_since_ms.unwrap_or(now_ms).min(now_ms));
    if !seen.was_full && seen.absent_since_ms.is_some_and(|since_ms| now_ms - since_ms < RESTART_MS) {
        return None;
    }
    if is_shortened && seen.was_full {
        days.truncate(1);
        let (measured, day, closing) = (Arc::clone(shard), days[0], context.closing.clone());
        let bytes = blocking(move || measured.day_bytes(day, now_ms, &|| !closing.is_cancelled())).await.ok()?;
        finest = finest_that_frees_space(bytes, free);
        if finest != Some(Resolution::FiveMinutes) {
            let kept = if finest.is_some() { "hourly aggregates only" } else { "no aggregates" };
            tracing::warn!(shard = shard.id(), day, free, ?bytes, "the retention was shortened on a full disk: a day keeps {kept}");
        }
    } else {
        let mut bytes = 0;
        let fitting = days.iter().take_while(|day| {
            bytes += shard.raw_bytes(**day);
            bytes <= free / FREE_SPACE_DIVISOR
        });
        let count = fitting.count();
        days.truncate(count.max(1));
    }
    let command = Command::RollUp { now_ms, days, finest };
    context.proposals.command(shard.id(), &command, Instant::now() + PROPOSE_TIMEOUT).await.ok().map(drop)
}

/// The first day (since 1970) that keeps its raw samples.
fn first_kept(now_ms: i64, age_ms: i64) -> i64 {
    now_ms.saturating_sub(age_ms).saturating_sub(ROLL_UP_DELAY_MS).div_euclid(DAY_MS)
}

/// Whether a new entry would reach this replica. One whose disk is almost exhausted lags, and dropping aggregates would not help it.
fn follows(group: &Group, status: &wire::NodeStatus) -> bool {
    let last = group.applied().unwrap_or(0);
    status.groups.iter().any(|replica| replica.group == group.id && last.saturating_sub(replica.last_index) <= CATCH_UP_ENTRIES_MAX)
}

/// Five-minute aggregates may take half the size of the day's raw samples, hourly ones all of it. Either may take a third of the `free`
/// bytes, which is less than a replica allows ([`storage::Engine::roll_up`]), so that it does not postpone the day.
fn finest_that_frees_space(bytes: DayBytes, free: u64) -> Option<Resolution> {
    let limits = [(Resolution::FiveMinutes, bytes.raw / 2), (Resolution::Hour, bytes.raw)];
    limits.into_iter().find(|(finest, limit)| bytes.rollups_from(Some(*finest)) <= (free / 3).min(*limit)).map(|(finest, _)| finest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_keeps_the_finest_aggregates_that_fit_and_free_room() {
        let finest = |rollups, free| finest_that_frees_space(DayBytes { raw: 1000, rollups }, free);
        assert_eq!(finest([300, 30], 990), Some(Resolution::FiveMinutes));
        assert_eq!(finest([300, 30], 900), Some(Resolution::Hour), "too little free space");
        assert_eq!(finest([1200, 100], u64::MAX), Some(Resolution::Hour), "larger than the samples");
        assert_eq!(finest([300, 30], 80), None);
        assert_eq!(finest([3000, 1001], u64::MAX), None);
    }
}
