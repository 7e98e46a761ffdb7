//! How the store is divided, so that documents, pushes and rules cannot stop notifications or failover.
//!
//! The prefixes that may use the reserve are defined here, and their owners build their keys from them.

use model::heap;
use raft::meta::kv::{Kv, KvChange, TOTAL_BYTES_MAX};

pub const ALERTMANAGER: &str = "tern/alertmanager/";
pub const MEMBERS: &str = "tern/members";
pub const REMOTE_WRITE: &str = "tern/remote_write/";
pub const SHORT_RETENTION: &str = "tern/short-retention";
pub const RULE_STATES: &str = "tern/eval/";

/// Keys with these prefixes are never refused here: their owners limit them.
const RESERVED: [&str; 4] = [ALERTMANAGER, MEMBERS, REMOTE_WRITE, SHORT_RETENTION];

/// The memory overhead of an entry, besides its key and value.
const ENTRY_BYTES: usize = 200;
/// For all other keys together.
const SHARED_BYTES: usize = 96 << 20;
/// The states of rules may exceed that by this much.
const RULE_STATES_BYTES: usize = 16 << 20;
/// For the small reserved keys, for transactions in flight, and for errors in the alert manager's estimates.
const SPARE_BYTES: usize = 12 << 20;
/// What is left for the alert manager, which asserts that its limits fit.
pub const ALERTMANAGER_BYTES: usize = TOTAL_BYTES_MAX - SHARED_BYTES - RULE_STATES_BYTES - SPARE_BYTES;

/// Refuses to let the keys outside [`RESERVED`] grow into the reserve.
pub fn check(kv: &Kv, changes: &[KvChange]) -> Result<(), String> {
    let is_rule_state = changes.iter().any(|change| matches!(change, KvChange::Put { key, .. } if key.starts_with(RULE_STATES)));
    check_within(kv, changes, SHARED_BYTES + if is_rule_state { RULE_STATES_BYTES } else { 0 })
}

/// Whether this node has the memory for a change of a user's document.
pub fn has_memory_for_document(kv: &Kv, change: &KvChange) -> bool {
    !heap::is_scarce() || check_within(kv, std::slice::from_ref(change), heap::reduced_if_scarce(SHARED_BYTES)).is_ok()
}

/// Whether notifications, failover or the evaluation of rules depend on writes to this key.
pub fn is_urgent(key: &str) -> bool {
    RESERVED.iter().chain([&RULE_STATES]).any(|prefix| key.starts_with(prefix))
}

fn check_within(kv: &Kv, changes: &[KvChange], bytes_max: usize) -> Result<(), String> {
    let size = |key: &str, value: &[u8]| ENTRY_BYTES + key.len() + value.len();
    let growth = |change: &KvChange| match change {
        KvChange::Put { key, value } if !RESERVED.iter().any(|prefix| key.starts_with(prefix)) => {
            size(key, value).saturating_sub(kv.get(key).map_or(0, |entry| size(key, &entry.value)))
        }
        _ => 0,
    };
    let growth: usize = changes.iter().map(growth).sum();
    let reserved = || RESERVED.iter().map(|prefix| kv.usage(prefix)).map(|usage| usage.bytes + ENTRY_BYTES * usage.keys).sum::<usize>();
    let bytes = kv.bytes() + ENTRY_BYTES * kv.len() + growth;
    if growth == 0 || bytes <= bytes_max || bytes <= bytes_max + reserved() {
        return Ok(());
    }
    Err(format!("rules, pushes and documents would exceed {bytes_max} bytes in the cluster's store; delete some"))
}

#[cfg(test)]
mod tests {
    use raft::MetaCommand;

    use super::*;

    #[test]
    fn only_notifications_and_failover_use_the_reserve() {
        let put = |key: &str, bytes: usize| KvChange::Put { key: key.to_owned(), value: vec![0; bytes] };
        let mut state = raft::MetaState::default();
        let members = vec![raft::meta::NewMember { id: 1, grpc: "a:1".to_owned(), http: "a:2".to_owned() }];
        state.apply(MetaCommand::Bootstrap { cluster_id: "c".to_owned(), hash_key: [0; 16], members, shards: 1, replication_factor: 3 });
        let changes = vec![put("tern/alertmanager/state/a", 5000), put("tern/saved/a", 900)];
        state.apply(MetaCommand::Write { conditions: Vec::new(), changes });
        let fits = |change: KvChange| check_within(&state.kv, &[change], 1400).is_ok();
        assert!(check_within(&state.kv, &[put("a", 0), put("b", 0)], 1400).is_err(), "tiny keys take space too");
        assert!(fits(put("tern/saved/b", 50)) && fits(put("tern/saved/a", 950)));
        assert!(!fits(put("tern/saved/b", 100)) && !fits(put("mine", 100)));
        assert!(fits(put("tern/alertmanager/state/b", 5000)) && fits(put("tern/members", 5000)));
    }
}
