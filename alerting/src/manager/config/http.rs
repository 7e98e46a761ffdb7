//! `http_config` and `tls_config` as fields of this configuration. [`yaml::http_config`] reads and checks them, as in Prometheus' file.
//!
//! Paths stay as they are written.

use serde::Deserialize;
use serde_yaml_ng::Value;
pub use yaml::http_config::{Authorization, HttpConfig, OAuth2, TlsConfig};
use yaml::setting::{Context, Setting as Shared};
use yaml::{Node, YamlError};

use super::setting::Setting;

impl Setting for HttpConfig {
    fn read(node: &Node, context: &Context) -> Result<Self, YamlError> {
        let http = <HttpConfig as Shared>::read(node, context)?;
        if http.oauth2.as_ref().is_some_and(OAuth2::uses_jwt)
            && let Some(left_out) = &context.unknown_fields
        {
            left_out.borrow_mut().push(node.error("field grant_type: jwt-bearer is not supported; use client_secret"));
        }
        Ok(http)
    }

    fn print(&self) -> Option<Value> {
        Value::deserialize(&self.write()).ok()
    }
}

impl Setting for TlsConfig {
    fn read(node: &Node, context: &Context) -> Result<Self, YamlError> {
        <TlsConfig as Shared>::read(node, context)
    }

    fn print(&self) -> Option<Value> {
        Value::deserialize(&self.write()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manager::config::reading_context;
    use yaml::parse;

    fn read(text: &str) -> Result<HttpConfig, String> {
        <HttpConfig as Setting>::read(&parse(text).unwrap(), &reading_context(|_| true)).map_err(|error| error.message)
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
    fn a_reference_to_a_secret_is_never_left_out() {
        for (section, secrets) in [
            ("basic_auth: {", &["username", "password"][..]),
            ("authorization: {", &["credentials"][..]),
            ("tls_config: {", &["ca", "cert", "key"][..]),
            ("oauth2: {client_id: a, token_url: 'http://a', ", &["client_secret", "client_certificate_key"][..]),
        ] {
            for secret in secrets {
                let node = parse(&format!("{section}{secret}_ref: a}}")).unwrap();
                let error = <HttpConfig as Setting>::read(&node, &reading_context(|_| false)).unwrap_err();
                assert!(error.message.ends_with(&format!("use {secret}_file")), "{}", error.message);
            }
        }
        assert!(read("{tls_config: {ca_ref: ''}}").is_ok());
    }

    #[test]
    fn a_grant_that_cannot_be_used_is_reported() {
        let text = "oauth2: {client_id: a, token_url: 'http://a', grant_type: 'urn:ietf:params:oauth:grant-type:jwt-bearer'}";
        let context = reading_context(|_| false);
        <HttpConfig as Setting>::read(&parse(text).unwrap(), &context).unwrap();
        assert_eq!(context.take_unknown().len(), 1);
    }

    #[test]
    fn what_amtool_does_not_know_is_printed_only_when_used() {
        let print = |text| serde_yaml_ng::to_string(&read(text).unwrap().print()).unwrap();
        assert_eq!(print("{}"), "follow_redirects: true\nenable_http2: true\n");
        assert!(print("{proxy_url: 'http://u:p@x', no_proxy: y}").contains("proxy_url: http://u:xxxxx@x\nno_proxy: y\n"));
    }

    #[test]
    fn a_secret_in_place_of_a_section_is_not_quoted() {
        for text in
            ["basic_auth: 'u:SECRET'", "authorization: SECRET", "http_headers: {Key: SECRET}", "http_headers: {Key: {secrets: SECRET}}"]
        {
            let error = <HttpConfig as Setting>::read(&parse(text).unwrap(), &reading_context(|_| false)).unwrap_err();
            assert!(!error.message.contains("SECRET"), "{}", error.message);
        }
    }
}
