//! Secrets and certificates that a configuration names. They are read on each use, so a rotated secret applies at once.

use std::path::{Path, PathBuf};

use yaml::http_config::{HttpConfig, TlsConfig};
use yaml::setting::{FilePath, Setting};

/// The size limit for a secret or a certificate bundle.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Where files may be read from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretFiles {
    /// Relative paths start here.
    Below(PathBuf),
    /// The configuration came over HTTP, and its sender may not read this node's files.
    Refused,
}

impl SecretFiles {
    /// Resolves a path. Fails if files are not allowed.
    fn path(&self, file: impl AsRef<Path>) -> Result<PathBuf, String> {
        let SecretFiles::Below(folder) = self else {
            return Err("a configuration that was set over HTTP cannot name files; write the secret itself".to_string());
        };
        Ok(folder.join(file))
    }

    /// The part of a receiver's `http_config` that the HTTP client needs, with its paths resolved. Passwords, bearer tokens and
    /// `http_headers` are left out, because the receiver's request has them already. Fails if it names a file and files are not allowed.
    pub fn http_config(&self, http: &HttpConfig) -> Result<HttpConfig, String> {
        let mut oauth2 = http.oauth2.clone();
        if let Some(oauth2) = &mut oauth2 {
            self.resolve([&mut oauth2.client_secret_file, &mut oauth2.client_certificate_key_file])?;
            oauth2.tls_config = self.tls_config(&oauth2.tls_config)?;
        }
        let (tls_config, proxy) = (self.tls_config(&http.tls_config)?, http.proxy.clone());
        let HttpConfig { follow_redirects, enable_http2, .. } = *http;
        Ok(HttpConfig { oauth2, tls_config, follow_redirects, enable_http2, proxy, ..HttpConfig::default() })
    }

    /// The same for a `tls_config` alone.
    pub fn tls_config(&self, tls: &TlsConfig) -> Result<TlsConfig, String> {
        let mut tls = tls.clone();
        self.resolve([&mut tls.ca_file, &mut tls.cert_file, &mut tls.key_file])?;
        Ok(tls)
    }

    fn resolve<const N: usize>(&self, files: [&mut FilePath; N]) -> Result<(), String> {
        for file in files.into_iter().filter(|file| !file.is_zero()) {
            file.0 = self.path(&file.0)?;
        }
        Ok(())
    }

    pub fn read(&self, file: &str) -> Result<Vec<u8>, String> {
        let path = self.path(file)?;
        let metadata = std::fs::metadata(&path).map_err(|error| error.to_string())?;
        if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
            return Err(format!("it must be a file of at most {FILE_BYTES_MAX} bytes"));
        }
        std::fs::read(&path).map_err(|error| error.to_string())
    }

    pub fn read_text(&self, file: &str) -> Result<String, String> {
        String::from_utf8(self.read(file)?).map_err(|_| "it is not valid UTF-8".to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_only_for_a_configuration_that_is_a_file_itself() {
        let folder = tempfile::tempdir().expect("folder");
        std::fs::write(folder.path().join("key"), "secret").expect("write");
        let files = SecretFiles::Below(folder.path().to_path_buf());
        assert_eq!(files.read_text("key"), Ok("secret".to_string()));
        assert!(files.read(".").is_err(), "a folder");
        assert!(SecretFiles::Refused.read("key").is_err_and(|error| error.contains("over HTTP")));
    }
}
