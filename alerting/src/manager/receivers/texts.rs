//! Renders the configured templates over a notification's group.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use model::json::{OBJECT_BYTES, VALUE_BYTES, tree_bytes};
use model::labels::LabelSet;
use serde_json::Value as Json;
use yaml::setting::{FilePath, Setting};

use crate::manager::config::http::HttpConfig;
use crate::manager::flush::Outcome;
use crate::manager::notification::Notification;
use crate::template::{Escaping, SharedBudget, Value};

use super::exchange::refused;

/// The prefix of the error when a template fails.
pub const TEMPLATE_FAILED: &str = "template: ";

/// Reads a secret file. This module trims the content.
pub type ReadFile<'a> = &'a dyn Fn(&str) -> Result<String, String>;

/// A notification with its template data.
pub struct Texts<'a> {
    pub notification: &'a Notification,
    pub route_labels: LabelSet,
    /// A copy of all alerts, made when a template needs it.
    data: OnceCell<Value>,
    /// For all templates of the message, and its route labels.
    budget: Rc<SharedBudget>,
    read_file: ReadFile<'a>,
    /// All that [`Self::secret`] and [`Self::rendered_secret`] have returned.
    pub secrets: Rc<RefCell<Vec<String>>>,
}

impl<'a> Texts<'a> {
    pub fn new(notification: &'a Notification, read_file: ReadFile<'a>, budget: Rc<SharedBudget>) -> Self {
        let route_labels = notification.rendered_route_labels(&budget);
        Texts { notification, route_labels, data: OnceCell::new(), budget, read_file, secrets: Rc::default() }
    }

    /// The same with only the alerts of `notification`.
    pub fn of<'b>(&'b self, notification: &'b Notification) -> Texts<'b> {
        Texts {
            notification,
            route_labels: self.route_labels.clone(),
            data: OnceCell::new(),
            budget: Rc::clone(&self.budget),
            read_file: self.read_file,
            secrets: Rc::clone(&self.secrets),
        }
    }

    /// Renders a template. A failure is final, because a retry would fail too.
    pub fn text(&self, template: &str) -> Result<String, Outcome> {
        self.expand(template, Escaping::None)
    }

    /// Renders an HTML template, with contextual escaping.
    pub fn html(&self, template: &str) -> Result<String, Outcome> {
        self.expand(template, Escaping::Html)
    }

    fn expand(&self, template: &str, escaping: Escaping) -> Result<String, Outcome> {
        if !template.contains("{{") {
            self.budget.hold_text(template).map_err(template_failed)?;
            return Ok(template.to_owned());
        }
        let (world, data) = (&self.notification.world, self.data.get_or_init(|| self.notification.data(&self.route_labels)));
        world.expand(&self.budget, self.notification.settings.kind(), template, data, escaping).map_err(template_failed)
    }

    /// Charges for splitting a text at its commas. Each part may become an object.
    pub fn hold_list(&self, text: &str) -> Result<(), Outcome> {
        self.budget.hold(text.matches(',').count() * (OBJECT_BYTES + 2 * VALUE_BYTES)).map_err(template_failed)
    }

    /// Parses a text, if it is JSON. The tree may be a hundred times as large, and is charged first.
    pub fn json(&self, text: &str) -> Result<Option<Json>, Outcome> {
        if text.trim_start().starts_with(['{', '[']) {
            self.budget.hold(tree_bytes(text.as_bytes())).map_err(template_failed)?;
        }
        Ok(serde_json::from_str(text).ok())
    }

    pub fn texts(&self, templates: &[String]) -> Result<Vec<String>, Outcome> {
        templates.iter().map(|template| self.text(template)).collect()
    }

    pub fn map(&self, templates: &BTreeMap<String, String>) -> Result<BTreeMap<String, String>, Outcome> {
        templates.iter().map(|(name, template)| Ok((name.clone(), self.text(template)?))).collect()
    }

    /// Renders all strings within a value. A result that parses as JSON other than a string becomes that value.
    pub fn value(&self, value: &Json) -> Result<Json, Outcome> {
        Ok(match value {
            Json::String(template) => {
                let text = self.text(template)?;
                self.json(&text)?.filter(|value: &Json| !value.is_string()).unwrap_or(Json::String(text))
            }
            Json::Array(elements) => Json::Array(elements.iter().map(|element| self.value(element)).collect::<Result<_, _>>()?),
            Json::Object(members) => {
                self.budget.hold(OBJECT_BYTES).map_err(template_failed)?;
                let member = |(name, value): (&String, &Json)| Ok((self.text(name)?, self.value(value)?));
                Json::Object(members.iter().map(member).collect::<Result<_, Outcome>>()?)
            }
            other => other.clone(),
        })
    }

    /// A secret, given inline or read from its file.
    pub fn secret(&self, inline: &str, file: &str) -> Result<String, Outcome> {
        let failed = |cause| Outcome::Retry { cause: format!("read {file}: {cause}"), after_ms: None };
        let secret = if file.is_empty() { inline.to_owned() } else { (self.read_file)(file).map_err(failed)?.trim().to_owned() };
        self.secrets.borrow_mut().push(secret.clone());
        Ok(secret)
    }

    /// A [`Self::secret`] that is a template.
    pub fn rendered_secret(&self, inline: &str, file: &str) -> Result<String, Outcome> {
        self.text(&self.secret(inline, file)?).inspect(|secret| self.secrets.borrow_mut().push(secret.clone()))
    }

    /// The headers configured in `http_config`. The HTTP client adds the token of `oauth2`.
    pub fn http_headers(&self, http: &HttpConfig) -> Result<Vec<(String, String)>, Outcome> {
        let secret = |inline: &str, file: &FilePath| self.secret(inline, &file.0.to_string_lossy());
        let mut headers = Vec::new();
        if let Some(auth) = &http.basic_auth {
            let (user, password) = (secret(&auth.username, &auth.username_file)?, secret(&auth.password.0, &auth.password_file)?);
            headers.push(("Authorization".to_owned(), format!("Basic {}", super::base64(format!("{user}:{password}").as_bytes()))));
        }
        let (kind, credentials, file) = match &http.authorization {
            Some(given) => (given.r#type.as_str(), &given.credentials, &given.credentials_file),
            None => ("Bearer", &http.bearer_token, &http.bearer_token_file),
        };
        if !credentials.is_zero() || !file.is_zero() {
            headers.push(("Authorization".to_owned(), format!("{kind} {}", secret(&credentials.0, file)?)));
        }
        for (name, header) in &http.http_headers {
            let files = header.files.iter().map(|file| secret("", file)).collect::<Result<Vec<_>, _>>()?;
            let secrets = header.secrets.iter().map(|secret| secret.0.clone());
            headers.extend(header.values.iter().cloned().chain(secrets).chain(files).map(|value| (name.clone(), value)));
        }
        Ok(headers)
    }
}

fn template_failed(error: String) -> Outcome {
    refused(format!("{TEMPLATE_FAILED}{error}"))
}
