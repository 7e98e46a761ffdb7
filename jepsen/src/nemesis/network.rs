//! Packets that are lost, late, doubled, or squeezed through a narrow link.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::rngs::StdRng;

use super::world::{Effect, World, shuffle};
use crate::network::filter::{self, Toll};
use crate::network::jitter::{self, Jitter};
use crate::network::shape::{Cut, Shape};
use crate::shell::run;
use crate::wait;

/// A node that uses less than this share of a link is not slowed by it: a node without a quorum sends little.
const BUSY_SHARE_MIN: f64 = 0.25;

/// A fault that should have hit fewer packets than this may by chance have hit none.
const EXPECTED_MIN: u64 = 10;

/// Packets that cannot pass, in force until ended.
struct Blockade<'a> {
    world: &'a World,
    fault: String,
    percent: u32,
    receivers: Vec<u64>,
}

impl<'a> Blockade<'a> {
    /// Drops this share in percent of what each receiver gets from its senders.
    fn begin(world: &'a World, senders: &BTreeMap<u64, Vec<Ipv4Addr>>, percent: u32) -> anyhow::Result<Blockade<'a>> {
        let mut blockade = Blockade { world, fault: world.fault_name(), percent, receivers: Vec::new() };
        for (&receiver, senders) in senders {
            filter::drop_from(&world.lan.namespace(receiver), &blockade.fault, senders, percent)?;
            blockade.receivers.push(receiver);
        }
        Ok(blockade)
    }

    /// Lets packets pass again; what became of those that came meanwhile.
    fn end(mut self) -> anyhow::Result<Toll> {
        let mut toll = Toll::default();
        for receiver in std::mem::take(&mut self.receivers) {
            let namespace = self.world.lan.namespace(receiver);
            toll += filter::toll(&namespace, &self.fault)?;
            filter::lift(&namespace, &self.fault)?;
        }
        Ok(toll)
    }

    /// Like [`Blockade::end`], and checks that the fault took effect.
    fn judge(self, said: String) -> anyhow::Result<Effect> {
        let percent = self.percent;
        Ok(effect(self.end()?, percent, said))
    }
}

impl Drop for Blockade<'_> {
    fn drop(&mut self) {
        for &receiver in &self.receivers {
            let _ = filter::lift(&self.world.lan.namespace(receiver), &self.fault);
        }
    }
}

fn by_receiver(world: &World, cuts: &BTreeSet<Cut>) -> BTreeMap<u64, Vec<Ipv4Addr>> {
    let mut senders: BTreeMap<u64, Vec<Ipv4Addr>> = BTreeMap::new();
    for cut in cuts {
        senders.entry(cut.receiver).or_default().push(world.lan.address(cut.sender));
    }
    senders
}

/// `percent` of the packets should have been dropped. Nodes that are down, are paused or are cut off already send none.
fn effect(Toll { arrived, dropped }: Toll, percent: u32, said: String) -> Effect {
    match dropped {
        0 if arrived * u64::from(percent) < EXPECTED_MIN * 100 => Effect::Skipped(format!("{said}: {arrived} packets came")),
        0 => Effect::Unproven(format!("{said}: none of {arrived} packets")),
        _ => Effect::Seen(format!("{said}: {dropped} packets")),
    }
}

/// A partition between nodes, around the node that leads most.
pub async fn partition(world: &World, shape: Shape, dice: &mut StdRng, hold: Duration) -> anyhow::Result<Effect> {
    let center = world.leading_node(dice).await?;
    let cuts = shape.cuts(&world.nodes().await, center);
    let blockade = Blockade::begin(world, &by_receiver(world, &cuts), 100)?;
    world.hold(hold).await;
    blockade.judge(format!("around node {center}, {} directions cut", cuts.len()))
}

/// The leader is cut off and let in again several times a second.
pub async fn flapping(world: &World, dice: &mut StdRng, hold: Duration) -> anyhow::Result<Effect> {
    let center = world.leading_node(dice).await?;
    let cuts = Shape::Isolated.cuts(&world.nodes().await, center);
    let until = std::time::Instant::now() + hold;
    let (mut toll, mut turns) = (Toll::default(), 0);
    while !world.is_quiet() && std::time::Instant::now() < until {
        let blockade = Blockade::begin(world, &by_receiver(world, &cuts), 100)?;
        wait::pace(Duration::from_millis(dice.random_range(200..800))).await;
        toll += blockade.end()?;
        turns += 1;
        wait::pace(Duration::from_millis(dice.random_range(200..800))).await;
    }
    Ok(effect(toll, 100, format!("node {center}, {turns} times")))
}

/// Clients do not reach some of the nodes, which reach each other.
pub async fn client_partition(world: &World, dice: &mut StdRng, hold: Duration) -> anyhow::Result<Effect> {
    let mut nodes = world.nodes().await;
    shuffle(&mut nodes, dice);
    nodes.truncate(dice.random_range(1..=nodes.len().saturating_sub(1).max(1)));
    let senders = nodes.iter().map(|&node| (node, vec![world.lan.client_address()])).collect();
    let blockade = Blockade::begin(world, &senders, 100)?;
    world.hold(hold).await;
    blockade.judge(format!("nodes {nodes:?}"))
}

/// Notifications do not get through: no response of their receiver reaches a node.
pub async fn receiver_partition(world: &World, hold: Duration) -> anyhow::Result<Effect> {
    let senders = world.nodes().await.into_iter().map(|node| (node, vec![world.lan.receiver_address()])).collect();
    let blockade = Blockade::begin(world, &senders, 100)?;
    world.hold(hold).await;
    blockade.judge("all nodes".to_owned())
}

async fn all_pairs(world: &World) -> BTreeMap<u64, Vec<Ipv4Addr>> {
    let nodes = world.nodes().await;
    let others = |node: u64| nodes.iter().filter(|&&other| other != node).map(|&other| world.lan.address(other)).collect();
    nodes.iter().map(|&node| (node, others(node))).collect()
}

/// Between all nodes 5 to 30 % of the packets are lost.
pub async fn loss(world: &World, dice: &mut StdRng, hold: Duration) -> anyhow::Result<Effect> {
    let percent = dice.random_range(5..=30);
    let blockade = Blockade::begin(world, &all_pairs(world).await, percent)?;
    world.hold(hold).await;
    blockade.judge(format!("{percent} %"))
}

/// Packets arrive late and in another order at some nodes, some of them twice.
pub async fn late(world: &World, dice: &mut StdRng, hold: Duration) -> anyhow::Result<Effect> {
    let mut pairs = all_pairs(world).await;
    let spared: Vec<u64> = pairs.keys().copied().filter(|_| dice.random_range(0..3) == 0).collect();
    if spared.len() < pairs.len() {
        spared.iter().for_each(|node| drop(pairs.remove(node)));
    }
    let (delay, jitter) = (dice.random_range(5..60), dice.random_range(10..80));
    let duplicate_percent = if dice.random_range(0..2) == 0 { 0 } else { 5 };
    let mut under_way = Vec::new();
    for (&node, senders) in &pairs {
        let namespace = world.lan.namespace(node);
        let queue = Jitter::start(&namespace, Duration::from_millis(delay), Duration::from_millis(jitter))?;
        let begun = jitter::divert(&namespace, senders, duplicate_percent);
        under_way.push((namespace, senders, queue));
        begun?;
    }
    world.hold(hold).await;
    let mut diverted = 0;
    for (namespace, senders, queue) in under_way {
        diverted += jitter::diverted(&namespace)?;
        jitter::restore(&namespace, senders, duplicate_percent)?;
        queue.end()?;
    }
    let nodes: Vec<u64> = pairs.keys().copied().collect();
    // Every packet that came was diverted.
    let toll = Toll { arrived: diverted, dropped: diverted };
    Ok(effect(toll, 100, format!("nodes {nodes:?}, {delay} ms + 0..{jitter} ms, {duplicate_percent} % doubled")))
}

/// What a node sends passes a narrow link with a short queue.
pub async fn slow_link(world: &World, dice: &mut StdRng, hold: Duration) -> anyhow::Result<Effect> {
    let node = world.leading_node(dice).await?;
    let namespace = world.lan.namespace(node);
    // A low rate needs a narrower link. Traffic falls less than the rate does, because heartbeats stay.
    let kilobits = dice.random_range(200..2000_u32) / world.field.slowdown().sqrt() as u32;
    let rate = format!("{kilobits}kbit");
    let shape = ["qdisc", "replace", "dev", "eth0", "root", "tbf", "rate", &rate, "burst", "8k", "latency", "500ms"];
    let process = process_of(world, node).await;
    run("tc", &[&["-n", &namespace], &shape[..]].concat())?;
    let begun = Instant::now();
    world.hold(hold).await;
    let is_same_process = process.is_some() && process_of(world, node).await == process;
    let statistics = run("tc", &["-n", &namespace, "-s", "qdisc", "show", "dev", "eth0"])?;
    run("tc", &["-n", &namespace, "qdisc", "del", "dev", "eth0", "root"])?;
    let (held, said) = (count("overlimits", &statistics), format!("node {node} sends at {rate}"));
    let share = count("Sent", &statistics) as f64 * 8.0 / (f64::from(kilobits) * 1000.0 * begun.elapsed().as_secs_f64());
    // Another lane may have stopped or replaced it, or left it without a majority to talk to.
    Ok(match held {
        0 if !is_same_process => Effect::Skipped(format!("{said}, and it was down")),
        0 if share < BUSY_SHARE_MIN => Effect::Skipped(format!("{said}, and it had little to say")),
        0 => Effect::Unproven(format!("{said}: no packet had to wait")),
        _ => Effect::Seen(format!("{said}: {held} packets")),
    })
}

async fn process_of(world: &World, node: u64) -> Option<u32> {
    world.cluster().await.running(node).map(|(process, _)| process)
}

/// The number after `word` in the output of `tc -s`.
fn count(word: &str, statistics: &str) -> u64 {
    let words: Vec<&str> = statistics.split_ascii_whitespace().map(|word| word.trim_start_matches('(')).collect();
    words.windows(2).find(|pair| pair[0] == word).and_then(|pair| pair[1].parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_met_no_packet_had_nothing_to_do_and_who_let_all_pass_proves_nothing() {
        let of = |arrived, dropped, percent| effect(Toll { arrived, dropped }, percent, String::new());
        assert!(matches!(of(0, 0, 100), Effect::Skipped(_)));
        assert!(matches!(of(50, 0, 100), Effect::Unproven(_)));
        assert!(matches!(of(50, 0, 5), Effect::Skipped(_)), "by chance");
        assert!(matches!(of(500, 20, 5), Effect::Seen(_)));
    }

    #[test]
    fn the_count_of_held_packets_is_found() {
        let statistics = "qdisc tbf 8001: root refcnt 5 rate 256Kbit\n Sent 1 bytes 2 pkt (dropped 7, overlimits 45 requeues 0)";
        assert_eq!((count("overlimits", statistics), count("Sent", statistics)), (45, 1));
        assert_eq!(count("overlimits", ""), 0);
    }
}
