//! WeChat Work.

use serde_json::json;

use crate::manager::config::kinds::WeChat;
use crate::manager::flush::Outcome;

use super::exchange::{ReceiverResponse, Request, Step, done, refused};
use super::texts::Texts;

/// How long a token is valid.
const TOKEN_MS: i64 = 2 * 3_600_000;
/// The error code for an expired token.
const TOKEN_OVER: i64 = 42_001;

/// Gets a token and sends the message. If the token has expired, repeats both once.
pub fn step(wechat: &WeChat, texts: &Texts, answers: &[ReceiverResponse]) -> Result<Step, Outcome> {
    match answers {
        [] => token_request(wechat, texts, TOKEN_MS),
        [token] | [_, _, token] => message_request(wechat, texts, token),
        [_, sent] => match code(sent)? {
            (0, _) => Ok(done()),
            (TOKEN_OVER, _) => token_request(wechat, texts, 0),
            (_, cause) => Err(refused(cause)),
        },
        [.., sent] => match code(sent)? {
            (0, _) => Ok(done()),
            (TOKEN_OVER, cause) => Err(Outcome::Retry { cause, after_ms: None }),
            (_, cause) => Err(refused(cause)),
        },
    }
}

fn token_request(wechat: &WeChat, texts: &Texts, reusable_ms: i64) -> Result<Step, Outcome> {
    let secret = texts.rendered_secret(&wechat.api_secret.0, &wechat.api_secret_file)?;
    let corporation = texts.text(&wechat.corp_id)?;
    let url = wechat.api_url.as_ref().ok_or_else(|| refused("api_url missing"))?.join("gettoken");
    let url = url.with_query([("corpid", corporation.as_str()), ("corpsecret", secret.as_str())]);
    Ok(Step::Request(Request { reusable_ms, ..Request::new("GET", url.as_str()) }))
}

fn message_request(wechat: &WeChat, texts: &Texts, token: &ReceiverResponse) -> Result<Step, Outcome> {
    let answer = token.success(&[])?.json().unwrap_or_default();
    let token = answer["access_token"].as_str().filter(|token| !token.is_empty());
    let token = token.ok_or_else(|| refused(format!("invalid APISecret for CorpID: {}", wechat.corp_id)))?;
    let mut body = json!({
        "touser": texts.text(&wechat.to_user)?,
        "toparty": texts.text(&wechat.to_party)?,
        "totag": texts.text(&wechat.to_tag)?,
        "agentid": texts.text(&wechat.agent_id)?,
        "msgtype": wechat.message_type,
        "safe": "0",
    });
    body[&wechat.message_type] = json!({"content": texts.text(&wechat.message)?});
    let url = wechat.api_url.as_ref().ok_or_else(|| refused("api_url missing"))?.join("message/send");
    Ok(Step::Request(Request::json("POST", url.with_query([("access_token", token)]).as_str(), &body)))
}

/// WeChat reports errors with status 200 and a code. Any other status is retried.
fn code(answer: &ReceiverResponse) -> Result<(i64, String), Outcome> {
    let retry = |cause: String| Outcome::Retry { cause, after_ms: None };
    let answer = match answer {
        ReceiverResponse::Http(answer) if answer.status == 200 => answer,
        ReceiverResponse::Http(answer) => return Err(retry(format!("unexpected status code {}", answer.status))),
        ReceiverResponse::NoAnswer(cause) => return Err(retry(cause.clone())),
        ReceiverResponse::MailTaken | ReceiverResponse::MailRefused(_) => return Err(refused("a mail's answer came for a request")),
    };
    let body = answer.json().ok_or_else(|| retry(format!("could not read the answer {}", answer.shown())))?;
    Ok((body["errcode"].as_i64().unwrap_or(0), answer.shown_member(&body["errmsg"])))
}
