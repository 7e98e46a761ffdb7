//! Opsgenie.

use serde_json::{Value, json};

use crate::manager::config::services::OpsGenie;
use crate::manager::flush::Outcome;

use super::exchange::{ReceiverResponse, Request, Step, cut_characters, done, refused, without_empty};
use super::texts::Texts;

const MESSAGE_CHARACTERS_MAX: usize = 130;

/// Creates the alert and then, with `update_alerts`, updates its texts, which Opsgenie ignores in a repeated creation.
pub fn step(opsgenie: &OpsGenie, texts: &Texts, answers: &[ReceiverResponse]) -> Result<Step, Outcome> {
    if let Some(answer) = answers.last() {
        answer.success(&[429])?;
    }
    let url = opsgenie.api_url.as_ref().ok_or_else(|| refused("api_url missing"))?;
    let alias = texts.notification.incident();
    let of_alert = |path: &str| url.join(&format!("v2/alerts/{alias}/{path}")).with_query([("identifierType", "alias")]);
    let message = || Ok(cut_characters(&texts.text(&opsgenie.message)?, MESSAGE_CHARACTERS_MAX));
    let request = match (texts.notification.is_firing(), answers.len()) {
        (false, 0) => Request::json("POST", of_alert("close").as_str(), &json!({"source": texts.text(&opsgenie.source)?})),
        (true, 0) => Request::json("POST", url.join("v2/alerts").as_str(), &creation(opsgenie, texts, &alias, &message()?)?),
        (true, 1) if opsgenie.update_alerts => Request::json("PUT", of_alert("message").as_str(), &json!({"message": message()?})),
        (true, 2) if opsgenie.update_alerts => {
            Request::json("PUT", of_alert("description").as_str(), &json!({"description": texts.text(&opsgenie.description)?}))
        }
        _ => return Ok(done()),
    };
    let key = texts.rendered_secret(&opsgenie.api_key.0, &opsgenie.api_key_file)?;
    Ok(Step::Request(request.with_header("Authorization", format!("GenieKey {key}"))))
}

fn creation(opsgenie: &OpsGenie, texts: &Texts, alias: &str, message: &str) -> Result<Value, Outcome> {
    let mut details = texts.notification.common_labels();
    details.extend(texts.map(&opsgenie.details)?);
    Ok(without_empty(json!({
        "alias": alias,
        "message": message,
        "description": texts.text(&opsgenie.description)?,
        "details": details,
        "source": texts.text(&opsgenie.source)?,
        "responders": responders(opsgenie, texts)?,
        "tags": words(texts, &texts.text(&opsgenie.tags)?)?,
        "note": texts.text(&opsgenie.note)?,
        "priority": texts.text(&opsgenie.priority)?,
        "entity": texts.text(&opsgenie.entity)?,
        "actions": words(texts, &texts.text(&opsgenie.actions)?)?,
    })))
}

/// Skips responders without id, name and username. With the type `teams`, the name is a comma-separated list of teams.
fn responders(opsgenie: &OpsGenie, texts: &Texts) -> Result<Vec<Value>, Outcome> {
    let mut found = Vec::new();
    for given in &opsgenie.responders {
        let (id, name, username) = (texts.text(&given.id)?, texts.text(&given.name)?, texts.text(&given.username)?);
        let kind = texts.text(&given.kind)?.to_lowercase();
        if id.is_empty() && name.is_empty() && username.is_empty() {
            continue;
        }
        if kind == "teams" {
            found.extend(words(texts, &name)?.into_iter().map(|team| json!({"name": team, "type": "team"})));
        } else {
            found.push(without_empty(json!({"id": id, "name": name, "username": username, "type": kind})));
        }
    }
    Ok(found)
}

/// The parts of a list separated by commas.
fn words(texts: &Texts, text: &str) -> Result<Vec<String>, Outcome> {
    texts.hold_list(text)?;
    Ok(text.split(',').map(str::trim).filter(|word| !word.is_empty()).map(str::to_owned).collect())
}
