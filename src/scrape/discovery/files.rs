//! `file_sd_configs`: targets listed in files. The files are polled every two seconds, because inotify misses swapped symlinks (as in
//! Kubernetes volumes) and changes on network file systems.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use scraping::discovery::target_list;
use scraping::prometheus_config::service_discovery::FileSd;
use scraping::prometheus_config::{Disk, Files};
use tokio::task::block_in_place;

use super::packed::pack;
use super::results::DiscoveryResults;
use super::turns::{AnswerReader, in_turn};

const POLL_INTERVAL: Duration = Duration::from_secs(2);

type KnownFiles = BTreeMap<PathBuf, KnownFile>;

/// The last read of a file.
struct KnownFile {
    stamp: (i64, i64, u64, u64),
    read_at: Instant,
}

/// Runs until it is aborted.
pub async fn follow(config: &FileSd, results: &DiscoveryResults) {
    let mut known = KnownFiles::new();
    loop {
        refresh(config, results, &mut known).await.iter().for_each(|error| results.failures.failed(error));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reads the files that have changed, and returns the errors.
async fn refresh(config: &FileSd, results: &DiscoveryResults, known: &mut KnownFiles) -> Vec<String> {
    let (mut errors, mut there, mut unlisted) = (Vec::new(), BTreeSet::new(), Vec::new());
    for pattern in &config.files {
        match block_in_place(|| Disk.matching(&pattern.0)) {
            Ok(paths) => there.extend(paths),
            Err(error) => {
                errors.push(format!("{}: {error}", pattern.0.display()));
                // The files of a folder that cannot be listed may still be there.
                unlisted.push(pattern.0.parent());
            }
        }
    }
    known.retain(|path, _| there.contains(path));
    let sources = BTreeSet::from_iter(there.iter().map(|path| path.to_string_lossy().into_owned()));
    results.remove_sources(|source| !sources.contains(source) && !unlisted.contains(&Path::new(source).parent()));
    for (path, found) in block_in_place(|| Vec::from_iter(there.iter().map(|path| (path, std::fs::metadata(path))))) {
        errors.extend(refresh_file(path, found, config.refresh_interval, results, known).await.err());
    }
    results.finish(errors.is_empty());
    errors
}

async fn refresh_file(
    path: &Path,
    found: io::Result<Metadata>,
    refresh_interval: Duration,
    results: &DiscoveryResults,
    known: &mut KnownFiles,
) -> Result<(), String> {
    let (source, budget) = (path.to_string_lossy(), results.budget);
    let wrong = |error: io::Error| format!("{source}: {error}");
    let found = found.map_err(wrong)?;
    if !found.is_file() {
        return Err(format!("{source}: a list of targets must be a regular file"));
    }
    let stamp = (found.mtime(), found.mtime_nsec(), found.ino(), found.size());
    if known.get(path).is_some_and(|file| file.stamp == stamp && file.read_at.elapsed() < refresh_interval) {
        return Ok(());
    }
    let mut reader = AnswerReader::new("file");
    reader.hold(found.size() as usize).await;
    let text = block_in_place(|| read_at_most(path, budget.answer_bytes_max()).and_then(yaml::decode)).map_err(wrong)?;
    let blocks = in_turn(&source, || target_list::read_file(&source, &text, budget).map(pack)).await;
    results.set(&source, blocks.map_err(|error| error.to_string())?);
    known.insert(path.to_owned(), KnownFile { stamp, read_at: Instant::now() });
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
    use std::sync::Arc;

    use scraping::discovery::limits::DiscoveryBudget;
    use scraping::prometheus_config::FilePath;

    use super::super::packed::PackedGroups;
    use super::super::results::Failures;
    use super::super::store::GroupStore;
    use super::*;
    use crate::system::mutex::Mutex;

    fn section(known: Option<Arc<PackedGroups>>) -> (DiscoveryResults, KnownFiles) {
        let store = Arc::new(Mutex::new(GroupStore::new(8 << 20, usize::MAX, Arc::default())));
        let id = store.lock().add_section("file", None, None);
        let results =
            DiscoveryResults { id, store, budget: DiscoveryBudget::new(1 << 20), failures: Failures::new("file", Arc::default()) };
        known.inspect(|known| results.inherit(known));
        (results, KnownFiles::new())
    }

    /// One refresh: the number of targets in each group, and the errors.
    fn refreshed(pattern: PathBuf, (results, known): &mut (DiscoveryResults, KnownFiles)) -> (Vec<usize>, Vec<String>) {
        let config = FileSd { files: vec![FilePath(pattern)], ..FileSd::default() };
        let errors = tokio::runtime::Runtime::new().expect("threads").block_on(refresh(&config, results, known));
        (results.groups().expect("groups").groups().map(|group| group.targets.len()).collect(), errors)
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
        assert_eq!(refreshed(file("*.json"), &mut successor).0, [2, 1]);
        std::fs::remove_file(file("b.json")).expect("remove");
        let (targets, errors) = refreshed(file("*.json"), &mut leader);
        assert!(errors.len() == 1 && errors[0].contains("a.json"), "{errors:?}");
        assert_eq!(targets, [2]);
    }

    #[test]
    fn a_file_that_is_too_large_fails_alone() {
        let (folder, mut leader) = (tempfile::tempdir().expect("temporary folder"), section(None));
        let mut after = |name: &str, targets: usize| {
            std::fs::write(folder.path().join(name), serde_json::json!([{"targets": vec!["h:1"; targets]}]).to_string()).expect("write");
            refreshed(folder.path().join("*.json"), &mut leader).0
        };
        assert_eq!([after("a.json", 80), after("a.json", 200), after("b.json", 70)], [vec![80], vec![80], vec![80, 70]]);
    }

    #[test]
    fn a_renamed_file_gets_the_room_that_it_had() {
        let (folder, mut leader) = (tempfile::tempdir().expect("temporary folder"), section(None));
        let file = |name: &str| folder.path().join(name);
        leader.0.store.lock().set_jobs(leader.0.id, 30);
        std::fs::write(file("a.json"), serde_json::json!([{"targets": ["h".repeat(100_000)]}]).to_string()).expect("write");
        assert_eq!(refreshed(file("*.json"), &mut leader).0, [1]);
        std::fs::rename(file("a.json"), file("b.json")).expect("rename");
        assert_eq!(refreshed(file("*.json"), &mut leader).0, [1]);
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
