//! New connections that wait for a slot, in a queue for each address.
//!
//! The kernel's listen backlog is one queue for all addresses, so a health check would wait there behind a flood. It is therefore emptied
//! even while no slot is free. Addresses are served round-robin, and if too many connections wait, the longest queue loses its newest.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::FutureExt;
use raft::RateLimitedLog;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

/// Accepting must outrun a flood, so it does not yield to other tasks before this many.
const ACCEPTED_AT_ONCE: usize = 1024;
/// Nothing is closed until connections have waited without a break for this long. A burst beyond the capacity stays in the backlog.
const BURST_TIME: Duration = Duration::from_millis(100);

/// Dropping it closes the listener and the connections that wait.
pub struct AcceptQueue {
    listener: TcpListener,
    capacity: usize,
    count: usize,
    /// When `count` last rose from zero.
    waiting_since: Instant,
    /// No queue is empty.
    by_address: HashMap<IpAddr, VecDeque<(TcpStream, SocketAddr)>>,
    /// The keys of `by_address`, in the order in which they are served.
    order: VecDeque<IpAddr>,
    closed: RateLimitedLog,
}

impl AcceptQueue {
    /// Each of the `capacity` connections that may wait takes a file descriptor.
    pub fn new(listener: TcpListener, capacity: usize) -> AcceptQueue {
        let (by_address, order, closed) = Default::default();
        AcceptQueue { listener, capacity, count: 0, waiting_since: Instant::now(), by_address, order, closed }
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Waits for a connection, and accepts it with those behind it. Cancel safe.
    pub async fn fill(&mut self) -> io::Result<()> {
        if !self.may_accept() {
            tokio::time::sleep_until(self.waiting_since + BURST_TIME).await;
        }
        let first = self.listener.accept().await?;
        self.push(first);
        for _ in 1..ACCEPTED_AT_ONCE {
            let next = self.may_accept().then(|| tokio::task::unconstrained(self.listener.accept()).now_or_never());
            let Some(next) = next.flatten() else { break };
            self.push(next?);
        }
        Ok(())
    }

    /// The oldest connection of the next address.
    pub fn pop(&mut self) -> Option<(TcpStream, SocketAddr)> {
        let address = self.order.pop_front()?;
        let mut queue = self.by_address.remove(&address)?;
        let connection = queue.pop_front()?;
        self.count -= 1;
        if !queue.is_empty() {
            self.by_address.insert(address, queue);
            self.order.push_back(address);
        }
        Some(connection)
    }

    fn may_accept(&self) -> bool {
        self.count < self.capacity || self.waiting_since.elapsed() >= BURST_TIME
    }

    fn push(&mut self, connection: (TcpStream, SocketAddr)) {
        let address = connection.1.ip();
        if self.count == 0 {
            self.waiting_since = Instant::now();
        }
        if self.count >= self.capacity {
            let own = self.by_address.get(&address).map_or(0, VecDeque::len);
            let longest = self.by_address.values_mut().max_by_key(|queue| queue.len());
            let closed = longest.filter(|queue| queue.len() > own + 1).and_then(VecDeque::pop_back);
            if self.closed.is_due() {
                let peer = closed.as_ref().unwrap_or(&connection).1;
                tracing::warn!(%peer, "closed a new connection: too many of its address wait for a slot (web.connections)");
            }
            if closed.is_none() {
                return;
            }
            self.count -= 1;
        }
        let queue = self.by_address.entry(address).or_default();
        if queue.is_empty() {
            self.order.push_back(address);
        }
        queue.push_back(connection);
        self.count += 1;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpSocket;

    use super::*;

    /// A queue with a connection from `127.0.0.N` for each number in its backlog, and the clients' ends.
    async fn connected(capacity: usize, hosts: &[u8]) -> (AcceptQueue, Vec<TcpStream>) {
        let (listener, mut clients) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Vec::new());
        for &host in hosts {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, host], 0).into()).unwrap();
            clients.push(socket.connect(listener.local_addr().unwrap()).await.unwrap());
        }
        (AcceptQueue::new(listener, capacity), clients)
    }

    /// Empties the queue, and returns the positions of its connections in `clients`.
    fn served(queue: &mut AcceptQueue, clients: &[TcpStream]) -> Vec<usize> {
        let position = |(_, peer)| clients.iter().position(|client| client.local_addr().unwrap() == peer).unwrap();
        std::iter::from_fn(|| queue.pop()).map(position).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn addresses_are_served_in_turn_and_the_longest_queue_loses_its_newest() {
        let (mut queue, mut clients) = connected(5, &[2, 2, 2, 3, 3, 2, 4]).await;
        while queue.order.len() < 3 {
            queue.fill().await.unwrap();
        }
        for closed in [2, 5] {
            assert_eq!(clients[closed].read(&mut [0]).await.unwrap(), 0);
        }
        assert_eq!(served(&mut queue, &clients), [0, 3, 6, 1, 4]);
        assert!(queue.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_beyond_the_capacity_loses_nothing() {
        let (mut queue, clients) = connected(2, &[2; 4]).await;
        for expected in [[0, 1], [2, 3]] {
            while queue.count < 2 {
                queue.fill().await.unwrap();
            }
            assert_eq!(served(&mut queue, &clients), expected);
        }
    }
}
