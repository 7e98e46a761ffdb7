//! Which faults, when: drawn from the seed.
//!
//! A run draws a subset of all faults, so that each seed has a character of its own. Each lane draws from the subset, one fault after the other; the
//! lanes overlap.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

use super::kind::{Kind, Lane, Need};
use super::world::{Broken, Effect, World};
use super::{clock, disk, member, network, process};
use crate::history::{Action, Harm};
use crate::wait;

/// How long faults last on average, in seconds, by default.
pub const STROKE_SECONDS: f64 = 10.0;
/// Shares of that: how long a fault lasts, and the pause before the next one of its lane.
const HOLD_SHARE: std::ops::Range<f64> = 0.5..1.5;
const PAUSE_SHARE: std::ops::Range<f64> = 0.1..0.6;
/// A fault that the end of the run cuts shorter than this need not show an effect.
const CUT_SHORT: Duration = Duration::from_secs(3);
/// Faults of a subset, in each lane.
const SUBSET: [(Lane, usize); 3] = [(Lane::Node, 5), (Lane::Network, 4), (Lane::Mild, 2)];

/// How often a run retries a skipped fault before it chooses purely at random.
const TRIES_MAX: u32 = 3;

/// One injected fault.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Stroke {
    pub nemesis: String,
    pub begin_ns: u64,
    pub end_ns: u64,
    pub effect: FaultOutcome,
    pub note: String,
}

/// The outcome of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FaultOutcome {
    /// It took effect.
    Seen,
    /// It had nothing to do, and does not count.
    Skipped,
    /// It was injected, but nothing shows that it took effect.
    Unproven,
    /// The harness could not inject it or end it.
    Failed,
    /// The cluster violated a guarantee.
    Broken,
}

/// The faults that a run with this seed draws from. Those that only aged clusters know are all among them.
pub fn subset(possible: &[Kind], seed: u64) -> Vec<Kind> {
    let mut dice = StdRng::seed_from_u64(seed ^ 7 << 40);
    let mut chosen: Vec<Kind> = possible.iter().copied().filter(|kind| kind.need() == Need::Aged).collect();
    for (lane, count) in SUBSET {
        let is_drawn = |kind: &Kind| kind.lane() == lane && kind.need() != Need::Aged;
        let mut kinds: Vec<Kind> = possible.iter().copied().filter(is_drawn).collect();
        for _ in 0..count.min(kinds.len()) {
            chosen.push(kinds.swap_remove(dice.random_range(0..kinds.len())));
        }
    }
    chosen
}

/// The capabilities of a run that faults depend on.
#[derive(Clone, Copy, Debug)]
pub struct Means {
    /// Disks on loop devices.
    pub images: bool,
    pub clocks: bool,
    /// An older program.
    pub previous: bool,
    pub nodes: u64,
    /// Samples expire within the run.
    pub aged: bool,
}

/// The faults that are possible with what a run has.
pub fn possible(means: Means) -> Vec<Kind> {
    let can = |kind: &Kind| match kind.need() {
        Need::Nothing => true,
        Need::Images => means.images,
        Need::Clocks => means.clocks,
        Need::Previous => means.previous,
        Need::Three => means.nodes == 3,
        Need::Aged => means.aged,
    };
    Kind::all().filter(can).collect()
}

/// Faults under way.
pub struct Swarm {
    lanes: Vec<JoinHandle<()>>,
    strokes: Arc<Mutex<Vec<Stroke>>>,
}

impl Swarm {
    /// Lets faults of `kinds` happen until [`World::end_faults`]. A kind that is listed twice occurs twice as often. Those of
    /// [`Lane::Node`] last `node_seconds` on average.
    pub fn start(world: &Arc<World>, kinds: &[Kind], node_seconds: f64, seed: u64) -> Swarm {
        let strokes: Arc<Mutex<Vec<Stroke>>> = Arc::default();
        let lane = |(number, lane): (u64, Lane)| {
            let kinds: Vec<Kind> = kinds.iter().copied().filter(|kind| kind.lane() == lane).collect();
            let dice = StdRng::seed_from_u64(seed ^ (11 + number) << 40);
            let seconds = if lane == Lane::Node { node_seconds } else { STROKE_SECONDS };
            tokio::spawn(run_lane(world.clone(), kinds, seconds, dice, strokes.clone()))
        };
        let lanes = [(0, Lane::Node), (1, Lane::Network), (2, Lane::Mild)].map(lane);
        Swarm { lanes: lanes.into(), strokes }
    }

    /// Waits until the faults under way are over, and returns their outcomes.
    pub async fn ended(self) -> Vec<Stroke> {
        for lane in self.lanes {
            if let Err(error) = lane.await {
                eprintln!("a lane of faults ended: {error}");
            }
        }
        std::mem::take(&mut *self.strokes.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

async fn run_lane(world: Arc<World>, kinds: Vec<Kind>, seconds: f64, mut dice: StdRng, strokes: Arc<Mutex<Vec<Stroke>>>) {
    let mut draw = Draw::new(kinds);
    while !draw.kinds.is_empty() {
        // After a skipped fault the next one starts at once.
        if draw.idle.is_empty() {
            world.hold(Duration::from_secs_f64(seconds * dice.random_range(PAUSE_SHARE))).await;
        }
        while world.is_quiet() && !world.is_over() {
            wait::pace(Duration::from_millis(100)).await;
        }
        if world.is_over() {
            return;
        }
        let kind = draw.next(&mut dice);
        let hold = Duration::from_secs_f64(seconds * dice.random_range(HOLD_SHARE));
        let stroke = strike(&world, kind, &mut dice, hold).await;
        draw.learn(kind, stroke.effect);
        strokes.lock().unwrap_or_else(PoisonError::into_inner).push(stroke);
    }
}

/// The order of a lane's faults: every kind once, in shuffled order, and then at random, so that short runs see all of their subset.
struct Draw {
    kinds: Vec<Kind>,
    /// Still to come for the first time.
    first: Vec<Kind>,
    tries: BTreeMap<Kind, u32>,
    /// Those that had nothing to do since the last one that had.
    idle: Vec<Kind>,
}

impl Draw {
    fn new(kinds: Vec<Kind>) -> Draw {
        Draw { first: kinds.clone(), kinds, tries: BTreeMap::new(), idle: Vec::new() }
    }

    fn next(&mut self, dice: &mut StdRng) -> Kind {
        let fresh = |kinds: &[Kind]| kinds.iter().copied().filter(|kind| !self.idle.contains(kind)).collect::<Vec<_>>();
        let (first, all) = (fresh(&self.first), fresh(&self.kinds));
        let candidates = if first.is_empty() { all } else { first };
        let kind = candidates[dice.random_range(0..candidates.len())];
        self.first.retain(|other| *other != kind);
        kind
    }

    fn learn(&mut self, kind: Kind, fate: FaultOutcome) {
        if matches!(fate, FaultOutcome::Seen | FaultOutcome::Broken) {
            self.idle.clear();
            self.tries.insert(kind, TRIES_MAX);
            return;
        }
        self.idle.push(kind);
        if self.kinds.iter().all(|kind| self.idle.contains(kind)) {
            self.idle.clear();
        }
        let tries = self.tries.entry(kind).or_default();
        *tries += 1;
        if *tries < TRIES_MAX {
            self.first.push(kind);
        }
    }
}

/// Injects one fault and returns its outcome.
pub async fn strike(world: &World, kind: Kind, dice: &mut StdRng, hold: Duration) -> Stroke {
    let (begin_ns, began) = (world.field.now_ns(), Instant::now());
    let result = bring_about(world, kind, dice, hold).await;
    let (effect, note) = match result {
        Ok(Effect::Seen(note)) => (FaultOutcome::Seen, note),
        // Too little of it is left to be seen.
        Ok(Effect::Unproven(note)) if world.is_quiet() && began.elapsed() < CUT_SHORT => {
            (FaultOutcome::Skipped, format!("{note}, cut short"))
        }
        Ok(Effect::Unproven(note)) => (FaultOutcome::Unproven, note),
        Ok(Effect::Skipped(note)) => (FaultOutcome::Skipped, note),
        Err(error) if error.is::<Broken>() => (FaultOutcome::Broken, format!("{error:#}")),
        Err(error) => (FaultOutcome::Failed, format!("{error:#}")),
    };
    // A clock was wrong, even if its offset could not be measured.
    if let Some(harm) = kind.harm().filter(|harm| effect != FaultOutcome::Skipped || *harm == Harm::Clocks) {
        world.field.record(0, 0, begin_ns, Action::Fault { harm });
    }
    println!("{:7.1} s  {kind} {effect:?} in {:.1} s: {note}", begin_ns as f64 / 1e9, began.elapsed().as_secs_f64());
    Stroke { nemesis: kind.name().to_owned(), begin_ns, end_ns: world.field.now_ns(), effect, note }
}

/// The doubts that the faults of a run leave. A fault without a visible effect is not counted; a kind that never had an effect may never
/// work, and a fault that failed may have left something behind.
pub fn doubts(strokes: &[Stroke]) -> Vec<String> {
    let seen: BTreeSet<&str> =
        strokes.iter().filter(|stroke| stroke.effect == FaultOutcome::Seen).map(|stroke| stroke.nemesis.as_str()).collect();
    let is_doubtful = |stroke: &&Stroke| match stroke.effect {
        FaultOutcome::Unproven => !seen.contains(stroke.nemesis.as_str()),
        FaultOutcome::Failed => true,
        FaultOutcome::Seen | FaultOutcome::Skipped | FaultOutcome::Broken => false,
    };
    let mut doubts: Vec<String> =
        strokes.iter().filter(is_doubtful).map(|stroke| format!("{} {:?}: {}", stroke.nemesis, stroke.effect, stroke.note)).collect();
    if seen.is_empty() {
        doubts.push("no fault took effect".to_owned());
    }
    doubts
}

async fn bring_about(world: &World, kind: Kind, dice: &mut StdRng, hold: Duration) -> anyhow::Result<Effect> {
    match kind {
        Kind::KillLeader => process::kill_leader(world, dice, hold).await,
        Kind::KillMetaLeader => process::kill_meta_leader(world, hold).await,
        Kind::KillMinority => process::kill_minority(world, dice, hold).await,
        Kind::KillMajority => process::kill_majority(world, dice, hold).await,
        Kind::KillAll => process::kill_all(world, hold).await,
        Kind::PauseLeader => process::pause_leader(world, dice, hold).await,
        Kind::PauseMinority => process::pause_minority(world, dice, hold).await,
        Kind::RollingRestart => process::rolling_restart(world).await,
        Kind::RestartTwice => process::restart_twice(world, vec![world.leading_node(dice).await?], hold / 2).await,
        Kind::RestartAllTwice => process::restart_twice(world, world.nodes().await, hold / 2).await,
        Kind::MemoryLimit => process::memory_limit(world, dice, hold).await,
        Kind::Upgrade => process::upgrade(world, hold).await,
        Kind::Partition(shape) => network::partition(world, shape, dice, hold).await,
        Kind::Flapping => network::flapping(world, dice, hold).await,
        Kind::ClientPartition => network::client_partition(world, dice, hold).await,
        Kind::ReceiverPartition => network::receiver_partition(world, hold).await,
        Kind::Loss => network::loss(world, dice, hold).await,
        Kind::Jitter => network::late(world, dice, hold).await,
        Kind::SlowLink => network::slow_link(world, dice, hold).await,
        Kind::ClockJump => clock::jump(world, dice, hold).await,
        Kind::ClockDrift => clock::drift(world, dice, hold).await,
        Kind::ClockDays => clock::days(world, dice, hold).await,
        Kind::Seal => clock::seal(world, dice).await,
        Kind::DiskFull => disk::full(world, dice, hold).await,
        Kind::SlowDisk => disk::slow(world, dice, hold).await,
        Kind::FsyncError => disk::fsync_error(world, dice, hold).await,
        Kind::PowerOne => disk::power_one(world, dice, hold).await,
        Kind::PowerAll => disk::power_all(world, hold).await,
        Kind::Damage(deed) => disk::damage(world, deed, dice).await,
        Kind::Replace => member::replace(world, dice).await,
        Kind::GrowShrink => member::grow_shrink(world, dice).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: Means = Means { images: true, clocks: true, previous: true, nodes: 3, aged: false };

    #[test]
    fn a_seed_always_draws_the_same_and_seeds_differ() {
        let all = possible(ALL);
        assert_eq!(subset(&all, 1), subset(&all, 1));
        assert_ne!(subset(&all, 1), subset(&all, 2));
        assert_eq!(subset(&all, 1).len(), 11);
        let drawn: BTreeSet<Kind> = (0..100).flat_map(|seed| subset(&all, seed)).collect();
        assert_eq!(drawn.len(), all.len(), "every fault comes up");
        let none = Means { images: false, clocks: false, previous: false, nodes: 5, aged: false };
        assert!(possible(none).iter().all(|kind| kind.need() == Need::Nothing));
        let aged = possible(Means { aged: true, ..ALL });
        assert!((0..9).all(|seed| subset(&aged, seed).contains(&Kind::ClockDays)), "an aged cluster knows all that is made for it");
    }

    #[test]
    fn a_fault_that_had_nothing_to_do_gives_way_and_comes_back() {
        let mut dice = StdRng::seed_from_u64(1);
        let mut draw = Draw::new(vec![Kind::Loss, Kind::Jitter, Kind::SlowLink]);
        let idle = draw.next(&mut dice);
        draw.learn(idle, FaultOutcome::Skipped);
        let others = [draw.next(&mut dice), draw.next(&mut dice)];
        assert!(!others.contains(&idle));
        draw.learn(others[0], FaultOutcome::Seen);
        assert_eq!(draw.next(&mut dice), idle, "the only one that has not been seen");
    }

    #[test]
    fn a_kind_that_is_named_twice_can_have_nothing_to_do() {
        let mut draw = Draw::new(vec![Kind::Loss, Kind::Loss]);
        for _ in 0..9 {
            assert_eq!(draw.next(&mut StdRng::seed_from_u64(1)), Kind::Loss);
            draw.learn(Kind::Loss, FaultOutcome::Skipped);
        }
    }

    #[test]
    fn a_kind_without_any_effect_leaves_a_doubt_and_a_single_miss_does_not() {
        let stroke = |nemesis: &str, effect| Stroke { nemesis: nemesis.into(), begin_ns: 0, end_ns: 0, effect, note: String::new() };
        assert!(
            doubts(&[stroke("loss", FaultOutcome::Unproven), stroke("loss", FaultOutcome::Seen), stroke("seal", FaultOutcome::Skipped)])
                .is_empty()
        );
        assert_eq!(doubts(&[stroke("loss", FaultOutcome::Unproven), stroke("seal", FaultOutcome::Seen)]).len(), 1);
        assert_eq!(doubts(&[stroke("seal", FaultOutcome::Seen), stroke("seal", FaultOutcome::Failed)]).len(), 1);
        assert_eq!(doubts(&[stroke("seal", FaultOutcome::Skipped)]), ["no fault took effect"]);
    }
}
