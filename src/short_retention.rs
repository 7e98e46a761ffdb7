//! A shorter retention for some series (`storage.retention_by_selector`).
//!
//! The meta leader deletes each expired UTC day of these series through the logs of all shards. So all replicas drop the same samples, by
//! the time that the cluster agrees on. The progress is stored in the meta group, because deleting a day again would make every node
//! rewrite its files. A selector cannot extend the global retention: raise that instead, and shorten it for the other series.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft::{Node, Space};
use serde::{Deserialize, Serialize};
use storage::index::DAY_MS;
use storage::{Deletion, Engine};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::config::BySelector;
use crate::coordination::ownership::Epoch;
use crate::coordination::{quota, store};
use crate::ingest::writer::Writer;
use crate::system::blocking::spawn_blocking;

const KEY: &str = quota::SHORT_RETENTION;
/// How often to check whether a day has expired.
const INTERVAL: Duration = Duration::from_secs(10);
/// A deletion that failed on some shard is repeated on all of them, and each repetition is work for every node.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(600);
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before an expired day is deleted. By then all nodes drop its new samples (`ingest::router`), and those accepted earlier are
/// written.
const MARGIN_MS: i64 = 60_000;
/// How long a deletion must have been due before it runs. It cannot be undone, and a wrong clock is often corrected soon.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// The progress of each rule. A rule with a different retention counts as a new one.
type Progress = BTreeMap<String, Reached>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Reached {
    /// The first millisecond that is not deleted.
    until_ms: i64,
    /// The first deletion of a new rule is repeated once in full: nodes that did not have the rule yet may have accepted old samples
    /// meanwhile.
    is_complete: bool,
    /// The time of the last deletion.
    #[serde(default)]
    at_ms: i64,
}

/// Works until `stop` is cancelled.
pub async fn run(node: Arc<Node>, writer: Arc<Writer>, engine: Arc<Engine>, rules: Vec<BySelector<Duration>>, stop: CancellationToken) {
    if rules.is_empty() {
        return;
    }
    let mut may_delete_from = Instant::now();
    let mut due_since = None;
    let mut cleaned = progress(&node);
    while stop.run_until_cancelled(tokio::time::sleep(INTERVAL)).await.is_some() {
        if node.leads_meta()
            && node.is_time_confirmed()
            && Instant::now() >= may_delete_from
            && let Err(error) = delete_due(&node, &writer, &rules, &mut due_since).await
        {
            tracing::warn!(%error, "failed to apply storage.retention_by_selector");
            may_delete_from = Instant::now() + PAUSE_AFTER_FAILURE;
        }
        // Once a day, each node removes the deleted samples from its own disk.
        let reached = progress(&node);
        if reached == cleaned || node.space() != Space::Ample {
            continue;
        }
        cleaned = reached;
        let (engine, stop) = (Arc::clone(&engine), stop.clone());
        match spawn_blocking(move || engine.clean_tombstones(&|| !stop.is_cancelled())).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => tracing::error!(%error, "clean tombstones"),
            Err(error) => tracing::error!(%error, "clean tombstones"),
        }
    }
}

fn progress(node: &Node) -> Progress {
    store::json(&node.meta().kv, KEY).unwrap_or_default()
}

async fn delete_due(node: &Node, writer: &Writer, rules: &[BySelector<Duration>], due_since: &mut Option<Instant>) -> anyhow::Result<()> {
    let meta = node.meta();
    let progress: Progress = store::json(&meta.kv, KEY).unwrap_or_default();
    let (deletions, reached) = due(rules, &progress, node.earliest_now_ms());
    if reached == progress {
        *due_since = None;
        return Ok(());
    }
    // If a rule is new, all due deletions run without that delay, so that the operator sees its effect.
    let is_new = reached.keys().any(|name| !progress.contains_key(name));
    if !deletions.is_empty() && !is_new && due_since.get_or_insert_with(Instant::now).elapsed() < WAIT_MAX {
        return Ok(());
    }
    for deletion in &deletions {
        writer.delete(writer.deletion_turn().await, deletion).await.map_err(|failure| anyhow::anyhow!("{failure}"))?;
    }
    if !deletions.is_empty() {
        tracing::info!(selectors = deletions.len(), "deleted old samples of series that are kept for a shorter time");
    }
    *due_since = None;
    Epoch::of(&meta.kv, KEY).advance(node, &reached, Vec::new(), Instant::now() + WRITE_TIMEOUT).await?;
    Ok(())
}

/// The deletions that are due, and the progress after them.
fn due(rules: &[BySelector<Duration>], progress: &Progress, now_ms: i64) -> (Vec<Deletion>, Progress) {
    let mut reached = Progress::new();
    let mut deletions = Vec::new();
    for BySelector { selector, matchers, value } in rules {
        let kept_from_ms = now_ms.saturating_sub(value.as_millis() as i64 + MARGIN_MS).div_euclid(DAY_MS) * DAY_MS;
        let name = format!("{selector} {}s", value.as_secs());
        // A clock that went back does not make a day due again.
        let now = match progress.get(&name).copied() {
            // The clock was ahead: samples have since been written to deleted days, and the next deletion removes them.
            Some(before) if before.at_ms > now_ms + MARGIN_MS => Reached { is_complete: false, at_ms: now_ms, ..before },
            Some(before) if before.until_ms >= kept_from_ms => before,
            before => {
                let start_ms = before.filter(|before| before.is_complete).map_or(i64::MIN, |before| before.until_ms);
                deletions.push(Deletion { matchers: matchers.clone(), start_ms, end_ms: kept_from_ms - 1 });
                Reached { until_ms: kept_from_ms, is_complete: before.is_some(), at_ms: now_ms }
            }
        };
        reached.insert(name, now);
    }
    (deletions, reached)
}

#[cfg(test)]
mod tests {
    use model::matcher::Matcher;

    use super::*;

    #[test]
    fn each_day_is_deleted_once() {
        let rule = |name: &str, hours: u64| BySelector {
            selector: name.to_owned(),
            matchers: vec![Matcher::equal("env", name)],
            value: Duration::from_secs(hours * 3600),
        };
        let rules = [rule("dev", 48), rule("ci", 12)];
        let ranges = |deletions: Vec<Deletion>| deletions.iter().map(|one| (one.start_ms, one.end_ms)).collect::<Vec<_>>();
        let noon = 100 * DAY_MS + DAY_MS / 2 + MARGIN_MS;
        let (deletions, reached) = due(&rules, &Progress::new(), noon);
        assert_eq!(ranges(deletions), [(i64::MIN, 98 * DAY_MS - 1), (i64::MIN, 100 * DAY_MS - 1)]);
        for later in [noon, noon + DAY_MS / 2 - 1, noon - MARGIN_MS] {
            let (deletions, unchanged) = due(&rules, &reached, later);
            assert_eq!((ranges(deletions), &unchanged), (vec![], &reached), "{later}");
        }
        let (deletions, reached) = due(&rules, &reached, noon + DAY_MS);
        assert_eq!(
            ranges(deletions),
            [(i64::MIN, 99 * DAY_MS - 1), (i64::MIN, 101 * DAY_MS - 1)],
            "what came before all nodes had the rule"
        );
        let (deletions, reached) = due(&rules, &reached, noon + 2 * DAY_MS);
        assert_eq!(ranges(deletions), [(99 * DAY_MS, 100 * DAY_MS - 1), (101 * DAY_MS, 102 * DAY_MS - 1)]);
        let (deletions, _) = due(&[rule("dev", 72)], &reached, noon + 2 * DAY_MS);
        assert_eq!(ranges(deletions), [(i64::MIN, 99 * DAY_MS - 1)], "another time is another rule");
        let (deletions, back) = due(&rules, &reached, noon + DAY_MS);
        assert_eq!((ranges(deletions), &due(&rules, &back, noon + DAY_MS).1), (vec![], &back), "the clock went back: once is noted");
        let (deletions, _) = due(&rules, &back, noon + 3 * DAY_MS);
        assert_eq!(ranges(deletions), [(i64::MIN, 101 * DAY_MS - 1), (i64::MIN, 103 * DAY_MS - 1)], "what came since goes too");
        let (_, fewer) = due(&rules[..1], &reached, noon);
        assert_eq!(fewer.len(), 1, "a selector that comes back begins anew");
    }
}
