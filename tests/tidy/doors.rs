//! Each heavy dependency is used in only one place, and crates depend only on the crates below them.

use super::source::SourceFile;

struct Door {
    /// What marks the dependency in code.
    signs: &'static [&'static str],
    /// Paths (files, or folders ending in `/`) that may use it.
    allowed: &'static [&'static str],
    mend: &'static str,
}

const DOORS: [Door; 11] = [
    Door {
        signs: &["rocksdb::", "librocksdb_sys"],
        allowed: &["storage/src/rocks/"],
        mend: "Give storage/src/rocks the operation, and call that.",
    },
    Door { signs: &["croaring::"], allowed: &["storage/src/series_set.rs"], mend: "Use SeriesSet; only its own file knows the library." },
    Door {
        signs: &["unsafe_libyaml", "serde_yaml_ng::from_"],
        allowed: &["formats/yaml/src/"],
        mend: "Read YAML with the crate yaml, so that every file is read alike and within the same limits.",
    },
    Door {
        signs: &[".meta_write("],
        allowed: &["raft/", "src/coordination/store.rs", "tests/"],
        mend: "Write through coordination::store, which keeps the reserve for notifications.",
    },
    Door { signs: &["openraft::"], allowed: &["raft/src/"], mend: "Only the raft crate speaks to openraft; ask it through its own types." },
    Door {
        signs: &["rustls::", "tokio_rustls::", "webpki::"],
        // The client of the tests only chooses reqwest's provider.
        allowed: &["tls/src/", "jepsen/src/client.rs"],
        mend: "Only the tls crate speaks to rustls; ask it for a connection and who is on the other end.",
    },
    Door {
        signs: &["ring::digest", "ring::hmac", "argon2::", "subtle::"],
        allowed: &["src/auth/", "alerting/src/manager/hash.rs"],
        mend: "Only src/auth knows how secrets are hashed; ask it who somebody is.",
    },
    Door {
        signs: &["task::spawn_blocking"],
        allowed: &["src/system/blocking.rs", "raft/", "tests/", "jepsen/", "bench/"],
        mend: "Call system::blocking::spawn_blocking, so that no thread that answers HTTP waits for the pool.",
    },
    Door {
        signs: &["parking_lot::Mutex", "parking_lot::{"],
        allowed: &["storage/", "raft/", "tls/", "tests/"],
        mend: "Use system::mutex::Mutex, so that no thread that answers HTTP queues behind threads of low priority.",
    },
    Door { signs: &["axum::"], allowed: &["src/http/", "src/http.rs"], mend: "Answer with a plain value; src/http turns it into HTTP." },
    Door {
        signs: &["SystemTime::now", "Utc::now", "Timestamp::now", "ZonedDateTime::now"],
        allowed: &["src/clock.rs", "raft/src/runtime.rs", "tests/", "jepsen/", "bench/"],
        mend: "Take the time from crate::clock, or as an argument, so that the code is the same for every clock.",
    },
];

/// Within `src/http`: nothing reaches a handler, or leaves one, without being counted.
const HTTP_DOORS: [Door; 3] = [
    Door {
        signs: &["decompressor.step("],
        allowed: &["src/ingest/writer.rs"],
        mend: "Call Writer::decompress_piece, which keeps the work off the threads that answer HTTP.",
    },
    Door { signs: &["with_state("], allowed: &["src/http/gate.rs"], mend: "Add the route to the Gate in routes.rs, with a Policy." },
    Door {
        signs: &["Body::from_stream", "Body::new", "into_data_stream", "into_body", "http_body_util", "body::to_bytes", "response::sse"],
        allowed: &["src/http/transport/"],
        mend: "Read a body as Received or Upload, and answer with bytes, answer::respond or answer::events.",
    },
];

/// Crates that each crate of the house must not name in its manifest, with the reason.
const FORBIDDEN: [(&str, &[&str]); 10] = [
    ("proto", &["tls", "storage", "raft", "promql", "tern"]),
    ("tls", &["proto", "storage", "raft", "promql", "tern", "tonic", "hyper", "axum"]),
    ("model", &["proto", "tls", "storage", "raft", "promql", "alerting", "formats", "tern", "tokio", "rocksdb"]),
    ("storage", &["proto", "tls", "raft", "promql", "formats", "tern", "tokio", "tonic", "openraft", "axum", "hyper"]),
    ("raft", &["promql", "formats", "tern", "axum", "rocksdb"]),
    ("promql", &["proto", "tls", "storage", "raft", "alerting", "formats", "tern", "tokio", "tonic", "axum", "rocksdb"]),
    ("formats/yaml", &["proto", "tls", "storage", "raft", "promql", "alerting", "formats", "tern", "tokio", "tonic", "axum", "rocksdb"]),
    ("alerting", &["proto", "tls", "storage", "raft", "formats", "tern", "tokio", "tonic", "hyper", "axum", "rocksdb"]),
    ("formats/scraping", &["proto", "tls", "raft", "alerting", "formats", "tern", "tokio", "tonic", "axum", "hyper", "rocksdb"]),
    ("formats", &["proto", "tls", "raft", "alerting", "tern", "tokio", "tonic", "axum", "hyper", "rocksdb"]),
];

pub fn breaches(file: &SourceFile) -> Vec<String> {
    let lines = file.code_lines();
    let mut findings = Vec::new();
    for door in DOORS.iter().chain(HTTP_DOORS.iter().filter(|_| file.path.starts_with("src/http/"))) {
        if door.allowed.iter().any(|allowed| file.path == *allowed || (allowed.ends_with('/') && file.path.starts_with(allowed))) {
            continue;
        }
        for (index, line) in lines.iter().enumerate() {
            if let Some(sign) = door.signs.iter().find(|sign| names(line, sign)) {
                findings.push(format!("{}:{}: `{sign}` belongs behind {}. {}", file.path, index + 1, door.allowed[0], door.mend));
            }
        }
    }
    findings
}

/// Whether the line names the sign as a word of its own, so that `my_rocksdb::` does not count.
fn names(line: &str, sign: &str) -> bool {
    line.match_indices(sign).any(|(at, _)| !line[..at].ends_with(|before: char| before.is_alphanumeric() || before == '_'))
}

/// Product dependencies of a manifest that point the wrong way.
pub fn forbidden_dependencies(name: &str, manifest: &str) -> Vec<String> {
    let Some((_, forbidden)) = FORBIDDEN.iter().find(|(owner, _)| *owner == name) else { return Vec::new() };
    let mut section = "";
    let mut findings = Vec::new();
    for line in manifest.lines().map(str::trim) {
        if line.starts_with('[') {
            section = line;
        } else if section == "[dependencies]" {
            let dependency = line.split(['.', ' ', '=']).next().unwrap_or_default();
            if forbidden.contains(&dependency) {
                findings.push(format!("{name}/Cargo.toml: `{dependency}` is above or beside this crate. Move what needs both upwards."));
            }
        }
    }
    findings
}

/// The lines of one section of a manifest, without comments.
pub fn section<'a>(manifest: &'a str, header: &str) -> Vec<&'a str> {
    let behind = manifest.lines().map(str::trim).skip_while(|line| *line != header).skip(1);
    behind.take_while(|line| !line.starts_with('[')).filter(|line| !line.is_empty() && !line.starts_with('#')).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(path: &str, text: &str) -> usize {
        breaches(&SourceFile { path: path.into(), text: text.into() }).len()
    }

    /// Any dependency can turn the feature on again, as `tokio/full` does. See src/system/mutex.rs.
    #[test]
    fn tokio_is_built_without_parking_lot() {
        let mut packages = include_str!("../../Cargo.lock").split("[[package]]\n");
        let tokio = packages.find(|package| package.starts_with("name = \"tokio\"\n")).expect("tokio is locked");
        assert!(!tokio.contains("parking_lot"), "`cargo tree -e features -i tokio` shows who asks for it");
    }

    #[test]
    fn a_dependency_outside_its_door_is_found() {
        assert_eq!(check("storage/src/head.rs", "use rocksdb::DB;"), 1);
        assert_eq!(check("src/query/fanout.rs", "let now = std::time::SystemTime::now();"), 1);
        assert_eq!(check("src/ingest/json.rs", "use axum::body::Bytes;"), 1);
        assert_eq!(check("src/main.rs", "openraft::Raft::new()"), 1);
        assert_eq!(check("src/http/listener.rs", "use tokio_rustls::TlsAcceptor;"), 1);
        assert_eq!(check("src/http/routes.rs", "routes.with_state(app)"), 1);
        assert_eq!(check("src/http/page/saved.rs", "Body::from_stream(documents)"), 1);
    }

    #[test]
    fn the_door_itself_comments_and_other_words_are_fine() {
        assert_eq!(check("storage/src/rocks/mod.rs", "use rocksdb::DB;"), 0);
        assert_eq!(check("storage/src/head.rs", "// rocksdb::DB\nuse my_rocksdb::X;"), 0);
        assert_eq!(check("src/http/mod.rs", "use axum::Router;"), 0);
    }

    #[test]
    fn a_crate_that_looks_up_is_found_but_its_tests_may() {
        let manifest =
            "[package]\nname = \"x\"\n[dependencies]\nbytes.workspace = true\nraft.workspace = true\n[dev-dependencies]\ntokio = \"1\"\n";
        assert_eq!(forbidden_dependencies("storage", manifest).len(), 1);
    }

    #[test]
    fn a_section_ends_where_the_next_begins() {
        let manifest = "[dependencies]\na = \"1\"\n[build-dependencies]\n# Why.\nb = \"1\"\n\n[features]\nc = []\n";
        assert_eq!(section(manifest, "[build-dependencies]"), ["b = \"1\""]);
        assert!(section(manifest, "[lints]").is_empty());
    }
}
