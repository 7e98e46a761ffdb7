//! Disks that fill up, slow down, fail, lose power, or return corrupt data.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Context;
use rand::RngExt;
use rand::rngs::StdRng;

use super::member;
use super::process::{is_alive, start, wait_ready};
use super::world::{Broken, Claim, Effect, World, pick};
use crate::disk::damage::{FaultAction, Target, inflict};
use crate::disk::image::Image;
use crate::disk::power;
use crate::process::{Process, Signal};
use crate::shell::run;
use crate::wait;

/// Longer than any call of `ip netns exec` but the nodes' own takes.
const REMOUNT_LIMIT: Duration = Duration::from_secs(15);
/// How long a node may take to notice damage and to end or to become ready.
const DAMAGED_START_LIMIT: Duration = Duration::from_secs(60);

/// A file takes all space of a node's disk.
pub async fn full(world: &World, dice: &mut StdRng, hold: Duration) -> anyhow::Result<Effect> {
    let node = pick(&world.nodes().await, dice).context("no nodes")?;
    let Some(claim) = world.claim(&[node]) else { return Ok(Effect::Skipped(format!("node {node} is hurt already"))) };
    let (filler, available) = {
        let cluster = world.cluster().await;
        let image = cluster.image(node)?;
        (image.mount_point().join("filler"), image.space()?.1)
    };
    // Without disk space it cannot follow, and forwards reads to others.
    world.obscure(node).await;
    // What is left for others meanwhile is taken with the second file.
    let name = filler.display().to_string();
    let _ = run("fallocate", &["--length", &available.to_string(), &name]);
    let grow =
        |piece: u64| run("fallocate", &["--length", &(fs::metadata(&filler).map_or(0, |file| file.len()) + piece).to_string(), &name]);
    // Large pieces first: each costs a process, and the first attempt fails if the node has written meanwhile. A node gives up its reserve
    // when the disk is nearly full; then the small pieces do not end, and it begins again with the large ones.
    let refusal = |piece: u64| (0..20).find_map(|_| grow(piece).err()).map(|refusal| format!("{refusal:#}"));
    let last = (0..3).find_map(|_| {
        let [.., smallest] = [256 << 20, 16 << 20, 1 << 20, 64 << 10, 4 << 10].map(refusal);
        smallest
    });
    let was_full = last.is_some_and(|refusal| refusal.contains("No space left"));
    let left = world.cluster().await.image(node)?.space()?.1;
    world.hold(hold).await;
    let ended = world.cluster().await.notice_end(node);
    fs::remove_file(&filler).with_context(|| format!("remove {name}"))?;
    start(world, &claim).await?;
    let fate = if ended.is_some() { "it ended" } else { "it went on" };
    let said = format!("node {node}: {left} of {available} bytes left, {fate}");
    Ok(if was_full { Effect::Seen(said) } else { Effect::Unproven(said) })
}

/// System calls of a process that are delayed or fail, by strace.
struct Injection {
    process: Process,
    log: PathBuf,
}

impl Injection {
    async fn begin(world: &World, node: u64, what: &str) -> anyhow::Result<Option<Injection>> {
        let fault = world.fault_name();
        let (target, log) = {
            let cluster = world.cluster().await;
            let Some((target, _)) = cluster.running(node) else { return Ok(None) };
            (target, cluster.run_directory().join(format!("{fault}.strace")))
        };
        let mut command = Command::new("strace");
        command.args(["-f", "-p", &target.to_string(), "-e", "trace=fdatasync,fsync", "-e", &format!("inject=fdatasync,fsync:{what}")]);
        command.args(["-o", &log.display().to_string()]);
        let process = Process::start("strace", &mut command, &log.with_extension("strace.out"))?;
        Ok(Some(Injection { process, log }))
    }

    fn count(&self, sign: &str) -> usize {
        fs::read_to_string(&self.log).unwrap_or_default().lines().filter(|line| line.contains(sign)).count()
    }

    /// Whether strace was attached but no call was affected: a partitioned node has nothing to sync.
    fn met_nothing(&self) -> bool {
        let is_attached = fs::read_to_string(self.log.with_extension("strace.out")).is_ok_and(|said| said.contains(" attached"));
        is_attached && self.count("sync(") == 0
    }

    /// Detaches from the process.
    async fn end(self) {
        // On SIGTERM strace detaches; if killed, it would leave its tracee stopped.
        let _ = self.process.terminate(Duration::from_secs(10)).await;
    }
}

/// Every sync of a node takes 10 to 100 ms longer.
pub async fn slow(world: &World, dice: &mut StdRng, hold: Duration) -> anyhow::Result<Effect> {
    let node = pick(&world.nodes().await, dice).context("no nodes")?;
    let Some(_claim) = world.claim(&[node]) else { return Ok(Effect::Skipped(format!("node {node} is hurt already"))) };
    let delay_ms = dice.random_range(10..100);
    let injection = Injection::begin(world, node, &format!("delay_enter={}", delay_ms * 1000)).await?;
    let Some(injection) = injection else { return Ok(Effect::Skipped(format!("node {node} is down"))) };
    world.hold(hold).await;
    let (delayed, met_nothing) = (injection.count("(DELAYED)"), injection.met_nothing());
    injection.end().await;
    let said = format!("node {node}: {delayed} syncs {delay_ms} ms late");
    Ok(match delayed {
        0 if met_nothing => Effect::Skipped(format!("node {node} had nothing to sync")),
        0 => Effect::Unproven(said),
        _ => Effect::Seen(said),
    })
}

/// A node's syncs fail; it must stop and not try again.
pub async fn fsync_error(world: &World, dice: &mut StdRng, hold: Duration) -> anyhow::Result<Effect> {
    let node = world.leading_node(dice).await?;
    let Some(claim) = world.claim(&[node]) else { return Ok(Effect::Skipped(format!("node {node} is hurt already"))) };
    let injection = Injection::begin(world, node, "error=EIO").await?;
    let Some(injection) = injection else { return Ok(Effect::Skipped(format!("node {node} is down"))) };
    let until = Instant::now() + hold.max(Duration::from_secs(10));
    while is_alive(world, node).await && Instant::now() < until {
        wait::pace(Duration::from_millis(100)).await;
    }
    let (failed, met_nothing) = (injection.count("(INJECTED)"), injection.met_nothing());
    let ended = !is_alive(world, node).await;
    injection.end().await;
    let _ = world.cluster().await.notice_end(node);
    if world.cluster().await.running(node).is_some() {
        world.cluster().await.kill(node)?;
    }
    start(world, &claim).await?;
    let said = format!("node {node}: {failed} syncs failed");
    Ok(match (failed, ended) {
        (0, false) if met_nothing => Effect::Skipped(format!("node {node} had nothing to sync")),
        (0, _) => Effect::Unproven(said),
        (_, true) => Effect::Seen(format!("{said}, and the node stopped")),
        (_, false) => return Err(Broken(format!("{said}, and the node went on as if it had not seen it")).into()),
    })
}

pub async fn power_one(world: &World, dice: &mut StdRng, hold: Duration) -> anyhow::Result<Effect> {
    let node = world.leading_node(dice).await?;
    lose_power(world, vec![node], hold).await
}

pub async fn power_all(world: &World, hold: Duration) -> anyhow::Result<Effect> {
    let nodes = world.nodes().await;
    lose_power(world, nodes, hold.min(Duration::from_secs(2))).await
}

async fn lose_power(world: &World, nodes: Vec<u64>, hold: Duration) -> anyhow::Result<Effect> {
    let Some(claim) = world.claim(&nodes) else { return Ok(Effect::Skipped(format!("nodes {nodes:?} are hurt already"))) };
    let mut refused = 0;
    {
        let mut cluster = world.cluster().await;
        // All at the same moment, as nearly as possible.
        for &node in &claim.nodes {
            // The disks before this one are without power already, and must get it back.
            if let Err(error) = power::cut(cluster.image(node)?.mount_point()) {
                println!("  node {node}: {error:#}");
            }
        }
        for &node in claim.nodes.iter().filter(|&&node| cluster.running(node).is_some()) {
            cluster.signal(node, Signal::Kill)?;
        }
        for &node in &claim.nodes {
            if cluster.running(node).is_some() {
                cluster.kill(node)?;
            }
            // A disk without power rejects writes.
            let image = cluster.image(node)?;
            refused += usize::from(fs::write(image.mount_point().join("proof"), "x").is_err());
            restore_power(image).await?;
        }
    }
    world.hold(hold).await;
    start(world, &claim).await?;
    let said = format!("nodes {nodes:?}: {refused} disks refused to write");
    Ok(if refused == nodes.len() { Effect::Seen(said) } else { Effect::Unproven(said) })
}

/// Remounts a disk after a power cut. A mount namespace that is being created at that moment may keep the old, dead mount until its process
/// ends, so this checks that the new mount accepts writes.
async fn restore_power(image: &Image) -> anyhow::Result<()> {
    // Wait for anything that is using the disk to release it.
    wait::until("the disk to be unmounted", REMOUNT_LIMIT, || async { image.unmount().map_err(|error| format!("{error:#}")) }).await?;
    let again = || async {
        image.mount().map_err(|error| format!("{error:#}"))?;
        let taken = fs::write(image.mount_point().join("proof"), "x");
        taken.or_else(|error| image.unmount().and(Err(error.into()))).map_err(|error| format!("{error:#}"))
    };
    wait::until("the disk to take something again", REMOUNT_LIMIT, again).await?;
    Ok(())
}

/// One file of one stopped node is damaged. The node must detect it, and either repair it or refuse to start and be replaced.
pub async fn damage(world: &World, deed: FaultAction, dice: &mut StdRng) -> anyhow::Result<Effect> {
    let Ok(_copies) = world.copies.try_acquire() else { return Ok(Effect::Skipped("copies are missing already".to_owned())) };
    if let Err(skipped) = member::refuse_second_loss(world).await {
        return Ok(skipped);
    }
    let node = pick(&world.nodes().await, dice).context("no nodes")?;
    let Some(claim) = world.claim(&[node]) else { return Ok(Effect::Skipped(format!("node {node} is hurt already"))) };
    let directory = {
        let mut cluster = world.cluster().await;
        if cluster.running(node).is_some() {
            cluster.kill(node)?;
        }
        cluster.data_directory(node)?.to_owned()
    };
    let targets = [Target::Log, Target::LogTable, Target::StateTable];
    let found: Vec<PathBuf> = targets.iter().filter_map(|target| target.find(&directory)).collect();
    if found.is_empty() {
        start(world, &claim).await?;
        return Ok(Effect::Skipped(format!("node {node} has no files yet")));
    }
    let done = inflict(deed, &found[dice.random_range(0..found.len())], dice.random())?;
    let scrubs_before = scrubs(world, node).await?;
    world.cluster().await.start_node(node)?;
    let fate = judge_damaged(world, &claim, node, scrubs_before).await?;
    Ok(Effect::Seen(format!("node {node}: {done}; {fate}")))
}

/// Starts a node whenever it has ended, as a service manager does: one may be ready before it finds the damage
/// in its log, and then it ends. Returns only errors.
async fn start_again(world: &World, node: u64) -> anyhow::Result<()> {
    loop {
        {
            let mut cluster = world.cluster().await;
            if cluster.notice_end(node).is_some() {
                cluster.start_node(node)?;
            }
        }
        wait::pace(Duration::from_millis(200)).await;
    }
}

/// How often a node has verified all checksums on its disk, as it does after each start.
async fn scrubs(world: &World, node: u64) -> anyhow::Result<usize> {
    let log = world.cluster().await.log_file(node);
    Ok(String::from_utf8_lossy(&fs::read(log)?).matches(": scrubbed ").count())
}

/// Checks how the damaged node recovers, and then acts as its operator.
async fn judge_damaged(world: &World, claim: &Claim<'_>, node: u64, scrubs_before: usize) -> anyhow::Result<&'static str> {
    if wait_ready(world, node, DAMAGED_START_LIMIT).await {
        // A node that lost its log comes back under a new id and is ready before it has taken the old one's place everywhere.
        let recovery = async {
            // Until then it may not know of the damage, and the next fault would be a second loss.
            let has_scrubbed = || async {
                let count = scrubs(world, node).await.map_err(|error| format!("{error:#}"))?;
                if count > scrubs_before { Ok(()) } else { Err("no scrub has ended".to_owned()) }
            };
            world.until_done(&format!("node {node} to scrub its disk"), member::CATCH_UP_LIMIT, has_scrubbed).await?;
            member::wait_whole(world, member::CATCH_UP_LIMIT).await?;
            member::wait_caught_up(world, member::CATCH_UP_LIMIT).await
        };
        tokio::select! {
            result = recovery => result?,
            result = start_again(world, node) => result?,
        }
        return Ok("it became ready");
    }
    let ended = world.cluster().await.notice_end(node);
    let fate = match ended {
        Some(_) => "it refused to start and was replaced",
        None => "it did not become ready and was replaced",
    };
    member::replace_dead(world, claim, node).await?;
    Ok(fate)
}
