//! Rocket.Chat.

use serde_json::json;

use crate::manager::config::chat::RocketChat;
use crate::manager::flush::Outcome;

use super::exchange::{ReceiverResponse, Request, Step, cut_characters, done, refused, without_empty};
use super::texts::Texts;

const TITLE_CHARACTERS_MAX: usize = 1024;

pub fn step(rocketchat: &RocketChat, texts: &Texts, answers: &[ReceiverResponse]) -> Result<Step, Outcome> {
    if let Some(answer) = answers.first() {
        let answer = answer.success(&[])?;
        let Some(body) = answer.json() else {
            return Err(Outcome::Retry { cause: format!("could not unmarshal JSON response {}", answer.shown()), after_ms: None });
        };
        // Rocket.Chat reports errors with status 200.
        let cause = || refused(format!("error response from Rocketchat: {}", answer.shown_member(&body["error"])));
        return if body["success"] == true { Ok(done()) } else { Err(cause()) };
    }
    let mut fields = Vec::new();
    for field in &rocketchat.fields {
        let short = field.short.unwrap_or(rocketchat.short_fields);
        fields.push(without_empty(json!({"title": texts.text(&field.title)?, "value": texts.text(&field.value)?, "short": short})));
    }
    let mut actions = Vec::new();
    for action in &rocketchat.actions {
        // Buttons are the only kind there is.
        let (text, url, message) = (texts.text(&action.text)?, texts.text(&action.url)?, texts.text(&action.msg)?);
        actions.push(without_empty(json!({"type": "button", "text": text, "url": url, "msg": message})));
    }
    let attachment = json!({
        "title": cut_characters(&texts.text(&rocketchat.title)?, TITLE_CHARACTERS_MAX),
        "title_link": texts.text(&rocketchat.title_link)?,
        "text": texts.text(&rocketchat.text)?,
        "image_url": texts.text(&rocketchat.image_url)?,
        "thumb_url": texts.text(&rocketchat.thumb_url)?,
        "color": texts.text(&rocketchat.color)?,
        "fields": fields,
        "actions": actions,
    });
    let body = json!({
        "channel": texts.text(&rocketchat.channel)?,
        "emoji": texts.text(&rocketchat.emoji)?,
        "avatar": texts.text(&rocketchat.icon_url)?,
        "attachments": [without_empty(attachment)],
    });
    let url = rocketchat.api_url.as_ref().ok_or_else(|| refused("api_url missing"))?.join("api/v1/chat.postMessage");
    let token = texts.secret(rocketchat.token.as_ref().map_or("", |token| &token.0), &rocketchat.token_file)?;
    let token_id = texts.secret(rocketchat.token_id.as_ref().map_or("", |token| &token.0), &rocketchat.token_id_file)?;
    let request = Request::json("POST", url.as_str(), &without_empty(body));
    Ok(Step::Request(request.with_header("X-Auth-Token", token).with_header("X-User-Id", token_id)))
}
