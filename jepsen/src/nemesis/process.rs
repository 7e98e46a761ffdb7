//! Processes that die, hang, restart, or are not given enough memory.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rand::RngExt;
use rand::rngs::StdRng;

use super::world::{Broken, Claim, Effect, World, shuffle};
use crate::history::{Action, Harm};
use crate::leftovers::control_group;
use crate::process::{Signal, usage_of};
use crate::wait;

/// Longest wait for a restarted node. After that it catches up by itself, which the end of the run verifies.
const READY_LIMIT: Duration = Duration::from_secs(20);
/// Service managers kill what has not ended after this time.
const TERMINATE_LIMIT: Duration = Duration::from_secs(90);

/// kill -9 of the node that leads most.
pub async fn kill_leader(world: &World, dice: &mut StdRng, hold: Duration) -> anyhow::Result<Effect> {
    let leader = world.leading_node(dice).await?;
    kill(world, vec![leader], hold).await
}

/// kill -9 of the node that leads the meta group: it notifies, and assigns rule groups.
pub async fn kill_meta_leader(world: &World, hold: Duration) -> anyhow::Result<Effect> {
    match world.meta_leader().await {
        Some(leader) => kill(world, vec![leader], hold).await,
        None => Ok(Effect::Skipped("nobody is known to lead the meta group".to_owned())),
    }
}

pub async fn kill_minority(world: &World, dice: &mut StdRng, hold: Duration) -> anyhow::Result<Effect> {
    let nodes = world.minority(dice).await;
    kill(world, nodes, hold).await
}

pub async fn kill_majority(world: &World, dice: &mut StdRng, hold: Duration) -> anyhow::Result<Effect> {
    let mut nodes = world.nodes().await;
    let majority = nodes.len() / 2 + 1;
    shuffle(&mut nodes, dice);
    nodes.truncate(majority);
    kill(world, nodes, hold).await
}

pub async fn kill_all(world: &World, hold: Duration) -> anyhow::Result<Effect> {
    let nodes = world.nodes().await;
    // Nothing can be learnt from a long time without any process.
    kill(world, nodes, hold.min(Duration::from_secs(3))).await
}

async fn kill(world: &World, nodes: Vec<u64>, hold: Duration) -> anyhow::Result<Effect> {
    let Some(claim) = world.claim(&nodes) else { return Ok(Effect::Skipped(format!("nodes {nodes:?} are hurt already"))) };
    let before = world.leaders().await;
    let mut ids = Vec::new();
    {
        let mut cluster = world.cluster().await;
        let running: Vec<u64> = claim.nodes.iter().copied().filter(|&node| cluster.running(node).is_some()).collect();
        for &node in &running {
            ids.extend(cluster.running(node).map(|(process, _)| process));
            // Signals first, so that they die together.
            cluster.signal(node, Signal::Kill)?;
        }
        for &node in &running {
            cluster.kill(node)?;
        }
    }
    if ids.is_empty() {
        start(world, &claim).await?;
        return Ok(Effect::Skipped(format!("nodes {nodes:?} were down")));
    }
    world.field.record(0, 0, world.field.now_ns(), Action::Fault { harm: Harm::Work });
    world.hold(hold).await;
    let gone = ids.iter().all(|id| !std::path::Path::new(&format!("/proc/{id}")).exists());
    let moved = world.leaders().await.iter().filter(|(group, leader)| before.get(group).is_some_and(|old| old != *leader)).count();
    start(world, &claim).await?;
    let said = format!("nodes {nodes:?} (processes {ids:?}); {moved} groups led by others meanwhile");
    Ok(if gone { Effect::Seen(said) } else { Effect::Unproven(said) })
}

/// Starts the nodes of a claim and waits a while for them to be ready.
pub async fn start(world: &World, claim: &Claim<'_>) -> anyhow::Result<()> {
    {
        let mut cluster = world.cluster().await;
        for &node in &claim.nodes {
            if cluster.running(node).is_none() {
                cluster.start_node(node)?;
            }
        }
    }
    let all = claim.nodes.iter().map(|&node| wait_ready(world, node, READY_LIMIT));
    tokio::select! {
        _ = futures::future::join_all(all) => {}
        () = world.hold(READY_LIMIT) => {}
    }
    Ok(())
}

/// Whether the node says within the limit that it is ready; at once `false` when its process ends.
pub async fn wait_ready(world: &World, node: u64, limit: Duration) -> bool {
    let address = world.cluster().await.node(node).map(|node| node.http.address()).unwrap_or_default();
    let client = crate::client::Client::with_timeout(&address, Duration::from_secs(2));
    let seen = wait::until("a node to be ready or to end", limit, || async {
        if !is_alive(world, node).await {
            return Ok(false);
        }
        match client.get("/-/ready", &[]).await {
            Ok(answer) if answer.status == 200 => Ok(true),
            _ => Err(String::new()),
        }
    });
    seen.await.unwrap_or(false)
}

/// Whether the process of a node runs. (A zombie does not; the watcher reaps it.)
pub async fn is_alive(world: &World, node: u64) -> bool {
    let process = world.cluster().await.running(node);
    process.is_some_and(|(id, _)| state_of(id).is_some_and(|state| state != 'Z'))
}

fn state_of(process: u32) -> Option<char> {
    fs::read_to_string(format!("/proc/{process}/stat")).ok()?.rsplit_once(") ")?.1.chars().next()
}

pub async fn pause_leader(world: &World, dice: &mut StdRng, hold: Duration) -> anyhow::Result<Effect> {
    let leader = world.leading_node(dice).await?;
    pause(world, vec![leader], hold).await
}

pub async fn pause_minority(world: &World, dice: &mut StdRng, hold: Duration) -> anyhow::Result<Effect> {
    let nodes = world.minority(dice).await;
    // Also short pauses, which end before anyone else leads.
    let hold = if dice.random_range(0..3) == 0 { hold / 8 } else { hold };
    pause(world, nodes, hold).await
}

async fn pause(world: &World, nodes: Vec<u64>, hold: Duration) -> anyhow::Result<Effect> {
    let Some(claim) = world.claim(&nodes) else { return Ok(Effect::Skipped(format!("nodes {nodes:?} are hurt already"))) };
    let (mut tried, mut stopped) = (0, true);
    for &node in &claim.nodes {
        let cluster = world.cluster().await;
        let Some((process, _)) = cluster.running(node) else { continue };
        tried += 1;
        cluster.signal(node, Signal::Pause)?;
        drop(cluster);
        let seen = wait::until("a process to stop", Duration::from_secs(2), || async move {
            if state_of(process) == Some('T') { Ok(()) } else { Err(format!("{:?}", state_of(process))) }
        });
        stopped &= seen.await.is_ok();
    }
    world.hold(hold).await;
    for &node in &claim.nodes {
        let cluster = world.cluster().await;
        if cluster.running(node).is_some() {
            cluster.signal(node, Signal::Resume)?;
        }
    }
    let said = format!("nodes {nodes:?} for {:.1} s", hold.as_secs_f64());
    Ok(match stopped {
        _ if tried == 0 => Effect::Skipped(format!("{said}: they were down")),
        true => Effect::Seen(said),
        false => Effect::Unproven(said),
    })
}

/// SIGTERM and start, one node after the other.
pub async fn rolling_restart(world: &World) -> anyhow::Result<Effect> {
    let mut restarted = 0;
    for node in world.nodes().await {
        let Some(claim) = world.claim(&[node]) else { continue };
        if world.cluster().await.running(node).is_none() {
            continue;
        }
        let ended = terminate(world, node).await;
        start(world, &claim).await?;
        ended?;
        restarted += 1;
        if world.is_over() {
            break;
        }
    }
    let said = format!("{restarted} nodes restarted");
    Ok(if restarted > 0 { Effect::Seen(said) } else { Effect::Skipped(said) })
}

/// SIGTERM; the node must shut down gracefully.
async fn terminate(world: &World, node: u64) -> anyhow::Result<()> {
    // Not with the cluster locked: it takes seconds.
    let process = world.cluster().await.take_process(node)?;
    let status = process.terminate(TERMINATE_LIMIT).await.map_err(|late| Broken(format!("node {node}: {late:#}")))?;
    // The signal itself kills only a process that has not installed its handler yet, and so has nothing to clean up.
    let is_early = status.signal() == Some(libc::SIGTERM);
    ensure!(status.success() || is_early, Broken(format!("node {node} ended with {status} after SIGTERM")));
    Ok(())
}

/// Two restarts in a row, of one node or of all at once. What is written between them is little, and is all
/// that a shard has if the rest has expired or was deleted.
pub async fn restart_twice(world: &World, nodes: Vec<u64>, hold: Duration) -> anyhow::Result<Effect> {
    let Some(claim) = world.claim(&nodes) else { return Ok(Effect::Skipped(format!("nodes {nodes:?} are hurt already"))) };
    for _ in 0..2 {
        let running = world.running_nodes().await;
        let running = running.iter().filter(|(node, _)| claim.nodes.contains(node));
        // Every node that was told to stop is restarted, however it ended.
        let ended = futures::future::join_all(running.map(|(node, _)| terminate(world, *node))).await;
        start(world, &claim).await?;
        ended.into_iter().collect::<anyhow::Result<()>>()?;
        world.hold(hold).await;
    }
    Ok(Effect::Seen(format!("nodes {nodes:?}, each twice")))
}

/// Runs the previous version on one node after the other for a while, and goes back.
pub async fn upgrade(world: &World, hold: Duration) -> anyhow::Result<Effect> {
    let previous = world.previous.clone().context("no previous program was given")?;
    let nodes = world.nodes().await;
    for &node in &nodes {
        world.cluster().await.set_binary(node, &previous)?;
    }
    let down = rolling_restart(world).await?;
    world.hold(hold).await;
    for &node in &nodes {
        world.cluster().await.set_binary(node, &world.binary)?;
    }
    let up = rolling_restart(world).await?;
    match (down, up) {
        (Effect::Seen(down), Effect::Seen(up)) => {
            Ok(Effect::Seen(format!("{down} with the previous program, then {up} with the present one")))
        }
        (down, up) => Ok(Effect::Skipped(format!("{down:?}, {up:?}"))),
    }
}

/// A node is restarted with half the memory that it had, and the kernel ends it when it takes more.
pub async fn memory_limit(world: &World, dice: &mut StdRng, hold: Duration) -> anyhow::Result<Effect> {
    let node = world.leading_node(dice).await?;
    let Some(claim) = world.claim(&[node]) else { return Ok(Effect::Skipped(format!("node {node} is hurt already"))) };
    let Some((process, _)) = world.cluster().await.running(node) else { return Ok(Effect::Skipped(format!("node {node} is down"))) };
    let limit_bytes = usage_of(process)?.resident_bytes / 2;
    let group = control_group(world.lan.run_name(), node);
    fs::create_dir_all(&group).with_context(|| format!("create {}", group.display()))?;
    fs::write(group.join("memory.limit_in_bytes"), limit_bytes.to_string()).context("set the memory limit")?;
    {
        let mut cluster = world.cluster().await;
        cluster.kill(node)?;
        cluster.start_node(node)?;
        // At once: only what it takes from now on is counted.
        let (process, _) = cluster.running(node).context("it was started")?;
        fs::write(group.join("cgroup.procs"), process.to_string()).context("move the process into its control group")?;
    }
    let until = Instant::now() + hold.max(Duration::from_secs(10));
    while is_alive(world, node).await && Instant::now() < until {
        wait::pace(Duration::from_millis(100)).await;
    }
    let control = fs::read_to_string(group.join("memory.oom_control")).unwrap_or_default();
    let killed = control.lines().any(|line| line.strip_prefix("oom_kill ").is_some_and(|count| count.trim() != "0"));
    if world.cluster().await.notice_end(node).is_none() {
        world.cluster().await.kill(node)?;
    }
    let _ = fs::remove_dir(&group);
    start(world, &claim).await?;
    let said = format!("node {node} with {} MiB", limit_bytes >> 20);
    Ok(match killed {
        true => Effect::Seen(format!("{said}: killed by the kernel")),
        // It stayed within the limit, so the fault had no effect.
        false => Effect::Skipped(format!("{said}: it did not need more")),
    })
}
