//! A limit on the memory of all write requests together, so that many large ones cannot exhaust the node's memory.
//!
//! Whatever holds a request's bytes has a [`Reservation`] for them, which is released on drop. Nothing waits: a request that does not fit
//! is rejected, and the sender retries.

use std::sync::{Arc, OnceLock};

use formats::columns::MemoryBudget;
use model::heap;

use crate::fairness::{Client, Shares};
use crate::system::mutex::Mutex;

/// Near `memory_limit`, all clients together may hold this multiple of what one may, beyond their minimums.
const HOLDERS_MAX: usize = 8;

#[derive(Debug)]
pub struct ByteBudget {
    shares: Mutex<Shares>,
}

/// Too many bytes are in flight; retry later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OverBudget {
    #[error("writes under way exceed this client's share of {0} bytes (ingest.bytes_in_flight_max); try again")]
    Share(usize),
    #[error("this node is near its memory_limit; try again, or send less at once")]
    MemoryLimit,
}

/// Reserved bytes. They may exceed the client's share of the budget only if no other reservation holds bytes, or for the node's own writes.
#[derive(Debug)]
pub struct Reservation {
    budget: Arc<ByteBudget>,
    client: Client,
    bytes: usize,
}

impl ByteBudget {
    pub fn new(bytes_max: usize) -> Arc<ByteBudget> {
        Arc::new(ByteBudget { shares: Mutex::new(Shares::new(bytes_max)) })
    }

    /// An empty reservation in the client's share; enlarge it with [`Reservation::grow`].
    pub fn reservation(self: &Arc<Self>, client: Client) -> Reservation {
        Reservation { budget: Arc::clone(self), client, bytes: 0 }
    }

    pub fn used(&self) -> usize {
        self.shares.lock().used()
    }
}

impl Reservation {
    pub fn grow(&mut self, bytes: usize) -> Result<(), OverBudget> {
        let mut shares = self.budget.shares.lock();
        let is_alone = shares.used() == self.bytes;
        // Clients can keep the budget for minutes with uploads that stall. Scrapes and rules still get a quarter of it, or one write.
        let of_node = (self.client == Client::Node).then(|| shares.of(&self.client));
        let is_guaranteed = of_node.is_some_and(|held| held == self.bytes || held.saturating_add(bytes) <= shares.capacity() / 4);
        if !is_alone && !is_guaranteed && !shares.fits(&self.client, self.bytes, bytes) {
            return Err(OverBudget::Share(shares.capacity()));
        }
        if !self.has_memory(&shares, bytes) {
            return Err(OverBudget::MemoryLimit);
        }
        shares.add(&self.client, bytes);
        self.bytes += bytes;
        Ok(())
    }

    /// Whether the process still has room for what it holds.
    pub fn fits(&self) -> bool {
        self.bytes == 0 || self.has_memory(&self.budget.shares.lock(), 0)
    }

    fn has_memory(&self, shares: &Shares, more: usize) -> bool {
        let held = shares.of(&self.client);
        let of_all = if held.saturating_add(more) > shares.minimum() { shares.used() / HOLDERS_MAX } else { 0 };
        // One write of the node's own always goes on, because it frees the samples that wait for it.
        heap::may_hold(held.max(of_all), more) || !(self.client.is_remote() || held > self.bytes)
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Moves the reserved bytes into a new reservation.
    pub fn take(&mut self) -> Reservation {
        Reservation { budget: Arc::clone(&self.budget), client: self.client.clone(), bytes: std::mem::take(&mut self.bytes) }
    }

    /// Grows to a total of `bytes`, if it holds fewer.
    pub fn grow_to(&mut self, bytes: usize) -> Result<(), OverBudget> {
        if bytes > self.bytes { self.grow(bytes - self.bytes) } else { Ok(()) }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.shares.lock().remove(&self.client, self.bytes);
    }
}

/// The reservation of a write whose body is complete. It is shared with the write's columns, which enlarge it while they are filled.
#[derive(Debug)]
pub struct WriteMemory {
    reservation: Mutex<Reservation>,
    /// What was reserved before decoding.
    bytes_min: usize,
    body_bytes: usize,
    refusal: OnceLock<OverBudget>,
}

impl WriteMemory {
    pub fn new(reservation: Reservation, body_bytes: usize) -> Arc<WriteMemory> {
        Arc::new(WriteMemory { bytes_min: reservation.bytes, body_bytes, reservation: Mutex::new(reservation), refusal: OnceLock::new() })
    }

    pub fn bytes(&self) -> usize {
        self.reservation.lock().bytes
    }

    /// Grows or shrinks to a total of `bytes`, but not below what it began with. After one failure it always fails.
    pub fn resize(&self, bytes: usize) -> Result<(), OverBudget> {
        self.check()?;
        let (mut held, bytes) = (self.reservation.lock(), bytes.max(self.bytes_min));
        if bytes < held.bytes {
            held.budget.shares.lock().remove(&held.client, held.bytes - bytes);
            held.bytes = bytes;
        }
        held.grow_to(bytes).map_err(|refusal| *self.refusal.get_or_init(|| refusal))
    }

    /// Like [`Self::resize`], by `bytes` more than it holds.
    pub fn grow(&self, bytes: usize) -> Result<(), OverBudget> {
        self.resize(self.bytes() + bytes)
    }

    /// Fails if memory was ever refused.
    pub fn check(&self) -> Result<(), OverBudget> {
        self.refusal.get().copied().map_or(Ok(()), Err)
    }
}

impl MemoryBudget for WriteMemory {
    fn allows(&self, bytes: usize) -> bool {
        self.resize(self.bytes_min.max(self.body_bytes) + bytes).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl WriteMemory {
        pub fn unlimited() -> Arc<WriteMemory> {
            WriteMemory::new(ByteBudget::new(usize::MAX / 16).reservation(Client::Node), 0)
        }
    }

    #[test]
    fn what_is_given_back_can_be_taken_again() {
        let budget = ByteBudget::new(100);
        let mut one = budget.reservation(Client::Node);
        let mut other = budget.reservation(Client::Node);
        one.grow(60).unwrap();
        other.grow(40).unwrap();
        assert_eq!(other.grow(1), Err(OverBudget::Share(100)));
        assert_eq!(budget.used(), 100);
        drop(one);
        other.grow(60).unwrap();
        drop(other);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn a_write_gives_back_what_decoding_took_and_remembers_a_refusal() {
        let budget = ByteBudget::new(100);
        let (mut body, mut other) = (budget.reservation(Client::Node), budget.reservation(Client::Node));
        body.grow(20).unwrap();
        other.grow(10).unwrap();
        let memory = WriteMemory::new(body, 15);
        assert!(memory.allows(70));
        assert_eq!(budget.used(), 100);
        memory.resize(5).unwrap();
        assert_eq!(budget.used(), 30);
        assert!(!memory.allows(71));
        assert_eq!(memory.resize(5), Err(OverBudget::Share(100)));
        drop(memory);
        assert_eq!(budget.used(), 10);
    }

    #[test]
    fn the_node_writes_although_clients_hold_the_budget() {
        let budget = ByteBudget::new(100 << 20);
        let take = |client, mib: usize| Some(budget.reservation(client)).and_then(|mut held| held.grow(mib << 20).ok().map(|()| held));
        let _stalled = [(1, 75), (2, 18)].map(|(client, mib)| take(Client::numbered(client), mib).expect("its share"));
        assert!(take(Client::Node, 40).is_some(), "one write of any size");
        let own = Vec::from_iter(std::iter::from_fn(|| take(Client::Node, 5)));
        assert_eq!(own.len(), 5);
    }

    #[test]
    fn a_request_that_is_alone_always_fits() {
        let budget = ByteBudget::new(100);
        let mut large = budget.reservation(Client::Node);
        large.grow(90).unwrap();
        large.grow(90).unwrap();
        assert!(budget.reservation(Client::Node).grow(1).is_err());
    }
}
