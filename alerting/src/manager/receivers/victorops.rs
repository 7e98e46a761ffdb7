//! VictorOps, now Splunk On-Call.

use serde_json::json;

use crate::manager::config::services::VictorOps;
use crate::manager::flush::Outcome;
use crate::template::path_escape;

use super::exchange::{ReceiverResponse, Request, Step, cut_characters, done, refused};
use super::texts::Texts;

const MESSAGE_CHARACTERS_MAX: usize = 20_480;

pub fn step(victorops: &VictorOps, texts: &Texts, answers: &[ReceiverResponse]) -> Result<Step, Outcome> {
    if let Some(answer) = answers.first() {
        return answer.success(&[]).map(|_| done());
    }
    let wanted = texts.text(&victorops.message_type)?;
    let message_type = match (texts.notification.is_firing(), wanted.as_str()) {
        (false, _) => "RECOVERY",
        (true, known @ ("INFO" | "WARNING" | "CRITICAL")) => known,
        (true, _) => "CRITICAL",
    };
    let mut body = json!({
        "message_type": message_type,
        "entity_id": texts.notification.incident(),
        "entity_display_name": texts.text(&victorops.entity_display_name)?,
        "state_message": cut_characters(&texts.text(&victorops.state_message)?, MESSAGE_CHARACTERS_MAX),
        "monitoring_tool": texts.text(&victorops.monitoring_tool)?,
    });
    for (name, text) in texts.map(&victorops.custom_fields)? {
        body[name] = text.into();
    }
    let key = texts.secret(&victorops.api_key.0, &victorops.api_key_file)?;
    let route = path_escape(&texts.text(&victorops.routing_key)?);
    let url = victorops.api_url.as_ref().ok_or_else(|| refused("api_url missing"))?.join(&format!("{}/{route}", path_escape(&key)));
    Ok(Step::Request(Request::json("POST", url.as_str(), &body)))
}
