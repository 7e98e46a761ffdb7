//! The folder that `tern init` writes and `tern admin --cluster` reads: what an operator keeps of a cluster.
//!
//! ```text
//! members              ID=GRPC_ADDRESS/HTTP_ADDRESS, one a line
//! admin.yml            the credentials of `tern admin`, in the format of promtool's --http.config.file
//! ca.pem               the authority that users' programs have to trust
//! passwords            of all accounts, in the clear
//! prometheus.yml       what a Prometheus needs in order to write here
//! grafana.yml          the same for Grafana
//! authority/           keys that make certificates for further nodes
//! node-ID/             what belongs into /etc/tern on that node's host
//! ```

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use crate::config::Peer;

/// Who may read a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Owner,
    /// The mode survives the copy to a node's host, where the service reads the file through its group.
    Group,
    Everybody,
}

pub struct ClusterFolder {
    path: PathBuf,
}

impl ClusterFolder {
    pub fn new(path: PathBuf) -> ClusterFolder {
        ClusterFolder { path }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn members(&self) -> anyhow::Result<Vec<Peer>> {
        let path = self.path.join("members");
        let text = fs::read_to_string(&path).with_context(|| format!("{}; `tern init HOST…` makes such a folder", path.display()))?;
        let members: Option<Vec<Peer>> = text.lines().map(Peer::parse).collect();
        let members = members.with_context(|| format!("{}: lines are ID=GRPC_ADDRESS/HTTP_ADDRESS", path.display()))?;
        ensure!(!members.is_empty(), "{} names no members", path.display());
        Ok(members)
    }

    /// The file with the credentials of `tern admin`.
    pub fn http_config(&self) -> PathBuf {
        self.path.join("admin.yml")
    }

    pub fn read(&self, name: &str) -> anyhow::Result<String> {
        let path = self.path.join(name);
        fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))
    }

    /// Writes a new file, with the folders on the way to it, which only their owner may enter. An existing file is replaced.
    pub fn write(&self, name: &str, access: Access, text: &str) -> anyhow::Result<()> {
        let path = self.path.join(name);
        let context = || format!("write {}", path.display());
        if let Some(folder) = path.parent() {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(folder).with_context(context)?;
        }
        let mode = match access {
            Access::Owner => 0o600,
            Access::Group => 0o640,
            Access::Everybody => 0o644,
        };
        // A file keeps its mode when it is written again.
        match fs::remove_file(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error).with_context(context),
            _ => {}
        }
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&path).with_context(context)?;
        file.write_all(text.as_bytes()).with_context(context)
    }
}
