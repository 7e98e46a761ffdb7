//! `tern move`: changes the addresses of nodes in the folder that `tern init` wrote.
//!
//! The old addresses are replaced in the files as they are, so what the operator has added to them stays. Certificates between nodes name
//! ids and need no change; those for users name the host, so a moved node gets a new one.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::{Arg, ArgAction, ArgMatches, Command};

use super::cluster_folder::{Access, ClusterFolder};
use super::new_cluster::{host_of, listen_address, member, write_members, write_web_certificate};
use crate::config::Peer;

/// `tern move ID=HOST…`
#[derive(Clone, Debug)]
pub struct MoveNodes {
    folder: PathBuf,
    /// `ID=HOST` or `ID=HOST:PORT`.
    moves: Vec<String>,
    aliases: Vec<String>,
}

impl MoveNodes {
    pub fn command() -> Command {
        let moves = Arg::new("moves").value_name("ID=HOST").required(true).num_args(1..).help("A node's id, and its new HOST or HOST:PORT");
        let folder = Arg::new("folder").long("folder").value_name("FOLDER").default_value("tern-cluster").help("What `tern init` wrote");
        let alias = Arg::new("alias").long("alias").value_name("NAME").action(ArgAction::Append).help("As it was given to `tern init`");
        Command::new("move")
            .about("Give nodes new addresses in the folder of `tern init`; they keep their data")
            .args([moves, folder, alias])
    }

    /// From the arguments of [`Self::command`].
    pub fn read(flags: &ArgMatches) -> Self {
        let texts = |name| flags.get_many::<String>(name).into_iter().flatten().cloned().collect::<Vec<_>>();
        Self { folder: texts("folder").concat().into(), moves: texts("moves"), aliases: texts("alias") }
    }

    /// Changes the folder, and returns instructions for using it.
    pub fn run(&self) -> anyhow::Result<String> {
        let folder = ClusterFolder::new(self.folder.clone());
        let before = folder.members()?;
        let after = self.moved(&before)?;
        let pairs = || before.iter().zip(&after);
        let addresses: BTreeMap<String, String> =
            pairs().flat_map(|(old, new)| [(old.http.clone(), new.http.clone()), (old.grpc.clone(), new.grpc.clone())]).collect();
        let rewrite = |name: &str, access| folder.write(name, access, &replace_addresses(&folder.read(name)?, &addresses));
        for (old, new) in pairs() {
            let (node_folder, settings) = (format!("node-{}", new.id), format!("node-{}/tern.yaml", new.id));
            let text = replace_addresses(&folder.read(&settings)?, &addresses);
            folder.write(&settings, Access::Group, &if old == new { text } else { with_listen_addresses(&text, new) })?;
            rewrite(&format!("{node_folder}/prometheus.yml"), Access::Group)?;
            if host_of(&old.http) != host_of(&new.http) {
                write_web_certificate(&folder, new, &self.aliases)?;
            }
        }
        ["prometheus.yml", "grafana.yml"].into_iter().try_for_each(|name| rewrite(name, Access::Owner))?;
        write_members(&folder, &after)?;
        Ok(self.next_steps(&after))
    }

    fn moved(&self, members: &[Peer]) -> anyhow::Result<Vec<Peer>> {
        let mut members = members.to_vec();
        for text in &self.moves {
            let (id, host) = text.split_once('=').with_context(|| format!("{text:?} is no ID=HOST"))?;
            let moved = members.iter_mut().find(|member| member.id.to_string() == id);
            let moved = moved.with_context(|| format!("{}/members has no node {id}", self.folder.display()))?;
            *moved = member(moved.id, host)?;
        }
        for (at, member) in members.iter().enumerate() {
            let is_alone = members[..at].iter().all(|other| other.http != member.http);
            ensure!(is_alone, "two nodes would be at {}; name all nodes that move in one command", member.http);
        }
        Ok(members)
    }

    fn next_steps(&self, members: &[Peer]) -> String {
        let folder = self.folder.display();
        let copy = |member: &Peer| {
            let host = host_of(&member.http);
            format!("  scp -r {folder}/node-{}/* root@{host}:/etc/tern/ && ssh root@{host} systemctl restart --no-block tern\n", member.id)
        };
        format!(
            "{folder} has the new addresses. Copy the files and restart the nodes; while the cluster serves, one after the other.\n\
             This overwrites what was edited only on the hosts. Nodes of `tern init --here` need only the restart.\n\n{}\n\
             Then: tern admin --cluster {folder} status\n\
             Give the new addresses to load balancers and senders too: see prometheus.yml and grafana.yml there.\n",
            members.iter().map(copy).collect::<String>()
        )
    }
}

/// Replaces whole addresses, each once, so that two nodes may swap theirs.
pub fn replace_addresses(text: &str, addresses: &BTreeMap<String, String>) -> String {
    let is_separator = |letter: char| !letter.is_ascii_alphanumeric() && !"-._:[]".contains(letter);
    let replace = |piece: &str| {
        let word = piece.trim_end_matches(is_separator);
        format!("{}{}", addresses.get(word).map_or(word, String::as_str), &piece[word.len()..])
    };
    text.split_inclusive(is_separator).map(replace).collect()
}

fn with_listen_addresses(settings: &str, member: &Peer) -> String {
    let line = |line: &str| match line.split_once(':') {
        Some(("http", _)) => format!("http: \"{}\"\n", listen_address(&member.http)),
        Some(("grpc", _)) => format!("grpc: \"{}\"\n", listen_address(&member.grpc)),
        _ => format!("{line}\n"),
    };
    settings.lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_replaced_whole_and_once() {
        let swap = [("a:1", "[::2]:1"), ("[::2]:1", "a:1")].map(|(old, new)| (old.to_owned(), new.to_owned())).into();
        let text = "peers: \"1=a:1/a:10,2=[::2]:1/ba:1\"\nurl: https://a:1";
        assert_eq!(replace_addresses(text, &swap), "peers: \"1=[::2]:1/a:10,2=a:1/ba:1\"\nurl: https://[::2]:1");
    }
}
