//! The format version: one number for everything that a node stores or sends to other nodes. It is 1 in the first release
//! (ARCHITECTURE.md, decision 22).
//!
//! A data directory names its version in the file `version`, and every call between nodes names the version that it is written in. A node
//! refuses a version that it does not know before it reads anything else: unknown bytes would look like damage, and damage is repaired by
//! discarding the data.
//!
//! # How a format changes
//!
//! No new version is needed for a protobuf or JSON field that the previous release may ignore and that has a default when it is missing.
//! Any other change to log entries, stored records, snapshots or calls between nodes, or to what applying an entry does, takes these steps:
//!
//! 1. Raise [`FORMAT_VERSION`], once in a release. Let [`claim`] and the check of calls (`raft/src/transport/peers.rs`) accept the previous
//!    version too. From its first start on, the previous release refuses the upgraded directory.
//! 2. Keep reading the previous format, and keep applying its entries as before: logs are replayed after the upgrade.
//! 3. Until `MetaState::format_version` in `raft` returns the new version, send, propose and name in calls only the previous one. Every
//!    node announces its version when it starts, so this happens once all nodes are upgraded. This makes a rolling upgrade possible.
//! 4. Add a fixture of the new version and keep the previous one: see `tests/failures/format_versions.rs`.

use std::path::Path;

use crate::disk::durable_file::write_durably;
use crate::fault::{Result, StorageError};

/// The version that this build reads and writes.
pub const FORMAT_VERSION: u32 = 1;

const FILE: &str = "version";
/// Precedes the number in the file. Builds before the first release wrote a bare number, or no file.
const PREFIX: &str = "tern format ";
/// A directory that has this file of the log's database is not new.
const LOG_FILE: &str = "log/CURRENT";

/// Checks the version of a data directory, and writes it durably into a new one.
///
/// Errors: `Refused` when the directory has another version or none; nothing was changed then.
pub fn claim(folder: &Path) -> Result<()> {
    let path = folder.join(FILE);
    let this_version = format!("{PREFIX}{FORMAT_VERSION}");
    let text = match std::fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(StorageError::file("read", &path, error)),
        Err(_) if folder.join(LOG_FILE).exists() => String::new(),
        Err(_) => return write_durably(&path, format!("{this_version}\n").as_bytes()),
    };
    let text = text.trim();
    let problem = match text.strip_prefix(PREFIX).and_then(|number| number.parse::<u32>().ok()) {
        Some(FORMAT_VERSION) => return Ok(()),
        Some(found) => format!("has format version {found}, and this Tern reads version {FORMAT_VERSION}: run the release that wrote it"),
        None if text.parse::<u32>().is_ok() => "was written by a build from before the first release, whose format is not supported: \
            run `tern backup` against that build, and `tern restore` against a new cluster"
            .to_owned(),
        None => format!("names no format version: if this release wrote it, write {this_version:?} into its file `{FILE}`"),
    };
    Err(StorageError::Refused(format!("the data directory {} {problem}. Nothing was changed", folder.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_of_another_version_is_refused_and_left_unchanged() {
        let folder = tempfile::tempdir().unwrap();
        claim(folder.path()).unwrap();
        claim(folder.path()).unwrap();
        let file = folder.path().join(FILE);
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "tern format 1\n");
        let pre_release = "before the first release";
        for (text, reason) in [("tern format 2\n", "format version 2"), ("1\n", pre_release), ("5\n", pre_release), ("", "no format")] {
            std::fs::write(&file, text).unwrap();
            let refused = claim(folder.path()).unwrap_err();
            assert!(!refused.is_damage() && refused.to_string().contains(reason), "{refused}");
            assert_eq!(std::fs::read_to_string(&file).unwrap(), text);
        }
    }

    #[test]
    fn data_without_a_version_is_not_taken_for_a_new_directory() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join("log")).unwrap();
        std::fs::write(folder.path().join(LOG_FILE), "MANIFEST-000005\n").unwrap();
        assert!(claim(folder.path()).unwrap_err().to_string().contains("no format version"));
        assert!(!folder.path().join(FILE).exists());
    }
}
