//! Deletes samples that are older than the retention, by the time that the cluster agrees on.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::cluster::context::NodeContext;
use crate::maintenance::series_removal;
use crate::meta::agreed_time::AgreedTime;
use crate::runtime;
use crate::types::META_GROUP;

const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a node that has just started polls for the cluster's time.
const SEARCH_INTERVAL: Duration = Duration::from_millis(50);

/// Follows the cluster's time until the node closes.
pub async fn run(context: Arc<NodeContext>) {
    let mut meta = context.meta.clone();
    let mut known = None;
    let mut removing = None;
    while !context.closing.is_cancelled() {
        if AgreedTime::of(&meta.borrow_and_update()) != known
            && let Some(time) = present_time(&context).await
        {
            known = Some(time);
            context.time.hear(time);
            expire(&context, time).await;
            // Deleting may take minutes, and the cluster's time must be followed meanwhile.
            if removing.as_ref().is_none_or(JoinHandle::is_finished) {
                let context = Arc::clone(&context);
                removing = Some(runtime::spawn(async move {
                    series_removal::run(&context).await;
                }));
            }
        }
        tokio::select! {
            () = context.closing.cancelled() => {}
            _ = meta.changed() => {}
            () = tokio::time::sleep(SEARCH_INTERVAL), if !context.time.is_settled() => {}
        }
    }
}

/// The time that the present leader has committed, if any. A node that was down applies the old times that it missed one by one, so the
/// latest is only certain after a read barrier.
pub(super) async fn present_time(context: &Arc<NodeContext>) -> Option<AgreedTime> {
    let term = context.groups.get(META_GROUP)?.view().term;
    AgreedTime::of(&context.state()).filter(|time| time.term == term)?;
    context.barriers.pass(META_GROUP, Instant::now() + BARRIER_TIMEOUT, None).await.ok()?;
    AgreedTime::of(&context.state()).filter(|time| time.term == term)
}

async fn expire(context: &NodeContext, time: AgreedTime) {
    let now_ms = time.expiry_ms();
    let engine = Arc::clone(&context.common.engine);
    let expired = runtime::blocking(move || engine.expire(now_ms)).await;
    match expired.map_err(std::io::Error::other).and_then(|expired| expired.map_err(std::io::Error::other)) {
        Ok(0) => {}
        Ok(runs) => tracing::info!(runs, "dropped expired samples"),
        Err(error) => tracing::error!(%error, "drop expired samples"),
    }
}
