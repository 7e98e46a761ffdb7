//! `tern recover`: creates a new cluster from the data of the surviving nodes, and prints what may be missing.
//! [`raft::recovery`] does the work.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use clap::{Arg, ArgAction, ArgMatches, Command};
use model::time_text::rfc3339;
use raft::recovery::{Origin, Recovery, Reply};

use crate::config::{Join, Layers, Settings};
use crate::disk;
use crate::system::open_files::OpenFiles;
use crate::trust::Trust;

/// `tern recover`
pub struct Recover {
    /// The settings of the stopped node.
    layers: Box<Layers>,
    /// Only print the plan.
    is_dry_run: bool,
    /// The members that the operator knows to be lost.
    lost: BTreeSet<u64>,
}

impl Recover {
    /// Made from `tern server`, because it takes the same settings.
    pub fn command(server: Command) -> Command {
        let settings = server.mut_args(|flag| {
            let is_shown = matches!(flag.get_id().as_str(), "config" | "data_dir");
            flag.hide(!is_shown)
        });
        let dry_run = Arg::new("dry-run").long("dry-run").action(ArgAction::SetTrue).help("Only say what would be kept and lost");
        let lost = Arg::new("lost").long("lost").value_name("ID,…").value_delimiter(',').value_parser(clap::value_parser!(u64));
        let lost = lost.help("The members that are lost for good: exactly those that do not answer");
        let about = "After a majority is lost for good: make this stopped node a new cluster, with what it and the running survivors have";
        settings.name("recover").about(about).arg(dry_run).arg(lost)
    }

    /// From the arguments of [`Self::command`], and the settings read from them.
    pub fn read(layers: Layers, flags: &ArgMatches) -> Self {
        let lost = flags.get_many::<u64>("lost").into_iter().flatten().copied().collect();
        Self { layers: Box::new(layers), is_dry_run: flags.get_flag("dry-run"), lost }
    }

    /// Prints the plan, then each shard when it is done. Fails if the node is running or the cluster has a majority.
    pub async fn run(&self) -> anyhow::Result<()> {
        let settings = Settings::read(&self.layers)?;
        check_folder(&settings.data_dir)?;
        let disk = disk::open_without_repair(&settings, OpenFiles::raise()).await.context("stop the node first")??;
        let members = if let Some(Join::Members(members)) = &settings.join { members } else { &settings.peers };
        let configured = members.iter().map(|peer| (peer.id, peer.grpc.clone())).collect();
        let recovery = Recovery::plan(&settings.data_dir, disk, &configured, Trust::open(&settings)?.node).await?;
        let node = recovery.node;
        if !recovery.is_needed()? {
            ensure!(recovery.others.is_empty(), "a majority of the cluster runs, so nothing was changed: start this node again");
            println!("Node {node} is the only member of its cluster already, so nothing was changed. Start it.");
            return Ok(());
        }
        print!("{}", plan_text(&recovery)?);
        check_survivors(&recovery)?;
        let silent = recovery.others.iter().filter(|(_, (_, reply))| matches!(reply, Reply::Silent(_)));
        let silent: BTreeSet<u64> = silent.map(|(id, _)| *id).collect();
        if self.is_dry_run {
            println!("\nNothing was changed (--dry-run). {}", how_to_confirm(&silent));
            return Ok(());
        }
        // An interrupted recovery may have removed the other members already, and the same command must finish it.
        ensure!(self.lost == silent || recovery.others.is_empty(), "nothing was changed. {}", how_to_confirm(&silent));
        println!();
        let done = |shard, newest_ms: Option<i64>| match newest_ms {
            Some(newest_ms) => println!("Shard {shard} is recovered; its newest sample is of {}.", rfc3339(newest_ms)),
            None => println!("Shard {shard} is recovered; it has no samples."),
        };
        let founding = recovery.carry_out((&settings.advertise_grpc, &settings.advertise_http), done);
        let cluster = founding.await.context("the recovery is unfinished; run the same command again")?;
        println!(
            "\nNode {node} is now the only member of cluster {cluster}. Start it with the same configuration.\n\
             Then replace each former member (tern init --add HOST --instead-of ID): until then each sample has one copy.\n\
             The former members stop when they reach this node."
        );
        Ok(())
    }
}

/// Fails if a running member rejects this node or has not opened a replica yet, because the plan would omit its data.
fn check_survivors(recovery: &Recovery) -> anyhow::Result<()> {
    if let Some((node, _)) = recovery.others.iter().find(|(_, (_, reply))| matches!(reply, Reply::Refuses(_))) {
        bail!(
            "node {node} refuses this node, so the cluster may be healthy without it; nothing was changed. Check the certificates and that \
             both run the same release. If node {node} is lost for good, stop what listens at its address"
        );
    }
    if let Some((node, group)) = recovery.unopened_replica() {
        bail!(
            "node {node} has not opened its replica of group {group} yet; nothing was changed. Run this again when it logs `tern serves`. \
             If its log says that it cannot open the replica, stop it and name it in --lost"
        );
    }
    Ok(())
}

/// This node cannot distinguish a lost member from a network partition, so the operator has to name the lost ones.
fn how_to_confirm(silent: &BTreeSet<u64>) -> String {
    if silent.is_empty() {
        return "No member is silent: to recover, run this without --lost.".to_owned();
    }
    let ids = silent.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
    format!(
        "Check on their own hosts that the members that do not answer are lost for good: if this node is only cut off from them, \
         recovering stops them later. Then recover with --lost {ids}"
    )
}

/// Files that another user writes into the data directory would keep the service from starting.
fn check_folder(folder: &Path) -> anyhow::Result<()> {
    let log = std::fs::metadata(folder.join("log"));
    let owner = log.with_context(|| format!("{} is no node's data directory; give the node's --config or --data-dir", folder.display()))?;
    let is_owner = std::fs::metadata("/proc/self").map_or(true, |process| process.uid() == owner.uid());
    ensure!(is_owner, "{} belongs to another user; run this as that user: runuser -u tern -- tern recover …", folder.display());
    Ok(())
}

fn plan_text(recovery: &Recovery) -> anyhow::Result<String> {
    let mut lines = vec![format!("Node {} founds a new cluster. The other members leave it:", recovery.node)];
    lines.extend(recovery.others.iter().map(|(node, (address, reply))| {
        let state = match reply {
            Reply::Runs(status) if status.groups.iter().any(|group| group.leader.is_some()) => {
                "runs, and still has a majority for some shards: what it acknowledges from now on is not recovered".to_owned()
            }
            Reply::Runs(_) => "runs".to_owned(),
            Reply::Recovered => "has founded a new cluster already; this one will be separate from it".to_owned(),
            Reply::Refuses(reason) => format!("refuses this node: {reason}"),
            Reply::Silent(reason) => format!("does not answer: {reason}"),
        };
        format!("  node {node} at {address} {state}")
    }));
    lines.push(format!("Rules, silences, alerts and dashboards come from node {}.", recovery.meta_from));
    for (&shard, origin) in &recovery.shards {
        lines.push(match origin {
            Origin::Local => match recovery.newest_local_ms(shard)? {
                Some(newest_ms) => format!("Shard {shard} comes from node {}, with samples up to {}.", recovery.node, rfc3339(newest_ms)),
                None => format!("Shard {shard} comes from node {}, without samples.", recovery.node),
            },
            Origin::Survivor(node) => format!("Shard {shard} comes from node {node}."),
            Origin::Lost => format!("Shard {shard} has no replica left: its samples are LOST."),
        });
    }
    lines.push("\nWhat may be missing:".to_owned());
    let since =
        recovery.last_majority_ms().map(|ms| format!(" Rules, silences and alerts were last known to be up to date at {}.", rfc3339(ms)));
    lines.push(format!("  The last writes, if only the lost nodes had them.{}", since.unwrap_or_default()));
    lines.push("  Everything after a shard's newest sample, which is much older if its replica had fallen behind.".to_owned());
    if recovery.others.values().any(|(_, reply)| matches!(reply, Reply::Runs(_))) {
        lines.push("  Writes that a running survivor has in its log but has not applied: it gives only what it has applied.".to_owned());
        lines.push("  The newest sample of a shard from there is printed when it is recovered.".to_owned());
    }
    let lost = recovery.shards.values().filter(|origin| **origin == Origin::Lost).count();
    if lost > 0 {
        lines.push(format!(
            "  All samples of {lost} of {} shards, about {} % of the series. If another node's disk is left, start that node before \
             recovering; otherwise `tern restore` brings back what a backup has.",
            recovery.shards.len(),
            100 * lost / recovery.shards.len()
        ));
    }
    Ok(lines.join("\n") + "\n")
}
