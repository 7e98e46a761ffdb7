//! Runs the `alertmanagers` sections of the settings and of the cluster's current Prometheus configuration.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use alerting::manager::alert::PostedAlert;
use alerting::manager::labels::pairs_bytes;
use anyhow::Context as _;
use arc_swap::ArcSwap;
use scraping::prometheus_config::alerting::AlertmanagerConfig;
use scraping::prometheus_config::scrape_config::Scheme;
use scraping::prometheus_config::{Config, HttpConfig, ServiceDiscovery};
use scraping::target_group::TargetGroup;
use tokio_util::sync::CancellationToken;

use super::alertmanager::Alertmanager;
use super::queue::{QUEUE_MAX, Queue, Queued};
use super::section::{Section, relabelled};
use crate::config::{AlertmanagerAddress, RuleSettings};
use crate::scrape::Scraper;
use crate::self_metrics::{Counter, Page, label_pair};
use crate::system::blocking::spawn_blocking;
use crate::system::mutex::Mutex;
use crate::web_client::read_http_config;

/// How often the results of discovery are checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Rules resend a firing alert about every minute.
const RESEND_WINDOW: Duration = Duration::from_secs(65);
/// Alerts with more bytes are relabelled and encoded outside the async worker, which other rule groups need.
const INLINE_BYTES_MAX: usize = 256 << 10;

/// Sends alerts to all sections; one per node.
pub struct Notifier {
    scraper: Arc<Scraper>,
    /// The sections from Tern's own settings.
    from_settings: Vec<AlertmanagerConfig>,
    sections: ArcSwap<Vec<Arc<Section>>>,
    /// The alerts sent within [`RESEND_WINDOW`], oldest first. A new section gets them at once instead of waiting for them to be resent.
    recent: Mutex<Queue<(Instant, PostedAlert)>>,
}

impl Notifier {
    pub fn new(settings: &RuleSettings, scraper: Arc<Scraper>) -> anyhow::Result<Notifier> {
        let http_config = settings.alertmanager_http_config.as_deref().map(read_http_config).transpose().context("alerting.http_config")?;
        let http_config = http_config.unwrap_or_default();
        let from_settings = settings.alertmanagers.iter().map(|address| section(address, &http_config)).collect();
        let notifier = Notifier { scraper, from_settings, sections: ArcSwap::default(), recent: Mutex::default() };
        notifier.follow(&Config::default());
        Ok(notifier)
    }

    /// Follows the cluster's configuration and discovery until `stop` is cancelled; then no more alerts are sent.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let mut configuration = self.scraper.watch_configuration();
        let mut ticks = tokio::time::interval(POLL_INTERVAL);
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                changed = configuration.changed() => match changed {
                    Ok(()) => self.follow(&Arc::clone(&configuration.borrow_and_update().1)),
                    Err(_) => break,
                },
                _ = ticks.tick() => {
                    for section in self.sections.load_full().iter() {
                        let section = Arc::clone(section);
                        let _ = stop.run_until_cancelled(spawn_blocking(move || section.apply_discovery())).await;
                    }
                }
            }
        }
        self.sections.store(Arc::default());
    }

    /// Sections that are the same as before keep their queues.
    fn follow(&self, config: &Config) {
        let alerting = config.alerting.clone().unwrap_or_default();
        let before = self.sections.load_full();
        // The lock blocks `queue` until the sections are replaced. Otherwise the new sections could miss an alert.
        let recent = self.recent.lock();
        let told: Vec<PostedAlert> = recent
            .iter()
            .map(|queued| &queued.alert)
            .filter(|(at, _)| at.elapsed() < RESEND_WINDOW)
            .map(|(_, alert)| alert.clone())
            .collect();
        // sigv4 is not supported; a warning is logged when the configuration is applied.
        let written = alerting.alertmanagers.into_iter().filter(|section| section.sigv4.is_none());
        let section = |config: AlertmanagerConfig| {
            let same = before.iter().find(|section| section.config == config);
            same.map_or_else(|| Arc::new(Section::begin(config, &told, |provider| self.scraper.search(provider))), Arc::clone)
        };
        self.sections.store(Arc::new(self.from_settings.iter().cloned().chain(written).map(section).collect()));
    }

    /// Adds the external labels that alerts lack, and applies `alert_relabel_configs`. Waits until this node has the newest configuration,
    /// because other labels would make it a different alert.
    pub async fn prepared(&self, mut alerts: Vec<PostedAlert>) -> Vec<PostedAlert> {
        let config = self.scraper.newest_configuration().await;
        for alert in &mut alerts {
            alert.labels = config.global.external_labels.clone().into_iter().chain(std::mem::take(&mut alert.labels)).collect();
        }
        let rules = config.alerting.as_ref().map_or(&[][..], |alerting| &alerting.alert_relabel_configs);
        match alerts.iter().map(|alert| alert.labels.bytes()).sum::<usize>() {
            _ if rules.is_empty() => alerts,
            ..=INLINE_BYTES_MAX => relabelled(alerts, rules),
            _ => tokio::task::block_in_place(|| relabelled(alerts, rules)),
        }
    }

    /// Queues alerts for all Alertmanagers.
    pub fn queue(&self, alerts: &[PostedAlert]) {
        let queue = || {
            let now = Instant::now();
            let mut added = Queue::default();
            added.push(alerts.iter().map(|alert| Queued::new(alert, alert)));
            let added = Vec::from_iter(added.iter().map(|queued| Queued::new(queued.alert, (now, queued.alert.clone()))));
            let mut recent = self.recent.lock();
            recent.take_while(|(at, _)| now.duration_since(*at) >= RESEND_WINDOW);
            recent.push(added);
            let sections = self.sections.load_full();
            // Encoding can take a second, and all rule groups need the lock.
            drop(recent);
            sections.iter().for_each(|section| section.queue(alerts));
        };
        let bytes = alerts.iter().map(|alert| pairs_bytes(alert.labels.iter().chain(alert.annotations.iter()))).sum::<usize>();
        if bytes <= INLINE_BYTES_MAX { queue() } else { tokio::task::block_in_place(queue) }
    }

    fn alertmanagers(&self) -> Vec<Arc<Alertmanager>> {
        self.sections.load().iter().flat_map(|section| section.alertmanagers()).collect()
    }

    /// Where alerts are posted to.
    pub fn urls(&self) -> BTreeSet<String> {
        self.alertmanagers().iter().map(|alertmanager| alertmanager.url.clone()).collect()
    }

    /// Found, but dropped by `relabel_configs`.
    pub fn dropped_urls(&self) -> BTreeSet<String> {
        self.sections.load().iter().flat_map(|section| section.dropped()).collect()
    }

    pub fn write_metrics(&self, page: &mut Page) {
        let mut alertmanagers = self.alertmanagers();
        // Two sections may name the same Alertmanager, but a series may be exposed only once.
        alertmanagers.sort_by(|one, other| one.url.cmp(&other.url));
        alertmanagers.dedup_by(|one, other| one.url == other.url);
        let count = alertmanagers.len() as f64;
        page.gauge("prometheus_notifications_alertmanagers_discovered", "Alertmanagers elsewhere that are told of alerts.", count);
        page.gauge("prometheus_notifications_queue_capacity", "Alerts that may wait for one of them.", QUEUE_MAX as f64);
        let longest = alertmanagers.iter().map(|alertmanager| alertmanager.waiting()).max().unwrap_or(0);
        page.gauge("prometheus_notifications_queue_length", "Alerts that wait for the slowest of them.", longest as f64);
        let label = |alertmanager: &Alertmanager| label_pair("alertmanager", &alertmanager.url);
        for (name, help, counter_of) in COUNTERS {
            page.family(name, "counter", help, alertmanagers.iter().map(|one| (label(one), counter_of(one).get() as f64)));
        }
        let series = alertmanagers.iter().map(|one| (label(one), &one.latency));
        page.family("prometheus_notifications_latency_seconds", "histogram", "How long they took to answer.", series);
    }
}

type CounterFamily = (&'static str, &'static str, fn(&Alertmanager) -> &Counter);

const COUNTERS: [CounterFamily; 3] = [
    ("prometheus_notifications_sent_total", "Alerts sent.", |alertmanager| &alertmanager.sent),
    ("prometheus_notifications_errors_total", "Alerts of requests that failed; they are sent again.", |alertmanager| &alertmanager.errors),
    ("prometheus_notifications_dropped_total", "Alerts that were not sent: too many waited, or they were refused.", |alertmanager| {
        &alertmanager.dropped
    }),
];

/// The section that the Prometheus configuration would have for an address.
fn section(address: &AlertmanagerAddress, http_config: &HttpConfig) -> AlertmanagerConfig {
    let targets = vec![TargetGroup::target(&address.authority)];
    let static_configs = vec![TargetGroup { targets, ..TargetGroup::default() }];
    AlertmanagerConfig {
        scheme: if address.is_secure { Scheme::Https } else { Scheme::Http },
        path_prefix: address.path_prefix.clone(),
        http_config: http_config.clone(),
        service_discovery: ServiceDiscovery { static_configs, ..ServiceDiscovery::default() },
        ..AlertmanagerConfig::default()
    }
}
