//! The alert manager: decides which receiver is notified of which alerts, and when.
//!
//! The path of an alert: [`Manager::take`] merges it with the stored alert and adds it to the groups of its routes. When a group is due,
//! [`Manager::tick`] drops muted alerts, decides for each integration whether a notification is needed, and creates a pending notification
//! (one that is recorded before it is sent). The driver commits [`Manager::changes`], makes the requests that [`receivers::step`] returns,
//! and reports the [`Outcome`]. Readers use a [`Snapshot`].
//!
//! ```
//! use std::sync::Arc;
//! use alerting::manager::{Manager, Setup, alert::PostedAlert, config::Config, default_templates, receivers};
//! use model::labels::LabelSet;
//! use receivers::exchange::{HttpResponse, ReceiverResponse, Step};
//!
//! let config = "route: {receiver: a, group_wait: 5s}\nreceivers: [{name: a, webhook_configs: [{url: 'http://hooks.test'}]}]";
//! let setup = Setup {
//!     config: Arc::new(Config::parse("alertmanager.yml", config).unwrap()),
//!     templates: Arc::new(default_templates([]).unwrap()),
//!     external_url: "http://tern.test".into(),
//! };
//! let mut manager = Manager::new(setup, 0);
//! let labels = LabelSet::from([("alertname".into(), "Full".into())]);
//! assert!(manager.take([PostedAlert { labels, ..PostedAlert::default() }], 0).is_empty());
//! let _commit = manager.changes();
//!
//! assert_eq!(manager.next_wakeup(), 5_000);
//! for mut notification in manager.tick(5_000) {
//!     let _commit = manager.changes();
//!     let mut answers = Vec::new();
//!     let outcome = loop {
//!         match receivers::step(&notification, &answers, &|file| std::fs::read_to_string(file).map_err(|error| error.to_string())) {
//!             Step::Request(_request) => answers.push(ReceiverResponse::Http(HttpResponse { status: 200, ..Default::default() })),
//!             Step::Mail(_mail) => answers.push(ReceiverResponse::MailTaken),
//!             Step::DefaultText(fault) => (notification, answers) = (notification.with_default_text(fault), Vec::new()),
//!             Step::End(outcome) => break outcome,
//!         }
//!     };
//!     manager.outcome(&notification.id, outcome, 5_010);
//!     let _commit = manager.changes();
//! }
//! ```
//!
//! The clock, the network, the store and secret files belong to the driver, not to this module.

mod hash;
pub mod labels;
mod quota;
mod source;
pub mod matcher;
pub mod time_interval;
pub mod config;
pub mod routing;
pub mod alert;
pub mod silence;
pub mod inhibition;
pub mod notification_log;
pub mod group;
pub mod notification;
pub mod documents;
mod default_templates;
mod recipient;
mod snapshot;
mod reload;
mod state;
mod silencing;
mod intake;
pub mod acknowledgement;
mod flush;
pub mod receivers;
pub mod api;

pub use default_templates::default_templates;
pub use flush::Outcome;
pub use intake::Batch;
pub use quota::Sender;
pub use silencing::PostedSilence;
pub use snapshot::{AlertCounts, Setup, Snapshot};
pub use source::AlertSource;
pub use state::{CounterIncrements, Manager, STORED_BYTES_MAX};
