//! The process of one store. It keeps its address and its data across restarts.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::client::Client;
use crate::history::Store;
use crate::ports::Port;
use crate::process::Process;
use crate::wait;

/// Longest wait for a start, a shutdown or a read on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The streams are up to a day old and arrive out of order.
const PROMETHEUS_CONFIG: &str = "storage: {tsdb: {out_of_order_time_window: 7d}}\n";

/// A store, killed when dropped.
pub struct Server {
    pub store: Store,
    pub address: String,
    pub restarts: u64,
    command: Command,
    log: PathBuf,
    process: Option<Process>,
    _port: Port,
}

impl Server {
    /// Starts the store's binary from `binaries`, with its data and its log in `directory`.
    pub async fn start(store: Store, binaries: &Path, directory: &Path, ip: Ipv4Addr) -> anyhow::Result<Server> {
        let port = Port::take()?;
        let address = format!("{ip}:{}", port.number());
        // `jepsen clean` finds only processes in the run's namespaces, so the kernel kills this one if the runner crashes.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).current_dir(directory);
        match store {
            Store::Prometheus => {
                std::fs::write(directory.join("prometheus.yml"), PROMETHEUS_CONFIG).context("write prometheus.yml")?;
                command.arg(binaries.join("prometheus")).arg(format!("--web.listen-address={address}"));
                command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=prometheus", "--web.enable-remote-write-receiver"]);
            }
            Store::VictoriaMetrics => {
                command.arg(binaries.join("victoria-metrics")).arg(format!("-httpListenAddr={address}"));
                command.args(["-storageDataPath=victoria-metrics", "-memory.allowedBytes=256MiB"]);
            }
        }
        let log = directory.join(format!("{store:?}.log"));
        let mut server = Server { store, address, restarts: 0, command, log, process: None, _port: port };
        server.spawn().await?;
        Ok(server)
    }

    pub fn client(&self) -> Client {
        Client::with_timeout(&self.address, TIMEOUT)
    }

    /// Shuts the store down with SIGTERM, and starts it again after `downtime`.
    pub async fn restart(&mut self, downtime: Duration) -> anyhow::Result<()> {
        let status = self.process.take().context("the store is not running")?.terminate(TIMEOUT).await?;
        ensure!(status.success(), "{:?} ended with {status} after SIGTERM", self.store);
        wait::pace(downtime).await;
        self.restarts += 1;
        self.spawn().await
    }

    async fn spawn(&mut self) -> anyhow::Result<()> {
        let (name, client) = (format!("{:?}", self.store), &self.client());
        let process = self.process.insert(Process::start(&name, &mut self.command, &self.log)?);
        wait::until(&format!("{name} to be ready"), TIMEOUT, || {
            let alive = process.check_alive();
            async move {
                match client.get("/-/ready", &[]).await.map(|answer| answer.status) {
                    Ok(200) => Ok(alive),
                    _ if alive.is_err() => Ok(alive),
                    other => Err(format!("{other:?}")),
                }
            }
        })
        .await?
    }
}
