//! E-mail.

use jiff::Timestamp;
use jiff::fmt::rfc2822;

use crate::manager::config::kinds::Email;
use crate::manager::flush::Outcome;

use super::exchange::{ReceiverResponse, Step, done, refused};
use super::mail::{Encryption, Login, Mail, addresses, alternatives, header};
use super::texts::Texts;

/// Sends the email, then reports its outcome. Every server or network error is retried, because even a full mailbox may have room later.
pub fn step(email: &Email, texts: &Texts, answers: &[ReceiverResponse]) -> Result<Step, Outcome> {
    match answers.first() {
        None => Ok(Step::Mail(Box::new(mail(email, texts)?))),
        Some(ReceiverResponse::MailTaken) => Ok(done()),
        Some(ReceiverResponse::NoAnswer(cause) | ReceiverResponse::MailRefused(cause)) => {
            Err(Outcome::Retry { cause: cause.clone(), after_ms: None })
        }
        Some(ReceiverResponse::Http(_)) => Err(refused("a request's answer came for a mail")),
    }
}

fn mail(email: &Email, texts: &Texts) -> Result<Mail, Outcome> {
    let list = |name: &str, template: &str| {
        let text = texts.text(template)?;
        texts.hold_list(&text)?;
        addresses(&text).map_err(|cause| refused(format!("parse '{name}' addresses: {cause}")))
    };
    let from = match &list("from", &email.from)?[..] {
        [one] => one.clone(),
        many => return Err(refused(format!("must be exactly one 'from' address (got: {})", many.len()))),
    };
    let implicit = email.force_implicit_tls.unwrap_or(email.smarthost.port == "465");
    let encryption = match (implicit, email.require_tls.unwrap_or(true)) {
        (true, _) => Encryption::Implicit,
        (false, true) => Encryption::Required,
        (false, false) => Encryption::None,
    };
    let login = if email.auth_username.is_empty() {
        None
    } else {
        Some(Login {
            user: email.auth_username.clone(),
            password: texts.secret(&email.auth_password.0, &email.auth_password_file)?,
            secret: texts.secret(&email.auth_secret.0, &email.auth_secret_file)?,
            identity: email.auth_identity.clone(),
        })
    };
    Ok(Mail {
        host: email.smarthost.host.clone(),
        port: email.smarthost.port.clone(),
        hello: email.hello.clone(),
        encryption,
        login,
        to: list("to", &email.to)?,
        message: message(email, texts, &from)?.into_bytes(),
        from,
    })
}

fn message(email: &Email, texts: &Texts, from: &str) -> Result<String, Outcome> {
    let notification = texts.notification;
    let mut message = String::new();
    for (name, template) in &email.headers {
        message.push_str(&header(name, &texts.text(template)?));
    }
    let now = Timestamp::from_millisecond(notification.world.now_ms).unwrap_or_default();
    if !email.headers.contains_key("Message-Id") {
        // Derived from the idempotency key, so that mail clients show a duplicate only once.
        let host = from.rsplit('@').next().unwrap_or_default();
        message.push_str(&header("Message-Id", &format!("<{}@{host}>", notification.key())));
    }
    if email.threading.enabled {
        let day = if email.threading.thread_by_date == "none" { String::new() } else { now.strftime("%Y-%m-%d").to_string() };
        // No email has this id. Mail clients thread all emails that refer to it.
        let root = format!("<alert-{}-{day}@alertmanager>", &notification.incident()[..16]);
        message.push_str(&header("References", &root));
        message.push_str(&header("In-Reply-To", &root));
    }
    let date = rfc2822::to_string(&now.to_zoned_datetime(jiff::tz::TimeZone::UTC)).unwrap_or_default();
    let (text, html) = (texts.text(&email.text)?, texts.html(&email.html)?);
    let (kind, body) = alternatives(&notification.id.key, &[("text/plain", &text), ("text/html", &html)]);
    message.push_str(&format!("Date: {date}\r\nContent-Type: {kind}\r\nMIME-Version: 1.0\r\n\r\n{body}"));
    Ok(message)
}
