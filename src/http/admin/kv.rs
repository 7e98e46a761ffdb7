//! `/api/v1/kv/{key}`: small documents, replicated by the meta group, with versions and compare-and-set.
//!
//! A key's version increases with every change and is never reused, even after a deletion. `If-Match: "VERSION"` makes a write or deletion
//! conditional on the version, `If-None-Match: *` on the key being absent; if the condition fails, the response is 412 and nothing changes.
//! Reads are linearizable. A write that returns 503 may have been applied, or may be applied later, at most once.

use std::sync::Arc;

use axum::extract::{Extension, Path, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use raft::MetaAnswer;
use raft::meta::kv::{Expect, KEY_BYTES_MAX, KvChange, KvCondition, KvEntry, VALUE_BYTES_MAX};
use serde_json::json;
use tokio::time::Instant;

use crate::coordination::quota;
use crate::coordination::store::{self, StoreError};
use crate::http::App;
use crate::http::admin::cluster::allow;
use crate::http::admission::Read;
use crate::http::failure::{Failure, Kind};
use crate::http::prometheus::envelope::{ResponseAnnotations, small, success, write_json};
use crate::http::transport::answer;
use crate::http::transport::body::Received;
use crate::http::transport::client::PeerAddress;

/// Keys with this prefix are reserved for the server: rules, silences, alert state.
const RESERVED: &str = "tern/";

/// `GET /api/v1/kv/{key}`
pub async fn read(
    State(app): State<Arc<App>>,
    Extension(peer): Extension<PeerAddress>,
    Path(key): Path<String>,
    read: Read,
) -> Result<Response, Failure> {
    allow(&app, peer)?;
    check_key(&key)?;
    catch_up(&app).await?;
    let entry = app.node.meta().kv.get(&key).cloned();
    let entry = entry.ok_or_else(|| Failure::new(Kind::NotFound, format!("there is no document {key:?}")))?;
    document(read, key, entry).await
}

/// Responds with a document, which is written from the store's own copy while the client reads it.
pub async fn document(read: Read, key: String, entry: Arc<KvEntry>) -> Result<Response, Failure> {
    let version = entry.version;
    let written = success(read, ResponseAnnotations::default(), 1, move |out| {
        let value = std::str::from_utf8(&entry.value).map_err(std::io::Error::other)?;
        write!(out, "{{\"key\":{},\"value\":", json!(key))?;
        write_json(out, &value)?;
        write!(out, ",\"version\":{version}}}")
    });
    Ok(tagged(version, written.await?))
}

/// `PUT /api/v1/kv/{key}`: stores the body, which must be text, as the value.
pub async fn write(
    State(app): State<Arc<App>>,
    Extension(peer): Extension<PeerAddress>,
    Path(key): Path<String>,
    headers: HeaderMap,
    body: Received,
) -> Result<Response, Failure> {
    allow(&app, peer)?;
    check_key(&key)?;
    let conditions = conditions(&key, &headers)?;
    let value = body
        .at_most(VALUE_BYTES_MAX)
        .map_err(|error| Failure::bad_data(format!("the value, of at most {VALUE_BYTES_MAX} bytes: {error}")))?;
    std::str::from_utf8(&value).map_err(|error| Failure::bad_data(format!("the value must be text: {error}")))?;
    change(&app, &key, conditions, KvChange::Put { key: key.clone(), value: value.into() }).await
}

/// `DELETE /api/v1/kv/{key}`: succeeds even if the key does not exist.
pub async fn delete(
    State(app): State<Arc<App>>,
    Extension(peer): Extension<PeerAddress>,
    Path(key): Path<String>,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    allow(&app, peer)?;
    check_key(&key)?;
    let conditions = conditions(&key, &headers)?;
    change(&app, &key, conditions, KvChange::Delete { key: key.clone() }).await
}

/// Waits until this node has applied all earlier writes to the store.
pub async fn catch_up(app: &App) -> Result<(), Failure> {
    let deadline = Instant::now() + app.settings.query.barrier_timeout;
    app.node.meta_barrier(deadline).await.map_err(|error| Failure::new(Kind::Unavailable, error.to_string()))
}

pub async fn change(app: &App, key: &str, conditions: Vec<KvCondition>, change: KvChange) -> Result<Response, Failure> {
    if !quota::has_memory_for_document(&app.node.meta().kv, &change) {
        return Err(Failure::new(Kind::Unavailable, "this node is near its memory_limit; try again, or delete other documents"));
    }
    let deadline = Instant::now() + app.settings.ingest.timeout;
    let answer = store::propose(&app.node, conditions, vec![change], deadline).await.map_err(|error| match error {
        StoreError::Unavailable(text) => Failure::new(Kind::Unavailable, text),
        refused => Failure::bad_data(refused.to_string()),
    })?;
    match answer {
        MetaAnswer::Written { version } => Ok(tagged(version, small(&json!({"key": key, "version": version})))),
        MetaAnswer::Conflict { version, .. } => Ok(conflict(key, version)),
        MetaAnswer::Refused { reason } => Err(Failure::bad_data(reason)),
        other => Err(Failure::new(Kind::Internal, format!("the meta group answered {other:?}"))),
    }
}

fn tagged(version: u64, mut response: Response) -> Response {
    if let Ok(tag) = HeaderValue::try_from(format!("\"{version}\"")) {
        response.headers_mut().insert(header::ETAG, tag);
    }
    response
}

fn conflict(key: &str, version: Option<u64>) -> Response {
    let text = match version {
        Some(version) => format!("{key:?} has version {version}: read it again and decide anew"),
        None => format!("there is no document {key:?}"),
    };
    let body = json!({"status": "error", "errorType": "conflict", "error": text, "data": {"version": version}});
    (StatusCode::PRECONDITION_FAILED, answer::json(body)).into_response()
}

fn check_key(key: &str) -> Result<(), Failure> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte);
    if key.is_empty() || key.len() > KEY_BYTES_MAX || !key.bytes().all(plain) {
        return Err(Failure::bad_data(format!("a key has 1 to {KEY_BYTES_MAX} letters, digits and - _ . /")));
    }
    if key.starts_with(RESERVED) {
        return Err(Failure::bad_data(format!("keys below {RESERVED} are the server's own")));
    }
    Ok(())
}

pub fn conditions(key: &str, headers: &HeaderMap) -> Result<Vec<KvCondition>, Failure> {
    let text = |name| headers.get(name).map(|value: &HeaderValue| value.to_str().unwrap_or_default().trim());
    let expect = match (text(header::IF_MATCH), text(header::IF_NONE_MATCH)) {
        (None, None) => return Ok(Vec::new()),
        (Some(tag), None) => {
            let version = tag.strip_prefix('"').and_then(|tag| tag.strip_suffix('"')).unwrap_or(tag).parse();
            Expect::Version(version.map_err(|_| Failure::bad_data(format!("If-Match must be a version in quotes, not {tag:?}")))?)
        }
        (None, Some("*")) => Expect::Absent,
        _ => return Err(Failure::bad_data("say If-Match: \"VERSION\" or If-None-Match: *, and not both")),
    };
    Ok(vec![KvCondition { key: key.to_string(), expect }])
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;

    use super::*;

    fn conditions_of(pairs: &[(header::HeaderName, &'static str)]) -> Result<Vec<KvCondition>, Failure> {
        conditions("k", &pairs.iter().map(|(name, value)| (name.clone(), HeaderValue::from_static(value))).collect())
    }

    #[test]
    fn conditions_are_read_from_headers_and_nonsense_is_refused() {
        let expected = |expect| vec![KvCondition { key: "k".into(), expect }];
        assert_eq!(conditions_of(&[]).unwrap(), []);
        assert_eq!(conditions_of(&[(header::IF_MATCH, "\"17\"")]).unwrap(), expected(Expect::Version(17)));
        assert_eq!(conditions_of(&[(header::IF_NONE_MATCH, "*")]).unwrap(), expected(Expect::Absent));
        for nonsense in [vec![(header::IF_MATCH, "*")], vec![(header::IF_NONE_MATCH, "\"1\"")]] {
            assert!(conditions_of(&nonsense).is_err(), "{nonsense:?}");
        }
        assert!(conditions_of(&[(header::IF_MATCH, "\"1\""), (header::IF_NONE_MATCH, "*")]).is_err());
    }

    #[tokio::test]
    async fn a_large_document_is_written_while_it_is_read() {
        let (read, value) = (Read::of_test().await, "\"".repeat(VALUE_BYTES_MAX));
        let budget = Arc::clone(&read.delivery.budget);
        let entry = Arc::new(KvEntry { version: 7, value: value.clone().into_bytes() });
        let response = document(read, "k".to_owned(), Arc::clone(&entry)).await.expect("begun");
        // Its text is twice the budget, so the writer waits, with the stored value and no copy.
        assert!((1..=1 << 20).contains(&budget.used()), "{}", budget.used());
        assert_eq!(Arc::strong_count(&entry), 2);
        assert_eq!(response.headers()[header::ETAG], "\"7\"");
        let body = answer::pieces(response).map(|piece| piece.to_vec()).concat().await;
        let body: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
        assert!(body["data"] == json!({"key": "k", "version": 7, "value": value}));
    }

    #[test]
    fn keys_are_plain_paths_outside_the_servers_own() {
        assert!(check_key("team-a/limits.v2").is_ok());
        for bad in ["", "tern/rules", "a b", "\u{e4}", &"k".repeat(KEY_BYTES_MAX + 1)] {
            assert!(check_key(bad).is_err(), "{bad:?}");
        }
    }
}
