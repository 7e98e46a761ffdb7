//! Connections that are kept open for the next request.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Weak};
use std::time::{Duration, Instant};

use model::heap;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::address::Origin;
use super::connection::Connection;
use super::destinations::Destinations;
use crate::system::memory_limiter;
use crate::system::mutex::Mutex;

/// How long an unused connection stays open, as in Prometheus.
const IDLE: Duration = Duration::from_secs(300);
/// The same while memory is scarce. Busy connections stay: hundreds of new ones a second to one address would use up the local ports.
const IDLE_WHILE_SCARCE: Duration = Duration::from_millis(500);
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// Shorter than the time after which a full node refuses new series.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The most pooled connections to one server. Many targets may share one, such as a blackbox exporter.
const KEPT_MAX: usize = 64;
/// The most servers with pooled connections, unless the pool is for scrapes. Redirects and templates can name any number of them.
const SERVERS_MAX: usize = 64;
/// What a server can make an idle connection keep in its buffers, and with TLS in certificates too. Most take a third of that.
const PLAIN_KIB: u32 = 64;
const TLS_KIB: u32 = 160;
/// KiB for the pooled connections of notifications, in all pools together: every receiver may have its own.
static KEPT_FOR_NOTIFICATIONS: LazyLock<Semaphore> = LazyLock::new(|| kibibytes(128 << 20, 32));
/// The same for servers that a redirect has named: a target can name new ones at every scrape.
static KEPT_FOR_REDIRECTS: LazyLock<Semaphore> = LazyLock::new(|| kibibytes(128 << 20, 32));
/// The same for scrapes.
static KEPT_FOR_SCRAPES: LazyLock<Semaphore> = LazyLock::new(|| kibibytes(2560 << 20, 4));

fn kibibytes(bytes_max: usize, divisor: usize) -> Semaphore {
    Semaphore::new(memory_limiter::capped(bytes_max, divisor) >> 10)
}

/// Requests with the same key may share a connection.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Key {
    pub server: Origin,
    pub unix_socket: Option<String>,
    /// The restrictions that the connection's address was checked against.
    pub destinations: Destinations,
    pub tls_generation: Option<u64>,
    /// Whether a redirect has named this server, which is not the configured one.
    pub is_elsewhere: bool,
    /// The id of the quota in which the connection's tasks run.
    pub quota: u64,
}

/// A connection is returned as soon as the response headers arrive, and is ready again when the body has been read.
#[derive(Default)]
pub struct Pool(Arc<Mutex<Kept>>);

#[derive(Default)]
struct Kept {
    /// The one used last is last.
    connections: HashMap<Key, Vec<Idle>>,
    has_sweeper: bool,
}

struct Idle {
    connection: Connection,
    used: Instant,
    _permit: Option<SemaphorePermit<'static>>,
}

impl Pool {
    /// The ready connection that was used last.
    pub fn take(&self, key: &Key) -> Option<Connection> {
        let mut kept = self.0.lock();
        let connections = kept.connections.get_mut(key)?;
        connections.retain(|idle| !idle.connection.is_closed());
        let ready = connections.iter().rposition(|idle| idle.connection.is_ready())?;
        Some(connections.remove(ready).connection)
    }

    /// Unless `has_any_number_of_servers`, it may close the connections to the server that was used least recently.
    pub fn put(&self, key: Key, connection: Connection, has_any_number_of_servers: bool) {
        let is_notification =
            matches!(key.destinations, Destinations::Notifications { .. } | Destinations::NotificationsFromElsewhere { .. });
        let permits = if key.is_elsewhere { Some(&KEPT_FOR_REDIRECTS) } else { is_notification.then_some(&KEPT_FOR_NOTIFICATIONS) };
        let permits = permits.or(has_any_number_of_servers.then_some(&KEPT_FOR_SCRAPES));
        let size = if key.tls_generation.is_some() { TLS_KIB } else { PLAIN_KIB };
        let Ok(_permit) = permits.map(|permits| permits.try_acquire_many(size)).transpose() else { return };
        let mut kept = self.0.lock();
        if !has_any_number_of_servers && kept.connections.len() >= SERVERS_MAX && !kept.connections.contains_key(&key) {
            let oldest = kept.connections.iter().min_by_key(|(_, connections)| connections.last().map(|idle| idle.used));
            if let Some(oldest) = oldest.map(|(key, _)| key.clone()) {
                kept.connections.remove(&oldest);
            }
        }
        let connections = kept.connections.entry(key).or_default();
        if connections.len() >= KEPT_MAX {
            connections.remove(0);
        }
        connections.push(Idle { connection, used: Instant::now(), _permit });
        if !std::mem::replace(&mut kept.has_sweeper, true) {
            tokio::spawn(sweep(Arc::downgrade(&self.0)));
        }
    }
}

/// Closes idle connections. Ends after the pool is dropped.
async fn sweep(pool: Weak<Mutex<Kept>>) {
    loop {
        let scarce = async {
            tokio::time::sleep(MEMORY_CHECK_INTERVAL).await;
            while !heap::is_scarce() {
                tokio::time::sleep(MEMORY_CHECK_INTERVAL).await;
            }
        };
        let idle_max = tokio::time::timeout(SWEEP_INTERVAL, scarce).await.map_or(IDLE, |()| IDLE_WHILE_SCARCE);
        let Some(pool) = pool.upgrade() else { return };
        pool.lock().connections.retain(|_, connections| {
            connections.retain(|idle| !idle.connection.is_closed() && idle.used.elapsed() < idle_max);
            !connections.is_empty()
        });
    }
}
