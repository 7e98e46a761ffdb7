//! Mattermost.

use serde_json::{Value, json};

use crate::manager::config::chat::{Field, Mattermost, MattermostAttachment, MattermostPriority};
use crate::manager::flush::Outcome;

use super::exchange::{ReceiverResponse, Request, Step, cut_characters, done, refused, without_empty};
use super::texts::Texts;

const TEXT_CHARACTERS_MAX: usize = 16_383;

pub fn step(mattermost: &Mattermost, texts: &Texts, answers: &[ReceiverResponse]) -> Result<Step, Outcome> {
    if let Some(answer) = answers.first() {
        return answer.success(&[]).map(|_| done());
    }
    let url = texts.secret(mattermost.webhook_url.as_ref().map_or("", |url| url.0.as_str()), &mattermost.webhook_url_file)?;
    if url.is_empty() {
        return Err(refused("webhook url missing"));
    }
    let text = cut_characters(&texts.text(&mattermost.text)?, TEXT_CHARACTERS_MAX);
    // Configured attachments are sent in addition to the text; without them, the text goes into the attachment built from the receiver's
    // fields.
    let (text, attachments) = if mattermost.attachments.is_empty() {
        ("", vec![attachment(&own_attachment(mattermost), Some(&text), texts)?])
    } else {
        let attachments = mattermost.attachments.iter().map(|given| attachment(given, None, texts)).collect::<Result<Vec<_>, _>>()?;
        (text.as_str(), attachments)
    };
    let card = mattermost.props.as_ref().map(|props| texts.text(&props.card)).transpose()?.filter(|card| !card.is_empty());
    let body = json!({
        "text": text,
        "channel": texts.text(&mattermost.channel)?,
        "username": texts.text(&mattermost.username)?,
        "icon_url": texts.text(&mattermost.icon_url)?,
        "icon_emoji": texts.text(&mattermost.icon_emoji)?,
        "type": texts.text(&mattermost.kind)?,
        "props": card.map(|card| json!({"card": card})),
        "priority": mattermost.priority.as_ref().map(|given| priority(given, texts)).transpose()?.flatten(),
        "attachments": attachments,
    });
    Ok(Step::Request(Request::json("POST", url, &without_empty(body))))
}

/// The attachment that the receiver's own fields describe.
fn own_attachment(mattermost: &Mattermost) -> MattermostAttachment {
    MattermostAttachment {
        fallback: mattermost.fallback.clone(),
        color: mattermost.color.clone(),
        pretext: mattermost.pretext.clone(),
        text: String::new(),
        author_name: mattermost.author_name.clone(),
        author_link: mattermost.author_link.clone(),
        author_icon: mattermost.author_icon.clone(),
        title: mattermost.title.clone(),
        title_link: mattermost.title_link.clone(),
        fields: mattermost.fields.clone(),
        thumb_url: mattermost.thumb_url.clone(),
        footer: mattermost.footer.clone(),
        footer_icon: mattermost.footer_icon.clone(),
        image_url: mattermost.image_url.clone(),
    }
}

fn attachment(given: &MattermostAttachment, text: Option<&str>, texts: &Texts) -> Result<Value, Outcome> {
    let field = |field: &Field| {
        let (title, value) = (texts.text(&field.title)?, texts.text(&field.value)?);
        Ok(without_empty(json!({"title": title, "value": value, "short": field.short})))
    };
    Ok(without_empty(json!({
        "fallback": texts.text(&given.fallback)?,
        "color": texts.text(&given.color)?,
        "pretext": texts.text(&given.pretext)?,
        "text": text.map_or_else(|| texts.text(&given.text), |text| Ok(text.to_owned()))?,
        "author_name": texts.text(&given.author_name)?,
        "author_link": texts.text(&given.author_link)?,
        "author_icon": texts.text(&given.author_icon)?,
        "title": texts.text(&given.title)?,
        "title_link": texts.text(&given.title_link)?,
        "fields": given.fields.iter().map(field).collect::<Result<Vec<Value>, Outcome>>()?,
        "thumb_url": texts.text(&given.thumb_url)?,
        "footer": texts.text(&given.footer)?,
        "footer_icon": texts.text(&given.footer_icon)?,
        "image_url": texts.text(&given.image_url)?,
    })))
}

/// Mattermost rejects a message whose flags do not fit its priority, so such flags are omitted.
fn priority(given: &MattermostPriority, texts: &Texts) -> Result<Option<Value>, Outcome> {
    if given.priority.is_empty() {
        return Ok(None);
    }
    let wanted = texts.text(&given.priority)?.to_lowercase();
    let level = if ["urgent", "important"].contains(&wanted.as_str()) { wanted } else { "standard".to_owned() };
    let ack = given.requested_ack && level != "standard";
    let persistent = given.persistent_notifications && level == "urgent";
    Ok(Some(without_empty(json!({
        "priority": level,
        "requested_ack": ack.then_some(true),
        "persistent_notifications": persistent.then_some(true),
    }))))
}
