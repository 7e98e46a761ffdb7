//! `file_sd_configs`: targets listed in files. The files are polled every two seconds, because inotify misses swapped symlinks (as in
//! Kubernetes volumes) and changes on network file systems.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use scraping::discovery::limits::DiscoveryBudget;
use scraping::discovery::target_list;
use scraping::prometheus_config::service_discovery::FileSd;
use scraping::prometheus_config::{Disk, Files};
use scraping::target_group::TargetGroup;

use super::results::DiscoveryResults;
use crate::system::blocking::spawn_blocking;

const LOOK_INTERVAL: Duration = Duration::from_secs(2);

/// The last read of a file.
struct KnownFile {
    stamp: (i64, i64, u64, u64),
    read_at: Instant,
    groups: Vec<TargetGroup>,
}

/// Runs until it is aborted.
pub async fn follow(config: FileSd, results: &DiscoveryResults) {
    let mut known = BTreeMap::new();
    loop {
        let (config, room) = (config.clone(), results.room);
        let looking = spawn_blocking(move || {
            let errors = look(&config, room, &mut known);
            (known, errors)
        });
        let Ok((looked, errors)) = looking.await else { return };
        known = looked;
        errors.iter().for_each(|error| results.failed(error));
        // If there are errors and no file has been read, an empty result would drop the previous targets.
        if errors.is_empty() || !known.is_empty() {
            results.found(known.values().flat_map(|file: &KnownFile| file.groups.clone()).collect());
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

/// Reads the files that have changed. An unreadable file keeps its previous targets.
fn look(config: &FileSd, room: DiscoveryBudget, known: &mut BTreeMap<PathBuf, KnownFile>) -> Vec<String> {
    let (mut errors, mut there) = (Vec::new(), Vec::new());
    for pattern in &config.files {
        match Disk.matching(&pattern.0) {
            Ok(paths) => there.extend(paths),
            Err(error) => {
                errors.push(format!("{}: {error}", pattern.0.display()));
                return errors;
            }
        }
    }
    known.retain(|path, _| there.contains(path));
    for path in there {
        if let Err(error) = refresh_file(&path, config.refresh_interval, room, known) {
            errors.push(error);
        }
    }
    errors
}

fn refresh_file(
    path: &Path,
    refresh_interval: Duration,
    room: DiscoveryBudget,
    known: &mut BTreeMap<PathBuf, KnownFile>,
) -> Result<(), String> {
    let wrong = |error: std::io::Error| format!("{}: {error}", path.display());
    let found = std::fs::metadata(path).map_err(wrong)?;
    let stamp = (found.mtime(), found.mtime_nsec(), found.ino(), found.size());
    if known.get(path).is_some_and(|file| file.stamp == stamp && file.read_at.elapsed() < refresh_interval) {
        return Ok(());
    }
    if found.size() > room.answer_bytes_max() as u64 {
        return Err(format!("{}: a list of targets may have a quarter of scraping.discovery_bytes_max; split it", path.display()));
    }
    let text = std::fs::read(path).and_then(yaml::decode).map_err(wrong)?;
    let groups = target_list::read_file(&path.to_string_lossy(), &text, room).map_err(|error| error.to_string())?;
    known.insert(path.to_owned(), KnownFile { stamp, read_at: Instant::now(), groups });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use scraping::prometheus_config::FilePath;

    #[test]
    fn a_broken_file_keeps_its_targets_and_a_deleted_one_loses_them() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let file = |name: &str| folder.path().join(name);
        let config = FileSd { files: vec![FilePath(file("*.json"))], ..FileSd::default() };
        let mut known = BTreeMap::new();
        std::fs::write(file("a.json"), r#"[{"targets": ["h:1", "h:2"]}]"#).expect("write");
        std::fs::write(file("b.json"), r#"[{"targets": ["h:3"]}]"#).expect("write");
        let targets = |known: &BTreeMap<PathBuf, KnownFile>| {
            known.values().flat_map(|file| &file.groups).map(|group| group.targets.len()).collect::<Vec<_>>()
        };
        assert_eq!((look(&config, DiscoveryBudget::new(1 << 20), &mut known), targets(&known)), (Vec::new(), vec![2, 1]));
        std::fs::write(file("a.json"), "[{").expect("write");
        std::fs::remove_file(file("b.json")).expect("remove");
        let errors = look(&config, DiscoveryBudget::new(1 << 20), &mut known);
        assert!(errors.len() == 1 && errors[0].contains("a.json"), "{errors:?}");
        assert_eq!(targets(&known), [2]);
    }
}
