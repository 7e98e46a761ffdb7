//! Discord, Telegram, Pushover and Webex: one message, one request.

use serde_json::json;

use crate::manager::config::kinds::{Discord, Pushover, Telegram, Webex};
use crate::manager::config::url::Url;
use crate::manager::flush::Outcome;

use super::exchange::{ReceiverResponse, Request, Step, cut_bytes, cut_characters, done, refused, without_empty};
use super::texts::Texts;

const TELEGRAM_CHARACTERS_MAX: usize = 4096;
const PUSHOVER_URL: &str = "https://api.pushover.net/1/messages.json";
const WEBEX_BYTES_MAX: usize = 7439;

pub fn discord(discord: &Discord, texts: &Texts, answers: &[ReceiverResponse]) -> Result<Step, Outcome> {
    if let Some(answer) = answers.first() {
        return answer.success(&[]).map(|_| done());
    }
    let embed = json!({
        "title": cut_characters(&texts.text(&discord.title)?, 256),
        "description": cut_characters(&texts.text(&discord.message)?, 4096),
        "color": if texts.notification.is_firing() { 0x0099_2d22 } else { 0x002e_cc71 },
    });
    let mut body = without_empty(json!({"username": discord.username, "avatar_url": discord.avatar_url, "embeds": [embed]}));
    body["content"] = cut_characters(&texts.text(&discord.content)?, 2000).into();
    let url = texts.secret(discord.webhook_url.as_ref().map_or("", |url| url.0.as_str()), &discord.webhook_url_file)?;
    Ok(Step::Request(Request::json("POST", url, &body)))
}

/// Every Telegram error is retried, because the most frequent one is rate limiting.
pub fn telegram(telegram: &Telegram, texts: &Texts, answers: &[ReceiverResponse]) -> Result<Step, Outcome> {
    if let Some(answer) = answers.first() {
        return answer.success(&[]).map(|_| done()).map_err(|outcome| retried(outcome, answer));
    }
    let text = if telegram.parse_mode == "HTML" {
        let text = texts.html(&telegram.message)?;
        // Truncating would break the HTML.
        if text.chars().count() > TELEGRAM_CHARACTERS_MAX {
            return Ok(Step::DefaultText(format!("it is longer than the {TELEGRAM_CHARACTERS_MAX} characters that Telegram allows")));
        }
        text
    } else {
        cut_characters(&texts.text(&telegram.message)?, TELEGRAM_CHARACTERS_MAX)
    };
    let chat = texts.secret(&telegram.chat_id.to_string(), &telegram.chat_id_file)?;
    let body = json!({
        "chat_id": chat,
        "text": text,
        "parse_mode": telegram.parse_mode,
        "disable_notification": telegram.disable_notifications.then_some(true),
        "disable_web_page_preview": true,
        "message_thread_id": (telegram.message_thread_id != 0).then_some(telegram.message_thread_id),
    });
    let token = texts.secret(&telegram.bot_token.0, &telegram.bot_token_file)?;
    let url = telegram.api_url.as_ref().ok_or_else(|| refused("api_url missing"))?.join(&format!("bot{token}/sendMessage"));
    Ok(Step::Request(Request::json("POST", url.as_str(), &without_empty(body))))
}

/// Telegram gives the retry delay in seconds in the body.
fn retried(outcome: Outcome, answer: &ReceiverResponse) -> Outcome {
    let ReceiverResponse::Http(answer) = answer else { return outcome };
    let seconds =
        answer.json().and_then(|body| body["parameters"]["retry_after"].as_i64()).filter(|seconds| (0..=86_400).contains(seconds));
    let cause = match outcome {
        Outcome::Refused { cause } | Outcome::Retry { cause, .. } => cause,
        Outcome::Done { .. } => return outcome,
    };
    Outcome::Retry { cause, after_ms: seconds.map(|seconds| seconds * 1000) }
}

pub fn pushover(pushover: &Pushover, texts: &Texts, answers: &[ReceiverResponse]) -> Result<Step, Outcome> {
    if let Some(answer) = answers.first() {
        return answer.success(&[]).map(|_| done());
    }
    let message = if pushover.html { texts.html(&pushover.message)? } else { texts.text(&pushover.message)? };
    let message = cut_characters(&message, 1024).trim().to_owned();
    let seconds = |millis: i64| (millis / 1000).to_string();
    let mut parameters = vec![
        ("token", texts.rendered_secret(&pushover.token.0, &pushover.token_file)?),
        ("user", texts.rendered_secret(&pushover.user_key.0, &pushover.user_key_file)?),
        ("title", cut_characters(&texts.text(&pushover.title)?, 250)),
        // Pushover rejects an empty message.
        ("message", if message.is_empty() { "(no details)".to_owned() } else { message }),
        ("url", cut_characters(&texts.text(&pushover.url)?, 512)),
        ("url_title", texts.text(&pushover.url_title)?),
        ("priority", texts.text(&pushover.priority)?),
        ("retry", seconds(pushover.retry.0)),
        ("expire", seconds(pushover.expire.0)),
        ("device", texts.text(&pushover.device)?),
        ("sound", texts.text(&pushover.sound)?),
    ];
    for (name, is_set) in [("html", pushover.html), ("monospace", pushover.monospace)] {
        parameters.extend(is_set.then(|| (name, "1".to_owned())));
    }
    parameters.extend((pushover.ttl.0 > 0).then(|| ("ttl", seconds(pushover.ttl.0))));
    let url = Url::new(PUSHOVER_URL).map_err(refused)?.with_query(parameters.iter().map(|(name, value)| (*name, value.as_str())));
    Ok(Step::Request(Request::new("POST", url.as_str())))
}

pub fn webex(webex: &Webex, texts: &Texts, answers: &[ReceiverResponse]) -> Result<Step, Outcome> {
    if let Some(answer) = answers.first() {
        return answer.success(&[]).map(|_| done());
    }
    let message = cut_bytes(&texts.text(&webex.message)?, WEBEX_BYTES_MAX);
    let url = webex.api_url.as_ref().ok_or_else(|| refused("api_url missing"))?;
    Ok(Step::Request(Request::json("POST", url.as_str(), &json!({"markdown": message, "roomId": texts.text(&webex.room_id)?}))))
}
