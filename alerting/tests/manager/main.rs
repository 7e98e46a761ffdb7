//! The alert manager against the files of public projects and the scenarios of `../shared/alerting`.
//!
//! They are read by path and skipped with a note where they are absent.

#[path = "../../../promql/tests/peak_memory/allocator.rs"]
mod allocator;
mod has;
mod scenario_file;
mod world;
mod configuration;
mod scenarios;
mod muting;
mod receivers;
mod default_text;
mod fallback;
mod dead_mans_switch;
mod bounds;
mod group_charges;
mod storage;
mod storms;

use std::path::PathBuf;

/// A path below `shared/alerting`, which stands beside the repository; `None` where there is none.
fn shared(path: &str) -> Option<PathBuf> {
    let found =
        std::path::Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().map(|above| above.join("shared/alerting")).find(|path| path.exists());
    if found.is_none() {
        println!("skipped: there is no shared/alerting beside the repository");
    }
    found.map(|folder| folder.join(path))
}
