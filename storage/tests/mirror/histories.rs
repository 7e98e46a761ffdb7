//! Random histories of one replica that is sealed and exported, and crashes in the middle of that, beside one that only applies. Both must
//! return the same outcomes and hold the same data.

use std::collections::BTreeMap;

use bytes::Bytes;
use model::matcher::{MatchOp, Matcher};
use model::sample::STALE_MARKER_BITS;
use tern_storage::batch::{BatchBuilder, Command, ConflictPolicy, SeriesRemoval};
use tern_storage::{Exemplar, Frozen, SeriesId, SnapshotReader, UNKNOWN_SERIES};

use crate::replicas::{Replica, canonical, command, deletion, payload, removal};
use crate::steps::BASE_MS;
use crate::world::DAY_MS;

const NAMES: [&str; 6] = ["a", "b", "cc", "dd", "eee", "fff"];
/// Histories for each plan.
const HISTORIES: u64 = 600;

struct Dice(u64);

impl Dice {
    fn roll(&mut self, sides: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % sides
    }
}

#[derive(Clone, Copy, Debug)]
struct Plan {
    rejects: bool,
    dies_in_seal: bool,
    exemplars: bool,
    /// Days are rolled up: at once by the replica that only applies, and at any time by the other.
    rolls_up: bool,
}

/// A snapshot on its way, and the marker behind which its log begins.
struct Export {
    reader: SnapshotReader,
    frames: Vec<Bytes>,
    marker: usize,
}

struct History {
    plan: Plan,
    dice: Dice,
    node: Replica,
    other: Replica,
    /// Numbers as a gateway remembers them.
    cache: BTreeMap<&'static str, SeriesId>,
    announced: (u64, Vec<SeriesId>),
    export: Option<Export>,
    /// A seal that has begun, and its marker.
    frozen: Option<(Frozen, usize)>,
    trace: Vec<String>,
}

fn all() -> Matcher {
    Matcher::new(MatchOp::Regex, "job", ".+").unwrap()
}

impl History {
    fn new(seed: u64, plan: Plan) -> Self {
        let mut dice = Dice(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
        for _ in 0..5 {
            dice.roll(2);
        }
        let (node, other) = (Replica::new(), Replica::new());
        Self { plan, dice, node, other, cache: BTreeMap::new(), announced: (0, Vec::new()), export: None, frozen: None, trace: Vec::new() }
    }

    fn run(&mut self) -> Result<(), String> {
        let mut forced: Vec<u64> = Vec::new();
        for _ in 0..5 + self.dice.roll(if self.plan.rolls_up { 120 } else { 40 }) {
            let entry = match forced.pop().unwrap_or_else(|| self.dice.roll(34)) {
                0..=8 => self.write(),
                9..=11 => self.delete(),
                24..=26 if self.plan.rolls_up => self.order_roll_up(),
                24..=28 => self.write(),
                12 | 13 => self.announce(),
                14 | 15 => self.remove(),
                // What is empty then can be removed.
                22 | 23 => {
                    forced = vec![14, 12];
                    self.trace.push("delete everything".into());
                    deletion(all(), i64::MIN, i64::MAX)
                }
                step => {
                    self.hurt(step)?;
                    continue;
                }
            };
            self.apply(&entry)?;
        }
        self.compare()
    }

    /// Close to others, on both sides of the borders of days, hours and five minutes.
    fn time(&mut self) -> i64 {
        let offset = if self.plan.rolls_up { [0, 300_000, 3_600_000][self.dice.roll(3) as usize] - 1 } else { 0 };
        BASE_MS - self.dice.roll(3) as i64 * DAY_MS + offset + self.dice.roll(4) as i64
    }

    fn order_roll_up(&mut self) -> Bytes {
        let day = self.time().div_euclid(DAY_MS);
        self.trace.push(format!("order to roll up the day from {}", day * DAY_MS - BASE_MS));
        command(&Command::RollUp { now_ms: BASE_MS, days: vec![day], finest: Some(tern_storage::rollup::Resolution::FiveMinutes) })
    }

    fn write(&mut self) -> Bytes {
        let policy = match self.dice.roll(4) {
            0 | 1 if self.plan.rejects => ConflictPolicy::Reject,
            2 if self.plan.rejects => ConflictPolicy::OnlyNewest,
            _ => ConflictPolicy::LastWriteWins,
        };
        let mut builder = BatchBuilder::new(policy);
        let mut text = format!("write {policy:?}");
        for _ in 0..=self.dice.roll(3) {
            let name = NAMES[self.dice.roll(6) as usize];
            let time = self.time();
            if policy == ConflictPolicy::Reject {
                let replica = self.dice.roll(3) as u32;
                builder.set_ha_replica(replica, 4);
                text += &format!(" replica {replica}:");
            }
            let value = if self.dice.roll(8) == 0 { f64::from_bits(STALE_MARKER_BITS) } else { self.dice.roll(3) as f64 };
            text += &format!(" {name}@{}={value}", time - BASE_MS);
            let known = self.cache.get(name).copied();
            if let Some(id) = known.filter(|_| self.dice.roll(3) > 0) {
                builder.push(id, time, value);
                text += &format!("#{id}");
                continue;
            }
            let defined = builder.push_new(&canonical(name), time, value);
            if self.plan.exemplars && self.dice.roll(2) == 0 {
                let labels = vec![("t".into(), self.dice.roll(100).to_string())];
                builder.push_defined_exemplar(defined, &Exemplar { timestamp_ms: time, value, labels });
                text += "+exemplar";
            }
        }
        self.trace.push(text);
        payload(builder)
    }

    fn delete(&mut self) -> Bytes {
        let matcher = if self.dice.roll(2) == 0 { all() } else { Matcher::equal("job", NAMES[self.dice.roll(6) as usize]) };
        let day = BASE_MS.div_euclid(DAY_MS) * DAY_MS - self.dice.roll(3) as i64 * DAY_MS;
        let (start, end) = match self.dice.roll(6) {
            0 => (i64::MIN, i64::MAX),
            2 => (day, day + DAY_MS - 1),
            _ => {
                let start = self.time();
                (start, start + [0, 1, 300_000, DAY_MS][self.dice.roll(4) as usize])
            }
        };
        self.trace.push(format!("delete {} {}..{}", matcher.value, start.saturating_sub(BASE_MS), end.saturating_sub(BASE_MS)));
        deletion(matcher, start, end)
    }

    /// Either replica may lead.
    fn without_samples(&mut self, among: Option<&[SeriesId]>) -> Vec<SeriesId> {
        let leader = if self.dice.roll(2) == 0 { &self.node } else { &self.other };
        leader.shard().series_without_samples(among, 10)
    }

    fn announce(&mut self) -> Bytes {
        self.announced = (self.announced.0 + 1, self.without_samples(None));
        self.trace.push(format!("announce {:?}", self.announced));
        removal(&SeriesRemoval::Announce { token: self.announced.0, series: self.announced.1.clone() })
    }

    fn remove(&mut self) -> Bytes {
        let announced = self.announced.1.clone();
        let series = self.without_samples(Some(&announced));
        self.trace.push(format!("remove {series:?}"));
        removal(&SeriesRemoval::Remove { token: self.announced.0, series })
    }

    /// The faults and background work that happen only to the first replica.
    fn hurt(&mut self, step: u64) -> Result<(), String> {
        match step {
            16 => {
                self.trace.push("seal".into());
                self.node.seal();
                Ok(())
            }
            17 => {
                self.trace.push("persist without a marker, die".into());
                (self.export, self.frozen) = (None, None);
                if let Some(frozen) = self.node.shard().freeze() {
                    frozen.persist().unwrap();
                }
                self.node.restart(|_| 0);
                self.compare()
            }
            18 if self.plan.dies_in_seal => {
                let kept = self.dice.roll(4) as usize;
                self.trace.push(format!("die in a seal, {kept} batches of records survive"));
                (self.export, self.frozen) = (None, None);
                self.node.die_in_seal(|batches| batches.min(kept));
                self.compare()
            }
            19 => {
                self.trace.push("shrink".into());
                self.node.shard().shrink_index();
                Ok(())
            }
            29..=31 => {
                self.work_in_background(step);
                Ok(())
            }
            _ => self.go_on_exporting(),
        }
    }

    fn work_in_background(&mut self, step: u64) {
        let shard = self.node.shard();
        if step == 29 {
            let series_left = std::cell::Cell::new(self.dice.roll(8) as i64);
            let rolled = self.node.engine().roll_up(0, &|| series_left.replace(series_left.get() - 1) > 0);
            self.trace.push(format!("roll up: {rolled:?}"));
        } else if step == 30 {
            self.trace.push("compact".into());
            for table in shard.tables() {
                shard.compact(table.start_ms.div_euclid(tern_storage::keys::BUCKET_MS)).unwrap();
                if table.seal % 2 == 0 {
                    shard.compact_day(table.start_ms.div_euclid(DAY_MS), &|| true).unwrap();
                }
            }
        } else if let Some((frozen, marker)) = self.frozen.take() {
            self.trace.push("the seal ends, and the log is purged".into());
            frozen.persist().unwrap();
            shard.release(frozen);
            shard.purge_journal(marker as u64);
            self.node.marker = self.node.marker.max(marker);
        } else {
            self.trace.push("a seal begins".into());
            self.frozen = shard.freeze().map(|frozen| (frozen, self.node.log.len()));
        }
    }

    fn go_on_exporting(&mut self) -> Result<(), String> {
        let Some(mut export) = self.export.take() else {
            self.trace.push(format!("export with marker {}", self.node.marker));
            self.export = Some(Export { reader: self.node.shard().export().unwrap(), frames: Vec::new(), marker: self.node.marker });
            return Ok(());
        };
        for _ in 0..1 + self.dice.roll(4) {
            let frame = match export.reader.next_frame() {
                Err(tern_storage::StorageError::Refused(_)) if self.plan.rolls_up => return Ok(()),
                frame => frame.unwrap(),
            };
            if let Some(frame) = frame {
                export.frames.push(frame);
                continue;
            }
            self.trace.push("the snapshot is installed".into());
            self.frozen = None;
            self.node.install(&export.frames, export.marker);
            return self.compare();
        }
        self.export = Some(export);
        Ok(())
    }

    fn samples(&self) -> usize {
        NAMES.iter().map(|name| self.other.samples(name).len()).sum()
    }

    fn apply(&mut self, entry: &Bytes) -> Result<(), String> {
        let before = self.samples();
        let (here, there) = (self.node.apply(entry), self.other.apply(entry));
        self.other.engine().roll_up(0, &|| true).unwrap();
        if here != there {
            return Err(format!("answers {here:?} instead of {there:?}"));
        }
        if self.trace.last().is_some_and(|step| step.starts_with("remove")) && self.samples() != before {
            return Err(format!("{before} samples before the removal, {} behind it", self.samples()));
        }
        let known = NAMES.iter().map(|name| (*name, self.other.id(name))).filter(|(_, id)| *id != UNKNOWN_SERIES);
        self.cache.extend(known);
        Ok(())
    }

    fn compare_digests(&mut self) -> Result<(), String> {
        self.apply(&command(&Command::Digest { series: 0..1000 }))?;
        let [here, there] = [&self.node, &self.other].map(|it| it.shard().digest(it.log.len() as u64, BASE_MS, None).unwrap().unwrap());
        here.difference(&there).map_or(Ok(()), Err)
    }

    fn compare(&mut self) -> Result<(), String> {
        self.compare_digests()?;
        self.node.engine().roll_up(0, &|| true).unwrap();
        self.compare_digests()?;
        let (here, there) = (self.node.shard(), self.other.shard());
        let mut entries = here.journal_purged() + 1..=self.node.log.len() as u64;
        if let Some(index) = entries.find(|index| here.skipped(*index) != there.skipped(*index)) {
            return Err(format!("of entry {index} {:?} was skipped instead of {:?}", here.skipped(index), there.skipped(index)));
        }
        let (node, other) = (&self.node, &self.other);
        for name in NAMES {
            if node.id(name) != other.id(name) {
                return Err(format!("{name} has the number {} instead of {}", node.id(name), other.id(name)));
            }
            let (mine, theirs) = (node.samples(name), other.samples(name));
            if mine != theirs {
                return Err(format!("{name} has {mine:?} instead of {theirs:?}"));
            }
            for (replica, which) in [(other, "that only applies"), (node, "that dies")] {
                if let Some((time, _)) = theirs.iter().find(|(time, _)| !replica.is_found(name, *time)) {
                    return Err(format!("the replica {which} hides {name} at {}", time - BASE_MS));
                }
            }
        }
        let whole = |replica: &Replica| {
            let shard = replica.shard();
            let exemplars: Vec<_> = shard.exemplars(&[vec![all()]], i64::MIN, i64::MAX).collect();
            format!("{:x}, {} series, {exemplars:?}", shard.content_hash(i64::MIN).unwrap(), shard.series_count())
        };
        if whole(node) == whole(other) { Ok(()) } else { Err(format!("{} instead of {}", whole(node), whole(other))) }
    }
}

#[test]
fn a_replica_that_dies_is_like_one_that_only_applies() {
    for (rejects, dies_in_seal, exemplars) in
        [(true, false, false), (false, true, false), (true, true, false), (false, false, true), (false, true, true)]
    {
        for seed in 1..HISTORIES {
            let plan = Plan { rejects, dies_in_seal, exemplars, rolls_up: seed % 2 == 0 };
            let mut history = History::new(seed, plan);
            if let Err(problem) = history.run() {
                panic!("seed {seed}, {plan:?}: {problem}\n    {}", history.trace.join("\n    "));
            }
        }
    }
}
