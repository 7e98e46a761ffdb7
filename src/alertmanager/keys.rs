//! The alert manager's keys in the meta group's store.

use alerting::manager::documents::SILENCES;

use crate::coordination::quota;

/// Prefix of alerts, silences and groups: the documents of `alerting::manager`.
pub const STATE: &str = "tern/alertmanager/state/";
/// Prefix of the incremental updates of large groups.
pub const ROOT: &str = quota::ALERTMANAGER;
/// Prefix of the pieces of the history.
pub const HISTORY: &str = "tern/alertmanager/history/";
/// The active configuration: a [`super::configuration::Document`].
pub const CONFIG: &str = "tern/alertmanager/config";
/// Addresses that rules notify directly, by receiver name.
pub const DIRECT: &str = "tern/alertmanager/direct";
/// The id of the node that runs the alert manager. All state is written under the epoch of this key.
pub const EPOCH: &str = "tern/alertmanager/epoch";

/// Prefix of the silences.
pub fn silences() -> String {
    format!("{STATE}{SILENCES}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_keys_may_use_the_reserve() {
        for key in [STATE, HISTORY, CONFIG, DIRECT, EPOCH] {
            assert!(key.starts_with(quota::ALERTMANAGER), "{key}");
        }
    }
}
