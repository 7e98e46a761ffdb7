//! The server flags and the clock offset of each profile.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::ledger::Profile;

/// The retention of an aged cluster: samples expire within a run.
pub const RETENTION: Duration = Duration::from_secs(3600);
/// Its time when a run begins, after midnight. Four minutes later the day before is older than retention, and
/// whatever the server drops together with it (hours or a whole day) goes.
const AGED_START_SECONDS: u64 = 56 * 60;
/// Its shards: so many that some are left alone.
const AGED_SHARDS: u64 = 18;
/// In shorter runs too little expires.
const AGED_LENGTH_MIN: Duration = Duration::from_secs(600);
/// One run in this many is aged, unless the profile is given.
const AGED_SHARE: u64 = 4;

/// Draws the profile of a run that was not given one.
pub fn draw_profile(seed: u64, length: Duration) -> Profile {
    let is_aged = length >= AGED_LENGTH_MIN && StdRng::seed_from_u64(seed ^ 8 << 40).random_range(0..AGED_SHARE) == 0;
    if is_aged { Profile::Aged } else { Profile::Ordinary }
}

/// Settings that every node of a run has.
pub fn arguments(seed: u64, profile: Profile, nodes: u64) -> Vec<String> {
    // The machine itself is the client, at an address of its own.
    let mut arguments = vec!["--web-admin any --web-enable-admin-api true".to_owned()];
    match profile {
        Profile::Aged => {
            arguments.push("--storage-head-age 10s --storage-log-bytes 2MiB --raft-log-retain-bytes 0".to_owned());
            // Without rollups: what is expired must be gone.
            arguments.push(format!("--storage-retention {}s --storage-retention-5m 0s --storage-retention-1h 0s", RETENTION.as_secs()));
            arguments.push(format!("--cluster-shards-per-node {}", AGED_SHARDS.div_ceil(nodes)));
        }
        // Every other seed seals and purges all the time, so that a node that was down for some seconds needs a snapshot.
        Profile::Ordinary if seed % 2 == 1 => {
            arguments.push("--storage-head-age 10s --storage-log-bytes 2MiB --raft-log-retain-bytes 256KiB".to_owned());
        }
        Profile::Ordinary => {}
    }
    arguments.iter().flat_map(|some| some.split(' ')).map(str::to_owned).collect()
}

/// By how much the right clocks of an aged cluster are ahead of the machine's. Never positive: Prometheus rejects samples from the future.
pub fn seconds_ahead() -> i64 {
    const DAY_SECONDS: u64 = 86_400;
    let now_seconds = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    -(((now_seconds + DAY_SECONDS - AGED_START_SECONDS) % DAY_SECONDS) as i64)
}
