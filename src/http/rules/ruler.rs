//! The ruler API in Mimir's form: `/config/v1/rules[/{namespace}[/{group}]]`, in YAML. Grafana edits rules with it, mimirtool synchronises
//! them. Groups of rule files are listed under their path, so that Grafana does not consider them deleted, and are read-only.

use std::collections::BTreeMap;
use std::sync::Arc;

use alerting::rules::GroupDefinition;
use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use raft::meta::kv::VALUE_BYTES_MAX;
use serde::Serialize;

use super::shown;
use crate::http::App;
use crate::http::failure::Failure;
use crate::http::failure::plain::PlainFailure;
use crate::http::transport::answer;
use crate::http::transport::body::Received;
use crate::rules::EditError;

/// Grafana looks for this exact message to detect whether rules can be edited.
const NO_GROUP: &str = "group does not exist";

/// `GET /config/v1/rules`
pub async fn all(State(app): State<Arc<App>>) -> Result<Response, PlainFailure> {
    yaml(&namespaces(&app, |_| true).await?)
}

/// `GET /config/v1/rules/{namespace}`
pub async fn namespace(State(app): State<Arc<App>>, Path(namespace): Path<String>) -> Result<Response, PlainFailure> {
    yaml(&namespaces(&app, |name| name == namespace).await?)
}

/// `GET /config/v1/rules/{namespace}/{group}`
pub async fn group(State(app): State<Arc<App>>, Path((namespace, name)): Path<(String, String)>) -> Result<Response, PlainFailure> {
    let mut groups = namespaces(&app, |known| known == namespace).await?.remove(&namespace).unwrap_or_default();
    let position = groups.iter().position(|group| group.name == name);
    let position = position.ok_or_else(|| PlainFailure::new(StatusCode::NOT_FOUND, NO_GROUP))?;
    yaml(&groups.swap_remove(position))
}

async fn namespaces(app: &App, is_wanted: impl Fn(&str) -> bool) -> Result<BTreeMap<String, Vec<GroupDefinition>>, Failure> {
    let mut namespaces: BTreeMap<String, Vec<GroupDefinition>> = BTreeMap::new();
    for view in shown::groups(app).await? {
        let id = &view.group.id;
        // A placeholder for a group that this node cannot parse must not be exported and posted back.
        if !is_wanted(&id.namespace) || view.group.error.is_some() {
            continue;
        }
        let mut definition = view.group.definition.clone();
        shown::hide_address(&mut definition.labels);
        definition.rules.iter_mut().for_each(|rule| shown::hide_address(&mut rule.labels));
        namespaces.entry(id.namespace.clone()).or_default().push(definition);
    }
    Ok(namespaces)
}

fn yaml(shown: &impl Serialize) -> Result<Response, PlainFailure> {
    let text = serde_yaml_ng::to_string(shown);
    let text = text.map_err(|error| PlainFailure::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    Ok(([(header::CONTENT_TYPE, "application/yaml")], text).into_response())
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
