//! `tern init --add`: the files of one more node, in the folder that `tern init` wrote.
//!
//! They are a copy of a member's files with new addresses and certificates. Default settings would not do: two new nodes with the default
//! retention are a majority that rolls up what the operator meant to keep.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use super::cluster_folder::{Access, ClusterFolder};
use super::moved_nodes::replace_addresses;
use super::new_cluster::{FileLayout, member, own_settings, setting_of, start_commands, write_certificates, write_members};
use crate::config::Peer;

/// The settings in which nodes differ; [`own_settings`] writes them.
const OWN_SETTINGS: [&str; 7] = ["http:", "grpc:", "advertise_http:", "advertise_grpc:", "node_id:", "peers:", "join:"];

/// `tern init --add HOST`
#[derive(Clone, Debug)]
pub struct GrowCluster {
    pub folder: PathBuf,
    pub host: String,
    /// The id of a dead node whose place the new one takes.
    pub instead_of: Option<u64>,
    pub aliases: Vec<String>,
}

impl GrowCluster {
    /// Changes the folder, and returns instructions for starting the node.
    pub fn run(&self) -> anyhow::Result<String> {
        let folder = ClusterFolder::new(self.folder.clone());
        let before = folder.members()?;
        let new = member(before.iter().map(|member| member.id).max().unwrap_or(0) + 1, &self.host)?;
        let find = |id| {
            before.iter().find(|member| member.id == id).with_context(|| format!("{}/members has no node {id}", self.folder.display()))
        };
        let dead = self.instead_of.map(find).transpose()?;
        // The replaced node is no longer contacted or scraped. A node that comes back with an empty disk keeps its old name.
        let mut members: Vec<Peer> = before.iter().filter(|member| member.http != new.http && Some(*member) != dead).cloned().collect();
        ensure!(!members.is_empty(), "no other node is left that could let this one in");
        let (model, join) = (members[0].clone(), setting_of(&members));
        members.push(new.clone());

        let place = copy_node(&folder, &model, &new)?;
        let path = format!("node-{}/tern.yaml", new.id);
        let settings = own_settings(&new, &format!("join: {join}\n")) + &shared_settings(&folder.read(&path)?);
        folder.write(&path, Access::Group, &settings)?;
        write_certificates(&folder, &new, &members, &self.aliases)?;
        let is_new_target = before.iter().all(|member| member.http != new.http);
        if is_new_target {
            members.iter().try_for_each(|member| add_target(&folder, member, &new, dead, &model))?;
        }
        write_members(&folder, &members)?;
        Ok(self.next_steps(&model, &new, place) + &if is_new_target { target_step(&new, dead) } else { String::new() })
    }

    fn next_steps(&self, model: &Peer, new: &Peer, place: FileLayout) -> String {
        let (folder, id) = (self.folder.display(), new.id);
        let mut text = format!(
            "{folder}/node-{id} is a copy of node-{} with new addresses and certificates. First add to it what was changed only on the \
             hosts:\nsettings such as storage.retention, rule files, the alert manager's files. Then start it with an empty data \
             directory:\n\n{}",
            model.id,
            start_commands(&self.folder, new, place)
        );
        if let Some(dead) = self.instead_of {
            text.push_str(&format!("\nWhen it has joined: tern admin --cluster {folder} replace {dead} {id}\n"));
        }
        text
    }
}

fn target_step(new: &Peer, dead: Option<&Peer>) -> String {
    let instead = dead.map(|dead| format!(" in place of {}", dead.http)).unwrap_or_default();
    format!(
        "\nThe job `tern` has to scrape {}{instead}. Each node's prometheus.yml in the folder says so now.\n\
         Copy these to the other hosts, or make the same change there, and reload those nodes: systemctl reload tern\n",
        new.http
    )
}

/// Copies the folder of `model`, and returns the layout that its settings use.
fn copy_node(folder: &ClusterFolder, model: &Peer, new: &Peer) -> anyhow::Result<FileLayout> {
    let path = |member: &Peer| std::path::absolute(folder.path().join(format!("node-{}", member.id)));
    let (from, to) = (path(model)?, path(new)?);
    let prefixes = [&from, &to].map(|path| format!("{}/", path.display()));
    copy_files(&from, &to, &prefixes).with_context(|| format!("copy {} to {}", from.display(), to.display()))?;
    Ok(if folder.read(&format!("node-{}/tern.yaml", model.id))?.contains(&prefixes[0]) { FileLayout::Here } else { FileLayout::Host })
}

/// Copies all but a data directory, with the same permissions. In text files the first of `prefixes` is replaced by the second.
fn copy_files(from: &Path, to: &Path, prefixes: &[String; 2]) -> std::io::Result<()> {
    fs::create_dir_all(to)?;
    fs::set_permissions(to, fs::metadata(from)?.permissions())?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        let (source, target) = (from.join(&name), to.join(&name));
        if !source.is_dir() {
            fs::copy(&source, &target)?;
            if let Some(text) = fs::read_to_string(&source).ok().filter(|text| text.contains(&prefixes[0])) {
                fs::write(&target, text.replace(&prefixes[0], &prefixes[1]))?;
            }
        } else if name != "data" {
            copy_files(&source, &target, prefixes)?;
        }
    }
    Ok(())
}

/// A node's `tern.yaml` without its heading and [`OWN_SETTINGS`].
fn shared_settings(settings: &str) -> String {
    let mut is_own = false;
    let is_shared = |line: &&str| {
        // An indented line continues the setting above it.
        if !line.starts_with(' ') {
            is_own = line.starts_with("# Node ") || OWN_SETTINGS.iter().any(|name| line.starts_with(name));
        }
        !is_own
    };
    settings.split_inclusive('\n').filter(is_shared).collect()
}

/// Makes `new` a target in the Prometheus configuration of `node`: in place of `dead`, or else after `model`.
fn add_target(folder: &ClusterFolder, node: &Peer, new: &Peer, dead: Option<&Peer>, model: &Peer) -> anyhow::Result<()> {
    let path = format!("node-{}/prometheus.yml", node.id);
    let text = folder.read(&path)?;
    let text = match dead {
        Some(dead) => replace_addresses(&text, &[(dead.http.clone(), new.http.clone())].into()),
        None => text.replacen(&format!("{:?}", model.http), &format!("{:?},{:?}", model.http, new.http), 1),
    };
    folder.write(&path, Access::Group, &text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Layers, Manual, Settings};
    use crate::operator::new_cluster::InitCluster;

    #[test]
    fn a_new_node_has_the_files_of_the_others_and_is_scraped() {
        let place = tempfile::tempdir().expect("folder");
        let path = place.path().join("cluster");
        let hosts = ["a.example", "b.example", "c.example"].map(str::to_owned).to_vec();
        InitCluster { folder: path.clone(), hosts, aliases: Vec::new(), place: FileLayout::Here }.run().expect("written");
        let folder = ClusterFolder::new(path.clone());
        let edited = folder.read("node-1/tern.yaml").expect("settings") + "storage:\n  retention: 100d\n";
        for (name, text) in [("tern.yaml", edited.as_str()), ("templates/team.tmpl", "kept"), ("data/identity", "not copied")] {
            folder.write(&format!("node-1/{name}"), Access::Group, text).expect("written");
        }
        let add =
            |host: &str, instead_of| GrowCluster { folder: path.clone(), host: host.to_owned(), instead_of, aliases: Vec::new() }.run();
        assert!(add("d.example", Some(2)).expect("written").contains("tern server --config"));
        add("e.example", None).expect("written");
        assert!(!add("c.example", Some(3)).expect("written").contains("has to scrape"));
        assert!(add("f.example", Some(2)).is_err());

        let mut layers = Layers::defaults(Manual::read());
        layers.lay_file(&path.join("node-4/tern.yaml")).expect("known settings");
        let settings = Settings::read(&layers).expect("usable settings");
        crate::trust::Trust::open(&settings).expect("certificates and accounts");
        assert!(settings.join.is_some() && settings.peers.is_empty());
        assert_eq!((settings.advertise_http.as_str(), settings.storage.retention.as_secs()), ("d.example:9201", 100 * 86_400));
        assert_eq!(settings.data_dir, path.join("node-4/data"));
        assert!(!settings.data_dir.exists() && path.join("node-4/templates/team.tmpl").exists());
        let ids: Vec<u64> = folder.members().expect("members").iter().map(|member| member.id).collect();
        assert_eq!(ids, [1, 4, 5, 6]);
        for id in ids {
            let text = folder.read(&format!("node-{id}/prometheus.yml")).expect("a configuration");
            assert!(text.contains(r#"["a.example:9201","e.example:9201","d.example:9201","c.example:9201"]"#), "{text}");
        }
    }
}
