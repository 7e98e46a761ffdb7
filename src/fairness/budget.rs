//! A memory limit that many senders inside a node share: scrape targets, rule groups, or reads. The sender that uses most is refused first.
//!
//! Each sender has a [`Share`], and holds bytes through [`Lease`]s. Nothing blocks. Two rules keep room for the others:
//! - a sender may hold three times the bytes that remain free, so a single sender gets at most three quarters of the budget;
//! - the last eighth is for senders that hold little.
//!
//! Senders can form a group ([`Share::member`]), which gets about five sixths of the budget, however many they are.
//! A lighter group may use most of the last eighth, and takes what the heaviest group only holds while it waits ([`Lease::while_idle`]).
//! Groups can be parts of a larger one ([`Share::part`]). Then they are compared by [`Usage::weight`], and together leave a sixteenth.
//!
//! Near `memory_limit`, heavy senders and groups are refused earlier.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use futures::FutureExt;
use model::heap;
use tokio::sync::oneshot;

use super::usage::Usage;
use crate::system::memory_limiter;
use crate::system::mutex::Mutex;
use crate::system::throttle::Owner;

/// A lease up to this size only has to fit into the budget, so that a sender over its share can still report that.
const REPORT_BYTES: usize = 4 << 10;

/// A sender may hold this multiple of the free bytes.
const MULTIPLE: usize = 3;
/// The same for a group. The steps keep room for its lighter members, and the last one still leaves more than an eighth to other groups.
const GROUP_MULTIPLE_FOR_LARGE: usize = 4;
const GROUP_MULTIPLE_FOR_SMALL: usize = 5;
const GROUP_MULTIPLE_FOR_REPORTS: usize = 6;
/// The same for all parts together. Without it, ever smaller parts could fill the budget.
const MULTIPLE_FOR_PARTS: usize = 15;

/// One for each kind of sender on a node.
#[derive(Debug, Default)]
pub struct FairBudget {
    bytes_max: usize,
    /// The name of the setting, for errors.
    setting: &'static str,
    used: AtomicUsize,
    /// See [`Self::lasting`].
    is_lasting: bool,
    /// See [`Self::sharing_reserve`].
    shares_reserve: bool,
    /// By the address of their group.
    idle: Mutex<HashMap<usize, IdleLeases>>,
    /// The groups of [`Self::share_of_read`].
    clients: Mutex<HashMap<u64, Weak<Share>>>,
}

/// Leases that may be taken away, by size and by the address of their owner. Dropping the sender tells the owner.
type IdleLeases = BTreeMap<(usize, usize), (Lease, oneshot::Sender<()>)>;

/// Gives an idle lease back to its owner when it is dropped, unless it was taken away.
struct Idle<'a> {
    owner: &'a mut Lease,
    key: (usize, usize),
}

impl Drop for Idle<'_> {
    fn drop(&mut self) {
        let (mut idle, group) = (self.owner.share.budget.idle.lock(), self.owner.share.group_id());
        let Some(leases) = idle.get_mut(&group) else { return };
        self.owner.bytes = leases.remove(&self.key).map_or(0, |(mut lease, _)| std::mem::take(&mut lease.bytes));
        if leases.is_empty() {
            idle.remove(&group);
        }
    }
}

/// What one sender holds of a budget.
#[derive(Debug)]
pub struct Share {
    budget: Arc<FairBudget>,
    group: Option<Arc<Share>>,
    used: Usage,
}

/// Bytes that a sender holds; they are released when it is dropped.
#[derive(Debug)]
pub struct Lease {
    share: Arc<Share>,
    bytes: usize,
}

/// A lease cannot grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{wanted} bytes of memory do not fit into {setting} ({bytes_max} bytes, shared with others)")]
pub struct BudgetExceeded {
    /// The total that the sender would hold.
    wanted: usize,
    bytes_max: usize,
    setting: &'static str,
    is_large: bool,
}

impl BudgetExceeded {
    /// The process has no room for a sender that would hold `wanted` bytes.
    pub fn of_memory_limit(wanted: usize) -> BudgetExceeded {
        BudgetExceeded { wanted, bytes_max: memory_limiter::limit(), setting: "memory_limit", is_large: false }
    }

    /// Whether the sender asked for much. Otherwise other senders, or other groups, have filled the budget.
    pub fn is_large(&self) -> bool {
        self.is_large
    }
}

impl FairBudget {
    pub fn new(bytes_max: usize, setting: &'static str) -> Arc<FairBudget> {
        Arc::new(FairBudget { bytes_max, setting, ..FairBudget::default() })
    }

    /// For what is not asked for again soon after a refusal. It ignores how much memory is free, and has at most a quarter of
    /// `memory_limit` instead.
    pub fn lasting(bytes_max: usize, setting: &'static str) -> Arc<FairBudget> {
        Arc::new(FairBudget { bytes_max: memory_limiter::capped(bytes_max, 4), setting, is_lasting: true, ..FairBudget::default() })
    }

    /// For senders that keep their bytes for hours, so that a refused one cannot wait for others to end. A sender that is not small gets
    /// up to a quarter of what is free of the last eighth.
    pub fn sharing_reserve(bytes_max: usize, setting: &'static str) -> Arc<FairBudget> {
        Arc::new(FairBudget { bytes_max, setting, shares_reserve: true, ..FairBudget::default() })
    }

    /// Releases the largest idle lease of the heaviest group that weighs more than `bytes`. False if there is none.
    fn take_idle(&self, bytes: usize) -> bool {
        let mut idle = self.idle.lock();
        let weight = |leases: &IdleLeases| leases.values().next().map_or(0, |(lease, _)| lease.share.of_group().weight(0));
        let heaviest = idle.values_mut().max_by_key(|leases| weight(leases));
        heaviest.filter(|leases| weight(leases) > bytes).and_then(BTreeMap::pop_last).is_some()
    }

    /// Creates the share of one more sender.
    pub fn share(self: &Arc<Self>) -> Arc<Share> {
        Arc::new(Share { budget: Arc::clone(self), group: None, used: Usage::default() })
    }

    /// Creates the share of one more read. All reads of the calling thread's client form a group.
    pub fn share_of_read(self: &Arc<Self>) -> Arc<Share> {
        let Owner::Client(client) = Owner::current() else { return self.share() };
        let mut clients = self.clients.lock();
        let group = clients.get(&client).and_then(Weak::upgrade).unwrap_or_else(|| {
            let group = self.share();
            clients.retain(|_, group| group.strong_count() > 0);
            clients.insert(client, Arc::downgrade(&group));
            group
        });
        group.member()
    }

    /// Bytes that all senders hold.
    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }
}

impl Share {
    /// Creates the share of a sender whose bytes also count for this one, its group. Groups do not nest.
    pub fn member(self: &Arc<Self>) -> Arc<Share> {
        Arc::new(Share { budget: Arc::clone(&self.budget), group: Some(Arc::clone(self)), used: Usage::default() })
    }

    /// Creates the share of one of any number of senders or groups that this one stands for, such as a namespace of a cluster.
    pub fn part(&self) -> Arc<Share> {
        Arc::new(Share { budget: Arc::clone(&self.budget), group: None, used: self.used.part() })
    }

    fn counters(&self) -> impl Iterator<Item = &Usage> {
        std::iter::once(&self.used).chain(self.group.as_ref().map(|group| &group.used))
    }

    /// A sender without a group is its own.
    fn of_group(&self) -> &Usage {
        &self.group.as_deref().unwrap_or(self).used
    }

    fn group_id(&self) -> usize {
        std::ptr::from_ref(self.of_group()).addr()
    }

    /// An empty lease.
    pub fn lease(self: &Arc<Self>) -> Lease {
        Lease { share: Arc::clone(self), bytes: 0 }
    }
}

impl Lease {
    /// Holds `bytes` more. After an error it holds what it held before.
    pub fn grow(&mut self, bytes: usize) -> Result<(), BudgetExceeded> {
        loop {
            let (grown, budget) = (self.grow_if_free(bytes), &self.share.budget);
            // Taking others' leases does not help against `memory_limit`, which is measured.
            if !grown.is_err_and(|refusal| refusal.setting == budget.setting) || !budget.take_idle(self.share.of_group().weight(bytes)) {
                return grown;
            }
        }
    }

    /// Waits for something that the sender's peer can delay. Meanwhile a lighter group that lacks memory may take the lease's bytes, or the
    /// process may need them; then this fails, and the caller must free them.
    pub async fn while_idle<T>(&mut self, waiting: impl Future<Output = T>) -> Result<T, BudgetExceeded> {
        let mut waiting = std::pin::pin!(waiting);
        if self.bytes == 0 {
            return Ok(waiting.await);
        }
        if let Some(ready) = waiting.as_mut().now_or_never() {
            return Ok(ready);
        }
        let FairBudget { bytes_max, setting, .. } = *self.share.budget;
        let refusal = BudgetExceeded { wanted: self.bytes, bytes_max, setting, is_large: false };
        let (key, (sender, taken)) = ((self.bytes, std::ptr::from_ref(self).addr()), oneshot::channel());
        let lease = std::mem::replace(self, self.share.lease());
        self.share.budget.idle.lock().entry(self.share.group_id()).or_default().insert(key, (lease, sender));
        let idle = Idle { owner: self, key };
        let fits = || heap::may_hold(idle.owner.share.of_group().weight(0), 0);
        let ready = tokio::select! {
            ready = memory_limiter::while_it_fits(waiting, fits) => ready.ok_or(BudgetExceeded::of_memory_limit(refusal.wanted)),
            _ = taken => Err(refusal),
        };
        drop(idle);
        if self.bytes > 0 { ready } else { Err(refusal) }
    }

    fn grow_if_free(&mut self, bytes: usize) -> Result<(), BudgetExceeded> {
        let FairBudget { bytes_max, setting, ref used, is_lasting, shares_reserve, .. } = *self.share.budget;
        let wanted = self.sender_bytes().saturating_add(bytes);
        let (is_report, is_large) = (self.bytes.saturating_add(bytes) <= REPORT_BYTES, wanted > bytes_max / 256);
        if !is_lasting && !is_report && !heap::may_hold(self.share.of_group().weight(0), bytes) {
            return Err(BudgetExceeded::of_memory_limit(wanted));
        }
        let of_group = self.share.group.as_ref().map_or(0, |group| group.used.weight(bytes));
        // Another group may hold nearly all but the last eighth.
        let is_lighter_group = self.share.group.is_some() && of_group < used.load(Ordering::Relaxed) / 2;
        let reserve = match shares_reserve {
            true => wanted.saturating_mul(MULTIPLE).clamp(bytes_max / 32, bytes_max / 8),
            false => bytes_max / if is_lighter_group { 32 } else { 8 },
        };
        let refusal = BudgetExceeded { wanted, bytes_max, setting, is_large: is_large && !is_lighter_group };
        let left_free = match is_report {
            true => of_group / GROUP_MULTIPLE_FOR_REPORTS,
            false => (wanted / MULTIPLE).max(match is_large {
                true => (of_group / GROUP_MULTIPLE_FOR_LARGE).max(reserve),
                false => of_group / GROUP_MULTIPLE_FOR_SMALL,
            }),
        };
        let of_whole = self.share.of_group().bytes_of_whole().map_or(0, |whole| whole.saturating_add(bytes));
        let left_free = left_free.max(of_whole / MULTIPLE_FOR_PARTS);
        let grown = |used: usize| used.checked_add(bytes).filter(|used| used.saturating_add(left_free) <= bytes_max);
        used.try_update(Ordering::Relaxed, Ordering::Relaxed, grown).map_err(|_| refusal)?;
        self.share.counters().for_each(|used| used.add(bytes));
        self.bytes += bytes;
        Ok(())
    }

    /// Changes its size to `bytes`. Fails only when it grows.
    pub fn resize(&mut self, bytes: usize) -> Result<(), BudgetExceeded> {
        match self.bytes.checked_sub(bytes) {
            Some(fewer) => {
                self.give_back(fewer);
                Ok(())
            }
            None => self.grow(bytes - self.bytes),
        }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn share(&self) -> &Arc<Share> {
        &self.share
    }

    /// What all leases of its sender hold.
    pub fn sender_bytes(&self) -> usize {
        self.share.used.bytes()
    }

    fn give_back(&mut self, bytes: usize) {
        self.share.budget.used.fetch_sub(bytes, Ordering::Relaxed);
        self.share.counters().for_each(|used| used.subtract(bytes));
        self.bytes -= bytes;
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.give_back(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn filled(share: &Arc<Share>) -> Lease {
        let mut lease = share.lease();
        while lease.grow(MIB / 4).is_ok() {}
        lease
    }

    #[test]
    fn one_sender_leaves_room_for_a_large_one() {
        let budget = FairBudget::new(256 * MIB, "setting");
        let greedy = budget.share();
        let held = [filled(&greedy), filled(&greedy)];
        assert_eq!(budget.used(), 192 * MIB, "all leases of a sender count together");
        assert!(budget.share().lease().grow(30 * MIB).is_ok());
        assert!(greedy.lease().grow(100).is_ok(), "it can still report");
        drop(held);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn heavy_senders_leave_room_for_a_lighter_one() {
        let budget = FairBudget::sharing_reserve(256 * MIB, "setting");
        let _held = [(); 2].map(|()| filled(&budget.share()));
        assert_eq!((budget.used(), filled(&budget.share()).bytes()), (224 * MIB, 8 * MIB));
    }

    #[test]
    fn several_senders_leave_room_for_small_ones() {
        let budget = FairBudget::new(256 * MIB, "setting");
        let mut held: Vec<Lease> = (0..20).map(|_| filled(&budget.share())).collect();
        assert!(budget.share().lease().grow(MIB).is_ok());
        assert!(budget.share().lease().grow(2 * MIB).is_err_and(|refusal| refusal.is_large()));
        held[0].resize(0).expect("fewer");
        assert!(budget.share().lease().grow(2 * MIB).is_ok());
    }

    #[test]
    fn the_reads_of_one_client_leave_room_for_a_large_read_of_another() {
        let budget = FairBudget::new(256 * MIB, "setting");
        let read_of = |client| Owner::Client(client).sync_scope(|| budget.share_of_read());
        let held: Vec<Lease> = (0..4).map(|_| filled(&read_of(1))).collect();
        assert!(read_of(1).lease().grow(MIB).is_ok());
        assert!(read_of(2).lease().grow(30 * MIB).is_ok());
        drop(held);
        let _read = read_of(3);
        assert_eq!(budget.clients.lock().len(), 1, "clients without reads are forgotten");
    }

    #[test]
    fn any_number_of_members_leave_room_for_lighter_ones_and_for_other_groups() {
        let budget = FairBudget::new(256 * MIB, "setting");
        let (group, mut held) = (budget.share(), Vec::new());
        for bytes in [192 * MIB, 2 * MIB, MIB / 2, 4000] {
            let before = held.len();
            held.extend(std::iter::repeat_with(|| group.member().lease()).map_while(|mut lease| lease.grow(bytes).ok().map(|()| lease)));
            assert!(held.len() > before, "no room for {bytes} bytes");
            assert!(budget.share().member().lease().grow(25 * MIB).is_ok(), "beside leases of {bytes} bytes");
        }
        held.clear();
        assert!(group.member().lease().grow(192 * MIB).is_ok());
    }

    #[test]
    fn any_number_of_parts_leave_room_for_lighter_ones_and_for_other_groups() {
        for (sizes, room_mib) in [(vec![MIB / 4], 30), (Vec::from_iter((12..28).rev().map(|bits| 1 << bits)), 7)] {
            let budget = FairBudget::new(256 * MIB, "setting");
            let whole = budget.share();
            let take = |bytes| Some(whole.part().member().lease()).and_then(|mut lease| lease.grow(bytes).ok().map(|()| lease));
            let _held = Vec::from_iter(sizes.iter().flat_map(|bytes| std::iter::from_fn(|| take(*bytes))));
            assert!(budget.share().member().lease().grow(room_mib * MIB).is_ok(), "{} are used", budget.used());
            assert!(sizes.len() > 1 || take(MIB / 16).is_some());
        }
    }

    #[tokio::test]
    async fn a_group_takes_the_idle_leases_of_many_small_parts() {
        let budget = FairBudget::new(256 * MIB, "setting");
        let whole = budget.share();
        let mut stalled = Vec::from_iter((0..200).map(|_| whole.part().member().lease()));
        stalled.iter_mut().for_each(|lease| lease.grow(MIB).expect("room"));
        let mut waiting = Vec::from_iter(stalled.iter_mut().map(|lease| Box::pin(lease.while_idle(std::future::pending::<()>()))));
        assert!(waiting.iter_mut().all(|wait| wait.now_or_never().is_none()));
        assert!(budget.share().member().lease().grow(80 * MIB).is_ok());
    }

    #[tokio::test]
    async fn no_idle_lease_is_taken_for_one_that_memory_limit_refuses() {
        if !crate::system::is_alone_or_run_alone() {
            return;
        }
        let budget = FairBudget::new(256 * MIB, "setting");
        let mut stalled = filled(&budget.share().member());
        let mut waiting = Box::pin(stalled.while_idle(std::future::pending::<()>()));
        assert!(waiting.as_mut().now_or_never().is_none());
        heap::set_holder_bytes_max(MIB);
        assert!(budget.share().member().lease().grow(80 * MIB).is_err() && budget.used() == 192 * MIB);
    }

    #[tokio::test]
    async fn only_a_lighter_group_takes_an_idle_lease() {
        let budget = FairBudget::new(256 * MIB, "setting");
        let (heavy, light) = (budget.share(), budget.share());
        let mut stalled = filled(&heavy.member());
        assert!(stalled.while_idle(std::future::pending::<()>()).now_or_never().is_none());
        assert_eq!((stalled.bytes(), budget.used()), (192 * MIB, 192 * MIB), "a wait that is cancelled changes nothing");
        assert!(light.member().lease().grow(80 * MIB).is_err_and(|refusal| !refusal.is_large()));

        let mut waiting = Box::pin(stalled.while_idle(std::future::pending::<()>()));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(heavy.member().lease().grow(80 * MIB).is_err() && light.member().lease().grow(200 * MIB).is_err());
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(light.member().lease().grow(80 * MIB).is_ok());
        assert!(waiting.await.is_err());
        assert_eq!((stalled.bytes(), budget.used(), budget.idle.lock().len()), (0, 0, 0));
    }
}
