//! `/api/v1/admin/tsdb/*`: delete series, clean tombstones, and take a snapshot of this node's data.
//!
//! Disabled unless `web.enable_admin_api` is set, as in Prometheus, and restricted by `web.admin`. Deletion is replicated through the Raft
//! log; the other two calls affect only the node that receives them.

use std::path::PathBuf;
use std::sync::Arc;

use axum::extract::{Extension, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use formats::time_text::{EARLIEST_MS, LATEST_MS};
use model::heap::{self, ReadMemory};
use model::matcher::Matcher;
use model::time_text::rfc3339;
use serde_json::json;
use storage::Deletion;

use crate::clock;
use crate::http::App;
use crate::http::admin::cluster::allow;
use crate::http::admin::deletion;
use crate::http::admission::Read;
use crate::http::enforced_matchers::enforce;
use crate::http::failure::{Failure, Kind};
use crate::http::params::Params;
use crate::http::prometheus::envelope::small;
use crate::http::request;
use crate::http::transport::client::PeerAddress;
use crate::system::blocking::spawn_blocking;

/// The subdirectory of the data directory that holds snapshots.
const SNAPSHOTS: &str = "snapshots";

/// `POST`, `PUT /api/v1/admin/tsdb/delete_series?match[]=&start=&end=`. `extra_label` and `extra_filters[]` narrow it.
pub async fn delete_series(
    State(app): State<Arc<App>>,
    Extension(peer): Extension<PeerAddress>,
    read: Read,
    params: Params,
) -> Result<Response, Failure> {
    permit(&app, peer)?;
    // Ignoring an unreadable time bound or filter would delete too much.
    params.all_readable()?;
    if params.all("match[]").next().is_none() {
        return Err(Failure::bad_data("no match[] parameter provided"));
    }
    let start_ms = params.time("start")?.filter(|&time| time > EARLIEST_MS).unwrap_or(i64::MIN);
    let end_ms = params.time("end")?.filter(|&time| time < LATEST_MS).unwrap_or(i64::MAX);
    if end_ms < start_ms {
        return Err(Failure::bad_data("end timestamp must not be before start time"));
    }
    let memory = Arc::default();
    let parsed = heap::serve_request(Arc::clone(&memory), || false, || selectors_to_delete(&app, &params));
    let selectors = parsed.ok_or_else(|| Failure::new(Kind::Unavailable, ReadMemory::REFUSAL))??;
    deletion::delete(&app, &read.admitted, selectors, start_ms, end_ms).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn selectors_to_delete(app: &App, params: &Params) -> Result<Vec<Vec<Matcher>>, Failure> {
    let mut selectors = request::any_selectors(app, params)?;
    if selectors.iter().any(Vec::is_empty) {
        return Err(Failure::parameter("match[]", "a selector needs at least one matcher; {__name__=~\".*\"} selects everything"));
    }
    enforce(&mut selectors, app, params)?;
    if selectors.iter().any(|selector| selector.len() > Deletion::MATCHERS_MAX) {
        return Err(Failure::bad_data(format!("a selector of a deletion may have at most {} matchers", Deletion::MATCHERS_MAX)));
    }
    Ok(selectors)
}

/// `POST`, `PUT /api/v1/admin/tsdb/clean_tombstones`: removes deleted data from this node's disk.
pub async fn clean_tombstones(State(app): State<Arc<App>>, Extension(peer): Extension<PeerAddress>) -> Result<Response, Failure> {
    permit(&app, peer)?;
    // If one shard's seal does not fit on the disk, cleaning the others can make room for it.
    if let Err(error) = app.node.seal_all().await {
        tracing::warn!(%error, "seal before cleaning tombstones");
    }
    let engine = Arc::clone(&app.engine);
    let samples =
        spawn_blocking(move || engine.clean_tombstones(&|| true).map_err(Failure::internal)).await.map_err(Failure::internal)??;
    tracing::info!(samples, "cleaned tombstones");
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// `POST`, `PUT /api/v1/admin/tsdb/snapshot?skip_head=`: copies this node's data directory to `snapshots/<name>` with hard links. A node
/// can be started with the copy as its `data_dir`. With `skip_head` the head is not sealed first; its samples are in the copy's Raft log.
pub async fn snapshot(State(app): State<Arc<App>>, Extension(peer): Extension<PeerAddress>, params: Params) -> Result<Response, Failure> {
    permit(&app, peer)?;
    let skip_head =
        params.flag("skip_head").map_err(|text| Failure::parameter("skip_head", format!("unable to parse boolean {text:?}")))?;
    if !skip_head.unwrap_or(false) {
        app.node.seal_all().await.map_err(Failure::internal)?;
    }
    let name = snapshot_name(clock::now_ms(), rand::random());
    let folder = app.settings.data_dir.join(SNAPSHOTS);
    // Spawned, so that it completes even if the client disconnects.
    tokio::spawn(write_snapshot(Arc::clone(&app), folder, name.clone())).await.map_err(Failure::internal)??;
    Ok(small(&json!({"name": name})))
}

/// `20171210T211224Z-2be650b6d019eb54`
fn snapshot_name(now_ms: i64, random: u64) -> String {
    let second = now_ms - now_ms.rem_euclid(1000);
    let time: String = rfc3339(second).chars().filter(|c| c.is_ascii_alphanumeric()).collect();
    format!("{time}-{random:016x}")
}

/// Writes under a temporary name and renames when complete.
async fn write_snapshot(app: Arc<App>, folder: PathBuf, name: String) -> Result<(), Failure> {
    let unfinished = folder.join(format!("{name}.unfinished"));
    std::fs::create_dir_all(&unfinished).map_err(Failure::internal)?;
    let copied = app.node.copy_data(&unfinished).await.map_err(Failure::internal);
    let renamed = copied.and_then(|()| std::fs::rename(&unfinished, folder.join(name)).map_err(Failure::internal));
    if renamed.is_err()
        && let Err(error) = std::fs::remove_dir_all(&unfinished)
    {
        tracing::warn!(%error, folder = %unfinished.display(), "remove unfinished snapshot");
    }
    renamed
}

fn permit(app: &App, peer: PeerAddress) -> Result<(), Failure> {
    if !app.settings.web.enable_admin_api {
        return Err(Failure::new(Kind::Forbidden, "admin APIs disabled; set web.enable_admin_api to true"));
    }
    allow(app, peer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_has_a_name_that_sorts_by_time_and_is_safe() {
        assert_eq!(snapshot_name(1_512_940_344_999, 0x2be6_50b6_d019_eb54), "20171210T211224Z-2be650b6d019eb54");
    }
}
