//! Old days become aggregates at the same place of the log on all replicas: the leader of a shard names them in an entry, and each replica does
//! the work in the background (`storage/src/shard/roll_up.rs`).

use std::sync::Arc;
use std::time::Duration;

use storage::Shard;
use storage::batch::Command;
use storage::index::DAY_MS;
use tokio::time::Instant;

use crate::cluster::context::NodeContext;
use crate::cluster::status;
use crate::maintenance::expiry;
use crate::meta::agreed_time::AgreedTime;
use crate::state_machine::snapshot::blocking;
use crate::types::group_of;

const INTERVAL: Duration = Duration::from_secs(1);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(60);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A day is rolled up once all of it has been past the retention for this long, so that the last writes accepted for it are applied.
const SETTLED_MS: i64 = 3_600_000;

/// Runs until the node closes.
pub async fn run(context: Arc<NodeContext>) {
    let mut pause = INTERVAL;
    while context.closing.run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
        pause = INTERVAL;
        for shard in context.common.engine.shards() {
            context.closing.run_until_cancelled(propose_old_days(&context, &shard)).await;
            if !shard.is_to_roll_up() {
                continue;
            }
            let (engine, closing, shard) = (Arc::clone(&context.common.engine), context.closing.clone(), shard.id());
            if let Err(error) = blocking(move || engine.roll_up(shard, &|| !closing.is_cancelled())).await
                && !context.closing.is_cancelled()
            {
                tracing::error!(shard, %error, "roll up old samples");
                pause = PAUSE_AFTER_FAILURE;
            }
        }
    }
}

/// As the shard's leader, names the days that are too old for this node and for a majority of the replicas: one node with a wrong
/// `storage.retention` must not cost the others their raw samples. `None` when nothing was proposed.
async fn propose_old_days(context: &Arc<NodeContext>, shard: &Shard) -> Option<()> {
    let group = context.groups.get(group_of(shard.id())).filter(|group| group.leads())?;
    let old_days = |now_ms: i64, age_ms: i64| {
        let first_kept = now_ms.saturating_sub(age_ms).saturating_sub(SETTLED_MS).div_euclid(DAY_MS);
        Some(shard.raw_days_before(first_kept)).filter(|days| !days.is_empty())
    };
    let own_ms = context.common.engine.roll_up_after_ms()?;
    // Usually there are none, and no peer has to be asked.
    old_days(AgreedTime::of(&context.state())?.expiry_ms(), own_ms)?;
    let now_ms = expiry::present_time(context).await?.expiry_ms();
    let (statuses, voters) = (status::of_members(context).await, group.voters());
    // A replica that keeps no rollups would be left with nothing.
    let mut ages_ms: Vec<i64> =
        voters.iter().filter_map(|node| statuses.get(node)).map(|status| status.roll_up_after_ms).collect::<Option<_>>()?;
    ages_ms.sort_unstable();
    let days = old_days(now_ms, own_ms.max(*ages_ms.get(voters.len() / 2)?))?;
    context.proposals.command(shard.id(), &Command::RollUp { now_ms, days }, Instant::now() + PROPOSE_TIMEOUT).await.ok().map(drop)
}
