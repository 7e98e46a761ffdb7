//! Converts a receiver's `http_config` to the Prometheus form that the HTTP client takes.
//!
//! Passwords, bearer tokens and `http_headers` are omitted, because the receiver's request already has them as headers.

use std::collections::BTreeMap;

use alerting::manager::config::http::{Http, Oauth2, ProxyUrl, Tls};
use alerting::manager::config::setting;
use scraping::prometheus_config::http_config::{HttpConfig, OAuth2, ProxyConfig, TlsConfig, TlsVersion};
use scraping::prometheus_config::setting::Secret;
use scraping::prometheus_config::{FilePath, WebUrl};

use super::secret_files::SecretFiles;

/// Fails if it names a file and files are not allowed.
pub fn http_config(http: &Http, files: &SecretFiles) -> Result<HttpConfig, String> {
    Ok(HttpConfig {
        oauth2: http.oauth2.as_ref().map(|given| oauth2(given, files)).transpose()?,
        tls_config: tls_config(&http.tls_config.clone().unwrap_or_default(), files)?,
        follow_redirects: http.follow_redirects,
        enable_http2: http.enable_http2,
        proxy: ProxyConfig {
            no_proxy: http.no_proxy.clone(),
            proxy_from_environment: http.proxy_from_environment,
            ..proxy(&http.proxy_url, &http.proxy_connect_header)
        },
        ..HttpConfig::default()
    })
}

/// The same for a `tls_config` alone.
pub fn tls_config(tls: &Tls, files: &SecretFiles) -> Result<TlsConfig, String> {
    Ok(TlsConfig {
        ca: tls.ca.clone(),
        cert: tls.cert.clone(),
        key: Secret(tls.key.0.clone()),
        ca_file: path(&tls.ca_file, files)?,
        cert_file: path(&tls.cert_file, files)?,
        key_file: path(&tls.key_file, files)?,
        server_name: tls.server_name.clone(),
        insecure_skip_verify: tls.insecure_skip_verify,
        min_version: TlsVersion::parse(&tls.min_version),
        max_version: TlsVersion::parse(&tls.max_version),
    })
}

fn oauth2(given: &Oauth2, files: &SecretFiles) -> Result<OAuth2, String> {
    Ok(OAuth2 {
        client_id: given.client_id.clone(),
        client_secret: Secret(given.client_secret.0.clone()),
        client_secret_file: path(&given.client_secret_file, files)?,
        scopes: given.scopes.clone(),
        token_url: WebUrl(given.token_url.clone()),
        endpoint_params: given.endpoint_params.clone(),
        tls_config: tls_config(&given.tls_config.clone().unwrap_or_default(), files)?,
        proxy: ProxyConfig {
            no_proxy: given.no_proxy.clone(),
            proxy_from_environment: given.proxy_from_environment,
            ..proxy(&given.proxy_url, &given.proxy_connect_header)
        },
        ..OAuth2::default()
    })
}

fn proxy(url: &ProxyUrl, headers: &BTreeMap<String, Vec<setting::Secret>>) -> ProxyConfig {
    let secrets = |values: &[setting::Secret]| values.iter().map(|value| Secret(value.0.clone())).collect();
    let proxy_connect_header = headers.iter().map(|(name, values)| (name.clone(), secrets(values))).collect();
    ProxyConfig { proxy_url: WebUrl(url.0.clone()), proxy_connect_header, ..ProxyConfig::default() }
}

fn path(file: &str, files: &SecretFiles) -> Result<FilePath, String> {
    if file.is_empty() { Ok(FilePath::default()) } else { files.path(file).map(FilePath) }
}
