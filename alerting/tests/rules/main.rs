//! Rules against the files and verdicts of public projects, the scenarios of `../shared/alerting`, and tables
//! of our own.
//!
//! The files are read by path and skipped with a note where they are absent.

#[path = "../manager/has.rs"]
mod has;
mod files;
mod unit_tests;
mod world;
mod scenarios;
mod life;
mod memory;
mod restarts;
mod unscraped;

use std::path::{Path, PathBuf};

/// A path below `shared/alerting`, which stands beside the repository; `None` where there is none.
fn shared(path: &str) -> Option<PathBuf> {
    let found = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().map(|above| above.join("shared/alerting")).find(|path| path.exists());
    if found.is_none() {
        println!("skipped: there is no shared/alerting beside the repository");
    }
    found.map(|folder| folder.join(path))
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("read {}: {error}", path.display()))
}

/// The rows of a table without its head, split into columns.
fn table(text: &str) -> Vec<Vec<&str>> {
    text.lines().skip(1).map(|line| line.split('\t').collect()).collect()
}
