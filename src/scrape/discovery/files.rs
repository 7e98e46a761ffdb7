//! `file_sd_configs`: targets listed in files. The files are polled every two seconds, because inotify misses swapped symlinks (as in
//! Kubernetes volumes) and changes on network file systems.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use scraping::discovery::limits::DiscoveryBudget;
use scraping::discovery::target_list;
use scraping::prometheus_config::service_discovery::FileSd;
use scraping::prometheus_config::{Disk, Files};
use scraping::target_group::TargetGroup;

use super::results::{DiscoveryResults, Refresh};
use crate::system::blocking::spawn_blocking;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

type KnownFiles = BTreeMap<PathBuf, KnownFile>;

/// The last read of a file.
struct KnownFile {
    stamp: (i64, i64, u64, u64),
    read_at: Instant,
    groups: Vec<TargetGroup>,
    /// What its groups are charged.
    bytes: usize,
}

/// Runs until it is aborted.
pub async fn follow(config: FileSd, results: &DiscoveryResults) {
    let mut known = BTreeMap::new();
    loop {
        let (config, budget, before) = (config.clone(), results.budget, results.groups().unwrap_or_default());
        let looking = spawn_blocking(move || {
            let discovered = discover(&config, budget, &before, &mut known);
            (known, discovered)
        });
        let Ok((files, (refresh, errors))) = looking.await else { return };
        known = files;
        errors.iter().for_each(|error| results.failed(error));
        results.found(refresh);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reads the files that have changed, and returns the errors too. `before` has the current groups of the section.
fn discover(config: &FileSd, budget: DiscoveryBudget, before: &[TargetGroup], known: &mut KnownFiles) -> (Refresh, Vec<String>) {
    let (mut refresh, mut errors, mut there) = (Refresh::default(), Vec::new(), BTreeSet::new());
    for pattern in &config.files {
        match Disk.matching(&pattern.0) {
            Ok(paths) => there.extend(paths),
            Err(error) => {
                errors.push(format!("{}: {error}", pattern.0.display()));
                // The files of a folder that cannot be listed may still be there.
                let files = before.iter().map(|group| PathBuf::from(group.labels.get("__meta_filepath")));
                there.extend(files.filter(|file| file.parent() == pattern.0.parent()));
                refresh.unanswered.insert(pattern.0.to_string_lossy().into_owned());
            }
        }
    }
    known.retain(|path, _| there.contains(path));
    let mut used: usize = known.values().map(|file| file.bytes).sum();
    for path in there {
        let of_others = used - known.get(&path).map_or(0, |file| file.bytes);
        if let Err(error) = refresh_file(&path, config.refresh_interval, budget.without(of_others), known) {
            errors.push(error);
            refresh.unanswered.insert(path.to_string_lossy().into_owned());
        }
        used = of_others + known.get(&path).map_or(0, |file| file.bytes);
    }
    refresh.groups = known.values().flat_map(|file| file.groups.clone()).collect();
    (refresh, errors)
}

fn refresh_file(path: &Path, refresh_interval: Duration, budget: DiscoveryBudget, known: &mut KnownFiles) -> Result<(), String> {
    let wrong = |error: io::Error| format!("{}: {error}", path.display());
    let found = std::fs::metadata(path).map_err(wrong)?;
    if !found.is_file() {
        return Err(format!("{}: a list of targets must be a regular file", path.display()));
    }
    let stamp = (found.mtime(), found.mtime_nsec(), found.ino(), found.size());
    if known.get(path).is_some_and(|file| file.stamp == stamp && file.read_at.elapsed() < refresh_interval) {
        return Ok(());
    }
    let text = read_at_most(path, budget.answer_bytes_max()).and_then(yaml::decode).map_err(wrong)?;
    let groups = target_list::read_file(&path.to_string_lossy(), &text, budget).map_err(|error| error.to_string())?;
    let bytes = groups.iter().map(TargetGroup::expanded_bytes).sum();
    known.insert(path.to_owned(), KnownFile { stamp, read_at: Instant::now(), groups, bytes });
    Ok(())
}

/// The path may have become a pipe or a device since it was checked, and the size of a file can be wrong.
fn read_at_most(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let (file, mut bytes) = (File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)?, Vec::new());
    if file.metadata()?.size() > bytes_max as u64 || file.take(bytes_max as u64 + 1).read_to_end(&mut bytes)? > bytes_max {
        return Err(io::Error::other("a list of targets may have a quarter of scraping.discovery_bytes_max; split it"));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use scraping::prometheus_config::FilePath;

    fn section(known: Option<std::sync::Arc<Vec<TargetGroup>>>) -> (DiscoveryResults, KnownFiles) {
        (DiscoveryResults::new("file", DiscoveryBudget::new(1 << 20), known, Default::default()), KnownFiles::new())
    }

    /// One refresh: the number of targets in each group, and the errors.
    fn refreshed(pattern: PathBuf, (results, known): &mut (DiscoveryResults, KnownFiles)) -> (Vec<usize>, Vec<String>) {
        let config = FileSd { files: vec![FilePath(pattern)], ..FileSd::default() };
        let (refresh, errors) = discover(&config, results.budget, &results.groups().unwrap_or_default(), known);
        results.found(refresh);
        (results.groups().expect("groups").iter().map(|group| group.targets.len()).collect(), errors)
    }

    #[test]
    fn a_broken_file_keeps_its_targets_and_a_deleted_one_loses_them() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let file = |name: &str| folder.path().join(name);
        let mut leader = section(None);
        std::fs::write(file("a.json"), r#"[{"targets": ["h:1", "h:2"]}]"#).expect("write");
        std::fs::write(file("b.json"), r#"[{"targets": ["h:3"]}]"#).expect("write");
        assert_eq!(refreshed(file("*.json"), &mut leader), (vec![2, 1], Vec::new()));
        std::fs::write(file("a.json"), "[{").expect("write");
        let mut successor = section(leader.0.groups());
        assert_eq!(refreshed(file("*.json"), &mut successor).0, [1, 2]);
        std::fs::remove_file(file("b.json")).expect("remove");
        let (targets, errors) = refreshed(file("*.json"), &mut leader);
        assert!(errors.len() == 1 && errors[0].contains("a.json"), "{errors:?}");
        assert_eq!(targets, [2]);
    }

    #[test]
    fn the_files_of_a_section_share_its_memory() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let file = |name: &str| folder.path().join(name);
        let list = serde_json::json!([{"targets": vec!["h:1"; 80]}]).to_string();
        let mut leader = section(None);
        for name in ["b.json", "a.json", "c.json"] {
            std::fs::write(file(name), &list).expect("write");
            assert_eq!(refreshed(file("*.json"), &mut leader).0, [80]);
            assert_eq!(leader.1.len(), 1);
        }
    }

    #[test]
    fn an_error_of_the_file_system_is_no_deletion() {
        for (pattern, failing) in [("in/a.json", "in/a.json"), ("in/*.json", "in/a.json"), ("in/*.json", "in")] {
            let folder = tempfile::tempdir().expect("temporary folder");
            let file = |name: &str| folder.path().join(name);
            let mut leader = section(None);
            std::fs::create_dir(file("in")).expect("a folder");
            std::fs::write(file("in/a.json"), r#"[{"targets": ["h:1"]}]"#).expect("write");
            assert_eq!(refreshed(file(pattern), &mut leader).0, [1]);
            // A link to itself gives an error other than "not found", also to root.
            std::fs::rename(file(failing), file("away")).expect("rename");
            std::os::unix::fs::symlink(file(failing), file(failing)).expect("a link");
            let (targets, errors) = refreshed(file(pattern), &mut leader);
            assert!(targets == [1] && !errors.is_empty(), "{pattern} {failing}: {targets:?} {errors:?}");
        }
    }

    #[test]
    fn neither_a_device_nor_more_than_the_limit_is_read() {
        let errors = refreshed("/dev/null".into(), &mut section(Some(Default::default()))).1;
        assert!(errors.concat().contains("regular file"), "{errors:?}");
        assert_eq!([10, 1 << 20].map(|bytes_max| read_at_most(Path::new("/proc/version"), bytes_max).is_ok()), [false, true]);
    }
}
