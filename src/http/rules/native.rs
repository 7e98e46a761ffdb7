//! `/alerts/rules`: alerts without a configuration file.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde_json::{Value, json};

use super::shown;
use crate::http::App;
use crate::http::admission::Read;
use crate::http::failure::Failure;
use crate::http::failure::native::NativeFailure;
use crate::http::prometheus::envelope;
use crate::http::transport::answer;
use crate::http::transport::body::Received;
use crate::rules::catalog::RuleGroup;
use crate::rules::native_rule::{NativeRule, shown_address};
use crate::rules::{EditError, GroupView};

const BODY_BYTES_MAX: usize = 256 << 10;
const HINT: &str = r#"send {"name": "High error rate", "expr": "sum(rate(http_errors_total[5m]))", "threshold": 5, "for": "5m", "notify": "ops@example.com"}"#;

/// `POST /alerts/rules`
pub async fn create(State(app): State<Arc<App>>, body: Received) -> Result<Response, NativeFailure> {
    let rule = read(&body)?;
    let id = app.rules.add_native(&rule).await.map_err(failure)?;
    Ok(answer::json(json!({"ruleId": id})))
}

/// `GET /alerts/rules`
pub async fn list(State(app): State<Arc<App>>, read: Read) -> Result<Response, NativeFailure> {
    let groups = shown::native_groups(&app).await?;
    let written = envelope::respond(read, envelope::head(), groups.len(), move |out| {
        out.write_all(b"{\"rules\":[")?;
        for (index, view) in groups.iter().enumerate() {
            out.write_all(if index > 0 { b"," } else { b"" })?;
            envelope::write_json(out, &rule_json(&*view.group().map_err(std::io::Error::other)?, view))?;
        }
        out.write_all(b"]}")
    });
    Ok(written.await?)
}

/// `GET /alerts/rules/{id}`
pub async fn one(State(app): State<Arc<App>>, Path(id): Path<String>) -> Result<Response, NativeFailure> {
    for view in shown::native_groups(&app).await? {
        let group = view.group().map_err(Failure::from)?;
        if group.id.name == id
            && let Some(rule) = rule_json(&group, &view)
        {
            return Ok(answer::json(rule));
        }
    }
    Err(failure(EditError::Missing))
}

/// `PUT /alerts/rules/{id}`
pub async fn replace(State(app): State<Arc<App>>, Path(id): Path<String>, body: Received) -> Result<Response, NativeFailure> {
    let rule = read(&body)?;
    app.rules.replace_native(&id, rule).await.map_err(failure)?;
    Ok(answer::json(json!({"ruleId": id})))
}

/// `DELETE /alerts/rules/{id}`
pub async fn delete(State(app): State<Arc<App>>, Path(id): Path<String>) -> Result<StatusCode, NativeFailure> {
    app.rules.delete_native(&id).await.map_err(failure)?;
    Ok(StatusCode::NO_CONTENT)
}

fn read(body: &Received) -> Result<NativeRule, NativeFailure> {
    let body = body.at_most(BODY_BYTES_MAX).map_err(Failure::from)?;
    serde_json::from_slice(&body).map_err(|error| NativeFailure::bad_request(format!("the body is no rule: {error}"), HINT))
}

fn failure(error: EditError) -> NativeFailure {
    match error {
        EditError::Invalid(mistake) => NativeFailure::bad_request(mistake.error, mistake.hint),
        EditError::Foreign(text) => NativeFailure::new(StatusCode::FORBIDDEN, text, "change it where it comes from"),
        EditError::Missing => {
            NativeFailure::new(StatusCode::NOT_FOUND, "there is no such rule", "GET /alerts/rules lists all with their ids")
        }
        EditError::Unavailable(text) => NativeFailure::new(
            StatusCode::SERVICE_UNAVAILABLE,
            text,
            "try again after Retry-After seconds; look first whether it has happened",
        ),
    }
}

/// A native rule as it was submitted, with its id and state. `None` for groups from files or the ruler API.
fn rule_json(group: &RuleGroup, view: &GroupView) -> Option<Value> {
    let mut rule = group.native.clone()?;
    rule.notify = rule.notify.as_deref().map(shown_address);
    shown::hide_address(&mut rule.labels);
    let mut shown = serde_json::to_value(&rule).ok()?;
    let state = view.stored.state.rules.first();
    shown["ruleId"] = group.id.name.as_str().into();
    shown["state"] = match state.filter(|state| state.evaluated_ms.is_some()) {
        Some(state) => state.alert_state().name().into(),
        None => "unknown".into(),
    };
    if let Some(error) = state.and_then(|state| state.error.as_deref()) {
        shown["lastError"] = error.into();
    }
    Some(shown)
}
