//! `http_config`: connection and authentication settings of a receiver.

use std::collections::BTreeMap;

use serde_yaml_ng::Value;
use yaml::{Node, YamlError};

use super::setting::{HIDDEN, Secret, Setting, fine, one_of, settings};
use crate::fields::UnknownFields;

settings! {
    /// `tls_config`. Certificates and keys are given inline or as files.
    Tls, "tls_config", check_tls, {
        ca: String = String::new(),
        cert: String = String::new(),
        key: Secret = Secret::default(),
        ca_file: String = String::new(),
        cert_file: String = String::new(),
        key_file: String = String::new(),
        server_name: String = String::new(),
        insecure_skip_verify: bool = false,
        min_version: String = String::new(),
    } newer {
        max_version: String = String::new(),
    }
}

fn check_tls(tls: &Tls) -> Result<(), String> {
    for (name, inline, file) in [
        ("ca", !tls.ca.is_empty(), &tls.ca_file),
        ("cert", !tls.cert.is_empty(), &tls.cert_file),
        ("key", !tls.key.is_empty(), &tls.key_file),
    ] {
        one_of(name, inline, file)?;
    }
    let (has_cert, has_key) = (tls.cert.len() + tls.cert_file.len() > 0, !tls.key.is_empty() || !tls.key_file.is_empty());
    if has_cert && !has_key {
        return Err("exactly one of key or key_file must be configured when a client certificate is configured".to_owned());
    }
    if has_key && !has_cert {
        return Err("exactly one of cert or cert_file must be configured when a client key is configured".to_owned());
    }
    for version in [&tls.min_version, &tls.max_version] {
        if !["", "TLS10", "TLS11", "TLS12", "TLS13"].contains(&version.as_str()) {
            return Err(format!("unknown TLS version: {version}; write TLS12 or TLS13"));
        }
    }
    Ok(())
}

settings! {
    /// `basic_auth`.
    BasicAuth, "basic_auth", |auth: &BasicAuth| {
        one_of("username", !auth.username.is_empty(), &auth.username_file)?;
        one_of("password", !auth.password.is_empty(), &auth.password_file)
    }, {
        username: String = String::new(),
        password: Secret = Secret::default(),
        password_file: String = String::new(),
    } newer {
        username_file: String = String::new(),
    }
}

settings! {
    /// `authorization`: a header `Authorization: TYPE CREDENTIALS`.
    Authorization, "authorization", check_authorization, {
        kind as "type": String = "Bearer".to_owned(),
        credentials: Secret = Secret::default(),
        credentials_file: String = String::new(),
    } newer {
    }
}

fn check_authorization(authorization: &Authorization) -> Result<(), String> {
    if authorization.kind.trim().eq_ignore_ascii_case("basic") {
        return Err("authorization type cannot be set to \"basic\", use \"basic_auth\" instead".to_owned());
    }
    one_of("authorization credentials", !authorization.credentials.is_empty(), &authorization.credentials_file)
}

settings! {
    /// `oauth2`, client credentials.
    Oauth2, "oauth2", |oauth: &Oauth2| {
        if oauth.client_id.is_empty() {
            return Err("oauth2 client_id must be configured".to_owned());
        }
        if oauth.token_url.is_empty() {
            return Err("oauth2 token_url must be configured".to_owned());
        }
        one_of("oauth2 client_secret", !oauth.client_secret.is_empty(), &oauth.client_secret_file)
    }, {
        client_id: String = String::new(),
        client_secret: Secret = Secret::default(),
        client_secret_file: String = String::new(),
        scopes: Vec<String> = Vec::new(),
        token_url: String = String::new(),
        endpoint_params: BTreeMap<String, String> = BTreeMap::new(),
        tls_config: Option<Tls> = None,
        proxy_url: ProxyUrl = ProxyUrl::default(),
    } newer {
        no_proxy: String = String::new(),
        proxy_from_environment: bool = false,
        proxy_connect_header: BTreeMap<String, Vec<Secret>> = BTreeMap::new(),
    }
}

settings! {
    /// Values of one of `http_headers`.
    Header, "http_headers", fine, {
    } newer {
        values: Vec<String> = Vec::new(),
        secrets: Vec<Secret> = Vec::new(),
        files: Vec<String> = Vec::new(),
    }
}

settings! {
    /// `http_config`.
    Http, "http_config", check_http, {
        basic_auth: Option<BasicAuth> = None,
        authorization: Option<Authorization> = None,
        oauth2: Option<Oauth2> = None,
        bearer_token: Secret = Secret::default(),
        bearer_token_file: String = String::new(),
        tls_config: Option<Tls> = None,
        follow_redirects: bool = true,
        enable_http2: bool = true,
        proxy_url: ProxyUrl = ProxyUrl::default(),
    } newer {
        no_proxy: String = String::new(),
        proxy_from_environment: bool = false,
        proxy_connect_header: BTreeMap<String, Vec<Secret>> = BTreeMap::new(),
        http_headers: BTreeMap<String, Header> = BTreeMap::new(),
    }
}

fn check_http(http: &Http) -> Result<(), String> {
    one_of("bearer_token", !http.bearer_token.is_empty(), &http.bearer_token_file)?;
    let bearer = !http.bearer_token.is_empty() || !http.bearer_token_file.is_empty();
    let others = usize::from(http.basic_auth.is_some()) + usize::from(http.oauth2.is_some());
    if bearer && others > 0 {
        return Err("at most one of basic_auth, oauth2, bearer_token & bearer_token_file must be configured".to_owned());
    }
    if bearer && http.authorization.is_some() {
        return Err("authorization is not compatible with bearer_token & bearer_token_file".to_owned());
    }
    if others + usize::from(http.authorization.is_some()) > 1 {
        return Err("at most one of basic_auth, oauth2 & authorization must be configured".to_owned());
    }
    if http.proxy_from_environment && !(http.proxy_url.0.is_empty() && http.no_proxy.is_empty()) {
        return Err("if proxy_from_environment is configured, proxy_url and no_proxy must not be configured".to_owned());
    }
    if !http.no_proxy.is_empty() && http.proxy_url.0.is_empty() {
        return Err("if no_proxy is configured, proxy_url must also be configured".to_owned());
    }
    if !http.proxy_connect_header.is_empty() && http.proxy_url.0.is_empty() && !http.proxy_from_environment {
        return Err("if proxy_connect_header is configured, proxy_url or proxy_from_environment must also be configured".to_owned());
    }
    let reserved = ["authorization", "host", "content-encoding", "content-length", "content-type", "user-agent", "connection"];
    match http.http_headers.keys().find(|name| reserved.contains(&name.to_lowercase().as_str())) {
        Some(name) => Err(format!("setting header {name:?} is not allowed")),
        None => Ok(()),
    }
}

/// The URL of a proxy, which may contain a password.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProxyUrl(pub String);

impl Setting for ProxyUrl {
    fn read(node: &Node, _: &mut UnknownFields) -> Result<Self, YamlError> {
        Ok(ProxyUrl(node.text()?.to_owned()))
    }

    fn print(&self) -> Option<Value> {
        let (scheme, rest) = self.0.split_once("://").unwrap_or(("", &self.0));
        let shown = match rest.rsplit_once('@') {
            Some((user, host)) => format!("{scheme}://{}:{HIDDEN}@{host}", user.split(':').next().unwrap_or_default()),
            None => self.0.clone(),
        };
        (!shown.is_empty()).then(|| shown.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use yaml::parse;

    fn read(text: &str) -> Result<Http, String> {
        Http::read(&parse(text).unwrap(), &mut UnknownFields::rejected()).map_err(|error| error.message)
    }

    #[test]
    fn one_way_to_prove_who_we_are() {
        assert!(read("{basic_auth: {username: a, password: b}, proxy_url: foo}").is_ok());
        for (text, words) in [
            ("{basic_auth: {username: a}, authorization: {credentials: b}}", "at most one of basic_auth, oauth2 & authorization"),
            ("{authorization: {type: Basic}}", "use \"basic_auth\" instead"),
            ("{basic_auth: {password: a, password_file: b}}", "at most one of password & password_file"),
            ("{tls_config: {cert_file: a}}", "exactly one of key or key_file"),
            ("{http_headers: {Host: {values: [a]}}}", "setting header \"Host\" is not allowed"),
            ("{no_proxy: a}", "proxy_url must also be configured"),
            ("{proxy: a}", "field proxy not found"),
        ] {
            assert!(read(text).is_err_and(|error| error.contains(words)), "{text}");
        }
    }

    #[test]
    fn what_amtool_does_not_know_is_printed_only_when_used() {
        let print = |text| serde_yaml_ng::to_string(&read(text).unwrap().print()).unwrap();
        assert_eq!(print("{}"), "follow_redirects: true\nenable_http2: true\n");
        assert!(print("{proxy_url: 'http://u:p@x', no_proxy: y}").contains("proxy_url: http://u:<secret>@x\nno_proxy: y\n"));
    }
}
