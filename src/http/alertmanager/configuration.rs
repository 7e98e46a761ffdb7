//! `/alertmanager/api/v1/alerts`: the Alertmanager configuration API in Mimir's format, which Grafana edits.
//!
//! Secrets are hidden on read, so an update must supply them again. The configuration may not refer to files: they would be read on the
//! server.

use std::collections::BTreeMap;
use std::sync::Arc;

use alerting::manager::config::setting::HIDDEN;
use alerting::template::PARSED_BYTES_PER_BYTE;
use axum::extract::{Extension, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};

use crate::alertmanager::Document;
use crate::http::App;
use crate::http::admin::cluster::allow;
use crate::http::failure::{Failure, Kind};
use crate::http::transport::body::Received;
use crate::http::transport::client::PeerAddress;
use crate::system::blocking::parse_one_at_a_time;
use crate::system::memory_limiter;

const BODY_BYTES_MAX: usize = 1 << 20;
/// A posted configuration may expand to `memory_limit` divided by this. The meta leader has up to eight copies, printed ones included.
const MEMORY_DIVISOR: usize = 32;
const TOO_LARGE: &str = "memory_limit allows";

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct UserConfig {
    #[serde(default)]
    template_files: BTreeMap<String, String>,
    alertmanager_config: String,
}

/// `GET`: the effective configuration.
pub async fn read(State(app): State<Arc<App>>, Extension(peer): Extension<PeerAddress>) -> Result<Response, Failure> {
    check(&app, peer)?;
    let document = app.alertmanager.configuration().await.map_err(unavailable)?;
    let document = document.ok_or_else(|| Failure::new(Kind::NotFound, "the Alertmanager is not configured"))?;
    let text = parse_one_at_a_time(move || shown(document)).await.map_err(|error| Failure::new(Kind::Internal, error))?;
    Ok(([(header::CONTENT_TYPE, "application/yaml")], text).into_response())
}

/// `POST`: applies the configuration atomically on all nodes.
pub async fn write(State(app): State<Arc<App>>, Extension(peer): Extension<PeerAddress>, body: Received) -> Result<Response, Failure> {
    check(&app, peer)?;
    let body = body.at_most(BODY_BYTES_MAX)?;
    let bytes_max = memory_limiter::limit() / MEMORY_DIVISOR;
    let bytes_max_now = model::heap::reduced_if_scarce(bytes_max);
    let checked = parse_one_at_a_time(move || document(&body, bytes_max_now)).await;
    let document = checked.map_err(|cause| match bytes_max_now < bytes_max && cause.contains(TOO_LARGE) {
        true => Failure::new(Kind::Unavailable, format!("this node has too little free memory for the configuration now: {cause}")),
        false => Failure::bad_data(format!("error validating Alertmanager config: {cause}")),
    })?;
    app.alertmanager.set_configuration(Some(&document)).await.map_err(unavailable)?;
    Ok(StatusCode::CREATED.into_response())
}

/// `DELETE`: afterwards notifications go only to addresses that rules specify.
pub async fn delete(State(app): State<Arc<App>>, Extension(peer): Extension<PeerAddress>) -> Result<Response, Failure> {
    check(&app, peer)?;
    app.alertmanager.set_configuration(None).await.map_err(unavailable)?;
    Ok(StatusCode::OK.into_response())
}

/// Without accounts every client has the required role, so `web.admin` restricts access by address instead.
fn check(app: &App, peer: PeerAddress) -> Result<(), Failure> {
    if app.accounts.is_some() { Ok(()) } else { allow(app, peer) }
}

fn shown(document: Document) -> Result<String, String> {
    let alertmanager_config = document.parse()?.config.print();
    let shown = UserConfig { template_files: document.templates.into_iter().collect(), alertmanager_config };
    serde_yaml_ng::to_string(&shown).map_err(|error| error.to_string())
}

fn document(body: &[u8], bytes_max: usize) -> Result<Document, String> {
    let sent: UserConfig = yaml::from_slice(body).map_err(|error| error.to_string())?;
    if sent.alertmanager_config.contains(HIDDEN) {
        return Err(format!("it holds {HIDDEN}, which stands for a secret that is not shown; write the secret itself"));
    }
    let templates = sent.template_files.into_iter().collect();
    let document = Document { file: "alertmanager_config".to_string(), folder: None, text: sent.alertmanager_config, templates };
    // First, because aliases repeat templates, and a parsed template takes a hundred times its text.
    document.encode()?;
    let check = |bytes: usize| match bytes > bytes_max {
        true => Err(format!(
            "it would take {bytes} bytes of memory, and {TOO_LARGE} {bytes_max}; shorten `global` and the templates, or use fewer \
             receivers and routes"
        )),
        false => Ok(()),
    };
    let template_bytes = PARSED_BYTES_PER_BYTE * document.templates.iter().map(|(_, text)| text.len()).sum::<usize>();
    check(template_bytes)?;
    let config = document.parse()?.config;
    check(template_bytes + config.bytes())?;
    if let Some(unknown) = config.left_out.first() {
        return Err(format!("{}:{unknown}", document.file));
    }
    Ok(document)
}

fn unavailable(cause: String) -> Failure {
    Failure::new(Kind::Unavailable, cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_used_is_refused() {
        let sent =
            |config: &str| serde_yaml_ng::to_string(&UserConfig { template_files: BTreeMap::new(), alertmanager_config: config.into() });
        let document = |config: &str| document(sent(config).expect("text").as_bytes(), usize::MAX);
        assert!(document("route: {receiver: a}\nreceivers: [{name: a}]").is_ok_and(|document| document.folder.is_none()));
        for (config, expected) in [
            ("route: {receiver: b}\nreceivers: [{name: a}]", "alertmanager_config:1:8: undefined receiver"),
            ("route: {receiver: a, priority: 1}\nreceivers: [{name: a}]", "field priority not found"),
            ("route: {receiver: a}\nreceivers: [{name: a, webhook_configs: [{url: 'http://a/<secret>'}]}]", "write the secret itself"),
        ] {
            assert!(document(config).is_err_and(|error| error.contains(expected)), "{expected}");
        }
    }

    #[test]
    fn templates_are_measured_before_they_are_parsed() {
        let text = "x".repeat(400_000);
        let body = format!("alertmanager_config: invalid\ntemplate_files: {{a: &text {text}, b: *text, c: *text}}");
        assert!(document(body.as_bytes(), usize::MAX).is_err_and(|error| error.contains("and its templates have")));
    }

    #[test]
    fn what_it_expands_to_must_fit_the_memory() {
        let (long, mails) = ("x".repeat(500_000), "{to: a@b},".repeat(100));
        let global = format!("global: {{smtp_smarthost: 'a:25', smtp_from: {long}}}");
        for (config, template) in
            [(format!("{global}\nreceivers: [{{name: a, email_configs: [{mails}]}}]"), ""), ("receivers: [{name: a}]".into(), &long)]
        {
            let body = serde_json::json!({"alertmanager_config": config + "\nroute: {receiver: a}", "template_files": {"a": template}})
                .to_string();
            assert!(document(body.as_bytes(), 32 << 20).is_err_and(|error| error.contains("memory_limit")));
            assert!(document(body.as_bytes(), 128 << 20).is_ok());
        }
    }
}
