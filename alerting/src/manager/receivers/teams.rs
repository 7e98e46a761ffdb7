//! Microsoft Teams: workflows, and the older connectors.

use serde_json::{Value, json};

use crate::manager::config::kinds::{MsTeams, MsTeamsV2};
use crate::manager::flush::Outcome;

use super::exchange::{ReceiverResponse, Request, Step, done};
use super::texts::Texts;

pub fn step(teams: &MsTeams, texts: &Texts, answers: &[ReceiverResponse]) -> Result<Step, Outcome> {
    if let Some(answer) = answers.first() {
        return answer.success(&[]).map(|_| done());
    }
    let body = json!({
        "@context": "http://schema.org/extensions",
        "type": "MessageCard",
        "title": texts.text(&teams.title)?,
        "summary": texts.text(&teams.summary)?,
        "text": texts.text(&teams.text)?,
        "themeColor": if texts.notification.is_firing() { "8C1A1A" } else { "2DC72D" },
    });
    let url = texts.secret(teams.webhook_url.as_ref().map_or("", |url| url.0.as_str()), &teams.webhook_url_file)?;
    Ok(Step::Request(Request::json("POST", url, &body)))
}

pub fn step_v2(teams: &MsTeamsV2, texts: &Texts, answers: &[ReceiverResponse]) -> Result<Step, Outcome> {
    if let Some(answer) = answers.first() {
        return answer.success(&[]).map(|_| done());
    }
    let color = if texts.notification.is_firing() { "Attention" } else { "Good" };
    let title = json!({
        "type": "TextBlock",
        "text": texts.text(&teams.title)?,
        "weight": "Bolder",
        "size": "Medium",
        "wrap": true,
        "style": "heading",
        "color": color,
    });
    let card = json!({
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "body": [title, {"type": "TextBlock", "text": texts.text(&teams.text)?, "wrap": true}],
        "msteams": {"width": "full"},
    });
    let attachment = json!({"contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": Value::Null, "content": card});
    let url = texts.secret(teams.webhook_url.as_ref().map_or("", |url| url.0.as_str()), &teams.webhook_url_file)?;
    Ok(Step::Request(Request::json("POST", url, &json!({"type": "message", "attachments": [attachment]}))))
}
