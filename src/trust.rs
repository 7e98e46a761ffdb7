//! This process's certificates and accounts, reloaded when their files change.

use std::sync::Arc;
use std::time::{Duration, Instant};

use model::time_text::rfc3339;
use serde::{Deserialize, Serialize};
use tls::{FileError, NodeTls, WebTls};
use tokio_util::sync::CancellationToken;

use crate::auth::Authenticator;
use crate::clock;
use crate::config::Settings;
use crate::system::blocking::spawn_blocking;

/// Starting this long before a certificate expires, the log, `tern admin status` and the alert `TernCertificateExpires` warn of it.
pub const EXPIRY_WARNING_MS: i64 = 30 * 86_400_000;
/// The advice in those warnings.
pub const RENEWAL: &str = "Run `tern init --renew` and the commands that it prints, or replace the file; no restart is needed.";
const EXPIRY_LOG_INTERVAL: Duration = Duration::from_secs(3600);

/// A certificate in use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Certificate {
    /// The setting that names its file: `tls.node_ca`, ….
    pub setting: String,
    /// Unix milliseconds.
    pub expires_ms: i64,
}

/// A field is `None` if its setting is empty: no TLS, or no authentication. Cheap to clone.
#[derive(Clone)]
pub struct Trust {
    pub node: Option<Arc<NodeTls>>,
    pub web: Option<Arc<WebTls>>,
    pub accounts: Option<Arc<Authenticator>>,
}

impl Trust {
    /// Reads the files of the settings; an error when they cannot be used now.
    pub fn open(settings: &Settings) -> Result<Trust, FileError> {
        let (tls, auth) = (&settings.tls, &settings.auth);
        let node = tls.node.clone().map(|files| NodeTls::open(files.authority, files.certificate, files.key));
        let web = tls.web.clone().map(|files| WebTls::open(files.certificate, files.key, files.client_authority));
        let accounts = auth.file.clone().map(|file| Authenticator::open(file, auth));
        Ok(Trust {
            node: node.transpose()?.map(Arc::new),
            web: web.transpose()?.map(Arc::new),
            accounts: accounts.transpose()?.map(Arc::new),
        })
    }

    /// The certificates in use, and their authorities.
    pub fn certificates(&self) -> Vec<Certificate> {
        let (node, web) = (self.node.as_deref().map(NodeTls::expiry), self.web.as_deref().map(WebTls::expiry));
        let all = [
            ("tls.node_certificate", node.and_then(|expiry| expiry.certificate)),
            ("tls.node_ca", node.and_then(|expiry| expiry.authority)),
            ("tls.web_certificate", web.and_then(|expiry| expiry.certificate)),
            ("tls.web_client_ca", web.and_then(|expiry| expiry.authority)),
        ];
        all.into_iter().filter_map(|(setting, end)| Some(Certificate { setting: setting.to_owned(), expires_ms: end? * 1000 })).collect()
    }

    /// Reloads changed files until `stop` is cancelled. Logs expiring certificates every hour, and at once when one has expired.
    pub async fn keep_fresh(self, interval: Duration, stop: CancellationToken) {
        let mut logged: Option<(Instant, Vec<(Certificate, bool)>)> = None;
        loop {
            let now_ms = clock::now_ms();
            let expiring = self.certificates().into_iter().filter(|it| it.expires_ms - now_ms < EXPIRY_WARNING_MS);
            let expiring: Vec<(Certificate, bool)> = expiring.map(|it| (it.clone(), it.expires_ms < now_ms)).collect();
            if logged.as_ref().is_none_or(|(at, before)| at.elapsed() >= EXPIRY_LOG_INTERVAL || *before != expiring) {
                for (Certificate { setting, expires_ms }, has_expired) in &expiring {
                    let time = rfc3339(*expires_ms);
                    match has_expired {
                        true => tracing::error!("the certificate of {setting} has expired, at {time}. {RENEWAL}"),
                        false => tracing::warn!("the certificate of {setting} expires at {time}. {RENEWAL}"),
                    }
                }
                logged = Some((Instant::now(), expiring));
            }
            if stop.run_until_cancelled(tokio::time::sleep(interval)).await.is_none() {
                return;
            }
            let trust = self.clone();
            let _ = spawn_blocking(move || trust.refresh()).await;
        }
    }

    fn refresh(&self) {
        report("certificates between nodes", self.node.as_deref().map(NodeTls::refresh));
        report("certificates for users", self.web.as_deref().map(WebTls::refresh));
        report("accounts", self.accounts.as_deref().map(Authenticator::refresh));
    }
}

fn report(what: &str, refreshed: Option<Result<bool, FileError>>) {
    match refreshed {
        None | Some(Ok(false)) => {}
        Some(Ok(true)) => tracing::info!("new {what} are in use"),
        Some(Err(error)) => tracing::warn!(%error, "new {what} cannot be used; the ones before stay in use"),
    }
}
