//! The memory for new series beyond `ingest.series_bytes_max` and `memory_limit`.
//!
//! Series stay for as long as their samples do. If everyone's new series were refused at the limit, one sender could keep all others from
//! writing any for weeks. So each sender gets an hourly allowance from a reserve, which is enough for those that add few.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use storage::labels::{self, SeriesHash, ShardId};

use crate::ingest::origin::{Origins, SenderId};
use crate::system::mutex::Mutex;

const PERIOD: Duration = Duration::from_secs(3600);
/// Further senders get nothing until the period ends. As many again are left for exempt series.
const SENDERS_MAX: usize = 4096;
/// Series that are exempt from the limits need no allowance until this part of the reserve is used. That much counts as used while the
/// process is short of memory, or once a shard's leader has refused the write.
pub const FREE_PART: f64 = 1.0 / 16.0;
/// Other series may take this part.
const ORDINARY_PART: f64 = 2.0 / 3.0;
/// A Kubernetes cluster has one allowance, and each of its namespaces may take that divided by this.
const NAMESPACE_DIVISOR: usize = 4;
/// After a period in which a sender was refused, its allowance is divided by this. Whoever has filled the memory usually keeps sending.
const REFUSED_DIVISOR: usize = 16;

/// A sender, a shard, and whether the series are exempt from the limits. The fullest shard decides how much of the reserve is used, so
/// each has an equal part of a sender's allowance.
type Key = (u64, ShardId, bool);

#[derive(Default)]
struct Allowance {
    bytes_taken: usize,
    was_refused_before: bool,
    was_refused: bool,
}

/// One hash is remembered for this many bytes of an allowance, which is enough for several senders that use theirs up.
const BYTES_PER_HASH: usize = 64;

struct Period {
    began: Instant,
    senders: HashMap<Key, Allowance>,
    /// The series that were charged. A write may be retried before it creates them.
    charged: HashSet<SeriesHash>,
}

/// What each sender may still take from this node's reserve in the current period.
pub struct Allowances {
    bytes_max: usize,
    period: Mutex<Period>,
}

impl Allowances {
    /// Each sender may take `bytes_max` in an hour, and as much again for exempt series.
    pub fn new(bytes_max: usize) -> Allowances {
        Allowances { bytes_max, period: Mutex::new(Period { began: Instant::now(), senders: HashMap::new(), charged: HashSet::new() }) }
    }

    fn take(&self, (sender, is_exempt): (SenderId, bool), (series, shards): (SeriesHash, u32), bytes: usize, now: Instant) -> bool {
        let Period { began, senders, charged } = &mut *self.period.lock();
        let age = now.saturating_duration_since(*began);
        if age >= PERIOD {
            (*began, *charged) = (now, HashSet::new());
            senders.retain(|_, allowance| allowance.was_refused && age < 2 * PERIOD);
            senders.values_mut().for_each(|allowance| *allowance = Allowance { was_refused_before: true, ..Allowance::default() });
        }
        if charged.contains(&series) {
            return true;
        }
        let key = |id| (id, labels::shard_of(series, shards), is_exempt);
        let own = (key(sender.own), if sender.cluster.is_some() { NAMESPACE_DIVISOR } else { 1 });
        let payers = || std::iter::once(own).chain(sender.cluster.map(|cluster| (key(cluster), 1)));
        for (key, divisor) in payers() {
            if senders.len() >= SENDERS_MAX * shards as usize * (1 + usize::from(is_exempt)) && !senders.contains_key(&key) {
                return false;
            }
            let allowance = senders.entry(key).or_default();
            let divisor = divisor * shards as usize * if allowance.was_refused_before { REFUSED_DIVISOR } else { 1 };
            if allowance.bytes_taken + bytes > self.bytes_max / divisor {
                allowance.was_refused = true;
                return false;
            }
        }
        payers().for_each(|(key, _)| senders.entry(key).or_default().bytes_taken += bytes);
        if charged.len() < self.bytes_max / BYTES_PER_HASH {
            charged.insert(series);
        }
        true
    }
}

/// What a node with a replica has left of its reserve.
#[derive(Clone, Copy, Default)]
pub struct ReserveLevel {
    /// The part that is used: 0 at the limit, 1 or more if nothing is left.
    pub used: f64,
    /// How many more series the limits on their number allow in a shard. Those limits have no allowances.
    pub remaining_count: usize,
}

impl ReserveLevel {
    /// Whether every series needs an allowance. Otherwise nothing bounds the exempt series of one write.
    pub fn is_rationed(&self) -> bool {
        self.used >= FREE_PART
    }
}

/// The reserve, for one write.
pub struct Reserve {
    pub allowances: Arc<Allowances>,
    pub origins: Arc<Origins>,
    pub shards: u32,
}

impl Reserve {
    /// Whether a new series beyond the limits is accepted. `series` is its index in the write, `canonical` its labels, and `count` how many
    /// were accepted for its shard before. For `is_exempt`, see `SampleColumns::exempt_from_limits`.
    pub fn admits(
        &self,
        series: usize,
        (hash, canonical): (SeriesHash, &[u8]),
        is_exempt: bool,
        level: ReserveLevel,
        count: usize,
    ) -> bool {
        let bytes = storage::new_series_bytes_max(canonical);
        let take = |sender| self.allowances.take((sender, is_exempt), (hash, self.shards), bytes, Instant::now());
        let has_allowance = || self.origins.sender_id(series).is_some_and(take);
        let ReserveLevel { used, remaining_count } = level;
        match is_exempt {
            true => !level.is_rationed() || (used < 1.0 && has_allowance()),
            false => used < ORDINARY_PART && count < remaining_count && has_allowance(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_sender_has_its_own_allowance_in_each_period() {
        let (allowances, now) = (Allowances::new(100), Instant::now());
        let take = |sender: u64, bytes| allowances.take((sender.into(), false), (rand::random(), 1), bytes, now);
        let taken = [(1, 60), (1, 60), (2, 60), (1, 40), (1, 1), (3, 101)].map(|(sender, bytes)| take(sender, bytes));
        assert_eq!(taken, [true, false, true, true, false, false]);
        assert_eq!((10..10_000).filter(|sender| take(*sender, 1)).count(), SENDERS_MAX - 3);
        assert!(take(2, 40) && allowances.take((1.into(), true), (rand::random(), 1), 100, now));
        let later =
            |sender: u64, bytes, periods: u32| allowances.take((sender.into(), false), (rand::random(), 1), bytes, now + periods * PERIOD);
        assert!(later(2, 100, 1) && later(1, 6, 1) && !later(3, 7, 1), "those that were refused get less");
        assert!(later(1, 100, 2) && !later(3, 7, 2) && later(3, 100, 4));
    }

    #[test]
    fn a_series_is_charged_once_however_often_its_write_is_retried() {
        let (allowances, now) = (Allowances::new(1000), Instant::now());
        assert_eq!(
            [7, 7, 7, 8, 9, 9].map(|series| allowances.take((1.into(), false), (series, 1), 500, now)),
            [true, true, true, true, false, false]
        );
    }

    #[test]
    fn series_of_one_shard_get_its_part_of_an_allowance() {
        let (allowances, now) = (Allowances::new(3000), Instant::now());
        let aimed = std::iter::repeat_with(rand::random).filter(|series| labels::shard_of(*series, 3) == 0).take(100);
        assert_eq!(aimed.filter(|series| allowances.take((1.into(), false), (*series, 3), 100, now)).count(), 10);
    }

    #[test]
    fn the_namespaces_of_a_cluster_share_one_allowance() {
        let (allowances, now) = (Allowances::new(800), Instant::now());
        let take = |own, cluster| allowances.take((SenderId { own, cluster: Some(cluster) }, false), (rand::random(), 1), 100, now);
        let taken = |own, cluster| (0..20).filter(|_| take(own, cluster)).count();
        assert_eq!([10, 11, 12, 13, 14].map(|namespace| taken(namespace, 1)), [2, 2, 2, 2, 0]);
        assert_eq!(taken(20, 2), 2);
    }

    #[test]
    fn ordinary_series_leave_a_part_of_the_reserve_to_exempt_ones() {
        let mut labels = Vec::new();
        storage::labels::canonicalize(&mut vec![("__name__", "up")], &mut labels).expect("valid");
        let admitted = |origins: Origins, used, remaining_count, is_exempt| {
            let allowances = Arc::new(Allowances::new(2 * storage::new_series_bytes_max(&labels)));
            let reserve = Reserve { allowances, origins: Arc::new(origins), shards: 1 };
            let level = ReserveLevel { used, remaining_count };
            (0..50).filter(|series| reserve.admits(*series, (*series as SeriesHash, &labels), is_exempt, level, *series)).count()
        };
        let parts = [0.0, 0.5, 0.7, 1.0];
        assert_eq!(parts.map(|used| admitted(Origins::of_rules(), used, 0, true)), [50, 2, 2, 0]);
        assert_eq!(parts.map(|used| admitted(Origins::of_rules(), used, 50, false)), [2, 2, 0, 0]);
        assert_eq!(admitted(Origins::of_rules(), 0.0, 1, false), 1);
        assert_eq!(admitted(Origins::default(), 0.0, 50, false), 0, "such as stale markers");
    }
}
