//! A `tls_config` with the current contents of its files. Nothing is read before a connection needs TLS.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use scraping::prometheus_config::http_config::{TlsConfig, TlsVersion};
use scraping::prometheus_config::{FilePath, Setting};
use tls::{ClientSettings, ClientTls};
use tokio::sync::Mutex;

use super::secrets::{read_file, with_files};

/// How often the files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Reads the files again when they have changed.
pub struct TlsFiles {
    config: TlsConfig,
    current: Mutex<Option<Current>>,
}

/// One state of the files.
#[derive(Clone)]
pub struct Tls {
    pub client: ClientTls,
    /// Grows with every change. Connections of an earlier generation are not used again.
    pub generation: u64,
}

struct Current {
    tls: Tls,
    stamps: Vec<Option<Stamp>>,
    checked_at: Instant,
}

/// Identifies one version of a file; a swapped symlink has another inode.
type Stamp = (i64, i64, u64, u64);

impl TlsFiles {
    pub fn new(config: &TlsConfig) -> TlsFiles {
        TlsFiles { config: config.clone(), current: Mutex::default() }
    }

    /// The name that the certificate of `host` must have.
    pub fn server_name<'a>(&'a self, host: &'a str) -> &'a str {
        if self.config.server_name.is_empty() { host } else { &self.config.server_name }
    }

    /// Fails while a file is missing or invalid.
    pub async fn current(&self) -> Result<Tls, String> {
        let mut current = self.current.lock().await;
        if let Some(known) = current.as_mut() {
            if known.checked_at.elapsed() >= POLL_INTERVAL {
                let config = self.config.clone();
                if known.stamps.is_empty() || known.stamps == with_files(paths(&config), move || stamps(&config)).await? {
                    known.checked_at = Instant::now();
                }
            }
            if known.checked_at.elapsed() < POLL_INTERVAL {
                return Ok(known.tls.clone());
            }
        }
        let config = self.config.clone();
        let (stamps, client) = with_files(paths(&config), move || (stamps(&config), read(&config))).await?;
        let client = client.map_err(|problem| format!("tls_config: {problem}"))?;
        let tls = Tls { client, generation: current.as_ref().map_or(0, |before| before.tls.generation + 1) };
        *current = Some(Current { tls: tls.clone(), stamps, checked_at: Instant::now() });
        Ok(tls)
    }
}

fn paths(config: &TlsConfig) -> Vec<PathBuf> {
    [&config.ca_file, &config.cert_file, &config.key_file].into_iter().filter(|file| !file.is_zero()).map(|file| file.0.clone()).collect()
}

fn stamps(config: &TlsConfig) -> Vec<Option<Stamp>> {
    let stamp = |path| std::fs::metadata(path).ok().map(|found| (found.mtime(), found.mtime_nsec(), found.ino(), found.size()));
    paths(config).into_iter().map(stamp).collect()
}

fn read(config: &TlsConfig) -> Result<ClientTls, String> {
    ClientTls::new(&ClientSettings {
        authorities: text_or_file(&config.ca, &config.ca_file)?,
        client_certificate: text_or_file(&config.cert, &config.cert_file)?.zip(text_or_file(&config.key.0, &config.key_file)?),
        allows_tls12: config.min_version != Some(TlsVersion::Tls13)
            && !matches!(config.max_version, Some(TlsVersion::Tls10 | TlsVersion::Tls11)),
        allows_tls13: matches!(config.max_version, None | Some(TlsVersion::Tls13)),
        insecure_skip_verify: config.insecure_skip_verify,
    })
}

fn text_or_file(text: &str, file: &FilePath) -> Result<Option<Vec<u8>>, String> {
    if file.is_zero() {
        return Ok((!text.is_empty()).then(|| text.as_bytes().to_vec()));
    }
    read_file(&file.0).map(Some)
}
