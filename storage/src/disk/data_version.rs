//! The version of a data directory, in a file of its own beside the databases.
//!
//! It says which builds can read the directory, before anything in it is opened: what a newer build wrote would look like damage to an older one, and
//! damage is mended by fetching everything from other nodes. A directory without the file is of version 1, or new.

use std::path::Path;

use crate::disk::durable_file::write_durably;
use crate::fault::{Result, StorageError};

/// The version that this build writes, and the greatest that it reads. It grows when an older build could not read what a newer one writes.
/// 2: series may be removed. 3: stale markers may keep no sample of a pair away. 4: one record defines many series. 5: the log orders
/// rollups and digests and names HA replicas, and the image holds the applied state.
pub const DATA_VERSION: u32 = 5;

const FILE: &str = "version";

/// Notes the version in a directory that this build may open.
///
/// Errors: `Newer` when it may not; nothing was changed then.
pub fn claim(folder: &Path) -> Result<()> {
    let path = folder.join(FILE);
    let found = match std::fs::read_to_string(&path) {
        Ok(text) => Some(text),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        Err(error) => return Err(StorageError::file("read", &path, error)),
    };
    match found.as_deref().map(|text| (text, text.trim().parse::<u32>())) {
        Some((_, Ok(DATA_VERSION))) => Ok(()),
        Some((_, Ok(found))) if found > DATA_VERSION => {
            Err(StorageError::Newer { folder: folder.to_path_buf(), found, known: DATA_VERSION })
        }
        Some((text, Err(_))) => Err(StorageError::Refused(format!(
            "{} holds {text:?} and not a version; write {DATA_VERSION} into it if no newer Tern has used this directory",
            path.display()
        ))),
        Some((_, Ok(_))) | None => write_durably(&path, format!("{DATA_VERSION}\n").as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_of_a_newer_build_is_refused_as_it_is() {
        let folder = tempfile::tempdir().unwrap();
        claim(folder.path()).unwrap();
        claim(folder.path()).unwrap();
        let file = folder.path().join(FILE);
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "5\n");
        std::fs::write(&file, "6\n").unwrap();
        let refused = claim(folder.path()).unwrap_err();
        assert!(!refused.is_damage() && refused.to_string().contains("newer"), "{refused}");
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "6\n");
        std::fs::write(&file, "").unwrap();
        assert!(matches!(claim(folder.path()), Err(StorageError::Refused(_))));
    }
}
