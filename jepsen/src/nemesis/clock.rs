//! Wall clocks that jump or run at another speed, and housekeeping at odd moments.

use std::time::{Duration, Instant};

use anyhow::Context;
use rand::RngExt;
use rand::rngs::StdRng;

use super::world::{Effect, World, pick};
use crate::client::Client;
use crate::history::Action;
use crate::shell::run;
use crate::wait;

/// A smaller offset may be only the delay in comparing with the majority's clocks.
const NOTICEABLE_SECONDS: f64 = 2.5;
/// The time that a fast or slow clock needs to reach a noticeable offset.
const DRIFT_HOLD_MIN: Duration = Duration::from_secs(10);

/// A node's clock goes forward or back by up to an hour.
pub async fn jump(world: &World, dice: &mut StdRng, hold: Duration) -> anyhow::Result<Effect> {
    let seconds = [-3600, -120, -10, 10, 120, 3600][dice.random_range(0..6)];
    let node = pick(&world.nodes().await, dice).context("no nodes")?;
    falsify(world, &[node], hold, seconds, 1.0).await
}

/// A node's clock runs at half or double speed.
pub async fn drift(world: &World, dice: &mut StdRng, hold: Duration) -> anyhow::Result<Effect> {
    let speed = if dice.random_range(0..2) == 0 { 0.5 } else { 2.0 };
    let node = pick(&world.nodes().await, dice).context("no nodes")?;
    falsify(world, &[node], hold.max(DRIFT_HOLD_MIN), 0, speed).await
}

/// The clocks of a minority are days ahead, and then right again.
pub async fn days(world: &World, dice: &mut StdRng, hold: Duration) -> anyhow::Result<Effect> {
    let nodes = world.minority(dice).await;
    falsify(world, &nodes, hold, 86_400 * dice.random_range(2..40), 1.0).await
}

/// Clocks are never wrong on more than a minority, because these faults run one at a time.
async fn falsify(world: &World, nodes: &[u64], hold: Duration, seconds: i64, speed: f64) -> anyhow::Result<Effect> {
    let ahead = world.cluster().await.ground().clocks.context("nodes have no clocks of their own")?;
    let text = |seconds: i64, speed: f64| format!("{:+}s x{speed:.1}", ahead + seconds);
    let mut before = Vec::new();
    for &node in nodes {
        let cluster = world.cluster().await;
        before.push(cluster.running(node));
        cluster.set_clock(node, &text(seconds, speed))?;
    }
    let (begun, begun_ns) = (Instant::now(), world.field.now_ns());
    world.hold(hold).await;
    let held_seconds = begun.elapsed().as_secs_f64();
    let (mut seen, mut missed) = (Vec::new(), Vec::new());
    for (&node, before) in nodes.iter().zip(before) {
        let deviation = deviation(world, node).await;
        // A node that died meanwhile proves nothing: it restarts with a correct clock.
        let is_same = before.is_some() && world.cluster().await.running(node) == before;
        match deviation {
            Some(deviation) if deviation.abs() > NOTICEABLE_SECONDS => seen.push(format!("{deviation:+.1} s")),
            Some(deviation) if is_same => missed.push(format!("node {node}: {deviation:+.1} s")),
            _ => {}
        }
    }
    for &node in nodes {
        world.cluster().await.set_clock(node, &text(0, 1.0))?;
        if seconds < 0 || speed < 1.0 {
            world.field.record(0, node, begun_ns, Action::ClockBehind);
        }
    }
    let said = format!("nodes {nodes:?}: {seconds:+} s, speed {speed:.1}, seen {seen:?}");
    // What a clock of that speed may be off by after so short a time.
    let is_short = seconds == 0 && held_seconds * (speed - 1.0).abs() < 2.0 * NOTICEABLE_SECONDS;
    Ok(match (seen.is_empty(), missed.is_empty() || is_short) {
        (_, false) => Effect::Unproven(format!("{said}, not seen {missed:?}")),
        (true, true) => Effect::Skipped(format!("{said}; others could not be asked, or too early")),
        (false, true) => Effect::Seen(said),
    })
}

/// How far a node's clock is ahead of the right time, as the node itself compares it with the majority's. (The `Date` of its responses
/// would not do: it never goes back.) It is queried inside its own namespace, which no partition affects.
async fn deviation(world: &World, node: u64) -> Option<f64> {
    let url = format!("http://{}/metrics", world.cluster().await.node(node).ok()?.http.address());
    let mut command = world.lan.enter(node);
    command.extend(["curl", "-sS", "--max-time", "2", &url].map(str::to_owned));
    let asked = wait::until("the node's clock", Duration::from_secs(4), || {
        let command = command.clone();
        async move {
            let arguments: Vec<&str> = command[1..].iter().map(String::as_str).collect();
            let page = run(&command[0], &arguments).map_err(|error| error.to_string())?;
            let told = page.lines().find_map(|line| line.strip_prefix("tern_clock_ahead_seconds ")?.parse().ok());
            told.ok_or_else(|| "it does not know the majority's time".to_owned())
        }
    });
    asked.await.ok()
}

/// A node writes what it holds in memory to disk and purges its logs now, so that lagging nodes need snapshots.
pub async fn seal(world: &World, dice: &mut StdRng) -> anyhow::Result<Effect> {
    let node = pick(&world.nodes().await, dice).context("no nodes")?;
    let address = world.cluster().await.node(node)?.http.address();
    match Client::with_timeout(&address, Duration::from_secs(10)).post("/debug/flush", &[], "").await {
        Ok(answer) if answer.status == 204 => Ok(Effect::Seen(format!("node {node}"))),
        other => Ok(Effect::Skipped(format!("node {node}: {:?}", other.map(|answer| answer.status)))),
    }
}
