//! The headers that an `http_config` adds to a request: `Authorization`, and `http_headers`.

use hyper::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use scraping::prometheus_config::{HttpConfig, Setting};

use super::connection::Limits;
use super::oauth2::Tokens;
use super::request::header_value;
use super::secrets::text_or_file;
use crate::auth;

/// The credentials and extra headers of an `http_config`.
pub struct Credentials {
    config: HttpConfig,
    pub tokens: Option<Tokens>,
}

impl Credentials {
    /// `limits` apply to the token endpoint.
    pub fn new(config: &HttpConfig, limits: Limits) -> Credentials {
        Credentials { config: config.clone(), tokens: config.oauth2.as_ref().map(|oauth2| Tokens::new(oauth2, limits)) }
    }

    /// An existing `Authorization` header, such as a signature, is kept.
    pub async fn add_to(&self, headers: &mut HeaderMap) -> Result<(), String> {
        if !headers.contains_key(AUTHORIZATION) {
            let value = self.header().await?;
            headers.extend(value.map(|value| (AUTHORIZATION, value)));
        }
        for (name, given) in &self.config.http_headers {
            let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| format!("http_headers: {name:?} is no name of a header"))?;
            for value in given.values.iter().chain(given.secrets.iter().map(|secret| &secret.0)) {
                headers.append(name.clone(), header_value(value)?);
            }
            for file in &given.files {
                headers.append(name.clone(), header_value(&text_or_file("", file).await?)?);
            }
        }
        Ok(())
    }

    /// The value of `Authorization`; None if the configuration has no credentials.
    async fn header(&self) -> Result<Option<HeaderValue>, String> {
        let config = &self.config;
        let text = if let Some(basic) = &config.basic_auth {
            let user = text_or_file(&basic.username, &basic.username_file).await?;
            auth::basic(&user, &text_or_file(&basic.password.0, &basic.password_file).await?)
        } else if let Some(authorization) = &config.authorization {
            format!("{} {}", authorization.r#type, text_or_file(&authorization.credentials.0, &authorization.credentials_file).await?)
        } else if !config.bearer_token.is_zero() || !config.bearer_token_file.is_zero() {
            format!("Bearer {}", text_or_file(&config.bearer_token.0, &config.bearer_token_file).await?)
        } else if let Some(tokens) = &self.tokens {
            return tokens.header().await.map(Some);
        } else {
            return Ok(None);
        };
        header_value(&text).map(Some)
    }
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
            let header = Credentials::new(&read_http_config(&file).expect(text), Limits::default()).header().await.expect(text);
            assert_eq!(header.as_ref().map(HeaderValue::as_bytes), expected.map(str::as_bytes));
        }
        std::fs::write(&file, "basic_auth: {username: a, pasword: geheim}").expect("write");
        let error = read_http_config(&file).expect_err("a wrong word").to_string();
        assert!(error.contains("did you mean password") && !error.contains("geheim"), "{error}");
    }
}
