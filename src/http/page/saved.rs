//! `/api/v1/saved/{kind}/{name}`: saved queries and dashboards, shared by all users. They are stored in the meta group like [`kv`]
//! documents, but need only the read role to read and the write role to change.

use std::sync::{Arc, LazyLock};

use axum::extract::{Path, State};
use axum::http::HeaderMap;
use axum::response::Response;
use raft::meta::kv::{KvChange, VALUE_BYTES_MAX};
use serde_json::json;
use tokio::sync::Mutex;

use crate::fairness::{Client, FairSemaphore};
use crate::http::App;
use crate::http::admin::kv;
use crate::http::admission::Read;
use crate::http::failure::{Failure, Kind};
use crate::http::prometheus::envelope::{ResponseAnnotations, success, write_array};
use crate::http::transport::body::Received;
use crate::system::memory_limiter;

const KINDS: [&str; 2] = ["query", "dashboard"];
/// In bytes of UTF-8. A name may be in any script.
const NAME_BYTES_MAX: usize = 100;
/// Limit on all documents together: the store also holds alert state. Small nodes allow less.
const ALL_BYTES_MAX: usize = 32 << 20;
/// Overhead of a document: its key and its entry in the store.
const DOCUMENT_BYTES: usize = 1 << 10;
const FOLDER: &str = "tern/saved/";

/// The queue for [`WRITING`], which by itself would serve in the order of arrival.
static WRITERS: LazyLock<Arc<FairSemaphore<Client>>> = LazyLock::new(|| FairSemaphore::new(1, usize::MAX));
static WRITING: Mutex<()> = Mutex::const_new(());

/// `GET /api/v1/saved/{kind}`: all of a kind, by name.
pub async fn list(State(app): State<Arc<App>>, read: Read, Path(kind): Path<String>) -> Result<Response, Failure> {
    let folder = key(&kind, "")?;
    kv::catch_up(&app).await?;
    // Only the keys: a slow reader must not keep an old version of the whole store in memory.
    let keys = Vec::from_iter(app.node.meta().kv.list(&folder).map(|(key, _)| key.to_owned()));
    success(read, ResponseAnnotations::default(), 0, move |out| {
        let documents = keys.iter().filter_map(|key| {
            let entry = Arc::clone(app.node.meta().kv.get(key)?);
            let name = decoded(key.strip_prefix(&folder)?)?;
            Some(json!({"key": name, "version": entry.version, "value": String::from_utf8_lossy(&entry.value)}))
        });
        write_array(out, documents)
    })
    .await
}

/// `GET /api/v1/saved/{kind}/{name}`
pub async fn read(State(app): State<Arc<App>>, read: Read, Path((kind, name)): Path<(String, String)>) -> Result<Response, Failure> {
    let key = named(&kind, &name)?;
    kv::catch_up(&app).await?;
    let entry = app.node.meta().kv.get(&key).cloned();
    let entry = entry.ok_or_else(|| Failure::new(Kind::NotFound, format!("there is no {kind} {name:?}")))?;
    kv::document(read, name, entry).await
}

/// `PUT /api/v1/saved/{kind}/{name}`: the body, JSON, becomes the value. `If-Match` and `If-None-Match` as for `kv`.
pub async fn write(
    State(app): State<Arc<App>>,
    read: Read,
    Path((kind, name)): Path<(String, String)>,
    headers: HeaderMap,
    body: Received,
) -> Result<Response, Failure> {
    let key = named(&kind, &name)?;
    let conditions = kv::conditions(&key, &headers)?;
    let value = body
        .at_most(VALUE_BYTES_MAX)
        .map_err(|error| Failure::bad_data(format!("the value, of at most {VALUE_BYTES_MAX} bytes: {error}")))?;
    let _turn = WRITERS.acquire(read.delivery.client).await;
    // One write at a time, or concurrent writes could together exceed the limit.
    let _checked_alone = WRITING.lock().await;
    kv::catch_up(&app).await?;
    let others = app
        .node
        .meta()
        .kv
        .list(FOLDER)
        .filter(|(other, _)| **other != *key)
        .map(|(_, entry)| entry.value.len() + DOCUMENT_BYTES)
        .sum::<usize>();
    let bytes_max = memory_limiter::capped(ALL_BYTES_MAX, 128);
    let grows = app.node.meta().kv.get(&key).is_none_or(|entry| value.len() > entry.value.len());
    if grows && others + value.len() > bytes_max {
        let most = bytes_max >> 20;
        return Err(Failure::bad_data(format!("saved queries and dashboards take {most} MiB together at most; delete some")));
    }
    check_json(&value).map_err(|error| Failure::bad_data(format!("the value must be JSON in UTF-8: {error}")))?;
    kv::change(&app, &name, conditions, KvChange::Put { key, value: value.into() }).await
}

/// `DELETE /api/v1/saved/{kind}/{name}`: succeeds even if the document does not exist.
pub async fn delete(
    State(app): State<Arc<App>>,
    Path((kind, name)): Path<(String, String)>,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    let key = named(&kind, &name)?;
    let conditions = kv::conditions(&key, &headers)?;
    kv::change(&app, &name, conditions, KvChange::Delete { key }).await
}

/// serde_json does not check the encoding of strings that it skips.
fn check_json(value: &[u8]) -> anyhow::Result<serde::de::IgnoredAny> {
    Ok(serde_json::from_str(std::str::from_utf8(value)?)?)
}

fn named(kind: &str, name: &str) -> Result<String, Failure> {
    if name.trim().is_empty() || name.len() > NAME_BYTES_MAX {
        return Err(Failure::bad_data(format!("a name has 1 to {NAME_BYTES_MAX} bytes")));
    }
    key(kind, name)
}

/// Keys allow only a few characters, so the name is hex-encoded.
fn key(kind: &str, name: &str) -> Result<String, Failure> {
    if !KINDS.contains(&kind) {
        return Err(Failure::bad_data(format!("{kind:?} is none of {}", KINDS.join(", "))));
    }
    let name = model::hex::encode(name.as_bytes());
    Ok(format!("{FOLDER}{kind}/{name}"))
}

fn decoded(digits: &str) -> Option<String> {
    String::from_utf8(model::hex::decode(digits)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_that_could_not_be_listed_is_refused() {
        assert!(check_json("[\"Größe\"]".as_bytes()).is_ok() && check_json(b"[\"Gr\xf6\xdfe\"]").is_err() && check_json(b"[").is_err());
    }

    #[test]
    fn names_in_any_script_survive_their_keys() {
        let key = named("query", "Überlast / 1").expect("a name");
        assert!(raft::meta::kv::KEY_BYTES_MAX > "tern/saved/dashboard/".len() + 2 * NAME_BYTES_MAX);
        assert_eq!(decoded(key.strip_prefix("tern/saved/query/").expect("the kind")), Some("Überlast / 1".to_string()));
        for (kind, name) in [("other", "a"), ("query", " "), ("query", &"x".repeat(101))] {
            assert!(named(kind, name).is_err(), "{kind} {name}");
        }
    }
}
