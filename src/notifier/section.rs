//! One `alertmanagers` section: its static Alertmanagers and those that discovery finds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alerting::manager::alert::PostedAlert;
use alerting::rules::NOTIFY_LABEL;
use bytes::Bytes;
use scraping::alertmanagers::{URL_BYTES_MAX, alertmanager_urls};
use scraping::prometheus_config::alerting::AlertmanagerConfig;
use scraping::relabel::{Rule, relabel};
use scraping::target_group::TargetGroup;
use tokio_util::task::AbortOnDropHandle;

use super::alertmanager::{Alertmanager, queued};
use super::queue::{Queue, Queued};
use crate::scrape::{Discoverer, PackedGroups, Provider, providers};
use crate::system::mutex::Mutex;
use crate::web_client::WebClient;

/// Each Alertmanager has a queue and a request of its own, about 5 MiB when they are full. A selector that is too wide can find thousands.
const ALERTMANAGERS_MAX: usize = 32;

/// One running section. Dropping it stops its tasks and discards its queues.
pub struct Section {
    pub config: AlertmanagerConfig,
    client: Arc<WebClient>,
    discoverers: Vec<Discoverer>,
    found: Mutex<Found>,
}

/// The results of discovery, and the Alertmanagers derived from them.
#[derive(Default)]
struct Found {
    groups: Vec<Option<Arc<PackedGroups>>>,
    told: BTreeMap<String, SendLoop>,
    dropped: BTreeSet<String>,
    /// Alerts queued before discovery has a result. Discovered Alertmanagers get them at once, not at the resend a minute later.
    early: Queue<Bytes>,
}

/// An Alertmanager with the task that sends to it.
struct SendLoop {
    alertmanager: Arc<Alertmanager>,
    _task: AbortOnDropHandle<()>,
}

impl Section {
    /// Starts a section. The Alertmanagers that it finds get the `recent` alerts first.
    pub fn begin(config: AlertmanagerConfig, recent: &[PostedAlert], search: impl Fn(Provider) -> Discoverer) -> Section {
        let discoverers = providers(&config.service_discovery).into_iter().map(search).collect();
        let client = Arc::new(WebClient::new(&config.http_config));
        let section = Section { config, client, discoverers, found: Mutex::default() };
        section.found.lock().early.push(section.shown(recent));
        section.sync_alertmanagers(Vec::new());
        section
    }

    /// Applies the latest results of discovery. Call it on a blocking thread, one call at a time.
    pub fn apply_discovery(&self) {
        let known = self.found.lock().groups.clone();
        let groups: Vec<_> = self.discoverers.iter().map(Discoverer::groups).collect();
        let is_same = |(one, other): (&Option<Arc<_>>, &Option<Arc<_>>)| one.as_ref().map(Arc::as_ptr) == other.as_ref().map(Arc::as_ptr);
        if groups.len() != known.len() || !groups.iter().zip(&known).all(is_same) {
            self.sync_alertmanagers(groups);
        }
    }

    /// Relabels before it takes the lock, for which rules wait with their alerts.
    fn sync_alertmanagers(&self, discovered: Vec<Option<Arc<PackedGroups>>>) {
        let configured = self.config.service_discovery.static_configs.iter().cloned().flat_map(TargetGroup::into_targets);
        let urls = alertmanager_urls(&self.config, configured.chain(discovered.iter().flatten().flat_map(|groups| groups.targets())));
        if let Some(address) = urls.failed.first() {
            tracing::warn!(
                address,
                "an Alertmanager's address must be host:port, and its URL at most {URL_BYTES_MAX} bytes; check its relabel_configs"
            );
        }
        let found = &mut *self.found.lock();
        (found.groups, found.dropped) = (discovered, urls.dropped);
        found.told.retain(|url, _| urls.active.contains(url));
        let mut new: Vec<_> = urls.active.into_iter().filter(|url| !found.told.contains_key(url)).collect();
        let too_many = new.split_off(new.len().min(ALERTMANAGERS_MAX - found.told.len()));
        if let Some(url) = too_many.first() {
            let (count, limit) = (too_many.len(), ALERTMANAGERS_MAX);
            tracing::error!(
                count,
                url,
                limit,
                "too many Alertmanagers in one section; these get no alerts. Drop others with relabel_configs"
            );
        }
        found.dropped.extend(too_many);
        for url in new {
            let told = self.told(&url);
            told.alertmanager.queue(found.early.iter().cloned());
            found.told.insert(url, told);
        }
        if self.is_discovery_done(found) {
            found.early = Queue::default();
        }
    }

    fn is_discovery_done(&self, found: &Found) -> bool {
        found.groups.len() == self.discoverers.len() && found.groups.iter().all(Option::is_some)
    }

    fn told(&self, url: &str) -> SendLoop {
        let (alertmanager, client, timeout) = (Arc::new(Alertmanager::new(url.to_owned())), Arc::clone(&self.client), self.config.timeout);
        let sender = Arc::clone(&alertmanager);
        let task = tokio::spawn(async move { sender.send_all(&client, timeout).await });
        SendLoop { alertmanager, _task: AbortOnDropHandle::new(task) }
    }

    /// Alerts as this section's Alertmanagers get them.
    fn shown(&self, alerts: &[PostedAlert]) -> Vec<Queued<Bytes>> {
        let rules = &self.config.alert_relabel_configs;
        match rules.is_empty() {
            true => alerts.iter().map(queued).collect(),
            false => relabelled(alerts.to_vec(), rules).iter().map(queued).collect(),
        }
    }

    pub fn queue(&self, alerts: &[PostedAlert]) {
        let alerts = self.shown(alerts);
        let mut found = self.found.lock();
        found.told.values().for_each(|told| told.alertmanager.queue(alerts.iter().cloned()));
        if !self.is_discovery_done(&found) {
            found.early.push(alerts);
        }
    }

    pub fn alertmanagers(&self) -> Vec<Arc<Alertmanager>> {
        self.found.lock().told.values().map(|told| Arc::clone(&told.alertmanager)).collect()
    }

    /// The URLs of the Alertmanagers that relabeling dropped, and of those beyond the limit.
    pub fn dropped(&self) -> BTreeSet<String> {
        self.found.lock().dropped.clone()
    }
}

/// Relabels alerts, and leaves out those that are dropped. The label that names a rule's own receiver cannot be changed.
pub fn relabelled(alerts: Vec<PostedAlert>, rules: &[Rule]) -> Vec<PostedAlert> {
    let rewritten = |mut alert: PostedAlert| {
        let notify = alert.labels.remove(NOTIFY_LABEL).map(|receiver| (NOTIFY_LABEL, receiver));
        relabel(rules, &mut alert.labels).then(|| {
            alert.labels.extend(notify);
            alert
        })
    };
    alerts.into_iter().filter_map(rewritten).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::labels::NameValidation;
    use scraping::prometheus_config::setting::{Context, Setting};
    use scraping::relabel::{Action, RuleFields};

    #[test]
    fn alerts_are_rewritten_and_dropped_but_keep_whom_they_are_for() {
        let rule = |fields| Rule::new(fields, NameValidation::Utf8).expect("a rule");
        let rules = [
            rule(RuleFields { regex: "__.*|replica".to_owned(), action: Action::LabelDrop, ..RuleFields::default() }),
            rule(RuleFields {
                source_labels: vec!["severity".to_owned()],
                regex: "none".to_owned(),
                action: Action::Drop,
                ..RuleFields::default()
            }),
        ];
        let alert = |pairs: &[(&str, &str)]| PostedAlert {
            labels: pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect(),
            ..PostedAlert::default()
        };
        let alerts = vec![alert(&[("a", "1"), ("replica", "x"), (NOTIFY_LABEL, "ops")]), alert(&[("severity", "none")])];
        assert_eq!(relabelled(alerts, &rules), [alert(&[("a", "1"), (NOTIFY_LABEL, "ops")])]);
    }

    #[tokio::test]
    async fn discovery_of_very_many_alertmanagers_keeps_the_known_ones_and_lists_the_rest_as_dropped() {
        let yaml = |text: &str| yaml::parse(text).expect("YAML");
        let config = AlertmanagerConfig::read(&yaml("{static_configs: [{targets: ['z:1']}]}"), &Context::default()).expect("a section");
        let section = Section::begin(config, &[], |_| unreachable!("it has no discovery"));
        let targets: Vec<_> = (0..100).map(|port| format!("'a:{port}'")).collect();
        let group = TargetGroup::read(&yaml(&format!("{{targets: [{}]}}", targets.join(", ")))).expect("a group");
        section.sync_alertmanagers(vec![Some(Arc::new(PackedGroups::from_iter([group])))]);
        let active = section.alertmanagers();
        assert_eq!((active.len(), section.dropped().len()), (32, 69));
        assert_eq!(active[31].url, "http://z:1/api/v2/alerts");
    }
}
