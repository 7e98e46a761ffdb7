//! Connections that are kept open for the next request.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::address::Origin;
use super::connection::Connection;
use super::destinations::Destinations;
use crate::system::mutex::Mutex;

/// How long an unused connection stays open, as in Prometheus.
const IDLE: Duration = Duration::from_secs(300);
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// The most pooled connections to one server. Many targets may share one, such as a blackbox exporter.
const KEPT_MAX: usize = 64;

/// Requests with the same key may share a connection.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Key {
    pub server: Origin,
    pub unix_socket: Option<String>,
    /// The restrictions that the connection's address was checked against.
    pub destinations: Destinations,
    pub tls_generation: Option<u64>,
}

/// A connection is returned as soon as the response headers arrive, and is ready again when the body has been read.
#[derive(Default)]
pub struct Pool(Arc<Mutex<Kept>>);

#[derive(Default)]
struct Kept {
    /// With the time of their last use, the newest last.
    connections: HashMap<Key, Vec<(Connection, Instant)>>,
    has_sweeper: bool,
}

impl Pool {
    /// The ready connection that was used last.
    pub fn take(&self, key: &Key) -> Option<Connection> {
        let mut kept = self.0.lock();
        let connections = kept.connections.get_mut(key)?;
        connections.retain(|(connection, _)| !connection.is_closed());
        let ready = connections.iter().rposition(|(connection, _)| connection.is_ready())?;
        Some(connections.remove(ready).0)
    }

    pub fn put(&self, key: Key, connection: Connection) {
        let mut kept = self.0.lock();
        let connections = kept.connections.entry(key).or_default();
        if connections.len() >= KEPT_MAX {
            connections.remove(0);
        }
        connections.push((connection, Instant::now()));
        if !std::mem::replace(&mut kept.has_sweeper, true) {
            tokio::spawn(sweep(Arc::downgrade(&self.0)));
        }
    }
}

/// Closes idle connections. Ends after the pool is dropped.
async fn sweep(pool: Weak<Mutex<Kept>>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        let Some(pool) = pool.upgrade() else { return };
        pool.lock().connections.retain(|_, connections| {
            connections.retain(|(connection, used)| !connection.is_closed() && used.elapsed() < IDLE);
            !connections.is_empty()
        });
    }
}
