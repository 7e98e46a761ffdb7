//! The alert manager: takes alerts, groups them, and tells people, in place of Alertmanager.
//!
//! `alerting::manager` decides everything as a pure function of time. Here are the clock, the network and the store around it. The leader of
//! the meta group runs it ([`leadership`]); all other nodes hand alerts and calls of the API to that node ([`AlertManager`]).
//!
//! The way of an alert: [`AlertManager::post`] → the leader's desk → committed → a flush is due → its intent is committed → `sender` →
//! the outcome is committed, and noted in the `history`.
//!
//! Modules stand bottom-up: each imports only those above it.

mod reading;
mod keys;
mod metrics;
mod secret_files;
mod client_config;
mod receiver_clients;
mod mail_tls;
mod mail_client;
mod sender;
mod configuration;
mod history;
mod desk;
mod leadership;
mod listings;
mod handle;
mod peer_service;
mod check;

pub use check::check_files;
pub use configuration::Document;
pub use handle::AlertManager;
pub use history::{Episode, Question, Told};
pub use peer_service::AlertingService;
pub use reading::read_matchers;
