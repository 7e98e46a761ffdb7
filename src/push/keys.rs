//! The push gateway's keys in the meta group's store, and the quota of each client.
//!
//! | key | value |
//! |---|---|
//! | `tern/push/groups/HASH` | a group: [`super::group::Group::encode`] |
//! | `tern/push/round` | the timestamp of the last round that has started, in milliseconds |
//! | `tern/push/growth/N` | empty; see [`growth_key`] |

use raft::meta::kv::Kv;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::failure::PushFailure;
use super::group::{Grouping, Head};
use crate::coordination::store;
use crate::fairness::Client;

pub const GROUPS: &str = "tern/push/groups/";
pub const ROUND: &str = "tern/push/round";
/// A push that grows its group by less does not use a [`growth_key`].
pub const SMALL_GROWTH_BYTES: u64 = 64 << 10;

/// A stored timestamp further in the future came from a wrong clock. Waiting for it would hide all groups.
const AHEAD_MS_MAX: i64 = 60_000;
/// A client may use this multiple of the free bytes, as in [`crate::fairness::Shares`]. There is no minimum share, because groups persist.
const FREE_MULTIPLE: u64 = 3;

/// Despite the cluster's secret, collisions of long keys can be constructed; see `Group::belongs_to_another`.
pub fn key_of(grouping: &Grouping, secret: &[u8]) -> String {
    format!("{GROUPS}{:032x}", xxh3_128(&[secret, grouping.identity()].concat()))
}

/// An owner's large pushes update this key by compare-and-swap, so that they cannot exceed its share through several nodes at once. The
/// keys are never deleted, so owners share 256 of them.
pub fn growth_key(owner: u64) -> String {
    format!("tern/push/growth/{}", owner % 256)
}

/// The timestamp of the last round; 0 before the first.
pub fn round_ms(kv: &Kv, now_ms: i64) -> i64 {
    plausible_ms(store::json(kv, ROUND).unwrap_or(0), now_ms)
}

/// A stored timestamp, or 0 if it is far in the future.
pub fn plausible_ms(stored_ms: i64, now_ms: i64) -> i64 {
    if stored_ms > now_ms + AHEAD_MS_MAX { 0 } else { stored_ms }
}

/// An account has one quota for all its addresses.
pub fn owner_of(client: &Client) -> u64 {
    match client {
        Client::Remote { account: Some(account), .. } => xxh3_64(account.as_bytes()),
        other => xxh3_64(other.to_string().as_bytes()),
    }
}

/// Fails if the group under `key` would grow beyond its owner's share of `bytes_max`. A group that does not grow always fits.
pub fn check_size_limit(kv: &Kv, key: &str, new: &Head, bytes_max: usize) -> Result<(), PushFailure> {
    if kv.get(key).is_some_and(|entry| Head::of(&entry.value).bytes >= new.bytes) {
        return Ok(());
    }
    let (mut all, mut client_bytes) = (new.bytes, new.bytes);
    for head in kv.list(GROUPS).filter(|(other, _)| *other != key).map(|(_, entry)| Head::of(&entry.value)) {
        all += head.bytes;
        client_bytes += if head.owner == new.owner { head.bytes } else { 0 };
    }
    if client_bytes <= (bytes_max as u64).saturating_sub(all) * FREE_MULTIPLE {
        let has_memory = client_bytes <= model::heap::reduced_if_scarce(bytes_max) as u64;
        let refusal = || format!("this node is near its memory_limit, and this client's groups would take {client_bytes} bytes; try again");
        return has_memory.then_some(()).ok_or_else(|| PushFailure::Unavailable(refusal()));
    }
    Err(PushFailure::Invalid(format!(
        "this client's groups would take {client_bytes} bytes and all groups {all}, which is beyond its share of {bytes_max} bytes (push.bytes_max); \
         delete groups (the query push_time_seconds lists them), or let them expire (?expire=1d, push.expire)"
    )))
}
