//! The ruler API in Mimir's form: `/config/v1/rules[/{namespace}[/{group}]]`, in YAML. Grafana edits rules with it, mimirtool synchronises
//! them. Groups of rule files are listed under their path, so that Grafana does not consider them deleted, and are read-only.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use raft::meta::kv::VALUE_BYTES_MAX;
use serde::{Serialize, Serializer};

use super::shown;
use crate::http::App;
use crate::http::admission::Read;
use crate::http::failure::Failure;
use crate::http::failure::plain::PlainFailure;
use crate::http::prometheus::envelope;
use crate::http::transport::answer;
use crate::http::transport::body::Received;
use crate::rules::catalog::RuleGroup;
use crate::rules::{EditError, GroupView};

/// Grafana looks for this exact message to detect whether rules can be edited.
const NO_GROUP: &str = "group does not exist";

/// `GET /config/v1/rules`
pub async fn all(State(app): State<Arc<App>>, read: Read) -> Result<Response, PlainFailure> {
    yaml(read, namespaces(&app, |_| true).await?).await
}

/// `GET /config/v1/rules/{namespace}`
pub async fn namespace(State(app): State<Arc<App>>, read: Read, Path(namespace): Path<String>) -> Result<Response, PlainFailure> {
    let namespaces = namespaces(&app, |group| group.id.namespace == namespace).await?;
    yaml(read, namespaces).await
}

/// `GET /config/v1/rules/{namespace}/{group}`
pub async fn group(
    State(app): State<Arc<App>>,
    read: Read,
    Path((namespace, name)): Path<(String, String)>,
) -> Result<Response, PlainFailure> {
    let found = namespaces(&app, |group| group.id.namespace == namespace && group.definition.name == name).await?;
    let group = found.into_values().flatten().next();
    let group = group.ok_or_else(|| PlainFailure::new(StatusCode::NOT_FOUND, NO_GROUP))?;
    yaml(read, group).await
}

/// Serializes to a group's definition without its secrets. Only the group that is being written is copied.
struct RedactedGroup(GroupView);

impl Serialize for RedactedGroup {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut definition = self.0.group().map_err(serde::ser::Error::custom)?.definition.clone();
        shown::hide_address(&mut definition.labels);
        definition.rules.iter_mut().for_each(|rule| shown::hide_address(&mut rule.labels));
        definition.serialize(serializer)
    }
}

async fn namespaces(app: &App, is_wanted: impl Fn(&RuleGroup) -> bool) -> Result<BTreeMap<String, Vec<RedactedGroup>>, Failure> {
    let mut namespaces: BTreeMap<String, Vec<RedactedGroup>> = BTreeMap::new();
    for view in shown::groups(app).await? {
        let group = view.group()?;
        // A placeholder for a group that this node cannot parse must not be exported and posted back.
        if is_wanted(&group) && group.error.is_none() {
            namespaces.entry(group.id.namespace.clone()).or_default().push(RedactedGroup(view));
        }
    }
    Ok(namespaces)
}

async fn yaml(read: Read, shown: impl Serialize + Send + 'static) -> Result<Response, PlainFailure> {
    let head = [(header::CONTENT_TYPE, "application/yaml")].into_response();
    Ok(envelope::respond(read, head, 0, move |out| serde_yaml_ng::to_writer(out, &shown).map_err(std::io::Error::other)).await?)
}

/// `POST /config/v1/rules/{namespace}`: the body is one group.
pub async fn put(State(app): State<Arc<App>>, Path(namespace): Path<String>, body: Received) -> Result<Response, PlainFailure> {
    let body = body.at_most(VALUE_BYTES_MAX).map_err(Failure::from)?;
    let text = String::from_utf8(body.into()).map_err(|error| PlainFailure::bad_request(format!("the group is no text: {error}")))?;
    accepted(app.rules.put_group(&namespace, text).await)
}

/// `DELETE /config/v1/rules/{namespace}/{group}`
pub async fn delete_group(State(app): State<Arc<App>>, Path((namespace, name)): Path<(String, String)>) -> Result<Response, PlainFailure> {
    accepted(app.rules.delete_group(&namespace, &name).await)
}

/// `DELETE /config/v1/rules/{namespace}`
pub async fn delete_namespace(State(app): State<Arc<App>>, Path(namespace): Path<String>) -> Result<Response, PlainFailure> {
    accepted(app.rules.delete_namespace(&namespace).await)
}

fn accepted(done: Result<(), EditError>) -> Result<Response, PlainFailure> {
    done.map_err(|error| match error {
        EditError::Invalid(mistake) => PlainFailure::bad_request(mistake.error),
        EditError::Foreign(text) => PlainFailure::new(StatusCode::FORBIDDEN, text),
        EditError::Missing => PlainFailure::new(StatusCode::NOT_FOUND, NO_GROUP),
        EditError::Unavailable(text) => PlainFailure::new(StatusCode::SERVICE_UNAVAILABLE, text),
    })?;
    Ok((StatusCode::ACCEPTED, answer::json(serde_json::json!({"status": "success"}))).into_response())
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;

    use super::*;

    #[tokio::test]
    async fn a_long_list_is_written_while_it_is_read() {
        let read = Read::of_test().await;
        let budget = Arc::clone(&read.delivery.budget);
        let list = Arc::new(vec!["x".repeat(1000); 3000]);
        let response = yaml(read, Arc::clone(&list)).await.expect("begun");
        assert!((1..=1 << 20).contains(&budget.used()), "{}", budget.used());
        assert_eq!(Arc::strong_count(&list), 2, "the writer waits for the client");
        let body = answer::pieces(response).map(|piece| piece.to_vec()).concat().await;
        assert!(body == serde_yaml_ng::to_string(&list).expect("text").into_bytes());
    }
}
