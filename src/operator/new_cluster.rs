//! `tern init`: configuration, certificates and accounts for the nodes of a new cluster.
//!
//! There are two CAs. A certificate of the first makes its holder a node; the second only authenticates servers to users. So the
//! certificates that load balancers and browsers need give no access to the traffic between nodes (ARCHITECTURE.md, decision 16).

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;
use tls::{Authority, Issued};

use super::cluster_folder::{Access, ClusterFolder};
use crate::auth;
use crate::clock;
use crate::config::{GRPC_PORT_OFFSET, Peer};

const HTTP_PORT: u16 = 9201;
/// Ids beyond those in use that each certificate names. A node gets a new id when it joins, and when it replaces its own damaged disk.
pub const SPARE_IDS: u64 = 32;
pub const NODE_AUTHORITY: &str = "Tern, between nodes";
pub const USER_AUTHORITY: &str = "Tern, for users";
/// The accounts that every cluster begins with: name and roles.
const ACCOUNTS: [(&str, &str); 4] = [("admin", "read, write, admin"), ("prometheus", "read, write"), ("grafana", "read"), ("tern", "read")];
/// Rules about Tern itself, see deploy/runbook.md.
const RULES: &str = include_str!("../../deploy/monitoring/tern.rules.yml");

/// Where nodes find their files and keep their data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileLayout {
    /// /etc/tern and /var/lib/tern, as in the package.
    Host,
    /// In the folder itself, for trying Tern out locally.
    Here,
}

/// `tern init HOST…`
#[derive(Clone, Debug)]
pub struct InitCluster {
    pub folder: PathBuf,
    pub hosts: Vec<String>,
    /// Further names under which users reach nodes: a load balancer's.
    pub aliases: Vec<String>,
    pub place: FileLayout,
}

impl InitCluster {
    /// Writes the folder, and returns instructions for using it.
    pub fn run(&self) -> anyhow::Result<String> {
        ensure!(
            !self.folder.exists(),
            "{} is there already; choose another with --folder, or add a node with --add",
            self.folder.display()
        );
        let members: Vec<Peer> = (1..).zip(&self.hosts).map(|(id, host)| member(id, host)).collect::<Result<_, _>>()?;
        for (at, member) in members.iter().enumerate() {
            ensure!(
                members[..at].iter().all(|other| other.http != member.http),
                "{} is named twice; give each node a port: HOST:PORT",
                member.http
            );
        }
        let folder = ClusterFolder::new(self.folder.clone());
        let (_, nodes) = Authority::create(NODE_AUTHORITY, now()).map_err(anyhow::Error::msg)?;
        let (_, users) = Authority::create(USER_AUTHORITY, now()).map_err(anyhow::Error::msg)?;
        for (name, issued) in [("nodes", &nodes), ("users", &users)] {
            folder.write(&format!("authority/{name}.key"), Access::Owner, &issued.key)?;
            folder.write(&format!("authority/{name}.pem"), Access::Owner, &issued.certificate)?;
        }
        folder.write("ca.pem", Access::Everybody, &users.certificate)?;
        write_accounts(&folder)?;
        write_clients(&folder, &members[0])?;
        members.iter().try_for_each(|member| self.write_node(&folder, member, &members))?;
        // The last file: a folder with it is complete.
        write_members(&folder, &members)?;
        Ok(self.next_steps(&members))
    }

    /// Writes the folder of `member`, which is one of `members`.
    fn write_node(&self, folder: &ClusterFolder, member: &Peer, members: &[Peer]) -> anyhow::Result<()> {
        let node_folder = format!("node-{}", member.id);
        let write = |name: &str, text: &str| folder.write(&format!("{node_folder}/{name}"), Access::Group, text);
        let (files, data) = match self.place {
            FileLayout::Host => (PathBuf::from("/etc/tern"), PathBuf::from("/var/lib/tern")),
            FileLayout::Here => {
                let here = std::path::absolute(folder.path().join(&node_folder))?;
                (here.clone(), here.join("data"))
            }
        };
        let membership = format!("node_id: {}\npeers: {}\n", member.id, setting_of(members));
        write("tern.yaml", &node_settings(member, &membership, &files, &data))?;
        write("prometheus.yml", &scrape_configuration(members, &files))?;
        write("tern.rules.yml", RULES)?;
        write("accounts.yml", &folder.read("authority/accounts.yml")?)?;
        write("scrape-password", &password(folder, "tern")?)?;
        write_certificates(folder, member, members, &self.aliases)
    }

    fn next_steps(&self, members: &[Peer]) -> String {
        let folder = self.folder.display();
        let mut text = format!("{folder} has all that {} node(s) need. Start them:\n\n", members.len());
        members.iter().for_each(|member| text.push_str(&start_commands(&self.folder, member, self.place)));
        text.push_str(&format!(
            "\nThen: tern admin --cluster {folder} status\nPage: https://{} (accounts: {folder}/passwords)\n",
            members[0].http
        ));
        text.push_str(&format!("Keep {folder} to yourself: who has it can do everything. It is needed to add nodes.\n"));
        text
    }
}

/// Since 1970.
pub fn now() -> Duration {
    Duration::from_millis(clock::now_ms().unsigned_abs())
}

pub fn member(id: u64, host: &str) -> anyhow::Result<Peer> {
    let problem = || format!("{host:?} is no HOST or HOST:PORT");
    let is_bare_ipv6 = host.parse::<std::net::Ipv6Addr>().is_ok();
    let (name, port) = match host.rsplit_once(':') {
        Some((name, port)) if !is_bare_ipv6 && !host.ends_with(']') => {
            (name, port.parse().ok().filter(|port| *port > 0).with_context(problem)?)
        }
        _ => (host, HTTP_PORT),
    };
    let name = if is_bare_ipv6 { format!("[{name}]") } else { name.to_owned() };
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-._:[]".contains(letter);
    ensure!(!name.is_empty() && name.chars().all(is_plain), problem());
    let grpc_port =
        port.checked_add(GRPC_PORT_OFFSET).with_context(|| format!("{host}: the port is too high to add {GRPC_PORT_OFFSET}"))?;
    Ok(Peer { id, grpc: format!("{name}:{grpc_port}"), http: format!("{name}:{port}") })
}

/// The value of `peers` or `join`, quoted.
pub fn setting_of(members: &[Peer]) -> Value {
    members.iter().map(Peer::text).collect::<Vec<_>>().join(",").into()
}

pub fn write_members(folder: &ClusterFolder, members: &[Peer]) -> anyhow::Result<()> {
    let lines: String = members.iter().map(|member| member.text() + "\n").collect();
    folder.write("members", Access::Everybody, &lines)
}

/// Hashes for the nodes, passwords for the operator.
fn write_accounts(folder: &ClusterFolder) -> anyhow::Result<()> {
    let (mut accounts, mut passwords) = ("users:\n".to_owned(), String::new());
    for (name, roles) in ACCOUNTS {
        let password = format!("{:032x}", rand::random::<u128>());
        let hash = auth::hash_password(&password).map_err(anyhow::Error::msg)?;
        accounts.push_str(&format!("  - name: {name}\n    password: {hash}\n    roles: [{roles}]\n"));
        passwords.push_str(&format!("{name} {password}\n"));
    }
    folder.write("authority/accounts.yml", Access::Owner, &accounts)?;
    folder.write("passwords", Access::Owner, &passwords)
}

fn password(folder: &ClusterFolder, account: &str) -> anyhow::Result<String> {
    let passwords = folder.read("passwords")?;
    let found = passwords.lines().filter_map(|line| line.split_once(' ')).find(|(name, _)| *name == account);
    found
        .map(|(_, password)| password.to_owned())
        .with_context(|| format!("{}/passwords has no account {account}", folder.path().display()))
}

/// Writes the client configurations for `tern admin`, Prometheus and Grafana.
fn write_clients(folder: &ClusterFolder, first: &Peer) -> anyhow::Result<()> {
    let admin = format!("basic_auth: {{username: admin, password: {}}}\ntls_config: {{ca_file: ca.pem}}\n", password(folder, "admin")?);
    folder.write("admin.yml", Access::Owner, &admin)?;
    let prometheus = format!(
        "# For prometheus.yml; put ca.pem beside it. Any node takes all writes: with a load balancer in front of the nodes, name that.\n\
         remote_write:\n  - url: https://{}/api/v1/write\n    basic_auth: {{username: prometheus, password: {}}}\n    tls_config: {{ca_file: ca.pem}}\n",
        first.http,
        password(folder, "prometheus")?
    );
    folder.write("prometheus.yml", Access::Owner, &prometheus)?;
    let ca: String = folder.read("ca.pem")?.lines().map(|line| format!("        {line}\n")).collect();
    let grafana = format!(
        "# For /etc/grafana/provisioning/datasources/.\napiVersion: 1\ndatasources:\n  - name: Tern\n    type: prometheus\n    access: proxy\n    \
         url: https://{}\n    basicAuth: true\n    basicAuthUser: grafana\n    jsonData: {{tlsAuthWithCACert: true, httpMethod: POST}}\n    \
         secureJsonData:\n      basicAuthPassword: {}\n      tlsCACert: |\n{ca}",
        first.http,
        password(folder, "grafana")?
    );
    folder.write("grafana.yml", Access::Owner, &grafana)
}

fn node_settings(member: &Peer, membership: &str, files: &Path, data: &Path) -> String {
    let file = |name: &str| Value::from(files.join(name).display().to_string());
    format!(
        "{node_settings}data_dir: {data}\n\
         # Prometheus' own format: add what is to be scraped, in the files of all nodes.\nprometheus_config: {scrape}\n\
         rules:\n  files: {rules}\ntls:\n  node_ca: {node_ca}\n  node_certificate: {node_pem}\n  node_key: {node_key}\n  \
         web_certificate: {web_pem}\n  web_key: {web_key}\nauth:\n  file: {accounts}\n\
         # From anywhere, with the account admin.\nweb:\n  admin: any\n  enable_admin_api: true\n",
        node_settings = own_settings(member, membership),
        data = Value::from(data.display().to_string()),
        scrape = file("prometheus.yml"),
        rules = file("*.rules.yml"),
        node_ca = file("node-ca.pem"),
        node_pem = file("node.pem"),
        node_key = file("node.key"),
        web_pem = file("web.pem"),
        web_key = file("web.key"),
        accounts = file("accounts.yml"),
    )
}

/// The cluster scrapes itself, which its own alerting rules need.
fn scrape_configuration(members: &[Peer], files: &Path) -> String {
    let file = |name: &str| Value::from(files.join(name).display().to_string());
    let targets: Vec<&str> = members.iter().map(|member| member.http.as_str()).collect();
    format!(
        "global:\n  scrape_interval: 15s\nscrape_configs:\n  - job_name: tern\n    scheme: https\n    \
         basic_auth: {{username: tern, password_file: {}}}\n    tls_config: {{ca_file: {}}}\n    static_configs:\n      - targets: {}\n",
        file("scrape-password"),
        file("ca.pem"),
        Value::from(targets)
    )
}

/// The beginning of a node's `tern.yaml`: its addresses, and `membership`, by which it founds a cluster or joins one.
pub fn own_settings(member: &Peer, membership: &str) -> String {
    format!(
        "# Node {id}, written by `tern init`. `tern config` prints all settings.\n\
         http: {http}\ngrpc: {grpc}\nadvertise_http: {advertise_http}\nadvertise_grpc: {advertise_grpc}\n{membership}",
        id = member.id,
        http = Value::from(listen_address(&member.http)),
        grpc = Value::from(listen_address(&member.grpc)),
        advertise_http = Value::from(member.http.clone()),
        advertise_grpc = Value::from(member.grpc.clone()),
    )
}

/// Writes both certificates of `member`, which is one of `members`, with their keys and authorities.
pub fn write_certificates(folder: &ClusterFolder, member: &Peer, members: &[Peer], aliases: &[String]) -> anyhow::Result<()> {
    let node_folder = format!("node-{}", member.id);
    let nodes = Authority::open(NODE_AUTHORITY, &folder.read("authority/nodes.key")?, now()).map_err(anyhow::Error::msg)?;
    let spares = members.iter().map(|member| member.id).max().unwrap_or(0) + 1;
    let ids = [member.id].into_iter().chain(spares..spares + SPARE_IDS);
    let node = nodes.issue(&node_folder, ids.map(tls::node_name).collect()).map_err(anyhow::Error::msg)?;
    write_issued(folder, &format!("{node_folder}/node"), &node)?;
    folder.write(&format!("{node_folder}/node-ca.pem"), Access::Group, &folder.read("authority/nodes.pem")?)?;
    folder.write(&format!("{node_folder}/ca.pem"), Access::Group, &folder.read("ca.pem")?)?;
    write_web_certificate(folder, member, aliases)
}

/// Writes the certificate that a node shows to users.
pub fn write_web_certificate(folder: &ClusterFolder, member: &Peer, aliases: &[String]) -> anyhow::Result<()> {
    let users = Authority::open(USER_AUTHORITY, &folder.read("authority/users.key")?, now()).map_err(anyhow::Error::msg)?;
    let own_names = [host_of(&member.http), "localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let names: BTreeSet<String> = own_names.into_iter().chain(aliases.iter().cloned()).collect();
    let web = users.issue(host_of(&member.http), names.into_iter().collect()).map_err(anyhow::Error::msg)?;
    write_issued(folder, &format!("node-{}/web", member.id), &web)
}

fn write_issued(folder: &ClusterFolder, name: &str, issued: &Issued) -> anyhow::Result<()> {
    folder.write(&format!("{name}.key"), Access::Group, &issued.key)?;
    folder.write(&format!("{name}.pem"), Access::Group, &issued.certificate)
}

pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// Listens on all interfaces, unless the address is local.
pub fn listen_address(address: &str) -> String {
    let (host, port) = (host_of(address), address.rsplit_once(':').map_or("", |(_, port)| port));
    match host.parse::<std::net::IpAddr>() {
        Ok(ip) if ip.is_loopback() => address.to_owned(),
        Ok(std::net::IpAddr::V6(_)) => format!("[::]:{port}"),
        _ => format!("0.0.0.0:{port}"),
    }
}

/// One indented line that starts the node.
pub fn start_commands(folder: &Path, member: &Peer, place: FileLayout) -> String {
    let (node_folder, host) = (folder.join(format!("node-{}", member.id)), host_of(&member.http));
    match place {
        FileLayout::Host => {
            format!(
                "  scp -r {}/* root@{host}:/etc/tern/ && ssh root@{host} systemctl enable --now --no-block tern\n",
                node_folder.display()
            )
        }
        FileLayout::Here => format!("  tern server --config {}/tern.yaml &\n", node_folder.display()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Layers, Manual, Settings};

    fn settings(folder: &Path, id: u64) -> Settings {
        let mut layers = Layers::defaults(Manual::read());
        layers.lay_file(&folder.join(format!("node-{id}/tern.yaml"))).expect("known settings");
        Settings::read(&layers).expect("usable settings")
    }

    #[test]
    fn a_cluster_can_start_from_what_is_written() {
        let place = tempfile::tempdir().expect("folder");
        let folder = place.path().join("cluster");
        let hosts = ["a.example", "10.0.0.2:80", "fd00::3"].map(str::to_owned).to_vec();
        let found = InitCluster { folder: folder.clone(), hosts, aliases: vec!["tern.example".to_owned()], place: FileLayout::Here };
        assert!(found.run().expect("written").contains("node-3"));
        assert!(found.run().expect_err("twice").to_string().contains("--folder"));
        let first = settings(&folder, 1);
        assert_eq!((first.node_id, first.peers.len(), first.peers[1].grpc.as_str()), (1, 3, "10.0.0.2:180"));
        assert_eq!(settings(&folder, 3).http.to_string(), "[::]:9201");
        crate::trust::Trust::open(&first).expect("certificates and accounts");
    }

    #[test]
    fn hosts_that_could_be_anything_else_are_refused() {
        for wrong in ["", "a b", "a:0", "a:x", "a:65500", "https://a", "a,b", "$(x)"] {
            assert!(member(1, wrong).is_err(), "{wrong}");
        }
    }
}
