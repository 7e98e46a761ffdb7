//! The built-in Alertmanager: receives alerts, groups them, and sends notifications.
//!
//! `alerting::manager` has the logic as a pure function of time; this module adds time, storage and network. The leader of the meta group
//! runs it ([`leadership`]). All other nodes forward alerts and API calls to the leader ([`AlertManager`]).
//!
//! The path of an alert: [`AlertManager::post`] → the leader's `state` → commit → a flush is due → commit the notification as pending →
//! `sender` → commit the outcome, with an entry in the `history`.

mod reading;
pub mod keys;
mod metrics;
mod secret_files;
mod receiver_clients;
mod mail_session;
mod mail_client;
mod receiver_semaphore;
mod sender;
mod configuration;
mod history;
mod commit;
mod state;
mod scheduler;
mod failure_log;
mod leadership;
mod listings;
mod handle;
mod peer_service;
mod check;

pub use check::check_files;
pub use configuration::Document;
pub use handle::{AlertManager, CALL_TIME_MAX};
pub use history::{Attempt, Episode, HistoryQuery};
pub use peer_service::AlertingService;
pub use reading::read_matchers;
