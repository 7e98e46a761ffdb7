//! A memory limit that many senders inside a node share: scrape targets, or rule groups. The sender that uses most is refused first.
//!
//! Each sender has a [`Share`], and holds bytes through [`Lease`]s. Nothing blocks. Two rules keep room for the others:
//! - a sender may hold three times the bytes that remain free, so a single sender gets at most three quarters of the budget;
//! - the last eighth is for senders that hold little.
//!
//! Senders can form a group ([`Share::member`]), which gets about five sixths of the budget, however many they are.
//! A lighter group may use most of the last eighth.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A lease up to this size only has to fit into the budget, so that a sender over its share can still report that.
const REPORT_BYTES: usize = 4 << 10;

/// A sender may hold this multiple of the free bytes.
const MULTIPLE: usize = 3;
/// The same for a group. The steps keep room for its lighter members, and the last one still leaves more than an eighth to other groups.
const GROUP_MULTIPLE_FOR_LARGE: usize = 4;
const GROUP_MULTIPLE_FOR_SMALL: usize = 5;
const GROUP_MULTIPLE_FOR_REPORTS: usize = 6;

/// One for each kind of sender on a node.
#[derive(Debug)]
pub struct FairBudget {
    bytes_max: usize,
    /// The name of the setting, for errors.
    setting: &'static str,
    used: AtomicUsize,
}

/// What one sender holds of a budget.
#[derive(Debug)]
pub struct Share {
    budget: Arc<FairBudget>,
    group: Option<Arc<Share>>,
    used: AtomicUsize,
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
}

impl BudgetExceeded {
    /// Whether the sender asked for much. Otherwise others have filled the budget.
    pub fn is_large(&self) -> bool {
        self.wanted > self.bytes_max / 256
    }
}

impl FairBudget {
    pub fn new(bytes_max: usize, setting: &'static str) -> Arc<FairBudget> {
        Arc::new(FairBudget { bytes_max, setting, used: AtomicUsize::new(0) })
    }

    /// Creates the share of one more sender.
    pub fn share(self: &Arc<Self>) -> Arc<Share> {
        Arc::new(Share { budget: Arc::clone(self), group: None, used: AtomicUsize::new(0) })
    }

    /// Bytes that all senders hold.
    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }
}

impl Share {
    /// Creates the share of a sender whose bytes also count for this one, its group. Groups do not nest.
    pub fn member(self: &Arc<Self>) -> Arc<Share> {
        Arc::new(Share { budget: Arc::clone(&self.budget), group: Some(Arc::clone(self)), used: AtomicUsize::new(0) })
    }

    fn counters(&self) -> impl Iterator<Item = &AtomicUsize> {
        std::iter::once(&self.used).chain(self.group.as_ref().map(|group| &group.used))
    }

    /// An empty lease.
    pub fn lease(self: &Arc<Self>) -> Lease {
        Lease { share: Arc::clone(self), bytes: 0 }
    }
}

impl Lease {
    /// Holds `bytes` more. After an error it holds what it held before.
    pub fn grow(&mut self, bytes: usize) -> Result<(), BudgetExceeded> {
        let FairBudget { bytes_max, setting, ref used } = *self.share.budget;
        let refusal = BudgetExceeded { wanted: self.share.used.load(Ordering::Relaxed).saturating_add(bytes), bytes_max, setting };
        let of_group = self.share.group.as_ref().map_or(0, |group| group.used.load(Ordering::Relaxed).saturating_add(bytes));
        // Another group may hold nearly all but the last eighth.
        let is_lighter_group = self.share.group.is_some() && of_group < used.load(Ordering::Relaxed) / 2;
        let reserve = bytes_max / if is_lighter_group { 32 } else { 8 };
        let left_free = match self.bytes.saturating_add(bytes) <= REPORT_BYTES {
            true => of_group / GROUP_MULTIPLE_FOR_REPORTS,
            false => (refusal.wanted / MULTIPLE).max(match refusal.is_large() {
                true => (of_group / GROUP_MULTIPLE_FOR_LARGE).max(reserve),
                false => of_group / GROUP_MULTIPLE_FOR_SMALL,
            }),
        };
        let grown = |used: usize| used.checked_add(bytes).filter(|used| used.saturating_add(left_free) <= bytes_max);
        used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, grown).map_err(|_| refusal)?;
        for used in self.share.counters() {
            used.fetch_add(bytes, Ordering::Relaxed);
        }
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

    /// What all leases of its sender hold.
    pub fn sender_bytes(&self) -> usize {
        self.share.used.load(Ordering::Relaxed)
    }

    fn give_back(&mut self, bytes: usize) {
        self.share.budget.used.fetch_sub(bytes, Ordering::Relaxed);
        for used in self.share.counters() {
            used.fetch_sub(bytes, Ordering::Relaxed);
        }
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
    fn several_senders_leave_room_for_small_ones() {
        let budget = FairBudget::new(256 * MIB, "setting");
        let mut held: Vec<Lease> = (0..20).map(|_| filled(&budget.share())).collect();
        assert!(budget.share().lease().grow(MIB).is_ok());
        assert!(budget.share().lease().grow(2 * MIB).is_err_and(|refusal| refusal.is_large()));
        held[0].resize(0).expect("fewer");
        assert!(budget.share().lease().grow(2 * MIB).is_ok());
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
}
