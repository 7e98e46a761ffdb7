//! The location of a backup: a folder, or a bucket (`s3://BUCKET/PREFIX`).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::Context;
use tempfile::TempDir;

use crate::operator::bucket::S3Bucket;

/// As it is written on the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupLocation {
    Folder(PathBuf),
    /// What follows `s3://`.
    Bucket(String),
}

/// A location that is open for reading and writing.
pub enum OpenLocation {
    Folder(PathBuf),
    /// Files are staged in a local folder before an upload and after a download.
    Bucket(Box<S3Bucket>, TempDir),
}

impl FromStr for BackupLocation {
    type Err = std::convert::Infallible;

    fn from_str(text: &str) -> Result<BackupLocation, Self::Err> {
        Ok(match text.strip_prefix("s3://") {
            Some(location) => BackupLocation::Bucket(location.to_owned()),
            None => BackupLocation::Folder(text.into()),
        })
    }
}

impl std::fmt::Display for BackupLocation {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            BackupLocation::Folder(folder) => write!(out, "{}", folder.display()),
            BackupLocation::Bucket(location) => write!(out, "s3://{location}"),
        }
    }
}

impl BackupLocation {
    pub fn open(&self) -> anyhow::Result<OpenLocation> {
        Ok(match self {
            BackupLocation::Folder(folder) => OpenLocation::Folder(folder.clone()),
            BackupLocation::Bucket(location) => {
                let bucket = S3Bucket::new(location, |name| std::env::var(name).ok())?;
                let here = tempfile::tempdir().context("make a folder for files on their way (TMPDIR)")?;
                OpenLocation::Bucket(Box::new(bucket), here)
            }
        })
    }
}

impl OpenLocation {
    /// The sizes of the files in bytes, by name; none when nothing was ever written.
    pub async fn files(&self) -> anyhow::Result<BTreeMap<String, u64>> {
        match self {
            OpenLocation::Folder(folder) if !folder.exists() => Ok(BTreeMap::new()),
            OpenLocation::Folder(folder) => {
                let mut files = BTreeMap::new();
                for entry in fs::read_dir(folder).with_context(|| format!("read {}", folder.display()))? {
                    let entry = entry.with_context(|| format!("read {}", folder.display()))?;
                    // A file that is not listed would be overwritten or not restored, so one without a known size is listed as empty.
                    files.insert(entry.file_name().to_string_lossy().into_owned(), entry.metadata().map_or(0, |file| file.len()));
                }
                Ok(files)
            }
            OpenLocation::Bucket(bucket, _) => bucket.files().await,
        }
    }

    /// Where to write a file before [`Self::keep`].
    pub fn unfinished(&self, name: &str) -> anyhow::Result<PathBuf> {
        let folder = match self {
            OpenLocation::Folder(folder) => folder,
            OpenLocation::Bucket(_, here) => here.path(),
        };
        fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
        Ok(folder.join(format!("{name}.unfinished")))
    }

    /// Stores a complete, synced file.
    pub async fn keep(&self, unfinished: &Path, name: &str) -> anyhow::Result<()> {
        match self {
            OpenLocation::Folder(folder) => {
                fs::rename(unfinished, folder.join(name)).with_context(|| format!("write {name}"))?;
                File::open(folder)?.sync_all()?;
            }
            OpenLocation::Bucket(bucket, _) => {
                bucket.put(name, unfinished).await.with_context(|| format!("upload {name}"))?;
                fs::remove_file(unfinished)?;
            }
        }
        Ok(())
    }

    /// A local path of a file. From a bucket, only one is kept at a time.
    pub async fn fetch(&self, name: &str) -> anyhow::Result<PathBuf> {
        match self {
            OpenLocation::Folder(folder) => Ok(folder.join(name)),
            OpenLocation::Bucket(bucket, here) => {
                let path = here.path().join("fetched");
                bucket.get(name, &path).await.with_context(|| format!("download {name}"))?;
                Ok(path)
            }
        }
    }

    /// Copies the file `name` to `copy`, overwriting it. Replacing `name` afterwards does not affect the copy.
    pub async fn copy(&self, name: &str, copy: &str) -> anyhow::Result<()> {
        let (source, unfinished) = (self.fetch(name).await?, self.unfinished(copy)?);
        let _ = fs::remove_file(&unfinished);
        // Some file systems have no links.
        if fs::hard_link(&source, &unfinished).is_err() {
            fs::copy(&source, &unfinished).and_then(|_| File::open(&unfinished)?.sync_all()).with_context(|| format!("copy {name}"))?;
        }
        self.keep(&unfinished, copy).await?;
        // Renaming a link to another link of the same file leaves both.
        let _ = fs::remove_file(&unfinished);
        Ok(())
    }
}
