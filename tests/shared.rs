//! One plain cluster of three for all tests that need none of their own.
//!
//! nextest gives each test a process, so this cluster has one too: its keeper, which is this test program again. The first test that asks
//! for the cluster starts the keeper; the others find its addresses in a file. Presence is tracked by file locks, which the kernel releases
//! however a process ends: the keeper holds that file, and the tests share a lock on another one. Some seconds after the last test has
//! gone, the keeper ends the cluster and itself.
//!
//! Tests do not disturb each other here because no two of them use the same names of metrics, labels or keys, and none asks for everything
//! that there is. A test that cannot keep to that, or that injects faults, starts a cluster of its own.

use std::fs::{File, OpenOptions};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, ensure};
use tern_jepsen::client::Client;
use tern_jepsen::cluster::{self, READY_LIMIT};
use tern_jepsen::wait;

use crate::support::*;

const NODES: u64 = 3;
/// Tells the keeper where its files are.
const KEEPER: &str = "TERN_TEST_KEEPER";
/// How long the cluster stays without users.
const IDLE_LIMIT: Duration = Duration::from_secs(5);
/// How often the keeper looks for users.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A test's place at the shared cluster.
pub struct Shared {
    addresses: Vec<String>,
    run_directory: PathBuf,
    finished: bool,
    /// Locked together with all other users.
    _user: File,
}

impl Shared {
    /// Waits until the cluster is ready, and starts it if nobody has.
    pub async fn join() -> anyhow::Result<Shared> {
        let folder = folder()?;
        std::fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
        let user = open(&folder.join("users"))?;
        // Waits while a keeper ends.
        user.lock_shared()?;
        let told = wait::until("the shared cluster", READY_LIMIT, || {
            let told = addresses(&folder).map_err(|error| format!("{error:#}; see {}", folder.join("log").display()));
            async move { told }
        })
        .await?;
        let mut lines = told.lines().map(str::to_owned);
        let run_directory = PathBuf::from(lines.next().unwrap_or_default());
        Ok(Shared { addresses: lines.collect(), run_directory, finished: false, _user: user })
    }

    /// `ip:port` of a node for HTTP.
    pub fn address(&self, number: u64) -> &str {
        &self.addresses[number as usize - 1]
    }

    pub fn client(&self, number: u64) -> Client {
        Client::new(self.address(number))
    }

    /// Clients of all nodes with their numbers.
    pub fn clients(&self) -> Vec<(u64, Client)> {
        (1..=NODES).map(|number| (number, self.client(number))).collect()
    }

    /// The good end of a test: no node has panicked.
    pub fn finish(mut self) -> TestResult {
        let panics = cluster::panics_in(&self.run_directory, 1..=NODES)?;
        ensure!(panics.is_empty(), "nodes have panicked: {panics:#?}");
        self.finished = true;
        Ok(())
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        if !self.finished {
            eprintln!("logs of the shared cluster are kept in {}", self.run_directory.display());
            let _ = File::create(self.run_directory.join("failed"));
        }
    }
}

/// Where the keeper's files are: another place for each build of the server, so that no test meets an older one.
fn folder() -> anyhow::Result<PathBuf> {
    let built = std::fs::metadata(TERN)?.modified()?.duration_since(UNIX_EPOCH)?;
    Ok(Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("shared-cluster-{}", built.as_nanos())))
}

fn open(path: &Path) -> anyhow::Result<File> {
    let file = OpenOptions::new().create(true).truncate(false).read(true).write(true).open(path);
    file.with_context(|| format!("open {}", path.display()))
}

/// What the keeper has written: the run's directory, then a line for each node. Without a keeper one is started.
fn addresses(folder: &Path) -> anyhow::Result<String> {
    let path = folder.join("addresses");
    let file = open(&path)?;
    if file.try_lock().is_ok() {
        file.set_len(0)?;
        start_keeper(folder, file)?;
    }
    let told = std::fs::read_to_string(path)?;
    ensure!(told.lines().count() as u64 == 1 + NODES && told.ends_with('\n'), "it is being started");
    Ok(told)
}

/// The lock goes to the keeper as its standard input, so that at no moment nobody has it.
fn start_keeper(folder: &Path, lock: File) -> TestResult {
    let log = OpenOptions::new().create(true).append(true).open(folder.join("log"))?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--exact", "shared::keeper", "--nocapture"]).env(KEEPER, folder);
    // A group of its own: nextest and Ctrl-C end those of single tests.
    command.stdin(lock).stdout(log.try_clone()?).stderr(Stdio::from(log)).process_group(0);
    command.spawn().context("start the keeper")?;
    Ok(())
}

/// The keeper's side. Without its folder in the environment there is nothing to do.
#[tokio::test]
async fn keeper() -> TestResult {
    let Some(folder) = std::env::var_os(KEEPER).map(PathBuf::from) else { return Ok(()) };
    let cluster = three_nodes().await?;
    let mut told = format!("{}\n", cluster.run_directory().display());
    for number in cluster.numbers() {
        told.push_str(&format!("{}\n", cluster.node(number)?.http.address()));
    }
    std::fs::write(folder.join("addresses"), told)?;
    let users = open(&folder.join("users"))?;
    let mut used = Instant::now();
    loop {
        match users.try_lock() {
            // From here on newcomers wait, and find no keeper when this one has gone.
            Ok(()) if used.elapsed() > IDLE_LIMIT => break,
            Ok(()) => users.unlock()?,
            Err(_) => used = Instant::now(),
        }
        wait::pace(POLL_INTERVAL).await;
    }
    // This process keeps its lock a moment longer than the other one. Nobody may take its addresses for those of a living cluster.
    std::fs::write(folder.join("addresses"), "")?;
    if cluster.run_directory().join("failed").exists() {
        // Dropped without a good end, it keeps its files.
        return Ok(());
    }
    cluster.finish()
}
