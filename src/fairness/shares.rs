//! Accounts bytes by client, and refuses the client that would fill the budget.
//!
//! A client may hold a multiple of what is still free (Choudhury and Hahne, "Dynamic queue length thresholds for shared-memory packet
//! switches", 1998). So one client gets three quarters of the budget, and the next three quarters of the rest.
//!
//! Bytes are never taken away from a client, so a few clients could use the budget up. Each client therefore has a guaranteed minimum. The
//! minimums of a thousand clients exceed the budget by half at most.

use std::collections::HashMap;

use super::client::Client;

/// A client may hold this multiple of the free bytes.
const MULTIPLE: usize = 3;
/// The same for small requests, so that a client's large requests do not block its small ones: all users of a Grafana are one client.
const MULTIPLE_FOR_SMALL: usize = 15;
const SMALL_BYTES: usize = 64 << 10;
/// A sixteenth of the budget, divided by the number of clients, is a client's minimum.
const MINIMUM_DIVISOR: usize = 16;

/// The bytes that each client holds of a budget. The caller provides the locking.
#[derive(Debug)]
pub struct Shares {
    capacity: usize,
    used: usize,
    by_client: HashMap<Client, usize>,
}

impl Shares {
    pub fn new(capacity: usize) -> Shares {
        Shares { capacity, used: 0, by_client: HashMap::new() }
    }

    pub fn capacity(&self) -> usize {
        self.capacity
    }

    pub fn used(&self) -> usize {
        self.used
    }

    /// Whether a request of `client` that holds `held` bytes may take `more`. [`Client::Node`] may use the whole budget.
    pub fn fits(&self, client: &Client, held: usize, more: usize) -> bool {
        let client_bytes = self.by_client.get(client).map_or(more, |client_bytes| client_bytes.saturating_add(more));
        let Some(free) = self.capacity.checked_sub(self.used.saturating_add(more)) else { return client_bytes <= self.minimum() };
        let multiple = if held + more <= SMALL_BYTES { MULTIPLE_FOR_SMALL } else { MULTIPLE };
        *client == Client::Node || client_bytes <= free.saturating_mul(multiple).max(self.minimum())
    }

    /// The bytes that each client is guaranteed.
    pub fn minimum(&self) -> usize {
        self.capacity / MINIMUM_DIVISOR / (self.by_client.len() + 1)
    }

    /// The bytes that a client holds.
    pub fn of(&self, client: &Client) -> usize {
        self.by_client.get(client).copied().unwrap_or(0)
    }

    /// Accounts the bytes, whether they fit or not.
    pub fn add(&mut self, client: &Client, bytes: usize) {
        self.used += bytes;
        match self.by_client.get_mut(client) {
            Some(client_bytes) => *client_bytes += bytes,
            None if bytes > 0 => drop(self.by_client.insert(client.clone(), bytes)),
            None => {}
        }
    }

    /// Gives back bytes that were added for the same client.
    pub fn remove(&mut self, client: &Client, bytes: usize) {
        self.used -= bytes;
        if let Some(client_bytes) = self.by_client.get_mut(client) {
            *client_bytes -= bytes;
            if *client_bytes == 0 {
                self.by_client.remove(client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Takes as much as the client gets, in requests of `size` bytes.
    fn fill(shares: &mut Shares, client: &Client, size: usize) -> usize {
        let before = shares.used();
        while shares.fits(client, 0, size) {
            shares.add(client, size);
        }
        shares.used() - before
    }

    #[test]
    fn a_client_that_takes_all_it_can_leaves_room_for_others() {
        let mut shares = Shares::new(256 * MIB);
        let greedy = Client::numbered(1);
        assert_eq!(fill(&mut shares, &greedy, MIB), 192 * MIB);
        assert!(shares.fits(&greedy, 0, 1024), "its own small requests still pass");
        assert_eq!(fill(&mut shares, &greedy, 1024), 48 * MIB);
        assert_eq!(fill(&mut shares, &Client::numbered(2), MIB), 12 * MIB);
        assert_eq!(fill(&mut shares, &Client::Node, MIB), 4 * MIB);
    }

    #[test]
    fn many_greedy_clients_leave_a_minimum_to_the_next() {
        let mut shares = Shares::new(256 * MIB);
        for number in 0..=255 {
            assert!(fill(&mut shares, &Client::numbered(number), 8 << 10) >= 48 << 10, "client {number}");
        }
        assert!(shares.used() <= 384 * MIB, "{}", shares.used());
    }

    #[test]
    fn a_client_that_holds_nothing_is_forgotten() {
        let mut shares = Shares::new(100);
        shares.add(&Client::numbered(1), 10);
        shares.add(&Client::numbered(2), 0);
        shares.remove(&Client::numbered(1), 10);
        assert_eq!((shares.used(), shares.by_client.len()), (0, 0));
    }
}
