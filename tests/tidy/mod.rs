//! The repository's conventions, as a test. Each message ends with how to fix it.
//!
//! A rule is a pure function from source text to findings, so each is first shown to fail on a planted violation, and then run over the
//! repository. New rules belong here.

mod source;
mod doors;
mod order;
mod folders;
mod documents;
mod decisions;
mod text;
mod page;
mod seeded_bugs;

use std::collections::BTreeMap;
use std::path::Path;

use source::{SourceFile, all_files, rust_files};

/// The crates of the house: folder, and the file that lists its modules.
const CRATES: [(&str, &str); 14] = [
    ("proto/src", "lib.rs"),
    ("tls/src", "lib.rs"),
    ("model/regex/src", "lib.rs"),
    ("model/src", "lib.rs"),
    ("storage/src", "lib.rs"),
    ("raft/src", "lib.rs"),
    ("promql/src", "lib.rs"),
    ("formats/yaml/src", "lib.rs"),
    ("alerting/src", "lib.rs"),
    ("formats/scraping/src", "lib.rs"),
    ("formats/src", "lib.rs"),
    ("src", "lib.rs"),
    ("jepsen/src", "lib.rs"),
    ("bench/src", "main.rs"),
];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn house() -> Vec<SourceFile> {
    let mut files = Vec::new();
    for folder in CRATES.iter().map(|(folder, _)| *folder).chain(["tests"]) {
        files.extend(rust_files(root(), folder));
    }
    assert!(files.len() > 50, "only {} source files were found: the test looks in the wrong place", files.len());
    files
}

fn expect_none(findings: Vec<String>) {
    assert!(findings.is_empty(), "{} breaches of the house rules:\n{}", findings.len(), findings.join("\n"));
}

#[test]
fn modules_import_only_what_is_listed_above_them() {
    let mut findings = Vec::new();
    for (folder, door) in CRATES {
        let files = rust_files(root(), folder);
        let Some(list) = files.iter().find(|file| file.path == format!("{folder}/{door}")) else { continue };
        let modules = order::Modules::read(&list.text);
        let prefix = format!("{folder}/");
        let inside = |file: &&SourceFile| file.path != list.path && file.path != format!("{folder}/main.rs");
        findings.extend(files.iter().filter(inside).flat_map(|file| order::breaches(&modules, &prefix, file)));
    }
    expect_none(findings);
}

#[test]
fn seeded_bugs_still_apply() {
    let read = |path: &str| std::fs::read_to_string(root().join(path)).ok();
    expect_none(seeded_bugs::breaches(&read("tests/seeded_bugs.txt").expect("the list of seeded bugs"), read));
}

#[test]
fn modules_of_a_folder_import_only_what_is_listed_above_them() {
    let of_crate = |(folder, _): (&str, &str)| folders::breaches(&format!("{folder}/"), &rust_files(root(), folder));
    expect_none(CRATES.into_iter().flat_map(of_crate).collect());
}

#[test]
fn no_folder_holds_too_many_files() {
    expect_none(folders::too_full(&all_files(root())));
}

#[test]
fn documents_name_only_what_is_there() {
    expect_none(documents::breaches(root(), &all_files(root())));
}

#[test]
fn proxies_are_told_to_refuse_every_path_of_administration() {
    let read = |path: &str| std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("read {path}: {error}"));
    let part = |path: &str, from: &str, to: &str| {
        let text = read(path);
        text.split_once(from).and_then(|(_, rest)| rest.split_once(to)).unwrap_or_else(|| panic!("{path} lacks {from:?}")).0.to_owned()
    };
    let refused = part("deploy/haproxy.cfg", "acl administration path_beg ", "\n");
    let below_prefix = part("deploy/haproxy.cfg", "acl administration path_sub ", "\n");
    for function in ["fn lifecycle()", "fn deletion()", "fn admin_routes()"] {
        for path in part("src/http/routes.rs", function, "\n}").split('"').skip(1).step_by(2) {
            let is_in = |list: &str| list.split(' ').any(|prefix| path.starts_with(prefix));
            assert!(is_in(&refused) && is_in(&below_prefix), "add {path} to `acl administration` in deploy/haproxy.cfg");
        }
    }
    for (file, from, to) in [("deploy/README.md", "the proxy has to refuse", "\n"), ("deploy/tern.yaml", "# Who may use /api", "admin: ")] {
        let list = format!("{from}{}", part(file, from, to));
        refused.split(' ').for_each(|prefix| assert!(list.contains(prefix), "add {prefix} to the paths that a proxy refuses in {file}"));
    }
}

#[test]
fn the_architecture_is_short_and_the_code_names_its_decisions() {
    expect_none(decisions::breaches(root(), &all_files(root())));
}

#[test]
fn heavy_dependencies_have_one_door() {
    expect_none(house().iter().flat_map(doors::breaches).collect());
}

fn manifest(name: &str) -> String {
    let path = root().join(name).join("Cargo.toml");
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("read {}: {error}", path.display()))
}

#[test]
fn tests_and_the_server_share_what_is_compiled() {
    let asks_for_more = |(folder, _): &(&str, &str)| {
        let manifest = manifest(folder.strip_suffix("src").unwrap_or(folder));
        doors::section(&manifest, "[dev-dependencies]").iter().any(|line| line.contains("features"))
    };
    let folders: Vec<&str> = CRATES.iter().filter(|entry| asks_for_more(entry)).map(|(folder, _)| *folder).collect();
    assert!(
        folders.is_empty(),
        "{folders:?}: a feature that only tests have compiles a crate, and all above it, twice. Name it in Cargo.toml for all."
    );
}

#[test]
fn every_crate_is_compiled_quickly() {
    let read = |path: &str| std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("read {path}: {error}"));
    let (workspace, quick) = (read("Cargo.toml"), read(".config/quick.toml"));
    let members = workspace.lines().find(|line| line.starts_with("members")).expect("a list of members");
    for member in members.split('"').skip(1).step_by(2) {
        let manifest = manifest(member);
        let name = manifest.lines().find_map(|line| line.strip_prefix("name = ")).expect("a name").trim_matches('"');
        assert!(quick.contains(&format!("\n{name} = ")), "name {name} in .config/quick.toml, or it is compiled as slowly as a release");
    }
}

#[test]
fn crates_know_only_the_crates_below_them() {
    let manifests = ["proto", "tls", "model", "storage", "raft", "promql", "formats/yaml", "alerting", "formats/scraping", "formats"]
        .map(|name| (name, manifest(name)));
    expect_none(manifests.iter().flat_map(|(name, manifest)| doors::forbidden_dependencies(name, manifest)).collect());
}

#[test]
fn files_are_not_too_long_and_tell_their_story() {
    expect_none(house().iter().flat_map(text::shape_breaches).collect());
}

#[test]
fn parallel_work_is_sized_by_memory_too() {
    let asks_for_cores = |file: &&SourceFile| file.path.starts_with("src/") && file.product().contains("available_parallelism");
    let files = house();
    let others =
        files.iter().filter(asks_for_cores).filter(|file| !["src/config/memory.rs", "src/system/pinning.rs"].contains(&&*file.path));
    expect_none(
        others.map(|file| format!("{}: call memory_limiter::cores, or its memory grows with the host's cores", file.path)).collect(),
    );
}

#[test]
fn nothing_panics_on_what_comes_from_outside() {
    let guarded = [
        "src/",
        "tls/src/",
        "raft/src/",
        "storage/src/",
        "model/regex/src/",
        "model/src/",
        "promql/src/",
        "formats/yaml/src/",
        "alerting/src/",
        "formats/scraping/src/",
        "formats/src/",
    ];
    let files = house();
    let test_only: Vec<String> = files.iter().flat_map(SourceFile::test_only_modules).collect();
    let for_tests = |file: &SourceFile| {
        test_only.iter().any(|module| file.path == format!("{module}.rs") || file.path.starts_with(&format!("{module}/")))
    };
    let guarded_files = files.iter().filter(|file| guarded.iter().any(|folder| file.path.starts_with(folder)) && !for_tests(file));
    expect_none(guarded_files.flat_map(text::panic_breaches).collect());
}

#[test]
fn the_web_page_is_built_from_its_sources() {
    expect_none(page::breaches(&root().join("ui")));
}

#[test]
fn folders_have_a_door_with_a_story() {
    let files = house();
    let by_path: BTreeMap<&str, &SourceFile> = files.iter().map(|file| (file.path.as_str(), file)).collect();
    expect_none(text::folders_without_door(&by_path));
}
