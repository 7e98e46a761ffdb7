//! Amazon's Simple Notification Service.

use crate::manager::config::services::Sns;
use crate::manager::flush::Outcome;
use crate::template::url_query;

use super::exchange::{ReceiverResponse, Request, Step, done, refused};
use super::sigv4::{Credentials, sign};
use super::texts::Texts;

const MESSAGE_BYTES_MAX: usize = 256 << 10;
const SMS_BYTES_MAX: usize = 1600;
/// SNS rejects longer subjects and non-ASCII characters.
const SUBJECT_CHARACTERS_MAX: usize = 99;

/// Sends the signed message. With `role_arn` it first requests the role's credentials.
pub fn step(sns: &Sns, texts: &Texts, answers: &[ReceiverResponse]) -> Result<Step, Outcome> {
    let now_ms = texts.notification.world.now_ms;
    let region = region(sns, texts)?;
    let sigv4 = &sns.sigv4;
    if sigv4.access_key.is_empty() {
        return Err(refused("no credentials for SNS; set sigv4.access_key and sigv4.secret_key"));
    }
    let mut credentials = Credentials { access_key: sigv4.access_key.clone(), secret_key: sigv4.secret_key.0.clone(), session_token: None };
    let mut answers = answers;
    if !sigv4.role_arn.is_empty() {
        let Some((role, rest)) = answers.split_first() else {
            let mut form =
                vec![("Action", "AssumeRole"), ("Version", "2011-06-15"), ("RoleArn", &sigv4.role_arn), ("RoleSessionName", "tern")];
            form.extend((!sigv4.external_id.is_empty()).then_some(("ExternalId", sigv4.external_id.as_str())));
            let request = post(&format!("https://sts.{region}.amazonaws.com/"), form);
            return Ok(Step::Request(sign(request, "sts", &region, &credentials, now_ms)));
        };
        credentials = role_credentials(role)?;
        answers = rest;
    }
    if let Some(answer) = answers.first() {
        return answer.success(&[]).map(|_| done());
    }
    let parameters = parameters(sns, texts)?;
    let api_url = texts.text(&sns.api_url)?;
    let url = if api_url.is_empty() { format!("https://sns.{region}.amazonaws.com/") } else { api_url };
    let request = post(&url, parameters.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    Ok(Step::Request(sign(request, "sns", &region, &credentials, now_ms)))
}

/// The configured region, else that of the topic: `arn:aws:sns:REGION:…`.
fn region(sns: &Sns, texts: &Texts) -> Result<String, Outcome> {
    if !sns.sigv4.region.is_empty() {
        return Ok(sns.sigv4.region.clone());
    }
    let arn = texts.text(if sns.topic_arn.is_empty() { &sns.target_arn } else { &sns.topic_arn })?;
    // It may come from a label, and becomes part of the host that gets the signed request.
    let is_name = |region: &&str| !region.is_empty() && region.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    let region = arn.split(':').nth(3).filter(is_name);
    region.map(str::to_owned).ok_or_else(|| refused("region not configured in sns.sigv4.region"))
}

fn post<'a>(url: &str, form: impl IntoIterator<Item = (&'a str, &'a str)>) -> Request {
    let pairs: Vec<String> = form.into_iter().map(|(name, value)| format!("{}={}", url_query(name), url_query(value))).collect();
    let request = Request { body: pairs.join("&").into_bytes(), ..Request::new("POST", url) };
    request.with_header("Content-Type", "application/x-www-form-urlencoded; charset=utf-8")
}

fn parameters(sns: &Sns, texts: &Texts) -> Result<Vec<(String, String)>, Outcome> {
    let mut parameters = vec![("Action".to_owned(), "Publish".to_owned()), ("Version".to_owned(), "2010-03-31".to_owned())];
    let mut add = |name: &str, value: String| parameters.push((name.to_owned(), value));
    for (name, template) in [("TopicArn", &sns.topic_arn), ("TargetArn", &sns.target_arn), ("PhoneNumber", &sns.phone_number)] {
        if !template.is_empty() {
            let value = texts.text(template)?;
            if name == "TopicArn" && value.ends_with(".fifo") {
                // Messages are ordered per group. The idempotency key distinguishes a duplicate from the next message within the
                // five-minute deduplication window of SNS.
                add("MessageGroupId", texts.notification.incident());
                add("MessageDeduplicationId", texts.notification.key());
            }
            add(name, value);
        }
    }
    let subject: String =
        texts.text(&sns.subject)?.chars().filter(|character| matches!(character, ' '..='~')).take(SUBJECT_CHARACTERS_MAX).collect();
    if !subject.trim().is_empty() {
        add("Subject", subject.trim().to_owned());
    }
    let message = texts.text(&sns.message)?;
    let bytes_max = if sns.phone_number.is_empty() { MESSAGE_BYTES_MAX } else { SMS_BYTES_MAX };
    let kept = &message[..message.floor_char_boundary(bytes_max)];
    let mut attributes = Vec::new();
    for (name, template) in &sns.attributes {
        attributes.push((texts.text(name)?, texts.text(template)?));
    }
    attributes.extend((kept.len() < message.len()).then(|| ("truncated".to_owned(), "true".to_owned())));
    add("Message", kept.to_owned());
    for (index, (name, value)) in attributes.into_iter().enumerate() {
        let entry = format!("MessageAttributes.entry.{}", index + 1);
        add(&format!("{entry}.Name"), name);
        add(&format!("{entry}.Value.DataType"), "String".to_owned());
        add(&format!("{entry}.Value.StringValue"), value);
    }
    Ok(parameters)
}

/// Extracts the credentials from the XML response to `AssumeRole`.
fn role_credentials(answer: &ReceiverResponse) -> Result<Credentials, Outcome> {
    let body = String::from_utf8_lossy(&answer.success(&[])?.body).into_owned();
    let element = |name: &str| {
        let begin = body.find(&format!("<{name}>"))? + name.len() + 2;
        let length = body[begin..].find("</")?;
        Some(body[begin..begin + length].to_owned())
    };
    let credentials = || {
        Some(Credentials {
            access_key: element("AccessKeyId")?,
            secret_key: element("SecretAccessKey")?,
            session_token: Some(element("SessionToken")?),
        })
    };
    credentials().ok_or_else(|| refused("the answer to AssumeRole holds no credentials"))
}
