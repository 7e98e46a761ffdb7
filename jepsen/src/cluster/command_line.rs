//! The command line and the environment with which a node is started.

use std::process::Command;

use super::{Cluster, Membership};

const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1";

impl Cluster {
    /// The command line of a node: the one place of the harness that knows it.
    pub(super) fn command(&self, number: u64) -> anyhow::Result<Command> {
        let node = self.node(number)?;
        let mut command = match &self.ground.lan {
            None => Command::new(&node.binary),
            Some(lan) => {
                let enter = lan.enter(number);
                let mut command = Command::new(&enter[0]);
                command.args(&enter[1..]).arg(&node.binary);
                command
            }
        };
        if let Some(ahead_seconds) = self.ground.clocks {
            // libfaketime keeps the last speed, so the speed is always given.
            self.set_clock(number, &format!("{ahead_seconds:+}s x1.0"))?;
            // Only the wall clock: timers and elections run on the monotonic one, which no administrator can set either.
            command.env("LD_PRELOAD", FAKETIME).env("FAKETIME_TIMESTAMP_FILE", self.clock_file(number));
            command.env("FAKETIME_CACHE_DURATION", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "1").env("DONT_FAKE_MONOTONIC", "1");
        }
        command.arg("server").arg("--data-dir").arg(&node.directory).args(["--http", &node.http.address()]);
        command.args(["--grpc", &node.grpc.address()]);
        if !node.grpc.address().starts_with("127.") {
            // Nobody else is in these namespaces.
            command.args(["--cluster-insecure", "true"]);
        }
        match &node.membership {
            Membership::Alone => {}
            Membership::Peer => {
                let peers = self.nodes.iter().filter(|peer| matches!(peer.membership, Membership::Peer));
                let peers: Vec<String> =
                    peers.map(|peer| format!("{}={}/{}", peer.number, peer.grpc.address(), peer.http.address())).collect();
                command.args(["--node-id", &number.to_string(), "--peers", &peers.join(",")]);
            }
            Membership::Joins(seed) => {
                command.args(["--join", seed]);
            }
        }
        command.args(self.extra_arguments.iter().map(|argument| argument.replace("{node}", &number.to_string())));
        Ok(command)
    }
}
