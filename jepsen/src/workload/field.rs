//! The state that the workloads of a run share: the nodes, the history and its clock.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rand::RngExt;
use rand::rngs::StdRng;

use crate::checker::logs::Named;
use crate::client::{Answer, Client};
use crate::history::{Action, Lifetime, Operation, Outcome};
use crate::wait;

/// How long a client avoids a node that failed it, as a load balancer does.
const SHUNNED_FOR: Duration = Duration::from_secs(3);

/// Where the timestamps of loads begin, before now: so far back that no jump of a clock by hours puts them
/// into the future.
const START_BEFORE_NOW_MS: i64 = 24 * 3_600_000;

/// In this time every load has written to all its shards, as long as there are no faults.
const SETTLING: Duration = Duration::from_secs(4);

/// Below this many samples per second, all workloads slow down in proportion.
const FULL_SPEED_RATE: f64 = 4000.0;
/// Even then each client sends several requests during a fault.
const SLOWDOWN_MAX: f64 = 10.0;

/// What time it is for the cluster, and how long it keeps samples.
#[derive(Clone, Copy, Debug, Default)]
pub struct Times {
    /// The cluster's clocks are so far ahead of the machine's.
    pub ahead_ms: i64,
    /// `None`: for longer than any run.
    pub retention_ms: Option<i64>,
}

/// Shared by all loads.
pub struct Field {
    targets: RwLock<Vec<(u64, Client)>>,
    times: Times,
    slowdown: f64,
    /// The cluster's time when the record began.
    wall_ms: i64,
    began: Instant,
    stop: AtomicBool,
    operations: Mutex<Vec<Operation>>,
    /// Writes of any load that were acknowledged, and samples in them.
    acknowledged: AtomicU64,
    samples: AtomicU64,
    entries: Mutex<NamedEntries>,
    /// Shards that loads write to all the time.
    busy: Mutex<BTreeSet<u64>>,
}

/// Entries of the Raft logs that acknowledgements named, and responses that contradict each other.
#[derive(Clone, Debug, Default)]
pub struct NamedEntries {
    pub terms: Named,
    pub contradictions: Vec<String>,
}

impl NamedEntries {
    /// Records the header `X-Tern-Log` of a response (`SHARD/TERM/INDEX …`), and returns the shards.
    fn take(&mut self, header: &str) -> Vec<u64> {
        let mut shards = Vec::new();
        for entry in header.split_ascii_whitespace() {
            let numbers: Vec<u64> = entry.split('/').filter_map(|number| number.parse().ok()).collect();
            let [shard, term, index] = numbers[..] else {
                self.contradictions.push(format!("an answer names the entry {entry:?}"));
                continue;
            };
            shards.push(shard);
            // Group 0 is not a shard's.
            let known = *self.terms.entry((shard + 1, index)).or_insert(term);
            if known != term {
                self.contradictions.push(format!("entry {index} of shard {shard} was acknowledged in term {known} and in term {term}"));
            }
        }
        shards
    }
}

fn machine_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64)
}

impl Field {
    pub fn new(targets: Vec<(u64, Client)>, times: Times) -> Arc<Field> {
        Field::with_rate(targets, times, FULL_SPEED_RATE)
    }

    /// For a run whose streams write `rate` samples per second.
    pub fn with_rate(targets: Vec<(u64, Client)>, times: Times, rate: f64) -> Arc<Field> {
        Arc::new(Field {
            targets: RwLock::new(targets),
            times,
            slowdown: (FULL_SPEED_RATE / rate).clamp(1.0, SLOWDOWN_MAX),
            wall_ms: machine_ms() + times.ahead_ms,
            began: Instant::now(),
            stop: AtomicBool::new(false),
            operations: Mutex::default(),
            acknowledged: AtomicU64::new(0),
            samples: AtomicU64::new(0),
            entries: Mutex::default(),
            busy: Mutex::default(),
        })
    }

    /// Members have changed.
    pub fn set_targets(&self, targets: Vec<(u64, Client)>) {
        *self.targets.write().unwrap_or_else(PoisonError::into_inner) = targets;
    }

    pub fn targets(&self) -> Vec<(u64, Client)> {
        self.targets.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Nanoseconds since the start, on the clock of the record.
    pub fn now_ns(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }

    /// How long samples live, if they expire within a run.
    pub fn retention_ms(&self) -> Option<i64> {
        self.times.retention_ms
    }

    /// The right time in the cluster.
    pub fn wall_ms(&self) -> i64 {
        self.wall_at(self.now_ns())
    }

    /// The same at a moment of the record.
    pub fn wall_at(&self, at_ns: u64) -> i64 {
        self.wall_ms + (at_ns / 1_000_000) as i64
    }

    /// What the machine's clock says now, as the cluster's would. [`Field::wall_ms`] does not follow it when it is corrected.
    pub fn clock_ms(&self) -> i64 {
        machine_ms() + self.times.ahead_ms
    }

    /// Where the timestamps of a load begin whose samples shall not expire while it looks at them: a whole
    /// second.
    pub fn start_ms(&self) -> i64 {
        let age_ms = self.times.retention_ms.map_or(START_BEFORE_NOW_MS, |retention_ms| retention_ms / 3);
        (self.wall_ms() - age_ms) / 1000 * 1000
    }

    /// The least number that such a load may write next.
    pub fn floor(&self, start_ms: i64, step_ms: i64) -> u64 {
        let age_ms = self.times.retention_ms.map(|retention_ms| retention_ms * 2 / 3);
        age_ms.map_or(0, |age_ms| u64::try_from((self.wall_ms() - age_ms - start_ms) / step_ms).unwrap_or(0))
    }

    /// The lifetime of samples that begin there, if they expire within a run.
    pub fn lifetime(&self, start_ms: i64, step_ms: i64) -> Option<Lifetime> {
        Some(Lifetime { start_ms, step_ms, wall_ms: self.wall_ms, retention_ms: self.times.retention_ms? })
    }

    pub fn record(&self, process: u64, node: u64, invoke_ns: u64, action: Action) {
        let operation = Operation { process, node, invoke_ns, complete_ns: self.now_ns(), action };
        self.operations.lock().unwrap_or_else(PoisonError::into_inner).push(operation);
    }

    /// Calls `read` with the operations recorded so far.
    pub fn with_operations<T>(&self, read: impl FnOnce(&[Operation]) -> T) -> T {
        read(&self.operations.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub fn take_operations(&self) -> Vec<Operation> {
        std::mem::take(&mut *self.operations.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub fn count_acknowledged(&self, samples: u64) {
        self.acknowledged.fetch_add(1, Ordering::Relaxed);
        self.samples.fetch_add(samples, Ordering::Relaxed);
    }

    /// (writes, samples) acknowledged so far.
    pub fn acknowledged(&self) -> (u64, u64) {
        (self.acknowledged.load(Ordering::Relaxed), self.samples.load(Ordering::Relaxed))
    }

    /// What an acknowledgement said about the logs. Returns the shards that it names.
    pub fn name_entries(&self, answer: &Answer) -> Vec<u64> {
        let Some(header) = answer.header("x-tern-log") else { return Vec::new() };
        self.entries.lock().unwrap_or_else(PoisonError::into_inner).take(header)
    }

    /// A load writes to these shards and will go on doing so.
    pub fn occupy(&self, shards: &[u64]) {
        self.busy.lock().unwrap_or_else(PoisonError::into_inner).extend(shards);
    }

    /// Waits, so that the other workloads find their shards before an idle one is chosen.
    pub async fn let_others_settle(&self) {
        self.pause(SETTLING).await;
    }

    /// Takes a shard that no load writes to.
    pub fn take_idle(&self, shard: u64) -> bool {
        self.busy.lock().unwrap_or_else(PoisonError::into_inner).insert(shard)
    }

    /// How many recorded operations are like this.
    pub fn count(&self, is_wanted: impl Fn(&Action) -> bool) -> usize {
        let operations = self.operations.lock().unwrap_or_else(PoisonError::into_inner);
        operations.iter().filter(|operation| is_wanted(&operation.action)).count()
    }

    pub fn named_entries(&self) -> NamedEntries {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    pub fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// The factor by which a low rate stretches the intervals between requests. It is 1 until all workloads have found their shards.
    pub fn slowdown(&self) -> f64 {
        if self.began.elapsed() < SETTLING { 1.0 } else { self.slowdown }
    }

    /// Pauses between two requests of a client; `interval` applies at full speed.
    pub async fn throttle(&self, interval: Duration) {
        self.pause(interval.mul_f64(self.slowdown())).await;
    }

    /// Sleeps in short pieces, so that a stop is noticed.
    pub async fn pause(&self, pause: Duration) {
        let until = Instant::now() + pause;
        while !self.is_stopped() {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return;
            }
            wait::pace(left.min(Duration::from_millis(200))).await;
        }
    }

    /// Retries something that may fail while the cluster recovers, such as the final reads.
    pub async fn insist<T, F, R>(&self, what: &str, limit: Duration, attempt: F) -> anyhow::Result<T>
    where
        F: Fn() -> R,
        R: Future<Output = anyhow::Result<T>>,
    {
        Ok(wait::until(what, limit, || async { attempt().await.map_err(|error| format!("{error:#}")) }).await?)
    }
}

/// A client's choice of nodes: any, but not those that failed it a moment ago.
#[derive(Default)]
pub struct Chooser {
    shunned: Vec<(u64, Instant)>,
}

impl Chooser {
    pub fn choose(&mut self, field: &Field, dice: &mut StdRng) -> Option<(u64, Client)> {
        let now = Instant::now();
        self.shunned.retain(|(_, until)| *until > now);
        let targets = field.targets();
        let liked: Vec<&(u64, Client)> =
            targets.iter().filter(|(node, _)| self.shunned.iter().all(|(shunned, _)| shunned != node)).collect();
        match liked.is_empty() {
            false => Some(liked[dice.random_range(0..liked.len())].clone()),
            true if targets.is_empty() => None,
            true => Some(targets[dice.random_range(0..targets.len())].clone()),
        }
    }

    pub fn learn(&mut self, node: u64, outcome: Outcome) {
        if outcome != Outcome::Ok {
            self.shunned.push((node, Instant::now() + SHUNNED_FOR));
        }
    }
}
