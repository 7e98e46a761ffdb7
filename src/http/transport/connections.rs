//! The connection limit. When all slots are taken, a new connection evicts others, so that a load balancer's health check always gets
//! through.
//!
//! An address that holds more than a quarter of the slots loses its connections first. Otherwise the addresses with the most connections
//! do, as many as hold three quarters together. Of their connections, those that are cheapest to lose are closed.
//!
//! Connections are also closed when memory is scarce. A connection keeps buffers of past requests, which no budget sees.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use model::heap;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::http::transport::activity::{Activity, Phase};
use crate::system::memory_limiter;
use crate::system::mutex::Mutex;

/// One slot in this many is freed at a time, because choosing scans all connections.
const FREED_AT_ONCE: usize = 16;
/// How long a new connection waits for others to close before it chooses again.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The grace period before a new, idle or stalled connection counts as inactive.
const GRACE: Duration = Duration::from_millis(50);
/// An HTTP/2 connection is assumed to keep the minimum and a multiple of what it has received, up to the maximum. Most keep far less.
const KEPT_BYTES_MIN: usize = 2 << 20;
const KEPT_FACTOR: usize = 2;
const KEPT_BYTES_MAX: usize = 16 << 20;
/// What an HTTP/1 connection is assumed to keep after a long request head; 300 KiB were measured.
const HTTP1_KEPT_BYTES: usize = 384 << 10;
/// And after any other request; 120 KiB were measured after a chunked body with trailers.
const HTTP1_KEPT_BYTES_MIN: usize = 128 << 10;
/// HTTP/1 connections stay open while together they keep at most `memory_limit` divided by this; above the soft limit, down to a quarter of that.
const HTTP1_DIVISOR: usize = 16;

/// The connections of each are closed by their own limit.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Http1,
    Http2,
}

/// The connections of a listener.
pub struct Connections {
    slots: Arc<Semaphore>,
    count: usize,
    open: Mutex<Open>,
}

#[derive(Default)]
struct Open {
    next_id: u64,
    by_id: HashMap<u64, Connection>,
    count_by_address: HashMap<IpAddr, usize>,
    /// When [`Connections::free_memory`] may choose again, by [`Protocol`].
    next_freeing: [Option<Instant>; 2],
}

struct Connection {
    address: IpAddr,
    opened: Instant,
    activity: Arc<Activity>,
    evicted: CancellationToken,
    /// By [`Protocol`].
    kept_bytes: Arc<[AtomicUsize; 2]>,
}

/// A connection's slot, released on drop.
pub struct ConnectionSlot {
    pub activity: Arc<Activity>,
    /// Cancelled when the connection has to close.
    pub evicted: CancellationToken,
    kept_bytes: Arc<[AtomicUsize; 2]>,
    id: u64,
    connections: Arc<Connections>,
    _permit: OwnedSemaphorePermit,
}

/// The cost of closing a connection, lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cost {
    Idle,
    /// The request is waiting for the client.
    Stalled,
    /// Its next request may be on the way.
    JustAnswered,
    /// Closing it loses a request.
    Busy,
}

impl Connections {
    pub fn new(count: usize) -> Arc<Connections> {
        Arc::new(Connections { slots: Arc::new(Semaphore::new(count)), count, open: Mutex::default() })
    }

    /// Waits for a free slot, and evicts connections to get one.
    pub async fn vacancy(&self) -> OwnedSemaphorePermit {
        loop {
            if self.slots.available_permits() == 0 {
                self.evict_one();
            }
            if let Ok(Ok(permit)) = tokio::time::timeout(RETRY_INTERVAL, Arc::clone(&self.slots).acquire_owned()).await {
                return permit;
            }
        }
    }

    /// A slot that is free now.
    pub fn try_vacancy(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.slots).try_acquire_owned().ok()
    }

    /// Gives a free slot to a new connection from `address`.
    pub fn enter(self: &Arc<Connections>, address: IpAddr, permit: OwnedSemaphorePermit) -> ConnectionSlot {
        let (activity, evicted, kept_bytes) = (Activity::begin(), CancellationToken::new(), Arc::<[AtomicUsize; 2]>::default());
        let mut open = self.open.lock();
        let id = open.next_id;
        open.next_id += 1;
        *open.count_by_address.entry(address).or_default() += 1;
        open.by_id.insert(
            id,
            Connection {
                address,
                opened: Instant::now(),
                activity: Arc::clone(&activity),
                evicted: evicted.clone(),
                kept_bytes: Arc::clone(&kept_bytes),
            },
        );
        ConnectionSlot { activity, evicted, kept_bytes, id, connections: Arc::clone(self), _permit: permit }
    }

    /// Closes the connections that keep too much for a node whose memory is scarce.
    pub fn shrink(&self) {
        self.shrink_http1();
        self.shrink_http2();
    }

    fn shrink_http1(&self) {
        let bytes_max = memory_limiter::limit() / HTTP1_DIVISOR;
        self.free_memory(Protocol::Http1, |all| all <= heap::holder_bytes_max().clamp(bytes_max / 4, bytes_max));
    }

    fn shrink_http2(&self) {
        self.free_memory(Protocol::Http2, |all| heap::may_hold(all, 0));
    }

    /// Closes connections until what the rest may keep `fits`: those of the addresses that may keep most, by their [`rank`]. Idle HTTP/2
    /// connections go before them, because each may keep megabytes and closing it loses no request.
    fn free_memory(&self, protocol: Protocol, fits: impl Fn(usize) -> bool) {
        let (mut open, now) = (self.open.lock(), Instant::now());
        if open.next_freeing[protocol as usize].is_some_and(|next| now < next) {
            return;
        }
        open.next_freeing[protocol as usize] = Some(now + RETRY_INTERVAL);
        let staying = open.by_id.values().filter(|connection| !connection.evicted.is_cancelled());
        let mut keeping =
            Vec::from_iter(staying.map(|connection| (connection.kept_bytes[protocol as usize].load(Ordering::Relaxed), connection)));
        keeping.retain(|(bytes, _)| *bytes > 0);
        let mut by_address: HashMap<IpAddr, usize> = HashMap::new();
        keeping.iter().for_each(|(bytes, connection)| *by_address.entry(connection.address).or_default() += bytes);
        let mut all: usize = by_address.values().sum();
        let rank_of =
            |connection: &Connection| rank(connection.activity.phase(now), now - connection.opened).unwrap_or((Cost::Busy, Duration::MAX));
        keeping.sort_by_cached_key(|(_, connection)| rank_of(connection));
        // An address loses connections only until another one keeps more.
        let mut in_order = Vec::from_iter(keeping.into_iter().map(|(bytes, connection)| {
            let of_address = by_address.entry(connection.address).or_default();
            let before = std::mem::replace(of_address, *of_address - bytes);
            ((protocol == Protocol::Http1 || rank_of(connection).0 != Cost::Idle, Reverse(before)), bytes, connection)
        }));
        in_order.sort_by_key(|(order, ..)| *order);
        for (_, bytes, connection) in in_order {
            if fits(all) {
                return;
            }
            connection.evicted.cancel();
            all -= bytes;
        }
    }

    fn evict_one(&self) {
        let (open, now, quarter) = (self.open.lock(), Instant::now(), self.count / 4);
        if open.by_id.values().any(|connection| connection.evicted.is_cancelled()) {
            return;
        }
        let count_min = evictable_from(open.count_by_address.values().copied().collect(), quarter);
        let candidates = open.by_id.values().filter(|connection| open.count_by_address[&connection.address] >= count_min);
        let phases: Vec<_> = candidates.map(|connection| (connection.activity.phase(now), connection)).collect();
        let mut ranked: Vec<_> =
            phases.iter().filter_map(|(phase, connection)| Some((rank(*phase, now - connection.opened)?, connection))).collect();
        ranked.sort_unstable_by_key(|(rank, _)| *rank);
        let Some(&((least, _), _)) = ranked.first() else { return };
        // Many connections are new and will soon be idle or busy, so wait before choosing.
        if least > Cost::Idle && phases.iter().filter(|(phase, _)| matches!(phase, Phase::New(_))).count() > quarter {
            return;
        }
        let cheapest = ranked.iter().take_while(|((cost, _), _)| *cost == least);
        cheapest.take(self.count.div_ceil(FREED_AT_ONCE)).for_each(|(_, connection)| connection.evicted.cancel());
    }
}

/// The number of connections from which an address loses some, given the numbers of all addresses.
fn evictable_from(mut counts: Vec<usize>, quarter: usize) -> usize {
    counts.sort_unstable();
    let mut together = 0;
    let is_enough = |count: &usize| {
        together += count;
        *count > quarter || together > 3 * quarter
    };
    counts.into_iter().rev().find(is_enough).unwrap_or(0)
}

/// The eviction order; `None` during a connection's grace period. Among waiting connections the oldest goes first. Among busy ones the
/// newest goes first, because its request is most likely still queued.
fn rank(phase: Phase, age: Duration) -> Option<(Cost, Duration)> {
    match phase {
        Phase::New(time) | Phase::Idle { time, .. } if time >= GRACE => Some((Cost::Idle, Duration::MAX - time)),
        Phase::Stalled { time, .. } if time >= GRACE => Some((Cost::Stalled, Duration::MAX - time)),
        Phase::Idle { time, .. } => Some((Cost::JustAnswered, Duration::MAX - time)),
        Phase::Stalled { busy, .. } | Phase::Busy(busy) if age >= GRACE => Some((Cost::Busy, busy)),
        _ => None,
    }
}

impl ConnectionSlot {
    /// Records that `bytes` have arrived over HTTP/2. If memory is scarce, this or other connections may be closed.
    pub fn received_over_http2(&self, bytes: usize) {
        let kept = &self.kept_bytes[Protocol::Http2 as usize];
        let bytes = kept.load(Ordering::Relaxed).max(KEPT_BYTES_MIN).saturating_add(bytes.saturating_mul(KEPT_FACTOR));
        kept.store(bytes.min(KEPT_BYTES_MAX), Ordering::Relaxed);
        if heap::is_scarce() {
            self.connections.shrink_http2();
        }
    }

    /// The same after an HTTP/1 connection was polled.
    pub fn polled_over_http1(&self) {
        let bytes = if self.activity.had_long_head() { HTTP1_KEPT_BYTES } else { HTTP1_KEPT_BYTES_MIN };
        self.kept_bytes[Protocol::Http1 as usize].store(bytes, Ordering::Relaxed);
        if heap::is_scarce() {
            self.connections.shrink_http1();
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut open = self.connections.open.lock();
        let Some(Connection { address, .. }) = open.by_id.remove(&self.id) else { return };
        match open.count_by_address.get_mut(&address) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(open.count_by_address.remove(&address)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fills all slots, from `127.0.0.N` for each number, a second apart.
    async fn full(addresses: &[u8]) -> (Arc<Connections>, Vec<ConnectionSlot>) {
        let (connections, mut slots) = (Connections::new(addresses.len()), Vec::new());
        for &number in addresses {
            slots.push(connections.enter([127, 0, 0, number].into(), connections.vacancy().await));
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        (connections, slots)
    }

    /// Evicts one connection, closes it, and returns its id.
    fn evict(connections: &Connections, slots: &mut Vec<ConnectionSlot>) -> u64 {
        connections.evict_one();
        let evicted: Vec<_> = slots.extract_if(.., |slot| slot.evicted.is_cancelled()).collect();
        assert_eq!(evicted.len(), 1);
        evicted[0].id
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connections_go_first_then_stalled_ones_then_the_newest_request() {
        let (connections, mut slots) = full(&[1; 6]).await;
        let mut running = Vec::new();
        for slot in &slots[..4] {
            running.push(slot.activity.request(false));
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        slots[0].activity.set_blocked(Some(Instant::now()));
        tokio::time::sleep(Duration::from_secs(1)).await;
        let _awaiting = slots[1].activity.await_body();
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!([(); 6].map(|()| evict(&connections, &mut slots)), [4, 5, 0, 1, 3, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn scarce_memory_closes_idle_http2_connections_then_those_of_the_heaviest_address() {
        let (connections, slots) = full(&[1, 2, 3, 9, 9, 9]).await;
        slots[1..].iter().zip([0, 3 << 20, 1 << 30, 1 << 30, 1 << 30]).for_each(|(slot, bytes)| slot.received_over_http2(bytes));
        let mut running = Vec::new();
        for number in [3, 4, 5, 2] {
            running.push(slots[number].activity.request(true));
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        for (mib_max, closed) in [(58, vec![]), (57, vec![1]), (25, vec![1, 4, 5]), (0, vec![1, 2, 3, 4, 5])] {
            connections.free_memory(Protocol::Http2, |all| all <= mib_max << 20);
            assert_eq!(Vec::from_iter(slots.iter().filter(|slot| slot.evicted.is_cancelled()).map(|slot| slot.id)), closed);
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn scarce_memory_closes_connections_that_never_asked_before_a_heavier_upload() {
        let (connections, slots) = full(&[1, 2, 3]).await;
        slots.iter().zip([0, 0, 100_000]).for_each(|(slot, bytes)| slot.received_over_http2(bytes));
        let _upload = (slots[2].activity.request(true), slots[2].activity.await_body());
        tokio::time::sleep(2 * GRACE).await;
        connections.free_memory(Protocol::Http2, |all| all <= 3 << 20);
        assert_eq!(Vec::from_iter(slots.iter().map(|slot| slot.evicted.is_cancelled())), [true, true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn scarce_memory_closes_the_http1_connections_of_the_heaviest_address_first() {
        let (connections, slots) = full(&[1, 9, 9, 9, 9, 2]).await;
        slots[..5].iter().for_each(|slot| slot.activity.heard(60_000));
        for _ in 0..10 {
            slots[5].activity.heard(8 << 10);
            let _upload = slots[5].activity.request(false);
            slots[5].activity.heard(1 << 20);
        }
        slots.iter().for_each(ConnectionSlot::polled_over_http1);
        let _stalled = Vec::from_iter(slots[1..].iter().map(|slot| (slot.activity.request(false), slot.activity.await_body())));
        tokio::time::sleep(2 * GRACE).await;
        for (kib_max, closed_by_address) in [(896, [0, 3, 0]), (128, [1, 4, 0]), (0, [1, 4, 1])] {
            connections.free_memory(Protocol::Http1, |all| all <= kib_max << 10);
            let closed = |slots: &[ConnectionSlot]| slots.iter().filter(|slot| slot.evicted.is_cancelled()).count();
            assert_eq!([&slots[..1], &slots[1..5], &slots[5..]].map(closed), closed_by_address);
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn new_requests_do_not_renew_the_grace() {
        let (connections, mut slots) = full(&[1]).await;
        let _running = slots[0].activity.request(true);
        assert_eq!(evict(&connections, &mut slots), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn the_address_that_fills_the_slots_loses_them() {
        let (connections, mut slots) = full(&[1, 2, 3, 4, 5, 9, 9, 9]).await;
        let _running: Vec<_> = slots[5..].iter().map(|slot| slot.activity.request(false)).collect();
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(evict(&connections, &mut slots) >= 5);
        assert_eq!(evict(&connections, &mut slots), 0, "now no address has more than a quarter");
    }

    #[tokio::test(start_paused = true)]
    async fn addresses_that_fill_the_slots_together_lose_them() {
        let (connections, mut slots) = full(&[vec![1], [5, 6, 7, 8, 9].repeat(3)].concat()).await;
        let _running: Vec<_> = slots[1..].iter().map(|slot| slot.activity.request(false)).collect();
        assert_ne!(evict(&connections, &mut slots), 0);
    }
}
