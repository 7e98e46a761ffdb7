//! For unit tests that change what the whole process shares, such as [`model::heap::is_scarce`].

const MARKER: &str = "TERN_TEST_HAS_OWN_PROCESS";

/// Whether the calling test has its process to itself, as under nextest. If not, it is run in one, and the caller must return.
pub fn is_alone_or_run_alone() -> bool {
    if [MARKER, "NEXTEST"].iter().any(|name| std::env::var_os(name).is_some()) {
        return true;
    }
    let (program, thread) = (std::env::current_exe().expect("the test binary"), std::thread::current());
    let output = std::process::Command::new(program).args(["--exact", thread.name().expect("the test's name")]).env(MARKER, "1").output();
    let printed = String::from_utf8_lossy(&output.expect("it starts").stdout).into_owned();
    assert!(printed.contains("1 passed"), "{printed}");
    false
}
