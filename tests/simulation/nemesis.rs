//! The nemesis: starts and ends faults by the seed's plan.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::matcher::Matcher;
use parking_lot::Mutex;
use proto::raft as wire;
use proto::raft::admin_client::AdminClient;
use raft::runtime;
use storage::batch::{BatchBuilder, ConflictPolicy};
use storage::{Deletion, Syncs};
use tokio::time::Instant;

use crate::cluster::{Cluster, Handling};
use crate::host::DiskSpeed;
use crate::machine::Machine;
use crate::network::MachineId;
use crate::oracle::Oracle;
use crate::plan::{Faults, Plan};
use crate::randomness::Chance;
use crate::reachable::Reachable;
use crate::trace::tell;

/// A pair of machines: from, to.
type Links = BTreeSet<(MachineId, MachineId)>;

const ORDER_PATIENCE: Duration = Duration::from_secs(3);
/// A day of a holiday lasts so long,
const DAY_LENGTH: Duration = Duration::from_millis(700);
/// and lets the clocks go on by this: less than what the cluster takes for a jump.
const LEAP: Duration = Duration::from_secs(20 * 3600);
/// On long holidays everything is deleted when so many days are left, and when as many have passed: longer than any call takes.
const DELETION_DAY: u64 = 6;

/// See the module's story.
pub struct Nemesis {
    chance: Chance,
    oracle: Arc<Mutex<Oracle>>,
    faults: Faults,
    usual: DiskSpeed,
    cut_until: Option<Instant>,
    paused_until: BTreeMap<MachineId, Instant>,
    slow_until: BTreeMap<MachineId, Instant>,
    /// Machines whose disk lies, and when their power goes.
    lying_until: BTreeMap<MachineId, Instant>,
    holiday: Option<Holiday>,
    /// The machine whose clock is wrong; one at a time, so never a majority.
    wrong_until: BTreeMap<MachineId, Instant>,
    /// Machines whose files can be read again when they have started anew.
    spoilt_until: BTreeMap<MachineId, Instant>,
    /// Machines that harbour damage nobody may have noticed, and when they read everything for its checksums.
    scrub_at: BTreeMap<MachineId, Instant>,
}

/// Days in which nobody writes.
struct Holiday {
    days: u64,
    days_left: u64,
    next_at: Instant,
}

impl Nemesis {
    pub fn new(plan: &Plan, usual: DiskSpeed, oracle: Arc<Mutex<Oracle>>, chance: Chance) -> Self {
        Self {
            chance,
            oracle,
            faults: plan.faults.clone(),
            usual,
            cut_until: None,
            paused_until: BTreeMap::new(),
            slow_until: BTreeMap::new(),
            lying_until: BTreeMap::new(),
            holiday: None,
            wrong_until: BTreeMap::new(),
            spoilt_until: BTreeMap::new(),
            scrub_at: BTreeMap::new(),
        }
    }

    /// Ends what is due and begins what the plan says.
    pub fn look(&mut self, cluster: &mut Cluster) {
        self.end(cluster, Instant::now());
        let Faults { crash, crash_all, partition, pause, slow_disk, sync_error, lying_disk, transfer, seal, replace, .. } = self.faults;
        let Faults { holiday, wrong_clock, spoil, .. } = self.faults;
        if self.chance.per_mille(crash) {
            self.crash(cluster);
        }
        if self.chance.per_mille(crash_all) {
            cluster.running().into_iter().for_each(|id| cluster.crash(id, self.chance.milliseconds(100, 2_000)));
        }
        if self.cut_until.is_none() && self.chance.per_mille(partition) {
            self.cut(cluster);
        }
        if self.chance.per_mille(pause) {
            self.pause(cluster);
        }
        if self.chance.per_mille(slow_disk) {
            self.slow(cluster);
        }
        if self.chance.per_mille(sync_error) {
            self.spoil_syncs(cluster, Syncs::Failing);
        }
        if self.chance.per_mille(lying_disk) && cluster.can_lose() {
            self.spoil_syncs(cluster, Syncs::Pretended);
        }
        if self.chance.per_mille(transfer) {
            self.transfer(cluster);
        }
        if self.chance.per_mille(seal) {
            self.seal(cluster);
        }
        if self.chance.per_mille(replace) && cluster.can_lose() {
            self.replace(cluster);
        }
        if self.holiday.is_none() && self.chance.per_mille(holiday) {
            self.begin_holiday(cluster);
        }
        if self.wrong_until.is_empty() && self.chance.per_mille(wrong_clock) {
            self.set_clock_wrong(cluster);
        }
        if self.spoilt_until.is_empty() && self.chance.per_mille(spoil) && cluster.can_lose() {
            self.spoil(cluster);
        }
    }

    /// Peace: everything that was begun ends.
    pub fn stop(&mut self, cluster: &mut Cluster) {
        let harm = [&mut self.paused_until, &mut self.slow_until, &mut self.lying_until, &mut self.wrong_until, &mut self.spoilt_until];
        for until in harm.into_iter().chain([&mut self.scrub_at]) {
            until.values_mut().for_each(|until| *until = Instant::now());
        }
        self.cut_until = self.cut_until.map(|_| Instant::now());
        self.end_holiday(cluster);
        self.end(cluster, Instant::now());
    }

    fn end(&mut self, cluster: &mut Cluster, now: Instant) {
        if self.cut_until.is_some_and(|until| until <= now) {
            self.cut_until = None;
            tell!(cluster.environment.trace, "the network is whole");
            cluster.environment.network.set_cut(Links::new());
        }
        for id in due(&mut self.paused_until, now) {
            tell!(cluster.environment.trace, "machine {id} goes on");
            if let Some(process) = cluster.machines.get(&id).and_then(Machine::process) {
                process.resume();
            }
        }
        for id in due(&mut self.slow_until, now) {
            if let Some(process) = cluster.machines.get(&id).and_then(Machine::process) {
                process.set_speed(self.usual);
            }
        }
        for id in due(&mut self.lying_until, now) {
            cluster.crash(id, self.chance.milliseconds(50, 1_000));
        }
        for id in due(&mut self.wrong_until, now) {
            tell!(cluster.environment.trace, "machine {id} has the right time again");
            cluster.environment.calendar.set_wrong(id, 0);
        }
        for id in due(&mut self.spoilt_until, now) {
            cluster.crash(id, self.chance.milliseconds(50, 1_000));
        }
        for id in due(&mut self.scrub_at, now) {
            self.scrub(cluster, id);
        }
        self.go_on_holiday(cluster, now);
    }

    /// As every node does from time to time. One that is not up does it later.
    fn scrub(&mut self, cluster: &Cluster, id: MachineId) {
        let Some(machine) = cluster.machines.get(&id).filter(|machine| machine.disks.state.is_spoilt()) else { return };
        self.scrub_at.insert(id, Instant::now() + self.chance.milliseconds(500, 4_000));
        let (Some(process), Some(started)) = (machine.process(), machine.started()) else { return };
        let (engine, trace) = (Arc::clone(&started.engine), cluster.environment.trace.clone());
        runtime::spawn_on(&process.host(), async move {
            let scrubbed = engine.scrub(&mut |_| true);
            tell!(trace, "machine {id} reads everything: {scrubbed:?}, damaged: {:?}", engine.damaged_shards().keys());
        });
    }

    /// A victim; half of the time one that leads something.
    fn victim(&mut self, cluster: &Cluster) -> Option<MachineId> {
        let leaders: Vec<MachineId> = cluster.leaders().into_iter().collect();
        match leaders.is_empty() || self.chance.per_mille(500) {
            true => self.chance.pick(&cluster.running()).copied(),
            false => self.chance.pick(&leaders).copied(),
        }
    }

    fn crash(&mut self, cluster: &mut Cluster) {
        if let Some(id) = self.victim(cluster) {
            cluster.crash(id, self.chance.milliseconds(50, 4_000));
        }
    }

    fn cut(&mut self, cluster: &mut Cluster) {
        let all: Vec<MachineId> = cluster.machines.keys().copied().collect();
        let Some(victim) = self.victim(cluster) else { return };
        let others: Vec<MachineId> = all.iter().copied().filter(|id| *id != victim).collect();
        let both = |from: &[MachineId], to: &[MachineId]| -> Links {
            from.iter().flat_map(|&a| to.iter().flat_map(move |&b| [(a, b), (b, a)])).collect()
        };
        let (shape, links): (_, Links) = match self.chance.below(6) {
            0 => ("cut off", both(&[victim], &others)),
            1 => ("cannot hear", others.iter().map(|&other| (other, victim)).collect()),
            2 => ("cannot speak", others.iter().map(|&other| (victim, other)).collect()),
            3 => {
                let side: Vec<MachineId> = all.iter().copied().filter(|_| self.chance.per_mille(500)).collect();
                let rest: Vec<MachineId> = all.iter().copied().filter(|id| !side.contains(id)).collect();
                ("in two parts", both(&side, &rest))
            }
            4 => ("a bridge between the others", others.iter().flat_map(|a| both(&[*a], &others)).filter(|(a, b)| a != b).collect()),
            _ => {
                let pairs = all.iter().flat_map(|&a| all.iter().map(move |&b| (a, b)));
                ("with holes", pairs.filter(|(a, b)| a != b && self.chance.per_mille(300)).collect())
            }
        };
        let lasts = self.chance.milliseconds(200, 6_000);
        tell!(cluster.environment.trace, "machine {victim} {shape}: {links:?} cut for {} ms", lasts.as_millis());
        self.cut_until = Some(Instant::now() + lasts);
        cluster.environment.network.set_cut(links);
    }

    fn pause(&mut self, cluster: &Cluster) {
        let Some(id) = self.victim(cluster) else { return };
        let lasts = self.chance.milliseconds(100, 3_000);
        if let Some(process) = cluster.machines.get(&id).and_then(Machine::process) {
            tell!(cluster.environment.trace, "machine {id} stands still for {} ms", lasts.as_millis());
            process.pause();
            self.paused_until.insert(id, Instant::now() + lasts);
        }
    }

    fn slow(&mut self, cluster: &Cluster) {
        let Some(id) = self.victim(cluster) else { return };
        let (sync_max, work_max) = (self.chance.milliseconds(20, 800), self.chance.milliseconds(20, 800));
        if let Some(process) = cluster.machines.get(&id).and_then(Machine::process) {
            tell!(cluster.environment.trace, "machine {id} has a slow disk: {} ms", sync_max.as_millis());
            process.set_speed(DiskSpeed { sync_max, work_max });
            self.slow_until.insert(id, Instant::now() + self.chance.milliseconds(500, 5_000));
        }
    }

    fn spoil_syncs(&mut self, cluster: &mut Cluster, syncs: Syncs) {
        let Some(id) = self.victim(cluster) else { return };
        let Some(machine) = cluster.machines.get_mut(&id).filter(|machine| !machine.is_doubtful) else { return };
        tell!(cluster.environment.trace, "machine {id}: syncs are {syncs:?}");
        machine.set_syncs(syncs);
        if syncs == Syncs::Pretended {
            self.lying_until.insert(id, Instant::now() + self.chance.milliseconds(100, 2_000));
        }
    }

    /// An operator has a leader hand over.
    fn transfer(&mut self, cluster: &Cluster) {
        let groups = cluster.machines.values().find_map(Machine::started).map_or(0, |started| started.node.status().groups.len());
        let up: Vec<(MachineId, u64)> = cluster.up().map(|(machine, started)| (machine.id, started.node.id())).collect();
        let (Some(&(asked, _)), Some(&(_, to))) = (self.chance.pick(&up), self.chance.pick(&up)) else { return };
        let group = self.chance.below(groups) as u64;
        let link = cluster.environment.network.dial_as_operator(&Machine::address(asked).to_string());
        let trace = cluster.environment.trace.clone();
        tokio::spawn(async move {
            let mut admin = AdminClient::new(link);
            let request = admin.transfer_group(wire::TransferGroupRequest { group, to });
            let answer = tokio::time::timeout(ORDER_PATIENCE, request).await;
            let answer = answer.map(|answer| answer.map(|_| ()).map_err(|status| status.message().to_owned()));
            tell!(trace, "group {group} to node {to}: {answer:?}");
        });
    }

    fn seal(&mut self, cluster: &Cluster) {
        let reachable: Vec<Reachable> = cluster.directory.lock().values().cloned().collect();
        let Some(at) = self.chance.pick(&reachable).cloned() else { return };
        let trace = cluster.environment.trace.clone();
        runtime::spawn_on(&at.host, async move {
            let node = Arc::clone(&at.node);
            let sealed = at.node.seal_all().await;
            tell!(trace, "node {} seals: {}", node.id(), sealed.map_or_else(|error| error.to_string(), |()| "done".to_owned()));
        });
    }

    /// Several days pass, one after the other, so that the cluster can follow.
    fn begin_holiday(&mut self, cluster: &Cluster) {
        let days = self.chance.between(1, 2 * DELETION_DAY);
        tell!(cluster.environment.trace, "nobody writes for {days} days");
        cluster.environment.calendar.set_quiet(true);
        self.holiday = Some(Holiday { days, days_left: days, next_at: Instant::now() + DAY_LENGTH });
    }

    fn go_on_holiday(&mut self, cluster: &Cluster, now: Instant) {
        let Some(holiday) = self.holiday.as_mut().filter(|holiday| holiday.next_at <= now) else { return };
        holiday.next_at = now + DAY_LENGTH;
        match holiday.days_left.checked_sub(1) {
            Some(left) => {
                let is_long = holiday.days >= 2 * DELETION_DAY - 1;
                holiday.days_left = left;
                cluster.environment.calendar.leap(LEAP);
                if is_long && left == DELETION_DAY {
                    self.delete_everything(cluster);
                }
            }
            None => self.end_holiday(cluster),
        }
    }

    /// No write is under way any more, and none will be before the deletion is over.
    fn delete_everything(&mut self, cluster: &Cluster) {
        let reachable: Vec<Reachable> = cluster.directory.lock().values().cloned().collect();
        let Some(through) = self.chance.pick(&reachable).cloned() else { return };
        for shard in 0..through.node.shard_map().shard_count() {
            self.oracle.lock().deletes(shard);
            let (trace, node) = (cluster.environment.trace.clone(), Arc::clone(&through.node));
            runtime::spawn_on(&through.host, async move {
                let mut batch = BatchBuilder::new(ConflictPolicy::LastWriteWins);
                let matchers = vec![Matcher::equal("__name__", "m")];
                batch.push_deletion(&Deletion { matchers, start_ms: i64::MIN, end_ms: i64::MAX });
                let deleted = node.write(shard, batch.encode().into(), Instant::now() + ORDER_PATIENCE).await;
                tell!(trace, "everything in shard {shard} is deleted: {:?}", deleted.map(|written| written.outcome));
            });
        }
    }

    /// Whether a deletion may be under way: it would take what clients write when they are back.
    pub fn may_be_deleting(&self) -> bool {
        self.holiday.as_ref().is_some_and(|holiday| holiday.days >= 2 * DELETION_DAY - 1 && holiday.days_left <= DELETION_DAY)
    }

    fn end_holiday(&mut self, cluster: &Cluster) {
        if self.holiday.take().is_some() {
            tell!(cluster.environment.trace, "everybody is back");
            cluster.environment.calendar.set_quiet(false);
        }
    }

    fn set_clock_wrong(&mut self, cluster: &Cluster) {
        let Some(id) = self.victim(cluster) else { return };
        let days = self.chance.between(1, 400) as i64;
        let by_ms = if self.chance.per_mille(700) { days } else { -days } * 24 * 3_600_000;
        tell!(cluster.environment.trace, "machine {id} has a clock that is wrong by {} days", by_ms / 24 / 3_600_000);
        cluster.environment.calendar.set_wrong(id, by_ms);
        self.wrong_until.insert(id, Instant::now() + self.chance.milliseconds(500, 8_000));
    }

    /// One cause for all machines passes by; a single machine's files stay as they are.
    fn spoil(&mut self, cluster: &Cluster) {
        let is_everywhere = self.chance.per_mille(500);
        let victims = if is_everywhere { cluster.running() } else { self.victim(cluster).into_iter().collect() };
        tell!(cluster.environment.trace, "machines {victims:?} cannot read what they have sealed");
        for id in victims {
            if let Some(machine) = cluster.machines.get(&id) {
                machine.spoil_image(is_everywhere);
            }
            let until = Instant::now() + self.chance.milliseconds(500, 4_000);
            match is_everywhere {
                true => self.spoilt_until.insert(id, until),
                false => self.scrub_at.insert(id, until),
            };
        }
    }

    fn replace(&mut self, cluster: &mut Cluster) {
        let up: Vec<MachineId> = cluster.up().map(|(machine, _)| machine.id).collect();
        let Some(&id) = self.chance.pick(&up) else { return };
        let handling = if self.chance.per_mille(500) { Handling::RestartFirst } else { Handling::Replace };
        cluster.lose(id, handling);
    }
}

fn due(until: &mut BTreeMap<MachineId, Instant>, now: Instant) -> Vec<MachineId> {
    let due: Vec<MachineId> = until.iter().filter(|(_, until)| **until <= now).map(|(id, _)| *id).collect();
    due.iter().for_each(|id| {
        until.remove(id);
    });
    due
}
