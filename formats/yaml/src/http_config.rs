//! `http_config`: HTTP client settings. Its fields appear inline in scrape configs, discovery, remote write and others, and as a section in
//! Alertmanager's receivers.
//!
//! Source: <https://prometheus.io/docs/prometheus/latest/configuration/configuration/#http_config> and
//! prometheus/common `config`.

use std::collections::BTreeMap;

use super::error::YamlError;
use super::section::{Check, Fields};
use super::setting::{Context, FilePath, Secret, Setting};
use super::web_url::WebUrl;
use crate::{section, words};

section! {
    /// All settings of a request except its URL.
    pub struct HttpConfig {
        basic_auth: Option<BasicAuth> = None,
        authorization: Option<Authorization> = None,
        oauth2: Option<OAuth2> = None,
        /// The old spelling of `authorization`.
        bearer_token: Secret = Secret::default(),
        bearer_token_file: FilePath = FilePath::default(),
        tls_config: TlsConfig = TlsConfig::default(),
        follow_redirects: bool = true,
        /// Only over TLS.
        enable_http2: bool = true,
        http_headers: BTreeMap<String, HeaderValues> = BTreeMap::new(),
    }
    inline { proxy: ProxyConfig = ProxyConfig::default() }
}

section! {
    /// The proxy to go through.
    pub struct ProxyConfig {
        proxy_url: WebUrl = WebUrl::default(),
        /// Addresses that bypass the proxy, comma-separated.
        no_proxy: String = String::new(),
        /// `HTTP_PROXY`, `HTTPS_PROXY`, `NO_PROXY`.
        proxy_from_environment: bool = false,
        proxy_connect_header: BTreeMap<String, Vec<Secret>> = BTreeMap::new(),
    }
}

section! {
    /// A name and a password, each of which may be missing.
    pub struct BasicAuth {
        username: String = String::new(),
        username_file: FilePath = FilePath::default(),
        password: Secret = Secret::default(),
        password_file: FilePath = FilePath::default(),
    }
}

section! {
    /// The header `Authorization`: a type and its credentials.
    pub struct Authorization {
        r#type: String = "Bearer".to_owned(),
        credentials: Secret = Secret::default(),
        credentials_file: FilePath = FilePath::default(),
    }
}

section! {
    /// OAuth 2.0 settings for fetching a token.
    pub struct OAuth2 {
        client_id: String = String::new(),
        client_secret: Secret = Secret::default(),
        client_secret_file: FilePath = FilePath::default(),
        client_certificate_key: Secret = Secret::default(),
        client_certificate_key_file: FilePath = FilePath::default(),
        client_certificate_key_id: String = String::new(),
        signature_algorithm: Option<SignatureAlgorithm> = None,
        grant_type: String = String::new(),
        iss: String = String::new(),
        audience: String = String::new(),
        claims: BTreeMap<String, String> = BTreeMap::new(),
        scopes: Vec<String> = Vec::new(),
        token_url: WebUrl = WebUrl::default(),
        endpoint_params: BTreeMap<String, String> = BTreeMap::new(),
        tls_config: TlsConfig = TlsConfig::default(),
    }
    inline { proxy: ProxyConfig = ProxyConfig::default() }
}

words! {
    /// How a JWT is signed (RFC 7523).
    pub enum SignatureAlgorithm {
        #[default]
        Rs256 = "RS256",
        Rs384 = "RS384",
        Rs512 = "RS512",
    }
}

words! {
    /// Versions of the protocol, the oldest first.
    pub enum TlsVersion {
        Tls10 = "TLS10",
        Tls11 = "TLS11",
        #[default]
        Tls12 = "TLS12",
        Tls13 = "TLS13",
    }
}

section! {
    /// Certificates, inline or as files. Files are read for every connection.
    pub struct TlsConfig {
        ca: String = String::new(),
        cert: String = String::new(),
        key: Secret = Secret::default(),
        ca_file: FilePath = FilePath::default(),
        cert_file: FilePath = FilePath::default(),
        key_file: FilePath = FilePath::default(),
        /// The name that the server's certificate must have, if it differs from the host in the URL.
        server_name: String = String::new(),
        insecure_skip_verify: bool = false,
        min_version: Option<TlsVersion> = None,
        max_version: Option<TlsVersion> = None,
    }
}

section! {
    /// The values of one header.
    pub struct HeaderValues {
        values: Vec<String> = Vec::new(),
        secrets: Vec<Secret> = Vec::new(),
        files: Vec<FilePath> = Vec::new(),
    }
}

/// Headers that the client sets itself.
const RESERVED_HEADERS: [&str; 18] = [
    "Authorization",
    "Host",
    "Content-Encoding",
    "Content-Length",
    "Content-Type",
    "User-Agent",
    "Connection",
    "Keep-Alive",
    "Proxy-Authenticate",
    "Proxy-Authorization",
    "Www-Authenticate",
    "Accept-Encoding",
    "X-Prometheus-Remote-Write-Version",
    "X-Prometheus-Remote-Read-Version",
    "X-Prometheus-Scrape-Timeout-Seconds",
    "X-Amz-Date",
    "X-Amz-Security-Token",
    "X-Amz-Content-Sha256",
];

/// Whether the client sets the header itself, so that it cannot be configured.
pub fn is_reserved_header(name: &str) -> bool {
    RESERVED_HEADERS.iter().any(|reserved| reserved.eq_ignore_ascii_case(name))
}

/// Limit on the settings of one client. Every client has a copy of its settings, and every request one of each header's name per value.
const SETTINGS_BYTES_MAX: usize = 1 << 20;

fn check_size(fields: &Fields<'_>, names: &[&'static str]) -> Result<(), YamlError> {
    let sizes = names.iter().map(|name| (fields.expanded_bytes(name), *name));
    match sizes.clone().max().filter(|_| sizes.map(|(bytes, _)| bytes).sum::<usize>() > SETTINGS_BYTES_MAX) {
        Some((_, name)) => Err(fields.error(name, "the HTTP client's settings take more than 1 MiB; shorten this field, or use a file")),
        None => Ok(()),
    }
}

/// Rejects a value that is given both inline and as a file.
fn one_of(fields: &Fields<'_>, text: &'static str, text_given: bool, file: &'static str, file_given: bool) -> Result<(), YamlError> {
    let both = text_given && file_given;
    if both { Err(fields.error(file, format!("at most one of {text} & {file} must be configured; remove one of the two"))) } else { Ok(()) }
}

impl HttpConfig {
    /// Remote write speaks HTTP/1.1 by default.
    pub fn without_http2() -> Self {
        HttpConfig { enable_http2: false, ..HttpConfig::default() }
    }

    /// Whether any credentials are given.
    pub fn has_credentials(&self) -> bool {
        let has_token = !self.bearer_token.is_zero() || !self.bearer_token_file.is_zero();
        self.basic_auth.is_some() || self.authorization.is_some() || self.oauth2.is_some() || has_token
    }
}

impl OAuth2 {
    /// Whether the token is requested with a signed JWT (RFC 7523). Tern reads these settings but cannot use them.
    pub fn uses_jwt(&self) -> bool {
        self.grant_type.ends_with("jwt-bearer")
    }
}

impl Check for HttpConfig {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        check_size(fields, &["basic_auth", "authorization", "oauth2", "bearer_token", "bearer_token_file", "tls_config", "http_headers"])?;
        let has_token = (!self.bearer_token.is_zero(), !self.bearer_token_file.is_zero());
        one_of(fields, "bearer_token", has_token.0, "bearer_token_file", has_token.1)?;
        let ways = [
            ("basic_auth", self.basic_auth.is_some()),
            ("authorization", self.authorization.is_some()),
            ("oauth2", self.oauth2.is_some()),
            ("bearer_token", has_token.0 || has_token.1),
        ];
        let given: Vec<&str> = ways.into_iter().filter(|(_, given)| *given).map(|(name, _)| name).collect();
        if given.len() > 1 {
            return Err(fields.error(
                given[1],
                format!("at most one of basic_auth, oauth2 & authorization must be configured; found {}", given.join(" and ")),
            ));
        }
        // RFC 9110, section 5.6.2. The name is not quoted: without a space after the colon it holds the value.
        let is_token = |name: &String| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte));
        if !self.http_headers.keys().all(is_token) {
            return Err(fields.error("http_headers", "the name of a header has an invalid character; write `Name: {values: [value]}`"));
        }
        match self.http_headers.keys().find(|name| is_reserved_header(name)) {
            Some(name) => Err(fields.error("http_headers", format!("setting header {name:?} is not allowed; the client sets it itself"))),
            None => Ok(()),
        }
    }
}

impl Check for ProxyConfig {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        check_size(fields, &["proxy_url", "no_proxy", "proxy_connect_header"])?;
        let has_url = !self.proxy_url.is_zero();
        if self.proxy_from_environment && (has_url || !self.no_proxy.is_empty()) {
            let message = "proxy_from_environment takes proxy and exceptions from the environment; delete proxy_url and no_proxy, or it";
            return Err(fields.error("proxy_from_environment", message));
        }
        if !self.no_proxy.is_empty() && !has_url {
            return Err(fields.error("no_proxy", "if no_proxy is configured, proxy_url must also be configured"));
        }
        if !self.proxy_connect_header.is_empty() && !has_url && !self.proxy_from_environment {
            return Err(fields.error("proxy_connect_header", "proxy_connect_header needs proxy_url or proxy_from_environment"));
        }
        Ok(())
    }
}

impl Check for BasicAuth {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        one_of(fields, "username", !self.username.is_empty(), "username_file", !self.username_file.is_zero())?;
        one_of(fields, "password", !self.password.is_zero(), "password_file", !self.password_file.is_zero())
    }
}

impl Check for Authorization {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        one_of(fields, "credentials", !self.credentials.is_zero(), "credentials_file", !self.credentials_file.is_zero())?;
        self.r#type = self.r#type.trim().to_owned();
        if self.r#type.is_empty() {
            "Bearer".clone_into(&mut self.r#type);
        }
        let is_basic = self.r#type.eq_ignore_ascii_case("basic");
        if is_basic {
            Err(fields.error("type", "authorization type cannot be set to \"basic\", use \"basic_auth\" instead"))
        } else {
            Ok(())
        }
    }
}

impl Check for OAuth2 {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        one_of(fields, "client_secret", !self.client_secret.is_zero(), "client_secret_file", !self.client_secret_file.is_zero())?;
        let (key, key_file) = (!self.client_certificate_key.is_zero(), !self.client_certificate_key_file.is_zero());
        one_of(fields, "client_certificate_key", key, "client_certificate_key_file", key_file)?;
        if self.client_id.is_empty() {
            return Err(fields.error("client_id", "oauth2 needs a client_id"));
        }
        if self.token_url.is_zero() {
            return Err(fields.error("token_url", "oauth2 needs a token_url"));
        }
        let known = ["", "client_credentials", "urn:ietf:params:oauth:grant-type:jwt-bearer"];
        if !known.contains(&self.grant_type.as_str()) {
            return Err(fields.error("grant_type", format!("expected {} or {}", known[1], known[2])));
        }
        Ok(())
    }
}

impl Check for TlsConfig {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        one_of(fields, "ca", !self.ca.is_empty(), "ca_file", !self.ca_file.is_zero())?;
        one_of(fields, "cert", !self.cert.is_empty(), "cert_file", !self.cert_file.is_zero())?;
        one_of(fields, "key", !self.key.is_zero(), "key_file", !self.key_file.is_zero())?;
        let has_certificate = !self.cert.is_empty() || !self.cert_file.is_zero();
        let has_key = !self.key.is_zero() || !self.key_file.is_zero();
        if has_certificate != has_key {
            let (missing, given) = if has_key { ("cert", "key") } else { ("key", "certificate") };
            let message = format!("exactly one of {missing} or {missing}_file must be configured when a client {given} is configured");
            return Err(fields.error("", message));
        }
        Ok(())
    }
}

impl Check for HeaderValues {}
