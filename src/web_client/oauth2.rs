//! Tokens for client credentials (OAuth 2.0, RFC 6749, 4.4). One token serves all requests of an `http_config` until shortly before it
//! expires.

use std::time::Duration;

use alerting::template::url_query;
use hyper::Method;
use hyper::header::{AUTHORIZATION, CONNECTION, CONTENT_TYPE, HeaderValue};
use scraping::prometheus_config::http_config::{HttpConfig, OAuth2};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;
use url::form_urlencoded;

use super::answer::{quote_without, read_beginning};
use super::connection::Limits;
use super::redirects::follow;
use super::request::{Request, header_value};
use super::secrets::text_or_file;
use super::transport::Transport;
use crate::auth;

/// A token is renewed this long before it expires, or after half of its lifetime if that is later.
const RENEWED_BEFORE: Duration = Duration::from_secs(10);
/// The lifetime of a token whose response has no `expires_in`.
const LIFETIME: Duration = Duration::from_secs(300);
const LIFETIME_MAX: Duration = Duration::from_secs(30 * 86_400);
/// A token younger than this is kept after a 401, so that a target that rejects all tokens does not cause a token request each time.
const REPLACED_AFTER: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(10);
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// The token of one `oauth2` section.
pub struct Tokens {
    config: OAuth2,
    transport: Transport,
    /// Held during a token request, so that concurrent callers share its token.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    token: Option<Token>,
    /// The placement that worked last.
    placement: Placement,
}

struct Token {
    header: HeaderValue,
    /// The client secret that the token was issued for.
    secret: String,
    asked: Instant,
    used_for: Duration,
}

/// Where the client's id and secret are sent. The RFC prefers the header; some servers accept only the form.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Placement {
    #[default]
    Header,
    Form,
}

impl Tokens {
    pub fn new(config: &OAuth2, limits: Limits) -> Tokens {
        // The token endpoint has its own TLS and proxy settings.
        let http = HttpConfig { tls_config: config.tls_config.clone(), proxy: config.proxy.clone(), ..HttpConfig::default() };
        Tokens { config: config.clone(), transport: Transport::new(&http, limits), state: Mutex::default() }
    }

    /// The value of `Authorization`.
    pub async fn header(&self) -> Result<HeaderValue, String> {
        let secret = text_or_file(&self.config.client_secret.0, &self.config.client_secret_file).await?;
        let mut state = self.state.lock().await;
        if let Some(token) = state.token.as_ref().filter(|token| token.secret == secret && token.asked.elapsed() < token.used_for) {
            return Ok(token.header.clone());
        }
        let asking = tokio::time::timeout(TIMEOUT, Box::pin(self.ask_either_way(&secret, state.placement)));
        let answer = asking.await.unwrap_or_else(|_| Err(format!("no token within {TIMEOUT:?}")));
        let (token, placement) = answer.map_err(|cause| format!("oauth2: {cause}"))?;
        let header = token.header.clone();
        *state = State { token: Some(token), placement };
        Ok(header)
    }

    /// Call after a status 401: the token may have been revoked, and the next request gets a new one.
    pub fn record_refusal(&self) {
        // If the lock is held, a new token is probably being fetched.
        if let Ok(mut state) = self.state.try_lock() {
            state.token.take_if(|token| token.asked.elapsed() >= REPLACED_AFTER);
        }
    }

    async fn ask_either_way(&self, secret: &str, first: Placement) -> Result<(Token, Placement), String> {
        let second = if first == Placement::Header { Placement::Form } else { Placement::Header };
        match self.ask(secret, first).await {
            Ok(token) => Ok((token, first)),
            Err(_) => Ok((self.ask(secret, second).await?, second)),
        }
    }

    async fn ask(&self, secret: &str, placement: Placement) -> Result<Token, String> {
        let asked = Instant::now();
        let mut response = follow(&self.transport, self.request(secret, placement)?).await?;
        let answer = fields(&read_beginning(&mut response, ANSWER_BYTES_MAX).await?);
        let text = |name: &str| answer[name].as_str().unwrap_or_default();
        if !response.status().is_success() || text("access_token").is_empty() {
            // Only the code: a description may repeat the secret.
            let code = quote_without(&response, text("error").as_bytes(), &[secret, &url_query(secret)]);
            let code = if code.is_empty() { code } else { format!(" ({code})") };
            return Err(format!("token_url answered with status {} and no access_token{code}", response.status().as_u16()));
        }
        let kind = Some(text("token_type")).filter(|kind| !kind.is_empty() && !kind.eq_ignore_ascii_case("bearer")).unwrap_or("Bearer");
        let header = header_value(&format!("{kind} {}", text("access_token")))?;
        // Some servers, Azure's among them, write the number as a text.
        let seconds = answer["expires_in"].as_f64().or_else(|| text("expires_in").parse().ok()).filter(|seconds| *seconds > 0.0);
        let lifetime = seconds.map_or(LIFETIME, |seconds| Duration::from_secs_f64(seconds.min(LIFETIME_MAX.as_secs_f64())));
        Ok(Token { header, secret: secret.to_owned(), asked, used_for: lifetime - RENEWED_BEFORE.min(lifetime / 2) })
    }

    fn request(&self, secret: &str, placement: Placement) -> Result<Request, String> {
        let OAuth2 { client_id, scopes, endpoint_params, token_url, .. } = &self.config;
        let mut request = Request::new(Method::POST, &token_url.0)?;
        request.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"));
        // Token requests are rare, and a POST is not retried if the server has just closed its pooled connection.
        request.headers.insert(CONNECTION, HeaderValue::from_static("close"));
        // `endpoint_params` may replace the grant type.
        let mut form = endpoint_params.clone();
        form.entry("grant_type".to_owned()).or_insert_with(|| "client_credentials".to_owned());
        form.extend((!scopes.is_empty()).then(|| ("scope".to_owned(), scopes.join(" "))));
        if placement == Placement::Form {
            form.insert("client_id".to_owned(), client_id.clone());
            form.extend((!secret.is_empty()).then(|| ("client_secret".to_owned(), secret.to_owned())));
        } else {
            request.headers.insert(AUTHORIZATION, header_value(&auth::basic(&url_query(client_id), &url_query(secret)))?);
        }
        let pairs: Vec<String> = form.iter().map(|(name, value)| format!("{}={}", url_query(name), url_query(value))).collect();
        Ok(request.with_body(pairs.join("&")))
    }
}

/// An answer in JSON, or as a form.
fn fields(body: &[u8]) -> Value {
    const FIELDS_MAX: usize = 100;
    let json = model::json::is_small_tree(body).then(|| serde_json::from_slice(body).ok()).flatten();
    json.unwrap_or_else(|| {
        form_urlencoded::parse(body).take(FIELDS_MAX).map(|(name, value)| (name.into_owned(), value.into_owned())).collect()
    })
}
