//! PagerDuty's Events API, version 2 with a routing key and version 1 with a service key.

use serde_json::{Map, Value, json};

use crate::manager::config::services::PagerDuty;
use crate::manager::config::url::Url;
use crate::manager::flush::Outcome;

use super::exchange::{ReceiverResponse, Request, Step, cut_characters, done, refused, without_empty};
use super::texts::Texts;

const EVENT_BYTES_MAX: usize = 512_000;
const SUMMARY_CHARACTERS_MAX: usize = 1024;
const V1_URL: &str = "https://events.pagerduty.com/generic/2010-04-15/create_event.json";

pub fn step(pagerduty: &PagerDuty, texts: &Texts, answers: &[ReceiverResponse]) -> Result<Step, Outcome> {
    let is_v1 = !pagerduty.service_key.is_empty() || !pagerduty.service_key_file.is_empty();
    if let Some(answer) = answers.first() {
        // Rate limiting: 403 in version 1, 429 in version 2.
        return answer.success(if is_v1 { &[403] } else { &[429] }).map(|_| done());
    }
    let mut details = Map::new();
    for (name, value) in &pagerduty.details {
        details.insert(name.clone(), texts.value(value)?);
    }
    let (url, mut event) = if is_v1 {
        (V1_URL.to_owned(), event_v1(pagerduty, texts, details)?)
    } else {
        let url = pagerduty.url.as_ref().map_or("", Url::as_str);
        (url.to_owned(), event_v2(pagerduty, texts, details)?)
    };
    if event.to_string().len() > EVENT_BYTES_MAX {
        let note = json!({"error": "Custom details have been removed because the original event exceeds the maximum size of 512KB"});
        let details = if is_v1 { &mut event["details"] } else { &mut event["payload"]["custom_details"] };
        *details = note;
    }
    Ok(Step::Request(Request::json("POST", url, &event).with_timeout(pagerduty.timeout.0)))
}

fn action(texts: &Texts) -> &'static str {
    if texts.notification.is_firing() { "trigger" } else { "resolve" }
}

/// The key is a template, so that alerts can choose their service.
fn key(texts: &Texts, inline: &str, file: &str, name: &str) -> Result<String, Outcome> {
    let key = texts.rendered_secret(inline, file)?;
    if key.is_empty() { Err(refused(format!("{name} key cannot be empty"))) } else { Ok(key) }
}

fn event_v2(pagerduty: &PagerDuty, texts: &Texts, details: Map<String, Value>) -> Result<Value, Outcome> {
    let mut images = Vec::new();
    for image in &pagerduty.images {
        let source = texts.text(&image.src)?;
        if !source.is_empty() {
            images.push(json!({"src": source, "alt": texts.text(&image.alt)?, "href": texts.text(&image.href)?}));
        }
    }
    let mut links = Vec::new();
    for link in &pagerduty.links {
        let href = texts.text(&link.href)?;
        if !href.is_empty() {
            links.push(json!({"href": href, "text": texts.text(&link.text)?}));
        }
    }
    let severity = if pagerduty.severity.is_empty() { "error".to_owned() } else { texts.text(&pagerduty.severity)? };
    let mut payload = without_empty(json!({
        "class": texts.text(&pagerduty.class)?,
        "component": texts.text(&pagerduty.component)?,
        "group": texts.text(&pagerduty.group)?,
        "custom_details": details,
    }));
    payload["summary"] = cut_characters(&texts.text(&pagerduty.description)?, SUMMARY_CHARACTERS_MAX).into();
    payload["source"] = texts.text(&pagerduty.source)?.into();
    payload["severity"] = severity.into();
    Ok(without_empty(json!({
        "routing_key": key(texts, &pagerduty.routing_key.0, &pagerduty.routing_key_file, "routing")?,
        "dedup_key": texts.notification.incident(),
        "event_action": action(texts),
        "payload": payload,
        "client": texts.text(&pagerduty.client)?,
        "client_url": texts.text(&pagerduty.client_url)?,
        "images": images,
        "links": links,
    })))
}

fn event_v1(pagerduty: &PagerDuty, texts: &Texts, details: Map<String, Value>) -> Result<Value, Outcome> {
    let is_firing = texts.notification.is_firing();
    let when_firing = |template: &str| if is_firing { texts.text(template) } else { Ok(String::new()) };
    Ok(without_empty(json!({
        "service_key": key(texts, &pagerduty.service_key.0, &pagerduty.service_key_file, "service")?,
        "incident_key": texts.notification.incident(),
        "event_type": action(texts),
        "description": cut_characters(&texts.text(&pagerduty.description)?, SUMMARY_CHARACTERS_MAX),
        "details": details,
        "client": when_firing(&pagerduty.client)?,
        "client_url": when_firing(&pagerduty.client_url)?,
    })))
}
