//! Packets that do not arrive: nftables rules in the receiving namespace.
//!
//! Each fault has a chain of its own there, named after it, so that faults overlap and end independently, and each has its own counters.

use std::net::Ipv4Addr;

use anyhow::Context;

use crate::shell::{run, run_with_input};

const TABLE: &str = "inet tern";

/// Makes the table that holds the chains.
pub fn prepare(namespace: &str) -> anyhow::Result<()> {
    nft(namespace, &format!("add table {TABLE}\n"))
}

/// From now on packets of `senders` are dropped when they arrive: all, or this share in percent.
pub fn drop_from(namespace: &str, fault: &str, senders: &[Ipv4Addr], percent: u32) -> anyhow::Result<()> {
    let condition = if percent >= 100 { String::new() } else { format!("numgen random mod 100 < {percent} ") };
    // Before anything else sees the packet, and whatever state its connection is in.
    let mut script = format!("add chain {TABLE} {fault} {{ type filter hook input priority -10; }}\n");
    for sender in senders {
        script.push_str(&format!("add rule {TABLE} {fault} ip saddr {sender} counter\n"));
        script.push_str(&format!("add rule {TABLE} {fault} ip saddr {sender} {condition}counter drop\n"));
    }
    nft(namespace, &script)
}

/// The packets that a fault matched.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Toll {
    pub arrived: u64,
    pub dropped: u64,
}

impl std::ops::AddAssign for Toll {
    fn add_assign(&mut self, other: Toll) {
        self.arrived += other.arrived;
        self.dropped += other.dropped;
    }
}

/// What a fault has matched and dropped so far.
pub fn toll(namespace: &str, fault: &str) -> anyhow::Result<Toll> {
    let listing = run("ip", &["netns", "exec", namespace, "nft", "list", "chain", "inet", "tern", fault])?;
    counted(&listing).with_context(|| format!("counters of {fault}: {listing}"))
}

/// Ends a fault.
pub fn lift(namespace: &str, fault: &str) -> anyhow::Result<()> {
    nft(namespace, &format!("flush chain {TABLE} {fault}\ndelete chain {TABLE} {fault}\n"))
}

fn nft(namespace: &str, script: &str) -> anyhow::Result<()> {
    run_with_input("ip", &["netns", "exec", namespace, "nft", "-f", "-"], script)
        .with_context(|| format!("in {namespace}: {script}"))
        .map(drop)
}

/// Adds up `counter packets N` of the rules that drop, and of those that only count.
fn counted(listing: &str) -> Option<Toll> {
    let mut toll = Toll::default();
    for line in listing.lines() {
        let mut words = line.split_ascii_whitespace().skip_while(|word| *word != "counter").skip(1);
        if words.next() != Some("packets") {
            continue;
        }
        let packets = words.next()?.parse::<u64>().ok()?;
        match words.any(|word| word == "drop") {
            true => toll.dropped += packets,
            false => toll.arrived += packets,
        }
    }
    Some(toll)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_of_all_rules_are_added() {
        let listing = "chain cut {\n ip saddr 10.0.0.1 counter packets 20 bytes 990\n ip saddr 10.0.0.1 counter packets 12 bytes 900 drop\n\
            ip saddr 10.0.0.2 counter packets 3 bytes 1\n ip saddr 10.0.0.2 counter packets 3 bytes 1 drop\n }";
        assert_eq!(counted(listing), Some(Toll { arrived: 23, dropped: 15 }));
        assert_eq!(counted("chain cut { }"), Some(Toll::default()));
        assert_eq!(counted("counter packets many bytes"), None);
    }
}
