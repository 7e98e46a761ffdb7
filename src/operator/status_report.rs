//! `tern admin status`: the cluster as a table for people, with what is wrong and what to do about it.
//!
//! Reads the response of `/api/v1/status/cluster?nodes=all`. Fields that a node of another version lacks are shown as `-`.

use std::collections::{BTreeMap, BTreeSet};

use model::time_text::rfc3339;
use raft::meta::group_name;
use raft::meta::observed::CATCH_UP_ENTRIES_MAX;
use serde_json::Value;

use crate::operator::table::table;
use crate::trust::{EXPIRY_WARNING_MS, RENEWAL};

/// A replica lags when it is this many entries behind the highest commit index of any node.
const LAG_MAX: u64 = 10_000;
/// The minimum free fraction of a disk.
const FREE_SHARE_MIN: f64 = 0.1;

/// Causes for which samples are dropped on purpose.
const INTENDED_CAUSES: [&str; 4] = ["warning", "expired", "already_downsampled", "invalid_exemplar"];

/// The text, and whether anything is wrong.
pub struct StatusReport {
    pub text: String,
    pub is_well: bool,
}

/// Replaces the nodes' summaries of errors in their files with the errors. `members` asks for them, which only an admin may.
pub fn name_file_problems(status: &mut Value, members: impl FnOnce() -> Option<Value>) {
    let nodes = status.get_mut("nodes").and_then(Value::as_array_mut).into_iter().flatten();
    let nodes = Vec::from_iter(nodes.filter(|node| node["fileProblems"][0].is_string()));
    let Some(Value::Array(members)) = (!nodes.is_empty()).then(members).flatten() else { return };
    for node in nodes {
        if let Some(member) = members.iter().find(|member| member["id"] == node["id"] && member["fileProblems"].is_array()) {
            node["fileProblems"] = member["fileProblems"].clone();
        }
    }
}

/// `now_ms`: milliseconds since 1970.
pub fn status_report(status: &Value, now_ms: i64) -> StatusReport {
    let cluster = Cluster::read(status);
    // An expired certificate is the cause of what follows.
    let mut problems = cluster.expiring_certificates(now_ms);
    problems.extend(cluster.problems());
    problems.extend(cluster.mixed_versions());
    problems.extend(refused_samples(&status["refusals"]));
    problems.extend(cluster.file_problems());
    problems.extend(failing_rules(&status["ruleGroups"]));
    let shards = status["shards"].as_u64().unwrap_or(0);
    let alerts = own_alerts(&status["ruleGroups"]);
    let verdict = match problems.len() {
        0 if !alerts.is_empty() => "the nodes are well, but alerts about Tern fire".to_owned(),
        0 => "all is well".to_owned(),
        1 => "one thing needs attention".to_owned(),
        count => format!("{count} things need attention"),
    };
    let mut text = format!("{} node(s), {shards} shards: {verdict}\n\n", cluster.nodes.len());
    text.push_str(&table(HEADER, cluster.nodes.iter().map(|node| cluster.row(node, now_ms))));
    if let Some((expires_ms, _)) = cluster.certificates().into_keys().next().filter(|(expires_ms, _)| *expires_ms >= now_ms) {
        text.push_str(&format!("\nThe first certificate expires in {}.\n", duration(expires_ms - now_ms)));
    }
    text.push_str(&list(&problems));
    text.push_str(&alerts);
    StatusReport { text, is_well: problems.is_empty() }
}

/// The next step of a rolling upgrade to `version`, the version of this binary.
pub fn upgrade_report(status: &Value, version: &str) -> StatusReport {
    let cluster = Cluster::read(status);
    let problems = cluster.problems();
    let count = cluster.nodes.len();
    let newer = cluster.nodes.iter().find(|node| node.json["version"].as_str().is_some_and(|other| number(other) > number(version)));
    if let Some(newer) = newer {
        let text = format!(
            "Node {} runs {}, which is newer than this program ({version}). Ask on a host that has the new version.\n",
            newer.id,
            newer.json["version"].as_str().unwrap_or("-")
        );
        return StatusReport { text, is_well: false };
    }
    let mut old: Vec<&NodeView> = cluster.nodes.iter().filter(|node| node.json["version"] != version).collect();
    if !problems.is_empty() {
        return StatusReport { text: format!("Restart no node now: first the cluster must be well.\n{}", list(&problems)), is_well: false };
    }
    // The node that sends notifications goes last, so that this task moves only once.
    old.sort_by_key(|node| (node.leads(META_GROUP), node.id));
    let text = match old.first() {
        None => format!("All {count} node(s) run {version}. The upgrade is done.\n"),
        Some(next) => format!(
            "{} of {count} node(s) run {version}, which is this program's version. All is well, so the next one can be upgraded.\n\n\
             Next: node {} ({}). Install the new package there, which restarts it, and ask again.\n",
            count - old.len(),
            next.id,
            next.json["http"].as_str().unwrap_or("-"),
        ),
    };
    StatusReport { text, is_well: true }
}

/// The senders that are losing samples now, from the `refusals` of `/api/v1/status/refused_samples`, which has the worst first.
fn refused_samples(refusals: &Value) -> Option<Problem> {
    let ongoing: Vec<&Value> = refusals
        .as_array()?
        .iter()
        .filter(|entry| entry["ongoing"] == true && !INTENDED_CAUSES.iter().any(|cause| entry["cause"] == *cause))
        .collect();
    let worst = *ongoing.first()?;
    let text = |name: &str| worst[name].as_str().unwrap_or("-");
    let senders = match ongoing.iter().map(|entry| entry["sender"].as_str()).collect::<BTreeSet<_>>().len() {
        1 => "A sender loses samples".to_owned(),
        count => format!("{count} senders lose samples, worst"),
    };
    let counts = [(&worst["samples"], "sample(s)"), (&worst["requests"], "whole request(s)")];
    let lost: Vec<String> = counts.iter().filter(|(count, _)| **count != 0).map(|(count, unit)| format!("{count} {unit}")).collect();
    let (sender, protocol, cause, since) = (text("sender"), text("protocol"), text("cause"), text("firstSeen"));
    Some((
        format!("{senders}: {sender} by {protocol}, {} since {since} ({cause}).\n  Example: {}", lost.join(" and "), text("example")),
        format!(
            "{}\n  The last one came at {}. More remedies: TernSamplesRefused in the runbook. All senders: tern admin status --json.",
            text("advice"),
            text("lastSeen")
        ),
    ))
}

/// Each rule of the `groups` of `/api/v1/rules`, with its group.
fn rules(groups: &Value) -> impl Iterator<Item = (&Value, &Value)> {
    groups.as_array().into_iter().flatten().flat_map(|group| group["rules"].as_array().into_iter().flatten().map(move |rule| (group, rule)))
}

fn failing_rules(groups: &Value) -> Option<Problem> {
    let mut failing = rules(groups).filter(|(_, rule)| rule["health"] == "err");
    let (group, rule) = failing.next()?;
    let [name, group, file, error] =
        [&rule["name"], &group["name"], &group["file"], &rule["lastError"]].map(|it| it.as_str().unwrap_or("-"));
    let others = match failing.count() {
        0 => String::new(),
        count => format!(" {count} more rule(s) fail: see the page Rules, or /api/v1/rules."),
    };
    Some((format!("Rule {name} of group {group} ({file}) fails: {error}"), format!("Correct it on all nodes and reload them.{others}")))
}

/// Names the firing alerts of `tern.rules.yml`. They do not count as problems, because some fire for an hour after their cause has gone.
fn own_alerts(groups: &Value) -> String {
    let firing = rules(groups).filter(|(_, rule)| rule["state"] == "firing").filter_map(|(_, rule)| rule["name"].as_str());
    let names: Vec<&str> = firing.filter(|name| name.starts_with("Tern")).collect();
    if names.is_empty() {
        return String::new();
    }
    format!("\nFiring: {}.\n  The runbook has a section for each. Some end up to an hour after their cause.\n", names.join(", "))
}

/// `1.10.2` as numbers that compare.
fn number(version: &str) -> Vec<u64> {
    version.split(|letter: char| !letter.is_ascii_digit()).map(|part| part.parse().unwrap_or(0)).collect()
}

fn list(problems: &[Problem]) -> String {
    problems.iter().map(|(problem, remedy)| format!("\n! {problem}\n  {remedy}\n")).collect()
}

/// What is wrong, and what to do about it.
type Problem = (String, String);

const META_GROUP: u64 = 0;

const HEADER: [&str; 9] = ["NODE", "ADDRESS", "STATE", "VERSION", "UP", "LEADS", "REPLICAS", "BEHIND", "DISK FREE"];

/// One replica as its own node sees it.
struct Replica {
    group: u64,
    leader: Option<u64>,
    applied: u64,
    last: u64,
    voters: BTreeSet<u64>,
}

struct NodeView<'a> {
    id: u64,
    json: &'a Value,
    replicas: Vec<Replica>,
}

struct Cluster<'a> {
    nodes: Vec<NodeView<'a>>,
    /// The highest commit index of each group on any node.
    newest: BTreeMap<u64, u64>,
    replication_factor: usize,
}

impl NodeView<'_> {
    fn answers(&self) -> bool {
        self.json["answers"] == true
    }

    fn state(&self) -> &str {
        match () {
            () if !self.answers() => "silent",
            () if self.json["ready"] != true => "not ready",
            () => self.json["state"].as_str().filter(|state| *state != "active").unwrap_or("ready"),
        }
    }

    fn leads(&self, group: u64) -> bool {
        self.replicas.iter().any(|replica| replica.group == group && replica.leader == Some(self.id))
    }

    /// The free and total bytes of the disk, if the node reports them.
    fn disk(&self) -> Option<(f64, f64)> {
        Some((self.json["diskFreeBytes"].as_f64()?, self.json["diskBytes"].as_f64().filter(|bytes| *bytes > 0.0)?))
    }
}

impl<'a> Cluster<'a> {
    fn read(status: &'a Value) -> Cluster<'a> {
        let nodes: Vec<NodeView> = status["nodes"].as_array().into_iter().flatten().map(node).collect();
        let mut newest = BTreeMap::new();
        for replica in nodes.iter().flat_map(|node| &node.replicas) {
            let known = newest.entry(replica.group).or_insert(0);
            *known = replica.last.max(*known);
        }
        Cluster { nodes, newest, replication_factor: status["replicationFactor"].as_u64().unwrap_or(0) as usize }
    }

    fn behind(&self, replica: &Replica) -> u64 {
        self.newest.get(&replica.group).map_or(0, |newest| newest.saturating_sub(replica.applied))
    }

    fn row(&self, node: &NodeView, now_ms: i64) -> [String; 9] {
        let unknown = || "-".to_owned();
        let told = |text: String| if node.answers() { text } else { unknown() };
        let leads = node.replicas.iter().filter(|replica| replica.leader == Some(node.id)).count();
        let behind = node.replicas.iter().map(|replica| self.behind(replica)).max().unwrap_or(0);
        let up = node.json["startedMs"].as_i64().map_or_else(unknown, |started| duration(now_ms.saturating_sub(started)));
        [
            node.id.to_string(),
            node.json["http"].as_str().unwrap_or("-").to_owned(),
            node.state().to_owned(),
            node.json["version"].as_str().unwrap_or("-").to_owned(),
            up,
            told(leads.to_string()),
            told(node.replicas.len().to_string()),
            told(behind.to_string()),
            node.disk().map_or_else(unknown, |(free, all)| format!("{:.1} of {:.1} GB", free / 1e9, all / 1e9)),
        ]
    }

    /// All problems except differing versions.
    fn problems(&self) -> Vec<Problem> {
        let mut found = Vec::new();
        if self.nodes.is_empty() {
            let remedy = "It knows no members. At a first start that takes seconds, once a majority of the nodes runs; else see its log.";
            found.push(("The node that answers has not joined a cluster yet.".to_owned(), remedy.to_owned()));
        }
        let silent: Vec<&NodeView> = self.nodes.iter().filter(|node| !node.answers()).collect();
        for node in &silent {
            let id = node.id;
            if node.json["state"] == "draining" {
                found.push((format!("Node {id} is being removed."), "Its replicas are being copied to other nodes. Wait.".to_owned()));
                continue;
            }
            found.push((
                format!("Node {id} does not answer."),
                format!(
                    "Look there: systemctl status tern; journalctl -u tern. If it or its disk will not come back, and a majority runs:\n  \
                     tern init --add HOST --instead-of {id}, or start an empty node with --join and run tern admin replace {id} NEW"
                ),
            ));
        }
        for node in self.nodes.iter().filter(|node| node.answers()) {
            self.check_node(node, &mut found);
        }
        found.extend(self.missing_replicas());
        let leaderless: Vec<String> = self.newest.keys().filter(|group| !self.is_led(**group)).map(|group| group_name(*group)).collect();
        if !leaderless.is_empty() {
            found.push((
                format!("No leader: {}. Writes to them and strong reads are answered 503.", leaderless.join(", ")),
                "A majority of their replicas has to answer: bring nodes back that are silent. If they have moved, write their addresses into \
                 `peers` and restart. If they are lost for good: tern recover (TernShardWithoutLeader in the runbook)."
                    .to_owned(),
            ));
        }
        found
    }

    /// Shards with fewer voters than they could have, as after new nodes have joined a recovered one.
    fn missing_replicas(&self) -> Option<Problem> {
        let wanted = self.replication_factor.min(self.nodes.len());
        let replicas = self.nodes.iter().flat_map(|node| &node.replicas);
        let short = replicas.filter(|replica| replica.group != META_GROUP && replica.voters.len() < wanted);
        let names: Vec<String> = short.map(|replica| replica.group).collect::<BTreeSet<_>>().into_iter().map(group_name).collect();
        let remedy = "They are being copied to nodes that answer and have free disk space. Stop no node until then.";
        (!names.is_empty()).then(|| (format!("Fewer than {wanted} replicas: {}.", names.join(", ")), remedy.to_owned()))
    }

    fn mixed_versions(&self) -> Option<Problem> {
        let versions: BTreeSet<&str> = self.nodes.iter().filter_map(|node| node.json["version"].as_str()).collect();
        let names = versions.iter().copied().collect::<Vec<_>>().join(", ");
        let remedy = "Finish the upgrade, one node after the other: tern admin upgrade-check says which is next.".to_owned();
        (versions.len() > 1).then(|| (format!("Nodes have different versions: {names}."), remedy))
    }

    /// The nodes that have a certificate, by its expiry in Unix milliseconds and its setting.
    fn certificates(&self) -> BTreeMap<(i64, &str), Vec<String>> {
        let mut nodes: BTreeMap<(i64, &str), Vec<String>> = BTreeMap::new();
        for node in &self.nodes {
            let certificates = node.json["certificates"].as_array().into_iter().flatten();
            for key in certificates.filter_map(|certificate| certificate["expiresMs"].as_i64().zip(certificate["setting"].as_str())) {
                nodes.entry(key).or_default().push(node.id.to_string());
            }
        }
        nodes
    }

    fn expiring_certificates(&self, now_ms: i64) -> Vec<Problem> {
        let expiring = self.certificates().into_iter().filter(|((expires_ms, _), _)| expires_ms.saturating_sub(now_ms) < EXPIRY_WARNING_MS);
        let problem = |((expires_ms, setting), ids): ((i64, &str), Vec<String>)| {
            let when = if expires_ms < now_ms { "has expired".to_owned() } else { format!("expires in {}", duration(expires_ms - now_ms)) };
            (format!("The certificate of node {} ({setting}) {when}, at {}.", ids.join(", "), rfc3339(expires_ms)), RENEWAL.to_owned())
        };
        expiring.map(problem).collect()
    }

    /// The remedies for this node's full disk. Those that would not help are omitted.
    fn disk_remedy(&self, node: &NodeView) -> String {
        let usage = &node.json["diskUse"];
        let bytes = |name: &str| usage[name].as_f64().unwrap_or(0.0);
        let mut remedies = vec!["Enlarge the disk, or remove other files from it.".to_owned()];
        let copies: Vec<&str> = usage["copies"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        if !copies.is_empty() {
            remedies.push(format!("Remove these copies, which Tern does not use: {}.", copies.join(" ")));
        }
        let (least, free) = (bytes("freeBytesMin"), node.disk().map_or(0.0, |(free, _)| free));
        let (samples, aggregates) = (bytes("oldSampleBytes"), bytes("aggregateBytes"));
        if node.replicas.iter().any(|replica| self.behind(replica) > CATCH_UP_ENTRIES_MAX) {
            remedies.push(
                "It has fallen behind, so a shorter retention does not reach it. It can be replaced: see TernDiskFull in the runbook."
                    .into(),
            );
        } else if samples + aggregates > least - free && samples > 0.0 {
            remedies.push(format!("Or shorten storage.retention on all nodes and restart them: older samples take {}.", size(samples)));
        }
        if samples + aggregates > least - free && aggregates > samples {
            remedies.push(format!("Or shorten storage.retention_5m and storage.retention_1h: aggregates take {}.", size(aggregates)));
        }
        let now = if least > 0.0 { format!(" (now {}; {} are free)", size(least), size(free)) } else { String::new() };
        remedies.push(format!(
            "Or lower storage.free_bytes_min{now} and restart it. It takes writes again by itself when there is free space."
        ));
        remedies.join("\n  ")
    }

    /// Each problem once, with the nodes that have it. They do not block an upgrade, which may fix them.
    fn file_problems(&self) -> Vec<Problem> {
        let mut nodes: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for node in &self.nodes {
            for problem in node.json["fileProblems"].as_array().into_iter().flatten().filter_map(Value::as_str) {
                nodes.entry(problem).or_default().push(node.id.to_string());
            }
        }
        let remedy = "Correct the file and reload (SIGHUP). Until then its last good version is used, if there was one.";
        let problem = |(problem, ids): (&str, Vec<String>)| format!("Configuration on node {}: {problem}", ids.join(", "));
        nodes.into_iter().map(|found| (problem(found), remedy.to_owned())).collect()
    }

    fn check_node(&self, node: &NodeView, found: &mut Vec<Problem>) {
        let id = node.id;
        if node.json["ready"] != true {
            found.push((
                format!("Node {id} is not ready."),
                "It is starting, or has lost touch with the others; its log says which.".to_owned(),
            ));
        }
        let is_nearly_full = node.disk().is_some_and(|(free, all)| free < all * FREE_SHARE_MIN);
        if node.json["diskFull"] == true {
            found.push((format!("Node {id} takes no writes: its disk is full."), self.disk_remedy(node)));
        } else if is_nearly_full {
            found.push((
                format!("The disk of node {id} is nearly full."),
                "Enlarge it or remove other files, or keep less: see TernDiskFull in the runbook.".to_owned(),
            ));
        }
        let damaged: Vec<String> =
            node.json["damagedGroups"].as_array().into_iter().flatten().filter_map(Value::as_u64).map(group_name).collect();
        if !damaged.is_empty() {
            let remedy = "It fetches them from other nodes by itself. If that comes again, replace the disk.";
            found.push((format!("Node {id} found damaged files: {}.", damaged.join(", ")), remedy.to_owned()));
        }
        for mismatch in node.json["mismatches"].as_array().into_iter().flatten() {
            let (group, description) =
                (group_name(mismatch["group"].as_u64().unwrap_or(0)), mismatch["description"].as_str().unwrap_or("-"));
            let remedy = "This is shown for an hour. See TernReplicasDiffer in the runbook.";
            found.push((format!("Node {id} reports that replicas of {group} differed: {description}."), remedy.to_owned()));
        }
        let late: Vec<String> =
            node.replicas.iter().filter(|replica| self.behind(replica) > LAG_MAX).map(|replica| group_name(replica.group)).collect();
        if !late.is_empty() {
            found.push((
                format!("Node {id} is behind: {}.", late.join(", ")),
                "It catches up by itself unless its disk or network is too slow.".to_owned(),
            ));
        }
    }

    /// Whether a node that answers leads the group.
    fn is_led(&self, group: u64) -> bool {
        self.nodes.iter().any(|node| node.leads(group))
    }
}

fn node(json: &Value) -> NodeView<'_> {
    let replicas = json["groups"].as_array().into_iter().flatten().map(|group| Replica {
        group: group["group"].as_u64().unwrap_or(0),
        leader: group["leader"].as_u64(),
        applied: group["appliedIndex"].as_u64().unwrap_or(0),
        last: group["committedIndex"].as_u64().unwrap_or(0),
        voters: group["voters"].as_array().into_iter().flatten().filter_map(Value::as_u64).collect(),
    });
    let id = json["id"].as_u64().unwrap_or(0);
    NodeView { id, json, replicas: replicas.filter(|replica| replica.voters.contains(&id)).collect() }
}

fn size(bytes: f64) -> String {
    if bytes < 1e9 { format!("{:.0} MB", bytes / 1e6) } else { format!("{:.1} GB", bytes / 1e9) }
}

/// Formats a duration with its two largest units.
fn duration(ms: i64) -> String {
    let minutes = ms.max(0) / 60_000;
    match (minutes / 1440, minutes / 60 % 24, minutes % 60) {
        (0, 0, minutes) => format!("{minutes}m"),
        (0, hours, minutes) => format!("{hours}h{minutes}m"),
        (days, hours, _) => format!("{days}d{hours}h"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn group(group: u64, leader: Option<u64>, applied: u64) -> Value {
        json!({"group": group, "leader": leader, "appliedIndex": applied, "committedIndex": applied, "voters": [1, 2, 3]})
    }

    fn node(id: u64, groups: &[Value]) -> Value {
        json!({"id": id, "http": format!("n{id}:9201"), "state": "active", "answers": true, "ready": true, "version": "1.0.0", "startedMs": 0,
            "diskFull": false, "diskFreeBytes": 50e9, "diskBytes": 100e9, "damagedGroups": [], "groups": groups})
    }

    #[test]
    fn a_healthy_cluster_is_a_table_and_nothing_else() {
        let nodes = [1, 2, 3].map(|id| node(id, &[group(0, Some(1), 9), group(1, Some(3), 100)]));
        let report = status_report(&json!({"shards": 1, "nodes": nodes}), 90_061_000);
        assert!(report.is_well, "{}", report.text);
        let lines: Vec<&str> = report.text.lines().collect();
        assert_eq!((lines.len(), lines[0]), (6, "3 node(s), 1 shards: all is well"));
        assert_eq!(lines[3], "1     n1:9201  ready  1.0.0    1d1h  1      2         0       50.0 of 100.0 GB");
    }

    #[test]
    fn what_is_wrong_comes_with_a_remedy() {
        let mut second = node(2, &[group(0, Some(2), 9), group(1, None, 20_000), group(2, Some(3), 1)]);
        second["diskFull"] = true.into();
        second["damagedGroups"] = json!([2]);
        second["version"] = "1.1.0".into();
        let mut first = node(1, &[group(0, Some(2), 9), group(1, None, 5)]);
        first["ready"] = false.into();
        first["diskFreeBytes"] = 1e9.into();
        let silent = json!({"id": 3, "http": "n3:9201", "state": "active", "answers": false});
        let report = status_report(&json!({"shards": 2, "nodes": [first, second, silent]}), 0);
        for expected in [
            "8 things need attention",
            "3     n3:9201  silent     -",
            "Node 3 does not answer",
            "tern admin replace 3 NEW",
            "Node 1 is not ready",
            "disk of node 1 is nearly full",
            "Node 1 is behind: shard 0",
            "Node 2 takes no writes",
            "damaged files: shard 1",
            "No leader: shard 0, shard 1",
            "different versions: 1.0.0, 1.1.0",
        ] {
            assert!(report.text.contains(expected), "{expected}: {}", report.text);
        }
        assert!(!report.is_well);
    }

    #[test]
    fn a_full_disk_gets_the_remedies_that_help_there() {
        let text = |samples: f64, aggregates: f64, applied: u64| {
            let mut full = node(1, &[group(0, Some(2), applied)]);
            (full["diskFull"], full["diskFreeBytes"]) = (true.into(), 4e9.into());
            full["diskUse"] =
                json!({"freeBytesMin": 5e9, "oldSampleBytes": samples, "aggregateBytes": aggregates, "copies": ["/d/damaged-1"]});
            status_report(&json!({"nodes": [full, node(2, &[group(0, Some(2), 1000)])]}), 0).text
        };
        let named = |text: String| ["shorten storage.retention on", "retention_5m", "replaced"].map(|remedy| text.contains(remedy));
        assert_eq!(named(text(1e6, 0.0, 1000)), [false, false, false], "the space is taken by others");
        assert_eq!(named(text(9e9, 1e9, 1000)), [true, false, false]);
        assert_eq!(named(text(0.0, 9e9, 1000)), [false, true, false]);
        assert_eq!(named(text(9e9, 0.0, 5)), [false, false, true]);
        let text = text(0.0, 0.0, 1000);
        assert!(text.contains("storage.free_bytes_min (now 5.0 GB; 4.0 GB are free)") && text.contains("/d/damaged-1"), "{text}");
    }

    #[test]
    fn certificates_are_counted_down_also_for_silent_nodes() {
        const DAY_MS: i64 = 86_400_000;
        let silent = json!({"id": 3, "answers": false, "certificates": [{"setting": "tls.node_ca", "expiresMs": 40 * DAY_MS}]});
        let text = |day: i64| status_report(&json!({"nodes": [silent]}), day * DAY_MS).text;
        assert!(text(0).contains("first certificate expires in 40d0h") && !text(0).contains("--renew"), "{}", text(0));
        assert!(text(11).contains("! The certificate of node 3 (tls.node_ca) expires in 29d0h"), "{}", text(11));
        assert!(text(41).contains("(tls.node_ca) has expired, at 1970-02-10") && text(41).contains("--renew"), "{}", text(41));
    }

    #[test]
    fn a_shard_that_lacks_replicas_is_a_problem_if_there_are_nodes_for_them() {
        let alone = json!({"group": 1, "leader": 1, "voters": [1]});
        let text = |nodes: Value| status_report(&json!({"replicationFactor": 3, "nodes": nodes}), 0).text;
        let first = node(1, &[alone]);
        assert!(text(json!([first])).contains("all is well"));
        assert!(text(json!([first, node(4, &[]), node(5, &[])])).contains("Fewer than 3 replicas: shard 0."));
    }

    #[test]
    fn a_node_without_members_is_not_a_healthy_cluster() {
        let report = status_report(&json!({"shards": 0, "nodes": []}), 0);
        assert!(!report.is_well && report.text.contains("has not joined a cluster yet"), "{}", report.text);
    }

    #[test]
    fn an_upgrade_goes_from_node_to_node_while_all_is_well() {
        let status = |versions: [&str; 3]| {
            let nodes = [1, 2, 3].map(|id| {
                let mut node = node(id, &[group(0, Some(1), 9)]);
                node["version"] = versions[id as usize - 1].into();
                node
            });
            json!({"shards": 0, "nodes": nodes})
        };
        let next = |versions| upgrade_report(&status(versions), "2").text;
        assert!(next(["1", "1", "1"]).contains("0 of 3") && next(["1", "1", "1"]).contains("Next: node 2"));
        assert!(next(["1", "2", "1"]).contains("Next: node 3"));
        assert!(next(["1", "2", "2"]).contains("Next: node 1 (n1:9201)"));
        assert!(next(["2", "2", "2"]).contains("done"));
        assert!(next(["1", "10", "2"]).contains("Node 2 runs 10, which is newer"));
        let mut status = status(["1", "1", "1"]);
        status["nodes"][2]["ready"] = false.into();
        let report = upgrade_report(&status, "2");
        assert!(!report.is_well && report.text.contains("Restart no node now") && report.text.contains("Node 3 is not ready"));
    }

    #[test]
    fn nodes_that_tell_less_are_shown_all_the_same() {
        let text = status_report(&json!({"nodes": [{"id": 1, "answers": true, "ready": true}]}), 0).text;
        assert!(text.contains("1     -        ready  -        -"), "{text}");
    }
}
