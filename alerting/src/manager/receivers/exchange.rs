//! Requests to services and their responses, as plain values.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::manager::flush::Outcome;

use super::mail::Mail;
use super::secrets::Secrets;

/// The `User-Agent` of requests. Some services check it.
pub const USER_AGENT: &str = "Alertmanager/0.34.0";
/// The header that carries a notification's idempotency key.
pub const IDEMPOTENCY_HEADER: &str = "Idempotency-Key";

/// What to do next for a notification.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Send this request and call again with its response.
    Request(Request),
    /// Send this email and call again with the server's reply.
    Mail(Box<Mail>),
    /// The configured text cannot be sent, for this reason. Start again, without responses, with
    /// [`Notification::with_default_text`](crate::manager::notification::Notification::with_default_text).
    DefaultText(String),
    /// The notification is finished; report this outcome.
    End(Outcome),
}

impl Step {
    /// The size of what is to be sent.
    pub fn bytes(&self) -> usize {
        let text_bytes = |text: &String| size_of::<String>() + text.len();
        match self {
            Step::Request(request) => {
                let headers: usize = request.headers.iter().map(|(name, value)| text_bytes(name) + text_bytes(value)).sum();
                request.url.len() + headers + request.body.len() + request.secrets.iter().map(text_bytes).sum::<usize>()
            }
            Step::Mail(mail) => mail.from.len() + mail.to.iter().map(text_bytes).sum::<usize>() + mail.message.len(),
            Step::DefaultText(_) | Step::End(_) => 0,
        }
    }
}

/// An HTTP request. Its URL and headers contain secrets: do not log them.
#[derive(Clone, PartialEq)]
pub struct Request {
    pub method: &'static str,
    pub url: String,
    /// Whether alerts have a part in the URL. Then its secrets cannot be recognised in a response.
    pub is_url_templated: bool,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
    /// The secrets of the configuration that it was made with. An error that quotes the response must not show them.
    pub secrets: Vec<String>,
    /// The configured timeout of this request, if any.
    pub timeout_ms: Option<i64>,
    /// How long a response with a token may be reused for the same request, because services rate-limit those.
    pub reusable_ms: i64,
}

impl std::fmt::Debug for Request {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{} request with {} bytes", self.method, self.body.len())
    }
}

impl Request {
    pub fn new(method: &'static str, url: impl Into<String>) -> Self {
        let headers = vec![("User-Agent".to_owned(), USER_AGENT.to_owned())];
        Request {
            method,
            url: url.into(),
            is_url_templated: false,
            headers,
            body: Vec::new(),
            secrets: Vec::new(),
            timeout_ms: None,
            reusable_ms: 0,
        }
    }

    /// A request with a JSON body.
    pub fn json(method: &'static str, url: impl Into<String>, body: &Value) -> Self {
        Request { body: body.to_string().into_bytes(), ..Request::new(method, url) }.with_header("Content-Type", "application/json")
    }

    pub fn with_header(mut self, name: &str, value: impl Into<String>) -> Self {
        self.headers.push((name.to_owned(), value.into()));
        self
    }

    /// `0` in the configuration means no limit.
    pub fn with_timeout(mut self, timeout_ms: i64) -> Self {
        self.timeout_ms = (timeout_ms > 0).then_some(timeout_ms);
        self
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
    }
}

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReceiverResponse {
    Http(HttpResponse),
    /// No response: a connection error, a TLS error or a timeout. The message must not contain the URL.
    NoAnswer(String),
    /// The mail server accepted the email.
    MailTaken,
    /// The mail server rejected the email with a code that may concern its content.
    MailRefused(String),
}

/// An HTTP response. The body may be truncated at the driver's limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HttpResponse {
    pub status: u16,
    /// Header names are in lower case.
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
    /// Those of its request. An error takes text from the body only through [`Secrets::quote`].
    pub secrets: Secrets,
}

impl HttpResponse {
    /// `None` if the body is no JSON, or far larger than a service's answer.
    pub fn json(&self) -> Option<Value> {
        model::json::is_small_tree(&self.body).then(|| serde_json::from_slice(&self.body).ok())?
    }

    /// The beginning of the body, for errors.
    pub fn shown(&self) -> String {
        self.secrets.quote(&self.body)
    }

    /// A string of the body's JSON, for errors.
    pub fn shown_member(&self, member: &Value) -> String {
        self.secrets.quote(member.as_str().unwrap_or_default().as_bytes())
    }

    /// `Retry-After` in milliseconds, if it is given in seconds.
    fn retry_after_ms(&self) -> Option<i64> {
        let seconds: i64 = self.headers.get("retry-after")?.trim().parse().ok()?;
        (0..=86_400).contains(&seconds).then_some(seconds * 1000)
    }
}

impl ReceiverResponse {
    /// Whether it holds an `access_token`. WeChat reports errors with status 200 too.
    pub fn has_token(&self) -> bool {
        let body = self.success(&[]).ok().and_then(HttpResponse::json).unwrap_or_default();
        body["access_token"].as_str().is_some_and(|token| !token.is_empty())
    }

    /// The response, if it is a success. Connection errors, 5xx and the statuses in `also_retried` are retried; any other failure is final.
    pub fn success(&self, also_retried: &[u16]) -> Result<&HttpResponse, Outcome> {
        let answer = match self {
            ReceiverResponse::Http(answer) => answer,
            ReceiverResponse::NoAnswer(cause) => return Err(Outcome::Retry { cause: cause.clone(), after_ms: None }),
            ReceiverResponse::MailTaken | ReceiverResponse::MailRefused(_) => return Err(refused("a mail's answer came for a request")),
        };
        if answer.status / 100 == 2 {
            return Ok(answer);
        }
        let cause = format!("unexpected status code {}: {}", answer.status, answer.shown());
        if answer.status / 100 == 5 || also_retried.contains(&answer.status) {
            return Err(Outcome::Retry { cause, after_ms: answer.retry_after_ms() });
        }
        Err(Outcome::Refused { cause })
    }
}

pub fn refused(cause: impl Into<String>) -> Outcome {
    Outcome::Refused { cause: cause.into() }
}

/// The notification was delivered and has no data to save.
pub fn done() -> Step {
    Step::End(Outcome::Done { memory: BTreeMap::new() })
}

/// Removes the members that are null, "" or an empty list: services expect unset fields to be absent.
pub fn without_empty(value: Value) -> Value {
    let Value::Object(members) = value else { return value };
    let is_set = |value: &Value| match value {
        Value::Null => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(elements) => !elements.is_empty(),
        _ => true,
    };
    Value::Object(members.into_iter().filter(|(_, value)| is_set(value)).collect())
}

/// Truncates to `max` characters, ending in `…`.
pub fn cut_characters(text: &str, max: usize) -> String {
    if text.chars().count() <= max {
        return text.to_owned();
    }
    let kept = if max <= 3 { max } else { max - 1 };
    text.chars().take(kept).chain((max > 3).then_some('…')).collect()
}

/// Truncates to `max` bytes, ending in `…`.
pub fn cut_bytes(text: &str, max: usize) -> String {
    if text.len() <= max {
        return text.to_owned();
    }
    let end = text.floor_char_boundary(max.saturating_sub('…'.len_utf8()));
    format!("{}…", &text[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: u16) -> ReceiverResponse {
        let headers = BTreeMap::from([("retry-after".to_owned(), "7".to_owned())]);
        ReceiverResponse::Http(HttpResponse { status, headers, body: b"why".to_vec(), ..HttpResponse::default() })
    }

    #[test]
    fn answers_are_successes_or_say_what_next() {
        assert!(answer(204).success(&[]).is_ok());
        let busy = Outcome::Retry { cause: "unexpected status code 503: why".to_owned(), after_ms: Some(7000) };
        assert_eq!(answer(503).success(&[]), Err(busy));
        assert!(matches!(answer(429).success(&[]), Err(Outcome::Refused { .. })));
        assert!(matches!(answer(429).success(&[429]), Err(Outcome::Retry { .. })));
        assert!(matches!(answer(302).success(&[]), Err(Outcome::Refused { .. })));
        assert!(matches!(ReceiverResponse::NoAnswer("timeout".to_owned()).success(&[]), Err(Outcome::Retry { .. })));
    }

    #[test]
    fn long_texts_are_cut() {
        assert_eq!(cut_characters("äöüß!", 5), "äöüß!");
        assert_eq!(cut_characters("äöüß!?", 5), "äöüß…");
        assert_eq!(cut_characters("abcd", 3), "abc");
        assert_eq!(cut_bytes("äöüß", 7), "äö…");
        assert!(cut_bytes("äöüß", 7).len() <= 7);
    }
}
