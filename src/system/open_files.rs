//! Raises the limit of open files, and divides it among databases and connections.
//!
//! A process without free descriptors cannot sync its log or reach its peers, so incoming connections may never take the last ones. The
//! hard limit is usually far above the 1 024 that a process starts with.

use std::os::fd::AsRawFd;
use std::sync::LazyLock;

/// The shares of the limit, as divisors: the state's tables, the log's, user connections, those that wait for a slot, peer connections. The
/// remaining quarter is for everything else: outgoing connections, files that are being written, certificates.
const STATE_SHARE: u64 = 4;
const LOG_SHARE: u64 = 16;
const WEB_SHARE: u64 = 4;
const WAITING_SHARE: u64 = 16;
const PEERS_SHARE: u64 = 8;
/// More open tables of a database take memory and save little.
const TABLES_MAX: i32 = 512;

/// Whether a new descriptor is in the last quarter of the limit. The kernel assigns the lowest free number, so a caller that closes such
/// descriptors leaves that quarter to others.
pub fn is_in_reserve(descriptor: &impl AsRawFd) -> bool {
    static LIMIT: LazyLock<u64> = LazyLock::new(|| OpenFiles::raise().limit);
    descriptor.as_raw_fd() as u64 >= *LIMIT / 4 * 3
}

/// The limit that holds for this process.
#[derive(Clone, Copy, Debug)]
pub struct OpenFiles {
    limit: u64,
}

impl OpenFiles {
    /// Raises the limit as far as the system allows.
    pub fn raise() -> OpenFiles {
        let mut limit = libc::rlimit { rlim_cur: 1024, rlim_max: 1024 };
        // SAFETY: both calls get a pointer to a value that lives longer than they do.
        unsafe {
            if libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) == 0 && limit.rlim_cur < limit.rlim_max {
                let raised = libc::rlimit { rlim_cur: limit.rlim_max, ..limit };
                if libc::setrlimit(libc::RLIMIT_NOFILE, &raised) == 0 {
                    limit = raised;
                }
            }
        }
        OpenFiles { limit: limit.rlim_cur }
    }

    /// Tables that RocksDB may keep open in the state.
    pub fn for_state(self) -> i32 {
        self.share(STATE_SHARE).min(TABLES_MAX)
    }

    /// Tables that RocksDB may keep open in the log.
    pub fn for_log(self) -> i32 {
        self.share(LOG_SHARE).min(TABLES_MAX)
    }

    /// Connections of users; `wanted` at most.
    pub fn for_web(self, wanted: usize) -> usize {
        let share = usize::try_from(self.share(WEB_SHARE)).unwrap_or(usize::MAX);
        if share < wanted {
            tracing::warn!(
                limit = self.limit,
                connections = share,
                wanted,
                "the limit of open files does not allow web.connections; raise it (LimitNOFILE= in a systemd unit, ulimit -n)"
            );
        }
        share.min(wanted)
    }

    /// Connections of users that wait for a slot. They also get what `connections` slots leave of their share.
    pub fn for_waiting(self, connections: usize) -> usize {
        self.share(WAITING_SHARE) as usize + (self.share(WEB_SHARE) as usize).saturating_sub(connections)
    }

    /// Connections that other nodes may have to this one.
    pub fn for_peers(self) -> usize {
        usize::try_from(self.share(PEERS_SHARE)).unwrap_or(usize::MAX)
    }

    fn share(self, part: u64) -> i32 {
        i32::try_from((self.limit / part).max(16)).unwrap_or(i32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_the_usual_limit_a_quarter_is_left_for_what_nobody_counts() {
        let files = OpenFiles { limit: 1024 };
        let shares = files.for_state() as usize + files.for_log() as usize + files.for_web(1024) + files.for_peers();
        assert_eq!((shares + files.for_waiting(256), files.for_web(1024), files.for_web(10)), (768, 256, 10));
    }

    #[test]
    fn the_limit_is_what_the_system_allows() {
        let files = OpenFiles::raise();
        let limits = std::fs::read_to_string("/proc/self/limits").expect("limits");
        let line = limits.lines().find(|line| line.starts_with("Max open files")).expect("a line");
        let soft_and_hard: Vec<&str> = line.split_whitespace().skip(3).take(2).collect();
        assert_eq!(soft_and_hard, [files.limit.to_string(), files.limit.to_string()]);
    }
}
