//! Slack, through a webhook or as an app.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::manager::config::chat::{Slack, SlackAction};
use crate::manager::flush::Outcome;

use super::exchange::{HttpResponse, ReceiverResponse, Request, Step, cut_characters, refused, without_empty};
use super::texts::Texts;

const TITLE_CHARACTERS_MAX: usize = 1024;
const UPDATE_URL: &str = "https://slack.com/api/chat.update";

pub fn step(slack: &Slack, texts: &Texts, answers: &[ReceiverResponse]) -> Result<Step, Outcome> {
    if let Some(answer) = answers.first() {
        return Ok(Step::End(Outcome::Done { memory: posted(answer.success(&[])?)? }));
    }
    let mut body = json!({
        "channel": texts.text(&slack.channel)?,
        "username": texts.text(&slack.username)?,
        "icon_emoji": texts.text(&slack.icon_emoji)?,
        "icon_url": texts.text(&slack.icon_url)?,
        "link_names": slack.link_names.then_some(true),
        "text": texts.text(&slack.message_text)?,
        "attachments": [attachment(slack, texts)?],
    });
    let mut url = texts.secret(slack.api_url.as_ref().map_or("", |url| url.0.as_str()), &slack.api_url_file)?;
    let memory = &texts.notification.memory;
    if let (true, Some(message), Some(channel)) = (slack.update_message, memory.get("ts"), memory.get("channel")) {
        UPDATE_URL.clone_into(&mut url);
        body["ts"] = message.as_str().into();
        body["channel"] = channel.as_str().into();
    }
    Ok(Step::Request(Request::json("POST", url, &without_empty(body)).with_timeout(slack.timeout.0)))
}

fn attachment(slack: &Slack, texts: &Texts) -> Result<Value, Outcome> {
    let mut fields = Vec::new();
    for field in &slack.fields {
        let short = field.short.unwrap_or(slack.short_fields);
        fields.push(json!({"title": texts.text(&field.title)?, "value": texts.text(&field.value)?, "short": short}));
    }
    let actions = slack.actions.iter().map(|action| button(action, texts)).collect::<Result<Vec<_>, _>>()?;
    let markdown = if slack.mrkdwn_in.is_empty() {
        vec!["fallback".to_owned(), "pretext".to_owned(), "text".to_owned()]
    } else {
        slack.mrkdwn_in.clone()
    };
    let mut attachment = without_empty(json!({
        "title": cut_characters(&texts.text(&slack.title)?, TITLE_CHARACTERS_MAX),
        "title_link": texts.text(&slack.title_link)?,
        "pretext": texts.text(&slack.pretext)?,
        "fields": fields,
        "actions": actions,
        "image_url": texts.text(&slack.image_url)?,
        "thumb_url": texts.text(&slack.thumb_url)?,
        "color": texts.text(&slack.color)?,
        "mrkdwn_in": markdown,
    }));
    // Slack requires these even if they are empty.
    attachment["text"] = texts.text(&slack.text)?.into();
    attachment["fallback"] = texts.text(&slack.fallback)?.into();
    attachment["callback_id"] = texts.text(&slack.callback_id)?.into();
    attachment["footer"] = texts.text(&slack.footer)?.into();
    Ok(attachment)
}

fn button(action: &SlackAction, texts: &Texts) -> Result<Value, Outcome> {
    let mut button = json!({
        "type": texts.text(&action.kind)?,
        "text": texts.text(&action.text)?,
        "url": texts.text(&action.url)?,
        "style": texts.text(&action.style)?,
    });
    // A link has no value to send back.
    if action.url.is_empty() {
        button["name"] = texts.text(&action.name)?.into();
        button["value"] = texts.text(&action.value)?.into();
        if let Some(question) = &action.confirm {
            button["confirm"] = without_empty(json!({
                "title": texts.text(&question.title)?,
                "text": texts.text(&question.text)?,
                "ok_text": texts.text(&question.ok_text)?,
                "dismiss_text": texts.text(&question.dismiss_text)?,
            }));
        }
    }
    Ok(without_empty(button))
}

/// Slack reports errors with status 200. A webhook returns `ok`; the API returns JSON that identifies the message, so that it can be
/// updated.
fn posted(answer: &HttpResponse) -> Result<BTreeMap<String, String>, Outcome> {
    let is_json = answer.headers.get("content-type").is_some_and(|kind| kind.starts_with("application/json"));
    if !is_json {
        let taken = answer.body == b"ok";
        return if taken {
            Ok(BTreeMap::new())
        } else {
            Err(refused(format!("received an error response from Slack: {}", answer.shown())))
        };
    }
    let Some(body) = answer.json() else {
        return Err(Outcome::Retry { cause: format!("could not unmarshal JSON response {}", answer.shown()), after_ms: None });
    };
    if body["ok"] != true {
        return Err(refused(format!("error response from Slack: {}", answer.shown_member(&body["error"]))));
    }
    let known = ["ts", "channel"].into_iter().filter_map(|name| Some((name.to_owned(), body[name].as_str()?.to_owned())));
    Ok(known.collect())
}
