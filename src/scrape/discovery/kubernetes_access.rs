//! How the API server of a Kubernetes cluster is reached: by `api_server`, by a kubeconfig file, or by in-cluster configuration.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use scraping::prometheus_config::http_config::{Authorization, BasicAuth, HttpConfig, TlsConfig};
use scraping::prometheus_config::kubernetes_sd::KubernetesSd;
use scraping::prometheus_config::setting::Secret;
use scraping::prometheus_config::{FilePath, Setting};
use yaml::Node;

/// Where the service account is mounted in a pod.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

pub struct Access {
    /// Without a trailing slash.
    pub server: String,
    pub http: HttpConfig,
    /// The namespace of this pod, if the section asks for it.
    pub own_namespace: Option<String>,
}

impl Access {
    /// Reads files, so call it on a blocking thread.
    pub fn find(config: &KubernetesSd) -> Result<Access, String> {
        if !config.api_server.is_zero() {
            let server = config.api_server.0.trim_end_matches('/').to_owned();
            return Ok(Access { server, http: config.http_config.clone(), own_namespace: None });
        }
        if !config.kubeconfig_file.is_zero() {
            let path = &config.kubeconfig_file.0;
            let text = std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
            return of_kubeconfig(&text, path.parent().unwrap_or(path)).map_err(|error| format!("{}: {error}", path.display()));
        }
        let variable = |name: &str| std::env::var(name).map_err(|_| "this runs in no pod; set api_server or kubeconfig_file".to_owned());
        let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let file = |name: &str| FilePath(format!("{ACCOUNT}/{name}").into());
        let http = HttpConfig {
            authorization: Some(Authorization { credentials_file: file("token"), ..Authorization::default() }),
            tls_config: TlsConfig { ca_file: file("ca.crt"), ..TlsConfig::default() },
            ..HttpConfig::default()
        };
        let own_namespace = config.namespaces.own_namespace.then(|| read_namespace(&file("namespace").0)).transpose()?;
        Ok(Access { server: format!("https://{host}:{port}"), http, own_namespace })
    }
}

/// Fails without a name, because no namespace would mean all.
fn read_namespace(path: &std::path::Path) -> Result<String, String> {
    let text = std::fs::read_to_string(path).map_err(|error| format!("own_namespace: {}: {error}", path.display()))?;
    if text.trim().is_empty() { Err(format!("own_namespace: {} is empty", path.display())) } else { Ok(text.trim().to_owned()) }
}

/// The current context of a kubeconfig file.
fn of_kubeconfig(text: &str, folder: &std::path::Path) -> Result<Access, String> {
    let file = yaml::parse(text).map_err(|_| "this is no valid YAML".to_owned())?;
    let named = |list: &str, name: &str, kind: &str| {
        let elements = file.get(list).and_then(Node::elements).unwrap_or_default().iter();
        let found = elements.clone().find(|element| element.get("name").and_then(Node::as_text) == Some(name));
        found.and_then(|element| element.get(kind)).cloned().ok_or_else(|| format!("{list} has no {name:?}"))
    };
    let word = |value: &Node, key: &str| value.get(key).and_then(Node::as_text).unwrap_or_default().to_owned();
    let path = |value: &Node, key: &str| {
        let written = word(value, key);
        FilePath(if written.is_empty() { Default::default() } else { folder.join(written) })
    };
    let decoded = |value: &Node, key: &str| {
        let bytes = STANDARD.decode(word(value, key)).map_err(|_| format!("{key} is no base64"))?;
        String::from_utf8(bytes).map_err(|_| format!("{key} is no text"))
    };
    let context = named("contexts", &word(&file, "current-context"), "context")?;
    let (cluster, user) = (named("clusters", &word(&context, "cluster"), "cluster")?, named("users", &word(&context, "user"), "user")?);
    if user.get("exec").is_some() || user.get("auth-provider").is_some() {
        return Err("credentials from programs (exec, auth-provider) are not supported; use a token or a certificate".to_owned());
    }
    let token = (word(&user, "token"), path(&user, "tokenFile"));
    let has_token = !token.0.is_empty() || !token.1.is_zero();
    let basic = BasicAuth { username: word(&user, "username"), password: Secret(word(&user, "password")), ..BasicAuth::default() };
    let ca = decoded(&cluster, "certificate-authority-data")?;
    let (cert, key) = (decoded(&user, "client-certificate-data")?, decoded(&user, "client-key-data")?);
    let http = HttpConfig {
        authorization: has_token.then(|| Authorization {
            credentials_file: if token.0.is_empty() { token.1 } else { FilePath::default() },
            credentials: Secret(token.0),
            ..Authorization::default()
        }),
        basic_auth: (!has_token && !basic.username.is_empty()).then_some(basic),
        tls_config: TlsConfig {
            ca_file: path(&cluster, "certificate-authority"),
            ca,
            cert_file: path(&user, "client-certificate"),
            cert,
            key_file: path(&user, "client-key"),
            key: Secret(key),
            server_name: word(&cluster, "tls-server-name"),
            insecure_skip_verify: cluster.get("insecure-skip-tls-verify").is_some_and(|skip| skip.boolean() == Ok(true)),
            ..TlsConfig::default()
        },
        ..HttpConfig::default()
    };
    let server = word(&cluster, "server").trim_end_matches('/').to_owned();
    if server.is_empty() { Err("the cluster has no server".to_owned()) } else { Ok(Access { server, http, own_namespace: None }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_current_context_counts() {
        let text = "current-context: b
clusters: [{name: k, cluster: {server: 'https://k:6443/', certificate-authority-data: Y2E=, certificate-authority: x.pem}}]
users: [{name: u, user: {token: t, client-key: key.pem}}, {name: e, user: {exec: {command: aws}}}]
contexts: [{name: a, context: {cluster: none}}, {name: b, context: {cluster: k, user: u, namespace: shop}}, {name: c, context: {cluster: k, user: e}}]";
        let access = of_kubeconfig(text, "/etc/k".as_ref()).expect("valid");
        assert_eq!(access.server, "https://k:6443");
        assert_eq!(access.http.authorization.expect("a token").credentials.0, "t");
        assert_eq!((access.http.tls_config.ca.as_str(), access.http.tls_config.key_file.0.to_str()), ("ca", Some("/etc/k/key.pem")));
        let refused = |context: &str| of_kubeconfig(&text.replace("-context: b", context), "/".as_ref()).err().expect(context);
        assert!(refused("-context: a").contains("clusters has no"));
        assert!(refused("-context: c").contains("exec"));
    }

    #[test]
    fn an_own_namespace_that_cannot_be_read_is_an_error() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let path = folder.path().join("namespace");
        assert!(read_namespace(&path).is_err());
        for (text, expected) in [("\n", None), ("shop\n", Some("shop"))] {
            std::fs::write(&path, text).expect("write");
            assert_eq!(read_namespace(&path).ok().as_deref(), expected);
        }
    }
}
