//! The header `Authorization` of an `http_config`: names and passwords, tokens, and tokens that another server gives (OAuth 2.0, RFC 6749).

use std::path::Path;
use std::time::{Duration, Instant};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue};
use scraping::prometheus_config::http_config::{HttpConfig, OAuth2};
use scraping::prometheus_config::setting::Secret;
use scraping::prometheus_config::{FilePath, Setting};
use serde::Deserialize;
use tokio::sync::Mutex;

use super::answer::read_whole;
use super::connections::{Connections, Way, header_value};
use crate::auth;

/// A token is renewed so long before its end.
const RENEWED_BEFORE: Duration = Duration::from_secs(10);
/// For tokens whose answer does not say how long they hold.
const LIFETIME: Duration = Duration::from_secs(300);
const TOKEN_TIMEOUT: Duration = Duration::from_secs(10);
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// Whatever a request shows of itself.
pub struct Credentials {
    config: HttpConfig,
    tokens: Option<Tokens>,
}

struct Tokens {
    config: OAuth2,
    connections: Connections,
    token: Mutex<Option<Token>>,
}

struct Token {
    header: HeaderValue,
    until: Instant,
}

#[derive(Deserialize)]
struct TokenAnswer {
    access_token: String,
    expires_in: Option<u64>,
}

impl Credentials {
    pub fn new(config: &HttpConfig) -> Credentials {
        let tokens = config.oauth2.as_ref().map(|oauth2| {
            // The server of tokens is reached by settings of its own.
            let http = HttpConfig { tls_config: oauth2.tls_config.clone(), proxy: oauth2.proxy.clone(), ..HttpConfig::default() };
            Tokens { config: oauth2.clone(), connections: Connections::new(&http), token: Mutex::default() }
        });
        Credentials { config: config.clone(), tokens }
    }

    /// None if the configuration has none.
    pub async fn header(&self) -> Result<Option<HeaderValue>, String> {
        let config = &self.config;
        let text = if let Some(basic) = &config.basic_auth {
            let user = match basic.username_file.is_zero() {
                true => basic.username.clone(),
                false => read_secret(&basic.username_file.0).await?,
            };
            auth::basic(&user, &secret(&basic.password, &basic.password_file).await?)
        } else if let Some(authorization) = &config.authorization {
            format!("{} {}", authorization.r#type, secret(&authorization.credentials, &authorization.credentials_file).await?)
        } else if !config.bearer_token.is_zero() || !config.bearer_token_file.is_zero() {
            format!("Bearer {}", secret(&config.bearer_token, &config.bearer_token_file).await?)
        } else if let Some(tokens) = &self.tokens {
            return tokens.header().await.map(Some).map_err(|error| format!("oauth2: {error}"));
        } else {
            return Ok(None);
        };
        header_value(&text).map(Some)
    }
}

async fn secret(text: &Secret, file: &FilePath) -> Result<String, String> {
    if file.is_zero() { Ok(text.0.clone()) } else { read_secret(&file.0).await }
}

/// Blanks and line breaks around it do not count.
pub async fn read_secret(path: &Path) -> Result<String, String> {
    let text = tokio::fs::read_to_string(path).await.map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(text.trim().to_owned())
}

impl Tokens {
    async fn header(&self) -> Result<HeaderValue, String> {
        let mut token = self.token.lock().await;
        if let Some(known) = token.as_ref().filter(|known| known.until > Instant::now()) {
            return Ok(known.header.clone());
        }
        let asking = tokio::time::timeout(TOKEN_TIMEOUT, self.ask());
        let answer = asking.await.map_err(|_| format!("no token within {TOKEN_TIMEOUT:?}"))??;
        let lifetime = answer.expires_in.map_or(LIFETIME, Duration::from_secs);
        let header = header_value(&format!("Bearer {}", answer.access_token))?;
        *token = Some(Token { header: header.clone(), until: Instant::now() + lifetime.saturating_sub(RENEWED_BEFORE) });
        Ok(header)
    }

    /// The client shows itself in a header, as the RFC prefers. Servers that want it in the form refuse that.
    async fn ask(&self) -> Result<TokenAnswer, String> {
        let secret = secret(&self.config.client_secret, &self.config.client_secret_file).await?;
        let mut refusal = String::new();
        for is_in_form in [false, true] {
            let mut form = self.form();
            let mut headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"))]);
            if is_in_form {
                put(&mut form, "client_id", &self.config.client_id);
                put(&mut form, "client_secret", &secret);
            } else {
                headers.insert(AUTHORIZATION, header_value(&auth::basic(&escaped(&self.config.client_id), &escaped(&secret)))?);
            }
            let response =
                self.connections.send(Way::default(), |client| client.post(&self.config.token_url.0).headers(headers).body(form)).await?;
            let status = response.status().as_u16();
            let body = read_whole(response, ANSWER_BYTES_MAX).await?;
            if status == 200 {
                return serde_json::from_slice(&body).map_err(|_| "the answer of token_url holds no access_token".to_owned());
            }
            refusal = format!("token_url answered with status {status}");
        }
        Err(refusal)
    }

    fn form(&self) -> String {
        let mut form = "grant_type=client_credentials".to_owned();
        if !self.config.scopes.is_empty() {
            put(&mut form, "scope", &self.config.scopes.join(" "));
        }
        self.config.endpoint_params.iter().for_each(|(name, value)| put(&mut form, name, value));
        form
    }
}

fn put(form: &mut String, name: &str, value: &str) {
    form.push_str(&format!("&{}={}", escaped(name), escaped(value)));
}

fn escaped(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::web_client::read_http_config;

    #[tokio::test]
    async fn credentials_are_what_promtool_would_send() {
        let folder = tempfile::tempdir().expect("folder");
        std::fs::write(folder.path().join("token"), "geheim\n").expect("write");
        let file = folder.path().join("client.yaml");
        for (text, expected) in [
            // RFC 7617's example.
            ("basic_auth: {username: Aladdin, password: open sesame}", Some("Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ==")),
            ("authorization: {credentials_file: token}", Some("Bearer geheim")),
            ("authorization: {type: Token, credentials: x}", Some("Token x")),
            ("tls_config: {ca_file: ca.pem}", None),
        ] {
            std::fs::write(&file, text).expect("write");
            let header = Credentials::new(&read_http_config(&file).expect(text)).header().await.expect(text);
            assert_eq!(header.as_ref().map(HeaderValue::as_bytes), expected.map(str::as_bytes));
        }
        std::fs::write(&file, "basic_auth: {username: a, pasword: geheim}").expect("write");
        let error = read_http_config(&file).expect_err("a wrong word").to_string();
        assert!(error.contains("did you mean password") && !error.contains("geheim"), "{error}");
    }
}
