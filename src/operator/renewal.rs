//! `tern init --renew`: new certificates for all nodes of a cluster's folder, and for its two authorities.
//!
//! The authorities keep their names and keys. So old and new certificates are compatible, and nodes can get theirs in any order, without a
//! restart. A certificate keeps its names. No node configuration is written, because it may have been edited on the hosts.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::Context;
use tls::Authority;

use super::cluster_folder::{Access, ClusterFolder};
use super::new_cluster::{NODE_AUTHORITY, SPARE_IDS, USER_AUTHORITY, host_of, now};
use crate::config::Peer;

/// The files that are replaced in a node's folder.
const FILES: [&str; 6] = ["node-ca.pem", "node.key", "node.pem", "ca.pem", "web.key", "web.pem"];

/// `tern init --renew`
#[derive(Clone, Debug)]
pub struct RenewCertificates {
    pub folder: PathBuf,
    /// Names to be added to the certificates for users.
    pub aliases: Vec<String>,
}

impl RenewCertificates {
    /// Writes the files, and returns instructions for using them. Nothing is written if a file of the folder cannot be used.
    pub fn run(&self) -> anyhow::Result<String> {
        let folder = ClusterFolder::new(self.folder.clone());
        let members = folder.members()?;
        let open =
            |name: &str, key: &str| Authority::open(name, &folder.read(key)?, now()).map_err(anyhow::Error::msg).context(key.to_owned());
        let (nodes, users) = (open(NODE_AUTHORITY, "authority/nodes.key")?, open(USER_AUTHORITY, "authority/users.key")?);
        let (node_ca, user_ca) = (nodes.renewed().map_err(anyhow::Error::msg)?, users.renewed().map_err(anyhow::Error::msg)?);
        let mut files = vec![
            ("authority/nodes.pem".to_owned(), Access::Owner, node_ca.clone()),
            ("authority/users.pem".to_owned(), Access::Owner, user_ca.clone()),
            ("ca.pem".to_owned(), Access::Everybody, user_ca.clone()),
        ];
        if let Ok(grafana) = folder.read("grafana.yml") {
            let indented = |pem: &str| pem.lines().map(|line| format!("        {line}\n")).collect::<String>();
            files.push(("grafana.yml".to_owned(), Access::Owner, grafana.replace(&indented(&folder.read("ca.pem")?), &indented(&user_ca))));
        }
        let spares = members.iter().map(|member| member.id).max().unwrap_or(0) + 1;
        for member in &members {
            let (node_folder, host) = (format!("node-{}", member.id), host_of(&member.http));
            let reissue = |authority: &Authority, name: &str, file: &str, more: Vec<String>| {
                let file = format!("{node_folder}/{file}");
                let before = tls::subjects(&folder.read(&file)?).map_err(anyhow::Error::msg).context(file)?;
                let subjects: BTreeSet<String> = before.into_iter().chain(more).collect();
                authority.issue(name, subjects.into_iter().collect()).map_err(anyhow::Error::msg)
            };
            let node = reissue(&nodes, &node_folder, "node.pem", (spares..spares + SPARE_IDS).map(tls::node_name).collect())?;
            let web = reissue(&users, host, "web.pem", self.aliases.iter().cloned().chain([host.to_owned()]).collect())?;
            let texts = [node_ca.clone(), node.key, node.certificate, user_ca.clone(), web.key, web.certificate];
            files.extend(FILES.iter().zip(texts).map(|(name, text)| (format!("{node_folder}/{name}"), Access::Group, text)));
        }
        files.iter().try_for_each(|(name, access, text)| folder.write(name, *access, text))?;
        Ok(self.next_steps(&folder, &members))
    }

    fn next_steps(&self, folder: &ClusterFolder, members: &[Peer]) -> String {
        let path = self.folder.display();
        let is_on_host =
            |member: &&Peer| folder.read(&format!("node-{}/tern.yaml", member.id)).is_ok_and(|text| text.contains("\"/etc/tern/"));
        let copy = |member: &Peer| {
            let host = member.http.rsplit_once(':').map_or("", |(host, _)| host);
            format!("  scp {path}/node-{0}/*.pem {path}/node-{0}/*.key root@{host}:/etc/tern/\n", member.id)
        };
        let commands: String = members.iter().filter(is_on_host).map(copy).collect();
        let commands = if commands.is_empty() { commands } else { format!(" Copy them, in any order:\n\n{commands}") };
        format!(
            "{path} has new certificates for {} node(s), valid for ten years.{commands}\n\
             Nodes use them without a restart. Then: tern admin --cluster {path} status\n\
             Give {path}/ca.pem to Prometheus, Grafana (grafana.yml) and browsers. Theirs works until it expires: if they report \
             an expired certificate, do it now.\n",
            members.len()
        )
    }
}
