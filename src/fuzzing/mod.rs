//! Entry points for fuzz targets (`fuzz/targets`, run by `make fuzz`), for text imports and the decoders that only this crate can reach.
//! Other request bodies are tested in `formats/tests/properties`. They assert that nothing panics, that memory stays in proportion to the
//! input, and that decoded data survives a round trip.
//!
//! An input that once found a bug is kept in `fuzz/seeds/<target>/`, and a test runs all of them. Not for other use: a failed assertion
//! ends the process.

mod disk;
mod exposition;
mod raft_log;
mod texts;

pub use disk::{batch, chunk, histogram, snapshot};
pub use exposition::exposition;
pub use raft_log::{log_record, meta_commands};
pub use texts::{configuration, parameters};

/// A target's name and what it calls.
pub type FuzzTarget = (&'static str, fn(&[u8]));

/// The targets that take bytes and nothing else, by the names of their folders of seeds.
pub const FUZZ_TARGETS: [FuzzTarget; 8] = [
    ("exposition", exposition),
    ("parameters", parameters),
    ("configuration", configuration),
    ("chunk", chunk),
    ("histogram", histogram),
    ("batch", batch),
    ("log_record", log_record),
    ("meta_commands", meta_commands),
];

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;
    use std::sync::Arc;

    fn seeds(target: &str) -> Vec<(String, Vec<u8>)> {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/seeds").join(target);
        let entries = std::fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
        let paths = entries.map(|entry| entry.expect("listed").path());
        let read = |path: std::path::PathBuf| (path.display().to_string(), std::fs::read(&path).expect("readable"));
        paths.map(read).collect()
    }

    #[test]
    fn every_seed_and_every_input_that_once_broke_something_passes() {
        for (target, run) in FUZZ_TARGETS {
            let seeds = seeds(target);
            assert!(seeds.len() >= 2, "{target} has {} seeds", seeds.len());
            for (path, bytes) in seeds {
                println!("{path}");
                run(&bytes);
            }
        }
    }

    #[test]
    fn every_seed_of_snapshots_passes() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let engine = storage::Engine::open(folder.path(), storage::EngineOptions::default()).expect("opens");
        for (path, bytes) in seeds("snapshot") {
            println!("{path}");
            snapshot(&engine, &bytes);
        }
        drop(Arc::clone(&engine));
    }
}
