//! One run from start to verdict: build the cluster, load it, inject faults, recover, read everything back, and check.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinHandle;

use crate::checker::sample_set::Verdict;
use crate::checker::{self, Judgement};
use crate::cluster::{Cluster, Ground};
use crate::disk::image::Medium;
use crate::history::{self, Action, Level};
use crate::ledger::{Line, Profile};
use crate::leftovers::Claim;
use crate::nemesis::kind::Kind;
use crate::nemesis::member;
use crate::nemesis::swarm::{self, FaultOutcome, Means, Stroke, Swarm, possible, subset};
use crate::nemesis::world::World;
use crate::network::lan::Lan;
use crate::observers::log_keeper::LogKeeper;
use crate::observers::pressure::CpuPressure;
use crate::observers::watch::Watch;
use crate::observers::{consistency, expiry};
use crate::profile::{RETENTION, arguments, seconds_ahead};
use crate::shell;
use crate::stores::receivers::Receivers;
use crate::wait;
use crate::workload::alerts::sink::Sink;
use crate::workload::field::{Field, Times};
use crate::workload::prometheus_config::PrometheusConfig;
use crate::workload::sessions::{Generation, Running};
use crate::workload::streams::Streams;
use crate::workload::targets::Targets;
use crate::workload::{alerts, idle, prune, register, sessions};

/// The time before the first fault, so that the cluster has data to lose.
const WARM_UP: Duration = Duration::from_secs(5);
/// After the last fault, the cluster must recover within this time.
const RECOVERY_LIMIT: Duration = Duration::from_secs(60);
/// The load goes on for a while after the recovery.
const COOL_DOWN: Duration = Duration::from_secs(5);
const REPLICAS_EQUAL_LIMIT: Duration = Duration::from_secs(60);
/// A node that ends at every start causes thousands of faults.
const FAULTS_LISTED_MAX: usize = 20;
/// Data directories grow to a few hundred MiB; images are sparse.
const DISK_BYTES: u64 = 4 << 30;

/// What a run is made of.
#[derive(Clone, Debug)]
pub struct Plan {
    pub binary: PathBuf,
    pub previous: Option<PathBuf>,
    pub nodes: u64,
    /// Faults and recovery included.
    pub length: Duration,
    pub seed: u64,
    pub profile: Profile,
    pub medium: Medium,
    /// `None`: a subset drawn from the seed.
    pub nemeses: Option<Vec<Kind>>,
    /// How long faults of processes and disks last on average.
    pub stroke_seconds: f64,
    /// Samples per second that the writers aim at.
    pub rate: f64,
    /// Writers of streams.
    pub clients: u32,
    /// Targets that the cluster scrapes.
    pub targets: u32,
    pub commit: String,
    /// Keep the files even after a successful run.
    pub keep: bool,
}

/// How a run ended.
pub struct Outcome {
    pub line: Line,
    pub judgement: Judgement,
    pub strokes: Vec<Stroke>,
    /// Where the history is, if files were kept.
    pub directory: Option<PathBuf>,
}

/// Carries out a run. An error means that the harness or the machine failed; the cluster's violations are in the outcome.
pub async fn run(plan: &Plan) -> anyhow::Result<Outcome> {
    run_with_stores(plan, None).await
}

/// As [`run`]. The cluster forwards to the `prometheus` and the `victoria-metrics` in the directory `stores`.
pub async fn run_with_stores(plan: &Plan, stores: Option<&Path>) -> anyhow::Result<Outcome> {
    shell::require_root()?;
    let claim = Claim::take(plan.seed)?;
    let mut terminated = signal(SignalKind::terminate())?;
    tokio::select! {
        result = run_claimed(plan, stores, &claim) => result,
        // Dropping the run ends its processes; dropping the claim sweeps the rest.
        _ = tokio::signal::ctrl_c() => bail!("interrupted"),
        _ = terminated.recv() => bail!("terminated"),
    }
}

async fn run_claimed(plan: &Plan, stores: Option<&Path>, claim: &Claim) -> anyhow::Result<Outcome> {
    let kinds = match &plan.nemeses {
        Some(kinds) => kinds.clone(),
        None => subset(&possible(means(plan)), plan.seed),
    };
    let minutes = plan.length.as_secs_f64() / 60.0;
    println!("seed {}, {:?}, {} nodes, {minutes:.1} min; nemeses: {}", plan.seed, plan.profile, plan.nodes, names(&kinds));
    let lan = Arc::new(Lan::create(claim.run_name())?);
    let mut receivers = match stores {
        Some(binaries) => Some(Receivers::start(binaries, lan.receiver_address(), plan.rate).await?),
        None => None,
    };
    let config = Arc::new(PrometheusConfig::create(receivers.iter().map(Receivers::remote_write_section).collect())?);
    let (world, targets) = build(plan, lan, &config, &kinds).await?;
    receivers.iter_mut().for_each(|receivers| receivers.begin_restarts(&world, plan.seed));
    let sink = Sink::listen(&world.field, world.lan.receiver_address()).await?;
    let run = Run::start(plan, world, &sink, targets);
    run.wait_flowing().await?;
    run.world.field.pause(WARM_UP).await;
    let swarm = Swarm::start(&run.world, &kinds, plan.stroke_seconds, plan.seed);
    let healing = RECOVERY_LIMIT.min(plan.length / 3);
    wait::pace(plan.length.saturating_sub(healing + WARM_UP)).await;
    run.world.end_faults();
    let strokes = swarm.ended().await;
    run.recover().await;
    run.finish(plan, strokes, receivers).await
}

fn means(plan: &Plan) -> Means {
    let images = plan.medium != Medium::None;
    Means { images, clocks: true, previous: plan.previous.is_some(), nodes: plan.nodes, aged: plan.profile == Profile::Aged }
}

/// Whether every binary of the run compares digests of replicas.
fn has_consistency_check(plan: &Plan) -> anyhow::Result<bool> {
    Ok(consistency::is_supported(&plan.binary)? && plan.previous.as_deref().map_or(Ok(true), consistency::is_supported)?)
}

fn names(kinds: &[Kind]) -> String {
    kinds.iter().map(|kind| kind.name()).collect::<Vec<_>>().join(" ")
}

/// Disks, clocks, nodes.
async fn build(
    plan: &Plan,
    lan: Arc<Lan>,
    config: &Arc<PrometheusConfig>,
    kinds: &[Kind],
) -> anyhow::Result<(Arc<World>, Option<Targets>)> {
    // A faked clock is slow to read, so only runs with clock faults use it.
    let needs_clocks = kinds.iter().any(|kind| matches!(kind, Kind::ClockJump | Kind::ClockDrift | Kind::ClockDays));
    let (clocks, times) = match plan.profile {
        Profile::Aged => {
            let ahead = seconds_ahead();
            (Some(ahead), Times { ahead_ms: ahead * 1000, retention_ms: Some(RETENTION.as_millis() as i64) })
        }
        Profile::Ordinary => (needs_clocks.then_some(0), Times::default()),
    };
    let ground = Ground { lan: Some(lan.clone()), medium: plan.medium, disk_bytes: DISK_BYTES, clocks };
    let mut arguments = arguments(plan.seed, plan.profile, plan.nodes);
    if has_consistency_check(plan)? {
        arguments.extend(consistency::ARGUMENTS.map(str::to_owned));
    }
    // The targets' clock is the machine's.
    let mut targets = match plan.profile {
        Profile::Ordinary if plan.targets > 0 => Some(Targets::start(lan.client_address(), plan.targets, config.clone()).await?),
        _ => None,
    };
    arguments.extend(config.arguments());
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let cluster = Cluster::start_on(ground, &plan.binary, plan.nodes, &arguments).await?;
    if let Some(targets) = &mut targets {
        targets.wait_begun(plan.nodes).await?;
    }
    println!("files in {}", cluster.run_directory().display());
    let field = Field::with_rate(cluster.clients(), times, plan.rate);
    Ok((Arc::new(World::new(cluster, lan, field, plan.binary.clone(), plan.previous.clone())), targets))
}

/// A run under way.
struct Run {
    world: Arc<World>,
    streams: Arc<Streams>,
    targets: Option<Targets>,
    logs: LogKeeper,
    others: Vec<JoinHandle<()>>,
    watch: JoinHandle<()>,
    checks: JoinHandle<u64>,
    /// Violations found so far, apart from those in the history.
    faults: Arc<Mutex<Vec<String>>>,
    /// Reasons why the verdict cannot be "valid".
    doubts: Vec<String>,
    /// How much each check covered.
    checked: BTreeMap<String, u64>,
    most_descriptors: Arc<AtomicU64>,
    most_resident: Arc<AtomicU64>,
    pressure: Option<CpuPressure>,
}

impl Run {
    fn start(plan: &Plan, world: Arc<World>, sink: &Arc<Sink>, targets: Option<Targets>) -> Run {
        let field = &world.field;
        let generations: Arc<Mutex<BTreeMap<u64, u64>>> = Arc::default();
        let (known, seen_by) = (generations.clone(), world.clone());
        let generation: Generation = Arc::new(move |node| {
            let generation = *known.lock().unwrap_or_else(PoisonError::into_inner).get(&node)?;
            Some(Running { generation, is_obscured: seen_by.is_obscured(node, generation) })
        });
        let streams = Streams::start(field, plan.clients, plan.rate, plan.seed);
        let mut others = sessions::start(field, &generation, 2, plan.seed);
        others.extend(register::start(field, 5, plan.seed));
        others.extend(prune::start(field, 2, plan.seed));
        others.extend(alerts::start(field, sink, plan.seed));
        if plan.profile == Profile::Aged {
            others.extend(prune::start_emptying(field, 2, plan.seed));
            idle::start(&streams, 2, plan.length, plan.seed);
        }
        let logs = LogKeeper::start(world.clone());
        let (faults, most_descriptors, most_resident) = (Arc::default(), Arc::default(), Arc::default());
        let watch = Watch {
            world: world.clone(),
            faults: Arc::clone(&faults),
            generations,
            most_descriptors: Arc::clone(&most_descriptors),
            most_resident: Arc::clone(&most_resident),
        };
        let watch = tokio::spawn(watch.run());
        let checks = tokio::spawn(consistency::count_checks(world.clone()));
        let (doubts, checked, pressure) = (Vec::new(), BTreeMap::new(), CpuPressure::watch());
        Run { world, streams, targets, logs, others, watch, checks, faults, doubts, checked, most_descriptors, most_resident, pressure }
    }

    fn fault(&self, fault: String) {
        println!("  FAULT: {fault}");
        self.faults.lock().unwrap_or_else(PoisonError::into_inner).push(fault);
    }

    async fn wait_flowing(&self) -> anyhow::Result<()> {
        let goal = self.world.field.acknowledged().0 + 50;
        wait::until("writes to flow", RECOVERY_LIMIT, || async {
            let now = self.world.field.acknowledged().0;
            if now >= goal { Ok(()) } else { Err(format!("{} still to come", goal - now)) }
        })
        .await?;
        Ok(())
    }

    /// After the last fault: everyone is ready, up to date, and takes writes.
    async fn recover(&self) {
        let began = Instant::now();
        let result = async {
            member::wait_caught_up(&self.world, RECOVERY_LIMIT).await?;
            self.wait_ready().await?;
            self.wait_flowing().await
        };
        match result.await {
            Ok(()) => println!("recovered in {:.1} s", began.elapsed().as_secs_f64()),
            Err(error) => self.fault(format!("not recovered: {error:#}")),
        }
        self.world.field.pause(COOL_DOWN).await;
        // Workloads that the faults blocked get time to run now. One that still does nothing is reported as a doubt.
        let _ = wait::until("every load to have done something", RECOVERY_LIMIT, || async { self.idle_load().map_or(Ok(()), Err) }).await;
    }

    /// A workload that has not yet recorded anything to check.
    fn idle_load(&self) -> Option<String> {
        let done = |is_wanted: fn(&Action) -> bool| self.world.field.count(is_wanted) > 0;
        let works = [
            ("streams", done(|action| matches!(action, Action::StreamWrite { outcome: history::Outcome::Ok, .. }))),
            ("register", done(|action| matches!(action, Action::Register { outcome: history::Outcome::Ok, .. }))),
            ("strong sessions", done(|action| matches!(action, Action::SessionRead { level: Level::Strong, .. }))),
            ("eventual sessions", done(|action| matches!(action, Action::SessionRead { level: Level::Eventual, .. }))),
            ("deletions", done(|action| matches!(action, Action::PruneDelete { outcome: history::Outcome::Ok, .. }))),
            ("reads after deletions", done(|action| matches!(action, Action::PruneRead { .. }))),
            ("alerts", done(|action| matches!(action, Action::AlertTold { .. }))),
        ];
        works.iter().find(|(_, is_done)| !is_done).map(|(name, _)| (*name).to_owned())
    }

    async fn wait_ready(&self) -> anyhow::Result<()> {
        let clients = self.world.cluster().await.clients();
        for (node, client) in clients {
            wait::until(&format!("node {node} to be ready"), RECOVERY_LIMIT, || async {
                match client.get("/-/ready", &[]).await {
                    Ok(answer) if answer.status == 200 => Ok(()),
                    other => Err(format!("{:?}", other.map(|answer| answer.status))),
                }
            })
            .await?;
        }
        Ok(())
    }

    async fn finish(mut self, plan: &Plan, strokes: Vec<Stroke>, receivers: Option<Receivers>) -> anyhow::Result<Outcome> {
        if let Some(name) = self.idle_load() {
            self.doubts.push(format!("{name} did nothing"));
        }
        self.world.field.stop();
        self.streams.ended().await;
        for task in self.others.drain(..) {
            let _ = task.await;
        }
        if let Err(error) = self.streams.read_everything().await {
            self.fault(format!("final reads: {error:#}"));
        }
        if let Some(targets) = self.targets.take() {
            let field = &self.world.field;
            let fault = |stroke: &Stroke| (stroke.nemesis.clone(), field.wall_at(stroke.begin_ns), field.wall_at(stroke.end_ns));
            let processes = self.world.cluster().await.process_ids();
            if let Err(error) = targets.finish(field, &processes, strokes.iter().map(fault).collect()).await {
                self.fault(format!("targets: {error:#}"));
            }
        }
        if let Some(receivers) = receivers
            && let Err(error) = receivers.finish(&self.world, &self.streams, &strokes).await
        {
            self.doubts.push(format!("stores: {error:#}"));
        }
        self.compare_logs().await;
        self.watch.abort();
        let _ = (&mut self.watch).await;
        if plan.profile == Profile::Aged {
            self.check_expiry().await;
        }
        self.compare_replicas().await;
        self.check_consistency(plan).await?;
        let operations = self.world.field.take_operations();
        let directory = self.world.cluster().await.run_directory().to_owned();
        let history = directory.join("history.jsonl");
        history::save(&operations, BufWriter::new(File::create(&history)?))?;
        let judgement = checker::judge(&operations);
        self.checked.extend(judgement.checked());
        self.checked.extend(self.pressure.as_ref().map(|pressure| ("highest CPU pressure, percent".to_owned(), pressure.highest())));
        if plan.profile == Profile::Aged && judgement.streams.expired == 0 {
            self.doubts.push("nothing had time to expire".to_owned());
        }
        self.doubts.extend(swarm::doubts(&strokes));
        for broken in strokes.iter().filter(|stroke| stroke.effect == FaultOutcome::Broken) {
            self.fault(format!("{}: {}", broken.nemesis, broken.note));
        }
        let line = self.line(plan, operations.len() as u64, &strokes, &judgement);
        let (descriptors, resident) = (self.most_descriptors.load(Ordering::Relaxed), self.most_resident.load(Ordering::Relaxed));
        println!("most open files {descriptors}, most memory {} MiB", resident >> 20);
        let cluster = Arc::into_inner(self.world).context("somebody still holds the world")?.into_cluster()?;
        let good = line.verdict == Verdict::Valid && !plan.keep;
        if good {
            cluster.finish()?;
        } else {
            drop(cluster);
        }
        Ok(Outcome { line, judgement, strokes, directory: (!good).then_some(directory) })
    }

    async fn compare_logs(&mut self) {
        let named = self.world.field.named_entries();
        named.contradictions.iter().for_each(|contradiction| self.fault(format!("logs: {contradiction}")));
        let nodes = self.world.cluster().await.clients();
        let (read_back, differences, same) = self.logs.finish(&nodes, &named.terms).await;
        differences.iter().for_each(|difference| self.fault(format!("logs: {difference}")));
        match read_back {
            Ok(read_back) => {
                if read_back.verdict() != Verdict::Valid {
                    self.doubts.push(format!("of {} log entries that answers named {} were read back", read_back.named, read_back.found));
                }
                let checked =
                    [("log entries named", read_back.named), ("log entries read back", read_back.found), ("log entries the same", same)];
                self.checked.extend(checked.map(|(name, count)| (name.to_owned(), count)));
            }
            Err(error) => self.fault(format!("logs: {error:#}")),
        }
    }

    async fn check_expiry(&mut self) {
        if let Err(error) = expiry::read_expired(&self.streams).await {
            self.fault(format!("reads of expired samples: {error:#}"));
        }
        let nodes = self.world.cluster().await.clients();
        match expiry::wait_blocks_deleted(&self.world.field, &nodes).await {
            Ok(blocks) => self.checked.extend([("blocks on disks".to_owned(), blocks)]),
            Err(error) => self.fault(format!("{error:#}")),
        }
    }

    async fn check_consistency(&mut self, plan: &Plan) -> anyhow::Result<()> {
        let checks = (&mut self.checks).await?;
        self.checked.insert("consistency checks".to_owned(), checks);
        if checks == 0 && has_consistency_check(plan)? {
            self.doubts.push("the server ran no consistency check".to_owned());
        }
        for pattern in consistency::MISMATCHES {
            let lines = self.world.cluster().await.log_lines(pattern)?;
            if let Some(first) = lines.first() {
                self.fault(format!("{} log lines like {first}", lines.len()));
            }
        }
        Ok(())
    }

    async fn compare_replicas(&mut self) {
        let result = {
            let cluster = self.world.cluster().await;
            tokio::time::timeout(REPLICAS_EQUAL_LIMIT * 2, cluster.wait_replicas_equal()).await.unwrap_or_else(|_| bail_slow())
        };
        match result {
            Ok(()) => {
                let statuses = self.world.statuses().await;
                let replicas: u64 = statuses.values().map(|status| status["groups"].as_array().map_or(0, Vec::len) as u64).sum();
                self.checked.insert("replicas compared".to_owned(), replicas);
            }
            Err(error) => self.fault(format!("replicas differ: {error:#}")),
        }
        let panics = self.world.cluster().await.panics();
        match panics {
            Ok(panics) if panics.is_empty() => {}
            Ok(panics) => self.fault(format!("panics: {panics:?}")),
            Err(error) => self.fault(format!("panics: {error:#}")),
        }
    }

    fn line(&self, plan: &Plan, operations: u64, strokes: &[Stroke], judgement: &Judgement) -> Line {
        let faults = self.faults.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let mut nemeses = BTreeMap::new();
        for stroke in strokes.iter().filter(|stroke| stroke.effect == FaultOutcome::Seen) {
            *nemeses.entry(stroke.nemesis.clone()).or_insert(0) += 1;
        }
        let doubted = if self.doubts.is_empty() { Verdict::Valid } else { Verdict::Unknown };
        let faulty = if faults.is_empty() { Verdict::Valid } else { Verdict::Invalid };
        let listed = faults.iter().take(FAULTS_LISTED_MAX).chain(&self.doubts);
        let mut reasons: Vec<String> = listed.map(|reason| reason.chars().take(300).collect()).collect();
        if faults.len() > FAULTS_LISTED_MAX {
            reasons.push(format!("{} more faults", faults.len() - FAULTS_LISTED_MAX));
        }
        if judgement.verdict() != Verdict::Valid {
            reasons.push(format!("checkers: {judgement}").chars().take(1000).collect());
        }
        Line {
            commit: plan.commit.clone(),
            seed: plan.seed,
            minutes: (plan.length.as_secs_f64() / 6.0).round() / 10.0,
            nodes: plan.nodes,
            profile: plan.profile,
            operations,
            acknowledged: judgement.acknowledged(),
            nemeses,
            checked: self.checked.clone(),
            verdict: judgement.verdict().max(doubted).max(faulty),
            reasons,
        }
    }
}

fn bail_slow() -> anyhow::Result<()> {
    bail!("no answer")
}
