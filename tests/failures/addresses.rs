//! Nodes get other addresses and keep their data: one, all, or two that swap theirs.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tern_jepsen::client::Client;
use tern_jepsen::cluster::READY_LIMIT;
use tern_jepsen::ports::Port;
use tern_jepsen::process::Process;
use tern_jepsen::run_directory::RunDirectory;
use tern_jepsen::wait;

use crate::support::*;

/// Nodes that are started at numbered places, each a pair of ports.
struct Nodes {
    /// Each running node's place and process.
    running: BTreeMap<u64, (usize, Process)>,
    /// gRPC and HTTP.
    places: Vec<(Port, Port)>,
    directory: RunDirectory,
    written: usize,
}

impl Nodes {
    fn new(places: usize) -> anyhow::Result<Nodes> {
        let places = (0..places).map(|_| Ok((Port::take()?, Port::take()?))).collect::<anyhow::Result<_>>()?;
        Ok(Nodes { running: BTreeMap::new(), places, directory: RunDirectory::create()?, written: 0 })
    }

    fn start(&mut self, number: u64, place: usize, membership: &[&str]) -> TestResult {
        let ((grpc, http), own) = (&self.places[place], self.directory.path().join(format!("node{number}")));
        let mut command = Command::new(TERN);
        command.arg("server").arg("--data-dir").arg(&own).args(["--grpc", &grpc.address(), "--http", &http.address()]).args(membership);
        self.running.insert(number, (place, Process::start(&format!("node {number}"), &mut command, &own.with_extension("log"))?));
        Ok(())
    }

    /// Starts a founder whose `peers` puts the nodes 1, 2 and 3 at these places.
    fn start_founder(&mut self, id: u64, places: [usize; 3]) -> TestResult {
        let peer = |(id, place): (u64, usize)| format!("{id}={}/{}", self.places[place].0.address(), self.places[place].1.address());
        let peers = (1..).zip(places).map(peer).collect::<Vec<_>>().join(",");
        self.start(id, places[id as usize - 1], &["--node-id", &id.to_string(), "--peers", &peers])
    }

    fn kill(&mut self, numbers: &[u64]) -> TestResult {
        numbers.iter().try_for_each(|number| self.running.remove(number).context("it does not run")?.1.kill())
    }

    fn client(&self, number: u64) -> Client {
        Client::new(&self.places[self.running[&number].0].1.address())
    }

    /// Waits until three nodes are ready, reach each other, and have recorded their addresses. Then writes one more sample and reads all.
    async fn expect_whole(&mut self) -> TestResult {
        let mut addresses: Vec<String> = self.running.values().map(|(place, _)| self.places[*place].1.address()).collect();
        addresses.sort();
        for number in self.running.keys() {
            let client = self.client(*number);
            wait::until(&format!("node {number} to reach all others"), READY_LIMIT, || async {
                let answer = client.get("/api/v1/status/cluster", &[("nodes", "all")]).await.map_err(|error| error.to_string())?;
                let status = answer.data().map_err(|error| error.to_string())?;
                let ready = status["nodes"].as_array().into_iter().flatten().filter(|node| node["ready"] == true);
                let mut found: Vec<&str> = ready.filter_map(|node| node["http"].as_str()).collect();
                found.sort_unstable();
                if found == addresses { Ok(()) } else { Err(status.to_string()) }
            })
            .await?;
        }
        self.written += 1;
        let at = recent_second();
        ingest_when_served(&self.client(1), &json!([element("kept", &[("n", &self.written.to_string())], at, 1)])).await?;
        for number in self.running.keys() {
            assert_eq!(number_when_served(&self.client(*number), "count(count_over_time(kept[1h]))", at).await?, Some(self.written as f64));
        }
        Ok(())
    }

    fn finish(mut self) {
        self.running.clear();
        self.directory.succeeded();
    }
}

/// Repeats a write that is answered 503, as senders do: a leader may change at any time.
pub async fn ingest_when_served(client: &Client, elements: &Value) -> TestResult {
    let answer = wait::until("a write to be served", READY_LIMIT, || async {
        let answer = client.ingest(elements).await.map_err(|error| error.to_string())?;
        if answer.status == 503 { Err(answer.text()) } else { Ok(answer) }
    });
    expect_status(&answer.await?, 204);
    Ok(())
}

/// The first answer to a strong query that is no error.
pub async fn number_when_served(client: &Client, query: &str, at: i64) -> anyhow::Result<Option<f64>> {
    let ask = || async { client.number(query, at as f64).await.map_err(|error| format!("{error:#}")) };
    Ok(wait::until("a query to be served", READY_LIMIT, ask).await?)
}

#[tokio::test]
async fn founders_find_each_other_at_new_addresses() -> TestResult {
    let mut nodes = Nodes::new(7)?;
    (1..=3).try_for_each(|id| nodes.start_founder(id, [0, 1, 2]))?;
    nodes.expect_whole().await?;

    // One moves while the others run, and only its own configuration says so.
    nodes.kill(&[3])?;
    nodes.start_founder(3, [0, 1, 3])?;
    nodes.expect_whole().await?;

    // Two swap their addresses, and each knows only the third one's: its entry for the other leads nowhere.
    nodes.kill(&[2, 3])?;
    nodes.start_founder(2, [0, 3, 2])?;
    nodes.start_founder(3, [0, 2, 1])?;
    nodes.expect_whole().await?;

    nodes.kill(&[1, 2, 3])?;
    (1..=3).try_for_each(|id| nodes.start_founder(id, [4, 5, 6]))?;
    nodes.expect_whole().await?;
    nodes.finish();
    Ok(())
}

#[tokio::test]
async fn joined_nodes_find_the_cluster_through_the_address_that_they_join() -> TestResult {
    let mut nodes = Nodes::new(6)?;
    for first in [0, 3] {
        let seed = nodes.places[first].1.address();
        nodes.start(2, first + 1, &["--join", &seed])?;
        nodes.start(3, first + 2, &["--join", &seed])?;
        if first > 0 {
            // It has given up asking at its start.
            let client = nodes.client(2);
            wait::until("node 2 to start", READY_LIMIT, || async {
                let answer = client.get("/api/v1/status/cluster", &[]).await.map_err(|error| error.to_string())?;
                answer.data().map_err(|error| error.to_string())
            })
            .await?;
        }
        nodes.start(1, first, &[])?;
        nodes.expect_whole().await?;
        nodes.kill(&[1, 2, 3])?;
    }
    nodes.finish();
    Ok(())
}

#[tokio::test]
async fn a_cluster_with_tls_moves_with_its_folder() -> TestResult {
    let mut directory = RunDirectory::create()?;
    let folder = directory.path().join("tern-cluster");
    let tern = |arguments: &[&str]| {
        let output = Command::new(TERN).args(arguments).current_dir(directory.path()).output().map_err(|error| error.to_string())?;
        let said = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        if output.status.success() { Ok(said) } else { Err(said) }
    };
    let start = |id: u64| {
        let own = folder.join(format!("node-{id}"));
        Process::start(&format!("node {id}"), Command::new(TERN).arg("server").arg("--config").arg(own.join("tern.yaml")), &own.join("log"))
    };
    let [a, b, c, d] = [21, 22, 23, 24].map(own_host);
    // Nodes 1 and 2 swap their hosts, and node 3 gets a new one.
    let moves = [format!("1={b}"), format!("2={a}"), format!("3={d}")];
    for (change, third) in [(vec!["init", "--here", &a, &b, &c], &c), (vec!["move", &moves[0], &moves[1], &moves[2]], &d)] {
        tern(&change).map_err(anyhow::Error::msg)?;
        let _nodes = [start(1)?, start(2)?, start(3)?];
        let http = format!("https://{third}:9201");
        // Node 3 is asked, so its certificate must name its host.
        let status = ["admin", "--http", &http, "--http-config", "tern-cluster/admin.yml", "status", "--json"];
        wait::until("all nodes to be ready", READY_LIMIT, || async {
            let status: Value = serde_json::from_str(&tern(&status)?).map_err(|error| error.to_string())?;
            let nodes = &status["nodes"];
            let is_whole = (0..3).all(|at| nodes[at]["ready"] == true) && nodes[2]["http"] == format!("{third}:9201");
            if is_whole { Ok(()) } else { Err(status.to_string()) }
        })
        .await?;
    }
    let refused = tern(&["move", &format!("1={d}")]).err().unwrap_or_default();
    ensure!(refused.contains("two nodes would be at"), "{refused}");
    directory.succeeded();
    Ok(())
}
