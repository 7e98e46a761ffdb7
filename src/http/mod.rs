//! The HTTP server: the native API, the Prometheus API and the status pages. Only this module uses axum.
//!
//! A request passes through: `transport::listener` → `other_systems` → `observe` (id, metrics, panics) → `gate` (`access`, `admission`) →
//! one handler file → `ingest` or `query` → `transport::answer`. Handlers only convert requests and responses.

pub mod failure;
pub mod transport;
pub mod params;
mod admission;
mod request;
mod enforced_matchers;
mod cors;
mod hosts;
mod access;
mod observe;
mod other_systems;
mod prometheus;
pub mod native;
mod rules;
mod victoria;
mod admin;
mod alertmanager;
mod page;
mod write;
mod gate;
mod routes;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub use admin::file_problems::publish_config_errors;
pub use admin::health::reload_files;
pub use admin::node_facts::publish_node_facts;
pub use admission::Lanes;
use formats::otlp::replicas::StartTimes;
use model::labels::Labels;
use raft::{Node, RateLimitedLog};
pub use routes::{below, router, starting_router};
use storage::{Engine, LogDb};
use tokio_util::sync::CancellationToken;
pub use transport::listener::{Web, listen, serve};
pub use transport::read_budget::ReadBudget;

use crate::alertmanager::AlertManager;
use crate::auth::Authenticator;
use crate::config::{BulkReadSettings, Layers, Settings};
use crate::coordination::publish::Reload;
use crate::ingest::writer::Writer;
use crate::notifications::Notifications;
use crate::notifier::Notifier;
use crate::push::Gateway;
use crate::query::runner::Runner;
use crate::remote_write::Forwarder;
use crate::rules::RuleDriver;
use crate::scrape::Scraper;
use crate::self_metrics::SelfMetrics;

/// The state that all handlers share; one per process.
pub struct App {
    pub settings: Settings,
    /// The settings with their origins, for the status pages.
    pub layers: Layers,
    pub node: Arc<Node>,
    pub engine: Arc<Engine>,
    pub log_db: Arc<LogDb>,
    pub writer: Arc<Writer>,
    pub pushes: Arc<Gateway>,
    pub queries: Arc<Runner>,
    /// Bounds how many requests run at once.
    pub lanes: Lanes,
    /// Limits the memory of requests and responses.
    pub read_budget: Arc<ReadBudget>,
    pub rules: Arc<RuleDriver>,
    /// Sends alerts to external Alertmanagers.
    pub notifier: Arc<Notifier>,
    pub forwarder: Arc<Forwarder>,
    pub scraper: Arc<Scraper>,
    pub metrics: Arc<SelfMetrics>,
    pub notifications: Arc<Notifications>,
    pub alertmanager: Arc<AlertManager>,
    /// `None`: authentication is disabled.
    pub accounts: Option<Arc<Authenticator>>,
    /// Used to report when certificates expire.
    pub trust: crate::trust::Trust,
    /// Rate-limits log messages about wrong credentials.
    pub wrong_credentials: RateLimitedLog,
    /// Start times of OpenTelemetry counters, used to detect replicas that write the same series.
    pub otlp_start_times: StartTimes,
    pub started_ms: i64,
    pub stopping: AtomicBool,
    /// Cancelled when a request asks the process to shut down.
    pub quit: CancellationToken,
    /// Cancelled at shutdown, after listeners were notified. Ends streaming responses.
    pub closing: CancellationToken,
}

impl App {
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// The combined result of the last reloads of scrape and rule files, which are one configuration in Prometheus.
    pub fn last_reload(&self) -> Reload {
        self.rules.last_reload().and(self.scraper.last_reload())
    }

    /// The settings of federation and remote read, with the external labels of Prometheus' configuration. Tern's own setting takes
    /// precedence.
    pub fn bulk_read_settings(&self) -> BulkReadSettings {
        let config = Arc::clone(&self.scraper.watch_configuration().borrow().1);
        let labels = Labels::from_pairs(&config.global.external_labels).with_all(self.settings.bulk_read.external_labels.iter().cloned());
        BulkReadSettings { external_labels: labels, ..self.settings.bulk_read.clone() }
    }
}
