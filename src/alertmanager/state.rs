//! The leader's in-memory state: the manager, its configuration, the direct receivers and the history.
//!
//! All operations are synchronous. [`super::leadership`] commits their changes before it responds or notifies.
//!
//! A *direct* receiver is an address that a rule names. Anyone who knows a webhook's URL can post to it, so the receiver is named by its
//! host and a hash, and the URL appears in no label, group key, log or response.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use alerting::manager::alert::PostedAlert;
use alerting::manager::config::{Config, direct_name, is_address, is_mistyped_url};
use alerting::manager::documents::GROUP_UPDATES;
use alerting::manager::notification::Notification;
use alerting::manager::routing::NOTIFY_LABEL;
use alerting::manager::{Batch, Manager, Outcome, STORED_BYTES_MAX, Sender, Setup};
use model::heap;
use raft::RateLimitedLog;
use raft::meta::kv::{Kv, KvChange, TOTAL_BYTES_MAX, VALUE_BYTES_MAX};

use super::commit::Commit;
use super::configuration::{Configuration, Document};
use super::history::{self, Attempt, AttemptResult, History};
use super::keys::{CONFIG, DIRECT, HISTORY, ROOT, STATE};
use super::metrics::{Fallbacks, ManagerMetrics};
use super::secret_files::SecretFiles;
use crate::coordination::{quota, store};
use crate::system::memory_limiter;

// While the estimates hold, the store is never full. The two values are the configuration and the direct receivers.
const _: () = assert!(STORED_BYTES_MAX + history::BYTES_MAX + 2 * VALUE_BYTES_MAX <= quota::ALERTMANAGER_BYTES);

/// No commit fills the store beyond this. The rest is for what others write meanwhile, and for a new leader's epoch.
const STORE_BYTES_MAX: usize = TOTAL_BYTES_MAX - (4 << 20);
/// The limit for direct receivers: addresses that rules name in `__notify__`. Each adds a route.
const DIRECT_MAX: usize = 1000;
/// The last quarter of them is for alert names with fewer than this: a rule may make its addresses from labels, which writers choose.
const DIRECT_OF_NAME_MAX: usize = 10;
/// An address is kept for this long after a batch has named it, because the batch's alerts reach the manager later, in parts.
const DIRECT_KEPT_MS: u64 = 600_000;
/// The minimum interval at which all alerts are scanned for addresses that none of them names.
const DIRECT_SCAN_MS: u64 = 10_000;
/// How many refused addresses of a batch are reported.
const REFUSALS_MAX: usize = 10;
/// The minimum interval at which the history scans all alerts.
const OBSERVE_MS: i64 = 1000;

/// A sender's share of one commit, in documents. Everybody waits for the commit, however many requests that sender has under way.
const SENDER_DOCUMENTS_MAX: usize = 4000;
/// So many bytes of a request count as one more document.
const BYTES_PER_DOCUMENT: usize = 512;

/// Settings and metrics that outlive a leadership.
#[derive(Clone)]
pub struct ManagerContext {
    pub external_url: Arc<str>,
    pub history_ms: i64,
    pub metrics: Arc<ManagerMetrics>,
}

pub struct ManagerState {
    pub manager: Manager,
    /// The number of the last change, which [`super::leadership`] counts to know what a commit covers.
    pub change_number: u64,
    /// What each sender has added to the next commit; see [`SENDER_DOCUMENTS_MAX`].
    uncommitted: HashMap<String, usize>,
    context: ManagerContext,
    history: History,
    observed_ms: i64,
    /// The version of the stored configuration that was read last.
    config_version: Option<u64>,
    /// The configuration without direct receivers.
    config: Config,
    /// The one that replaces it once the alerts are matched against its routes.
    pending: Option<Configuration>,
    setup: Setup,
    pub files: SecretFiles,
    /// The addresses of direct receivers, by name.
    direct: BTreeMap<String, String>,
    direct_changed: bool,
    /// When a batch last named each of them, and the hash of that alert's name.
    direct_named: BTreeMap<String, (i64, u64)>,
    /// When unused ones were last looked for.
    direct_scanned_ms: i64,
    full_warnings: RateLimitedLog,
}

impl ManagerState {
    /// Restores the state from the store. Fails if a document cannot be decoded.
    pub fn load(context: ManagerContext, kv: &Kv, now_ms: i64) -> Result<ManagerState, String> {
        let config_version = kv.get(CONFIG).map(|entry| entry.version);
        let configuration = match stored(kv) {
            Ok(configuration) => configuration,
            Err(error) => {
                tracing::error!(error, "the alert manager's configuration can't be used; only addresses in rules are notified");
                Configuration::without_file()?
            }
        };
        let direct: BTreeMap<String, String> = match kv.get(DIRECT) {
            Some(entry) => serde_json::from_slice(&entry.value).map_err(|error| format!("read {DIRECT}: {error}"))?,
            None => BTreeMap::new(),
        };
        let Configuration { config, templates, files, .. } = configuration;
        let setup =
            Setup { config: with_direct(&config, &direct), templates: Arc::new(templates), external_url: context.external_url.clone() };
        let updates = format!("{ROOT}{GROUP_UPDATES}");
        let documents = kv.list(STATE).map(|(key, entry)| (&key[STATE.len()..], entry.value.as_slice()));
        let documents = documents.chain(kv.list(&updates).map(|(key, entry)| (&key[ROOT.len()..], entry.value.as_slice())));
        let mut manager = Manager::load(setup.clone(), documents, now_ms).map_err(|error| error.to_string())?;
        manager.limit_memory(memory_limiter::limit());
        for dropped in manager.dropped() {
            tracing::warn!(key = dropped.key, cause = dropped.cause, "a stored silence or update of a group can't be used and is removed");
        }
        let history = History::load(kv.list(HISTORY).map(|(key, entry)| (key, entry.value.as_slice())));
        context.metrics.configured(&setup.config);
        Ok(ManagerState {
            manager,
            change_number: 0,
            uncommitted: HashMap::new(),
            context,
            history,
            observed_ms: 0,
            config_version,
            config,
            pending: None,
            setup,
            files,
            direct,
            direct_changed: false,
            direct_named: BTreeMap::new(),
            direct_scanned_ms: i64::MIN,
            full_warnings: RateLimitedLog::default(),
        })
    }

    /// Applies the stored configuration if it has changed; if that takes long, ticks finish it. An invalid one is ignored.
    pub fn follow_config(&mut self, kv: &Kv, now_ms: i64) {
        let version = kv.get(CONFIG).map(|entry| entry.version);
        if version == self.config_version {
            return;
        }
        self.config_version = version;
        match stored(kv) {
            Ok(configuration) => {
                self.manager.begin_reload(&configuration.config);
                self.pending = Some(configuration);
                self.continue_reload(now_ms);
                if self.pending.is_some() {
                    tracing::info!("matching alerts against a new configuration of the alert manager; the previous one applies meanwhile");
                }
            }
            Err(error) => tracing::error!(error, "a new configuration of the alert manager can't be used; keeping the previous one"),
        }
    }

    fn continue_reload(&mut self, now_ms: i64) {
        let Some(Configuration { config, templates, files, .. }) = self.pending.take_if(|_| self.manager.continue_reload()) else { return };
        (self.config, self.files) = (config, files);
        self.setup.templates = Arc::new(templates);
        self.update_setup();
        self.manager.finish_reload(self.setup.clone(), now_ms);
        tracing::info!("the alert manager loaded a new configuration");
    }

    /// For a change of the direct receivers.
    fn reload(&mut self, now_ms: i64) {
        self.update_setup();
        self.manager.reload(self.setup.clone(), now_ms);
    }

    fn update_setup(&mut self) {
        self.setup.config = with_direct(&self.config, &self.direct);
        self.context.metrics.configured(&self.setup.config);
    }

    /// Makes a batch of alerts from the cluster's rules, whose `__notify__` label may be an address. Also returns errors for invalid
    /// addresses.
    pub fn batch_of_rules(&mut self, mut alerts: Vec<PostedAlert>, now_ms: i64) -> (Batch, Vec<String>) {
        let mut refusals = Vec::new();
        let (mut extended, mut names) = (None, BTreeMap::new());
        for alert in &mut alerts {
            // It may be a mistyped URL, whose secret a reader could guess with filters.
            let is_mistyped =
                |name: &str| (name.contains('/') || is_mistyped_url(name)) && !is_address(name) && self.config.receiver(name).is_none();
            if is_mistyped(alert.labels.get(NOTIFY_LABEL)) {
                alert.labels.remove(NOTIFY_LABEL);
            }
            let Some(address) = alert.labels.find(NOTIFY_LABEL).filter(|name| is_address(name) && self.config.receiver(name).is_none())
            else {
                continue;
            };
            // Once for each address, because a rule may have many alerts.
            let name = names.entry(address.to_owned()).or_insert_with(|| {
                let alert_name = xxhash_rust::xxh3::xxh3_64(alert.labels.get("alertname").as_bytes());
                self.add_direct(address, alert_name, &mut extended, now_ms).map_err(|cause| refusals.push(cause))
            });
            match name {
                Ok(name) => {
                    alert.labels.put(NOTIFY_LABEL, name.clone());
                }
                // The alert falls back to the routing tree, so that it is not lost.
                Err(()) => drop(alert.labels.remove(NOTIFY_LABEL)),
            }
        }
        if let Some(extended) = extended {
            self.manager.add_direct(extended);
            self.context.metrics.configured(self.manager.config());
        }
        if refusals.len() > REFUSALS_MAX {
            let more = refusals.drain(REFUSALS_MAX..).len();
            refusals.push(format!("{more} more addresses were refused"));
        }
        (Batch::new(Sender::RULES, alerts), refusals)
    }

    /// Returns the name of an address's receiver. A new one is added to `extended`, a copy of the manager's configuration. Only addresses
    /// that fit into it are stored, so that the next leader has the same receivers.
    fn add_direct(&mut self, address: &str, alert_name: u64, extended: &mut Option<Config>, now_ms: i64) -> Result<String, String> {
        let name = direct_name(address);
        if !self.direct.contains_key(&name) {
            let mut room = self.check_direct(address, alert_name, extended.as_ref());
            // Making room routes all alerts again, which an invalid address is not worth.
            let is_full = room.is_err() && (self.direct.len() >= DIRECT_MAX || self.config.check_direct(address).is_ok());
            if is_full && self.remove_unused_direct(now_ms) {
                // The reload has included its receivers.
                *extended = None;
                room = self.check_direct(address, alert_name, None);
            }
            let added = room.and_then(|()| extended.get_or_insert_with(|| self.manager.config().clone()).add_direct(address));
            added.map_err(|cause| format!("notify {name:.200}: {cause}"))?;
            self.direct.insert(name.clone(), address.to_owned());
            self.direct_changed = true;
        }
        self.direct_named.insert(name.clone(), (now_ms, alert_name));
        Ok(name)
    }

    fn check_direct(&self, address: &str, alert_name: u64, extended: Option<&Config>) -> Result<(), String> {
        let (count, mut of_name) = (self.direct.len(), self.direct_named.values().filter(|(_, name)| *name == alert_name));
        if count >= DIRECT_MAX || count >= DIRECT_MAX / 4 * 3 && of_name.nth(DIRECT_OF_NAME_MAX - 1).is_some() {
            return Err(format!("rules name {count} addresses already; name a receiver of the configuration instead"));
        }
        extended.unwrap_or(self.manager.config()).check_direct(address)
    }

    /// Removes the addresses that no alert and no recent batch names. Returns whether there were any.
    fn remove_unused_direct(&mut self, now_ms: i64) -> bool {
        if now_ms.abs_diff(self.direct_scanned_ms) < DIRECT_SCAN_MS {
            return false;
        }
        self.direct_scanned_ms = now_ms;
        self.direct_named.retain(|_, (named_ms, _)| now_ms.abs_diff(*named_ms) < DIRECT_KEPT_MS);
        let used: BTreeSet<&str> = self.manager.alerts().filter_map(|(_, alert)| alert.labels.find(NOTIFY_LABEL)).collect();
        let before = self.direct.len();
        self.direct.retain(|name, _| used.contains(name.as_str()) || self.direct_named.contains_key(name));
        if self.direct.len() == before {
            return false;
        }
        self.direct_changed = true;
        self.reload(now_ms);
        true
    }

    /// Flushes the groups that are due. Retention uses `certain_ms`, a lower bound of the current time.
    pub fn tick(&mut self, now_ms: i64, certain_ms: i64) -> Vec<Notification> {
        self.continue_reload(now_ms);
        let notifications = self.manager.tick(now_ms);
        self.history.record_notified(&self.manager, &notifications, now_ms);
        let increments = self.manager.take_increments();
        if increments.partly_routed > 0 {
            tracing::error!(
                alerts = increments.partly_routed,
                "quota too small for all groups and inhibition rules of some alerts, or their labels too long to match; \
                 use fewer routes with continue, integrations or inhibit_rules"
            );
        }
        if increments.silences_skipped > 0 {
            tracing::warn!(
                alerts = increments.silences_skipped,
                "matching took too long, so some silences were skipped and do not mute these alerts; \
                 expire silences with large regular expressions, or shorten the alerts' labels"
            );
        }
        self.context.metrics.add(increments);
        if !(0..OBSERVE_MS).contains(&(now_ms - self.observed_ms)) {
            self.observed_ms = now_ms;
            self.history.observe(&self.manager, certain_ms.saturating_sub(self.context.history_ms), now_ms);
            self.manager.forget_silences(certain_ms);
        }
        notifications
    }

    /// Records the outcome of an attempt, for the next flush and in the history.
    pub fn record_outcome(&mut self, notification: &Notification, outcome: Outcome, now_ms: i64) {
        let mut attempt = entry_of(notification);
        (attempt.result, attempt.error) = match &outcome {
            Outcome::Done { .. } => {
                let note = notification.text_fault.as_ref().map(|fault| format!("sent with the default text: {fault}"));
                (AttemptResult::Delivered, note.unwrap_or_default())
            }
            Outcome::Retry { cause, .. } => (AttemptResult::Failed, cause.clone()),
            Outcome::Refused { cause } => (AttemptResult::Refused, cause.clone()),
        };
        if self.manager.outcome(&notification.id, outcome.clone(), now_ms) {
            self.context.metrics.ended(notification.settings.kind(), &outcome, Fallbacks::of(notification));
        }
        attempt.at_ms = now_ms;
        attempt.next_ms = self.manager.next_notification(&notification.id);
        self.history.record_attempt(attempt);
    }

    /// Runs a part of a request that brings so many `bytes`. `None` if the sender has used its share of the next commit.
    pub fn within_share<T>(&mut self, sender: &str, bytes: usize, part: impl FnOnce(&mut ManagerState) -> T) -> Option<T> {
        let used = self.uncommitted.get(sender).copied().unwrap_or(0);
        if used >= SENDER_DOCUMENTS_MAX {
            return None;
        }
        let (before, done) = (self.manager.changed_count(), part(self));
        let added = self.manager.changed_count().saturating_sub(before) + bytes / BYTES_PER_DOCUMENT;
        self.uncommitted.insert(sender.to_owned(), used + added);
        Some(done)
    }

    /// The changes since the last call, made to fit into `kv`, because a commit that the store refuses stops all notifications.
    ///
    /// This measures the store, and trusts no estimate. If it is full, the history goes first, and then the alerts of the largest senders.
    /// Until the next commit, alerts may take only the free space of the store.
    pub fn commit(&mut self, kv: &Kv, now_ms: i64) -> Commit {
        self.uncommitted.clear();
        let (mut commit, mut is_full) = (Commit::new(self.changes()), false);
        let mut bytes = commit.store_bytes(kv);
        while bytes > STORE_BYTES_MAX {
            commit.delete_first();
            bytes = commit.store_bytes(kv);
            if bytes <= STORE_BYTES_MAX || !(self.history.shrink(bytes - STORE_BYTES_MAX) || self.manager.evict_some(now_ms)) {
                break;
            }
            is_full = true;
            commit.changes.extend(self.changes());
        }
        self.manager.set_memory_scarce(heap::is_scarce());
        self.manager.limit_growth(STORE_BYTES_MAX.saturating_sub(bytes));
        self.context.metrics.store_full.add(u64::from(is_full));
        if is_full && self.full_warnings.is_due() {
            tracing::error!("the cluster's store is full; dropping the history of alerts, then alerts of the largest sender; send fewer");
        }
        commit
    }

    /// The changes since the last call. Alerts come before the groups that contain them.
    fn changes(&mut self) -> Vec<KvChange> {
        let mut changes = Vec::new();
        if std::mem::take(&mut self.direct_changed) {
            // Invariant: maps with text as keys can always be written as JSON.
            changes.push(KvChange::Put { key: DIRECT.to_string(), value: serde_json::to_vec(&self.direct).unwrap_or_default() });
        }
        changes.extend(self.manager.changes().into_iter().map(|change| {
            let key = format!("{}{}", if change.key.starts_with(GROUP_UPDATES) { ROOT } else { STATE }, change.key);
            store::set(key, change.value)
        }));
        changes.extend(self.history.changes());
        changes.retain(fits);
        changes
    }
}

/// Whether a document fits into the store. An oversized group keeps its old version there, because a failed commit would stop all
/// notifications. After a failover, that group is notified again.
fn fits(change: &KvChange) -> bool {
    let KvChange::Put { key, value } = change else { return true };
    let fits = value.len() <= VALUE_BYTES_MAX;
    if !fits {
        let bytes = value.len();
        tracing::error!(
            key,
            bytes,
            "too many alerts in one group; it is notified again after a failover; add more labels to its route's group_by"
        );
    }
    fits
}

/// The history entry for a notification.
fn entry_of(notification: &Notification) -> Attempt {
    let alerts =
        |firing: bool| notification.alerts.iter().filter(move |alert| alert.firing == firing).map(|alert| alert.fingerprint).collect();
    Attempt {
        at_ms: 0,
        firing: alerts(true),
        resolved: alerts(false),
        is_difference: false,
        route: notification.group_key.clone(),
        receiver: notification.receiver.clone(),
        integration: notification.id.integration.clone(),
        reason: notification.reason.text().to_string(),
        key: notification.id.key.clone(),
        attempts: notification.attempt,
        result: AttemptResult::Failed,
        error: String::new(),
        next_ms: None,
    }
}

/// The stored configuration, or the default.
pub fn stored(kv: &Kv) -> Result<Configuration, String> {
    match kv.get(CONFIG) {
        Some(entry) => Document::decode(&entry.value)?.parse(),
        None => Configuration::without_file(),
    }
}

fn with_direct(config: &Config, direct: &BTreeMap<String, String>) -> Arc<Config> {
    let mut config = config.clone();
    for (name, address) in direct {
        if let Err(error) = config.add_direct(address) {
            tracing::warn!(name, error, "an address that rules notify can't be used with this configuration");
        }
    }
    Arc::new(config)
}

#[cfg(test)]
mod tests {
    use model::labels::LabelSet;
    use raft::{MetaAnswer, MetaCommand, MetaState};

    use super::*;

    fn state() -> ManagerState {
        let context = ManagerContext { external_url: "http://tern.test".into(), history_ms: 1_000_000, metrics: Arc::default() };
        ManagerState::load(context, &Kv::default(), 0).expect("an empty store")
    }

    fn post(state: &mut ManagerState, alerts: Vec<PostedAlert>, now_ms: i64) -> Vec<String> {
        let (mut batch, refusals) = state.batch_of_rules(alerts, now_ms);
        while !batch.is_done() {
            state.manager.take_part(&mut batch, now_ms);
        }
        [refusals, batch.errors()].concat()
    }

    fn alert(notify: &str) -> PostedAlert {
        let pairs = [("alertname", "Full"), (NOTIFY_LABEL, notify)];
        let labels = pairs.into_iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        PostedAlert { labels, ..PostedAlert::default() }
    }

    #[test]
    fn an_address_is_told_without_any_configuration_and_shown_to_nobody() {
        let mut state = state();
        assert_eq!(post(&mut state, vec![alert("http://hooks.test/secret")], 1_000), Vec::<String>::new());
        let stored = state.changes();
        let stores = |name: &str| stored.iter().any(|change| matches!(change, KvChange::Put { key, .. } if key.starts_with(name)));
        assert!(stores(DIRECT) && stores(STATE));

        let notifications = state.tick(31_000, 31_000);
        assert_eq!(notifications.len(), 1);
        assert_eq!(notifications[0].alerts[0].alert.labels, LabelSet::from([("alertname".to_string(), "Full".to_string())]));
        for shown in [&notifications[0].receiver, &notifications[0].group_key] {
            assert!(shown.contains("http://hooks.test/") && !shown.contains("secret"), "{shown}");
        }
        assert_eq!(post(&mut state, vec![alert("http://hooks.test/secret")], 32_000), Vec::<String>::new());
        assert_eq!(state.direct.len(), 1);
    }

    #[test]
    fn a_sender_that_has_changed_much_waits_for_the_next_commit_and_others_do_not() {
        let mut state = state();
        let alert = |number: usize| PostedAlert { labels: [("n".to_owned(), number.to_string())].into(), ..PostedAlert::default() };
        let mut posts = |sender, numbers: std::ops::Range<usize>, bytes| {
            state.within_share(sender, bytes, |state| post(state, numbers.map(alert).collect(), 1_000)).is_some()
        };
        assert_eq!([posts("many", 1..SENDER_DOCUMENTS_MAX + 1, 0), posts("many", 0..1, 0)], [true, false]);
        assert_eq!([posts("large", 0..1, 4 << 20), posts("large", 0..1, 0)], [true, false]);
        assert_eq!([posts("light", 0..1, 100), posts("light", 0..1, 100)], [true, true]);
        state.commit(&Kv::default(), 1_000);
        assert!(state.within_share("many", 0, |_| ()).is_some());
    }

    #[test]
    fn a_mistyped_address_is_not_kept() {
        for address in ["http:/hooks.test/secret", "hooks.test?token=secret", "user:secret@hooks.test", "hooks.test/a@secret"] {
            let mut state = state();
            let refusals = post(&mut state, vec![alert(address)], 1_000);
            assert_eq!(Vec::from_iter(state.manager.alerts().map(|(_, alert)| alert.labels.contains(NOTIFY_LABEL))), [false], "{address}");
            assert!(!refusals.concat().contains("secret"), "{refusals:?}");
        }
    }

    #[test]
    fn a_group_that_is_too_large_for_the_store_holds_up_nobody() {
        let mut state = state();
        let of_instance = |instance: usize| {
            let mut alert = alert("http://hooks.test/");
            alert.labels.put("instance", instance.to_string());
            alert
        };
        assert_eq!(post(&mut state, (0..100_000).map(of_instance).collect(), 1_000), Vec::<String>::new());
        let notification = state.tick(31_000, 31_000).remove(0);
        assert_eq!(notification.alerts.len() + notification.left_out, 100_000);
        let changes = state.changes();
        let largest = changes.iter().map(|change| if let KvChange::Put { value, .. } = change { value.len() } else { 0 }).max();
        assert!(changes.len() > 256 && largest <= Some(VALUE_BYTES_MAX), "{largest:?}");
    }

    #[test]
    fn the_next_leader_finds_the_updates_of_a_large_group() {
        let (mut state, mut entries) = (state(), serde_json::Map::new());
        let of_instance = |instance: usize| {
            let mut alert = alert("http://hooks.test/");
            alert.labels.put("instance", instance.to_string());
            alert
        };
        post(&mut state, (0..1000).map(of_instance).collect(), 1_000);
        for (now_ms, instance) in [(31_000, 1000), (331_000, 1001)] {
            post(&mut state, (0..=instance).map(of_instance).collect(), now_ms - 1);
            let notification = state.tick(now_ms, now_ms).remove(0);
            state.record_outcome(&notification, Outcome::Done { memory: BTreeMap::new() }, now_ms);
            for change in state.changes() {
                let KvChange::Put { key, value } = change else { continue };
                entries.insert(key, serde_json::json!({"version": 1, "value": format!("={}", String::from_utf8_lossy(&value))}));
            }
        }
        assert!(entries.keys().any(|key| key.starts_with("tern/alertmanager/group-update/")));
        let kv: Kv = serde_json::from_value(serde_json::json!({"entries": entries, "bytes": 0})).expect("a store");
        let mut next = ManagerState::load(state.context.clone(), &kv, 332_000).expect("readable");
        post(&mut next, (0..=1001).map(of_instance).collect(), 500_000);
        assert!(next.tick(631_000, 631_000).is_empty());
    }

    fn write(meta: &mut MetaState, changes: Vec<KvChange>) {
        for changes in store::split(changes) {
            let answer = meta.apply(MetaCommand::Write { conditions: Vec::new(), changes });
            assert!(matches!(answer, MetaAnswer::Written { .. }), "{answer:?}");
        }
    }

    fn commit(state: &mut ManagerState, meta: &mut MetaState, now_ms: i64) {
        for changes in state.commit(&meta.kv, now_ms).into_writes() {
            write(meta, changes);
        }
    }

    #[test]
    fn a_full_store_costs_only_the_largest_sender_its_alerts() {
        let (mut state, mut meta) = (state(), MetaState::default());
        let members = vec![raft::meta::NewMember { id: 1, grpc: "a:1".to_owned(), http: "a:2".to_owned() }];
        meta.apply(MetaCommand::Bootstrap { cluster_id: "c".to_owned(), hash_key: [0; 16], members, shards: 1, replication_factor: 3 });
        // Bytes that nobody is charged for leave 8 MiB.
        let uncharged = (0..248).map(|number| KvChange::Put { key: format!("{ROOT}uncharged/{number}"), value: vec![0; 1 << 20] });
        write(&mut meta, uncharged.collect());
        let flood = |state: &mut ManagerState, now_ms: i64| {
            let large = |number: usize| {
                let labels = LabelSet::from([("alertname".to_string(), format!("{number}{}", "x".repeat(20_000)))]);
                PostedAlert { labels, ..PostedAlert::default() }
            };
            let mut batch = Batch::new(Sender::client("flood"), (0..600).map(large).collect());
            while !batch.is_done() {
                state.manager.take_part(&mut batch, now_ms);
            }
            batch.errors()
        };
        assert_eq!(flood(&mut state, 1_000), Vec::<String>::new());
        commit(&mut state, &mut meta, 1_000);
        assert_eq!(state.context.metrics.store_full.get(), 1);
        assert!(!flood(&mut state, 2_000).is_empty(), "the quota is as small as the store");

        assert_eq!(post(&mut state, vec![alert("http://hooks.test/")], 2_000), Vec::<String>::new());
        commit(&mut state, &mut meta, 2_000);
        let is_other = |notification: &Notification| notification.receiver.contains("hooks.test");
        let notification = state.tick(32_000, 32_000).into_iter().find(is_other).expect("the other sender's");
        commit(&mut state, &mut meta, 32_000);
        state.record_outcome(&notification, Outcome::Done { memory: BTreeMap::new() }, 32_000);
        commit(&mut state, &mut meta, 32_000);

        let mut next = ManagerState::load(state.context.clone(), &meta.kv, 33_000).expect("readable");
        assert!(next.manager.alert(notification.alerts[0].fingerprint).is_some());
        assert!(!next.tick(34_000, 34_000).iter().any(is_other), "it is not repeated");

        write(&mut meta, (0..248).map(|number| KvChange::Delete { key: format!("{ROOT}uncharged/{number}") }).collect());
        commit(&mut state, &mut meta, 35_000);
        assert_eq!(flood(&mut state, 35_000), Vec::<String>::new(), "the quota grows with the free space");
    }

    #[test]
    fn an_alert_whose_address_cannot_be_used_goes_through_the_tree() {
        let mut state = state();
        let refusals = post(&mut state, vec![alert("me@example.org")], 1_000);
        assert!(refusals[0].contains("smtp_smarthost"), "{refusals:?}");
        assert_eq!(state.manager.alerts().count(), 1);
    }

    fn to_addresses(numbers: std::ops::Range<usize>) -> Vec<PostedAlert> {
        let of_own_rule = |number: usize| {
            let mut alert = alert(&format!("http://hooks.test/{number}"));
            alert.labels.put("alertname", format!("Rule{number}"));
            alert
        };
        numbers.map(of_own_rule).collect()
    }

    #[test]
    fn a_rule_with_very_many_addresses_leaves_some_to_other_rules() {
        let mut state = state();
        let of_one_rule = (0..2 * DIRECT_MAX).map(|number| alert(&format!("http://chosen.test/{number}"))).collect();
        assert!(!post(&mut state, of_one_rule, 1_000).is_empty());
        assert_eq!(post(&mut state, to_addresses(0..100), 1_000), Vec::<String>::new());
    }

    #[test]
    fn addresses_beyond_the_limit_do_not_displace_those_of_unfinished_batches() {
        let mut state = state();
        let (mut unfinished, _) = state.batch_of_rules(to_addresses(0..500), 1_000);
        let refusals = post(&mut state, to_addresses(500..DIRECT_MAX + 50), 1_000);
        assert_eq!(refusals.last().map(String::as_str), Some("40 more addresses were refused"));
        while !unfinished.is_done() {
            state.manager.take_part(&mut unfinished, 1_000);
        }
        assert_eq!(state.tick(31_000, 31_000).iter().filter(|sent| sent.receiver.contains("hooks.test")).count(), DIRECT_MAX);
    }

    #[test]
    fn addresses_without_alerts_make_room_for_new_ones() {
        let mut state = state();
        post(&mut state, to_addresses(0..1), 1_000);
        drop(state.batch_of_rules(to_addresses(1..DIRECT_MAX), 1_000));
        assert_eq!(post(&mut state, vec![alert("http://new.test/")], 700_000), Vec::<String>::new());
        assert_eq!(state.manager.config().receivers.len(), state.config.receivers.len() + 2);
        assert!(state.tick(731_000, 731_000).iter().any(|sent| sent.receiver.contains("new.test")));
    }

    #[test]
    fn a_new_address_routes_no_other_alert_again() {
        let mut state = state();
        post(&mut state, to_addresses(0..100), 1_000);
        let before = state.manager.steps();
        post(&mut state, to_addresses(100..101), 1_000);
        assert!(state.manager.steps() - before < before / 50);
        let receivers = BTreeSet::from_iter(state.tick(31_000, 31_000).into_iter().map(|sent| sent.receiver));
        assert_eq!(receivers, (0..101).map(|number| direct_name(&format!("http://hooks.test/{number}"))).collect());
    }

    #[test]
    fn a_malformed_webhook_is_refused_without_its_secret() {
        for address in ["http://bad host/secret", "htps://hooks.test/secret", "https:///secret", "htps://hooks.test/secret/{{"] {
            let refusals = post(&mut state(), vec![alert(address)], 1_000);
            assert!(refusals.len() == 1 && !refusals[0].contains("secret"), "{refusals:?}");
        }
    }

    #[test]
    fn addresses_that_do_not_fit_displace_none_after_a_reload() {
        let mut state = state();
        let token = "x".repeat(900_000);
        let text = format!("receivers: [{{name: a}}]\nroute: {{receiver: a}}\nglobal: {{http_config: {{bearer_token: {token}}}}}");
        state.config = Config::parse("f", &text).unwrap();
        state.reload(0);
        assert!(post(&mut state, to_addresses(0..200), 1_000)[0].contains("copy of `global`"));
        let names = |state: &ManagerState| BTreeSet::from_iter(state.manager.config().receivers.iter().map(|known| known.name.clone()));
        let before = names(&state);
        state.reload(2_000);
        assert_eq!(names(&state), before);
    }
}
